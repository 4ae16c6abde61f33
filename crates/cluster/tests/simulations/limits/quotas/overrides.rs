//! Keys whose override changes while they send requests.

use super::*;

const CLIENTS: u32 = 20;

/// Sends one request for each client to each node, and waits until the usage has been copied.
fn round(harness: &mut Harness) {
    for node in 0..4 {
        (0..CLIENTS).for_each(|client| harness.request(node, (0, client)));
    }
    harness.finish_requests();
    (0..100).for_each(|_| harness.step());
}

/// Nodes reload one after another, so both quotas of a key count requests for a while. The keys
/// then return to an earlier quota. In the end, each must have received exactly that quota.
#[test]
#[ignore = "slow without optimization"]
fn usage_is_neither_lost_nor_doubled_when_an_override_changes() {
    for (seed, links) in [(1, LAN), (2, LOSSY)] {
        let mut harness = Harness::new(seed, links, 4, vec![vec![daily_window(50)]]);
        round(&mut harness);
        for quota in [100, 200, 100] {
            harness.set_overrides(CLIENTS, daily_window(quota).algorithm);
            for node in 0..4 {
                harness.reload(node, false);
                round(&mut harness);
            }
        }
        assert_eq!(harness.totals.rejected, 0);
        // A kill would lose the tokens that the node has not yet reported.
        (0..250).for_each(|_| harness.step());
        harness.kill(1);
        harness.start(1);
        harness.run_until("the node is back", |harness| harness.is_fully_serving());
        (0..15).for_each(|_| round(&mut harness));
        assert_eq!(harness.totals.admitted, u64::from(100 * CLIENTS), "seed {seed}");
    }
}
