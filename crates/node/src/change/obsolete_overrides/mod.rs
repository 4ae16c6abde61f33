//! Reports and ends the splits and backend overrides that the configuration has superseded.
//!
//! An override ends only when no node can apply it. Ending it at the first reload would return the
//! other nodes to their old configuration, and a failed `apply` could not restore it.

mod backends;
mod evaluation;
mod splits;
mod warnings;

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::events::EventSink;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::{Cluster, PeerResponse};

use super::shared_config::SharedConfig;
use crate::overrides::pools::PoolOverrides;
use crate::peers::peer_calls::PeerQuery;
use crate::services::{Hook, Service, Startup, done};
use crate::state::{ActiveConfig, Phase, Tasks};

const LOG_TARGET: &str = "tidegate::node::obsolete_splits";

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Compares the active overrides with the configurations of all nodes.
pub(crate) struct ObsoleteOverrides {
    phase: Arc<Phase>,
    config: Arc<ActiveConfig>,
    cluster: Option<Arc<Cluster>>,
    overrides: Arc<Overrides>,
    events: EventSink,
    shared_config: Option<Arc<SharedConfig>>,
    pool_overrides: Arc<PoolOverrides>,
    /// The IDs of the active backend overrides that this process has applied at some time.
    applied_here: Mutex<HashSet<u64>>,
}

/// Ends the overrides that a restart, an apply or a departed peer has made obsolete.
async fn maintain_overrides(service: Weak<ObsoleteOverrides>) {
    let mut logged = HashSet::new();
    while let Some(service) = service.upgrade() {
        // Restarts and upgrades can also edit groups, and they produce no reload warnings.
        let edited = service.edited_splits();
        for (route, weights) in edited.difference(&logged) {
            tracing::warn!(target: LOG_TARGET, %route, %weights, "split applies to changed inline groups");
        }
        logged = edited;
        service.end_obsolete_overrides().await;
        drop(service);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

impl ObsoleteOverrides {
    pub(crate) fn new(
        phase: Arc<Phase>,
        config: Arc<ActiveConfig>,
        cluster: Option<Arc<Cluster>>,
        overrides: Arc<Overrides>,
        events: EventSink,
        shared_config: Option<Arc<SharedConfig>>,
        pool_overrides: Arc<PoolOverrides>,
    ) -> Self {
        ObsoleteOverrides {
            phase,
            config,
            cluster,
            overrides,
            events,
            shared_config,
            pool_overrides,
            applied_here: Mutex::default(),
        }
    }

    /// Ends the overrides that match no node's configuration, so that they cannot apply again.
    pub(super) async fn end_obsolete_overrides(&self) {
        tokio::join!(self.end_obsolete_splits(), self.end_obsolete_backend_overrides());
    }

    /// Whether the running rules are neither on probation nor about to be replaced at startup.
    fn has_final_rules(&self) -> bool {
        self.phase.is_serving()
            && !self.phase.is_superseded()
            && !self.phase.is_taking_over()
            && self
                .shared_config
                .as_deref()
                .is_none_or(|shared| shared.has_final_rules(&self.config.plan()))
    }

    /// Queries the active peers. Returns `None` if this node may be in the minority of a partition.
    async fn survey(&self, query: &PeerQuery) -> Option<Vec<PeerResponse>> {
        let Some(cluster) = self.cluster.as_deref() else { return Some(Vec::new()) };
        let responses = cluster.call_peers(None, serde_json::to_vec(query).ok()?).await;
        let may_be_minority = self.phase.is_waiting_for_peers(Some(cluster))
            || cluster.absent_peers().len() > responses.len();
        (!may_be_minority).then_some(responses)
    }
}

impl Service for Arc<ObsoleteOverrides> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("splits", maintain_overrides(Arc::downgrade(self)));
        }
        done()
    }
}
