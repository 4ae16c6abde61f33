//! Fetches the response of a fill from one of the route's backends.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_http::cache_rules::request::is_condition_or_range;
use tidegate_http::cache_rules::status::CacheResult;
use tidegate_http::message::body::Frame;
use tidegate_http::message::{Field, ResponseHead};
use tidegate_http::transport::body::{BodyTransfer, yield_to_reactor};
use tidegate_http::transport::h2::ClientKey;
use tidegate_net::HeaderVersion;

use super::fill_request::FillRequest;
use super::signed::may_be_signed;
use super::sink::FillSink;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::{
    Attempt, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchEvent, FetchRequest,
    ReceivedResponse, RetryPolicy, fetch,
};
use crate::http::filter::sticky_pool;
use crate::http::meter::Meter;
use crate::http::request::timeouts::Timeouts;
use crate::http::route::{Action, Groups};
use crate::http::sticky::Binding;
use crate::http::stream::{BodyReader, BodyRules, OutgoingHead, YIELD_BUDGET_BYTES};
use crate::http::trace::{Purpose, Trace};
use crate::outcome::Reason;
use crate::upstream::{ConnectionOwner, Lease, Pool, PrivateConnections, SelectionParams, Ticket};

/// Fetches the response into `sink`, with the route's retries.
pub(super) async fn fetch_from_backend(sink: &mut FillSink) {
    let request = Arc::clone(&sink.request);
    let Action::Forward(groups) = &request.route.action else { return };
    let retries = request.route.options.retries.as_deref();
    let policy = retries.map_or(RetryPolicy::Never, RetryPolicy::Configured);
    let now = time::now();
    let mut caller = FillCaller {
        sink,
        request: &request,
        groups,
        timer: Timer::new(now),
        private_connections: PrivateConnections::default(),
        timeouts: request.timeouts(now),
        sent_at: now,
        trace: request.trace.as_ref().map(|trace| trace.fork(Purpose::CacheFill)),
    };
    // A second round follows a 304 that does not match the stale response, which is then dropped.
    while !caller.sink.is_published() {
        let result = match caller.select_pool() {
            Some(pool) => fetch(pool, &mut caller, policy).await.map(drop),
            None => Err(ProxyError::upstream(503, Reason::NoBackend)),
        };
        if let Err(error) = result {
            if let Some(meter) = caller.meter()
                && !caller.sink.is_published()
            {
                meter.refund();
            }
            caller.sink.fail(error);
        }
    }
}

/// The [`Caller`] for a fill.
struct FillCaller<'a> {
    sink: &'a mut FillSink,
    request: &'a FillRequest,
    groups: &'a Groups,
    timer: Timer,
    /// Takes the connection on which a backend starts an NTLM or Negotiate login. The client's next
    /// request has credentials, and bypasses the cache.
    private_connections: PrivateConnections,
    /// They count from the start of the fetch, because the waiters must not inherit the time that the
    /// leader has already spent.
    timeouts: Timeouts,
    /// When the last attempt connected.
    sent_at: Instant,
    trace: Option<Trace>,
}

impl<'a> FillCaller<'a> {
    /// The backend group of the client's sticky session, or else a random one by weight.
    fn select_pool(&self) -> Option<&'a Arc<Pool>> {
        if let Some(binding) = self.binding()
            && self.groups.pools().len() > 1
            && let Some(pool) = sticky_pool(binding, &self.request.route, self.groups)
        {
            return Some(pool);
        }
        self.groups.pick(|bound| self.random_below(bound))
    }

    fn binding(&self) -> Option<&'a Binding> {
        self.request.connection.as_ref()?.binding.as_ref()
    }

    fn meter(&self) -> Option<&Meter> {
        self.sink.plan.meter.as_ref()
    }

    fn random_below(&self, bound: u32) -> u32 {
        self.request.worker.http.lock().random_below(bound)
    }

    /// The conditions that make the backend return 304 if the stale response is still valid.
    fn validators(&self) -> impl Iterator<Item = Field<'_>> {
        let stale = match &self.sink.plan.stale {
            Some(stale) if !may_be_signed(&self.request.head, &self.request.route) => Some(stale),
            _ => None,
        };
        stale.into_iter().flat_map(|stale| stale.entry.head.validators())
    }

    /// Restarts the idle timeout. While the sink holds the head back, the clients are still waiting
    /// for their first byte, so `first_byte_deadline` applies too.
    fn restart_body_timer(&mut self, first_byte_deadline: Instant) {
        let mut deadline = self.timeouts.deadline_after(time::now(), self.timeouts.idle());
        if !self.sink.is_published() {
            deadline = deadline.min(first_byte_deadline);
        }
        self.timer.set(deadline);
    }

    fn consume(&mut self, frame: Frame<'_>) {
        self.sink.append(frame.data);
        if frame.end {
            self.sink.finish(frame.trailers.cloned());
        }
    }
}

impl Caller for FillCaller<'_> {
    type Body = BodyReader;

    fn request(&self) -> FetchRequest<'_> {
        let (request, route) = (self.request, &self.request.route);
        let connections = ConnectionPolicy {
            may_reuse: route.options.reuse_backends,
            keeps_alive: route.keeps_connections,
            private_scope: None,
            private_connections: &self.private_connections,
            owner: ConnectionOwner { client: request.client.ip(), is_auth_service: false },
        };
        FetchRequest::bodiless(
            &request.worker,
            connections,
            self.timeouts,
            route.options.max_header,
        )
    }

    fn method(&self) -> &str {
        "GET"
    }

    fn path(&self) -> &str {
        &self.request.head.path
    }

    fn waits_for_restart(&self) -> bool {
        !self.sink.has_stale_cover()
    }

    fn resends_after_reset(&self) -> bool {
        self.request.route.options.resends_after_reset
    }

    fn io(&mut self) -> CallerIo<'_> {
        CallerIo { timer: &mut self.timer, client: None, body: None }
    }

    fn write_head(&self, out: &mut OutgoingHead, lease: &Lease) {
        let keep = |name: &str| self.sink.plan.is_passthrough || !is_condition_or_range(name);
        let route_edits = &self.request.route.request_edits;
        let (head, edits) = (self.request.head.for_backend(lease, route_edits), &route_edits.edits);
        match &self.trace {
            Some(trace) => head.write(&mut trace.propagate(out, edits), keep, self.validators()),
            None => head.write(out, keep, self.validators()),
        }
    }

    fn trace(&self) -> Option<&Trace> {
        self.trace.as_ref()
    }

    fn client_key(&self) -> ClientKey {
        self.request.client_key
    }

    fn ticket(&self) -> Option<&Arc<Ticket>> {
        self.request.ticket.as_ref()
    }

    fn selection_params(&self, pool: &Pool) -> SelectionParams<'_> {
        let mut choice = pool.selection_params(self.request.client);
        if let Some(hash_key) = self.request.hash_key {
            choice.set_hash_key(hash_key, self.request.route.options.hash_by.as_deref());
        }
        match self.binding() {
            Some(binding) => binding.apply(choice),
            None => choice,
        }
    }

    fn on_interim(&mut self, _: &mut Context<'_>, head: &ResponseHead<'_>) {
        if head.status != 100 {
            self.sink.interim(head);
        }
    }

    /// Passes the head to the sink, with the body bytes that have arrived. Returns the reader for the
    /// rest, or `None` if the response is complete.
    fn on_response(
        &mut self,
        cx: &mut Context<'_>,
        ReceivedResponse { head, body: start, is_paced, .. }: ReceivedResponse<'_, '_>,
    ) -> Result<Option<BodyReader>, RequestReason> {
        if head.status == 101 {
            return Err(RequestReason::UnsolicitedUpgrade);
        }
        self.request.route.response_edits.check_accel_redirect(head)?;
        // A 304 in reply to the cache's own validators refreshes the stored response.
        if head.status == 304 && self.validators().next().is_some() {
            if self.sink.confirm_stale(head, self.sent_at) {
                if let Some(meter) = self.meter() {
                    meter.on_revalidated(head);
                }
                self.sink.publish();
            }
            return Ok(None);
        }
        self.sink.start(head, self.sent_at.into(), CacheResult::Miss);
        if let Some(meter) = self.meter() {
            meter.on_head(head, start.kind(head.body));
        }
        let meter = self.meter().filter(|meter| meter.is_pending()).cloned();
        let rules = BodyRules {
            max_header: self.request().response_limits.head,
            meter,
            ..BodyRules::default()
        };
        let mut reader = BodyReader::new(head.body, &start, rules);
        match &mut reader {
            None => self.sink.finish(None),
            // Under a bandwidth limit, `receive_body` reads the whole body.
            Some(_) if is_paced => {}
            Some(reader) => {
                let read = reader.read_start(cx, start, |_, frame| self.consume(frame));
                read.map_err(|_| RequestReason::BadResponseChunk)?;
            }
        }
        if !self.sink.should_hold_head() {
            self.sink.publish();
        }
        Ok(reader.filter(|reader| !reader.has_ended()))
    }

    /// Reads the rest of the body, as fast as the sink takes it.
    async fn receive_body(
        &mut self,
        mut reader: BodyReader,
        attempt: &mut Attempt<'_>,
    ) -> Result<BodyEnd, ProxyError> {
        let mut transfer = BodyTransfer::until_close().with_pacers(attempt.pacers());
        let first_byte_deadline =
            self.timeouts.deadline_after(time::now(), self.timeouts.first_byte());
        self.restart_body_timer(first_byte_deadline);
        let end = poll_fn(|cx| {
            if let Some(reason) = attempt.lease.request_cut_reason(|| attempt.started_at) {
                return Poll::Ready(Err(reason.into()));
            }
            attempt.apply_memory_pressure(&self.request.worker);
            let limit = reader.length() + YIELD_BUDGET_BYTES as u64;
            while !reader.has_ended() {
                if reader.length() >= limit {
                    return yield_to_reactor(cx);
                }
                match self.sink.poll_demand(cx) {
                    Poll::Ready(true) => {}
                    Poll::Ready(false) => return Poll::Ready(Ok(BodyEnd::Abandoned)),
                    // The clients enforce their own timeouts.
                    Poll::Pending => return Poll::Pending,
                }
                let max = self.sink.max_read();
                let consume = |_: &mut Context<'_>, frame: Frame<'_>| self.consume(frame);
                match reader.poll_frame(cx, &mut transfer, attempt.backend, max, consume) {
                    Poll::Ready(Ok(())) => self.sink.publish(),
                    Poll::Ready(Err(_)) => {
                        return Poll::Ready(Err(ProxyError::upstream(
                            502,
                            Reason::AnswerTruncated,
                        )));
                    }
                    Poll::Pending => {
                        if transfer.take_active() {
                            self.restart_body_timer(first_byte_deadline);
                        }
                        ready!(self.timer.poll(cx));
                        let reason = self.timeouts.timeout_reason(time::now(), Reason::IdleTimeout);
                        return Poll::Ready(Err(ProxyError::proxy(504, reason)));
                    }
                }
            }
            Poll::Ready(Ok(BodyEnd::Complete))
        })
        .await?;
        // No client needs the rest of the body, but its cost must still be metered.
        if end == BodyEnd::Abandoned && reader.meter().is_some() {
            Box::pin(attempt.drain(&mut reader, &mut self.timer)).await;
        }
        Ok(end)
    }

    /// Applies the progress of the fetch to the leader's log record and sticky session.
    fn observe(&mut self, event: FetchEvent<'_>) {
        if let FetchEvent::Retried(retry) = event {
            return self.request.rule.stats.retries.record(retry);
        }
        if let (FetchEvent::Connected { .. }, Some(meter)) = (&event, self.meter()) {
            meter.on_connected();
        }
        let Some(result) = self.sink.result() else { return };
        let (pool, lease) = match event {
            FetchEvent::Connected { pool, reached } => {
                self.sent_at = reached.acquired_at;
                result.timings.record_connect(reached);
                if let Some(binding) = &mut result.binding {
                    binding.set_overflow(reached.is_sticky_overflow);
                }
                (pool, &reached.lease)
            }
            FetchEvent::Resumed { pool, lease } => {
                // The resumed attempt is older than the last one.
                self.sent_at = self.timeouts.started_at;
                result.timings.backend = Some(lease.address());
                (pool, lease)
            }
            FetchEvent::ConnectFailed(error) => {
                result.timings.record_connect_failure(error);
                return self.sink.report_attempts();
            }
            FetchEvent::AttemptEnded => return result.timings.record_attempt_end(),
            _ => return,
        };
        if let Some(binding) = &mut result.binding {
            binding.bind(lease, self.request.route.sticky_group(pool));
        }
        self.sink.report_attempts();
    }

    fn memory(&self) -> Option<&MemoryAccount> {
        self.request.connection.as_ref().map(|connection| &connection.memory)
    }

    fn proxy_header(&self, version: HeaderVersion) -> Vec<u8> {
        let Some(connection) = &self.request.connection else { return Vec::new() };
        let [v1, v2] = &connection.proxy_headers;
        if version == HeaderVersion::V2 { v2.clone() } else { v1.clone() }
    }

    fn fallback_pool(&self, tried: &[Arc<Pool>]) -> Option<Arc<Pool>> {
        self.groups.fallback(tried, |bound| self.random_below(bound))
    }

    fn backend_count(&self, _: &Pool) -> usize {
        self.groups.backend_count()
    }

    /// Continues a queued fetch in the reloaded version of its route.
    fn follow_reload(&mut self) -> Option<Arc<Pool>> {
        let snapshot = self.request.worker.snapshot.load();
        let http = snapshot.rule(&self.request.rule.plan.name)?.http.as_ref()?;
        let route = http.route(&self.request.route.name)?;
        let Action::Forward(groups) = &route.action else { return None };
        groups.pick(|bound| self.random_below(bound)).cloned()
    }
}
