//! Sequences of configuration changes and restarts, after which the usage must be unchanged.

use tidegate_limits::LimitScope;

use super::metered::meter;
use super::plans::configure_plans;
use super::*;
use crate::size::{cases, scaled};

/// Sends `count` requests for each of six clients to the nodes in turn, and checks that each client
/// had `expected` admissions on average.
#[track_caller]
pub(super) fn assert_admits(harness: &mut Harness, count: usize, expected: u64) {
    let nodes = harness.serving_nodes().into_iter().cycle().take(count);
    assert_eq!(nodes.map(|node| request_on(harness, node)).sum::<u64>(), 6 * expected);
    (0..100).for_each(|_| harness.step());
}

pub(super) fn reload_in_turn(harness: &mut Harness) {
    for node in harness.serving_nodes() {
        harness.reload(node, false);
        (0..400).for_each(|_| harness.step());
    }
}

fn window(quota: u32, seconds: u32) -> LimitPlan {
    let (limit, window) = (NonZeroU32::new(quota).unwrap(), seconds * SECOND);
    LimitPlan { algorithm: Algorithm::FixedWindow { limit, window }, ..daily_window(quota) }
}

#[test]
fn setting_that_is_changed_back_keeps_its_usage() {
    for (original, changed) in cases([
        (daily_window(50), daily_window(2)),
        (daily_window(50), window(50, 1)),
        (daily_window(50), window(50, 30 * 86_400)),
        (daily_window(50), bucket(5.0, DAY)),
        (bucket(50.0, DAY), bucket(5.0, DAY)),
        (bucket(50.0, DAY), bucket(50.0, 1.0)),
    ]) {
        println!("{:?} to {:?}", original.algorithm, changed.algorithm);
        let mut harness = Harness::new(1, LAN, 4, vec![vec![original.clone()]]);
        assert_admits(&mut harness, 30, 30);
        for limit in [changed, original] {
            harness.routes[0][0] = limit;
            reload_in_turn(&mut harness);
        }
        assert_admits(&mut harness, 30, 20);
    }
}

pub(super) fn start(harness: &mut Harness, nodes: &[usize]) {
    nodes.iter().for_each(|node| harness.start(*node));
    harness.run_until("the nodes are back", |harness| harness.is_fully_serving());
}

#[test]
fn nodes_with_different_overrides_share_the_usage() {
    for limit in [daily_window, |quota: u32| bucket(quota.into(), DAY)] {
        let mut harness = Harness::new(2, LAN, 4, vec![vec![limit(20)]]);
        for (node, quota) in [(0, 30), (1, 25)] {
            harness.set_overrides(6, limit(quota).algorithm);
            harness.reload(node, false);
        }
        for _ in 0..40 {
            (0..24).for_each(|n| harness.request(n % 4, (0, n as u32 / 4)));
            harness.finish_requests();
        }
        assert_eq!(harness.totals.admitted, 6 * 30);
    }
}

/// Each step changes the overrides by a reload, a rolling restart or a full restart. A reload may
/// also change the window.
#[test]
fn random_changes_of_overrides_keep_the_usage() {
    for seed in
        1..=std::env::var("QUOTA_SEEDS").map_or(scaled(1, 3), |seeds| seeds.parse().unwrap())
    {
        let nodes: Vec<usize> = (0..3 + seed as usize % 2).collect();
        let mut harness = Harness::new(seed, LAN, nodes.len(), vec![vec![daily_window(100)]]);
        let (mut used, mut quota, mut seconds) = (0, 100, 86_400);
        for _ in 0..6 {
            assert_admits(&mut harness, 5, 5);
            used += 5;
            let step = harness.fabric.rng.random_range(0..4);
            quota = 100 + 10 * harness.fabric.rng.random_range(0..3);
            println!("seed {seed}: step {step} to a quota of {quota}");
            if step == 0 {
                seconds = if seconds == 86_400 { 30 * 86_400 } else { 86_400 };
                harness.routes[0][0] = window(100, seconds);
            }
            harness
                .set_overrides(if quota == 100 { 0 } else { 6 }, window(quota, seconds).algorithm);
            if step < 2 {
                reload_in_turn(&mut harness);
                continue;
            }
            for group in nodes.chunks(if step == 2 { 1 } else { nodes.len() }) {
                stop(&mut harness, group);
                start(&mut harness, group);
                assert_admits(&mut harness, 2, 2);
                used += 2;
            }
        }
        assert_admits(&mut harness, 100, u64::from(quota - used));
    }
}

#[test]
fn reload_to_cluster_scope_keeps_token_bucket_usage() {
    for (quota, remaining) in [(40.0, 10), (50.0, 20)] {
        let limit = LimitPlan { scope: LimitScope::Node, ..bucket(40.0, 30.0 * DAY) };
        let mut harness = Harness::new(1, LAN, 3, vec![vec![limit]]);
        assert_admits(&mut harness, 30, 30);
        harness.routes[0][0] = bucket(quota, 30.0 * DAY);
        reload_in_turn(&mut harness);
        assert_admits(&mut harness, 45, remaining);
    }
}

#[test]
fn new_override_or_plan_keeps_the_usage_from_before_a_window_was_shortened() {
    let edits: [fn(&mut Harness); 2] = [
        |harness| harness.set_overrides(6, daily_window(50).algorithm),
        |harness| configure_plans(harness, &[("pro", daily_window(50))]),
    ];
    for edit in edits {
        let mut harness = Harness::new(1, LAN, 3, vec![vec![daily_window(50)]]);
        harness.request_plans = &["pro"];
        assert_admits(&mut harness, 30, 30);
        harness.routes[0][0] = window(5, 1);
        reload_in_turn(&mut harness);
        (0..2000).for_each(|_| harness.step());
        edit(&mut harness);
        reload_in_turn(&mut harness);
        assert_admits(&mut harness, 30, 20);
    }
}

/// An owner that has reloaded warns the other nodes with a level that refers to the smaller limit.
#[test]
fn cost_that_settles_during_a_rolling_decrease_counts_once() {
    let mut harness = Harness::new(1, LAN, 3, vec![vec![daily_window(1000)]]);
    meter(&mut harness, &[500], SECOND / 5);
    assert_eq!(request_on(&mut harness, 2), 6);
    harness.routes[0][0] = daily_window(100);
    reload_in_turn(&mut harness);
    harness.set_overrides(6, daily_window(1000).algorithm);
    reload_in_turn(&mut harness);
    assert_eq!(request_on(&mut harness, 2), 6);
}
