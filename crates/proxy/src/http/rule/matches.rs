//! Expands the `match` of each route into the router's entries: one per host and path.

use std::collections::BTreeMap;

use tidegate_http::route::{
    HostPattern, MatchError, MatchPlan, PathPattern, Unreachable, header, method, unreachable,
};
use tidegate_http::template::TemplateError;
use tidegate_http::template::captures::CapturePatterns;
use tidegate_http::uri::path::PathMatching;

use super::plan_error::HttpPlanError;
use crate::plan::http_plan::{HttpPlan, PathMatch, RouteMatch};

/// A route, or part of a route, that another route shadows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowedRoute {
    /// The index of the shadowed route.
    pub route: usize,
    /// The index of the route that gets its requests.
    pub behind: usize,
    /// The first shadowed host and path, or `None` if the whole route is shadowed.
    pub part: Option<String>,
}

/// Expands a `match` into one plan per combination of host and path.
pub fn match_plans(
    plan: &RouteMatch,
    matching: PathMatching,
) -> Result<Vec<MatchPlan>, HttpPlanError> {
    let hosts = plan.hosts.iter().map(|host| HostPattern::parse(host).map(Some));
    let hosts = or_wildcard(hosts.collect::<Result<Vec<_>, _>>()?);
    let paths = or_wildcard(path_patterns(plan, matching)?);
    let methods: Vec<_> = plan.methods.iter().map(|text| method(text)).collect::<Result<_, _>>()?;
    let mut headers = Vec::with_capacity(plan.headers.len());
    for (name, values) in &plan.headers {
        let parsed_values = values.iter().map(|value| header(name, value).map(|(_, value)| value));
        headers.push((name.to_ascii_lowercase(), parsed_values.collect::<Result<_, _>>()?));
    }
    let mut plans = Vec::with_capacity(hosts.len() * paths.len());
    for host in &hosts {
        for path in &paths {
            plans.push(MatchPlan {
                host: host.clone(),
                path: path.clone(),
                matching,
                methods: methods.clone(),
                headers: headers.clone(),
                conditions: plan.conditions.clone(),
            });
        }
    }
    Ok(plans)
}

/// The plans of all routes of a rule, each with the index of its route. An invalid `match` has none.
pub fn all_match_plans(plan: &HttpPlan) -> Vec<(usize, MatchPlan)> {
    let mut all = Vec::with_capacity(plan.routes.len());
    for (index, route) in plan.routes.iter().enumerate() {
        let plans = match_plans(&route.matches, plan.options.path_matching).unwrap_or_default();
        all.extend(plans.into_iter().map(|plan| (index, plan)));
    }
    all
}

/// The expressions from which a route takes its captures, or `None` if its templates use none.
/// `max_group` is the highest group that they use.
pub fn capture_patterns(
    plan: &RouteMatch,
    max_group: usize,
    matching: PathMatching,
) -> Result<Option<CapturePatterns>, TemplateError> {
    if max_group == 0 {
        return Ok(None);
    }
    // An invalid pattern is reported with the match.
    let Ok(paths) = path_patterns(plan, matching) else {
        return Ok(None);
    };
    let patterns = PathPattern::capture_patterns(&paths);
    let patterns = patterns.filter(|patterns| patterns.group_count() >= max_group);
    patterns.map(Some).ok_or(TemplateError::MissingGroup(max_group))
}

/// Finds the routes that other routes shadow.
pub fn find_shadowed(matches: &[RouteMatch], matching: PathMatching) -> Vec<ShadowedRoute> {
    let (mut route_indices, mut plans, mut plan_counts) = (Vec::new(), Vec::new(), Vec::new());
    for (route, matches) in matches.iter().enumerate() {
        // An invalid match is reported elsewhere.
        let Ok(route_plans) = match_plans(matches, matching) else { return Vec::new() };
        plan_counts.push(route_plans.len());
        route_indices.resize(route_indices.len() + route_plans.len(), route);
        plans.extend(route_plans);
    }
    let mut by_route: BTreeMap<usize, Vec<Unreachable>> = BTreeMap::new();
    for entry in unreachable(&plans) {
        by_route.entry(route_indices[entry.route]).or_default().push(entry);
    }
    let mut shadowed = Vec::new();
    for (route, entries) in by_route {
        // A duplicate value is shadowed by its own route, which does not count.
        let Some(first) = entries.iter().find(|entry| route_indices[entry.shadowed_by] != route)
        else {
            continue;
        };
        let is_partial = entries.len() < plan_counts[route];
        let part = is_partial.then(|| plans[first.route].label());
        shadowed.push(ShadowedRoute { route, behind: route_indices[first.shadowed_by], part });
    }
    shadowed
}

/// Whether a path pattern spells out a parameter or an encoded slash. Such a route is meant for
/// requests that no longer match it once those are removed or decoded.
pub(in crate::http) fn matches_delimiter(matches: &RouteMatch) -> bool {
    matches.paths.iter().any(|path| {
        let (PathMatch::Exact(text) | PathMatch::Prefix(text) | PathMatch::Regex(text)) = path;
        let text = text.to_ascii_uppercase();
        [";", "%3B", "%2F", "%5C"].iter().any(|delimiter| text.contains(delimiter))
    })
}

/// Compiles one path condition.
pub(in crate::http) fn path_pattern(
    path: &PathMatch,
    matching: PathMatching,
) -> Result<PathPattern, MatchError> {
    match path {
        PathMatch::Exact(path) => PathPattern::exact_for(path, matching),
        PathMatch::Prefix(path) => PathPattern::prefix_for(path, matching),
        PathMatch::Regex(text) => PathPattern::regex_for(text, matching),
    }
}

fn path_patterns(
    plan: &RouteMatch,
    matching: PathMatching,
) -> Result<Vec<PathPattern>, MatchError> {
    plan.paths.iter().map(|path| path_pattern(path, matching)).collect()
}

/// Replaces an empty list with the default pattern, which matches anything.
fn or_wildcard<T: Default>(mut patterns: Vec<T>) -> Vec<T> {
    if patterns.is_empty() {
        patterns.push(T::default());
    }
    patterns
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::PathMatching::Normalized;
    use super::*;

    fn route_match(hosts: &[&str], prefixes: &[&str]) -> RouteMatch {
        RouteMatch {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            paths: prefixes.iter().map(|path| PathMatch::Prefix((*path).to_owned())).collect(),
            ..RouteMatch::default()
        }
    }

    #[test]
    fn detects_fully_and_partly_shadowed_routes() {
        let target = route_match(&["a.example", "b.example"], &["/x", "/y"]);
        let shadowed_after = |others: &[RouteMatch]| {
            find_shadowed(&[others, slice::from_ref(&target)].concat(), Normalized)
        };
        let shadowed = |behind, route, part: Option<&str>| {
            vec![ShadowedRoute { route, behind, part: part.map(str::to_owned) }]
        };
        assert_eq!(shadowed_after(&[]), []);
        assert_eq!(
            shadowed_after(&[route_match(&[], &["/x", "/y"]), route_match(&["a.example"], &[])]),
            []
        );
        let partial_overlap = route_match(&["A.example."], &["/y/"]);
        assert_eq!(shadowed_after(&[partial_overlap]), shadowed(0, 1, Some("a.example/y")));
        let halves = [
            route_match(&["a.example"], &["/y", "/x"]),
            route_match(&["b.example"], &["/x", "/y"]),
        ];
        assert_eq!(shadowed_after(&halves), shadowed(0, 2, None));
        let duplicate_host = route_match(&["a.example", "A.example"], &["/x"]);
        assert_eq!(find_shadowed(slice::from_ref(&duplicate_host), Normalized), []);
        assert_eq!(
            find_shadowed(&[target.clone(), duplicate_host], Normalized),
            shadowed(0, 1, None)
        );
    }

    #[test]
    fn header_without_values_matches_no_request() {
        let headers = vec![("x-canary".to_owned(), Vec::new())];
        let plans =
            match_plans(&RouteMatch { headers, ..RouteMatch::default() }, Normalized).unwrap();
        assert_eq!(plans[0].headers, [("x-canary".to_owned(), Vec::new())]);
    }
}
