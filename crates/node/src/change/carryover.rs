//! Passes the state of backends to pools that do not replace a running pool.

use std::sync::Arc;

use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{Carryover, Pool, SavedLimits, SharedCarryover};

/// Empties the node's carryover on drop, so that later backends do not start with outdated state.
pub(crate) struct CarryoverGuard<'a>(&'a SharedCarryover);

/// The addresses and health of all running backends.
pub(crate) fn export_backends(snapshot: &Snapshot) -> Carryover {
    let mut carryover = Carryover::default();
    for pool in all_pools(snapshot) {
        pool.export_lookups(&mut carryover.lookups);
        pool.export_health(&mut carryover.health);
    }
    carryover
}

/// The adaptive limits of all overloaded backends.
pub(crate) fn export_adaptive_limits(snapshot: &Snapshot) -> SavedLimits {
    let mut limits = SavedLimits::default();
    all_pools(snapshot).for_each(|pool| pool.export_adaptive_limits(&mut limits));
    limits
}

/// Makes new pools start with the backend state in `earlier`, plus the addresses that the
/// running pools have resolved, until the guard is dropped. The caller must hold the
/// `listeners` lock.
///
/// For example, a rule is renamed during a DNS outage. Its pool has no predecessor, but still
/// starts with the last addresses of its backends.
pub(crate) fn carry_over<'a>(
    shared: &'a SharedCarryover,
    snapshot: &Snapshot,
    mut earlier: Carryover,
) -> CarryoverGuard<'a> {
    for pool in all_pools(snapshot) {
        pool.export_lookups(&mut earlier.lookups);
    }
    *shared.lock() = earlier;
    CarryoverGuard(shared)
}

impl Drop for CarryoverGuard<'_> {
    fn drop(&mut self) {
        *self.0.lock() = Carryover::default();
    }
}

/// The pools of all rules, routes and auth services.
pub(crate) fn all_pools(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Pool>> {
    snapshot.pools().chain(snapshot.rules.iter().flat_map(|rule| rule.authorities()))
}
