//! Builds the filter settings, which are stored separately from the released plan types.

mod auto_ban;
mod cache;
mod client_cert;
mod cors;
mod rewrites;
mod shadowing;

use std::collections::HashMap;
use std::sync::Arc;

use super::context::RuleContext;
use super::{Diagnostics, conditions, quotas};
use crate::base::RuleName;
use crate::config::file::{self, File};
use crate::internal::proxy::RulePlan;
use crate::internal::proxy::http::filter::sign_in::SignInUrl;
use crate::internal::proxy::http::filter::{FilterSettings, RuleFilterSettings};
use crate::internal::proxy::http_plan::RoutePlan;
use cache::CacheContext;

/// The settings of each HTTP rule. `rules` has each rule's plan with its index in the file.
pub(super) fn plans(
    file: &File,
    rules: &[(usize, RulePlan)],
    diagnostics: &mut Diagnostics<'_>,
) -> HashMap<RuleName, RuleFilterSettings> {
    let mut plans = HashMap::new();
    let exemptions = auto_ban::exemptions(file);
    for (i, plan) in rules.iter().filter(|(_, plan)| plan.http.is_some()) {
        let Some(rule) = &file.rules[*i] else { continue };
        let (path, clustered) = (format!("rules[{i}]"), file.cluster.is_some());
        let context =
            RuleContext { rule, rule_path: &path, name: &plan.name, path: &path, clustered };
        let cache = CacheContext::new(file, plan, context, diagnostics);
        let shared_limits = quotas::shared_limits(context, diagnostics);
        let rule_limits = plan.http.as_ref().map_or(&[][..], |http| &http.rate_limits[..]);
        let mut base = for_rule(&cache, context, diagnostics);
        base.auto_bans = auto_ban::plans(&rule.auto_ban, &exemptions, context, diagnostics);
        let mut routes = Vec::with_capacity(rule.routes.len());
        // The plan also omits rejected routes, so the indexes agree.
        let route_configs = rule.routes.iter().enumerate();
        let route_configs = route_configs.filter_map(|(j, route)| Some((j, route.as_ref()?)));
        for ((j, route), route_plan) in
            route_configs.zip(plan.http.iter().flat_map(|http| &http.routes))
        {
            let name = super::http::full_name(&plan.name, &route_plan.name);
            let context =
                RuleContext { name: &name, path: &format!("{path}.routes[{j}]"), ..context };
            let mut settings =
                for_route((route, route_plan), (&base, &cache), context, diagnostics);
            let limits = (rule_limits, &shared_limits[..]);
            settings.quotas = quotas::for_route((route, route_plan), limits, context, diagnostics);
            settings.auto_bans.extend(auto_ban::plans(
                &route.auto_ban,
                &exemptions,
                context,
                diagnostics,
            ));
            routes.push(settings);
        }
        let is_cached = routes.iter().chain([&base]).any(|settings| settings.cache.is_some());
        let cache_size = is_cached.then_some(cache.max_size);
        let settings = RuleFilterSettings { rule: base, routes, cache_size, shared_limits };
        if let Some(http) = &plan.http {
            shadowing::check(http, &settings, context, diagnostics);
        }
        plans.insert(plan.name.clone(), settings);
    }
    plans
}

/// Builds the HTTP filter settings of a rule.
fn for_rule(
    cache: &CacheContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> FilterSettings {
    let rule = context.rule;
    let cors = cors::plan(rule.cors.as_ref(), None, &rule.response_headers, context, diagnostics);
    FilterSettings {
        cors,
        cache: cache.for_rule(context, diagnostics),
        quotas: quotas::for_rule(context, diagnostics),
        auto_bans: Vec::new(),
        forwards_client_cert: client_cert::plan(
            &rule.request_headers,
            rule.auth.as_ref(),
            context,
            diagnostics,
        ),
        session_cookie: session_cookie(rule.sticky.as_ref()),
        sign_in: sign_in(rule.auth.as_ref()),
        conditions: Vec::new(),
        rewrite: None,
        rewrites_responses: rewrites::responses_for_rule(context, diagnostics),
        request_buffer: request_buffer(&rule.http).unwrap_or(0),
    }
}

/// Builds the HTTP filter settings of a route, which inherits the rule's settings in `base`.
fn for_route(
    (route, plan): (&file::Route, &RoutePlan),
    (base, cache): (&FilterSettings, &CacheContext<'_>),
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> FilterSettings {
    let (config, edits) = (route.cors.as_ref(), &route.response_headers);
    let cors = cors::plan(config, base.cors.as_ref(), edits, context, diagnostics);
    FilterSettings {
        cors,
        cache: cache.for_route(route, plan, context, diagnostics),
        auto_bans: base.auto_bans.clone(),
        forwards_client_cert: client_cert::plan(
            &route.request_headers,
            route.auth.as_ref(),
            context,
            diagnostics,
        ),
        session_cookie: session_cookie(route.sticky.as_ref().or(context.rule.sticky.as_ref())),
        sign_in: sign_in(route.auth.as_ref().or(context.rule.auth.as_ref())),
        conditions: conditions::plan(&route.matches),
        rewrite: rewrites::rewrite(route, plan, context, diagnostics),
        rewrites_responses: rewrites::responses_for_route(route, plan, context, diagnostics),
        request_buffer: request_buffer(&route.http).unwrap_or(base.request_buffer),
        ..FilterSettings::default()
    }
}

fn session_cookie(sticky: Option<&file::Sticky>) -> Option<Arc<str>> {
    let file::StickyBy::SessionCookie(name) = &sticky?.by else { return None };
    Some(name.as_str().into())
}

fn sign_in(auth: Option<&file::Auth>) -> Option<Arc<SignInUrl>> {
    Some(Arc::new(auth?.sign_in.as_ref()?.0.clone()))
}

fn request_buffer(http: &file::Http) -> Option<usize> {
    http.request_buffer.as_ref().map(|size| size.0.0 as usize)
}
