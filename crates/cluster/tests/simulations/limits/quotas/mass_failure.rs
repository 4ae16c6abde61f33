//! Exhausted quotas after a large cluster with little CPU time has lost a third of its nodes.

use super::*;

const EXHAUSTED_CLIENTS: u32 = 10;
const QUOTA: u32 = 100;

/// Sends `count` requests to the serving nodes in turn, and returns the admissions.
fn offer(harness: &mut Harness, count: u32, interval_ms: u32, client: impl Fn(u32) -> u32) -> u64 {
    let (before, nodes) = (harness.totals.admitted, harness.serving_nodes());
    for index in 0..count {
        harness.request(nodes[index as usize % nodes.len()], (0, client(index)));
        (0..interval_ms).for_each(|_| harness.step());
    }
    harness.finish_requests();
    harness.totals.admitted - before
}

/// Each survivor has less than 2% of a core, and 100 new clients arrive per second.
#[test]
#[ignore = "slow without optimization"]
fn exhausted_quotas_stay_exhausted_and_new_clients_wait_briefly() {
    let mut harness = Harness::new(1, LAN, 60, vec![vec![daily_window(QUOTA)]]);
    (0..15_000).for_each(|_| harness.step());
    offer(&mut harness, EXHAUSTED_CLIENTS * QUOTA, 3, |index| index % EXHAUSTED_CLIENTS);
    (0..1000).for_each(|_| harness.step());

    harness.fabric.cpu.cores = Some(0.6);
    (40..60).for_each(|node| harness.kill(node));
    // A key loses its usage if both of its owners have died.
    let mut kept = Vec::from_iter(0..EXHAUSTED_CLIENTS);
    kept.retain(|client| harness.usage((0, *client)) >= f64::from(QUOTA));
    assert!(kept.len() >= 5, "{kept:?}");

    harness.waits.clear();
    assert_eq!(offer(&mut harness, 1000, 10, |index| EXHAUSTED_CLIENTS + index), 1000);
    assert_eq!(offer(&mut harness, 300, 3, |index| kept[index as usize % kept.len()]), 0);
    harness.waits.sort_unstable();
    let p99 = harness.waits[harness.waits.len() * 99 / 100];
    // A request waits for a dead owner, but never for so long that the local table decides.
    assert!(p99 < 2400 * STEP, "{p99:?}");
    assert_eq!(harness.fabric.false_failures, []);
}
