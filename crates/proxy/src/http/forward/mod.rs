//! Forwards a client's request to the route's backends, and streams the response back.

mod idle_stream;
mod invalidate;
mod relay;
mod response_buffer;

use std::sync::Arc;
use std::task::Context;
use std::time::Instant;

use futures_util::future::join;
use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time;
use tidegate_http::forward::ClientFraming;
use tidegate_http::message::head::HeadLimits;
use tidegate_http::message::{ResponseHead, Version};
use tidegate_http::transport::h2::ClientKey;
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_net::{ByteCounter as _, HeaderVersion};

use self::response_buffer::BufferedResponse;
use super::downstream::disposition::Disposition;
use super::error::{ProxyError, RequestReason};
use super::fetch::{
    Attempt, BackendPolicy, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchEvent, FetchRequest,
    ReceivedResponse, ResponseDelay, RetryPolicy, fetch,
};
use super::filter::{RequestContext, ResponseSource, quota_wait, sticky_pool};
use super::response::end::{abort, deliver, finish, is_blocked};
use super::response::respond::{Download, OutgoingResponse, body_rules, send_response};
use super::route::{Action, Groups, Route};
use super::stream::bandwidth::ClientBandwidth;
use super::stream::{BodyReader, OutgoingHead};
use super::trace::Trace;
use crate::outcome::Reason;
use crate::rule::Rule;
use crate::survey::live_connection::Activity;
use crate::upstream::{Lease, Pool, PrivateScope, SelectionParams, Ticket};

/// Forwards the request of `cx` to one of the `groups` of `route`.
///
/// # Errors
/// The request failed before a response was sent to the client.
pub(super) async fn forward(
    cx: &mut RequestContext<'_>,
    route: &Route,
    groups: &Groups,
) -> Result<Disposition, ProxyError> {
    let mut proxied = ProxiedRequest::new(cx, route, groups);
    let pool = proxied.select_pool(route, groups);
    let pool = pool.ok_or_else(|| ProxyError::upstream(503, Reason::NoBackend))?;
    let policy =
        route.options.retries.as_deref().map_or(RetryPolicy::Never, RetryPolicy::Configured);
    let mut result = fetch(pool, &mut proxied, policy).await;
    if let Some(response) = proxied.buffered {
        result = Box::pin(response.deliver(proxied.cx, proxied.bandwidth.as_deref(), result)).await;
    }
    match (proxied.progress, result) {
        (ResponseProgress::TunnelEnded(disposition), _) => Ok(disposition),
        (ResponseProgress::Responding(framing), Ok(outcome)) => {
            if is_blocked(proxied.cx)
                && let Err(error) = Box::pin(deliver(proxied.cx)).await
            {
                return Ok(abort(proxied.cx, framing, error));
            }
            Ok(finish(proxied.cx, framing, outcome))
        }
        (ResponseProgress::Responding(framing), Err(error)) => {
            Ok(abort(proxied.cx, framing, error))
        }
        (ResponseProgress::Waiting, result) => {
            Err(result.err().unwrap_or(ProxyError::upstream(502, RequestReason::NoResponse)))
        }
    }
}

/// The [`Caller`] for a client's request.
struct ProxiedRequest<'a, 'c> {
    cx: &'a mut RequestContext<'c>,
    route: &'a Route,
    groups: &'a Groups,
    /// Set if the request must not use connections that other clients share.
    private_scope: Option<Box<PrivateScope>>,
    bandwidth: Option<Arc<ClientBandwidth>>,
    /// The rule and the route that replaced the request's own while it was queued.
    reloaded: Option<(Arc<Rule>, Arc<Route>)>,
    progress: ResponseProgress,
    /// A response whose backend has finished, and whose client may not have all of it yet.
    buffered: Option<Box<BufferedResponse>>,
}

/// How much of a response the client has received.
#[derive(Clone, Copy)]
enum ResponseProgress {
    Waiting,
    Responding(ClientFraming),
    TunnelEnded(Disposition),
}

/// The part of a response that follows its head.
enum ResponseRemainder {
    Body(Box<Download>),
    /// A body that is read ahead of the client.
    Buffered(Box<BufferedResponse>),
    /// Another protocol, after a 101.
    Tunnel,
    /// The body, if any, of a metered response whose client has already given up.
    Abandoned(Option<Box<BodyReader>>),
}

impl<'a, 'c> ProxiedRequest<'a, 'c> {
    /// Prepares to forward the request of `cx`: looks up the client's bandwidth limits, and whether
    /// an NTLM or Negotiate login requires backend connections reserved for this client.
    #[inline]
    fn new(cx: &'a mut RequestContext<'c>, route: &'a Route, groups: &'a Groups) -> Self {
        let (private_scope, bandwidth) = (cx.private_scope(route, groups), cx.bandwidth(route));
        ProxiedRequest {
            cx,
            route,
            groups,
            private_scope,
            bandwidth,
            reloaded: None,
            progress: ResponseProgress::Waiting,
            buffered: None,
        }
    }

    /// Selects the backend group: the one with the client's NTLM or Negotiate login, else the one
    /// with its sticky session, else a random one by weight.
    #[inline]
    fn select_pool<'g>(&self, route: &Route, groups: &'g Groups) -> Option<&'g Arc<Pool>> {
        if let Some(private_scope) = &self.private_scope
            && let Some(backend) = &private_scope.backend
            && let Some(pool) =
                groups.pools().find(|pool| pool.contains(backend) && groups.can_serve(pool))
        {
            return Some(pool);
        }
        if let Some(binding) = &self.cx.request.binding
            && groups.pools().len() > 1
            && let Some(pool) = sticky_pool(binding, route, groups)
        {
            return Some(pool);
        }
        groups.pick(|bound| self.random_below(bound))
    }

    fn random_below(&self, bound: u32) -> u32 {
        self.cx.session.listener.worker.http.lock().random_below(bound)
    }

    /// Takes `{backend_host}` from the `lease` of the latest attempt, if it got one.
    #[inline]
    fn set_backend_host(&mut self, lease: Option<&Lease>) {
        if self.route.uses_backend_host {
            self.cx.request.backend_host = lease.map(|lease| lease.configured_host().into());
        }
    }

    /// Ties the client's sticky session to the backend of `lease`, which is in `pool`.
    fn bind_sticky_session(&mut self, pool: &Pool, lease: &Lease) {
        if let Some(binding) = &mut self.cx.request.binding {
            binding.bind(lease, self.route.sticky_group(pool));
        }
    }

    /// Starts reading a response that is needed only for its cost.
    #[cold]
    fn abandon(
        &self,
        task: &mut Context<'_>,
        response: ReceivedResponse<'_, '_>,
    ) -> ResponseRemainder {
        let ReceivedResponse { head, body, .. } = response;
        let reader = BodyReader::new(head.body, &body, body_rules(self.cx, false));
        ResponseRemainder::Abandoned(reader.and_then(|mut reader| {
            reader.read_start(task, body, |_, _| ()).ok()?;
            Some(Box::new(reader))
        }))
    }

    /// Validates the response to a request that may have offered an upgrade.
    fn check_upgrade(&self, response: &ReceivedResponse<'_, '_>) -> Result<(), RequestReason> {
        let (request, head) = (&*self.cx.request, response.head);
        if head.status == 101 {
            let is_offered = request.upgrade.as_ref().is_some_and(|offer| offer.allows(head));
            if !is_offered || !response.is_request_sent {
                return Err(RequestReason::UnsolicitedUpgrade);
            }
        }
        // This proxy generated the handshake for an HTTP/2 client, which treats any 2xx as acceptance.
        let Some(expected) = request.websocket_accept.as_deref() else { return Ok(()) };
        let mut fields = head.fields.iter();
        let accept = fields.find(|field| field.name.eq_ignore_ascii_case("sec-websocket-accept"));
        match head.status {
            101 if accept.is_none_or(|field| field.value != expected.as_bytes()) => {
                Err(RequestReason::BadWebSocketAccept)
            }
            200..300 => Err(RequestReason::WebSocketNotAccepted),
            _ => Ok(()),
        }
    }
}

impl Caller for ProxiedRequest<'_, '_> {
    type Body = ResponseRemainder;

    // Most calls read one field, and inlining removes the work for the others.
    #[inline(always)]
    fn request(&self) -> FetchRequest<'_> {
        let (cx, request) = (&*self.cx, &*self.cx.request);
        FetchRequest {
            worker: &cx.session.listener.worker,
            connections: ConnectionPolicy {
                may_reuse: self.route.options.reuse_backends,
                keeps_alive: self.route.keeps_connections,
                private_scope: self.private_scope.as_deref(),
                private_connections: &cx.info.private_connections,
                owner: cx.connection_owner(),
            },
            timeouts: cx.timeouts(),
            response_limits: HeadLimits::for_responses(cx.http.options.max_header),
            framing: request.head.body,
            is_head: request.is_head,
            is_repeatable: request.is_repeatable(),
            awaits_continue: request.awaits_continue,
            upgrade: request.upgrade.as_ref(),
            grpc: request.grpc.as_ref(),
        }
    }

    fn method(&self) -> &str {
        self.cx.request.head.method()
    }

    fn path(&self) -> &str {
        self.cx.request.head.path()
    }

    #[inline]
    fn io(&mut self) -> CallerIo<'_> {
        let cx = &mut *self.cx;
        CallerIo { timer: cx.timer, client: Some(cx.client), body: cx.request.body.as_mut() }
    }

    fn write_head(&self, out: &mut OutgoingHead, _: &Lease) {
        // A login needs its connection to stay open.
        let keep_alive = self.route.keeps_connections || self.private_scope.is_some();
        let (request, identity) = (&*self.cx.request, self.cx.info.identity());
        let backend = &self.cx.record.timings.backend;
        // Dispatching here saves a dispatch for every header.
        match out {
            _ if request.trace.is_some() => {
                request.write_traced_head(out, self.route, identity, keep_alive, backend)
            }
            OutgoingHead::Http1(text) => {
                request.write_backend_head(&mut **text, self.route, identity, keep_alive, backend)
            }
            OutgoingHead::Http2(builder) => {
                request.write_backend_head(builder, self.route, identity, keep_alive, backend)
            }
        }
    }

    #[inline]
    fn client_key(&self) -> ClientKey {
        self.cx.request.client_key(&self.cx.info.private_connections)
    }

    #[inline]
    fn selection_params(&self, pool: &Pool) -> SelectionParams<'_> {
        let mut choice = pool.selection_params(self.cx.request.client);
        if let Some(hash_key) = self.cx.request.hash_key {
            choice.set_hash_key(hash_key, self.route.options.hash_by.as_deref());
        }
        match &self.cx.request.binding {
            Some(binding) => binding.apply(choice),
            None => choice,
        }
    }

    #[inline]
    fn ticket(&self) -> Option<&Arc<Ticket>> {
        self.cx.request.ticket.as_ref()
    }

    fn resends_after_reset(&self) -> bool {
        self.route.options.resends_after_reset
    }

    /// Forwards a 1xx response: a 100 only if the client is waiting for it, and any other only to
    /// clients that use HTTP/1.1 or later.
    fn on_interim(&mut self, task: &mut Context<'_>, head: &ResponseHead<'_>) {
        let is_wanted = match head.status {
            100 => std::mem::take(&mut self.cx.request.awaits_continue),
            _ => self.cx.request.head.version >= Version::Http11,
        };
        if is_wanted {
            // A write error recurs when the final response is sent.
            let outgoing = OutgoingResponse::without_body(ResponseSource::Backend(head), true);
            let _ = send_response(task, self.cx, outgoing);
        }
    }

    #[inline]
    fn before_response(&self, head: &ResponseHead<'_>) -> Option<ResponseDelay> {
        let quota = quota_wait(self.cx);
        let Some(cache) = &self.cx.http.filters.cache else { return quota };
        match (quota, invalidate::invalidate(self.cx, self.route, cache, head)) {
            (Some(quota), Some(invalidation)) => Some(Box::pin(async move {
                join(quota, invalidation).await;
            })),
            (quota, invalidation) => quota.or(invalidation),
        }
    }

    /// Sends the backend's response head to the client, with any body bytes that have arrived. Returns
    /// the body or tunnel that remains to be relayed, or `None` if the response is complete.
    fn on_response(
        &mut self,
        task: &mut Context<'_>,
        response: ReceivedResponse<'_, '_>,
    ) -> Result<Option<ResponseRemainder>, RequestReason> {
        self.check_upgrade(&response)?;
        self.route.response_edits.check_accel_redirect(response.head)?;
        if let Some(meter) = &self.cx.record.meter {
            meter.on_head(response.head, response.body.kind(response.head.body));
            if meter.is_draining() {
                return Ok(Some(self.abandon(task, response)));
            }
        }
        let ReceivedResponse {
            head,
            body,
            received_at,
            is_paced,
            is_request_sent,
            finishes_upload,
        } = response;
        // After an early response, the client may or may not send the rest of its body.
        let keep_alive = (is_request_sent || finishes_upload) && self.cx.may_keep_alive();
        let source = ResponseSource::Backend(head);
        let is_last = is_request_sent && !keep_alive && head.status != 101;
        let outgoing =
            OutgoingResponse { source, body, is_paced, keep_alive, is_last, ready_at: received_at };
        let sent = send_response(task, self.cx, outgoing)?;
        self.progress = ResponseProgress::Responding(sent.framing);
        let client = &mut *self.cx.client;
        let remainder = match sent.download {
            _ if head.status == 101 => ResponseRemainder::Tunnel,
            None => return Ok(None),
            // Usually the complete body arrived with the head and was sent with it.
            Some(download)
                if download.reader.has_ended()
                    && is_request_sent
                    && (client.is_flushed()
                        || client.is_multiplexed() && client.unsent_len() == 0) =>
            {
                return Ok(None);
            }
            // gRPC and other bidirectional streams rely on backpressure.
            Some(download)
                if self.route.options.response_buffer > 0
                    && is_request_sent
                    && self.cx.request.grpc.is_none() =>
            {
                ResponseRemainder::Buffered(BufferedResponse::new(download, self.cx))
            }
            Some(download) => ResponseRemainder::Body(Box::new(download)),
        };
        // The remainder may take hours, and the request will not be sent again.
        self.cx.request.head.release_fields();
        if let Some(body) = &mut self.cx.request.body
            && (is_request_sent || !body.is_read_ahead())
        {
            body.release_buffer();
        }
        Ok(Some(remainder))
    }

    /// Relays the rest of the response body to the client, or runs the tunnel after a 101. If the
    /// client has already given up, the body is read only to meter its cost.
    #[expect(clippy::manual_async_fn, reason = "the signature has to state `Send`")]
    fn receive_body(
        &mut self,
        remainder: ResponseRemainder,
        attempt: &mut Attempt<'_>,
    ) -> impl Future<Output = Result<BodyEnd, ProxyError>> + Send {
        async move {
            match remainder {
                ResponseRemainder::Body(mut download) => {
                    relay::stream_bodies(self.cx, attempt, &mut download).await?;
                    Ok(BodyEnd::Complete)
                }
                ResponseRemainder::Buffered(response) => {
                    Box::pin(self.buffered.insert(response).receive(self.cx, attempt)).await?;
                    Ok(BodyEnd::Complete)
                }
                ResponseRemainder::Abandoned(reader) => {
                    if let Some(mut reader) = reader {
                        Box::pin(attempt.drain(&mut reader, self.cx.timer)).await;
                    }
                    Err(match self.cx.timeouts().expired_reason(time::now()) {
                        Some(reason @ Reason::GrpcTimeout) => ProxyError::proxy(504, reason),
                        _ => ProxyError::CLIENT_GONE,
                    })
                }
                ResponseRemainder::Tunnel => {
                    // Boxed, because it is much larger than the state of a body.
                    let disposition = Box::pin(relay::tunnel(self.cx, attempt)).await;
                    self.progress = ResponseProgress::TunnelEnded(disposition);
                    Ok(BodyEnd::Abandoned)
                }
            }
        }
    }

    /// Applies the progress of the fetch to the request's log record, sticky session and metrics.
    #[inline(always)]
    fn observe(&mut self, event: FetchEvent<'_>) {
        let record = &mut self.cx.record;
        match event {
            FetchEvent::Connected { pool, reached: acquired } => {
                if let Some(meter) = &record.meter {
                    meter.on_connected();
                }
                record.timings.record_connect(acquired);
                record.set_backend_names(Some(&acquired.lease));
                self.bind_sticky_session(pool, &acquired.lease);
                self.set_backend_host(Some(&acquired.lease));
                if let Some(binding) = &mut self.cx.request.binding {
                    binding.set_overflow(acquired.is_sticky_overflow);
                }
            }
            FetchEvent::Resumed { pool, lease } => {
                record.timings.backend = Some(lease.address());
                record.set_backend_names(Some(lease));
                self.bind_sticky_session(pool, lease);
                self.set_backend_host(Some(lease));
            }
            FetchEvent::ConnectFailed(error) => {
                record.timings.record_connect_failure(error);
                record.set_backend_names(None);
                self.set_backend_host(None);
            }
            FetchEvent::Waiting { is_request_sent: true } => {
                record.report(Activity::Answering, |_| ())
            }
            FetchEvent::Waiting { is_request_sent: false } => {
                record.report(Activity::Relaying, |_| ())
            }
            FetchEvent::Uploaded(0) => {}
            FetchEvent::Uploaded(bytes) => record.moved(bytes, 0),
            FetchEvent::AttemptEnded => record.timings.record_attempt_end(),
            // Further bytes from the client belong to this body, so the connection cannot be reused.
            FetchEvent::BodyAbandoned => {
                (self.cx.request.body, self.cx.request.keep_alive) = (None, false)
            }
            FetchEvent::Retried(result) => self.cx.rule.stats.retries.record(result),
        }
    }

    #[inline]
    fn trace(&self) -> Option<&Trace> {
        self.cx.request.trace.as_ref()
    }

    fn client(&self) -> Option<&MessageStream> {
        Some(self.cx.client)
    }

    fn start_draining(&self) -> Option<Instant> {
        self.cx.record.meter.as_ref()?.start_draining()
    }

    fn memory(&self) -> Option<&MemoryAccount> {
        Some(self.cx.session.memory())
    }

    #[inline]
    fn bandwidth(&self) -> Option<Arc<ClientBandwidth>> {
        self.bandwidth.clone()
    }

    #[inline]
    fn backend_policy(&self) -> BackendPolicy<'_> {
        let (rule, route): (&Rule, &Route) = match &self.reloaded {
            Some((rule, route)) => (rule, route),
            None => (self.cx.rule, self.route),
        };
        BackendPolicy {
            authorizations: route.authorizations(rule.authorization.as_deref()),
            identity: self.cx.info.full_identity(),
            route: Some(&*route.name).filter(|name| !name.is_empty()),
        }
    }

    fn proxy_header(&self, version: HeaderVersion) -> Vec<u8> {
        self.cx.info.proxy_header(version)
    }

    fn fallback_pool(&self, tried: &[Arc<Pool>]) -> Option<Arc<Pool>> {
        self.groups.fallback(tried, |bound| self.random_below(bound))
    }

    fn backend_count(&self, _: &Pool) -> usize {
        self.groups.backend_count()
    }

    /// Switches a waiting request to the reloaded version of its route, and returns the new pool.
    /// Returns `None` if the route was removed or no longer forwards.
    fn follow_reload(&mut self) -> Option<Arc<Pool>> {
        let rule = self.cx.session.reloaded_rule(self.cx.rule)?;
        let route = Arc::clone(rule.http.as_ref()?.route(&self.route.name)?);
        let Action::Forward(groups) = &route.action else { return None };
        let pool = self.select_pool(&route, groups).cloned()?;
        self.reloaded = Some((rule, route));
        Some(pool)
    }
}
