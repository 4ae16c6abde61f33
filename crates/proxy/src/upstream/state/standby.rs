//! Standbys: backends that receive no clients, because others suit the pool's `role` better.

use std::time::Instant;

use super::{BackendEntry, PoolState};
use crate::upstream::plan::PoolPlan;

impl BackendEntry {
    /// How well the backend suits the pool, or `None` if its role is unknown or unsuitable. Higher
    /// is better, and all backends are equal in a pool without a `role`.
    pub(in crate::upstream) fn role_rank(&self, plan: &PoolPlan) -> Option<u8> {
        match plan.role {
            Some(wanted) => self.health.role?.rank(wanted),
            None => Some(0),
        }
    }

    /// Whether the server itself reports a role that the pool does not accept.
    pub(in crate::upstream) fn is_demoted(&self, plan: &PoolPlan) -> bool {
        self.health.role.is_some() && self.role_rank(plan).is_none()
    }
}

impl PoolState {
    /// Whether a backend receives clients, and has passed all its checks `since` that time.
    pub(in crate::upstream) fn has_replacement(&self, since: Instant) -> bool {
        self.backends().any(|entry| {
            let latest = entry.health.latest_check;
            !entry.health.is_standby
                && !self.is_withdrawn(entry)
                && latest.is_some_and(|check| check.has_passed && check.unchanged_since <= since)
        })
    }

    /// Marks every backend as a standby, except for those with the best available rank.
    pub(in crate::upstream) fn assign_standbys(&mut self, plan: &PoolPlan) {
        if !plan.has_standbys() {
            return;
        }
        let best = self
            .backends()
            .filter(|entry| entry.backend.weight > 0 && !self.is_drained(entry))
            .filter_map(|entry| entry.role_rank(plan))
            .max();
        for entry in self.backends_mut() {
            let rank = entry.role_rank(plan);
            entry.health.is_standby = rank.is_none() || rank < best;
        }
    }
}
