//! The facts about a route that show whether it publishes the same backend paths as another route.

use std::collections::{BTreeSet, HashMap};

use super::{PrefixRewrite, Protections, Route};
use crate::plan::http_plan::{PathMatch, RoutePlan};

/// How a route's backend paths relate to those of the other routes of its rule.
#[derive(Default)]
pub(in crate::http) struct Aliases {
    /// The backend paths that the route's own settings name. The operator has published them on purpose.
    pub(in crate::http) named_targets: Vec<String>,
    /// Whether the route admits every client, and its rewrite lets them choose any path of the backend.
    pub(in crate::http) opens_backend: bool,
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
        let any_path = [PathMatch::Regex(String::new())];
        let patterns =
            if plan.matches.paths.is_empty() { &any_path[..] } else { &plan.matches.paths };
        for pattern in patterns {
            let path = match pattern {
                PathMatch::Exact(path) | PathMatch::Prefix(path) => path.as_str(),
                PathMatch::Regex(_) => prefix.map_or("/", |prefix| prefix.strip.as_str()),
            };
            let (target, is_root) = match (&plan.rewrite, prefix) {
                (Some(rewrite), _) => (rewrite.sample_path(path), rewrite.is_only_a_capture()),
                (None, Some(prefix)) => {
                    let target = prefix.replace(path).into_owned();
                    let is_root = target == "/";
                    (target, is_root)
                }
                (None, None) => (path.to_owned(), false),
            };
            aliases.opens_backend |= is_root && !matches!(pattern, PathMatch::Exact(_));
            aliases.named_targets.push(target);
        }
        if aliases.opens_backend && Protections::barriers_of(plan, parent).has_barrier() {
            aliases.opens_backend = false;
        }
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
    for route in routes.iter().filter(|route| route.is_protected()) {
        let Some(prefix) = &route.prefix else { continue };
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

/// The names of the route's pools and of their backends. A discovered pool can start without backends.
fn backend_names(route: &Route) -> impl Iterator<Item = String> {
    route.parts.pools.iter().flat_map(|pool| {
        let backends = pool.members().into_iter().map(|(name, _)| name.to_string());
        backends.chain([pool.plan().rule.0.to_string()])
    })
}
