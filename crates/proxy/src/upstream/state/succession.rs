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

    pub(in crate::upstream) fn server(&self) -> Server<'_> {
        Server { role: self.health.role, history: &self.health.role_history }
    }
}

impl PoolState {
    /// Records in the role history of the active backend that it is the writer. Call this after `restrict_to_active`.
    pub(in crate::upstream) fn record_writer(&mut self) {
        for entry in self.backends_mut().filter(|entry| !entry.health.is_standby) {
            entry.health.role_history.record_active();
        }
    }

    /// Prepares the comparison of the standbys with the active backend. Returns `None` if the pool
    /// does not require a primary, or if its active backend is missing or withdrawn.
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

    /// `observed` is the result of the checks of `entry`. Corrects it for the state of the other
    /// backends, and for the history of their roles.
    pub(super) fn adjust_observation(
        &self,
        succession: Option<Succession<'_>>,
        entry: &BackendEntry,
        mut observed: Observation,
    ) -> Observation {
        // After a shared outage, a standby can pass while the writer's check awaits its timeout.
        if observed == Observation::Down
            && self.is_incumbent(entry)
            && self.has_recovery_since_check_of(entry)
        {
            observed = Observation::Pending;
        }
        match succession {
            Some(succession) if self.is_incumbent(entry) => succession.observe_incumbent(observed),
            Some(succession) => succession.observe_standby(entry.server(), observed),
            None => observed,
        }
    }

    /// Whether a backend has started to pass its checks since the latest check of `entry` started.
    fn has_recovery_since_check_of(&self, entry: &BackendEntry) -> bool {
        let Some(latest) = entry.health.latest_check else { return false };
        self.backends()
            .filter_map(|other| other.health.latest_check)
            .any(|check| check.has_passed && check.unchanged_since > latest.started_at)
    }

    pub(in crate::upstream) fn is_incumbent(&self, entry: &BackendEntry) -> bool {
        let counters = self.active.as_ref().and_then(|active| active.counters.as_ref());
        counters.is_some_and(|counters| Arc::ptr_eq(counters, &entry.backend.counters))
    }
}
