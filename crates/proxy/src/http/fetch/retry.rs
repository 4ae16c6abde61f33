//! Decides what follows a failed attempt.

use std::hint::cold_path;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::message::Framing;
use tidegate_http::retry::{Failure, RetryPlan};

use super::caller::{Caller, FetchEvent};
use super::state::{AttemptError, BackendConnection, Fetch, RetryPolicy, Step};
use super::upload::UploadState;
use crate::http::error::ProxyError;
use crate::outcome::Reason;
use crate::stats::retry_counts::RetryResult;
use crate::upstream::{AcquiredConnection, BackendProtocol};

/// Bounds how often one request is resent after HTTP/2 backends did not process it. A resend costs 1
/// if a GOAWAY excluded it behind earlier requests on its connection, and [`UNSERVED_RESEND_COST`] otherwise.
const MAX_RESEND_COST: u8 = 64;
const UNSERVED_RESEND_COST: u8 = 8;

impl<C: Caller> Fetch<'_, C> {
    /// Wraps the `acquired` connection in the state of a new attempt. An earlier attempt that is
    /// still waiting after `per_try_timeout` is dropped and reported as timed out.
    #[inline(always)]
    pub(super) fn start_connection(&mut self, acquired: AcquiredConnection) -> BackendConnection {
        if self.awaits_slow_backend()
            && let Some(slow_attempt) = self.parked.pop()
        {
            cold_path();
            let BackendConnection { lease, started_at, .. } = &slow_attempt;
            self.report_missing_response(lease, *started_at, "response timed out", true);
        }
        let AcquiredConnection {
            stream,
            lease,
            reused,
            opened_at,
            acquired_at: connected_at,
            connect_time: connect,
            ..
        } = acquired;
        let started_at = match connect {
            Duration::ZERO => connected_at,
            _ => connected_at.checked_sub(connect).unwrap_or(connected_at),
        };
        if let Some(recording) = self.recording() {
            cold_path();
            let method = self.caller.method();
            recording.start_attempt(method, lease.address(), lease.uses_tls(), started_at);
        }
        BackendConnection {
            backend: stream,
            lease,
            is_reused: reused,
            opened_at,
            is_repeatable: self.caller.request().is_repeatable,
            has_response: false,
            must_close: false,
            timed_since: None,
            started_at,
            connected_at,
            upload: UploadState::default(),
        }
    }

    /// Takes back the latest connection that was set aside during a retry, so that its response is
    /// used after all.
    #[cold]
    pub(super) fn resume_parked(&mut self) -> Result<BackendConnection, ProxyError> {
        let connection = self.parked.pop().ok_or(AttemptError::Closed)?;
        if let Some(recording) = self.recording() {
            recording.resume_attempt(connection.started_at);
        }
        self.caller.observe(FetchEvent::Resumed { pool: self.pool, lease: &connection.lease });
        Ok(connection)
    }

    /// Returns the next step after no connection could be established. `has_backed_off` is set if the
    /// selection already included the backends that failed before.
    #[cold]
    pub(super) fn after_select_error(&mut self, error: AttemptError, has_backed_off: bool) -> Step {
        let previous_error = self.last_error;
        let Some(plan) = self.retry_plan() else {
            return match (previous_error, error) {
                (Some(previous_error), AttemptError::Backend(_)) => self.give_up(previous_error),
                _ => self.give_up(error),
            };
        };
        // If every backend has failed, one may be restarting, so they are tried once more. That
        // excludes backends that were slow or sent `Retry-After`.
        if let AttemptError::Backend(error) = error
            && (error.has_reason(Reason::NoBackend) || error.has_reason(Reason::CircuitOpen))
            && !has_backed_off
            && !matches!(previous_error, Some(AttemptError::PerTryTimeout))
        {
            let has_candidates = self.tried.len() > self.overloaded.len();
            self.tried.clone_from(&self.overloaded);
            if has_candidates {
                return Step::BackOff;
            }
        }
        let is_connect_error =
            matches!(error, AttemptError::Backend(ProxyError { status: 502 | 504, .. }))
                && !self.is_past_deadline();
        match (previous_error, error) {
            // No backend is left, so the result of the previous attempt applies.
            (Some(previous_error), AttemptError::Backend(_) | AttemptError::Rejected(_))
                if !is_connect_error =>
            {
                self.give_up(previous_error)
            }
            // A slow backend already has the request, so keep waiting for its response.
            _ if self.awaits_slow_backend() => self.retry(plan, error, None),
            _ => self.retry(plan, error, is_connect_error.then_some(Failure::Connect)),
        }
    }

    /// Reports a failed attempt, and decides whether to resend, retry or give up. After a retryable
    /// status or a per-try timeout, the connection is kept in `parked`, in case no other backend
    /// responds. Any other connection is closed.
    #[cold]
    pub(super) fn after_attempt_error(
        &mut self,
        error: AttemptError,
        mut connection: BackendConnection,
    ) -> Step {
        self.trace_failure(error);
        if let (AttemptError::Body(error), false) = (error, self.is_internal()) {
            return Step::Fail(error);
        }
        self.caller.observe(FetchEvent::AttemptEnded);
        if let Some(ticket) = self.caller.ticket()
            && (matches!(error, AttemptError::ClientGone) || self.is_past_deadline())
        {
            self.pool.record_abandoned(ticket);
        }
        if matches!(error, AttemptError::ClientGone) && self.may_hold_slot(&connection) {
            self.hold_slot(connection);
            return self.give_up(error);
        }
        self.report_failure(&error, &connection);
        let request = self.caller.request();
        if let Some(call) = request.grpc {
            call.record_reset(&mut connection.backend, request.timeouts.started_at);
        }
        if !connection.upload.is_replayable {
            self.is_body_lost = true;
            if !connection.upload.is_complete {
                self.caller.observe(FetchEvent::BodyAbandoned);
            }
        }
        if !self.is_exhausted && self.may_resend(&error, &mut connection) {
            return Step::Select;
        }
        if self.prepare_resend_after_reset(error, &connection) {
            return Step::Select;
        }
        let stream = connection.backend.outbound();
        // After an earlier attempt, some backend may have processed the request.
        if stream.is_some_and(|stream| stream.was_excluded())
            && self.is_body_lost
            && self.tried.is_empty()
            && !self.has_resent
        {
            return Step::Fail(ProxyError::UNPROCESSED);
        }
        let address = connection.lease.address();
        self.tried.push(address.clone());
        if let AttemptError::RetryableStatus { has_retry_after: true, .. } = error {
            self.overloaded.push(address);
        }
        if let AttemptError::RetryableStatus { .. } | AttemptError::PerTryTimeout = error {
            connection.has_response = !matches!(error, AttemptError::PerTryTimeout);
            self.parked.push(connection);
        }
        match self.policy {
            RetryPolicy::Configured(plan) if !self.is_exhausted => {
                self.retry(plan, error, retry_condition(&error))
            }
            RetryPolicy::Failover { max_backends } if self.tried.len() < max_backends => {
                self.last_error = Some(error);
                Step::Select
            }
            _ => self.give_up(error),
        }
    }

    /// Whether the slot stays taken after the client has left. An HTTP/2 backend does not confirm a
    /// cancellation, and no backend can finish an incomplete request.
    fn may_hold_slot(&self, connection: &BackendConnection) -> bool {
        !self.pool.plan().abandoned_hold().is_zero()
            && !connection.backend.is_multiplexed()
            && connection.upload.is_complete
            && !connection.lease.is_probe()
    }

    fn hold_slot(&self, mut connection: BackendConnection) {
        // The latency is reported when the backend has finished.
        let timed_since = connection.timed_since.take();
        if let Some(sent_at) = timed_since {
            connection.lease.report_abandoned(sent_at);
        }
        self.report_failure(&AttemptError::ClientGone, &connection);
        connection.lease.hold_abandoned(
            connection.backend,
            self.pool.plan().abandoned_hold(),
            self.pool.plan().signal_abandoned,
            timed_since,
            self.caller.ticket().cloned(),
        );
    }

    /// Whether the connection failed rather than the backend, and the request is safe to send on
    /// another connection. This does not count as a retry.
    fn may_resend(&mut self, error: &AttemptError, connection: &mut BackendConnection) -> bool {
        if matches!(error, AttemptError::Http1Required) {
            // gRPC does not work over HTTP/1.1.
            let may_fall_back = self.pool.plan().protocol == BackendProtocol::Auto
                && self.caller.request().grpc.is_none();
            return may_fall_back && !std::mem::replace(&mut self.needs_http1, true);
        }
        let is_http2 = connection.backend.is_multiplexed();
        // The backend has not processed such a stream, so any method is safe to resend.
        let is_unprocessed = self.resend_cost < MAX_RESEND_COST
            && match error {
                AttemptError::StaleConnection => is_http2,
                AttemptError::RefusedStream => self.take_budget_for_resend(),
                _ => false,
            };
        if is_unprocessed {
            let stream = connection.backend.outbound();
            let is_late = stream.is_some_and(|stream| stream.was_excluded() && !stream.is_first());
            self.resend_cost += if is_late { 1 } else { UNSERVED_RESEND_COST };
            return true;
        }
        // Other errors allow a resend only on a pooled connection, which may have been stale.
        let is_safe = match (self.policy, error) {
            (RetryPolicy::Failover { .. }, _) => true,
            _ if self.has_resent => false,
            (RetryPolicy::Never, AttemptError::Closed | AttemptError::RejectedStream) => {
                connection.is_repeatable
            }
            // Over HTTP/1, only a body that was buffered completely gets here.
            (RetryPolicy::Never, AttemptError::StaleConnection) => !is_http2,
            (RetryPolicy::Configured(_), _) if self.is_body_lost || !self.may_reuse => false,
            (RetryPolicy::Configured(_), AttemptError::StaleConnection) => true,
            (
                RetryPolicy::Configured(plan),
                AttemptError::Closed | AttemptError::RejectedStream,
            ) => plan.methods.contains(self.caller.method()),
            _ => false,
        };
        if !(is_safe && connection.is_reused) {
            return false;
        }
        self.has_resent = true;
        // Other idle HTTP/1 connections may be stale too. The HTTP/2 pool closes its own after
        // such a failure, and the client's requests should share the replacement.
        self.may_reuse &= is_http2;
        true
    }

    /// Directs a GET or HEAD to one other backend if its new connection was reset without a response.
    /// A server that stops does this to the connections in its listen queue, which it has never read.
    /// Returns whether the request is resent.
    fn prepare_resend_after_reset(
        &mut self,
        error: AttemptError,
        connection: &BackendConnection,
    ) -> bool {
        let was_reset = connection.upload.was_reset && !connection.is_reused;
        let is_safe = matches!(self.caller.method(), "GET" | "HEAD")
            && self.caller.request().framing == Framing::None;
        let is_allowed = self.retry_plan().is_none()
            && self.caller.resends_after_reset()
            && self.failures == 0
            && !self.is_exhausted;
        if !(was_reset && is_safe && is_allowed) {
            return false;
        }
        let params = self.caller.selection_params(self.pool);
        let Some(excluded) = self.pool.exclusions_for_cheap_move(&params, &connection.lease) else {
            return false;
        };
        if !self.take_budget_for_resend() {
            return false;
        }
        self.tried.extend(excluded);
        self.failures += 1;
        self.last_error = Some(error);
        // A pooled connection could be stale, and would need yet another attempt.
        self.may_reuse = false;
        true
    }

    /// Takes a token from the pool's retry budget for a resend that `retries` does not control.
    /// Returns whether a token was available.
    pub(super) fn take_budget_for_resend(&mut self) -> bool {
        let budget =
            self.retry_plan().map_or_else(|| RetryPlan::default().budget, |plan| plan.budget);
        let is_granted = self.pool.retry_budget().take(budget, time::now());
        // With a plan, `retry` follows and counts the result.
        if !is_granted && self.retry_plan().is_none() {
            self.caller.observe(FetchEvent::Retried(RetryResult::NoBudget));
        }
        is_granted
    }

    /// Counts a failed attempt, and retries it if `plan` and the pool's retry budget allow that.
    /// `failure` is the retry condition that `error` meets, or `None` if it is not retryable.
    fn retry(&mut self, plan: &RetryPlan, error: AttemptError, failure: Option<Failure>) -> Step {
        self.failures += 1;
        if self.failures > 1 {
            self.caller.observe(FetchEvent::Retried(RetryResult::Failed));
        }
        let is_allowed = failure.is_some_and(|failure| {
            self.failures < plan.attempts
                && !self.is_body_lost
                && plan.allows(failure, self.caller.method())
                && !self.is_past_deadline()
                // Do not retry a backend that timed out.
                && (failure != Failure::Timeout
                    || self.caller.backend_count(self.pool) > self.tried.len())
        });
        if !is_allowed {
            return self.give_up(error);
        }
        if adds_load(&error) && !self.pool.retry_budget().take(plan.budget, time::now()) {
            self.caller.observe(FetchEvent::Retried(RetryResult::NoBudget));
            return self.give_up(error);
        }
        // Only the latest unread response is kept.
        if matches!(error, AttemptError::RetryableStatus { .. })
            && let Some(latest) = self.parked.pop()
        {
            self.release_parked();
            self.parked.push(latest);
        }
        self.last_error = Some(error);
        Step::Select
    }

    /// Ends the retries. If an earlier attempt's connection was set aside in `parked`, the fetch
    /// resumes it, unless the client is gone or the request was rejected. Otherwise it fails with
    /// `error`.
    fn give_up(&mut self, error: AttemptError) -> Step {
        // With a plan, `retry` has counted the result.
        if self.failures > 0 && self.retry_plan().is_none() {
            self.caller.observe(FetchEvent::Retried(RetryResult::Failed));
        }
        self.is_exhausted = true;
        let is_wanted = !matches!(error, AttemptError::ClientGone | AttemptError::Rejected(_));
        match self.parked.last() {
            Some(parked) if is_wanted => {
                if parked.has_response && !matches!(error, AttemptError::RetryableStatus { .. }) {
                    self.last_failure = Some(ProxyError::from(error).reason);
                }
                Step::Resume
            }
            _ => {
                self.release_parked();
                Step::Fail(error.into())
            }
        }
    }
}

/// The retry condition that `error` meets, or `None` if no other backend would help.
fn retry_condition(error: &AttemptError) -> Option<Failure> {
    use AttemptError::*;
    match error {
        StaleConnection | RefusedStream => Some(Failure::StaleConnection),
        Closed | RejectedStream | Http1Required | Cut(_) => Some(Failure::ClosedWithoutResponse),
        RetryableStatus { grpc: Some(status), .. } => Some(Failure::Grpc(*status)),
        RetryableStatus { status, .. } => Some(Failure::Status(*status)),
        PerTryTimeout => Some(Failure::Timeout),
        // After `first_byte_timeout`, the client has waited long enough.
        Backend(ProxyError { status: 504, .. }) | ClientGone | Rejected(_) | Body(_) => None,
        Backend(error) => Some(Failure::Status(error.status)),
    }
}

/// Whether a retry adds load and is charged to the budget. A request that reached no backend adds
/// none, but a failed TLS handshake does.
fn adds_load(error: &AttemptError) -> bool {
    match error {
        AttemptError::Backend(error) => {
            !error.has_reason(Reason::ConnectFailed) && !error.has_reason(Reason::ConnectTimeout)
        }
        error => !matches!(error, AttemptError::StaleConnection),
    }
}
