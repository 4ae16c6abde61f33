//! Requests that hold a reservation, and are charged when they end.

use std::sync::Arc;

use tidegate_limits::request_limits::charge::{ChargePlan, CostSource};
use tidegate_limits::{Consistency, LimitScope};

use super::plans::set_plans;
use super::*;

/// Makes every limit reserve 100 tokens, and each request cost one of `costs` after `duration`.
pub(super) fn meter(harness: &mut Harness, costs: &'static [u32], duration: Duration) {
    let source = CostSource::Header("cost".into());
    harness.charge = Some(Arc::new(ChargePlan { source, reserve: 100, drain_timeout: SECOND }));
    (harness.costs, harness.request_duration) = (costs, duration);
    harness.reload_all();
}

fn wait(harness: &mut Harness, seconds: u32) {
    (0..1000 * seconds).for_each(|_| harness.step());
}

/// Sends `count` concurrent requests to the first `nodes` nodes, and returns the admissions.
fn admitted(harness: &mut Harness, nodes: usize, count: usize) -> u64 {
    let before = harness.totals.admitted;
    (0..count).for_each(|n| harness.request(n % nodes, (0, 1)));
    harness.finish_requests();
    harness.totals.admitted - before
}

fn assert_exact_sums(harness: &mut Harness) {
    wait(harness, 2);
    assert!(!harness.charged.is_empty());
    for (client, sum) in harness.charged.clone() {
        assert_eq!(harness.usage(client).round() as u64, sum, "{client:?}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn usage_is_the_sum_of_the_costs_despite_loss_stalls_and_restarts() {
    for seed in 0..std::env::var("QUOTA_SEEDS").map_or(2, |seeds| seeds.parse().unwrap()) {
        let mut optimistic = daily_window(1_000_000);
        optimistic.sharing.consistency = Consistency::Optimistic;
        let routes =
            vec![vec![daily_window(1_000_000_000)], vec![optimistic], vec![daily_window(5000)]];
        let mut workload = Workload::with_routes(seed, LOSSY, 3, routes);
        meter(&mut workload.harness, &[0, 7, 100, 1234, 31], 300 * STEP);
        if seed % 2 == 1 {
            set_plans(&mut workload.harness, &[("pro", daily_window(2_000_000))]);
            workload.harness.request_plans = &["pro", "free"];
        }
        workload.run(SECOND);
        for event in
            GRACEFUL.into_iter().chain([Event::Freeze, Event::BrokenLink, Event::OneWayLink])
        {
            workload.apply(event);
            assert_exact_sums(&mut workload.harness);
            workload.run(SECOND);
        }
    }
}

#[test]
fn holds_block_other_requests_until_they_are_settled() {
    for (scope, nodes) in [(LimitScope::Cluster, 3), (LimitScope::Node, 1)] {
        let limit = LimitPlan { scope, ..daily_window(1050) };
        let mut harness = Harness::new(1, LOSSY, 3, vec![vec![limit]]);
        meter(&mut harness, &[30], 8 * SECOND);
        assert_eq!(admitted(&mut harness, nodes, 30), 10);
        wait(&mut harness, 5);
        harness.routes[0][0].algorithm = daily_window(1060).algorithm;
        harness.reload_all();
        assert_eq!(admitted(&mut harness, nodes, 30), 0);
        wait(&mut harness, 4);
        assert_eq!(admitted(&mut harness, nodes, 30), 7);
        assert!(harness.totals.longest_wait < SECOND);
    }
}

#[test]
fn a_crash_frees_its_holds_and_keeps_settled_costs() {
    for victim in 0..3 {
        let mut harness = Harness::new(2, LOSSY, 3, vec![vec![daily_window(1000)]]);
        meter(&mut harness, &[200], STEP);
        assert_eq!(admitted(&mut harness, 3, 3), 3);
        wait(&mut harness, 1);
        harness.request_duration = 600 * SECOND;
        assert_eq!(admitted(&mut harness, 3, 3), 3);
        harness.kill(victim);
        wait(&mut harness, 4);
        harness.start(victim);
        harness.run_until("the node is back", |harness| harness.is_fully_serving());
        assert_exact_sums(&mut harness);
        assert_eq!(admitted(&mut harness, 3, 9), 2);
    }
}

#[test]
fn debt_of_a_bucket_survives_a_full_restart_and_is_repaid() {
    let mut harness = Harness::new(3, LAN, 3, vec![vec![bucket(200.0, 2.0)]]);
    meter(&mut harness, &[2000], STEP);
    assert_eq!(admitted(&mut harness, 1, 1), 1);
    wait(&mut harness, 1);
    stop(&mut harness, &[0, 1, 2]);
    (0..3).for_each(|node| harness.start(node));
    harness.run_until("the cluster is back", |harness| harness.is_fully_serving());
    wait(&mut harness, 8);
    assert_eq!(admitted(&mut harness, 3, 3), 0);
    wait(&mut harness, 12);
    assert_eq!(admitted(&mut harness, 3, 3), 2);
}

#[test]
fn cost_counts_in_the_window_in_which_the_request_ends() {
    let algorithm =
        Algorithm::FixedWindow { limit: NonZeroU32::new(100).unwrap(), window: 4 * SECOND };
    let mut harness =
        Harness::new(4, LAN, 3, vec![vec![LimitPlan { algorithm, ..daily_window(1) }]]);
    meter(&mut harness, &[5000], 4 * SECOND);
    assert_eq!(admitted(&mut harness, 3, 3), 1);
    harness.run_until("the cost is counted", |harness| harness.usage((0, 1)) == 5000.0);
    assert_eq!(admitted(&mut harness, 3, 3), 0);
    wait(&mut harness, 4);
    assert_eq!(admitted(&mut harness, 3, 3), 1);
}

#[test]
#[ignore = "slow without optimization"]
fn an_owner_without_the_limit_sums_the_costs() {
    let mut workload = Workload::with_routes(5, LOSSY, 3, vec![vec![daily_window(1_000_000)]]);
    meter(&mut workload.harness, &[0, 7, 1234], 300 * STEP);
    let routes = std::mem::take(&mut workload.harness.routes);
    workload.harness.reload(2, false);
    workload.harness.routes = routes;
    workload.run(3 * SECOND);
    assert_exact_sums(&mut workload.harness);
}

#[test]
fn large_usage_stays_exact_across_handovers_and_a_full_restart() {
    let mut harness = Harness::new(6, LAN, 3, vec![vec![daily_window(2_000_000_000)]]);
    meter(&mut harness, &[100_000_001], STEP);
    for nodes in [&[0][..], &[1], &[2], &[0, 1, 2]] {
        assert_eq!(admitted(&mut harness, 3, 3), 3);
        wait(&mut harness, 1);
        stop(&mut harness, nodes);
        nodes.iter().for_each(|node| harness.start(*node));
        harness.run_until("the cluster is back", |harness| harness.is_fully_serving());
        assert_exact_sums(&mut harness);
    }
}
