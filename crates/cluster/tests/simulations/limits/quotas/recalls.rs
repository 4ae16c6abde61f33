//! No node spends the lease of an exhausted key, whatever has happened since the key was recalled.

use tidegate_limits::Consistency;

use super::changes::start;
use super::messages::{datagrams, settled};
use super::plans::set_plans;
use super::*;

const NODES: [usize; 5] = [0, 1, 2, 3, 4];
const QUOTA: u32 = 20;
const CLIENTS: u32 = 400;

/// Clients that have used their quota on node 0. Some of the other nodes know only the recall.
struct Exhausted {
    harness: Harness,
    /// The clients that have not sent a request since, so that no node has cached their rejection.
    unprobed: std::ops::Range<u32>,
}

impl Exhausted {
    fn new(limit: LimitPlan) -> Self {
        Exhausted::in_cluster(settled(LAN, NODES.len(), vec![limit]))
    }

    fn in_cluster(mut harness: Harness) -> Self {
        assert_eq!(send(&mut harness, 0, 0..CLIENTS, QUOTA), u64::from(CLIENTS * QUOTA));
        Exhausted { harness, unprobed: 0..CLIENTS }
    }

    /// Sends a request of another client to all nodes every 10 ms, until they all use leases again
    /// and a little longer. None may be admitted.
    #[track_caller]
    fn assert_stays_exhausted(&mut self) {
        let (harness, mut rounds_left) = (&mut self.harness, 30);
        let before = harness.totals.admitted;
        while rounds_left > 0 {
            let client = self.unprobed.next().expect("the leases open before all clients are used");
            harness.serving_nodes().into_iter().for_each(|node| harness.request(node, (0, client)));
            (0..10).for_each(|_| harness.step());
            let running = harness.fabric.running_hosts();
            rounds_left -= u32::from(running.iter().all(|node| harness.has_open_leases(*node)));
        }
        harness.finish_requests();
        assert_eq!(harness.totals.admitted, before);
    }
}

/// Sends `count` requests of each client to `node`, and returns the admissions.
fn send(harness: &mut Harness, node: usize, clients: std::ops::Range<u32>, count: u32) -> u64 {
    let before = harness.totals.admitted;
    for client in clients {
        (0..count).for_each(|_| harness.request(node, (0, client)));
        if client % 4 == 0 {
            harness.step();
        }
    }
    harness.finish_requests();
    harness.totals.admitted - before
}

fn wait(harness: &mut Harness, duration: Duration) {
    (0..duration.as_millis()).for_each(|_| harness.step());
}

#[test]
fn new_node_spends_no_lease_of_an_exhausted_key() {
    for limit in cases([daily_window(2 * QUOTA), bucket((2 * QUOTA).into(), 30.0 * DAY)]) {
        let mut harness = settled(LAN, NODES.len(), vec![limit]);
        send(&mut harness, 0, 0..CLIENTS, QUOTA);
        let mut keys = Exhausted::in_cluster(harness);
        keys.assert_stays_exhausted();
        keys.harness.add_node();
        keys.assert_stays_exhausted();
    }
}

#[test]
#[ignore = "slow without optimization"]
fn restarts_and_upgrades_keep_keys_exhausted() {
    let mut keys = Exhausted::new(daily_window(QUOTA));
    stop(&mut keys.harness, &[1]);
    keys.harness.discard_usage_file(1);
    keys.harness.start(1);
    keys.assert_stays_exhausted();

    keys.harness.suspend(2);
    keys.harness.upgrade(2);
    keys.assert_stays_exhausted();

    stop(&mut keys.harness, &NODES);
    start(&mut keys.harness, &NODES);
    keys.assert_stays_exhausted();
}

/// The node misses the recalls, but is not declared failed.
#[test]
#[ignore = "slow without optimization"]
fn node_that_was_briefly_silent_learns_the_recalls_first() {
    for is_frozen in [true, false] {
        let mut harness = settled(LAN, NODES.len(), vec![daily_window(QUOTA)]);
        if is_frozen {
            harness.freeze(4, SECOND);
        } else {
            harness.fabric.partition(&[4], &NODES[..4]);
        }
        let silent_until = harness.fabric.now + SECOND;
        let mut keys = Exhausted::in_cluster(harness);
        let remaining = silent_until - keys.harness.fabric.now;
        wait(&mut keys.harness, remaining);
        if !is_frozen {
            // A node cannot know that it was cut off until its peers' next probe arrives.
            keys.harness.fabric.heal();
            wait(&mut keys.harness, 50 * STEP);
        }
        keys.assert_stays_exhausted();
    }
}

#[test]
#[ignore = "slow without optimization"]
fn node_that_was_declared_failed_learns_the_recalls_first() {
    let mut harness = settled(LAN, NODES.len(), vec![daily_window(QUOTA)]);
    harness.freeze(4, 10 * SECOND);
    let frozen_until = harness.fabric.now + 10 * SECOND;
    harness.run_until("the others use leases without the node", |harness| {
        harness.fabric.machine(0).alive_count() == 4 && harness.has_open_leases(0)
    });
    let mut keys = Exhausted::in_cluster(harness);
    let remaining = frozen_until - keys.harness.fabric.now;
    wait(&mut keys.harness, remaining);
    keys.assert_stays_exhausted();
}

#[test]
#[ignore = "slow without optimization"]
fn flood_of_new_keys_displaces_no_recall() {
    let mut keys = Exhausted::new(LimitPlan { max_keys: 512, ..daily_window(QUOTA) });
    for node in NODES {
        let first = 1000 + 4000 * node as u32;
        send(&mut keys.harness, node, first..first + 4000, 1);
    }
    keys.assert_stays_exhausted();
    keys.harness.add_node();
    keys.assert_stays_exhausted();
}

#[test]
#[ignore = "slow without optimization"]
fn usage_under_a_large_plan_recalls_the_leases_of_a_small_one() {
    let mut harness = settled(LAN, NODES.len(), vec![daily_window(QUOTA)]);
    set_plans(&mut harness, &[("pro", daily_window(100_000))]);
    harness.wait_for_leases();
    harness.request_plans = &["pro"];
    let mut keys = Exhausted::in_cluster(harness);
    assert!(keys.harness.waits.is_empty(), "the large plan keeps its leases");
    // On the node that has the unreported tokens, a change of plan applies immediately.
    keys.harness.request_plans = &["free"];
    assert_eq!(send(&mut keys.harness, 0, CLIENTS - 20..CLIENTS, 1), 0);
    wait(&mut keys.harness, 210 * STEP);
    keys.assert_stays_exhausted();
}

#[test]
#[ignore = "slow without optimization"]
fn lowered_quota_or_new_override_recalls_the_keys_that_it_exhausts() {
    for is_override in [false, true] {
        let mut keys = Exhausted::new(daily_window(1000));
        if is_override {
            keys.harness.set_overrides(CLIENTS, daily_window(QUOTA).algorithm);
        } else {
            keys.harness.routes[0][0] = daily_window(QUOTA);
        }
        NODES.into_iter().for_each(|node| keys.harness.reload(node, false));
        keys.assert_stays_exhausted();
    }
}

#[test]
fn nodes_with_different_limits_use_no_leases() {
    let mut harness = settled(LAN, 3, vec![daily_window(1000)]);
    harness.routes[0][0] = daily_window(2000);
    harness.reload(0, false);
    wait(&mut harness, 2 * SECOND);
    assert_eq!([0, 1, 2].map(|node| harness.has_open_leases(node)), [false; 3]);
    harness.reload_all();
    harness.wait_for_leases();
}

/// Returns how many of five requests of each of ten clients wait on `node`.
fn count_waits(harness: &mut Harness, node: usize) -> usize {
    harness.waits.clear();
    for _ in 0..5 {
        assert_eq!(send(harness, node, 0..10, 1), 10);
        wait(harness, 10 * STEP);
    }
    harness.waits.len()
}

#[test]
#[ignore = "slow without optimization"]
fn reset_or_raised_quota_restores_the_leases_after_one_query() {
    for is_reset in [true, false] {
        let Exhausted { mut harness, .. } = Exhausted::new(daily_window(QUOTA));
        if is_reset {
            harness.reset(10);
        } else {
            harness.routes[0][0] = daily_window(1000);
            harness.reload_all();
        }
        wait(&mut harness, SECOND);
        assert!(count_waits(&mut harness, 3) <= 10);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn recall_ends_once_the_bucket_has_refilled_but_not_before() {
    let mut harness = settled(LAN, NODES.len(), vec![bucket(100.0, 10.0)]);
    // Node 0 keeps the buckets empty for longer than one recall lasts.
    for _ in 0..150 {
        send(&mut harness, 0, 0..10, 5);
        wait(&mut harness, 100 * STEP);
    }
    NODES.into_iter().for_each(|node| _ = send(&mut harness, node, 0..10, 10));
    assert_eq!(harness.totals.over_admitted, 0);
    wait(&mut harness, 12 * SECOND);
    assert_eq!(count_waits(&mut harness, 3), 0);
}

#[test]
#[ignore = "slow without optimization"]
fn flood_of_clients_over_their_limit_needs_no_more_datagrams_than_without_leases() {
    let [leased, strict] = [Consistency::Auto, Consistency::Strict].map(|consistency| {
        let mut limit = daily_window(12);
        limit.sharing.consistency = consistency;
        let mut harness = settled(LAN, 3, vec![limit]);
        let sent = datagrams(&mut harness, |harness| {
            for (round, client) in (0..16).flat_map(|round| (0..2000).map(move |n| (round, n))) {
                harness.request((round + client as usize) % 3, (0, client));
                if client % 10 == 0 {
                    harness.step();
                }
            }
            harness.finish_requests();
        });
        assert_eq!((harness.totals.admitted, harness.totals.over_admitted), (12 * 2000, 0));
        sent
    });
    println!("{leased} datagrams with leases, and {strict} without");
    assert!(leased <= strict);
}

/// The recalls of a new term need several seconds at this traffic cap.
#[test]
#[ignore = "slow without optimization"]
fn recalls_leave_room_for_queries_under_the_traffic_cap() {
    let mut harness = settled(LAN, NODES.len(), vec![daily_window(QUOTA)]);
    let exhausted = 20_000;
    send(&mut harness, 0, 0..exhausted, QUOTA);
    stop(&mut harness, &NODES);
    harness.fabric.traffic_cap = 200_000;
    start(&mut harness, &NODES);

    let mut client = exhausted;
    let before = harness.totals.admitted;
    harness.run_until("all nodes use leases", |harness| {
        for node in NODES {
            (0..QUOTA / 2).for_each(|_| harness.request(node, (0, client)));
            harness.request(node, (0, client % exhausted));
        }
        harness.finish_requests();
        wait(harness, 40 * STEP);
        client += 1;
        NODES.iter().all(|node| harness.has_open_leases(*node))
    });
    assert!(client - exhausted > 40, "the recalls took less than 2 s");
    assert_eq!(harness.totals.admitted - before, u64::from((client - exhausted) * QUOTA));
}
