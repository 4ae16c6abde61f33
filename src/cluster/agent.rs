//! The agent: it runs the gossip machine on a thread, a socket and a loop of its own. The machine
//! knows neither.

mod event_loop;

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Receiver;
use tokio::sync::{Notify, oneshot};

use self::event_loop::AgentLoop;
use super::ClusterPlan;
use super::advertise::find_address;
use super::calls::PeerAnswer;
use super::deps::ClusterDeps;
use super::interfaces::own_address_towards;
use super::limits::owner_client::{AgentClock, QueuedRequest};
use super::machine::{GossipMachine, MachineDeps, Setup};
use super::membership::roster::MemberView;
use super::plan::SyncAt;
use super::state::{State, StateWriter};
use super::status::{AgentStatus, PublishedVotes};
use super::tickets;
use crate::base::{Actor, BootId, NodeId, NodeName, Publisher, time};
use crate::net::raise_thread_priority;

/// Target of the agent's events, which `log.level` selects.
const LOG: &str = "tidegate::cluster::shell";

/// Receive buffer of the socket, in bytes.
pub const RECEIVE_BUFFER: usize = 1 << 20;

/// A command to the agent.
pub(super) enum AgentCommand {
    /// Announce that this node is going to leave.
    Leaving,
    /// Leave, and report when that is done.
    Leave(oneshot::Sender<()>),
    /// Ask all peers something, or the one that is named.
    Call { to: Option<NodeName>, question: Vec<u8>, answers: oneshot::Sender<Vec<PeerAnswer>> },
    /// Have all peers, or the one of this id, send a datagram.
    Ping(Option<NodeId>),
    /// Forget a node that is gone, and report when the member list reflects that.
    Forget(NodeId, oneshot::Sender<()>),
}

/// Everything that the agent's thread owns.
pub(super) struct Agent {
    pub(super) plan: ClusterPlan,
    pub(super) deps: ClusterDeps,
    pub(super) socket: UdpSocket,
    pub(super) bound: SocketAddr,
    /// Accepts the peers' connections for push/pull.
    pub(super) listener: TcpListener,
    pub(super) sync: SyncAt,
    pub(super) status: Arc<AgentStatus>,
    pub(super) members: Publisher<Vec<MemberView>>,
    /// Shows the workers that the agent runs, and how long their requests wait.
    pub(super) clock: Arc<AgentClock>,
    pub(super) votes: Publisher<PublishedVotes>,
    /// Wakes the agent when workers have something urgent.
    pub(super) urgent: Arc<Notify>,
    pub(super) node: NodeId,
    /// The state as last kept: an agent that starts anew begins with it.
    pub(super) state: Mutex<State>,
    pub(super) state_writer: Option<StateWriter>,
}

/// Runs the agent until its channel of commands closes. A panic inside is survived: a new boot
/// takes the socket over.
pub(super) fn run(
    agent: Agent,
    mut commands: Receiver<AgentCommand>,
    mut requests: Receiver<QueuedRequest>,
    ready: SyncSender<io::Result<SocketAddr>>,
) {
    // Workers that fill all processors would keep peers waiting for levels: then a limit is held
    // late.
    if let Err(error) = raise_thread_priority() {
        tracing::info!(
            target: LOG,
            %error,
            "gossip runs as all other threads do: with LimitNICE=-19 or CAP_SYS_NICE, limits of the cluster hold better while all processors are busy"
        );
    }
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    enlarge_buffer(&agent.socket);
    let (address, guessed) =
        runtime.block_on(find_address(&agent.plan, agent.bound, &agent.deps.resolver));
    *agent.status.address.lock() = address;
    // `Cluster::start` returns when the first status is published, or the agent has failed.
    let mut ready = Some(move || drop(ready.send(Ok(address))));
    let mut report_ready = || {
        if let Some(ready) = ready.take() {
            ready();
        }
    };
    loop {
        let ended = catch_unwind(AssertUnwindSafe(|| {
            run_once(&runtime, &agent, &mut commands, &mut requests, guessed, &mut report_ready)
        }));
        report_ready();
        match ended {
            Ok(Ok(())) => return,
            Ok(Err(error)) => {
                tracing::error!(target: LOG, %error, "the gossip socket failed; trying again")
            }
            Err(_) => tracing::error!(target: LOG, "the gossip agent panicked; it starts anew"),
        }
        agent.status.restarts.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(500));
        if commands.is_closed() {
            return;
        }
    }
}

/// Runs the agent until it ends, or fails.
fn run_once(
    runtime: &Runtime,
    agent: &Agent,
    commands: &mut Receiver<AgentCommand>,
    requests: &mut Receiver<QueuedRequest>,
    guessed: bool,
    ready: &mut dyn FnMut(),
) -> io::Result<()> {
    let machine = agent.new_machine(guessed)?;
    runtime.block_on(async {
        let mut agent_loop = AgentLoop::open(agent, machine, guessed)?;
        agent_loop.begin();
        ready();
        agent_loop.run(commands, requests).await;
        Ok(())
    })
}

impl Agent {
    fn new_machine(&self, guessed: bool) -> io::Result<GossipMachine> {
        let actor = Actor { node: self.node, boot: BootId::new(random()?) };
        let setup = Setup {
            label: self.plan.label.clone(),
            digest: self.deps.config_digest.load().to_string(),
            seeds: !self.plan.peers.is_empty(),
            profile: self.plan.profile,
            traffic_cap: self.plan.traffic_cap,
            sync: Some(self.sync),
            guessed,
            public: self.plan.insecure,
            keys: self.status.ring.lock().clone(),
            plaintext_until: self.plan.plaintext_until.unwrap_or(0),
            unix_ms: time::unix_ms(),
            seed: random()?,
            state: self.state.lock().clone(),
            ..Setup::new(actor, self.plan.node_name.clone(), *self.status.address.lock())
        };
        let deps = MachineDeps {
            usage: Arc::clone(&self.deps.usage),
            levels: Arc::clone(&self.deps.levels),
            permits: Arc::clone(&self.deps.permits),
            pacers: Arc::clone(&self.deps.pacers),
            verdicts: Arc::clone(&self.deps.verdicts),
            overrides: Arc::clone(&self.deps.overrides),
            loads: Arc::clone(&self.deps.loads),
            circuits: Arc::clone(&self.deps.circuits),
            tickets: Arc::clone(&self.deps.tickets),
            events: self.deps.events.clone(),
            random: tickets::system_random(),
            way_to: Arc::new(own_address_towards),
        };
        Ok(GossipMachine::new(setup, deps, time::now()))
    }
}

/// Enlarges the receive buffer for bursts, and logs when the system gives less: datagrams beyond it
/// are lost unseen.
fn enlarge_buffer(socket: &UdpSocket) {
    let socket = socket2::SockRef::from(socket);
    let got = socket.set_recv_buffer_size(RECEIVE_BUFFER).and_then(|()| socket.recv_buffer_size());
    match got {
        // Linux reports twice what it grants: the other half is for its own bookkeeping.
        Ok(got) if got / 2 < RECEIVE_BUFFER => tracing::info!(
            target: LOG,
            asked = RECEIVE_BUFFER,
            got = got / 2,
            "the gossip socket has a smaller receive buffer than it should: bursts may be lost; \
             `sysctl -w net.core.rmem_max={RECEIVE_BUFFER}` mends it from the next start on"
        ),
        Ok(_) => {}
        Err(error) => {
            tracing::info!(target: LOG, %error, "the gossip socket keeps its small receive buffer")
        }
    }
}

pub(super) fn random() -> io::Result<u64> {
    SysRng.try_next_u64().map_err(io::Error::other)
}
