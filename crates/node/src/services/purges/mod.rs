//! Issues cache purges for the admin API, and collects every node's confirmation.
//!
//! Gossip carries the purges. The peer call only waits for their numbers, so its size does not
//! depend on the number or length of the URLs.

mod lifecycle;
mod store;
mod summary;

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::purge::PurgeResult;
use tidegate_admin::api_types::{MissingNode, NodeResponses};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::cache::purges::{PurgeRange, Purges};
use tidegate_cluster::{MemberState, MemberView};
use tidegate_http::cache::{Caches, Purge};

pub(crate) use self::store::PurgeStore;
use super::{Hook, Service, Startup, done};
use crate::peers::peer_calls::PeerQuery;
use crate::state::{NodeHandles, Tasks};

/// How long a node waits for a purge before it reports that it cannot confirm it. This is shorter
/// than the timeout of a peer call.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1800);

/// Issues purges, and applies the cluster's purges to the local caches.
pub(crate) struct PurgeService {
    node: Arc<NodeHandles>,
    caches: Arc<Caches>,
    purges: Arc<Purges>,
    purge_store: Arc<PurgeStore>,
}

impl Service for Arc<PurgeService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created {
            let caches = self.caches.clone();
            let task = self
                .purges
                .clone()
                .apply_continuously(move |purge, issued_at| caches.purge(purge, issued_at));
            tasks.spawn("purges", task);
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.purges.collect(out);
    }
}

impl PurgeService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        caches: Arc<Caches>,
        purges: Arc<Purges>,
        purge_store: Arc<PurgeStore>,
    ) -> Self {
        PurgeService { node, caches, purges, purge_store }
    }

    /// Issues `purges`, and waits until every reachable node has applied them.
    pub(crate) async fn purge(&self, purges: Vec<Purge>) -> NodeResponses<PurgeResult> {
        self.node.events.tell(EventKind::CachePurged, "cache", summary::describe(&purges));
        let range = self.purges.issue(time::now(), purges);
        let local = self.confirm_purge(range).await;
        let mut responses = self.node.peers.query_all(&PeerQuery::Purged(range), local).await;
        if let Some(cluster) = &self.node.cluster {
            let members = cluster.members();
            add_failed_members(&mut responses, &members);
            if members.iter().all(|member| member.is_local) {
                // This node has never reached its seeds, which may be serving the old responses.
                responses.missing.extend(cluster.absent_peers().iter().map(|seed| MissingNode {
                    node: seed.name.to_string(),
                    why: "is a configured peer that this node has not reached yet".to_owned(),
                }));
            }
        }
        if !responses.missing.is_empty() {
            self.purge_store.request_save();
        }
        responses
    }

    /// Waits until this node has applied the purges in `range`.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn confirm_purge(&self, range: PurgeRange) -> Result<PurgeResult, String> {
        let applied = tokio::time::timeout(CONFIRM_TIMEOUT, self.purges.wait_until_applied(range));
        match applied.await {
            Ok(removed) => Ok(PurgeResult { removed, has_cache: self.caches.has_stores() }),
            Err(_) => Err("has not finished receiving and applying the purge".to_owned()),
        }
    }
}

/// Adds the failed members, which are not queried but may be partitioned and still serving.
fn add_failed_members(responses: &mut NodeResponses<PurgeResult>, members: &[MemberView]) {
    for member in members.iter().filter(|member| member.state == MemberState::Failed) {
        let node = member.name.to_string();
        if responses.missing.iter().all(|missing| missing.node != node) {
            let why = "has failed; it applies the purge if it rejoins (if it is gone for good, run \
                       `tidegate forget`)";
            responses.missing.push(MissingNode { node, why: why.to_owned() });
        }
    }
}
