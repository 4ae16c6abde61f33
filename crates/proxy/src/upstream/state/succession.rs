//! Applies the history of the servers' roles to the view of a pool with `role: primary`.

use std::sync::Arc;

use tidegate_base::health::Role;
use tidegate_base::health::active::{Observation, Server, Succession};

use super::{BackendEntry, PoolState};
use crate::upstream::plan::PoolPlan;

impl BackendEntry {
    /// Whether the latest conclusive check has passed.
    pub(in crate::upstream) fn passes_checks(&self) -> bool {
        self.health.latest_check.is_some_and(|check| check.has_passed)
    }

    fn server(&self) -> Server<'_> {
        Server { role: self.health.role, history: &self.health.role_history }
    }
}

impl PoolState {
    /// Notes in its history which backend is the writer. Call this after `restrict_to_active`.
    pub(in crate::upstream) fn record_writer(&mut self) {
        for entry in self.backends_mut().filter(|entry| !entry.health.is_standby) {
            entry.health.role_history.record_active();
        }
    }

    /// The comparison with the active backend, unless the pool has none that it could keep.
    pub(super) fn succession(&self, plan: &PoolPlan) -> Option<Succession<'_>> {
        if plan.role != Some(Role::Primary) {
            return None;
        }
        let available = || self.backends().filter(|entry| !self.is_withdrawn(entry));
        let incumbent = available().find(|entry| self.is_incumbent(entry))?;
        let standbys =
            available().filter(|entry| !self.is_incumbent(entry) && entry.passes_checks());
        Some(Succession::new(incumbent.server(), standbys.map(BackendEntry::server)))
    }

    /// Adjusts what the checks of `entry` alone have `observed`.
    pub(super) fn adjust_observation(
        &self,
        succession: Option<Succession<'_>>,
        entry: &BackendEntry,
        observed: Observation,
    ) -> Observation {
        match succession {
            Some(succession) if self.is_incumbent(entry) => succession.observe_incumbent(observed),
            Some(succession) => succession.observe_standby(entry.server(), observed),
            None => observed,
        }
    }

    fn is_incumbent(&self, entry: &BackendEntry) -> bool {
        let counters = self.active.as_ref().and_then(|active| active.counters.as_ref());
        counters.is_some_and(|counters| Arc::ptr_eq(counters, &entry.backend.counters))
    }
}
