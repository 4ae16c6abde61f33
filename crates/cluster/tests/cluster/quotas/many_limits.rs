//! Thousands of limits, as large override files create them.

use tidegate_cluster::cluster::limits::sync::Snapshot;

use super::changes::start;
use super::*;

/// More than the 4,096 limits that an owner keeps for other nodes.
const LIMITS: usize = 4200;
const NODES: [usize; 2] = [0, 1];

/// A cluster in which one client has used its only request of each limit.
fn exhausted_cluster() -> Harness {
    let routes = vec![vec![LimitPlan { max_keys: 16, ..daily_window(1) }]; LIMITS];
    let mut harness = Harness::new(1, LAN, NODES.len(), routes);
    assert_eq!(request_each_limit(&mut harness), LIMITS as u64);
    harness
}

/// Sends one request for each limit, and returns the admissions.
fn request_each_limit(harness: &mut Harness) -> u64 {
    let before = harness.totals.admitted;
    for route in 0..LIMITS {
        harness.request(NODES[0], (route, 1));
        if route % 100 == 99 {
            harness.finish_requests();
        }
    }
    harness.totals.admitted - before
}

#[test]
fn full_restart_keeps_the_usage_of_every_limit() {
    let mut harness = exhausted_cluster();
    stop(&mut harness, &NODES);
    start(&mut harness, &NODES);
    assert_eq!(request_each_limit(&mut harness), 0);
}

/// A node pauses after each step, so a step per limit would delay every save by many seconds.
#[test]
fn small_tables_share_a_step_of_the_save() {
    let harness = exhausted_cluster();
    let (now, mut snapshot) = (harness.fabric.now, Snapshot::default());
    let machine = harness.fabric.machine(NODES[0]);
    let steps = (1..).find(|_| machine.extend_snapshot(now, &mut snapshot)).unwrap();
    assert!((2..50).contains(&steps), "{steps} steps");
}
