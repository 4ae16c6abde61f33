//! Rate limits: on connections, and on requests.

use crate::admin::api_types;
use crate::config::plan::WrittenRates;
use crate::node::instance::Node;
use crate::proxy::Rule;
use crate::traffic::{Algorithm, LimitKey, LimitScope, Limiter};

pub(super) fn view(node: &Node) -> api_types::Limits {
    let snapshot = node.snapshot.current();
    let plan = node.plan();
    let limits = snapshot.rules.iter().flat_map(|rule| of_rule(rule, &plan.rates));
    api_types::Limits { node: node.name.to_string(), limits: limits.collect() }
}

/// The rule's limit on connections, or those on its requests.
fn of_rule(rule: &Rule, rates: &WrittenRates) -> Vec<api_types::Limit> {
    let name = rule.plan.name.to_string();
    let of_connections =
        rule.limiter.iter().map(|limiter| limit(&name, "connections", limiter, rates));
    let of_requests = rule.http.iter().flat_map(|http| http.limits());
    let of_requests = of_requests.map(|of| limit(of.name(), "requests", of.limiter(), rates));
    of_connections.chain(of_requests).collect()
}

fn limit(name: &str, counted: &str, limiter: &Limiter, rates: &WrittenRates) -> api_types::Limit {
    let (plan, counts) = (limiter.plan(), limiter.counts());
    let (algorithm, rate, burst) = match plan.algorithm {
        Algorithm::TokenBucket(quota) => ("token_bucket", quota.rate, quota.burst),
        Algorithm::FixedWindow { limit, window } => {
            let limit = f64::from(limit.get());
            ("fixed_window", limit / window.as_secs_f64(), limit)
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
        counts: counted.to_owned(),
        rate,
        rate_text: rates.text(plan.id).to_owned(),
        burst,
        admitted: counts.admitted,
        refused: counts.refused,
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
