//! Restarts with an edit that changes the ID or the scope of a limit.

use tidegate_limits::LimitScope;

use super::changes::{assert_admits, start};
use super::metered::meter;
use super::plans::set_plans;
use super::*;
use crate::size::cases;

const NODES: [usize; 4] = [0, 1, 2, 3];

/// Applies `edit` by a rolling restart and by a full restart, with requests between the steps.
/// Each client must get 50 admissions in total.
fn assert_keeps_usage(setup: impl Fn(&mut Harness), edit: impl Fn(&mut Harness)) {
    for group_size in [1, NODES.len()] {
        println!("restarting {group_size} nodes at a time");
        let mut harness = Harness::new(1, LAN, NODES.len(), vec![vec![daily_window(50)]]);
        setup(&mut harness);
        harness.reload_all();
        assert_admits(&mut harness, 20, 20);
        edit(&mut harness);
        let mut remaining = 30;
        for group in NODES.chunks(group_size) {
            stop(&mut harness, group);
            start(&mut harness, group);
            assert_admits(&mut harness, 4, 4);
            remaining -= 4;
        }
        assert_admits(&mut harness, 50, remaining);
    }
}

fn add_neighbor(harness: &mut Harness) {
    harness.routes[0].push(daily_window(500));
}

#[test]
#[ignore = "slow without optimization"]
fn adding_or_removing_a_neighbor_keeps_the_usage() {
    assert_keeps_usage(|_| {}, add_neighbor);
    assert_keeps_usage(add_neighbor, |harness| harness.routes[0].truncate(1));
}

#[test]
fn enforcing_a_shadow_limit_keeps_the_usage() {
    assert_keeps_usage(
        |harness| harness.routes[0][0].shadow = true,
        |harness| harness.routes[0][0].shadow = false,
    );
}

#[test]
fn changing_the_type_of_a_metered_limit_keeps_the_usage() {
    let setup = |harness: &mut Harness| {
        harness.routes[0][0] = daily_window(5000);
        meter(harness, &[100], STEP);
    };
    assert_keeps_usage(setup, |harness| harness.routes[0][0] = bucket(5000.0, DAY));
}

#[test]
#[ignore = "slow without optimization"]
fn overrides_of_a_renamed_limit_keep_their_usage() {
    for quota in [50, 60] {
        let setup = |harness: &mut Harness| {
            harness.routes[0][0] = daily_window(5);
            harness.set_overrides(6, daily_window(quota).algorithm);
        };
        assert_keeps_usage(setup, |harness| {
            add_neighbor(harness);
            harness.set_overrides(6, daily_window(50).algorithm);
        });
    }
}

#[test]
#[ignore = "slow without optimization"]
fn plans_of_a_renamed_limit_keep_their_usage() {
    let setup = |harness: &mut Harness| {
        harness.routes[0][0] = daily_window(5);
        harness.request_plans = &["pro"];
        set_plans(harness, &[("pro", daily_window(50))]);
    };
    assert_keeps_usage(setup, add_neighbor);
}

#[test]
fn change_to_cluster_scope_counts_each_admission_once() {
    for (group_size, has_plans, earlier) in
        cases([(1, false, 0_u64), (4, false, 0), (1, true, 0), (4, false, 8)])
    {
        println!("groups of {group_size}, plans: {has_plans}, earlier cluster usage: {earlier}");
        let mut harness = Harness::new(1, LAN, NODES.len(), vec![vec![daily_window(50)]]);
        if has_plans {
            harness.request_plans = &["pro"];
            set_plans(&mut harness, &[("pro", daily_window(50))]);
        }
        assert_admits(&mut harness, earlier as usize, earlier);
        harness.routes[0][0].scope = LimitScope::Node;
        harness.reload_all();
        assert_admits(&mut harness, 20, 20);
        for scope in [LimitScope::Node, LimitScope::Cluster, LimitScope::Cluster] {
            harness.routes[0][0].scope = scope;
            for group in NODES.chunks(group_size) {
                stop(&mut harness, group);
                start(&mut harness, group);
                (0..500).for_each(|_| harness.step());
            }
        }
        assert_admits(&mut harness, 50, 30 - earlier);
    }
}
