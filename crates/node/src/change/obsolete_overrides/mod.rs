//! Reports and ends the splits, backend overrides and choices that the configuration has superseded.
//!
//! An override ends only when no node can apply it. Ending it at the first reload would return the
//! other nodes to their old configuration, and a failed `apply` could not restore it.

mod backends;
mod choices;
mod evaluation;
mod splits;
mod warnings;

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tidegate_cluster::overrides::Overrides;

pub(crate) use self::warnings::Listing;
use crate::overrides::pools::PoolOverrides;
use crate::peers::peer_calls::{PeerQuery, Target};
use crate::services::{Hook, Service, Startup, done};
use crate::shared_config::SharedConfig;
use crate::state::{NodeHandles, Tasks};

const LOG_TARGET: &str = "tidegate::node::obsolete_splits";

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Compares the active overrides with the configurations of all nodes.
pub(crate) struct ObsoleteOverrides {
    node: Arc<NodeHandles>,
    overrides: Arc<Overrides>,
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
        let ticks = service.node.ticks;
        drop(service);
        ticks.sleep(CHECK_INTERVAL).await;
    }
}

impl ObsoleteOverrides {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        overrides: Arc<Overrides>,
        shared_config: Option<Arc<SharedConfig>>,
        pool_overrides: Arc<PoolOverrides>,
    ) -> Self {
        ObsoleteOverrides {
            node,
            overrides,
            shared_config,
            pool_overrides,
            applied_here: Mutex::default(),
        }
    }

    /// Ends the overrides that match no node's configuration, so that they cannot apply again.
    pub(crate) async fn end_obsolete_overrides(&self) {
        tokio::join!(
            self.end_obsolete_splits(),
            self.end_obsolete_backend_overrides(),
            self.end_obsolete_choices()
        );
    }

    /// Identifies the backend overrides and choices that this node's configuration has superseded.
    pub(crate) fn obsolete_ids(&self) -> HashSet<u64> {
        &self.obsolete_backend_ids() | &self.obsolete_choice_ids()
    }

    /// Whether the running rules are neither on probation nor about to be replaced at startup.
    fn has_final_rules(&self) -> bool {
        self.node.phase.is_serving()
            && !self.node.phase.is_superseded()
            && !self.node.phase.is_taking_over()
            && self
                .shared_config
                .as_deref()
                .is_none_or(|shared| shared.has_final_rules(&self.node.config.plan()))
    }

    /// Queries the active peers. Returns `None` if a query fails, or if this node may be in the
    /// minority of a partition.
    async fn survey<T: DeserializeOwned>(&self, query: &PeerQuery) -> Option<Vec<T>> {
        let Some(cluster) = self.node.cluster.as_deref() else { return Some(Vec::new()) };
        let responses = self.node.peers.call(Target::All, query).await;
        let may_be_minority = self.node.phase.is_waiting_for_peers(Some(cluster))
            || cluster.absent_peers().len() > responses.len();
        if may_be_minority {
            return None;
        }
        responses.into_iter().map(|reply| reply.result.ok()).collect()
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
