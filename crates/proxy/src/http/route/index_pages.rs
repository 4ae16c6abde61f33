//! Index pages, which web servers also return for their directory. A protected single-page application
//! rewrites to such a page, and must not hide it while the directory is public.

use std::collections::BTreeSet;

use tidegate_http::route::PathPattern;

use super::Route;
use super::blocked_paths::block_conditions;
use crate::http::rule::matches::path_pattern;
use crate::plan::http_plan::{HttpPlan, PathMatch, RouteMatch, RoutePlan};

/// The directory of the index page `path`, without its trailing slash. Returns `None` if `path` is no
/// index page, or if a route or a `block` entry for a host of `plan` withholds the directory but not the
/// page. `peers` has the indexes of the other `routes` of the `rule` that share a backend with `plan`.
pub(super) fn unprotected_directory<'p>(
    path: &'p str,
    plan: &RoutePlan,
    rule: &HttpPlan,
    routes: &[&mut Route],
    peers: &BTreeSet<usize>,
) -> Option<&'p str> {
    let name = path.strip_suffix("/index.html").or_else(|| path.strip_suffix("/index.htm"))?;
    let [directory, page] = [format!("{name}/"), path.to_owned()].map(PathPattern::Exact);
    let is_only_for_directory = |path: &PathMatch| {
        path_pattern(path, plan.options.path_matching).is_ok_and(|pattern| {
            pattern.is_superset_of(&directory) && !pattern.is_superset_of(&page)
        })
    };
    let singles_out_directory = |matches: &RouteMatch| {
        matches.may_share_host(&plan.matches) && matches.paths.iter().any(is_only_for_directory)
    };
    // A redirect, a fixed response or another backend hides the directory as a protection does.
    let is_withheld = rule.routes.iter().enumerate().any(|(index, other)| {
        (routes[index].protections.has_barrier() || !peers.contains(&index))
            && singles_out_directory(&other.matches)
    });
    (!is_withheld && !block_conditions(rule).any(singles_out_directory)).then_some(name)
}

/// Whether an open route that names the backend path `named` publishes the `directory` of the index page
/// to which the route of `plan` rewrites.
pub(super) fn publishes_directory(named: &str, directory: &str, plan: &RoutePlan) -> bool {
    let named = named.trim_end_matches('/');
    let is_below = |path: &str, directory: &str| {
        path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
    };
    // The paths of an application are below its directory. Any other directory may be private.
    let is_application = || plan.matches.paths.iter().any(|path| is_below(path.start(), directory));
    named == directory || is_below(directory, named) && is_application()
}
