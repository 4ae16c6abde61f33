//! Reports the result of each attempt to its backend's health, latency and circuit breaker.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::grpc::{GrpcStatus, is_grpc};
use tidegate_http::message::Field;

use super::caller::{Attempt, Caller, FetchEvent};
use super::state::{AttemptError, BackendConnection, Fetch};
use crate::http::error::ProxyError;
use crate::outcome::{Reason, Side};
use crate::stats::retry_counts::RetryResult;

/// The status of an accepted response, and the times from which its latency is measured.
pub(super) struct ResponseTiming {
    pub(super) status: u16,
    /// When the head arrived.
    pub(super) received_at: Instant,
    /// When the request was sent, if the attempt counts toward adaptive concurrency.
    pub(super) timed_since: Option<Instant>,
    /// When the request was sent, if none of its body was streamed afterwards.
    pub(super) sent_at: Option<Instant>,
}

/// The result that was reported when the head arrived.
#[derive(Clone, Copy)]
pub(super) enum HeadReport {
    Success,
    Failure,
    /// Nothing yet: the result of a gRPC call is in its trailers.
    Deferred,
}

impl<C: Caller> Fetch<'_, C> {
    /// Counts the request toward the pool's retry budget.
    #[inline]
    pub(super) fn count_request(&self) {
        if self.is_internal() {
            return;
        }
        let (request, budget) = (self.caller.request(), self.pool.retry_budget());
        let (worker, now) = (request.worker.index, request.timeouts.started_at);
        if self.retry_plan().is_some() {
            budget.count_request(worker, now);
        } else {
            // Only rare resends use the budget, so an approximate count is enough.
            budget.count_request_batched(worker, now);
        }
    }

    /// Reports the status and latency of an accepted response to its backend's statistics. A gRPC
    /// result is deferred until the trailers. `was_parked` means that the response was set aside
    /// during a retry, and its latency was reported then.
    #[inline]
    pub(super) fn report_head(
        &mut self,
        attempt: &Attempt<'_>,
        timing: &ResponseTiming,
        was_parked: bool,
    ) -> HeadReport {
        if self.is_internal() {
            return HeadReport::Success;
        }
        if self.awaits_trailers(attempt, timing) {
            if !was_parked {
                attempt.lease.report_response_started(timing.received_at, timing.timed_since);
            }
            self.release_parked();
            return HeadReport::Deferred;
        }
        if !was_parked {
            attempt.lease.report_response(
                self.health_status(timing),
                timing.received_at,
                timing.timed_since,
            );
        }
        self.report_response(attempt, timing)
    }

    /// Whether the response is a gRPC stream whose result is reported at its end.
    #[inline]
    pub(super) fn awaits_trailers(&self, attempt: &Attempt<'_>, timing: &ResponseTiming) -> bool {
        // A circuit breaker's probe has to end, and a stream may not, so its head is enough.
        self.caller.request().grpc.is_some_and(|call| call.status().is_none())
            && timing.status == 200
            && !attempt.lease.is_probe()
    }

    /// Reports the end of an accepted response to its backend's statistics: a deferred gRPC result,
    /// or a truncation that the backend caused. `report` is the result of `report_head`, and `error`
    /// is set if the body failed.
    #[inline]
    pub(super) fn report_body(
        &mut self,
        attempt: &Attempt<'_>,
        timing: &ResponseTiming,
        report: HeadReport,
        error: Option<ProxyError>,
    ) {
        let backend_error = error.filter(|error| error.side == Side::Upstream);
        match (report, backend_error) {
            (_, None) if self.is_internal() => attempt.lease.report(Ok(())),
            // `report_failure` follows.
            _ if self.is_internal() => {}
            (HeadReport::Deferred, _) => {
                if backend_error.is_some()
                    && let Some(call) = self.caller.request().grpc
                    && call.status().is_none()
                {
                    call.set_status(GrpcStatus::Unavailable);
                }
                attempt.lease.report_response_ended(self.health_status(timing));
                self.report_response(attempt, timing);
            }
            (_, Some(error)) => {
                let response = (timing.status, matches!(report, HeadReport::Failure));
                let stamp = self.request_stamp(attempt.started_at);
                attempt.lease.report_truncated_response(stamp, response, &error.reason.label());
            }
            (_, None) => {}
        }
    }

    /// Reports an attempt that produced no usable response to its backend's latency and health
    /// statistics. Stale pooled connections, very short gRPC deadlines and HTTP/2 streams that the
    /// backend rejected do not count as failures.
    pub(super) fn report_failure(&self, error: &AttemptError, connection: &BackendConnection) {
        let (lease, stamp) = (&connection.lease, self.request_stamp(connection.started_at));
        if self.is_internal() {
            // A pooled connection may have been closed just before it was used.
            let is_rejection =
                matches!(error, AttemptError::RejectedStream | AttemptError::Http1Required);
            if !connection.is_reused && !is_rejection {
                lease.report(Err(&ProxyError::from(*error).reason.label()));
            }
            return;
        }
        let was_abandoned = error.is_timeout() || matches!(error, AttemptError::ClientGone);
        match (error, connection.timed_since) {
            (AttemptError::RetryableStatus { status, .. }, timed_since) => {
                lease.report_response(*status, time::now(), timed_since);
            }
            (_, Some(timed_since)) => {
                lease.report_no_response(
                    timed_since,
                    was_abandoned || matches!(error, AttemptError::PerTryTimeout),
                );
            }
            (_, None) => {}
        }
        // Most gRPC clients cancel a call themselves when its deadline passes.
        let request = self.caller.request();
        let elapsed = time::now().saturating_duration_since(request.timeouts.started_at);
        if let Some(grpc) = request.grpc.filter(|grpc| grpc.call.is_expired(elapsed))
            // Servers cancel a call at its deadline too.
            && (was_abandoned || matches!(error, AttemptError::Closed))
        {
            if grpc.at_backend().has_reasonable_timeout() {
                let reason = Reason::GrpcTimeout.label();
                self.report_missing_response(lease, connection.started_at, reason, true);
            }
            return;
        }
        let backend = &connection.backend;
        match error {
            AttemptError::Backend(error) => {
                let (reason, is_timeout) = (error.reason.label(), error.status == 504);
                self.report_missing_response(lease, connection.started_at, reason, is_timeout);
            }
            AttemptError::ClientGone => lease.record_client_abort(stamp),
            // An HTTP/2 backend announces an orderly close, so any other close is a failure.
            AttemptError::Closed | AttemptError::StaleConnection => {
                // A reused HTTP/1 connection may just have reached the backend's idle timeout.
                let is_failure = match backend.is_multiplexed() {
                    true if matches!(error, AttemptError::StaleConnection) => false,
                    true => !backend.closed_before_receiving(0),
                    false => !connection.is_reused,
                };
                if is_failure {
                    lease.report_dropped_connection();
                    let reason = "connection closed without a response";
                    self.report_missing_response(lease, connection.started_at, reason, false);
                } else if !backend.is_multiplexed() {
                    lease.report_early_close();
                }
            }
            _ => {}
        }
    }

    /// Marks the pool as a gRPC service if the response `fields` have a gRPC content type.
    pub(super) fn detect_grpc_backend(&self, fields: &[Field<'_>]) {
        let is_grpc_type = |field: &Field<'_>| {
            field.name.eq_ignore_ascii_case("content-type") && is_grpc(field.value)
        };
        if !self.pool.serves_grpc() && fields.iter().any(is_grpc_type) {
            self.pool.record_grpc_response();
        }
    }

    /// Whether a gRPC backend reset a request that is not a gRPC call. Servers such as grpcio reject
    /// these requests with `INTERNAL_ERROR`, which other servers send when a handler crashes.
    #[cold]
    pub(super) fn was_rejected_as_non_grpc(&self, attempt: &mut Attempt<'_>) -> bool {
        let is_call = self.caller.request().grpc.is_some() && self.caller.method() == "POST";
        let status = attempt.backend.outbound().and_then(|stream| stream.reset_status());
        !is_call && self.pool.serves_grpc() && status == Some(GrpcStatus::Internal)
    }

    /// The worker index and the start time, which a backend's counters need to record a request.
    pub(super) fn request_stamp(&self, started_at: Instant) -> (usize, Instant) {
        (self.caller.request().worker.index, started_at)
    }

    /// Reports a response's status and latency to its backend's health statistics, records the
    /// result of a retry, and discards the responses kept from earlier attempts. Returns whether the
    /// response counted as a failure.
    fn report_response(&mut self, attempt: &Attempt<'_>, timing: &ResponseTiming) -> HeadReport {
        let (status, stamp) = (self.health_status(timing), self.request_stamp(attempt.started_at));
        let latency = timing.sent_at.map_or(Duration::ZERO, |sent_at| {
            timing.received_at.saturating_duration_since(sent_at)
        });
        let is_retryable = self.retry_plan().is_some_and(|plan| {
            let grpc = self.caller.request().grpc.and_then(|call| call.status());
            plan.is_failure(status) || grpc.is_some_and(|status| plan.grpc.contains(&status))
        });
        let is_failure = match is_retryable {
            true => {
                self.report_retryable_status(attempt.lease, attempt.started_at, (status, latency))
            }
            false => attempt.lease.report_request(stamp, Ok((status, latency))),
        };
        if self.failures > 0 && !self.is_exhausted {
            let result = if is_retryable { RetryResult::Failed } else { RetryResult::Ok };
            self.caller.observe(FetchEvent::Retried(result));
        }
        self.release_parked();
        if is_failure { HeadReport::Failure } else { HeadReport::Success }
    }

    /// The HTTP status by which the backend's health is evaluated.
    pub(super) fn health_status(&self, timing: &ResponseTiming) -> u16 {
        self.caller.request().grpc.map_or(timing.status, |call| call.health_status(timing.status))
    }
}
