//! The round trips and datagrams that an exact decision costs.

use super::*;

pub(super) fn settled(links: Links, nodes: usize, limits: Vec<LimitPlan>) -> Harness {
    let mut harness = Harness::new(1, links, nodes, vec![limits]);
    (0..4000).for_each(|_| harness.step());
    harness
}

/// The datagrams that `action` causes, without those of an idle cluster.
pub(super) fn datagrams(harness: &mut Harness, action: impl FnOnce(&mut Harness)) -> f64 {
    let start = harness.fabric.now;
    harness.fabric.captured = Some(Vec::new());
    action(harness);
    let busy = harness.fabric.captured.replace(Vec::new()).unwrap().len();
    harness.fabric.run(harness.fabric.now - start);
    busy as f64 - harness.fabric.captured.take().unwrap().len() as f64
}

#[test]
fn limits_of_a_request_share_one_round_trip() {
    let links = Links { latency: 40 * STEP, ..LAN };
    let mut harness =
        settled(links, 3, vec![bucket(10.0, 1.0), bucket(100.0, 60.0), daily_window(1000)]);
    (0..30).for_each(|client| harness.request(0, (0, client)));
    harness.finish_requests();
    assert_eq!(harness.totals.admitted, 30);
    assert!(harness.totals.longest_wait < 90 * STEP, "{:?}", harness.totals.longest_wait);
}

/// Nodes with a round trip of 150 ms.
fn distant(limit: LimitPlan) -> Harness {
    let mut harness = settled(Links { latency: 75 * STEP, ..LAN }, 3, vec![limit]);
    (0..6).for_each(|client| harness.request(0, (0, 100 + client)));
    (0..4000).for_each(|_| harness.step());
    harness.waits.clear();
    harness.totals = Default::default();
    harness
}

#[test]
fn parallel_requests_wait_for_one_round_trip() {
    let mut harness = distant(bucket(100.0, 60.0));
    for _ in 0..15 {
        (0..6).for_each(|client| harness.request(0, (0, client)));
        harness.step();
    }
    harness.finish_requests();
    assert_eq!(harness.totals.rejected, 0);
    assert!(harness.waits.iter().all(|wait| *wait < 170 * STEP), "{:?}", harness.waits);
}

#[test]
#[ignore = "slow without optimization"]
fn client_over_its_limit_normally_waits_for_one_round_trip() {
    for (rate, burst, nodes) in
        cases([(10.0, 10.0, 1), (10.0, 20.0, 1), (2.0, 30.0, 1), (2.0, 30.0, 3), (10.0, 100.0, 3)])
    {
        let mut harness = distant(plan(rate, burst));
        for round in 0..400 {
            (0..6).for_each(|client| harness.request(round % nodes, (0, client)));
            (0..55).for_each(|_| harness.step());
        }
        harness.finish_requests();
        let slow = harness.waits.iter().filter(|wait| **wait > 170 * STEP).count();
        let admitted = harness.totals.admitted as f64 / 6.0;
        println!("{rate}/s, burst {burst}: {slow} slow, {admitted} admitted");
        assert!(slow < 2400 / 20, "{slow}");
        assert!((admitted / (burst + 22.0 * rate) - 1.0).abs() < 0.02, "{admitted}");
    }
}

#[test]
fn requests_that_compete_for_the_last_tokens_of_two_limits_do_not_block_each_other() {
    let mut harness = settled(LAN, 3, vec![bucket(1.0, 60.0), daily_window(1)]);
    for client in 0..30 {
        (0..3).for_each(|node| harness.request(node, (0, client)));
        harness.finish_requests();
    }
    assert_eq!((harness.totals.admitted, harness.totals.falsely_rejected), (30, 0));
    assert!(harness.totals.longest_wait < 30 * STEP, "{:?}", harness.totals.longest_wait);
}

#[test]
#[ignore = "release: large-scale variant"]
fn half_used_keys_cost_as_much_on_30_nodes_as_on_3() {
    let [small, large] = [3, 30].map(|nodes| {
        let mut harness = settled(LAN, nodes, vec![daily_window(5)]);
        datagrams(&mut harness, |harness| {
            for (round, client) in
                (0..5).flat_map(|round| (0..300).map(move |client| (round, client)))
            {
                harness.request((round + client as usize) % nodes, (0, client));
                (0..10).for_each(|_| harness.step());
            }
        })
    });
    println!("{:.2} and {:.2} datagrams per request", small / 1500.0, large / 1500.0);
    assert!(large <= 1.5 * small);
}

#[test]
#[ignore = "slow without optimization"]
fn owner_fetches_keys_from_few_peers_after_a_stall() {
    let mut harness = settled(LAN, 30, vec![daily_window(5)]);
    (0..30).for_each(|node| harness.freeze(node, 140 * STEP));
    (0..140).for_each(|_| harness.step());
    harness.fabric.captured = Some(Vec::new());
    (0..30).for_each(|node| harness.request(node, (0, node as u32)));
    harness.finish_requests();
    let sent = harness.fabric.captured.take().unwrap().len();
    println!("{sent} datagrams");
    // One status request to every peer would take 60 datagrams per node.
    assert!(sent < 30 * 45, "{sent}");
    assert_eq!(harness.totals.admitted, 30);
}
