//! Requests under a slow limit spend the lease of their node, and clients get exactly their quota.

use tidegate_limits::Consistency;

use super::changes::start;
use super::messages::settled;
use super::plans::set_plans;
use super::*;

const CLIENTS: u32 = 6;
const ALL: [usize; 3] = [0, 1, 2];

/// Sends `count` requests for each client, to `nodes` in turn. Returns the admissions per client.
fn send(harness: &mut Harness, nodes: &[usize], count: usize) -> f64 {
    let before = harness.totals.admitted;
    for node in nodes.iter().cycle().take(count) {
        (0..CLIENTS).for_each(|client| harness.request(*node, (0, client)));
        harness.step();
    }
    harness.finish_requests();
    (harness.totals.admitted - before) as f64 / f64::from(CLIENTS)
}

/// A cluster in which each client has used 300 of 1,000 tokens, and has unreported tokens on every node.
fn with_spent_leases(nodes: usize) -> Harness {
    let mut harness = settled(LAN, nodes, vec![daily_window(1000)]);
    assert_eq!(send(&mut harness, &Vec::from_iter(0..nodes), 300), 300.0);
    assert!(harness.waits.is_empty(), "{} of 1,800 requests have waited", harness.waits.len());
    harness
}

/// Four busy clients, whose quotas are large enough for long leases.
fn busy_workload(seed: u64, links: Links, nodes: usize) -> Workload {
    let routes = vec![
        vec![bucket(600.0, DAY), bucket(400.0, 20.0)],
        vec![daily_window(400)],
        vec![bucket(300.0, 60.0)],
        vec![daily_window(200)],
    ];
    let mut workload = Workload::with_routes(seed, links, nodes, routes);
    workload.clients.truncate(4);
    workload.requests = [700, 450, 400, 230];
    workload
}

#[test]
#[ignore = "slow without optimization"]
fn failures_keep_both_invariants() {
    run_workloads(&FAILURES, |seed, nodes| busy_workload(seed, LAN, nodes));
    run_workloads(&[&FAILURES[..], &GRACEFUL].concat(), |seed, nodes| {
        busy_workload(seed, LOSSY, nodes)
    });
}

#[test]
#[ignore = "slow without optimization"]
fn graceful_changes_are_exact() {
    for totals in run_workloads(&GRACEFUL, |seed, nodes| busy_workload(seed, LAN, nodes)) {
        assert_eq!((totals.over_admitted, totals.falsely_rejected), (0, 0));
    }
}

#[test]
fn burst_on_one_node_gets_the_tokens_of_all_leases() {
    let mut harness = with_spent_leases(3);
    for client in 0..CLIENTS {
        (0..750).for_each(|_| harness.request(0, (0, client)));
        harness.finish_requests();
    }
    assert_eq!((harness.totals.admitted, harness.totals.over_admitted), (6000, 0));
    assert!(harness.totals.longest_wait < 30 * STEP, "{:?}", harness.totals.longest_wait);
}

#[test]
fn requests_with_costs_get_exactly_the_quota() {
    let mut harness = with_spent_leases(3);
    harness.costs = &[1, 7, 2, 40, 3];
    send(&mut harness, &ALL, 200);
    assert_eq!((harness.totals.over_admitted, harness.totals.falsely_rejected), (0, 0));
    assert_eq!(harness.usage((0, 0)), 1000.0);
}

/// The backup must recall the leases of the surviving nodes, which together exceed the bound.
#[test]
fn burst_after_a_kill_stays_within_the_bounds() {
    for victim in cases(0..5) {
        let mut harness = with_spent_leases(5);
        harness.kill(victim);
        let survivors = harness.serving_nodes();
        for client in 0..CLIENTS {
            (0..750).for_each(|_| harness.request(survivors[0], (0, client)));
        }
        harness.finish_requests();
        send(&mut harness, &survivors, 150);
        assert_eq!(harness.totals.violations, [""; 0]);
        assert!(harness.totals.longest_wait < 2400 * STEP, "{:?}", harness.totals.longest_wait);
    }
}

#[test]
fn kill_after_a_report_costs_nothing() {
    let mut harness = settled(LAN, 3, vec![daily_window(1_000_000)]);
    assert_eq!(send(&mut harness, &[2], 30), 30.0);
    (0..201).for_each(|_| harness.step());
    harness.kill(2);
    (0..3000).for_each(|_| harness.step());
    let usage = Vec::from_iter((0..CLIENTS).map(|client| harness.usage((0, client))));
    assert_eq!(usage, [30.0; CLIENTS as usize]);
}

#[test]
fn unused_lease_of_a_killed_node_is_not_charged() {
    let mut harness = with_spent_leases(3);
    (0..1100).for_each(|_| harness.step());
    harness.kill(2);
    assert_eq!(send(&mut harness, &[0, 1], 750), 700.0);
}

#[test]
fn brief_freeze_costs_nothing() {
    let mut harness = with_spent_leases(3);
    harness.freeze(2, 500 * STEP);
    assert_eq!(send(&mut harness, &[0, 1], 100), 100.0);
    (0..1000).for_each(|_| harness.step());
    assert_eq!(send(&mut harness, &[0], 650), 600.0);
}

#[test]
fn upgrade_and_full_restart_keep_the_exact_usage() {
    let mut harness = with_spent_leases(3);
    harness.suspend(0);
    harness.upgrade(0);
    harness.run_until("the node is back", |harness| harness.is_fully_serving());
    assert_eq!(send(&mut harness, &ALL, 100), 100.0);
    (0..3000).for_each(|_| harness.step());
    assert_eq!(send(&mut harness, &ALL, 200), 200.0);
    stop(&mut harness, &ALL);
    start(&mut harness, &ALL);
    assert_eq!(send(&mut harness, &ALL, 450), 400.0);
}

#[test]
fn lowered_quota_applies_to_existing_leases() {
    let mut harness = with_spent_leases(3);
    harness.routes[0][0] = daily_window(305);
    harness.reload_all();
    assert_eq!(send(&mut harness, &ALL, 100), 5.0);
}

#[test]
fn limit_that_is_removed_and_restored_keeps_the_unreported_usage() {
    let mut harness = with_spent_leases(3);
    let routes = std::mem::take(&mut harness.routes);
    harness.reload_all();
    (0..3000).for_each(|_| harness.step());
    harness.routes = routes;
    harness.reload_all();
    assert_eq!(send(&mut harness, &[0], 750), 700.0);
}

/// Another period changes the ID of the limit, and the IDs of its plans.
#[test]
fn reload_that_changes_the_id_of_a_plan_keeps_the_unreported_usage() {
    let mut harness = settled(LAN, 3, vec![daily_window(1000)]);
    harness.request_plans = &["pro"];
    set_plans(&mut harness, &[("pro", daily_window(1000))]);
    assert_eq!(send(&mut harness, &ALL, 300), 300.0);
    harness.routes[0][0] = bucket(1000.0, 30.0 * DAY);
    harness.reload_all();
    assert_eq!(send(&mut harness, &[0], 750), 700.0);
}

#[test]
#[ignore = "slow without optimization"]
fn upgrade_reports_thousands_of_leases() {
    const KEYS: u32 = 7000;
    let mut harness = settled(LAN, 3, vec![daily_window(1000)]);
    for client in 0..KEYS {
        (0..5).for_each(|_| harness.request(0, (0, client)));
        if client % 64 == 0 {
            harness.step();
        }
    }
    assert!(harness.waits.is_empty());
    harness.suspend(0);
    assert!(harness.fabric.machine(0).limits_synced());
    harness.upgrade(0);
    (0..3000).for_each(|_| harness.step());
    assert_eq!((0..KEYS).filter(|client| harness.usage((0, *client)) != 5.0).count(), 0);
}

#[test]
fn refunds_return_tokens_from_a_lease() {
    let mut harness = with_spent_leases(3);
    harness.has_outage = true;
    send(&mut harness, &ALL, 100);
    harness.has_outage = false;
    assert_eq!(send(&mut harness, &ALL, 750), 700.0);
}

/// A late report would debit tokens that have refilled, and a backdated one would refill too many.
#[test]
fn burst_after_steady_traffic_gets_exactly_the_bucket() {
    for pause in [40, 700] {
        let mut harness = settled(LAN, 3, vec![bucket(600.0, 12.0)]);
        for node in ALL.into_iter().cycle().take(100) {
            (0..25).for_each(|_| harness.step());
            harness.request(node, (0, 0));
        }
        assert!(harness.waits.len() < 15);
        (0..pause).for_each(|_| harness.step());
        (0..700).for_each(|n| harness.request(n % 3, (0, 0)));
        harness.finish_requests();
        assert_eq!(harness.totals.admitted, 700, "after {pause} ms");
    }
}

#[test]
fn usage_counts_in_the_window_of_its_request() {
    let window = 10 * SECOND;
    let algorithm = Algorithm::FixedWindow { limit: NonZeroU32::new(1000).unwrap(), window };
    let mut harness = settled(LAN, 3, vec![LimitPlan { algorithm, ..daily_window(1) }]);
    while harness.unix_ms(0) % 10_000 != 9700 {
        harness.step();
    }
    assert_eq!(send(&mut harness, &ALL, 280), 280.0);
    (0..25).for_each(|_| harness.step());
    assert_eq!(send(&mut harness, &ALL, 1050), 1000.0);
}

/// Sends sequential requests at `interval`, most of them to one node. Returns the differences
/// between the advertised and the real remaining quota.
fn header_errors(quota: u32, requests: i64, interval: Duration) -> Vec<i64> {
    let mut harness = settled(LAN, 3, vec![daily_window(quota)]);
    harness.advertises_quota = true;
    harness.reload_all();
    (0..1000).for_each(|_| harness.step());
    let mut errors = Vec::new();
    for sent in 1..=requests {
        let node = match harness.fabric.rng.random_range(0..100) {
            0 => 0,
            1..10 => 1,
            _ => 2,
        };
        harness.request(node, (0, 0));
        (0..interval.as_millis()).for_each(|_| harness.step());
        harness.finish_requests();
        errors.push(harness.advertised.unwrap() as i64 - (i64::from(quota) - sent));
    }
    errors
}

/// A node without peers reports no quiet key, so it has many unacknowledged tokens when one joins.
#[test]
fn tokens_from_before_the_first_peer_are_not_a_spent_lease() {
    let [leased, strict] = [Consistency::Auto, Consistency::Strict].map(|consistency| {
        let mut limit = bucket(100.0, 60.0);
        limit.sharing.consistency = consistency;
        let mut harness = settled(LAN, 2, vec![limit]);
        harness.advertises_quota = true;
        harness.reload_all();
        stop(&mut harness, &[1]);
        for _ in 0..50 {
            harness.request(0, (0, 0));
            harness.finish_requests();
            harness.fabric.run(2 * SECOND);
        }
        harness.start(1);
        harness.run_until("the nodes have met", |harness| harness.is_fully_serving());
        assert!(!harness.has_open_leases(0));
        harness.request(0, (0, 0));
        harness.finish_requests();
        harness.advertised.unwrap()
    });
    assert_eq!([leased, strict], [99, 99]);
}

/// A node's count can lack 0.7 s of the client's requests to other nodes: 0.5 s since the node's own
/// report, and 0.2 s that the others had not yet reported then.
#[test]
fn headers_of_a_busy_client_lag_briefly_until_the_leases_are_recalled() {
    let errors = header_errors(1000, 1000, 4 * STEP);
    assert!(errors.iter().all(|error| (0..=700 / 4).contains(error)), "{errors:?}");
    assert_eq!(errors[550..], [0; 450]);
}

#[test]
fn slow_client_sees_an_exact_countdown() {
    assert_eq!(header_errors(1000, 40, 500 * STEP), [0; 40]);
}

#[test]
fn small_quota_has_an_exact_countdown_at_any_rate() {
    assert_eq!(header_errors(99, 99, 4 * STEP), [0; 99]);
}

/// Browsers load pages of up to 15 requests, and stay on one node and below half of their limit.
#[test]
#[ignore = "slow without optimization"]
fn browsers_below_half_of_their_limit_rarely_wait() {
    for nodes in [3, 10] {
        let mut harness = settled(LAN, nodes, vec![bucket(100.0, 60.0)]);
        let mut requests = Vec::new();
        for client in 0..600 {
            let rng = &mut harness.fabric.rng;
            let (node, mut loaded_at) = (rng.random_range(0..nodes), rng.random_range(0..10_000));
            for _ in 0..rng.random_range(1..=3) {
                for _ in 0..rng.random_range(1..=15) {
                    requests.push((loaded_at + rng.random_range(0..300), node, client));
                }
                loaded_at += rng.random_range(1000..8000);
            }
        }
        requests.sort_unstable();
        let start = harness.fabric.now;
        for &(ms, node, client) in &requests {
            while harness.fabric.now < start + ms * STEP {
                harness.step();
            }
            harness.request(node, (0, client));
        }
        harness.finish_requests();
        println!("{nodes} nodes: {} of {} requests waited", harness.waits.len(), requests.len());
        assert_eq!(harness.totals.admitted, requests.len() as u64);
        assert!(harness.waits.len() < requests.len() / 100);
    }
}

#[test]
fn page_does_not_wait_for_distant_nodes() {
    let mut harness = settled(Links { latency: 15 * STEP, ..LAN }, 3, vec![bucket(100.0, 60.0)]);
    for client in 0..30 {
        (0..15).for_each(|_| harness.request(client as usize % 3, (0, client)));
    }
    assert_eq!(harness.totals.admitted, 30 * 15);
}

#[test]
fn sudden_bursts_on_all_nodes_get_exactly_the_quota() {
    for (links, nodes) in
        cases([(LAN, 3), (LAN, 10), (Links { latency: 15 * STEP, ..LAN }, 3), (LOSSY, 5)])
    {
        let mut harness = settled(links, nodes, vec![daily_window(100)]);
        for client in 0..40 {
            for _ in 0..150 {
                let node = harness.fabric.rng.random_range(0..nodes);
                harness.request(node, (0, client));
                // The bursts last from no time to a third of a second.
                if harness.fabric.rng.random_ratio(client.min(20), 20) {
                    (0..=client / 20).for_each(|_| harness.step());
                }
            }
        }
        harness.finish_requests();
        let harness::Totals { admitted, over_admitted, .. } = harness.totals;
        assert_eq!((admitted, over_admitted), (40 * 100, 0), "{nodes} nodes");
    }
}

#[test]
fn node_that_is_cut_off_spends_one_lease_before_it_notices() {
    // The owner of a longer quota would wait for the node until it has noticed the partition.
    let algorithm =
        Algorithm::FixedWindow { limit: NonZeroU32::new(600).unwrap(), window: 1800 * SECOND };
    let mut harness = settled(LAN, 3, vec![LimitPlan { algorithm, ..daily_window(1) }]);
    let client = (0..).map(|n| (0, n)).find(|client| harness.owner(*client) == 0).unwrap();
    harness.fabric.partition(&[2], &[0, 1]);
    (0..600).for_each(|_| harness.request(0, client));
    harness.finish_requests();
    assert_eq!(harness.totals.admitted, 600);
    assert!(harness.totals.longest_wait < 180 * STEP, "{:?}", harness.totals.longest_wait);
    (0..600).for_each(|_| harness.request(2, client));
    assert_eq!(harness.totals.admitted, 600 + 100);
    (0..160).for_each(|_| harness.step());
    assert!(!harness.has_open_leases(2));
}

#[test]
fn request_that_another_limit_rejects_spends_no_lease() {
    let mut harness = settled(LAN, 3, vec![daily_window(1000), daily_window(3)]);
    assert_eq!(send(&mut harness, &ALL, 30), 3.0);
    (0..300).for_each(|_| harness.step());
    assert_eq!(harness.usage((0, 0)), 3.0);
}

#[test]
fn strict_limit_queries_for_every_request() {
    let mut limit = daily_window(1000);
    limit.sharing.consistency = Consistency::Strict;
    let mut harness = settled(LAN, 3, vec![limit]);
    assert_eq!(send(&mut harness, &ALL, 30), 30.0);
    assert_eq!(harness.waits.len(), 30 * CLIENTS as usize);
}
