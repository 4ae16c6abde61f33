//! A simulated network that runs real gossip machines in virtual time. Events are kept in a heap
//! ordered by (time, order, sequence), and all randomness comes from one seed, so `SIM_SEED=… cargo
//! test` replays a run.
//!
//! Gossip is encrypted unless a test or `SIM_PLAINTEXT=1` disables it. All nodes run the same
//! version unless a test or `SIM_VERSIONS=1` mixes versions.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tidegate::balance::LoadTable;
use tidegate::base::{Actor, BootId, NodeId, time};
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::limits::sync::INTERVAL;
use tidegate::cluster::machine::{
    CallId, GossipMachine, Input, MachineDeps, Output, Setup, StreamEvent,
};
use tidegate::cluster::overrides::{OverrideRow, Overrides};
use tidegate::cluster::state::State;
use tidegate::cluster::transport::keyring::Keyring;
use tidegate::cluster::transport::push_pull::StreamId;
use tidegate::cluster::wire::{
    AssociatedData, Head, Kind, MAX_PAYLOAD, PLAINTEXT, PlainCodec, Seal,
};
use tidegate::cluster::{MemberState, PeerAnswer, Profile, SyncAt};
use tidegate::health::{CircuitTable, LocalVerdicts};
use tidegate::net::tls::{TICKET_LIFETIME, TicketKeys};
use tidegate::traffic::{
    ClockOrigin, LimitPlan, Limiter, LimiterRegistry, OwnerReply, PermitStore, SharedPacers,
    UsageSource,
};

use crate::support::{FakeLimiter, ring};
use crate::translator::StreamTranslator;
use crate::versions::{NodeVersion, translate, versions};

/// The initial wall-clock time of all nodes, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;
/// Failures detected this long after a cut or stall has ended do not count as false.
const EXPLAINS: Duration = Duration::from_secs(10);

/// The loss and delay that links apply to datagrams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Links {
    /// The fraction of datagrams that are lost.
    pub(crate) loss: f64,
    /// The fraction of datagrams that are duplicated.
    pub(crate) twice: f64,
    /// Minimum one-way delay.
    pub(crate) latency: Duration,
    /// Maximum random extra delay, which also reorders datagrams.
    pub(crate) jitter: Duration,
}

/// A lossless LAN.
pub(crate) const LAN: Links = Links {
    loss: 0.0,
    twice: 0.0,
    latency: Duration::from_micros(300),
    jitter: Duration::from_micros(400),
};

/// A degraded LAN that loses, duplicates and reorders datagrams.
pub(crate) const BAD: Links = Links {
    loss: 0.05,
    twice: 0.01,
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
pub(crate) const FAR: Links = Links {
    loss: 0.02,
    twice: 0.001,
    latency: Duration::from_millis(50),
    jitter: Duration::from_millis(10),
};

/// One host.
pub(crate) struct Host {
    pub(crate) name: String,
    /// The source address of its packets.
    pub(crate) source: SocketAddr,
    /// The address that it advertises.
    pub(crate) advertised: SocketAddr,
    pub(crate) seeds: Vec<SocketAddr>,
    /// `None` while its process is dead.
    pub(crate) machine: Option<GossipMachine>,
    pub(crate) fake_limiter: Arc<FakeLimiter>,
    /// Replaces `fake_limiter` if the fabric has a limit.
    pub(crate) limiter: Option<Arc<Limiter>>,
    /// The limits of its next process, if a test provides them.
    pub(crate) registry: Option<Arc<LimiterRegistry>>,
    /// Whether its workers have something urgent for the machine.
    urgent: Arc<AtomicBool>,
    pub(crate) verdicts: Arc<LocalVerdicts>,
    /// Permits that its process holds.
    pub(crate) permits: Arc<PermitStore>,
    pub(crate) overrides: Arc<Overrides>,
    /// Pacers that it shares.
    pub(crate) pacers: Arc<SharedPacers>,
    pub(crate) loads: Arc<LoadTable>,
    /// The circuits of its backends.
    pub(crate) circuits: Arc<CircuitTable>,
    /// The process's session ticket encryption keys.
    pub(crate) tickets: Arc<TicketKeys>,
    /// The number of ticket keys that its processes have generated.
    pub(crate) minted: Arc<AtomicU64>,
    /// The handler for calls from peers, and its delay. With a delay of `None`, it never responds.
    pub(crate) answers_with: fn(&[u8]) -> Vec<u8>,
    pub(crate) answers_after: Option<Duration>,
    /// The version that the host appears to run.
    pub(crate) version: NodeVersion,
    /// Added to the wall clock when a process starts.
    pub(crate) clock_off_ms: i64,
    /// Whether its clock has ever been off.
    clock_was_off: bool,
    /// State that persists across restarts, if the host has a disk.
    pub(crate) disk: Option<Disk>,
    boots: u64,
    boot: u64,
    highest_generation: u64,
    stalled: bool,
    waiting: VecDeque<(SocketAddr, Vec<u8>)>,
    wake: Option<Instant>,
}

/// A datagram as it is seen on the wire.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    pub(crate) source: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug)]
enum What {
    Deliver {
        from: usize,
        source: SocketAddr,
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    Flow {
        from: usize,
        to: End,
        what: Flow,
    },
    Seeds(usize, u64),
    /// A node's response to a peer's call, dropped if the node has restarted.
    Answer(usize, u64, StreamId, Vec<u8>),
    Thaw(usize),
    Wake(usize),
}

/// One end of a stream: a host's process, and its ID for the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct End {
    host: usize,
    boot: u64,
    pub(crate) stream: StreamId,
}

#[derive(Clone, Debug)]
enum Flow {
    Accepted(SocketAddr),
    Connected,
    Bytes(Vec<u8>),
    Closed,
}

#[derive(Debug)]
struct Event {
    at: Instant,
    order: u8,
    seq: u64,
    what: What,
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
        (self.at, self.order, self.seq).cmp(&(other.at, other.order, other.seq))
    }
}

pub(crate) struct Fabric {
    pub(crate) now: Instant,
    pub(crate) began: Instant,
    pub(crate) rng: StdRng,
    pub(crate) links: Links,
    /// Gossip encryption keys for processes started from now on.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// When nodes with keys stop accepting plaintext, in Unix milliseconds.
    pub(crate) plaintext_until: u64,
    /// All datagrams sent, while it is `Some`.
    pub(crate) recorded: Option<Vec<Recorded>>,
    /// Datagram kinds that are always dropped.
    pub(crate) mute: Vec<Kind>,
    /// All bytes written to streams, while it is `Some`.
    pub(crate) written: Option<Vec<(usize, Vec<u8>)>>,
    /// The fraction of datagrams that are corrupted in transit, with a valid tag or checksum.
    pub(crate) mutate: f64,
    /// Restricts corruption to this kind. `None` means all kinds.
    pub(crate) mutated: Option<Kind>,
    /// The versions assigned to hosts, in round-robin order.
    pub(crate) versions: &'static [NodeVersion],
    pub(crate) hosts: Vec<Host>,
    /// Bytes per second a process may send, for those started from now on.
    pub(crate) cap: u64,
    /// Hosts added from now on have a disk.
    pub(crate) keeps_disks: bool,
    /// The limit that the nodes share, and their report interval.
    pub(crate) limit: Option<LimitPlan>,
    pub(crate) interval: Duration,
    /// How long a ticket key is used for encryption, in processes started from now on.
    pub(crate) ticket_span: Duration,
    /// The profile for processes started from now on.
    pub(crate) profile: Profile,
    /// Healthy nodes that were declared failed: (when, by which node, which node).
    pub(crate) false_downs: Vec<(Duration, String, String)>,
    /// Replies to the workers of a node, until the test takes them.
    pub(crate) answers: Vec<(usize, RequestId, OwnerReply)>,
    /// The results of nodes' calls, until the test takes them.
    pub(crate) called: Vec<(usize, CallId, Vec<PeerAnswer>)>,
    /// Largest backlog of any machine.
    pub(crate) backlog: usize,
    at: HashMap<SocketAddr, usize>,
    events: BinaryHeap<Reverse<Event>>,
    seq: u64,
    /// Maps each stream end to its opposite end.
    pipes: HashMap<End, End>,
    /// Translators for streams between different versions, by the caller's end.
    translators: HashMap<End, StreamTranslator>,
    /// When the latest bytes to each end arrive, so that streams stay in order.
    flows_until: HashMap<End, Instant>,
    streams: u64,
    cuts: HashSet<(usize, usize)>,
    excused_until: HashMap<(usize, usize), Instant>,
    reported: HashSet<(usize, u64)>,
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
            began: now,
            rng: StdRng::seed_from_u64(seed),
            links,
            keys: std::env::var_os("SIM_PLAINTEXT").is_none().then(|| ring(&[1])),
            plaintext_until: 0,
            recorded: None,
            mute: Vec::new(),
            written: None,
            mutate: 0.0,
            mutated: None,
            versions: versions(),
            hosts: Vec::new(),
            cap: 3 << 20,
            keeps_disks: false,
            limit: None,
            interval: INTERVAL,
            ticket_span: TICKET_LIFETIME,
            profile: Profile::Lan,
            false_downs: Vec::new(),
            answers: Vec::new(),
            called: Vec::new(),
            backlog: 0,
            at: HashMap::new(),
            events: BinaryHeap::new(),
            seq: 0,
            pipes: HashMap::new(),
            translators: HashMap::new(),
            flows_until: HashMap::new(),
            streams: 0,
            cuts: HashSet::new(),
            excused_until: HashMap::new(),
            reported: HashSet::new(),
        }
    }

    /// Starts `nodes` hosts, with the first as the seed, and waits for their views to converge.
    /// Gossip is encrypted.
    pub(crate) fn cluster(default_seed: u64, links: Links, nodes: usize) -> Fabric {
        Fabric::cluster_of(Profile::Lan, default_seed, links, nodes)
    }

    /// Like `cluster`, with the given profile.
    pub(crate) fn cluster_of(
        profile: Profile,
        default_seed: u64,
        links: Links,
        nodes: usize,
    ) -> Fabric {
        let mut fabric = Fabric::new(default_seed, links);
        fabric.profile = profile;
        fabric.grown(nodes)
    }

    /// Like `cluster`, with plaintext gossip.
    pub(crate) fn plaintext(default_seed: u64, links: Links, nodes: usize) -> Fabric {
        let mut fabric = Fabric::new(default_seed, links);
        fabric.keys = None;
        fabric.grown(nodes)
    }

    pub(crate) fn grown(mut self, nodes: usize) -> Fabric {
        let fabric = &mut self;
        for _ in 0..nodes {
            fabric.host();
        }
        for host in 0..nodes {
            fabric.start(host);
        }
        fabric.until("the first full view", Duration::from_secs(30), Fabric::one_view);
        self
    }

    /// Adds a host without starting it. The first host is its seed.
    pub(crate) fn host(&mut self) -> usize {
        let index = self.hosts.len();
        let source =
            SocketAddr::from(([10, 0, (index / 200) as u8, (index % 200) as u8 + 1], 9090));
        self.at.insert(source, index);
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
            permits: Arc::default(),
            overrides: Overrides::empty(),
            pacers: Arc::default(),
            loads: Arc::default(),
            circuits: Arc::default(),
            tickets: TicketKeys::new(),
            minted: Arc::default(),
            answers_with: <[u8]>::to_vec,
            answers_after: Some(Duration::from_millis(1)),
            version: self.versions[index % self.versions.len()],
            clock_off_ms: 0,
            clock_was_off: false,
            disk: self.keeps_disks.then(Disk::default),
            boots: 0,
            boot: 0,
            highest_generation: 0,
            stalled: false,
            waiting: VecDeque::new(),
            wake: None,
        });
        index
    }

    /// Starts a host's process.
    pub(crate) fn start(&mut self, index: usize) {
        let gone = self.now.duration_since(self.began).as_millis() as u64;
        let (fresh, boot) = (self.rng.next_u64() | 1, BootId::new(self.rng.next_u64()));
        let host = &mut self.hosts[index];
        let node = match &mut host.disk {
            None => fresh,
            Some(Disk { node: 0, .. }) => {
                host.disk = Some(Disk { node: fresh, ..Disk::default() });
                fresh
            }
            Some(disk) => disk.node,
        };
        let actor = Actor { node: NodeId(node), boot };
        host.clock_was_off |= host.clock_off_ms != 0;
        host.boots += 1;
        host.boot = actor.boot.bits();
        host.fake_limiter = Arc::default();
        host.permits = Arc::default();
        host.pacers = Arc::default();
        let setup = Setup {
            label: "sim".to_owned(),
            digest: "digest".to_owned(),
            seeds: true,
            sync: Some(SyncAt::Gossip),
            traffic_cap: self.cap,
            profile: self.profile,
            keys: self.keys.clone(),
            plaintext_until: self.plaintext_until,
            unix_ms: (EPOCH_MS + gone).saturating_add_signed(host.clock_off_ms),
            seed: self.rng.next_u64(),
            state: host.disk.as_ref().map(|disk| disk.state.clone()).unwrap_or_default(),
            interval: self.interval,
            ticket_span: self.ticket_span,
            ..Setup::new(actor, host.name.as_str().into(), host.advertised)
        };
        self.start_as(index, setup);
    }

    /// Starts a host's process with a custom setup.
    pub(crate) fn start_as(&mut self, index: usize, setup: Setup) {
        let setup = Setup { keys: setup.keys.or_else(|| self.keys.clone()), ..setup };
        let host = &mut self.hosts[index];
        let mut deps = MachineDeps::empty();
        deps.usage = host.fake_limiter.clone();
        deps.levels = host.fake_limiter.clone();
        if let Some(plan) = &self.limit {
            let origin = ClockOrigin { at: self.now, unix_ms: setup.unix_ms };
            let limiter = Arc::new(Limiter::new(plan.clone(), 7, setup.seed, origin));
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
        host.overrides = Overrides::new(setup.actor, &setup.name);
        if let Some(disk) = &host.disk {
            host.overrides.merge(self.now, &disk.overrides);
        }
        deps.overrides = host.overrides.clone();
        deps.pacers = host.pacers.clone();
        deps.loads = host.loads.clone();
        deps.circuits = host.circuits.clone();
        host.tickets = TicketKeys::new();
        deps.tickets = host.tickets.clone();
        let (minted, rng) = (host.minted.clone(), Mutex::new(StdRng::seed_from_u64(!setup.seed)));
        deps.random = Arc::new(move |bytes| {
            minted.fetch_add(1, Ordering::Relaxed);
            rng.lock().fill_bytes(bytes);
            true
        });
        host.boot = setup.actor.boot.bits();
        host.machine = Some(GossipMachine::new(setup, deps, self.now));
        host.stalled = false;
        self.input(index, Input::Tick);
    }

    /// Offsets a host's wall clock by `off_ms`. Its process notices shortly afterward.
    pub(crate) fn set_clock(&mut self, index: usize, off_ms: i64) {
        let host = &mut self.hosts[index];
        host.clock_off_ms = off_ms;
        host.clock_was_off = true;
        let gone = self.now.duration_since(self.began).as_millis() as u64;
        let unix_ms = (EPOCH_MS + gone).saturating_add_signed(off_ms);
        self.input(index, Input::Clock(unix_ms));
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.machine = None;
        host.waiting.clear();
        host.wake = None;
    }

    /// Freezes the process for `stall`. Its socket keeps buffering.
    pub(crate) fn stall(&mut self, index: usize, stall: Duration) {
        self.hosts[index].stalled = true;
        for other in 0..self.hosts.len() {
            self.excuse(other, index, stall);
        }
        self.push(self.now + stall, 1, What::Thaw(index));
    }

    /// Datagrams from `from` no longer reach `to`.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Drops all datagrams between the two sides.
    pub(crate) fn split(&mut self, one: &[usize], other: &[usize]) {
        for &a in one {
            for &b in other {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Restores all links. Failures detected shortly afterward do not count as false.
    pub(crate) fn heal(&mut self) {
        for (a, b) in std::mem::take(&mut self.cuts) {
            self.excuse(a, b, Duration::ZERO);
            self.excuse(b, a, Duration::ZERO);
        }
    }

    /// Restores all links, without the grace period of `heal`.
    pub(crate) fn mend(&mut self) {
        self.cuts.clear();
    }

    fn excuse(&mut self, who: usize, whom: usize, during: Duration) {
        self.excused_until.insert((who, whom), self.now + during + EXPLAINS);
    }

    /// Passes an input to a node's machine, if its process is running.
    pub(crate) fn input(&mut self, index: usize, input: Input<'_>) {
        let now = self.now;
        let Some(machine) = &mut self.hosts[index].machine else { return };
        machine.handle(now, input);
        self.after(index);
    }

    /// Wakes a node's machine if its workers have something urgent.
    pub(crate) fn ring(&mut self, index: usize) {
        if self.hosts[index].urgent.swap(false, Ordering::Relaxed) && !self.hosts[index].stalled {
            self.input(index, Input::Urgent);
        }
    }

    fn after(&mut self, index: usize) {
        let mut look = false;
        loop {
            let host = &mut self.hosts[index];
            let Some(machine) = &mut host.machine else { return };
            let Some(output) = machine.poll_output() else { break };
            match output {
                Output::Send { to, bytes } => self.transmit(index, to, bytes),
                Output::Connect { stream, to } => self.connect(index, stream, to),
                Output::Write { stream, bytes } => self.flow(index, stream, Flow::Bytes(bytes)),
                Output::Close { stream, .. } => self.flow(index, stream, Flow::Closed),
                Output::Resolve => {
                    let boot = host.boot;
                    self.push(self.now + Duration::from_millis(1), 1, What::Seeds(index, boot));
                }
                Output::Members => look = true,
                Output::Votes => {}
                Output::Reply { id: ticket, reply: answer } => {
                    self.answers.push((index, ticket, answer))
                }
                Output::Question { stream, question } => {
                    let boot = host.boot;
                    if let Some(after) = host.answers_after {
                        let answer = (host.answers_with)(&question);
                        self.push(self.now + after, 1, What::Answer(index, boot, stream, answer));
                    }
                }
                Output::Answers { call, answers } => self.called.push((index, call, answers)),
                Output::Persist => {
                    let state = machine.state(self.now);
                    if let Some(disk) = &mut host.disk {
                        disk.state = state;
                        disk.overrides = host.overrides.rows(self.now);
                    }
                }
            }
        }
        if look {
            self.look_for_false_downs(index);
        }
        let now = self.now;
        let host = &mut self.hosts[index];
        let Some(machine) = &host.machine else { return };
        self.backlog = self.backlog.max(machine.backlog());
        let generation = machine.identity().generation;
        assert!(generation >= host.highest_generation || host.clock_was_off, "a generation fell");
        host.highest_generation = host.highest_generation.max(generation);
        let wake = machine.poll_timeout().max(now + Duration::from_micros(50));
        if host.wake.is_none_or(|at| at > wake || at <= now) {
            host.wake = Some(wake);
            self.push(wake, 2, What::Wake(index));
        }
    }

    fn transmit(&mut self, from: usize, to: SocketAddr, mut bytes: Vec<u8>) {
        assert!(bytes.len() <= 1200, "a datagram of {} bytes", bytes.len());
        if self.mute.iter().any(|kind| *kind as u8 == bytes[2]) {
            return;
        }
        if let Some(versions) = self.at.get(&to).and_then(|to| self.differing_versions(from, *to)) {
            self.rewrite(from, to, &mut bytes, |_, kind, payload| {
                *payload = translate(versions, kind, payload);
            });
        }
        let copies = if self.rng.random_bool(self.links.twice) { 2 } else { 1 };
        let source = self.hosts[from].source;
        if let Some(recorded) = &mut self.recorded {
            recorded.push(Recorded { source, to, bytes: bytes.clone() });
        }
        for _ in 0..copies {
            if self.rng.random_bool(self.links.loss) {
                continue;
            }
            let mut bytes = bytes.clone();
            if self.mutate > 0.0 && self.rng.random_bool(self.mutate) {
                self.corrupt(from, to, &mut bytes);
            }
            let jitter = self.links.jitter.mul_f64(self.rng.random::<f64>());
            let at = self.now + self.links.latency + jitter;
            self.push(at, 0, What::Deliver { from, source, to, bytes });
        }
    }

    /// Opens a stream to the host at `to`. Streams are lossless, but do not cross a cut link.
    fn connect(&mut self, from: usize, stream: StreamId, to: SocketAddr) {
        let caller = End { host: from, boot: self.hosts[from].boot, stream };
        let listening = self.at.get(&to).copied().filter(|to| self.hosts[*to].machine.is_some());
        let Some(host) = listening else {
            self.push_flow(from, caller, Flow::Closed);
            return;
        };
        self.streams += 1;
        let stream = StreamId::In(self.streams);
        let called = End { host, boot: self.hosts[host].boot, stream };
        self.pipes.extend([(caller, called), (called, caller)]);
        self.push_flow(from, called, Flow::Accepted(self.hosts[from].source));
        self.push_flow(host, caller, Flow::Connected);
    }

    fn flow(&mut self, from: usize, stream: StreamId, what: Flow) {
        let end = End { host: from, boot: self.hosts[from].boot, stream };
        if let (Flow::Bytes(bytes), Some(written)) = (&what, &mut self.written) {
            written.push((from, bytes.clone()));
        }
        let Some(&to) = self.pipes.get(&end) else { return };
        let called = matches!(stream, StreamId::In(_));
        let caller = if called { to } else { end };
        let what = match (what, self.differing_versions(from, to.host)) {
            (Flow::Bytes(bytes), Some(versions)) => {
                let between = self.translators.entry(caller).or_default();
                Flow::Bytes(between.translate(called, versions, self.keys.as_deref(), &bytes))
            }
            (what, _) => what,
        };
        if matches!(what, Flow::Closed) {
            self.pipes.remove(&end);
            self.translators.remove(&caller);
        }
        self.push_flow(from, to, what);
    }

    /// The versions of the sender and receiver, unless both are current.
    fn differing_versions(&self, from: usize, to: usize) -> Option<[NodeVersion; 2]> {
        let versions = [from, to].map(|host| self.hosts[host].version);
        (versions != [NodeVersion::Today; 2]).then_some(versions)
    }

    fn push_flow(&mut self, from: usize, to: End, what: Flow) {
        let jitter = self.links.jitter.mul_f64(self.rng.random::<f64>());
        let at = self.now + self.links.latency + jitter;
        let at = self.flows_until.get(&to).map_or(at, |until| at.max(*until));
        self.flows_until.insert(to, at);
        self.push(at, 0, What::Flow { from, to, what });
    }

    fn arrive(&mut self, from: usize, to: End, what: &Flow) {
        let host = &self.hosts[to.host];
        if host.boot != to.boot || host.machine.is_none() || self.cuts.contains(&(from, to.host)) {
            return;
        }
        let stream = to.stream;
        if host.stalled {
            // The kernel buffers the data, and the process reads it later.
            let later = self.now + Duration::from_millis(50);
            self.flows_until.insert(to, later);
            self.push(later, 0, What::Flow { from, to, what: what.clone() });
            return;
        }
        let event = match what {
            Flow::Accepted(from) => StreamEvent::Accepted { from: *from },
            Flow::Connected => StreamEvent::Connected,
            Flow::Closed => {
                self.pipes.remove(&to);
                self.flows_until.remove(&to);
                StreamEvent::Closed("connection closed by peer")
            }
            Flow::Bytes(bytes) => {
                for event in bytes.chunks(16 << 10).map(StreamEvent::Bytes) {
                    self.input(to.host, Input::Stream { stream, event });
                }
                return;
            }
        };
        self.input(to.host, Input::Stream { stream, event });
    }

    /// Opens a stream to a host from a non-member, and sends `bytes`.
    pub(crate) fn call(&mut self, host: usize, bytes: &[u8]) -> StreamId {
        self.streams += 1;
        let stream = StreamId::In(self.streams);
        let event = StreamEvent::Accepted { from: SocketAddr::from(([10, 9, 9, 9], 999)) };
        self.input(host, Input::Stream { stream, event });
        self.input(host, Input::Stream { stream, event: StreamEvent::Bytes(bytes) });
        stream
    }

    /// Corrupts the payload and re-encrypts it, so that it still authenticates.
    fn corrupt(&mut self, from: usize, to: SocketAddr, bytes: &mut Vec<u8>) {
        let wanted = self.mutated;
        self.rewrite(from, to, bytes, |rng, kind, payload| {
            if wanted.is_some_and(|wanted| wanted != kind) {
                return;
            }
            for _ in 0..rng.random_range(1..4) {
                if payload.is_empty() {
                    break;
                }
                let at = rng.random_range(0..payload.len());
                match rng.random_range(0..3) {
                    0 => payload[at] ^= 1 << rng.random_range(0..8),
                    1 => payload.truncate(at),
                    _ => payload.insert(at, rng.random()),
                }
            }
            payload.truncate(MAX_PAYLOAD);
        });
    }

    /// Decrypts a datagram, applies `change` to its payload, and re-encrypts it.
    fn rewrite(
        &mut self,
        from: usize,
        to: SocketAddr,
        bytes: &mut Vec<u8>,
        change: impl FnOnce(&mut StdRng, Kind, &mut Vec<u8>),
    ) {
        let Some(sender) = self.hosts[from].machine.as_ref().map(GossipMachine::identity) else {
            return;
        };
        let Some(receiver) = self.at.get(&to).and_then(|to| self.hosts[*to].machine.as_ref())
        else {
            return;
        };
        let head = Head::read(bytes).expect("our own head");
        let kind = Kind::of(head.kind).expect("our own kind");
        let own = receiver.identity().actor.node;
        let node = (!head.anyone()).then_some(own);
        let seal = self
            .keys
            .as_ref()
            .map(|ring| Seal::new(ring.first(), &ring.first().root(), "sim", sender.actor))
            .filter(|_| head.key != PLAINTEXT);
        let mut payload = match &seal {
            // It was encrypted for another boot or with other keys, so it will be dropped anyway.
            Some(seal) => match seal.open(&head, own, bytes) {
                Some(payload) => payload,
                None => return,
            },
            None if head.key != PLAINTEXT => return,
            None => bytes[24..bytes.len() - 16].to_vec(),
        };
        // Preserve an echoed nonce, so that the payload after it is accepted.
        let answer = head.answers().then(|| u64::from_be_bytes(*payload.first_chunk().unwrap()));
        payload.drain(..if answer.is_some() { 8 } else { 0 });
        change(&mut self.rng, kind, &mut payload);
        *bytes = match seal {
            Some(seal) => {
                let cover = AssociatedData { kind, to: node, counter: head.counter, answer };
                seal.datagram(cover, &payload).expect("a number that fits")
            }
            None => PlainCodec::new("sim", sender.actor).encode(kind, node, &payload),
        };
    }

    fn push(&mut self, at: Instant, order: u8, what: What) {
        self.seq += 1;
        self.events.push(Reverse(Event { at, order, seq: self.seq, what }));
    }

    fn look_for_false_downs(&mut self, index: usize) {
        let Some(machine) = &self.hosts[index].machine else { return };
        for member in machine.members() {
            let Some(&whom) = self.at.get(&member.address.0) else { continue };
            let healthy = self.hosts[whom].machine.is_some()
                && self.hosts[whom].boot == member.boot_id.bits()
                && !self.hosts[whom].stalled;
            let cut = self.cuts.contains(&(whom, index)) || self.cuts.contains(&(index, whom));
            let excused =
                self.excused_until.get(&(index, whom)).is_some_and(|until| *until > self.now);
            let down = member.state == MemberState::Failed && !member.own;
            if down
                && healthy
                && !cut
                && !excused
                && self.reported.insert((index, self.hosts[whom].boot))
            {
                let who = self.hosts[index].name.clone();
                let whom = self.hosts[whom].name.clone();
                self.false_downs.push((self.now - self.began, who, whom));
            }
        }
    }

    /// Advances the simulation by `time`.
    pub(crate) fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.step(until) {}
        self.now = until;
    }

    /// Runs until `holds` is true, checking every 10 ms. Returns the time taken.
    pub(crate) fn until(
        &mut self,
        what: &str,
        within: Duration,
        mut holds: impl FnMut(&Fabric) -> bool,
    ) -> Duration {
        let from = self.now;
        while !holds(self) {
            assert!(
                self.now - from < within,
                "not within {within:?}: {what}\n{}",
                self.describe_views()
            );
            self.run(Duration::from_millis(10));
        }
        self.now - from
    }

    fn step(&mut self, until: Instant) -> bool {
        match self.events.peek() {
            Some(Reverse(event)) if event.at <= until => {}
            _ => return false,
        }
        let Some(Reverse(event)) = self.events.pop() else { return false };
        self.now = self.now.max(event.at);
        match event.what {
            What::Deliver { from, source, to, bytes } => self.deliver(from, source, to, bytes),
            What::Flow { from, to, what } => self.arrive(from, to, &what),
            What::Seeds(index, boot) => {
                let host = &self.hosts[index];
                if host.boot == boot && !host.stalled {
                    let seeds = host.seeds.clone();
                    self.input(index, Input::Seeds(seeds));
                }
            }
            What::Answer(index, boot, stream, answer) => {
                if self.hosts[index].boot == boot {
                    self.input(index, Input::Answer { stream, answer: Some(&answer) });
                }
            }
            What::Thaw(index) => {
                self.hosts[index].stalled = false;
                self.input(index, Input::Tick);
                while let Some((from, bytes)) = self.hosts[index].waiting.pop_front() {
                    self.input(index, Input::Datagram { from, bytes: &bytes });
                }
            }
            What::Wake(index) => {
                let host = &mut self.hosts[index];
                if host.wake == Some(event.at) {
                    host.wake = None;
                    if !host.stalled {
                        self.input(index, Input::Tick);
                    }
                }
            }
        }
        true
    }

    fn deliver(&mut self, from: usize, source: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let Some(&index) = self.at.get(&to) else { return };
        if self.cuts.contains(&(from, index)) {
            return;
        }
        let host = &mut self.hosts[index];
        if host.stalled && host.machine.is_some() {
            // Socket buffers are bounded.
            if host.waiting.len() < 1000 {
                host.waiting.push_back((source, bytes));
            }
            return;
        }
        self.input(index, Input::Datagram { from: source, bytes: &bytes });
    }

    /// The machine of a running host.
    pub(crate) fn machine(&self, index: usize) -> &GossipMachine {
        self.hosts[index].machine.as_ref().expect("its process lives")
    }

    /// Hosts whose process is running.
    pub(crate) fn living(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|index| self.hosts[*index].machine.is_some()).collect()
    }

    /// The generations of all running nodes.
    pub(crate) fn generations(&self) -> Vec<u64> {
        self.living().iter().map(|i| self.machine(*i).identity().generation).collect()
    }

    /// The state of `whom` in the view of `who`, looked up by name. There is at most one entry.
    pub(crate) fn state(&self, who: usize, whom: usize) -> Option<MemberState> {
        let name = self.hosts[whom].name.as_str();
        let members = self.machine(who).members();
        let mut found = members.iter().filter(|member| &*member.name.0 == name);
        let state = found.next().map(|member| member.state);
        assert!(found.next().is_none(), "two rows are called {name}\n{members:#?}");
        state
    }

    /// Whether every running node sees the current boot of all running nodes, and has the right
    /// count of nodes that share limits.
    pub(crate) fn one_view(&self) -> bool {
        let living = self.living();
        let boots: HashSet<(&str, u64)> = living
            .iter()
            .map(|index| (self.hosts[*index].name.as_str(), self.hosts[*index].boot))
            .collect();
        let all_share = |index: &usize| self.machine(*index).alive() == living.len();
        // The cheap check first: this runs very often.
        living.iter().all(all_share)
            && living.iter().all(|index| {
                let members = self.machine(*index).members();
                let alive = members.iter().filter(|member| member.state == MemberState::Alive);
                let seen: HashSet<(&str, u64)> =
                    alive.map(|member| (&*member.name.0, member.boot_id.bits())).collect();
                seen == boots
            })
    }

    /// The views of all nodes, for a failed test.
    pub(crate) fn describe_views(&self) -> String {
        let mut lines = vec![format!("after {:?}", self.now - self.began)];
        for index in self.living().into_iter().take(12) {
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
