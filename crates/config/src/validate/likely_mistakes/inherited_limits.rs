//! Rate limits of a route that try to lift an inherited limit. All limits apply together.

use tidegate_limits::request_limits::RequestLimitPlan;
use tidegate_limits::{Algorithm, LimitPlan};
use tidegate_proxy::plan::http_plan::{HttpPlan, RoutePlan};

use crate::validate::Diagnostics;
use crate::validate::route_context::RouteRecord;

/// Warns if the `rate_limit` of `route` is disabled or higher, while an inherited limit applies.
pub(super) fn check(
    http: &HttpPlan,
    route: &RoutePlan,
    record: &RouteRecord<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = format!("{}.rate_limit", record.path);
    if !diagnostics.positions.has(&field) {
        return;
    }
    let mut inherited = http.limits_of(route);
    inherited
        .truncate(inherited.len() - route.rate_limits.len() - route.quotas.shared_limits.len());
    inherited.retain(|limit| !limit.limit.shadow);
    let has = |key: &str| diagnostics.positions.has(&format!("{field}.{key}"));
    // A disabled limit with a rate was only switched off.
    let is_opt_out =
        (has("enabled") || has("type")) && !has("limit") && !has("requests_per_second");
    let mut quotas =
        http.parent_of(route).map(|p| &p.quotas).into_iter().chain([&http.quotas, &route.quotas]);
    let has_overrides = quotas.any(|quotas| quotas.overrides.iter().any(Option::is_some));
    let is_capped = |own| inherited.iter().any(|outer| is_stricter(outer, own));
    let message = if is_opt_out && !inherited.is_empty() {
        "has no effect, because the limits of the rule and of a parent route still apply"
    } else if !has_overrides && route.rate_limits.iter().any(is_capped) {
        "has no effect, because a lower inherited limit counts the same requests"
    } else {
        return;
    };
    let hint = "move the inherited limit to the routes that need it, or write \
                `skip_user_limits: true` if it counts by user";
    diagnostics.warn(&field, message, hint);
}

/// Whether `outer` differs from `own` only in having a lower quota.
fn is_stricter(outer: &RequestLimitPlan, own: &RequestLimitPlan) -> bool {
    let is_lower = match (outer.limit.algorithm, own.limit.algorithm) {
        (Algorithm::TokenBucket(low), Algorithm::TokenBucket(high)) => {
            low.rate < high.rate && low.burst <= high.burst
        }
        (
            Algorithm::FixedWindow { limit: low, window },
            Algorithm::FixedWindow { limit: high, window: own_window },
        ) => low < high && window == own_window,
        _ => false,
    };
    let LimitPlan { id, algorithm, .. } = outer.limit;
    let limit = LimitPlan { id, algorithm, ..own.limit.clone() };
    is_lower && *outer == RequestLimitPlan { name: outer.name.clone(), limit, ..own.clone() }
}
