//! Elections in which a node works only in part.

use rand::RngExt as _;

use super::Fitness;
use super::simulation::Failure::{
    self, Detached, DropFrom, Gossip, Input, Mute, Output, Unplugged,
};
use super::simulation::{Simulation, id};
use super::tests::{FOREVER, seeds};
use crate::wire::records::HookState;

/// Calls `test` for each failure with two and three nodes, with and without ICMP.
fn for_each_failure(preempt: bool, test: impl Fn(Simulation, Failure, &str)) {
    for seed in seeds(12) {
        for failure in [Input, Output, Detached, Gossip] {
            let sim =
                Simulation::start_with_icmp(seed, 2 + seed as usize % 2, preempt, seed % 4 < 2);
            test(sim, failure, &format!("seed {seed}, {failure:?}"));
        }
    }
}

fn reroutes(sim: &Simulation) -> u64 {
    sim.nodes[0].election.holding().unwrap().rivals
}

#[test]
fn holder_keeps_the_address_while_a_standby_fails_and_recovers() {
    for_each_failure(false, |mut sim, failure, case| {
        for failure in [Some(failure), None] {
            sim.nodes[1].failure = failure;
            sim.run(5000);
            assert_eq!((sim.holders(), sim.claims), (vec![0], 1), "{case}");
        }
    });
}

#[test]
fn standby_without_its_gossip_link_claims_only_after_the_holder_fails() {
    for seed in seeds(12) {
        let count = 2 + seed as usize % 2;
        let mut sim = Simulation::start(seed, count, false);
        for failure in [Some(Unplugged), None, Some(Unplugged)] {
            sim.nodes[1].failure = failure;
            sim.run(5000);
            assert_eq!((sim.holders(), sim.claims), (vec![0], 1), "seed {seed}");
        }
        sim.pause(0, FOREVER);
        sim.run(1200);
        assert_eq!(sim.holders(), [count - 1], "seed {seed}");
    }
}

#[test]
fn holder_without_its_gossip_link_does_not_delay_the_takeover() {
    let mut sim = Simulation::start(0, 2, false);
    sim.nodes[0].failure = Some(Unplugged);
    sim.run(400);
    assert!(sim.holders().contains(&1));
}

#[test]
fn preferred_holder_loses_the_address_until_its_network_recovers() {
    for_each_failure(true, |mut sim, failure, case| {
        sim.nodes[0].failure = Some(failure);
        for ms in [if failure == Output { 400 } else { 1800 }, 5000] {
            sim.run(ms);
            assert_eq!((sim.holders(), sim.claims), (vec![1], 2), "{case}");
        }
        sim.nodes[0].failure = None;
        sim.run(3000);
        assert_eq!((sim.holders(), sim.claims), (vec![0], 3), "{case}");
    });
}

#[test]
fn standby_that_claimed_while_isolated_yields_when_it_returns() {
    let mut sim = Simulation::start(0, 2, false);
    (sim.nodes[1].side, sim.nodes[1].failure) = (1, Some(Detached));
    sim.run(3000);
    assert_eq!(sim.holders(), [0, 1]);
    (sim.nodes[1].side, sim.nodes[1].failure) = (0, None);
    sim.run(300);
    assert_eq!((sim.holders(), sim.claims), (vec![0], 2));
}

#[test]
#[ignore = "release: simulates 200 schedules"]
fn only_a_serving_node_holds_after_any_sequence_of_partial_failures() {
    for seed in seeds(200) {
        let count = 2 + seed as usize % 3;
        let mut sim = Simulation::start(seed, count, seed % 2 == 0);
        for _ in 0..10 {
            let (node, kind, ms) = (
                sim.rng.random_range(0..count),
                sim.rng.random_range(0..6),
                sim.rng.random_range(0..2000),
            );
            sim.nodes[node].failure = [Input, Output, Detached, Gossip].get(kind).copied();
            sim.run(ms);
        }
        let broken = sim.rng.random_range(0..count);
        let failure = sim.nodes[broken].failure;
        sim.nodes.iter_mut().for_each(|node| node.failure = None);
        sim.nodes[broken].failure = failure;
        sim.run(6000);
        let (holders, claims) = (sim.holders(), sim.claims);
        assert_eq!(holders.len(), 1, "seed {seed}, {failure:?}");
        assert_eq!(sim.nodes[holders[0]].failure, None, "seed {seed}");
        sim.run(3000);
        assert_eq!((sim.holders(), sim.claims), (holders, claims), "seed {seed}");
    }
}

#[test]
fn only_ready_node_holds_whichever_gossip_is_lost() {
    for seed in seeds(12) {
        let (count, ready) = (2 + seed as usize % 2, seed as usize / 2 % 2);
        for lost in [[true, false], [false, true], [true, true]] {
            // This case needs relayed heartbeats, which `tests/simulations` covers.
            if count == 3 && lost == [true, true] {
                continue;
            }
            let mut sim = Simulation::start(seed, count, seed % 3 == 0);
            for (node, is_lost) in lost.into_iter().enumerate() {
                sim.nodes[node].failure = is_lost.then_some(DropFrom(1 - node));
            }
            let ms = sim.rng.random_range(0..3000);
            sim.run(ms);
            for node in (0..count).filter(|node| *node != ready) {
                sim.set_fitness(node, Fitness::Unready);
            }
            sim.run(3000);
            let claims = sim.claims;
            sim.run(5000);
            assert_eq!((sim.holders(), sim.claims), (vec![ready], claims), "seed {seed}, {lost:?}");
        }
    }
}

#[test]
fn node_that_cannot_send_gossip_does_not_displace_its_deaf_peer() {
    for mute in [0, 1] {
        let mut sim = Simulation::start(0, 2, false);
        sim.nodes[mute].failure = Some(Mute);
        sim.run(5000);
        assert_eq!(sim.holders(), [1 - mute]);
    }
}

#[test]
fn node_that_reaches_more_pools_gets_the_address() {
    let mut sim = Simulation::start(0, 2, true);
    for (node, pools, holder) in [(1, 1, 0), (0, 1, 0), (0, 2, 1)] {
        sim.set_fitness(node, Fitness::Unready);
        sim.nodes[node].election.unreachable_pools = pools;
        sim.run(500);
        assert_eq!(sim.holders(), [holder]);
    }
}

#[test]
fn suspected_holder_is_replaced_only_if_its_heartbeats_stop() {
    let mut sim = Simulation::start(0, 2, false);
    for (pause, holder) in [(0, 0), (FOREVER, 1)] {
        sim.pause(0, pause);
        sim.run(20);
        sim.nodes[1].election.suspect(sim.now, id(0));
        sim.run(150);
        assert_eq!(sim.holders(), [holder]);
    }
}

#[test]
fn holder_reroutes_after_a_peers_hook_even_if_the_peer_dies_during_it() {
    let mut sim = Simulation::start(0, 2, false);
    for (ended, is_running) in [(0, true), (1, false), (1, true)] {
        sim.nodes[1].election.hook = HookState { ended, is_running };
        sim.run(500);
        assert_eq!(reroutes(&sim), u64::from(ended));
    }
    sim.pause(1, FOREVER);
    sim.run(30_000);
    let within_time_limit = reroutes(&sim);
    sim.run(60_000);
    assert_eq!(reroutes(&sim), within_time_limit + 1);
}

/// Makes the preferred node 0 a standby, and then eligible again behind a port that does not forward.
fn start_behind_closed_port(seed: u64) -> Simulation {
    let mut sim = Simulation::start_with_icmp(seed, 2, false, seed.is_multiple_of(2));
    sim.set_fitness(0, Fitness::Ineligible);
    sim.run(1000);
    (sim.nodes[0].side, sim.nodes[0].failure) = (1, Some(Detached));
    sim.run(1000);
    sim.set_fitness(0, Fitness::Ready);
    sim
}

#[test]
fn node_behind_a_slow_port_never_becomes_a_regular_holder() {
    for seed in seeds(24) {
        let mut sim = start_behind_closed_port(seed);
        let term = sim.nodes[1].election.row(sim.now).term;
        sim.run(seed % 24 * 150);
        // ARP works before gossip does.
        for failure in [Some(Gossip), None] {
            (sim.nodes[0].side, sim.nodes[0].failure) = (0, failure);
            sim.run(1500);
            assert_eq!(sim.holders(), [1], "seed {seed}");
            assert_eq!(sim.nodes[1].election.row(sim.now).term, term, "seed {seed}");
        }
    }
}

#[test]
fn tentative_holder_announces_after_it_has_found_no_other_holder() {
    let mut sim = start_behind_closed_port(0);
    sim.pause(1, FOREVER);
    sim.run(5000);
    (sim.nodes[0].side, sim.nodes[0].failure) = (0, None);
    for may_announce in [false, true] {
        sim.run(2000);
        assert_eq!((sim.holders(), sim.nodes[0].election.may_announce()), (vec![0], may_announce));
    }
}

#[test]
fn arp_replies_alone_keep_a_holder_tentative_for_a_minute() {
    let mut sim = start_behind_closed_port(0);
    sim.nodes[0].failure = Some(Input);
    sim.pause(1, FOREVER);
    for (ms, is_tentative) in [(55_000, true), (10_000, false)] {
        sim.run(ms);
        assert_eq!((sim.holders(), sim.nodes[0].election.is_tentative()), (vec![0], is_tentative));
    }
}
