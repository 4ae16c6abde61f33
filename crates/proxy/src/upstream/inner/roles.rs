//! Applies the roles that servers report to their health checks.

use std::time::Instant;

use tidegate_base::health::ServerRole;

use super::{LOG_TARGET, PoolInner};
use crate::upstream::passive_health::session_health::CutReason;
use crate::upstream::plan::ResetPolicy;
use crate::upstream::state::BackendEntry;

impl PoolInner {
    /// Stores the `role` of a working server. If the pool no longer accepts it, its connections are
    /// reset, except with `on_down: keep`. A backend that is merely outranked can still serve them.
    pub(super) fn record_role(
        &self,
        entry: &mut BackendEntry,
        role: ServerRole,
        description: &str,
        now: Instant,
    ) {
        let was_demoted = entry.is_demoted(&self.plan);
        if entry.health.role.replace(role).is_some_and(|previous| previous != role) {
            let (rule, address) = (&self.plan.rule, entry.address());
            let label = entry.backend.label.as_deref();
            tracing::info!(target: LOG_TARGET, %rule, %address, label, role = description, "backend role changed");
        }
        if self.plan.resets != ResetPolicy::Never && !was_demoted && entry.is_demoted(&self.plan) {
            self.cut_sessions(&entry.backend.counters, CutReason::Down, now);
        }
    }
}
