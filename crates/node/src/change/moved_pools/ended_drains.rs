//! Warns about drains that end because a service or DNS name replaces the configured backend.

use std::collections::BTreeSet;

use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_proxy::upstream::BackendPlan;

use super::follow::MovedPools;
use crate::change::matching::match_routes;
use crate::change::moves::successor_pools;
use crate::change::route_table::RouteTable;
use crate::overrides::backend_overrides::{drained_backends, find_backend, find_pool};

impl MovedPools {
    /// One warning for each drained backend that `next` removes, but may reach under a new name.
    pub(crate) fn drain_warnings(&self, next: &Plan) -> BTreeSet<String> {
        let (plan, mut warnings) = (self.node.config.plan(), BTreeSet::new());
        let mut drained =
            self.overrides.with_store(|store| drained_backends(&plan, store, time::now()));
        drained.retain(|_, backends| !backends.is_empty());
        if drained.is_empty() {
            return warnings;
        }
        let (old, new) =
            (RouteTable::of(&self.node.config.plan()), RouteTable::new(next.rules.iter()));
        let matches = match_routes(&old.routes, &new.routes);
        for (pool, backends) in drained {
            let Some(from) = find_pool(&plan, pool) else { continue };
            let is_new_name = |backend: &BackendPlan| {
                backend.address.fixed_address().is_none()
                    && find_backend(from, &backend.address).is_none()
            };
            for key in successor_pools(&matches, pool) {
                let Some(to) = find_pool(next, key) else { continue };
                if !to.backends.iter().any(is_new_name) {
                    continue;
                }
                for backend in &backends {
                    // Within its pool, the drain of an address also covers the names that resolve to it.
                    let is_covered = key == pool && backend.fixed_address().is_some();
                    if !is_covered
                        && find_backend(from, backend).is_some()
                        && find_backend(to, backend).is_none()
                    {
                        warnings.insert(format!(
                            "the drain of {backend} does not cover the new backends of {key}; if \
                             they include its address, drain that address again"
                        ));
                    }
                }
            }
        }
        warnings
    }
}
