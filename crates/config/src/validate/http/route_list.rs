//! Flattens the routes of a rule and their nested routes into one list.

use std::sync::Arc;

use tidegate_base::common::PoolKey;
use tidegate_proxy::plan::http_plan::{HttpPlan, RoutePlan};

use super::action::PoolSettings;
use super::matches::RuleMatches;
use super::names::{name_routes, nested_name};
use super::options::OptionsPlanner;
use super::route;
use crate::file::{Items, Route};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::{Inherited, Parent, RouteContext, RouteRecord};

/// The routes of a rule. Nested routes precede their parent, so they win at equal priority.
pub(super) struct RouteList<'f> {
    pub(super) plans: Vec<RoutePlan>,
    /// The record of each plan.
    pub(super) records: Vec<RouteRecord<'f>>,
    pub(super) matches: RuleMatches,
}

impl<'f> RouteList<'f> {
    /// Builds the plans of all routes of a rule as one flat list, in which nested routes come
    /// directly before their parent.
    pub(super) fn build(
        routes: &'f Items<Route>,
        planner: &OptionsPlanner,
        inherited: &Inherited<'_>,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Self {
        let count = context.rule.all_routes().count();
        let mut list = RouteList {
            plans: Vec::with_capacity(count),
            records: Vec::with_capacity(count),
            matches: RuleMatches::default(),
        };
        for named in name_routes(routes, context.path, diagnostics) {
            let config = named.config;
            let full_name = PoolKey::route(context.rule_name, &named.name).to_name();
            let position = RuleContext { name: &full_name, path: &named.path, ..context };
            let route = RouteContext { config, name: &named.name, position, inherited };
            let error_count = diagnostics.errors.len();
            let (plan, pool) = route::plan(planner, route, diagnostics);
            let first_nested = list.plans.len();
            if !config.routes.is_empty() {
                let parent = Parent {
                    config,
                    plan: &plan,
                    index: list.plans.len() + config.routes.iter().flatten().count(),
                    has_errors: diagnostics.errors.len() > error_count
                        || diagnostics.positions.is_rejected(&position.field("match")),
                };
                let http = combined_settings(inherited.http, &plan);
                let inherited = inherit(parent, route, &http, &pool);
                list.add_nested(config, planner, &inherited, position, diagnostics);
            }
            route::check_authorized_backends(
                &plan,
                &list.plans[first_nested..],
                route,
                diagnostics,
            );
            list.matches.add(list.plans.len(), &plan.matches, route, diagnostics);
            list.records.push(RouteRecord::new(
                config,
                None,
                named.path,
                &plan,
                diagnostics.positions,
            ));
            list.plans.push(plan);
        }
        list
    }

    /// Adds the nested routes of the route `parent_config`, which `context` describes.
    fn add_nested(
        &mut self,
        parent_config: &'f Route,
        planner: &OptionsPlanner,
        inherited: &Inherited<'_>,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let Some(parent) = inherited.parent else { return };
        for named in name_routes(&parent_config.routes, context.path, diagnostics) {
            let name = nested_name(&parent.plan.name, &named, diagnostics);
            let full_name = PoolKey::route(context.rule_name, &name).to_name();
            let position = RuleContext { name: &full_name, path: &named.path, ..context };
            let route = RouteContext { config: named.config, name: &name, position, inherited };
            let error_count = diagnostics.errors.len();
            let (plan, _) = route::plan(planner, route, diagnostics);
            // An incomplete match could falsely appear to duplicate another route's.
            if !parent.has_errors && diagnostics.errors.len() == error_count {
                self.matches.add(self.plans.len(), &plan.matches, route, diagnostics);
            }
            route::check_authorized_backends(&plan, &[], route, diagnostics);
            self.records.push(RouteRecord::new(
                named.config,
                Some(parent_config),
                named.path,
                &plan,
                diagnostics.positions,
            ));
            self.plans.push(plan);
        }
    }
}

/// The settings of a `rule` without routes, as the nested routes of `parent` see them.
fn combined_settings(rule: &HttpPlan, parent: &RoutePlan) -> HttpPlan {
    let inherited = rule.rate_limits.iter().filter(|limit| parent.quotas.inherits(limit));
    HttpPlan {
        options: Arc::clone(&parent.options),
        rate_limits: inherited.chain(&parent.rate_limits).cloned().collect(),
        shared_limits: rule.shared_limits.clone(),
        quotas: parent.quotas.clone(),
        request_headers: parent.request_headers.clone(),
        response_headers: parent.response_headers.clone(),
        strip_prefix: parent.strip_prefix.clone(),
        rewrite_prefix: parent.rewrite_prefix.clone(),
        ..HttpPlan::default()
    }
}

/// The settings that `parent`, which was built from `route`, passes on.
fn inherit<'a>(
    parent: Parent<'a>,
    route: RouteContext<'a>,
    http: &'a HttpPlan,
    pool: &'a PoolSettings,
) -> Inherited<'a> {
    Inherited {
        pool: pool.template.clone(),
        tls: &pool.tls,
        http,
        hash_by: http.options.hash_by.clone().or_else(|| route.inherited.hash_by.clone()),
        sticky: route.sticky(),
        auth: route.auth(),
        cache: route.cache(),
        mirror: route.mirror(),
        parent: Some(parent),
    }
}
