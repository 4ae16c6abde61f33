//! Builds the plan of a route.

use tidegate_http::uri::path::replace_prefix;
use tidegate_limits::request_limits::MAX_REQUEST_LIMITS;
use tidegate_limits::{AuthorizationPlan, Rates};
use tidegate_proxy::HttpRule;
use tidegate_proxy::plan::GroupSource;
use tidegate_proxy::plan::http_plan::{ParentLink, PathMatch, RouteAction, RouteMatch, RoutePlan};

use super::action::{PoolSettings, has_action, inherited_action, route_action};
use super::matches::route_match;
use super::options::OptionsPlanner;
use super::{headers, nested_match};
use crate::file;
use crate::validate::context::RuleContext;
use crate::validate::filters::{self, FilterInputs};
use crate::validate::limits::quotas;
use crate::validate::pool::{settings, upstreams};
use crate::validate::route_context::RouteContext;
use crate::validate::{Diagnostics, access_log, authorization, limits};

/// Builds the complete plan of one route, and the pool settings that its nested routes inherit.
pub(super) fn plan(
    planner: &OptionsPlanner,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (RoutePlan, PoolSettings) {
    let RouteContext { config, position: context, inherited, .. } = route;
    let bandwidth = limits::bandwidth(config.bandwidth_limit.as_ref(), context, diagnostics);
    let pool = PoolSettings::new(bandwidth, route, diagnostics);
    let shares_action = inherited.parent.is_some() && !has_action(context, diagnostics);
    let action = match route.parent_plan() {
        Some(parent) if shares_action => {
            inherited_action(&parent.action, &pool, route, diagnostics)
        }
        _ => route_action(&pool, route, diagnostics),
    };
    let group_source = match (route.parent_plan(), config.upstream.as_deref()) {
        (Some(parent), _) if shares_action => parent.group_source.clone(),
        (_, Some(name)) if upstreams::has_groups(name, diagnostics) => {
            GroupSource { upstream: Some(name.into()), split_version: 0 }
        }
        _ => GroupSource::default(),
    };
    let mut matches = route_match(&config.matches, &context.field("match"), diagnostics);
    let mut rewrite = None;
    if let Some(parent) = route.parent_plan() {
        nested_match::narrow(&mut matches, parent, context, diagnostics);
        let has_prefix = config.strip_prefix.is_some() || config.rewrite_prefix.is_some();
        if !has_prefix && !action.groups().is_empty() {
            rewrite.clone_from(&parent.rewrite);
        }
    }
    let (strip_prefix, rewrite_prefix) = effective_prefixes(&matches, route, diagnostics);
    let authorization = route_authorization(route, diagnostics);

    let own_edits = headers::plan(&config.request_headers, "request_headers", context, diagnostics);
    let request_headers = headers::merge(&inherited.http.request_headers, &own_edits);
    let own_edits =
        headers::plan(&config.response_headers, "response_headers", context, diagnostics);
    let response_headers = headers::merge(&inherited.http.response_headers, &own_edits);

    let inputs = FilterInputs {
        matches: &matches,
        action: &action,
        response_headers: &response_headers,
        strips_prefix: strip_prefix.is_some(),
    };
    let options = planner.for_route(&inputs, route, diagnostics);
    let rate_limits = limits::rate_limits(&config.rate_limit, context, diagnostics);
    let plan = RoutePlan {
        name: route.name.to_owned(),
        parent: inherited.parent.map(|parent| ParentLink { index: parent.index, shares_action }),
        rewrite: filters::rewrite(config, &matches, context, diagnostics).or(rewrite),
        matches,
        action,
        group_source,
        strip_prefix,
        rewrite_prefix,
        request_headers,
        response_headers,
        quotas: quotas::for_route(&rate_limits, route, diagnostics),
        rate_limits,
        caps: limits::connection_limits(&config.connection_limit, context, diagnostics),
        queue: limits::queue(&config.connection_limit, context, diagnostics),
        bandwidth,
        access: diagnostics.networks.access(&config.access),
        authorization,
        access_log: access_log::for_route(route, diagnostics),
        options,
    };
    // The errors of a parent would otherwise be repeated for each of its nested routes.
    if !inherited.parent.is_some_and(|parent| parent.has_errors) {
        check(&plan, route, diagnostics);
    }
    (plan, pool)
}

/// Checks the backends that the route's `authorization` names. The section also applies to the
/// backends of its `nested` routes.
pub(super) fn check_authorized_backends(
    plan: &RoutePlan,
    nested: &[RoutePlan],
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(config) = route.config.authorization.as_ref() else { return };
    let groups = nested.iter().chain([plan]).flat_map(|plan| plan.action.groups());
    let backends: Vec<_> = groups.flat_map(|group| group.pool.backends.clone()).collect();
    authorization::check_backends(config, &backends, route.position, diagnostics);
}

/// Reports the errors that only the finished plan shows.
fn check(plan: &RoutePlan, route: RouteContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let context = route.position;
    // A missing redirect target has already been reported.
    let is_complete = !matches!(&plan.action, RouteAction::Redirect { to, .. } if to.is_empty());
    if is_complete && let Err(error) = HttpRule::validate_route(plan) {
        let hint = "see docs/reference/routes.md for the syntax";
        diagnostics.error(context.path, error.to_string(), hint);
    }
    let limit_count = context.rule.rate_limit.iter().flatten().count()
        + route.parent_plan().map_or(0, |parent| parent.rate_limits.len())
        + plan.rate_limits.len();
    if limit_count > MAX_REQUEST_LIMITS {
        let message =
            format!("{limit_count} rate limits apply to one request, including the rule's");
        let hint = format!("keep at most {MAX_REQUEST_LIMITS}");
        diagnostics.error(&context.field("rate_limit"), message, hint);
    }
    if !plan.inherits_action() {
        settings::check_route(&plan.action, route, diagnostics);
    }
    check_bandwidth_levels(plan, route, diagnostics);
}

/// Reports an error if a nested route, its parent and the rule all limit the client's bandwidth,
/// because at most two such limits can pace a body.
fn check_bandwidth_levels(
    plan: &RoutePlan,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let context = route.position;
    if plan.bandwidth.client != Rates::default()
        && route.parent_plan().is_some_and(|parent| parent.bandwidth.client != Rates::default())
        && context.rule.bandwidth_limit.is_some()
        && diagnostics.positions.has(&format!("{}.bandwidth_limit.client", context.rule_path))
    {
        let message = "the rule and the parent route already limit each client's bandwidth";
        let hint = "keep the limit on at most two of the three levels";
        diagnostics.error(&context.field("bandwidth_limit.client"), message, hint);
    }
}

/// Builds the route's own `authorization`, if it has that section.
fn route_authorization(
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<AuthorizationPlan> {
    let (config, context) = (route.config.authorization.as_ref()?, route.position);
    authorization::require_identity(context, "authorization", diagnostics);
    Some(authorization::plan(config, &[], context, diagnostics))
}

/// Returns `strip_prefix` and `rewrite_prefix`. A route that changes the path itself inherits neither.
fn effective_prefixes(
    matches: &RouteMatch,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (Option<String>, Option<String>) {
    let RouteContext { config, position: context, inherited, .. } = route;
    let (strip, rewrite) = prefixes(config, matches, context, diagnostics);
    if strip.is_none() && rewrite.is_none() && config.rewrite.is_none() {
        return (inherited.http.strip_prefix.clone(), inherited.http.rewrite_prefix.clone());
    }
    // Conflicting path keys have their own error, and `matches` has only one of them.
    let has_path_conflict =
        !config.matches.path.is_empty() && !config.matches.path_prefix.is_empty();
    if !has_path_conflict
        && let Some(prefix) = &strip
        && !can_start_with(&matches.paths, prefix)
    {
        let message = "none of the route's paths start with this prefix";
        let hint = "write a prefix of the paths in `match`";
        diagnostics.error(&context.field("strip_prefix"), message, hint);
    }
    (strip, rewrite)
}

/// Whether a request that matches `paths` can have a path that starts with `prefix`. An empty list
/// matches every path, and a regular expression is assumed to be able to match.
fn can_start_with(paths: &[PathMatch], prefix: &str) -> bool {
    let can_match = |path: &PathMatch| match path {
        PathMatch::Regex(_) => true,
        PathMatch::Exact(path) => replace_prefix(path, prefix, "").is_some(),
        PathMatch::Prefix(path) => {
            replace_prefix(path, prefix, "").is_some() || replace_prefix(prefix, path, "").is_some()
        }
    };
    paths.is_empty() || paths.iter().any(can_match)
}

/// Returns the route's own `strip_prefix` and `rewrite_prefix`. If only `rewrite_prefix` is
/// set, the matched `path_prefix` is stripped.
fn prefixes(
    route: &file::Route,
    matches: &RouteMatch,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (Option<String>, Option<String>) {
    let matched = match (&*route.matches.path_prefix, &*matches.paths) {
        _ if route.rewrite_prefix.is_none() => None,
        ([prefix], _) => prefix.as_ref(),
        // A nested route can take its prefix from its parent.
        ([], [PathMatch::Prefix(prefix)]) => Some(prefix),
        _ => None,
    };
    let strip = route.strip_prefix.as_ref().or(matched).cloned();
    if route.rewrite_prefix.is_some() && strip.is_none() {
        let (message, hint) = match route.matches.path_prefix.len() {
            0 | 1 => (
                "there is no prefix to replace",
                "add `strip_prefix:`, or `path_prefix:` to the `match:`",
            ),
            _ => (
                "the route matches several prefixes, but only one can be replaced",
                "add `strip_prefix:`, or write one route per prefix",
            ),
        };
        diagnostics.error(&context.field("rewrite_prefix"), message, hint);
    }
    (strip, route.rewrite_prefix.clone())
}
