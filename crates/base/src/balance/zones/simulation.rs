//! Nodes with random arrivals, which receive each other's rates one second late.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::balance::{LoadTable, Loads, Policy, Selector, WeightedBackend};
use crate::common::time;

const ZONES: [&str; 3] = ["a", "b", "c"];
const NODES_PER_ZONE: usize = 2;
const SEED: u64 = 1;

struct Node {
    table: Arc<LoadTable>,
    demand: ZoneDemand,
    split: ZoneSplit,
    seed: u64,
    picks: u64,
}

struct Simulation {
    nodes: Vec<Node>,
    /// The number of equal backends in each zone.
    backends: [u64; 3],
    now: Instant,
    rng: StdRng,
}

#[derive(Debug)]
struct Outcome {
    /// The busiest backend's traffic as a multiple of its fair share.
    max_load: f64,
    cross_zone: f64,
    /// The smallest `cross_zone` that allows a `max_load` of 1.2.
    min_cross_zone: f64,
}

struct Idle;

impl Loads for Idle {
    fn load(&self, _: usize) -> u32 {
        0
    }
}

impl Simulation {
    fn new(backends: [u64; 3]) -> Self {
        let (now, mut rng) = (time::now(), StdRng::seed_from_u64(SEED));
        let weights: Vec<_> = ZONES.into_iter().map(Some).zip(backends).collect();
        let nodes = (0..ZONES.len() * NODES_PER_ZONE).map(|index| {
            let table = Arc::new(LoadTable::default());
            let zone = Some(ZONES[index / NODES_PER_ZONE].into());
            let demand = ZoneDemand::new(Arc::clone(&table), "web".into(), zone, now);
            let split = ZoneSplit::new(&demand, &weights);
            Node { table, demand, split, seed: rng.random(), picks: 0 }
        });
        let nodes = nodes.collect();
        Simulation { nodes, backends, now, rng }
    }

    /// Sends `rate` requests per second, of which each zone's nodes receive the given percentage.
    fn run(&mut self, percentages: [usize; 3], rate: u32, seconds: u32) -> Outcome {
        let origins: Vec<usize> = (0..3).flat_map(|zone| vec![zone; percentages[zone]]).collect();
        let selectors = self.backends.map(|count| {
            let backends: Vec<_> = (0..count).map(|id| WeightedBackend { id, weight: 1 }).collect();
            Selector::new(Policy::WeightedRoundRobin, &backends)
        });
        let mut served = self.backends.map(|count| vec![0_u32; count as usize]);
        let (mut arrived, mut cross_zone) = ([0_u32; 3], 0_u32);
        for _ in 0..seconds {
            self.advance();
            for _ in 0..rate {
                let origin = origins[self.rng.random_range(0..origins.len())];
                let offset = self.rng.random_range(0..NODES_PER_ZONE);
                let node = &mut self.nodes[origin * NODES_PER_ZONE + offset];
                node.demand.record_selection();
                node.picks += 1;
                let seed = PickSeed::new(node.seed, node.picks, 0);
                let zone = node.split.pick(seed).unwrap();
                served[zone][selectors[zone].candidates(seed, &Idle).next().unwrap()] += 1;
                arrived[origin] += 1;
                cross_zone += u32::from(zone != origin);
            }
        }
        let total = f64::from(rate * seconds);
        let fair_share = total / self.backends.iter().sum::<u64>() as f64;
        let excess = |zone: usize| {
            (f64::from(arrived[zone]) - 1.2 * fair_share * self.backends[zone] as f64).max(0.0)
        };
        Outcome {
            max_load: f64::from(served.into_iter().flatten().max().unwrap()) / fair_share,
            cross_zone: f64::from(cross_zone) / total,
            min_cross_zone: (0..3).map(excess).sum::<f64>() / total,
        }
    }

    /// Delivers the previous rates, and then measures new rates.
    fn advance(&mut self) {
        let rows: Vec<_> = self.nodes.iter().flat_map(|node| node.table.entries()).collect();
        let mut sums: HashMap<u64, u64> = HashMap::new();
        for row in &rows {
            *sums.entry(row.key.id()).or_default() += u64::from(row.own);
        }
        for row in &rows {
            row.loads[0].update_elsewhere(sums[&row.key.id()] - u64::from(row.own), 1.0);
        }
        self.now += Duration::from_secs(1);
        self.nodes.iter().for_each(|node| node.demand.sample(self.now));
    }
}

#[test]
#[ignore = "release: simulates five minutes of traffic for seven layouts"]
fn uneven_zones_stay_within_capacity_with_little_cross_zone_traffic() {
    for (backends, percentages) in [
        ([2, 2, 2], [34, 33, 33]),
        ([4, 1, 1], [66, 17, 17]),
        ([1, 2, 5], [34, 33, 33]),
        ([2, 2, 2], [70, 20, 10]),
        ([1, 2, 3], [60, 30, 10]),
        ([2, 2, 2], [100, 0, 0]),
        ([0, 2, 4], [34, 33, 33]),
    ] {
        let mut simulation = Simulation::new(backends);
        // The rates must recover from different traffic within 10 s.
        simulation.run([0, 10, 90], 5000, 10);
        simulation.run(percentages, 5000, 10);
        let outcome = simulation.run(percentages, 5000, 300);
        println!("seed {SEED}, backends {backends:?}, traffic {percentages:?}: {outcome:.3?}");
        assert!(outcome.max_load <= 1.2);
        assert!(outcome.cross_zone <= 1.05 * outcome.min_cross_zone);
    }
}

#[test]
fn rare_connections_do_not_pile_up_in_one_zone() {
    let outcome = Simulation::new([1, 1, 1]).run([80, 10, 10], 1, 5000);
    assert!(outcome.max_load < 1.3 && outcome.cross_zone < 0.45, "seed {SEED}: {outcome:?}");
}

#[test]
fn idle_cluster_expects_even_traffic() {
    assert_eq!(Simulation::new([2, 2, 2]).run([34, 33, 33], 100, 1).cross_zone, 0.0);
}
