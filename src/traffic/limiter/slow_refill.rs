//! Tests limits that take days to refill against an ideal central bucket, across idle periods,
//! reloads and crowds of other clients.

use std::num::NonZeroU32;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::LimiterRegistry;
use super::super::cluster_api::{ClusterSize, LevelSink, LevelUpdate, UsageSource};
use super::super::plan::{
    Algorithm, Consistency, LimitScope, OnIsolated, OnPartition, Quota, Sharing,
};
use super::super::textbook::{self, Central};
use super::*;
use crate::base::{LimitId, time};

const DAY: Duration = Duration::from_secs(86_400);

fn plan(algorithm: Algorithm) -> LimitPlan {
    let (scope, sharing) = (LimitScope::Node, Sharing::default());
    LimitPlan { scope, sharing, max_keys: 65_536, ..textbook::plan(algorithm) }
}

/// A token bucket of `limit` requests per `window`, as the configuration builds it.
fn each(window: Duration, limit: u32) -> Algorithm {
    let rate = f64::from(limit) / window.as_secs_f64();
    Algorithm::TokenBucket(Quota { rate, burst: f64::from(limit) })
}

fn fixed(window: Duration, limit: u32) -> Algorithm {
    Algorithm::FixedWindow { limit: NonZeroU32::new(limit).unwrap(), window }
}

fn client(n: u32) -> IpAddr {
    IpAddr::V4(n.into())
}

fn admitted(limiter: &Limiter, client: IpAddr, attempts: u32, now: Instant) -> u32 {
    (0..attempts).map(|_| u32::from(limiter.admit(client, now) == Decision::Admit)).sum()
}

/// Idle periods from a millisecond to weeks, distributed log-uniformly.
fn rest() -> impl Strategy<Value = Duration> {
    (0.0..21.0f64).prop_map(|length| Duration::from_secs_f64(0.001 * length.exp()))
}

fn algorithm() -> impl Strategy<Value = Algorithm> {
    let window = prop_oneof![Just(1), Just(60), Just(3600), Just(86_400), Just(30 * 86_400)];
    (window, 1..40u32, any::<bool>()).prop_map(|(window, limit, cut)| {
        let window = Duration::from_secs(window);
        if cut { fixed(window, limit) } else { each(window, limit) }
    })
}

proptest! {
    #[test]
    fn whatever_the_rests_a_client_has_what_one_central_bucket_gives(
        algorithm in algorithm(),
        steps in vec((0..6u32, 1..12u32, rest(), 0..10u32), 1..150),
    ) {
        let (start, limits) = (time::now(), LimiterRegistry::new());
        let mut limiter = Arc::new(Limiter::new(plan(algorithm), 1, 2, start));
        let mut central: [Central; 6] = Default::default();
        let mut now = Duration::ZERO;
        for (n, (which, attempts, rest, reload)) in steps.into_iter().enumerate() {
            now += rest;
            if reload == 0 {
                // A reload changes an unrelated setting of the limit.
                let max_keys = 60_000 + n as u32;
                let next = LimitPlan { max_keys, ..limiter.plan().clone() };
                limiter = Arc::new(limiter.succeed(next, start + now));
                limits.replace(vec![Arc::clone(&limiter)]);
            }
            // Add one-time clients.
            for other in 0..20 {
                limiter.admit(client(1000 + 20 * n as u32 + other), start + now);
            }
            for _ in 0..attempts {
                let admits = limiter.admit(client(which), start + now) == Decision::Admit;
                let central = &mut central[which as usize];
                let left = central.left(algorithm, now);
                // Rounding can go either way for a token that refills at exactly this time.
                if left == 1.0 || (left - 1.0).abs() > 1e-6 {
                    prop_assert_eq!(admits, left >= 1.0, "client {} at {:?}: {}", which, now, left);
                }
                central.spent += f64::from(u8::from(admits));
            }
        }
    }
}

proptest! {
    /// Uses three clients, and a simulated owner that receives every report exactly once.
    #[test]
    fn two_nodes_report_every_token_once_whatever_the_rests(
        algorithm in algorithm(),
        steps in vec((0..2usize, 0..3u32, 1..12u32, rest(), 0..10u32), 1..100),
    ) {
        let (start, id) = (time::now(), LimitId(1));
        let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
        let shared = LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(algorithm) };
        let nodes = [1, 2].map(|secret| {
            let (limits, limiter) = (LimiterRegistry::new(), Limiter::new(shared.clone(), 1, secret, start));
            limits.replace(vec![Arc::new(limiter)]);
            limits.set_cluster_size(start, ClusterSize { alive: 2, known: 2 });
            limits
        });
        let mut owner: [Central; 3] = Default::default();
        let mut known = [[0; 2]; 3];
        let mut now = Duration::ZERO;
        for (at, which, attempts, rest, reload) in steps {
            now += rest;
            let (moment, owner) = (start + now, &mut owner[which as usize]);
            let known = &mut known[which as usize];
            let limiter = Arc::clone(&nodes[at].limiters()[0]);
            let key = limiter.key(client(which)).unwrap();
            if reload == 0 {
                let max_keys = limiter.plan().max_keys + 1;
                let next = limiter.succeed(LimitPlan { max_keys, ..shared.clone() }, moment);
                nodes[at].replace(vec![Arc::new(next)]);
            }
            let limiter = Arc::clone(&nodes[at].limiters()[0]);
            nodes[at].apply_low_level(moment, id, key, owner.left(algorithm, now) as f32);
            let mut admitted = 0;
            for _ in 0..attempts {
                let admits = limiter.admit(client(which), moment) == Decision::Admit;
                let left = owner.left(algorithm, now) - f64::from(admitted);
                if (left - 1.0).abs() > 1e-3 {
                    prop_assert_eq!(admits, left > 1.0, "client {} at {:?}: {}", which, now, left);
                }
                admitted += u32::from(admits);
            }
            let mut reports = Vec::new();
            nodes[at].drain(moment, true, 10, &mut reports);
            prop_assert_eq!(reports.len(), usize::from(admitted > 0));
            for report in reports {
                let news = (report.total - known[at]).min(report.tenure.into());
                prop_assert_eq!(news, u64::from(admitted), "{:?} at {:?}", report, now);
                known[at] = report.total;
            }
            owner.spent += f64::from(admitted);
            let level = owner.left(algorithm, now) as f32;
            for (node, known) in nodes.iter().zip(known) {
                node.apply_level(moment, id, key, LevelUpdate { level, acked: *known as u32, remote: 0.0 });
            }
        }
    }
}

#[test]
fn a_client_close_to_a_slow_limit_is_remembered_in_a_full_table() {
    for algorithm in [each(30 * DAY, 10), fixed(30 * DAY, 10)] {
        let start = time::now();
        let limiter = Limiter::new(LimitPlan { max_keys: 1024, ..plan(algorithm) }, 1, 2, start);
        (0..100).for_each(|n| assert_eq!(admitted(&limiter, client(n), 5, start), 5));
        for n in 0..20_000 {
            limiter.admit(client(1000 + n), start + Duration::from_secs(30) * n / 10);
        }
        let later = start + DAY;
        (0..100)
            .for_each(|n| assert_eq!(admitted(&limiter, client(n), 20, later), 5, "client {n}"));
    }
}

#[test]
fn what_was_used_is_used_under_another_limit_as_well() {
    let (start, limits) = (time::now(), LimiterRegistry::new());
    let hour = Duration::from_secs(3600);
    for (before, after, left) in [
        (each(DAY, 10), each(DAY, 12), 6),
        (each(DAY, 10), each(DAY, 4), 0),
        (each(DAY, 10), fixed(30 * DAY, 10), 4),
        (fixed(DAY, 10), each(DAY, 10), 4),
        (fixed(hour, 10), fixed(DAY, 20), 14),
        (each(Duration::from_millis(1), 10), each(DAY, 10), 10),
    ] {
        let old = Arc::new(Limiter::new(plan(before), 1, 2, start));
        limits.replace(vec![Arc::clone(&old)]);
        assert_eq!(admitted(&old, client(1), 6, start), 6);
        let soon = start + Duration::from_secs(1);
        let new = Arc::new(old.succeed(plan(after), soon));
        // A reload that is ultimately rejected changes nothing.
        drop(old.succeed(plan(each(DAY, 1)), soon));
        limits.replace(vec![Arc::clone(&new)]);
        assert_eq!(admitted(&new, client(1), 30, soon), left, "{before:?}, {after:?}");
        // The old limiter shares the same bucket.
        assert_eq!(admitted(&old, client(1), 30, soon), 0, "{before:?}, {after:?}");
        assert_eq!(new.counts().admitted, u64::from(6 + left));
    }
}

#[test]
fn clients_that_are_keyed_otherwise_begin_anew_and_no_total_does() {
    let (start, limits) = (time::now(), LimiterRegistry::new());
    let shared = LimitPlan { scope: LimitScope::Cluster, ..plan(each(DAY, 10)) };
    let old = Arc::new(Limiter::new(shared.clone(), 1, 2, start));
    limits.replace(vec![Arc::clone(&old)]);
    assert_eq!(admitted(&old, client(1), 10, start), 10);
    let other = LimitPlan { ipv6_prefix: 56, ..shared };
    let new = Arc::new(old.succeed(other, start + DAY));
    limits.replace(vec![Arc::clone(&new)]);
    assert_eq!(admitted(&new, client(1), 20, start + DAY), 10);
    let key = new.key(client(1)).unwrap();
    let report = limits.report(start + DAY, LimitId(1), key).unwrap();
    assert!(report.total > 20 && report.tenure == 10, "{report:?}");
}

#[test]
fn a_rest_of_days_is_no_reason_to_forget_what_the_others_took() {
    let start = time::now();
    let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
    let shared = LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(each(30 * DAY, 30)) };
    let limiter = Limiter::new(shared, 1, 2, start);
    limiter.set_cluster_size(start, ClusterSize { alive: 2, known: 2 });
    let key = limiter.key(client(1)).unwrap();
    // This node has never seen the client.
    limiter.apply_low_level(start, key, 3.0);
    assert_eq!(admitted(&limiter, client(1), 1, start), 1);
    limiter.apply_level(start, key, LevelUpdate { level: 2.0, acked: 1, remote: 0.0 });
    let later = start + 5 * DAY + Duration::from_secs(3600);
    assert_eq!(admitted(&limiter, client(1), 30, later), 7);
    let report = limiter.report(later, key).unwrap();
    // The first token has leaked by now, at this node's share of one token per two days.
    assert_eq!((report.total, report.tenure, report.recent), (8, 8, 7));
}

/// While some nodes are unreachable, the others have a reduced rate.
#[test]
fn a_lower_share_for_a_while_changes_nothing_about_what_was_used() {
    let start = time::now();
    let all = ClusterSize { alive: 3, known: 3 };
    for algorithm in [each(DAY, 10), fixed(DAY, 10)] {
        for (on_partition, on_isolated, alive) in [
            (OnPartition::Proportional, OnIsolated::LocalFull, 2),
            (OnPartition::Full, OnIsolated::LocalShare, 1),
            (OnPartition::Full, OnIsolated::Deny, 1),
        ] {
            let consistency = Consistency::Optimistic;
            let sharing = Sharing { on_partition, on_isolated, consistency };
            let shared = LimitPlan { scope: LimitScope::Cluster, sharing, ..plan(algorithm) };
            let limiter = Limiter::new(shared, 1, 2, start);
            limiter.set_cluster_size(start, all);
            let mut taken = admitted(&limiter, client(1), 8, start);
            for _ in 0..3 {
                limiter.set_cluster_size(start, ClusterSize { alive, known: 3 });
                taken += admitted(&limiter, client(1), 1, start);
                limiter.set_cluster_size(start, all);
            }
            taken += admitted(&limiter, client(1), 20, start);
            assert_eq!(taken, 10, "{algorithm:?} {sharing:?}");
        }
    }
}
