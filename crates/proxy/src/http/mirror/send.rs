//! The task that sends one copy and discards the response.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tidegate_base::common::memory::{MemoryAccount, MemoryCharge};
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::headers::connection_auth::is_login;
use tidegate_http::message::Framing;
use tidegate_http::message::sink::{FieldSink as _, HeadSink as _};
use tidegate_http::retry::is_idempotent;
use tidegate_http::transport::body::BodyTransfer;
use tidegate_http::transport::h2::ClientKey;
use tidegate_net::HeaderVersion;
use tokio::time::{sleep, timeout};

use super::copy::RequestCopy;
use super::{credentials, ending};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::{
    Attempt, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchRequest, ReceivedResponse,
    RetryPolicy, fetch,
};
use crate::http::request::grpc_call::GrpcCall;
use crate::http::request::timeouts::Timeouts;
use crate::http::stream::{BodyReader, BodyRules, OutgoingHead, RequestBody};
use crate::outcome::Reason;
use crate::stats::mirror::{ComparedResponse, DropReason, ResponseEnd, TRUNCATED};
use crate::upstream::{
    ConnectionOwner, IdleQuota, Lease, Pool, PrivateConnections, SelectionParams,
};
use crate::worker::context::WorkerContext;

/// A longer response is cancelled, so that the mirror's downloads take no bandwidth from clients.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// An HTTP/2 window grows only while its account has room. This charge fills the account of a copy, so
/// that the window keeps the size that the budget has reserved.
const FULL_ACCOUNT_BYTES: usize = 1 << 30;
const PRESSURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Sends a complete `copy` in the background. A shutdown does not wait for it.
pub(super) fn spawn(mut copy: RequestCopy) {
    if let Err(reason) = copy.reserve_buffers() {
        return copy.comparison.set_dropped(reason);
    }
    tokio::spawn(run(copy, time::now()));
}

/// Sends `copy` to the mirror, and records the response for the comparison. Memory pressure cancels
/// it. `request_end` is when the client's request was complete.
async fn run(mut copy: RequestCopy, request_end: Instant) {
    credentials::remove(&mut copy);
    let body = (copy.framing != Framing::None)
        .then(|| RequestBody::complete(std::mem::take(&mut copy.body), copy.trailers.take()));
    let mut caller = MirrorCaller {
        copy: &copy,
        body,
        grpc: copy.grpc.map(|call| {
            let mut grpc = GrpcCall::new(&[]);
            grpc.call = call;
            grpc
        }),
        // An NTLM or Negotiate login would authenticate later copies on the same connection.
        may_reuse: copy.route.keeps_connections
            && !copy.head.fields.iter().any(|field| is_login(&field)),
        timeouts: Timeouts {
            request: copy.mirror.plan.timeout,
            grpc: copy.grpc.and_then(|call| call.timeout),
            ..Timeouts::none(request_end)
        },
        timer: Timer::new(request_end),
        private_connections: PrivateConnections::default(),
        full_charge: MemoryAccount::default().charge(FULL_ACCOUNT_BYTES),
        head: None,
        abandoned: None,
    };
    tokio::select! {
        biased;
        response = caller.send(&copy.mirror.pool) => copy.comparison.set_mirror(request_end, response),
        () = wait_for_pressure(&copy.worker) => copy.comparison.set_dropped(DropReason::Memory),
    }
}

pub(super) async fn wait_for_pressure(worker: &WorkerContext) {
    while !worker.memory.is_under_pressure() {
        sleep(PRESSURE_CHECK_INTERVAL).await;
    }
}

/// The [`Caller`] for a copy.
struct MirrorCaller<'a> {
    copy: &'a RequestCopy,
    body: Option<RequestBody>,
    grpc: Option<GrpcCall>,
    may_reuse: bool,
    timeouts: Timeouts,
    timer: Timer,
    private_connections: PrivateConnections,
    full_charge: MemoryCharge,
    /// The status in the response headers, and when they arrived.
    head: Option<(u16, Instant)>,
    /// Set if a limit of the mirror ended the response.
    abandoned: Option<ResponseEnd>,
}

impl MirrorCaller<'_> {
    /// Sends the copy. A failure has the status that a client would have received.
    async fn send(&mut self, pool: &Arc<Pool>) -> ComparedResponse {
        // Startup and reloads do not wait for these checks.
        let _ = timeout(self.timeouts.request, pool.first_checks()).await;
        let error = fetch(pool, self, RetryPolicy::Never).await.err();
        // Timers fire late, which would count a timeout in the next latency bucket.
        let now = time::now();
        let ended_at = self.timeouts.deadline().map_or(now, |deadline| deadline.min(now));
        let status = self.final_status(error, ended_at);
        let (head_status, received_at) = self.head.unwrap_or((status, ended_at));
        let end = self.abandoned.unwrap_or(ResponseEnd::Finished(status));
        ComparedResponse { head_status, received_at: received_at.min(ended_at), end, ended_at }
    }

    /// The HTTP status that describes the mirror's result. A gRPC status takes precedence over the
    /// status of `error`, which takes precedence over the status in the response head.
    fn final_status(&self, error: Option<ProxyError>, ended_at: Instant) -> u16 {
        if let Some(grpc) = &self.grpc {
            if let Some(status) = error.and(grpc.reset_status()) {
                return status.as_http();
            }
            let elapsed = ended_at.saturating_duration_since(self.timeouts.started_at);
            if let Some(status) = ending::grpc_status(grpc, elapsed) {
                return status;
            }
        }
        let head_status = self.head.map_or(502, |(status, _)| status);
        error.map_or(head_status, |error| error.status)
    }

    fn record_trailers(&self, reader: &BodyReader) {
        if let (Some(call), Some(trailers)) = (&self.grpc, reader.trailers()) {
            call.set_status_from(trailers.iter());
        }
    }
}

impl Caller for MirrorCaller<'_> {
    type Body = BodyReader;

    fn request(&self) -> FetchRequest<'_> {
        let copy = self.copy;
        let connections = ConnectionPolicy {
            may_reuse: self.may_reuse,
            keeps_alive: self.may_reuse,
            private_scope: None,
            private_connections: &self.private_connections,
            owner: ConnectionOwner { client: copy.client.ip(), is_auth_service: false },
        };
        let max_header = copy.route.options.max_header;
        FetchRequest {
            framing: copy.framing,
            is_head: self.method() == "HEAD",
            is_repeatable: is_idempotent(self.method()),
            grpc: self.grpc.as_ref(),
            ..FetchRequest::bodiless(&copy.worker, connections, self.timeouts, max_header)
        }
    }

    fn method(&self) -> &str {
        &self.copy.method
    }

    fn path(&self) -> &str {
        &self.copy.head.path
    }

    /// No client waits for a copy, and a waiting copy would hold its memory.
    fn waits_for_restart(&self) -> bool {
        false
    }

    fn io(&mut self) -> CallerIo<'_> {
        CallerIo { timer: &mut self.timer, client: None, body: self.body.as_mut() }
    }

    fn write_head(&self, out: &mut OutgoingHead, lease: &Lease) {
        let head = self.copy.head.for_backend(lease, &self.copy.route.request_edits);
        out.start_request(self.method(), &head.path, head.query.as_deref());
        out.add_all(head.fields.iter());
        out.end_head();
    }

    fn client_key(&self) -> ClientKey {
        self.copy.client_key
    }

    fn selection_params(&self, pool: &Pool) -> SelectionParams<'_> {
        let mut params = pool.selection_params(self.copy.client);
        if let Some(hash_key) = self.copy.hash_key {
            params.set_hash_key(hash_key, None);
        }
        params
    }

    fn memory(&self) -> Option<&MemoryAccount> {
        Some(self.full_charge.account())
    }

    fn idle_quota(&self) -> Option<&Arc<IdleQuota>> {
        Some(&self.copy.mirror.budget.idle)
    }

    fn proxy_header(&self, _: HeaderVersion) -> Vec<u8> {
        self.copy.proxy_header.clone()
    }

    fn on_response(
        &mut self,
        cx: &mut Context<'_>,
        ReceivedResponse { head, body, received_at, .. }: ReceivedResponse<'_, '_>,
    ) -> Result<Option<BodyReader>, RequestReason> {
        if head.status == 101 {
            return Err(RequestReason::UnsolicitedUpgrade);
        }
        let mut status = head.status;
        if self.copy.grpc.is_some()
            && let Some(grpc_status) = GrpcStatus::from_fields(head.fields)
        {
            status = grpc_status.as_http();
        }
        self.head = Some((status, received_at));
        let rules = BodyRules { has_metadata: self.grpc.is_some(), ..BodyRules::default() };
        let Some(mut reader) = BodyReader::new(head.body, &body, rules) else { return Ok(None) };
        reader.read_start(cx, body, |_, _| ()).map_err(|_| RequestReason::BadResponseChunk)?;
        self.record_trailers(&reader);
        if reader.has_ended() { Ok(None) } else { Ok(Some(reader)) }
    }

    /// Discards the body. A response that is too long or too slow does not affect the backend's health,
    /// because it may be a download or an event stream.
    async fn receive_body(
        &mut self,
        mut reader: BodyReader,
        attempt: &mut Attempt<'_>,
    ) -> Result<BodyEnd, ProxyError> {
        let mut transfer = BodyTransfer::until_close().with_pacers(attempt.pacers());
        poll_fn(|cx| {
            if reader.length() > MAX_RESPONSE_BYTES {
                self.abandoned = Some(ResponseEnd::TooLarge);
                return Poll::Ready(Ok(BodyEnd::Abandoned));
            }
            // The timer still has the deadline of the whole copy.
            if self.timer.poll(cx).is_ready() {
                // A gRPC call that exceeds the client's deadline has a final status instead.
                if self.timeouts.grpc.is_none_or(|grpc| grpc > self.timeouts.request) {
                    self.abandoned = Some(ResponseEnd::TooSlow);
                }
                return Poll::Ready(Ok(BodyEnd::Abandoned));
            }
            if let Some(body) = &mut self.body {
                // Only reading from a client can fail here.
                let _ = attempt.upload.poll_body(cx, None, attempt.backend, body);
            }
            ready!(attempt.poll_discard(cx, &mut reader, &mut transfer));
            self.record_trailers(&reader);
            if reader.has_ended() {
                return Poll::Ready(Ok(BodyEnd::Complete));
            }
            if let Some(grpc) = &self.grpc {
                grpc.record_reset(attempt.backend, self.timeouts.started_at);
            }
            Poll::Ready(Err(ProxyError::upstream(TRUNCATED, Reason::AnswerTruncated)))
        })
        .await
    }
}
