//! Finds the backends that replace other backends in a configuration change.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::RuleName;
use tidegate_config::Plan;

use crate::change::matching::match_routes;
use crate::change::route_id::RouteId;
use crate::change::route_table::{Route, RouteTable};

const POOL_PREFIX: &str = "pool ";

/// The services without instances in the new process of an upgrade. The names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct EmptyServices {
    /// Why each service has no instances, by backend name.
    pub(super) causes: BTreeMap<String, String>,
    pub(super) scopes: ReportedScopes,
}

/// The wire format of [`BackendScopes`].
#[derive(Serialize, Deserialize)]
pub(super) struct ReportedScopes {
    counts: BTreeMap<String, BTreeMap<String, usize>>,
    /// The pool scopes of each route, under each of its [`report_keys`].
    routes: BTreeMap<String, Vec<String>>,
}

impl ReportedScopes {
    /// Rebuilds the scopes that the new process has reported. It keeps only the routes that have a
    /// counterpart in `running`, because no other route can replace backends.
    pub(super) fn decode(&self, running: &BackendScopes) -> BackendScopes {
        let mut routes = Vec::new();
        for (key, id) in running.routes.iter().flat_map(report_keys) {
            let Some(scopes) = self.routes.get(&key) else { continue };
            let pools = scopes.iter().filter_map(|scope| scope.strip_prefix(POOL_PREFIX));
            routes.push(Route::remote(id, pools.map(RuleName::from).collect()));
        }
        BackendScopes { counts: self.counts.clone(), routes }
    }
}

/// The backends of a configuration, by where they are used. A backend or a route's group with
/// weight 0 receives no traffic, so it counts as absent.
pub(super) struct BackendScopes {
    /// How often each scope lists each backend. A scope is a pool, a rule or a listener, so that
    /// backends can still be compared after a rename or a move to an upstream.
    counts: BTreeMap<String, BTreeMap<String, usize>>,
    /// A route can leave an upstream that other routes still use, which no count shows.
    routes: Vec<Route>,
}

impl BackendScopes {
    pub(super) fn of(plan: &Plan) -> BackendScopes {
        let mut scopes = BTreeMap::<String, BTreeMap<String, usize>>::new();
        let pools = plan.rules.iter().flat_map(|rule| {
            let listener = rule.listen.iter().min().copied();
            rule.pools()
                .filter(|pool| !pool.is_mirror)
                .map(move |pool| (&rule.name, listener, pool))
        });
        let mut seen = HashSet::new();
        for (rule, listener, pool) in pools {
            let names = [pool_scope(&pool.rule), format!("rule {rule}")];
            let names =
                names.into_iter().chain(listener.map(|address| format!("listen {address}")));
            // Many routes can share one upstream, which counts once in each scope.
            for name in names.filter(|name| seen.insert((name.clone(), pool.rule.clone()))) {
                let counts = scopes.entry(name).or_default();
                for backend in pool.backends.iter().filter(|backend| backend.weight > 0) {
                    *counts.entry(backend.address.to_string()).or_default() += 1;
                }
            }
        }
        let mut routes = RouteTable::new(plan.rules.iter()).routes;
        routes.retain(|route| !route.id.is_mirror());
        BackendScopes { counts: scopes, routes }
    }

    pub(super) fn into_report(self) -> ReportedScopes {
        let mut routes = BTreeMap::new();
        for route in &self.routes {
            for (key, _) in report_keys(route) {
                routes.insert(key, route.active_pools().into_iter().map(pool_scope).collect());
            }
        }
        ReportedScopes { counts: self.counts, routes }
    }

    /// The backends that `next` adds to the scopes from which it removes a `resolved` backend.
    ///
    /// For example, changing `[a, b]` to `[a, service]` returns `service`, which must then have
    /// instances. Changing it to `[a, b, service]` returns nothing, because no capacity is lost.
    pub(super) fn replacements(
        &self,
        next: &BackendScopes,
        resolved: &HashSet<String>,
    ) -> BTreeSet<String> {
        let mut added = BTreeSet::new();
        let candidates = self.replaceable(next, resolved);
        for (scope, new) in &next.counts {
            let Some(old) = self.counts.get(scope) else { continue };
            if old
                .iter()
                .any(|(name, count)| candidates.contains(name) && new.get(name) < Some(count))
            {
                added.extend(new.keys().filter(|name| !old.contains_key(*name)).cloned());
            }
        }
        for (before, after) in self.pool_changes(next) {
            if before == after {
                continue;
            }
            let (old, new) = (self.backends_of(&before), next.backends_of(&after));
            if old.difference(&new).any(|name| resolved.contains(*name)) {
                added.extend(new.difference(&old).copied().cloned());
            }
        }
        added
    }

    /// The backends that `next` adds to any route, including the backends of new routes.
    pub(super) fn additions(&self, next: &BackendScopes) -> BTreeSet<String> {
        let mut added = BTreeSet::new();
        for (before, after) in self.pool_changes(next) {
            let (old, new) = (self.backends_of(&before), next.backends_of(&after));
            added.extend(new.difference(&old).copied().cloned());
        }
        added
    }

    /// The old and the new pools of each route of `next`. A route is recognized if it keeps either its
    /// name, or its listener and match. Routes that share an upstream give a single entry.
    fn pool_changes<'a>(
        &'a self,
        next: &'a BackendScopes,
    ) -> BTreeSet<(Vec<&'a RuleName>, Vec<&'a RuleName>)> {
        let matches = match_routes(&self.routes, &next.routes);
        let mut changes = BTreeSet::new();
        for (old, new) in matches.pairs_by_name().into_iter().chain(matches.pairs_by_listener()) {
            changes.insert((old.map(Route::active_pools).unwrap_or_default(), new.active_pools()));
        }
        changes
    }

    fn backends_of(&self, pools: &[&RuleName]) -> BTreeSet<&String> {
        let counts = pools.iter().filter_map(|pool| self.counts.get(&pool_scope(pool)));
        counts.flat_map(BTreeMap::keys).collect()
    }

    /// The `resolved` backends whose removal in `next` would count as a replacement. A backend is
    /// left out if it only leaves pools that are scaled down, meaning that they gain no backend and
    /// keep a resolved one.
    ///
    /// For example, one route shrinks from `[a, b]` to `[a]`, while another route of the rule gains
    /// a service. That service does not replace `b`.
    fn replaceable(&self, next: &BackendScopes, resolved: &HashSet<String>) -> HashSet<&String> {
        let mut names = HashSet::new();
        for (scope, old) in self.counts.iter().filter(|(scope, _)| scope.starts_with(POOL_PREFIX)) {
            let remaining = next.counts.get(scope).filter(|new| {
                new.keys().all(|name| old.contains_key(name))
                    && new.keys().any(|name| resolved.contains(name))
            });
            names.extend(old.keys().filter(|name| {
                resolved.contains(*name) && remaining.is_none_or(|new| new.contains_key(*name))
            }));
        }
        names
    }
}

fn pool_scope(pool: &RuleName) -> String {
    format!("{POOL_PREFIX}{pool}")
}

/// The keys under which a report lists `route`, each with the part of the route's ID that it encodes.
fn report_keys(route: &Route) -> Vec<(String, RouteId)> {
    let mut keys = Vec::new();
    if let (Some(text), Some(name)) = (&route.reported_name, &route.id.name) {
        keys.push((format!("name {text}"), RouteId::named(name.clone())));
    }
    if let Some(hash) = route.id.listener_hash {
        let id = RouteId { listener_hash: Some(hash), ..RouteId::default() };
        keys.push((format!("match {hash}"), id));
    }
    keys
}
