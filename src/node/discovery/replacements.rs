//! Finds the backends that replace other backends in a configuration change.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use crate::config::Plan;

/// The services without instances in the new process of an upgrade. The names are a wire format.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct EmptyServices {
    /// Why each service has no instances, by backend name.
    pub(super) causes: BTreeMap<String, String>,
    pub(super) scopes: BackendScopes,
}

/// How often each scope lists each backend. A scope is a pool, a rule or a listener, so that
/// backends can still be compared after a rename or a move to an upstream.
#[derive(Serialize, Deserialize)]
pub(super) struct BackendScopes(BTreeMap<String, BTreeMap<String, usize>>);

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
            let names = [format!("pool {}", pool.rule), format!("rule {rule}")];
            let names =
                names.into_iter().chain(listener.map(|address| format!("listen {address}")));
            // Many routes can share one upstream, which counts once in each scope.
            for name in names.filter(|name| seen.insert((name.clone(), pool.rule.clone()))) {
                let counts = scopes.entry(name).or_default();
                for backend in &pool.backends {
                    *counts.entry(backend.address.to_string()).or_default() += 1;
                }
            }
        }
        BackendScopes(scopes)
    }

    /// The backends that `next` adds to the scopes from which it removes a `resolved` backend.
    pub(super) fn replacements(
        &self,
        next: &BackendScopes,
        resolved: &HashSet<String>,
    ) -> BTreeSet<String> {
        let mut added = BTreeSet::new();
        let candidates = self.replaceable(next, resolved);
        for (scope, new) in &next.0 {
            let Some(old) = self.0.get(scope) else { continue };
            if old
                .iter()
                .any(|(name, count)| candidates.contains(name) && new.get(name) < Some(count))
            {
                added.extend(new.keys().filter(|name| !old.contains_key(*name)).cloned());
            }
        }
        added
    }

    /// The `resolved` backends, except for those that only leave pools that are scaled down. Such a
    /// pool gains no backend and keeps a resolved one, so its traffic does not move elsewhere.
    fn replaceable(&self, next: &BackendScopes, resolved: &HashSet<String>) -> HashSet<&String> {
        let mut names = HashSet::new();
        for (scope, old) in self.0.iter().filter(|(scope, _)| scope.starts_with("pool ")) {
            let remaining = next.0.get(scope).filter(|new| {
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
