//! Cluster-wide bandwidth limits in virtual time, with real gossip machines and pacers. Simulated
//! readers transfer as many bytes as they are allowed.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::limits::owners::Owners;
use tidegate_cluster::machine::Input;
use tidegate_limits::{CapKey, Pacer};

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const RATE: u64 = 10_000_000;
const KEY: CapKey = CapKey { limit: LimitId(6), key: KeyHash(77) };

/// One key, with a pacer on every host.
struct Simulation {
    fabric: Fabric,
    pacers: Vec<Option<Arc<Pacer>>>,
    /// Each host's demand, in bytes per second.
    demand: Vec<f64>,
    pending_bytes: Vec<f64>,
    /// The bytes that each host has transferred in the current measurement.
    transferred: Vec<u64>,
}

impl Simulation {
    fn new(seed: u64, links: Links, nodes: usize) -> Simulation {
        let mut sim = Simulation {
            fabric: Fabric::cluster(seed, links, nodes),
            pacers: Vec::new(),
            demand: vec![0.0; nodes],
            pending_bytes: vec![0.0; nodes],
            transferred: vec![0; nodes],
        };
        let rate = NonZeroU64::new(RATE).unwrap();
        let now = sim.fabric.now;
        let pacer = |host: &crate::fabric::Host| Some(host.pacers.pacer(KEY, rate, now));
        sim.pacers = sim.fabric.hosts.iter().map(pacer).collect();
        sim.run(SECOND);
        sim
    }

    /// Advances in 1 ms steps. In each step, every host transfers as much of its demand as its
    /// pacer allows. Unmet demand is buffered, up to 20 ms of `RATE`.
    fn run(&mut self, duration: Duration) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.fabric.run(MS);
            for host in self.fabric.running_hosts() {
                let (Some(pacer), now) = (&self.pacers[host], self.fabric.now) else { continue };
                self.pending_bytes[host] =
                    (self.pending_bytes[host] + self.demand[host] / 1000.0).min(RATE as f64 / 50.0);
                while self.pending_bytes[host] >= 1.0 && pacer.wait(now).is_zero() {
                    let bytes = pacer.quantum().min(self.pending_bytes[host] as usize);
                    self.pending_bytes[host] -= bytes as f64;
                    self.transferred[host] += bytes as u64;
                    pacer.charge(bytes, now);
                }
            }
        }
    }

    /// Runs for `duration`, and returns each host's throughput as a fraction of the rate.
    fn measure_shares(&mut self, duration: Duration) -> Vec<f64> {
        self.transferred.fill(0);
        self.run(duration);
        let allowed_bytes = RATE as f64 * duration.as_secs_f64();
        self.transferred.iter().map(|transferred| *transferred as f64 / allowed_bytes).collect()
    }

    /// Runs `clients` that each make consecutive transfers of `size` bytes through random hosts.
    /// Returns their total throughput over 10 s as a fraction of the rate.
    fn measure_transfers(&mut self, seed: u64, clients: usize, size: usize) -> f64 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut transfers, mut total) = (vec![(0, 0); clients], 0);
        for _ in 0..10_000 {
            self.fabric.run(MS);
            for (host, remaining) in &mut transfers {
                if *remaining == 0 {
                    (*host, *remaining) = (rng.random_range(0..self.pacers.len()), size);
                }
                let pacer = self.pacers[*host].as_ref().unwrap();
                while *remaining > 0 && pacer.wait(self.fabric.now).is_zero() {
                    let bytes = pacer.quantum().min(*remaining);
                    pacer.charge(bytes, self.fabric.now);
                    *remaining -= bytes;
                    total += bytes;
                }
            }
        }
        total as f64 / (10 * RATE) as f64
    }

    /// The index of the host that owns `KEY`, and therefore divides the rate among the nodes.
    fn owner(&self) -> usize {
        let running = self.fabric.running_hosts();
        let actor = |host: &usize| self.fabric.machine(*host).identity().actor;
        let pair = Owners::new(running.iter().map(actor)).for_key(KEY.limit, KEY.key).unwrap();
        running.into_iter().find(|host| actor(host) == pair.primary).unwrap()
    }
}

/// A demand of twice the limit, in bytes per second.
const EXCESS_DEMAND: f64 = 2.0 * RATE as f64;

#[test]
fn short_transfers_through_random_nodes_get_the_full_rate() {
    for (nodes, links) in cases([(3, LAN), (6, LAN), (10, LAN), (10, LOSSY)]) {
        for (clients, milliseconds) in [(1, 10), (1, 100), (1, 300), (8, 100)] {
            let size = RATE as usize / 1000 * milliseconds;
            let share = Simulation::new(89, links, nodes).measure_transfers(89, clients, size);
            println!(
                "{nodes} nodes, {clients} clients, transfers of {milliseconds} ms: {share:.3}"
            );
            let max_share = if links.loss > 0.0 { 1.15 } else { 1.1 };
            assert!((0.95..max_share).contains(&share), "{share}");
        }
    }
}

#[test]
fn single_active_node_gets_the_full_rate_immediately() {
    for nodes in [1, 3, 10] {
        let mut sim = Simulation::new(80, LAN, nodes);
        // Readers buffer little data compared with the rate.
        sim.demand[nodes - 1] = EXCESS_DEMAND;
        let first_share = sim.measure_shares(SECOND)[nodes - 1];
        let steady_share = sim.measure_shares(2 * SECOND)[nodes - 1];
        println!("{nodes} nodes: first second {first_share:.3}, then {steady_share:.3}");
        assert!(
            first_share > 0.97 && steady_share > 0.97 && steady_share < 1.03,
            "{nodes}: {first_share}, {steady_share}"
        );
    }
}

#[test]
fn saturated_nodes_share_the_rate_equally() {
    for (nodes, links) in cases([(3, LAN), (3, LOSSY), (10, LAN), (10, LOSSY)]) {
        let mut sim = Simulation::new(81, links, nodes);
        sim.demand.fill(EXCESS_DEMAND);
        sim.run(3 * SECOND);
        let mut worst = 0.0f64;
        for _ in 0..5 {
            let shares = sim.measure_shares(SECOND);
            let sum: f64 = shares.iter().sum();
            worst = worst.max(sum);
            let even_share = 1.0 / nodes as f64;
            assert!(
                shares.iter().all(|share| (share / even_share - 1.0).abs() < 0.25),
                "{shares:?}"
            );
            assert!((0.9..1.05).contains(&sum), "{nodes} nodes: {sum}");
        }
        println!("{nodes} nodes: worst second {worst:.3}");
    }
}

/// Demand first surges from one node to all ten, and then shifts to a different single node.
#[test]
fn burst_of_a_demand_surge_is_repaid() {
    let mut sim = Simulation::new(82, LAN, 10);
    sim.demand[0] = EXCESS_DEMAND;
    sim.run(3 * SECOND);
    sim.demand.fill(EXCESS_DEMAND);
    let [burst, next] = [(); 2].map(|()| sim.measure_shares(SECOND).iter().sum::<f64>());
    let surge = (burst + next) / 2.0;
    sim.run(SECOND);
    sim.demand.fill(0.0);
    sim.demand[5] = EXCESS_DEMAND;
    let shift = sim.measure_shares(SECOND);
    let shift: f64 = shift.iter().sum();
    println!("first second {burst:.3}, two seconds {surge:.3}, shift {shift:.3}");
    assert!(burst < 1.9 && surge < 1.1 && shift < 1.1, "{burst} {surge} {shift}");
    assert!(sim.measure_shares(SECOND)[5] > 0.95);
}

#[test]
pub(crate) fn low_demand_is_met_and_other_nodes_share_the_rest() {
    let mut sim = Simulation::new(83, LAN, 3);
    sim.demand = vec![0.1 * RATE as f64, EXCESS_DEMAND, EXCESS_DEMAND];
    sim.run(2 * SECOND);
    let shares = sim.measure_shares(2 * SECOND);
    println!("{shares:.3?}");
    assert!((0.09..0.11).contains(&shares[0]), "{shares:?}");
    assert!(shares[1] > 0.4 && shares[2] > 0.4 && shares.iter().sum::<f64>() < 1.04, "{shares:?}");
}

#[test]
pub(crate) fn nodes_keep_their_shares_when_peer_or_owner_fails() {
    let mut sim = Simulation::new(84, LAN, 4);
    let owner = sim.owner();
    let others: Vec<usize> = (0..4).filter(|host| *host != owner).collect();
    others.iter().for_each(|host| sim.demand[*host] = EXCESS_DEMAND);
    sim.run(2 * SECOND);
    sim.fabric.kill(others[2]);
    sim.pacers[others[2]] = None;
    sim.run(SECOND);
    let shares = sim.measure_shares(SECOND);
    assert!(shares[others[0]] > 0.45 && shares[others[1]] > 0.45, "{shares:?}");
    sim.fabric.kill(owner);
    sim.run(1300 * MS);
    let shares = sim.measure_shares(SECOND / 2);
    println!("without an owner: {shares:.3?}");
    assert!(others[..2].iter().all(|host| shares[*host] > 0.2), "{shares:?}");
    // Another node becomes the owner once the failure is detected.
    sim.run(4 * SECOND);
    let shares = sim.measure_shares(SECOND);
    assert!(others[..2].iter().all(|host| shares[*host] > 0.45), "{shares:?}");
}

#[test]
fn single_active_node_keeps_its_rate_when_owner_dies_or_stalls() {
    for (seed, freeze) in [(86, false), (87, true)] {
        let mut sim = Simulation::new(seed, LAN, 5);
        let owner = sim.owner();
        let sender = (0..5).find(|host| *host != owner).unwrap();
        sim.demand[sender] = EXCESS_DEMAND;
        sim.run(2 * SECOND);
        match freeze {
            true => sim.fabric.stall(owner, 5 * SECOND),
            false => sim.fabric.kill(owner),
        }
        let shares: Vec<f64> = (0..20).map(|_| sim.measure_shares(SECOND / 2)[sender]).collect();
        println!("frozen: {freeze}, each half second: {shares:.2?}");
        let lost: f64 = shares.iter().map(|share| (1.0 - share) / 2.0).sum();
        assert!(lost < 1.0, "{lost} s of the rate were lost: {shares:?}");
    }
}

#[test]
fn each_partition_gets_full_rate_until_healed() {
    let mut sim = Simulation::new(85, LAN, 4);
    sim.demand.fill(EXCESS_DEMAND);
    sim.run(2 * SECOND);
    sim.fabric.partition(&[0, 1], &[2, 3]);
    sim.run(8 * SECOND);
    let shares = sim.measure_shares(SECOND);
    assert!((0.9..1.05).contains(&(shares[0] + shares[1])), "{shares:?}");
    assert!((0.9..1.05).contains(&(shares[2] + shares[3])), "{shares:?}");
    sim.fabric.heal();
    sim.fabric.run_until("the views converge", 20 * SECOND, Fabric::has_converged);
    sim.run(2 * SECOND);
    let sum: f64 = sim.measure_shares(SECOND).iter().sum();
    assert!((0.9..1.05).contains(&sum), "{sum}");
    sim.fabric.input(0, Input::Leave);
}

#[test]
fn share_persists_between_bursts() {
    for host in 0..2 {
        let mut sim = Simulation::new(88, LAN, 2);
        let pacer = sim.pacers[host].clone().unwrap();
        for burst in 0..12 {
            assert!(burst < 4 || pacer.current_rate() > RATE * 9 / 10, "burst {burst}: {pacer:?}");
            pacer.charge(RATE as usize / 8, sim.fabric.now);
            sim.run(250 * MS);
        }
    }
}
