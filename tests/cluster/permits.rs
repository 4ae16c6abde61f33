//! Cluster-wide caps in virtual time, with real gossip machines and permit stores. Every run counts
//! the permits held by all nodes once per millisecond.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate::base::{Actor, BootId, KeyHash, LimitId, NodeId};
use tidegate::cluster::MemberState;
use tidegate::cluster::limits::owners::Owners;
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::machine::{Input, Setup};
use tidegate::cluster::wire::Kind;
use tidegate::traffic::{CapKey, OwnerReply, PermitControl, SharedCap};

use crate::fabric::{BAD, Fabric, LAN, Links};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// Maximum wait for a permit, plus one simulation step of 1 ms.
const BOUND: Duration = Duration::from_millis(22);

/// One key with its cap on every host, and the connections.
struct Lab {
    fabric: Fabric,
    key: CapKey,
    cap: u32,
    caps: Vec<Option<Arc<SharedCap>>>,
    live: Vec<u32>,
    waiting: Vec<Waiting>,
    next_id: u64,
    /// Whether all nodes together must never hold more than the cap.
    exact: bool,
    counts: Counts,
}

struct Waiting {
    host: usize,
    id: RequestId,
    since: Instant,
    requests: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    admitted: u32,
    refused: u32,
    unconfirmed: u32,
    longest: Duration,
}

impl Lab {
    fn new(seed: u64, links: Links, nodes: usize, cap: u32) -> Lab {
        let fabric = Fabric::cluster(seed, links, nodes);
        let mut lab = Lab {
            fabric,
            key: CapKey { limit: LimitId(5), key: KeyHash(seed) },
            cap,
            caps: Vec::new(),
            live: Vec::new(),
            waiting: Vec::new(),
            next_id: 0,
            exact: true,
            counts: Counts::default(),
        };
        (0..nodes).for_each(|host| lab.open(host));
        // Let the cluster settle.
        lab.run(4 * SECOND);
        lab
    }

    /// Makes `host` start serving.
    fn open(&mut self, host: usize) {
        self.caps.resize(self.fabric.hosts.len(), None);
        self.live.resize(self.fabric.hosts.len(), 0);
        let shared_cap = self.fabric.hosts[host].permits.shared_cap(self.key, self.cap);
        (self.caps[host], self.live[host]) = (Some(shared_cap), 0);
    }

    /// Closes all connections, and switches to another key.
    fn rekey(&mut self, key: KeyHash) {
        for host in self.fabric.living() {
            while self.live[host] > 0 {
                self.disconnect(host);
            }
        }
        self.key.key = key;
        self.fabric.living().into_iter().for_each(|host| self.open(host));
    }

    fn kill(&mut self, host: usize) {
        self.fabric.kill(host);
        (self.caps[host], self.live[host]) = (None, 0);
        self.waiting.retain(|waiting| waiting.host != host);
    }

    fn connect(&mut self, host: usize) {
        let taken = self.caps[host].as_ref().expect("it serves").acquire();
        if taken {
            self.live[host] += 1;
            self.counts.admitted += 1;
            self.wake(host);
        } else {
            self.request_permit(host, self.fabric.now, 1);
        }
    }

    /// Wakes the machine, as a limiter does.
    fn wake(&mut self, host: usize) {
        self.fabric.input(host, Input::Urgent);
    }

    fn request_permit(&mut self, host: usize, since: Instant, requests: u32) {
        self.next_id += 1;
        let id = RequestId(self.next_id);
        self.waiting.push(Waiting { host, id, since, requests });
        let request = self.key.ask(self.cap);
        self.fabric.input(host, Input::Request { id, request });
    }

    fn disconnect(&mut self, host: usize) {
        self.live[host] -= 1;
        self.caps[host].as_ref().expect("it serves").release();
        self.wake(host);
    }

    fn run(&mut self, time: Duration) {
        let until = self.fabric.now + time;
        while self.fabric.now < until {
            self.fabric.run(MS);
            self.answers();
            self.count();
        }
    }

    fn answers(&mut self) {
        for (host, id, answer) in std::mem::take(&mut self.fabric.answers) {
            let who = |waiting: &Waiting| (waiting.host, waiting.id) == (host, id);
            let Some(at) = self.waiting.iter().position(who) else { continue };
            let Waiting { since, requests, .. } = self.waiting.swap_remove(at);
            let shared_cap = self.caps[host].clone().expect("it serves");
            let taken = match answer {
                OwnerReply::Granted { .. } => shared_cap.acquire(),
                OwnerReply::Refused { .. } => false,
                OwnerReply::Nobody => {
                    let taken =
                        self.fabric.hosts[host].permits.acquire_shared_unconfirmed(&shared_cap);
                    self.counts.unconfirmed += u32::from(taken);
                    taken
                }
            };
            let waited = self.fabric.now - since;
            self.counts.longest = self.counts.longest.max(waited);
            if taken {
                self.live[host] += 1;
                self.counts.admitted += 1;
                self.wake(host);
            } else if matches!(answer, OwnerReply::Granted { .. }) && requests < 50 {
                self.request_permit(host, since, requests + 1);
            } else {
                self.counts.refused += 1;
            }
        }
    }

    fn held_by(&self, host: usize) -> u32 {
        self.fabric.hosts[host].permits.usage(self.key).map_or(0, |usage| usage.held)
    }

    fn held(&self) -> u32 {
        self.fabric.living().into_iter().map(|host| self.held_by(host)).sum()
    }

    fn in_use(&self) -> u32 {
        self.live.iter().sum()
    }

    fn count(&self) {
        let held = self.held();
        assert!(!self.exact || held <= self.cap, "{held} of {} held: {}", self.cap, self.state());
        for host in self.fabric.living().into_iter().filter(|host| *host < self.live.len()) {
            let used = self.caps[host].as_ref().map_or(0, |shared_cap| shared_cap.used());
            assert_eq!(used, self.live[host]);
        }
    }

    fn state(&self) -> String {
        let held: Vec<u32> = self.fabric.living().iter().map(|host| self.held_by(*host)).collect();
        format!("held {held:?}, live {:?}, {:?}", self.live, self.counts)
    }

    /// The counts since the last call.
    fn counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// Makes `wanted` sequential connections to `hosts` in turn, and returns the number open.
    fn fill(&mut self, hosts: &[usize], wanted: u32) -> u32 {
        for n in 0..wanted {
            self.connect(hosts[n as usize % hosts.len()]);
            self.run(25 * MS);
        }
        hosts.iter().map(|host| self.live[*host]).sum()
    }

    fn owner(&self) -> usize {
        self.by_rank(0)
    }

    /// The host that is primary (0) or backup (1) for the key.
    fn by_rank(&self, rank: usize) -> usize {
        let living = self.fabric.living();
        let actor = |host: &usize| self.fabric.machine(*host).identity().actor;
        let pair = Owners::new(living.iter().map(actor)).of(self.key.limit, self.key.key).unwrap();
        let wanted = if rank == 0 { pair.primary } else { pair.backup.unwrap() };
        living.into_iter().find(|host| actor(host) == wanted).unwrap()
    }
}

#[test]
fn the_nodes_never_hold_more_than_the_cap_whatever_the_links_do() {
    for (nodes, cap, links) in [
        (3, 1, LAN),
        (3, 5, BAD),
        (3, 40, BAD),
        (10, 2, BAD),
        (10, 5, LAN),
        (10, 30, Links { twice: 0.2, ..BAD }),
        (10, 500, BAD),
    ] {
        let mut lab = Lab::new(1, links, nodes, cap);
        lab.counts();
        for _ in 0..6_000 {
            let host = lab.fabric.rng.random_range(0..nodes);
            // Too many connect for a while, then most of them close.
            let crowd = (lab.fabric.now - lab.fabric.began).as_secs() % 4 < 2;
            let comes = lab.fabric.rng.random_bool(if crowd { 0.7 } else { 0.3 });
            match comes {
                true if lab.waiting.len() < 50 => lab.connect(host),
                false if lab.live[host] > 0 => lab.disconnect(host),
                _ => {}
            }
            lab.run(2 * MS);
        }
        let counts = lab.counts();
        println!("{nodes} nodes, cap {cap}: {counts:?}");
        assert!(counts.admitted > 300 && counts.unconfirmed == 0, "{counts:?}");
        // Requests are repeated when another connection took the permit first.
        assert!(counts.longest <= BOUND * 6, "{counts:?}");
    }
}

#[test]
fn a_small_cap_is_used_to_the_last_permit_and_nobody_is_refused_for_idle_ones() {
    for (nodes, cap) in [(3, 1), (10, 1), (10, 2), (10, 5), (100, 1), (100, 5)] {
        let mut lab = Lab::new(62, LAN, nodes, cap);
        lab.counts();
        for _ in 0..200 {
            // A slot is free on some node, and a client connects to a random node.
            if lab.in_use() == cap {
                let busy: Vec<usize> = (0..nodes).filter(|host| lab.live[*host] > 0).collect();
                let host = busy[lab.fabric.rng.random_range(0..busy.len())];
                lab.disconnect(host);
                let pause = lab.fabric.rng.random_range(0..5);
                lab.run(pause * MS);
            }
            let host = lab.fabric.rng.random_range(0..nodes);
            lab.connect(host);
            lab.run(30 * MS);
        }
        let counts = lab.counts();
        println!("{nodes} nodes, cap {cap}: {counts:?}");
        assert_eq!((counts.admitted, counts.refused), (200, 0), "cap {cap} on {nodes} nodes");
        assert!(counts.longest <= BOUND, "{counts:?}");
    }
}

#[test]
fn a_connection_over_the_cap_is_refused_in_half_the_longest_wait() {
    let mut lab = Lab::new(63, LAN, 5, 10);
    assert_eq!(lab.fill(&[0, 1, 2, 3, 4], 10), 10);
    lab.run(SECOND);
    lab.counts();
    for n in 0..50 {
        lab.connect(n % 5);
        lab.run(30 * MS);
    }
    let counts = lab.counts();
    assert_eq!((counts.admitted, counts.refused), (0, 50));
    // Replies are applied every millisecond.
    assert!(counts.longest <= 11 * MS, "{counts:?}");
}

#[test]
fn a_dead_nodes_permits_return_when_it_is_surely_gone_and_no_sooner() {
    let mut lab = Lab::new(64, LAN, 4, 8);
    let dead = (0..4).find(|host| ![lab.owner(), lab.by_rank(1)].contains(host)).unwrap();
    let others: Vec<usize> = (0..4).filter(|host| *host != dead).collect();
    assert_eq!(lab.fill(&[dead], 5), 5);
    assert_eq!(lab.fill(&others, 5), 3, "the cap is reached");
    lab.kill(dead);
    lab.fabric.until("it is failed", 5 * SECOND, |fabric| {
        fabric.state(others[0], dead) == Some(MemberState::Failed)
    });
    lab.run(4 * SECOND);
    assert_eq!(lab.fill(&others, 1), 3, "its connections may live on at the backends");
    lab.run(2 * SECOND);
    assert_eq!(lab.fill(&others, 6), 8);
}

#[test]
fn a_node_that_leaves_takes_no_permit_along() {
    let mut lab = Lab::new(65, LAN, 4, 8);
    let leaver = (0..4).find(|host| ![lab.owner(), lab.by_rank(1)].contains(host)).unwrap();
    let others: Vec<usize> = (0..4).filter(|host| *host != leaver).collect();
    lab.fill(&[leaver], 5);
    lab.fabric.input(leaver, Input::Leaving);
    lab.run(SECOND);
    assert_eq!(lab.fill(&others, 5), 3, "it drains, and counts");
    lab.fabric.input(leaver, Input::Leave);
    lab.run(SECOND / 10);
    lab.kill(leaver);
    lab.run(SECOND / 2);
    assert_eq!(lab.fill(&others, 8), 8);
}

#[test]
fn an_owner_that_leaves_is_followed_without_a_refusal() {
    let mut lab = Lab::new(66, LAN, 4, 20);
    let leaver = lab.owner();
    let others: Vec<usize> = (0..4).filter(|host| *host != leaver).collect();
    lab.fill(&others, 10);
    lab.counts();
    lab.fabric.input(leaver, Input::Leaving);
    for n in 0..9 {
        lab.connect(others[n % 3]);
        lab.run(30 * MS);
    }
    lab.fabric.input(leaver, Input::Leave);
    lab.run(SECOND);
    let counts = lab.counts();
    assert_eq!((counts.admitted, counts.refused, counts.unconfirmed), (9, 0, 0));
}

#[test]
pub(crate) fn an_owner_that_dies_is_followed_within_a_second_and_nobody_is_cut() {
    let mut lab = Lab::new(67, LAN, 5, 20);
    let owner = lab.owner();
    let others: Vec<usize> = (0..5).filter(|host| *host != owner).collect();
    lab.fill(&others, 10);
    let held = lab.held();
    assert!((10..=20).contains(&held));
    lab.kill(owner);
    let died = lab.fabric.now;
    lab.counts();
    while lab.in_use() < 20 && lab.fabric.now < died + 3 * SECOND {
        let host = others[lab.fabric.rng.random_range(0..4)];
        lab.connect(host);
        lab.run(20 * MS);
    }
    let took = lab.fabric.now - died;
    println!("full again {took:?} after its owner died: {:?}", lab.counts());
    assert!(lab.in_use() == 20 && took < 2 * SECOND, "{took:?} {}", lab.state());
    // The cap is still enforced after the members agree that the node is gone.
    lab.run(12 * SECOND);
    lab.fill(&others, 5);
    assert_eq!(lab.in_use(), 20);
}

#[test]
pub(crate) fn a_joining_owner_takes_over_permit_records_without_a_gap() {
    let mut lab = Lab::new(68, LAN, 3, 6);
    for round in 0..8u64 {
        let host = lab.fabric.host();
        let old = host;
        let actor = Actor { node: NodeId(round + 1), boot: BootId::new(round + 1) };
        // A key that the new node will own.
        let living = lab.fabric.living();
        let mut all: Vec<Actor> =
            living.iter().map(|host| lab.fabric.machine(*host).identity().actor).collect();
        all.push(actor);
        let owners = Owners::new(all);
        let theirs = |key: &u64| {
            owners.of(lab.key.limit, KeyHash(*key)).is_some_and(|pair| pair.primary == actor)
        };
        let key = (0..1000).find(theirs).unwrap();
        lab.rekey(KeyHash(key));
        lab.fill(&living, 3);
        lab.counts();
        let name = lab.fabric.hosts[host].name.as_str().into();
        let at = lab.fabric.hosts[host].advertised;
        let setup = Setup {
            label: "sim".to_owned(),
            digest: "digest".to_owned(),
            seeds: true,
            unix_ms: crate::fabric::EPOCH_MS + 1_000_000,
            ..Setup::new(actor, name, at)
        };
        lab.fabric.start_as(host, setup);
        let began = lab.fabric.now;
        let mut tallies = [Counts::default(); 2];
        // In every other round, demand far exceeds the cap while the key changes owner.
        while round % 2 == 0 && lab.fabric.now < began + SECOND {
            for host in 0..old {
                lab.connect(host);
            }
            lab.run(MS);
            if lab.fabric.rng.random_bool(0.1) {
                let busy = (0..old).find(|host| lab.live[*host] > 0);
                busy.into_iter().for_each(|host| lab.disconnect(host));
            }
        }
        lab.run(50 * MS);
        lab.counts();
        while lab.fabric.now < began + 6 * SECOND {
            let early = lab.fabric.now < began + SECOND / 2;
            if lab.in_use() == 6 {
                let busy: Vec<usize> = (0..old).filter(|host| lab.live[*host] > 0).collect();
                let busy = busy[lab.fabric.rng.random_range(0..busy.len())];
                lab.disconnect(busy);
                lab.run(3 * MS);
            }
            // A slot is free for every connection.
            if lab.in_use() + (lab.waiting.len() as u32) < 6 {
                let host = lab.fabric.rng.random_range(0..old);
                lab.connect(host);
            }
            lab.run(30 * MS);
            let counts = lab.counts();
            tallies[usize::from(!early)].refused += counts.refused;
            tallies[usize::from(!early)].admitted += counts.admitted;
        }
        println!("joined: before and after all know of it: {tallies:?}");
        assert_eq!(lab.owner(), host, "the test is about another key");
        assert_eq!(tallies.map(|counts| counts.refused), [0, 0]);
        lab.open(host);
    }
}

#[test]
fn a_partition_leaves_each_side_its_permits_then_the_cap_and_heals_by_draining() {
    let mut lab = Lab::new(69, LAN, 6, 12);
    let (one, other) = ([0, 1, 2], [3, 4, 5]);
    assert_eq!(lab.fill(&one, 4) + lab.fill(&other, 4), 8);
    lab.fabric.split(&one, &other);
    lab.exact = false;
    // Permits that no node held may be granted on either side, once each.
    for _ in 0..40 {
        lab.connect(0);
        lab.connect(3);
        lab.run(100 * MS);
    }
    assert!((8..=16).contains(&lab.in_use()), "{}", lab.state());
    lab.run(10 * SECOND);
    assert_eq!((lab.fill(&one, 15), lab.fill(&other, 15)), (12, 12));
    lab.fabric.heal();
    lab.fabric.until("one view", 20 * SECOND, Fabric::one_view);
    lab.run(2 * SECOND);
    assert_eq!(lab.in_use(), 24, "nobody is cut");
    // No connection is admitted until enough have closed.
    lab.counts();
    for n in 0..24 {
        if lab.live[n % 6] > 0 {
            lab.disconnect(n % 6);
        }
        lab.run(10 * MS);
        if lab.in_use() >= 12 {
            lab.connect((n + 1) % 6);
            lab.run(30 * MS);
        }
    }
    lab.run(SECOND);
    assert!(lab.held() <= 12, "{}", lab.state());
    lab.exact = true;
    let all = [0, 1, 2, 3, 4, 5];
    lab.fill(&all, 14);
    assert_eq!(lab.in_use(), 12);
}

#[test]
fn alone_a_node_has_the_whole_cap() {
    let mut lab = Lab::new(70, LAN, 1, 7);
    assert_eq!(lab.fill(&[0], 9), 7);
    assert_eq!(lab.counts().refused, 2);
}

#[test]
fn an_owner_that_stands_still_cuts_nobody_and_the_cap_holds_again_after_it() {
    let mut lab = Lab::new(71, LAN, 4, 12);
    let owner = lab.owner();
    let others: Vec<usize> = (0..4).filter(|host| *host != owner).collect();
    lab.fill(&others, 6);
    lab.fabric.stall(owner, Duration::from_millis(1200));
    // A delayed reply from the stalled owner may exceed the cap until connections drain.
    lab.exact = false;
    lab.run(SECOND);
    lab.fill(&others, 4);
    assert!(lab.in_use() >= 6);
    lab.run(3 * SECOND);
    while lab.in_use() > 0 {
        let busy = (0..4).find(|host| lab.live[*host] > 0).unwrap();
        lab.disconnect(busy);
        lab.run(5 * MS);
    }
    lab.run(3 * SECOND);
    lab.exact = true;
    assert_eq!(lab.fill(&others, 14), 12);
}

/// Connects `keys` one-time clients to three nodes, `per_ms` per millisecond, for 50 ms each.
fn flood(keys: u64, per_ms: u64) {
    let mut fabric = Fabric::cluster(72, LAN, 3);
    fabric.run(4 * SECOND);
    let key =
        |n: u64| CapKey { limit: LimitId(9), key: KeyHash(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) };
    let resident = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
    };
    let (before, sent_before) = (resident(), fabric.machine(0).traffic().bytes_sent());
    let (mut served, mut refused, mut unconfirmed) = (0u64, 0u64, 0u64);
    let (mut most_claimed, mut most_booked, mut most_resident) = (0, 0, 0);
    let mut leaving = std::collections::VecDeque::new();
    let began = fabric.now;
    let mut next = 0;
    while next < keys || !leaving.is_empty() {
        for _ in 0..per_ms.min(keys - next) {
            let host = (next % 3) as usize;
            let request = key(next).ask(4);
            fabric.input(host, Input::Request { id: RequestId(next), request });
            next += 1;
        }
        fabric.run(MS);
        for (host, id, answer) in std::mem::take(&mut fabric.answers) {
            let permits = &fabric.hosts[host].permits;
            let taken = match answer {
                OwnerReply::Granted { .. } => permits.acquire(key(id.0), 4),
                OwnerReply::Refused { .. } => false,
                OwnerReply::Nobody => {
                    unconfirmed += 1;
                    permits.acquire_unconfirmed(key(id.0), 4)
                }
            };
            served += u64::from(taken);
            refused += u64::from(!taken);
            if taken {
                leaving.push_back((fabric.now + 50 * MS, host, id.0));
            }
        }
        while leaving.front().is_some_and(|(at, ..)| *at <= fabric.now) {
            let Some((_, host, n)) = leaving.pop_front() else { break };
            fabric.hosts[host].permits.release(key(n));
        }
        (0..3).for_each(|host| fabric.input(host, Input::Urgent));
        if next.is_multiple_of(per_ms * 100) {
            let metrics = fabric.machine(0).metrics().permits;
            most_claimed = most_claimed.max(metrics.claimed);
            most_booked = most_booked.max(metrics.booked);
            most_resident = most_resident.max(resident());
        }
    }
    let seconds = (fabric.now - began).as_secs_f64();
    let sent = (fabric.machine(0).traffic().bytes_sent() - sent_before) as f64 / seconds;
    fabric.run(20 * SECOND);
    let metrics = fabric.machine(0).metrics().permits;
    println!(
        "{keys} clients in {seconds:.1} s: served {served}, refused {refused}, unasked {unconfirmed}; \
         a node sends {:.0} kB/s, claims {most_claimed} and books {most_booked} keys at most; \
         resident {before} → {most_resident} → {} MiB; at the end {metrics:?}",
        sent / 1000.0,
        resident()
    );
    assert_eq!((metrics.claimed, metrics.booked), (0, 0), "{metrics:?}");
    assert!(fabric.hosts.iter().all(|host| host.permits.clients() == 0));
    assert!(fabric.false_downs.is_empty() && fabric.one_view());
    assert!(sent <= (3 << 20) as f64 * 1.1);
    assert!(served > keys * 95 / 100, "{served} of {keys}");
}

#[test]
fn a_flood_of_clients_that_come_once_leaves_nothing_behind() {
    flood(20_000, 10);
}

/// Produces the figures quoted in `docs/internals/limits.md`.
#[test]
#[ignore = "a measurement"]
fn a_million_clients_that_come_once() {
    flood(1_000_000, 20);
}

#[test]
fn datagrams_that_were_changed_on_their_way_break_nothing_for_long() {
    let mut lab = Lab::new(73, LAN, 4, 10);
    // Nodes trust their peers and may accept corrupted data, so the cap is not checked here.
    lab.exact = false;
    (lab.fabric.mutate, lab.fabric.mutated) = (0.3, Some(Kind::Permits));
    for _ in 0..3000 {
        let host = lab.fabric.rng.random_range(0..4);
        match lab.fabric.rng.random_bool(0.5) {
            true if lab.waiting.len() < 50 => lab.connect(host),
            false if lab.live[host] > 0 => lab.disconnect(host),
            _ => {}
        }
        lab.run(MS);
    }
    lab.fabric.mutate = 0.0;
    for host in 0..4 {
        while lab.live[host] > 0 {
            lab.disconnect(host);
        }
    }
    // Every node has reported everything once more.
    lab.run(40 * SECOND);
    lab.exact = true;
    assert_eq!(lab.fill(&[0, 1, 2, 3], 13), 10);
}
