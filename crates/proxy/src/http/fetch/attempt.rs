//! One attempt: sends the request on a connection and hands the response to the caller.
//!
//! Both bodies can be in flight at the same time, because a response may start before the request
//! has ended.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::time;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::message::ResponseHead;
use tidegate_http::transport::message_stream::RequestRejection;

use super::caller::{
    Attempt, BodyEnd, Caller, CallerIo, FetchEvent, ReceivedResponse, ResponseDelay,
};
use super::report::{HeadReport, ResponseTiming};
use super::samples::result_of_status;
use super::state::{AttemptError, BackendConnection, CompletedAttempt, Fetch, ReuseInfo};
use super::upload::{Upload, UploadError};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{
    BodyStart, BodyWriter, HandledHead, OutgoingHead, PolledHead, poll_response,
};
use crate::outcome::Reason;
use crate::upstream::Sample;

/// A final head that the caller has accepted.
struct AcceptedHead<B> {
    status: u16,
    received_at: Instant,
    reuse: ReuseInfo,
    finishes_upload: bool,
    body: Option<B>,
}

/// The state of the wait for the head of the response.
struct HeadWait {
    last_activity: Instant,
    /// Another backend may be tried if this one fails or is slow.
    may_retry: bool,
    /// The timer is set to `per_try_timeout` rather than `first_byte_timeout`.
    has_attempt_timeout: bool,
    has_interim: bool,
    /// See [`BackendConnection::must_close`].
    must_close: bool,
    watches_client: bool,
    is_client_gone: bool,
    /// Set if the attempt is compared with those at other backends.
    sample: Option<Box<Sample>>,
    /// Set while the final head is left unread for the caller.
    delayed: Option<Box<DelayedHead>>,
}

/// A final head for which [`Caller::before_response`] returned a delay.
struct DelayedHead {
    delay: ResponseDelay,
    /// The delay does not count as backend latency.
    received_at: Instant,
}

impl<C: Caller> Fetch<'_, C> {
    /// Runs one attempt on `connection`: sends the request, waits for the response head, passes the
    /// response to the caller, and reports the result to the backend's health statistics. It also
    /// resumes a connection that was set aside while another backend was tried.
    pub(super) async fn attempt(
        &mut self,
        connection: &mut BackendConnection,
    ) -> Result<CompletedAttempt, AttemptError> {
        let bandwidth = self.caller.bandwidth();
        let is_resumed = connection.upload.has_sent_head;
        // A resumed backend cannot get the part of the body that another attempt did not buffer.
        let is_body_incomplete = is_resumed && !connection.upload.is_complete && self.is_body_lost;
        let mut wait = self.prepare_attempt(connection);
        let mut attempt = {
            let BackendConnection { backend, lease, upload, started_at, .. } = connection;
            let (lease, bandwidth) = (&*lease, bandwidth.as_deref());
            let [rule_pacer, route_pacer] = bandwidth.map_or([None; 2], ClientBandwidth::upload);
            let body = if is_resumed && self.is_body_lost { None } else { self.caller.io().body };
            let upload =
                Upload::new(upload, body.as_deref(), [rule_pacer, route_pacer, lease.upload()]);
            Attempt { backend, lease, started_at: *started_at, upload, bandwidth }
        };
        // The time that a client takes to send its body is not backend latency.
        let is_timed = !is_resumed && !self.is_internal();
        connection.timed_since = None;
        if is_timed && attempt.upload.is_complete() {
            connection.timed_since = Some(connection.connected_at);
            attempt.lease.report_request_sent(connection.connected_at);
            self.pool.record_sent(self.caller.ticket(), connection.connected_at);
        }
        let mut is_timed_after_body = is_timed && connection.timed_since.is_none();
        let is_new = !connection.is_reused && !is_resumed;
        let mut is_sent = false;
        let accepted = poll_fn(|cx| {
            if let Some(reason) = attempt.lease.request_cut_reason(|| attempt.started_at) {
                return Poll::Ready(Err(AttemptError::Cut(reason)));
            }
            if !is_sent {
                is_sent = true;
                // A pooled connection was checked when it was taken from the pool.
                if is_new && attempt.backend.has_unread_data() {
                    let error = AttemptError::bad_gateway(RequestReason::UnsolicitedResponse);
                    return Poll::Ready(Err(error));
                }
                self.send_request(cx, &mut attempt);
            }
            let polled = self.poll_response_head(cx, &mut attempt, &mut wait);
            if is_timed_after_body && polled.is_pending() && attempt.upload.is_complete() {
                is_timed_after_body = false;
                connection.timed_since = attempt.lease.report_body_sent(connection.connected_at);
                if let Some(sent_at) = connection.timed_since {
                    self.pool.record_sent(self.caller.ticket(), sent_at);
                }
            }
            polled
        });
        let accepted = accepted.await;
        // This also applies after an error, because a retry may set the connection aside.
        connection.must_close |= wait.must_close;
        let AcceptedHead { status, received_at, reuse, finishes_upload, body } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(sample) = wait.sample.take() {
                    self.finish_failed_sample(*sample, &error);
                }
                return Err(error);
            }
        };
        if let Some(sent_at) = connection.timed_since {
            self.pool.record_response(self.caller.ticket(), sent_at, received_at);
        }
        attempt.lease.report_working_connection(connection.opened_at, connection.connected_at);

        let timing = ResponseTiming {
            status,
            received_at,
            timed_since: connection.timed_since,
            sent_at: (!attempt.upload.state.has_streamed).then_some(connection.connected_at),
        };
        if self.awaits_trailers(&attempt, &timing) {
            attempt.lease.report_pending_result(wait.sample.as_deref_mut(), received_at);
        } else {
            let result = result_of_status(self.health_status(&timing));
            let times = (connection.connected_at, received_at);
            attempt.lease.report_to_comparison(wait.sample.take(), result, times);
        }
        let report = self.report_head(&attempt, &timing, connection.has_response);
        // No retry follows, so the rest of the request body is not buffered.
        attempt.upload.state.is_replayable = false;
        let mut completed = CompletedAttempt { reuse: Some(reuse), completed_at: received_at };
        let mut result = Ok(BodyEnd::Complete);
        if let Some(body) = body {
            // Most bodies arrive with their head.
            result = if wait.sample.is_none() {
                out_of_line(|| self.caller.receive_body(body, &mut attempt)).await
            } else {
                out_of_line(|| self.receive_sampled_stream(body, &mut attempt, &mut wait.sample))
                    .await
            };
            completed.completed_at = time::now();
        }
        self.report_body(&attempt, &timing, report, result.err());
        if matches!(report, HeadReport::Deferred) {
            let result = result_of_status(self.health_status(&timing));
            let times = (connection.connected_at, completed.completed_at);
            attempt.lease.report_to_comparison(wait.sample.take(), result, times);
        }
        if result.map_err(AttemptError::Body)? == BodyEnd::Abandoned {
            completed.reuse = None;
        } else if finishes_upload {
            out_of_line(|| self.finish_upload(&mut attempt)).await;
            completed.completed_at = time::now();
        }
        if is_body_incomplete {
            attempt.upload.state.is_complete = false;
        }
        Ok(completed)
    }

    /// Sets up the request body writer and the response timeout for an attempt on `connection`.
    /// `per_try_timeout` applies only if another attempt could follow. Returns the initial state of
    /// the wait for the response head.
    #[inline(always)]
    fn prepare_attempt(&mut self, connection: &mut BackendConnection) -> HeadWait {
        let request = self.caller.request();
        let (framing, timeouts) = (request.framing, request.timeouts);
        if let Some(call) = request.grpc {
            call.record_upload(false, timeouts.started_at);
        }
        // No other connection shares a private connection's login, so a retry would only get a 401.
        let has_connection_auth =
            connection.is_reused && request.connections.private_scope.is_some();
        let plan = if has_connection_auth {
            None
        } else {
            self.plan_with_attempts_left()
                .filter(|plan| plan.methods.contains(self.caller.method()))
        };
        let first_byte_timeout = timeouts.first_byte();
        let attempt_timeout = match plan {
            Some(plan) if expires_before(plan.per_try_timeout, first_byte_timeout) => {
                Some(plan.per_try_timeout)
            }
            _ => None,
        };
        let may_resend = self.retry_plan().is_some() || connection.backend.is_multiplexed();
        let CallerIo { timer, body, .. } = self.caller.io();
        let is_buffered =
            body.as_ref().is_some_and(|body| body.is_read_ahead() && body.reader.has_ended());
        connection.upload.is_replayable = (may_resend || is_buffered) && !self.is_body_lost;
        if !connection.upload.has_sent_head {
            let reader = body.map(|body| &mut body.reader);
            connection.upload.writer = BodyWriter::new(&connection.backend, framing, reader, None);
        }
        timer.set(timeouts.deadline_after(
            connection.connected_at,
            attempt_timeout.unwrap_or(first_byte_timeout),
        ));
        // A resumed attempt has already had its chance to be a sample.
        let sample = if connection.upload.has_sent_head {
            None
        } else {
            connection
                .lease
                .sample(connection.connected_at, || (self.request_hash(), self.tied_client()))
        };
        HeadWait {
            sample,
            delayed: None,
            last_activity: connection.connected_at,
            may_retry: plan.is_some(),
            has_attempt_timeout: attempt_timeout.is_some(),
            has_interim: false,
            must_close: false,
            watches_client: true,
            is_client_gone: false,
        }
    }

    /// Sends the request head and the buffered part of the body to the backend. A resumed attempt has
    /// already sent its head.
    #[inline(always)]
    fn send_request(&mut self, cx: &mut Context<'_>, attempt: &mut Attempt<'_>) {
        let is_resumed = attempt.upload.state.has_sent_head;
        let head = if is_resumed {
            None
        } else {
            if let Some(stream) = attempt.backend.outbound() {
                stream.set_caller(self.caller.memory(), self.caller.request().grpc.is_some());
            }
            let mut head = OutgoingHead::for_stream(attempt.backend);
            self.caller.write_head(&mut head, attempt.lease);
            Some(head)
        };
        let body = if is_resumed && self.is_body_lost { None } else { self.caller.io().body };
        attempt.upload.start(cx, attempt.backend, head, body.as_deref());
    }

    /// Forwards the request body. Returns whether any bytes were transferred.
    #[inline(always)]
    fn poll_upload(
        &mut self,
        cx: &mut Context<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<bool, UploadError> {
        let CallerIo { client, body: Some(body), .. } = self.caller.io() else {
            return Ok(false);
        };
        let result = match client {
            Some(client) => attempt.upload.poll(cx, client, attempt.backend, body),
            None => attempt.upload.poll_body(cx, None, attempt.backend, body),
        };
        let progress = attempt.upload.take_progress(body);
        self.caller.observe(FetchEvent::Uploaded(progress));
        result
    }

    /// Forwards the request body and interim responses until the backend's final response head
    /// arrives. Fails on a timeout, an invalid or retryable response, or a disconnection.
    fn poll_response_head(
        &mut self,
        cx: &mut Context<'_>,
        attempt: &mut Attempt<'_>,
        wait: &mut HeadWait,
    ) -> Poll<Result<AcceptedHead<C::Body>, AttemptError>> {
        self.caller.observe(FetchEvent::Waiting { is_request_sent: attempt.upload.is_complete() });
        let upload = self.poll_upload(cx, attempt);
        let request = self.caller.request();
        if let Some(call) = request.grpc {
            call.record_upload(!attempt.upload.awaits_client(), request.timeouts.started_at);
        }
        match upload {
            Err(UploadError::ClientGone) => return Poll::Ready(Err(AttemptError::ClientGone)),
            Err(UploadError::Invalid(error)) => {
                return Poll::Ready(Err(AttemptError::Rejected(error)));
            }
            Ok(true) => self.restart_response_timer(wait),
            Ok(false) => {}
        }
        if let Some(sample) = &mut wait.sample
            && attempt.upload.is_complete()
        {
            sample.request_sent();
        }
        // Interim responses must not accumulate for a client that does not read.
        while !wait.has_interim
            || self.caller.io().client.is_none_or(|client| client.poll_flush(cx).is_ready())
        {
            let request = self.caller.request();
            let (is_head, limits) = (request.is_head, request.response_limits);
            let progress = AttemptProgress {
                is_paced: attempt.pacers().iter().any(Option::is_some),
                is_request_sent: attempt.upload.is_complete(),
                is_replayable: attempt.upload.state.is_replayable,
                may_retry: wait.may_retry,
            };
            let polled = poll_response(cx, attempt.backend, is_head, &limits, |cx, head, body| {
                wait.must_close |= head.status < 200 && !head.keep_alive;
                self.handle_head(cx, head, body, progress, &mut wait.delayed)
            });
            let error = match polled {
                Poll::Pending => break,
                Poll::Ready(Ok(PolledHead::Partial)) => continue,
                Poll::Ready(Ok(PolledHead::Head(Some(result)))) => return Poll::Ready(result),
                Poll::Ready(Ok(PolledHead::Head(None))) if wait.delayed.is_some() => {
                    return Poll::Pending;
                }
                Poll::Ready(Ok(PolledHead::Head(None))) => {
                    wait.has_interim = true;
                    self.restart_response_timer(wait);
                    // An endless series of interim responses must not outlast the deadline.
                    if self.is_past_deadline() { break } else { continue }
                }
                Poll::Ready(Ok(PolledHead::Invalid(error))) => {
                    AttemptError::bad_gateway(RequestReason::Head(error))
                }
                Poll::Ready(_) if wait.has_interim || attempt.backend.has_read_ahead() => {
                    AttemptError::bad_gateway(Reason::AnswerTruncated)
                }
                Poll::Ready(result) => {
                    match classify_close(attempt, result.err().map(|error| error.kind())) {
                        AttemptError::Closed if self.was_rejected_as_non_grpc(attempt) => {
                            AttemptError::RejectedStream
                        }
                        error => error,
                    }
                }
            };
            return Poll::Ready(Err(error));
        }
        // This comes last, because sending an available response also detects a disconnection.
        if wait.watches_client
            && let Some(client) = self.caller.io().client
            && (attempt.upload.is_complete() || client.is_multiplexed())
            && let Poll::Ready(is_disconnected) = client.poll_disconnected(cx, wait.last_activity)
        {
            wait.watches_client = false;
            wait.is_client_gone = is_disconnected;
        }
        if wait.is_client_gone {
            return self.poll_abandoned(cx, attempt, wait).map(|()| Err(AttemptError::ClientGone));
        }
        ready!(self.caller.io().timer.poll(cx));
        self.poll_timeout(cx, attempt, wait).map(Err)
    }

    /// Ready when an attempt that its client has given up is to be cancelled. That is immediately,
    /// unless the backend has the complete request and its response is metered.
    #[cold]
    fn poll_abandoned(
        &mut self,
        cx: &mut Context<'_>,
        attempt: &Attempt<'_>,
        wait: &mut HeadWait,
    ) -> Poll<()> {
        let Some(deadline) = self.caller.start_draining() else { return Poll::Ready(()) };
        if !attempt.upload.is_complete() {
            return Poll::Ready(());
        }
        // The response is awaited only to meter it, so no other backend is tried.
        wait.may_retry = false;
        self.is_exhausted = true;
        let timer = self.caller.io().timer;
        timer.set(deadline);
        timer.poll(cx)
    }

    /// Restarts the per-try or first-byte timeout after upload progress or an interim response.
    #[inline(never)]
    fn restart_response_timer(&mut self, wait: &mut HeadWait) {
        wait.last_activity = time::now();
        let timeout = match self.retry_plan() {
            Some(plan) if wait.has_attempt_timeout => plan.per_try_timeout,
            _ => self.caller.request().timeouts.first_byte(),
        };
        self.set_timer(wait.last_activity, timeout);
    }

    /// Sets the timer to `timeout` after `start`, or to the request's deadline if that is earlier.
    fn set_timer(&mut self, start: Instant, timeout: Duration) {
        let deadline = self.caller.request().timeouts.deadline_after(start, timeout);
        self.caller.io().timer.set(deadline);
    }

    /// Resolves to the attempt's error once the timer for the response head has fired. This is a
    /// per-try timeout if the request can be retried, 408 if the client is late with its body, and
    /// 504 otherwise.
    #[cold]
    fn poll_timeout(
        &mut self,
        cx: &mut Context<'_>,
        attempt: &Attempt<'_>,
        wait: &mut HeadWait,
    ) -> Poll<AttemptError> {
        if self.caller.request().timeouts.expired_reason(time::now()) == Some(Reason::GrpcTimeout) {
            ready!(self.poll_abandoned(cx, attempt, wait));
        }
        let request = self.caller.request();
        let (timeouts, awaits_client) = (request.timeouts, attempt.upload.awaits_client());
        // A client that is waiting for a 100 response is waiting for the backend.
        let is_client_late = awaits_client && !request.awaits_continue;
        if request.grpc.is_some() && awaits_client {
            // In an open gRPC stream either side may send next, so only the idle timeout applies.
            self.set_timer(wait.last_activity, timeouts.idle());
            ready!(self.caller.io().timer.poll(cx));
        }
        if wait.has_attempt_timeout && !self.is_past_deadline() {
            if attempt.upload.state.is_replayable && !is_client_late {
                return Poll::Ready(AttemptError::PerTryTimeout);
            }
            // No retry can help, so this attempt gets the rest of the first-byte timeout.
            wait.has_attempt_timeout = false;
            self.set_timer(wait.last_activity, timeouts.first_byte());
            ready!(self.caller.io().timer.poll(cx));
        }
        if is_client_late {
            let reason = timeouts.timeout_reason(time::now(), RequestReason::BodyTimeout);
            return Poll::Ready(AttemptError::Rejected(ProxyError::client(408, reason)));
        }
        let reason = timeouts.timeout_reason(time::now(), RequestReason::FirstByteTimeout);
        Poll::Ready(AttemptError::Backend(ProxyError::upstream(504, reason)))
    }

    /// Passes a backend's response head to the caller, or leaves it unread if its status is retried.
    /// The inner value is `None` for an interim or delayed response, and otherwise the result of the
    /// attempt.
    fn handle_head(
        &mut self,
        cx: &mut Context<'_>,
        head: &ResponseHead<'_>,
        body: BodyStart<'_>,
        progress: AttemptProgress,
        delayed: &mut Option<Box<DelayedHead>>,
    ) -> HandledHead<Option<Result<AcceptedHead<C::Body>, AttemptError>>> {
        if head.status < 200 && head.status != 101 {
            self.caller.on_interim(cx, head);
            return HandledHead::Consumed(None);
        }
        if let Some(recording) = self.recording() {
            recording.set_attempt_response(head);
        }
        if let Some(error) = self.retryable_status(head, progress) {
            return HandledHead::Unread(Some(Err(error)));
        }
        let mut received_at = time::now();
        if delayed.is_none()
            && let Some(delay) = self.caller.before_response(head)
        {
            *delayed = Some(Box::new(DelayedHead { delay, received_at }));
        }
        if let Some(delayed) = delayed {
            if delayed.delay.as_mut().poll(cx).is_pending() {
                return HandledHead::Unread(None);
            }
            received_at = delayed.received_at;
        }
        if let Some(call) = self.caller.request().grpc {
            call.set_status_from(head.fields.iter().copied());
            self.detect_grpc_backend(head.fields);
        }
        let AttemptProgress { is_paced, is_request_sent, .. } = progress;
        let reuse = self.reuse_from_response(head);
        let finishes_upload = !is_request_sent && self.finishes_upload(reuse);
        let received = ReceivedResponse {
            head,
            body,
            received_at,
            is_paced,
            is_request_sent,
            finishes_upload,
        };
        HandledHead::Consumed(Some(match self.caller.on_response(cx, received) {
            Ok(body) => {
                Ok(AcceptedHead { status: head.status, received_at, reuse, finishes_upload, body })
            }
            // The response is valid, and any client can provoke it on an ordinary page.
            Err(reason @ (RequestReason::WebSocketNotAccepted | RequestReason::AccelRedirect)) => {
                Err(AttemptError::Rejected(ProxyError::upstream(502, reason)))
            }
            Err(reason) => Err(AttemptError::bad_gateway(reason)),
        }))
    }

    /// Returns `AttemptError::RetryableStatus` if the HTTP or gRPC status of the response calls for a
    /// retry and one is possible. `None` means that the response goes to the caller.
    fn retryable_status(
        &self,
        head: &ResponseHead<'_>,
        progress: AttemptProgress,
    ) -> Option<AttemptError> {
        let plan = self.plan_with_attempts_left()?;
        if !progress.is_replayable {
            return None;
        }
        if self.caller.request().grpc.is_some()
            && let Some(status) = GrpcStatus::from_fields(head.fields)
            && plan.grpc.contains(&status)
        {
            let pushback = header(head, "grpc-retry-pushback-ms");
            // Any value but a number forbids a retry (gRFC A6).
            if pushback.is_none_or(|ms| !ms.is_empty() && ms.iter().all(u8::is_ascii_digit)) {
                return Some(AttemptError::RetryableStatus {
                    status: status.as_http(),
                    has_retry_after: pushback.is_some() || header(head, "retry-after").is_some(),
                    grpc: Some(status),
                });
            }
        }
        if !progress.may_retry || !plan.is_failure(head.status) {
            return None;
        }
        let has_retry_after = header(head, "retry-after").is_some();
        Some(AttemptError::RetryableStatus { status: head.status, has_retry_after, grpc: None })
    }

    /// Forwards the request body after an early response, until it ends, fails or stalls.
    async fn finish_upload(&mut self, attempt: &mut Attempt<'_>) {
        let timeout = self.caller.request().timeouts.first_byte();
        self.set_timer(time::now(), timeout);
        poll_fn(|cx| {
            if let Some(client) = self.caller.io().client {
                // A write error recurs when the body is read.
                let _ = client.poll_flush(cx);
                if client.is_multiplexed()
                    && client.poll_disconnected(cx, attempt.started_at).is_ready()
                {
                    return Poll::Ready(());
                }
            }
            match self.poll_upload(cx, attempt) {
                Ok(true) if attempt.upload.is_pending() => self.set_timer(time::now(), timeout),
                Ok(false) if attempt.upload.is_pending() => {}
                _ => return Poll::Ready(()),
            }
            self.caller.io().timer.poll(cx)
        })
        .await;
    }
}

/// The state of an attempt when a head arrives.
#[derive(Clone, Copy)]
struct AttemptProgress {
    is_paced: bool,
    is_request_sent: bool,
    is_replayable: bool,
    may_retry: bool,
}

/// Whether `timeout` is shorter than `other`. Zero means no timeout.
fn expires_before(timeout: Duration, other: Duration) -> bool {
    !timeout.is_zero() && (other.is_zero() || timeout < other)
}

/// The value of the first header called `name`.
fn header<'h>(head: &ResponseHead<'h>, name: &str) -> Option<&'h [u8]> {
    let field = head.fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?;
    Some(field.value)
}

/// The error for a backend that ended the connection or the stream without sending anything, in an
/// orderly way unless there is an `error`. If the request provably went unprocessed and can be replayed,
/// this is `StaleConnection`, `RefusedStream` or `Http1Required`, which are safe to resend.
#[cold]
fn classify_close(attempt: &mut Attempt<'_>, error: Option<ErrorKind>) -> AttemptError {
    attempt.upload.state.was_reset = !attempt.backend.is_multiplexed()
        && (error == Some(ErrorKind::ConnectionReset) || attempt.backend.was_reset());
    let state = &attempt.upload.state;
    let written = usize::try_from(state.writer.written()).unwrap_or(usize::MAX);
    let stream = attempt.backend.outbound();
    if let Some(rejection) = stream.and_then(|stream| stream.rejection()) {
        return match rejection {
            RequestRejection::Http1Required if state.is_replayable => AttemptError::Http1Required,
            _ => AttemptError::RejectedStream,
        };
    }
    let is_safe_to_resend =
        error.is_none() && state.is_replayable && attempt.backend.closed_before_receiving(written);
    if !is_safe_to_resend {
        AttemptError::Closed
    } else if attempt.backend.was_refused_for_overload() {
        AttemptError::RefusedStream
    } else {
        AttemptError::StaleConnection
    }
}
