//! Index pages, which web servers also return for their directory. A protected single-page application
//! rewrites to such a page, and must not hide it while the directory is public.

use tidegate_http::route::PathPattern;

use super::Route;
use crate::http::rule::matches::path_pattern;
use crate::plan::http_plan::{PathMatch, RoutePlan};

/// The directory of the index page `path`, without its trailing slash. Returns `None` if `path` is no
/// index page, or if a route for a host of `plan` protects the directory but not the page. `plans`
/// describes the `routes` of the rule.
pub(super) fn unprotected_directory<'p>(
    path: &'p str,
    plan: &RoutePlan,
    plans: &[RoutePlan],
    routes: &[&mut Route],
) -> Option<&'p str> {
    let name = path.strip_suffix("/index.html").or_else(|| path.strip_suffix("/index.htm"))?;
    let [directory, page] = [format!("{name}/"), path.to_owned()].map(PathPattern::Exact);
    let is_only_for_directory = |path: &PathMatch| {
        path_pattern(path, plan.options.path_matching).is_ok_and(|pattern| {
            pattern.is_superset_of(&directory) && !pattern.is_superset_of(&page)
        })
    };
    let is_protected = plans.iter().zip(routes).any(|(other, route)| {
        route.protections.has_barrier()
            && other.matches.may_share_host(&plan.matches)
            && other.matches.paths.iter().any(is_only_for_directory)
    });
    (!is_protected).then_some(name)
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
