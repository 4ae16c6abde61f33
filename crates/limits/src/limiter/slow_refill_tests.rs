//! Tests limits that take days to refill against a reference bucket, across idle periods, reloads
//! and floods of other clients.

use std::num::NonZeroU32;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::LimiterRegistry;
use super::super::cluster_api::{ClusterSize, LevelSink, LevelUpdate, UsageSource};
use super::super::plan::{
    Algorithm, Consistency, LimitScope, OnIsolated, OnPartition, Quota, Sharing,
};
use super::super::test_support::{self, ReferenceBucket};
use super::*;
use tidegate_base::common::{LimitId, time};

const DAY: Duration = Duration::from_secs(86_400);

fn plan(algorithm: Algorithm) -> LimitPlan {
    let (scope, sharing) = (LimitScope::Node, Sharing::default());
    LimitPlan { scope, sharing, max_keys: 65_536, ..test_support::plan(algorithm) }
}

/// A token bucket of `limit` requests per `window`, as the configuration builds it.
fn token_bucket(window: Duration, limit: u32) -> Algorithm {
    let rate = f64::from(limit) / window.as_secs_f64();
    Algorithm::TokenBucket(Quota { rate, burst: f64::from(limit) })
}

fn fixed_window(window: Duration, limit: u32) -> Algorithm {
    Algorithm::FixedWindow { limit: NonZeroU32::new(limit).unwrap(), window }
}

fn client(n: u32) -> IpAddr {
    IpAddr::V4(n.into())
}

fn count_admitted(limiter: &Limiter, client: IpAddr, attempts: u32, now: Instant) -> u32 {
    (0..attempts).map(|_| u32::from(limiter.admit(client, now) == Decision::Admit)).sum()
}

/// Idle periods from a millisecond to weeks, distributed log-uniformly.
fn idle_period() -> impl Strategy<Value = Duration> {
    (0.0..21.0f64).prop_map(|exponent| Duration::from_secs_f64(0.001 * exponent.exp()))
}

fn algorithm() -> impl Strategy<Value = Algorithm> {
    let window = prop_oneof![Just(1), Just(60), Just(3600), Just(86_400), Just(30 * 86_400)];
    (window, 1..40u32, any::<bool>()).prop_map(|(window, limit, is_fixed_window)| {
        let window = Duration::from_secs(window);
        if is_fixed_window { fixed_window(window, limit) } else { token_bucket(window, limit) }
    })
}

proptest! {
    #[test]
    fn matches_reference_bucket_across_idle_periods_and_reloads(
        algorithm in algorithm(),
        steps in vec((0..6u32, 1..12u32, idle_period(), 0..10u32), 1..150),
    ) {
        let (start, registry) = (time::now(), LimiterRegistry::new());
        let mut limiter = Arc::new(Limiter::new(plan(algorithm), 1, 2, start));
        let mut reference: [ReferenceBucket; 6] = Default::default();
        let mut now = Duration::ZERO;
        for (n, (client_index, attempts, idle, reload)) in steps.into_iter().enumerate() {
            now += idle;
            if reload == 0 {
                // A reload changes an unrelated setting of the limit.
                let max_keys = 60_000 + n as u32;
                let next = LimitPlan { max_keys, ..limiter.plan().clone() };
                limiter = Arc::new(limiter.succeed(next, start + now));
                registry.replace(vec![Arc::clone(&limiter)]);
            }
            // Add one-time clients.
            for other in 0..20 {
                limiter.admit(client(1000 + 20 * n as u32 + other), start + now);
            }
            for _ in 0..attempts {
                let is_admitted = limiter.admit(client(client_index), start + now) == Decision::Admit;
                let reference = &mut reference[client_index as usize];
                let tokens_left = reference.tokens_left(algorithm, now);
                // Rounding can go either way for a token that refills at exactly this time.
                if tokens_left == 1.0 || (tokens_left - 1.0).abs() > 1e-6 {
                    prop_assert_eq!(is_admitted, tokens_left >= 1.0, "client {} at {:?}: {}", client_index, now, tokens_left);
                }
                reference.spent += f64::from(u8::from(is_admitted));
            }
        }
    }
}

proptest! {
    /// Uses three clients, and a simulated owner that receives every report exactly once.
    #[test]
    fn two_nodes_report_every_token_once_across_idle_periods(
        algorithm in algorithm(),
        steps in vec((0..2usize, 0..3u32, 1..12u32, idle_period(), 0..10u32), 1..100),
    ) {
        let (start, id) = (time::now(), LimitId(1));
        let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
        let cluster_plan = LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(algorithm) };
        let nodes = [1, 2].map(|secret| {
            let (registry, limiter) = (LimiterRegistry::new(), Limiter::new(cluster_plan.clone(), 1, secret, start));
            registry.replace(vec![Arc::new(limiter)]);
            registry.set_cluster_size(start, ClusterSize::new(2, 2));
            registry
        });
        let mut owner: [ReferenceBucket; 3] = Default::default();
        let mut known_totals = [[0; 2]; 3];
        let mut now = Duration::ZERO;
        for (node_index, client_index, attempts, idle, reload) in steps {
            now += idle;
            let (instant, owner) = (start + now, &mut owner[client_index as usize]);
            let known_totals = &mut known_totals[client_index as usize];
            let limiter = Arc::clone(&nodes[node_index].limiters()[0]);
            let key = limiter.key(client(client_index)).unwrap();
            if reload == 0 {
                let max_keys = limiter.plan().max_keys + 1;
                let next = limiter.succeed(LimitPlan { max_keys, ..cluster_plan.clone() }, instant);
                nodes[node_index].replace(vec![Arc::new(next)]);
            }
            let limiter = Arc::clone(&nodes[node_index].limiters()[0]);
            nodes[node_index].apply_low_level(instant, id, key, owner.tokens_left(algorithm, now) as f32);
            let mut admitted = 0;
            for _ in 0..attempts {
                let is_admitted = limiter.admit(client(client_index), instant) == Decision::Admit;
                let tokens_left = owner.tokens_left(algorithm, now) - f64::from(admitted);
                if (tokens_left - 1.0).abs() > 1e-3 {
                    prop_assert_eq!(is_admitted, tokens_left > 1.0, "client {} at {:?}: {}", client_index, now, tokens_left);
                }
                admitted += u32::from(is_admitted);
            }
            let mut reports = Vec::new();
            nodes[node_index].drain(instant, true, 10, &mut reports);
            prop_assert_eq!(reports.len(), usize::from(admitted > 0));
            for report in reports {
                let delta = (report.total - known_totals[node_index]).min(report.tenure.into());
                prop_assert_eq!(delta, u64::from(admitted), "{:?} at {:?}", report, now);
                known_totals[node_index] = report.total;
            }
            owner.spent += f64::from(admitted);
            let level = owner.tokens_left(algorithm, now) as f32;
            for (node, known_totals) in nodes.iter().zip(known_totals) {
                node.apply_level(instant, id, key, LevelUpdate { level, acked: *known_totals as u32, remote: 0.0 });
            }
        }
    }
}

/// A flood of 20,000 one-time clients must not evict the 100 clients that have used half of their
/// monthly quota.
#[test]
fn full_table_keeps_clients_close_to_slow_limit() {
    for algorithm in [token_bucket(30 * DAY, 10), fixed_window(30 * DAY, 10)] {
        let start = time::now();
        let limiter = Limiter::new(LimitPlan { max_keys: 1024, ..plan(algorithm) }, 1, 2, start);
        (0..100).for_each(|n| assert_eq!(count_admitted(&limiter, client(n), 5, start), 5));
        for n in 0..20_000 {
            limiter.admit(client(1000 + n), start + Duration::from_secs(30) * n / 10);
        }
        let later = start + DAY;
        (0..100).for_each(|n| {
            assert_eq!(count_admitted(&limiter, client(n), 20, later), 5, "client {n}")
        });
    }
}

#[test]
fn usage_carries_over_when_limit_changes() {
    let (start, registry) = (time::now(), LimiterRegistry::new());
    let hour = Duration::from_secs(3600);
    for (old_algorithm, new_algorithm, tokens_left) in [
        (token_bucket(DAY, 10), token_bucket(DAY, 12), 6),
        (token_bucket(DAY, 10), token_bucket(DAY, 4), 0),
        (token_bucket(DAY, 10), fixed_window(30 * DAY, 10), 4),
        (fixed_window(DAY, 10), token_bucket(DAY, 10), 4),
        (fixed_window(hour, 10), fixed_window(DAY, 20), 14),
        (token_bucket(Duration::from_millis(1), 10), token_bucket(DAY, 10), 10),
    ] {
        let old = Arc::new(Limiter::new(plan(old_algorithm), 1, 2, start));
        registry.replace(vec![Arc::clone(&old)]);
        assert_eq!(count_admitted(&old, client(1), 6, start), 6);
        let reloaded_at = start + Duration::from_secs(1);
        let new = Arc::new(old.succeed(plan(new_algorithm), reloaded_at));
        // A reload that is ultimately rejected changes nothing.
        drop(old.succeed(plan(token_bucket(DAY, 1)), reloaded_at));
        registry.replace(vec![Arc::clone(&new)]);
        assert_eq!(
            count_admitted(&new, client(1), 30, reloaded_at),
            tokens_left,
            "{old_algorithm:?}, {new_algorithm:?}"
        );
        // The old limiter shares the same bucket.
        assert_eq!(
            count_admitted(&old, client(1), 30, reloaded_at),
            0,
            "{old_algorithm:?}, {new_algorithm:?}"
        );
        assert_eq!(new.counts().admitted, u64::from(6 + tokens_left));
    }
}

/// Changing the IPv6 prefix gives clients fresh buckets, but the cumulative total that is reported
/// to peers keeps rising. `tenure` counts only the admissions since the change.
#[test]
fn key_change_resets_usage_but_not_totals() {
    let (start, registry) = (time::now(), LimiterRegistry::new());
    let cluster_plan = LimitPlan { scope: LimitScope::Cluster, ..plan(token_bucket(DAY, 10)) };
    let old = Arc::new(Limiter::new(cluster_plan.clone(), 1, 2, start));
    registry.replace(vec![Arc::clone(&old)]);
    assert_eq!(count_admitted(&old, client(1), 10, start), 10);
    let rekeyed_plan = LimitPlan { ipv6_prefix: 56, ..cluster_plan };
    let new = Arc::new(old.succeed(rekeyed_plan, start + DAY));
    registry.replace(vec![Arc::clone(&new)]);
    assert_eq!(count_admitted(&new, client(1), 20, start + DAY), 10);
    let key = new.key(client(1)).unwrap();
    let report = registry.report(start + DAY, LimitId(1), key).unwrap();
    assert!(report.total > 20 && report.tenure == 10, "{report:?}");
}

/// Other nodes have used most of a 30-day quota. Five days later, this node admits only the two
/// remaining tokens and the five that have refilled.
#[test]
fn remote_usage_persists_across_days_of_idleness() {
    let start = time::now();
    let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
    let cluster_plan =
        LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(token_bucket(30 * DAY, 30)) };
    let limiter = Limiter::new(cluster_plan, 1, 2, start);
    limiter.set_cluster_size(start, ClusterSize::new(2, 2));
    let key = limiter.key(client(1)).unwrap();
    // This node has never seen the client.
    limiter.apply_low_level(start, key, 3.0);
    assert_eq!(count_admitted(&limiter, client(1), 1, start), 1);
    limiter.apply_level(start, key, LevelUpdate { level: 2.0, acked: 1, remote: 0.0 });
    let later = start + 5 * DAY + Duration::from_secs(3600);
    assert_eq!(count_admitted(&limiter, client(1), 30, later), 7);
    let report = limiter.report(later, key).unwrap();
    // The first token has leaked by now, at this node's share of one token per two days.
    assert_eq!((report.total, report.tenure, report.recent), (8, 8, 7));
}

/// While some nodes are unreachable, the others have a reduced rate.
#[test]
fn temporary_rate_share_preserves_usage() {
    let start = time::now();
    let full_cluster = ClusterSize::new(3, 3);
    for algorithm in [token_bucket(DAY, 10), fixed_window(DAY, 10)] {
        for (on_partition, on_isolated, alive) in [
            (OnPartition::Proportional, OnIsolated::LocalFull, 2),
            (OnPartition::Full, OnIsolated::LocalShare, 1),
            (OnPartition::Full, OnIsolated::Deny, 1),
        ] {
            let consistency = Consistency::Optimistic;
            let sharing = Sharing { on_partition, on_isolated, consistency };
            let cluster_plan = LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(algorithm) };
            let limiter = Limiter::new(cluster_plan, 1, 2, start);
            limiter.set_cluster_size(start, full_cluster);
            let mut taken = count_admitted(&limiter, client(1), 8, start);
            for _ in 0..3 {
                limiter.set_cluster_size(start, ClusterSize::new(alive, 3));
                taken += count_admitted(&limiter, client(1), 1, start);
                limiter.set_cluster_size(start, full_cluster);
            }
            taken += count_admitted(&limiter, client(1), 20, start);
            assert_eq!(taken, 10, "{algorithm:?} {sharing:?}");
        }
    }
}
