//! Applies health check results to a pool.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tidegate_base::common::BackendSocket;
use tidegate_base::health::failover::{CheckResponse, CheckScope};
use tidegate_base::health::{CombinedVerdict, RoleReport, ServerRole};
use tidegate_net::tls::Originator;

use super::PoolInner;
use super::backends::new_originator;
use crate::upstream::backend::PoolBackend;
use crate::upstream::health_checks::check::CheckOutcome;
use crate::upstream::health_checks::checker::CheckedPool;
use crate::upstream::plan::{BackendProtocol, CheckTls, PoolPlan, ResetPolicy};
use crate::upstream::state::{BackendEntry, LatestCheck, RecheckEffect};

impl CheckedPool for PoolInner {
    fn plan(&self) -> &PoolPlan {
        &self.plan
    }

    fn check_originator(
        &self,
        backend: &PoolBackend,
        protocol: BackendProtocol,
    ) -> Option<Arc<Originator>> {
        match &self.plan.check_tls {
            CheckTls::Inherited => backend.tls.clone(),
            CheckTls::Disabled => None,
            CheckTls::Enabled(plan) => Some(new_originator(plan, &backend.name, protocol)),
        }
    }

    fn is_delegated(&self, address: &BackendSocket) -> bool {
        let mut state = self.state.lock();
        state.find(address).is_some_and(|entry| entry.health.tracker.delegated())
    }

    fn poll_votes(&self, now: Instant) {
        if self.apply_votes(now) {
            self.maintenance.wake();
        }
    }

    /// Applies a health check result to the backend at `address`, and publishes any change of its
    /// health. A failure also triggers a new lookup of the backend's name.
    fn apply_check(
        &self,
        address: &BackendSocket,
        outcome: CheckOutcome,
        elapsed: Duration,
        now: Instant,
    ) {
        let mut state = self.state.lock();
        let Some(entry) = state.find(address) else { return };
        entry.awaits_fast_check = false;
        let previous_role = entry.health.role;
        let started_at = now.checked_sub(elapsed).unwrap_or(now);
        let recheck = entry.health.recheck.take_if(|recheck| recheck.since <= started_at);
        let recheck_effect = recheck.map_or(RecheckEffect::None, |recheck| recheck.effect);
        let is_stated = matches!(outcome, CheckOutcome::Stated(..));
        let is_reachable = is_reachable(entry, &outcome);
        let has_contact =
            !matches!(outcome, CheckOutcome::Unreachable(_) | CheckOutcome::TimedOut(_));
        let (response, message) = match outcome {
            CheckOutcome::Stated(RoleReport::Serving(role), message) => {
                entry.health.role_history.record_role(role, started_at, now);
                self.record_role(entry, role, &message, now);
                (CheckResponse::Positive, message)
            }
            CheckOutcome::Stated(RoleReport::BusyDonor { last_committed }, mut message) => {
                let history = &mut entry.health.role_history;
                let role = history.record_busy_donor(last_committed, started_at, now);
                if role == ServerRole::BlockedDonor {
                    message.push_str(" that does not commit");
                }
                self.record_role(entry, role, &message, now);
                (CheckResponse::Positive, message)
            }
            CheckOutcome::Stated(RoleReport::Stopped, message) => {
                (CheckResponse::Negative, message)
            }
            // For example, MySQL requires TLS and the handshake has failed.
            CheckOutcome::Healthy(message) if self.plan.role.is_some() => {
                (CheckResponse::Negative, format!("cannot query the role: {message}"))
            }
            CheckOutcome::Healthy(message) => (CheckResponse::Positive, message),
            CheckOutcome::Unhealthy(message) => (CheckResponse::Negative, message),
            CheckOutcome::Refused(message) | CheckOutcome::Unreachable(message) => {
                entry.health.role_history.record_refusal();
                (CheckResponse::Refused, message)
            }
            CheckOutcome::TimedOut(message) => (CheckResponse::Missing, message),
            // Neither a success nor a failure: a node that runs out of file descriptors must not
            // mark its backends down or report them as down to its peers.
            CheckOutcome::Inconclusive(message) => {
                entry.health.checks.record_inconclusive(now);
                entry.health.role_history.record_inconclusive(now);
                return entry.health.last_check = message;
            }
        };
        // A frozen Galera writer is kept only to save its sessions, which `on_down: reset` ends anyway.
        if response == CheckResponse::Missing && self.plan.resets != ResetPolicy::WhenDown {
            entry.health.role_history.record_timeout(started_at, now);
        } else {
            entry.health.role_history.end_timeouts();
        }
        let healthy = response == CheckResponse::Positive;
        let unchanged_since = match entry.health.latest_check {
            Some(previous) if previous.has_passed == healthy => previous.unchanged_since,
            _ => now,
        };
        entry.health.latest_check =
            Some(LatestCheck { started_at, has_passed: healthy, has_contact, unchanged_since });
        entry.health.has_reset_sessions &= !healthy;
        // Checks keep the downtime current while a backend has no traffic.
        let counters = Arc::clone(&entry.backend.counters);
        if is_reachable == Some(false) {
            counters.activity.record_unreachable(counters.age(now));
        }
        let has_new_standing = self.record_response(entry, response, now);
        let is_first =
            std::mem::take(&mut entry.health.has_new_check) || !entry.health.tracker.checked_once();
        let previous = entry.health.tracker.combined();
        if is_stated || recheck_effect.is_decisive(healthy) {
            // The server's own statement and a decisive recheck need no `rise` or `fall`.
            entry.health.tracker.reset();
        } else if entry.health.was_healthy == Some(!healthy) {
            // Restoring the earlier verdict first makes `rise` and `fall` apply to this result.
            let restored =
                entry.health.tracker.record_check(!healthy, elapsed, &self.plan.check, now);
            if let Some(transition) = restored.transition {
                self.apply_transition(entry, transition, Some("result of earlier checks"), now);
            }
            self.maintenance.wake();
        }
        let effect = entry.health.tracker.record_check(healthy, elapsed, &self.plan.check, now);
        if let Some(result) = effect.result {
            entry.verdict.record(now, result);
        }
        if let Some(transition) = effect.transition {
            self.apply_transition(entry, transition, Some(&message), now);
        }
        // The ejection dates from before the pool became idle, and so from an earlier release.
        let is_readmitted = healthy && recheck_effect == RecheckEffect::Any && entry.is_ejected();
        if is_readmitted {
            self.readmit(entry, "because it is healthy and about to receive traffic", now);
        }
        entry.health.was_healthy = None;
        entry.health.last_check = message;
        let verdict = entry.health.tracker.combined();
        if !healthy {
            entry.health.role_history.record_failure(verdict == CombinedVerdict::Bad);
        }
        let has_new_role = entry.health.role != previous_role;
        if healthy {
            counters.has_failed.store(false, Ordering::Relaxed);
        } else if let Some(entry) = state.get(address) {
            self.record_failed(&state, entry);
        }
        // A name can follow the primary, so a demotion also suggests that it has moved.
        if !healthy || (has_new_role && !is_first) {
            state.refresh_name_of(address);
        }
        if has_new_role && !is_first {
            // A failover changes the roles of several servers.
            state
                .backends()
                .filter(|peer| peer.address() != address)
                .for_each(BackendEntry::check_now);
        }
        if is_first
            || has_new_role
            || effect.transition.is_some()
            || verdict != previous
            || has_new_standing
            || is_readmitted
        {
            self.backend_changed(&mut state, now);
        } else if (verdict == CombinedVerdict::Bad && (healthy || self.is_starved()))
            || (self.plan.role.is_some() && self.is_starved())
        {
            // The maintenance task schedules the next fast check.
            self.maintenance.wake();
        }
        // This follows the publication, because clients wait only for an unreachable backend.
        if is_reachable == Some(true) {
            self.record_reachable(&counters);
        }
        if !healthy
            && verdict == CombinedVerdict::Bad
            && self.plan.resets == ResetPolicy::WhenReplaced
        {
            self.reset_if_replaced(&mut state, address, started_at, now);
        }
    }
}

impl PoolInner {
    /// Records how a backend responded to a check. Returns whether that changes its eligibility as a
    /// last resort.
    fn record_response(
        &self,
        entry: &mut BackendEntry,
        response: CheckResponse,
        now: Instant,
    ) -> bool {
        let scope = entry.check_scope;
        let checks = &mut entry.health.checks;
        // A backend that was not ready for its last trial may be ready now.
        if response == CheckResponse::Positive
            && !checks.was_positive()
            && scope != CheckScope::Connect
            && entry.health.suspension.cause().is_some()
        {
            entry.health.suspension.record_restart_progress(now);
            self.maintenance.wake();
        }
        let was_last_resort = checks.allows_last_resort(scope, &self.plan.failover);
        checks.record(response, now);
        checks.allows_last_resort(scope, &self.plan.failover) != was_last_resort
    }
}

/// Whether `outcome` shows that the backend accepts clients' connections, or `None` if it cannot.
fn is_reachable(entry: &BackendEntry, outcome: &CheckOutcome) -> Option<bool> {
    match outcome {
        // A stopped database may be restarting, so clients wait as they do after a refusal.
        CheckOutcome::Stated(RoleReport::Stopped, _) => Some(false),
        // The database is back. Later reports from another port must not hide refused connections.
        CheckOutcome::Stated(..) if entry.health.role.is_none() => Some(true),
        _ if entry.check_scope == CheckScope::OtherPort => None,
        CheckOutcome::Refused(_) | CheckOutcome::Unreachable(_) | CheckOutcome::TimedOut(_) => {
            Some(false)
        }
        CheckOutcome::Stated(..) | CheckOutcome::Healthy(_) | CheckOutcome::Unhealthy(_) => {
            Some(true)
        }
        CheckOutcome::Inconclusive(_) => None,
    }
}
