//! Defaults that depend on other settings. No default is shown for a key that would conflict with
//! another key, or that would change behavior if it were set explicitly.

use crate::config::file::{File, Mapping, Retries, Yaml};
use crate::config::plan::Plan;
use crate::proxy::RulePlan;

/// The value to show for a key that is not set.
pub(super) enum Fill {
    /// The default from the file types.
    Default,
    /// A specific value.
    Value(Yaml),
    /// A value derived from other settings. Setting it explicitly would have the same effect but
    /// change the digest, so nodes would appear to have different configurations.
    Derived(Yaml),
    /// No value is shown.
    Nothing,
}

/// The value to show for `key` in the section at `at`, whose explicit settings are `written`.
pub(super) fn fill(key: &str, at: &str, written: &Mapping, plan: &Plan) -> Fill {
    let has = |key: &str| written.contains_key(key);
    let is = |key: &str, word: &str| written.get(key).and_then(Yaml::as_str) == Some(word);
    let only_if = |holds: bool| if holds { Fill::Default } else { Fill::Nothing };
    // Use the last path segment: `rules[3].routes[0]` is a route.
    let section = at.rsplit('.').next().unwrap_or_default();
    let section = section.split('[').next().unwrap_or_default();
    match (section, key) {
        // For an explicitly set key, the plan holds the configured value rather than a default.
        ("", "workers") | ("cluster", "node_name") | ("rules", "name" | "slow_start")
            if has(key) =>
        {
            Fill::Nothing
        }
        ("", "workers") => Fill::Value((plan.workers as u64).into()),
        ("cluster", "node_name") => match &plan.cluster {
            Some(cluster) => Fill::Value((&*cluster.node_name.0).into()),
            None => Fill::Nothing,
        },
        ("rules", _) => match rule_at(at, plan) {
            Some(rule) => of_rule(key, written, rule),
            None => Fill::Default,
        },
        ("tls", "min_version") => match has("min_version") || is("mode", "passthrough") {
            true => Fill::Default,
            false => Fill::Value("1.2".into()),
        },
        ("tls", "client_auth") if has("client_ca") => Fill::Value("required".into()),
        ("rate_limit", "type") if !has(key) => Fill::Derived("token_bucket".into()),
        ("rate_limit", "scope") if !has(key) => Fill::Derived(scope(plan)),
        ("rate_limit", "headers") => Fill::Value(false.into()),
        ("rate_limit", "burst") if !has(key) => burst(written).map_or(Fill::Nothing, Fill::Derived),
        ("backend_connection_limit", "adaptive") => Fill::Value(false.into()),
        ("retries", "on") => {
            let causes = Retries::default().on.into_iter().flatten();
            Fill::Value(Yaml::Sequence(causes.map(|cause| cause.0.word().into()).collect()))
        }
        ("health_check", "on_down") => Fill::Value("keep".into()),
        // These keys apply only to cookie-based sticky sessions.
        ("sticky", "name" | "ttl" | "path" | "domain" | "secure" | "same_site") => {
            only_if(!has("by") || is("by", "cookie"))
        }
        // These keys apply only to forward authentication.
        ("auth", "timeout" | "backend_headers" | "client_headers") => only_if(has("forward")),
        ("circuit_breaker", "min_requests") => only_if(has("error_rate")),
        ("circuit_breaker", "open_for") => {
            only_if(has("error_rate") || written.get("failures") != Some(&0_u64.into()))
        }
        _ => Fill::Default,
    }
}

fn of_rule(key: &str, written: &Mapping, rule: &RulePlan) -> Fill {
    match key {
        "name" => Fill::Derived((&*rule.name.0).into()),
        "http" if rule.http.is_some() => File::http_defaults().map_or(Fill::Nothing, Fill::Value),
        "http" => Fill::Nothing,
        // The default depends on `balance`, whereas an explicit value applies to every route.
        "slow_start" => Fill::Derived(format!("{}ns", rule.pool.slow_start.as_nanos()).into()),
        // Hash-based sticky sessions determine the balancing algorithm.
        "balance" => match written.get("sticky").and_then(|sticky| sticky.get("by")) {
            Some(by) if by.as_str() != Some("cookie") => Fill::Nothing,
            _ => Fill::Default,
        },
        _ => Fill::Default,
    }
}

/// The rule that contains the field `at`.
pub(super) fn rule_at<'p>(at: &str, plan: &'p Plan) -> Option<&'p RulePlan> {
    let index = at.strip_prefix("rules[")?.split(']').next()?;
    plan.rules.get(index.parse::<usize>().ok()?)
}

fn scope(plan: &Plan) -> Yaml {
    if plan.cluster.is_some() { "cluster" } else { "node" }.into()
}

/// The default burst of a token bucket. `None` if it is not an integer or there is no bucket.
fn burst(written: &Mapping) -> Option<Yaml> {
    if written.get("type").and_then(Yaml::as_str) == Some("fixed_window") {
        return None;
    }
    let rates = ["requests_per_second", "connections_per_second"];
    let rate = rates.iter().find_map(|key| written.get(*key)).and_then(Yaml::as_f64);
    match rate {
        Some(rate) if rate.fract() == 0.0 && rate >= 1.0 => Some((rate as u64).into()),
        Some(_) => None,
        None => written.get("limit").cloned(),
    }
}
