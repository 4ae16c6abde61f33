//! Setup, dependencies, inputs and outputs of the gossip machine.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::asking::CallId;
use crate::balance::LoadTable;
use crate::base::events::EventSink;
use crate::base::{Actor, NodeId, NodeName};
use crate::cluster::calls::PeerAnswer;
use crate::cluster::limits::requests::RequestId;
use crate::cluster::limits::sync::INTERVAL;
use crate::cluster::overrides::Overrides;
use crate::cluster::plan::SyncAt;
use crate::cluster::profile::Profile;
use crate::cluster::state::State;
use crate::cluster::tickets::RandomSource;
use crate::cluster::transport::keyring::Keyring;
use crate::cluster::transport::push_pull::StreamId;
use crate::health::{CircuitTable, LocalVerdicts};
use crate::net::tls::{TICKET_LIFETIME, TicketKeys};
use crate::traffic::{
    LevelSink, NoCluster, OwnerReply, OwnerRequest, PacerControl, PermitControl, UsageSource,
};

/// A machine's configuration and its node's state when it starts.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This node and this start of it; the node id must not be 0.
    pub actor: Actor,
    /// Its name.
    pub name: NodeName,
    /// Label of the cluster.
    pub label: String,
    /// Gossip address that peers send to.
    pub address: SocketAddr,
    /// Whether that is a guess, which the first peer may correct.
    pub guessed: bool,
    /// Address of its push/pull listener.
    pub sync: Option<SyncAt>,
    /// Version of the program.
    pub version: String,
    /// Digest of its configuration.
    pub digest: String,
    /// Whether seeds are configured.
    pub seeds: bool,
    /// Kind of network between the nodes.
    pub profile: Profile,
    /// Bytes per second it may send.
    pub traffic_cap: u64,
    /// Whether public addresses may be used although gossip is plaintext.
    pub public: bool,
    /// Keys that seal gossip; without, it is plaintext.
    pub keys: Option<Arc<Keyring>>,
    /// With keys: until then plaintext is accepted and sent as well, milliseconds since 1970.
    pub plaintext_until: u64,
    /// The wall clock, milliseconds since 1970.
    pub unix_ms: u64,
    /// Seed of everything random but the ids.
    pub seed: u64,
    /// State saved by the previous run.
    pub state: State,
    /// Longest time between two reports of a limited key that changes.
    pub interval: Duration,
    /// How long a secret of session tickets seals.
    pub ticket_span: Duration,
}

impl Setup {
    /// A node without seeds, everything else at its default.
    pub fn new(actor: Actor, name: NodeName, address: SocketAddr) -> Self {
        Setup {
            actor,
            name,
            label: "default".to_owned(),
            address,
            guessed: false,
            sync: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            digest: String::new(),
            seeds: false,
            profile: Profile::Lan,
            traffic_cap: 3 << 20,
            public: false,
            keys: None,
            plaintext_until: 0,
            unix_ms: 0,
            seed: 0,
            state: State::default(),
            interval: INTERVAL,
            ticket_span: TICKET_LIFETIME,
        }
    }
}

/// This host's address on the way to another machine; `None` where the address is its own.
pub type WayTo = Arc<dyn Fn(SocketAddr) -> Option<IpAddr> + Send + Sync>;

/// Parts of the node that the machine reads and updates.
#[derive(Clone)]
pub struct MachineDeps {
    /// Own use of limits.
    pub usage: Arc<dyn UsageSource>,
    /// Receives what peers used.
    pub levels: Arc<dyn LevelSink>,
    /// Own permits under caps over the cluster.
    pub permits: Arc<dyn PermitControl>,
    /// Own pacers of bandwidth that all nodes share.
    pub pacers: Arc<dyn PacerControl>,
    /// Own verdicts.
    pub verdicts: Arc<LocalVerdicts>,
    /// Overrides: what operators changed at runtime.
    pub overrides: Arc<Overrides>,
    /// Own connections in flight, and those of the peers.
    pub loads: Arc<LoadTable>,
    /// Own circuits of backends, and what the peers say of them.
    pub circuits: Arc<CircuitTable>,
    /// Receives the secrets that seal session tickets.
    pub tickets: Arc<TicketKeys>,
    /// Is told who comes and goes.
    pub events: EventSink,
    /// Source of new secrets.
    pub random: RandomSource,
    /// By which address other machines find this one.
    pub way_to: WayTo,
}

impl MachineDeps {
    /// Dependencies of a node that limits and checks nothing, and has no secrets.
    pub fn empty() -> Self {
        MachineDeps {
            usage: Arc::new(NoCluster),
            levels: Arc::new(NoCluster),
            permits: Arc::new(NoCluster),
            pacers: Arc::new(NoCluster),
            verdicts: Arc::default(),
            overrides: Overrides::empty(),
            loads: Arc::default(),
            circuits: Arc::default(),
            tickets: Arc::default(),
            events: EventSink::default(),
            random: Arc::new(|_| false),
            way_to: Arc::new(|_| None),
        }
    }
}

/// An event for the machine.
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Time went by.
    Tick,
    /// A datagram came in.
    Datagram {
        /// Where it was sent from.
        from: SocketAddr,
        /// All of it.
        bytes: &'a [u8],
    },
    /// An event of a stream.
    Stream {
        /// The stream.
        stream: StreamId,
        /// The event.
        event: StreamEvent<'a>,
    },
    /// The node asks its peers something; their answers are one [`Output::Answers`].
    Call {
        /// The caller's id of it.
        call: CallId,
        /// Only the peer of this name; `None`: all.
        to: Option<&'a NodeName>,
        /// What is asked, at most [`crate::cluster::calls::MOST_QUESTION`] bytes.
        question: &'a [u8],
    },
    /// Peers are to send this node a datagram each, as an answer to one: the one of this id, or all.
    Ping(Option<NodeId>),
    /// The node's answer to [`Output::Question`].
    Answer {
        /// The stream of the question.
        stream: StreamId,
        /// The answer; `None`: there is none.
        answer: Option<&'a [u8]>,
    },
    /// Usage or permits changed so much that peers should know at once.
    Urgent,
    /// A worker's request; its reply is one [`Output::Reply`].
    Request {
        /// The caller's id of it, never used twice.
        id: RequestId,
        /// The request.
        request: OwnerRequest,
    },
    /// The seeds' addresses, requested by [`Output::Resolve`].
    Seeds(Vec<SocketAddr>),
    /// Seeds that have no addresses, in words; comes before the addresses of the others.
    Unresolved(Vec<String>),
    /// The wall clock was set, to so many milliseconds since 1970.
    Clock(u64),
    /// The configuration changed.
    Digest(String),
    /// The keys changed; of no consequence for a node that began without.
    Keys(Arc<Keyring>),
    /// The address that peers send to, when it is known only now.
    Address(SocketAddr),
    /// An operator wants the cluster to stop expecting this failed or departed node.
    Forget(NodeId),
    /// This node is about to leave: peers are to know.
    Leaving,
    /// This node leaves now.
    Leave,
}

/// An event of a push/pull stream.
#[derive(Clone, Debug)]
pub enum StreamEvent<'a> {
    /// A peer opened it.
    Accepted {
        /// The peer's address.
        from: SocketAddr,
    },
    /// A peer tried to open it, and there was no room.
    Rejected,
    /// The connection that this node opened stands.
    Connected,
    /// Bytes came in.
    Bytes(&'a [u8]),
    /// It ended, and why.
    Closed(&'a str),
}

/// An action that the machine requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a datagram.
    Send {
        /// Where to.
        to: SocketAddr,
        /// All of it.
        bytes: Vec<u8>,
    },
    /// Open a stream; its events come as [`Input::Stream`].
    Connect {
        /// Its id from now on.
        stream: StreamId,
        /// Where to.
        to: SocketAddr,
    },
    /// Send bytes over a stream.
    Write {
        /// The stream.
        stream: StreamId,
        /// All of them.
        bytes: Vec<u8>,
    },
    /// End a stream; no event of it is wanted any more.
    Close {
        /// The stream.
        stream: StreamId,
        /// Once all is sent and received; else at once.
        graceful: bool,
    },
    /// Resolve the seeds again; the reply is [`Input::Seeds`].
    Resolve,
    /// [`super::GossipMachine::members`] changed.
    Members,
    /// [`super::GossipMachine::votes`] changed.
    Votes,
    /// The reply to a worker's request.
    Reply {
        /// Id of the request.
        id: RequestId,
        /// The reply.
        reply: OwnerReply,
    },
    /// A peer asks this node something; the reply is one [`Input::Answer`].
    Question {
        /// The peer's stream.
        stream: StreamId,
        /// What it asks.
        question: Vec<u8>,
    },
    /// What came of a call.
    Answers {
        /// Its id.
        call: CallId,
        /// Of each peer that was asked, by name.
        answers: Vec<PeerAnswer>,
    },
    /// [`super::GossipMachine::state`] changed in a way that should outlive this process.
    Persist,
}
