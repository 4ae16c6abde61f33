//! Constructs the services of a node, connects them, and runs them from startup to shutdown.
//! No service refers back to [`Node`].

mod assemble;
mod boot;
mod run_loop;
#[cfg(test)]
mod tests;
mod wiring;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tidegate_config::{FileFingerprints, Plan};
use tidegate_http::cache::peer::Peers;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_net::tls::ManagedCertificates;

pub(crate) use self::boot::RunLoop;
pub(crate) use self::run_loop::ConfigFiles;
use self::wiring::{Admin, Changes, Core, Features, Lifecycle, Serving, Stores, Upgrades};
use crate::barrier::Barrier;
use crate::change::reload::{ReloadOutcome, Trigger};
use crate::lifecycle::drain::DrainOutcome;
use crate::services::Services;
use crate::state::Tasks;

/// A running node. Dropping it stops everything immediately; [`Node::drain`] shuts it down
/// gracefully.
pub struct Node {
    // Fields are dropped in this order. Each group uses only the groups below it.
    tasks: Tasks,
    /// Set once the first plan is loaded.
    barrier: OnceLock<Arc<Barrier>>,
    admin: Admin,
    upgrades: Upgrades,
    lifecycle: Lifecycle,
    services: Arc<Services>,
    changes: Changes,
    features: Features,
    serving: Serving,
    core: Core,
    stores: Stores,
}

impl Drop for Node {
    fn drop(&mut self) {
        // An aborted task can keep the handles for a moment, but the next node needs the lock.
        if let Some(store) = &self.core.node.standalone_store {
            store.close();
        }
    }
}

impl Node {
    fn connect(core: Core, stores: Stores) -> Node {
        let serving = Serving::connect(&core, &stores);
        let features = Features::connect(&core, &stores, &serving);
        let changes = Changes::connect(&core, &stores, &serving, &features);
        let services = Arc::new(wiring::services(&core, &stores, &serving, &features, &changes));
        let lifecycle = Lifecycle::connect(&core, &stores, &serving, &services);
        let upgrades =
            Upgrades::connect(&core, &stores, &serving, &features, &changes, &services, &lifecycle);
        let admin =
            Admin::connect(&core, &stores, &serving, &features, &changes, &services, &lifecycle);
        Node {
            tasks: Tasks::default(),
            barrier: OnceLock::new(),
            admin,
            upgrades,
            lifecycle,
            services,
            changes,
            features,
            serving,
            core,
            stores,
        }
    }

    /// Returns every reason why this node should not get new traffic.
    pub fn check_ready(&self) -> Result<(), Vec<String>> {
        self.serving.readiness.check_ready()
    }

    /// Reads the file at `path` again and applies all of it, or nothing.
    pub fn reload<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, ReloadOutcome> {
        Box::pin(self.changes.reloader.reload(path))
    }

    /// Reads the files that the running configuration references again, and applies the valid ones.
    pub fn refresh_files(&self) -> BoxFuture<'_, ReloadOutcome> {
        Box::pin(self.changes.files.refresh_files(Trigger::Requested))
    }

    /// Reads only the file of the gossip keys again.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The previous keys stay in use.
    pub fn reload_keys(&self) -> Result<(), String> {
        self.changes.gossip_keys.reload_keys()
    }

    /// Shuts the node down gracefully. Takes at most `drain_delay` plus `shutdown_timeout`, plus
    /// about 2 s to leave the cluster, and the time to release its floating IPs.
    pub fn drain(&self) -> BoxFuture<'_, DrainOutcome> {
        // The box keeps other crates from compiling the future again.
        Box::pin(self.lifecycle.shutdown.run_drain())
    }

    /// Reopens the access log files, for log rotation.
    pub fn reopen_access_log(&self) {
        self.serving.processes.reopen_access_log();
    }

    /// Gives tests access to the owners of URLs, and to the timeouts for fetches through them.
    pub fn cache_peers(&self) -> &Peers {
        &self.core.rule_deps.caches.peers
    }

    /// The registry of this node's listening sockets.
    pub fn sockets(&self) -> &SocketRegistry {
        &self.core.sockets
    }

    /// The ACME certificates and challenge responses that the rules serve.
    pub fn managed_certificates(&self) -> &ManagedCertificates {
        &self.core.rule_deps.managed
    }

    /// The current plan.
    pub fn plan(&self) -> Arc<Plan> {
        self.core.node.config.plan()
    }

    /// Resolves when the node is to leave its cluster and stop (`tidegate leave`).
    pub async fn leave_requested(&self) {
        self.lifecycle.requests.leave_requested().await;
    }

    /// Reports that the node runs the configuration from `saved_at`, because its file was rejected.
    pub(crate) fn report_fallback(&self, saved_at: &str, reason: &str, files: FileFingerprints) {
        self.changes.reloader.report_fallback(saved_at, reason, files);
    }
}
