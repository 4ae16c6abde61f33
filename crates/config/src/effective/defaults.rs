//! Defaults that depend on other settings. No default is shown for a key that would conflict with
//! another key, or that would change behavior if it were set explicitly.

use tidegate_base::health::{CheckPlan, OutlierPlan};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::PoolPlan;
use tidegate_proxy::upstream::plan::{DEFAULT_CONNECT_ATTEMPTS, MYSQL_PORT};

use crate::file::{
    Authorization, File, HealthCheck, Mapping, PATRONI_PORT, ROLE_INTERVAL, Retries, Rule,
    Upstream, Yaml,
};
use crate::plan::Plan;
use crate::scalars::ConfigScalar as _;

/// The value to show for a key that is not set.
pub(super) enum ShownDefault {
    /// The default from the file types.
    Default,
    /// A specific value.
    Value(Yaml),
    /// A value derived from other settings. Setting it explicitly would have the same effect but
    /// change the digest, so nodes would appear to have different configurations.
    Derived(Yaml),
    /// `auto`, with the value that it selects. Writing that value would change the behavior.
    Auto(Yaml),
    /// No value is shown.
    Nothing,
}

/// Switches and special-purpose settings that are shown only if the file sets them.
const OPT_IN_KEYS: &[&str] = &[
    "drill",
    "forward_client_cert",
    "forwarding",
    "from_routes",
    "hash_ignore_port",
    "jwks_allow_http",
    "keep_port",
    "max_background_orders",
    "not_tls",
    "order",
    "prefer_zone",
    "preserve_client_ip",
    "ready_when_locked_out",
    "shared_config",
    "strict_sni",
];

/// The value to show for `key` in the section `field`, whose explicit settings are `written`.
pub(super) fn shown_default(
    key: &str,
    field: &str,
    written: &Mapping,
    plan: &Plan,
) -> ShownDefault {
    let has = |key: &str| written.contains_key(key);
    // Use the last path segment: `rules[3].routes[0]` is a route.
    let section = field.rsplit('.').next().unwrap_or_default();
    let section = section.split('[').next().unwrap_or_default();
    // The settings of an upstream with groups are in the upstreams that it lists.
    if section == "upstreams" && has("groups") {
        return ShownDefault::Nothing;
    }
    let is_default_auto = matches!(
        (section, key),
        ("rules" | "upstreams", "connect_attempts" | "panic_threshold")
            | ("outlier", "failures")
            | ("health_check", "timeout")
    );
    if is_default_auto && has_value(written, key, "auto") {
        return ShownDefault::Value("auto".into());
    }
    if let Some(shown) = standby_default((section, key), field, written, plan) {
        return shown;
    }
    if let Some(shown) = commented_default(section, key, field, plan) {
        return if has(key) { ShownDefault::Nothing } else { shown };
    }
    match (section, key) {
        _ if OPT_IN_KEYS.contains(&key) => ShownDefault::Nothing,
        // On MySQL's port, writing the section would turn on a check.
        ("rules" | "upstreams", "health_check")
            if !has(key) && any_pool_at(field, plan, is_unchecked_mysql) =>
        {
            ShownDefault::Nothing
        }
        // For an explicitly set key, the plan holds the configured value rather than a default.
        ("", "workers") | ("cluster", "node_name") | ("rules", "name" | "slow_start")
            if has(key) =>
        {
            ShownDefault::Nothing
        }
        ("", "workers") => ShownDefault::Value((plan.workers as u64).into()),
        ("", "state_dir") => plan.default_state_dir().map_or(ShownDefault::Default, |dir| {
            ShownDefault::Derived((&*dir.to_string_lossy()).into())
        }),
        ("cluster", "node_name") => match &plan.cluster {
            Some(cluster) => ShownDefault::Value((&*cluster.node_name.0).into()),
            None => ShownDefault::Nothing,
        },
        ("rules", _) => match rule_at(field, plan) {
            Some(rule) => rule_default(key, written, rule),
            None => ShownDefault::Default,
        },
        ("tls", "min_version") => {
            match has("min_version") || has_value(written, "mode", "passthrough") {
                true => ShownDefault::Default,
                false => ShownDefault::Value("1.2".into()),
            }
        }
        ("tls", "client_auth") if has("client_ca") => ShownDefault::Value("required".into()),
        ("authorization", "default") if !has(key) => authorization_default(written),
        ("rate_limit", "type") if !has(key) => ShownDefault::Derived("token_bucket".into()),
        ("rate_limit", "scope") if !has(key) => ShownDefault::Derived(default_scope(plan)),
        ("rate_limit", "headers") => ShownDefault::Value(false.into()),
        ("rate_limit", "burst") if !has(key) => {
            default_burst(written).map_or(ShownDefault::Nothing, ShownDefault::Derived)
        }
        ("backend_connection_limit", "adaptive") => ShownDefault::Value(false.into()),
        ("retries", "on") => {
            let causes = Retries::default().on.into_iter().flatten();
            ShownDefault::Value(Yaml::Sequence(
                causes.map(|cause| cause.0.keyword().into()).collect(),
            ))
        }
        ("health_check", "timeout") => check_timeout_default(written),
        ("health_check", "on_down") => ShownDefault::Value("keep".into()),
        // These keys apply only to cookie-based sticky sessions.
        ("sticky", "name" | "ttl" | "path" | "domain" | "secure" | "same_site") => only_if(
            written.get("by").and_then(Yaml::as_str).is_none_or(|by| by.starts_with("cookie")),
        ),
        ("auth", "client_headers") if has("sign_in") && !has(key) => {
            ShownDefault::Derived(Yaml::Sequence(vec!["Set-Cookie".into()]))
        }
        // These keys apply only to forward authentication.
        ("auth", "timeout" | "backend_headers" | "client_headers") => only_if(has("forward")),
        ("tls", "client_crl_max_stale") => only_if(has("client_crl")),
        ("jwt", "jwks_refresh" | "jwks_max_stale") => {
            only_if(!has("jwks_file") && !has("secret_file"))
        }
        ("circuit_breaker", "min_requests") => only_if(has("error_rate")),
        ("circuit_breaker", "open_for") => {
            only_if(has("error_rate") || written.get("failures") != Some(&0_u64.into()))
        }
        _ => ShownDefault::Default,
    }
}

fn authorization_default(written: &Mapping) -> ShownDefault {
    let section = serde_yaml::from_value::<Authorization>(written.clone().into());
    let permission = section.and_then(|section| serde_yaml::to_value(section.default_permission()));
    permission.map_or(ShownDefault::Nothing, ShownDefault::Derived)
}

/// The default to show for the `timeout` of the health check that is `written`.
fn check_timeout_default(written: &Mapping) -> ShownDefault {
    let Ok(check) = serde_yaml::from_value::<HealthCheck>(written.clone().into()) else {
        return ShownDefault::Nothing;
    };
    match check.derived_timeout() {
        None => ShownDefault::Value(CheckPlan::default().timeout.canonical().into()),
        Some(_) if written.contains_key("timeout") => ShownDefault::Nothing,
        Some(timeout) => ShownDefault::Auto(timeout.canonical().into()),
    }
}

/// The defaults that `health_check.role` and `balance: active_standby` change.
fn standby_default(
    section_and_key: (&str, &str),
    field: &str,
    written: &Mapping,
    plan: &Plan,
) -> Option<ShownDefault> {
    Some(match section_and_key {
        ("health_check", "interval") if written.contains_key("role") => {
            ShownDefault::Value(ROLE_INTERVAL.canonical().into())
        }
        // Neither keyword has the effect of this default.
        ("health_check", "on_down") if written.contains_key("role") => ShownDefault::Nothing,
        ("health_check", "port") if has_value(written, "type", "patroni") => {
            ShownDefault::Value(u64::from(PATRONI_PORT).into())
        }
        ("health_check", "on_down") | ("outlier", "failures")
            if any_pool_at(field, plan, PoolPlan::has_standbys) =>
        {
            ShownDefault::Nothing
        }
        ("rules" | "upstreams", "balance")
            if !written.contains_key("balance")
                && written.get("health_check").is_some_and(|check| check["role"] == "primary") =>
        {
            ShownDefault::Derived("active_standby".into())
        }
        _ => return None,
    })
}

/// Whether the settings at `field` can belong to a pool that meets the `condition`.
fn any_pool_at(field: &str, plan: &Plan, condition: fn(&PoolPlan) -> bool) -> bool {
    if let Some(rule) = rule_at(field, plan) {
        return rule.pool_uses().any(condition);
    }
    let mut pools = plan.rules.iter().flat_map(|rule| rule.pool_uses());
    pools.any(|pool| pool.upstream.is_some() && condition(pool))
}

fn is_unchecked_mysql(pool: &PoolPlan) -> bool {
    pool.check.kind.is_none()
        && pool.backends.iter().any(|backend| backend.address.port == MYSQL_PORT)
}

/// The default of a pool setting that can be shown only as a comment.
fn commented_default(section: &str, key: &str, field: &str, plan: &Plan) -> Option<ShownDefault> {
    let shown = match (section, key) {
        ("outlier", "failures") => {
            return Some(ShownDefault::Auto(OutlierPlan::default().failures.into()));
        }
        ("rules" | "upstreams", "connect_attempts") => {
            ShownDefault::Auto(DEFAULT_CONNECT_ATTEMPTS.into())
        }
        ("rules" | "upstreams", "panic_threshold") => ShownDefault::Auto("0%".into()),
        ("rules" | "upstreams", "connect_retry_for") => {
            ShownDefault::Derived(Rule::default().connect_retry_for.0.canonical().into())
        }
        ("rules" | "upstreams", "dns_refresh" | "dns_expire_after") => {
            ShownDefault::Derived("auto".into())
        }
        _ => return None,
    };
    // Upstreams do not inherit the pool settings of a rule.
    if rule_at(field, plan).is_some_and(relies_on_upstreams) {
        return None;
    }
    Some(shown)
}

fn has_value(written: &Mapping, key: &str, word: &str) -> bool {
    written.get(key).and_then(Yaml::as_str) == Some(word)
}

fn only_if(applies: bool) -> ShownDefault {
    if applies { ShownDefault::Default } else { ShownDefault::Nothing }
}

/// The default to show for the rule-level `key`. `written` has the rule's explicit settings.
fn rule_default(key: &str, written: &Mapping, rule: &RuleSpec) -> ShownDefault {
    match key {
        _ if Upstream::pool_keys().any(|name| name == key) && relies_on_upstreams(rule) => {
            ShownDefault::Nothing
        }
        "name" => ShownDefault::Derived((&*rule.name.0).into()),
        "http" if rule.http.is_some() => {
            File::http_defaults().map_or(ShownDefault::Nothing, ShownDefault::Value)
        }
        "http" => ShownDefault::Nothing,
        // The default depends on `balance`, whereas an explicit value applies to every route.
        "slow_start" => {
            ShownDefault::Derived(format!("{}ns", rule.pool.slow_start.as_nanos()).into())
        }
        "backup_policy" => only_if(rule.pool.backends.iter().any(|backend| backend.backup)),
        // Hash-based sticky sessions determine the balancing algorithm.
        "balance" => match written.get("sticky").and_then(|sticky| sticky.get("by")) {
            Some(by) if by.as_str() != Some("cookie") => ShownDefault::Nothing,
            _ => ShownDefault::Default,
        },
        _ => ShownDefault::Default,
    }
}

/// Whether the rule's default backends, or all backends of its routes, come from upstreams.
fn relies_on_upstreams(rule: &RuleSpec) -> bool {
    let mut pools =
        rule.pool_uses().filter(|pool| !pool.is_mirror && !pool.backends.is_empty()).peekable();
    rule.pool.upstream.is_some()
        || pools.peek().is_some() && pools.all(|pool| pool.upstream.is_some())
}

/// The rule that contains `field`.
pub(super) fn rule_at<'p>(field: &str, plan: &'p Plan) -> Option<&'p RuleSpec> {
    let index = field.strip_prefix("rules[")?.split(']').next()?;
    plan.rules.get(index.parse::<usize>().ok()?)
}

fn default_scope(plan: &Plan) -> Yaml {
    if plan.cluster.is_some() { "cluster" } else { "node" }.into()
}

/// The default burst of a token bucket. `None` if it is not an integer or there is no bucket.
fn default_burst(written: &Mapping) -> Option<Yaml> {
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
