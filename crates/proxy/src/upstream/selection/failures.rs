//! What follows from the failed connection attempts of one selection: whether another backend is
//! tried, which error the client gets, and whether waiting is worthwhile.

use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, time};
use tidegate_base::health::failover::{ConnectFailure, Round};

use super::costly_moves::GraceWait;
use super::{Selection, WaitingDialError};
use crate::upstream::backend::{BackendCounters, Lease};
use crate::upstream::connect;
use crate::upstream::error::DialError;
use crate::upstream::waiting::restart_wait::FailedRound;

/// The failed attempts of a selection.
#[derive(Default)]
pub(super) struct Failures {
    round: Round,
    /// The error to report if no other backend succeeds.
    last_error: Option<DialError>,
    refusing: Vec<BackendSocket>,
    /// A backend has become unreachable so recently that it may be restarting.
    may_be_restarting: bool,
    connect_time: Duration,
    grace_wait: GraceWait,
}

impl Selection<'_> {
    /// Like [`Selection::next`], within the limit on connection attempts.
    ///
    /// # Errors
    /// No backend is left to try. The last attempt's error is preferred to "no backend".
    pub(in crate::upstream) async fn next_attempt(&mut self) -> Result<Lease, WaitingDialError> {
        if self.failures.is_some() {
            // Boxed, so that rare failures do not enlarge every dial future.
            Box::pin(self.prepare_further_attempt()).await?;
        }
        match self.next().await {
            // A backend is up but full, so earlier failures neither explain this error nor justify
            // waiting for a restart.
            Err(WaitingDialError::Failed(
                error @ (DialError::QueueFull | DialError::QueueTimeout),
            )) => {
                self.pool.record_shedding(self.ticket.map(AsRef::as_ref));
                Err(error.into())
            }
            Err(WaitingDialError::Failed(error)) => Err(self.give_up(error)),
            result => result,
        }
    }

    /// The rest of the queue timeout. A wait for a restart does not count, because all of its clients
    /// move on together and then need the queue.
    pub(super) fn remaining_queue_time(&self) -> Duration {
        let queued_ms = self.queued_ms.saturating_sub(self.restart_wait_ms());
        self.pool.plan().queue.timeout.saturating_sub(Duration::from_millis(queued_ms.into()))
    }

    /// The part of `queued_ms` that the client has spent waiting for a restart.
    pub(super) fn restart_wait_ms(&self) -> u32 {
        self.failures.as_ref().map_or(0, |failures| failures.grace_wait.waited_ms)
    }

    /// Waits for a restarting backend if that avoids a costly move, and applies the limit on attempts.
    async fn prepare_further_attempt(&mut self) -> Result<(), WaitingDialError> {
        let Some(mut failures) = self.failures.take() else { return Ok(()) };
        for backend in self.pause_before_costly_move(&mut failures.grace_wait).await? {
            let is_other = |address: &BackendSocket| *address != backend.counters.address;
            self.excluded.retain(is_other);
            failures.refusing.retain(is_other);
            failures.round.forget_refusal();
        }
        let plan = self.pool.plan();
        if self.failures.insert(failures).round.may_continue(&plan.failover, plan.connect_attempts)
        {
            Ok(())
        } else {
            Err(self.give_up(DialError::NoBackend))
        }
    }

    /// Extends the dial's `deadline` by the time that the client may spend waiting for a restart.
    #[inline]
    pub(in crate::upstream) fn extend_deadline(&self, deadline: Instant) -> Instant {
        match &self.failures {
            Some(failures) if failures.grace_wait.has_started() => {
                deadline + self.pool.plan().failover.restart_grace()
            }
            _ => deadline,
        }
    }

    /// Excludes the backend of `lease` after `error`. `connect_time` is the total time spent
    /// connecting so far.
    ///
    /// # Errors
    /// The dial must stop, because its deadline has passed or this node is out of resources.
    #[cold]
    pub(in crate::upstream) fn skip_failed_backend(
        &mut self,
        lease: Lease,
        error: DialError,
        connect_time: Duration,
    ) -> Result<(), DialError> {
        self.skip_backend(lease, error, connect_time, true)
    }

    /// Like [`Self::skip_failed_backend`]. A failure on a port other than the configured one says
    /// nothing about the backend, so it causes neither an ejection nor a wait for a restart.
    pub(in crate::upstream) fn skip_backend(
        &mut self,
        lease: Lease,
        error: DialError,
        connect_time: Duration,
        is_configured_port: bool,
    ) -> Result<(), DialError> {
        if matches!(error, DialError::Deadline) {
            let last_error = self.failures.take().and_then(|failures| failures.last_error);
            return Err(last_error.unwrap_or(error));
        }
        let is_busy = self.is_busy(lease.counters(), &error);
        let error = error.with_totals(self.failure_count() + 1, connect_time);
        if error.is_local_failure() {
            return Err(error);
        }
        // The failure only confirms the health check, so clients and logs see the same outcome as
        // without the attempt.
        let confirms_check =
            connect::is_backend_failure(&error) && self.with_order(|order, _, _| order.last_resort);
        let failure = error.connect_failure();
        let may_be_restarting = is_configured_port
            && failure != ConnectFailure::Other
            && self.is_within_restart_window(lease.counters(), time::now());
        let mut failures = self.failures.take().unwrap_or_default();
        failures.round.record(failure);
        if is_configured_port && is_busy {
            failures.round.record_busy_backend();
        }
        failures.connect_time = connect_time;
        failures.last_error = Some(if confirms_check { DialError::NoBackend } else { error });
        if is_configured_port && failure == ConnectFailure::Refused {
            failures.refusing.push(lease.address());
            self.consider_waiting(lease.backend(), &mut failures.grace_wait);
        }
        failures.may_be_restarting |= may_be_restarting;
        self.failures = Some(failures);
        self.mark_failed(lease);
        Ok(())
    }

    /// Reports that a backend has accepted the client. The backends that refused it earlier in this
    /// selection may then be ejected.
    #[inline]
    pub(in crate::upstream) fn report_connected(&self) {
        if let Some(failures) = &self.failures {
            self.pool.inner().eject_refusing(&failures.refusing);
        }
    }

    /// Whether an attempt that failed with `error` is worth repeating, because it timed out while the
    /// backend accepted other connections. An explicit `connect_attempts` turns this off.
    fn is_busy(&self, counters: &BackendCounters, error: &DialError) -> bool {
        self.pool.plan().failover.refusals_are_free
            && error.connect_failure() == ConnectFailure::TimedOut
            && counters
                .activity
                .has_accepted_within(error.connect_time(), counters.age(time::now()))
    }

    /// Whether a client that has found no backend may wait for one.
    fn expects_backend(&self) -> bool {
        let plan = self.pool.plan();
        if plan.failover.retry_for.is_zero() || self.tried_count > 0 {
            return false;
        }
        self.has_restarting_backend()
            || plan.active_standby && self.pool.inner().state.lock().awaits_planned_switch(plan)
    }

    /// Whether an allowed backend became unreachable so recently that it may be restarting. The
    /// client can then wait for it, although it cannot be selected until it passes a health check.
    fn has_restarting_backend(&self) -> bool {
        let now = time::now();
        let set = self.pool.view().load();
        let mut backends = set.inputs().backends.iter().zip(&set.inputs().eligibility);
        backends.any(|(backend, eligibility)| {
            let counters = &backend.counters;
            eligibility.weight > 0
                && counters.activity.is_unreachable()
                && self.is_within_restart_window(counters, now)
                && self.filter.is_none_or(|filter| filter(&backend.name, &counters.address))
        })
    }

    /// Whether an unreachable backend went down so recently that clients wait for it to return.
    fn is_within_restart_window(&self, counters: &BackendCounters, now: Instant) -> bool {
        let downtime = counters.activity.downtime(counters.age(now));
        self.pool.plan().failover.waits_for(downtime)
    }

    /// Builds the final error of a selection, preferring the last attempt's error to `error`. The
    /// result is `Unreachable` if the client may wait for a restart and try again.
    #[cold]
    fn give_up(&mut self, error: DialError) -> WaitingDialError {
        let Some(failures) = self.failures.take() else {
            if matches!(error, DialError::NoBackend) && self.expects_backend() {
                let round = FailedRound { round: Round::default(), elapsed_ms: 0 };
                return WaitingDialError::Unreachable(error, round);
            }
            return error.into();
        };
        let error = failures.last_error.unwrap_or(error);
        // Another round must not exceed an explicit limit on the number of backends.
        let may_repeat = self.pool.plan().failover.refusals_are_free
            || self.with_order(|order, _, excluded| order.is_exhausted(excluded));
        if !failures.may_be_restarting || !may_repeat {
            return error.into();
        }
        let elapsed = failures.connect_time + self.queue_time();
        let elapsed_ms = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
        WaitingDialError::Unreachable(error, FailedRound { round: failures.round, elapsed_ms })
    }
}
