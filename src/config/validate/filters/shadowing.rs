//! Warnings for routes whose requests are taken by a broader route with a higher precedence.

use std::collections::HashSet;

use super::{Diagnostics, RuleContext};
use crate::config::error::quote;
use crate::http::route::{Bypass, MatchPlan, PathPattern, bypasses};
use crate::internal::proxy::http::{Protections, match_plans};
use crate::internal::proxy::http_plan::HttpPlan;

/// Warns, at most once per route, if another route with a specific host or less protection takes its
/// requests. Warnings are shown only for a valid file, where the routes of the plan have the
/// same indexes as in the file.
pub(super) fn check(http: &HttpPlan, context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let (mut route_indexes, mut plans) = (Vec::<usize>::new(), Vec::<MatchPlan>::new());
    for (index, route) in http.routes.iter().enumerate() {
        plans.extend(match_plans(&route.matches, &route.conditions).unwrap_or_default());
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
    let protections = Protections::of_routes(http);
    let of = |plan: usize| &protections[route_indexes[plan]];
    let missing = |winner, protected| of(protected).missing_from(of(winner));
    let is_weaker = |winner, protected| missing(winner, protected).is_some();
    for Bypass { protected, winner, example } in
        bypasses(&plans, |plan| !of(plan).is_empty(), is_weaker)
    {
        let Some(key) = missing(winner, protected) else { continue };
        let paths = example.map_or("any path that both match".to_owned(), |path| {
            format!("paths such as {}", quote(&path))
        });
        let reason = format!("for {paths}, which bypasses this route's {key}");
        let hint = "protect that route too, narrow its `match`, or add a route with a higher priority for \
                    the requests that both match";
        warn(protected, winner, reason, hint.to_owned());
    }
}
