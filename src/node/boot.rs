//! From a plan to a running node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use super::admin_view::AdminView;
use super::build::{self, RuleDeps};
use super::disk_writes::DiskWrites;
use super::events::{self, EventRing};
use super::expiry::watch_expiry;
use super::instance::Node;
use super::listeners::{ListenError, listen_alone};
use super::overlay;
use super::overrides::{close_cut, maintain_backends, maintain_bans_and_drains};
use super::overview::record_traffic;
use super::peer_calls::answer_peers;
use super::reload_status::ReloadStatus;
use super::startup_wait::wait_for_peers;
use super::tickets::rotate_tickets;
use super::turn::first_turn;
use crate::admin::{self, ServerPlan};
use crate::balance::LoadTable;
use crate::base::events::EventKind;
use crate::base::{
    Actor, BootId, DrainWatch, Draining, NodeId, drain_signal, publish_and_view, spawn_supervised,
    stable_hash, time,
};
use crate::cluster::overrides::Overrides;
use crate::cluster::{Cluster, ClusterDeps, ClusterError, QuestionSender};
use crate::config::{AdminPlan, Plan};
use crate::health::{CircuitTable, LocalVerdicts, NoVotes, VoteSource};
use crate::http::sticky_cookie::CookieKeys;
use crate::net::tls::TicketKeys;
use crate::net::{ResolveError, Resolver, port_in_use};
use crate::proxy::{Snapshot, Workers};
use crate::traffic::{Bans, LimiterRegistry, PermitStore, SharedPacers};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// A rule's listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The admin listener.
    #[error(
        "cannot listen for admin on {address}: {error}; {}",
        port_in_use(.error, .address)
            .unwrap_or_else(|| "choose another `admin.listen`, an address of this host".to_owned())
    )]
    Admin {
        /// `admin.listen`.
        address: std::net::SocketAddr,
        /// The system's answer.
        error: std::io::Error,
    },
    /// The listener for probes.
    #[error("`admin.health_endpoint`: {0}")]
    Health(ListenError),
    /// Name resolution.
    #[error("cannot set up name resolution: {0}")]
    Resolver(#[from] ResolveError),
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The worker threads.
    #[error("cannot start workers: {0}")]
    Workers(std::io::Error),
    /// What the rules are built from.
    #[error(transparent)]
    Build(#[from] build::BuildError),
}

impl Node {
    /// Starts a node and waits until it serves: first checks done, listeners bound. Must be called
    /// on the control runtime, where checks, names and admin then run.
    ///
    /// # Errors
    /// Something that the plan needs is refused by the system; nothing keeps running then.
    pub async fn start(plan: Plan) -> Result<Arc<Node>, BootError> {
        let started = time::now();
        let resolver = Resolver::from_system()?;
        let verdicts = Arc::new(LocalVerdicts::default());
        let loads = Arc::new(LoadTable::default());
        let circuits = Arc::new(CircuitTable::default());
        let limiters = Arc::new(LimiterRegistry::default());
        let permits = Arc::new(PermitStore::default());
        let pacers = Arc::new(SharedPacers::default());
        let tickets = TicketKeys::new();
        let (digest, digest_view) = publish_and_view(plan.digest.clone());

        // The admin address first: probes should be answered from the start.
        let address = plan.admin.listen;
        let admin_listener = TcpListener::bind(address)
            .await
            .map_err(|error| BootError::Admin { address, error })?;

        let health_listener =
            plan.admin.health.map(listen_alone).transpose().map_err(BootError::Health)?;

        let name = match &plan.cluster {
            Some(cluster) => cluster.node_name.clone(),
            None => "local".into(),
        };
        let overrides = Overrides::new(new_actor(), &name);
        let events = Arc::new(Mutex::new(EventRing::new(rand::random())));
        let event_sink = events::sink(&events);
        let (question_sender, questions) = QuestionSender::open();
        let cluster = match &plan.cluster {
            Some(cluster) => Some(Cluster::start(
                cluster.clone(),
                ClusterDeps {
                    usage: limiters.clone(),
                    levels: limiters.clone(),
                    permits: permits.clone(),
                    pacers: pacers.clone(),
                    verdicts: verdicts.clone(),
                    overrides: overrides.clone(),
                    loads: loads.clone(),
                    circuits: circuits.clone(),
                    tickets: tickets.clone(),
                    questions: question_sender,
                    events: event_sink.clone(),
                    config_digest: digest_view,
                    resolver: resolver.clone(),
                },
            )?),
            None => None,
        };
        if let Some(cluster) = &cluster {
            limiters.set_owner_client(cluster.owner_client());
            permits.set_owner_client(cluster.owner_client());
        }
        let votes: Arc<dyn VoteSource> = match &cluster {
            Some(cluster) => cluster.vote_source(),
            None => Arc::new(NoVotes),
        };
        // The same on every node: the salt of the keys, or a hash of the label where gossip is
        // plaintext.
        let salt = plan.cluster.as_ref().map_or(0, |cluster| match &cluster.keys {
            Some(keys) => keys.ring.salt(),
            None => stable_hash(0, cluster.label.as_bytes()),
        });
        let cookie_keys = Arc::new(CookieKeys::new(salt));
        if let Some(keys) = plan.cluster.as_ref().and_then(|cluster| cluster.keys.as_ref()) {
            cookie_keys.publish(keys.ring.roots());
        }
        let rule_deps = RuleDeps {
            resolver,
            verdicts,
            votes,
            limiters,
            permits,
            pacers,
            cut: Arc::default(),
            tickets,
            cookie_keys,
            passwords: Arc::default(),
            loads,
            circuits,
            events: event_sink,
            salt,
            secret: rand::random(),
            first_turn: first_turn(plan.cluster.as_ref(), rand::random()),
        };

        let (signal, drain) = drain_signal();
        let (snapshot, view) = publish_and_view(Snapshot::empty());
        let (bans, _) = publish_and_view(Bans::default());
        let [changed, overlay_changed] = [(); 2].map(|()| Arc::new(Notify::new()));
        for wake in [Arc::clone(&changed), Arc::clone(&overlay_changed)] {
            overrides.on_change(move || wake.notify_one());
        }
        let workers =
            Workers::start(plan.workers, view, drain.clone()).map_err(BootError::Workers)?;

        let node = Arc::new(Node {
            name,
            started,
            reload_status: ReloadStatus::begin(&plan.digest),
            events,
            plan: ArcSwap::from_pointee(plan.clone()),
            boot_plan: plan,
            snapshot,
            digest,
            rule_deps,
            listeners: tokio::sync::Mutex::default(),
            workers,
            cluster,
            overrides,
            bans,
            closing_bans: Mutex::default(),
            cut_drains: Mutex::default(),
            draining_pools: Mutex::new(()),
            tasks: Mutex::default(),
            draining: watch::channel(false).0,
            serving: AtomicBool::new(false),
            drain: signal,
            leave_request: tokio::sync::Notify::new(),
            reload_request: tokio::sync::Notify::new(),
            takes_reloads: AtomicBool::new(false),
            came_by_pipe: AtomicBool::new(false),
            keys_fault: Mutex::new(None),
            certificates_fault: Mutex::new(None),
            last_good_writes: DiskWrites::default(),
            refused_files: Mutex::default(),
            reloading: tokio::sync::Mutex::default(),
            traffic: Mutex::default(),
            fault_times: Mutex::default(),
            overviews: Mutex::default(),
            admin: Mutex::default(),
        });
        if let Some(listener) = health_listener {
            let sources = Arc::new(AdminView(Arc::downgrade(&node)));
            let serving = admin::serve_readiness(listener, sources, drain.clone());
            node.admin.lock().push(spawn_supervised("health endpoint", serving));
        }
        node.serve_admin(admin_listener, drain);
        let answering = answer_peers(Arc::downgrade(&node), questions);
        node.tasks.lock().push(spawn_supervised("peer calls", answering));
        let closing = close_cut(Arc::downgrade(&node), Arc::clone(&node.rule_deps.cut));
        node.tasks.lock().push(spawn_supervised("cuts", closing));
        if node.cluster.is_none() {
            let rotation = rotate_tickets(&node.rule_deps.tickets);
            node.tasks.lock().push(spawn_supervised("tickets", rotation));
        }
        // Bans that were kept on disk hold before the first connection is served.
        node.publish_bans();
        if let Err(error) = node.apply_plan(node.boot_plan.clone()).await {
            // Peers may know this node already; they should see it leave, not fail.
            if let Some(cluster) = &node.cluster {
                cluster.leave().await;
            }
            // Its addresses are free when this returns: another plan may be tried.
            node.drain.advance(Draining::Over);
            let listeners = std::mem::take(&mut *node.admin.lock());
            for listener in listeners {
                // They end within a second or so.
                let _ = listener.await;
            }
            return Err(error);
        }
        node.serving.store(true, Relaxed);
        let bans_and_drains = maintain_bans_and_drains(Arc::downgrade(&node), changed);
        let backends = maintain_backends(Arc::downgrade(&node), overlay_changed);
        let expiry = watch_expiry(Arc::downgrade(&node));
        let tasks = [
            spawn_supervised("overrides", bans_and_drains),
            spawn_supervised("overlay", backends),
            spawn_supervised("expiry", expiry),
            spawn_supervised("traffic", record_traffic(Arc::downgrade(&node))),
        ];
        node.tasks.lock().extend(tasks);
        node.log_started();
        Ok(node)
    }

    /// Builds the snapshot of `plan`, waits for the first checks of new backends, binds new
    /// listeners, publishes. An error leaves everything as it was.
    pub(super) async fn apply_plan(&self, plan: Plan) -> Result<(), BootError> {
        // One at a time: the lock is the order of reloads.
        let mut listeners = self.listeners.lock().await;
        let previous = self.snapshot.current();
        let bound = {
            let wanted = plan.rules.iter().flat_map(|rule| rule.listen.iter().copied());
            listeners.bind(wanted, self.boot_plan.workers, &plan.tcp)?
        };
        let running_plan =
            self.overrides.with_store(|store| overlay::apply(&plan, store, time::now()));
        let next = build::snapshot(&running_plan, &previous, &self.rule_deps)?;
        build::first_checks(&next, &previous).await;

        // Connections in the accept queue of a closing listener are still served by its old rule.
        listeners.close_unwanted(&bound, &self.workers).await;
        self.digest.publish(plan.digest.clone());
        self.plan.store(Arc::new(plan));
        self.publish_snapshot(next, &previous);
        if let Some(cluster) = self.cluster.as_ref().filter(|_| !self.serving.load(Relaxed)) {
            // The sockets are already listening, so new connections queue in their backlog.
            wait_for_peers(|| cluster.startup_sync()).await;
            self.publish_bans();
        }
        listeners.open(bound, &self.workers);
        Ok(())
    }

    fn serve_admin(self: &Arc<Self>, listener: TcpListener, drain: DrainWatch) {
        // Weak: a node must not keep itself alive through its own admin listener.
        let sources = Arc::new(AdminView(Arc::downgrade(self)));
        let AdminPlan { token, trusted_origins, .. } = self.boot_plan.admin.clone();
        let plan = ServerPlan { trusted_origins, ..ServerPlan::new(token) };
        let serving = admin::serve(plan, listener, sources, drain);
        self.admin.lock().push(spawn_supervised("admin", serving));
    }

    fn log_started(&self) {
        let plan = self.plan();
        for rule in &plan.rules {
            tracing::info!(rule = %rule.name, listen = ?rule.listen, "listening");
        }
        tracing::info!(
            node = %self.name,
            version = env!("CARGO_PKG_VERSION"),
            workers = self.boot_plan.workers,
            admin = %plan.admin.listen,
            "started"
        );
        let version = env!("CARGO_PKG_VERSION");
        self.tell(EventKind::NodeStarted, format!("{} serves, version {version}", self.name));
        self.tell_expiring();
    }
}

/// The writer of this node's overrides: unique, also among former starts of this node.
fn new_actor() -> Actor {
    Actor { node: NodeId(rand::random()), boot: BootId::new(0) }
}
