use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::{KeyHash, LimitId, time};
use crate::traffic::textbook::{self, Central};
use crate::traffic::{
    Algorithm, ClusterSize, LevelSink, LimitKey, LimitPlan, LimiterRegistry, OwnerReply, Quota,
    UsageSource,
};

const MS: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_secs(86_400);

fn bucket(rate: f64, burst: f64) -> Algorithm {
    Algorithm::TokenBucket(Quota { rate, burst })
}

fn window(limit: u32, window: Duration) -> Algorithm {
    Algorithm::FixedWindow { limit: NonZeroU32::new(limit).unwrap(), window }
}

fn plan(id: u64, key: LimitKey, algorithm: Algorithm) -> RequestLimitPlan {
    let limit = LimitPlan { id: LimitId(id), key, ..textbook::plan(algorithm) };
    RequestLimitPlan {
        name: format!("limit {id}").into(),
        limit,
        header: None,
        per_user: false,
        told: false,
    }
}

fn by_header(id: u64, algorithm: Algorithm) -> RequestLimitPlan {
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
    let lookup = |name: &str| value.filter(|_| name == "x-api-key").map(str::as_bytes);
    limits.keys(IpAddr::V4(n.into()).into(), lookup)
}

fn admitted(limits: &RequestLimits, keys: &RequestKeys, attempts: u32, now: Instant) -> u32 {
    let admits = |_| u32::from(limits.admit(keys, now) == RequestDecision::Admit);
    (0..attempts).map(admits).sum()
}

fn refused(decision: RequestDecision) -> LimitExceeded {
    match decision {
        RequestDecision::Refuse(exceeded) => exceeded,
        decision => panic!("{decision:?}"),
    }
}

/// The position of the limit with this id.
fn position(limits: &RequestLimits, id: u64) -> usize {
    (0..limits.limits.len()).find(|at| limits.get(*at).plan().limit.id == LimitId(id)).unwrap()
}

fn total(limits: &RequestLimits, id: u64) -> u64 {
    limits.get(position(limits, id)).limiter().counts().admitted
}

#[test]
fn a_request_that_one_limit_refuses_takes_from_none() {
    let start = time::now();
    let (all, each) = (plan(1, LimitKey::Rule, bucket(0.001, 5.0)), bucket(0.001, 2.0));
    let limits = limits([all, plan(2, LimitKey::Client, each)], start);
    let (one, two, three) =
        (keys(&limits, 1, None), keys(&limits, 2, None), keys(&limits, 3, None));
    assert_eq!(admitted(&limits, &one, 100, start), 2);
    assert_eq!(refused(limits.admit(&one, start)).limit, position(&limits, 2));
    assert_eq!(admitted(&limits, &two, 100, start), 2);
    assert_eq!(admitted(&limits, &three, 100, start), 1);
    // The third client still has its second token, so the rule-wide limit is the one that rejects.
    assert_eq!(refused(limits.admit(&three, start)).limit, position(&limits, 1));
    assert_eq!((total(&limits, 1), total(&limits, 2)), (5, 5));
    let left: Vec<_> = limits.quotas(&three, start).map(|quota| quota.remaining).collect();
    assert_eq!(left, [1, 0]);
}

#[test]
fn a_refusal_waits_for_all_limits_and_names_the_slowest() {
    let start = time::now();
    let plans = [
        plan(1, LimitKey::Client, bucket(1.0, 1.0)),
        plan(2, LimitKey::Rule, bucket(0.1, 1.0)),
        plan(3, LimitKey::Client, window(1, Duration::from_secs(5))),
    ];
    let limits = limits(plans, start);
    let keys = keys(&limits, 1, None);
    assert_eq!(limits.admit(&keys, start), RequestDecision::Admit);
    let exceeded = refused(limits.admit(&keys, start + 100 * MS));
    assert_eq!((exceeded.limit, exceeded.retry_after), (position(&limits, 2), 9900 * MS));
    assert_eq!(exceeded.retry_after_seconds(), 10);
    assert_eq!(limits.get(exceeded.limit).name(), "limit 2");
    assert_eq!(limits.get(exceeded.limit).limiter().counts().refused, 1);
    assert_eq!(limits.admit(&keys, start + 10_000 * MS), RequestDecision::Admit);
}

#[test]
fn a_header_counts_wherever_it_comes_from_and_clients_without_it_by_address() {
    let start = time::now();
    let limits = limits([by_header(1, bucket(0.001, 2.0))], start);
    let of = |n, value| keys(&limits, n, value);
    assert_eq!(admitted(&limits, &of(1, Some("a")), 1, start), 1);
    assert_eq!(admitted(&limits, &of(2, Some("a")), 9, start), 1);
    assert_eq!(admitted(&limits, &of(1, Some("b")), 9, start), 2);
    assert_eq!(admitted(&limits, &of(1, None), 9, start), 2);
    assert_eq!(admitted(&limits, &of(1, Some("")), 9, start), 0, "an empty one is none");
    assert_eq!(admitted(&limits, &of(2, None), 9, start), 2);
}

#[test]
fn a_value_is_never_taken_for_an_address_an_identity_or_another_header() {
    let start = time::now();
    let by_identity = RequestLimitPlan {
        limit: plan(1, LimitKey::Identity, bucket(1.0, 1.0)).limit,
        ..by_header(1, bucket(1.0, 1.0))
    };
    let other = RequestLimitPlan { header: Some("x-other".into()), ..by_identity.clone() };
    let (address, value) = (IpAddr::from(*b"abcd"), Some(&b"abcd"[..]));
    let client = LimitSubject { address, identity: Some("abcd") };
    let [limits, other] = [by_identity, other].map(|plan| limits([plan], start));
    let all = [
        limits.keys(client, |_| value),
        limits.keys(client, |_| None),
        limits.keys(address.into(), |_| None),
        other.keys(client, |_| value),
    ];
    for (n, key) in all.iter().enumerate() {
        assert!(!all[..n].contains(key), "{n}");
    }
}

#[test]
fn an_address_has_the_key_that_limits_on_connections_give_it() {
    let limits = limits([by_header(1, bucket(1.0, 1.0))], time::now());
    let client = IpAddr::V4(7.into());
    let key = limits.get(0).limiter().key(client).unwrap();
    assert_eq!(keys(&limits, 7, None).0[0], Some(TableKey::new(key.0)));
}

#[test]
fn a_reload_keeps_what_was_used_unless_requests_count_by_another_header() {
    let (start, before) = (time::now(), by_header(1, bucket(0.001, 3.0)));
    let old = limit(before.clone(), start);
    let first = RequestLimits::new([Arc::clone(&old)]);
    assert_eq!(admitted(&first, &keys(&first, 1, Some("a")), 2, start), 2);
    let more = RequestLimitPlan { name: "renamed".into(), ..before.clone() };
    let same = RequestLimits::new([Arc::new(old.succeed(more, start))]);
    assert_eq!(admitted(&same, &keys(&same, 1, Some("a")), 9, start), 1);
    let other = RequestLimitPlan { header: None, ..before };
    let other = RequestLimits::new([Arc::new(old.succeed(other, start))]);
    assert_eq!(admitted(&other, &keys(&other, 1, Some("a")), 9, start), 3);
}

#[test]
fn exempt_clients_and_shadows_hold_up_no_request() {
    let start = time::now();
    let mut exempting = plan(1, LimitKey::Client, bucket(0.001, 1.0));
    exempting.limit.exempt = vec!["0.0.0.1/32".parse().unwrap()];
    let mut shadow = plan(2, LimitKey::Client, bucket(0.001, 2.0));
    shadow.limit.shadow = true;
    let limits = limits([exempting, shadow], start);
    assert_eq!(admitted(&limits, &keys(&limits, 1, None), 10, start), 10);
    assert_eq!(limits.quotas(&keys(&limits, 1, None), start).count(), 1);
    assert_eq!(admitted(&limits, &keys(&limits, 2, None), 10, start), 1);
    let shadow = limits.get(position(&limits, 2)).limiter().counts();
    assert_eq!((shadow.admitted, shadow.refused), (3, 8));
    assert_eq!(
        RequestLimits::default().admit(&keys(&limits, 1, None), start),
        RequestDecision::Admit
    );
}

#[test]
fn quotas_are_those_of_the_ratelimit_fields() {
    let start = time::now();
    let minute = Duration::from_secs(60);
    let plans = [
        plan(1, LimitKey::Client, bucket(100.0 / 60.0, 100.0)),
        plan(2, LimitKey::Client, window(10, minute)),
    ];
    let limits = limits(plans, start);
    let keys = keys(&limits, 1, None);
    assert_eq!(admitted(&limits, &keys, 4, start), 4);
    let at = start + 500 * MS;
    let (one, two) = (position(&limits, 1), position(&limits, 2));
    let of = |limit| limits.quotas(&keys, at).find(|quota| quota.limit == limit).unwrap();
    // Four tokens take 2.4 s, of which half a second has passed.
    assert_eq!(of(one), QuotaLeft { limit: one, quota: 100, window: 60, remaining: 96, reset: 2 });
    assert_eq!(of(two), QuotaLeft { limit: two, quota: 10, window: 60, remaining: 6, reset: 60 });
}

#[test]
fn the_same_limit_twice_counts_once() {
    let start = time::now();
    let one = limit(plan(1, LimitKey::Client, bucket(0.001, 4.0)), start);
    let successor = Arc::new(one.succeed(one.plan().clone(), start));
    let limits = RequestLimits::new([Arc::clone(&one), one, successor]);
    assert_eq!(admitted(&limits, &keys(&limits, 1, None), 9, start), 4);
}

#[test]
fn threads_over_two_routes_that_share_limits_lose_no_token_and_never_lock_each_other_out() {
    let start = time::now();
    let shared = [
        limit(plan(1, LimitKey::Client, bucket(0.0001, 3000.0)), start),
        limit(plan(2, LimitKey::Client, bucket(0.0001, 2000.0)), start),
        limit(plan(3, LimitKey::Rule, bucket(0.0001, 2500.0)), start),
    ];
    let there = RequestLimits::new(shared.iter().cloned());
    let back = RequestLimits::new(shared.iter().rev().cloned());
    let all: u32 = std::thread::scope(|scope| {
        let asking = [&there, &back, &there, &back].map(|limits| {
            scope.spawn(move || admitted(limits, &keys(limits, 1, None), 2000, start))
        });
        asking.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(all, 2000);
    assert!(shared.iter().all(|limit| limit.limiter().counts().admitted == 2000));
}

fn algorithm() -> impl Strategy<Value = Algorithm> {
    (1..60u64, 1..12u32, any::<bool>()).prop_map(|(seconds, limit, cut)| match cut {
        true => window(limit, Duration::from_secs(seconds)),
        false => bucket(f64::from(limit) / seconds as f64, f64::from(limit)),
    })
}

fn any_plan() -> impl Strategy<Value = (u8, Algorithm)> {
    (0..3u8, algorithm())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn several_limits_admit_what_central_ones_would_and_report_it_once(
        plans in vec(any_plan(), 1..5),
        steps in vec((0..3u32, 0..3usize, 1..8u32, 0..5_000_000u32, any::<bool>()), 1..80),
    ) {
        let start = time::now();
        let plans: Vec<_> = (1..).zip(plans).map(|(id, (key, algorithm))| match key {
            0 => plan(id, LimitKey::Client, algorithm),
            1 => plan(id, LimitKey::Rule, algorithm),
            _ => by_header(id, algorithm),
        }).collect();
        let limits = limits(plans, start);
        let registry = LimiterRegistry::new();
        registry.replace(limits.limits.iter().map(|limit| Arc::clone(limit.limiter())).collect());
        registry.set_cluster_size(start, ClusterSize { alive: 2, known: 2 });
        let mut central: HashMap<(usize, u64), Central> = HashMap::new();
        let mut now = Duration::ZERO;
        let mut sum = 0;
        for (client, value, attempts, rest, patient) in steps {
            now += Duration::from_micros(rest.into());
            let keys = keys(&limits, client, [None, Some("a"), Some("b")][value]);
            let mut promised = false;
            for _ in 0..attempts {
                let decision = limits.admit(&keys, start + now);
                let (mut expected, mut close) = (true, false);
                for (at, limit) in limits.limits.iter().enumerate() {
                    let central = central.entry((at, keys.0[at].unwrap().hash())).or_default();
                    let left = central.left(limit.plan().limit.algorithm, now);
                    expected &= left > 1.0 - 1e-6;
                    // Rounding can go either way for a token that refills at exactly this time.
                    close |= left != 1.0 && (left - 1.0).abs() < 1e-6;
                    central.spent += f64::from(u8::from(decision == RequestDecision::Admit));
                }
                prop_assert!(close || expected == (decision == RequestDecision::Admit), "{now:?}");
                prop_assert!(!promised || decision == RequestDecision::Admit, "{now:?}");
                promised = false;
                match decision {
                    RequestDecision::Refuse(LimitExceeded { retry_after, .. }) if patient => {
                        // The request is rejected just before `retry_after`, and admitted at that
                        // time.
                        let early = now + retry_after - Duration::from_nanos(2);
                        let early = limits.admit(&keys, start + early);
                        prop_assert_ne!(early, RequestDecision::Admit);
                        now += retry_after;
                        promised = true;
                    }
                    RequestDecision::Admit => sum += 1,
                    _ => break,
                }
            }
        }
        let mut reported: HashMap<LimitId, u64> = HashMap::new();
        for limit in &limits.limits {
            for key in central.keys().filter(|(at, _)| Arc::ptr_eq(&limits.limits[*at], limit)) {
                let id = limit.plan().limit.id;
                let report = registry.report(start + now, id, KeyHash(key.1));
                *reported.entry(id).or_default() += report.map_or(0, |report| report.total);
            }
        }
        prop_assert!(reported.values().all(|total| *total == sum), "{reported:?}, {sum} admitted");
    }
}

/// A client that waits exactly `retry_after` is admitted, regardless of other requests.
#[test]
fn after_retry_after_the_request_is_admitted() {
    let start = time::now();
    for algorithm in
        [bucket(3.0, 2.0), bucket(10.0 / 86_400.0, 10.0), window(3, 7 * MS), window(5, DAY)]
    {
        let limits = limits([plan(1, LimitKey::Client, algorithm)], start);
        let keys = keys(&limits, 1, None);
        let mut now = start + 3 * MS;
        admitted(&limits, &keys, 20, now);
        for _ in 0..20 {
            if let RequestDecision::Refuse(exceeded) = limits.admit(&keys, now) {
                let seconds = exceeded.retry_after_seconds();
                assert!(Duration::from_secs(seconds) >= exceeded.retry_after);
                assert!(Duration::from_secs(seconds - 1) < exceeded.retry_after);
                now += exceeded.retry_after;
                assert_eq!(limits.admit(&keys, now), RequestDecision::Admit, "{algorithm:?}");
            }
        }
    }
}

mod owners;
