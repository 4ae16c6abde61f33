//! Requests under several exact limits.

use super::*;
use crate::cluster_api::TokenUse;
use crate::{Consistency, TokenTerms};

/// A strict limit that takes a day to refill.
fn strict_plan(id: u64, key: LimitKey, burst: f64) -> RequestLimitPlan {
    let mut plan = plan(id, key, bucket(burst / 86_400.0, burst));
    plan.limit.sharing.consistency = Consistency::Strict;
    plan
}

/// Loads `plans` on one node of a 10-node cluster.
fn clustered_limits(
    plans: &[RequestLimitPlan],
    start: Instant,
) -> (RequestLimits, LimiterRegistry) {
    let limits = limits(plans.iter().cloned(), start);
    let registry = LimiterRegistry::new();
    registry.replace(limits.limits.iter().map(|limit| Arc::clone(limit.limiter())).collect());
    registry.set_cluster_size(start, ClusterSize::new(10, 10));
    (limits, registry)
}

/// Decides a request. `reply` supplies the owner's reply for the limit with the given ID.
fn decide(
    limits: &RequestLimits,
    keys: &RequestKeys,
    now: Instant,
    mut reply: impl FnMut(u64, TokenTerms) -> OwnerReply,
) -> RequestDecision {
    let mut pending = PendingAdmission::new(limits, *keys, now);
    loop {
        match pending.advance(now) {
            AdmissionStep::Admit(_) => return RequestDecision::Admit,
            AdmissionStep::Reject(exceeded) => return RequestDecision::Reject(exceeded),
            AdmissionStep::WaitUntil(_) => panic!("no limit delays"),
            AdmissionStep::QueryOwners(queries) => {
                for query in queries {
                    let reply = reply(limits.get(query.limit).plan().limit.id.0, query.terms);
                    pending.record_reply(&query, reply, now);
                }
            }
        }
    }
}

/// Each limit's token comes from the node that owns its key. No limit counts the request until both
/// nodes have granted one.
#[test]
fn all_owners_grant_before_any_token_is_taken() {
    let start = time::now();
    let plans = [strict_plan(1, LimitKey::Rule, 5.0), strict_plan(2, LimitKey::Client, 2.0)];
    let (limits, _registry) = clustered_limits(&plans, start);
    let keys = keys(&limits, 1, None);
    let mut queried = Vec::new();
    let decision = decide(&limits, &keys, start, |id, _| {
        queried.push((id, admitted_total(&limits, 1) + admitted_total(&limits, 2)));
        OwnerReply::Granted { level: 1.0 }
    });
    assert_eq!(decision, RequestDecision::Admit);
    queried.sort_unstable();
    assert_eq!(queried, [(1, 0), (2, 0)]);
    assert_eq!((admitted_total(&limits, 1), admitted_total(&limits, 2)), (1, 1));
}

/// The limit and result of each outcome that was reported to the cluster.
fn outcomes(registry: &LimiterRegistry) -> Vec<(u64, TokenUse)> {
    let mut outcomes = Vec::new();
    registry.take_outcomes(&mut outcomes);
    outcomes.iter().map(|outcome| (outcome.report.limit.0, outcome.token)).collect()
}

/// Limit 1 is 100 per day, and limit 2 is 5 per second.
fn daily_and_per_second() -> [RequestLimitPlan; 2] {
    let mut per_second = strict_plan(2, LimitKey::Client, 5.0);
    per_second.limit.algorithm = bucket(5.0, 5.0);
    [strict_plan(1, LimitKey::Client, 100.0), per_second]
}

#[test]
fn request_releases_later_limits_before_it_waits_for_a_contested_one() {
    let start = time::now();
    let (limits, registry) = clustered_limits(&daily_and_per_second(), start);
    let mut queried = Vec::new();
    let decision = decide(&limits, &keys(&limits, 1, None), start, |id, terms| {
        queried.push((id, terms.is_tentative));
        match (id, terms.is_tentative) {
            (1, _) => OwnerReply::Granted { level: 0.0 },
            (_, true) => OwnerReply::CONTESTED,
            (_, false) => {
                assert_eq!(outcomes(&registry), [(1, TokenUse::Released)]);
                OwnerReply::Refused { level: 0.0 }
            }
        }
    });
    assert_eq!(queried, [(2, true), (1, true), (2, false)]);
    assert_eq!(expect_rejection(decision).retry_after, 200 * MS);
}

#[test]
fn rejected_request_releases_its_other_tokens() {
    let start = time::now();
    let (limits, registry) = clustered_limits(&daily_and_per_second(), start);
    let decision = decide(&limits, &keys(&limits, 1, None), start, |id, _| match id {
        2 => OwnerReply::Granted { level: 4.0 },
        _ => OwnerReply::Refused { level: 0.0 },
    });
    assert_eq!(expect_rejection(decision).limit, position(&limits, 1));
    assert_eq!((admitted_total(&limits, 1), admitted_total(&limits, 2)), (0, 0));
    assert_eq!(outcomes(&registry), [(2, TokenUse::Released)]);
}

#[test]
fn canceled_request_releases_its_tokens() {
    let start = time::now();
    let (limits, registry) = clustered_limits(&daily_and_per_second(), start);
    let keys = keys(&limits, 1, None);
    let mut pending = PendingAdmission::new(&limits, keys, start);
    let AdmissionStep::QueryOwners(queries) = pending.advance(start) else { panic!() };
    pending.record_reply(&queries[0], OwnerReply::Granted { level: 1.0 }, start);
    drop(pending);
    assert_eq!(outcomes(&registry), [(2, TokenUse::Released)]);
}

/// The per-second limit repeats its rejection, so the daily limit is not queried. `Retry-After` must
/// still be the 864 s that one of 100 daily tokens takes to refill.
#[test]
fn retry_after_covers_an_exhausted_limit_that_was_not_queried() {
    let start = time::now();
    let (limits, _registry) = clustered_limits(&daily_and_per_second(), start);
    let keys = keys(&limits, 1, None);
    decide(&limits, &keys, start, |_, _| OwnerReply::Granted { level: 0.0 });
    decide(&limits, &keys, start, |id, _| match id {
        2 => OwnerReply::Refused { level: 0.0 },
        _ => OwnerReply::CONTESTED,
    });
    let decision = limits.admit(&keys, start);
    assert_eq!(expect_rejection(decision).retry_after_seconds(), 864);
}

#[test]
fn admission_without_owner_is_still_reported() {
    let start = time::now();
    let (limits, registry) = clustered_limits(&daily_and_per_second(), start);
    let decision = decide(&limits, &keys(&limits, 1, None), start, |_, _| OwnerReply::Nobody);
    assert_eq!(decision, RequestDecision::Admit);
    let mut reported = outcomes(&registry);
    reported.sort_by_key(|(limit, _)| *limit);
    assert_eq!(reported, [(1, TokenUse::Unreserved), (2, TokenUse::Unreserved)]);
}

#[test]
fn grant_raises_a_cached_level_that_is_too_low() {
    let start = time::now();
    let (limits, _registry) = clustered_limits(&[strict_plan(1, LimitKey::Client, 100.0)], start);
    let keys = keys(&limits, 1, None);
    decide(&limits, &keys, start, |_, _| OwnerReply::Granted { level: 10.0 });
    let mut pending = PendingAdmission::new(&limits, keys, start);
    let AdmissionStep::QueryOwners(queries) = pending.advance(start) else { panic!() };
    pending.record_reply(&queries[0], OwnerReply::Granted { level: 50.0 }, start);
    assert!(matches!(pending.advance(start + MS), AdmissionStep::Admit(_)));
    assert_eq!(limits.quotas(&keys, start + MS).next().unwrap().remaining, 50);
}
