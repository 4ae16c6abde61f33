//! Combines the match of a nested route with the match of its parent.

use tidegate_http::route::{Condition, HostPattern, PathPattern, Subject};
use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteMatch, RoutePlan};

use super::conditions::all_conditions;
use super::matches::{has_valid_match, limit_combinations, union};
use crate::error::{Problem, quote};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// The key under `match` that conflicts with the parent, and the error for it.
type Conflict = (&'static str, Problem);

/// Restricts a nested route's `matches` to the requests that `parent` matches.
pub(super) fn narrow(
    matches: &mut RouteMatch,
    parent: &RoutePlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = context.field("match");
    if !diagnostics.positions.has(&field) && has_valid_match(context.path, diagnostics) {
        let message = "has no `match`, so it would take all requests of its parent route";
        diagnostics.error(
            context.path,
            message,
            "add `match:`, or move its settings to the parent",
        );
    }
    match combine(matches, parent) {
        Ok(combined) => *matches = combined,
        Err((key, problem)) => {
            diagnostics.error(&format!("{field}.{key}"), problem.message, problem.hint);
        }
    }
    limit_combinations(&mut matches.hosts, &mut matches.paths, &field, diagnostics);
}

/// Returns the match for the requests that meet both `nested` and `parent`, or the first conflict
/// between them.
fn combine(nested: &RouteMatch, parent: &RoutePlan) -> Result<RouteMatch, Conflict> {
    check_conditions(&all_conditions(&parent.matches), &all_conditions(nested))?;
    Ok(RouteMatch {
        hosts: common_hosts(&parent.matches.hosts, &nested.hosts)?,
        paths: common_paths(&parent.matches.paths, &nested.paths, parent.options.path_matching)?,
        methods: common_methods(&parent.matches.methods, &nested.methods)?,
        headers: union(&parent.matches.headers, &nested.headers),
        conditions: union(&parent.matches.conditions, &nested.conditions),
    })
}

/// Returns the hosts that both a nested route and its parent match. An empty list matches every
/// host. Fails if the parent excludes a nested host.
fn common_hosts(parent: &[String], nested: &[String]) -> Result<Vec<String>, Conflict> {
    if parent.is_empty() || nested.is_empty() {
        return Ok([parent, nested].concat());
    }
    // The schema check has removed invalid patterns.
    let outer = Vec::from_iter(parent.iter().flat_map(|host| HostPattern::parse(host)));
    let mut hosts = Vec::new();
    for pattern in nested.iter().flat_map(|host| HostPattern::parse(host)) {
        let common = Vec::from_iter(outer.iter().filter_map(|outer| outer.intersection(&pattern)));
        if common.is_empty() {
            return Err(excluded("host", &pattern.to_string(), "add it to the parent's `host`"));
        }
        hosts.extend(common.iter().map(ToString::to_string));
    }
    hosts.sort();
    hosts.dedup();
    Ok(hosts)
}

/// Returns the paths that both a nested route and its parent match. An empty list matches every
/// path. Fails if a nested path lies outside the parent's paths, or overlaps them only in part.
fn common_paths(
    parent: &[PathMatch],
    nested: &[PathMatch],
    matching: PathMatching,
) -> Result<Vec<PathMatch>, Conflict> {
    if parent.is_empty() || nested.is_empty() {
        return Ok([parent, nested].concat());
    }
    // An invalid path is reported with the route that has it.
    let (Some(outer), Some(inner)) =
        (path_patterns(parent, matching), path_patterns(nested, matching))
    else {
        return Ok(nested.to_vec());
    };
    let mut paths = Vec::new();
    for (path, pattern) in nested.iter().zip(&inner) {
        let (key, text) = match path {
            PathMatch::Exact(text) => ("path", text),
            PathMatch::Prefix(text) => ("path_prefix", text),
            PathMatch::Regex(text) => ("path_regex", text),
        };
        let is_inside = outer.iter().any(|outer| outer.is_superset_of(pattern));
        let mut common = if is_inside { vec![path.clone()] } else { Vec::new() };
        for (parent_path, outer) in parent.iter().zip(&outer) {
            // The parent would win on a narrower path unless the nested route lists it too.
            if pattern != outer && pattern.is_superset_of(outer) {
                common.push(parent_path.clone());
            } else if !is_inside && let Some(hint) = partial_overlap_hint(outer, pattern) {
                let message = format!("{} can match paths outside the parent route", quote(text));
                return Err((key, Problem::new(message, hint)));
            }
        }
        if common.is_empty() {
            return Err(excluded(key, text, "write the full path, including the parent's prefix"));
        }
        paths.append(&mut common);
    }
    Ok(paths)
}

/// Compiles `paths` to the router's patterns. Returns `None` if any path is invalid.
fn path_patterns(paths: &[PathMatch], matching: PathMatching) -> Option<Vec<PathPattern>> {
    let matches = RouteMatch { paths: paths.to_vec(), ..RouteMatch::default() };
    Some(match_plans(&matches, matching).ok()?.into_iter().map(|plan| plan.path).collect())
}

/// Returns a hint if the patterns can overlap in a way that no single pattern describes.
fn partial_overlap_hint(parent: &PathPattern, nested: &PathPattern) -> Option<String> {
    match (parent, nested) {
        (PathPattern::Prefix(prefix), PathPattern::Regex(_)) => {
            Some(format!("start the expression with `^{}/`", prefix.replace('.', r"\.")))
        }
        (PathPattern::Regex(_), PathPattern::Prefix(_) | PathPattern::Regex(_)) => {
            Some("write an exact `path` here, or `path_prefix` in the parent".to_owned())
        }
        _ => None,
    }
}

/// Returns the methods of a nested route, and fails if the parent excludes one of them. An empty
/// list matches every method, and a parent that matches GET also matches HEAD.
fn common_methods(parent: &[String], nested: &[String]) -> Result<Vec<String>, Conflict> {
    if parent.is_empty() || nested.is_empty() {
        return Ok([parent, nested].concat());
    }
    let has_get = parent.iter().any(|method| method == "GET");
    for method in nested {
        let is_allowed = parent.contains(method) || method == "HEAD" && has_get;
        if !is_allowed {
            return Err(excluded("method", method, "add it to the parent's `method`"));
        }
    }
    Ok(nested.to_vec())
}

fn check_conditions(parent: &[Condition], nested: &[Condition]) -> Result<(), Conflict> {
    for condition in nested {
        if parent.iter().any(|outer| outer.conflicts_with(condition)) {
            let key = match condition.subject {
                Subject::Header => "headers",
                Subject::Query => "query",
                Subject::Client => "client",
            };
            // The values may be secrets.
            let message = format!(
                "never matches, because it contradicts the parent route's condition on {}",
                quote(&condition.name)
            );
            return Err((key, Problem::new(message, "change one of the two conditions")));
        }
    }
    Ok(())
}

fn excluded(key: &'static str, value: &str, hint: &str) -> Conflict {
    let message = format!("{} never matches, because the parent route excludes it", quote(value));
    (key, Problem::new(message, hint))
}
