//! Setup, dependencies, inputs and outputs of the gossip machine.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tidegate_base::balance::LoadTable;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{Actor, NodeId, NodeName};
use tidegate_base::health::{CircuitTable, LocalVerdicts};
use tidegate_base::shared_cache::Owners;
use tidegate_limits::{
    LevelSink, NoCluster, OwnerReply, OwnerRequest, PacerControl, PermitControl, TokenTerms,
    UsageSource,
};
use tidegate_net::tls::{TICKET_LIFETIME, TicketKeys};

use crate::cache::purges::Purges;
use crate::calls::PeerResponse;
use crate::calls::pending::CallId;
use crate::floating_ips::FloatingIps;
use crate::limits::requests::RequestId;
use crate::limits::sync::REPORT_INTERVAL;
use crate::membership::quarantine::Quarantine;
use crate::overrides::Overrides;
use crate::plan::SyncAddress;
use crate::plan::profile::Profile;
use crate::service_digests::ServiceDigests;
use crate::state::State;
use crate::tickets::RandomSource;
use crate::transport::keyring::Keyring;
use crate::transport::push_pull::StreamId;

/// A machine's configuration and its node's state when it starts.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The node ID and boot ID. The node ID must not be 0.
    pub actor: Actor,
    /// Name of the node.
    pub name: NodeName,
    /// Label of the cluster.
    pub label: String,
    /// Gossip address that peers send to.
    pub address: SocketAddr,
    /// Whether `address` was detected rather than configured, so that it follows the routes.
    pub address_detected: bool,
    /// Address of the push/pull listener.
    pub sync_address: Option<SyncAddress>,
    /// Address of the cache listener. An unspecified IP address stands for that of `address`.
    pub cache_address: Option<SocketAddr>,
    /// Version of the binary.
    pub version: String,
    /// Digest of the node's configuration.
    pub config_digest: String,
    /// The node's availability zone.
    pub zone: Option<Arc<str>>,
    /// Whether seeds are configured.
    pub has_seeds: bool,
    /// Kind of network between the nodes.
    pub profile: Profile,
    /// Maximum send rate, in bytes per second.
    pub traffic_cap: u64,
    /// Whether public addresses may be used although gossip is plaintext.
    pub allow_public: bool,
    /// Whether plaintext from a non-member is accepted only if it is a seed or a saved member.
    pub only_known_peers: bool,
    /// Gossip encryption keys. Without them, gossip is plaintext.
    pub keys: Option<Arc<Keyring>>,
    /// A node with keys also accepts and sends plaintext until this time, in Unix milliseconds.
    pub plaintext_until: u64,
    /// Wall-clock time, in Unix milliseconds.
    pub unix_ms: u64,
    /// Seed for all random values except IDs.
    pub rng_seed: u64,
    /// State saved by the previous run.
    pub state: State,
    /// Maximum interval between reports for a rate limit key whose usage is changing.
    pub report_interval: Duration,
    /// How long a session ticket secret is used for encryption.
    pub ticket_lifetime: Duration,
}

impl Setup {
    /// Creates a default setup without seeds.
    pub fn new(actor: Actor, name: NodeName, address: SocketAddr) -> Self {
        Setup {
            actor,
            name,
            label: "default".to_owned(),
            address,
            address_detected: false,
            sync_address: None,
            cache_address: None,
            version: tidegate_base::common::version::version().to_owned(),
            config_digest: String::new(),
            zone: None,
            has_seeds: false,
            profile: Profile::Lan,
            traffic_cap: 3 << 20,
            allow_public: false,
            only_known_peers: false,
            keys: None,
            plaintext_until: 0,
            unix_ms: 0,
            rng_seed: 0,
            state: State::default(),
            report_interval: REPORT_INTERVAL,
            ticket_lifetime: TICKET_LIFETIME,
        }
    }
}

/// Returns the source address of the route to a peer, or `None` if the peer is on this host.
pub type RouteLookup = Arc<dyn Fn(SocketAddr) -> Option<IpAddr> + Send + Sync>;

/// Parts of the node that the machine reads and updates.
#[derive(Clone)]
pub struct MachineDeps {
    /// Local usage of rate limits.
    pub usage: Arc<dyn UsageSource>,
    /// Receives the usage of peers.
    pub levels: Arc<dyn LevelSink>,
    /// Local permits under cluster-wide concurrency limits.
    pub permits: Arc<dyn PermitControl>,
    /// Local pacers for cluster-wide bandwidth limits.
    pub pacers: Arc<dyn PacerControl>,
    /// Local health verdicts on backends.
    pub verdicts: Arc<LocalVerdicts>,
    /// Overrides that operators set at run time.
    pub overrides: Arc<Overrides>,
    /// In-flight connection counts of this node and its peers.
    pub loads: Arc<LoadTable>,
    /// Backend circuit breaker states of this node and its peers.
    pub circuits: Arc<CircuitTable>,
    /// Receives the secrets that encrypt session tickets.
    pub tickets: Arc<TicketKeys>,
    /// The nodes that share their HTTP caches. The cluster maintains this list.
    pub cache_owners: Arc<ArcSwap<Owners>>,
    /// The log of cache purges.
    pub purges: Arc<Purges>,
    /// The elections of floating IPs.
    pub floating_ips: Arc<FloatingIps>,
    /// Selects the nodes with which this node may form a cluster.
    pub quarantine: Arc<Quarantine>,
    /// The digests of the state that the services replicate with their own messages.
    pub service_digests: Arc<ServiceDigests>,
    /// Receives membership events.
    pub events: EventSink,
    /// Source of new secrets.
    pub random: RandomSource,
    /// Looks up the address at which another host can reach this one.
    pub route_lookup: RouteLookup,
}

impl MachineDeps {
    /// Returns dependencies for a node without limits, health checks or secrets.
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
            cache_owners: Arc::default(),
            purges: Purges::empty(),
            floating_ips: Arc::default(),
            quarantine: Arc::default(),
            service_digests: Arc::default(),
            events: EventSink::default(),
            random: Arc::new(|_| false),
            route_lookup: Arc::new(|_| None),
        }
    }
}

/// An event for the machine.
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Time has passed.
    Tick,
    /// A datagram arrived.
    Datagram {
        /// The source address.
        from: SocketAddr,
        /// The complete datagram.
        bytes: &'a [u8],
    },
    /// An event of a stream.
    Stream {
        /// The stream.
        stream: StreamId,
        /// The event.
        event: StreamEvent<'a>,
    },
    /// Query peers. The responses are returned in one [`Output::CallResults`].
    Call {
        /// ID chosen by the caller.
        call: CallId,
        /// The peer to query, or `None` for all peers.
        to: Option<&'a NodeName>,
        /// The query, at most [`crate::calls::MAX_QUERY_SIZE`] bytes.
        query: &'a [u8],
    },
    /// Ping the peer with this ID, or all peers. Each replies with a datagram.
    Ping(Option<NodeId>),
    /// The node's response to [`Output::Query`].
    QueryResponse {
        /// The stream that carried the query.
        stream: StreamId,
        /// The response, or `None` if the node cannot provide one.
        response: Option<&'a [u8]>,
    },
    /// Usage or permits changed enough that peers should be notified immediately.
    Urgent,
    /// A worker's request; its reply is one [`Output::Reply`].
    Request {
        /// Unique ID chosen by the caller.
        id: RequestId,
        /// The request.
        request: OwnerRequest,
    },
    /// Like [`Input::Request`], for any number of requests and their terms. The terms have no effect
    /// on a request for permits.
    Requests(&'a [(RequestId, OwnerRequest, TokenTerms)]),
    /// The seeds' addresses, requested by [`Output::ResolveSeeds`].
    Seeds(Vec<SocketAddr>),
    /// Error messages for seeds that did not resolve. Precedes the addresses of the other seeds.
    UnresolvedSeeds(Vec<String>),
    /// The wall clock was set to this time, in Unix milliseconds.
    Clock(u64),
    /// The configuration changed.
    ConfigDigest(String),
    /// The configured zone changed.
    Zone(Option<Arc<str>>),
    /// The keys changed. Ignored by a node that started without keys.
    Keys(Arc<Keyring>),
    /// An operator wants the cluster to stop expecting this failed or departed node.
    Forget(NodeId),
    /// Announce to peers that this node is about to leave.
    Leaving,
    /// This node leaves now.
    Leave,
}

/// An event of a push/pull stream.
#[derive(Clone, Debug)]
pub enum StreamEvent<'a> {
    /// A peer opened the stream.
    Accepted {
        /// The peer's address.
        from: SocketAddr,
    },
    /// An incoming connection was rejected for lack of capacity.
    Rejected,
    /// The outgoing connection is established.
    Connected,
    /// Bytes arrived.
    Bytes(&'a [u8]),
    /// The peer has closed the stream.
    Eof,
    /// The stream failed for the given reason.
    Closed(&'a str),
}

/// An action that the machine requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a datagram.
    Send {
        /// The destination address.
        to: SocketAddr,
        /// The complete datagram.
        bytes: Vec<u8>,
    },
    /// Open a stream; its events come as [`Input::Stream`].
    Connect {
        /// ID of the new stream.
        stream: StreamId,
        /// The destination address.
        to: SocketAddr,
    },
    /// Send bytes over a stream.
    Write {
        /// The stream.
        stream: StreamId,
        /// The bytes to send.
        bytes: Vec<u8>,
    },
    /// Close a stream and report no further events for it.
    Close {
        /// The stream.
        stream: StreamId,
        /// Whether to finish sending and receiving first, instead of closing immediately.
        graceful: bool,
    },
    /// Resolve the seeds again; the reply is [`Input::Seeds`].
    ResolveSeeds,
    /// [`crate::machine::GossipMachine::members`] changed.
    MembersChanged,
    /// [`crate::machine::GossipMachine::votes`] changed.
    VotesChanged,
    /// The reply to a worker's request.
    Reply {
        /// Id of the request.
        id: RequestId,
        /// The reply.
        reply: OwnerReply,
    },
    /// A query from a peer. The reply is one [`Input::QueryResponse`].
    Query {
        /// The peer's stream.
        stream: StreamId,
        /// The query.
        query: Vec<u8>,
    },
    /// The results of a call.
    CallResults {
        /// ID of the call.
        call: CallId,
        /// The result for each queried peer, by name.
        results: Vec<PeerResponse>,
    },
    /// [`crate::machine::GossipMachine::state`] changed and should be persisted.
    Persist,
}
