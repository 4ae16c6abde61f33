//! Finds the routes whose requests are taken by a route with a higher precedence.

use std::collections::HashSet;

use tidegate_http::route::{Bypass, MAX_SEARCH_STEPS, MatchPlan, OverlapSearch, PathPattern};
use tidegate_proxy::http::{Protections, all_match_plans};
use tidegate_proxy::plan::http_plan::{
    ClosedOverlaps, HttpPlan, OutrankedLimits, PathMatch, RoutePlan,
};

use super::barriers::{ACCESS, is_barrier, only_adds_slash};
use super::lost_barriers::{self, Barriers};
use super::outranked_limits::Outranked;
use super::site_overlaps::{SiteRoutes, describe_paths};
use super::{Diagnostics, RouteRecord, RuleContext, blanket_exceptions, inherited_access};
use crate::error::quote;

/// The hint for a rule that is too large to search.
const SIMPLIFY: &str = "give routes a `host` or a longer `path_prefix`, start each `path_regex` with \
                        `^` and a distinct literal path, or split the rule";

/// Warns, at most once per route, if another route with a specific host or less protection takes its
/// requests. A lost barrier is an error instead. Returns the overlaps to close, and the limits that
/// other routes must enforce.
pub(super) fn check(
    http: &HttpPlan,
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (ClosedOverlaps, OutrankedLimits) {
    let (route_indexes, plans): (Vec<_>, Vec<_>) = all_match_plans(http).into_iter().unzip();
    let rule_access = diagnostics.networks.access(&context.rule.access);
    let mut search = OverlapSearch::new(&plans, MAX_SEARCH_STEPS);
    let sites = SiteRoutes::new(http, routes, &plans, &route_indexes, diagnostics.positions);
    let barriers = Barriers {
        http,
        rule_access: &rule_access,
        records: routes,
        plans: &plans,
        route_indexes: &route_indexes,
        sites: sites.as_ref(),
        positions: diagnostics.positions,
        by_route: lost_barriers::of_routes(http),
    };
    let (closed, exceptions) = barriers.check(&mut search, diagnostics);
    let outranked = Outranked::find(http, routes, &plans, &route_indexes, &mut search);
    if !search.is_complete() {
        let message = too_large("so a route could bypass a protected route");
        diagnostics.unsafe_setting(&context.field("routes"), message, SIMPLIFY);
        return (closed, outranked.limits);
    }
    outranked.check_count(http, routes, &route_indexes, diagnostics);
    blanket_exceptions::check(context.rule_name, &barriers, &exceptions, diagnostics);
    let of_access = exceptions.iter().filter(|exception| exception.barrier.key == ACCESS.key);
    let stating_routes = of_access.map(|exception| exception.route).collect();
    inherited_access::check(http, &rule_access, routes, &stating_routes, diagnostics);
    let mut found = shadowed_by_host(&plans);
    found.retain(|found| {
        let (route, winner) = (route_indexes[found.shadowed], route_indexes[found.winner]);
        !is_other_spelling(&http.routes[route]) && !barriers.lacks_any(winner, route)
    });
    found.extend(bypassed_protections(http, &route_indexes, &outranked, &mut search));
    if let Some(sites) = &sites {
        sites.check_hosts(&mut search, diagnostics);
        let bypassed = sites.check_protections(&outranked, &mut search, diagnostics);
        // The sites that bypass a route have their own warnings.
        found.retain(|found| {
            let (route, winner) = (route_indexes[found.shadowed], route_indexes[found.winner]);
            !bypassed.contains(&route) || !sites.is_site_apart_from(winner, route)
        });
    }
    let mut warned = HashSet::new();
    for Shadowing { shadowed, winner, reason, hint } in found {
        let (route, winner) = (route_indexes[shadowed], route_indexes[winner]);
        if route != winner && warned.insert(route) {
            let label = quote(&plans[shadowed].label());
            let message = format!("{label} is shadowed by {} {reason}", routes[winner].label());
            diagnostics.warn(&format!("{}.match", routes[route].path), message, hint);
        }
    }
    if !search.is_complete() {
        let message = too_large("so warnings about shadowed routes may be missing");
        diagnostics.warn(&context.field("routes"), message, SIMPLIFY);
    }
    (closed, outranked.limits)
}

fn too_large(consequence: &str) -> String {
    let millions = MAX_SEARCH_STEPS / 1_000_000;
    format!("comparing these routes exceeds the limit of {millions} million steps, {consequence}")
}

/// The indexes of two match plans, of which `winner` takes requests from `shadowed`.
struct Shadowing {
    shadowed: usize,
    winner: usize,
    reason: String,
    hint: String,
}

/// Finds the matches that lose requests to a match with a more specific host, and suggests a fix
/// for each.
fn shadowed_by_host(plans: &[MatchPlan]) -> Vec<Shadowing> {
    let mut found = Vec::new();
    for (shadowed, winner) in MatchPlan::shadowed_by_host(plans) {
        let Some(host) = &plans[winner].host else { continue };
        let reason = format!("for the host `{host}`, because hosts are compared before paths");
        let mut hint = format!("add a copy of this route with `host: \"{host}\"`");
        // A copy with a shorter prefix would still lose.
        if let PathPattern::Prefix(prefix) = &plans[winner].path
            && is_shorter_prefix(&plans[shadowed].path, prefix.len())
        {
            hint += &format!(" and `path_prefix: {prefix:?}`");
        }
        found.push(Shadowing { shadowed, winner, reason, hint });
    }
    found
}

/// Whether a route accepts a path without its trailing slash or with encoded slashes.
/// `tidegate import` adds the first kind, and added the second up to 0.6.0. Other hosts have no use for
/// such a route.
fn is_other_spelling(route: &RoutePlan) -> bool {
    only_adds_slash(route)
        || matches!(&route.matches.paths[..], [PathMatch::Regex(text)] if text.contains("(?:/|%2F|$)"))
}

fn is_shorter_prefix(path: &PathPattern, len: usize) -> bool {
    match path {
        PathPattern::Any => len > 0,
        PathPattern::Prefix(prefix) => prefix.len() < len,
        _ => false,
    }
}

/// Finds the requests that bypass a protection other than a barrier. `route_indexes` has the route of
/// each plan.
fn bypassed_protections(
    http: &HttpPlan,
    route_indexes: &[usize],
    outranked: &Outranked,
    search: &mut OverlapSearch<'_>,
) -> Vec<Shadowing> {
    let by_route = Protections::of_routes(http);
    let by_plan: Vec<_> = route_indexes.iter().map(|index| &by_route[*index]).collect();
    let is_protected = |plan: usize| !by_plan[plan].is_empty();
    let missing_key = |winner: usize, protected: usize| {
        let route = &http.routes[route_indexes[protected]];
        by_plan[protected]
            .all_missing_from(by_plan[winner])
            .find(|key| !is_barrier(key, route) && !outranked.enforces(key, winner, protected))
    };
    let is_weaker = |winner, protected| missing_key(winner, protected).is_some();
    let mut found = Vec::new();
    for Bypass { protected, winner, example } in search.bypasses(is_protected, is_weaker) {
        let Some(key) = missing_key(winner, protected) else { continue };
        let paths = describe_paths(example.as_deref());
        let reason = format!("for {paths}, which bypasses this route's {key}");
        let hint = "protect that route too, narrow its `match`, or add a route with a higher priority for \
                    the requests that both match";
        found.push(Shadowing { shadowed: protected, winner, reason, hint: hint.to_owned() });
    }
    found
}
