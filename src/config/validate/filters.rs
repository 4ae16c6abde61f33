//! Builds the filter settings, which are stored separately from the released plan types.

mod cors;

use std::collections::HashMap;

use super::Diagnostics;
use super::context::RuleContext;
use crate::base::RuleName;
use crate::config::file::{self, File};
use crate::proxy::RulePlan;
use crate::proxy::http::filter::{FilterSettings, RuleFilterSettings};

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
        let base = for_rule(context, diagnostics);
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
            routes.push(for_route(route, &base, context, diagnostics));
        }
        plans.insert(plan.name.clone(), RuleFilterSettings { rule: base, routes });
    }
    plans
}

/// Builds the HTTP filter settings of a rule, which consist of its CORS policy.
fn for_rule(context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) -> FilterSettings {
    let rule = context.rule;
    let cors = cors::plan(rule.cors.as_ref(), None, &rule.response_headers, context, diagnostics);
    FilterSettings { cors }
}

/// Builds the HTTP filter settings of a route, which inherits the rule's settings in `base`.
fn for_route(
    route: &file::Route,
    base: &FilterSettings,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> FilterSettings {
    let (config, edits) = (route.cors.as_ref(), &route.response_headers);
    FilterSettings { cors: cors::plan(config, base.cors.as_ref(), edits, context, diagnostics) }
}
