//! Clusters in several availability zones.

use tidegate_limits::Consistency;

use super::*;
use crate::fabric::Fabric;

const QUOTA: u32 = 100;
const CLIENTS: u32 = 60;
/// The tokens that each client uses before a failure.
const USED: u32 = 20;
const MODES: [Consistency; 3] = [Consistency::Strict, Consistency::Auto, Consistency::Optimistic];

/// Starts a cluster in which each character of `zones` is the zone of one node.
fn cluster(seed: u64, links: Links, zones: &str, limit: LimitPlan) -> Harness {
    let mut harness = Harness::new(seed, links, zones.len(), vec![vec![limit]]);
    for node in 0..zones.len() {
        harness.fabric.set_zone(node, Some(&zones[node..=node]));
    }
    settle(&mut harness, true);
    harness
}

fn with_mode(mut limit: LimitPlan, consistency: Consistency) -> LimitPlan {
    limit.sharing.consistency = consistency;
    limit
}

fn digest(fabric: &Fabric, node: usize) -> u32 {
    fabric.machine(node).limit_sync().tables().owners().digest()
}

fn uses_zones(fabric: &Fabric, node: usize) -> bool {
    fabric.machine(node).limit_sync().tables().owners().has_zones()
}

fn agrees_on_placement(fabric: &Fabric, has_zones: bool) -> bool {
    let nodes = fabric.running_hosts();
    let agrees = |node: &usize| {
        uses_zones(fabric, *node) == has_zones && digest(fabric, *node) == digest(fabric, nodes[0])
    };
    fabric.has_converged() && nodes.iter().all(agrees)
}

/// Waits until all nodes have the same placement, and have sent their reports and copies.
fn settle(harness: &mut Harness, has_zones: bool) {
    harness.finish_requests();
    (0..300).for_each(|_| harness.step());
    harness.run_until("the handover ends", |harness| {
        let is_synced = |node| harness.fabric.machine(node).limit_sync().has_handed_over();
        harness.is_fully_serving()
            && agrees_on_placement(&harness.fabric, has_zones)
            && harness.fabric.running_hosts().into_iter().all(is_synced)
    });
}

/// Sends one request of each client per round, through the `nodes` in turn.
fn send(harness: &mut Harness, nodes: &[usize], rounds: u32) {
    for round in 0..rounds {
        for client in 0..CLIENTS {
            harness.request(nodes[(round + client) as usize % nodes.len()], (0, client));
            harness.step();
        }
    }
}

fn use_quotas(harness: &mut Harness) {
    let nodes = harness.serving_nodes();
    send(harness, &nodes, USED);
    settle(harness, true);
}

/// Checks that each owner has counted exactly the admissions of its clients.
#[track_caller]
fn assert_owners_have_usage(harness: &mut Harness) {
    for client in (0..CLIENTS).map(|client| (0, client)) {
        let (counted, admitted) = (harness.owner_usage(client), harness.reference_usage(client));
        assert!(admitted >= USED.into(), "{client:?} has used only {admitted}");
        assert!((counted - admitted).abs() < 0.5, "{client:?}: {counted} instead of {admitted}");
    }
}

fn kill_zone(harness: &mut Harness, zone: &str) {
    for node in harness.fabric.running_hosts() {
        if harness.fabric.hosts[node].zone.as_deref() == Some(zone) {
            harness.kill(node);
        }
    }
}

#[test]
fn replacing_each_zone_with_empty_hosts_keeps_the_usage() {
    for (seed, mode) in (1..).zip(MODES) {
        let mut harness = cluster(seed, LAN, "abcabcabc", with_mode(daily_window(QUOTA), mode));
        use_quotas(&mut harness);
        for zone in ["a", "b", "c"] {
            println!("{mode:?}: zone {zone} fails");
            kill_zone(&mut harness, zone);
            // The hosts of zone `b` arrive before the failure has been detected.
            if zone != "b" {
                settle(&mut harness, true);
                assert_owners_have_usage(&mut harness);
            }
            (0..3).for_each(|_| harness.add_node_in(zone));
            settle(&mut harness, true);
            assert_owners_have_usage(&mut harness);
        }
    }
}

/// A third of the dead node's keys get a successor that has no copy.
#[test]
fn killed_owner_resets_no_usage_in_any_mode() {
    for (seed, mode) in (1..).zip(MODES) {
        println!("{mode:?}");
        let mut harness = cluster(seed, LAN, "aaabbb", with_mode(daily_window(QUOTA), mode));
        use_quotas(&mut harness);
        harness.kill(0);
        // The quotas run out at about the time at which the node is removed.
        for _ in 0..QUOTA {
            send(&mut harness, &[1, 2, 3, 4, 5], 1);
        }
        settle(&mut harness, true);
        assert_owners_have_usage(&mut harness);
        let (admitted, quotas) = (harness.totals.admitted, u64::from(CLIENTS * QUOTA));
        // Optimistic nodes each admit a few requests before they learn that a quota is used up.
        let margin = if mode == Consistency::Optimistic { quotas / 20 } else { 0 };
        assert!((quotas..=quotas + margin).contains(&admitted), "{admitted}");
    }
}

/// The client of a fast limit sends twice its rate while its owner dies.
#[test]
fn killed_owner_does_not_refill_a_leased_bucket() {
    const RATE: f64 = 100.0;
    let mut harness = cluster(4, LAN, "aaabbb", plan(RATE, 4.0 * RATE));
    let client = (0..).map(|client| (0, client)).find(|client| {
        let [owner, successor] = harness.first_ranks(*client);
        owner < 3 && successor < 3
    });
    let client = client.unwrap();
    let overload = |harness: &mut Harness| {
        let (before, nodes) = (harness.totals.admitted, harness.serving_nodes());
        for index in 0..1200 {
            harness.request(nodes[index % nodes.len()], client);
            (0..5).for_each(|_| harness.step());
        }
        (harness.totals.admitted - before) as f64
    };
    overload(&mut harness);
    harness.kill(harness.owner(client));
    let admitted = overload(&mut harness);
    assert!(agrees_on_placement(&harness.fabric, true));
    assert!((admitted / (6.0 * RATE) - 1.0).abs() < 0.05, "{admitted}");
}

#[test]
fn reload_that_changes_zones_moves_the_backups() {
    let mut harness = cluster(5, LOSSY, "aaabbb", daily_window(QUOTA));
    use_quotas(&mut harness);
    for (node, zone) in ["x", "y", "z", "x", "y", "z"].into_iter().enumerate() {
        harness.fabric.set_zone(node, Some(zone));
        send(&mut harness, &[0, 1, 2, 3, 4, 5], 2);
    }
    settle(&mut harness, true);
    kill_zone(&mut harness, "x");
    settle(&mut harness, true);
    assert_owners_have_usage(&mut harness);
    (0..6).for_each(|node| harness.fabric.set_zone(node, None));
    settle(&mut harness, false);
    harness.kill(1);
    settle(&mut harness, false);
    assert_owners_have_usage(&mut harness);
}

/// Neither a joiner that dies immediately nor a restart may change the zones of the other nodes.
#[test]
fn unknown_zones_do_not_turn_zones_off() {
    let mut fabric = cluster(8, LOSSY, "aabbcc", daily_window(QUOTA)).fabric;
    let joiner = fabric.add_host();
    fabric.start(joiner);
    fabric.kill(5);
    fabric.start(5);
    for _ in 0..10_000 {
        fabric.run(STEP);
        if fabric.hosts[joiner].machine.is_some() && fabric.machine(0).alive_count() == 7 {
            fabric.kill(joiner);
        }
        for node in 0..5 {
            assert!(uses_zones(&fabric, node));
            let members = fabric.machine(node).members();
            let restarted =
                members.iter().filter(|member| member.address.0 == fabric.hosts[5].source);
            assert!(restarted.into_iter().all(|member| member.zone.as_deref() == Some("c")));
        }
    }
    assert!(fabric.hosts[joiner].machine.is_none() && agrees_on_placement(&fabric, true));
}
