//! Keys whose owner and backup are both on the other side of a partition, or have both failed.

use tidegate_limits::Consistency;

use super::messages::{datagrams, settled};
use super::*;

const CLIENTS: u32 = 24;
const QUOTA: u32 = 30;

fn quotas() -> [LimitPlan; 3] {
    let mut strict = daily_window(QUOTA);
    strict.sharing.consistency = Consistency::Strict;
    [daily_window(QUOTA), bucket(QUOTA.into(), 30.0 * DAY), strict]
}

fn wait(harness: &mut Harness, duration: Duration) {
    (0..duration.as_millis()).for_each(|_| harness.step());
}

/// Sends `rounds` requests of each client to the `nodes` in turn. Returns the admissions per client.
fn send(harness: &mut Harness, nodes: &[usize], rounds: u32) -> f64 {
    let before = harness.totals.admitted;
    for &node in nodes.iter().cycle().take(rounds as usize) {
        (0..CLIENTS).for_each(|client| harness.request(node, (0, client)));
        harness.step();
        harness.finish_requests();
    }
    (harness.totals.admitted - before) as f64 / f64::from(CLIENTS)
}

/// Waits until each of `nodes` has declared all other nodes failed.
fn wait_for_side(harness: &mut Harness, nodes: &[usize]) {
    harness.run_until("the failures are detected", |harness| {
        nodes.iter().all(|node| harness.fabric.machine(*node).alive_count() == nodes.len())
    });
}

fn heal(harness: &mut Harness) {
    harness.fabric.heal();
    harness.run_until("the partition heals", |harness| harness.is_fully_serving());
    wait(harness, 2 * SECOND);
}

/// Checks that the highest count in any table equals the admissions of each client.
#[track_caller]
fn assert_counted_once(harness: &mut Harness) {
    for client in (0..CLIENTS).map(|client| (0, client)) {
        let (counted, admitted) = (harness.usage(client), harness.reference_usage(client));
        assert!((counted - admitted).abs() < 0.5, "{client:?}: {counted} instead of {admitted}");
    }
}

/// The usage is too low for a recall or a warning, and has passed through only one node.
#[test]
fn both_sides_continue_from_the_earlier_usage_and_count_it_once() {
    for (nodes, minority) in cases([(5, 2), (4, 1), (3, 1)]) {
        for limit in quotas() {
            let mut harness = settled(LAN, nodes, vec![limit]);
            assert_eq!(send(&mut harness, &[0], 10), 10.0);
            wait(&mut harness, SECOND);
            let all = Vec::from_iter(0..nodes);
            let (majority, minority) = all.split_at(nodes - minority);
            harness.fabric.partition(majority, minority);
            assert_eq!(send(&mut harness, minority, 2), 2.0, "before the detection");
            wait_for_side(&mut harness, minority);
            wait_for_side(&mut harness, majority);
            assert_eq!([minority, majority].map(|side| send(&mut harness, side, 4)), [4.0; 2]);
            heal(&mut harness);
            assert_counted_once(&mut harness);
            assert_eq!(send(&mut harness, &all, QUOTA), 10.0);
        }
    }
}

/// A cluster of eight nodes copies a key only because its leases are recalled.
#[test]
fn exhausted_quota_stays_exhausted_on_both_sides() {
    for nodes in [5, 8] {
        let mut harness = settled(LAN, nodes, vec![daily_window(QUOTA)]);
        assert_eq!(send(&mut harness, &[0], QUOTA + 1), f64::from(QUOTA));
        wait(&mut harness, SECOND);
        let all = Vec::from_iter(0..nodes);
        let (minority, majority) = (&all[nodes - 2..], &all[..nodes - 2]);
        harness.fabric.partition(majority, minority);
        // The rounds cover the time before, during and after the detection.
        for round in 0..30 {
            let admitted = [minority, majority].map(|side| send(&mut harness, side, 2));
            assert_eq!(admitted, [0.0; 2], "{nodes} nodes, round {round}");
            wait(&mut harness, 300 * STEP);
        }
    }
}

#[test]
fn last_survivor_serves_exactly_the_remaining_quota() {
    for limit in cases(quotas()) {
        let mut harness = settled(LOSSY, 5, vec![limit]);
        assert_eq!(send(&mut harness, &[0], 10), 10.0);
        wait(&mut harness, 2 * SECOND);
        (0..4).for_each(|node| harness.kill(node));
        wait_for_side(&mut harness, &[4]);
        assert_eq!(send(&mut harness, &[4], QUOTA), 20.0);
    }
}

#[test]
fn node_that_joins_gets_the_earlier_usage() {
    let mut harness = settled(LAN, 3, vec![daily_window(QUOTA)]);
    assert_eq!(send(&mut harness, &[0], 10), 10.0);
    let joiner = harness.add_node();
    harness.run_until("the node has joined", |harness| harness.is_fully_serving());
    wait(&mut harness, 2 * SECOND);
    (0..3).for_each(|node| harness.kill(node));
    wait_for_side(&mut harness, &[joiner]);
    assert_eq!(send(&mut harness, &[joiner], QUOTA), 20.0);
}

/// The partition starts before the next round of copies, so only node 0 has seen the last requests.
/// A quota of 20 minutes has no spare copies at all, and neither has a strict one on eight nodes.
#[test]
fn new_owner_starts_from_the_level_that_another_node_has_seen() {
    let short = bucket(QUOTA.into(), 1200.0);
    let [window, _, strict] = quotas();
    for (nodes, limit) in [(5, window), (5, short), (8, strict)] {
        for is_detected in [false, true] {
            let mut harness = settled(LAN, nodes, vec![limit.clone()]);
            assert_eq!(send(&mut harness, &[0], 5), 5.0);
            wait(&mut harness, SECOND);
            assert_eq!(send(&mut harness, &[0], 5), 5.0);
            harness.fabric.partition(&[0, 1], &Vec::from_iter(2..nodes));
            if is_detected {
                wait_for_side(&mut harness, &[0, 1]);
            }
            // Before the detection, only a claim brings the level of node 0 to a stand-in.
            let early = send(&mut harness, &[0], u32::from(!is_detected));
            wait(&mut harness, SECOND);
            let admitted = early + send(&mut harness, &[1, 0], QUOTA);
            assert_eq!(admitted, 20.0, "{nodes} nodes, detected: {is_detected}, {limit:?}");
        }
    }
}

/// The copies are out of date when the partition starts, and every node has admitted requests.
#[test]
fn seen_levels_and_outdated_copies_count_nothing_twice() {
    for (seed, nodes) in cases([(1, 5), (2, 8), (3, 3), (4, 5), (5, 8)]) {
        for limit in [daily_window(400), bucket(400.0, 30.0 * DAY)] {
            let mut harness = Harness::new(seed, LAN, nodes, vec![vec![limit]]);
            harness.wait_for_leases();
            let all = Vec::from_iter(0..nodes);
            send(&mut harness, &all, 16);
            wait(&mut harness, SECOND);
            send(&mut harness, &all, 40);
            let (minority, majority) = all.split_at(nodes / 2);
            harness.fabric.partition(minority, majority);
            for _ in 0..10 {
                send(&mut harness, &all, nodes as u32);
                wait(&mut harness, SECOND);
            }
            heal(&mut harness);
            assert_eq!(harness.totals.rejected, 0);
            assert_counted_once(&mut harness);
        }
    }
}

/// The levels of this quota are rounded to multiples of 64 tokens.
#[test]
fn rounded_level_of_a_large_quota_adds_no_usage() {
    let mut limit = daily_window(1_000_000_000);
    limit.sharing.consistency = Consistency::Strict;
    let mut harness = settled(LAN, 3, vec![limit]);
    send(&mut harness, &[0], 40);
    wait(&mut harness, SECOND);
    harness.fabric.partition(&[0], &[1, 2]);
    send(&mut harness, &[0], 2);
    heal(&mut harness);
    assert_counted_once(&mut harness);
}

/// The requests fail only after their tokens have reached the spare copies.
#[test]
fn late_refund_reaches_the_spare_copies() {
    let mut harness = settled(LAN, 5, vec![daily_window(QUOTA)]);
    assert_eq!(send(&mut harness, &[0], 5), 5.0);
    wait(&mut harness, SECOND);
    (0..CLIENTS).for_each(|client| harness.refund(0, (0, client), 2 * SECOND));
    wait(&mut harness, SECOND);
    assert_counted_once(&mut harness);
    assert_eq!(harness.usage((0, 0)), 4.0);
}

#[test]
fn reset_reaches_the_spare_copies() {
    let mut harness = settled(LAN, 5, vec![daily_window(QUOTA)]);
    assert_eq!(send(&mut harness, &[0], QUOTA), f64::from(QUOTA));
    wait(&mut harness, SECOND);
    harness.reset(CLIENTS);
    wait(&mut harness, SECOND);
    assert_eq!(send(&mut harness, &[0], 10), 10.0);
    wait(&mut harness, SECOND);
    (0..4).for_each(|node| harness.kill(node));
    wait_for_side(&mut harness, &[4]);
    assert_eq!(send(&mut harness, &[4], QUOTA), 20.0);
}

/// The same load needs no spare copies with a window of half an hour.
#[test]
fn spare_copies_add_few_datagrams_and_delay_no_request() {
    const REQUESTS: u32 = 6000;
    let [short, long] = [1800.0, DAY].map(|period| {
        let mut harness = settled(LAN, 3, vec![bucket(1000.0, period)]);
        let sent = datagrams(&mut harness, |harness| {
            for request in 0..REQUESTS {
                harness.request(request as usize % 3, (0, request % 100));
                if request % 3 == 0 {
                    harness.step();
                }
            }
            wait(harness, SECOND);
        });
        assert_eq!(harness.waits.len(), 0);
        sent / f64::from(REQUESTS)
    });
    assert!(short < long && long < short + 0.02, "{long} against {short} per request");
}
