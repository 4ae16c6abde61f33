//! Elections on an Ethernet that works while a firewall blocks gossip.

use rand::RngExt as _;

use super::simulation::{Simulation, id};
use super::tests::{FOREVER, seeds};
use super::{Cause, Fitness};

/// Blocks gossip in both directions between the nodes below `boundary` and the others.
fn split(sim: &mut Simulation, boundary: usize) {
    sim.block_gossip(|from, to| (from < boundary) != (to < boundary));
}

#[test]
fn holder_keeps_the_address_if_all_gossip_is_blocked() {
    for seed in seeds(24) {
        let count = 2 + seed as usize % 3;
        let mut sim = Simulation::start_with_icmp(seed, count, false, seed % 2 == 0);
        sim.run(seed * 10);
        for is_blocked in [true, false] {
            sim.block_gossip(|_, _| is_blocked);
            sim.run(5000);
            assert_eq!((sim.holders(), sim.claims), (vec![0], 1), "seed {seed}");
        }
    }
}

#[test]
fn holder_that_is_cut_off_yields_to_the_majority_after_the_usual_timeout() {
    // A preferred standby on the holder's side has its turn first.
    for (count, minority, timeout) in [(3, 1, 400), (5, 2, 550)] {
        let mut sim = Simulation::start(0, count, false);
        split(&mut sim, minority);
        sim.run(timeout);
        assert!(sim.holders().contains(&minority), "{count} nodes");
        for ms in [600, 5000] {
            sim.run(ms);
            assert_eq!((sim.holders(), sim.claims), (vec![minority], 2), "{count} nodes");
        }
    }
}

#[test]
fn members_without_the_address_count_toward_a_lasting_majority() {
    let mut sim = Simulation::start(0, 2, false);
    split(&mut sim, 1);
    sim.nodes[0].election.members = (0, 2);
    for (alive, ms, holder) in [(1, 10_000, 0), (0, 10_000, 0), (1, 17_000, 1)] {
        sim.nodes[1].election.members = (alive, 2);
        sim.run(ms);
        assert_eq!(sim.holders(), [holder]);
    }
}

#[test]
fn one_standby_replaces_a_frozen_holder_without_gossip() {
    let mut sim = Simulation::start(0, 3, false);
    sim.block_gossip(|_, _| true);
    sim.run(3000);
    sim.pause(0, 3000);
    for ms in [400, 5000] {
        sim.run(ms);
        assert_eq!((sim.holders(), sim.claims), (vec![1], 2));
    }
}

#[test]
fn unfit_holder_is_replaced_without_gossip() {
    for (fitness, ms) in [(Fitness::Leaving, 600), (Fitness::Unready, 2100)] {
        let mut sim = Simulation::start(0, 3, false);
        sim.block_gossip(|_, _| true);
        sim.run(3000);
        sim.set_fitness(0, fitness);
        sim.run(ms);
        assert_eq!((sim.holders(), sim.claims), (vec![1], 2), "{fitness:?}");
    }
}

#[test]
fn queued_report_of_an_exited_holder_does_not_delay_the_takeover() {
    let mut sim = Simulation::start(0, 2, false);
    let (report, _) = sim.nodes[0].election.link_report(sim.now).unwrap();
    sim.pause(0, FOREVER);
    sim.run(20);
    sim.nodes[1].election.remove_peer(sim.now, id(0), Cause::Exited);
    sim.nodes[1].election.receive_link_report(sim.now, report);
    sim.run(10);
    assert_eq!(sim.holders(), [1]);
}

#[test]
fn one_holder_remains_whichever_directions_are_blocked() {
    for seed in seeds(96) {
        let count = 2 + seed as usize % 4;
        let mut sim = Simulation::start_with_icmp(seed, count, false, seed % 3 > 0);
        for _ in 0..3 {
            let (blocked, ms): (u32, _) = (sim.rng.random(), sim.rng.random_range(0..1500));
            sim.block_gossip(|from, to| (blocked >> (from * count + to)) & 1 == 1);
            // The Ethernet itself may have been split as well.
            sim.nodes[0].side = sim.rng.random_range(0..2);
            sim.run(ms);
        }
        sim.nodes[0].side = 0;
        sim.run(7000);
        let (holders, claims) = (sim.holders(), sim.claims);
        assert_eq!(holders.len(), 1, "seed {seed}");
        sim.run(4000);
        assert_eq!((sim.holders(), sim.claims), (holders, claims), "seed {seed}");
    }
}
