//! Cluster-wide caps while nodes die, freeze and return. Clients that are far below their caps are
//! never rejected, and a cap that is reached is still enforced.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::limits::owners::Owners;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::Input;
use tidegate_limits::{CapKey, OwnerReply, PermitControl, SharedCap};

use crate::fabric::{Disk, Fabric, LAN, LOSSY, Links};
use crate::size::cases;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// The number of regular clients. It is chosen so that each node owns some, backs up some, and has
/// no role for others.
const REGULAR_CLIENTS: u64 = 6;

/// Clients at a cluster's nodes. Connections to a stalled node wait in its kernel.
struct Simulation {
    fabric: Fabric,
    cap: u32,
    /// Average connections per node and millisecond, in bursts of up to eight.
    rate: f64,
    /// Maximum connection lifetime.
    max_lifetime: Duration,
    /// A single shared key, as used for rules and backends.
    total_cap: Vec<Option<Arc<SharedCap>>>,
    urgent: Vec<Arc<AtomicBool>>,
    frozen_until: Vec<Instant>,
    accept_queues: Vec<Vec<CapKey>>,
    pending_requests: BTreeMap<(usize, RequestId), (CapKey, Instant, u32)>,
    open_connections: BinaryHeap<Reverse<(Instant, usize, u64, CapKey)>>,
    boot_counts: Vec<u64>,
    next_id: u64,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// Peak number of [`TOTAL_KEY`] permits held concurrently by all running nodes.
    peak_held: u32,
    admitted: u32,
    rejected: u32,
    /// Connections admitted without the owner's confirmation.
    unconfirmed: u32,
    /// Connections that waited more than 20 ms for another node's reply.
    delayed: u32,
    max_wait: Duration,
}

impl Counts {
    fn merge(self, other: Counts) -> Counts {
        Counts {
            peak_held: self.peak_held.max(other.peak_held),
            admitted: self.admitted + other.admitted,
            rejected: self.rejected + other.rejected,
            unconfirmed: self.unconfirmed + other.unconfirmed,
            delayed: self.delayed + other.delayed,
            max_wait: self.max_wait.max(other.max_wait),
        }
    }
}

const TOTAL_KEY: CapKey = CapKey { limit: LimitId(7), key: KeyHash(0) };

impl Simulation {
    fn new(seed: u64, links: Links, nodes: usize, cap: u32) -> Simulation {
        let mut fabric = Fabric::cluster(seed, links, nodes);
        for host in 0..nodes {
            // A restarted node keeps its ID, and gets a new boot ID.
            let node = fabric.machine(host).identity().actor.node.0;
            fabric.hosts[host].disk = Some(Disk { node, ..Disk::default() });
        }
        let now = fabric.now;
        let mut sim = Simulation {
            fabric,
            cap,
            rate: 0.3,
            max_lifetime: 30 * MS,
            total_cap: vec![None; nodes],
            urgent: vec![Arc::default(); nodes],
            frozen_until: vec![now; nodes],
            accept_queues: vec![Vec::new(); nodes],
            pending_requests: BTreeMap::new(),
            open_connections: BinaryHeap::new(),
            boot_counts: vec![0; nodes],
            next_id: 0,
            counts: Counts::default(),
        };
        (0..nodes).for_each(|host| sim.start_serving(host));
        sim.run(4 * SECOND);
        sim.take_counts();
        sim
    }

    /// Prepares a newly started process to accept connections: registers the total cap and the
    /// wake-up callback, and clears the accept queue.
    fn start_serving(&mut self, host: usize) {
        let permits = &self.fabric.hosts[host].permits;
        self.total_cap[host] = Some(permits.shared_cap(TOTAL_KEY, self.cap));
        let urgent = Arc::new(AtomicBool::new(true));
        self.urgent[host] = Arc::clone(&urgent);
        permits.on_urgent(Box::new(move || urgent.store(true, Ordering::Relaxed)));
        self.boot_counts[host] += 1;
        self.accept_queues[host].clear();
    }

    fn kill(&mut self, host: usize) {
        self.fabric.kill(host);
        self.total_cap[host] = None;
        self.pending_requests.retain(|(requester, _), _| *requester != host);
    }

    fn start(&mut self, host: usize) {
        self.fabric.start(host);
        self.start_serving(host);
    }

    fn freeze(&mut self, host: usize, duration: Duration) {
        self.frozen_until[host] = self.fabric.now + duration;
        self.fabric.stall(host, duration);
    }

    /// Whether the process of `host` is running and not frozen.
    fn is_serving(&self, host: usize) -> bool {
        self.total_cap[host].is_some() && self.frozen_until[host] <= self.fabric.now
    }

    /// Advances in 1 ms steps that open and close connections, and tracks the peak number of
    /// permits held for the total cap.
    fn run(&mut self, duration: Duration) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.fabric.run(MS);
            let running = self.fabric.running_hosts().into_iter();
            let usage = running.filter_map(|host| self.fabric.hosts[host].permits.usage(TOTAL_KEY));
            self.counts.peak_held = self.counts.peak_held.max(usage.map(|usage| usage.held).sum());
            self.apply_replies();
            self.close_expired_connections();
            for host in 0..self.total_cap.len() {
                self.generate_connections(host);
                if self.is_serving(host) && self.urgent[host].swap(false, Ordering::Relaxed) {
                    self.fabric.input(host, Input::Urgent);
                }
            }
        }
    }

    /// Opens connections to `host`: bursts from regular clients, and one from a new client.
    fn generate_connections(&mut self, host: usize) {
        if self.fabric.rng.random_bool(self.rate / 5.0) {
            let regular = self.fabric.rng.random_range(0..REGULAR_CLIENTS);
            let key = CapKey { limit: LimitId(5), key: KeyHash(regular) };
            let burst = self.fabric.rng.random_range(1..=8);
            self.accept_queues[host].extend(std::iter::repeat_n(key, burst));
            self.next_id += 1;
            let key = KeyHash(self.next_id.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            self.accept_queues[host].push(CapKey { limit: LimitId(5), key });
        }
        if self.is_serving(host) {
            for key in std::mem::take(&mut self.accept_queues[host]) {
                self.try_admit(host, key, self.fabric.now, 1);
            }
        }
    }

    /// Admits a connection if `host` has permits for both the client's cap (`key`) and the total
    /// cap. Otherwise, requests the missing permit from its owner, or rejects the connection after
    /// 50 attempts.
    fn try_admit(&mut self, host: usize, key: CapKey, arrived_at: Instant, attempts: u32) {
        let permits = &self.fabric.hosts[host].permits;
        let mut exhausted_key = None;
        if !permits.acquire(key, self.cap) {
            exhausted_key = Some(key);
        } else if !self.total_cap[host].as_ref().unwrap().acquire() {
            permits.release(key);
            exhausted_key = Some(TOTAL_KEY);
        }
        let Some(exhausted_key) = exhausted_key else { return self.admit(host, key, arrived_at) };
        if attempts > 50 {
            self.counts.rejected += 1;
            return;
        }
        self.next_id += 1;
        let id = RequestId(self.next_id);
        self.pending_requests.insert((host, id), (key, arrived_at, attempts));
        self.fabric.input(host, Input::Request { id, request: exhausted_key.ask(self.cap) });
    }

    /// Counts an admitted connection and its wait, and schedules its close after a random lifetime.
    fn admit(&mut self, host: usize, key: CapKey, arrived_at: Instant) {
        self.counts.admitted += 1;
        let waited = self.fabric.now - arrived_at;
        self.counts.delayed += u32::from(waited > 20 * MS);
        self.counts.max_wait = self.counts.max_wait.max(waited);
        let lifetime = self.max_lifetime.mul_f64(self.fabric.rng.random());
        self.open_connections.push(Reverse((
            self.fabric.now + lifetime,
            host,
            self.boot_counts[host],
            key,
        )));
    }

    /// Applies the owners' replies to the waiting connections. If no owner replied, the node
    /// decides locally and counts an admission as unconfirmed.
    fn apply_replies(&mut self) {
        for (host, id, reply) in std::mem::take(&mut self.fabric.owner_replies) {
            let Some((key, arrived_at, attempts)) = self.pending_requests.remove(&(host, id))
            else {
                continue;
            };
            match reply {
                OwnerReply::Granted { .. } => self.try_admit(host, key, arrived_at, attempts + 1),
                OwnerReply::Refused { .. } => self.counts.rejected += 1,
                OwnerReply::Nobody => {
                    let permits = &self.fabric.hosts[host].permits;
                    let total_cap = self.total_cap[host].as_ref().unwrap();
                    if !permits.acquire_unconfirmed(key, self.cap) {
                        self.counts.rejected += 1;
                    } else if !permits.acquire_shared_unconfirmed(total_cap) {
                        permits.release(key);
                        self.counts.rejected += 1;
                    } else {
                        self.counts.unconfirmed += 1;
                        self.admit(host, key, arrived_at);
                    }
                }
            }
        }
    }

    /// Releases the permits of connections whose lifetime has ended. A frozen node releases its
    /// permits when it resumes, and connections of a killed process are discarded.
    fn close_expired_connections(&mut self) {
        let mut postponed = Vec::new();
        while let Some(Reverse((closes_at, host, boot, key))) =
            self.open_connections.peek().copied()
            && closes_at <= self.fabric.now
        {
            self.open_connections.pop();
            let Some(total_cap) = &self.total_cap[host] else { continue };
            if self.boot_counts[host] != boot {
                continue;
            }
            if self.frozen_until[host] > self.fabric.now {
                postponed.push(Reverse((self.frozen_until[host], host, boot, key)));
                continue;
            }
            total_cap.release();
            self.fabric.hosts[host].permits.release(key);
        }
        self.open_connections.extend(postponed);
    }

    /// The counts since the last call.
    fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }
}

/// Kills or freezes a random node `rounds` times. Returns the total counts while a node was down,
/// and the total counts in the recovery periods that followed.
fn inject_failures(sim: &mut Simulation, rounds: u32) -> [Counts; 2] {
    let mut totals = [Counts::default(); 2];
    for round in 0..rounds {
        let host = sim.fabric.rng.random_range(0..sim.total_cap.len());
        let duration = match round % 4 {
            0 => MS * sim.fabric.rng.random_range(20..200),
            _ => MS * sim.fabric.rng.random_range(500..6000),
        };
        let kill = round % 3 != 2;
        match kill {
            true => sim.kill(host),
            false => sim.freeze(host, duration),
        }
        sim.run(duration);
        let during = sim.take_counts();
        if kill {
            sim.start(host);
        }
        sim.run(MS * round * 400 + SECOND);
        let after = sim.take_counts();
        println!("{} {host} for {duration:?}", if kill { "killed" } else { "froze" });
        println!("  meanwhile {during:?}\n  then      {after:?}");
        totals = [totals[0].merge(during), totals[1].merge(after)];
    }
    totals
}

#[test]
#[ignore = "slow without optimization"]
fn no_rejections_far_below_cap_when_nodes_die_or_freeze() {
    for (seed, links, nodes) in [(90, LAN, 3), (91, LOSSY, 3), (92, LAN, 6)] {
        let mut sim = Simulation::new(seed, links, nodes, 8000);
        let [during, after] = inject_failures(&mut sim, 12);
        assert_eq!((during.rejected, after.rejected), (0, 0), "{nodes} nodes");
        // Most connections find a spare permit, whichever node is lending.
        assert!(during.admitted > 10_000 && during.delayed * 10 < during.admitted, "{during:?}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn no_rejections_far_below_cap_when_owner_and_backup_die() {
    let mut sim = Simulation::new(94, LAN, 5, 8000);
    let actor = |host: &usize| sim.fabric.machine(*host).identity().actor;
    let hosts: Vec<usize> = (0..5).collect();
    let pair =
        Owners::new(hosts.iter().map(actor)).for_key(TOTAL_KEY.limit, TOTAL_KEY.key).unwrap();
    let is_owner_or_backup =
        |host: &usize| [Some(pair.primary), pair.backup].contains(&Some(actor(host)));
    let owner_and_backup: Vec<usize> = hosts.into_iter().filter(is_owner_or_backup).collect();
    owner_and_backup.iter().for_each(|host| sim.kill(*host));
    for second in 0..10 {
        sim.run(SECOND);
        let counts = sim.take_counts();
        println!("second {second}: {counts:?}");
        assert!(counts.rejected == 0 && counts.admitted > 300, "{counts:?}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn reached_cap_is_enforced_when_nodes_die_or_freeze() {
    // The later seeds cover an owner that freezes while lending to itself, and an owner that
    // returns while others use permits from its backup.
    for seed in cases([93, 104, 140]) {
        assert_cap_enforced_during_failures(Simulation::new(seed, LAN, 3, 12));
    }
}

/// Kills and then freezes each of three nodes in turn. Asserts that the nodes never hold more than
/// the cap of 12 permits, apart from connections admitted without the owner's confirmation.
fn assert_cap_enforced_during_failures(mut sim: Simulation) {
    for (host, kill) in cases([(0, true), (1, true), (2, true), (0, false), (1, false), (2, false)])
    {
        match kill {
            true => sim.kill(host),
            false => sim.freeze(host, SECOND),
        }
        // The node may have held all permits. They are lent again once its death is detected.
        sim.run(SECOND * if kill { 10 } else { 3 });
        let counts = sim.take_counts();
        println!("{} {host}: {counts:?}", if kill { "killed" } else { "froze" });
        assert!(counts.rejected > 100 && counts.admitted > 100, "{counts:?}");
        assert!(counts.peak_held <= 12 + counts.unconfirmed, "{counts:?}");
        // A node that starts alone has the whole cap until it meets the others.
        sim.rate = 0.0;
        if kill {
            sim.start(host);
        }
        sim.run(4 * SECOND);
        sim.rate = 0.3;
        sim.run(SECOND);
        sim.take_counts();
    }
}
