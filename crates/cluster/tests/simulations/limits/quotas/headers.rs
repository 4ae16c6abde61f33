//! A lease admits the requests of a limit with `headers: true`, and only their responses wait for
//! the owner's count.

use super::messages::{datagrams, settled};
use super::*;

/// Three nodes that use leases and advertise the quota of `limit`.
fn advertising(links: Links, limit: LimitPlan) -> Harness {
    let mut harness = settled(links, 3, vec![limit]);
    harness.advertises_quota = true;
    harness.reload_all();
    harness.fabric.run(3 * SECOND);
    harness.wait_for_leases();
    harness
}

/// Sends one request, and returns the remaining quota in its response.
fn remaining(harness: &mut Harness, node: usize, client: Client) -> u64 {
    harness.request(node, client);
    harness.finish_requests();
    harness.advertised.take().expect("the request is admitted")
}

/// A client whose owner is node 0, and which has used ten tokens there.
fn client_with_usage(harness: &mut Harness) -> Client {
    let client = (0..).map(|n| (0, n)).find(|client| harness.owner(*client) == 0).unwrap();
    (0..10).for_each(|_| harness.request(0, client));
    harness.finish_requests();
    harness.fabric.run(SECOND);
    harness.response_waits.clear();
    client
}

/// Two of three requests need a report and its acknowledgment, and the copies share those datagrams.
#[test]
fn new_visitor_costs_one_round_trip_and_no_query() {
    const REQUESTS: u32 = 1000;
    let mut harness = advertising(LAN, bucket(100.0, 60.0));
    let sent = datagrams(&mut harness, |harness| {
        for client in 0..REQUESTS {
            let node = harness.fabric.rng.random_range(0..3);
            harness.request(node, (0, client));
            (0..2).for_each(|_| harness.step());
        }
        (0..300).for_each(|_| harness.step());
    });
    let per_request = sent / f64::from(REQUESTS);
    println!("{per_request} datagrams per request");
    assert!(per_request < 1.45, "{per_request} datagrams per request");
    assert_eq!((harness.totals.admitted, harness.waits.len()), (REQUESTS.into(), 0));
    // Neither the report nor its acknowledgment waits for another datagram.
    let longest = harness.response_waits.iter().max().unwrap();
    assert!(*longest <= 2 * (LAN.latency + LAN.jitter) + STEP, "{longest:?}");
}

/// One of these requests makes the owner recall the leases.
#[test]
fn occasional_client_sees_an_exact_countdown_of_its_whole_quota() {
    for links in [LAN, LOSSY, Links { latency: 75 * STEP, ..LAN }] {
        let mut harness = advertising(links, daily_window(100));
        for left in (0..100).rev() {
            assert_eq!(remaining(&mut harness, left as usize % 3, (0, 0)), left, "{links:?}");
            harness.fabric.run(500 * STEP);
        }
        assert!(harness.waits.len() <= 60, "{} requests have waited", harness.waits.len());
    }
}

/// Two requests per second need not be evenly spaced.
#[test]
fn back_to_back_pairs_see_an_exact_countdown() {
    for links in [LAN, Links { latency: 15 * STEP, ..LAN }] {
        let mut harness = advertising(links, daily_window(100));
        for left in (0..100).rev() {
            assert_eq!(remaining(&mut harness, left as usize % 3, (0, 0)), left, "{links:?}");
            if left % 2 == 0 {
                harness.fabric.run(SECOND);
            }
        }
    }
}

#[test]
fn parallel_requests_beyond_the_lease_include_the_usage_of_other_nodes() {
    let mut harness = advertising(Links { latency: 15 * STEP, ..LAN }, daily_window(100));
    let client = client_with_usage(&mut harness);
    (0..20).for_each(|_| harness.request(1, client));
    assert_eq!(harness.advertised, Some(90), "no new response has been sent");
    harness.finish_requests();
    assert_eq!((harness.totals.admitted, harness.advertised), (30, Some(70)));
}

#[test]
fn long_quota_states_the_local_count_while_it_waits_for_its_owner() {
    let mut harness = advertising(LAN, daily_window(100));
    let client = client_with_usage(&mut harness);
    harness.kill(0);
    assert!((89..=99).contains(&remaining(&mut harness, 1, client)));
    let wait = harness.response_waits[0];
    assert!((200 * STEP..220 * STEP).contains(&wait), "{wait:?}");
}

#[test]
fn backup_supplies_the_count_if_the_owner_is_killed() {
    for node in [1, 2] {
        let mut harness = advertising(LAN, bucket(100.0, 1800.0));
        let client = client_with_usage(&mut harness);
        harness.kill(0);
        assert_eq!(remaining(&mut harness, node, client), 89);
        assert!(harness.response_waits[0] < 200 * STEP, "{:?}", harness.response_waits);
    }
}

#[test]
fn response_states_the_local_count_if_the_level_is_late() {
    let mut harness = advertising(LAN, daily_window(1000));
    let client = client_with_usage(&mut harness);
    harness.fabric.stall(1, 5 * SECOND);
    assert!((989..=999).contains(&remaining(&mut harness, 1, client)));
    let wait = harness.response_waits[0];
    assert!((200 * STEP..220 * STEP).contains(&wait), "{wait:?}");
}

/// The killed node owns a third of the keys, so only their deferred copies survive.
#[test]
fn kill_after_the_report_interval_loses_no_awaited_token() {
    const CLIENTS: u32 = 30;
    for is_owner_only in [true, false] {
        let mut harness = advertising(LAN, daily_window(100));
        // Without a report to a peer, the copies have no datagram to share.
        let clients = (0..CLIENTS).map(|client| (0, client));
        let clients: Vec<_> =
            clients.filter(|client| !is_owner_only || harness.owner(*client) == 2).collect();
        clients.iter().for_each(|client| harness.request(2, *client));
        (0..203).for_each(|_| harness.step());
        harness.kill(2);
        harness.fabric.run(3 * SECOND);
        assert!(!clients.is_empty());
        for client in clients {
            assert_eq!(harness.usage(client), 1.0, "{client:?}");
        }
    }
}

#[test]
fn kill_loses_at_most_two_percent_of_a_quota() {
    for requests in 1..6 {
        let mut harness = advertising(LAN, daily_window(100));
        let client = (0..).map(|n| (0, n)).find(|client| harness.owner(*client) == 0).unwrap();
        for _ in 0..requests {
            harness.request(0, client);
            (0..5).for_each(|_| harness.step());
        }
        harness.kill(0);
        assert!(harness.usage(client) >= f64::from(requests - 2), "{requests} requests");
    }
}
