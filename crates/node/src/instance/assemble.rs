//! Creates the parts of a node, and starts the threads of the cluster and the workers.

use std::net::TcpStream;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{Actor, BootId, NodeId, drain_signal, time};
use tidegate_base::health::NoVotes;
use tidegate_cluster::machine::MachineDeps;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::state::StandaloneStore;
use tidegate_cluster::{Cluster, ClusterDeps, PeerRequest, PeerRequestSender};
use tidegate_config::Plan;
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_net::Resolver;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_net::tls::TicketKeys;
use tidegate_proxy::Workers;
use tidegate_proxy::upstream::{BackendNames, Checker};
use tokio::sync::mpsc::Receiver;

use super::wiring::{Core, Stores};
use crate::admin::servers::{AdminServers, ControlListeners, bind_control_listeners};
use crate::admission::Predecessor;
use crate::change::build::RuleDeps;
use crate::change::reload_status::ReloadStatus;
use crate::change::round_robin::round_robin_start;
use crate::change::usage_ids::{self, PreviousUsage};
use crate::events::{self, EventRing, History};
use crate::instance::Node;
use crate::lifecycle::boot_error::BootError;
use crate::lifecycle::last_good::LastGoodStore;
use crate::lifecycle::upgrade::{CommandGate, Takeover};
use crate::listeners::Listeners;
use crate::peers::peer_calls::PeerClient;
use crate::peers::peer_channels;
use crate::services::cache::{self, PeerListener};
use crate::services::gossip_keys::KeyStore;
use crate::services::memory::{MemoryMonitor, MemorySource};
use crate::services::readiness::{begin_wait, claim_state};
use crate::sign_in;
use crate::state::{ActiveConfig, NodeHandles, Phase, Ticks};
use crate::storage::default_dir;

/// The sockets and channels that no task reads yet.
pub(super) struct Inputs {
    pub(super) control_listeners: ControlListeners,
    pub(super) cache_listener: Option<PeerListener>,
    pub(super) tls_streams: Receiver<TcpStream>,
    pub(super) queries: Receiver<PeerRequest>,
}

/// Creates a node that has no rules yet: binds its admin and cluster sockets, claims `state_dir`,
/// and starts the cluster, worker and memory threads. With `takeover`, the sockets and state come
/// from the process that is being upgraded.
pub(super) async fn assemble(
    mut plan: Plan,
    memory_source: Box<dyn MemorySource>,
    takeover: Option<&Takeover>,
) -> Result<(Node, Inputs), BootError> {
    if let Some(dir) = takeover.and_then(Takeover::default_state_dir) {
        plan.keep_default_state_dir(dir);
    }
    let _reservation = default_dir::claim(&mut plan, takeover.and_then(Takeover::duplicate_lock))
        .await
        .map_err(BootError::NoStateDir)?;
    let key_store = KeyStore::open(&mut plan).map_err(BootError::ReplicationKeys)?;
    let phase = Arc::new(Phase::new(time::now(), takeover.is_some()));
    let event_ring = Arc::new(Mutex::new(EventRing::new(rand::random())));
    let name = plan.cluster.as_ref().map_or("local".into(), |cluster| cluster.node_name.clone());
    let history = History::new(plan.state_dir.clone());
    let events = events::sink(name.clone(), event_ring.clone(), history.clone());
    let mut rule_deps = standalone_deps(&plan, events, takeover)?;
    let sockets = takeover.map_or_else(SocketRegistry::default, Takeover::sockets);
    let listeners = Listeners::default();
    // Bind the admin address first, so that probes get a response during startup.
    let control_listeners = bind_control_listeners(&sockets, &plan.admin)?;
    let cache_listener = PeerListener::bind(&sockets, &plan).map_err(BootError::CachePeers)?;

    let overrides = Overrides::new(new_writer_id(), &name);
    let inherited = takeover.map(|from| from.inherit(&overrides, &rule_deps.tickets));
    let mut inherited = inherited.transpose().map_err(BootError::Takeover)?;
    let predecessor = takeover.map(|takeover| Predecessor {
        record: takeover.owner_record(),
        has_overrides: !overrides.rows(time::now()).is_empty(),
    });
    let owner = Box::pin(claim_state(&plan, &rule_deps.resolver, predecessor)).await;
    let owner = owner.map_err(BootError::ForeignState)?;
    let usage = takeover.map_or_else(|| PreviousUsage::read(&plan), |from| from.usage(&plan));
    usage_ids::inherit(
        &plan,
        usage,
        || LastGoodStore::load_from_state_dir(&plan),
        &rule_deps.limiters,
    );
    let stores = Stores::open(&plan, &name, &rule_deps, key_store, owner, phase.is_successor)?;
    // The new process of an upgrade inherits the wait.
    phase.set_awaiting_state(!phase.is_successor && begin_wait(&plan));
    rule_deps.discovery = Some(stores.discovery.clone());

    let config = Arc::new(ActiveConfig::new(plan));
    let plan = &config.boot_plan;
    let (tls_stream_sender, tls_streams) = peer_channels::connection_queue();
    let (query_sender, queries) = PeerRequestSender::channel();
    let standalone_store = match &plan.state_dir {
        Some(dir) if plan.cluster.is_none() => {
            Some(StandaloneStore::open(dir, &overrides, inherited.take())?)
        }
        _ => None,
    };
    let cluster = plan.cluster.clone().map(|cluster| {
        let deps = ClusterDeps {
            machine: machine_deps(&rule_deps, &stores, &overrides),
            cache_addr: cache_listener.as_ref().map(|listener| listener.address),
            queries: query_sender,
            tls_streams: cluster.keys.is_some().then_some(tls_stream_sender),
            config_digest: config.digest_view(),
            zone: config.zone_view(),
            resolver: rule_deps.resolver.clone(),
            sockets: sockets.clone(),
        };
        Cluster::start_as(cluster, deps, inherited)
    });
    let cluster = cluster.transpose()?.map(Arc::new);
    if let Some((cluster, plan)) = cluster.as_ref().zip(plan.cluster.as_ref()) {
        rule_deps.limiters.set_owner_client(cluster.owner_client());
        rule_deps.votes = cluster.vote_source();
        if let Some(keys) = &plan.keys {
            rule_deps
                .cookie_keys
                .publish_with_retired(keys.keyring.roots(), keys.keyring.retired());
            sign_in::install_keys(&rule_deps.sessions.keys, &keys.keyring);
            cache::install_keys(&rule_deps.caches, &keys.keyring, &plan.label);
        }
    }

    let (signal, drain) = drain_signal();
    let workers =
        Workers::start(plan.workers, config.snapshot_view(), drain).map_err(BootError::Workers)?;
    let memory = MemoryMonitor::start(
        plan.max_memory,
        memory_source,
        (workers.memory_control(), workers.count()),
        (rule_deps.events.clone(), name.clone()),
    )
    .map_err(BootError::Workers)?;

    let admin_address = control_listeners.0.address().unwrap_or(plan.admin.listen);
    let admin_servers =
        AdminServers::new(&plan.admin, admin_address, takeover.and_then(Takeover::admin_token));
    let core = Core {
        admin_address,
        reload_status: Arc::new(ReloadStatus::new(&config.plan().digest)),
        gate: Arc::new(CommandGate::new(Arc::clone(&phase))),
        node: Arc::new(NodeHandles {
            peers: PeerClient::new(name.clone(), cluster.clone()),
            events: rule_deps.events.clone(),
            ticks: Ticks::new(phase.started),
            state_changes: Default::default(),
            topics: Default::default(),
            name,
            phase,
            config,
            cluster,
            standalone_store,
        }),
        overrides,
        sockets,
        event_ring,
        history,
        rule_deps: Arc::new(rule_deps),
        workers: Arc::new(workers),
        memory: Arc::new(memory),
        drain: Arc::new(signal),
        admin_servers: Arc::new(admin_servers),
        assigned_ports: listeners.assigned_ports.clone(),
        listeners: Arc::new(listeners.into()),
        quic_router: Arc::default(),
        old_processes: Arc::default(),
        delegate: Arc::default(),
        reload_lock: Arc::default(),
        last_good_writes: Arc::default(),
        last_good_disk: Arc::default(),
        problem_times: Arc::default(),
        traffic: Arc::default(),
        auth_failures: Arc::default(),
    };
    Ok((
        Node::connect(core, stores),
        Inputs { control_listeners, cache_listener, tls_streams, queries },
    ))
}

/// The state that all rules share, before it is connected to the cluster.
fn standalone_deps(
    plan: &Plan,
    events: EventSink,
    takeover: Option<&Takeover>,
) -> Result<RuleDeps, BootError> {
    let salt = plan.cluster.as_ref().map_or(0, |cluster| cluster.client_salt());
    let plaintext_until = plan.cluster.as_ref().and_then(|cluster| cluster.plaintext_until);
    Ok(RuleDeps {
        resolver: Resolver::from_system()?,
        carryover: takeover.map(Takeover::carryover).unwrap_or_default(),
        checker: Checker::default(),
        names: BackendNames::default(),
        mirror_budget: Arc::default(),
        verdicts: Arc::default(),
        votes: Arc::new(NoVotes),
        limiters: Arc::default(),
        usage_edits: Arc::default(),
        permits: Arc::default(),
        pacers: Arc::default(),
        close_notify: Arc::default(),
        tickets: TicketKeys::new(),
        managed: Arc::default(),
        cookie_keys: Arc::new(CookieKeys::new(salt).with_plaintext_until(plaintext_until)),
        sessions: Arc::default(),
        caches: Arc::default(),
        jwt_keys: Arc::default(),
        revocations: Arc::default(),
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

fn machine_deps(rules: &RuleDeps, stores: &Stores, overrides: &Arc<Overrides>) -> MachineDeps {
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
        quarantine: stores
            .state_owner
            .as_ref()
            .map(|owner| owner.quarantine.clone())
            .unwrap_or_default(),
        purges: stores.purges.clone(),
        floating_ips: stores.floating_ips.elections(),
        ..MachineDeps::empty()
    }
}

/// Creates the writer ID for this node's overrides. It is unique across nodes and restarts.
fn new_writer_id() -> Actor {
    Actor { node: NodeId(rand::random()), boot: BootId::new(0) }
}
