//! Partitions that heal under traffic, after which the usage of both sides must add up.

use std::ops::Range;

use rand::seq::SliceRandom as _;
use tidegate_limits::{Consistency, OnIsolated};

use super::*;

const CLIENTS: u32 = 12;
const QUOTA: u32 = 400;
/// The times in a schedule are in milliseconds.
const CUT_AT: u32 = 2000;
const HEAL_AT: u32 = 10_000;
const END: u32 = 12_500;
/// The interval between the requests of a client on each node.
const REQUEST_INTERVAL: u32 = 180;

/// Sends the remaining quota of each client and a little more, and returns the extra admissions.
fn exhaust(harness: &mut Harness) -> Vec<i64> {
    harness.run_until("the partition heals", |harness| harness.is_fully_serving());
    (0..1000).for_each(|_| harness.step());
    for node in harness.serving_nodes().into_iter().cycle().take(QUOTA as usize + 10) {
        (0..CLIENTS).for_each(|client| harness.request(node, (0, client)));
        harness.finish_requests();
    }
    let extra = |client| harness.reference_usage((0, client)).round() as i64 - i64::from(QUOTA);
    (0..CLIENTS).map(extra).collect()
}

/// Cuts off a random minority. Short freezes vary the order in which the nodes meet again.
fn run_schedule(seed: u64, size: usize, limit: LimitPlan) -> Vec<i64> {
    let mut harness = Harness::new(seed, LAN, size, vec![vec![limit]]);
    let mut nodes: Vec<_> = (0..size).collect();
    nodes.shuffle(&mut harness.fabric.rng);
    let (minority, majority) = nodes.split_at(size / 2);
    let upgrade_at = harness.fabric.rng.random_range(CUT_AT..2 * HEAL_AT);

    let mut resumes_at = vec![0; size];
    for ms in 0..END {
        match ms {
            CUT_AT => harness.fabric.partition(minority, majority),
            HEAL_AT => harness.fabric.heal(),
            _ if ms == upgrade_at && ms < HEAL_AT => {
                harness.upgrade(minority[0]);
            }
            _ => {}
        }
        for (node, resumes_at) in resumes_at.iter_mut().enumerate().filter(|(_, at)| **at <= ms) {
            if ms > HEAL_AT && harness.fabric.rng.random_ratio(1, 300) {
                let length = harness.fabric.rng.random_range(20..140);
                harness.freeze(node, STEP * length);
                *resumes_at = ms + length;
                continue;
            }
            let is_due = |client: &u32| (ms + client * 15).is_multiple_of(REQUEST_INTERVAL);
            (0..CLIENTS).filter(is_due).for_each(|client| harness.request(node, (0, client)));
        }
        harness.step();
    }
    exhaust(&mut harness)
}

#[test]
#[ignore = "slow without optimization"]
fn claims_that_overtake_the_copies_lose_no_usage() {
    // In the last schedule, a claim reaches both owners before the minority's copy of the key.
    for seed in (0..4).chain([31]) {
        let limit = [daily_window(QUOTA), bucket(QUOTA.into(), 30.0 * DAY)];
        for consistency in [Consistency::Auto, Consistency::Strict] {
            let mut limit = limit[seed as usize % 2].clone();
            limit.sharing.consistency = consistency;
            let extra = run_schedule(seed, 2 + seed as usize % 4, limit);
            assert!(
                extra.iter().all(|extra| extra.abs() <= 1),
                "seed {seed}, {consistency:?}: {extra:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow without optimization"]
fn upgrade_of_an_isolated_node_keeps_its_latest_admissions() {
    let mut harness = Harness::new(1, LAN, 3, vec![vec![daily_window(QUOTA)]]);
    harness.fabric.partition(&[0], &[1, 2]);
    harness.run_until("the node is alone", |harness| harness.fabric.machine(0).alive_count() == 1);
    for _ in 0..2 {
        (0..20_000).for_each(|_| harness.step());
        (0..10 * CLIENTS).for_each(|n| harness.request(0, (0, n % CLIENTS)));
    }
    harness.upgrade(0);
    harness.fabric.heal();
    assert_eq!(exhaust(&mut harness), [0; CLIENTS as usize]);
}

/// Sends a request of each client to each of `nodes`, and waits for their reports.
fn send_round(harness: &mut Harness, nodes: &[usize]) {
    for &node in nodes {
        (0..CLIENTS).for_each(|client| harness.request(node, (0, client)));
        harness.finish_requests();
    }
    (0..500).for_each(|_| harness.step());
}

/// Cuts off or kills node 2 until its peers have noticed. With `is_busy`, clients send requests
/// during the outage and while it ends.
fn interrupt_node(harness: &mut Harness, is_crash: bool, is_busy: bool) {
    if is_crash {
        harness.save(2);
        harness.kill(2);
    } else {
        harness.fabric.partition(&[2], &[0, 1]);
    }
    let running = harness.serving_nodes();
    harness.run_until("the failure is detected", |harness| {
        running.iter().all(|node| harness.fabric.machine(*node).alive_count() == [2, 2, 1][*node])
    });
    let busy_nodes = if is_busy { &running[..] } else { &[] };
    send_round(harness, busy_nodes);
    if is_crash {
        harness.start(2);
    } else {
        harness.fabric.heal();
    }
    (0..4).for_each(|_| send_round(harness, busy_nodes));
    harness.run_until("the node is back", |harness| harness.is_fully_serving());
    (0..1000).for_each(|_| harness.step());
}

#[test]
fn reduced_shares_do_not_change_strict_usage() {
    check_usage_after_reduced_shares(0..4, Consistency::Strict);
}

#[test]
fn reduced_shares_do_not_change_optimistic_usage() {
    check_usage_after_reduced_shares(4..8, Consistency::Optimistic);
}

fn check_usage_after_reduced_shares(seeds: Range<u64>, consistency: Consistency) {
    let limits = [bucket(QUOTA.into(), 30.0 * DAY), daily_window(QUOTA)];
    for (seed, mut limit) in cases(seeds.zip(limits.into_iter().cycle())) {
        limit.sharing.on_partition = OnPartition::Proportional;
        limit.sharing.on_isolated = OnIsolated::LocalShare;
        limit.sharing.consistency = consistency;
        let mut harness = Harness::new(seed, LAN, 3, vec![vec![limit]]);
        (0..5).for_each(|_| send_round(&mut harness, &[0, 1, 2]));
        for (is_crash, is_busy) in [(false, false), (true, false), (false, true), (true, true)] {
            interrupt_node(&mut harness, is_crash, is_busy);
            for client in (0..CLIENTS).map(|client| (0, client)) {
                let excess = harness.usage(client) - harness.reference_usage(client);
                assert!(
                    excess.abs() < 0.5,
                    "seed {seed}, crash {is_crash}, busy {is_busy}: {excess}"
                );
            }
        }
    }
}
