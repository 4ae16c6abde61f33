use std::ops::Range;
use std::time::Duration;

use rand::RngExt as _;

use super::election::UPGRADE_TIMEOUT;
use super::simulation::{Simulation, id};
use super::*;

pub(super) const FOREVER: u64 = 1 << 30;

/// The seeds to run. `SIM_SEED` selects one.
pub(super) fn seeds(count: u64) -> Range<u64> {
    let seed = std::env::var("SIM_SEED").ok().and_then(|seed| seed.parse().ok());
    seed.map_or(0..count, |seed| seed..seed + 1)
}

#[test]
#[ignore = "release: simulates 30 minutes for each seed"]
fn address_stays_for_30_minutes_with_loss_and_short_pauses() {
    for seed in seeds(2) {
        let mut sim = Simulation::start(seed, 3, false);
        sim.loss = 0.02;
        for _ in 0..30 * 60 {
            let node = sim.rng.random_range(0..3);
            let pause = sim.rng.random_range(0..if node == 0 { 100 } else { 900 });
            sim.pause(node, pause);
            sim.run(1000);
        }
        assert_eq!((sim.holders(), sim.claims), (vec![0], 1), "seed {seed}");
    }
}

#[test]
fn first_candidate_replaces_a_frozen_holder_which_then_yields() {
    for seed in seeds(100) {
        let mut sim = Simulation::start(seed, 4, false);
        sim.loss = 0.02;
        sim.pause(0, 3000);
        sim.run(400);
        assert_eq!(sim.holders(), [1], "seed {seed}");
        sim.run(2590);
        for _ in 0..50 {
            sim.run(10);
            assert!(!sim.nodes[0].election.is_confirmed(sim.now), "seed {seed}");
        }
        assert_eq!((sim.holders(), sim.claims), (vec![1], 2), "seed {seed}");
    }
}

#[test]
fn later_candidate_takes_over_if_the_first_fails_too() {
    let mut sim = Simulation::start(0, 4, false);
    sim.pause(0, FOREVER);
    sim.pause(1, FOREVER);
    sim.run(400);
    assert!(sim.holders().is_empty());
    sim.run(150);
    assert_eq!(sim.holders(), [2]);
}

#[test]
fn exit_or_release_of_the_holder_needs_no_timeout() {
    let mut sim = Simulation::start(0, 3, false);
    sim.pause(0, FOREVER);
    sim.run(20);
    assert!(sim.nodes[1].election.is_successor(sim.now));
    sim.nodes[1].election.remove_peer(sim.now, id(0), Cause::Exited);
    sim.run(10);
    assert_eq!(sim.nodes[1].election.holding().unwrap().cause, Cause::Exited);
    sim.run(100);
    sim.set_fitness(1, Fitness::Ineligible);
    sim.run(40);
    assert_eq!((sim.holders(), sim.claims), (vec![2], 3));
}

#[test]
fn both_sides_of_a_partition_hold_and_one_remains_after_it_heals() {
    for seed in seeds(100) {
        let mut sim = Simulation::start(seed, 5, false);
        sim.loss = 0.02;
        sim.nodes[3].side = 1;
        sim.nodes[4].side = 1;
        sim.run(3000);
        assert_eq!(sim.holders(), [0, 3], "seed {seed}");
        sim.nodes.iter_mut().for_each(|node| node.side = 0);
        sim.run(300);
        assert_eq!(sim.holders(), [3], "seed {seed}");
        assert!(sim.nodes[3].election.holding().unwrap().disturbances > 0, "seed {seed}");
    }
}

#[test]
fn handover_never_leaves_the_address_without_a_holder() {
    for seed in seeds(100) {
        let mut sim = Simulation::start(seed, 3, false);
        sim.loss = 0.1;
        sim.set_fitness(0, Fitness::Leaving);
        for _ in 0..50 {
            sim.run(10);
            assert!(!sim.holders().is_empty(), "seed {seed}");
        }
        assert_eq!((sim.holders(), sim.claims), (vec![1], 2), "seed {seed}");
    }
}

#[test]
fn unready_holder_yields_only_to_a_ready_node() {
    let mut sim = Simulation::start(0, 3, false);
    sim.set_fitness(1, Fitness::Unready);
    sim.set_fitness(2, Fitness::Unready);
    sim.run(100);
    sim.set_fitness(0, Fitness::Unready);
    sim.run(2000);
    assert_eq!(sim.holders(), [0]);
    sim.set_fitness(2, Fitness::Ready);
    sim.run(100);
    assert_eq!(sim.holders(), [2]);
}

#[test]
fn returning_node_takes_the_address_back_only_with_preempt() {
    for (preempt, holder) in [(false, 1), (true, 0)] {
        let mut sim = Simulation::start(0, 3, preempt);
        sim.set_fitness(0, Fitness::Ineligible);
        sim.run(1000);
        assert_eq!(sim.holders(), [1]);
        sim.set_fitness(0, Fitness::Ready);
        sim.run(3000);
        assert_eq!(sim.holders(), [holder]);
    }
}

#[test]
fn manual_move_overrides_preempt_and_needs_a_ready_target() {
    let mut sim = Simulation::start(0, 4, true);
    sim.set_fitness(1, Fitness::Unready);
    sim.set_fitness(3, Fitness::Ineligible);
    sim.run(100);
    let mut move_to = |from: usize, to| sim.nodes[from].election.move_to(sim.now, id(to));
    assert_eq!(move_to(2, 0), Err(MoveError::NotHolder));
    assert_eq!(move_to(0, 1), Err(MoveError::NotReady));
    assert_eq!(move_to(0, 3), Err(MoveError::NotCandidate));
    assert_eq!(move_to(0, 2), Ok(()));
    sim.run(5000);
    assert_eq!((sim.holders(), sim.claims), (vec![2], 2));
}

#[test]
fn peers_wait_for_an_upgrade_until_the_lease_expires() {
    let mut sim = Simulation::start(0, 2, false);
    sim.timeout = UPGRADE_TIMEOUT;
    sim.run(100);
    sim.pause(0, FOREVER);
    sim.run(1900);
    assert!(sim.holders().is_empty());
    sim.run(200);
    assert_eq!(sim.holders(), [1]);
}

#[test]
fn one_holder_remains_after_any_sequence_of_failures() {
    use Fitness::{Ineligible, Leaving, Ready, Stalled, Unready};
    for seed in seeds(200) {
        let count = 2 + seed as usize % 4;
        let mut sim = Simulation::start(seed, count, seed % 3 == 0);
        for _ in 0..20 {
            let (node, ms) = (sim.rng.random_range(0..count), sim.rng.random_range(0..1500));
            match sim.rng.random_range(0..4) {
                0 => sim.pause(node, ms),
                1 => sim.nodes[node].side ^= 1,
                2 => sim.loss = ms as f64 / 3000.0,
                _ => sim.set_fitness(
                    node,
                    [Ineligible, Leaving, Stalled, Unready, Ready][ms as usize % 5],
                ),
            }
            let ms = sim.rng.random_range(0..700);
            sim.run(ms);
        }
        sim.loss = 0.0;
        for node in 0..count {
            sim.nodes[node].side = 0;
            sim.set_fitness(node, Ready);
        }
        sim.run(3000);
        let (holders, claims) = (sim.holders(), sim.claims);
        assert_eq!(holders.len(), 1, "seed {seed}");
        sim.run(3000);
        assert_eq!((sim.holders(), sim.claims), (holders, claims), "seed {seed}");
    }
}

#[test]
fn restored_election_keeps_its_term_and_a_restored_standby_waits() {
    let mut sim = Simulation::start(0, 2, false);
    let saved = sim.nodes[0].election.save(sim.now);
    let mut holder = election::Election::new(saved.address, id(0), sim.now);
    holder.restore(sim.now, &saved);
    assert_eq!(holder.save(sim.now), saved);
    assert!(holder.is_confirmed(sim.now));

    let saved = sim.nodes[1].election.save(sim.now);
    let standby = &mut sim.nodes[1].election;
    *standby = election::Election::new(saved.address, id(1), sim.now);
    standby.restore(sim.now, &saved);
    standby.set_fitness(sim.now, Fitness::Ready);
    assert!(standby.poll(sim.now) > Some(sim.now + Duration::from_millis(1500)));
}

#[test]
fn addresses_are_spread_evenly_unless_nodes_are_listed() {
    let plan = |host: u8, nodes: &[&str]| FloatingIpPlan {
        address: [10, 0, 0, host].into(),
        group: None,
        interface: None,
        nodes: nodes.iter().map(|name| (*name).into()).collect(),
        preempt: false,
        on_change: None,
    };
    let first = |plan: &FloatingIpPlan| {
        ["n1", "n2", "n3"].into_iter().max_by_key(|name| plan.priority(&(*name).into())).unwrap()
    };
    for name in ["n1", "n2", "n3"] {
        let count = (0..240).filter(|host| first(&plan(*host, &[])) == name).count();
        assert!((55..=105).contains(&count), "{name} has {count}");
    }
    assert_eq!(first(&plan(1, &["n3", "n1"])), "n3");
    assert_eq!(plan(1, &["n3", "n1"]).priority(&"n2".into()), None);

    let listed = plan(1, &["lb1", "lb2.example.com", "lb1:9091"]);
    let names =
        ["lb1:9090", "lb1.example.com:9090", "lb2.example.com:1", "lb1:9091", "lb10:9090", "lb1:a"];
    let positions =
        names.map(|name| listed.priority(&name.into()).map(|priority| u32::MAX - priority));
    assert_eq!(positions, [Some(0), Some(0), Some(1), Some(2), None, None]);
}

#[test]
fn holder_can_hand_over_after_an_isolated_node_has_raised_the_term() {
    let mut sim = Simulation::start(0, 3, false);
    let now = sim.now;
    let raised = sim.nodes[1].election.row(now);
    let raised = crate::wire::records::HeartbeatRow { term: raised.term + 1, ..raised };
    sim.nodes[2].election.receive(now, id(1), (raised, None), Duration::from_millis(350));
    sim.run(500);
    assert_eq!(sim.holders(), [0]);
    sim.nodes[0].election.move_to(sim.now, id(2)).unwrap();
    sim.run(500);
    assert_eq!(sim.holders(), [2]);
}

#[test]
fn peer_that_was_cut_off_counts_as_a_possible_rival() {
    let mut sim = Simulation::start(0, 2, false);
    let rivals = |sim: &Simulation| sim.nodes[0].election.holding().unwrap().rivals;
    for (pause, expected) in [(1500, 0), (3000, 1)] {
        sim.pause(1, pause);
        sim.run(pause + 500);
        assert_eq!(rivals(&sim), expected, "after {pause} ms");
    }
}
