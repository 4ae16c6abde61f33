//! Starts a node from a plan, and applies later plans.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::acme::{Acme, AcmeDeps};
use super::admin_view::AdminView;
use super::auto_bans::AutoBans;
use super::backend_overrides;
use super::build::{self, RuleDeps};
use super::cache::{self, PeerListener};
use super::disk_writes::DiskWriteStats;
use super::events::{self, EventRing};
use super::expiry::watch_expiry;
use super::floating_ips::{FloatingIpService, monitor_health};
use super::instance::Node;
use super::listeners::{ControlListener, ListenError, Listeners, PendingListeners};
use super::memory::{MemoryMonitor, MemorySource, SystemMemory};
use super::offenses::count_offenses;
use super::overrides::{close_connections_on_notify, maintain_backends, maintain_bans_and_drains};
use super::overview::record_traffic;
use super::peer_calls::serve_peer_queries;
use super::peer_channels;
use super::reload_status::ReloadStatus;
use super::round_robin::round_robin_start;
use super::shared_config::{SharedConfig, SharedConfigError};
use super::startup_wait::wait_for_peers;
use super::state_owner::{self, Predecessor, StateOwner};
use super::tickets::rotate_tickets;
use super::upgrade::{Takeover, UpgradeState};
use crate::admin::{self, ServerPlan};
use crate::balance::LoadTable;
use crate::base::{
    Actor, BootId, Draining, NodeId, drain_signal, publish_and_view, spawn_supervised, stable_hash,
    time,
};
use crate::cache::Caches;
use crate::cluster::floating_ips::FloatingIps;
use crate::cluster::overrides::Overrides;
use crate::cluster::purges::{LogLimits, Purges};
use crate::cluster::{Cluster, ClusterDeps, ClusterError, PeerRequestSender};
use crate::config::{AdminPlan, Plan};
use crate::health::{CircuitTable, LocalVerdicts, NoVotes, VoteSource};
use crate::http::sticky_cookie::CookieKeys;
use crate::internal::events::EventKind;
use crate::internal::proxy::offenses::OffenseQueue;
use crate::internal::proxy::{Snapshot, Workers};
use crate::internal::upstream::{Carryover, CheckSlots};
use crate::net::socket_registry::SocketRegistry;
use crate::net::tls::TicketKeys;
use crate::net::{ResolveError, Resolver, port_in_use_hint};
use crate::traffic::{Bans, LimiterRegistry, PermitStore, SharedPacers};

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// A rule's listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The admin listener.
    #[error(
        "cannot listen for admin on {address}: {error}; {}",
        port_in_use_hint(.error, .address)
            .unwrap_or_else(|| "set `admin.listen` to an address of this host".to_owned())
    )]
    Admin {
        /// `admin.listen`.
        address: std::net::SocketAddr,
        /// The error from `bind`.
        error: std::io::Error,
    },
    /// The health endpoint's listener.
    #[error("`admin.health_endpoint`: {0}")]
    Health(ListenError),
    /// The listener for the caches of other nodes.
    #[error("`cluster.cache_addr`: {0}")]
    CachePeers(ListenError),
    /// Name resolution.
    #[error("cannot set up name resolution: {0}")]
    Resolver(#[from] ResolveError),
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The state directory belongs to another cluster.
    #[error("{0}")]
    ForeignState(String),
    /// The shared configuration.
    #[error(transparent)]
    SharedConfig(#[from] SharedConfigError),
    /// The TLS library rejected the derived keys.
    #[error("cannot derive the keys for replication: {0}")]
    ReplicationKeys(rustls::Error),
    /// ACME was enabled by a reload, together with the cluster keys that it needs.
    #[error(
        "`tls.acme` needs `cluster.keys_file`, and this node was started without it; restart the node"
    )]
    AcmeWithoutKeys,
    /// The worker threads.
    #[error("cannot start workers: {0}")]
    Workers(std::io::Error),
    /// The threads for floating IPs.
    #[error("cannot start the threads for `floating_ips`: {0}")]
    FloatingIps(std::io::Error),
    /// Building the rules.
    #[error(transparent)]
    Build(#[from] build::BuildError),
    /// Taking over from the running process in a binary upgrade.
    #[error("{0}")]
    Takeover(String),
}

impl Node {
    /// Starts a node and returns once the initial health checks are done and the listeners are
    /// open. Must be called on the control runtime, which then runs health checks, DNS and the
    /// admin API.
    ///
    /// # Errors
    /// A resource that the plan needs is unavailable. Nothing keeps running in that case.
    pub async fn start(plan: Plan) -> Result<Arc<Node>, BootError> {
        Node::start_as(plan, None).await
    }

    /// [`Node::start`] for a process that may be the successor of a running one.
    pub(super) async fn start_as(
        plan: Plan,
        takeover: Option<Arc<Takeover>>,
    ) -> Result<Arc<Node>, BootError> {
        Node::boot(plan, Box::new(SystemMemory::open(Path::new("/"))), takeover).await
    }

    /// [`Node::start`] for a node whose memory usage is measured by `memory_source`.
    ///
    /// # Errors
    /// As [`Node::start`].
    #[doc(hidden)]
    pub async fn start_with_memory_source(
        plan: Plan,
        memory_source: Box<dyn MemorySource>,
    ) -> Result<Arc<Node>, BootError> {
        Node::boot(plan, memory_source, None).await
    }

    async fn boot(
        plan: Plan,
        memory_source: Box<dyn MemorySource>,
        takeover: Option<Arc<Takeover>>,
    ) -> Result<Arc<Node>, BootError> {
        let started = time::now();
        let resolver = Resolver::from_system()?;
        let verdicts = Arc::new(LocalVerdicts::default());
        let loads = Arc::new(LoadTable::default());
        let circuits = Arc::new(CircuitTable::default());
        let limiters = Arc::new(LimiterRegistry::default());
        let permits = Arc::new(PermitStore::default());
        let pacers = Arc::new(SharedPacers::default());
        let tickets = TicketKeys::new();
        let caches = Arc::new(Caches::default());
        let sockets = takeover.as_deref().map_or_else(SocketRegistry::default, Takeover::sockets);
        let (digest, digest_view) = publish_and_view(plan.digest.clone());

        // Bind the admin address first, so that probes get a response during startup.
        let address = plan.admin.listen;
        let admin_listener = ControlListener::admin(&sockets, address)
            .map_err(|error| BootError::Admin { address, error })?;

        let health_listener =
            plan.admin.health.map(|address| ControlListener::health(&sockets, address));
        let health_listener = health_listener.transpose().map_err(BootError::Health)?;

        let mut cache_listener =
            PeerListener::bind(&sockets, &plan).map_err(BootError::CachePeers)?;

        let name = match &plan.cluster {
            Some(cluster) => cluster.node_name.clone(),
            None => "local".into(),
        };
        let overrides = Overrides::new(new_writer_id(), &name);
        let inherited = takeover.as_ref().map(|takeover| takeover.inherit(&overrides, &tickets));
        let inherited = inherited.transpose().map_err(BootError::Takeover)?;
        let purges = Purges::new(rand::random(), LogLimits::default());
        let events = Arc::new(Mutex::new(EventRing::new(rand::random())));
        let event_sink = events::sink(&events);
        let predecessor = takeover.as_ref().map(|takeover| Predecessor {
            record: takeover.owner_record(),
            has_overrides: !overrides.rows(time::now()).is_empty(),
        });
        let owner = Box::pin(StateOwner::claim(&plan, &resolver, predecessor)).await;
        let owner = owner.map_err(BootError::ForeignState)?;
        let shared_config = SharedConfig::open(&plan)?;
        let acme_channel =
            peer_channels::acme_channel(&plan).map_err(BootError::ReplicationKeys)?;
        let (tls_stream_sender, tls_streams) = peer_channels::connection_queue();
        let elections = Arc::new(FloatingIps::default());
        let has_keys = plan.cluster.as_ref().is_some_and(|cluster| cluster.keys.is_some());
        let floating_ips =
            FloatingIpService::new(name.clone(), event_sink.clone(), elections.clone(), has_keys);
        let (query_sender, queries) = PeerRequestSender::channel();
        let cluster = match &plan.cluster {
            Some(cluster) => Some(Cluster::start_as(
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
                    caches: caches.clone(),
                    purges: purges.clone(),
                    floating_ips: elections,
                    quarantine: owner.as_ref().map(|o| o.quarantine.clone()).unwrap_or_default(),
                    cache_addr: cache_listener.as_ref().map(|listener| listener.address),
                    queries: query_sender,
                    tls_streams: has_keys.then_some(tls_stream_sender),
                    events: event_sink.clone(),
                    config_digest: digest_view,
                    resolver: resolver.clone(),
                    sockets: sockets.clone(),
                },
                inherited,
            )?),
            None => None,
        };
        if let Some(cluster) = &cluster {
            limiters.set_owner_client(cluster.owner_client());
        }
        let votes: Arc<dyn VoteSource> = match &cluster {
            Some(cluster) => cluster.vote_source(),
            None => Arc::new(NoVotes),
        };
        // The salt must be equal on every node, so it comes from the key file, or from the label if
        // gossip is unencrypted.
        let salt = plan.cluster.as_ref().map_or(0, |cluster| match &cluster.keys {
            Some(keys) => keys.keyring.salt(),
            None => stable_hash(0, cluster.label.as_bytes()),
        });
        let cookie_keys = Arc::new(CookieKeys::new(salt));
        if let Some(cluster) = &plan.cluster
            && let Some(keys) = &cluster.keys
        {
            cookie_keys.publish(keys.keyring.roots());
            cache::install_keys(&caches, &keys.keyring, &cluster.label);
        }
        let rule_deps = RuleDeps {
            resolver,
            carryover: takeover.as_deref().map(Takeover::carryover).unwrap_or_default(),
            check_slots: CheckSlots::default(),
            verdicts,
            votes,
            limiters,
            permits,
            pacers,
            close_notify: Arc::default(),
            tickets,
            managed: Arc::default(),
            cookie_keys,
            caches,
            passwords: Arc::default(),
            loads,
            circuits,
            events: event_sink,
            salt,
            secret: rand::random(),
            round_robin_start: round_robin_start(plan.cluster.as_ref(), rand::random()),
        };

        let (signal, drain) = drain_signal();
        let (snapshot, view) = publish_and_view(Snapshot::empty());
        let (bans, _) = publish_and_view(Bans::default());
        let [bans_changed, backends_changed] = [(); 2].map(|()| Arc::new(Notify::new()));
        for notify in [Arc::clone(&bans_changed), Arc::clone(&backends_changed)] {
            overrides.on_change(move || notify.notify_one());
        }
        let workers = Workers::start(plan.workers, view, drain).map_err(BootError::Workers)?;
        let (offense_queue, offenses) = OffenseQueue::open();
        workers.report_offenses_to(&offense_queue);
        let memory = MemoryMonitor::start(
            plan.max_memory,
            memory_source,
            (workers.memory_control(), workers.count()),
            (rule_deps.events.clone(), name.clone()),
        )
        .map_err(BootError::Workers)?;

        let acme = Acme::new(AcmeDeps {
            node_name: name.clone(),
            channel: acme_channel,
            served: Arc::clone(&rule_deps.managed),
            resolver: rule_deps.resolver.clone(),
            events: rule_deps.events.clone(),
        });

        let node = Arc::new(Node {
            name,
            started,
            is_successor: takeover.is_some(),
            reload_status: ReloadStatus::new(&plan.digest),
            events,
            boot_plan: plan.clone().without_rules(),
            plan: ArcSwap::from_pointee(plan),
            snapshot,
            digest,
            rule_deps,
            sockets,
            listeners: tokio::sync::Mutex::default(),
            workers,
            memory,
            cluster,
            shared_config,
            state_owner: owner,
            acme,
            overrides,
            purges,
            floating_ips,
            bans,
            auto_bans: AutoBans::new(offense_queue),
            closing_bans: Mutex::default(),
            closing_drains: Mutex::default(),
            pool_update_lock: Mutex::new(()),
            tasks: Mutex::default(),
            draining: watch::channel(false).0,
            serving: AtomicBool::new(false),
            drain: signal,
            admin_drain: drain_signal().0,
            upgrade: UpgradeState::new(takeover),
            leave_request: tokio::sync::Notify::new(),
            reload_request: tokio::sync::Notify::new(),
            accepts_reloads: AtomicBool::new(false),
            config_from_pipe: AtomicBool::new(false),
            keys_error: Mutex::new(None),
            certificates_error: Mutex::new(None),
            last_good_writes: DiskWriteStats::default(),
            rejected_files: Mutex::default(),
            reload_lock: tokio::sync::Mutex::default(),
            traffic: Mutex::default(),
            problem_times: Mutex::default(),
            overviews: Mutex::default(),
            admin_tasks: Mutex::default(),
        });
        node.route_permit_requests();
        let old_processes = Arc::clone(&node.upgrade.old_processes);
        node.overrides.on_change(move || old_processes.overrides_changed());
        let mut control_listeners = Some((admin_listener, health_listener));
        // A successor leaves probes to the running process until it is ready itself.
        if let Some(listeners) = control_listeners.take_if(|_| !node.is_successor) {
            node.serve_control_listeners(listeners);
        }
        let purging = Arc::clone(&node.purges).apply_continuously(node.rule_deps.caches.clone());
        node.tasks.lock().push(spawn_supervised("purges", purging));
        node.accept_peer_channels(tls_streams);
        node.serve_acme_peers();
        node.verify_state_owner();
        let peer_queries = serve_peer_queries(Arc::downgrade(&node), queries);
        node.tasks.lock().push(spawn_supervised("peer calls", peer_queries));
        let closing = close_connections_on_notify(
            Arc::downgrade(&node),
            Arc::clone(&node.rule_deps.close_notify),
        );
        node.tasks.lock().push(spawn_supervised("cuts", closing));
        if node.cluster.is_none() {
            let rotation = rotate_tickets(&node.rule_deps.tickets);
            node.tasks.lock().push(spawn_supervised("tickets", rotation));
        }
        // Enforce persisted bans before the first connection is served.
        node.publish_bans();
        if let Err(error) = node.serve_first_plan().await {
            // Peers may already know this node, and should see it leave rather than fail.
            if let Some(cluster) = node.cluster.as_ref().filter(|_| !node.is_successor) {
                cluster.leave().await;
            }
            // Release all addresses before returning, because the caller may try another plan.
            node.drain.advance(Draining::Over);
            node.admin_drain.advance(Draining::Over);
            let listeners = std::mem::take(&mut *node.admin_tasks.lock());
            for listener in listeners {
                // The servers stop within about a second.
                let _ = listener.await;
            }
            return Err(error);
        }
        if let Some(listener) = cache_listener.as_mut().filter(|_| node.is_successor) {
            listener.reconfigure(&node.boot_plan);
        }
        node.listeners.lock().await.cache_peers =
            cache_listener.map(|listener| listener.open(&node.workers, &node.rule_deps.caches));
        node.serving.store(true, Relaxed);
        node.follow_shared_config();
        node.maintain_certificates();
        if let Some(listeners) = control_listeners {
            node.serve_control_listeners(listeners);
        }
        let bans_and_drains = maintain_bans_and_drains(Arc::downgrade(&node), bans_changed);
        let backends = maintain_backends(Arc::downgrade(&node), backends_changed);
        let expiry = watch_expiry(Arc::downgrade(&node));
        let tasks = [
            spawn_supervised("overrides", bans_and_drains),
            spawn_supervised("automatic bans", count_offenses(Arc::downgrade(&node), offenses)),
            spawn_supervised("overlay", backends),
            spawn_supervised("floating IPs", monitor_health(Arc::downgrade(&node))),
            spawn_supervised("expiry", expiry),
            spawn_supervised("state owner", state_owner::maintain(Arc::downgrade(&node))),
            spawn_supervised("traffic", record_traffic(Arc::downgrade(&node))),
        ];
        node.tasks.lock().extend(tasks);
        node.log_started();
        Ok(node)
    }

    /// Starts serving the node's own rules, or the shared configuration that replaces them.
    async fn serve_first_plan(self: &Arc<Self>) -> Result<(), BootError> {
        let plan = Box::pin(self.select_first_plan()).await?;
        let Err(error) = self.start_serving(plan).await else { return Ok(()) };
        let Some(plan) = self.plan_without_revision(&error.to_string()) else { return Err(error) };
        self.start_serving(plan).await
    }

    /// Builds a snapshot from `plan`, binds new listeners, waits for the first health checks of new
    /// backends, and publishes the snapshot. On error, nothing changes.
    pub(super) async fn apply_plan(&self, plan: Plan) -> Result<(), BootError> {
        self.apply_plan_with(plan, Carryover::default()).await
    }

    /// Like [`Node::apply_plan`], but backends that return start with their `earlier` state.
    pub(super) async fn apply_plan_with(
        &self,
        plan: Plan,
        earlier: Carryover,
    ) -> Result<(), BootError> {
        // This lock serializes reloads.
        let mut listeners = self.listeners.lock().await;
        let _carryover = self.carry_over(earlier);
        let pending = self.publish_plan(plan, &mut listeners).await?;
        listeners.open(pending, &self.workers);
        self.upgrade.old_processes.update_rules().await;
        Ok(())
    }

    /// Applies the first plan, but accepts connections only once the node has the state of its
    /// predecessor and its peers. The sockets are already listening, so new connections queue in
    /// their backlog, or are accepted by the predecessor.
    async fn start_serving(self: &Arc<Self>, plan: Plan) -> Result<(), BootError> {
        let mut listeners = self.listeners.lock().await;
        let mut pending = self.publish_plan(plan, &mut listeners).await?;
        if self.is_successor {
            Box::pin(self.take_over()).await.map_err(BootError::Takeover)?;
            pending.reconfigure(self.boot_plan.workers, &self.boot_plan.tcp);
        } else if let Some(cluster) = &self.cluster {
            wait_for_peers(|| cluster.startup_sync()).await;
            self.publish_bans();
            Box::pin(self.fetch_certificates()).await;
        }
        listeners.open(pending, &self.workers);
        self.floating_ips.resume();
        Ok(())
    }

    /// Does the work of [`Node::apply_plan`], except for accepting from the new listeners.
    async fn publish_plan(
        &self,
        plan: Plan,
        listeners: &mut Listeners,
    ) -> Result<PendingListeners, BootError> {
        if !plan.acme.names.is_empty() && self.cluster.is_some() && self.acme.deps.channel.is_none()
        {
            return Err(BootError::AcmeWithoutKeys);
        }
        let previous = self.snapshot.current();
        let pending = {
            let addresses = plan.rules.iter().flat_map(|rule| rule.listen.iter().copied());
            listeners.bind(&self.sockets, addresses, self.boot_plan.workers, &plan.tcp)?
        };
        self.floating_ips.prepare(&plan.floating_ips).map_err(BootError::FloatingIps)?;
        let running_plan = self
            .overrides
            .with_store(|store| backend_overrides::plan_for_build(&plan, store, time::now()));
        let next = build::build_snapshot(&running_plan, &previous, &self.rule_deps)?;
        drop(running_plan);
        self.update_added_backends(&plan, &next);
        build::wait_for_first_checks(&next, &previous).await;
        self.acme.configure(&plan.acme).await;

        // Connections in the accept queue of a closing listener are still served by its old rule.
        listeners.close_removed(&pending, &self.workers).await;
        self.digest.publish(plan.digest.clone());
        self.memory.configure(plan.max_memory);
        self.plan.store(Arc::new(plan));
        self.floating_ips.configure(&self.plan().floating_ips);
        self.publish_snapshot(next, &previous);
        self.acme.release_removed_names(&self.plan().acme);
        Ok(pending)
    }

    /// Serves the admin API and the health endpoint.
    fn serve_control_listeners(
        self: &Arc<Self>,
        (listener, health_listener): (ControlListener, Option<ControlListener>),
    ) {
        let drain = self.admin_drain.watch();
        if let Some(listener) = health_listener {
            let api = Arc::new(AdminView(Arc::downgrade(self)));
            let serving = listener.serve(drain.clone(), move |listener, drain| {
                admin::serve_readiness(listener, api, drain)
            });
            self.admin_tasks.lock().push(spawn_supervised("health endpoint", serving));
        }
        // A strong reference would let the admin server keep the node alive.
        let api = Arc::new(AdminView(Arc::downgrade(self)));
        let AdminPlan { token, trusted_origins, .. } = self.boot_plan.admin.clone();
        let plan = ServerPlan { trusted_origins, ..ServerPlan::new(token) };
        let serving =
            listener.serve(drain, move |listener, drain| admin::serve(plan, listener, api, drain));
        self.admin_tasks.lock().push(spawn_supervised("admin", serving));
    }

    fn log_started(&self) {
        let (plan, version) = (self.plan(), crate::base::version::version());
        for rule in &plan.rules {
            tracing::info!(rule = %rule.name, listen = ?rule.listen, "listening");
        }
        tracing::info!(
            node = %self.name,
            version,
            workers = self.boot_plan.workers,
            admin = %plan.admin.listen,
            "started"
        );
        if !self.is_successor {
            let text = format!("{} started, version {version}", self.name);
            self.emit_event(EventKind::NodeStarted, text);
        }
        self.emit_expiry_events();
    }
}

/// Creates the writer ID for this node's overrides. It is unique across nodes and restarts.
fn new_writer_id() -> Actor {
    Actor { node: NodeId(rand::random()), boot: BootId::new(0) }
}
