use std::num::NonZeroU32;
use std::time::Duration;

use super::*;
use crate::base::LimitId;
use crate::base::time;
use crate::traffic::plan::{Algorithm, Consistency, OnIsolated, OnPartition, Quota, Sharing};
use crate::traffic::{ClusterSize, LevelUpdate, textbook};

fn plan(rate: f64, burst: f64) -> LimitPlan {
    textbook::plan(Algorithm::TokenBucket(Quota { rate, burst }))
}

/// Like [`plan`], but with `consistency: auto`, so tiny limits are exact.
fn tiny(rate: f64, burst: f64) -> LimitPlan {
    LimitPlan { sharing: Sharing::default(), ..plan(rate, burst) }
}

fn shared(nodes: usize) -> ClusterSize {
    ClusterSize { alive: nodes, known: nodes }
}

/// A limiter in a cluster of `nodes` nodes.
fn among(nodes: usize, plan: LimitPlan, start: Instant) -> Arc<Limiter> {
    let limiter = limiter(plan, start);
    limiter.set_cluster_size(start, shared(nodes));
    limiter
}

fn apply_level(limiter: &Limiter, now: Instant, client: IpAddr, level: f32, acked: u32) {
    let key = limiter.key(client).unwrap();
    limiter.apply_level(now, key, LevelUpdate { level, acked, remote: 0.0 });
}

fn limiter(plan: LimitPlan, start: Instant) -> Arc<Limiter> {
    Arc::new(Limiter::new(plan, 11, 22, start))
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn client(n: u32) -> IpAddr {
    IpAddr::V4(n.into())
}

fn admitted(limiter: &Limiter, client: IpAddr, attempts: u32, now: Instant) -> u32 {
    (0..attempts).map(|_| u32::from(limiter.admit(client, now) == Decision::Admit)).sum()
}

fn drained(limiter: &Limiter, now: Instant, all: bool) -> Vec<UsageReport> {
    let mut out = Vec::new();
    limiter.drain(now, all, usize::MAX, &mut out);
    out
}

const MS: Duration = Duration::from_millis(1);

#[test]
fn each_client_has_its_own_bucket() {
    let start = time::now();
    let limiter = limiter(plan(1.0, 3.0), start);
    assert_eq!(admitted(&limiter, ip("192.0.2.1"), 10, start), 3);
    assert_eq!(admitted(&limiter, ip("192.0.2.2"), 10, start), 3);
    assert_eq!(admitted(&limiter, ip("::ffff:192.0.2.2"), 10, start), 0);
    assert_eq!(admitted(&limiter, ip("2001:db8::1"), 2, start), 2);
    assert_eq!(admitted(&limiter, ip("2001:db8::2"), 10, start), 1);
    let counts = limiter.counts();
    assert_eq!((counts.admitted, counts.refused, counts.keys), (9, 33, 3));
}

#[test]
fn a_limit_by_rule_is_one_bucket_for_all() {
    let start = time::now();
    let limiter = limiter(LimitPlan { key: LimitKey::Rule, ..plan(1.0, 3.0) }, start);
    let all: u32 = (0..100).map(|n| admitted(&limiter, client(n), 1, start)).sum();
    assert_eq!((all, limiter.counts().keys), (3, 1));
}

#[test]
fn exempt_clients_are_neither_limited_nor_tracked() {
    let start = time::now();
    let exempt = vec!["10.0.0.0/8".parse().unwrap()];
    let limiter = limiter(LimitPlan { exempt, ..plan(1.0, 1.0) }, start);
    assert_eq!(admitted(&limiter, ip("10.1.2.3"), 100, start), 100);
    assert_eq!(admitted(&limiter, ip("::ffff:10.1.2.3"), 100, start), 100);
    assert_eq!(limiter.counts().keys, 0);
    assert_eq!(admitted(&limiter, ip("192.0.2.1"), 100, start), 1);
}

#[test]
fn shadow_mode_counts_and_refuses_no_client() {
    let start = time::now();
    let limiter = limiter(LimitPlan { shadow: true, ..plan(1.0, 2.0) }, start);
    assert_eq!(admitted(&limiter, client(1), 10, start), 10);
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (2, 8));
}

#[test]
fn a_refusal_says_when_to_come_again() {
    let start = time::now();
    let limiter = limiter(plan(10.0, 1.0), start);
    limiter.admit(client(1), start);
    let Decision::Refuse { retry_after } = limiter.admit(client(1), start + 30 * MS) else {
        panic!("admitted")
    };
    assert_eq!(retry_after, 70 * MS);
    assert_eq!(limiter.admit(client(1), start + 30 * MS + retry_after), Decision::Admit);
}

#[test]
fn the_queue_is_bounded_and_leaving_it_without_a_token_is_a_refusal() {
    let start = time::now();
    let action = Action::Delay { queue: 2, max: Duration::from_secs(1) };
    let limiter = limiter(LimitPlan { action, ..plan(10.0, 1.0) }, start);
    assert_eq!(admitted(&limiter, client(1), 2, start), 1);
    let mut waits = limiter.enter_queue().unwrap();
    let gives_up = limiter.enter_queue().unwrap();
    assert!(limiter.enter_queue().is_none());
    assert!(matches!(waits.admit(client(1), start + 50 * MS), Decision::Refuse { .. }));
    assert_eq!(waits.admit(client(1), start + 100 * MS), Decision::Admit);
    drop((waits, gives_up));
    let counts = limiter.counts();
    assert_eq!((counts.admitted, counts.refused, counts.delayed), (2, 2, 2));
    assert!(limiter.enter_queue().is_some());
}

#[test]
fn a_key_is_the_same_on_every_node_of_a_cluster_and_only_there() {
    let start = time::now();
    let here = Limiter::new(plan(1.0, 1.0), 11, 1, start);
    let there = Limiter::new(plan(5.0, 5.0), 11, 2, start);
    let other = Limiter::new(plan(1.0, 1.0), 12, 1, start);
    assert_eq!(here.key(client(7)), there.key(client(7)));
    assert_ne!(here.key(client(7)), other.key(client(7)));
}

#[test]
fn a_report_is_due_past_the_threshold_and_not_again_within_5_ms() {
    let start = time::now();
    let limiter = among(3, plan(1.0, 100.0), start);
    // Quiet until a quarter of an even share of the burst was used: 100 / 4 / 3.
    admitted(&limiter, client(1), 8, start);
    assert_eq!(drained(&limiter, start, false), []);
    admitted(&limiter, client(1), 2, start);
    let reports = drained(&limiter, start, false);
    assert_eq!(
        (reports.len(), reports[0].total, reports[0].tenure, reports[0].recent),
        (1, 10, 10, 10)
    );
    assert_eq!(Some(reports[0].key), limiter.key(client(1)));
    // The threshold is min(100 / 6, 100 / 20).
    admitted(&limiter, client(1), 4, start);
    assert_eq!(drained(&limiter, start + 10 * MS, false), []);
    admitted(&limiter, client(1), 1, start + 10 * MS);
    assert_eq!(drained(&limiter, start + 10 * MS, false)[0].total, 15);
    admitted(&limiter, client(1), 5, start + 10 * MS);
    assert_eq!(drained(&limiter, start + 14 * MS, false), []);
    assert_eq!(drained(&limiter, start + 15 * MS, false)[0].total, 20);
    assert_eq!(drained(&limiter, start + 30 * MS, false), []);
}

#[test]
fn the_interval_reports_what_the_threshold_held_back() {
    let start = time::now();
    let limiter = among(3, plan(1.0, 100.0), start);
    admitted(&limiter, client(1), 10, start);
    drained(&limiter, start, false);
    admitted(&limiter, client(1), 1, start);
    assert_eq!(drained(&limiter, start, true)[0].total, 11);
    assert_eq!(drained(&limiter, start, true), []);
}

#[test]
fn quiet_keys_cost_no_report_until_their_bucket_runs_low() {
    let start = time::now();
    let limiter = among(3, plan(1.0, 100.0), start);
    admitted(&limiter, client(1), 3, start);
    assert_eq!(drained(&limiter, start, true), []);
    // The owner reports that the key runs low, either in a response or unsolicited.
    limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), 60.0);
    let reports = drained(&limiter, start, true);
    assert_eq!((reports.len(), reports[0].total), (1, 3));
    // For two seconds every token of it is reported.
    let refilled = start + 40 * MS;
    admitted(&limiter, client(1), 1, refilled);
    assert_eq!(drained(&limiter, refilled + 5 * MS, true).len(), 1);
}

#[test]
fn a_drain_is_bounded_and_reports_the_rest_next_time() {
    let start = time::now();
    let limiter = among(3, plan(1.0, 2.0), start);
    for (all, now) in [(true, start), (false, start + Duration::from_secs(4))] {
        for n in 0..100 {
            assert_eq!(admitted(&limiter, client(n), 2, now), 2);
        }
        let mut keys = std::collections::BTreeSet::new();
        for _ in 0..10 {
            let mut part = Vec::new();
            limiter.drain(now, all, 10, &mut part);
            assert_eq!(part.len(), 10);
            assert!(part.iter().all(|row| row.total == if all { 2 } else { 4 }));
            keys.extend(part.into_iter().map(|row| row.key));
        }
        assert_eq!(keys.len(), 100);
    }
}

#[test]
fn a_received_level_replaces_the_own_one_less_what_the_owner_does_not_know_of() {
    let start = time::now();
    let limiter = among(2, plan(1.0, 10.0), start);
    admitted(&limiter, client(1), 3, start);
    apply_level(&limiter, start, client(1), 4.0, 2);
    // The level of four does not include one of the three admitted tokens.
    assert_eq!(admitted(&limiter, client(1), 10, start), 3);
    let report = drained(&limiter, start, true)[0];
    assert_eq!((report.total, report.level), (6, Some(0.0)));
    assert_eq!((limiter.counts().told, limiter.counts().spent_elsewhere), (1, 4));
}

#[test]
fn what_was_not_acknowledged_and_is_long_refilled_is_not_taken_off() {
    let start = time::now();
    let limiter = among(2, plan(100.0, 20.0), start);
    // A quiet key: 500 tokens over 20 s, none of them reported.
    let mut now = start;
    for _ in 0..500 {
        now += 40 * MS;
        assert_eq!(admitted(&limiter, client(1), 1, now), 1);
    }
    apply_level(&limiter, now, client(1), 20.0, 0);
    assert_eq!(admitted(&limiter, client(1), 30, now), 19);
}

#[test]
fn an_answer_that_was_overtaken_by_a_newer_one_changes_nothing() {
    let start = time::now();
    let limiter = among(2, plan(1.0, 10.0), start);
    admitted(&limiter, client(1), 5, start);
    apply_level(&limiter, start, client(1), 2.0, 5);
    apply_level(&limiter, start, client(1), 9.0, 3);
    assert_eq!(admitted(&limiter, client(1), 10, start), 2);
}

#[test]
fn levels_of_untracked_keys_and_invalid_levels_change_nothing() {
    let start = time::now();
    let limiter = among(2, plan(1.0, 10.0), start);
    apply_level(&limiter, start, client(9), -5.0, 0);
    assert_eq!(limiter.counts().keys, 0);
    admitted(&limiter, client(1), 1, start);
    for level in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
        apply_level(&limiter, start, client(1), level, 1);
        limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), level);
    }
    apply_level(&limiter, start, client(1), f32::MAX, 1);
    assert_eq!(admitted(&limiter, client(1), 20, start), 10);
}

#[test]
fn a_key_that_only_others_have_used_up_is_known_from_their_owner() {
    let start = time::now();
    let limiter = among(2, plan(1.0, 10.0), start);
    limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), 2.0);
    assert_eq!(limiter.counts().keys, 1);
    assert_eq!(admitted(&limiter, client(1), 10, start), 2);
}

#[test]
fn a_debt_has_a_floor_so_that_a_node_never_stops_for_long() {
    let start = time::now();
    let limiter = among(2, plan(100.0, 10.0), start);
    admitted(&limiter, client(1), 1, start);
    apply_level(&limiter, start, client(1), -1e30, 1);
    assert_eq!(admitted(&limiter, client(1), 1, start + 500 * MS), 0);
    assert_eq!(admitted(&limiter, client(1), 1, start + 511 * MS), 1);
}

#[test]
fn while_the_owner_is_silent_the_others_are_assumed_to_go_on() {
    let start = time::now();
    let limiter = among(2, plan(100.0, 20.0), start);
    admitted(&limiter, client(1), 20, start);
    let key = limiter.key(client(1)).unwrap();
    limiter.apply_level(start, key, LevelUpdate { level: 10.0, acked: 20, remote: 40.0 });
    limiter.apply_owner_silence(start, key, 100 * MS);
    assert_eq!(admitted(&limiter, client(1), 20, start), 6);
    // The estimated usage of other nodes is capped at the refill rate.
    limiter.apply_level(start, key, LevelUpdate { level: 10.0, acked: 26, remote: 1e9 });
    limiter.apply_owner_silence(start + 50 * MS, key, 50 * MS);
    assert_eq!(admitted(&limiter, client(1), 20, start + 50 * MS), 10);
}

#[test]
fn a_report_says_what_level_is_held_only_once_an_owner_has_answered() {
    let start = time::now();
    let limiter = among(2, plan(1.0, 10.0), start);
    admitted(&limiter, client(1), 6, start);
    assert_eq!(drained(&limiter, start, true)[0].level, None);
    apply_level(&limiter, start, client(1), 4.0, 6);
    admitted(&limiter, client(1), 1, start);
    assert_eq!(drained(&limiter, start, true)[0].level, Some(3.0));
    let key = limiter.key(client(1)).unwrap();
    assert_eq!(limiter.report(start, key).map(|report| report.total), Some(7));
    assert_eq!(limiter.report(start, limiter.key(client(2)).unwrap()), None);
}

#[test]
fn lost_members_and_isolation_change_the_rate_as_the_plan_says() {
    let start = time::now();
    let half = ClusterSize { alive: 2, known: 4 };
    let isolated = ClusterSize { alive: 1, known: 4 };
    for (on_partition, on_isolated, size, expected) in [
        (OnPartition::Full, OnIsolated::LocalFull, half, 1000),
        (OnPartition::Proportional, OnIsolated::LocalFull, half, 500),
        (OnPartition::Full, OnIsolated::LocalFull, isolated, 1000),
        (OnPartition::Proportional, OnIsolated::LocalFull, isolated, 250),
        (OnPartition::Full, OnIsolated::LocalShare, isolated, 250),
        (OnPartition::Full, OnIsolated::Deny, isolated, 0),
        (OnPartition::Full, OnIsolated::Deny, ClusterSize::ALONE, 1000),
    ] {
        let sharing = Sharing { on_partition, on_isolated, consistency: Consistency::Optimistic };
        let limiter = limiter(LimitPlan { sharing, ..plan(100.0, 1.0) }, start);
        limiter.set_cluster_size(start, size);
        let all: u32 =
            (0..10_000).map(|ms| admitted(&limiter, client(1), 1, start + ms * MS)).sum();
        assert!(all.abs_diff(expected) <= 1, "{sharing:?} {size:?}: {all}");
        limiter.set_cluster_size(start, shared(4));
        let later = start + Duration::from_secs(20);
        assert_eq!(admitted(&limiter, client(1), 1, later), 1, "{sharing:?} after all are back");
    }
}

#[test]
fn a_fixed_window_takes_the_owners_level_for_the_current_window() {
    let start = time::now();
    let limit = NonZeroU32::new(10).unwrap();
    let algorithm = Algorithm::FixedWindow { limit, window: Duration::from_secs(1) };
    let limiter = among(2, LimitPlan { algorithm, ..plan(1.0, 1.0) }, start);
    admitted(&limiter, client(1), 1, start);
    apply_level(&limiter, start, client(1), 2.0, 1);
    assert_eq!(admitted(&limiter, client(1), 10, start), 2);
    let report = drained(&limiter, start, true)[0];
    assert_eq!((report.total, report.recent), (3, 3));
    assert_eq!(admitted(&limiter, client(1), 20, start + Duration::from_secs(1)), 10);
    let report = drained(&limiter, start + Duration::from_secs(1), true)[0];
    assert_eq!((report.total, report.recent), (13, 10));
}

#[test]
fn totals_are_reported_exactly_once_over_evictions() {
    let start = time::now();
    // Eight slots for a hundred keys.
    let limiter = among(2, LimitPlan { max_keys: 8, ..plan(1000.0, 4.0) }, start);
    let mut known = std::collections::HashMap::new();
    let mut sum = 0;
    let mut now = start;
    for round in 0..2_000u32 {
        now += MS;
        admitted(&limiter, client(round * 7 % 100), 2, now);
        for row in drained(&limiter, now, true) {
            let seen: &mut u64 = known.entry(row.key).or_default();
            assert!(row.total >= *seen, "a total went back");
            sum += (row.total - *seen).min(row.tenure.into());
            *seen = row.total;
        }
    }
    let counts = limiter.counts();
    assert!(counts.keys == 8 && known.len() == 100);
    assert!(sum <= counts.admitted, "{sum} reported, {} admitted", counts.admitted);
    assert!(sum >= counts.admitted * 9 / 10, "{sum} reported, {} admitted", counts.admitted);
}

#[test]
fn an_evicted_key_that_still_matters_is_reported() {
    let start = time::now();
    let limiter = among(2, LimitPlan { max_keys: 8, ..plan(1.0, 10.0) }, start);
    for n in 0..8 {
        assert_eq!(admitted(&limiter, client(n), 2, start), 2);
    }
    limiter.apply_low_level(start, limiter.key(client(99)).unwrap(), 2.0);
    let reports = drained(&limiter, start, true);
    assert_eq!(reports.len(), 8, "seven that are in and the one that had to go");
    assert!(reports.iter().all(|row| (row.total, row.recent) == (2, 2)));
    assert_eq!(limiter.counts().untold, 0);
}

#[test]
fn threads_together_admit_exactly_the_burst_and_report_all_of_it() {
    let start = time::now();
    let limiter = among(3, plan(0.001, 5_000.0), start);
    let reported = std::thread::scope(|scope| {
        let asking: Vec<_> =
            (0..4).map(|_| scope.spawn(|| admitted(&limiter, client(1), 4_000, start))).collect();
        let mut reported = 0;
        while !asking.iter().all(|thread| thread.is_finished()) {
            reported = drained(&limiter, start, true).last().map_or(reported, |row| row.total);
        }
        let all: u32 = asking.into_iter().map(|thread| thread.join().unwrap()).sum();
        assert_eq!(all, 5_000);
        drained(&limiter, start, true).last().map_or(reported, |row| row.total)
    });
    assert_eq!(reported, 5_000);
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (5_000, 11_000));
}

#[test]
fn threads_over_many_keys_lose_no_token_while_reports_are_drained() {
    let start = time::now();
    let limiter = among(10, LimitPlan { max_keys: 8192, ..plan(0.001, 100.0) }, start);
    let mut reported = std::collections::HashMap::new();
    let all: u32 = std::thread::scope(|scope| {
        let limiter = &*limiter;
        let asking: Vec<_> = (0..4u32)
            .map(|thread| {
                scope.spawn(move || {
                    (0..20_000u32)
                        .map(|n| admitted(limiter, client((n * 7 + thread) % 500), 1, start))
                        .sum::<u32>()
                })
            })
            .collect();
        let mut collect_rows =
            |rows: Vec<UsageReport>| reported.extend(rows.iter().map(|row| (row.key, row.total)));
        while !asking.iter().all(|thread| thread.is_finished()) {
            collect_rows(drained(limiter, start, false));
            collect_rows(drained(limiter, start, true));
        }
        let all = asking.into_iter().map(|thread| thread.join().unwrap()).sum();
        collect_rows(drained(limiter, start, true));
        all
    });
    assert_eq!(all, 500 * 100);
    assert_eq!((reported.len(), reported.values().sum::<u64>()), (500, u64::from(all)));
}

fn owner_request(limiter: &Limiter, client: IpAddr, now: Instant) -> OwnerRequest {
    match limiter.admit(client, now) {
        Decision::Ask(ask) => ask,
        decision => panic!("{decision:?}"),
    }
}

#[test]
fn limits_that_are_tiny_for_their_cluster_ask_by_themselves() {
    use Consistency::{Auto, Optimistic, Strict};
    let start = time::now();
    for (consistency, nodes, rate, burst, asks) in [
        (Auto, 3, 5.0, 5.0, true),
        (Auto, 3, 5.0, 12.0, true),
        (Auto, 3, 5.0, 49.0, true),
        (Auto, 3, 5.0, 50.0, true),
        (Auto, 3, 6.0, 50.0, false),
        (Auto, 2, 100.0, 12.0, false),
        (Auto, 4, 5.0, 12.0, true),
        (Auto, 3, 101.0, 5.0, false),
        (Auto, 1, 5.0, 1.0, false),
        (Optimistic, 3, 5.0, 5.0, false),
        (Strict, 3, 1000.0, 1000.0, true),
        (Strict, 1, 1000.0, 1000.0, false),
    ] {
        let sharing = Sharing { consistency, ..Sharing::default() };
        let limiter = among(nodes, LimitPlan { sharing, ..plan(rate, burst) }, start);
        let asked = matches!(limiter.admit(client(1), start), Decision::Ask(_));
        assert_eq!(asked, asks, "{consistency:?} {nodes} {rate} {burst}");
        // A shadow limit never waits.
        let shadow = among(nodes, LimitPlan { sharing, shadow: true, ..plan(rate, burst) }, start);
        assert_eq!(shadow.admit(client(1), start), Decision::Admit);
    }
}

#[test]
fn a_strict_limit_admits_what_is_granted_and_remembers_what_is_empty() {
    let start = time::now();
    let limiter = among(3, tiny(5.0, 5.0), start);
    let (one, other) =
        (owner_request(&limiter, client(1), start), owner_request(&limiter, client(1), start));
    assert_eq!(limiter.answered(one, OwnerReply::Granted { level: 0.5 }, start), Decision::Admit);
    let refused = limiter.answered(other, OwnerReply::Refused { level: 0.5 }, start);
    assert_eq!(refused, Decision::Refuse { retry_after: 100 * MS });
    // The owner is not queried while the bucket is known to be empty.
    assert!(matches!(limiter.admit(client(1), start + 99 * MS), Decision::Refuse { .. }));
    let again = owner_request(&limiter, client(1), start + 100 * MS);
    let OwnerRequest::Token(report) = again else { panic!("{again:?}") };
    assert_eq!((report.total, report.recent), (1, 1));
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (1, 2));
    assert_eq!(drained(&limiter, start, true).len(), 1, "what was granted is reported as well");
}

#[test]
fn without_a_reply_the_local_table_decides_that_request_only() {
    let start = time::now();
    let limiter = among(3, tiny(0.001, 6.0), start);
    let decide = |client| {
        let request = owner_request(&limiter, client, start);
        limiter.answered(request, OwnerReply::Nobody, start) == Decision::Admit
    };
    assert_eq!((0..10).filter(|_| decide(client(1))).count(), 6);
    assert!(decide(client(2)));
}

#[test]
fn a_denial_is_repeated_for_a_second_and_then_checked_again() {
    let start = time::now();
    let limiter = among(2, tiny(0.001, 10.0), start);
    let request = owner_request(&limiter, client(1), start);
    let denied = limiter.answered(request, OwnerReply::Refused { level: 0.0 }, start);
    assert!(matches!(denied, Decision::Refuse { .. }));
    assert!(matches!(limiter.admit(client(1), start + 900 * MS), Decision::Refuse { .. }));
    let later = start + 1100 * MS;
    let request = owner_request(&limiter, client(1), later);
    // A silent owner returns no quota, but an owner that replies can.
    assert!(matches!(
        limiter.answered(request, OwnerReply::Nobody, later),
        Decision::Refuse { .. }
    ));
    let granted = OwnerReply::Granted { level: 4.0 };
    assert_eq!(limiter.answered(request, granted, later), Decision::Admit);
}

#[test]
fn a_proportional_share_divides_the_burst_and_forgets_no_usage() {
    let start = time::now();
    let sharing = Sharing {
        consistency: Consistency::Optimistic,
        on_partition: crate::traffic::OnPartition::Proportional,
        ..Sharing::default()
    };
    let limiter = among(3, LimitPlan { sharing, ..plan(0.001, 99.0) }, start);
    assert_eq!(admitted(&limiter, client(1), 80, start), 80);
    limiter.set_cluster_size(start, ClusterSize { alive: 1, known: 3 });
    assert_eq!(admitted(&limiter, client(1), 200, start), 0);
    assert_eq!(admitted(&limiter, client(2), 200, start), 33);
    limiter.set_cluster_size(start, ClusterSize { alive: 3, known: 3 });
    assert_eq!(admitted(&limiter, client(1), 200, start), 19);
    assert_eq!(admitted(&limiter, client(2), 200, start), 66);
}

#[test]
fn invalid_levels_and_replies_to_other_requests_admit_no_client() {
    let start = time::now();
    let limiter = among(3, tiny(5.0, 5.0), start);
    let ask = owner_request(&limiter, client(1), start);
    let refused = limiter.answered(ask, OwnerReply::Refused { level: f64::NAN }, start);
    assert!(matches!(refused, Decision::Refuse { .. }));
    let other = OwnerRequest::Permits { limit: LimitId(1), key: KeyHash(1), cap: 1 };
    let refused = limiter.answered(other, OwnerReply::Granted { level: 1.0 }, start);
    assert!(matches!(refused, Decision::Refuse { .. }));
}

fn by_identity() -> LimitPlan {
    LimitPlan { key: LimitKey::Identity, ..plan(0.1, 2.0) }
}

fn named(address: &str, name: &'static str) -> LimitSubject<'static> {
    LimitSubject { address: ip(address), identity: Some(name) }
}

#[test]
fn an_identity_has_one_bucket_wherever_it_comes_from() {
    let start = time::now();
    let limiter = limiter(by_identity(), start);
    for address in ["192.0.2.1", "2001:db8::1"] {
        assert_eq!(limiter.admit(named(address, "a"), start), Decision::Admit);
    }
    assert_ne!(limiter.admit(named("192.0.2.3", "a"), start), Decision::Admit);
    assert_eq!(limiter.admit(named("192.0.2.1", "b"), start), Decision::Admit);
}

#[test]
fn a_client_without_an_identity_counts_by_address() {
    let start = time::now();
    let limiter = limiter(by_identity(), start);
    assert_eq!(limiter.admit(named("192.0.2.1", "a"), start), Decision::Admit);
    // The identity and the two addresses all have separate buckets.
    assert_eq!(admitted(&limiter, ip("192.0.2.1"), 5, start), 2);
    assert_eq!(admitted(&limiter, ip("192.0.2.2"), 5, start), 2);
    assert_eq!(admitted(&limiter, ip("::ffff:192.0.2.2"), 5, start), 0);
}

#[test]
fn a_name_is_never_taken_for_an_address() {
    let limiter = limiter(by_identity(), time::now());
    let (address, name) = (ip("97.98.99.100"), "abcd");
    let by_name = limiter.key(LimitSubject { address, identity: Some(name) });
    assert_ne!(by_name, limiter.key(address));
    assert_ne!(by_name, limiter.key(named("97.98.99.100", "abce")));
    assert_eq!(by_name, limiter.key(named("192.0.2.9", name)));
}

#[test]
fn other_limits_know_no_names() {
    for key in [LimitKey::Client, LimitKey::Rule] {
        let limiter = limiter(LimitPlan { key, ..plan(1.0, 1.0) }, time::now());
        assert_eq!(limiter.key(named("192.0.2.1", "a")), limiter.key(ip("192.0.2.1")));
    }
}

#[test]
fn an_exempt_address_is_exempt_whatever_its_name() {
    let exempt = vec!["192.0.2.0/24".parse().unwrap()];
    let limiter = limiter(LimitPlan { exempt, ..by_identity() }, time::now());
    assert_eq!(limiter.key(named("192.0.2.1", "a")), None);
    assert_ne!(limiter.key(named("198.51.100.1", "a")), None);
}

#[test]
fn a_client_waits_for_a_token_by_name() {
    let start = time::now();
    let action = Action::Delay { queue: 1, max: Duration::from_secs(60) };
    let limiter = limiter(LimitPlan { action, ..by_identity() }, start);
    (0..2).for_each(|_| assert_eq!(limiter.admit(named("192.0.2.1", "a"), start), Decision::Admit));
    let mut place = limiter.enter_queue().unwrap();
    // Another address with the same identity waits just as long, and takes that identity's token.
    assert_ne!(place.admit(named("192.0.2.2", "a"), start), Decision::Admit);
    let later = start + Duration::from_secs(11);
    assert_eq!(place.admit(named("192.0.2.2", "a"), later), Decision::Admit);
    assert_ne!(limiter.admit(named("192.0.2.1", "a"), later), Decision::Admit);
}
