//! A running node: what its tasks share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::build::{self, RuleDeps};
use super::disk_writes::DiskWrites;
use super::events::EventRing;
use super::problems::FaultTimes;
use super::listeners::Listeners;
use super::reload_status::ReloadStatus;
use crate::admin::overview::Overview;
use crate::admin::overview::history::TrafficHistory;
use crate::base::drain::DrainSignal;
use crate::base::events::EventKind;
use crate::base::{NodeName, Publisher, time};
use crate::cluster::Cluster;
use crate::cluster::overrides::{BackendRef, Overrides};
use crate::config::{FileFingerprints, Plan};
use crate::net::socket_registry::SocketRegistry;
use crate::proxy::{Snapshot, Workers};
use crate::traffic::Bans;

/// How long a node waits for its cluster before it is ready without it.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);

/// Bans that end live connections, as last brought into effect, with their versions.
pub(super) type ClosingBans = HashMap<IpNet, u64>;

/// A running node. Dropping it ends everything at once; [`Node::drain`] ends it in order.
pub struct Node {
    pub(super) name: NodeName,
    pub(super) started: Instant,
    /// The plan at start; its `workers`, `admin` and `cluster` stay in force until a restart.
    pub(super) boot_plan: Plan,
    pub(super) plan: ArcSwap<Plan>,
    pub(super) reload_status: ReloadStatus,
    /// What happened here lately.
    pub(super) events: Arc<Mutex<EventRing>>,
    pub(super) snapshot: Publisher<Snapshot>,
    pub(super) digest: Publisher<String>,
    pub(super) rule_deps: RuleDeps,
    pub(super) sockets: SocketRegistry,
    /// The rule listeners. This lock also serializes snapshot changes.
    pub(super) listeners: tokio::sync::Mutex<Listeners>,
    pub(super) workers: Workers,
    pub(super) cluster: Option<Cluster>,
    pub(super) overrides: Arc<Overrides>,
    pub(super) bans: Publisher<Bans>,
    pub(super) closing_bans: Mutex<ClosingBans>,
    /// Drains that end live connections, as last brought into effect, with their versions.
    pub(super) cut_drains: Mutex<HashMap<BackendRef, u64>>,
    /// Held while the pools are given their drained backends, so that the latest state is set last.
    pub(super) draining_pools: Mutex<()>,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
    /// Whether it ends; whoever waits for events is woken by it.
    pub(super) draining: watch::Sender<bool>,
    pub(super) serving: AtomicBool,
    pub(super) drain: DrainSignal,
    /// Notified by `tidegate leave`; awaited by the loop that runs the node.
    pub(super) leave_request: tokio::sync::Notify,
    /// Notified by `tidegate reload`; awaited by the loop that runs the node.
    pub(super) reload_request: tokio::sync::Notify,
    /// Whether there is such a loop.
    pub(super) takes_reloads: AtomicBool,
    /// Whether the configuration came from standard input or another pipe, which give it only once.
    pub(super) came_by_pipe: AtomicBool,
    /// Why the present content of the key file is not used; `None`: it is.
    pub(super) keys_fault: Mutex<Option<String>>,
    /// Why the present content of certificate files is not used; `None`: it is.
    pub(super) certificates_fault: Mutex<Option<String>>,
    /// Writes of the last good configuration.
    pub(super) last_good_writes: DiskWrites,
    /// The files that a refused configuration names; empty once one was applied.
    pub(super) refused_files: Mutex<FileFingerprints>,
    /// Held while files are read and applied: reloads run one at a time, so that none undoes
    /// another.
    pub(super) reloading: tokio::sync::Mutex<()>,
    /// Traffic of the last minutes.
    pub(super) traffic: Mutex<TrafficHistory>,
    /// Since when what is wrong here is wrong.
    pub(super) fault_times: Mutex<FaultTimes>,
    /// Publishes overviews while somebody looks at them.
    pub(super) overviews: Mutex<Option<watch::Sender<Arc<Overview>>>>,
    /// The admin listener, and the one for probes alone: they end when the drain is over.
    pub(super) admin: Mutex<Vec<JoinHandle<()>>>,
}

impl Node {
    /// Tells an event of which this node is the subject.
    pub(super) fn tell(&self, kind: EventKind, text: String) {
        self.rule_deps.events.tell(kind, &self.name, text);
    }

    /// Reopens the file of the access log, as log rotation needs it.
    pub fn reopen_access_log(&self) {
        if let Some(log) = &self.snapshot.current().access_log {
            log.reopen();
        }
    }

    /// The registry of this node's listening sockets.
    pub fn sockets(&self) -> &SocketRegistry {
        &self.sockets
    }

    /// The plan in force.
    pub fn plan(&self) -> Arc<Plan> {
        self.plan.load_full()
    }

    /// Resolves when the node is to leave its cluster and stop (`tidegate leave`).
    pub async fn leave_requested(&self) {
        self.leave_request.notified().await;
    }

    /// `Err` with every reason why this node should get no new traffic.
    pub fn ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        if *self.draining.borrow() {
            reasons.push("draining".to_owned());
        }
        if !self.serving.load(Relaxed) {
            reasons.push("starting: initial health checks are pending and listeners are not open".to_owned());
        }
        if let Some(cluster) = &self.cluster {
            if !cluster.answered() && time::now() - self.started < CLUSTER_TIMEOUT {
                reasons.push("no cluster peer has responded yet".to_owned());
            }
            if cluster.impaired() {
                reasons.push("impaired: this node cannot reach most backends that its peers can reach".to_owned());
            }
        }
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Publishes `next` in place of `previous`, and ends the pools that only `previous` used.
    pub(super) fn publish_snapshot(&self, mut next: Snapshot, previous: &Snapshot) {
        next.bans = self.bans.view();
        self.rule_deps.limiters.replace(build::limiters(&next));
        let plan = self.plan();
        self.drain_pools(&plan, &next);
        let next = Arc::new(next);
        self.snapshot.publish_shared(Arc::clone(&next));
        build::close_replaced(&next, previous);
        self.workers.reloaded();
        if previous.abandons_clients(&next) {
            self.workers.recheck_clients();
        }
        // Once more: a drain that came in between was applied to the previous pools.
        self.drain_pools(&plan, &next);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(JoinHandle::abort);
        self.admin.lock().iter().for_each(JoinHandle::abort);
    }
}
