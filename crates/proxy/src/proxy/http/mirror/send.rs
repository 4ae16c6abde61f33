//! The task that sends one copy and discards the response.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::base::memory::{MemoryAccount, MemoryCharge};
use crate::base::time;
use crate::base::timer::Timer;
use crate::http::connection_auth::is_login;
use crate::http::grpc::GrpcStatus;
use crate::http::message::Framing;
use crate::http::retry::is_idempotent;
use crate::http::sink::{FieldSink as _, HeadSink as _};
use crate::net::HeaderVersion;
use crate::net::body::BodyTransfer;
use crate::net::h2::ClientKey;
use crate::proxy::http::error::{ProxyError, RequestReason};
use crate::proxy::http::fetch::{
    Attempt, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchRequest, ReceivedResponse,
    RetryPolicy, fetch,
};
use crate::proxy::http::grpc_call::GrpcCall;
use crate::proxy::http::stream::{BodyReader, BodyRules, OutgoingHead, RequestBody};
use crate::proxy::http::timeouts::Timeouts;
use crate::proxy::mirror_stats::{ComparedResponse, DropReason, TRUNCATED};
use crate::proxy::outcome::Reason;
use crate::proxy::worker_context::WorkerContext;
use crate::upstream::{ConnectionOwner, IdleQuota, Pool, PrivateConnections, SelectionParams};

use super::copy::RequestCopy;
use super::credentials;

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

/// The status by which a response is compared. A failed gRPC call has the HTTP status 200.
pub(super) fn compared_status(http_status: u16, grpc: Option<&GrpcCall>) -> u16 {
    grpc.and_then(GrpcCall::status).map_or(http_status, GrpcStatus::as_http)
}

async fn run(mut copy: RequestCopy, request_end: Instant) {
    credentials::remove(&mut copy);
    let body = (copy.framing != Framing::None)
        .then(|| RequestBody::complete(std::mem::take(&mut copy.body), copy.trailers.take()));
    let mut caller = MirrorCaller {
        copy: &copy,
        body,
        grpc: copy.is_grpc.then(|| GrpcCall::new(&[])),
        // An NTLM or Negotiate login would authenticate later copies on the same connection.
        may_reuse: copy.route.keeps_connections
            && !copy.head.fields.iter().any(|field| is_login(&field)),
        timeouts: Timeouts { request: copy.mirror.plan.timeout, ..Timeouts::none(request_end) },
        timer: Timer::new(request_end),
        private_connections: PrivateConnections::default(),
        full_charge: MemoryAccount::default().charge(FULL_ACCOUNT_BYTES),
        response: None,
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
    response: Option<ComparedResponse>,
}

impl MirrorCaller<'_> {
    /// Sends the copy. A failure has the status that a client would have received.
    async fn send(&mut self, pool: &Arc<Pool>) -> ComparedResponse {
        // Startup and reloads do not wait for these checks.
        let _ = timeout(self.timeouts.request, pool.first_checks()).await;
        let result = fetch(pool, self, RetryPolicy::Never).await;
        let head =
            self.response.unwrap_or(ComparedResponse { status: 502, received_at: time::now() });
        let status = match result {
            Ok(_) => compared_status(head.status, self.grpc.as_ref()),
            Err(error) => error.status,
        };
        // Timers fire late, which would count a timeout in the next latency bucket.
        let deadline = self.timeouts.deadline().unwrap_or(head.received_at);
        ComparedResponse { status, received_at: head.received_at.min(deadline) }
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

    fn io(&mut self) -> CallerIo<'_> {
        CallerIo { timer: &mut self.timer, client: None, body: self.body.as_mut() }
    }

    fn write_head(&self, out: &mut OutgoingHead) {
        let head = &self.copy.head;
        out.start_request(self.method(), &head.path, head.query.as_deref());
        out.add_all(head.fields.iter());
        out.end_head();
    }

    fn client_key(&self) -> ClientKey {
        self.copy.client_key
    }

    fn selection_params(&self, pool: &Pool) -> SelectionParams<'_> {
        let mut params = pool.selection_params(self.copy.client);
        params.hash_key = self.copy.hash_key.map_or(params.hash_key, u64::from);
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
        self.response = Some(ComparedResponse { status: head.status, received_at });
        let rules = BodyRules { has_metadata: self.copy.is_grpc, ..BodyRules::default() };
        let Some(mut reader) = BodyReader::new(head.body, &body, rules) else { return Ok(None) };
        reader.read_start(cx, body, |_, _| ()).map_err(|_| RequestReason::BadResponseChunk)?;
        self.record_trailers(&reader);
        Ok((!reader.has_ended()).then_some(reader))
    }

    /// Discards the body. A response that is too long or too slow keeps its status, because it may be
    /// a download or an event stream.
    async fn receive_body(
        &mut self,
        mut reader: BodyReader,
        attempt: &mut Attempt<'_>,
    ) -> Result<BodyEnd, ProxyError> {
        let mut transfer = BodyTransfer::until_close().with_pacers(attempt.pacers());
        poll_fn(|cx| {
            // The timer still has the deadline of the whole copy.
            if reader.length() > MAX_RESPONSE_BYTES || self.timer.poll(cx).is_ready() {
                self.copy.comparison.set_mirror_abandoned();
                return Poll::Ready(Ok(BodyEnd::Abandoned));
            }
            if let Some(body) = &mut self.body {
                // Only reading from a client can fail here.
                let _ = attempt.upload.poll_body(cx, None, attempt.backend, body);
            }
            ready!(attempt.poll_discard(cx, &mut reader, &mut transfer));
            self.record_trailers(&reader);
            Poll::Ready(match reader.has_ended() {
                true => Ok(BodyEnd::Complete),
                false => Err(ProxyError::upstream(TRUNCATED, Reason::AnswerTruncated)),
            })
        })
        .await
    }
}
