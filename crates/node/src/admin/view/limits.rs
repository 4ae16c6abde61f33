//! Connection and request rate limits.

use tidegate_admin::api_types;
use tidegate_base::common::NodeName;
use tidegate_limits::limiter::calendar::max_length;
use tidegate_limits::{Algorithm, LimitKey, LimitScope, Limiter};
use tidegate_proxy::plan::WrittenRates;
use tidegate_proxy::{Rule, Snapshot};

/// Builds the response to `GET /api/v1/limits`.
pub(crate) fn view(name: &NodeName, snapshot: &Snapshot) -> api_types::Limits {
    let limits = snapshot.rules.iter().flat_map(|rule| rule_limits(rule, &rule.plan.rates));
    api_types::Limits { node: name.to_string(), limits: limits.collect() }
}

/// The rule's connection rate limit and its request rate limits.
fn rule_limits(rule: &Rule, rates: &WrittenRates) -> Vec<api_types::Limit> {
    let name = rule.plan.name.to_string();
    let connection_limits =
        rule.limiter.iter().map(|limiter| api_limit(&name, "connections", limiter, rates));
    let request_limits = rule.http.iter().flat_map(|http| http.limits());
    let request_limits = request_limits.map(|request_limit| {
        let is_metered = request_limit.plan().charge.is_some();
        api_types::Limit {
            charged: is_metered.then(|| request_limit.charge_counters().tokens()),
            ..api_limit(request_limit.name(), "requests", request_limit.limiter(), rates)
        }
    });
    connection_limits.chain(request_limits).collect()
}

/// Converts a rate limiter's settings and counters to their API form. `unit` is "connections" or
/// "requests", and `rates` has each rate as it is written in the configuration.
fn api_limit(name: &str, unit: &str, limiter: &Limiter, rates: &WrittenRates) -> api_types::Limit {
    let (plan, counts) = (limiter.plan(), limiter.counts());
    let (algorithm, rate, burst) = match plan.algorithm {
        Algorithm::TokenBucket(quota) => ("token_bucket", quota.rate, quota.burst),
        Algorithm::FixedWindow { limit, window } => {
            let limit = f64::from(limit.get());
            ("fixed_window", limit / max_length(window).as_secs_f64(), limit)
        }
    };
    let scope = match plan.scope {
        LimitScope::Cluster => "cluster",
        LimitScope::Node => "node",
    };
    api_types::Limit {
        rule: name.to_owned(),
        scope: scope.to_owned(),
        algorithm: algorithm.to_owned(),
        counts: unit.to_owned(),
        rate,
        rate_text: rates.text(limiter.configured_id()).to_owned(),
        burst,
        admitted: counts.admitted,
        refused: counts.refused,
        charged: None,
        keys: counts.keys,
        max_keys: plan.max_keys.into(),
        untracked: counts.untracked,
        spent_elsewhere: counts.spent_elsewhere,
        levels_told: counts.told,
        level_error: counts.level_error,
        unsynced: counts.unsynced,
        shadow: plan.shadow,
        shared: plan.key == LimitKey::Rule,
    }
}
