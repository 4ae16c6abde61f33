//! The facts about a route that show whether it publishes the same backend paths as another route.

use std::collections::{BTreeSet, HashMap};

use tidegate_http::route::PathPattern;

use super::{PrefixRewrite, Protections, Route};
use crate::plan::http_plan::{PathMatch, RoutePlan};

/// A path segment that no route names.
const ARBITRARY_PAGE: &str = "anypage";

/// How a route's backend paths relate to those of the other routes of its rule.
#[derive(Default)]
pub(in crate::http) struct Aliases {
    /// The backend paths that the route's own settings name. The operator has published them on purpose.
    pub(in crate::http) named_targets: Vec<String>,
    /// Whether the route admits every client, and its rewrite lets them choose any path of the backend.
    pub(in crate::http) opens_backend: bool,
    /// Whether the route publishes all paths of the backend, and so singles none of them out.
    is_whole_backend: bool,
    /// The `Host` that the route sets. A backend can serve other resources for another host.
    pub(in crate::http) backend_host: Option<String>,
    /// The path mappings through which a protected route may publish this route's backend paths.
    /// `None` stands for the routes that forward their paths unchanged.
    pub(in crate::http) mappings: Vec<Option<PrefixRewrite>>,
}

impl Aliases {
    /// Leaves the mappings empty, because they depend on the other routes.
    pub(super) fn new(
        plan: &RoutePlan,
        parent: Option<&RoutePlan>,
        prefix: Option<&PrefixRewrite>,
    ) -> Self {
        let mut aliases = Aliases::default();
        let to_backend = |path: &str| match (&plan.rewrite, prefix) {
            (Some(rewrite), _) => rewrite.sample_path(path),
            (None, Some(prefix)) => prefix.replace(path).into_owned(),
            (None, None) => path.to_owned(),
        };
        let any_path = [PathMatch::Prefix("/".to_owned())];
        let patterns =
            if plan.matches.paths.is_empty() { &any_path[..] } else { &plan.matches.paths };
        let (mut maps_to_root, mut names_pages) = (false, false);
        for pattern in patterns {
            let path = match pattern {
                PathMatch::Prefix(path) if path != "/" => path.as_str(),
                PathMatch::Exact(path) => path.as_str(),
                _ => prefix.map_or("/", |prefix| prefix.strip.as_str()),
            };
            aliases.named_targets.push(to_backend(path));
            if matches!(pattern, PathMatch::Exact(_)) {
                names_pages = true;
                continue;
            }
            // Another route often serves the top of a directory, so a page stands for the rest.
            let page = format!("{}/{ARBITRARY_PAGE}", path.trim_end_matches('/'));
            aliases.named_targets.push(to_backend(&page));
            let is_root = match &plan.rewrite {
                Some(rewrite) => rewrite.is_only_a_capture(),
                None => {
                    prefix.is_some() && to_backend(path) == "/" && accepts(plan, pattern, &page)
                }
            };
            maps_to_root |= is_root;
            names_pages |= !is_root;
        }
        aliases.is_whole_backend = !names_pages;
        aliases.opens_backend =
            maps_to_root && !Protections::barriers_of(plan, parent).has_barrier();
        aliases.backend_host = plan.backend_host().map(str::to_owned);
        aliases
    }
}

/// Whether the route of `plan` admits every client, and its rewrite lets them choose any path of the backend.
pub fn opens_backend(plan: &RoutePlan, parent: Option<&RoutePlan>) -> bool {
    Aliases::new(plan, parent, PrefixRewrite::new(plan).as_ref()).opens_backend
}

/// Fills in the mappings of all `routes` of a rule.
pub(in crate::http) fn link_aliases(routes: &mut [&mut Route]) {
    if !routes.iter().any(|route| route.is_protected()) {
        return;
    }
    let mut prefixes: HashMap<String, BTreeSet<PrefixRewrite>> = HashMap::new();
    let blocking = routes.iter().filter(|route| route.is_blocking());
    let blocked = Vec::from_iter(blocking.flat_map(|route| &route.aliases.named_targets));
    for route in routes.iter() {
        let Some(prefix) = &route.prefix else { continue };
        let protects_part = route.is_protected() && !route.aliases.is_whole_backend;
        // A fixed error below the prefix hides a path of this route's backends.
        if !protects_part && !blocked.iter().any(|path| path.starts_with(&prefix.strip)) {
            continue;
        }
        for name in backend_names(route) {
            prefixes.entry(name).or_default().insert(prefix.clone());
        }
    }
    for route in routes {
        let mut mappings = BTreeSet::from([None]);
        if !prefixes.is_empty() {
            for shared in backend_names(route).filter_map(|name| prefixes.get(&name)) {
                mappings.extend(shared.iter().cloned().map(Some));
            }
        }
        // The other readings of a request already cover the route's own mapping.
        if route.rewrite.is_none() {
            mappings.remove(&route.prefix);
        }
        route.aliases.mappings = mappings.into_iter().collect();
    }
}

/// Whether the `pattern` of the route of `plan` matches `page`, which is below its prefix.
fn accepts(plan: &RoutePlan, pattern: &PathMatch, page: &str) -> bool {
    let PathMatch::Regex(text) = pattern else { return true };
    let compiled = PathPattern::regex_for(text, plan.options.path_matching);
    matches!(compiled, Ok(PathPattern::Regex(regex)) if regex.is_match(page))
}

/// The names of the route's pools and of their backends. A discovered pool can start without backends.
fn backend_names(route: &Route) -> impl Iterator<Item = String> {
    route.parts.pools.iter().flat_map(|pool| {
        let backends = pool.members().into_iter().map(|(name, _)| name.to_string());
        backends.chain([pool.plan().rule.0.to_string()])
    })
}
