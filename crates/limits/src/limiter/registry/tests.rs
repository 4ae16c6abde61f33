use std::net::IpAddr;
use std::time::Duration;

use super::*;
use crate::limiter::{AlternateIds, Decision};
use crate::plan::{Algorithm, LimitPlan, Quota};
use crate::test_support;
use tidegate_base::common::time::now;

fn limiter(id: u64, scope: LimitScope, start: Instant) -> Arc<Limiter> {
    let algorithm = Algorithm::TokenBucket(Quota { rate: 1.0, burst: 10.0 });
    let plan = LimitPlan { id: LimitId(id), scope, ..test_support::plan(algorithm) };
    Arc::new(Limiter::new(plan, 11, 22, start))
}

fn cluster_of(nodes: usize) -> ClusterSize {
    ClusterSize::new(nodes, nodes)
}

fn client(n: u32) -> IpAddr {
    IpAddr::V4(n.into())
}

/// Takes ten tokens, which empties the bucket.
fn exhaust(limiter: &Limiter, client: IpAddr, now: Instant) {
    (0..10).for_each(|_| assert_eq!(limiter.admit(client, now), Decision::Admit));
}

fn drain(registry: &LimiterRegistry, now: Instant, max: usize) -> Vec<UsageReport> {
    let mut out = Vec::new();
    registry.drain(now, true, max, &mut out);
    out
}

#[test]
fn only_cluster_scope_limits_are_shared() {
    let start = now();
    let size = cluster_of(3);
    let (shared, local) =
        (limiter(1, LimitScope::Cluster, start), limiter(2, LimitScope::Node, start));
    let registry = LimiterRegistry::new();
    registry.replace(vec![Arc::clone(&shared), Arc::clone(&local)]);
    registry.set_cluster_size(start, size);
    for limiter in [&shared, &local] {
        (0..8).for_each(|_| assert_eq!(limiter.admit(client(1), start), Decision::Admit));
        let level = LevelUpdate { level: 1.0, acked: 8, remote: 0.0 };
        registry.apply_level(start, limiter.plan().id, limiter.key(client(1)).unwrap(), level);
    }
    let reports = drain(&registry, start, 10);
    assert_eq!((reports.len(), reports[0].limit), (1, LimitId(1)));
    assert_eq!((shared.counts().told, local.counts().told), (1, 0));
    assert!(registry.limit_spec(LimitId(1), start).is_some());
    assert!(registry.limit_spec(LimitId(2), start).is_none());
}

#[test]
fn flooded_limit_does_not_starve_other_reports() {
    let start = now();
    let (flooded, other) =
        (limiter(1, LimitScope::Cluster, start), limiter(2, LimitScope::Cluster, start));
    let registry = LimiterRegistry::new();
    registry.replace(vec![Arc::clone(&flooded), Arc::clone(&other)]);
    for n in 0..500 {
        exhaust(&flooded, client(n), start);
    }
    exhaust(&other, client(1), start);
    for seconds in [10, 20] {
        let reports = drain(&registry, start, 20);
        assert_eq!(reports.len(), 20);
        assert!(reports.iter().any(|report| report.limit == LimitId(2)));
        exhaust(&other, client(1), start + Duration::from_secs(seconds));
    }
    assert_eq!(drain(&registry, start, 0), []);
}

#[test]
fn urgent_drain_visits_only_limits_with_urgent_reports() {
    let start = now();
    let limiters = [1, 2, 3].map(|id| limiter(id, LimitScope::Cluster, start));
    let registry = LimiterRegistry::new();
    registry.replace(limiters.to_vec());
    registry.set_cluster_size(start, cluster_of(3));
    // Only a visit of the idle limiter would find this report.
    let (limit, key) = (LimitId(3), KeyHash(1));
    let unlisted = UsageReport { limit, key, total: 1, tenure: 1, recent: 1, level: None };
    limiters[2].state.evicted.lock().push(unlisted);
    for now in [start, start + Duration::from_secs(20)] {
        for limiter in &limiters[..2] {
            (0..3).for_each(|n| exhaust(limiter, client(n), now));
        }
        // Reports that do not fit stay urgent.
        let mut reports = Vec::new();
        (0..10).for_each(|_| registry.drain(now, false, 1, &mut reports));
        let count = |id| reports.iter().filter(|report| report.limit == LimitId(id)).count();
        assert_eq!([1, 2, 3].map(count), [3, 3, 0]);
    }
    assert_eq!(drain(&registry, start, 10), [unlisted]);
}

/// Peers keep the highest admission total that they have seen. A limit that is removed and added
/// again must therefore report totals above its old ones. `tenure` counts only the new admissions.
#[test]
fn retained_limiter_keeps_totals_and_readded_one_starts_higher() {
    let start = now();
    let old = limiter(1, LimitScope::Cluster, start);
    let retained = limiter(2, LimitScope::Cluster, start);
    let registry = LimiterRegistry::new();
    registry.replace(vec![Arc::clone(&old), Arc::clone(&retained)]);
    registry.set_cluster_size(start, cluster_of(4));
    exhaust(&old, client(1), start);
    exhaust(&retained, client(1), start);
    let initial_total: u64 = drain(&registry, start, 10).iter().map(|report| report.total).sum();
    assert_eq!(initial_total, 20);

    // The limit is removed, and later added again as a new limiter.
    let readded = limiter(1, LimitScope::Cluster, start);
    registry.replace(vec![Arc::clone(&retained)]);
    registry.replace(vec![Arc::clone(&retained), Arc::clone(&readded)]);
    exhaust(&readded, client(1), start);
    exhaust(&retained, client(1), start + Duration::from_secs(10));
    let reports = drain(&registry, start, 10);
    let report = |id| reports.iter().find(|report| report.limit == LimitId(id)).unwrap();
    assert_eq!(report(2).total, 20);
    assert!(report(1).total > 20, "{:?}", report(1));
    assert_eq!(report(1).tenure, 10);
}

#[test]
fn new_limiter_inherits_cluster_size() {
    let start = now();
    let registry = LimiterRegistry::new();
    registry.set_cluster_size(start, cluster_of(10));
    let late = limiter(1, LimitScope::Cluster, start);
    registry.replace(vec![Arc::clone(&late)]);
    // A quarter of an equal share of the burst is below one token, so the report is immediate.
    late.admit(client(1), start);
    assert_eq!(drain(&registry, start, 10).len(), 1);
}

/// Several keys become due for an urgent report, but the callback runs only once between drains.
#[test]
fn threshold_wakes_agent_once_per_drain() {
    use std::sync::atomic::AtomicUsize;

    let start = now();
    let registry = LimiterRegistry::new();
    let wakeups = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&wakeups);
    registry.on_urgent(Box::new(move || {
        count.fetch_add(1, Ordering::Relaxed);
    }));
    let limiter = limiter(1, LimitScope::Cluster, start);
    registry.replace(vec![Arc::clone(&limiter)]);
    registry.set_cluster_size(start, cluster_of(3));
    for _ in 0..2 {
        let previous_wakeups = wakeups.load(Ordering::Relaxed);
        (0..5).for_each(|n| assert_eq!(limiter.admit(client(n), start), Decision::Admit));
        assert_eq!(wakeups.load(Ordering::Relaxed), previous_wakeups + 1);
        drain(&registry, start, 100);
    }
}

#[test]
fn corrected_window_ends_at_midnight_and_keeps_the_usage_of_its_day() {
    const HOUR: Duration = Duration::from_secs(3600);
    let unix_ms = |hour: u64| (240 + hour) * 3_600_000;
    let algorithm = Algorithm::FixedWindow { limit: 10.try_into().unwrap(), window: 24 * HOUR };
    for (wrong, correct, hours_left) in
        [(23, 12, Some(12)), (25, 14, Some(10)), (4, 12, Some(12)), (23, 25, None)]
    {
        let (at, plan, registry) = (now(), test_support::plan(algorithm), LimiterRegistry::new());
        let origin = ClockOrigin { at, unix_ms: unix_ms(wrong) };
        let old = Arc::new(Limiter::new(plan.clone(), 11, 22, origin));
        registry.replace(vec![Arc::clone(&old)]);
        exhaust(&old, client(1), at);
        registry.align_windows(at, unix_ms(correct));
        let reloaded = Arc::new(old.succeed(plan, at));
        registry.replace(vec![Arc::clone(&reloaded)]);
        let expected = hours_left
            .map_or(Decision::Admit, |hours: u32| Decision::Refuse { retry_after: hours * HOUR });
        assert_eq!(reloaded.admit(client(1), at), expected, "{wrong} to {correct}");
    }
}

/// An owner would count a gap in the total as usage when it merges an older copy of the key.
#[test]
fn restored_key_continues_its_total_after_an_undone_removal() {
    let (start, id, registry) = (now(), LimitId(1), LimiterRegistry::new());
    let algorithm = Algorithm::TokenBucket(Quota { rate: 0.001, burst: 100.0 });
    for expected in [10, 20, 30] {
        let plan = LimitPlan { id, scope: LimitScope::Cluster, ..test_support::plan(algorithm) };
        let limiter = Arc::new(Limiter::new(plan, 11, 22, start));
        limiter.set_alternate_ids(AlternateIds {
            identity: LimitIdentity {
                list: id,
                id,
                key: 0,
                counter: 0,
                algorithm: 0,
                period_secs: None,
            },
            positional: id,
            previous: None,
            saved_as: [id; 4],
        });
        registry.replace(vec![Arc::clone(&limiter)]);
        (0..10).for_each(|_| assert_eq!(limiter.admit(client(1), start), Decision::Admit));
        let report = registry.report(start, id, limiter.key(client(1)).unwrap()).unwrap();
        assert_eq!((report.total, report.tenure), (expected, 10));
        registry.replace(Vec::new());
    }
}

/// The gossip thread reads the identities at every save, and a large reload can take seconds.
#[test]
fn identities_do_not_wait_for_a_reload() {
    let registry = Arc::new(LimiterRegistry::new());
    registry.replace(vec![limiter(1, LimitScope::Cluster, now())]);
    let _reload = registry.initial.lock();
    let (reader, (sender, receiver)) = (Arc::clone(&registry), std::sync::mpsc::channel());
    std::thread::spawn(move || sender.send(reader.identities()));
    assert!(receiver.recv_timeout(Duration::from_secs(30)).is_ok());
}
