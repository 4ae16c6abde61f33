//! With default settings, a cluster decides like one bucket. The cases are drawn at random, because
//! errors hide between hand-picked ones. `BUCKET_CASES` sets their number.

use std::num::NonZeroU32;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate_limits::{Algorithm, LimitPlan};

use crate::fabric::{LAN, Links};
use crate::size::cases;
use crate::world::{Counts, World, even_demand, plan, skewed_demand};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Placement {
    OneNode,
    AllNodes,
    Skewed,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    seed: u64,
    nodes: usize,
    rate: f64,
    burst: f64,
    placement: Placement,
    /// The steady traffic before a batch, as a part of the rate.
    background: f64,
    batch_duration: Duration,
    /// The sustained demand, as a multiple of the rate.
    overload: f64,
}

impl Case {
    fn draw(seed: u64, sizes: &[usize]) -> Case {
        let mut rng = StdRng::seed_from_u64(seed);
        let rate = 10_f64.powf(rng.random_range(0.0..3.5));
        let refill_seconds = 10_f64.powf(rng.random_range(-0.7..1.3)) * (30.0 / rate).max(1.0);
        Case {
            seed,
            nodes: sizes[rng.random_range(0..sizes.len())],
            rate,
            burst: (rate * refill_seconds).min(6000.0).ceil(),
            placement: [Placement::OneNode, Placement::AllNodes, Placement::Skewed]
                [rng.random_range(0..3)],
            background: rng.random_range(-0.3..0.6_f64).max(0.0),
            batch_duration: MS * [1, 10, 100][rng.random_range(0..3)],
            overload: 1.0 + 10_f64.powf(rng.random_range(-1.3..0.6)),
        }
    }

    fn world(&self) -> World {
        world(self.seed, self.nodes, &plan(self.rate, self.burst))
    }

    fn send(&self, world: &mut World, rate: f64, duration: Duration) {
        let demand = match self.placement {
            Placement::OneNode => vec![rate],
            Placement::AllNodes => even_demand(self.nodes, rate),
            Placement::Skewed => skewed_demand(self.nodes, rate),
        };
        world.run(duration, &demand);
    }

    /// Sends the background traffic, and then a batch of `bursts` times the burst.
    fn batch(&self, world: &mut World, bursts: f64) -> Counts {
        self.send(world, self.background * self.rate, 2 * SECOND);
        world.take_counts();
        let mut left = (bursts * self.burst) as u32;
        for steps_left in (1..=self.batch_duration.as_millis() as u32).rev() {
            for _ in 0..left / steps_left {
                let node = match self.placement {
                    Placement::OneNode => 0,
                    Placement::Skewed if world.fabric.rng.random_bool(0.9) => 0,
                    _ => world.fabric.rng.random_range(0..self.nodes),
                };
                world.connect(node);
                world.fabric.wake_if_urgent(node);
                left -= 1;
            }
            world.run(MS, &[]);
        }
        finish(world)
    }

    /// Describes each way in which the cluster differs from one bucket.
    fn errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        let is_slow = self.rate <= 100.0 && self.burst >= 10.0 * self.rate;
        let mut compare = |label: &str, counts: Counts, tolerance: f64| {
            let ideal = (counts.arrived - counts.central_rejected) as f64;
            let error = counts.admitted as f64 - ideal;
            println!("{label}: {error:+} of {ideal} in {self:.2?}");
            // A token can refill while a request waits for its owner.
            if error.abs() > 1.0 + if is_slow { 0.0 } else { tolerance * ideal } {
                errors.push(format!("{label}: {error:+} of {ideal} in {self:.2?}"));
            }
        };
        let mut world = self.world();
        let burst = self.batch(&mut world, 2.0);
        let excess =
            if is_slow { 0 } else { burst.central_rejected.saturating_sub(burst.rejected) };
        compare("burst", burst, 0.10);
        self.send(&mut world, self.overload * self.rate, 10 * SECOND);
        let mut exhausted = finish(&mut world);
        // The client repays what the burst has exceeded.
        exhausted.admitted +=
            excess.min(exhausted.rejected.saturating_sub(exhausted.central_rejected));
        compare("exhausted", exhausted, 0.02);

        let mut world = self.world();
        self.send(&mut world, self.overload * self.rate, 10 * SECOND);
        compare("sustained", finish(&mut world), 0.02);

        let counts = self.batch(&mut self.world(), 0.95);
        if counts.rejected > counts.central_rejected {
            errors.push(format!("rejected {} within the limit in {self:.2?}", counts.rejected));
        }
        errors
    }
}

fn world(seed: u64, nodes: usize, plan: &LimitPlan) -> World {
    World::new(seed, LAN, nodes, plan, |_| {})
}

/// Waits until all requests are decided, and takes the counts.
fn finish(world: &mut World) -> Counts {
    world.run(300 * MS, &[]);
    let counts = world.take_counts();
    assert_eq!(counts.arrived, counts.admitted + counts.rejected);
    counts
}

fn check_random_cases(count: u64, sizes: &[usize]) {
    let count = std::env::var("BUCKET_CASES").map_or(count, |count| count.parse().unwrap());
    let errors: Vec<_> =
        cases(0..count).flat_map(|seed| Case::draw(seed, sizes).errors()).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

#[test]
#[ignore = "slow without optimization"]
fn random_limits_match_one_bucket() {
    check_random_cases(40, &[2, 3, 3, 5, 10, 10]);
}

#[test]
#[ignore = "release: takes minutes"]
fn random_limits_match_one_bucket_on_100_nodes() {
    check_random_cases(3, &[100]);
}

#[test]
fn steady_traffic_well_within_a_fast_limit_does_not_wait() {
    for (nodes, rate) in cases([(3, 50.0), (10, 50.0), (3, 1000.0), (10, 1000.0), (30, 1000.0)]) {
        for demand in [vec![rate / 2.0], even_demand(nodes, rate / 2.0)] {
            let mut world = world(1, nodes, &plan(rate, rate));
            world.run(5 * SECOND, &demand);
            assert_eq!((finish(&mut world).rejected, world.waits.len()), (0, 0), "{nodes} {rate}");
        }
    }
}

/// One round trip recalls the leases, and another obtains their tokens.
#[test]
fn batch_within_the_burst_waits_for_two_round_trips() {
    let links = Links { latency: Duration::from_micros(100), jitter: Duration::ZERO, ..LAN };
    for node in 0..3 {
        let mut world = World::new(1, links, 3, &plan(20.0, 100.0), |_| {});
        world.run(SECOND, &[]);
        for _ in 0..95 {
            world.connect(node);
        }
        world.fabric.wake_if_urgent(node);
        assert_eq!(finish(&mut world).rejected, 0);
        let longest = *world.waits.iter().max().unwrap();
        assert!(longest <= MS, "node {node}: {longest:?}");
    }
}

#[test]
fn silent_owner_delays_a_fast_limit_only_briefly() {
    let mut world = world(1, 3, &plan(200.0, 200.0));
    let owner = world.owner();
    let mut demand = even_demand(3, 900.0);
    demand[owner] = 0.0;
    world.run(SECOND, &demand);
    world.fabric.stall(owner, 2 * SECOND);
    world.run(4 * SECOND, &demand);
    let admitted = finish(&mut world).admitted;
    assert!(admitted.abs_diff(1200) <= 60, "{admitted}");
    assert!(world.waits.iter().all(|wait| *wait < 250 * MS), "{:?}", world.waits.iter().max());
}

#[test]
fn owner_that_resumes_rejects_no_client_within_its_rate() {
    for stall in cases([2000, 100, 200, 700, 6000]) {
        let mut world = world(1, 3, &plan(200.0, 100.0));
        let owner = world.owner();
        let mut demand = even_demand(3, 260.0);
        demand[owner] = 0.0;
        world.run(SECOND, &demand);
        world.fabric.stall(owner, stall * MS);
        world.run(stall * MS + 4 * SECOND, &demand);
        assert_eq!(finish(&mut world).rejected, 0, "after {stall} ms");
    }
}

#[test]
fn fast_fixed_window_admits_its_limit() {
    let algorithm = Algorithm::FixedWindow { limit: NonZeroU32::new(400).unwrap(), window: SECOND };
    for nodes in cases([3, 10]) {
        let mut world = world(1, nodes, &LimitPlan { algorithm, ..plan(1.0, 1.0) });
        world.run(3 * SECOND, &even_demand(nodes, 370.0));
        assert_eq!(finish(&mut world).rejected, 0);
        world.run(3 * SECOND, &even_demand(nodes, 4000.0));
        let fullest = world.max_in_fixed_window(SECOND);
        assert!(fullest.abs_diff(400) <= 8, "{nodes} nodes: {fullest}");
    }
}
