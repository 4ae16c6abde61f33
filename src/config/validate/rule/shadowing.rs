//! Warnings for routes whose requests are taken by a broader route with a higher precedence.

use std::collections::HashSet;

use super::{Diagnostics, RuleContext};
use crate::config::error::quote;
use crate::http::route::{MatchPlan, PathPattern};
use crate::proxy::http::match_plans;
use crate::proxy::http_plan::{HttpPlan, RouteAction, RoutePlan};
use crate::traffic::AccessPlan;

/// Warns at most once per route. Warnings are shown only for a valid file, where the routes of the
/// plan have the same indexes as in the file.
pub(super) fn check(http: &HttpPlan, context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let (mut route_of, mut plans) = (Vec::<usize>::new(), Vec::<MatchPlan>::new());
    for (index, route) in http.routes.iter().enumerate() {
        plans.extend(match_plans(&route.matches).unwrap_or_default());
        route_of.resize(plans.len(), index);
    }
    let mut warned = HashSet::new();
    let mut warn = |shadowed: usize, winner: usize, why: String, hint: String| {
        let (route, winner) = (route_of[shadowed], route_of[winner]);
        if route != winner && warned.insert(route) {
            let label = quote(&plans[shadowed].label());
            let message = format!("{label} is shadowed by routes[{winner}] {why}");
            diagnostics.warn(&context.field(&format!("routes[{route}].match")), message, hint);
        }
    };
    for (shadowed, winner) in MatchPlan::shadowed_by_host(&plans) {
        let Some(host) = &plans[winner].host else { continue };
        let why = format!("for the host `{host}`, because hosts are compared before paths");
        let path = match (&plans[shadowed].path, &plans[winner].path) {
            (PathPattern::Any, PathPattern::Prefix(longer)) if !longer.is_empty() => Some(longer),
            (PathPattern::Prefix(own), PathPattern::Prefix(longer)) if longer.len() > own.len() => {
                Some(longer)
            }
            _ => None,
        };
        let path = path.map(|path| format!(" and `path_prefix: {path:?}`")).unwrap_or_default();
        let hint = format!("add a copy of this route with `host: \"{host}\"`{path}");
        warn(shadowed, winner, why, hint);
    }
    let route = |plan: usize| &http.routes[route_of[plan]];
    let is_weaker = |prefix, regex| bypasses(route(regex), route(prefix), http);
    for (shadowed, winner) in MatchPlan::shadowed_by_regex(&plans, is_weaker) {
        let why =
            "for paths that match its `path_regex`, which bypasses this route's access control";
        let hint = "give that route the same access settings, or anchor its expression with `^/…`";
        warn(shadowed, winner, why.to_owned(), hint.to_owned());
    }
}

/// Whether `winner` lacks an access control that `protected` adds to those of the rule.
fn bypasses(winner: &RoutePlan, protected: &RoutePlan, rule: &HttpPlan) -> bool {
    let blocks =
        |route: &RoutePlan| matches!(route.action, RouteAction::Respond { status: 400.., .. });
    let has_list = |route: &RoutePlan| route.access != AccessPlan::default();
    let has_own_auth = protected.options.auth != rule.options.auth;
    !blocks(winner)
        && (blocks(protected)
            || has_list(protected) && !has_list(winner)
            || protected.authorization.is_some() && winner.authorization.is_none()
            || has_own_auth
                && protected.options.auth.is_some()
                && winner.options.auth == rule.options.auth)
}
