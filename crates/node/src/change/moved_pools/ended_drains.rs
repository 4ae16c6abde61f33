//! Warns about drains that end because a service or DNS name replaces the configured backend.

use std::collections::{BTreeSet, HashMap};

use tidegate_base::common::{Endpoint, RuleName, time};
use tidegate_config::Plan;
use tidegate_proxy::upstream::{BackendPlan, PoolPlan};

use super::follow::MovedPools;
use crate::change::pool_map::PlanChange;
use crate::overrides::backend_overrides::{drained_backends, find_backend};

impl MovedPools {
    /// One warning for each drained backend that `change` removes, but may reach under a new name.
    pub(crate) fn drain_warnings(&self, change: &PlanChange<'_>) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        let mut drained =
            self.overrides.with_store(|store| drained_backends(change.old, store, time::now()));
        drained.retain(|_, backends| !backends.is_empty());
        let (old_pools, new_pools) = (pools_by_name(change.old), pools_by_name(change.new));
        let is_drained_everywhere = |backend: &Endpoint| {
            let mut listing =
                old_pools.iter().filter(|(_, pool)| find_backend(pool, backend).is_some());
            listing.all(|(name, _)| drained.get(name).is_some_and(|all| all.contains(backend)))
        };
        for (&pool, backends) in &drained {
            let Some(from) = old_pools.get(pool).copied() else { continue };
            let is_new_name = |backend: &BackendPlan| {
                backend.address.fixed_address().is_none()
                    && find_backend(from, &backend.address).is_none()
            };
            for key in change.map().replaced_by(pool) {
                let Some(to) = new_pools.get(key).copied() else { continue };
                if !to.backends.iter().any(is_new_name) {
                    continue;
                }
                for backend in backends {
                    // The drain of an address also covers the names that resolve to it.
                    let is_covered = || {
                        backend.fixed_address().is_some()
                            && (key == pool || is_drained_everywhere(backend))
                    };
                    if find_backend(from, backend).is_some()
                        && find_backend(to, backend).is_none()
                        && !is_covered()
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

/// Indexes the pools, because one drain can affect thousands of them.
fn pools_by_name(plan: &Plan) -> HashMap<&RuleName, &PoolPlan> {
    plan.rules.pools().map(|pool| (&pool.rule, pool)).collect()
}
