//! Runs a pool's health checks ahead of their interval, before a command moves traffic to the pool.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use tidegate_base::health::CombinedVerdict;

use super::pool::Pool;
use super::state::{Recheck, RecheckEffect};
use super::status::{BackendState, PoolStatus};

impl Pool {
    /// Records whether only groups with weight 0 use the pool in the published rules.
    pub fn set_idle(&self, is_idle: bool) {
        self.inner().is_idle.store(is_idle, SeqCst);
    }

    /// Whether only groups with weight 0 use the pool. A request that has selected such a pool
    /// under earlier rules selects again.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.inner().is_idle.load(SeqCst)
    }

    /// Checks every backend that could receive traffic, unless a check has confirmed its verdict
    /// `since` that time.
    pub fn recheck(&self, since: Instant) {
        let effect = if self.is_idle() {
            RecheckEffect::Any
        } else if self.has_available_backend() {
            RecheckEffect::None
        } else {
            RecheckEffect::Recovery
        };
        let plan = &self.inner().plan;
        let mut state = self.inner().state.lock();
        for name in state.unresolved_names() {
            if let Some(task) = state.lookup_tasks.get(&name) {
                task.refresh.notify_one();
            }
        }
        let are_drained = state.map_backends(|entry| state.is_drained(entry));
        for (entry, is_drained) in state.backends_mut().zip(are_drained) {
            let is_down = entry.combined_verdict(plan) == CombinedVerdict::Bad;
            let is_confirmed = entry
                .health
                .latest_check
                .is_some_and(|latest| latest.started_at >= since && latest.has_passed != is_down);
            // One result cannot return this backend to service, so it is not worth a timeout.
            let stays_down = is_down && effect == RecheckEffect::None;
            if entry.check.is_some() && !(is_drained || is_confirmed || stays_down) {
                entry.health.recheck = Some(Recheck { since, effect });
                entry.check_now();
            }
        }
    }

    /// Whether a result of [`Pool::recheck`] is outstanding.
    pub fn is_rechecking(&self) -> bool {
        let state = self.inner().state.lock();
        state.backends().any(|entry| entry.check.is_some() && entry.health.recheck.is_some())
    }

    /// Like [`Pool::snapshot`], but a backend is down unless it has passed [`Pool::recheck`].
    pub fn rechecked_snapshot(&self) -> PoolStatus {
        let mut status = self.snapshot();
        let state = self.inner().state.lock();
        for backend in &mut status.backends {
            let entry = backend.address.as_ref().and_then(|address| state.get(address));
            let Some(entry) = entry else { continue };
            if entry.check.is_none() || backend.state == BackendState::Draining {
                continue;
            }
            if entry.health.recheck.is_some() {
                backend.state = BackendState::Down;
                "no result yet".clone_into(&mut backend.last_check);
            } else if entry.health.latest_check.is_some_and(|latest| !latest.has_passed) {
                backend.state = BackendState::Down;
            } else if backend.state == BackendState::Ejected && self.is_idle() {
                // An open circuit closes only after a request, which an idle pool never gets.
                backend.state = BackendState::Up;
            }
        }
        status
    }
}
