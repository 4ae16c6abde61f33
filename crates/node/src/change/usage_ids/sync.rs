//! Compares the node's IDs with those of its peers, and rebuilds its limiters if it adopts others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::{Cluster, MemberView};
use tidegate_limits::usage_layout::{UsageLayout, UsageTransfer};
use tidegate_limits::{LevelSink as _, LimiterRegistry};
use tokio::sync::watch;
use tokio::time::sleep;

use super::agreement::{self, PeerIds};
use super::comparison::find_moves;
use super::former_rules;
use super::transfers::follow_requests;
use crate::change::snapshots::SnapshotPublisher;
use crate::peers::exchange::{Exchange, Outcome, Topic};
use crate::peers::peer_calls::{PeerQuery, Target};
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::usage_ids";

/// Maximum number of peers that a starting node of a large cluster queries.
const MAX_STARTUP_PEERS: usize = 3;
/// How long a starting node repeats a query that no peer accepts.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(25);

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

    /// Adopts the IDs of the peers before the node serves clients. The caller holds the `listeners` lock.
    pub(crate) async fn adopt_at_startup(&self) {
        let Some(cluster) = &self.node.cluster else { return };
        let own = self.limiters.usage_ids().unwrap_or_default();
        let mut transfers = BTreeSet::from_iter(own.transfers.iter().copied());
        // A silent peer would delay the start for nothing. The exchange follows in any case.
        if own.lists.is_empty() {
            return;
        }
        // A peer may be busy, and the local list of members lags behind gossip.
        let deadline = time::now() + STARTUP_TIMEOUT;
        while !self.adopt_from_peers(cluster, &mut transfers).await && time::now() < deadline {
            sleep(STARTUP_RETRY_DELAY).await;
        }
        self.open_at_startup(&Vec::from_iter(transfers)).await;
    }

    /// Returns false if the node has active peers, but has learned the IDs of none. A node that is new
    /// to the cluster regards its rules as an edit of the peers' rules, and adds the `transfers`.
    async fn adopt_from_peers(
        &self,
        cluster: &Cluster,
        transfers: &mut BTreeSet<UsageTransfer>,
    ) -> bool {
        let target = Target::Sample(&mut |peers| peers.truncate(MAX_STARTUP_PEERS));
        let responses = self.node.peers.call::<PeerIds>(target, &PeerQuery::UsageIds).await;
        if responses.is_empty() && !cluster.has_active_peer() {
            return true;
        }
        let (members, own) = (cluster.members(), self.limiters.usage_ids().unwrap_or_default());
        let mut known = Vec::new();
        for response in responses {
            if let Some(peer) = members.iter().find(|member| member.name == response.node)
                && let Ok(mut ids) = response.result
            {
                if own.is_tentative
                    && let Ok(layout) =
                        self.node.peers.call_one(&peer.name, &PeerQuery::UsageLayout).await
                {
                    ids = ids.with_layout(layout, &own);
                }
                self.adopt(peer, &ids);
                known.push(ids);
            }
        }
        if own.is_tentative {
            transfers.extend(known.iter().flat_map(|ids| self.follow_peer(ids)));
        }
        !known.is_empty()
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
