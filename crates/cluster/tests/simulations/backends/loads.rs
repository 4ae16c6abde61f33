//! Cluster-wide backend load in virtual time. Selectors, gauges and gossip machines are real, and
//! clients and backends are simulated.
//!
//! `cargo test --test simulations -- --ignored --nocapture measure_load_view_gain` prints the table in
//! `docs/internals/cluster.md`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate_base::balance::{
    BackendLoad, Loads, PARTS, PickSeed, Policy, Selector, WeightedBackend,
};
use tidegate_base::common::{BackendKey, RuleName};
use tidegate_cluster::wire::Kind;

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

/// The load that a selector sees.
#[derive(Clone, Copy, Debug, PartialEq)]
enum LoadView {
    /// This node's connections alone.
    Node,
    /// The cluster's connections, as in production.
    Cluster,
    /// This node's count plus the peers' last reports, to demonstrate herding.
    Naive,
    /// The true load without delay, which is the best possible case.
    Ideal,
}

/// Gauges as one node sees them.
struct NodeLoads<'a> {
    gauges: &'a [Vec<Arc<BackendLoad>>],
    node: usize,
    view: LoadView,
}

impl Loads for NodeLoads<'_> {
    /// The connection count of backend `index`, as this node sees it under `self.view`.
    fn load(&self, index: usize) -> u32 {
        let gauge = &self.gauges[self.node][index];
        match self.view {
            LoadView::Node => gauge.own(),
            LoadView::Cluster | LoadView::Naive => gauge.load(),
            LoadView::Ideal => self.gauges.iter().map(|node_gauges| node_gauges[index].own()).sum(),
        }
    }

    /// The load that the selector compares, in units of `1 / PARTS` of a connection.
    fn effective_load(&self, index: usize) -> u64 {
        match self.view {
            LoadView::Cluster => self.gauges[self.node][index].effective_load(),
            _ => u64::from(self.load(index)) * PARTS,
        }
    }
}

/// Client arrivals and backend speeds.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    policy: Policy,
    /// Connections per second across all nodes.
    rate: f64,
    /// The fraction that goes to the busy node. The other nodes share the rest equally.
    busy_fraction: f64,
    /// How often the busy node changes.
    shift_interval: Option<Duration>,
    /// Mean connection lifetime at the fastest backend, in seconds. The slowest takes four times as
    /// long.
    mean_lifetime: f64,
    backends: usize,
}

struct Simulation {
    fabric: Fabric,
    traffic: Traffic,
    view: LoadView,
    rng: StdRng,
    selector: Selector,
    gauges: Vec<Vec<Arc<BackendLoad>>>,
    pick_counts: Vec<u64>,
    next_arrival: Instant,
    /// The node that receives most clients.
    busy_node: usize,
    busy_until: Option<Instant>,
    /// Open connections, as (close time, node, backend).
    open_connections: BinaryHeap<Reverse<(Instant, usize, usize)>>,
}

impl Simulation {
    fn new(seed: u64, links: Links, nodes: usize, traffic: Traffic, view: LoadView) -> Simulation {
        let fabric = Fabric::cluster(seed, links, nodes);
        let key = |number: usize| BackendKey {
            rule: RuleName::from("web"),
            address: ([10, 9, 9, 9], number as u16 + 1).into(),
        };
        let gauges = fabric.hosts.iter().map(|host| {
            (0..traffic.backends).map(|backend| host.loads.add(&key(backend))).collect()
        });
        let members: Vec<WeightedBackend> =
            (0..traffic.backends).map(|id| WeightedBackend { id: id as u64, weight: 1 }).collect();
        Simulation {
            gauges: gauges.collect(),
            selector: Selector::new(traffic.policy, &members),
            pick_counts: vec![0; nodes],
            next_arrival: fabric.now,
            busy_node: 0,
            busy_until: traffic.shift_interval.map(|shift_interval| fabric.now + shift_interval),
            open_connections: BinaryHeap::new(),
            rng: StdRng::seed_from_u64(seed),
            fabric,
            traffic,
            view,
        }
    }

    /// Advances in 1 ms steps that close and open connections, and calls `observe` after each step.
    fn run(&mut self, duration: Duration, mut observe: impl FnMut(&Simulation)) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.fabric.run(STEP);
            while let Some(&Reverse((at, node, backend))) = self.open_connections.peek()
                && at <= self.fabric.now
            {
                self.open_connections.pop();
                self.gauges[node][backend].own.fetch_sub(1, Relaxed);
            }
            while self.next_arrival <= self.fabric.now {
                self.open_connection();
            }
            observe(self);
        }
    }

    /// Opens a connection on a random node to the backend that its selector picks, and schedules
    /// the next arrival. Arrival gaps and lifetimes are exponentially distributed.
    fn open_connection(&mut self) {
        let gap = -self.rng.random::<f64>().max(1e-12).ln() / self.traffic.rate;
        self.next_arrival += SECOND.mul_f64(gap);
        let nodes = self.gauges.len();
        if let (Some(until), Some(shift_interval)) = (self.busy_until, self.traffic.shift_interval)
            && until <= self.fabric.now
        {
            self.busy_node = (self.busy_node + 1) % nodes;
            self.busy_until = Some(until + shift_interval);
        }
        let offset = match self.rng.random_bool(self.traffic.busy_fraction) {
            true => 0,
            false => self.rng.random_range(1..nodes),
        };
        let node = (self.busy_node + offset) % nodes;
        let pick_seed = PickSeed::new(node as u64 * 77, self.pick_counts[node], self.rng.random());
        self.pick_counts[node] += 1;
        let loads = NodeLoads { gauges: &self.gauges, node, view: self.view };
        let backend = self.selector.candidates(pick_seed, &loads).next().unwrap();
        self.gauges[node][backend].own.fetch_add(1, Relaxed);
        // Lifetimes range from 1 to 4 times that of the fastest backend.
        let lifetime_factor = 1.0 + 3.0 * backend as f64 / (self.traffic.backends - 1) as f64;
        let lifetime = -self.rng.random::<f64>().max(1e-12).ln()
            * self.traffic.mean_lifetime
            * lifetime_factor;
        self.open_connections.push(Reverse((
            self.fabric.now + SECOND.mul_f64(lifetime),
            node,
            backend,
        )));
    }

    /// The actual number of connections at each backend.
    fn actual_loads(&self) -> Vec<f64> {
        let total_at = |backend: usize| -> u32 {
            self.gauges.iter().map(|node_gauges| node_gauges[backend].own()).sum()
        };
        (0..self.traffic.backends).map(|backend| f64::from(total_at(backend))).collect()
    }

    /// Standard deviation of the backends' connections over their mean, averaged over `duration`.
    fn measure_imbalance(&mut self, duration: Duration) -> f64 {
        let (mut sum, mut samples) = (0.0, 0.0);
        self.run(duration, |sim| {
            let actual = sim.actual_loads();
            let mean = actual.iter().sum::<f64>() / actual.len() as f64;
            let square = |load: &f64| (load - mean).powi(2);
            let deviation = (actual.iter().map(square).sum::<f64>() / actual.len() as f64).sqrt();
            sum += deviation / mean.max(1.0);
            samples += 1.0;
        });
        sum / samples
    }
}

/// Simulates `traffic` for 60 s after a warm-up. Returns the mean imbalance between the backends:
/// the standard deviation of their connection counts, divided by the mean count.
fn simulate_imbalance(nodes: usize, links: Links, traffic: Traffic, view: LoadView) -> f64 {
    let mut sim = Simulation::new(71, links, nodes, traffic, view);
    sim.run(10 * SECOND, |_| {});
    // Every node is the busy one at least twice.
    sim.measure_imbalance(60 * SECOND)
}

/// Sends 90% of the clients to one node, which changes every three seconds. Backends differ in
/// speed.
const SKEWED: Traffic = Traffic {
    policy: Policy::LeastConnections,
    rate: 100.0,
    busy_fraction: 0.9,
    shift_interval: Some(Duration::from_secs(3)),
    mean_lifetime: 1.0,
    backends: 8,
};

/// Prints a table of the backend imbalance under each load view, for the documentation. Each minimum
/// gain is somewhat below the documented figures. A gain below 1 means that local counts are better.
#[test]
#[ignore = "release: measures for minutes"]
fn measure_load_view_gain() {
    println!(
        "| nodes | clients | policy | own counts | cluster view | gain | all counts in full | the truth |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
    let mut out_of_bounds = Vec::new();
    for nodes in [3, 10] {
        let even = 1.0 / nodes as f64;
        for (label, busy_fraction, shift_interval, rate, min_gain) in [
            ("90/10, moving", 0.9, SKEWED.shift_interval, 100.0, 1.8),
            ("90/10, moving", 0.9, SKEWED.shift_interval, 1000.0, 1.0),
            ("90/10, staying", 0.9, None, 100.0, 1.1),
            ("even", even, None, 100.0, 1.0),
            ("even", even, None, 1000.0, 0.6),
            ("even, few", even, None, 20.0, 0.9),
        ] {
            for policy in [Policy::LeastConnections, Policy::PowerOfTwo] {
                let traffic = Traffic { policy, busy_fraction, shift_interval, rate, ..SKEWED };
                let [local, cluster, naive, ideal] =
                    [LoadView::Node, LoadView::Cluster, LoadView::Naive, LoadView::Ideal]
                        .map(|view| simulate_imbalance(nodes, LAN, traffic, view) * 100.0);
                let gain = local / cluster;
                let row = format!(
                    "| {nodes} | {label}, {rate}/s | {policy:?} | {local:.1} % | {cluster:.1} % | {gain:.1} | {naive:.1} % | {ideal:.1} % |"
                );
                println!("{row}");
                if gain < min_gain {
                    out_of_bounds.push(row);
                }
            }
        }
    }
    assert!(out_of_bounds.is_empty(), "{out_of_bounds:#?}");
}

/// With 90% of the clients on one node, balancing on cluster-wide connection counts at least halves
/// the imbalance between backends, compared with balancing on local counts.
#[test]
#[ignore = "slow without optimization"]
fn cluster_load_view_halves_imbalance_under_skew() {
    for nodes in [3, 10] {
        let local = simulate_imbalance(nodes, LAN, SKEWED, LoadView::Node);
        let cluster = simulate_imbalance(nodes, LAN, SKEWED, LoadView::Cluster);
        let lossy = simulate_imbalance(nodes, LOSSY, SKEWED, LoadView::Cluster);
        println!("{nodes} nodes: {local:.3} alone, {cluster:.3} together, {lossy:.3} under loss");
        assert!(cluster * 2.0 < local, "{nodes} nodes: {local:.3} to {cluster:.3}");
        assert!(lossy * 2.0 < local, "{nodes} nodes: {local:.3} to {lossy:.3}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn cluster_load_view_halves_imbalance_for_power_of_two() {
    let traffic = Traffic { policy: Policy::PowerOfTwo, ..SKEWED };
    let local = simulate_imbalance(10, LAN, traffic, LoadView::Node);
    let cluster = simulate_imbalance(10, LAN, traffic, LoadView::Cluster);
    println!("{local:.3} alone, {cluster:.3} together");
    assert!(cluster * 2.0 < local, "{local:.3} to {cluster:.3}");
}

/// Delayed load reports must not make all nodes pick the same backend, as the naive view does.
#[test]
#[ignore = "slow without optimization"]
fn evenly_loaded_nodes_do_not_herd() {
    // So many connections arrive between reports that a backend which looks idle to all nodes would
    // be flooded.
    let traffic = Traffic { busy_fraction: 0.1, shift_interval: None, rate: 1000.0, ..SKEWED };
    let local = simulate_imbalance(10, LAN, traffic, LoadView::Node);
    let cluster = simulate_imbalance(10, LAN, traffic, LoadView::Cluster);
    let naive = simulate_imbalance(10, LAN, traffic, LoadView::Naive);
    println!("{local:.4} alone, {cluster:.4} together, {naive:.4} if all counted in full");
    assert!(cluster < local * 1.15 && naive > local * 1.5);
}

/// The total bytes of load gossip that the running nodes have sent.
fn load_bytes(sim: &Simulation) -> u64 {
    let hosts = sim.fabric.running_hosts();
    hosts.iter().map(|node| sim.fabric.machine(*node).traffic().sent_by_kind(Kind::Load).1).sum()
}

#[test]
fn load_gossip_is_zero_when_idle_and_small_when_busy() {
    for nodes in cases([3, 10, 30]) {
        let traffic = Traffic { rate: 1000.0, ..SKEWED };
        let mut sim = Simulation::new(72, LAN, nodes, traffic, LoadView::Cluster);
        sim.fabric.run(10 * SECOND);
        assert_eq!(load_bytes(&sim), 0, "idle");
        // Hold 1,000 idle connections, with none opening or closing.
        sim.next_arrival = sim.fabric.now;
        sim.run(SECOND, |_| {});
        sim.next_arrival = sim.fabric.now + 3600 * SECOND;
        sim.open_connections.clear();
        sim.run(5 * SECOND, |_| {});
        let before = load_bytes(&sim);
        sim.run(60 * SECOND, |_| {});
        let idle_rate = (load_bytes(&sim) - before) / 60 / nodes as u64;
        sim.next_arrival = sim.fabric.now;
        let before = load_bytes(&sim);
        sim.run(20 * SECOND, |_| {});
        let busy_rate = (load_bytes(&sim) - before) / 20 / nodes as u64;
        println!(
            "{nodes} nodes: {idle_rate} B/s each at rest, {busy_rate} B/s each at 1000 connections/s"
        );
        assert!(idle_rate < 150 && busy_rate < 10_000);
    }
}

#[test]
fn load_view_is_accurate_and_drops_failed_nodes() {
    let traffic = Traffic { rate: 1000.0, ..SKEWED };
    let mut sim = Simulation::new(73, LAN, 5, traffic, LoadView::Cluster);
    sim.run(5 * SECOND, |_| {});
    sim.next_arrival = sim.fabric.now + 3600 * SECOND;
    sim.open_connections.clear();
    sim.run(3 * SECOND, |_| {});
    let actual = sim.actual_loads();
    let loads_seen_by = |sim: &Simulation, node: usize| -> Vec<f64> {
        sim.gauges[node].iter().map(|gauge| f64::from(gauge.load())).collect()
    };
    for node in 0..5 {
        assert_eq!(loads_seen_by(&sim, node), actual, "node {node} after a quiet moment");
    }
    sim.fabric.kill(4);
    sim.run(8 * SECOND, |_| {});
    let remaining: Vec<f64> = actual
        .iter()
        .zip(&sim.gauges[4])
        .map(|(total, dead)| total - f64::from(dead.own()))
        .collect();
    for node in 0..4 {
        assert_eq!(loads_seen_by(&sim, node), remaining, "node {node}");
    }
    // An isolated node drops its peers' load, and keeps its own count.
    sim.fabric.partition(&[0], &[1, 2, 3]);
    sim.run(30 * SECOND, |_| {});
    assert!(sim.gauges[0].iter().all(|gauge| gauge.load() == gauge.own()));
    sim.fabric.heal();
    sim.run(10 * SECOND, |_| {});
    assert_eq!(loads_seen_by(&sim, 0), remaining);
}
