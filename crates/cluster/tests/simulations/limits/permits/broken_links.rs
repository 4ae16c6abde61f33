//! Permits while two nodes reach each other only through a third node.

use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::Input;
use tidegate_limits::{CapKey, OwnerReply};

use super::{MS, SECOND, Simulation};
use crate::fabric::{Fabric, LAN, LOSSY};

fn simulation(nodes: usize) -> Simulation {
    Simulation::new(74, LAN, nodes, 10)
}

/// Asserts that `host` can use exactly the whole cap without a long wait, and leaves it idle.
#[track_caller]
fn assert_whole_cap_is_usable(sim: &mut Simulation, host: usize) {
    sim.connect_in_turn(&[host], 12);
    sim.run(100 * MS);
    let counts = sim.take_counts();
    assert_eq!((counts.admitted, counts.rejected, counts.unconfirmed), (10, 2, 0));
    assert!(counts.max_wait < 100 * MS, "{counts:?}");
    (0..10).for_each(|_| sim.disconnect(host));
}

#[test]
fn permits_are_lent_and_recalled_from_the_moment_that_any_link_breaks() {
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
        for is_mutual in [false, true] {
            println!("from role {from} to role {to}, mutual: {is_mutual}");
            let mut sim = simulation(3);
            let roles = sim.roles();
            // These permits stay on the node as spares, so the owner must recall them.
            sim.connect_in_turn(&[roles[to]], 6);
            (0..6).for_each(|_| sim.disconnect(roles[to]));
            sim.take_counts();
            sim.fabric.cut(roles[from], roles[to]);
            if is_mutual {
                sim.fabric.cut(roles[to], roles[from]);
            }
            roles.into_iter().for_each(|host| assert_whole_cap_is_usable(&mut sim, host));
        }
    }
}

#[test]
fn another_relay_replaces_a_dead_relay() {
    for index in 0..2 {
        let mut sim = simulation(4);
        let [owner, _, holder] = sim.roles();
        sim.fabric.partition(&[owner], &[holder]);
        assert_whole_cap_is_usable(&mut sim, holder);
        sim.kill((0..4).filter(|host| ![owner, holder].contains(host)).nth(index).unwrap());
        assert_whole_cap_is_usable(&mut sim, owner);
        assert_whole_cap_is_usable(&mut sim, holder);
    }
}

#[test]
fn full_datagrams_are_relayed() {
    let mut fabric = Fabric::cluster(75, LAN, 3);
    fabric.partition(&[0], &[1]);
    fabric.run(4 * SECOND);
    for client in 0..600 {
        let key = CapKey { limit: LimitId(9), key: KeyHash(u64::MAX - client) };
        fabric.input(0, Input::Request { id: RequestId(client), request: key.ask(4) });
    }
    fabric.run(8 * MS);
    let replies = fabric.owner_replies.iter();
    assert_eq!(
        replies.filter(|(.., reply)| matches!(reply, OwnerReply::Granted { .. })).count(),
        600
    );
}

#[test]
fn every_idle_node_lists_a_broken_link_until_it_heals() {
    let mut fabric = Fabric::cluster(76, LAN, 3);
    let link = [0, 1].map(|host| fabric.machine(host).members().remove(0).name);
    fabric.cut(0, 1);
    fabric.run_until("all nodes list the link", 5 * SECOND, |fabric| {
        (0..3).all(|host| fabric.machine(host).broken_links() == std::slice::from_ref(&link))
    });
    fabric.heal();
    fabric.run_until("no node lists the link", 3 * SECOND, |fabric| {
        (0..3).all(|host| fabric.machine(host).broken_links().is_empty())
    });
}

#[test]
fn packet_loss_and_a_dead_node_are_not_broken_links() {
    let mut fabric = Fabric::cluster(77, LOSSY, 4);
    for step in 0..300 {
        if step == 200 {
            fabric.kill(3);
        }
        fabric.run(100 * MS);
        assert!((0..3).all(|host| fabric.machine(host).broken_links().is_empty()), "step {step}");
    }
}
