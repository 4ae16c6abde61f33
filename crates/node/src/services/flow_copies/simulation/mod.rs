//! Seeded simulations of the protocol. `SIM_SEED` replays one seed.

mod world;

use std::time::Duration;

use rand::RngExt as _;

use self::world::{Kernel, World};
use super::follower::MAX_COPY_AGE;
use super::machine::COLLECTION_TIMEOUT;
use super::wire::CopyStatus;

/// Time after which every copy is complete on a working network, in milliseconds.
const CONVERGENCE: u64 = 5000;

fn worlds(count: u64) -> impl Iterator<Item = World> {
    let seed = std::env::var("SIM_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    seed.map_or(0..count, |seed| seed..seed + 1).map(World::new)
}

/// Returns worlds whose holder has flows that both standbys have copied.
fn converged_worlds(count: u64) -> impl Iterator<Item = World> {
    worlds(count).map(|mut world| {
        (0..120).for_each(|_| world.open_flow(0));
        world.run(CONVERGENCE);
        world
    })
}

fn status(world: &World, index: usize) -> CopyStatus {
    world.hosts[index].machine.as_ref().unwrap().status(world.now).unwrap()
}

/// Returns the flows that a host had when it was allowed to add the address.
fn flows_at_takeover(world: &World, index: usize) -> &Kernel {
    &world.hosts[index].opening.as_ref().expect("the gate is closed").1
}

fn fail_over(world: &mut World, failed: usize, successor: usize) {
    world.hosts[failed].machine = None;
    world.elect(successor, false);
    world.run(2);
}

#[test]
fn copies_converge_through_lost_messages_restarts_and_changes_of_holder() {
    for mut world in worlds(20) {
        let mut holder = 0;
        for round in 0..6 {
            world.is_lossy = true;
            for _ in 0..4 {
                world.churn(holder, 1500);
                if world.rng.random_bool(0.3) {
                    let upgraded = world.rng.random_range(0..3);
                    world.start(upgraded);
                }
            }
            world.is_lossy = false;
            world.run(CONVERGENCE);
            let expected = world.hosts[holder].kernel.clone();
            for index in 0..3 {
                let status = status(&world, index);
                assert_eq!((status.flows, status.up_to_date.len()), (expected.len() as u64, 2));
                assert!(index == holder || world.hosts[index].kernel.is_empty(), "round {round}");
            }
            let successor = (holder + world.rng.random_range(1..3)) % 3;
            fail_over(&mut world, holder, successor);
            assert_eq!(*flows_at_takeover(&world, successor), expected, "round {round}");
            world.start(holder);
            holder = successor;
        }
    }
}

#[test]
fn planned_moves_transfer_every_flow_and_can_return_at_any_time() {
    for mut world in worlds(20) {
        let mut holder = 0;
        world.churn(holder, 2000);
        for _ in 0..8 {
            let successor = (holder + world.rng.random_range(1..3)) % 3;
            // The holder admits further flows until it learns of the move.
            world.claim(successor, true);
            let delay = world.rng.random_range(0..50);
            world.churn(holder, delay);
            world.inform(holder, successor);
            world.inform(3 - holder - successor, successor);
            let limit = world.now + COLLECTION_TIMEOUT / 2;
            while world.hosts[successor].opening.is_none() {
                assert!(world.now < limit, "the move has waited for its timeout");
                world.run(2);
                world.open_flow(holder);
            }
            assert_eq!(*flows_at_takeover(&world, successor), world.hosts[holder].kernel);
            holder = successor;
            let tenure = world.rng.random_range(20..1500);
            world.churn(holder, tenure);
        }
        world.run(CONVERGENCE);
        for (index, host) in world.hosts.iter().enumerate() {
            assert!(host.is_admitting && host.kernel.is_empty() == (index != holder));
        }
    }
}

#[test]
fn planned_move_waits_briefly_for_handshakes() {
    for mut world in converged_worlds(2) {
        let (_, late_flow) = world.hosts[0].kernel.pop_first().unwrap();
        // A new process does not list the flow, whose handshake is still in progress.
        world.start(0);
        world.run(CONVERGENCE);
        world.hosts[0].has_handshakes = true;
        world.elect(1, true);
        world.run(150);
        world.hosts[0].insert(late_flow);
        // Further handshakes never complete, as in a SYN flood.
        world.run(200);
        assert_eq!(*flows_at_takeover(&world, 1), world.hosts[0].kernel);
    }
}

#[test]
fn second_failure_at_any_moment_loses_no_flow() {
    for (mut world, delay) in converged_worlds(40).zip((0..).map(|step| step * step)) {
        let expected = world.hosts[0].kernel.clone();
        fail_over(&mut world, 0, 1);
        world.run(delay);
        fail_over(&mut world, 1, 2);
        assert_eq!(*flows_at_takeover(&world, 2), expected, "after {delay} ms");
    }
}

#[test]
fn upgraded_holder_does_not_shorten_the_copies() {
    for (mut world, delay) in converged_worlds(20).zip((0..).step_by(60)) {
        let expected = world.hosts[0].kernel.clone();
        world.start(0);
        world.run(delay);
        assert_eq!(world.hosts[0].kernel, expected);
        fail_over(&mut world, 0, 1);
        assert_eq!(*flows_at_takeover(&world, 1), expected, "after {delay} ms");
    }
}

#[test]
fn short_flows_and_unchanged_flows_cause_no_traffic() {
    for mut world in worlds(2) {
        for _ in 0..5 {
            (0..20).for_each(|_| world.open_flow(0));
            world.run(900);
            (0..20).for_each(|_| world.close_flow(0));
        }
        assert_eq!(world.traffic, 0);
        world.open_flow(0);
        world.run(CONVERGENCE);
        let traffic = world.traffic;
        world.run(2 * MAX_COPY_AGE.as_millis() as u64);
        assert_eq!(world.traffic, traffic);
        fail_over(&mut world, 0, 1);
        assert_eq!(flows_at_takeover(&world, 1).len(), 1, "an idle flow has expired");
    }
}

#[test]
fn flow_from_the_address_of_the_node_is_not_copied() {
    for mut world in converged_worlds(2) {
        let mut expected = world.hosts[0].kernel.clone();
        let (_, mut flow) = expected.pop_first().unwrap();
        flow.source.set_ip(world.neighbor(1));
        world.hosts[0].insert(flow);
        world.run(CONVERGENCE);
        fail_over(&mut world, 0, 1);
        assert_eq!(*flows_at_takeover(&world, 1), expected);
    }
}

#[test]
fn holder_keeps_its_flows_through_an_outage_in_which_no_node_takes_over() {
    for mut world in converged_worlds(2) {
        let expected = world.hosts[0].kernel.clone();
        (world.hosts[0].role.tenure, world.hosts[0].role.is_leased) = (None, false);
        world.run(30_000);
        world.elect(0, true);
        world.run(2);
        assert_eq!(*flows_at_takeover(&world, 0), expected);
        assert!(world.hosts[0].is_admitting);
    }
}

#[test]
fn flows_survive_a_restart_of_all_nodes_whichever_node_is_elected() {
    for (mut world, elected) in converged_worlds(6).zip((0..3).cycle()) {
        let expected = world.hosts[0].kernel.clone();
        world.stop_all();
        (0..3).for_each(|index| world.start(index));
        world.run(1000);
        world.elect(elected, false);
        world.run(500);
        assert_eq!(*flows_at_takeover(&world, elected), expected);
        world.run(CONVERGENCE);
        for (index, host) in world.hosts.iter().enumerate() {
            assert!(host.unconfirmed.is_empty() && host.kernel.is_empty() == (index != elected));
        }
    }
}

#[test]
fn holder_fetches_the_flows_of_a_node_that_starts_late() {
    for (mut world, is_too_late) in converged_worlds(4).zip([false, true].into_iter().cycle()) {
        let inherited = world.hosts[0].kernel.clone();
        world.stop_all();
        (1..3).for_each(|index| world.start(index));
        world.elect(1, false);
        world.run(if is_too_late { MAX_COPY_AGE.as_millis() as u64 + 100 } else { 3000 });
        assert!(flows_at_takeover(&world, 1).is_empty());
        world.start(0);
        world.run(CONVERGENCE);
        assert!(world.hosts[0].kernel.is_empty());
        if is_too_late {
            assert_eq!(world.hosts[0].unconfirmed.len(), inherited.len());
        } else {
            assert_eq!(world.hosts[1].kernel, inherited);
        }
    }
}

#[test]
fn loser_of_a_partition_gives_up_its_flows_and_copies_those_of_the_winner() {
    for mut world in converged_worlds(10) {
        world.claim(1, false);
        world.churn(0, 2000);
        world.churn(1, 2000);
        let expected = world.hosts[0].kernel.clone();
        world.inform(1, 0);
        world.run(CONVERGENCE);
        assert!(world.hosts[1].kernel.is_empty());
        fail_over(&mut world, 0, 1);
        assert_eq!(*flows_at_takeover(&world, 1), expected);
    }
}

#[test]
fn former_holder_carries_its_flows_until_the_new_holder_has_them() {
    for (mut world, has_hook) in converged_worlds(2).zip([false, true]) {
        world.hosts[0].role.has_hook = has_hook;
        // The successor has been elected, but its import is slow.
        let importing = world.hosts[1].machine.take();
        world.elect(1, true);
        world.run(3000);
        assert!(!world.hosts[0].kernel.is_empty());
        world.hosts[1].machine = importing;
        world.run(2000);
        assert_eq!(world.hosts[0].kernel.is_empty(), !has_hook);
        world.run(10_000);
        assert!(world.hosts[0].kernel.is_empty());
    }
}

#[test]
fn peer_without_the_channel_delays_no_move() {
    for mut world in converged_worlds(2) {
        world.hosts[1].machine = None;
        world.run(CONVERGENCE);
        assert_eq!(status(&world, 0).up_to_date, ["c"]);
        world.elect(1, true);
        world.run(MAX_COPY_AGE.as_millis() as u64);
        assert!(world.hosts[0].kernel.is_empty());
        assert_eq!(status(&world, 2), CopyStatus::default());
        let elected_at = world.now;
        world.elect(2, true);
        world.run(100);
        let (opened_at, flows) = world.hosts[2].opening.as_ref().unwrap();
        assert!(*opened_at - elected_at < Duration::from_millis(20) && flows.is_empty());
    }
}
