//! Bounds on the cost of exact limits for a busy site whose clients are within their limits.

use tidegate_limits::Consistency;

use super::messages::{datagrams, settled};
use super::plans::set_plans;
use super::*;

const REQUESTS_PER_STEP: u32 = 9;

#[derive(Debug)]
struct Cost {
    /// The share of the requests that have queried an owner.
    waiting: f64,
    datagrams_per_request: f64,
}

/// Sends 9,000 requests per second from random clients to random nodes, and measures the two
/// seconds after the first.
fn measure(harness: &mut Harness, clients: u32) -> Cost {
    let nodes = harness.serving_nodes().len();
    let load = |harness: &mut Harness, steps: u32| {
        for _ in 0..steps {
            for _ in 0..REQUESTS_PER_STEP {
                let client = harness.fabric.rng.random_range(0..clients);
                let node = harness.fabric.rng.random_range(0..nodes);
                harness.request(node, (0, client));
            }
            harness.step();
        }
    };
    load(harness, 1000);
    harness.waits.clear();
    let sent = datagrams(harness, |harness| {
        load(harness, 2000);
        // The last reports count too.
        (0..1200).for_each(|_| harness.step());
    });
    assert_eq!(harness.totals.rejected, 0);
    let requests = f64::from(2000 * REQUESTS_PER_STEP);
    let cost = Cost {
        waiting: harness.waits.len() as f64 / requests,
        datagrams_per_request: sent / requests,
    };
    println!("{nodes} nodes, {clients} clients: {cost:.3?}");
    cost
}

#[test]
#[ignore = "slow without optimization"]
fn clients_within_their_limit_rarely_wait() {
    for (limit, nodes, clients, max_datagrams) in cases([
        (daily_window(1_000_000), 3, 90, 0.05),
        (bucket(1_000_000.0, DAY), 3, 90, 0.05),
        (bucket(600.0, 60.0), 3, 300, 0.06),
        (bucket(6000.0, 60.0), 3, 180, 0.35),
        (daily_window(1_000_000), 6, 90, 0.22),
        (bucket(100.0, 60.0), 3, 8000, 0.15),
    ]) {
        let cost = measure(&mut settled(LAN, nodes, vec![limit]), clients);
        assert!(cost.waiting < 0.01 && cost.datagrams_per_request < max_datagrams, "{cost:?}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn busy_clients_of_a_plan_with_headers_rarely_wait() {
    let mut harness = settled(LAN, 3, vec![daily_window(10)]);
    harness.advertises_quota = true;
    harness.request_plans = &["pro"];
    set_plans(&mut harness, &[("pro", daily_window(1_000_000))]);
    // The reference counter knows only this quota.
    harness.routes[0][0] = daily_window(1_000_000);
    let cost = measure(&mut harness, 90);
    assert!(cost.waiting < 0.01 && cost.datagrams_per_request < 0.07, "{cost:?}");
}

/// Two of three requests need a query and a response. The harness hands over each request by
/// itself, so these share no datagram.
#[test]
#[ignore = "slow without optimization"]
fn reports_share_the_datagrams_of_queries() {
    for (mut limit, clients) in [(daily_window(1_000_000), 90), (bucket(100.0, 60.0), 8000)] {
        limit.sharing.consistency = Consistency::Strict;
        let cost = measure(&mut settled(LAN, 3, vec![limit]), clients);
        assert!(cost.waiting > 0.95 && cost.datagrams_per_request < 1.45, "{cost:?}");
    }
}
