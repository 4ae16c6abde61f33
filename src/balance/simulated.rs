//! Simulates the policies in virtual time, with real load counters and selectors. The simulated
//! backends queue requests, pause, fail fast or start cold.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Times are in microseconds.
const MS: u64 = 1000;
const SECOND: u64 = 1000 * MS;

/// A backend that processes four requests concurrently.
#[derive(Default)]
struct Server {
    load: BackendLoad,
    working: u32,
    /// Arrival times of the queued requests.
    queue: VecDeque<u64>,
    /// A multiplier for its service time.
    slowness: u64,
    fails: bool,
    paused_until: u64,
    served: u32,
}

struct World {
    servers: Vec<Server>,
    selector: Selector,
    rng: StdRng,
    now: u64,
    next: u64,
    numbers: u64,
    /// Requests per second.
    rate: f64,
    /// The end time, backend and arrival time of each request in progress.
    ends: BinaryHeap<Reverse<(u64, usize, u64)>>,
    latencies: Vec<u64>,
}

/// The loads as a pick sees them at one point in time.
struct Now<'a>(&'a [Server], Duration);

impl Loads for Now<'_> {
    fn load(&self, index: usize) -> u32 {
        self.0[index].load.load()
    }

    fn failure_penalty(&self, index: usize) -> u64 {
        self.0[index].load.failures.handicap(|| self.1)
    }

    fn latency(&self, index: usize) -> Option<f32> {
        self.0[index].load.latency.get(self.1)
    }
}

impl World {
    fn new(policy: Policy, slowness: &[u64], rate: f64) -> World {
        let weighted: Vec<_> =
            (0..slowness.len()).map(|id| WeightedBackend { id: id as u64, weight: 1 }).collect();
        let server = |&slowness| Server { slowness, ..Server::default() };
        World {
            servers: slowness.iter().map(server).collect(),
            selector: Selector::new(policy, &weighted),
            rng: StdRng::seed_from_u64(3),
            now: SECOND,
            next: SECOND,
            numbers: 0,
            rate,
            ends: BinaryHeap::new(),
            latencies: Vec::new(),
        }
    }

    fn random(&mut self) -> f64 {
        -self.rng.random::<f64>().max(1e-12).ln()
    }

    fn run(&mut self, time: u64) {
        let until = self.now + time;
        while self.now < until {
            let end = self.ends.peek().map_or(u64::MAX, |Reverse((end, ..))| *end);
            self.now = end.min(self.next).min(until);
            if self.now == end {
                self.finish();
            } else if self.now == self.next {
                self.arrive();
            }
        }
    }

    fn arrive(&mut self) {
        self.next += (1e6 / self.rate * self.random()) as u64;
        let seed = PickSeed::new(9, self.numbers, 0);
        self.numbers += 1;
        let seen = Now(&self.servers, Duration::from_micros(self.now));
        let chosen = self.selector.candidates(seed, &seen).next().unwrap();
        self.servers[chosen].load.own.fetch_add(1, Relaxed);
        self.servers[chosen].queue.push_back(self.now);
        self.work(chosen);
    }

    /// Starts as many queued requests as the backend has capacity for.
    fn work(&mut self, index: usize) {
        while self.servers[index].working < 4
            && let Some(came) = self.servers[index].queue.pop_front()
        {
            let takes = (10e3 * (0.5 + 0.5 * self.random())) as u64;
            let server = &mut self.servers[index];
            server.working += 1;
            let takes = if server.fails { 100 } else { takes * server.slowness };
            self.ends.push(Reverse((self.now.max(server.paused_until) + takes, index, came)));
        }
    }

    fn finish(&mut self) {
        let Some(Reverse((now, index, came))) = self.ends.pop() else { return };
        let server = &mut self.servers[index];
        (server.working, server.served) = (server.working - 1, server.served + 1);
        server.load.own.fetch_sub(1, Relaxed);
        let at = Duration::from_micros(now);
        match server.fails {
            true => server.load.failures.failed(at),
            false => {
                server.load.failures.succeeded(|| at);
                server.load.latency.add(at, Duration::from_micros(now - came));
                self.latencies.push(now - came);
            }
        }
        self.work(index);
    }

    /// The share of requests that went to `index` in this time, and the mean latency of all.
    fn measure(&mut self, time: u64, index: usize) -> (f64, f64) {
        self.latencies.clear();
        self.servers.iter_mut().for_each(|server| server.served = 0);
        self.run(time);
        let all: u32 = self.servers.iter().map(|server| server.served).sum();
        let mean = self.latencies.iter().sum::<u64>() as f64 / self.latencies.len() as f64;
        (f64::from(self.servers[index].served) / f64::from(all), mean / MS as f64)
    }
}

const COUNTING: [Policy; 3] = [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma];

#[test]
fn peak_ewma_answers_sooner_where_backends_differ() {
    // The three fast backends can handle five times this rate.
    let mean = |policy| {
        let mut world = World::new(policy, &[10, 1, 1, 1], 250.0);
        world.run(5 * SECOND);
        let (slow, mean) = world.measure(60 * SECOND, 0);
        println!("{policy:?}: {:.1} % to the slow one, {mean:.1} ms", slow * 100.0);
        mean
    };
    mean(Policy::WeightedRoundRobin);
    let [least, two, peak] = COUNTING.map(mean);
    assert!(peak * 1.3 < least && peak * 1.3 < two, "{peak} ms; {least}, {two} ms");
}

#[test]
fn a_backend_that_fails_fast_is_tried_now_and_then_and_gets_its_share_when_it_is_well_again() {
    for policy in COUNTING {
        let mut world = World::new(policy, &[1; 4], 800.0);
        world.run(5 * SECOND);
        world.servers[0].fails = true;
        world.run(SECOND);
        let (failing, _) = world.measure(30 * SECOND, 0);
        world.servers[0].fails = false;
        world.run(10 * SECOND);
        let (well, _) = world.measure(10 * SECOND, 0);
        println!("{policy:?}: {:.2} %, then {:.1} %", failing * 100.0, well * 100.0);
        assert!(failing > 0.0 && failing < 0.02 && well > 0.2, "{policy:?}: {failing}, {well}");
    }
}

#[test]
fn a_backend_that_paused_or_begins_cold_is_not_flooded_and_comes_back() {
    for what in ["a pause", "a cold start"] {
        let mut world = World::new(Policy::PeakEwma, &[1; 4], 800.0);
        world.run(5 * SECOND);
        match what {
            "a pause" => world.servers[0].paused_until = world.now + 2 * SECOND,
            _ => world.servers[0] = Server { slowness: 50, ..Server::default() },
        }
        let mut most = 0;
        for _ in 0..200 {
            world.run(10 * MS);
            most = most.max(world.servers[0].load.own());
        }
        // An even share would be 200 requests per second.
        assert!(most < 40, "{what}: {most} at once");
        world.servers[0].slowness = 1;
        world.run(20 * SECOND);
        let (share, _) = world.measure(10 * SECOND, 0);
        assert!(share > 0.2, "{what}: {share}");
    }
}

#[test]
fn a_failing_backend_gets_at_most_its_share_when_the_others_hold_long_sessions() {
    for policy in COUNTING {
        for per_second in [0.05, 1.0, 100.0] {
            let mut world = World::new(policy, &[1; 3], per_second);
            world.servers[0].fails = true;
            for server in &world.servers[1..] {
                server.load.own.store(500, Relaxed);
            }
            let (share, _) = world.measure((3000.0 / per_second) as u64 * SECOND, 0);
            assert!(share < 0.35, "{policy:?} at {per_second}/s: {share}");
        }
    }
}

#[test]
fn a_burst_of_failures_does_not_starve_a_backend_at_low_load() {
    for policy in COUNTING {
        for failures in [1, 2, 5, 10] {
            let mut world = World::new(policy, &[1; 3], 20.0);
            world.run(5 * SECOND);
            let now = Duration::from_micros(world.now);
            (0..failures).for_each(|_| world.servers[0].load.failures.failed(now));
            let (share, _) = world.measure(20 * SECOND, 0);
            assert!(share > 0.15, "{policy:?} after {failures} failures: {share}");
        }
    }
}
