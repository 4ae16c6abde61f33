//! Elections of addresses that move together.

use rand::RngExt as _;

use super::Fitness;
use super::election::Election;
use super::group_simulation::GroupSimulation;
use super::simulation::{Failure, id};
use super::tests::{FOREVER, seeds};

#[test]
fn group_moves_in_one_step_after_a_crash_a_link_loss_and_a_handover() {
    for seed in seeds(5) {
        let mut sim = GroupSimulation::start(seed, 4);
        // On its own, the second address would always go to the last node.
        sim.networks[1].nodes[3].election.configure(200, false);
        sim.both(|network| network.loss = 0.02);
        sim.run(500);
        sim.both(|network| network.pause(0, FOREVER));
        sim.run(600);
        assert_eq!(sim.holder(), Some(1), "seed {seed}");
        sim.set_fitness(1, Fitness::Ineligible);
        sim.run(1000);
        assert_eq!(sim.holder(), Some(2), "seed {seed}");
        sim.set_fitness(1, Fitness::Ready);
        sim.run(1000);
        sim.set_fitness(2, Fitness::Leaving);
        sim.run(500);
        let outcome = (sim.holder(), sim.claims(), sim.partial_steps);
        assert_eq!(outcome, (Some(1), [4, 4], 0), "seed {seed}");
    }
}

#[test]
fn holder_that_is_cut_off_from_either_network_loses_both_addresses() {
    for network in 0..2 {
        let mut sim = GroupSimulation::start(0, 3);
        sim.networks[network].nodes[0].failure = Some(Failure::Detached);
        sim.run(2000);
        assert_eq!(sim.holder(), Some(1), "network {network}");
        sim.networks[network].nodes[0].failure = None;
        sim.run(5000);
        assert_eq!((sim.holder(), sim.claims()), (Some(1), [2, 2]), "network {network}");
    }
}

#[test]
fn new_group_moves_only_the_second_address_whichever_node_reloads_first() {
    for preempt in [false, true] {
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            let mut sim = GroupSimulation::new(0, &[false; 3], preempt);
            sim.run(4000);
            assert_eq!(sim.holders(), [[0], [2]]);
            for index in order {
                sim.knows_group[index] = true;
                sim.networks[1].nodes[index].election.configure(100 - index as u32, preempt);
                sim.run(3000);
            }
            assert_eq!((sim.holder(), sim.claims()[0]), (Some(0), 1), "{preempt} {order:?}");
        }
    }
}

#[test]
fn added_address_joins_the_holder_even_if_it_comes_first() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
        let mut sim = GroupSimulation::new(0, &[false; 3], false);
        (0..3).for_each(|index| sim.networks[0].set_fitness(index, Fitness::Ineligible));
        sim.run(4000);
        assert_eq!(sim.holders(), [vec![], vec![2]]);
        for index in order {
            let added = &mut sim.networks[0];
            added.nodes[index].election =
                Election::new([10, 0, 0, 100].into(), id(index), added.now);
            added.set_fitness(index, Fitness::Ready);
            sim.knows_group[index] = true;
            sim.run(5000);
            assert_eq!(sim.holders()[0].len(), 1, "{order:?}");
        }
        assert_eq!((sim.holder(), sim.claims()[1]), (Some(2), 1), "{order:?}");
    }
}

#[test]
fn gateway_stays_although_a_standby_has_a_listener_on_it() {
    let mut sim = GroupSimulation::start(0, 2);
    sim.networks[1].set_fitness(0, Fitness::Unready);
    sim.run(5000);
    assert_eq!((sim.holder(), sim.claims()), (Some(0), [1, 1]));
}

#[test]
fn group_is_united_without_gossip() {
    let mut sim = GroupSimulation::start(0, 2);
    sim.both(|network| network.block_gossip(|_, _| true));
    sim.run(3000);
    assert_eq!((sim.holder(), sim.claims()), (Some(0), [1, 1]));
    // Only the first address has a reason to move, like a listen address beside its gateway.
    sim.networks[0].set_fitness(0, Fitness::Unready);
    sim.run(6000);
    assert_eq!((sim.holder(), sim.claims()), (Some(1), [2, 2]));
}

#[test]
fn each_address_settles_on_one_holder_whichever_nodes_know_the_group() {
    for seed in seeds(16) {
        let knows_group = [1, 2, 4].map(|bit| seed & bit != 0);
        let mut sim = GroupSimulation::new(seed, &knows_group, seed & 8 != 0);
        sim.both(|network| network.loss = 0.02);
        sim.run(4000);
        for round in 0..4 {
            let (node, event) = (sim.rng.random_range(0..3), sim.rng.random_range(0..6));
            let case = format!("seed {seed}, round {round}: event {event} on node {node}");
            match event {
                0 => sim.both(|network| network.pause(node, 5000)),
                1 => sim.set_fitness(node, Fitness::Leaving),
                2 | 3 if knows_group[node] => sim.set_fitness(node, Fitness::Ineligible),
                2 | 3 => sim.networks[event - 2].set_fitness(node, Fitness::Ineligible),
                4 => sim.networks[round % 2].nodes[node].failure = Some(Failure::Detached),
                _ => sim.both(|network| network.nodes[node].side = 1),
            }
            if event == 5 {
                // Each side of a partition has its own holders.
                sim.run(3000);
            } else {
                assert_settles(&mut sim, &case);
            }
            sim.set_fitness(node, Fitness::Ready);
            sim.both(|network| (network.nodes[node].side, network.nodes[node].failure) = (0, None));
            assert_settles(&mut sim, &format!("{case}, repaired"));
        }
    }
}

/// Asserts that each address gets one holder, and then stops moving. Two nodes that know the group
/// must not divide it between them.
#[track_caller]
fn assert_settles(sim: &mut GroupSimulation, case: &str) {
    sim.run(3500);
    let claims = sim.claims();
    sim.run(1400);
    let holders = sim.holders();
    assert!(holders.iter().all(|holders| holders.len() == 1), "{case}: {holders:?}");
    assert_eq!(sim.claims(), claims, "{case}");
    if holders.iter().all(|holders| sim.knows_group[holders[0]]) {
        assert!(sim.holder().is_some(), "{case}: {holders:?}");
    }
}
