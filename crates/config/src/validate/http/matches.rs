//! Builds a route's match, and compares the matches of a rule with each other.

use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::ShadowedRoute;
use tidegate_proxy::http::find_shadowed;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteMatch, RoutePlan};

use super::regex_limit;
use crate::error::quote;
use crate::file::{self, Items};
use crate::validate::Diagnostics;
use crate::validate::http::conditions;
use crate::validate::route_context::{RouteContext, RouteRecord};

/// Maximum number of host and path combinations per route. The router stores each combination.
const MAX_MATCHES: usize = 10_000;

/// Builds a route's match conditions. Reports conflicting path keys, and too many combinations
/// of host and path.
pub(in crate::validate) fn route_match(
    config: &file::Match,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteMatch {
    let to_matches = |paths: &Items<String>, kind: fn(String) -> PathMatch| -> Vec<_> {
        paths.iter().flatten().cloned().map(kind).collect()
    };
    let paths = [
        ("path", to_matches(&config.path, PathMatch::Exact)),
        ("path_prefix", to_matches(&config.path_prefix, PathMatch::Prefix)),
        ("path_regex", to_matches(&config.path_regex, PathMatch::Regex)),
    ];
    let mut found = paths.into_iter().filter(|(_, paths)| !paths.is_empty());
    let first = found.next();
    if let (Some((first, _)), Some((other, _))) = (&first, found.next()) {
        let message = format!("cannot be combined with `{first}`");
        let hint = "keep one of `path`, `path_prefix` and `path_regex`, or write two routes";
        diagnostics.error(&format!("{field}.{other}"), message, hint);
    }
    let mut methods: Vec<String> = config.method.iter().flatten().cloned().collect();
    methods.sort();
    methods.dedup();
    if methods.iter().any(|method| method == "CONNECT") {
        let message = "CONNECT never matches, because such requests are rejected before routing";
        diagnostics.warn(&format!("{field}.method"), message, "remove it");
    }
    let mut hosts: Vec<_> = config.host.iter().flatten().map(|host| host.0.clone()).collect();
    let mut paths = first.map_or(Vec::new(), |(_, paths)| paths);
    limit_combinations(&mut hosts, &mut paths, field, diagnostics);
    let headers = config.headers.iter();
    let headers =
        headers.filter_map(|(name, values)| Some((name.to_ascii_lowercase(), values.exact()?)));
    let conditions = conditions::plan(config, diagnostics);
    RouteMatch { hosts, paths, methods, headers: headers.collect(), conditions }
}

/// Reports too many combinations of host and path, and then keeps only one.
pub(super) fn limit_combinations(
    hosts: &mut Vec<String>,
    paths: &mut Vec<PathMatch>,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if hosts.len().saturating_mul(paths.len()) > MAX_MATCHES {
        let message = format!("{} hosts with {} paths each are too many", hosts.len(), paths.len());
        let hint = format!("keep at most {MAX_MATCHES} combinations, or write several routes");
        diagnostics.error(field, message, &hint);
        hosts.truncate(1);
        paths.truncate(1);
    }
}

/// The items of `parent`, followed by the other items of `nested`.
pub(super) fn union<T: Clone + PartialEq>(parent: &[T], nested: &[T]) -> Vec<T> {
    parent.iter().chain(nested.iter().filter(|item| !parent.contains(item))).cloned().collect()
}

/// Whether the route's `match` has no rejected values. An incomplete match could falsely appear to
/// duplicate another route's.
pub(super) fn has_valid_match(path: &str, diagnostics: &Diagnostics<'_>) -> bool {
    !diagnostics.positions.is_rejected(&format!("{path}.match"))
}

/// The valid matches of a rule, and the index of each route.
#[derive(Default)]
pub(super) struct RuleMatches {
    matches: Vec<RouteMatch>,
    indexes: Vec<usize>,
}

impl RuleMatches {
    /// Adds the match of the route that has `index` in the plan.
    pub(super) fn add(
        &mut self,
        index: usize,
        matches: &RouteMatch,
        route: RouteContext<'_>,
        diagnostics: &Diagnostics<'_>,
    ) {
        if has_valid_match(route.position.path, diagnostics) {
            let mut all = conditions::case_sensitive_plan(&route.config.matches, diagnostics);
            if let Some(parent) = route.parent_plan() {
                all = union(&parent.matches.conditions, &all);
            }
            self.matches.push(RouteMatch { conditions: all, ..matches.clone() });
            self.indexes.push(index);
        }
    }

    /// Reports duplicate routes, and hosts with too many regular expressions.
    pub(super) fn check(
        &self,
        plans: &[RoutePlan],
        routes: &[RouteRecord<'_>],
        matching: PathMatching,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let paths = self.indexes.iter().map(|index| routes[*index].path.as_str());
        regex_limit::check(paths.zip(&self.matches), diagnostics);
        for ShadowedRoute { route, behind, part } in find_shadowed(&self.matches, matching) {
            let (route, behind) = (self.indexes[route], self.indexes[behind]);
            // Nested routes are meant to take requests from their parent.
            if plans[behind].parent.is_some_and(|parent| parent.index == route) {
                continue;
            }
            let (path, other) = (&routes[route].path, routes[behind].label());
            match part {
                None => {
                    let message = format!("{other} matches the same requests");
                    diagnostics.error(
                        path,
                        message,
                        "keep one, and use `groups:` if both have backends",
                    );
                }
                Some(part) => {
                    let message = format!("{other} already matches {}", quote(&part));
                    diagnostics.warn(
                        &format!("{path}.match"),
                        message,
                        "remove it from one of the routes",
                    );
                }
            }
        }
    }

    /// Whether a route has no conditions at all.
    pub(super) fn has_catch_all(&self) -> bool {
        self.matches.contains(&RouteMatch::default())
    }
}
