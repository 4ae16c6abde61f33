//! Requests that reach no backend use no long-term quota.

use tidegate_limits::Consistency;

use super::*;

const CLIENT: Client = (0, 1);

/// Sends requests to the running nodes in turn, slowly enough for an optimistic limit.
fn send(harness: &mut Harness, requests: usize) {
    for node in harness.fabric.running_hosts().into_iter().cycle().take(requests) {
        harness.request(node, CLIENT);
        (0..250).for_each(|_| harness.step());
    }
    harness.finish_requests();
}

/// Each node is killed in one of the runs, so the backup must have the refunds too.
#[test]
fn refunds_count_once_despite_loss_and_survive_a_crash() {
    for (limit, has_plans) in cases([(daily_window(10), true), (bucket(10.0, DAY), false)]) {
        for victim in cases(0..3) {
            let mut harness = Harness::new(victim as u64, LOSSY, 3, vec![vec![limit.clone()]]);
            if has_plans {
                plans::set_plans(&mut harness, &[("a", bucket(10.0, 30.0 * DAY))]);
                harness.request_plans = &["a", "unknown"];
            }
            send(&mut harness, 4);
            harness.has_outage = true;
            send(&mut harness, 20);
            harness.has_outage = false;
            harness.kill(victim);
            send(&mut harness, 8);
            assert_eq!((harness.totals.admitted, harness.totals.rejected), (10, 2), "{limit:?}");
        }
    }
}

#[test]
fn node_that_misses_an_outage_does_not_count_its_requests() {
    for victim in 0..3 {
        let mut harness = Harness::new(1, LAN, 3, vec![vec![daily_window(20)]]);
        send(&mut harness, 9);
        harness.has_outage = true;
        stop(&mut harness, &[victim]);
        send(&mut harness, 8);
        harness.start(victim);
        harness.run_until("the node is back", |harness| harness.is_fully_serving());
        send(&mut harness, 3);
        assert_eq!(harness.usage(CLIENT), 9.0, "node {victim}");
    }
}

#[test]
fn optimistic_limit_refunds_too() {
    let mut limit = daily_window(100);
    limit.sharing.consistency = Consistency::Optimistic;
    let mut harness =
        Harness::new(1, Links { jitter: Duration::ZERO, ..LAN }, 3, vec![vec![limit]]);
    for has_outage in [true, false, true] {
        harness.has_outage = has_outage;
        send(&mut harness, 4);
    }
    assert_eq!(harness.usage(CLIENT), 4.0);
}
