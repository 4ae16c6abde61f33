//! Edits that move a key between token buckets, one of which is too small for its usage.

use tidegate_limits::LimitScope;

use super::changes::{assert_admits, reload_in_turn, start};
use super::metered::meter;
use super::plans::configure_plans;
use super::*;

const NODES: [usize; 3] = [0, 1, 2];

fn monthly(quota: u32) -> LimitPlan {
    bucket(quota.into(), 30.0 * DAY)
}

/// Applies `edit` after 30 admissions per client: by a reload, a rolling restart and a full restart.
fn assert_remaining(setup: impl Fn(&mut Harness), edit: impl Fn(&mut Harness), remaining: u64) {
    for group_size in [None, Some(1), Some(NODES.len())] {
        println!("restarting {group_size:?} nodes at a time");
        let mut harness = Harness::new(1, LAN, NODES.len(), vec![vec![monthly(40)]]);
        harness.request_plans = &["pro"];
        setup(&mut harness);
        harness.reload_all();
        assert_admits(&mut harness, 30, 30);
        edit(&mut harness);
        if let Some(size) = group_size {
            for group in NODES.chunks(size) {
                stop(&mut harness, group);
                start(&mut harness, group);
            }
        } else {
            reload_in_turn(&mut harness);
        }
        assert_admits(&mut harness, 45, remaining);
    }
}

fn introduce_plans(harness: &mut Harness, base: u32, pro: u32) {
    harness.routes[0][0].algorithm = monthly(base).algorithm;
    configure_plans(harness, &[("basic", monthly(2 * base)), ("pro", monthly(pro))]);
}

#[test]
fn new_plan_keeps_usage_above_the_reduced_base_quota() {
    assert_remaining(|_| {}, |harness| introduce_plans(harness, 5, 40), 10);
}

#[test]
fn new_metered_plan_keeps_usage_above_the_reduced_base_quota() {
    let setup = |harness: &mut Harness| {
        harness.routes[0][0] = monthly(4000);
        meter(harness, &[100], STEP);
    };
    assert_remaining(setup, |harness| introduce_plans(harness, 500, 4000), 10);
}

#[test]
fn new_tier_with_node_scope_keeps_usage_above_the_reduced_base_quota() {
    let setup = |harness: &mut Harness| {
        harness.routes[0][0] = LimitPlan { scope: LimitScope::Node, ..monthly(12) };
    };
    let add_override = |harness: &mut Harness| {
        harness.routes[0][0].algorithm = monthly(2).algorithm;
        harness.set_overrides(6, monthly(14).algorithm);
    };
    assert_remaining(setup, |harness| introduce_plans(harness, 2, 14), 12);
    assert_remaining(setup, add_override, 12);
}

#[test]
fn raised_base_quota_keeps_the_usage_of_removed_plans() {
    let edit = |harness: &mut Harness| {
        harness.routes[0][0] = monthly(50);
        harness.plans = None;
    };
    assert_remaining(|harness| introduce_plans(harness, 5, 40), edit, 20);
}

#[test]
#[ignore = "slow without optimization"]
fn new_override_or_edited_plan_keeps_the_usage_of_the_largest_plan() {
    let setup = |harness: &mut Harness| introduce_plans(harness, 5, 40);
    assert_remaining(setup, |harness| harness.set_overrides(6, monthly(50).algorithm), 20);
    assert_remaining(setup, |harness| introduce_plans(harness, 5, 50), 20);
}

#[test]
fn usage_of_all_nodes_survives_the_cap_of_a_limit_that_gets_cluster_scope() {
    let edits: [fn(&mut Harness); 3] = [
        |harness| harness.routes[0][0] = monthly(40),
        |harness| introduce_plans(harness, 10, 40),
        |harness| harness.set_overrides(6, monthly(40).algorithm),
    ];
    for edit in edits {
        let limit = LimitPlan { scope: LimitScope::Node, ..monthly(10) };
        let mut harness = Harness::new(1, LAN, NODES.len(), vec![vec![limit]]);
        harness.request_plans = &["pro"];
        assert_admits(&mut harness, 30, 30);
        harness.routes[0][0] = monthly(10);
        reload_in_turn(&mut harness);
        edit(&mut harness);
        reload_in_turn(&mut harness);
        assert_admits(&mut harness, 45, 10);
    }
}
