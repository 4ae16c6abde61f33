//! Defaults that depend on what else is written. Where a key may not stand beside another, or would
//! mean more than its default does, none is shown.

use crate::config::file::{File, Mapping, Retries, Yaml};
use crate::config::plan::Plan;
use crate::proxy::RulePlan;

/// What holds where a key is not written.
pub(super) enum Fill {
    /// The default of its type.
    Default,
    /// This.
    Value(Yaml),
    /// This, which follows from the rest. Written out it would mean the same, and yet make another
    /// digest: nodes that show it and nodes that do not would seem to differ.
    Derived(Yaml),
    /// Nothing that could be written.
    Nothing,
}

/// What holds in the section `at`, of which `written` is there, without `key`.
pub(super) fn fill(key: &str, at: &str, written: &Mapping, plan: &Plan) -> Fill {
    let has = |key: &str| written.contains_key(key);
    let is = |key: &str, word: &str| written.get(key).and_then(Yaml::as_str) == Some(word);
    let only_if = |holds: bool| if holds { Fill::Default } else { Fill::Nothing };
    // The last name: `rules[3].routes[0]` is a route.
    let section = at.rsplit('.').next().unwrap_or_default();
    let section = section.split('[').next().unwrap_or_default();
    match (section, key) {
        // What the plan makes of what is written is no default.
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
        // Of cookies alone.
        ("sticky", "name" | "ttl" | "path" | "domain" | "secure" | "same_site") => {
            only_if(!has("by") || is("by", "cookie"))
        }
        // Of one of the two ways to ask who a client is.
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
        // It hangs on `balance`, and once it is written, it holds for every route.
        "slow_start" => Fill::Derived(format!("{}ns", rule.pool.slow_start.as_nanos()).into()),
        // Clients that keep their backend by a hash have no other choice.
        "balance" => match written.get("sticky").and_then(|sticky| sticky.get("by")) {
            Some(by) if by.as_str() != Some("cookie") => Fill::Nothing,
            _ => Fill::Default,
        },
        _ => Fill::Default,
    }
}

/// The rule that `at` names.
pub(super) fn rule_at<'p>(at: &str, plan: &'p Plan) -> Option<&'p RulePlan> {
    let index = at.strip_prefix("rules[")?.split(']').next()?;
    plan.rules.get(index.parse::<usize>().ok()?)
}

fn scope(plan: &Plan) -> Yaml {
    if plan.cluster.is_some() { "cluster" } else { "node" }.into()
}

/// What a bucket saves where nothing is said of it; `None`: no whole number, or there is no bucket.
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
