//! Simulates the limit in virtual time against servers whose latency grows with load.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

mod clients;

/// A server that shares its CPUs among all requests. Requests beyond the CPU count add overhead, as
/// context switches and cache misses do.
#[derive(Clone, Copy)]
struct Server {
    /// The number of requests that it can process at full speed.
    cpus: f64,
    /// CPU time per request, in milliseconds.
    work: f64,
    /// The overhead that each request beyond the CPU count adds to all requests.
    overhead: f64,
    /// Milliseconds that each request waits for a dependency such as a database.
    dependency_wait: f64,
}

impl Server {
    /// Returns the CPU time that each request receives per millisecond.
    fn speed(&self, active: usize) -> f64 {
        let active = active as f64;
        let excess = (active - self.cpus).max(0.0);
        (self.cpus / active.max(self.cpus)) / (1.0 + self.overhead * excess)
    }
}

const SERVER: Server = Server { cpus: 20.0, work: 20.0, overhead: 0.01, dependency_wait: 0.0 };

/// An in-flight request.
#[derive(Clone, Copy)]
struct Request {
    node: usize,
    arrived_at: f64,
    /// The remaining CPU time, or `None` for a long poll.
    work: Option<f64>,
    ends_at: f64,
}

/// Several nodes, each with its own limit, that send requests to one server. Times are in
/// milliseconds.
struct Simulation {
    rng: StdRng,
    origin: Instant,
    now: f64,
    server: Server,
    nodes: Vec<Gradient>,
    started: Vec<u64>,
    /// A fixed limit to use instead of the adaptive one.
    fixed_limit: Option<u32>,
    in_flight: Vec<Request>,
    /// The in-flight count that each node last gossiped.
    gossiped: Vec<u32>,
    next_gossip: f64,
    /// Response latencies since the last measurement started.
    latencies: Vec<f64>,
    rejected: u32,
    next_arrival: f64,
    /// Requests per second.
    rate: f64,
}

impl Simulation {
    fn new(nodes: usize, max: u32, rate: f64) -> Simulation {
        let origin = Instant::now();
        Simulation {
            rng: StdRng::seed_from_u64(5),
            origin,
            now: 0.0,
            server: SERVER,
            nodes: (0..nodes).map(|_| Gradient::new(max, origin, Duration::ZERO)).collect(),
            started: vec![0; nodes],
            fixed_limit: None,
            in_flight: Vec::new(),
            gossiped: vec![0; nodes],
            next_gossip: 0.0,
            latencies: Vec::new(),
            rejected: 0,
            next_arrival: 0.0,
            rate,
        }
    }

    /// Changes the random seed.
    fn with_seed(mut self, seed: u64) -> Simulation {
        self.rng = StdRng::seed_from_u64(seed);
        self
    }

    fn sample_exponential(&mut self) -> f64 {
        -self.rng.random::<f64>().max(1e-12).ln()
    }

    fn instant_at(&self, ms: f64) -> Instant {
        self.origin + Duration::from_secs_f64(ms / 1000.0)
    }

    fn in_flight_on(&self, node: usize) -> u32 {
        self.in_flight.iter().filter(|request| request.node == node).count() as u32
    }

    /// Admits a request on `node` if its limit allows. `work` is its CPU time in milliseconds, or
    /// `None` for a long poll that lasts until `ends_at`.
    fn try_admit(&mut self, node: usize, work: Option<f64>, ends_at: f64) -> bool {
        let now = self.instant_at(self.now);
        let limit = self.fixed_limit.unwrap_or_else(|| self.nodes[node].limit());
        let admitted = self.in_flight_on(node) < limit
            || self.fixed_limit.is_none() && self.nodes[node].raise_limit_if_stalled(now);
        if admitted {
            self.started[node] += 1;
            self.in_flight.push(Request { node, arrived_at: self.now, work, ends_at });
        }
        admitted
    }

    /// Advances virtual time by `seconds`, processing CPU work, completions, gossip and arrivals.
    fn run(&mut self, seconds: f64) {
        let end = self.now + seconds * 1000.0;
        while self.now < end {
            let needs_cpu = |r: &&Request| r.work.is_some_and(|work| work > 0.0);
            let speed = self.server.speed(self.in_flight.iter().filter(needs_cpu).count());
            let next_event_of = |r: &Request| match r.work {
                Some(work) if work > 0.0 => self.now + work / speed,
                _ => r.ends_at,
            };
            let earliest_event =
                self.in_flight.iter().map(next_event_of).fold(f64::INFINITY, f64::min);
            let event_time = earliest_event.min(self.next_arrival).min(end).max(self.now);
            let elapsed = event_time - self.now;
            self.now = event_time;
            for request in &mut self.in_flight {
                if let Some(work) = &mut request.work
                    && *work > 0.0
                {
                    *work -= elapsed * speed;
                    if *work < 1e-9 {
                        *work = 0.0;
                        request.ends_at = event_time + self.server.dependency_wait;
                    }
                }
            }
            while let Some(index) = self.in_flight.iter().position(|r| {
                r.ends_at <= event_time + 1e-9 && r.work.is_none_or(|work| work == 0.0)
            }) {
                let Request { node, arrived_at, work, .. } = self.in_flight[index];
                let (count, latency_ms) = (self.in_flight_on(node), event_time - arrived_at);
                let now = self.instant_at(event_time);
                let latency = Duration::from_secs_f64(latency_ms / 1000.0);
                let ending = Ending { took: latency, tells: Tells::Latency };
                let remote_in_flight = self.gossiped.iter().sum::<u32>() - self.gossiped[node];
                let load = RequestCounts {
                    started: self.started[node],
                    in_flight: count,
                    remote_in_flight,
                };
                self.nodes[node].record_completion(now, ending, load);
                self.in_flight.swap_remove(index);
                if work.is_some() {
                    self.latencies.push(latency_ms);
                }
            }
            if self.next_gossip <= event_time {
                self.next_gossip = event_time + 200.0;
                self.gossiped = (0..self.nodes.len()).map(|node| self.in_flight_on(node)).collect();
            }
            if self.next_arrival <= event_time {
                self.next_arrival = event_time + 1000.0 / self.rate * self.sample_exponential();
                // The work varies by a factor of about ten.
                let work = self.server.work * (0.25 + 0.75 * self.sample_exponential());
                let node = self.rng.random_range(0..self.nodes.len());
                if !self.try_admit(node, Some(work), f64::INFINITY) {
                    self.rejected += 1;
                }
            }
        }
    }

    /// Measures throughput, median and p99 latency, and the rejected fraction over `seconds`.
    fn measure(&mut self, seconds: f64) -> Measurement {
        (self.latencies, self.rejected) = (Vec::new(), 0);
        self.run(seconds);
        self.latencies.sort_by(f64::total_cmp);
        let quantile = |share: f64| {
            let index = (self.latencies.len() as f64 * share) as usize;
            self.latencies.get(index).copied().unwrap_or(f64::INFINITY)
        };
        let total = self.latencies.len() as f64 + f64::from(self.rejected);
        Measurement {
            rate: self.latencies.len() as f64 / seconds,
            median: quantile(0.5),
            p99: quantile(0.99),
            rejected: f64::from(self.rejected) / total,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    rate: f64,
    median: f64,
    p99: f64,
    rejected: f64,
}

/// The maximum throughput of [`SERVER`], in requests per second.
const CAPACITY: f64 = 1000.0;

#[test]
fn server_below_capacity_is_never_limited() {
    let mut sim = Simulation::new(1, 1000, CAPACITY * 0.7);
    sim.run(1.0);
    for _ in 0..6 {
        let measured = sim.measure(10.0);
        assert_eq!(measured.rejected, 0.0, "{measured:?}");
    }
    // A period of very low traffic must not cause rejections either.
    sim.rate = 5.0;
    assert_eq!(sim.measure(60.0).rejected, 0.0);
    sim.rate = CAPACITY * 0.7;
    let measured = sim.measure(20.0);
    assert!(measured.rejected < 0.01, "{measured:?}");
}

#[test]
#[ignore = "slow without optimization"]
fn overloaded_server_keeps_its_throughput() {
    // Include a server that is overloaded from the start, so that its baseline was never observed.
    for (nodes, initial_load) in [(1, 0.7), (3, 0.7), (10, 0.7), (1, 2.0), (3, 2.0)] {
        let mut sim = Simulation::new(nodes, 1000, CAPACITY * initial_load);
        sim.run(20.0);
        sim.rate = CAPACITY * 2.0;
        sim.run(10.0);
        for _ in 0..5 {
            let measured = sim.measure(20.0);
            println!("{nodes} nodes, {initial_load} before: {measured:?}");
            // Without a limit, it serves 200 requests per second with a median latency above one
            // second.
            let (rate, median) = if nodes > 3 { (0.65, 80.0) } else { (0.75, 60.0) };
            assert!(
                measured.rate > CAPACITY * rate && measured.median < median,
                "{nodes} nodes: {measured:?}"
            );
        }
    }
}

/// The server becomes slower because a dependency does, not because of load. The limit must stop
/// rejecting requests within seconds, and still handle real overload afterwards.
#[test]
fn intrinsic_slowdown_limits_only_briefly() {
    for (dependency_wait, seconds) in [(30.0, 1.0), (100.0, 1.0), (200.0, 2.0), (1000.0, 6.0)] {
        let mut sim = Simulation::new(1, 1000, CAPACITY * 0.5);
        sim.run(10.0);
        sim.server.dependency_wait = dependency_wait;
        sim.run(seconds);
        let measured = sim.measure(10.0);
        assert!(measured.rejected < 0.001, "{dependency_wait} ms: {measured:?}");
        // The server recovers.
        sim.server.dependency_wait = 0.0;
        sim.run(5.0);
        sim.rate = CAPACITY * 2.0;
        sim.run(20.0);
        let measured = sim.measure(20.0);
        assert!(
            measured.rate > CAPACITY * 0.75 && measured.median < 60.0,
            "after {dependency_wait} ms: {measured:?}"
        );
    }
}

#[test]
#[ignore = "slow without optimization"]
fn long_polls_do_not_displace_other_requests() {
    let rates = (0..10).map(|seed| {
        let mut sim = Simulation::new(1, 1000, CAPACITY * 2.0).with_seed(seed);
        sim.run(5.0);
        // A 10-second long poll starts every 50 ms, so 200 are in flight.
        for second in 0..40 {
            for _ in 0..20 {
                let ends_at = sim.now + 10_000.0;
                sim.try_admit(0, None, ends_at);
                sim.run(0.05);
            }
            if second == 19 {
                (sim.latencies, sim.rejected) = (Vec::new(), 0);
            }
        }
        sim.latencies.len() as f64 / 20.0
    });
    let mut rates: Vec<f64> = rates.collect();
    rates.sort_by(f64::total_cmp);
    println!("other requests per second: {rates:?}");
    assert!(rates[0] > CAPACITY * 0.25 && rates[5] > CAPACITY * 0.65, "{rates:?}");
}

/// This server processes eight requests and queues the rest, so overload raises latency without
/// reducing throughput.
#[test]
fn queuing_backend_is_limited_to_acceptable_latency() {
    let in_flight = (0..20).map(|seed| {
        let mut sim = Simulation::new(1, 500, 32.0).with_seed(seed);
        sim.server = Server { cpus: 8.0, work: 50.0, overhead: 0.0, dependency_wait: 0.0 };
        sim.run(2.0);
        sim.rate = 1600.0;
        sim.run(15.0);
        let samples = (0..100).map(|_| {
            sim.run(0.05);
            sim.in_flight_on(0)
        });
        samples.sum::<u32>() / 100
    });
    let mut in_flight: Vec<u32> = in_flight.collect();
    in_flight.sort_unstable();
    println!("in flight: {in_flight:?}");
    // Twice the baseline latency is acceptable, which corresponds to 16 concurrent requests.
    assert!(in_flight[10] < 20 && in_flight[19] < 64, "{in_flight:?}");
}

#[test]
fn limit_grows_when_long_polls_fill_it() {
    let mut sim = Simulation::new(1, 1000, CAPACITY * 0.2);
    sim.nodes[0].limit = 10.0;
    for _ in 0..10 {
        assert!(sim.try_admit(0, None, 30_000.0));
    }
    sim.run(5.0);
    let measured = sim.measure(5.0);
    assert!(measured.rejected < 0.1, "{measured:?}");
}

/// A few very cheap requests during a quiet period must not make normal latency look like overload.
#[test]
fn fast_requests_at_idle_do_not_distort_the_baseline() {
    let mut sim = Simulation::new(1, 1000, 5.0);
    sim.server.work = 0.2;
    sim.run(120.0);
    (sim.server, sim.rate) = (SERVER, CAPACITY * 0.7);
    let measured = sim.measure(10.0);
    assert!(measured.rejected < 0.05, "{measured:?}");
    assert_eq!(sim.measure(10.0).rejected, 0.0);
}

#[test]
fn limit_falls_during_timeouts_and_recovers() {
    let (origin, timeout) = (Instant::now(), Duration::from_secs(5));
    let mut gradient = Gradient::new(1000, origin, Duration::ZERO);
    let (mut now, mut started, mut in_flight) = (origin, 0, 0);
    let mut run_round = |gradient: &mut Gradient, took, tells| {
        // Fill the limit, then end all requests at the same time.
        while in_flight < gradient.limit() {
            (in_flight, started) = (in_flight + 1, started + 1);
        }
        now += took;
        while in_flight > 0 {
            let load = RequestCounts { started, in_flight, remote_in_flight: 0 };
            gradient.record_completion(now, Ending { took, tells }, load);
            in_flight -= 1;
        }
    };
    (0..20).for_each(|_| run_round(&mut gradient, Duration::from_millis(100), Tells::Latency));
    assert_eq!(gradient.limit(), 1000);
    (0..100).for_each(|_| run_round(&mut gradient, timeout, Tells::AtLeast));
    assert!(gradient.limit() < 20, "{}", gradient.limit());
    (0..100).for_each(|_| run_round(&mut gradient, Duration::from_millis(100), Tells::Latency));
    assert_eq!(gradient.limit(), 1000);
}

/// `cargo test --lib adaptive_beside_fixed -- --ignored --nocapture` prints the table of
/// `docs/internals/benchmarks.md`.
#[test]
#[ignore = "release: prints a table"]
fn adaptive_beside_fixed() {
    let limits = [Some(10), Some(40), Some(400), None];
    let mut simulations = limits.map(|fixed_limit| {
        let mut sim = Simulation::new(1, 400, CAPACITY * 0.7);
        sim.fixed_limit = fixed_limit;
        sim.run(10.0);
        sim
    });
    println!("| the server | fixed, 10 | fixed, 40 | fixed, 400 | adaptive, at most 400 |");
    println!("| --- | ---: | ---: | ---: | ---: |");
    for (scenario, rate, server) in [
        ("asked for 0.7 of what it can do", 0.7, SERVER),
        ("asked for twice as much", 2.0, SERVER),
        ("loses three quarters of its processors", 2.0, Server { cpus: 5.0, ..SERVER }),
        (
            "has them back, asked for 0.7, and waits 100 ms for a database",
            0.7,
            Server { dependency_wait: 100.0, ..SERVER },
        ),
    ] {
        let cells = simulations.each_mut().map(|sim| {
            (sim.rate, sim.server) = (CAPACITY * rate, server);
            let Measurement { rate, median, p99, .. } = sim.measure(60.0);
            format!("{rate:.0}/s; {median:.0}, {p99:.0} ms")
        });
        println!("| {scenario} | {} |", cells.join(" | "));
    }
}
