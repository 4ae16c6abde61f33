//! Builds the filter settings, which are stored separately from the released plan types.

mod cache;
mod cors;

use std::collections::HashMap;

use super::context::RuleContext;
use super::{Diagnostics, quotas};
use crate::base::RuleName;
use crate::config::file::{self, File};
use crate::proxy::RulePlan;
use crate::proxy::http::filter::{FilterSettings, RuleFilterSettings};
use crate::proxy::http_plan::RoutePlan;
use cache::CacheContext;

/// The settings of each HTTP rule. `rules` has each rule's plan with its index in the file.
pub(super) fn plans(
    file: &File,
    rules: &[(usize, RulePlan)],
    diagnostics: &mut Diagnostics<'_>,
) -> HashMap<RuleName, RuleFilterSettings> {
    let mut plans = HashMap::new();
    for (i, plan) in rules.iter().filter(|(_, plan)| plan.http.is_some()) {
        let Some(rule) = &file.rules[*i] else { continue };
        let (path, clustered) = (format!("rules[{i}]"), file.cluster.is_some());
        let context =
            RuleContext { rule, rule_path: &path, name: &plan.name, path: &path, clustered };
        let cache = CacheContext::new(file, plan, context, diagnostics);
        let base = for_rule(&cache, context, diagnostics);
        let shared_limits = quotas::shared_limits(context, diagnostics);
        let rule_limits = plan.http.as_ref().map_or(&[][..], |http| &http.rate_limits[..]);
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
            routes.push(settings);
        }
        let is_cached = routes.iter().chain([&base]).any(|settings| settings.cache.is_some());
        let cache_size = is_cached.then_some(cache.max_size);
        plans.insert(
            plan.name.clone(),
            RuleFilterSettings { rule: base, routes, cache_size, shared_limits },
        );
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
        ..FilterSettings::default()
    }
}
