//! Receives the response of a fill, from a backend or from another node. It decides whether the response
//! is stored, and passes it to the leader and the waiters.

mod body;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use body::IncomingBody;
use tidegate_base::common::time;
use tidegate_http::cache::peer::CacheNode;
use tidegate_http::cache::{
    Entry, FetchTimes, FetchedHead, Fill, FillOutcome, FillWaiter, SharedBody, Stored,
    UncacheableResponse,
};
use tidegate_http::cache_rules::directives::Directives;
use tidegate_http::cache_rules::freshness::{Freshness, Usability, is_error_status};
use tidegate_http::cache_rules::range::complete_length;
use tidegate_http::cache_rules::request::{Audience, Requester};
use tidegate_http::cache_rules::status::{CacheResult, CacheStatus, ForwardReason};
use tidegate_http::cache_rules::storable::Uncacheable;
use tidegate_http::cache_rules::stored_head::StoredHead;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::{Framing, ResponseHead};
use tidegate_limits::Permit;
use tokio::sync::{mpsc, oneshot};

use super::fill_request::FillRequest;
use super::response::{Body, CachedResponse, Head, framing_of};
use crate::http::error::ProxyError;
use crate::http::meter::Meter;
use crate::http::record::backend_timings::BackendTimings;
use crate::http::sticky::Binding;

/// How a fill requests its response.
pub(super) struct FillPlan {
    /// The stored response that the fill revalidates or replaces.
    pub(super) stale: Option<Stored>,
    /// Whether other requests can wait for the fill.
    pub(super) is_shared: bool,
    /// The node to fetch through, if the fill is shared and another node owns the URL.
    pub(super) owner: Option<CacheNode>,
    /// The leader's concurrency permit. Disconnecting must not free it while the fetch continues.
    pub(super) _permit: Option<Arc<[Option<Permit>; 2]>>,
    /// The leader's meter. The leader pays for the complete response, whichever part it receives.
    pub(super) meter: Option<Meter>,
    /// Whether the backend gets the client's conditions and range. Otherwise it is asked for the
    /// whole response, which any client can use.
    pub(super) is_passthrough: bool,
    pub(super) reason: ForwardReason,
}

/// A message from a fill to its leader.
pub(super) enum LeaderEvent {
    Interim(StoredHead),
    /// The attempts so far, which the leader logs if it ends before the fill has a result.
    Attempted(BackendTimings),
    Done(Box<FillResult>),
}

/// What a fill returns to its leader once the response head has arrived.
pub(super) struct FillResult {
    pub(super) response: Result<CachedResponse, ProxyError>,
    pub(super) timings: BackendTimings,
    /// The leader's sticky session, bound to the backend that responded.
    pub(super) binding: Option<Binding>,
    /// The response is a range of a response that could be stored.
    pub(super) is_part_of_storable: bool,
}

impl FillResult {
    pub(super) fn new(request: &FillRequest, response: Result<CachedResponse, ProxyError>) -> Self {
        FillResult {
            response,
            timings: BackendTimings::new(request.started_at),
            binding: request.connection.as_ref().and_then(|connection| connection.binding.clone()),
            is_part_of_storable: false,
        }
    }
}

/// The state of one fill.
pub(super) struct FillSink {
    pub(super) request: Arc<FillRequest>,
    pub(super) fill: Fill,
    pub(super) plan: FillPlan,
    leader: Option<mpsc::Sender<LeaderEvent>>,
    /// The leader's result and the waiters' outcome, until [`FillSink::publish`] sends them.
    pending: Option<(Box<FillResult>, FillOutcome)>,
    body: Option<IncomingBody>,
    /// See [`FillSink::subscribe_on_publish`].
    subscriber: Option<oneshot::Sender<FillWaiter>>,
}

impl FillSink {
    pub(super) fn new(
        request: Arc<FillRequest>,
        fill: Fill,
        plan: FillPlan,
        leader: Option<mpsc::Sender<LeaderEvent>>,
    ) -> Self {
        // The response is replaced before it is published.
        let result = Box::new(FillResult::new(&request, Err(ProxyError::CLIENT_GONE)));
        FillSink {
            request,
            fill,
            plan,
            leader,
            pending: Some((result, FillOutcome::NotShared)),
            body: None,
            subscriber: None,
        }
    }

    /// The leader's result, unless it was already published.
    pub(super) fn result(&mut self) -> Option<&mut FillResult> {
        self.pending.as_mut().map(|(result, _)| &mut **result)
    }

    /// Passes a 1xx response to the leader.
    pub(super) fn interim(&self, head: &ResponseHead<'_>) {
        self.notify_leader(|| LeaderEvent::Interim(StoredHead::verbatim(head)));
    }

    /// Passes the attempts so far to the leader.
    pub(super) fn report_attempts(&self) {
        if let Some((result, _)) = &self.pending {
            self.notify_leader(|| LeaderEvent::Attempted(result.timings.clone()));
        }
    }

    /// Sends an event, unless the leader is not keeping up.
    fn notify_leader(&self, event: impl FnOnce() -> LeaderEvent) {
        // The last slot is for the result.
        if let Some(leader) = self.leader.as_ref().filter(|leader| leader.capacity() > 1) {
            let _ = leader.try_send(event());
        }
    }

    /// Accepts a response head. Until it is published, another head can replace it. Returns the entry
    /// if the response may be stored.
    pub(super) fn start(
        &mut self,
        head: &ResponseHead<'_>,
        times: FetchTimes,
        result: CacheResult,
    ) -> Option<Arc<Entry>> {
        let length = match head.body {
            Framing::None => Some(0),
            Framing::Length(length) => Some(length),
            Framing::Chunked | Framing::UntilClose => None,
        };
        let stored_head = self.request.stored_head(head);
        let (mut body, reader) = IncomingBody::new(&self.fill, length);
        // An error response must not replace a stale response that can be served in its place.
        let is_covered = is_error_status(head.status) && self.record_failure();
        let verdict =
            if is_covered { Err(Uncacheable::Status) } else { self.evaluate(head, &stored_head) };
        let reserved =
            verdict.and_then(|freshness| body.reserve(&self.request).map(|()| freshness));
        let entry = match reserved {
            Ok(freshness) => {
                let entry = self.new_entry(stored_head, freshness, times);
                let shared = SharedBody::Streaming(Arc::clone(body.stream()));
                self.share(&entry, (Body::Streaming(reader), shared), (result, head.status));
                body.store_as(Arc::clone(&entry), times.arrival);
                Some(entry)
            }
            Err(reason) => {
                body.stop_retaining(&self.request);
                // A response that is unstored only because of its size is safe to request again.
                let resumable = match verdict {
                    Ok(freshness) if result == CacheResult::Peer => {
                        body.enable_checkpoints();
                        Some(self.new_entry(self.request.stored_head(head), freshness, times))
                    }
                    _ => None,
                };
                let private = self.private_head(StoredHead::verbatim(head), head.body, resumable);
                self.keep_private(private, Body::Streaming(reader), reason, head.status);
                if head.status == 206 || reason == Uncacheable::Range {
                    self.check_range(stored_head, length);
                }
                None
            }
        };
        self.body = Some(body);
        entry
    }

    /// Decides whether a response may be stored, regardless of its size.
    fn evaluate(
        &self,
        head: &ResponseHead<'_>,
        stored_head: &StoredHead,
    ) -> Result<Freshness, Uncacheable> {
        match self.request.evaluate(stored_head) {
            Ok(_) if head.fields.iter().any(|field| field.name.eq_ignore_ascii_case("trailer")) => {
                Err(Uncacheable::Trailers)
            }
            Ok(_) if head.body == Framing::UntilClose => Err(Uncacheable::UnknownLength),
            // Some backends apply a range without saying so in the status.
            Ok(_) if self.is_ranged() => Err(Uncacheable::Range),
            verdict => verdict,
        }
    }

    /// Returns a waiter once the outcome is published. Until then, the fill can still be abandoned.
    pub(super) fn subscribe_on_publish(&mut self) -> oneshot::Receiver<FillWaiter> {
        let (sender, receiver) = oneshot::channel();
        self.subscriber = Some(sender);
        receiver
    }

    /// Applies a 304 to the stale response. Returns `false` if the 304 is about another response, in
    /// which case the request must be repeated without validators.
    pub(super) fn confirm_stale(
        &mut self,
        not_modified: &ResponseHead<'_>,
        fetched_at: Instant,
    ) -> bool {
        let Some(Stored { entry: stale, content }) = self.plan.stale.take() else { return false };
        // If the stale response was evicted meanwhile, a purge by tag could not find this fill.
        if self.request.store.has_purged_tag(&stale) {
            return false;
        }
        let update = self.request.stored_head(not_modified);
        let Some(head) = stale.head.updated_by(&update) else { return false };
        let body = Body::Complete(Arc::clone(&content));
        match self.request.evaluate(&head) {
            Ok(freshness) => {
                let times =
                    FetchTimes { head: fetched_at, body: stale.body_fetched_at, arrival: None };
                let entry = self.new_entry(head, freshness, times);
                let shared = SharedBody::Complete(Arc::clone(&content));
                self.share(&entry, (body, shared), (CacheResult::Revalidated, 304));
                self.fill.commit(Stored { entry, content }, &self.request.fields());
            }
            Err(reason) => {
                let private = self.private_head(head, framing_of(Some(content.length())), None);
                self.keep_private(private, body, reason, 304);
            }
        }
        true
    }

    /// Passes the response head to the leader and the waiters. Only the first call has an effect.
    pub(super) fn publish(&mut self) {
        let Some((result, outcome)) = self.pending.take() else { return };
        self.fill.publish(outcome);
        if let Some(subscriber) = self.subscriber.take() {
            let _ = subscriber.send(self.fill.subscribe());
        }
        if let Some(leader) = self.leader.take() {
            // This fails if the leader's client has disconnected.
            let _ = leader.try_send(LeaderEvent::Done(result));
        }
    }

    /// Makes the waiters of a fill without a leader fetch again. The body is still stored.
    pub(super) fn release_waiters(&mut self) {
        self.pending = None;
        self.fill.publish(FillOutcome::Unresumable);
    }

    /// Whether the head should wait for the first byte of its body, so that the stale response can
    /// still cover for a backend that sends none.
    pub(super) fn should_hold_head(&self) -> bool {
        self.has_stale_cover()
            && self.body.as_ref().is_some_and(IncomingBody::is_storable_and_empty)
    }

    /// Whether the clients get the stale response if the backend fails.
    pub(super) fn has_stale_cover(&self) -> bool {
        self.plan.stale.as_ref().is_some_and(|stale| {
            stale.entry.usability(time::now(), &Directives::default()) == Usability::OnError
        })
    }

    pub(super) fn is_published(&self) -> bool {
        self.pending.is_none()
    }

    /// Ready with `true` when more of the body is needed, or with `false` when none is.
    pub(super) fn poll_demand(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.body.as_mut().map_or(Poll::Ready(false), |body| body.poll_demand(cx, &self.request))
    }

    /// Whether a body is arriving that is still going to be stored.
    pub(super) fn is_storing(&self) -> bool {
        self.body.as_ref().is_some_and(|body| body.stored_status().is_some())
    }

    /// Whether as many bytes have arrived as the head declared.
    pub(super) fn is_body_complete(&self) -> bool {
        self.body.as_ref().is_some_and(|body| body.stream().has_all_data())
    }

    /// The fraction of the declared length that has arrived.
    pub(super) fn progress(&self) -> Option<f64> {
        self.body.as_ref()?.progress()
    }

    /// The most that should be read for one call of [`FillSink::append`].
    pub(super) fn max_read(&self) -> usize {
        self.body.as_ref().map_or(usize::MAX, IncomingBody::max_read)
    }

    pub(super) fn append(&mut self, data: &[u8]) {
        let Some(body) = &mut self.body else { return };
        if let Err((reason, status)) = body.append(data, &self.request) {
            self.reject(reason, status);
        }
    }

    /// Ends the body, and stores the response if that is allowed.
    pub(super) fn finish(&mut self, trailers: Option<HeaderList>) {
        let Some(mut body) = self.body.take() else { return };
        let has_trailers = trailers.as_ref().is_some_and(|list| !list.is_empty());
        if has_trailers && let Some(status) = body.stored_status() {
            body.stop_retaining(&self.request);
            self.reject(Uncacheable::Trailers, status);
        }
        if let Some(stored) = body.finish(trailers) {
            self.fill.commit(stored, &self.request.fields());
        }
    }

    /// Ends an incomplete body from another node. Its clients, if any, get the rest from a backend.
    pub(super) fn interrupt(&mut self) {
        self.body.take().into_iter().for_each(IncomingBody::interrupt);
    }

    /// Ends the fill with an error, which truncates the response if that was already published.
    pub(super) fn fail(&mut self, error: ProxyError) {
        self.record_failure();
        if let Some(status) = self.body.take().and_then(|body| body.stored_status()) {
            self.reject(Uncacheable::Truncated, status);
        }
        self.set_pending(Err(error), FillOutcome::NotShared);
        self.publish();
    }

    /// Whether the backend has received the client's `Range` header.
    fn is_ranged(&self) -> bool {
        self.plan.is_passthrough && self.request.head.fields.get("range").is_some()
    }

    fn private_head(
        &self,
        head: StoredHead,
        framing: Framing,
        resumable: Option<Arc<Entry>>,
    ) -> Head {
        let is_passthrough = self.plan.is_passthrough;
        Head::Private { head: Box::new(head), framing, is_passthrough, resumable }
    }

    fn new_entry(&self, head: StoredHead, freshness: Freshness, times: FetchTimes) -> Arc<Entry> {
        let vary = self.request.vary(&head).unwrap_or_default();
        let fetched = FetchedHead { head, freshness, times, vary };
        let entry = self.fill.new_entry(fetched, &self.request.key, &self.request.fields());
        entry.record_arrival(times.arrival.unwrap_or_else(time::now));
        entry
    }

    /// Prepares a response that the leader and the waiters get. `status` is the backend's.
    fn share(
        &mut self,
        entry: &Arc<Entry>,
        (leader_body, shared_body): (Body, SharedBody),
        (result, status): (CacheResult, u16),
    ) {
        let source = (result, Some(self.plan.reason));
        let mut response =
            CachedResponse::shared(Arc::clone(entry), leader_body, source, time::now());
        response.status.forward_status = Some(status);
        self.set_pending(Ok(response), FillOutcome::Shared(Arc::clone(entry), shared_body));
    }

    /// Prepares a response that only the leader gets. `status` is the backend's.
    fn keep_private(&mut self, head: Head, body: Body, reason: Uncacheable, status: u16) {
        self.reject(reason, head.stored().status);
        let outcome =
            if self.request.is_personal() { FillOutcome::Personal } else { FillOutcome::NotShared };
        let status = CacheStatus {
            forward_status: Some(status),
            uncacheable: Some(reason),
            ..CacheStatus::new(CacheResult::Miss, Some(self.plan.reason))
        };
        let response = CachedResponse { head, body, status, interest: None };
        self.set_pending(Ok(response), outcome);
    }

    fn set_pending(&mut self, response: Result<CachedResponse, ProxyError>, outcome: FillOutcome) {
        if let Some(pending) = &mut self.pending {
            (pending.0.response, pending.1) = (response, outcome);
        }
    }

    /// Records in the store that the response with `status` is uncacheable for `reason`. The stale
    /// entry, if any, is also notified of the newer response, unless the backend failed.
    fn reject(&self, reason: Uncacheable, status: u16) {
        let Requester { audience, no_store } = self.request.requester;
        // With `no-store` or a range, the cause may be this request rather than the resource.
        let is_inconclusive = no_store || self.is_ranged() && reason != Uncacheable::TooLarge;
        let is_special_request = audience == Audience::Credentials || is_inconclusive;
        let (at, profile) = (time::now(), self.request.profile());
        let response = UncacheableResponse { reason, status, at, is_special_request, profile };
        if let Some(stale) = &self.plan.stale
            && reason != Uncacheable::Truncated
            && !is_error_status(status)
        {
            // A response to credentials counts here, because every client may be sending them.
            let newer = UncacheableResponse { is_special_request: is_inconclusive, ..response };
            stale.entry.record_unstored_response(audience, newer.is_representative());
        }
        self.fill.reject(&self.request.key, &self.request.fields(), response);
    }

    /// Infers from the response to a range request whether the complete response could be stored.
    /// The result either marks a background fetch as worthwhile or is recorded as uncacheable.
    fn check_range(&mut self, head: StoredHead, body_length: Option<u64>) {
        let length = match head.fields.get("content-range").and_then(complete_length) {
            Some(length) => length,
            None if head.status == 206 => return,
            None => body_length.unwrap_or(0),
        };
        match self.request.evaluate(&StoredHead { status: 200, ..head }) {
            Ok(_) if length > self.request.settings.max_object => {
                self.reject(Uncacheable::TooLarge, 200)
            }
            Ok(freshness) => {
                let is_worthwhile =
                    freshness.is_reusable() && !self.request.is_uncacheable(time::now());
                self.result()
                    .into_iter()
                    .for_each(|result| result.is_part_of_storable = is_worthwhile);
            }
            Err(reason) => self.reject(reason, 200),
        }
    }

    /// Records that the backend has failed, and returns whether the stale response covers for it.
    fn record_failure(&self) -> bool {
        let now = time::now();
        self.plan.stale.as_ref().is_some_and(|Stored { entry, .. }| {
            entry.record_failure(now);
            entry.usability(now, &Directives::default()) != Usability::Expired
        })
    }
}
