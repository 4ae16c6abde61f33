//! Clusters whose nodes share a small CPU budget. The nodes have a quota and health checks.
//!
//! `cargo test --profile sim --test simulations -- --ignored --nocapture measure_cluster_sizes`
//! prints their costs at several sizes.

use std::time::Duration;

use tidegate_base::health::ALL_BELOW;
use tidegate_cluster::wire::Kind;

use crate::backends::shared_checks::Simulation;
use crate::fabric::{Fabric, LAN};
use crate::size::{cases, scaled};
use crate::versions::NodeVersion;
use crate::world::plan;

const SECOND: Duration = Duration::from_secs(1);
const BACKENDS: u16 = 30;

/// Starts `nodes` nodes at the same time on `cores` cores.
fn start(seed: u64, nodes: usize, cores: f64) -> Simulation {
    let mut fabric = Fabric::new(seed, LAN);
    fabric.versions = &[NodeVersion::Current];
    fabric.limit = Some(plan(1.0, 100_000.0));
    fabric.cpu.cores = Some(cores);
    (0..nodes).for_each(|_| _ = fabric.add_host());
    (0..nodes).for_each(|host| fabric.start(host));
    Simulation::on(fabric, BACKENDS, ALL_BELOW)
}

/// Runs until `condition` is true, and returns the time taken.
fn wait(sim: &mut Simulation, timeout: Duration, condition: impl Fn(&Fabric) -> bool) -> Duration {
    let started_at = sim.fabric.now;
    while !condition(&sim.fabric) {
        assert!(sim.fabric.now < started_at + timeout, "{}", sim.fabric.describe_views());
        sim.run(SECOND / 10);
    }
    sim.fabric.now - started_at
}

/// Whether the views agree, and all nodes decide requests locally.
fn is_whole(fabric: &Fabric) -> bool {
    let has_leases = |host: &usize| fabric.machine(*host).limit_sync().has_open_leases();
    fabric.running_hosts().iter().all(has_leases) && fabric.has_converged()
}

/// The number of datagrams that each running node has sent, on average.
fn datagrams_per_node(fabric: &Fabric) -> f64 {
    let hosts = fabric.running_hosts();
    let sent = |host: &usize| -> u64 {
        Kind::ALL.iter().map(|kind| fabric.machine(*host).traffic().sent_by_kind(*kind).0).sum()
    };
    hosts.iter().map(sent).sum::<u64>() as f64 / hosts.len() as f64
}

/// The modelled CPU time of an idle node in milliseconds per second, and its datagrams per second.
fn idle_cost(sim: &mut Simulation, seconds: u32) -> (f64, f64) {
    let (used, sent) = (sim.fabric.cpu.used, datagrams_per_node(&sim.fabric));
    sim.run(seconds * SECOND);
    let used = (sim.fabric.cpu.used - used) / sim.fabric.running_hosts().len() as u32;
    let sent = datagrams_per_node(&sim.fabric) - sent;
    (used.as_secs_f64() * 1000.0 / f64::from(seconds), sent / f64::from(seconds))
}

#[test]
#[ignore = "slow without optimization"]
fn hundred_nodes_start_together_on_two_cores() {
    let mut sim = start(1, 100, 2.0);
    let converged = wait(&mut sim, 30 * SECOND, Fabric::has_converged);
    let whole = converged + wait(&mut sim, 60 * SECOND, is_whole);
    println!("one view after {converged:?}, leases after {whole:?}");
    sim.run(10 * SECOND);
    assert_eq!(sim.fabric.false_failures, []);
    assert!(is_whole(&sim.fabric));
}

#[test]
#[ignore = "slow without optimization"]
fn starved_cluster_is_whole_within_15_seconds() {
    // The smaller budgets leave less than the nodes need when they are idle.
    for (seed, cores) in cases([(1, 0.1), (2, 0.05), (3, 0.02), (4, 0.005)]) {
        let mut sim = start(seed, 30, 2.0);
        wait(&mut sim, 15 * SECOND, is_whole);
        sim.fabric.cpu.cores = Some(cores);
        sim.run(60 * SECOND);
        let failures = sim.fabric.false_failures.len();
        sim.fabric.cpu.cores = Some(2.0);
        let elapsed = wait(&mut sim, 15 * SECOND, is_whole);
        println!("{cores} cores: {failures} false failures, whole after {elapsed:?}");
        assert!(cores < 0.05 || failures == 0, "{cores} cores: {failures} false failures");
        let generations = sim.fabric.generations();
        sim.run(15 * SECOND);
        assert_eq!(sim.fabric.generations(), generations, "{cores} cores");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn loss_of_a_third_of_the_nodes_fails_no_other_node() {
    let mut sim = start(5, 48, 1.0);
    wait(&mut sim, 60 * SECOND, is_whole);
    sim.run(10 * SECOND);
    (32..48).for_each(|host| sim.fabric.kill(host));
    let noticed = wait(&mut sim, 20 * SECOND, Fabric::has_converged);
    let whole = noticed + wait(&mut sim, 20 * SECOND, is_whole);
    println!("one view after {noticed:?}, leases after {whole:?}");
    assert_eq!(sim.fabric.false_failures, []);
}

/// Half of the nodes run promptly, as they do at a higher priority, and the others get CPU time less
/// and less often.
#[test]
#[ignore = "slow without optimization"]
fn prompt_nodes_slow_down_for_starved_nodes() {
    // With seed 3, the slowdown of a prompt node ends in the middle of a stall.
    for seed in cases([3, 1, 2]) {
        let mut sim = start(seed, 40, 2.0);
        wait(&mut sim, 30 * SECOND, is_whole);
        sim.run(10 * SECOND);
        let generations = sim.fabric.generations();
        for seconds in [1, 2, 2, 3, 3, 4, 4, 5, 5, 6] {
            (20..40).for_each(|host| sim.fabric.stall(host, seconds * SECOND));
            sim.run(seconds * SECOND + SECOND / 20);
        }
        wait(&mut sim, 30 * SECOND, is_whole);
        assert_eq!(sim.fabric.generations(), generations, "a node was declared dead");
    }
}

#[test]
fn idle_cost_does_not_grow_with_the_cluster() {
    for nodes in cases([3, 30]) {
        let mut sim = start(6, nodes, 2.0);
        wait(&mut sim, 15 * SECOND, is_whole);
        sim.run(scaled(5, 30) * SECOND);
        let (cpu, datagrams) = idle_cost(&mut sim, scaled(5, 30));
        assert!(cpu < 3.0 && datagrams < 10.0, "{nodes} nodes: {cpu} ms/s, {datagrams}/s");
    }
}

#[test]
fn few_nodes_of_a_large_cluster_contact_a_lost_peer() {
    let mut sim = start(8, 29, 2.0);
    wait(&mut sim, 15 * SECOND, Fabric::has_converged);
    sim.fabric.kill(28);
    wait(&mut sim, 15 * SECOND, Fabric::has_converged);
    let joins = |fabric: &Fabric| -> u64 {
        (0..28).map(|host| fabric.machine(host).traffic().sent_by_kind(Kind::Join).0).sum()
    };
    let before = joins(&sim.fabric);
    sim.run(6 * SECOND);
    // Each of the 28 nodes has an attempt every 2 s, and uses one in three.
    let sent = joins(&sim.fabric) - before;
    assert!((10..56).contains(&sent), "{sent}");
}

/// Prints the cost per node of a start, of idling and of one failure, and checks it against
/// upper bounds. Each node has 10% of a core.
#[test]
#[ignore = "release: measures for minutes"]
fn measure_cluster_sizes() {
    println!("| nodes | one view | leases | datagrams | idle datagrams/s | failure | datagrams |");
    for nodes in [3, 10, 30, 100, 128] {
        let mut sim = start(7, nodes, nodes as f64 / 10.0);
        let converged = wait(&mut sim, 60 * SECOND, Fabric::has_converged);
        // A quota of 100,000 has leases at all of these sizes.
        let whole = converged + wait(&mut sim, 120 * SECOND, is_whole);
        sim.run(40 * SECOND);
        let at_start = datagrams_per_node(&sim.fabric);
        let (_, idle) = idle_cost(&mut sim, 80);
        let at_start = at_start - idle * (whole + 40 * SECOND).as_secs_f64();
        sim.fabric.kill(nodes - 1);
        let before = datagrams_per_node(&sim.fabric);
        let recovery = wait(&mut sim, 120 * SECOND, is_whole);
        let at_failure = datagrams_per_node(&sim.fabric) - before;
        println!(
            "| {nodes} | {converged:.1?} | {whole:.1?} | {at_start:.0} | {idle:.1} | {recovery:.1?} | {at_failure:.0} |"
        );
        assert_eq!(sim.fabric.false_failures, [], "{nodes} nodes");
        assert!(converged < 30 * SECOND, "{nodes} nodes: one view after {converged:?}");
        assert!(recovery < 40 * SECOND, "{nodes} nodes: whole again after {recovery:?}");
        assert!(idle < 10.0, "{nodes} nodes: {idle} datagrams/s");
        // Up to 100 nodes, a membership change costs each node a few datagrams per member.
        let per_member = (at_failure - idle * recovery.as_secs_f64()) / nodes.max(10) as f64;
        let max = if nodes <= 100 { 16.0 } else { 200.0 };
        assert!(per_member < max, "{nodes} nodes: {per_member} datagrams per member");
    }
}
