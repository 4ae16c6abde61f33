//! The public paths that `block` entries name. Another route must not reach the backend paths that they
//! are rewritten to.

use tidegate_http::route::PathPattern;

use super::rewrite_targets::ARBITRARY_PAGE;
use crate::http::rule::matches::path_pattern;
use crate::plan::http_plan::{HttpPlan, PathMatch, RouteMatch, RoutePlan};

/// The start of each path that the entries of `plan` name.
pub(super) fn blocked_paths(plan: &HttpPlan) -> impl Iterator<Item = &str> {
    block_conditions(plan).flat_map(|matches| &matches.paths).map(PathMatch::start)
}

/// Samples of the paths of `route`, or none unless an entry of `plan` names such a path. A `rewrite`
/// cannot be inverted, so an entry that rejects all samples is assumed to reject the whole route.
pub(super) fn blocked_samples(plan: &HttpPlan, route: &RoutePlan) -> Vec<String> {
    let matching = plan.options.path_matching;
    let compile = |path| path_pattern(path, matching).ok();
    let of_host = block_conditions(plan).filter(|matches| matches.may_share_host(&route.matches));
    let blocked = Vec::from_iter(of_host.flat_map(|matches| &matches.paths).filter_map(compile));
    if blocked.is_empty() {
        return Vec::new();
    }
    let contains = |pattern: &PathPattern, path: &str| {
        pattern.is_superset_of(&PathPattern::Exact(path.to_owned()))
    };
    let mut samples = Vec::new();
    for pattern in route.matches.paths.iter().filter_map(compile) {
        let Some(shortest) = pattern.shortest_path(matching) else { continue };
        let page = format!("{}/{ARBITRARY_PAGE}", shortest.trim_end_matches('/'));
        samples.extend([shortest, page].into_iter().filter(|path| contains(&pattern, path)));
    }
    let is_named = samples.iter().any(|path| blocked.iter().any(|pattern| contains(pattern, path)));
    if is_named { samples } else { Vec::new() }
}

/// The `match` of each entry, and of each route that has entries.
pub(super) fn block_conditions(plan: &HttpPlan) -> impl Iterator<Item = &RouteMatch> {
    plan.blocks.iter().flat_map(|block| block.matches.iter().chain(plan.scope_of(block)))
}
