use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::test_support::{self, ReferenceBucket};
use crate::{
    Algorithm, ClusterSize, LevelSink, LimitKey, LimitPlan, LimiterRegistry, OwnerReply, Quota,
    UsageSource,
};
use tidegate_base::common::{KeyHash, LimitId, time};

const MS: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_secs(86_400);

fn bucket(rate: f64, burst: f64) -> Algorithm {
    Algorithm::TokenBucket(Quota { rate, burst })
}

fn window(limit: u32, window: Duration) -> Algorithm {
    Algorithm::FixedWindow { limit: NonZeroU32::new(limit).unwrap(), window }
}

fn plan(id: u64, key: LimitKey, algorithm: Algorithm) -> RequestLimitPlan {
    let limit = LimitPlan { id: LimitId(id), key, ..test_support::plan(algorithm) };
    RequestLimitPlan {
        name: format!("limit {id}").into(),
        limit,
        header: None,
        per_user: false,
        claim: None,
        clients: Default::default(),
        plans: None,
        charge: None,
        advertise_quota: false,
        status: 429,
    }
}

fn header_plan(id: u64, algorithm: Algorithm) -> RequestLimitPlan {
    RequestLimitPlan { header: Some("x-api-key".into()), ..plan(id, LimitKey::Client, algorithm) }
}

fn limit(plan: RequestLimitPlan, start: Instant) -> Arc<RequestLimit> {
    Arc::new(RequestLimit::new(plan, (11, 22), start, |_| {}))
}

fn limits(plans: impl IntoIterator<Item = RequestLimitPlan>, start: Instant) -> RequestLimits {
    RequestLimits::new(plans.into_iter().map(|plan| limit(plan, start)))
}

/// The keys of a request from the `n`th address, with this value of the header.
fn keys(limits: &RequestLimits, n: u32, value: Option<&'static str>) -> RequestKeys {
    let lookup = |name: &str| if name == "x-api-key" { value.map(str::as_bytes) } else { None };
    limits.keys(IpAddr::V4(n.into()).into(), lookup)
}

fn count_admitted(limits: &RequestLimits, keys: &RequestKeys, attempts: u32, now: Instant) -> u32 {
    let admits = |_| u32::from(limits.admit(keys, now) == RequestDecision::Admit);
    (0..attempts).map(admits).sum()
}

fn expect_rejection(decision: RequestDecision) -> LimitExceeded {
    match decision {
        RequestDecision::Reject(exceeded) => exceeded,
        decision => panic!("{decision:?}"),
    }
}

/// The position of the limit with this id.
fn position(limits: &RequestLimits, id: u64) -> usize {
    (0..limits.limits.len())
        .find(|index| limits.get(*index).plan().limit.id == LimitId(id))
        .unwrap()
}

fn admitted_total(limits: &RequestLimits, id: u64) -> u64 {
    limits.get(position(limits, id)).limiter().counts().admitted
}

#[test]
fn rejected_request_takes_no_token_from_any_limit() {
    let start = time::now();
    let (rule_wide, per_client) = (plan(1, LimitKey::Rule, bucket(0.001, 5.0)), bucket(0.001, 2.0));
    let limits = limits([rule_wide, plan(2, LimitKey::Client, per_client)], start);
    let (client_1, client_2, client_3) =
        (keys(&limits, 1, None), keys(&limits, 2, None), keys(&limits, 3, None));
    assert_eq!(count_admitted(&limits, &client_1, 100, start), 2);
    assert_eq!(expect_rejection(limits.admit(&client_1, start)).limit, position(&limits, 2));
    assert_eq!(count_admitted(&limits, &client_2, 100, start), 2);
    assert_eq!(count_admitted(&limits, &client_3, 100, start), 1);
    // The third client still has its second token, so the rule-wide limit is the one that rejects.
    assert_eq!(expect_rejection(limits.admit(&client_3, start)).limit, position(&limits, 1));
    assert_eq!((admitted_total(&limits, 1), admitted_total(&limits, 2)), (5, 5));
    let remaining: Vec<_> = limits.quotas(&client_3, start).map(|quota| quota.remaining).collect();
    assert_eq!(remaining, [1, 0]);
}

#[test]
fn rejection_reports_limit_with_longest_wait() {
    let start = time::now();
    let plans = [
        plan(1, LimitKey::Client, bucket(1.0, 1.0)),
        plan(2, LimitKey::Rule, bucket(0.1, 1.0)),
        plan(3, LimitKey::Client, window(1, Duration::from_secs(5))),
    ];
    let limits = limits(plans, start);
    let keys = keys(&limits, 1, None);
    assert_eq!(limits.admit(&keys, start), RequestDecision::Admit);
    let exceeded = expect_rejection(limits.admit(&keys, start + 100 * MS));
    assert_eq!((exceeded.limit, exceeded.retry_after), (position(&limits, 2), 9900 * MS));
    assert_eq!(exceeded.retry_after_seconds(), 10);
    assert_eq!(limits.get(exceeded.limit).name(), "limit 2");
    assert_eq!(limits.get(exceeded.limit).limiter().counts().refused, 1);
    assert_eq!(limits.admit(&keys, start + 10_000 * MS), RequestDecision::Admit);
}

#[test]
fn header_key_ignores_address_and_falls_back_to_it_when_absent() {
    let start = time::now();
    let limits = limits([header_plan(1, bucket(0.001, 2.0))], start);
    let keys_of = |n, value| keys(&limits, n, value);
    assert_eq!(count_admitted(&limits, &keys_of(1, Some("a")), 1, start), 1);
    assert_eq!(count_admitted(&limits, &keys_of(2, Some("a")), 9, start), 1);
    assert_eq!(count_admitted(&limits, &keys_of(1, Some("b")), 9, start), 2);
    assert_eq!(count_admitted(&limits, &keys_of(1, None), 9, start), 2);
    assert_eq!(
        count_admitted(&limits, &keys_of(1, Some("")), 9, start),
        0,
        "an empty value counts as absent"
    );
    assert_eq!(count_admitted(&limits, &keys_of(2, None), 9, start), 2);
}

#[test]
fn header_key_never_collides_with_other_key_kinds() {
    let start = time::now();
    let by_identity = RequestLimitPlan {
        limit: plan(1, LimitKey::Identity, bucket(1.0, 1.0)).limit,
        ..header_plan(1, bucket(1.0, 1.0))
    };
    let other = RequestLimitPlan { header: Some("x-other".into()), ..by_identity.clone() };
    let (address, value) = (IpAddr::from(*b"abcd"), Some(&b"abcd"[..]));
    let client = LimitSubject { address, identity: Some("abcd") };
    let [limits, other] = [by_identity, other].map(|plan| limits([plan], start));
    let all_keys = [
        limits.keys(client, |_| value),
        limits.keys(client, |_| None),
        limits.keys(address.into(), |_| None),
        other.keys(client, |_| value),
    ];
    for (n, key) in all_keys.iter().enumerate() {
        assert!(!all_keys[..n].contains(key), "{n}");
    }
}

#[test]
fn address_key_matches_connection_limit_key() {
    let limits = limits([header_plan(1, bucket(1.0, 1.0))], time::now());
    let client = IpAddr::V4(7.into());
    let key = limits.get(0).limiter().key(client).unwrap();
    assert_eq!(keys(&limits, 7, None).hashes[0], Some(TableKey::new(key.0)));
}

#[test]
fn reload_keeps_usage_unless_key_header_changes() {
    let (start, old_plan) = (time::now(), header_plan(1, bucket(0.001, 3.0)));
    let old = limit(old_plan.clone(), start);
    let original = RequestLimits::new([Arc::clone(&old)]);
    assert_eq!(count_admitted(&original, &keys(&original, 1, Some("a")), 2, start), 2);
    let renamed_plan = RequestLimitPlan { name: "renamed".into(), ..old_plan.clone() };
    let renamed = RequestLimits::new([Arc::new(old.successor(renamed_plan, start))]);
    assert_eq!(count_admitted(&renamed, &keys(&renamed, 1, Some("a")), 9, start), 1);
    let other = RequestLimitPlan { header: None, ..old_plan };
    let other = RequestLimits::new([Arc::new(old.successor(other, start))]);
    assert_eq!(count_admitted(&other, &keys(&other, 1, Some("a")), 9, start), 3);
}

#[test]
fn exemptions_and_shadow_limits_do_not_reject() {
    let start = time::now();
    let mut exempting = plan(1, LimitKey::Client, bucket(0.001, 1.0));
    exempting.limit.exempt = vec!["0.0.0.1/32".parse().unwrap()];
    let mut shadow = plan(2, LimitKey::Client, bucket(0.001, 2.0));
    shadow.limit.shadow = true;
    let limits = limits([exempting, shadow], start);
    assert_eq!(count_admitted(&limits, &keys(&limits, 1, None), 10, start), 10);
    assert_eq!(limits.quotas(&keys(&limits, 1, None), start).count(), 1);
    assert_eq!(count_admitted(&limits, &keys(&limits, 2, None), 10, start), 1);
    let shadow = limits.get(position(&limits, 2)).limiter().counts();
    assert_eq!((shadow.admitted, shadow.refused), (3, 8));
    assert_eq!(
        RequestLimits::default().admit(&keys(&limits, 1, None), start),
        RequestDecision::Admit
    );
}

#[test]
fn quotas_match_ratelimit_header_fields() {
    let start = time::now();
    let minute = Duration::from_secs(60);
    let plans = [
        plan(1, LimitKey::Client, bucket(100.0 / 60.0, 100.0)),
        plan(2, LimitKey::Client, window(10, minute)),
    ];
    let limits = limits(plans, start);
    let keys = keys(&limits, 1, None);
    assert_eq!(count_admitted(&limits, &keys, 4, start), 4);
    let now = start + 500 * MS;
    let (bucket_index, window_index) = (position(&limits, 1), position(&limits, 2));
    let quota_of = |limit| limits.quotas(&keys, now).find(|quota| quota.limit == limit).unwrap();
    // Four tokens take 2.4 s, of which half a second has passed.
    assert_eq!(
        quota_of(bucket_index),
        RemainingQuota { limit: bucket_index, quota: 100, window: 60, remaining: 96, reset: 2 }
    );
    assert_eq!(
        quota_of(window_index),
        RemainingQuota { limit: window_index, quota: 10, window: 60, remaining: 6, reset: 60 }
    );
}

#[test]
fn duplicate_limit_counts_once() {
    let start = time::now();
    let original = limit(plan(1, LimitKey::Client, bucket(0.001, 4.0)), start);
    let successor = Arc::new(original.successor(original.plan().clone(), start));
    let limits = RequestLimits::new([Arc::clone(&original), original, successor]);
    assert_eq!(count_admitted(&limits, &keys(&limits, 1, None), 9, start), 4);
}

#[test]
fn routes_sharing_limits_neither_deadlock_nor_lose_tokens() {
    let start = time::now();
    let shared = [
        limit(plan(1, LimitKey::Client, bucket(0.0001, 3000.0)), start),
        limit(plan(2, LimitKey::Client, bucket(0.0001, 2000.0)), start),
        limit(plan(3, LimitKey::Rule, bucket(0.0001, 2500.0)), start),
    ];
    let forward = RequestLimits::new(shared.iter().cloned());
    let reversed = RequestLimits::new(shared.iter().rev().cloned());
    let total_admitted: u32 = std::thread::scope(|scope| {
        let threads = [&forward, &reversed, &forward, &reversed].map(|limits| {
            scope.spawn(move || count_admitted(limits, &keys(limits, 1, None), 2000, start))
        });
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(total_admitted, 2000);
    assert!(shared.iter().all(|limit| limit.limiter().counts().admitted == 2000));
}

fn algorithm() -> impl Strategy<Value = Algorithm> {
    (1..60u64, 1..12u32, any::<bool>()).prop_map(|(seconds, limit, is_fixed_window)| {
        match is_fixed_window {
            true => window(limit, Duration::from_secs(seconds)),
            false => bucket(f64::from(limit) / seconds as f64, f64::from(limit)),
        }
    })
}

/// Generates a key kind (0 for client, 1 for rule, 2 for header) and an algorithm.
fn any_plan() -> impl Strategy<Value = (u8, Algorithm)> {
    (0..3u8, algorithm())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Random requests are admitted only if a reference bucket for every limit has a token, and
    /// each limit's usage reports add up to the number of admissions.
    #[test]
    fn multiple_limits_match_reference_buckets_and_report_once(
        plans in vec(any_plan(), 1..5),
        steps in vec((0..3u32, 0..3usize, 1..8u32, 0..5_000_000u32, any::<bool>()), 1..80),
    ) {
        let start = time::now();
        let plans: Vec<_> = (1..).zip(plans).map(|(id, (key, algorithm))| match key {
            0 => plan(id, LimitKey::Client, algorithm),
            1 => plan(id, LimitKey::Rule, algorithm),
            _ => header_plan(id, algorithm),
        }).collect();
        let limits = limits(plans, start);
        let registry = LimiterRegistry::new();
        registry.replace(limits.limits.iter().map(|limit| Arc::clone(limit.limiter())).collect());
        registry.set_cluster_size(start, ClusterSize::new(2, 2));
        let mut reference: HashMap<(usize, u64), ReferenceBucket> = HashMap::new();
        let mut now = Duration::ZERO;
        let mut admitted_sum = 0;
        for (client, value, attempts, idle_micros, waits_for_retry) in steps {
            now += Duration::from_micros(idle_micros.into());
            let keys = keys(&limits, client, [None, Some("a"), Some("b")][value]);
            let mut must_admit = false;
            for _ in 0..attempts {
                let decision = limits.admit(&keys, start + now);
                let (mut expected, mut is_borderline) = (true, false);
                for (index, limit) in limits.limits.iter().enumerate() {
                    let reference = reference.entry((index, keys.hashes[index].unwrap().hash())).or_default();
                    let tokens_left = reference.tokens_left(limit.plan().limit.algorithm, now);
                    expected &= tokens_left > 1.0 - 1e-6;
                    // Rounding can go either way for a token that refills at exactly this time.
                    is_borderline |= tokens_left != 1.0 && (tokens_left - 1.0).abs() < 1e-6;
                    reference.spent += f64::from(u8::from(decision == RequestDecision::Admit));
                }
                prop_assert!(is_borderline || expected == (decision == RequestDecision::Admit), "{now:?}");
                prop_assert!(!must_admit || decision == RequestDecision::Admit, "{now:?}");
                must_admit = false;
                match decision {
                    RequestDecision::Reject(LimitExceeded { retry_after, .. }) if waits_for_retry => {
                        // The request is rejected just before `retry_after`, and admitted at that
                        // time.
                        let early = now + retry_after - Duration::from_nanos(2);
                        let early = limits.admit(&keys, start + early);
                        prop_assert_ne!(early, RequestDecision::Admit);
                        now += retry_after;
                        must_admit = true;
                    }
                    RequestDecision::Admit => admitted_sum += 1,
                    _ => break,
                }
            }
        }
        let mut reported: HashMap<LimitId, u64> = HashMap::new();
        for limit in &limits.limits {
            for key in reference.keys().filter(|(index, _)| Arc::ptr_eq(&limits.limits[*index], limit)) {
                let id = limit.plan().limit.id;
                let report = registry.report(start + now, id, KeyHash(key.1));
                *reported.entry(id).or_default() += report.map_or(0, |report| report.total);
            }
        }
        prop_assert!(reported.values().all(|total| *total == admitted_sum), "{reported:?}, {admitted_sum} admitted");
    }
}

/// A client that waits exactly `retry_after` is admitted, regardless of other requests.
#[test]
fn request_is_admitted_after_waiting_retry_after() {
    let start = time::now();
    for algorithm in
        [bucket(3.0, 2.0), bucket(10.0 / 86_400.0, 10.0), window(3, 7 * MS), window(5, DAY)]
    {
        let limits = limits([plan(1, LimitKey::Client, algorithm)], start);
        let keys = keys(&limits, 1, None);
        let mut now = start + 3 * MS;
        count_admitted(&limits, &keys, 20, now);
        for _ in 0..20 {
            if let RequestDecision::Reject(exceeded) = limits.admit(&keys, now) {
                let seconds = exceeded.retry_after_seconds();
                assert!(Duration::from_secs(seconds) >= exceeded.retry_after);
                assert!(Duration::from_secs(seconds - 1) < exceeded.retry_after);
                now += exceeded.retry_after;
                assert_eq!(limits.admit(&keys, now), RequestDecision::Admit, "{algorithm:?}");
            }
        }
    }
}

mod delays;
mod owners;
mod refunds;
mod reloads;
