//! Ends the open sessions of backends that have failed or were replaced.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, spawn_supervised};
use tokio::time::sleep;

use super::{LOG_TARGET, PoolInner};
use crate::upstream::backend::BackendCounters;
use crate::upstream::passive_health::session_health::CutReason;
use crate::upstream::plan::ResetPolicy;
use crate::upstream::state::{BackendEntry, PoolState};

impl PoolInner {
    /// Marks the connections and HTTP requests of a backend to be closed by force.
    pub(in crate::upstream) fn cut_sessions(
        &self,
        counters: &BackendCounters,
        reason: CutReason,
        now: Instant,
    ) {
        cut_requests(counters, reason, now);
        self.cut_connections(counters, reason, now);
    }

    /// Like [`Self::cut_sessions`], but HTTP requests have the `switch_timeout` to finish.
    fn cut_gracefully(&self, counters: &Arc<BackendCounters>, reason: CutReason, now: Instant) {
        self.cut_connections(counters, reason, now);
        let timeout = self.plan.switch_timeout;
        if timeout.is_zero() {
            return;
        }
        // The task is independent of the pool, which a reload may replace in the meantime.
        let (counters, notify) = (Arc::downgrade(counters), self.cut_notify.get().cloned());
        let _runtime = self.runtime.enter();
        spawn_supervised("request grace period", async move {
            sleep(timeout).await;
            let Some(counters) = counters.upgrade() else { return };
            cut_requests(&counters, reason, now);
            if let Some(notify) = notify {
                notify.notify_one();
            }
        });
    }

    /// Marks the TCP connections, tunnels and UDP flows of a backend to be closed by force, and wakes
    /// their tasks.
    fn cut_connections(&self, counters: &BackendCounters, reason: CutReason, now: Instant) {
        let connections = counters.active();
        counters.last_cut.record(reason, now);
        for moved in counters.predecessors() {
            moved.last_cut.record(reason, now);
        }
        if let Some(notify) = self.cut_notify.get() {
            notify.notify_one();
        }
        if connections > 0 {
            let (rule, address) = (&self.plan.rule, &counters.address);
            tracing::info!(target: LOG_TARGET, %rule, %address, connections, "closing active connections to the backend");
        }
    }

    /// Records that `entry` has failed. A withdrawn backend of an `active_standby`
    /// pool is exempt, because it may close its port while it finishes its requests.
    pub(super) fn record_failed(&self, state: &PoolState, entry: &BackendEntry) {
        if !(self.plan.active_standby && state.is_withdrawn(entry)) {
            entry.backend.counters.has_failed.store(true, Relaxed);
        }
    }

    /// Ends the sessions of `entry` after another backend has become active. In a planned switch,
    /// its HTTP requests may finish. The drain can reach this node after the choice does, so every
    /// switch counts as planned unless the backend has failed or was demoted.
    pub(in crate::upstream) fn reset_standby(
        &self,
        state: &PoolState,
        entry: &BackendEntry,
        now: Instant,
    ) {
        let counters = &entry.backend.counters;
        let reason = if state.is_drained(entry) { CutReason::Drained } else { CutReason::Down };
        let is_demoted = entry.is_demoted(&self.plan) && !state.is_withdrawn(entry);
        if counters.has_failed.load(Relaxed) || is_demoted {
            self.cut_sessions(counters, reason, now);
        } else {
            self.cut_gracefully(counters, reason, now);
        }
    }

    /// Like [`Self::reset_standby`], for a former active backend that the pool no longer lists.
    pub(in crate::upstream) fn reset_removed(&self, counters: &Arc<BackendCounters>, now: Instant) {
        if counters.has_failed.load(Relaxed) {
            self.cut_sessions(counters, CutReason::Down, now);
        } else {
            self.cut_gracefully(counters, CutReason::Drained, now);
        }
    }

    /// Ends the sessions of the failed backends that have left a pool of replicas, if another backend
    /// can take their clients.
    pub(super) fn reset_removed_replicas(&self, state: &mut PoolState, now: Instant) {
        if !state.may_have_removed_backends
            || self.plan.resets != ResetPolicy::WhenReplaced
            || !state.has_replacement(now)
        {
            return;
        }
        state.may_have_removed_backends = false;
        for (address, counters) in self.counters_by_address.lock().iter() {
            if state.owner(address).is_none() && counters.has_failed.swap(false, Relaxed) {
                self.cut_sessions(&counters, CutReason::Down, now);
            }
        }
    }

    /// Ends the sessions of the down backend at `address`, if another backend can take its clients.
    /// The other backend must have worked when the failed check started. Otherwise, the first server
    /// to recover from a shared failure would cost all others their sessions.
    pub(super) fn reset_if_replaced(
        &self,
        state: &mut PoolState,
        address: &BackendSocket,
        started_at: Instant,
        now: Instant,
    ) {
        let Some(entry) = state.get(address) else { return };
        let has_failed = entry.backend.counters.has_failed.load(Relaxed);
        if entry.health.has_reset_sessions || !has_failed || !state.has_replacement(started_at) {
            return;
        }
        self.cut_sessions(&entry.backend.counters, CutReason::Down, now);
        if let Some(entry) = state.find(address) {
            entry.health.has_reset_sessions = true;
        }
    }
}

/// Marks the HTTP requests that started until `started_by` to be closed by force.
fn cut_requests(counters: &BackendCounters, reason: CutReason, started_by: Instant) {
    let moved = counters.predecessors();
    for counters in moved.iter().map(Arc::as_ref).chain([counters]) {
        // The end of a grace period must not undo a later cut.
        if counters.last_request_cut.reason_since(|| started_by).is_none() {
            counters.last_request_cut.record(reason, started_by);
        }
    }
}
