//! Slow limits with the default `consistency`, whose requests spend the lease of their node.

use std::thread;
use std::time::Duration;

use super::busy_cluster::{ALL_NODES, BusyCluster, KEY_COUNT, SETTLE_TIME};
use super::scenarios::QUOTA;
use super::testbed::{REQUIREMENTS, Testbed};
use crate::harness::{Requirement, acquire_permit, binary, report};

#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn busy_keys_rarely_query_and_get_their_quota_across_an_upgrade_and_a_full_restart() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let quota = 3000;
    let mut cluster = BusyCluster::with_quota(&[binary(), binary(), binary()], quota);
    cluster.wait_for_leases();
    let query_share = lowest_query_share(&mut cluster, quota / 2);

    // Traffic directly precedes both events, so the nodes have unreported usage.
    cluster.upgrade_under_load(0, 200);
    cluster.send_within_quota(&ALL_NODES, 50);
    cluster.restart_all();

    let remaining = quota - cluster.admitted[0];
    cluster.send(&ALL_NODES, remaining / ALL_NODES.len() + 10);
    cluster.assert_exhausted(quota);
    assert!(query_share < 0.05, "{:.0}% of the requests queried an owner", 100.0 * query_share);
}

#[test]
#[ignore = "starts processes"]
fn new_keys_get_their_count_without_a_query() {
    const KEYS: usize = 20;
    let Some(_permit) = acquire_permit(&[]) else { return };
    let limit = "limit: 100, window: 300d, headers: true";
    let cluster = BusyCluster::start(&[binary(), binary(), binary()], limit);
    // A node that stalls on a busy host stops using its leases, so one good round is enough.
    let is_free = |round: usize| {
        cluster.wait_for_leases();
        let before = cluster.query_count();
        cluster.assert_countdown(round * KEYS..(round + 1) * KEYS, 100);
        thread::sleep(SETTLE_TIME);
        cluster.query_count() == before
    };
    assert!((0..5).any(is_free), "requests queried an owner in every round");
}

#[test]
#[ignore = "release: needs an idle host"]
fn killed_node_costs_busy_keys_no_more_than_the_failure_bounds() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    for quota in [200, 3000] {
        let mut cluster = BusyCluster::with_quota(&[binary(), binary(), binary()], quota);
        cluster.wait_for_leases();
        check_kill(&mut cluster, quota);
    }
}

#[test]
#[ignore = "release: measures for half a minute; needs root, iproute2 and iptables"]
fn healed_partition_sums_the_usage_of_a_busy_key() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let admitted = Testbed::start(3, &[QUOTA]).run_quota_partition();
    report(&format!("partition: {admitted} of {} admitted", QUOTA.limit.burst));
    assert_within_failure_bounds(admitted, QUOTA.limit.burst as usize);
}

/// Kills the last node under load, restarts it, and then exhausts the `quota`.
pub(super) fn check_kill(cluster: &mut BusyCluster, quota: usize) {
    cluster.send_within_quota(&ALL_NODES, quota / 8);
    // A crash can lose the tokens of the last few milliseconds.
    thread::sleep(Duration::from_millis(20));
    cluster.kill(2);
    cluster.send_within_quota(&[0, 1], quota / 8);
    cluster.respawn(&[2]);
    cluster.send(&ALL_NODES, quota / 4);
    thread::sleep(SETTLE_TIME);
    cluster.send(&ALL_NODES, quota / 20);
    report(&format!("a node killed: {:?} of {quota} admitted", cluster.admitted));
    for admitted in cluster.admitted {
        assert_within_failure_bounds(admitted, quota);
    }
}

/// Spends `tokens` of each key in several rounds, and returns the lowest share of a round's requests
/// that queried an owner. Other rounds can be worse if the host stalls.
fn lowest_query_share(cluster: &mut BusyCluster, tokens: usize) -> f64 {
    const ROUNDS: usize = 5;
    let count = tokens / ROUNDS / ALL_NODES.len();
    let mut fewest_queries = usize::MAX;
    for _ in 0..ROUNDS {
        let before = cluster.query_count();
        cluster.send_within_quota(&ALL_NODES, count);
        fewest_queries = fewest_queries.min(cluster.query_count() - before);
    }
    fewest_queries as f64 / (count * ALL_NODES.len() * KEY_COUNT) as f64
}

/// A failure may cost a client 5% of its quota, or admit 3% more than the quota.
#[track_caller]
fn assert_within_failure_bounds(admitted: usize, quota: usize) {
    let bounds = quota * 95 / 100..=quota * 103 / 100;
    assert!(bounds.contains(&admitted), "admitted {admitted} with a quota of {quota}");
}
