//! Warnings for routes whose requests are taken by a broader route with a higher precedence.

use std::collections::HashSet;

use super::{Diagnostics, RuleContext};
use crate::config::error::quote;
use crate::config::validate::conditions;
use crate::http::route::{MatchPlan, PathPattern};
use crate::proxy::http::match_plans;
use crate::proxy::http_plan::{HttpPlan, RouteAction, RoutePlan};
use crate::traffic::AccessPlan;

/// Warns, at most once per route, if another route with a specific host or a regex takes its
/// requests. Warnings are shown only for a valid file, where the routes of the plan have the
/// same indexes as in the file.
pub(super) fn check(http: &HttpPlan, context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let (mut route_indexes, mut plans) = (Vec::<usize>::new(), Vec::<MatchPlan>::new());
    let configs = context.rule.routes.iter().flatten();
    for (index, (route, config)) in http.routes.iter().zip(configs).enumerate() {
        let conditions = conditions::plan(&config.matches);
        plans.extend(match_plans(&route.matches, &conditions).unwrap_or_default());
        route_indexes.resize(plans.len(), index);
    }
    let mut warned = HashSet::new();
    let mut warn = |shadowed: usize, winner: usize, reason: String, hint: String| {
        let (route, winner) = (route_indexes[shadowed], route_indexes[winner]);
        if route != winner && warned.insert(route) {
            let label = quote(&plans[shadowed].label());
            let message = format!("{label} is shadowed by routes[{winner}] {reason}");
            diagnostics.warn(&context.field(&format!("routes[{route}].match")), message, hint);
        }
    };
    for (shadowed, winner) in MatchPlan::shadowed_by_host(&plans) {
        let Some(host) = &plans[winner].host else { continue };
        let reason = format!("for the host `{host}`, because hosts are compared before paths");
        let path = match (&plans[shadowed].path, &plans[winner].path) {
            (PathPattern::Any, PathPattern::Prefix(longer)) if !longer.is_empty() => Some(longer),
            (PathPattern::Prefix(prefix), PathPattern::Prefix(longer))
                if longer.len() > prefix.len() =>
            {
                Some(longer)
            }
            _ => None,
        };
        let path = path.map(|path| format!(" and `path_prefix: {path:?}`")).unwrap_or_default();
        let hint = format!("add a copy of this route with `host: \"{host}\"`{path}");
        warn(shadowed, winner, reason, hint);
    }
    let route = |plan: usize| &http.routes[route_indexes[plan]];
    let is_weaker = |prefix, regex| bypasses_access_control(route(regex), route(prefix), http);
    for (shadowed, winner) in MatchPlan::shadowed_by_regex(&plans, is_weaker) {
        let reason =
            "for paths that match its `path_regex`, which bypasses this route's access control";
        let hint = "give that route the same access settings, or anchor its expression with `^/…`";
        warn(shadowed, winner, reason.to_owned(), hint.to_owned());
    }
}

/// Whether the route `winner`, which takes requests from the route `protected`, lacks an access
/// control that `protected` adds to those of the rule.
fn bypasses_access_control(winner: &RoutePlan, protected: &RoutePlan, rule: &HttpPlan) -> bool {
    let blocks =
        |route: &RoutePlan| matches!(route.action, RouteAction::Respond { status: 400.., .. });
    let has_access_list = |route: &RoutePlan| route.access != AccessPlan::default();
    let has_own_auth = protected.options.auth != rule.options.auth;
    !blocks(winner)
        && (blocks(protected)
            || has_access_list(protected) && !has_access_list(winner)
            || protected.authorization.is_some() && winner.authorization.is_none()
            || has_own_auth
                && protected.options.auth.is_some()
                && winner.options.auth == rule.options.auth)
}
