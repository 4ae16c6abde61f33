//! Expands the `match` of each route into the router's entries: one per host and path.

use std::collections::BTreeMap;

use super::fault::HttpFault;
use crate::http::route::{
    HostPattern, MatchFault, MatchPlan, PathPattern, Unreachable, header, method, unreachable,
};
use crate::proxy::http_plan::{PathMatch, RouteMatch};

/// A route, or part of a route, that another route shadows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hidden {
    /// The index of the shadowed route.
    pub route: usize,
    /// The index of the route that gets its requests.
    pub behind: usize,
    /// The first shadowed host and path, or `None` if the whole route is shadowed.
    pub part: Option<String>,
}

/// One plan for each host with each path.
pub(crate) fn match_plans(plan: &RouteMatch) -> Result<Vec<MatchPlan>, HttpFault> {
    let hosts = plan.hosts.iter().map(|host| HostPattern::parse(host).map(Some));
    let hosts = or_any(hosts.collect::<Result<Vec<_>, _>>()?);
    let paths = or_any(plan.paths.iter().map(path_pattern).collect::<Result<Vec<_>, _>>()?);
    let methods: Vec<_> = plan.methods.iter().map(|text| method(text)).collect::<Result<_, _>>()?;
    let mut headers = Vec::with_capacity(plan.headers.len());
    for (name, values) in &plan.headers {
        let all = values.iter().map(|value| header(name, value).map(|(_, value)| value));
        headers.push((name.to_ascii_lowercase(), all.collect::<Result<_, _>>()?));
    }
    let with_paths = |host: &Option<HostPattern>| {
        let of_path = |path: &PathPattern| MatchPlan {
            host: host.clone(),
            path: path.clone(),
            methods: methods.clone(),
            headers: headers.clone(),
        };
        paths.iter().map(of_path).collect::<Vec<_>>()
    };
    Ok(hosts.iter().flat_map(with_paths).collect())
}

/// Finds the routes that other routes shadow.
pub(super) fn hidden(matches: &[RouteMatch]) -> Vec<Hidden> {
    let (mut routes, mut plans, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
    for (route, matches) in matches.iter().enumerate() {
        // An invalid match is reported elsewhere.
        let Ok(own) = match_plans(matches) else { return Vec::new() };
        sizes.push(own.len());
        routes.resize(routes.len() + own.len(), route);
        plans.extend(own);
    }
    let mut by_route: BTreeMap<usize, Vec<Unreachable>> = BTreeMap::new();
    for found in unreachable(&plans) {
        by_route.entry(routes[found.route]).or_default().push(found);
    }
    let describe = |(route, found): (usize, Vec<Unreachable>)| {
        // A duplicate value is shadowed by its own route, which does not count.
        let first = found.iter().find(|found| routes[found.behind] != route)?;
        let part = (found.len() < sizes[route]).then(|| plans[first.route].label());
        Some(Hidden { route, behind: routes[first.behind], part })
    };
    by_route.into_iter().filter_map(describe).collect()
}

/// Whether a path pattern spells out a parameter or an encoded slash. Such a route is meant for
/// requests that no longer match it once those are removed or decoded.
pub(super) fn matches_delimiter(matches: &RouteMatch) -> bool {
    matches.paths.iter().any(|path| {
        let (PathMatch::Exact(text) | PathMatch::Prefix(text) | PathMatch::Regex(text)) = path;
        let text = text.to_ascii_uppercase();
        [";", "%3B", "%2F", "%5C"].iter().any(|delimiter| text.contains(delimiter))
    })
}

fn path_pattern(path: &PathMatch) -> Result<PathPattern, MatchFault> {
    match path {
        PathMatch::Exact(path) => PathPattern::exact(path),
        PathMatch::Prefix(path) => PathPattern::prefix(path),
        PathMatch::Regex(text) => PathPattern::regex(text),
    }
}

/// An empty list matches anything.
fn or_any<T: Default>(mut all: Vec<T>) -> Vec<T> {
    if all.is_empty() {
        all.push(T::default());
    }
    all
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    fn matches(hosts: &[&str], prefixes: &[&str]) -> RouteMatch {
        RouteMatch {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            paths: prefixes.iter().map(|path| PathMatch::Prefix((*path).to_owned())).collect(),
            ..RouteMatch::default()
        }
    }

    #[test]
    fn a_route_is_hidden_only_when_all_of_it_is() {
        let both = matches(&["a.example", "b.example"], &["/x", "/y"]);
        let hidden = |others: &[RouteMatch]| hidden(&[others, slice::from_ref(&both)].concat());
        let found = |behind, route, part: Option<&str>| {
            vec![Hidden { route, behind, part: part.map(str::to_owned) }]
        };
        assert_eq!(hidden(&[]), []);
        assert_eq!(hidden(&[matches(&[], &["/x", "/y"]), matches(&["a.example"], &[])]), []);
        let one = matches(&["A.example."], &["/y/"]);
        assert_eq!(hidden(&[one]), found(0, 1, Some("a.example/y")));
        let halves =
            [matches(&["a.example"], &["/y", "/x"]), matches(&["b.example"], &["/x", "/y"])];
        assert_eq!(hidden(&halves), found(0, 2, None));
        let twice = matches(&["a.example", "A.example"], &["/x"]);
        assert_eq!(super::hidden(slice::from_ref(&twice)), []);
        assert_eq!(super::hidden(&[both.clone(), twice]), found(0, 1, None));
    }

    #[test]
    fn a_header_without_values_matches_no_request() {
        let headers = vec![("x-canary".to_owned(), Vec::new())];
        let plans = match_plans(&RouteMatch { headers, ..RouteMatch::default() }).unwrap();
        assert_eq!(plans[0].headers, [("x-canary".to_owned(), Vec::new())]);
    }
}
