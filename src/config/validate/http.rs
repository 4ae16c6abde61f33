//! Validation of the options and routes of an HTTP rule.

mod auth;
mod compression;
mod headers;
mod http3;
mod jwt;
mod jwt_keys;
mod names;
mod pages;
mod regex_limit;
mod retries;
mod route;
mod sticky;
mod user_limits;

use std::iter;
use std::sync::Arc;

use ipnet::IpNet;

use self::names::name_routes;
pub(super) use self::route::{check_loops, route_match};
pub(super) use self::sticky::{apply_sticky_policy, uses_hashing};
use super::backends::DefaultTls;
use super::context::RuleContext;
use super::{Diagnostics, conditions, limits};
use crate::base::RuleName;
use crate::config::error::quote;
use crate::config::file::{self, BackendReuse, PathForm};
use crate::http::forward::ForwardedHeaders;
use crate::internal::proxy::http::find_shadowed;
use crate::internal::proxy::http_plan::{
    HttpOptions, HttpPlan, RouteAction, RouteMatch, RoutePlan,
};
use crate::internal::proxy::{HttpRule, ShadowedRoute};
use crate::internal::upstream::PoolPlan;
use crate::traffic::request_limits::MAX_REQUEST_LIMITS;

/// Builds the HTTP plan of a rule and its routes, and reports duplicate routes. `pool` and
/// `tls` belong to the rule, and are inherited by routes that do not override them.
pub(super) fn plan(
    pool: &PoolPlan,
    tls: &DefaultTls,
    trusted: &[IpNet],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HttpPlan {
    let rule = context.rule;
    let user_sources = jwt::UserSources::of(rule);
    jwt::check_required_claims(&rule.require_claims, rule.auth.as_deref(), context, diagnostics);
    let mut options = HttpOptions {
        error_pages: pages::plan(&rule.error_pages, &Arc::default(), context, diagnostics),
        sticky: rule
            .sticky
            .as_ref()
            .and_then(|sticky| sticky::plan(sticky, Some(rule.balance), &[], context, diagnostics)),
        auth: auth::plan(rule.auth.as_deref(), None, user_sources, context, diagnostics),
        http3: http3::plan(context, diagnostics),
        ..merge_options(&rule.http, &HttpOptions::default())
    };
    options.retries = retries::plan(rule.retries.as_ref(), &options, context, diagnostics);
    options.compression =
        compression::plan(rule.compression.as_ref(), &options, context, diagnostics);
    if rule.rewrite_prefix.is_some() && rule.strip_prefix.is_none() {
        let message = "there is no prefix to replace";
        diagnostics.error(&context.field("rewrite_prefix"), message, "add `strip_prefix:`");
    }
    let request_headers =
        headers::plan(&rule.request_headers, "request_headers", context, diagnostics);
    let response_headers =
        headers::plan(&rule.response_headers, "response_headers", context, diagnostics);
    let mut rule_plan = HttpPlan {
        options: Arc::new(options),
        rate_limits: Vec::new(),
        trusted_proxies: trusted.to_vec(),
        request_headers,
        response_headers,
        strip_prefix: rule.strip_prefix.clone(),
        rewrite_prefix: rule.rewrite_prefix.clone(),
        ..HttpPlan::default()
    };
    let pool_defaults = PoolPlan { backends: Vec::new(), ..pool.clone() };
    let names = name_routes(&rule.routes, context.path, diagnostics);
    let mut routes: Vec<RoutePlan> = Vec::with_capacity(rule.routes.len());
    conditions::check(context, diagnostics);
    let (mut matches, mut other_conditions, mut file_indexes) =
        (Vec::new(), Vec::new(), Vec::new());
    for (i, (config, name)) in rule.routes.iter().zip(names).enumerate() {
        let Some((config, name)) = config.as_ref().zip(name) else { continue };
        let path = format!("{}.routes[{i}]", context.path);
        let qualified_name = full_name(context.name, &name);
        let context = RuleContext { name: &qualified_name, path: &path, ..context };
        let base = RuleDefaults { pool: &pool_defaults, tls, rule: &rule_plan, user_sources };
        let route = route::plan(config, name, &base, context, diagnostics);
        if has_valid_match(&path, diagnostics) {
            matches.push(route.matches.clone());
            other_conditions.push(conditions::case_sensitive_plan(&config.matches));
            file_indexes.push(i);
        }
        // A missing redirect target has already been reported.
        let is_complete =
            !matches!(&route.action, RouteAction::Redirect { to, .. } if to.is_empty());
        if is_complete && let Err(error) = HttpRule::validate_route(&route) {
            diagnostics.error(
                &path,
                error.to_string(),
                "see docs/reference/routes.md for the syntax",
            );
        }
        let limit_count = rule.rate_limit.iter().flatten().count() + route.rate_limits.len();
        if limit_count > MAX_REQUEST_LIMITS {
            let message =
                format!("{limit_count} rate limits apply to one request, including the rule's");
            let hint = format!("keep at most {MAX_REQUEST_LIMITS}");
            diagnostics.error(&format!("{path}.rate_limit"), message, &hint);
        }
        routes.push(route);
    }
    regex_limit::check(file_indexes.iter().copied().zip(&matches), context, diagnostics);
    for ShadowedRoute { route, behind, part } in find_shadowed(&matches, &other_conditions) {
        let path = format!("{}.routes[{}]", context.path, file_indexes[route]);
        let other = file_indexes[behind];
        match part {
            None => {
                let message = format!("routes[{other}] matches the same requests");
                diagnostics.error(
                    &path,
                    message,
                    "keep one, and use `groups:` if both have backends",
                );
            }
            Some(part) => {
                let message = format!("routes[{other}] already matches {}", quote(&part));
                diagnostics.warn(
                    &format!("{path}.match"),
                    message,
                    "remove it from one of the routes",
                );
            }
        }
    }
    let has_catch_all = iter::zip(&matches, &other_conditions)
        .any(|(matches, conditions)| *matches == RouteMatch::default() && conditions.is_empty());
    if has_catch_all && !pool.backends.is_empty() {
        let message = "receive no traffic, because a route without `match` matches every request";
        let hint = "add `match:` to that route, or remove these backends";
        diagnostics.warn(&context.field("backends"), message, hint);
    }
    if has_catch_all && rule.upstream.is_some() {
        let message = "has no effect, because a route without `match` matches every request";
        diagnostics.warn(
            &context.field("upstream"),
            message,
            "add `match:` to that route, or remove it",
        );
    }
    rule_plan.routes = routes;
    let auth = rule_plan.all_options().filter_map(|options| options.auth.as_ref());
    auth::check_headers(&rule.request_headers, auth, context, diagnostics);
    auth::reserve_headers(&mut rule_plan);
    rule_plan.rate_limits = limits::rate_limits(&rule.rate_limit, context, diagnostics);
    user_limits::check(context, diagnostics);
    rule_plan
}

/// Returns the `rule`'s options if a route's `options` only repeat them, because a rule can have
/// thousands of routes.
pub(super) fn share_options(options: HttpOptions, rule: &Arc<HttpOptions>) -> Arc<HttpOptions> {
    // Equal pages or certificates can come from different files.
    let has_same_files = Arc::ptr_eq(&options.error_pages, &rule.error_pages)
        && options.auth.as_ref().map(Arc::as_ptr) == rule.auth.as_ref().map(Arc::as_ptr);
    if has_same_files && options == **rule { Arc::clone(rule) } else { Arc::new(options) }
}

/// The name that identifies a route in limits, health state, metrics and commands.
pub(super) fn full_name(rule: &RuleName, route: &str) -> RuleName {
    RuleName::from(format!("{rule}/{route}").as_str())
}

/// Whether the route's `match` has no rejected values. An incomplete match could falsely appear to
/// duplicate another route's.
fn has_valid_match(path: &str, diagnostics: &Diagnostics<'_>) -> bool {
    !diagnostics.positions.is_rejected(&format!("{path}.match"))
}

/// The settings that routes inherit from their rule.
struct RuleDefaults<'a> {
    /// The rule's pool, without its backends.
    pool: &'a PoolPlan,
    tls: &'a DefaultTls,
    /// The rule's plan, without its routes.
    rule: &'a HttpPlan,
    user_sources: jwt::UserSources,
}

/// Applies the settings in `http` on top of `base`.
fn merge_options(http: &file::Http, base: &HttpOptions) -> HttpOptions {
    let duration_or =
        |value: &Option<file::Scalar<_>>, base| value.as_ref().map_or(base, |value| value.0);
    HttpOptions {
        normalize_path: http.path.map_or(base.normalize_path, |path| path == PathForm::Normalize),
        rejects_ambiguous: http.reject_ambiguous.unwrap_or(base.rejects_ambiguous),
        reuse_backends: http
            .backend_reuse
            .map_or(base.reuse_backends, |reuse| reuse == BackendReuse::Idle),
        max_body: match &http.max_body {
            Some(size) => Some(size.0.0).filter(|size| *size > 0),
            None => base.max_body,
        },
        max_header: http.max_header.as_ref().map_or(base.max_header, |size| size.0.0 as usize),
        header_timeout: duration_or(&http.header_timeout, base.header_timeout),
        request_timeout: duration_or(&http.request_timeout, base.request_timeout),
        first_byte_timeout: duration_or(&http.first_byte_timeout, base.first_byte_timeout),
        keep_alive: duration_or(&http.keep_alive, base.keep_alive),
        max_streams: http.max_streams.unwrap_or(base.max_streams),
        allow_methods: match &http.allow_methods {
            Some(methods) => methods.iter().flatten().cloned().collect(),
            None => base.allow_methods.clone(),
        },
        disclosure: match &http.forwarded_headers {
            Some(names) => {
                let mut disclosure = ForwardedHeaders::NONE;
                names.iter().flatten().for_each(|name| _ = disclosure.enable(name));
                disclosure
            }
            None => base.disclosure,
        },
        request_buffer: http
            .request_buffer
            .as_ref()
            .map_or(base.request_buffer, |size| size.0.0 as usize),
        ..base.clone()
    }
}
