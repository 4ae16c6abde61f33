//! Compares the node's IDs with those of its peers, and rebuilds its limiters if it adopts others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberView;
use tidegate_config::Plan;
use tidegate_limits::usage_ids::UsageIds;
use tidegate_limits::usage_layout::{UsageLayout, UsageTransfer};
use tidegate_limits::{LevelSink as _, LimiterRegistry};
use tokio::sync::watch;

use super::agreement::{self, PeerIds};
use super::comparison::find_moves;
use super::former_rules;
use super::transfers::follow_requests;
use crate::barrier::StartupTopic;
use crate::change::snapshots::SnapshotPublisher;
use crate::peers::exchange::{Exchange, Outcome, Topic};
use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::usage_ids";

/// Makes all nodes count under the same IDs.
pub(crate) struct UsageIdSync {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) limiters: Arc<LimiterRegistry>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    /// Each open transfer, with the time at which this node learned of it.
    pub(crate) open_transfers: watch::Sender<BTreeMap<UsageTransfer, Instant>>,
    /// The digests of the transfers that have ended and not opened again, oldest first.
    pub(crate) ended_transfers: Mutex<VecDeque<u64>>,
}

impl UsageIdSync {
    /// The response to [`PeerQuery::UsageIds`].
    pub(crate) fn report(&self) -> PeerIds {
        PeerIds::new(&self.limiters.weighed_usage_ids().unwrap_or_default())
    }

    /// The response to [`PeerQuery::UsageLayout`].
    pub(crate) fn layout(&self) -> Arc<UsageLayout> {
        self.limiters.usage_ids().unwrap_or_default().layout
    }

    pub(crate) fn startup_topic(self: &Arc<Self>) -> Arc<UsageIdTopic> {
        let (initial, edited) = Default::default();
        Arc::new(UsageIdTopic { sync: Arc::clone(self), initial, edited })
    }

    /// Remembers the former rules of `peer`, and returns the transfers from its limits.
    fn follow_peer(&self, peer: &PeerIds) -> BTreeSet<UsageTransfer> {
        let (peer, mut own) = (peer.expand(), self.limiters.usage_ids().unwrap_or_default());
        let moves = find_moves(&peer, &own);
        let (transfers, former) = follow_requests((&peer, &own), &moves, time::unix_ms());
        for rule in former {
            former_rules::add(&mut Arc::make_mut(&mut own.layout).former, rule);
        }
        self.limiters.set_usage_ids(own);
        transfers
    }

    /// The caller holds the `listeners` lock.
    fn adopt(&self, peer: &MemberView, ids: &PeerIds) {
        let Some(own) = self.limiters.weighed_usage_ids() else { return };
        let next = agreement::adopt(&own, ids);
        let needs_rebuild = next.needs_rebuild;
        self.limiters.set_usage_ids(next);
        if needs_rebuild {
            tracing::info!(target: LOG_TARGET, peer = %peer.name, "adopting the rate limit counters of a peer");
            self.snapshots.rebuild();
        }
    }
}

impl Exchange for UsageIdSync {
    const TOPIC: Topic = Topic(9);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

    async fn digest(&self) -> Option<u64> {
        self.limiters.usage_ids().as_ref().map(agreement::digest)
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let Ok(ids) = self.node.peers.call_one(&peer.name, &PeerQuery::UsageIds).await else {
            return Outcome::Failed;
        };
        let _guard = self.snapshots.listeners.lock().await;
        self.adopt(peer, &ids);
        Outcome::Done
    }
}

/// Adopts the IDs of the peers before the node serves clients.
pub(crate) struct UsageIdTopic {
    sync: Arc<UsageIdSync>,
    /// The IDs before the node has adopted any.
    initial: OnceLock<UsageIds>,
    /// The peers of a node that is new to the cluster. It regards its rules as an edit of theirs.
    edited: Mutex<BTreeMap<NodeId, PeerIds>>,
}

impl UsageIdTopic {
    /// Opens the transfers of the edits that the node starts with. Call it after the barrier.
    pub(crate) async fn open_transfers(&self) {
        let mut transfers = BTreeSet::from_iter(self.initial().transfers.iter().copied());
        let edited = std::mem::take(&mut *self.edited.lock());
        transfers.extend(edited.values().flat_map(|ids| self.sync.follow_peer(ids)));
        self.sync.open_at_startup(&Vec::from_iter(transfers)).await;
    }

    fn initial(&self) -> &UsageIds {
        self.initial.get_or_init(|| self.sync.limiters.usage_ids().unwrap_or_default())
    }

    /// The starting node holds the `listeners` lock.
    async fn adopt_at_startup(&self, peer: &MemberView) -> Option<()> {
        let (own, peers) = (self.initial(), &self.sync.node.peers);
        let mut ids: PeerIds = peers.call_one(&peer.name, &PeerQuery::UsageIds).await.ok()?;
        if own.is_tentative
            && let Ok(layout) = peers.call_one(&peer.name, &PeerQuery::UsageLayout).await
        {
            ids = ids.with_layout(layout, own);
        }
        self.sync.adopt(peer, &ids);
        if own.is_tentative {
            self.edited.lock().insert(peer.node_id, ids);
        }
        Some(())
    }
}

impl StartupTopic for UsageIdTopic {
    fn name(&self) -> &'static str {
        "usage_ids"
    }

    fn is_needed(&self, _plan: &Plan) -> bool {
        self.sync.limiters.usage_ids().is_some_and(|ids| !ids.lists.is_empty())
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            match self.sync.node.phase.is_serving() {
                true => Arc::clone(&self.sync).exchange(peer).await != Outcome::Failed,
                false => self.adopt_at_startup(peer).await.is_some(),
            }
        })
    }
}
