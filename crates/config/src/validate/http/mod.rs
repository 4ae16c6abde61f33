//! Validation of the options and routes of an HTTP rule.

mod action;
mod auth;
mod claim_headers;
mod compression;
pub(super) mod conditions;
mod headers;
mod http3;
mod jwt;
mod jwt_keys;
mod keys_file;
mod matches;
pub(super) mod mirror;
mod names;
mod nested_match;
mod oidc;
mod options;
mod pages;
pub(super) mod regex_budget;
mod regex_limit;
mod retries;
mod route;
mod route_list;
mod status_headers;
mod sticky;
mod user_limits;

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_proxy::plan::http_plan::HttpPlan;
use tidegate_proxy::upstream::PoolPlan;

pub(super) use self::matches::route_match;
use self::options::OptionsPlanner;
use self::route_list::RouteList;
pub(super) use self::sticky::{apply_sticky_policy, uses_hashing};
use super::context::{FileContext, RuleContext};
use super::limits::quotas;
use super::pool::backends::DefaultTls;
use super::route_context::{Inherited, RouteRecord};
use super::{Diagnostics, limits};
use crate::file;

/// The backends of a rule, without its routes.
pub(super) struct RuleBackends<'a> {
    /// The pool that the rule's own keys describe. Routes inherit its settings.
    pub(super) inline: &'a PoolPlan,
    /// The pools for requests without a route: one, or one for each group of the rule's upstream.
    pub(super) pools: &'a [&'a PoolPlan],
    pub(super) tls: &'a DefaultTls,
}

/// Builds the HTTP plan of a rule: first the rule's own settings, then each route, and last the
/// settings and checks that depend on all routes.
pub(super) fn plan<'f>(
    rule: &'f file::Rule,
    backends: &RuleBackends<'_>,
    file: &FileContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (HttpPlan, Vec<RouteRecord<'f>>) {
    let planner = OptionsPlanner::new(file, context, diagnostics);
    let base = without_routes(backends.pools, &planner, file, context, diagnostics);
    let inherited = Inherited {
        pool: PoolPlan {
            backends: Vec::new(),
            check_ports: HashMap::new(),
            ..backends.inline.clone()
        },
        tls: backends.tls,
        http: &base,
        hash_by: planner.filters.hash_by.clone(),
        sticky: rule.sticky.as_ref(),
        auth: rule.auth.as_deref(),
        cache: rule.cache.as_ref(),
        mirror: rule.mirror.as_deref(),
        parent: None,
    };

    let RouteList { plans: routes, records, matches } =
        RouteList::build(&rule.routes, &planner, &inherited, context, diagnostics);
    conditions::check(&routes, &records, diagnostics);
    matches.check(&routes, &records, base.options.path_matching, diagnostics);
    if matches.has_catch_all() {
        warn_about_default_backends(backends.inline, context, diagnostics);
    }

    let mirrors = mirror::plans(backends.pools, &records, file, context, diagnostics);
    let mut http = HttpPlan { routes, mirrors, ..base };
    http.cache_size = planner.filters.cache_size(&http);
    auth::reserve_headers(&mut http);
    oidc::share_used_claims(&mut http);
    oidc::check_allowed_users(&http, &records, context, diagnostics);

    let auth = http.all_options().filter_map(|options| options.auth.as_ref());
    auth::check_headers(&rule.request_headers, auth, context, diagnostics);
    user_limits::check(&records, context, diagnostics);
    planner.filters.check(&mut http, backends.pools, &records, context, diagnostics);
    (http, records)
}

/// Builds the settings of the rule itself. `pools` has its default backends.
fn without_routes(
    pools: &[&PoolPlan],
    planner: &OptionsPlanner,
    file: &FileContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HttpPlan {
    let rule = context.rule;
    if rule.rewrite_prefix.is_some() && rule.strip_prefix.is_none() {
        let message = "there is no prefix to replace";
        diagnostics.error(&context.field("rewrite_prefix"), message, "add `strip_prefix:`");
    }
    let request_headers =
        headers::plan(&rule.request_headers, "request_headers", context, diagnostics);
    let response_headers =
        headers::plan(&rule.response_headers, "response_headers", context, diagnostics);
    HttpPlan {
        options: Arc::new(planner.for_rule(pools, &response_headers, context, diagnostics)),
        rate_limits: limits::rate_limits(&rule.rate_limit, context, diagnostics),
        shared_limits: quotas::shared_limits(context, diagnostics),
        quotas: quotas::for_rule(context, diagnostics),
        trusted_proxies: file.trusted_proxies.clone(),
        request_headers,
        response_headers,
        strip_prefix: rule.strip_prefix.clone(),
        rewrite_prefix: rule.rewrite_prefix.clone(),
        ..HttpPlan::default()
    }
}

/// Warns about the default backends of a rule in which one route matches every request.
fn warn_about_default_backends(
    inline: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if !inline.backends.is_empty() {
        let message = "receive no traffic, because a route without `match` matches every request";
        let hint = "add `match:` to that route, or remove these backends";
        diagnostics.warn(&context.field("backends"), message, hint);
    }
    if context.rule.upstream.is_some() {
        let message = "has no effect, because a route without `match` matches every request";
        let hint = "add `match:` to that route, or remove it";
        diagnostics.warn(&context.field("upstream"), message, hint);
    }
}
