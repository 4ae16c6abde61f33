//! Strict limits and long quotas wait for nodes that pause, but only for a bounded time.

use tidegate_limits::Consistency;

use super::messages::settled;
use super::*;

const QUOTA: u32 = 100;
/// Beyond this time, a request would soon be decided by the local table.
const LONGEST_WAIT: Duration = Duration::from_millis(2400);
/// The documented bound of any wait, and the step in which the harness delivers the reply.
const MAX_WAIT: Duration = Duration::from_millis(2501);

fn strict(mut limit: LimitPlan) -> LimitPlan {
    limit.sharing.consistency = Consistency::Strict;
    limit
}

fn client_of(harness: &Harness, owner: usize) -> Client {
    (0..).map(|n| (0, n)).find(|client| harness.owner(*client) == owner).unwrap()
}

/// Sends one request, and returns the time until its decision.
fn wait_of_request(harness: &mut Harness, node: usize, client: Client) -> Duration {
    harness.waits.clear();
    harness.request(node, client);
    harness.finish_requests();
    harness.waits.pop().unwrap_or_default()
}

/// Pauses each node for `pause_ms` of every `period_ms`, at evenly spread times. Meanwhile, four
/// clients at a time each send 2.5 times their quota to the running nodes. Returns the number of clients.
fn send_during_pauses(harness: &mut Harness, (pause_ms, period_ms): (u32, u32)) -> u32 {
    const CLIENT_LIFETIME_MS: u32 = 3000;
    let (nodes, generations) = (harness.serving_nodes().len() as u32, scaled(2, 5));
    for ms in 0..generations * CLIENT_LIFETIME_MS {
        for node in (0..nodes).filter(|node| ms % period_ms == node * period_ms / nodes) {
            harness.freeze(node as usize, pause_ms * STEP);
        }
        if ms % 3 == 0
            && let Some(&node) = harness.serving_nodes().choose(&mut harness.fabric.rng)
        {
            harness.request(node, (0, 4 * (ms / CLIENT_LIFETIME_MS) + ms % 4));
        }
        harness.step();
    }
    harness.finish_requests();
    4 * generations
}

#[test]
fn nodes_that_pause_in_turn_admit_exactly_the_quota() {
    let schedules = [
        (3, (500, 1000)),
        (3, (500, 1500)),
        (3, (200, 400)),
        (3, (900, 1800)),
        (2, (500, 1400)),
        (5, (500, 1000)),
    ];
    for (nodes, timing) in cases(schedules) {
        for limit in [strict(daily_window(QUOTA)), daily_window(QUOTA), bucket(QUOTA.into(), DAY)] {
            let label = format!("{nodes} nodes, {timing:?}, {limit:?}");
            let mut harness = settled(LAN, nodes, vec![limit]);
            let clients = send_during_pauses(&mut harness, timing);
            let harness::Totals { admitted, over_admitted, .. } = harness.totals;
            assert_eq!((admitted, over_admitted), (u64::from(clients * QUOTA), 0), "{label}");
            let wait = harness.totals.longest_unpaused_wait;
            assert!(wait <= MAX_WAIT, "{wait:?}, {label}");
        }
    }
}

/// The nodes hardly ever run together, so the waits end only by their timeouts.
#[test]
fn wait_is_bounded_while_nodes_are_paused_most_of_the_time() {
    for timing in cases([(1000, 1500), (660, 1000), (2000, 2300)]) {
        for limit in [strict(daily_window(QUOTA)), daily_window(QUOTA)] {
            let label = format!("{timing:?}, {limit:?}");
            let mut harness = settled(LAN, 3, vec![limit]);
            send_during_pauses(&mut harness, timing);
            let wait = harness.totals.longest_unpaused_wait;
            assert!(wait <= MAX_WAIT, "{wait:?}, {label}");
        }
    }
}

/// The stand-in falls silent just before it is needed, and it is too distant to time out soon.
#[test]
fn local_table_decides_when_the_maximum_wait_ends() {
    let links = Links { latency: 80 * STEP, ..LAN };
    let mut harness = settled(links, 3, vec![strict(daily_window(QUOTA))]);
    let client =
        (0..).map(|n| (0, n)).find(|client| harness.first_ranks(*client) == [0, 1]).unwrap();
    harness.kill(0);
    for ms in 0..2000 {
        if ms % 37 == 0 {
            harness.request(2, client);
        }
        if ms == 1500 {
            harness.kill(1);
        }
        harness.step();
    }
    harness.finish_requests();
    let wait = harness.totals.longest_wait;
    assert!((LONGEST_WAIT..=MAX_WAIT).contains(&wait), "{wait:?}");
}

#[test]
fn recall_waits_for_the_unreported_tokens_of_a_paused_node() {
    // The timeout of the recall must not run while the owner is paused too.
    for (owner_pause, holder_pause) in [(Duration::ZERO, SECOND), (1500 * STEP, 2150 * STEP)] {
        let mut harness = settled(LAN, 3, vec![daily_window(1000)]);
        let client = client_of(&harness, 0);
        (0..15).for_each(|_| harness.request(2, client));
        harness.freeze(2, holder_pause);
        (0..1000).for_each(|_| harness.request(0, client));
        (0..100).for_each(|_| harness.step());
        harness.freeze(0, owner_pause);
        harness.finish_requests();
        assert_eq!(harness.totals.admitted, 1000, "{owner_pause:?}");
    }
}

#[test]
fn only_strict_limits_and_long_quotas_wait_for_a_dead_owner() {
    let (long, short) = (1500 * STEP..LONGEST_WAIT, Duration::ZERO..200 * STEP);
    // A quota of four has no leases, so every request queries the owner.
    for (limit, expected) in [
        (strict(bucket(4.0, 1.0)), long.clone()),
        (bucket(4.0, 3600.0), long),
        (bucket(4.0, 1800.0), short.clone()),
    ] {
        let mut harness = settled(LAN, 3, vec![limit.clone()]);
        let client = client_of(&harness, 0);
        harness.kill(0);
        let waits = [(); 2].map(|()| wait_of_request(&mut harness, 1, client));
        assert!(expected.contains(&waits[0]) && short.contains(&waits[1]), "{waits:?}, {limit:?}");
        assert_eq!(harness.totals.admitted, 2);
    }
}

/// For some clients, only the second limit has a dead owner.
#[test]
fn request_keeps_its_token_while_it_waits_for_the_owner_of_another_limit() {
    const CLIENTS: u32 = 30;
    let mut harness =
        settled(LAN, 3, vec![strict(bucket(5.0, 3600.0)), strict(daily_window(QUOTA))]);
    harness.kill(0);
    for node in [1, 2] {
        (0..5 * CLIENTS).for_each(|n| harness.request(node, (0, n % CLIENTS)));
        (0..500).for_each(|_| harness.step());
    }
    harness.finish_requests();
    assert_eq!(
        (harness.totals.admitted, harness.totals.over_admitted),
        (u64::from(5 * CLIENTS), 0)
    );
}

/// The second limit would admit the request again by the time that the owner of the first is lost.
#[test]
fn rejection_does_not_wait_for_the_owner_of_another_limit() {
    let limits = vec![strict(daily_window(QUOTA)), strict(bucket(4.0, 4.0))];
    let mut harness = settled(LAN, 3, limits);
    let clients: Vec<Client> =
        (0..).map(|n| (0, n)).filter(|client| harness.owner(*client) == 0).take(8).collect();
    clients.repeat(4).into_iter().for_each(|client| harness.request(1, client));
    (0..50).for_each(|_| harness.step());
    harness.kill(0);
    clients.iter().for_each(|client| harness.request(2, *client));
    harness.finish_requests();
    assert!(harness.totals.rejected > 0);
    assert_eq!(harness.totals.falsely_rejected, 0);
}

/// The requests wait for the owner of the first limit. They then need the second limit, whose owner
/// may not have contacted the dead node yet, and must recall its lease.
#[test]
#[ignore = "slow without optimization"]
fn request_with_several_limits_waits_only_once_for_a_dead_node() {
    for nodes in cases([5, 3, 10, 30]) {
        for attempt in 0..6 {
            let limits = vec![strict(daily_window(QUOTA)), daily_window(QUOTA)];
            let mut harness = settled(LAN, nodes, limits);
            harness.wait_for_leases();
            let mut clients = (0..).map(|n| (0, n)).filter(|client| harness.owner(*client) == 0);
            let client = clients.nth(attempt).unwrap();
            // The time until the node is declared failed depends on the phase of the probes.
            (0..170 * attempt).for_each(|_| harness.step());
            harness.kill(0);
            (0..QUOTA).for_each(|_| harness.request(1, client));
            harness.finish_requests();
            let harness::Totals { admitted, longest_wait, .. } = harness.totals;
            assert_eq!(admitted, u64::from(QUOTA));
            assert!(longest_wait < LONGEST_WAIT, "{nodes} nodes, {client:?}: {longest_wait:?}");
        }
    }
}

/// The last node in rank must pass over five silent nodes.
#[test]
fn silent_stand_ins_do_not_extend_the_wait() {
    let mut harness = settled(LAN, 6, vec![strict(daily_window(QUOTA))]);
    for node in 0..6 {
        harness.fabric.partition(&[node], &Vec::from_iter(0..node));
    }
    (0..6).for_each(|node| harness.request(node, (0, 0)));
    harness.finish_requests();
    assert!(harness.totals.longest_wait < LONGEST_WAIT, "{:?}", harness.waits);
}
