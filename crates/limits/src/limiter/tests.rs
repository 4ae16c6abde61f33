use std::num::NonZeroU32;
use std::time::Duration;

use super::*;
use crate::plan::{Algorithm, Consistency, OnIsolated, OnPartition, Quota, Sharing};
use crate::{ClusterSize, LevelUpdate, test_support};
use tidegate_base::common::{LimitId, time};

fn plan(rate: f64, burst: f64) -> LimitPlan {
    test_support::plan(Algorithm::TokenBucket(Quota { rate, burst }))
}

/// Like [`plan`], but with `consistency: auto`, so tiny limits are exact.
fn auto_plan(rate: f64, burst: f64) -> LimitPlan {
    LimitPlan { sharing: Sharing::default(), ..plan(rate, burst) }
}

fn cluster_of(nodes: usize) -> ClusterSize {
    ClusterSize::new(nodes, nodes)
}

/// A limiter in a cluster of `nodes` nodes.
fn clustered_limiter(nodes: usize, plan: LimitPlan, start: Instant) -> Arc<Limiter> {
    let limiter = limiter(plan, start);
    limiter.set_cluster_size(start, cluster_of(nodes));
    limiter
}

/// Delivers an update from the key's owner node: `level` tokens are left cluster-wide, counting
/// this node's first `acked` admissions.
fn receive_level(limiter: &Limiter, now: Instant, client: IpAddr, level: f32, acked: u32) {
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

fn count_admitted(limiter: &Limiter, client: IpAddr, attempts: u32, now: Instant) -> u32 {
    (0..attempts).map(|_| u32::from(limiter.admit(client, now) == Decision::Admit)).sum()
}

fn drain_reports(limiter: &Limiter, now: Instant, include_all: bool) -> Vec<UsageReport> {
    let mut out = Vec::new();
    limiter.drain(now, include_all, usize::MAX, &mut out);
    out
}

const MS: Duration = Duration::from_millis(1);

#[test]
fn each_client_has_its_own_bucket() {
    let start = time::now();
    let limiter = limiter(plan(1.0, 3.0), start);
    assert_eq!(count_admitted(&limiter, ip("192.0.2.1"), 10, start), 3);
    assert_eq!(count_admitted(&limiter, ip("192.0.2.2"), 10, start), 3);
    assert_eq!(count_admitted(&limiter, ip("::ffff:192.0.2.2"), 10, start), 0);
    assert_eq!(count_admitted(&limiter, ip("2001:db8::1"), 2, start), 2);
    assert_eq!(count_admitted(&limiter, ip("2001:db8::2"), 10, start), 1);
    let counts = limiter.counts();
    assert_eq!((counts.admitted, counts.refused, counts.keys), (9, 33, 3));
}

#[test]
fn rule_key_shares_one_bucket_among_all_clients() {
    let start = time::now();
    let limiter = limiter(LimitPlan { key: LimitKey::Rule, ..plan(1.0, 3.0) }, start);
    let total: u32 = (0..100).map(|n| count_admitted(&limiter, client(n), 1, start)).sum();
    assert_eq!((total, limiter.counts().keys), (3, 1));
}

#[test]
fn exempt_clients_are_neither_limited_nor_tracked() {
    let start = time::now();
    let exempt = vec!["10.0.0.0/8".parse().unwrap()];
    let limiter = limiter(LimitPlan { exempt, ..plan(1.0, 1.0) }, start);
    assert_eq!(count_admitted(&limiter, ip("10.1.2.3"), 100, start), 100);
    assert_eq!(count_admitted(&limiter, ip("::ffff:10.1.2.3"), 100, start), 100);
    assert_eq!(limiter.counts().keys, 0);
    assert_eq!(count_admitted(&limiter, ip("192.0.2.1"), 100, start), 1);
}

#[test]
fn shadow_mode_counts_rejections_but_admits_all() {
    let start = time::now();
    let limiter = limiter(LimitPlan { shadow: true, ..plan(1.0, 2.0) }, start);
    assert_eq!(count_admitted(&limiter, client(1), 10, start), 10);
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (2, 8));
}

#[test]
fn rejection_has_exact_retry_after() {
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
fn queue_is_bounded_and_abandoned_slot_counts_as_rejection() {
    let start = time::now();
    let action = Action::Delay { queue: 2, max: Duration::from_secs(1) };
    let limiter = limiter(LimitPlan { action, ..plan(10.0, 1.0) }, start);
    assert_eq!(count_admitted(&limiter, client(1), 2, start), 1);
    let mut waiter = limiter.enter_queue().unwrap();
    let abandoned = limiter.enter_queue().unwrap();
    assert!(limiter.enter_queue().is_none());
    assert!(matches!(waiter.admit(client(1), start + 50 * MS), Decision::Refuse { .. }));
    assert_eq!(waiter.admit(client(1), start + 100 * MS), Decision::Admit);
    drop((waiter, abandoned));
    let counts = limiter.counts();
    assert_eq!((counts.admitted, counts.refused, counts.delayed), (2, 2, 2));
    assert!(limiter.enter_queue().is_some());
}

#[test]
fn key_hash_depends_only_on_cluster_salt() {
    let start = time::now();
    let local = Limiter::new(plan(1.0, 1.0), 11, 1, start);
    let peer = Limiter::new(plan(5.0, 5.0), 11, 2, start);
    let other_cluster = Limiter::new(plan(1.0, 1.0), 12, 1, start);
    assert_eq!(local.key(client(7)), peer.key(client(7)));
    assert_ne!(local.key(client(7)), other_cluster.key(client(7)));
}

#[test]
fn urgent_reports_need_threshold_and_5_ms_interval() {
    let start = time::now();
    let limiter = clustered_limiter(3, plan(1.0, 100.0), start);
    // Quiet until a quarter of an even share of the burst was used: 100 / 4 / 3.
    count_admitted(&limiter, client(1), 8, start);
    assert_eq!(drain_reports(&limiter, start, false), []);
    count_admitted(&limiter, client(1), 2, start);
    let reports = drain_reports(&limiter, start, false);
    assert_eq!(
        (reports.len(), reports[0].total, reports[0].tenure, reports[0].recent),
        (1, 10, 10, 10)
    );
    assert_eq!(Some(reports[0].key), limiter.key(client(1)));
    // The threshold is min(100 / 6, 100 / 20).
    count_admitted(&limiter, client(1), 4, start);
    assert_eq!(drain_reports(&limiter, start + 10 * MS, false), []);
    count_admitted(&limiter, client(1), 1, start + 10 * MS);
    assert_eq!(drain_reports(&limiter, start + 10 * MS, false)[0].total, 15);
    count_admitted(&limiter, client(1), 5, start + 10 * MS);
    assert_eq!(drain_reports(&limiter, start + 14 * MS, false), []);
    assert_eq!(drain_reports(&limiter, start + 15 * MS, false)[0].total, 20);
    assert_eq!(drain_reports(&limiter, start + 30 * MS, false), []);
}

#[test]
fn full_drain_reports_usage_below_threshold() {
    let start = time::now();
    let limiter = clustered_limiter(3, plan(1.0, 100.0), start);
    count_admitted(&limiter, client(1), 10, start);
    drain_reports(&limiter, start, false);
    count_admitted(&limiter, client(1), 1, start);
    assert_eq!(drain_reports(&limiter, start, true)[0].total, 11);
    assert_eq!(drain_reports(&limiter, start, true), []);
}

/// Light usage of a key is not reported to its owner node until that node warns that few tokens
/// are left.
#[test]
fn quiet_key_is_not_reported_until_it_runs_low() {
    let start = time::now();
    let limiter = clustered_limiter(3, plan(1.0, 100.0), start);
    count_admitted(&limiter, client(1), 3, start);
    assert_eq!(drain_reports(&limiter, start, true), []);
    // The owner reports that the key runs low, either in a response or unsolicited.
    limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), 60.0);
    let reports = drain_reports(&limiter, start, true);
    assert_eq!((reports.len(), reports[0].total), (1, 3));
    // For the next two seconds, every token of the key is reported.
    let refilled = start + 40 * MS;
    count_admitted(&limiter, client(1), 1, refilled);
    assert_eq!(drain_reports(&limiter, refilled + 5 * MS, true).len(), 1);
}

#[test]
fn drain_is_bounded_and_resumes_on_next_call() {
    let start = time::now();
    let limiter = clustered_limiter(3, plan(1.0, 2.0), start);
    for (include_all, now) in [(true, start), (false, start + Duration::from_secs(4))] {
        for n in 0..100 {
            assert_eq!(count_admitted(&limiter, client(n), 2, now), 2);
        }
        let mut keys = std::collections::BTreeSet::new();
        for _ in 0..10 {
            let mut batch = Vec::new();
            limiter.drain(now, include_all, 10, &mut batch);
            assert_eq!(batch.len(), 10);
            assert!(batch.iter().all(|report| report.total == if include_all { 2 } else { 4 }));
            keys.extend(batch.into_iter().map(|report| report.key));
        }
        assert_eq!(keys.len(), 100);
    }
}

/// The key's owner node reports four tokens left, but has counted only two of three admissions.
#[test]
fn received_level_is_reduced_by_unacked_usage() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(1.0, 10.0), start);
    count_admitted(&limiter, client(1), 3, start);
    receive_level(&limiter, start, client(1), 4.0, 2);
    // The level of four does not include one of the three admitted tokens.
    assert_eq!(count_admitted(&limiter, client(1), 10, start), 3);
    let report = drain_reports(&limiter, start, true)[0];
    assert_eq!((report.total, report.level), (6, Some(0.0)));
    assert_eq!((limiter.counts().told, limiter.counts().spent_elsewhere), (1, 4));
}

/// The key's owner node has counted none of 500 admissions. Only the latest is deducted from the
/// tokens that it reports, because the others have refilled.
#[test]
fn refilled_unacked_usage_is_not_deducted() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(100.0, 20.0), start);
    // A quiet key: 500 tokens over 20 s, none of them reported.
    let mut now = start;
    for _ in 0..500 {
        now += 40 * MS;
        assert_eq!(count_admitted(&limiter, client(1), 1, now), 1);
    }
    receive_level(&limiter, now, client(1), 20.0, 0);
    assert_eq!(count_admitted(&limiter, client(1), 30, now), 19);
}

/// An update from the key's owner node is stale if it acknowledges fewer admissions than an earlier
/// update did.
#[test]
fn out_of_order_level_is_ignored() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(1.0, 10.0), start);
    count_admitted(&limiter, client(1), 5, start);
    receive_level(&limiter, start, client(1), 2.0, 5);
    receive_level(&limiter, start, client(1), 9.0, 3);
    assert_eq!(count_admitted(&limiter, client(1), 10, start), 2);
}

#[test]
fn ignores_invalid_levels_and_levels_of_untracked_keys() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(1.0, 10.0), start);
    receive_level(&limiter, start, client(9), -5.0, 0);
    assert_eq!(limiter.counts().keys, 0);
    count_admitted(&limiter, client(1), 1, start);
    for level in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
        receive_level(&limiter, start, client(1), level, 1);
        limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), level);
    }
    receive_level(&limiter, start, client(1), f32::MAX, 1);
    assert_eq!(count_admitted(&limiter, client(1), 20, start), 10);
}

#[test]
fn low_level_warning_inserts_untracked_key() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(1.0, 10.0), start);
    limiter.apply_low_level(start, limiter.key(client(1)).unwrap(), 2.0);
    assert_eq!(limiter.counts().keys, 1);
    assert_eq!(count_admitted(&limiter, client(1), 10, start), 2);
}

/// A hugely negative token count from the key's owner node blocks the client for only about 500 ms.
#[test]
fn debt_from_received_level_is_capped() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(100.0, 10.0), start);
    count_admitted(&limiter, client(1), 1, start);
    receive_level(&limiter, start, client(1), -1e30, 1);
    assert_eq!(count_admitted(&limiter, client(1), 1, start + 500 * MS), 0);
    assert_eq!(count_admitted(&limiter, client(1), 1, start + 511 * MS), 1);
}

/// While the key's owner node is silent, peers are assumed to keep using tokens at their last rate:
/// 40 per second for 100 ms leaves 6 of 10.
#[test]
fn owner_silence_deducts_estimated_remote_usage() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(100.0, 20.0), start);
    count_admitted(&limiter, client(1), 20, start);
    let key = limiter.key(client(1)).unwrap();
    limiter.apply_level(start, key, LevelUpdate { level: 10.0, acked: 20, remote: 40.0 });
    limiter.apply_owner_silence(start, key, 100 * MS);
    assert_eq!(count_admitted(&limiter, client(1), 20, start), 6);
    // The estimated usage of other nodes is capped at the refill rate.
    limiter.apply_level(start, key, LevelUpdate { level: 10.0, acked: 26, remote: 1e9 });
    limiter.apply_owner_silence(start + 50 * MS, key, 50 * MS);
    assert_eq!(count_admitted(&limiter, client(1), 20, start + 50 * MS), 10);
}

#[test]
fn report_includes_level_only_after_owner_responds() {
    let start = time::now();
    let limiter = clustered_limiter(2, plan(1.0, 10.0), start);
    count_admitted(&limiter, client(1), 6, start);
    assert_eq!(drain_reports(&limiter, start, true)[0].level, None);
    receive_level(&limiter, start, client(1), 4.0, 6);
    count_admitted(&limiter, client(1), 1, start);
    assert_eq!(drain_reports(&limiter, start, true)[0].level, Some(3.0));
    let key = limiter.key(client(1)).unwrap();
    assert_eq!(limiter.report(start, key).map(|report| report.total), Some(7));
    assert_eq!(limiter.report(start, limiter.key(client(2)).unwrap()), None);
}

#[test]
fn partition_and_isolation_policies_scale_rate() {
    let start = time::now();
    let half = ClusterSize::new(2, 4);
    let isolated = ClusterSize::new(1, 4);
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
        let total: u32 =
            (0..10_000).map(|ms| count_admitted(&limiter, client(1), 1, start + ms * MS)).sum();
        assert!(total.abs_diff(expected) <= 1, "{sharing:?} {size:?}: {total}");
        limiter.set_cluster_size(start, cluster_of(4));
        let later = start + Duration::from_secs(20);
        assert_eq!(
            count_admitted(&limiter, client(1), 1, later),
            1,
            "{sharing:?} after all nodes return"
        );
    }
}

#[test]
fn received_level_applies_to_current_fixed_window_only() {
    let start = time::now();
    let limit = NonZeroU32::new(10).unwrap();
    let algorithm = Algorithm::FixedWindow { limit, window: Duration::from_secs(1) };
    let limiter = clustered_limiter(2, LimitPlan { algorithm, ..plan(1.0, 1.0) }, start);
    count_admitted(&limiter, client(1), 1, start);
    receive_level(&limiter, start, client(1), 2.0, 1);
    assert_eq!(count_admitted(&limiter, client(1), 10, start), 2);
    let report = drain_reports(&limiter, start, true)[0];
    assert_eq!((report.total, report.recent), (3, 3));
    assert_eq!(count_admitted(&limiter, client(1), 20, start + Duration::from_secs(1)), 10);
    let report = drain_reports(&limiter, start + Duration::from_secs(1), true)[0];
    assert_eq!((report.total, report.recent), (13, 10));
}

/// Sums the reports as a key's owner node does: the increase of `total`, capped at the admissions
/// since the key was inserted (`tenure`). The sum must not exceed the real admissions.
#[test]
fn evictions_do_not_cause_double_reporting() {
    let start = time::now();
    // Eight slots for a hundred keys.
    let limiter = clustered_limiter(2, LimitPlan { max_keys: 8, ..plan(1000.0, 4.0) }, start);
    let mut known_totals = std::collections::HashMap::new();
    let mut sum = 0;
    let mut now = start;
    for round in 0..2_000u32 {
        now += MS;
        count_admitted(&limiter, client(round * 7 % 100), 2, now);
        for report in drain_reports(&limiter, now, true) {
            let last_total: &mut u64 = known_totals.entry(report.key).or_default();
            assert!(report.total >= *last_total, "a total decreased");
            sum += (report.total - *last_total).min(report.tenure.into());
            *last_total = report.total;
        }
    }
    let counts = limiter.counts();
    assert!(counts.keys == 8 && known_totals.len() == 100);
    assert!(sum <= counts.admitted, "{sum} reported, {} admitted", counts.admitted);
    assert!(sum >= counts.admitted * 9 / 10, "{sum} reported, {} admitted", counts.admitted);
}

#[test]
fn evicted_key_with_unreported_usage_is_reported() {
    let start = time::now();
    let limiter = clustered_limiter(2, LimitPlan { max_keys: 8, ..plan(1.0, 10.0) }, start);
    for n in 0..8 {
        assert_eq!(count_admitted(&limiter, client(n), 2, start), 2);
    }
    limiter.apply_low_level(start, limiter.key(client(99)).unwrap(), 2.0);
    let reports = drain_reports(&limiter, start, true);
    assert_eq!(reports.len(), 8, "7 tracked keys and 1 evicted key");
    assert!(reports.iter().all(|report| (report.total, report.recent) == (2, 2)));
    assert_eq!(limiter.counts().untold, 0);
}

#[test]
fn concurrent_threads_admit_and_report_exactly_the_burst() {
    let start = time::now();
    let limiter = clustered_limiter(3, plan(0.001, 5_000.0), start);
    let reported = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| count_admitted(&limiter, client(1), 4_000, start)))
            .collect();
        let mut reported = 0;
        while !threads.iter().all(|thread| thread.is_finished()) {
            reported =
                drain_reports(&limiter, start, true).last().map_or(reported, |report| report.total);
        }
        let total: u32 = threads.into_iter().map(|thread| thread.join().unwrap()).sum();
        assert_eq!(total, 5_000);
        drain_reports(&limiter, start, true).last().map_or(reported, |report| report.total)
    });
    assert_eq!(reported, 5_000);
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (5_000, 11_000));
}

#[test]
fn concurrent_drains_lose_no_tokens_across_many_keys() {
    let start = time::now();
    let limiter = clustered_limiter(10, LimitPlan { max_keys: 8192, ..plan(0.001, 100.0) }, start);
    let mut reported = std::collections::HashMap::new();
    let total: u32 = std::thread::scope(|scope| {
        let limiter = &*limiter;
        let threads: Vec<_> = (0..4u32)
            .map(|thread| {
                scope.spawn(move || {
                    (0..20_000u32)
                        .map(|n| count_admitted(limiter, client((n * 7 + thread) % 500), 1, start))
                        .sum::<u32>()
                })
            })
            .collect();
        let mut collect_reports = |reports: Vec<UsageReport>| {
            reported.extend(reports.iter().map(|report| (report.key, report.total)))
        };
        while !threads.iter().all(|thread| thread.is_finished()) {
            collect_reports(drain_reports(limiter, start, false));
            collect_reports(drain_reports(limiter, start, true));
        }
        let total = threads.into_iter().map(|thread| thread.join().unwrap()).sum();
        collect_reports(drain_reports(limiter, start, true));
        total
    });
    assert_eq!(total, 500 * 100);
    assert_eq!((reported.len(), reported.values().sum::<u64>()), (500, u64::from(total)));
}

/// Attempts an admission that must need a token from the key's owner node, and returns the query.
fn owner_request(limiter: &Limiter, client: IpAddr, now: Instant) -> OwnerRequest {
    match limiter.admit(client, now) {
        Decision::Ask(request) => request,
        decision => panic!("{decision:?}"),
    }
}

#[test]
fn consistency_and_limit_size_decide_whether_owner_is_queried() {
    use Consistency::{Auto, Optimistic, Strict};
    let start = time::now();
    for (consistency, nodes, rate, burst, expects_query) in [
        (Auto, 3, 5.0, 5.0, true),
        (Auto, 3, 5.0, 12.0, false),
        (Auto, 3, 5.0, 49.0, false),
        (Auto, 3, 5000.0 / 3600.0, 5000.0, true),
        (Auto, 3, 100.0, 1e6, true),
        (Auto, 3, 101.0, 1e6, false),
        (Auto, 3, 5.0, 50.0, true),
        (Auto, 3, 6.0, 50.0, false),
        (Auto, 2, 100.0, 12.0, false),
        (Auto, 4, 5.0, 12.0, true),
        (Auto, 3, 101.0, 5.0, true),
        (Auto, 3, 1000.0, 5.0, false),
        (Auto, 1, 5.0, 1.0, false),
        (Optimistic, 3, 5.0, 5.0, false),
        (Strict, 3, 1000.0, 1000.0, true),
        (Strict, 1, 1000.0, 1000.0, false),
    ] {
        let sharing = Sharing { consistency, ..Sharing::default() };
        let limiter = clustered_limiter(nodes, LimitPlan { sharing, ..plan(rate, burst) }, start);
        let queried = matches!(limiter.admit(client(1), start), Decision::Ask(_));
        assert_eq!(queried, expects_query, "{consistency:?} {nodes} {rate} {burst}");
        // A shadow limit never waits.
        let shadow = clustered_limiter(
            nodes,
            LimitPlan { sharing, shadow: true, ..plan(rate, burst) },
            start,
        );
        assert_eq!(shadow.admit(client(1), start), Decision::Admit);
    }
}

#[test]
fn exact_limit_admits_grants_and_caches_denials() {
    let start = time::now();
    let limiter = clustered_limiter(3, auto_plan(5.0, 5.0), start);
    let (first, second) =
        (owner_request(&limiter, client(1), start), owner_request(&limiter, client(1), start));
    assert_eq!(limiter.answered(first, OwnerReply::Granted { level: 0.5 }, start), Decision::Admit);
    let decision = limiter.answered(second, OwnerReply::Refused { level: 0.5 }, start);
    assert_eq!(decision, Decision::Refuse { retry_after: 100 * MS });
    // The owner is not queried while the bucket is known to be empty.
    assert!(matches!(limiter.admit(client(1), start + 99 * MS), Decision::Refuse { .. }));
    let retry = owner_request(&limiter, client(1), start + 100 * MS);
    let OwnerRequest::Token(report) = retry else { panic!("{retry:?}") };
    assert_eq!((report.total, report.recent), (1, 1));
    assert_eq!((limiter.counts().admitted, limiter.counts().refused), (1, 2));
    assert_eq!(drain_reports(&limiter, start, true).len(), 1, "the granted token is reported");
}

#[test]
fn local_table_decides_each_request_without_owner_reply() {
    let start = time::now();
    let limiter = clustered_limiter(3, auto_plan(0.001, 6.0), start);
    let decide = |client| {
        let request = owner_request(&limiter, client, start);
        limiter.answered(request, OwnerReply::Nobody, start) == Decision::Admit
    };
    assert_eq!((0..10).filter(|_| decide(client(1))).count(), 6);
    assert!(decide(client(2)));
}

#[test]
fn denial_is_cached_for_one_second() {
    let start = time::now();
    let limiter = clustered_limiter(2, auto_plan(0.001, 10.0), start);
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

/// With one of three nodes alive, a burst of 99 shrinks to 33. Tokens that were used before or
/// during the partition still count after it heals.
#[test]
fn proportional_share_divides_burst_and_preserves_usage() {
    let start = time::now();
    let sharing = Sharing {
        consistency: Consistency::Optimistic,
        on_partition: crate::OnPartition::Proportional,
        ..Sharing::default()
    };
    let limiter = clustered_limiter(3, LimitPlan { sharing, ..plan(0.001, 99.0) }, start);
    assert_eq!(count_admitted(&limiter, client(1), 80, start), 80);
    limiter.set_cluster_size(start, ClusterSize::new(1, 3));
    assert_eq!(count_admitted(&limiter, client(1), 200, start), 0);
    assert_eq!(count_admitted(&limiter, client(2), 200, start), 33);
    limiter.set_cluster_size(start, ClusterSize::new(3, 3));
    assert_eq!(count_admitted(&limiter, client(1), 200, start), 19);
    assert_eq!(count_admitted(&limiter, client(2), 200, start), 66);
}

#[test]
fn invalid_or_mismatched_reply_rejects() {
    let start = time::now();
    let limiter = clustered_limiter(3, auto_plan(5.0, 5.0), start);
    let request = owner_request(&limiter, client(1), start);
    let decision = limiter.answered(request, OwnerReply::Refused { level: f64::NAN }, start);
    assert!(matches!(decision, Decision::Refuse { .. }));
    let permit_request = OwnerRequest::Permits { limit: LimitId(1), key: KeyHash(1), cap: 1 };
    let decision = limiter.answered(permit_request, OwnerReply::Granted { level: 1.0 }, start);
    assert!(matches!(decision, Decision::Refuse { .. }));
}

fn identity_plan() -> LimitPlan {
    LimitPlan { key: LimitKey::Identity, ..plan(0.1, 2.0) }
}

fn subject(address: &str, name: &'static str) -> LimitSubject<'static> {
    LimitSubject { address: ip(address), identity: Some(name) }
}

#[test]
fn identity_has_one_bucket_across_addresses() {
    let start = time::now();
    let limiter = limiter(identity_plan(), start);
    for address in ["192.0.2.1", "2001:db8::1"] {
        assert_eq!(limiter.admit(subject(address, "a"), start), Decision::Admit);
    }
    assert_ne!(limiter.admit(subject("192.0.2.3", "a"), start), Decision::Admit);
    assert_eq!(limiter.admit(subject("192.0.2.1", "b"), start), Decision::Admit);
}

#[test]
fn client_without_identity_is_keyed_by_address() {
    let start = time::now();
    let limiter = limiter(identity_plan(), start);
    assert_eq!(limiter.admit(subject("192.0.2.1", "a"), start), Decision::Admit);
    // The identity and the two addresses all have separate buckets.
    assert_eq!(count_admitted(&limiter, ip("192.0.2.1"), 5, start), 2);
    assert_eq!(count_admitted(&limiter, ip("192.0.2.2"), 5, start), 2);
    assert_eq!(count_admitted(&limiter, ip("::ffff:192.0.2.2"), 5, start), 0);
}

#[test]
fn identity_key_never_collides_with_address_key() {
    let limiter = limiter(identity_plan(), time::now());
    let (address, name) = (ip("97.98.99.100"), "abcd");
    let by_name = limiter.key(LimitSubject { address, identity: Some(name) });
    assert_ne!(by_name, limiter.key(address));
    assert_ne!(by_name, limiter.key(subject("97.98.99.100", "abce")));
    assert_eq!(by_name, limiter.key(subject("192.0.2.9", name)));
}

#[test]
fn client_and_rule_keys_ignore_identity() {
    for key in [LimitKey::Client, LimitKey::Rule] {
        let limiter = limiter(LimitPlan { key, ..plan(1.0, 1.0) }, time::now());
        assert_eq!(limiter.key(subject("192.0.2.1", "a")), limiter.key(ip("192.0.2.1")));
    }
}

#[test]
fn exempt_address_is_exempt_regardless_of_identity() {
    let exempt = vec!["192.0.2.0/24".parse().unwrap()];
    let limiter = limiter(LimitPlan { exempt, ..identity_plan() }, time::now());
    assert_eq!(limiter.key(subject("192.0.2.1", "a")), None);
    assert_ne!(limiter.key(subject("198.51.100.1", "a")), None);
}

#[test]
fn queued_client_is_keyed_by_identity() {
    let start = time::now();
    let action = Action::Delay { queue: 1, max: Duration::from_secs(60) };
    let limiter = limiter(LimitPlan { action, ..identity_plan() }, start);
    (0..2)
        .for_each(|_| assert_eq!(limiter.admit(subject("192.0.2.1", "a"), start), Decision::Admit));
    let mut queue_slot = limiter.enter_queue().unwrap();
    // Another address with the same identity waits just as long, and takes that identity's token.
    assert_ne!(queue_slot.admit(subject("192.0.2.2", "a"), start), Decision::Admit);
    let later = start + Duration::from_secs(11);
    assert_eq!(queue_slot.admit(subject("192.0.2.2", "a"), later), Decision::Admit);
    assert_ne!(limiter.admit(subject("192.0.2.1", "a"), later), Decision::Admit);
}
