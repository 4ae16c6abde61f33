//! A simulated network that runs real gossip machines in virtual time. Events are kept in a heap
//! ordered by (time, priority, sequence), and all randomness comes from one seed, so
//! `SIM_SEED=… cargo test` replays a run. `size.rs` selects the cases that run.
//!
//! Gossip is encrypted unless a test or `SIM_PLAINTEXT=1` disables it. All nodes run the same
//! version unless a test or `SIM_VERSIONS=1` mixes versions.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tidegate_base::balance::LoadTable;
use tidegate_base::common::{Actor, BootId, NodeId, time};
use tidegate_base::health::{CircuitTable, LocalVerdicts};
use tidegate_base::shared_cache::Owners;
use tidegate_cluster::cache::purges::{LogLimits, Purges};
use tidegate_cluster::floating_ips::FloatingIps;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::limits::sync::REPORT_INTERVAL;
use tidegate_cluster::machine::{
    CallId, GossipMachine, Input, MachineDeps, Output, Setup, StreamEvent,
};
use tidegate_cluster::overrides::{OverrideRow, Overrides};
use tidegate_cluster::state::State;
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::transport::push_pull::StreamId;
use tidegate_cluster::wire::{
    AssociatedData, DatagramCipher, DatagramHeader, Kind, MAX_PAYLOAD, PLAINTEXT, PlainCodec,
};
use tidegate_cluster::{MemberState, PeerResponse, Profile, SyncAddress};
use tidegate_limits::{
    ClockOrigin, LimitPlan, Limiter, LimiterRegistry, OwnerReply, PermitStore, SharedPacers,
    UsageSource,
};
use tidegate_net::tls::{TICKET_LIFETIME, TicketKeys};

use crate::cpu::{self, Cpu};
use crate::purges::model_cache::ModelCache;
use crate::support::{FakeLimiter, test_keyring};
use crate::translator::StreamTranslator;
use crate::versions::{NodeVersion, default_versions, translate};

/// The initial wall-clock time of all nodes, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;
/// Failures detected this long after a cut or stall has ended do not count as false.
const FAILURE_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The loss and delay that links apply to datagrams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Links {
    /// The fraction of datagrams that are lost.
    pub(crate) loss: f64,
    /// The fraction of datagrams that are duplicated.
    pub(crate) duplication: f64,
    /// Minimum one-way delay.
    pub(crate) latency: Duration,
    /// Maximum random extra delay, which also reorders datagrams.
    pub(crate) jitter: Duration,
}

/// A lossless LAN.
pub(crate) const LAN: Links = Links {
    loss: 0.0,
    duplication: 0.0,
    latency: Duration::from_micros(300),
    jitter: Duration::from_micros(400),
};

/// A degraded LAN that loses, duplicates and reorders datagrams.
pub(crate) const LOSSY: Links = Links {
    loss: 0.05,
    duplication: 0.01,
    latency: Duration::from_micros(300),
    jitter: Duration::from_millis(4),
};

/// A host's state on disk, which persists across restarts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) node: u64,
    pub(crate) state: State,
    pub(crate) overrides: Vec<OverrideRow>,
}
/// Sites 50 ms apart, with 2% loss.
pub(crate) const WAN: Links = Links {
    loss: 0.02,
    duplication: 0.001,
    latency: Duration::from_millis(50),
    jitter: Duration::from_millis(10),
};

/// A simulated host, which can run one node process at a time.
pub(crate) struct Host {
    pub(crate) name: String,
    /// The source address of the host's packets.
    pub(crate) source: SocketAddr,
    /// The address that the node advertises to its peers.
    pub(crate) advertised: SocketAddr,
    pub(crate) seeds: Vec<SocketAddr>,
    /// `None` while its process is dead.
    pub(crate) machine: Option<GossipMachine>,
    pub(crate) fake_limiter: Arc<FakeLimiter>,
    /// Replaces `fake_limiter` if the fabric has a limit.
    pub(crate) limiter: Option<Arc<Limiter>>,
    /// The limiters for the host's next process, if a test provides them.
    pub(crate) registry: Option<Arc<LimiterRegistry>>,
    /// Set when the workers have urgent work for the gossip machine.
    urgent: Arc<AtomicBool>,
    pub(crate) verdicts: Arc<LocalVerdicts>,
    /// Permits that its process holds.
    pub(crate) permits: Arc<PermitStore>,
    pub(crate) floating_ips: Arc<FloatingIps>,
    pub(crate) overrides: Arc<Overrides>,
    /// The pacers of cluster-wide bandwidth limits.
    pub(crate) pacers: Arc<SharedPacers>,
    pub(crate) loads: Arc<LoadTable>,
    /// The circuit breakers of the node's backends.
    pub(crate) circuits: Arc<CircuitTable>,
    /// The process's HTTP cache. Purges reach it only when a test applies `purges`.
    pub(crate) cache: Arc<ModelCache>,
    pub(crate) cache_owners: Arc<ArcSwap<Owners>>,
    pub(crate) purges: Arc<Purges>,
    /// The cache address that the host's next process advertises.
    pub(crate) cache_address: Option<SocketAddr>,
    /// The zone that the host's next process advertises.
    pub(crate) zone: Option<Arc<str>>,
    /// The process's session ticket encryption keys.
    pub(crate) tickets: Arc<TicketKeys>,
    /// The number of ticket keys that its processes have generated.
    pub(crate) ticket_keys_generated: Arc<AtomicU64>,
    /// The handler for calls from peers, and its delay. With a delay of `None`, it never responds.
    pub(crate) call_handler: fn(&[u8]) -> Vec<u8>,
    pub(crate) response_delay: Option<Duration>,
    /// The version that the host appears to run.
    pub(crate) version: NodeVersion,
    /// Added to the wall clock when a process starts.
    pub(crate) clock_offset_ms: i64,
    /// Whether the host's wall clock has ever had an offset.
    clock_was_skewed: bool,
    /// State that persists across restarts, if the host has a disk.
    pub(crate) disk: Option<Disk>,
    boot_count: u64,
    boot: u64,
    highest_generation: u64,
    stalled: bool,
    socket_buffer: VecDeque<(SocketAddr, Vec<u8>)>,
    wake_at: Option<Instant>,
}

/// A datagram as it is seen on the wire.
#[derive(Clone, Debug)]
pub(crate) struct CapturedDatagram {
    pub(crate) source: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug)]
pub(crate) enum EventKind {
    Deliver {
        from: usize,
        source: SocketAddr,
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    Stream {
        from: usize,
        to: StreamEnd,
        message: StreamMessage,
    },
    /// Delivers the resolved seed addresses to (host, boot).
    Seeds(usize, u64),
    /// A node's response to a peer's call, dropped if the node has restarted.
    CallResponse(usize, u64, StreamId, Vec<u8>),
    /// Ends the stall of a host.
    Resume(usize),
    Wake(usize),
}

/// One end of a stream: a host's process, and its ID for the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamEnd {
    host: usize,
    boot: u64,
    pub(crate) stream: StreamId,
}

#[derive(Clone, Debug)]
pub(crate) enum StreamMessage {
    Accepted(SocketAddr),
    Connected,
    Bytes(Vec<u8>),
    Closed,
}

#[derive(Debug)]
struct Event {
    at: Instant,
    priority: u8,
    seq: u64,
    kind: EventKind,
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Event {}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Event {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.priority, self.seq).cmp(&(other.at, other.priority, other.seq))
    }
}

/// The simulated network, its hosts and the virtual clock.
pub(crate) struct Fabric {
    pub(crate) now: Instant,
    pub(crate) started_at: Instant,
    pub(crate) rng: StdRng,
    pub(crate) links: Links,
    /// Gossip encryption keys for processes started from now on.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// When nodes with keys stop accepting plaintext, in Unix milliseconds.
    pub(crate) plaintext_until: u64,
    /// All datagrams sent, while it is `Some`.
    pub(crate) captured: Option<Vec<CapturedDatagram>>,
    /// Datagram kinds that are always dropped.
    pub(crate) dropped_kinds: Vec<Kind>,
    /// All bytes written to streams, while it is `Some`.
    pub(crate) stream_writes: Option<Vec<(usize, Vec<u8>)>>,
    /// The fraction of datagrams that are corrupted in transit, with a valid tag or checksum.
    pub(crate) corruption_rate: f64,
    /// Restricts corruption to this kind. `None` means all kinds.
    pub(crate) corrupted_kind: Option<Kind>,
    /// The versions assigned to hosts, in round-robin order.
    pub(crate) versions: &'static [NodeVersion],
    pub(crate) hosts: Vec<Host>,
    /// The gossip traffic cap in bytes per second, for processes started from now on.
    pub(crate) traffic_cap: u64,
    /// Whether hosts added from now on have a disk.
    pub(crate) with_disks: bool,
    /// The limit that the nodes share, and their report interval.
    pub(crate) limit: Option<LimitPlan>,
    pub(crate) interval: Duration,
    /// How long a ticket key is used for encryption, in processes started from now on.
    pub(crate) ticket_lifetime: Duration,
    /// The size of the purge log, for processes started from now on.
    pub(crate) purge_limits: LogLimits,
    /// The profile for processes started from now on.
    pub(crate) profile: Profile,
    /// Healthy nodes that were declared failed, as (time, observer, subject).
    pub(crate) false_failures: Vec<(Duration, String, String)>,
    /// Replies to the workers of a node, until the test takes them.
    pub(crate) owner_replies: Vec<(usize, RequestId, OwnerReply)>,
    /// The results of nodes' calls, until the test takes them.
    pub(crate) call_results: Vec<(usize, CallId, Vec<PeerResponse>)>,
    /// Largest backlog of any machine.
    pub(crate) max_backlog: usize,
    pub(crate) cpu: Cpu<EventKind>,
    host_by_address: HashMap<SocketAddr, usize>,
    events: BinaryHeap<Reverse<Event>>,
    seq: u64,
    /// Maps each stream end to its opposite end.
    stream_peers: HashMap<StreamEnd, StreamEnd>,
    /// Translators for streams between different versions, by the caller's end.
    translators: HashMap<StreamEnd, StreamTranslator>,
    /// The arrival time of the last message to each stream end, which keeps streams in order.
    last_stream_arrival: HashMap<StreamEnd, Instant>,
    stream_count: u64,
    cut_links: HashSet<(usize, usize)>,
    grace_until: HashMap<(usize, usize), Instant>,
    reported_failures: HashSet<(usize, u64)>,
}

impl Fabric {
    /// Creates a fabric without hosts. It prints its seed, which is `SIM_SEED` or `default_seed`.
    pub(crate) fn new(default_seed: u64, links: Links) -> Fabric {
        let seed = std::env::var("SIM_SEED").ok().and_then(|seed| seed.parse().ok());
        let seed = seed.unwrap_or(default_seed);
        println!("SIM_SEED={seed}");
        let now = time::now();
        Fabric {
            now,
            started_at: now,
            rng: StdRng::seed_from_u64(seed),
            links,
            keys: std::env::var_os("SIM_PLAINTEXT").is_none().then(|| test_keyring(&[1])),
            plaintext_until: 0,
            captured: None,
            dropped_kinds: Vec::new(),
            stream_writes: None,
            corruption_rate: 0.0,
            corrupted_kind: None,
            versions: default_versions(),
            hosts: Vec::new(),
            traffic_cap: 3 << 20,
            with_disks: false,
            limit: None,
            interval: REPORT_INTERVAL,
            ticket_lifetime: TICKET_LIFETIME,
            purge_limits: LogLimits::default(),
            profile: Profile::Lan,
            false_failures: Vec::new(),
            owner_replies: Vec::new(),
            call_results: Vec::new(),
            max_backlog: 0,
            cpu: Cpu::unlimited(),
            host_by_address: HashMap::new(),
            events: BinaryHeap::new(),
            seq: 0,
            stream_peers: HashMap::new(),
            translators: HashMap::new(),
            last_stream_arrival: HashMap::new(),
            stream_count: 0,
            cut_links: HashSet::new(),
            grace_until: HashMap::new(),
            reported_failures: HashSet::new(),
        }
    }

    /// Starts `nodes` hosts, with the first as the seed, and waits for their views to converge.
    /// Gossip is encrypted.
    pub(crate) fn cluster(default_seed: u64, links: Links, nodes: usize) -> Fabric {
        Fabric::cluster_with_profile(Profile::Lan, default_seed, links, nodes)
    }

    /// Like `cluster`, with the given profile.
    pub(crate) fn cluster_with_profile(
        profile: Profile,
        default_seed: u64,
        links: Links,
        nodes: usize,
    ) -> Fabric {
        let mut fabric = Fabric::new(default_seed, links);
        fabric.profile = profile;
        fabric.with_nodes(nodes)
    }

    /// Like `cluster`, with plaintext gossip.
    pub(crate) fn plaintext(default_seed: u64, links: Links, nodes: usize) -> Fabric {
        let mut fabric = Fabric::new(default_seed, links);
        fabric.keys = None;
        fabric.with_nodes(nodes)
    }

    /// Adds and starts `nodes` hosts, and waits for their views to converge.
    pub(crate) fn with_nodes(mut self, nodes: usize) -> Fabric {
        let fabric = &mut self;
        for _ in 0..nodes {
            fabric.add_host();
        }
        for host in 0..nodes {
            fabric.start(host);
        }
        fabric.run_until("the views converge", Duration::from_secs(30), Fabric::has_converged);
        self
    }

    /// Adds a host without starting it. The first host is its seed.
    pub(crate) fn add_host(&mut self) -> usize {
        let index = self.hosts.len();
        let source =
            SocketAddr::from(([10, 0, (index / 200) as u8, (index % 200) as u8 + 1], 9090));
        self.host_by_address.insert(source, index);
        self.hosts.push(Host {
            name: format!("n{index}"),
            source,
            advertised: source,
            seeds: vec!["10.0.0.1:9090".parse().unwrap()],
            machine: None,
            fake_limiter: Arc::default(),
            limiter: None,
            registry: None,
            urgent: Arc::default(),
            verdicts: Arc::default(),
            floating_ips: Arc::default(),
            permits: Arc::default(),
            overrides: Overrides::empty(),
            pacers: Arc::default(),
            loads: Arc::default(),
            circuits: Arc::default(),
            cache: Arc::default(),
            cache_owners: Arc::default(),
            purges: Purges::empty(),
            cache_address: None,
            zone: None,
            tickets: TicketKeys::new(),
            ticket_keys_generated: Arc::default(),
            call_handler: <[u8]>::to_vec,
            response_delay: Some(Duration::from_millis(1)),
            version: self.versions[index % self.versions.len()],
            clock_offset_ms: 0,
            clock_was_skewed: false,
            disk: self.with_disks.then(Disk::default),
            boot_count: 0,
            boot: 0,
            highest_generation: 0,
            stalled: false,
            socket_buffer: VecDeque::new(),
            wake_at: None,
        });
        index
    }

    /// Starts a new process on host `index`, with a new boot ID. The node keeps its node ID and
    /// saved state only if the host has a disk.
    pub(crate) fn start(&mut self, index: usize) {
        self.start_with(index, |_| {});
    }

    /// Like [`Fabric::start`], but calls `prepare` before the state machine first runs.
    pub(crate) fn start_with(&mut self, index: usize, prepare: impl FnOnce(&mut GossipMachine)) {
        let elapsed_ms = self.now.duration_since(self.started_at).as_millis() as u64;
        let (new_node_id, boot) = (self.rng.next_u64() | 1, BootId::new(self.rng.next_u64()));
        let host = &mut self.hosts[index];
        let node = match &mut host.disk {
            None => new_node_id,
            Some(Disk { node: 0, .. }) => {
                host.disk = Some(Disk { node: new_node_id, ..Disk::default() });
                new_node_id
            }
            Some(disk) => disk.node,
        };
        let actor = Actor { node: NodeId(node), boot };
        host.clock_was_skewed |= host.clock_offset_ms != 0;
        host.boot_count += 1;
        host.boot = actor.boot.bits();
        host.fake_limiter = Arc::default();
        host.permits = Arc::default();
        host.pacers = Arc::default();
        let setup = Setup {
            label: "sim".to_owned(),
            config_digest: "digest".to_owned(),
            has_seeds: true,
            sync_address: Some(SyncAddress::SameAsGossip),
            cache_address: host.cache_address,
            zone: host.zone.clone(),
            traffic_cap: self.traffic_cap,
            profile: self.profile,
            keys: self.keys.clone(),
            plaintext_until: self.plaintext_until,
            unix_ms: (EPOCH_MS + elapsed_ms).saturating_add_signed(host.clock_offset_ms),
            rng_seed: self.rng.next_u64(),
            state: host.disk.as_ref().map(|disk| disk.state.clone()).unwrap_or_default(),
            report_interval: self.interval,
            ticket_lifetime: self.ticket_lifetime,
            ..Setup::new(actor, host.name.as_str().into(), host.advertised)
        };
        prepare(self.create_machine(index, setup));
        self.input(index, Input::Tick);
    }

    /// Starts the process of host `index` with `setup`.
    pub(crate) fn start_with_setup(&mut self, index: usize, setup: Setup) {
        self.create_machine(index, setup);
        self.input(index, Input::Tick);
    }

    /// Creates the gossip state machine of host `index`, and connects it to the host's limiters,
    /// health verdicts, overrides and ticket keys.
    fn create_machine(&mut self, index: usize, setup: Setup) -> &mut GossipMachine {
        let setup = Setup { keys: setup.keys.or_else(|| self.keys.clone()), ..setup };
        let host = &mut self.hosts[index];
        let mut deps = MachineDeps::empty();
        deps.usage = host.fake_limiter.clone();
        deps.levels = host.fake_limiter.clone();
        if let Some(plan) = &self.limit {
            let origin = ClockOrigin { at: self.now, unix_ms: setup.unix_ms };
            let limiter = Arc::new(Limiter::new(plan.clone(), 7, setup.rng_seed, origin));
            host.registry.insert(Arc::default()).replace(vec![Arc::clone(&limiter)]);
            host.limiter = Some(limiter);
        }
        if let Some(limits) = &host.registry {
            let urgent = Arc::clone(&host.urgent);
            limits.on_urgent(Box::new(move || urgent.store(true, Ordering::Relaxed)));
            deps.usage = limits.clone();
            deps.levels = limits.clone();
        }
        deps.verdicts = host.verdicts.clone();
        deps.permits = host.permits.clone();
        host.floating_ips = deps.floating_ips.clone();
        host.overrides = Overrides::new(setup.actor, &setup.name);
        if let Some(disk) = &host.disk {
            host.overrides.merge(self.now, &disk.overrides);
        }
        deps.overrides = host.overrides.clone();
        deps.pacers = host.pacers.clone();
        deps.loads = host.loads.clone();
        deps.circuits = host.circuits.clone();
        host.cache = Arc::default();
        host.cache_owners = deps.cache_owners.clone();
        host.purges = Purges::new(setup.rng_seed, self.purge_limits);
        deps.purges = host.purges.clone();
        host.tickets = TicketKeys::new();
        deps.tickets = host.tickets.clone();
        let (ticket_keys_generated, rng) = (
            host.ticket_keys_generated.clone(),
            Mutex::new(StdRng::seed_from_u64(!setup.rng_seed)),
        );
        deps.random = Arc::new(move |bytes| {
            ticket_keys_generated.fetch_add(1, Ordering::Relaxed);
            rng.lock().fill_bytes(bytes);
            true
        });
        host.boot = setup.actor.boot.bits();
        host.stalled = false;
        host.machine.insert(GossipMachine::new(setup, deps, self.now))
    }

    /// Offsets a host's wall clock by `offset_ms`. Its process notices shortly afterward.
    pub(crate) fn set_clock(&mut self, index: usize, offset_ms: i64) {
        let host = &mut self.hosts[index];
        host.clock_offset_ms = offset_ms;
        host.clock_was_skewed = true;
        let elapsed_ms = self.now.duration_since(self.started_at).as_millis() as u64;
        let unix_ms = (EPOCH_MS + elapsed_ms).saturating_add_signed(offset_ms);
        self.input(index, Input::Clock(unix_ms));
    }

    /// Kills a host's process, like `kill -9`.
    pub(crate) fn kill(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.machine = None;
        host.socket_buffer.clear();
        host.wake_at = None;
    }

    /// Freezes the process for `stall`. Its socket keeps buffering.
    pub(crate) fn stall(&mut self, index: usize, stall: Duration) {
        self.hosts[index].stalled = true;
        for other in 0..self.hosts.len() {
            self.add_grace_period(other, index, stall);
        }
        self.schedule(self.now + stall, 1, EventKind::Resume(index));
    }

    /// Drops all datagrams from `from` to `to`, in that direction only.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cut_links.insert((from, to));
    }

    /// Drops all datagrams between the two sides.
    pub(crate) fn partition(&mut self, side_a: &[usize], side_b: &[usize]) {
        for &a in side_a {
            for &b in side_b {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Restores all links. Failures detected shortly afterward do not count as false.
    pub(crate) fn heal(&mut self) {
        for (a, b) in std::mem::take(&mut self.cut_links) {
            self.add_grace_period(a, b, Duration::ZERO);
            self.add_grace_period(b, a, Duration::ZERO);
        }
    }

    /// Restores all links, without the grace period of `heal`.
    pub(crate) fn heal_without_grace(&mut self) {
        self.cut_links.clear();
    }

    /// Lets `observer` declare `subject` failed for `duration` plus the grace period.
    fn add_grace_period(&mut self, observer: usize, subject: usize, duration: Duration) {
        self.grace_until.insert((observer, subject), self.now + duration + FAILURE_GRACE_PERIOD);
    }

    /// Passes an input to a node's machine, if its process is running.
    pub(crate) fn input(&mut self, index: usize, input: Input<'_>) {
        let now = self.now;
        let Some(machine) = &mut self.hosts[index].machine else { return };
        match input {
            Input::Datagram { .. } => self.cpu.charge(now, cpu::DATAGRAM),
            Input::Stream { .. } => self.cpu.charge(now, cpu::STREAM),
            _ => {}
        }
        machine.handle(now, input);
        self.process_outputs(index);
    }

    /// Wakes the gossip state machine of host `index` if its limiters have signaled urgent work,
    /// unless the process is stalled.
    pub(crate) fn wake_if_urgent(&mut self, index: usize) {
        if self.hosts[index].urgent.swap(false, Ordering::Relaxed) && !self.hosts[index].stalled {
            self.input(index, Input::Urgent);
        }
    }

    /// Handles all pending outputs of a node's machine, and schedules its next timer.
    fn process_outputs(&mut self, index: usize) {
        let (mut members_changed, mut votes_changed) = (false, false);
        loop {
            let host = &mut self.hosts[index];
            let Some(machine) = &mut host.machine else { return };
            let Some(output) = machine.poll_output() else { break };
            let cost = match output {
                Output::Send { .. } => cpu::DATAGRAM,
                Output::Connect { .. } | Output::Write { .. } | Output::Close { .. } => cpu::STREAM,
                _ => Duration::ZERO,
            };
            self.cpu.charge(self.now, cost);
            match output {
                Output::Send { to, bytes } => self.transmit(index, to, bytes),
                Output::Connect { stream, to } => self.connect(index, stream, to),
                Output::Write { stream, bytes } => {
                    self.send_on_stream(index, stream, StreamMessage::Bytes(bytes))
                }
                Output::Close { stream, .. } => {
                    self.send_on_stream(index, stream, StreamMessage::Closed)
                }
                Output::ResolveSeeds => {
                    let boot = host.boot;
                    self.schedule(
                        self.now + Duration::from_millis(1),
                        1,
                        EventKind::Seeds(index, boot),
                    );
                }
                Output::MembersChanged => members_changed = true,
                Output::VotesChanged => votes_changed = true,
                Output::Reply { id, reply } => self.owner_replies.push((index, id, reply)),
                Output::Query { stream, query: request } => {
                    let boot = host.boot;
                    if let Some(delay) = host.response_delay {
                        let response = (host.call_handler)(&request);
                        self.schedule(
                            self.now + delay,
                            1,
                            EventKind::CallResponse(index, boot, stream, response),
                        );
                    }
                }
                Output::CallResults { call, results: responses } => {
                    self.call_results.push((index, call, responses))
                }
                Output::Persist => {
                    let state = machine.state(self.now);
                    if let Some(disk) = &mut host.disk {
                        disk.state = state;
                        disk.overrides = host.overrides.rows(self.now);
                    }
                }
            }
        }
        if members_changed {
            self.record_false_failures(index);
        }
        let now = self.now;
        let host = &mut self.hosts[index];
        let Some(machine) = &host.machine else { return };
        if members_changed || votes_changed {
            self.cpu.charge(now, cpu::MEMBER * machine.alive_count() as u32);
        }
        self.max_backlog = self.max_backlog.max(machine.backlog());
        let generation = machine.identity().generation;
        assert!(
            generation >= host.highest_generation || host.clock_was_skewed,
            "the generation decreased"
        );
        host.highest_generation = host.highest_generation.max(generation);
        let wake_at = machine.poll_timeout().max(now + Duration::from_micros(50));
        if host.wake_at.is_none_or(|at| at > wake_at || at <= now) {
            host.wake_at = Some(wake_at);
            self.schedule(wake_at, 2, EventKind::Wake(index));
        }
    }

    /// Sends a datagram from host `from` over the simulated network, which translates it between
    /// versions and may drop, duplicate, corrupt or delay it.
    fn transmit(&mut self, from: usize, to: SocketAddr, mut bytes: Vec<u8>) {
        assert!(bytes.len() <= 1200, "a datagram of {} bytes", bytes.len());
        if self.dropped_kinds.iter().any(|kind| *kind as u8 == bytes[2]) {
            return;
        }
        if let Some(version) =
            self.host_by_address.get(&to).and_then(|to| self.translated_version(from, *to))
        {
            self.rewrite_payload(from, to, &mut bytes, |_, kind, payload| {
                *payload = translate(version, kind, payload);
            });
        }
        let copies = if self.rng.random_bool(self.links.duplication) { 2 } else { 1 };
        let source = self.hosts[from].source;
        if let Some(captured) = &mut self.captured {
            captured.push(CapturedDatagram { source, to, bytes: bytes.clone() });
        }
        for _ in 0..copies {
            if self.rng.random_bool(self.links.loss) {
                continue;
            }
            let mut bytes = bytes.clone();
            if self.corruption_rate > 0.0 && self.rng.random_bool(self.corruption_rate) {
                self.corrupt(from, to, &mut bytes);
            }
            let jitter = self.links.jitter.mul_f64(self.rng.random::<f64>());
            let at = self.now + self.links.latency + jitter;
            self.schedule(at, 0, EventKind::Deliver { from, source, to, bytes });
        }
    }

    /// Opens a stream to the host at `to`. Streams are lossless, but do not cross a cut link.
    fn connect(&mut self, from: usize, stream: StreamId, to: SocketAddr) {
        let caller = StreamEnd { host: from, boot: self.hosts[from].boot, stream };
        let listening =
            self.host_by_address.get(&to).copied().filter(|to| self.hosts[*to].machine.is_some());
        let Some(host) = listening else {
            self.schedule_stream_message(from, caller, StreamMessage::Closed);
            return;
        };
        self.stream_count += 1;
        let stream = StreamId::In(self.stream_count);
        let callee = StreamEnd { host, boot: self.hosts[host].boot, stream };
        self.stream_peers.extend([(caller, callee), (callee, caller)]);
        self.schedule_stream_message(
            from,
            callee,
            StreamMessage::Accepted(self.hosts[from].source),
        );
        self.schedule_stream_message(host, caller, StreamMessage::Connected);
    }

    /// Sends `message` from host `from` to the other end of `stream`. Data is translated if either
    /// host emulates another version.
    fn send_on_stream(&mut self, from: usize, stream: StreamId, message: StreamMessage) {
        let end = StreamEnd { host: from, boot: self.hosts[from].boot, stream };
        if let (StreamMessage::Bytes(bytes), Some(stream_writes)) =
            (&message, &mut self.stream_writes)
        {
            stream_writes.push((from, bytes.clone()));
        }
        let Some(&to) = self.stream_peers.get(&end) else { return };
        let from_callee = matches!(stream, StreamId::In(_));
        let caller = if from_callee { to } else { end };
        let message = match (message, self.translated_version(from, to.host)) {
            (StreamMessage::Bytes(bytes), Some(version)) => {
                let translator = self.translators.entry(caller).or_default();
                StreamMessage::Bytes(translator.translate(
                    from_callee,
                    version,
                    self.keys.as_deref(),
                    &bytes,
                ))
            }
            (message, _) => message,
        };
        if matches!(message, StreamMessage::Closed) {
            self.stream_peers.remove(&end);
            self.translators.remove(&caller);
        }
        self.schedule_stream_message(from, to, message);
    }

    /// The version of the sender, unless both ends are current.
    fn translated_version(&self, from: usize, to: usize) -> Option<NodeVersion> {
        let versions = [from, to].map(|host| self.hosts[host].version);
        (versions != [NodeVersion::Current; 2]).then_some(versions[0])
    }

    /// Schedules the delivery of `message` after the link delay, but never before an earlier
    /// message to the same stream end.
    fn schedule_stream_message(&mut self, from: usize, to: StreamEnd, message: StreamMessage) {
        let jitter = self.links.jitter.mul_f64(self.rng.random::<f64>());
        let at = self.now + self.links.latency + jitter;
        let at = self.last_stream_arrival.get(&to).map_or(at, |until| at.max(*until));
        self.last_stream_arrival.insert(to, at);
        self.schedule(at, 0, EventKind::Stream { from, to, message });
    }

    /// Passes `message` to the process at stream end `to`. The message is dropped if that process
    /// has exited or the link is cut, and postponed while the process is stalled.
    fn deliver_stream_message(&mut self, from: usize, to: StreamEnd, message: &StreamMessage) {
        let host = &self.hosts[to.host];
        if host.boot != to.boot
            || host.machine.is_none()
            || self.cut_links.contains(&(from, to.host))
        {
            return;
        }
        let stream = to.stream;
        if host.stalled {
            // The kernel buffers the data, and the process reads it later.
            let retry_at = self.now + Duration::from_millis(50);
            self.last_stream_arrival.insert(to, retry_at);
            self.schedule(retry_at, 0, EventKind::Stream { from, to, message: message.clone() });
            return;
        }
        let event = match message {
            StreamMessage::Accepted(from) => StreamEvent::Accepted { from: *from },
            StreamMessage::Connected => StreamEvent::Connected,
            StreamMessage::Closed => {
                self.stream_peers.remove(&to);
                self.last_stream_arrival.remove(&to);
                StreamEvent::Eof
            }
            StreamMessage::Bytes(bytes) => {
                for event in bytes.chunks(16 << 10).map(StreamEvent::Bytes) {
                    self.input(to.host, Input::Stream { stream, event });
                }
                return;
            }
        };
        self.input(to.host, Input::Stream { stream, event });
    }

    /// Opens a stream to a host from a non-member, and sends `bytes`.
    pub(crate) fn open_external_stream(&mut self, host: usize, bytes: &[u8]) -> StreamId {
        self.stream_count += 1;
        let stream = StreamId::In(self.stream_count);
        let event = StreamEvent::Accepted { from: SocketAddr::from(([10, 9, 9, 9], 999)) };
        self.input(host, Input::Stream { stream, event });
        self.input(host, Input::Stream { stream, event: StreamEvent::Bytes(bytes) });
        stream
    }

    /// Corrupts the payload and re-encrypts it, so that it still authenticates.
    fn corrupt(&mut self, from: usize, to: SocketAddr, bytes: &mut Vec<u8>) {
        let target_kind = self.corrupted_kind;
        self.rewrite_payload(from, to, bytes, |rng, kind, payload| {
            if target_kind.is_some_and(|target_kind| target_kind != kind) {
                return;
            }
            for _ in 0..rng.random_range(1..4) {
                if payload.is_empty() {
                    break;
                }
                let offset = rng.random_range(0..payload.len());
                match rng.random_range(0..3) {
                    0 => payload[offset] ^= 1 << rng.random_range(0..8),
                    1 => payload.truncate(offset),
                    _ => payload.insert(offset, rng.random()),
                }
            }
            payload.truncate(MAX_PAYLOAD);
        });
    }

    /// Decrypts a datagram, applies `change` to its payload, and re-encrypts it.
    fn rewrite_payload(
        &mut self,
        from: usize,
        to: SocketAddr,
        bytes: &mut Vec<u8>,
        change: impl FnOnce(&mut StdRng, Kind, &mut Vec<u8>),
    ) {
        let Some(sender) = self.hosts[from].machine.as_ref().map(GossipMachine::identity) else {
            return;
        };
        let Some(receiver) =
            self.host_by_address.get(&to).and_then(|to| self.hosts[*to].machine.as_ref())
        else {
            return;
        };
        let header = DatagramHeader::decode(bytes).expect("a valid header");
        let kind = Kind::from_byte(header.kind).expect("a known kind");
        let local_id = receiver.identity().actor.node;
        let node = (!header.is_unaddressed()).then_some(local_id);
        let cipher = match &self.keys {
            Some(keyring) if header.key_id != PLAINTEXT => {
                let key = keyring.primary();
                Some(DatagramCipher::new(key, &key.root(), "sim", sender.actor))
            }
            _ => None,
        };
        let mut payload = match &cipher {
            // It was encrypted for another boot or with other keys, so it will be dropped anyway.
            Some(cipher) => match cipher.decrypt(&header, local_id, bytes) {
                Some(payload) => payload,
                None => return,
            },
            None if header.key_id != PLAINTEXT => return,
            None => bytes[24..bytes.len() - 16].to_vec(),
        };
        // Preserve an echoed nonce, so that the payload after it is accepted.
        let echoed_nonce =
            header.has_echo().then(|| u64::from_be_bytes(*payload.first_chunk().unwrap()));
        payload.drain(..if echoed_nonce.is_some() { 8 } else { 0 });
        change(&mut self.rng, kind, &mut payload);
        *bytes = match cipher {
            Some(cipher) => {
                let associated_data = AssociatedData {
                    kind,
                    to: node,
                    counter: header.counter,
                    echo_nonce: echoed_nonce,
                };
                cipher.encrypt(associated_data, &payload).expect("the counter is in range")
            }
            None => PlainCodec::new("sim", sender.actor).encode(kind, node, &payload),
        };
    }

    /// Queues an event for time `at`. Among simultaneous events, the lowest `priority` runs first.
    fn schedule(&mut self, at: Instant, priority: u8, kind: EventKind) {
        self.seq += 1;
        self.events.push(Reverse(Event { at, priority, seq: self.seq, kind }));
    }

    /// Records each healthy, reachable peer that the node considers failed.
    fn record_false_failures(&mut self, index: usize) {
        let Some(machine) = &self.hosts[index].machine else { return };
        for member in machine.members() {
            let Some(&subject) = self.host_by_address.get(&member.address.0) else { continue };
            let healthy = self.hosts[subject].machine.is_some()
                && self.hosts[subject].boot == member.boot_id.bits()
                && !self.hosts[subject].stalled;
            let cut = self.cut_links.contains(&(subject, index))
                || self.cut_links.contains(&(index, subject));
            let in_grace_period =
                self.grace_until.get(&(index, subject)).is_some_and(|until| *until > self.now);
            let down = member.state == MemberState::Failed && !member.is_local;
            if down
                && healthy
                && !cut
                && !in_grace_period
                && self.reported_failures.insert((index, self.hosts[subject].boot))
            {
                let observer = self.hosts[index].name.clone();
                let subject = self.hosts[subject].name.clone();
                self.false_failures.push((self.now - self.started_at, observer, subject));
            }
        }
    }

    /// Advances the simulation by `duration`.
    pub(crate) fn run(&mut self, duration: Duration) {
        let deadline = self.now + duration;
        while self.step(deadline) {}
        self.now = deadline;
    }

    /// Runs until `condition` is true, checking every 10 ms. Returns the time taken.
    pub(crate) fn run_until(
        &mut self,
        description: &str,
        timeout: Duration,
        mut condition: impl FnMut(&Fabric) -> bool,
    ) -> Duration {
        let started_at = self.now;
        while !condition(self) {
            assert!(
                self.now - started_at < timeout,
                "not within {timeout:?}: {description}\n{}",
                self.describe_views()
            );
            self.run(Duration::from_millis(10));
        }
        self.now - started_at
    }

    /// Processes the next event. Returns `false` if no event is due by `deadline`.
    fn step(&mut self, deadline: Instant) -> bool {
        let next_event = self.events.peek().map(|Reverse(event)| event.at);
        if let Some(at) = self.cpu.next_run(self.now)
            && at <= deadline
            && next_event.is_none_or(|event| at < event)
        {
            self.now = at;
            self.cpu.charge(at, cpu::WAKEUP);
            self.cpu.take_batch().into_iter().for_each(|event| self.handle(event));
            return true;
        }
        if next_event.is_none_or(|at| at > deadline) {
            return false;
        }
        let Some(Reverse(event)) = self.events.pop() else { return false };
        self.now = self.now.max(event.at);
        if let EventKind::Wake(index) = event.kind
            && self.hosts[index].wake_at.take_if(|at| *at == event.at).is_none()
        {
            // An earlier timer has replaced this one.
            return true;
        }
        match self.running_recipient(&event.kind) {
            Some(host) if self.cpu.cores.is_some() => {
                let is_datagram = matches!(event.kind, EventKind::Deliver { .. });
                self.cpu.push(host, event.kind, is_datagram);
            }
            _ => self.handle(event.kind),
        }
        true
    }

    /// The host whose process must run to handle `event`.
    fn running_recipient(&self, event: &EventKind) -> Option<usize> {
        let host = match event {
            EventKind::Deliver { to, .. } => *self.host_by_address.get(to)?,
            EventKind::Stream { to, .. } => to.host,
            EventKind::Seeds(host, _)
            | EventKind::CallResponse(host, ..)
            | EventKind::Resume(host)
            | EventKind::Wake(host) => *host,
        };
        self.hosts[host].machine.is_some().then_some(host)
    }

    fn handle(&mut self, event: EventKind) {
        match event {
            EventKind::Deliver { from, source, to, bytes } => self.deliver(from, source, to, bytes),
            EventKind::Stream { from, to, message } => {
                self.deliver_stream_message(from, to, &message)
            }
            EventKind::Seeds(index, boot) => {
                let host = &self.hosts[index];
                if host.boot == boot && !host.stalled {
                    let seeds = host.seeds.clone();
                    self.input(index, Input::Seeds(seeds));
                }
            }
            EventKind::CallResponse(index, boot, stream, response) => {
                if self.hosts[index].boot == boot {
                    self.input(index, Input::QueryResponse { stream, response: Some(&response) });
                }
            }
            EventKind::Resume(index) => {
                self.hosts[index].stalled = false;
                self.input(index, Input::Tick);
                while let Some((from, bytes)) = self.hosts[index].socket_buffer.pop_front() {
                    self.input(index, Input::Datagram { from, bytes: &bytes });
                }
            }
            EventKind::Wake(index) => {
                if !self.hosts[index].stalled {
                    self.input(index, Input::Tick);
                }
            }
        }
    }

    /// Passes a datagram from host `from` to the host at `to`, unless the link is cut. A stalled
    /// process receives the datagram when it resumes.
    fn deliver(&mut self, from: usize, source: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let Some(&index) = self.host_by_address.get(&to) else { return };
        if self.cut_links.contains(&(from, index)) {
            return;
        }
        let host = &mut self.hosts[index];
        if host.stalled && host.machine.is_some() {
            // Socket buffers are bounded.
            if host.socket_buffer.len() < 1000 {
                host.socket_buffer.push_back((source, bytes));
            }
            return;
        }
        self.input(index, Input::Datagram { from: source, bytes: &bytes });
    }

    /// Changes the zone of a host, as a reload does.
    pub(crate) fn set_zone(&mut self, index: usize, zone: Option<&str>) {
        self.hosts[index].zone = zone.map(Arc::from);
        self.input(index, Input::Zone(zone.map(Arc::from)));
    }

    /// The machine of a running host.
    pub(crate) fn machine(&self, index: usize) -> &GossipMachine {
        self.hosts[index].machine.as_ref().expect("the process is running")
    }

    /// Hosts whose process is running.
    pub(crate) fn running_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|index| self.hosts[*index].machine.is_some()).collect()
    }

    /// The membership generation of each running node. A node takes a new generation after it has
    /// been declared dead, so an unchanged list shows that no node was.
    pub(crate) fn generations(&self) -> Vec<u64> {
        self.running_hosts().iter().map(|i| self.machine(*i).identity().generation).collect()
    }

    /// The state of `subject` in the view of `observer`, looked up by name. There is at most one entry.
    pub(crate) fn member_state(&self, observer: usize, subject: usize) -> Option<MemberState> {
        let name = self.hosts[subject].name.as_str();
        let members = self.machine(observer).members();
        let mut found = members.iter().filter(|member| &*member.name.0 == name);
        let state = found.next().map(|member| member.state);
        assert!(found.next().is_none(), "two rows are called {name}\n{members:#?}");
        state
    }

    /// Whether every running node lists exactly the running processes as alive, and counts all of
    /// them as sharing limits.
    pub(crate) fn has_converged(&self) -> bool {
        let running = self.running_hosts();
        let boots: HashSet<(&str, u64)> = running
            .iter()
            .map(|index| (self.hosts[*index].name.as_str(), self.hosts[*index].boot))
            .collect();
        let counts_all_nodes = |index: &usize| self.machine(*index).alive_count() == running.len();
        // The cheap check first: this runs very often.
        running.iter().all(counts_all_nodes)
            && running.iter().all(|index| {
                let members = self.machine(*index).members();
                let alive = members.iter().filter(|member| member.state == MemberState::Alive);
                let seen: HashSet<(&str, u64)> =
                    alive.map(|member| (&*member.name.0, member.boot_id.bits())).collect();
                seen == boots
            })
    }

    /// Formats the nodes' member views for a failure message.
    pub(crate) fn describe_views(&self) -> String {
        let mut lines = vec![format!("after {:?}", self.now - self.started_at)];
        for index in self.running_hosts().into_iter().take(12) {
            let members = self.machine(index).members();
            let seen: Vec<String> = members
                .iter()
                .take(12)
                .map(|member| format!("{}:{}", member.name, member.state.label()))
                .collect();
            lines.push(format!(
                "{} ({}) sees {}",
                self.hosts[index].name,
                members.len(),
                seen.join(" ")
            ));
        }
        lines.join("\n")
    }
}
