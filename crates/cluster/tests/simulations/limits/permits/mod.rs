//! Cluster-wide caps in virtual time, with real gossip machines and permit stores. Every run counts
//! the permits held by all nodes once per millisecond.

mod broken_links;
mod lost_nodes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::{Actor, BootId, KeyHash, LimitId, NodeId};
use tidegate_cluster::limits::owners::Owners;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::{Input, Setup};
use tidegate_cluster::wire::Kind;
use tidegate_limits::{CapKey, OwnerReply, PermitControl, SharedCap};

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// Maximum wait for a permit, plus one simulation step of 1 ms.
const MAX_WAIT: Duration = Duration::from_millis(22);

/// One key with its cap on every host, and the connections.
struct Simulation {
    fabric: Fabric,
    key: CapKey,
    cap: u32,
    caps: Vec<Option<Arc<SharedCap>>>,
    open_connections: Vec<u32>,
    pending: Vec<PendingRequest>,
    next_id: u64,
    /// Whether to assert that all nodes together never hold more than the cap.
    enforce_cap: bool,
    counts: Counts,
}

struct PendingRequest {
    host: usize,
    id: RequestId,
    arrived_at: Instant,
    attempts: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    admitted: u32,
    rejected: u32,
    unconfirmed: u32,
    max_wait: Duration,
}

impl Simulation {
    fn new(seed: u64, links: Links, nodes: usize, cap: u32) -> Simulation {
        let fabric = Fabric::cluster(seed, links, nodes);
        let mut sim = Simulation {
            fabric,
            key: CapKey { limit: LimitId(5), key: KeyHash(seed) },
            cap,
            caps: Vec::new(),
            open_connections: Vec::new(),
            pending: Vec::new(),
            next_id: 0,
            enforce_cap: true,
            counts: Counts::default(),
        };
        (0..nodes).for_each(|host| sim.start_serving(host));
        // Let the cluster settle.
        sim.run(4 * SECOND);
        sim
    }

    /// Registers the cap for the current key on `host`, which starts with no open connections.
    fn start_serving(&mut self, host: usize) {
        self.caps.resize(self.fabric.hosts.len(), None);
        self.open_connections.resize(self.fabric.hosts.len(), 0);
        let shared_cap = self.fabric.hosts[host].permits.shared_cap(self.key, self.cap);
        (self.caps[host], self.open_connections[host]) = (Some(shared_cap), 0);
    }

    /// Closes all connections, and switches to another key.
    fn switch_key(&mut self, key: KeyHash) {
        for host in self.fabric.running_hosts() {
            while self.open_connections[host] > 0 {
                self.disconnect(host);
            }
        }
        self.key.key = key;
        self.fabric.running_hosts().into_iter().for_each(|host| self.start_serving(host));
    }

    fn kill(&mut self, host: usize) {
        self.fabric.kill(host);
        (self.caps[host], self.open_connections[host]) = (None, 0);
        self.pending.retain(|pending| pending.host != host);
    }

    /// Opens a connection on `host` if the node has a spare permit, and otherwise requests one.
    fn connect(&mut self, host: usize) {
        let acquired = self.caps[host].as_ref().expect("the node is serving").acquire();
        if acquired {
            self.open_connections[host] += 1;
            self.counts.admitted += 1;
            self.wake_gossip(host);
        } else {
            self.request_permit(host, self.fabric.now, 1);
        }
    }

    /// Wakes the gossip state machine of `host`, as a limiter does when its permit usage changes.
    fn wake_gossip(&mut self, host: usize) {
        self.fabric.input(host, Input::Urgent);
    }

    /// Requests a permit from the key's owner for a connection that waits on `host`.
    fn request_permit(&mut self, host: usize, arrived_at: Instant, attempts: u32) {
        self.next_id += 1;
        let id = RequestId(self.next_id);
        self.pending.push(PendingRequest { host, id, arrived_at, attempts });
        let request = self.key.ask(self.cap);
        self.fabric.input(host, Input::Request { id, request });
    }

    fn disconnect(&mut self, host: usize) {
        self.open_connections[host] -= 1;
        self.caps[host].as_ref().expect("the node is serving").release();
        self.wake_gossip(host);
    }

    fn run(&mut self, duration: Duration) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.fabric.run(MS);
            self.apply_replies();
            self.check_invariants();
        }
    }

    /// Applies the owner's replies to the waiting connections. If another connection took a granted
    /// permit first, the request is repeated, for up to 50 attempts.
    fn apply_replies(&mut self) {
        for (host, id, reply) in std::mem::take(&mut self.fabric.owner_replies) {
            let is_match = |pending: &PendingRequest| (pending.host, pending.id) == (host, id);
            let Some(index) = self.pending.iter().position(is_match) else { continue };
            let PendingRequest { arrived_at, attempts, .. } = self.pending.swap_remove(index);
            let shared_cap = self.caps[host].clone().expect("the node is serving");
            let acquired = match reply {
                OwnerReply::Granted { .. } => shared_cap.acquire(),
                OwnerReply::Refused { .. } => false,
                OwnerReply::Nobody => {
                    let acquired =
                        self.fabric.hosts[host].permits.acquire_shared_unconfirmed(&shared_cap);
                    self.counts.unconfirmed += u32::from(acquired);
                    acquired
                }
            };
            let waited = self.fabric.now - arrived_at;
            self.counts.max_wait = self.counts.max_wait.max(waited);
            if acquired {
                self.open_connections[host] += 1;
                self.counts.admitted += 1;
                self.wake_gossip(host);
            } else if matches!(reply, OwnerReply::Granted { .. }) && attempts < 50 {
                self.request_permit(host, arrived_at, attempts + 1);
            } else {
                self.counts.rejected += 1;
            }
        }
    }

    /// The number of permits that `host` holds, whether in use or spare.
    fn held_by(&self, host: usize) -> u32 {
        self.fabric.hosts[host].permits.usage(self.key).map_or(0, |usage| usage.held)
    }

    fn total_held(&self) -> u32 {
        self.fabric.running_hosts().into_iter().map(|host| self.held_by(host)).sum()
    }

    /// The number of open connections on all nodes, each of which uses one permit.
    fn in_use(&self) -> u32 {
        self.open_connections.iter().sum()
    }

    /// Asserts that the nodes together hold at most the cap (if `enforce_cap` is set), and that
    /// each node uses one permit per open connection.
    fn check_invariants(&self) {
        let held = self.total_held();
        assert!(
            !self.enforce_cap || held <= self.cap,
            "{held} of {} held: {}",
            self.cap,
            self.describe()
        );
        for host in self
            .fabric
            .running_hosts()
            .into_iter()
            .filter(|host| *host < self.open_connections.len())
        {
            let used = self.caps[host].as_ref().map_or(0, |shared_cap| shared_cap.used());
            assert_eq!(used, self.open_connections[host]);
        }
    }

    fn describe(&self) -> String {
        let held: Vec<u32> =
            self.fabric.running_hosts().iter().map(|host| self.held_by(*host)).collect();
        format!("held {held:?}, live {:?}, {:?}", self.open_connections, self.counts)
    }

    /// The counts since the last call.
    fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// Attempts `count` connections, 25 ms apart, on `hosts` in round-robin order. Returns the
    /// total number of connections that are then open on these hosts.
    fn connect_in_turn(&mut self, hosts: &[usize], count: u32) -> u32 {
        for n in 0..count {
            self.connect(hosts[n as usize % hosts.len()]);
            self.run(25 * MS);
        }
        hosts.iter().map(|host| self.open_connections[*host]).sum()
    }

    /// The index of the host that owns the key, and therefore grants its permits.
    fn owner(&self) -> usize {
        self.owner_by_rank(0)
    }

    /// The key's primary, its backup, and a host that is neither.
    fn roles(&self) -> [usize; 3] {
        let owners = [self.owner(), self.owner_by_rank(1)];
        let other = self.fabric.running_hosts().into_iter().find(|host| !owners.contains(host));
        [owners[0], owners[1], other.unwrap()]
    }

    /// The host that is primary (0) or backup (1) for the key.
    fn owner_by_rank(&self, rank: usize) -> usize {
        let running = self.fabric.running_hosts();
        let actor = |host: &usize| self.fabric.machine(*host).identity().actor;
        let pair =
            Owners::new(running.iter().map(actor)).for_key(self.key.limit, self.key.key).unwrap();
        let expected = if rank == 0 { pair.primary } else { pair.backup.unwrap() };
        running.into_iter().find(|host| actor(host) == expected).unwrap()
    }
}

#[test]
fn held_permits_never_exceed_cap_on_lossy_links() {
    for (nodes, cap, links) in cases([
        (3, 1, LAN),
        (3, 5, LOSSY),
        (3, 40, LOSSY),
        (10, 2, LOSSY),
        (10, 5, LAN),
        (10, 30, Links { duplication: 0.2, ..LOSSY }),
        (10, 500, LOSSY),
    ]) {
        let mut sim = Simulation::new(1, links, nodes, cap);
        sim.take_counts();
        for _ in 0..6_000 {
            let host = sim.fabric.rng.random_range(0..nodes);
            // Too many connect for a while, then most of them close.
            let is_overloaded = (sim.fabric.now - sim.fabric.started_at).as_secs() % 4 < 2;
            let connects = sim.fabric.rng.random_bool(if is_overloaded { 0.7 } else { 0.3 });
            match connects {
                true if sim.pending.len() < 50 => sim.connect(host),
                false if sim.open_connections[host] > 0 => sim.disconnect(host),
                _ => {}
            }
            sim.run(2 * MS);
        }
        let counts = sim.take_counts();
        println!("{nodes} nodes, cap {cap}: {counts:?}");
        assert!(counts.admitted > 300 && counts.unconfirmed == 0, "{counts:?}");
        // Requests are repeated when another connection took the permit first.
        assert!(counts.max_wait <= MAX_WAIT * 6, "{counts:?}");
    }
}

#[test]
fn small_cap_is_fully_usable_from_any_node() {
    for (nodes, cap) in cases([(3, 1), (10, 1), (10, 2), (10, 5), (100, 1), (100, 5)]) {
        let mut sim = Simulation::new(62, LAN, nodes, cap);
        sim.take_counts();
        for _ in 0..200 {
            // A slot is free on some node, and a client connects to a random node.
            if sim.in_use() == cap {
                let busy: Vec<usize> =
                    (0..nodes).filter(|host| sim.open_connections[*host] > 0).collect();
                let host = busy[sim.fabric.rng.random_range(0..busy.len())];
                sim.disconnect(host);
                let pause = sim.fabric.rng.random_range(0..5);
                sim.run(pause * MS);
            }
            let host = sim.fabric.rng.random_range(0..nodes);
            sim.connect(host);
            sim.run(30 * MS);
        }
        let counts = sim.take_counts();
        println!("{nodes} nodes, cap {cap}: {counts:?}");
        assert_eq!((counts.admitted, counts.rejected), (200, 0), "cap {cap} on {nodes} nodes");
        assert!(counts.max_wait <= MAX_WAIT, "{counts:?}");
    }
}

#[test]
fn connection_over_cap_is_rejected_within_half_the_max_wait() {
    let mut sim = Simulation::new(63, LAN, 5, 10);
    assert_eq!(sim.connect_in_turn(&[0, 1, 2, 3, 4], 10), 10);
    sim.run(SECOND);
    sim.take_counts();
    for n in 0..50 {
        sim.connect(n % 5);
        sim.run(30 * MS);
    }
    let counts = sim.take_counts();
    assert_eq!((counts.admitted, counts.rejected), (0, 50));
    // Replies are applied every millisecond.
    assert!(counts.max_wait <= 11 * MS, "{counts:?}");
}

#[test]
fn leaving_node_returns_its_permits() {
    let mut sim = Simulation::new(65, LAN, 4, 8);
    let leaving_node =
        (0..4).find(|host| ![sim.owner(), sim.owner_by_rank(1)].contains(host)).unwrap();
    let others: Vec<usize> = (0..4).filter(|host| *host != leaving_node).collect();
    sim.connect_in_turn(&[leaving_node], 5);
    sim.fabric.input(leaving_node, Input::Leaving);
    sim.run(SECOND);
    assert_eq!(sim.connect_in_turn(&others, 5), 3, "the draining node's permits still count");
    sim.fabric.input(leaving_node, Input::Leave);
    sim.run(SECOND / 10);
    sim.kill(leaving_node);
    sim.run(SECOND / 2);
    assert_eq!(sim.connect_in_turn(&others, 8), 8);
}

#[test]
fn owner_leaves_without_causing_rejections() {
    let mut sim = Simulation::new(66, LAN, 4, 20);
    let leaving_node = sim.owner();
    let others: Vec<usize> = (0..4).filter(|host| *host != leaving_node).collect();
    sim.connect_in_turn(&others, 10);
    sim.take_counts();
    sim.fabric.input(leaving_node, Input::Leaving);
    for n in 0..9 {
        sim.connect(others[n % 3]);
        sim.run(30 * MS);
    }
    sim.fabric.input(leaving_node, Input::Leave);
    sim.run(SECOND);
    let counts = sim.take_counts();
    assert_eq!((counts.admitted, counts.rejected, counts.unconfirmed), (9, 0, 0));
}

#[test]
pub(crate) fn owner_failover_is_fast_and_keeps_connections() {
    let mut sim = Simulation::new(67, LAN, 5, 20);
    let owner = sim.owner();
    let others: Vec<usize> = (0..5).filter(|host| *host != owner).collect();
    sim.connect_in_turn(&others, 10);
    let held = sim.total_held();
    assert!((10..=20).contains(&held));
    sim.kill(owner);
    let killed_at = sim.fabric.now;
    sim.take_counts();
    while sim.in_use() < 20 && sim.fabric.now < killed_at + 3 * SECOND {
        let host = others[sim.fabric.rng.random_range(0..4)];
        sim.connect(host);
        sim.run(20 * MS);
    }
    let elapsed = sim.fabric.now - killed_at;
    println!("full again {elapsed:?} after its owner died: {:?}", sim.take_counts());
    assert!(sim.in_use() == 20 && elapsed < 2 * SECOND, "{elapsed:?} {}", sim.describe());
    // The cap is still enforced after the members agree that the node is gone.
    sim.run(12 * SECOND);
    sim.connect_in_turn(&others, 5);
    assert_eq!(sim.in_use(), 20);
}

/// In each round, a new node joins and becomes the owner that grants the key's permits. The cap
/// must never be exceeded, and no connection may be rejected while a slot is free.
#[test]
pub(crate) fn joining_owner_takes_over_without_rejections() {
    let mut sim = Simulation::new(68, LAN, 3, 6);
    for round in cases(0..8u64) {
        let host = sim.fabric.add_host();
        let existing_nodes = host;
        let actor = Actor { node: NodeId(round + 1), boot: BootId::new(round + 1) };
        // A key that the new node will own.
        let running = sim.fabric.running_hosts();
        let mut actors: Vec<Actor> =
            running.iter().map(|host| sim.fabric.machine(*host).identity().actor).collect();
        actors.push(actor);
        let owners = Owners::new(actors);
        let is_owned_by_new_node = |key: &u64| {
            owners.for_key(sim.key.limit, KeyHash(*key)).is_some_and(|pair| pair.primary == actor)
        };
        let key = (0..1000).find(is_owned_by_new_node).unwrap();
        sim.switch_key(KeyHash(key));
        sim.connect_in_turn(&running, 3);
        sim.take_counts();
        let name = sim.fabric.hosts[host].name.as_str().into();
        let address = sim.fabric.hosts[host].advertised;
        let setup = Setup {
            label: "sim".to_owned(),
            config_digest: "digest".to_owned(),
            has_seeds: true,
            unix_ms: crate::fabric::EPOCH_MS + 1_000_000,
            ..Setup::new(actor, name, address)
        };
        sim.fabric.start_with_setup(host, setup);
        let started_at = sim.fabric.now;
        let mut counts_by_phase = [Counts::default(); 2];
        // In every other round, demand far exceeds the cap while the key changes owner.
        while round % 2 == 0 && sim.fabric.now < started_at + SECOND {
            for host in 0..existing_nodes {
                sim.connect(host);
            }
            sim.run(MS);
            if sim.fabric.rng.random_bool(0.1) {
                let busy = (0..existing_nodes).find(|host| sim.open_connections[*host] > 0);
                busy.into_iter().for_each(|host| sim.disconnect(host));
            }
        }
        sim.run(50 * MS);
        sim.take_counts();
        while sim.fabric.now < started_at + 6 * SECOND {
            let early = sim.fabric.now < started_at + SECOND / 2;
            if sim.in_use() == 6 {
                let busy: Vec<usize> =
                    (0..existing_nodes).filter(|host| sim.open_connections[*host] > 0).collect();
                let busy = busy[sim.fabric.rng.random_range(0..busy.len())];
                sim.disconnect(busy);
                sim.run(3 * MS);
            }
            // A slot is free for every connection.
            if sim.in_use() + (sim.pending.len() as u32) < 6 {
                let host = sim.fabric.rng.random_range(0..existing_nodes);
                sim.connect(host);
            }
            sim.run(30 * MS);
            let counts = sim.take_counts();
            counts_by_phase[usize::from(!early)].rejected += counts.rejected;
            counts_by_phase[usize::from(!early)].admitted += counts.admitted;
        }
        println!("joined: before and after all know of it: {counts_by_phase:?}");
        assert_eq!(sim.owner(), host, "the test is about another key");
        assert_eq!(counts_by_phase.map(|counts| counts.rejected), [0, 0]);
        sim.start_serving(host);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn each_partition_gets_full_cap_and_excess_drains_after_heal() {
    let mut sim = Simulation::new(69, LAN, 6, 12);
    let (side_a, side_b) = ([0, 1, 2], [3, 4, 5]);
    assert_eq!(sim.connect_in_turn(&side_a, 4) + sim.connect_in_turn(&side_b, 4), 8);
    sim.fabric.partition(&side_a, &side_b);
    sim.enforce_cap = false;
    // Permits that no node held may be granted on either side, once each.
    for _ in 0..40 {
        sim.connect(0);
        sim.connect(3);
        sim.run(100 * MS);
    }
    assert!((8..=16).contains(&sim.in_use()), "{}", sim.describe());
    sim.run(10 * SECOND);
    assert_eq!((sim.connect_in_turn(&side_a, 15), sim.connect_in_turn(&side_b, 15)), (12, 12));
    sim.fabric.heal();
    sim.fabric.run_until("the views converge", 20 * SECOND, Fabric::has_converged);
    sim.run(2 * SECOND);
    assert_eq!(sim.in_use(), 24, "no connection is closed");
    // No connection is admitted until enough have closed.
    sim.take_counts();
    for n in 0..24 {
        if sim.open_connections[n % 6] > 0 {
            sim.disconnect(n % 6);
        }
        sim.run(10 * MS);
        if sim.in_use() >= 12 {
            sim.connect((n + 1) % 6);
            sim.run(30 * MS);
        }
    }
    sim.run(SECOND);
    assert!(sim.total_held() <= 12, "{}", sim.describe());
    sim.enforce_cap = true;
    let hosts = [0, 1, 2, 3, 4, 5];
    sim.connect_in_turn(&hosts, 14);
    assert_eq!(sim.in_use(), 12);
}

#[test]
fn single_node_gets_full_cap() {
    let mut sim = Simulation::new(70, LAN, 1, 7);
    assert_eq!(sim.connect_in_turn(&[0], 9), 7);
    assert_eq!(sim.take_counts().rejected, 2);
}

#[test]
fn stalled_owner_keeps_connections_and_cap_recovers() {
    let mut sim = Simulation::new(71, LAN, 4, 12);
    let owner = sim.owner();
    let others: Vec<usize> = (0..4).filter(|host| *host != owner).collect();
    sim.connect_in_turn(&others, 6);
    sim.fabric.stall(owner, Duration::from_millis(1200));
    // A delayed reply from the stalled owner may exceed the cap until connections drain.
    sim.enforce_cap = false;
    sim.run(SECOND);
    sim.connect_in_turn(&others, 4);
    assert!(sim.in_use() >= 6);
    sim.run(3 * SECOND);
    while sim.in_use() > 0 {
        let busy = (0..4).find(|host| sim.open_connections[*host] > 0).unwrap();
        sim.disconnect(busy);
        sim.run(5 * MS);
    }
    sim.run(3 * SECOND);
    sim.enforce_cap = true;
    assert_eq!(sim.connect_in_turn(&others, 14), 12);
}

/// Connects `keys` one-time clients to three nodes, `per_ms` per millisecond, for 50 ms each.
/// Asserts that over 95% are served, that gossip stays within 10% of its cap, and that no
/// per-client state remains afterward.
fn run_one_time_client_flood(keys: u64, per_ms: u64) {
    let mut fabric = Fabric::cluster(72, LAN, 3);
    fabric.run(4 * SECOND);
    let key =
        |n: u64| CapKey { limit: LimitId(9), key: KeyHash(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) };
    let resident_mib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
    };
    let (before, sent_before) = (resident_mib(), fabric.machine(0).traffic().bytes_sent());
    let (mut served, mut rejected, mut unconfirmed) = (0u64, 0u64, 0u64);
    let (mut max_claimed, mut max_owned, mut max_resident) = (0, 0, 0);
    let mut open_connections = std::collections::VecDeque::new();
    let started_at = fabric.now;
    let mut next = 0;
    while next < keys || !open_connections.is_empty() {
        for _ in 0..per_ms.min(keys - next) {
            let host = (next % 3) as usize;
            let request = key(next).ask(4);
            fabric.input(host, Input::Request { id: RequestId(next), request });
            next += 1;
        }
        fabric.run(MS);
        for (host, id, reply) in std::mem::take(&mut fabric.owner_replies) {
            let permits = &fabric.hosts[host].permits;
            let acquired = match reply {
                OwnerReply::Granted { .. } => permits.acquire(key(id.0), 4),
                OwnerReply::Refused { .. } => false,
                OwnerReply::Nobody => {
                    unconfirmed += 1;
                    permits.acquire_unconfirmed(key(id.0), 4)
                }
            };
            served += u64::from(acquired);
            rejected += u64::from(!acquired);
            if acquired {
                open_connections.push_back((fabric.now + 50 * MS, host, id.0));
            }
        }
        while open_connections.front().is_some_and(|(closes_at, ..)| *closes_at <= fabric.now) {
            let Some((_, host, n)) = open_connections.pop_front() else { break };
            fabric.hosts[host].permits.release(key(n));
        }
        (0..3).for_each(|host| fabric.input(host, Input::Urgent));
        if next.is_multiple_of(per_ms * 100) {
            let metrics = fabric.machine(0).metrics().permits;
            max_claimed = max_claimed.max(metrics.claimed_keys);
            max_owned = max_owned.max(metrics.owned_keys);
            max_resident = max_resident.max(resident_mib());
        }
    }
    let seconds = (fabric.now - started_at).as_secs_f64();
    let sent = (fabric.machine(0).traffic().bytes_sent() - sent_before) as f64 / seconds;
    fabric.run(20 * SECOND);
    let metrics = fabric.machine(0).metrics().permits;
    println!(
        "{keys} clients in {seconds:.1} s: served {served}, refused {rejected}, unconfirmed {unconfirmed}; \
         a node sends {:.0} kB/s, claims {max_claimed} and owns {max_owned} keys at most; \
         resident {before} → {max_resident} → {} MiB; at the end {metrics:?}",
        sent / 1000.0,
        resident_mib()
    );
    assert_eq!((metrics.claimed_keys, metrics.owned_keys), (0, 0), "{metrics:?}");
    assert!(fabric.hosts.iter().all(|host| host.permits.clients() == 0));
    assert!(fabric.false_failures.is_empty() && fabric.has_converged());
    assert!(sent <= (3 << 20) as f64 * 1.1);
    assert!(served > keys * 95 / 100, "{served} of {keys}");
}

#[test]
#[ignore = "slow without optimization"]
fn flood_of_one_time_clients_leaves_no_state() {
    run_one_time_client_flood(20_000, 10);
}

/// Produces the figures quoted in `docs/internals/limits.md`.
#[test]
#[ignore = "release: large-scale variant"]
fn measure_million_one_time_clients() {
    run_one_time_client_flood(1_000_000, 20);
}

#[test]
#[ignore = "slow without optimization"]
fn cap_recovers_from_corrupted_datagrams() {
    let mut sim = Simulation::new(73, LAN, 4, 10);
    // Nodes trust their peers and may accept corrupted data, so the cap is not checked here.
    sim.enforce_cap = false;
    (sim.fabric.corruption_rate, sim.fabric.corrupted_kind) = (0.3, Some(Kind::Permits));
    for _ in 0..3000 {
        let host = sim.fabric.rng.random_range(0..4);
        match sim.fabric.rng.random_bool(0.5) {
            true if sim.pending.len() < 50 => sim.connect(host),
            false if sim.open_connections[host] > 0 => sim.disconnect(host),
            _ => {}
        }
        sim.run(MS);
    }
    sim.fabric.corruption_rate = 0.0;
    for host in 0..4 {
        while sim.open_connections[host] > 0 {
            sim.disconnect(host);
        }
    }
    // Every node has reported everything once more.
    sim.run(40 * SECOND);
    sim.enforce_cap = true;
    assert_eq!(sim.connect_in_turn(&[0, 1, 2, 3], 13), 10);
}
