//! Reads the state of limits without taking tokens.

use std::time::Duration;

use tidegate_base::common::time;
use tidegate_limits::request_limits::KeyBucket;
use tidegate_limits::{Action, CapsPlan, LimitScope};

use super::report::{DryRun, Explanation, LimitUse};

/// Absorbs rounding, because usage travels between nodes as 32-bit floats.
const MARGIN: f64 = 1e-3;

/// Completes `row` from the request's `bucket`, and adds it to `out`. If the limit would reject the
/// request, returns the time until it has enough tokens.
pub(crate) fn add_rate_limit(
    mut row: LimitUse,
    bucket: Option<KeyBucket>,
    run: &DryRun,
    out: &mut Explanation,
) -> Option<Duration> {
    let Some(KeyBucket { by, name, key, limiter, override_text, plan, is_blocked, .. }) = bucket
    else {
        out.limits.push(row);
        return None;
    };
    if let Some(text) = override_text {
        row.rate_text = text;
    } else if let Some((_, text)) = plan {
        row.rate_text = text;
    }
    let (plan, now) = (limiter.plan(), time::now());
    row.key = Some(format!("{by} {name}"));
    row.shadow = plan.shadow;
    row.cluster_key = (plan.scope == LimitScope::Cluster).then_some((plan.id, key));
    let elsewhere = run.cluster_usage.get(&(plan.id, key)).copied().unwrap_or_default();
    let used = limiter.tokens_used(key, now).max(elsewhere);
    let (quota, _) = limiter.quota_and_reset(used, now);
    let remaining = ((quota - used + MARGIN) as u64).min(row.remaining.unwrap_or(u64::MAX));
    row.remaining = run.is_live.then_some(remaining);
    // `None` means that no amount of waiting would admit the request.
    let wait = if is_blocked { None } else { limiter.time_until_admitted(used, row.cost, now) };
    let is_exceeded = (wait.is_none() || remaining < row.cost.into()) && !plan.shadow;
    let wait = wait.unwrap_or(Duration::MAX);
    let can_wait = matches!(plan.action, Action::Delay { max, .. } if wait <= max);
    if is_exceeded && can_wait {
        out.note(&format!("the limit {} delays the request by {wait:.1?}", row.limit));
    }
    out.limits.push(row);
    (is_exceeded && !can_wait).then_some(wait)
}

/// Lists the limits on concurrent `units`, such as "requests".
pub(crate) fn add_concurrency(plan: CapsPlan, units: &str, out: &mut Explanation) {
    for (max, scope) in [(plan.per_client, "per client"), (plan.total, "in total")] {
        out.concurrency.extend(max.map(|max| format!("{max} {units} {scope}")));
    }
}
