//! Compares the node's IDs with those of its peers, and rebuilds its limiters if it adopts others.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::{CallError, Cluster, MemberView};
use tidegate_limits::{LevelSink as _, LimiterRegistry};
use tokio::time::sleep;

use super::agreement::{self, PeerIds};
use crate::change::snapshots::SnapshotPublisher;
use crate::peers::exchange::{Exchange, Outcome, Topic};
use crate::peers::peer_calls::{PeerQuery, parse_envelope};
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
}

impl UsageIdSync {
    /// The response to [`PeerQuery::UsageIds`].
    pub(crate) fn report(&self) -> PeerIds {
        PeerIds::new(&self.limiters.weighed_usage_ids().unwrap_or_default())
    }

    /// Adopts the IDs of the peers before the node serves clients. The caller holds the `listeners` lock.
    pub(crate) async fn adopt_at_startup(&self) {
        let Some(cluster) = &self.node.cluster else { return };
        // A silent peer would delay the start for nothing. The exchange follows in any case.
        if self.limiters.usage_ids().is_none_or(|ids| ids.lists.is_empty()) {
            return;
        }
        // A peer may be busy, and the local list of members lags behind gossip.
        let deadline = time::now() + STARTUP_TIMEOUT;
        while !self.adopt_from_peers(cluster).await && time::now() < deadline {
            sleep(STARTUP_RETRY_DELAY).await;
        }
    }

    /// Returns false if the node has active peers, but has learned the IDs of none.
    async fn adopt_from_peers(&self, cluster: &Cluster) -> bool {
        let select = |peers: &mut Vec<&MemberView>| peers.truncate(MAX_STARTUP_PEERS);
        let responses = self.node.peers.call_representatives(&PeerQuery::UsageIds, select).await;
        let mut is_done = responses.is_empty() && !cluster.has_active_peer();
        let members = cluster.members();
        for response in responses {
            if let Some(peer) = members.iter().find(|member| member.name == response.node)
                && let Some(ids) = parse_ids(response.result)
            {
                self.adopt(peer, &ids);
                is_done = true;
            }
        }
        is_done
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
    const TOPIC: Topic = Topic::UsageIds;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

    async fn digest(&self) -> Option<u64> {
        self.limiters.usage_ids().as_ref().map(agreement::digest)
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let mut responses =
            self.node.peers.call_peers(Some(&peer.name), &PeerQuery::UsageIds).await;
        let Some(ids) = responses.pop().and_then(|response| parse_ids(response.result)) else {
            return Outcome::Failed;
        };
        let _guard = self.snapshots.listeners.lock().await;
        self.adopt(peer, &ids);
        Outcome::Done
    }
}

/// Parses the result of [`PeerQuery::UsageIds`]. Returns `None` if the call has failed.
fn parse_ids(result: Result<Vec<u8>, CallError>) -> Option<PeerIds> {
    parse_envelope(&result.ok()?).ok()
}
