//! The state of a running node, shared by its tasks.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use ipnet::IpNet;
use parking_lot::Mutex;
use tidegate_admin::overview::Overview;
use tidegate_admin::overview::history::TrafficHistory;
use tidegate_base::common::drain::DrainSignal;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{NodeName, Publisher, spawn_supervised, time};
use tidegate_cluster::Cluster;
use tidegate_cluster::overrides::{BackendRef, Overrides};
use tidegate_config::{FileFingerprints, Plan};
use tidegate_http::cache::peer::Peers;
use tidegate_limits::Bans;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_net::tls::{ManagedCertificates, TicketSecret};
use tidegate_proxy::{QuicRouter, Snapshot, Workers};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::admin::problems::ProblemTimes;
use crate::change::build::{self, RuleDeps};
use crate::change::reload_status::ReloadStatus;
use crate::events::EventRing;
use crate::lifecycle::upgrade::context::UpgradeState;
use crate::listeners::Listeners;
use crate::services::Services;
use crate::services::memory::MemoryMonitor;
use crate::storage::disk_writes::DiskWriteStats;
use crate::storage::state_owner::StateOwner;

/// How long readiness waits for a cluster peer to respond.
const PEER_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// The currently applied bans that close open connections, with their versions.
pub(crate) type ClosingBans = HashMap<IpNet, u64>;

/// A running node. Dropping it stops everything immediately; [`Node::drain`] shuts it down
/// gracefully.
pub struct Node {
    pub(crate) name: NodeName,
    pub(crate) started: Instant,
    /// The address that the admin listener is bound to.
    pub(crate) admin_address: SocketAddr,
    /// Whether this process has replaced another in a binary upgrade.
    pub(crate) is_successor: bool,
    /// The plan at startup, without its rules. Its `workers`, `admin` and `cluster` settings apply
    /// until a restart.
    pub(crate) boot_plan: Plan,
    pub(crate) plan: ArcSwap<Plan>,
    pub(crate) reload_status: ReloadStatus,
    /// This node's recent events.
    pub(crate) events: Arc<Mutex<EventRing>>,
    pub(crate) snapshot: Publisher<Snapshot>,
    pub(crate) digest: Publisher<String>,
    pub(crate) rule_deps: RuleDeps,
    pub(crate) sockets: SocketRegistry,
    /// The rule listeners. This lock also serializes snapshot changes.
    pub(crate) listeners: tokio::sync::Mutex<Listeners>,
    pub(crate) workers: Workers,
    pub(crate) quic_router: Arc<QuicRouter>,
    /// The stateless reset secret in `state_dir`. It is loaded when a rule first enables HTTP/3.
    pub(crate) quic_secret: OnceLock<Option<TicketSecret>>,
    pub(crate) memory: MemoryMonitor,
    pub(crate) cluster: Option<Cluster>,
    /// Set in a cluster.
    pub(crate) state_owner: Option<StateOwner>,
    pub(crate) services: Services,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) bans: Publisher<Bans>,
    pub(crate) closing_bans: Mutex<ClosingBans>,
    /// The currently applied drains that close open connections, with their versions.
    pub(crate) closing_drains: Mutex<HashMap<BackendRef, u64>>,
    /// Serializes updates of the pools' drained backends, so that the latest state wins.
    pub(crate) pool_update_lock: Mutex<()>,
    pub(crate) tasks: Mutex<Vec<JoinHandle<()>>>,
    /// Whether shutdown has started. A change wakes long polls for events.
    pub(crate) draining: watch::Sender<bool>,
    pub(crate) serving: AtomicBool,
    pub(crate) drain: DrainSignal,
    /// Stops the admin and health endpoint servers, which an old process does before it drains.
    pub(crate) admin_drain: DrainSignal,
    pub(crate) upgrade: UpgradeState,
    /// Notified by `tidegate leave`; awaited by the loop that runs the node.
    pub(crate) leave_request: tokio::sync::Notify,
    /// The admin client that requested the leave.
    pub(crate) leave_caller: std::sync::OnceLock<std::net::IpAddr>,
    pub(crate) auth_failures: Mutex<tidegate_admin::guard::AuthFailures>,
    /// Notified by `tidegate reload`; awaited by the loop that runs the node.
    pub(crate) reload_request: tokio::sync::Notify,
    /// Whether a loop is waiting for reload requests.
    pub(crate) accepts_reloads: AtomicBool,
    /// Whether the configuration came from standard input or a pipe, which cannot be read again.
    pub(crate) config_from_pipe: AtomicBool,
    /// Why the key file was rejected, if it was.
    pub(crate) keys_error: Mutex<Option<String>>,
    /// Why the certificate files were rejected, if they were.
    pub(crate) certificates_error: Mutex<Option<String>>,
    /// Writes of the last good configuration.
    pub(crate) last_good_writes: DiskWriteStats,
    /// The files referenced by a rejected configuration. Empty after a successful reload.
    pub(crate) rejected_files: Mutex<FileFingerprints>,
    /// Serializes reloads from reading to applying, so that one cannot undo another.
    pub(crate) reload_lock: tokio::sync::Mutex<()>,
    /// Traffic of the last minutes.
    pub(crate) traffic: Mutex<TrafficHistory>,
    /// When each current problem started.
    pub(crate) problem_times: Mutex<ProblemTimes>,
    /// Publishes overviews while there are subscribers.
    pub(crate) overviews: Mutex<Option<watch::Sender<Arc<Overview>>>>,
    /// The admin and health endpoint servers, which stop when the drain is over.
    pub(crate) admin_tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Node {
    /// Gives tests access to the owners of URLs, and to the timeouts for fetches through them.
    pub fn cache_peers(&self) -> &Peers {
        &self.rule_deps.caches.peers
    }

    /// Runs `task` until the node is dropped. The task must not keep the node alive.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Without the box, Tokio's task code would be compiled once for each kind of task.
        self.tasks.lock().push(spawn_supervised(name, task.boxed()));
    }

    /// Emits an event whose subject is this node.
    pub(crate) fn emit_event(&self, kind: EventKind, text: String) {
        self.rule_deps.events.tell(kind, &self.name, text);
    }

    /// Reopens the access log files, for log rotation.
    pub fn reopen_access_log(&self) {
        for log in self.snapshot.current().access_logs() {
            log.reopen();
        }
        self.upgrade.old_processes.reopen_access_logs();
    }

    /// The registry of this node's listening sockets.
    pub fn sockets(&self) -> &SocketRegistry {
        &self.sockets
    }

    /// The ACME certificates and challenge responses that the rules serve.
    pub fn managed_certificates(&self) -> &ManagedCertificates {
        &self.rule_deps.managed
    }

    /// The current plan.
    pub fn plan(&self) -> Arc<Plan> {
        self.plan.load_full()
    }

    /// Resolves when the node is to leave its cluster and stop (`tidegate leave`).
    pub async fn leave_requested(&self) {
        self.leave_request.notified().await;
    }

    /// Returns every reason why this node should not get new traffic.
    pub fn check_ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        if *self.draining.borrow() {
            reasons.push("draining".to_owned());
        }
        if self.services.maintenance.is_enabled() {
            reasons.push("in maintenance until `tidegate maintenance off`".to_owned());
        }
        if !self.serving.load(Relaxed) {
            reasons.push(
                "starting: initial health checks are pending and listeners are not open".to_owned(),
            );
        }
        if let Some(cluster) = &self.cluster {
            if self.is_waiting_for_peers() {
                reasons.push("no cluster peer has responded yet".to_owned());
            }
            if cluster.is_impaired() {
                reasons.push(
                    "impaired: this node cannot reach most backends that its peers can reach"
                        .to_owned(),
                );
            }
        }
        reasons.extend(self.services.discovery.not_ready_reason());
        let shared = self.services.shared_config.as_ref();
        reasons.extend(shared.and_then(|shared| shared.not_ready_reason(&self.plan())));
        reasons.extend(self.state_owner.as_ref().and_then(StateOwner::not_ready_reason));
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Whether this node has just started, and no cluster peer has responded yet.
    pub(crate) fn is_waiting_for_peers(&self) -> bool {
        let is_new = !self.is_successor && time::now() - self.started < PEER_CONTACT_TIMEOUT;
        is_new && self.cluster.as_ref().is_some_and(|cluster| !cluster.has_peer_responded())
    }

    /// Publishes `next` in place of `previous`, and closes the pools that only `previous` used.
    pub(crate) fn publish_snapshot(&self, mut next: Snapshot, previous: &Snapshot) {
        next.bans = self.bans.view();
        let plan = self.plan();
        next.tracer = self.services.spans.configure(&plan, &next.log_options);
        let limiters =
            [build::limiters(&next), self.services.auto_bans.configure(self, &plan)].concat();
        self.rule_deps.limiters.replace(limiters);
        self.sync_pool_overrides(&plan, &next);
        crate::change::moved_pools::adopt_connections(previous, &next);
        build::install_certificates(&next);
        if !self.is_superseded() {
            crate::services::cache::resize_stores(&next, self.memory.limit(plan.max_memory));
        }
        let next = Arc::new(next);
        self.snapshot.publish_shared(Arc::clone(&next));
        build::close_replaced_pools(&next, previous);
        self.workers.reloaded();
        if previous.abandons_clients(&next) {
            self.workers.recheck_clients();
        }
        // Repeat, because a concurrent drain may have been applied only to the previous pools.
        self.sync_pool_overrides(&plan, &next);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(JoinHandle::abort);
        self.admin_tasks.lock().iter().for_each(JoinHandle::abort);
    }
}
