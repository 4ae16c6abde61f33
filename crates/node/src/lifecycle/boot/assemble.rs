//! Creates the parts of a node, and starts the threads of the cluster and the workers.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{
    Actor, BootId, NodeId, drain_signal, publish_and_view, stable_hash, time,
};
use tidegate_base::health::NoVotes;
use tidegate_cluster::machine::MachineDeps;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::{Cluster, ClusterDeps, PeerRequest, PeerRequestSender};
use tidegate_config::{AdminPlan, Plan};
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_limits::Bans;
use tidegate_net::Resolver;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_net::tls::TicketKeys;
use tidegate_proxy::upstream::Checker;
use tidegate_proxy::{Snapshot, Workers};
use tokio::sync::mpsc::Receiver;
use tokio::sync::{Notify, watch};

use crate::change::build::RuleDeps;
use crate::change::reload_status::ReloadStatus;
use crate::change::round_robin::round_robin_start;
use crate::events::{self, EventRing};
use crate::instance::Node;
use crate::lifecycle::boot_error::BootError;
use crate::lifecycle::upgrade::{Takeover, UpgradeState};
use crate::listeners::ControlListener;
use crate::peers::peer_channels;
use crate::services::Services;
use crate::services::cache::{self, PeerListener};
use crate::services::memory::{MemoryMonitor, MemorySource};
use crate::storage::disk_writes::DiskWriteStats;
use crate::storage::state_owner::{Predecessor, StateOwner};

/// The admin listener and the health endpoint.
pub(super) type ControlListeners = (ControlListener, Option<ControlListener>);

/// The sockets and channels that no task reads yet.
pub(super) struct Inputs {
    pub(super) control_listeners: ControlListeners,
    pub(super) cache_listener: Option<PeerListener>,
    pub(super) tls_streams: Receiver<TcpStream>,
    pub(super) queries: Receiver<PeerRequest>,
    pub(super) bans_changed: Arc<Notify>,
    pub(super) backends_changed: Arc<Notify>,
}

/// Creates a node that has no rules yet: binds its admin and cluster sockets, claims `state_dir`,
/// and starts the cluster, worker and memory threads. With `takeover`, the sockets and state come
/// from the process that is being upgraded.
pub(super) async fn assemble(
    plan: Plan,
    memory_source: Box<dyn MemorySource>,
    takeover: Option<Arc<Takeover>>,
) -> Result<(Arc<Node>, Inputs), BootError> {
    let started = time::now();
    let events = Arc::new(Mutex::new(EventRing::new(rand::random())));
    let mut rule_deps = standalone_deps(&plan, events::sink(&events), takeover.as_deref())?;
    let sockets = takeover.as_deref().map_or_else(SocketRegistry::default, Takeover::sockets);
    // Bind the admin address first, so that probes get a response during startup.
    let control_listeners = bind_control_listeners(&sockets, &plan.admin)?;
    let cache_listener = PeerListener::bind(&sockets, &plan).map_err(BootError::CachePeers)?;

    let name = plan.cluster.as_ref().map_or("local".into(), |cluster| cluster.node_name.clone());
    let overrides = Overrides::new(new_writer_id(), &name);
    let inherited = takeover.as_ref().map(|from| from.inherit(&overrides, &rule_deps.tickets));
    let inherited = inherited.transpose().map_err(BootError::Takeover)?;
    let predecessor = takeover.as_ref().map(|takeover| Predecessor {
        record: takeover.owner_record(),
        has_overrides: !overrides.rows(time::now()).is_empty(),
    });
    let owner = Box::pin(StateOwner::claim(&plan, &rule_deps.resolver, predecessor)).await;
    let owner = owner.map_err(BootError::ForeignState)?;
    let services = Services::open(&plan, &name, &rule_deps)?;
    rule_deps.discovery = Some(services.discovery.clone());

    let (digest, config_digest) = publish_and_view(plan.digest.clone());
    let (tls_stream_sender, tls_streams) = peer_channels::connection_queue();
    let (query_sender, queries) = PeerRequestSender::channel();
    let cluster = plan.cluster.clone().map(|cluster| {
        let deps = ClusterDeps {
            machine: machine_deps(&rule_deps, &services, &overrides, owner.as_ref()),
            cache_addr: cache_listener.as_ref().map(|listener| listener.address),
            queries: query_sender,
            tls_streams: cluster.keys.is_some().then_some(tls_stream_sender),
            config_digest,
            resolver: rule_deps.resolver.clone(),
            sockets: sockets.clone(),
        };
        Cluster::start_as(cluster, deps, inherited)
    });
    let cluster = cluster.transpose()?;
    if let Some((cluster, plan)) = cluster.as_ref().zip(plan.cluster.as_ref()) {
        rule_deps.limiters.set_owner_client(cluster.owner_client());
        rule_deps.votes = cluster.vote_source();
        if let Some(keys) = &plan.keys {
            rule_deps.cookie_keys.publish(keys.keyring.roots());
            cache::install_keys(&rule_deps.caches, &keys.keyring, &plan.label);
        }
    }

    let (signal, drain) = drain_signal();
    let (snapshot, view) = publish_and_view(Snapshot::empty());
    let [bans_changed, backends_changed] = [(); 2].map(|()| Arc::new(Notify::new()));
    for notify in [Arc::clone(&bans_changed), Arc::clone(&backends_changed)] {
        overrides.on_change(move || notify.notify_one());
    }
    let workers = Workers::start(plan.workers, view, drain).map_err(BootError::Workers)?;
    workers.report_offenses_to(&services.auto_bans.queue);
    let memory = MemoryMonitor::start(
        plan.max_memory,
        memory_source,
        (workers.memory_control(), workers.count()),
        (rule_deps.events.clone(), name.clone()),
    )
    .map_err(BootError::Workers)?;

    let node = Arc::new(Node {
        name,
        started,
        admin_address: control_listeners.0.address().unwrap_or(plan.admin.listen),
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
        quic_router: Arc::default(),
        quic_secret: Default::default(),
        memory,
        cluster,
        state_owner: owner,
        services,
        overrides,
        bans: publish_and_view(Bans::default()).0,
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
        leave_caller: Default::default(),
        auth_failures: Default::default(),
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

    Ok((
        node,
        Inputs {
            control_listeners,
            cache_listener,
            tls_streams,
            queries,
            bans_changed,
            backends_changed,
        },
    ))
}

fn bind_control_listeners(
    sockets: &SocketRegistry,
    plan: &AdminPlan,
) -> Result<ControlListeners, BootError> {
    let admin = ControlListener::admin(sockets, plan.listen)
        .map_err(|error| BootError::Admin { address: plan.listen, error })?;
    let health = plan.health.map(|address| ControlListener::health(sockets, address));
    Ok((admin, health.transpose().map_err(BootError::Health)?))
}

/// The state that all rules share, before it is connected to the cluster.
fn standalone_deps(
    plan: &Plan,
    events: EventSink,
    takeover: Option<&Takeover>,
) -> Result<RuleDeps, BootError> {
    // The salt must be equal on every node, so it comes from the key file, or from the label if
    // gossip is unencrypted.
    let salt = plan.cluster.as_ref().map_or(0, |cluster| match &cluster.keys {
        Some(keys) => keys.keyring.salt(),
        None => stable_hash(0, cluster.label.as_bytes()),
    });
    Ok(RuleDeps {
        resolver: Resolver::from_system()?,
        carryover: takeover.map(Takeover::carryover).unwrap_or_default(),
        checker: Checker::default(),
        mirror_budget: Arc::default(),
        verdicts: Arc::default(),
        votes: Arc::new(NoVotes),
        limiters: Arc::default(),
        permits: Arc::default(),
        pacers: Arc::default(),
        close_notify: Arc::default(),
        tickets: TicketKeys::new(),
        managed: Arc::default(),
        cookie_keys: Arc::new(CookieKeys::new(salt)),
        caches: Arc::default(),
        jwt_keys: Arc::default(),
        discovery: None,
        passwords: Arc::default(),
        tokens: Arc::default(),
        loads: Arc::default(),
        circuits: Arc::default(),
        events,
        salt,
        secret: rand::random(),
        round_robin_start: round_robin_start(plan.cluster.as_ref(), rand::random()),
    })
}

fn machine_deps(
    rules: &RuleDeps,
    services: &Services,
    overrides: &Arc<Overrides>,
    owner: Option<&StateOwner>,
) -> MachineDeps {
    MachineDeps {
        usage: rules.limiters.clone(),
        levels: rules.limiters.clone(),
        permits: rules.permits.clone(),
        pacers: rules.pacers.clone(),
        verdicts: rules.verdicts.clone(),
        loads: rules.loads.clone(),
        circuits: rules.circuits.clone(),
        tickets: rules.tickets.clone(),
        cache_owners: rules.caches.peers.owners.clone(),
        events: rules.events.clone(),
        overrides: overrides.clone(),
        quarantine: owner.map(|owner| owner.quarantine.clone()).unwrap_or_default(),
        ..services.machine_deps()
    }
}

/// Creates the writer ID for this node's overrides. It is unique across nodes and restarts.
fn new_writer_id() -> Actor {
    Actor { node: NodeId(rand::random()), boot: BootId::new(0) }
}
