//! Cluster-wide caps while nodes die, freeze and return. Clients that are far below their caps are
//! never rejected, and a cap that is reached is still enforced.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate::base::{KeyHash, LimitId};
use tidegate::cluster::limits::owners::Owners;
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::machine::Input;
use tidegate::traffic::{CapKey, OwnerReply, PermitControl, SharedCap};

use crate::fabric::{BAD, Disk, Fabric, LAN, Links};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// The number of regular clients. It is chosen so that each node owns some, backs up some, and has
/// no role for others.
const REGULARS: u64 = 6;

/// Clients at a cluster's nodes. Connections to a stalled node wait in its kernel.
struct Crowd {
    fabric: Fabric,
    cap: u32,
    /// Average connections per node and millisecond, in bursts of up to eight.
    rate: f64,
    /// Maximum connection lifetime.
    stay: Duration,
    /// A single shared key, as used for rules and backends.
    total: Vec<Option<Arc<SharedCap>>>,
    urgent: Vec<Arc<AtomicBool>>,
    frozen_until: Vec<Instant>,
    accepting: Vec<Vec<CapKey>>,
    requested: BTreeMap<(usize, RequestId), (CapKey, Instant, u32)>,
    inside: BinaryHeap<Reverse<(Instant, usize, u64, CapKey)>>,
    starts: Vec<u64>,
    next: u64,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// Peak number of [`TOTAL`] permits held concurrently by all running nodes.
    held: u32,
    admitted: u32,
    refused: u32,
    /// Admitted without the owner's confirmation.
    unconfirmed: u32,
    /// Waited for another node's reply for more than 20 ms.
    late: u32,
    longest: Duration,
}

impl Counts {
    fn and(self, other: Counts) -> Counts {
        Counts {
            held: self.held.max(other.held),
            admitted: self.admitted + other.admitted,
            refused: self.refused + other.refused,
            unconfirmed: self.unconfirmed + other.unconfirmed,
            late: self.late + other.late,
            longest: self.longest.max(other.longest),
        }
    }
}

const TOTAL: CapKey = CapKey { limit: LimitId(7), key: KeyHash(0) };

impl Crowd {
    fn new(seed: u64, links: Links, nodes: usize, cap: u32) -> Crowd {
        let mut fabric = Fabric::cluster(seed, links, nodes);
        for host in 0..nodes {
            // A restarted node keeps its ID, and gets a new boot ID.
            let node = fabric.machine(host).identity().actor.node.0;
            fabric.hosts[host].disk = Some(Disk { node, ..Disk::default() });
        }
        let now = fabric.now;
        let mut crowd = Crowd {
            fabric,
            cap,
            rate: 0.3,
            stay: 30 * MS,
            total: vec![None; nodes],
            urgent: vec![Arc::default(); nodes],
            frozen_until: vec![now; nodes],
            accepting: vec![Vec::new(); nodes],
            requested: BTreeMap::new(),
            inside: BinaryHeap::new(),
            starts: vec![0; nodes],
            next: 0,
            counts: Counts::default(),
        };
        (0..nodes).for_each(|host| crowd.open(host));
        crowd.run(4 * SECOND);
        crowd.counts();
        crowd
    }

    /// Makes `host` start serving.
    fn open(&mut self, host: usize) {
        let permits = &self.fabric.hosts[host].permits;
        self.total[host] = Some(permits.shared_cap(TOTAL, self.cap));
        let urgent = Arc::new(AtomicBool::new(true));
        self.urgent[host] = Arc::clone(&urgent);
        permits.on_urgent(Box::new(move || urgent.store(true, Ordering::Relaxed)));
        self.starts[host] += 1;
        self.accepting[host].clear();
    }

    fn kill(&mut self, host: usize) {
        self.fabric.kill(host);
        self.total[host] = None;
        self.requested.retain(|(asked, _), _| *asked != host);
    }

    fn start(&mut self, host: usize) {
        self.fabric.start(host);
        self.open(host);
    }

    fn freeze(&mut self, host: usize, time: Duration) {
        self.frozen_until[host] = self.fabric.now + time;
        self.fabric.stall(host, time);
    }

    fn serves(&self, host: usize) -> bool {
        self.total[host].is_some() && self.frozen_until[host] <= self.fabric.now
    }

    fn run(&mut self, time: Duration) {
        let until = self.fabric.now + time;
        while self.fabric.now < until {
            self.fabric.run(MS);
            let living = self.fabric.living().into_iter();
            let usage = living.filter_map(|host| self.fabric.hosts[host].permits.usage(TOTAL));
            self.counts.held = self.counts.held.max(usage.map(|usage| usage.held).sum());
            self.apply_answers();
            self.leave();
            for host in 0..self.total.len() {
                self.come(host);
                if self.serves(host) && self.urgent[host].swap(false, Ordering::Relaxed) {
                    self.fabric.input(host, Input::Urgent);
                }
            }
        }
    }

    /// Opens connections to `host`: bursts from regular clients, and one from a new client.
    fn come(&mut self, host: usize) {
        if self.fabric.rng.random_bool(self.rate / 5.0) {
            let regular = self.fabric.rng.random_range(0..REGULARS);
            let key = CapKey { limit: LimitId(5), key: KeyHash(regular) };
            let many = self.fabric.rng.random_range(1..=8);
            self.accepting[host].extend(std::iter::repeat_n(key, many));
            self.next += 1;
            let key = KeyHash(self.next.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            self.accepting[host].push(CapKey { limit: LimitId(5), key });
        }
        if self.serves(host) {
            for key in std::mem::take(&mut self.accepting[host]) {
                self.enter(host, key, self.fabric.now, 1);
            }
        }
    }

    /// Acquires the client's permit first, like a rule with both caps.
    fn enter(&mut self, host: usize, key: CapKey, since: Instant, requests: u32) {
        let permits = &self.fabric.hosts[host].permits;
        let mut missing = None;
        if !permits.acquire(key, self.cap) {
            missing = Some(key);
        } else if !self.total[host].as_ref().unwrap().acquire() {
            permits.release(key);
            missing = Some(TOTAL);
        }
        let Some(missing) = missing else { return self.admit(host, key, since) };
        if requests > 50 {
            self.counts.refused += 1;
            return;
        }
        self.next += 1;
        let ticket = RequestId(self.next);
        self.requested.insert((host, ticket), (key, since, requests));
        self.fabric.input(host, Input::Request { id: ticket, request: missing.ask(self.cap) });
    }

    fn admit(&mut self, host: usize, key: CapKey, since: Instant) {
        self.counts.admitted += 1;
        let waited = self.fabric.now - since;
        self.counts.late += u32::from(waited > 20 * MS);
        self.counts.longest = self.counts.longest.max(waited);
        let stay = self.stay.mul_f64(self.fabric.rng.random());
        self.inside.push(Reverse((self.fabric.now + stay, host, self.starts[host], key)));
    }

    fn apply_answers(&mut self) {
        for (host, ticket, answer) in std::mem::take(&mut self.fabric.answers) {
            let Some((key, since, requests)) = self.requested.remove(&(host, ticket)) else {
                continue;
            };
            match answer {
                OwnerReply::Granted { .. } => self.enter(host, key, since, requests + 1),
                OwnerReply::Refused { .. } => self.counts.refused += 1,
                OwnerReply::Nobody => {
                    let permits = &self.fabric.hosts[host].permits;
                    let total = self.total[host].as_ref().unwrap();
                    if !permits.acquire_unconfirmed(key, self.cap) {
                        self.counts.refused += 1;
                    } else if !permits.acquire_shared_unconfirmed(total) {
                        permits.release(key);
                        self.counts.refused += 1;
                    } else {
                        self.counts.unconfirmed += 1;
                        self.admit(host, key, since);
                    }
                }
            }
        }
    }

    fn leave(&mut self) {
        let mut later = Vec::new();
        while let Some(Reverse((at, host, start, key))) = self.inside.peek().copied()
            && at <= self.fabric.now
        {
            self.inside.pop();
            let Some(total) = self.total[host].as_ref().filter(|_| self.starts[host] == start)
            else {
                continue;
            };
            if self.frozen_until[host] > self.fabric.now {
                later.push(Reverse((self.frozen_until[host], host, start, key)));
                continue;
            }
            total.release();
            self.fabric.hosts[host].permits.release(key);
        }
        self.inside.extend(later);
    }

    /// The counts since the last call.
    fn counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }
}

/// Injects one failure after another on random nodes. Returns the counts during the failures,
/// including a short time after each, and the counts after them.
fn faults(crowd: &mut Crowd, rounds: u32) -> [Counts; 2] {
    let mut both = [Counts::default(); 2];
    for round in 0..rounds {
        let host = crowd.fabric.rng.random_range(0..crowd.total.len());
        let time = match round % 4 {
            0 => MS * crowd.fabric.rng.random_range(20..200),
            _ => MS * crowd.fabric.rng.random_range(500..6000),
        };
        let kill = round % 3 != 2;
        match kill {
            true => crowd.kill(host),
            false => crowd.freeze(host, time),
        }
        crowd.run(time);
        let during = crowd.counts();
        if kill {
            crowd.start(host);
        }
        crowd.run(MS * round * 400 + SECOND);
        let then = crowd.counts();
        println!("{} {host} for {time:?}", if kill { "killed" } else { "froze" });
        println!("  meanwhile {during:?}\n  then      {then:?}");
        both = [both[0].and(during), both[1].and(then)];
    }
    both
}

#[test]
fn nobody_far_below_a_cap_is_refused_whoever_dies_stands_still_or_returns() {
    for (seed, links, nodes) in [(90, LAN, 3), (91, BAD, 3), (92, LAN, 6)] {
        let mut crowd = Crowd::new(seed, links, nodes, 8000);
        let [during, then] = faults(&mut crowd, 12);
        assert_eq!((during.refused, then.refused), (0, 0), "{nodes} nodes");
        // Most connections find a spare permit, whichever node is lending.
        assert!(during.admitted > 10_000 && during.late * 10 < during.admitted, "{during:?}");
    }
}

#[test]
fn nobody_far_below_a_cap_is_refused_when_an_owner_and_its_backup_die_together() {
    let mut crowd = Crowd::new(94, LAN, 5, 8000);
    let actor = |host: &usize| crowd.fabric.machine(*host).identity().actor;
    let hosts: Vec<usize> = (0..5).collect();
    let pair = Owners::new(hosts.iter().map(actor)).of(TOTAL.limit, TOTAL.key).unwrap();
    let keeps = |host: &usize| [Some(pair.primary), pair.backup].contains(&Some(actor(host)));
    let keepers: Vec<usize> = hosts.into_iter().filter(keeps).collect();
    keepers.iter().for_each(|host| crowd.kill(*host));
    for second in 0..10 {
        crowd.run(SECOND);
        let counts = crowd.counts();
        println!("second {second}: {counts:?}");
        assert!(counts.refused == 0 && counts.admitted > 300, "{counts:?}");
    }
}

#[test]
fn a_cap_that_is_reached_holds_while_nodes_die_and_stand_still() {
    // The later seeds cover an owner that freezes while lending to itself, and an owner that
    // returns while others use permits from its backup.
    for seed in [93, 104, 140] {
        reach_the_cap(Crowd::new(seed, LAN, 3, 12));
    }
}

fn reach_the_cap(mut crowd: Crowd) {
    for (host, kill) in [(0, true), (1, true), (2, true), (0, false), (1, false), (2, false)] {
        match kill {
            true => crowd.kill(host),
            false => crowd.freeze(host, SECOND),
        }
        // The node may have held all permits. They are lent again once its death is detected and
        // `HOLD` has elapsed.
        crowd.run(SECOND * if kill { 10 } else { 3 });
        let counts = crowd.counts();
        println!("{} {host}: {counts:?}", if kill { "killed" } else { "froze" });
        assert!(counts.refused > 100 && counts.admitted > 100, "{counts:?}");
        assert!(counts.held <= 12 + counts.unconfirmed, "{counts:?}");
        // A node that starts alone has the whole cap until it meets the others.
        crowd.rate = 0.0;
        if kill {
            crowd.start(host);
        }
        crowd.run(4 * SECOND);
        crowd.rate = 0.3;
        crowd.run(SECOND);
        crowd.counts();
    }
}
