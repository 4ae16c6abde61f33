//! Returns ejected backends to the rotation: after their time, after a successful trial, or because
//! the pool cannot spare them any longer.

use std::time::Instant;

use tidegate_base::common::events::EventKind;
use tidegate_base::health::failover::Cause;

use super::{LOG_TARGET, PoolInner};
use crate::upstream::backend::BackendCounters;
use crate::upstream::state::{BackendEntry, PoolState};

impl PoolInner {
    /// Starts the trial of a suspended backend with the connection attempt. Otherwise, every request
    /// that arrives before the connection is established would reach the backend too.
    #[cold]
    pub(in crate::upstream) fn connecting_while_suspended(
        &self,
        counters: &BackendCounters,
        now: Instant,
    ) {
        let mut state = self.state.lock();
        if let Some(entry) = state.find(&counters.address)
            && entry.start_trial(&self.plan, now)
        {
            self.backend_changed(&mut state, now);
        }
    }

    /// Records a refused connection. An ejected backend gets another trial soon, and loses its tied
    /// clients if the refusals have lasted.
    pub(in crate::upstream) fn record_refusal(&self, counters: &BackendCounters, now: Instant) {
        counters.activity.record_drop(counters.age(now));
        counters.trouble.record_refusal(self.plan.failover.restart_grace(), now);
        let mut state = self.state.lock();
        if let Some(entry) = state.find(&counters.address)
            && entry.is_ejected()
        {
            entry.health.suspension.record_restart_progress(now);
            self.backend_changed(&mut state, now);
        }
    }

    /// Ends the ejections and suspensions whose time is up.
    pub(super) fn readmit_expired(&self, state: &mut PoolState, now: Instant) {
        for entry in state.backends_mut() {
            if entry.health.ejection.readmit(now)
                || entry.health.suspension.has_expired(&self.plan.outlier, now)
            {
                self.readmit(entry, "after its ejection", now);
            }
        }
    }

    /// Ends all ejections and suspensions, because the remaining backends fail too.
    pub(super) fn readmit_all(&self, state: &mut PoolState, now: Instant) {
        if state.exclusions.is_some_and(|counts| counts.ejected == 0) {
            // A large pool counts only once per batch, and must notice when backends work again.
            if state.is_batched() {
                self.maintenance.wake();
            }
            return;
        }
        for entry in state.backends_mut() {
            if entry.is_ejected() {
                self.readmit(entry, "because the other backends fail too", now);
            }
        }
        state.exclusions = None;
        self.backend_changed(state, now);
    }

    /// Returns a backend to service with a slow start, and reports that in an event and in the log.
    pub(super) fn readmit(&self, entry: &mut BackendEntry, reason: &str, now: Instant) {
        if entry.keeps_clients(&self.plan) {
            entry.health.slow_start.begin(now);
        } else {
            entry.health.begin_slow_start(now);
        }
        entry.end_ejection(now);
        let description = format!("is back in service {reason}");
        self.emit_event(EventKind::BackendReadmitted, entry, &description);
        let (rule, address) = (&self.plan.rule, entry.address());
        let label = entry.backend.label.as_deref();
        tracing::info!(target: LOG_TARGET, %rule, %address, label, reason, "backend ejection ended");
    }

    /// Readmits the backend that has been out longest, so that an outlier with `cause` can leave.
    pub(super) fn make_room(&self, state: &mut PoolState, cause: Cause, now: Instant) {
        let offers = state.backends_mut().filter(|entry| entry.is_ejected()).filter_map(|entry| {
            let held_for = entry.health.suspension.cause();
            Some((entry.health.slot.offer(held_for, cause, &self.plan.outlier, now)?, entry))
        });
        let Some((_, entry)) = offers.min_by_key(|(since, _)| *since) else { return };
        entry.health.slot.give_up(now);
        self.readmit(entry, "because another backend is failing now", now);
        state.exclusions = None;
        self.backend_changed(state, now);
    }
}
