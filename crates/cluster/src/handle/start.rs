//! Cluster startup: validates the plan, binds the sockets, loads the state and starts the agent.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use tidegate_base::common::{NodeId, publish_and_view, time};
use tidegate_net::has_address;
use tidegate_net::socket_registry::{Registration, SocketRegistry};
use tokio::sync::mpsc::{Receiver, channel};
use tokio::sync::{Notify, Semaphore};

use super::{Cluster, ClusterError};
use crate::agent::status::{AgentStatus, PublishedVotes};
use crate::agent::{Agent, AgentCommand, InheritedIdentity, run};
use crate::calls::MAX_CONCURRENT_CALLS;
use crate::handle::deps::ClusterDeps;
use crate::limits::deferred_wakeup::WorkSignal;
use crate::limits::owner_client::RequestQueue;
use crate::limits::usage_store::UsageStore;
use crate::overrides::Overrides;
use crate::plan::{ClusterPlan, SyncAddress};
use crate::state::{State, StateDir, StateWriter, new_node_id};
use crate::transport::public_ip::is_public;

/// Target of this file's events, which `log.level` selects.
const LOG: &str = "tidegate::cluster::handle";

impl Cluster {
    /// Binds the gossip socket and starts the agent on a dedicated thread. The node is alone until
    /// a seed responds; seeds need not be running or resolvable yet. May briefly wait for DNS if
    /// the advertised address depends on it.
    ///
    /// # Errors
    /// The socket cannot be bound, or a public address is used although gossip is plaintext.
    pub fn start(plan: ClusterPlan, deps: ClusterDeps) -> Result<Cluster, ClusterError> {
        Cluster::start_as(plan, deps, None)
    }

    /// Like [`Cluster::start`]. With an `inherited` identity, the agent is suspended until
    /// [`Cluster::resume`].
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_as(
        plan: ClusterPlan,
        deps: ClusterDeps,
        inherited: Option<InheritedIdentity>,
    ) -> Result<Cluster, ClusterError> {
        validate_plan(&plan)?;
        let bind_error = |error| ClusterError::Bind { address: plan.bind, error };
        let (socket, udp_registration) = deps.sockets.bind_udp(plan.bind).map_err(bind_error)?;
        let bound = socket.local_addr().map_err(bind_error)?;

        let (listener, sync_bound, tcp_registration) =
            bind_sync_listener(&deps.sockets, &plan, bound)?;
        let sync = SyncAddress::new(sync_bound, bound);

        let starts_suspended = inherited.is_some();
        let inherited_address = inherited.as_ref().and_then(|identity| identity.address);
        let LoadedState { node, state, state_writer, state_lock } =
            load_state(&plan, &deps.machine.overrides, inherited)?;
        let initial_state = state.clone();
        let start_store = |dir| UsageStore::start(dir, Arc::clone(&deps.machine.usage));
        let usage_store =
            plan.state_dir.as_deref().map(start_store).transpose().map_err(ClusterError::Thread)?;

        let started_at = time::now();
        let (members_publisher, members) = publish_and_view(Vec::new());
        let no_votes = PublishedVotes {
            checking_nodes: Arc::new([]),
            checker_zones: None,
            votes: HashMap::new(),
        };
        let (votes_publisher, votes) = publish_and_view(no_votes);
        let status = Arc::new(AgentStatus {
            members,
            votes,
            metrics: Mutex::default(),
            join_error: Mutex::default(),
            duplicate_id_error: Mutex::default(),
            isolation_reason: Mutex::default(),
            contacts: Mutex::default(),
            broken_links: Mutex::default(),
            absent_peers: Mutex::default(),
            saved_peers: Mutex::new(state.peers.keys().copied().collect()),
            keyring: Mutex::new(plan.keys.as_ref().map(|keys| Arc::clone(&keys.keyring))),
            address: Mutex::new(bound),
            peer_responded: AtomicBool::new(plan.peers.is_empty()),
            startup_sync: Mutex::default(),
            impaired: AtomicBool::new(false),
            slowdown: 1.into(),
            restarts: AtomicU64::new(0),
            state_writer: state_writer.as_ref().map(StateWriter::status),
            override_saver: state_writer.as_ref().map(StateWriter::override_saver),
            usage_writer: usage_store.as_ref().map(UsageStore::status),
            last_run_ms: AtomicU64::new(0),
            started_at,
        });
        let (commands, command_receiver): (_, Receiver<AgentCommand>) = channel(16);
        let queued_work = Arc::new(WorkSignal::default());
        deps.machine.usage.on_outcome(queued_work.deferred_waker());
        let (requests, request_receiver, clock) = RequestQueue::open(queued_work.deferred_waker());
        let (ready, started) = mpsc::sync_channel(1);
        let probe_all_below = plan.probe_all_below;
        let service_digests = Arc::clone(&deps.machine.service_digests);
        let (insecure, encrypted) = (plan.insecure, plan.keys.is_some());
        let only_known_peers = plan.only_known_peers;
        let plaintext_until = if encrypted { plan.plaintext_until } else { None };
        let urgent = subscribe_to_urgent_work(&deps);
        let agent = Agent {
            plan,
            deps,
            socket,
            bound_address: bound,
            listener,
            sync_address: sync,
            status: Arc::clone(&status),
            members: members_publisher,
            votes: votes_publisher,
            clock: Arc::clone(&clock),
            urgent,
            queued_work,
            node,
            state: Mutex::new(state),
            state_writer,
            usage_store,
            starts_suspended,
            inherited_address,
        };
        let thread = std::thread::Builder::new()
            .name("gossip".to_owned())
            .spawn(move || {
                // Held by the thread, so that the ports are released when the agent exits.
                let _registrations = (udp_registration, tcp_registration);
                run(agent, command_receiver, request_receiver, ready);
            })
            .map_err(ClusterError::Thread)?;
        let (commands, thread) = (Some(commands), Some(thread));
        let requests = Arc::new(requests);
        let call_slots = Semaphore::new(MAX_CONCURRENT_CALLS);
        let state_lock = Mutex::new(state_lock);
        let mut cluster = Cluster {
            status,
            requests,
            clock,
            service_digests,
            probe_all_below,
            commands,
            call_slots,
            thread,
            node,
            initial_state,
            forgotten_seeds: Mutex::default(),
            state_lock,
        };
        match started.recv() {
            Ok(Ok(address)) => {
                if !insecure && !encrypted && is_public(address.ip()) {
                    return Err(ClusterError::PublicAddress { field: "advertise_addr", address });
                }
                // The node logs the missing key of a stored configuration as an error.
                if !only_known_peers {
                    log_security(address, bound.ip().is_loopback(), encrypted, plaintext_until);
                }
                Ok(cluster)
            }
            Ok(Err(error)) => Err(ClusterError::Thread(error)),
            Err(_) => {
                cluster.commands = None;
                Err(ClusterError::Thread(io::Error::other(
                    "the gossip thread exited during startup",
                )))
            }
        }
    }
}

/// Returns a signal that wakes the agent for work that must not wait for its next timer.
fn subscribe_to_urgent_work(deps: &ClusterDeps) -> Arc<Notify> {
    let urgent = Arc::new(Notify::new());
    let wake = Arc::clone(&urgent);
    deps.machine.usage.on_urgent(Box::new(move || wake.notify_one()));
    let wake = Arc::clone(&urgent);
    deps.machine.permits.on_urgent(Box::new(move || wake.notify_one()));
    let wake = Arc::clone(&urgent);
    deps.machine.overrides.on_change(move || wake.notify_one());
    let wake = Arc::clone(&urgent);
    deps.machine.purges.on_issue(move || wake.notify_one());
    urgent
}

/// Binds the TCP listener for push/pull (state exchange between nodes), by default to the same
/// address and port as gossip. Returns the listener, its bound address and its registration.
fn bind_sync_listener(
    sockets: &SocketRegistry,
    plan: &ClusterPlan,
    gossip: SocketAddr,
) -> Result<(TcpListener, SocketAddr, Registration), ClusterError> {
    let bind = |address: SocketAddr| {
        // Require an assigned address, because a floating one may lead peers to another host.
        if !has_address(address) {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let (listener, registration) = sockets.bind_tcp_freebind(address)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound, registration))
    };
    // The kernel chose the UDP port, and the same TCP port may be in use.
    if plan.sync_bind == plan.bind && plan.bind.port() == 0 {
        let listener = bind(gossip).or_else(|_: io::Error| bind(plan.sync_bind));
        return listener.map_err(|error| ClusterError::BindSync { address: gossip, error });
    }
    bind(plan.sync_bind).map_err(|error| ClusterError::BindSync { address: plan.sync_bind, error })
}

/// This node's ID, its saved state, and its access to `state_dir`.
struct LoadedState {
    node: NodeId,
    state: State,
    state_writer: Option<StateWriter>,
    state_lock: Option<File>,
}

/// Opens `state_dir`, if there is one. An `inherited` node ID takes precedence over the saved ID.
fn load_state(
    plan: &ClusterPlan,
    overrides: &Arc<Overrides>,
    inherited: Option<InheritedIdentity>,
) -> Result<LoadedState, ClusterError> {
    let (inherited_node, inherited_lock) =
        inherited.map_or((None, None), |identity| (identity.node, identity.state_lock));
    let Some(path) = &plan.state_dir else {
        tracing::info!(
            target: LOG,
            "there is no state directory: after a restart this node gets a new ID and \
             finds the cluster only through its seeds, and bans and other overrides are \
             lost if all nodes are down at the same time"
        );
        let node = inherited_node.map_or_else(new_node_id, Ok).map_err(ClusterError::Thread)?;
        return Ok(LoadedState {
            node,
            state: State::default(),
            state_writer: None,
            state_lock: None,
        });
    };
    let dir = match inherited_lock {
        Some(lock) => StateDir::open_with_lock(path, lock)?,
        None => StateDir::open(path)?,
    };
    let (node, state) = match inherited_node {
        // The running process hands over a more recent state than the file has.
        Some(node) => (node, State::default()),
        None => match dir.read() {
            Some(saved) => {
                overrides.merge(time::now(), &saved.overrides);
                (saved.node, State { is_standalone: false, ..saved.state })
            }
            None => (new_node_id().map_err(ClusterError::Thread)?, State::default()),
        },
    };
    tracing::debug!(
        target: LOG,
        %node, peers = state.peers.len(), path = %dir.path().display(),
        "state persistence enabled"
    );
    let state_lock = dir.duplicate_lock();
    let writer = StateWriter::start(dir, node, Arc::clone(overrides));
    let state_writer = Some(writer.map_err(ClusterError::Thread)?);
    Ok(LoadedState { node, state, state_writer, state_lock })
}

/// Logs whether gossip can be forged, and how to prevent that.
fn log_security(
    address: SocketAddr,
    loopback_only: bool,
    encrypted: bool,
    plaintext_until: Option<u64>,
) {
    let plaintext_until =
        plaintext_until.filter(|plaintext_until| *plaintext_until > time::unix_ms());
    match (encrypted, plaintext_until) {
        (true, None) => tracing::info!(target: LOG, %address, "gossip is encrypted"),
        (true, Some(plaintext_until)) => tracing::warn!(
            target: LOG,
            %address, until = %time::rfc3339(plaintext_until),
            "gossip is encrypted, but plaintext is also accepted until the deadline: anyone \
             who can reach this address can join"
        ),
        (false, _) if loopback_only => tracing::info!(
            target: LOG,
            %address,
            "gossip is not authenticated, but only local processes can reach it"
        ),
        (false, _) => tracing::warn!(
            target: LOG,
            %address,
            "gossip is not authenticated: anyone who can reach this address can join; run \
             `tidegate keys generate --file cluster.keys`, copy the file to every node and \
             set `cluster.keys_file`"
        ),
    }
}

/// Rejects a wildcard advertised address, and plaintext gossip on public networks unless
/// `cluster.insecure` is set.
fn validate_plan(plan: &ClusterPlan) -> Result<(), ClusterError> {
    if let Some(address) = plan.advertise
        && address.ip().is_unspecified()
    {
        return Err(ClusterError::InvalidAdvertiseAddress(address));
    }
    if plan.insecure || plan.keys.is_some() {
        return Ok(());
    }
    let local_addresses = [
        ("bind_addr", Some(plan.bind)),
        ("sync_addr", Some(plan.sync_bind)),
        ("advertise_addr", plan.advertise),
    ];
    let peers = plan.peers.iter().map(|peer| ("peers", peer.literal()));
    let error = local_addresses.into_iter().chain(peers).find_map(|(field, address)| {
        let address = address.filter(|address| is_public(address.ip()))?;
        Some(ClusterError::PublicAddress { field, address })
    });
    error.map_or(Ok(()), Err)
}
