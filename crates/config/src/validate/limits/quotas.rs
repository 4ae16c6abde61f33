//! Validation of rate limit overrides, shared limits and the cost of a route.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::common::{LimitId, RuleName};
use tidegate_limits::Algorithm;
use tidegate_limits::request_limits::{MAX_REQUEST_LIMITS, OverridePlan, RequestLimitPlan};
use tidegate_proxy::plan::http_plan::{QuotaSettings, SharedLimit};

use super::plans::override_syntax;
use super::rates;
use super::windows::{check_bursts, check_file, check_window};
use crate::error::{Problem, quote};
use crate::file::{self, Items, LimitKey, RateLimit};
use crate::referenced_files::overrides::{self, OverrideReader};
use crate::schema_check::nearest;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteContext;
use crate::validate::{Diagnostics, limits};

/// Builds the settings for a rule's own limits.
pub(in crate::validate) fn for_rule(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> QuotaSettings {
    let count = context.rule.rate_limit.iter().flatten().count();
    if count > MAX_REQUEST_LIMITS {
        let message = format!("{count} rate limits apply to one request");
        let hint = format!("keep at most {MAX_REQUEST_LIMITS}");
        diagnostics.unsafe_setting(&context.field("rate_limit"), message, hint);
    }
    let overrides = list_overrides(&context.rule.rate_limit, context, diagnostics);
    QuotaSettings { overrides, ..QuotaSettings::default() }
}

/// Builds the settings of a route, whose `rate_limit` key gave `own_limits`.
pub(in crate::validate) fn for_route(
    own_limits: &[RequestLimitPlan],
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> QuotaSettings {
    let RouteContext { config: route, position: context, inherited, .. } = route;
    let shared = &inherited.http.shared_limits;
    // Only a parent route passes on shared limits or a cost.
    let base = &inherited.http.quotas;
    let skips_user_limits = route.skip_user_limits == Some(true);
    let settings = QuotaSettings { skips_user_limits, ..QuotaSettings::default() };
    let mut of_parent = base.shared_limits.clone();
    of_parent.retain(|index| settings.inherits(&shared[*index].plan));
    let mut limits = Vec::from_iter(&inherited.http.rate_limits);
    limits.retain(|limit| settings.inherits(limit));
    if skips_user_limits
        && of_parent == base.shared_limits
        && limits.len() == inherited.http.rate_limits.len()
    {
        let message = "has no effect, because the route inherits no limit by user, claim or plan";
        diagnostics.warn(&context.field("skip_user_limits"), message, "remove it");
    }
    let mut shared_limits = used_limits(route, shared, context, diagnostics);
    shared_limits.retain(|index| !of_parent.contains(index));
    shared_limits.extend(of_parent);
    limits.extend(own_limits.iter().chain(shared_limits.iter().map(|index| &shared[*index].plan)));
    if !shared_limits.is_empty() && limits.len() > MAX_REQUEST_LIMITS {
        let message =
            format!("{} rate limits apply to one request, including the rule's", limits.len());
        let hint = format!("keep at most {MAX_REQUEST_LIMITS}");
        diagnostics.error(&context.field("use_limits"), message, hint);
    }
    if let Some(cost) = route.cost {
        check_cost(cost, &limits, &context.field("cost"), diagnostics);
    } else if base.cost > 1 && !(own_limits.is_empty() && route.use_limits.is_empty()) {
        // The inherited cost must also fit the limits that this route adds.
        check_cost(base.cost, &limits, &context.field("cost"), diagnostics);
    }
    let overrides = list_overrides(&route.rate_limit, context, diagnostics);
    QuotaSettings { cost: route.cost.unwrap_or(base.cost), overrides, shared_limits, ..settings }
}

/// Builds the enabled limits under `shared_limits`.
pub(in crate::validate) fn shared_limits(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<SharedLimit> {
    let mut shared = Vec::new();
    let has_overrides =
        context.rule.shared_limits.values().flatten().any(|limit| !limit.overrides.is_empty());
    for (name, limit) in &context.rule.shared_limits {
        let Some(limit) = limit else { continue };
        let key = format!("shared_limits.{name}");
        let routes = context.rule.all_routes();
        if routes.flat_map(|route| route.use_limits.iter().flatten()).all(|used| used != name) {
            if has_overrides && limit.key == LimitKey::Client {
                // The name may be the API key of a wrongly indented override.
                let message = "a limit has no effect, because no route uses it";
                let hint =
                    "check the indentation under `overrides:`, or add `use_limits` to a route";
                diagnostics.warn(&context.field("shared_limits"), message, hint);
            } else {
                let hint = format!("add `use_limits: [{name}]` to a route, or remove the limit");
                diagnostics.warn(
                    &context.field(&key),
                    "has no effect, because no route uses it",
                    hint,
                );
            }
        }
        let overrides = limit_overrides(limit, &context.field(&key), diagnostics);
        if let Some(mut plan) = limits::request_limit(limit, &key, context, diagnostics) {
            plan.name = format!("{}#{name}", context.name).into();
            plan.limit.id = shared_limit_id(context.name, name);
            rates::record(plan.limit.id, limit, diagnostics);
            shared.push(SharedLimit { plan, overrides });
        }
    }
    shared
}

/// The ID of the shared limit `name`, from which the ID of its usage is derived.
fn shared_limit_id(rule: &RuleName, name: &str) -> LimitId {
    LimitId::of_rule(rule).part(&format!("shared_limits {name}"))
}

/// Resolves the names in `use_limits` to indexes into `shared`. Disabled limits are skipped.
fn used_limits(
    route: &file::Route,
    shared: &[SharedLimit],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<usize> {
    let (defined, field) = (&context.rule.shared_limits, context.field("use_limits"));
    let mut indexes = Vec::new();
    for name in route.use_limits.iter().flatten() {
        // The name of a shared limit's plan ends with `#` and the name from the file.
        let has_name =
            |limit: &SharedLimit| limit.plan.name.rsplit('#').next() == Some(name.as_str());
        let definition = format!("{}.shared_limits.{name}", context.rule_path);
        match shared.iter().position(has_name) {
            Some(index) if indexes.contains(&index) => {
                diagnostics.error(
                    &field,
                    format!("{} appears twice", quote(name)),
                    "keep one of them",
                );
            }
            Some(index) => indexes.push(index),
            // The limit is defined but has no plan, because it is disabled or invalid.
            None if diagnostics.positions.has(&definition) => {}
            None => {
                let hint = match nearest(name, defined.keys().map(String::as_str)) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => "define it under the rule's `shared_limits:`".to_owned(),
                };
                diagnostics.error(
                    &field,
                    format!("the rule has no shared limit {}", quote(name)),
                    hint,
                );
            }
        }
    }
    indexes
}

/// Checks that a request with `cost` fits a full bucket of each of its `limits`.
fn check_cost(
    cost: u32,
    limits: &[&RequestLimitPlan],
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if limits.is_empty() {
        let message = "has no effect, because no rate limit applies to the route";
        diagnostics.warn(field, message, "add `rate_limit:`, or remove `cost`");
    } else if limits.iter().all(|plan| plan.charge.is_some()) {
        diagnostics.warn(field, "has no effect on a limit with `charge`", "remove `cost`");
    }
    for plan in limits.iter().filter(|plan| plan.charge.is_none()) {
        let size = match plan.limit.algorithm {
            Algorithm::TokenBucket(quota) => quota.burst,
            Algorithm::FixedWindow { limit, .. } => limit.get().into(),
        };
        if f64::from(cost) > size {
            let message = format!(
                "the limit {} holds only {size} tokens, so it would reject every request",
                quote(&plan.name)
            );
            diagnostics.error(
                field,
                message,
                "lower `cost`, or raise that limit's `burst` or `limit`",
            );
        }
    }
}

/// Builds the overrides of each enabled limit in `rate_limit`.
fn list_overrides(
    limits: &Items<RateLimit>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Option<Arc<OverridePlan>>> {
    let is_list = diagnostics.positions.has(&context.field("rate_limit[0]"));
    let mut plans = Vec::new();
    for (i, limit) in limits.iter().enumerate() {
        let Some(limit) = limit else { continue };
        let key = if is_list { format!("rate_limit[{i}]") } else { "rate_limit".to_owned() };
        plans.push(limit_overrides(limit, &context.field(&key), diagnostics));
    }
    plans
}

/// Builds the overrides of the limit at `field`, and reads their file.
fn limit_overrides(
    limit: &RateLimit,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<OverridePlan>> {
    if limit.overrides.is_empty() && limit.overrides_file.is_none() {
        return None;
    }
    if limit.key == LimitKey::Rule {
        let message = "a limit with `key: rule` has one counter, so it cannot have overrides";
        diagnostics.error(
            &format!("{field}.key"),
            message,
            "write another key, or remove the overrides",
        );
        return None;
    }
    let syntax = override_syntax(limit);
    let (mut reader, mut inline, mut indexes) =
        (OverrideReader::new(&syntax), Vec::new(), HashMap::new());
    for (i, settings) in limit.overrides.iter().enumerate() {
        let Some(settings) = settings else { continue };
        let Some(key) = settings.key.as_deref().map(str::trim) else { continue };
        let field = format!("{field}.overrides[{i}]");
        check_window(settings.window.as_ref(), limit, &field, diagnostics);
        let result = match indexes.insert(reader.normalize(key), i) {
            Some(first) => Err(Problem::new(
                format!("has the same key as overrides[{first}]"),
                reader.duplicate_hint(key),
            )),
            None => reader.build(key, settings),
        };
        // A rejected value already has its own error.
        let is_rejected = |key: &&str| diagnostics.positions.is_rejected(&format!("{field}.{key}"));
        let has_error = diagnostics.positions.is_rejected(&field)
            || ["limit", "requests_per_second", "exempt"].iter().any(is_rejected);
        match result {
            Ok(key_override) => inline.push(key_override),
            Err(_) if has_error => {}
            Err(Problem { message, hint }) => diagnostics.error(&field, message, hint),
        }
    }
    let quotas = inline.iter().filter_map(|entry| Some(entry.quota.as_ref()?.algorithm));
    check_bursts(quotas, &format!("{field}.overrides"), diagnostics);
    let plan = OverridePlan { inline, file: None, from_file: Vec::new(), syntax };
    let Some(path) = &limit.overrides_file else { return Some(Arc::new(plan)) };
    let path = diagnostics.resolve_path(path);
    diagnostics.cache.fingerprints.record(&path);
    let problems = match overrides::with_file(&plan, &path) {
        Ok(plan) => {
            check_file(&plan, &format!("{field}.overrides_file"), diagnostics);
            return Some(Arc::new(plan));
        }
        Err(problems) => problems,
    };
    for Problem { message, hint } in problems {
        diagnostics.error(&format!("{field}.overrides_file"), message, hint);
    }
    None
}
