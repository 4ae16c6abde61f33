//! Partitions that heal under traffic, after which the usage of both sides must add up.

use rand::seq::SliceRandom as _;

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
            _ if ms == upgrade_at && ms < HEAL_AT => harness.upgrade(minority[0]),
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
        let extra = run_schedule(seed, 2 + seed as usize % 4, limit[seed as usize % 2].clone());
        assert!(extra.iter().all(|extra| extra.abs() <= 1), "seed {seed}: {extra:?}");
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
