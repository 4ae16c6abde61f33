//! The facts about a route that show whether it publishes the same backend paths as another route.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidegate_http::route::PathPattern;

use super::blocked_paths::{blocked_paths, blocked_samples};
use super::index_pages::{publishes_directory, unprotected_directory};
use super::rewrite_targets::{ARBITRARY_PAGE, RewriteTargets, has_fixed_start, target_pattern};
use super::{PrefixRewrite, Protections, Route};
use crate::http::rule::plan_error::HttpPlanError;
use crate::plan::http_plan::{HttpPlan, PathMatch, RoutePlan};

/// How a route's backend paths relate to those of the other routes of its rule.
#[derive(Default)]
pub(in crate::http) struct Aliases {
    /// The backend paths that the route's own settings name. The operator has published them on purpose.
    pub(in crate::http) named_targets: Vec<String>,
    /// Whether the route admits every client, and its rewrite lets them choose any path of the backend.
    pub(in crate::http) opens_backend: bool,
    /// Whether the route publishes all paths of the backend, and so singles none of them out.
    pub(in crate::http) is_whole_backend: bool,
    /// The `Host` that the route sets. A backend can serve other resources for another host.
    pub(in crate::http) backend_host: Option<String>,
    /// The path mappings through which a protected route may publish this route's backend paths.
    /// `None` stands for the routes that forward their paths unchanged.
    pub(in crate::http) mappings: Vec<Option<PrefixRewrite>>,
    /// The paths of this route's backends that stricter routes reach with `rewrite`.
    pub(in crate::http) rewrite_targets: Vec<Arc<RewriteTargets>>,
}

impl Aliases {
    /// Leaves the mappings and the rewrite targets empty, because they depend on the other routes.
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
        let (mut maps_to_root, mut names_pages) = (false, false);
        for pattern in path_patterns(plan).iter() {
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
                Some(rewrite) => {
                    rewrite.is_only_a_capture()
                        && target_pattern(rewrite, pattern, plan.options.path_matching).is_none_or(
                            |target| accepts(plan, &target, &format!("/{ARBITRARY_PAGE}")),
                        )
                }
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

/// Whether the route of `plan` rewrites its paths so that they cover all paths of the backend.
pub fn maps_to_backend_root(plan: &RoutePlan) -> bool {
    Aliases::new(plan, None, PrefixRewrite::new(plan).as_ref()).is_whole_backend
}

/// Fills in the mappings and the rewrite targets of all `routes` of a rule. They are in the order of
/// `plan`, followed by the default backends.
pub(in crate::http) fn link_aliases(
    plan: &HttpPlan,
    routes: &mut [&mut Route],
) -> Result<(), HttpPlanError> {
    if !plan.blocks.is_empty() || routes.iter().any(|route| route.is_protected()) {
        link_mappings(plan, routes);
        link_rewrite_targets(plan, routes)
            .map_err(|error| HttpPlanError::RewriteTargets(Box::new(error)))?;
    }
    Ok(())
}

fn link_mappings(plan: &HttpPlan, routes: &mut [&mut Route]) {
    let mut prefixes: HashMap<String, BTreeSet<PrefixRewrite>> = HashMap::new();
    // The prefixes of the routes that protect a whole backend.
    let mut roots: HashMap<String, BTreeSet<PrefixRewrite>> = HashMap::new();
    let blocking = routes.iter().filter(|route| route.is_blocking());
    let fixed_errors = blocking.flat_map(|route| &route.aliases.named_targets);
    let blocked = BTreeSet::from_iter(fixed_errors.map(String::as_str).chain(blocked_paths(plan)));
    for route in routes.iter() {
        let Some(prefix) = &route.prefix else { continue };
        let protects_part = route.is_protected() && !route.aliases.is_whole_backend;
        // A fixed error or a `block` entry below the prefix hides a path of this route's backends.
        let table = if protects_part || blocked.iter().any(|path| path.starts_with(&prefix.strip)) {
            &mut prefixes
        } else if route.is_protected() {
            &mut roots
        } else {
            continue;
        };
        for name in backend_names(route) {
            table.entry(name).or_default().insert(prefix.clone());
        }
    }
    for route in routes {
        let mut mappings = BTreeSet::from([None]);
        // Only a route that opens a whole backend conflicts with one that protects all of it.
        let tables = [Some(&prefixes), route.aliases.opens_backend.then_some(&roots)];
        for table in tables.into_iter().flatten().filter(|table| !table.is_empty()) {
            for shared in backend_names(route).filter_map(|name| table.get(&name)) {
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

fn link_rewrite_targets(rule: &HttpPlan, routes: &mut [&mut Route]) -> Result<(), HttpPlanError> {
    let plans = &rule.routes;
    if plans.iter().all(|plan| plan.rewrite.is_none()) {
        return Ok(());
    }
    let mut by_backend: HashMap<String, Vec<usize>> = HashMap::new();
    for (index, route) in routes.iter().enumerate() {
        for name in backend_names(route) {
            by_backend.entry(name).or_default().push(index);
        }
    }
    for (index, plan) in plans.iter().enumerate() {
        let protected = &*routes[index];
        let Some(rewrite) = &plan.rewrite else { continue };
        let samples = blocked_samples(rule, plan);
        if !protected.is_protected() && samples.is_empty() {
            continue;
        }
        let sharing = backend_names(protected).filter_map(|name| by_backend.get(&name));
        let mut peers = BTreeSet::from_iter(sharing.flatten().copied());
        peers.retain(|&peer| {
            peer != index && routes[peer].aliases.backend_host == protected.aliases.backend_host
        });
        let patterns = path_patterns(plan);
        let paths = patterns
            .iter()
            .filter_map(|pattern| target_pattern(rewrite, pattern, plan.options.path_matching));
        let mut paths = Vec::from_iter(paths);
        // The root, and a page that an open route names, such as a front controller, are public.
        paths.retain(|target| {
            let PathMatch::Exact(path) = target else { return true };
            // The index page of a single-page application is the same resource as its directory.
            let directory = unprotected_directory(path, plan, rule, routes, &peers);
            let is_named = |named: &String| {
                named == path
                    || directory
                        .is_some_and(|directory| publishes_directory(named, directory, plan))
            };
            let publishes = |&peer: &usize| {
                // The default backends have no plan, and serve every host.
                plans.get(peer).is_none_or(|open| serves_hosts_of(open, plan))
                    && !routes[peer].protections.has_barrier()
                    && routes[peer].aliases.named_targets.iter().any(is_named)
            };
            path != "/" && !peers.iter().any(publishes)
        });
        let singles_out_paths = paths.iter().all(has_fixed_start);
        peers.retain(|&peer| {
            let route = &*routes[peer];
            let has_same_rewrite = route.rewrite == plan.rewrite;
            let conflicts = if route.aliases.opens_backend {
                // Routes that differ only in other conditions, such as the method, are not aliases.
                !has_same_rewrite
                    || plans.get(peer).is_none_or(|open| open.matches.paths != plan.matches.paths)
            } else {
                singles_out_paths && !has_same_rewrite
            };
            conflicts
                && (!samples.is_empty()
                    || protected.protections.missing_from(&route.protections).is_some()
                    || protected.adds_limits_to(route))
        });
        if !peers.is_empty() && !paths.is_empty() {
            let targets = Arc::new(RewriteTargets::new(index, plan, paths, samples)?);
            for peer in peers {
                routes[peer].aliases.rewrite_targets.push(Arc::clone(&targets));
            }
        }
    }
    Ok(())
}

/// Whether the route of `plan` matches any host, or lists each host of `other`.
fn serves_hosts_of(plan: &RoutePlan, other: &RoutePlan) -> bool {
    let (hosts, others) = (&plan.matches.hosts, &other.matches.hosts);
    hosts.is_empty() || !others.is_empty() && others.iter().all(|host| hosts.contains(host))
}

/// The path patterns of the route of `plan`. A route without any matches every path.
fn path_patterns(plan: &RoutePlan) -> Cow<'_, [PathMatch]> {
    if plan.matches.paths.is_empty() {
        return Cow::Owned(vec![PathMatch::Prefix("/".to_owned())]);
    }
    Cow::Borrowed(&plan.matches.paths)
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
