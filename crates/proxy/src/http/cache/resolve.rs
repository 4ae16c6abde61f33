//! Finds a response for a request that was not a fresh hit: a stale one, the response to a concurrent
//! request, or a fill of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::cache::{
    Coalescing, Entry, Fill, FillOutcome, FillWaiter, Joined, SharedBody, Stored,
};
use tidegate_http::cache_rules::directives::Directives;
use tidegate_http::cache_rules::freshness::Usability;
use tidegate_http::cache_rules::request::{Audience, Requester};
use tidegate_http::cache_rules::status::{CacheResult, ForwardReason};
use tidegate_limits::Permit;
use tokio::time::timeout;

use super::fill;
use super::fill_request::FillRequest;
use super::response::{Body, CachedResponse};
use super::signed::can_fetch_whole;
use super::sink::FillPlan;
use crate::http::meter::Meter;

/// After this many rounds, a request fetches for itself. A round is repeated if the store changed, or
/// if the response that it waited for has stalled or expired, was purged, or is for other clients.
const MAX_ROUNDS: usize = 4;
/// A request does not join a body that has made no progress for this long, and fetches it again.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// The parts of a request that affect the lookup, but not the fetch.
#[derive(Default)]
pub(super) struct Lookup {
    /// The client's directives that the route honors.
    pub(super) directives: Directives,
    pub(super) is_head: bool,
    pub(super) has_range: bool,
    /// The request's concurrency permit.
    pub(super) permit: Option<Arc<[Option<Permit>; 2]>>,
    pub(super) meter: Option<Meter>,
}

/// The result of [`resolve`].
pub(super) enum Resolution {
    Found(Box<CachedResponse>),
    /// The request must start this fill.
    Leading(Fill, FillPlan),
    /// The cache has nothing to add: the request goes directly to a backend.
    Forward,
    /// The request has `only-if-cached`, and nothing is usable.
    NotStored,
}

/// A waiter's next step after the response head has arrived.
enum AfterWait {
    Use(Box<CachedResponse>),
    /// Look the request up again. The entry, if any, shows which headers select a variant.
    Retry(Option<Arc<Entry>>),
    /// Fetch without waiting again, so that all waiters proceed at the same time.
    FetchAlone,
}

/// Decides how to serve a request that had no fresh hit: with a stored response, with the response
/// to a concurrent request, or with a new fetch. The lookup repeats if the store changes or an
/// awaited response is unsuitable.
pub(super) async fn resolve(request: &Arc<FillRequest>, lookup: &Lookup) -> Resolution {
    let (store, key, requester) = (&request.store, &request.key, request.requester);
    let Directives { no_cache, max_age, min_fresh, only_if_cached, .. } = lookup.directives;
    // Another request's response may be too old for a client that limits the age.
    let mut may_wait =
        !(no_cache || max_age.is_some() || min_fresh.is_some() || requester.no_store);
    let can_fill = can_fetch_whole(&request.head, &request.route, lookup.is_head);
    let mut other_variant = None::<Arc<Entry>>;
    let (mut round, started_at) = (0, time::now());
    loop {
        round += 1;
        let now = time::now();
        let mut found = request.find_stored(now);
        if round > MAX_ROUNDS {
            found = None;
        }
        let usable = found.as_ref().filter(|stored| stored.entry.admits(&request.credentials));
        if let Some(response) = usable.and_then(|stored| use_stored(request, lookup, stored, now)) {
            return Resolution::Found(Box::new(response));
        }
        if only_if_cached {
            return Resolution::NotStored;
        }
        if lookup.is_head && (usable.is_none() || !can_fill) {
            return Resolution::Forward;
        }
        let is_uncacheable = request.is_uncacheable(now);
        // Such a request probably gets a response for itself, so it keeps its conditions and range.
        let expects_private = usable.is_none()
            && (lookup.has_range
                || requester.no_store
                || requester.audience == Audience::Credentials
                || is_uncacheable);
        let is_passthrough = expects_private || !can_fill;
        let is_shared = may_wait
            && round <= MAX_ROUNDS
            && !is_passthrough
            && !is_uncacheable
            && usable.is_none_or(|stored| stored.entry.freshness.is_reusable());
        // A request without a connection comes from another node. That node can run an unshared
        // fetch itself.
        if !is_shared && request.connection.is_none() {
            return Resolution::Forward;
        }
        // The owner's reply does not show which request caused a fetch and has to pay for it.
        let owner = if is_shared && lookup.meter.is_none() { request.remote_owner() } else { None };
        let (joined, reason) = {
            let resource = store.peek(&key.url);
            let stored_vary = resource.as_ref().and_then(|resource| resource.vary(&key.context));
            let reason = match (&found, stored_vary) {
                (Some(stored), _)
                    if stored.entry.age(now) < stored.entry.current_freshness().lifetime =>
                {
                    ForwardReason::Request
                }
                (Some(_), _) => ForwardReason::Stale,
                (None, Some(_)) => ForwardReason::VaryMiss,
                (None, None) => ForwardReason::UriMiss,
            };
            let vary =
                other_variant.as_deref().map(Entry::vary).or(stored_vary).unwrap_or_default();
            let coalescing = if is_shared {
                Coalescing::Shared { vary, is_remote: owner.is_some() }
            } else {
                Coalescing::None
            };
            (store.join((key, &request.fields()), found.as_ref(), coalescing, now), reason)
        };
        let waiter = match joined {
            Joined::Changed => continue,
            Joined::Waiter(waiter) => waiter,
            Joined::Leader(fill) => {
                let (stale, _permit) = (usable.cloned(), lookup.permit.clone());
                let meter = lookup.meter.clone();
                let plan =
                    FillPlan { stale, is_shared, owner, _permit, meter, is_passthrough, reason };
                return Resolution::Leading(fill, plan);
            }
        };
        drop(found);
        let waited = now.saturating_duration_since(started_at);
        let max_wait = request.settings.wait_timeout.map(|limit| limit.saturating_sub(waited));
        match wait_for_fill(request, waiter, reason, max_wait).await {
            AfterWait::Use(response) => return Resolution::Found(response),
            AfterWait::Retry(variant) => other_variant = variant.or(other_variant),
            AfterWait::FetchAlone => may_wait = false,
        }
    }
}

/// Returns `stored` as the response if the request need not wait for a backend. Under
/// `stale-while-revalidate`, this may also start a background refresh.
fn use_stored(
    request: &Arc<FillRequest>,
    lookup: &Lookup,
    stored: &Stored,
    now: Instant,
) -> Option<CachedResponse> {
    // A request that cannot refresh the response is treated like a request with `no-store`.
    let can_refresh = !request.requester.no_store
        && can_fetch_whole(&request.head, &request.route, lookup.is_head);
    let requester = Requester { no_store: !can_refresh, ..request.requester };
    let result = match stored.entry.usability_for(requester, now, &lookup.directives) {
        Usability::Fresh => CacheResult::Hit,
        Usability::AcceptedStale => CacheResult::Stale,
        // Another node has a stale copy of its own, and needs a newer one.
        Usability::WhileRevalidating
            if request.connection.is_some() || stored.entry.is_failing(now) =>
        {
            if can_refresh && stored.entry.claim_refresh(now) {
                fill::start_in_background(request, Some(stored));
            }
            CacheResult::Stale
        }
        _ => return None,
    };
    Some(CachedResponse::from_store(stored, result, now))
}

/// Waits for another request's fill, and checks that its response suits this request.
async fn wait_for_fill(
    request: &FillRequest,
    mut waiter: FillWaiter,
    reason: ForwardReason,
    max_wait: Option<Duration>,
) -> AfterWait {
    let joined_late = waiter.has_outcome();
    if let Some(max_wait) = max_wait
        && timeout(max_wait, waiter.outcome()).await.is_err()
    {
        // The fetch may hang, so later requests share a new one.
        waiter.stop_sharing(&request.store);
        return AfterWait::FetchAlone;
    }
    let (entry, body) = match waiter.outcome().await {
        FillOutcome::Shared(entry, body) => (entry, body),
        FillOutcome::Lost => return AfterWait::Retry(None),
        FillOutcome::Unresumable if request.connection.is_some() => return AfterWait::Retry(None),
        // The requesting node is declined, and shares a fetch among its own clients.
        FillOutcome::Unresumable => return AfterWait::FetchAlone,
        FillOutcome::Personal if !request.is_personal() => return AfterWait::Retry(None),
        // If the backend has failed, the next round may find a stale response that covers for it.
        FillOutcome::Personal | FillOutcome::NotShared => return AfterWait::FetchAlone,
    };
    let now = time::now();
    let is_usable_now = matches!(
        entry.usability(now, &Directives::default()),
        Usability::Fresh | Usability::WhileRevalidating
    );
    let is_stalled = match &body {
        SharedBody::Streaming(stream) => {
            stream.silent_since().is_some_and(|since| now > since + MAX_SILENCE)
        }
        SharedBody::Complete(_) => false,
    };
    // The requests that arrive after the lifetime of a slow body share the next fetch.
    let has_expired = joined_late && !is_usable_now && entry.freshness.is_reusable();
    if is_stalled || has_expired || request.store.has_outdated_tag(&entry) {
        waiter.stop_sharing(&request.store);
        return AfterWait::Retry(None);
    }
    if !entry.is_selected_by(&request.fields()) {
        return AfterWait::Retry(Some(entry));
    }
    let is_usable = is_usable_now || entry.freshness.is_reusable();
    let (body, has_all_data) = match body {
        _ if !is_usable || !entry.admits(&request.credentials) => (None, false),
        SharedBody::Complete(content) => (Some(Body::Complete(content)), true),
        SharedBody::Streaming(stream) => {
            (stream.join().map(Body::Streaming), stream.has_all_data())
        }
    };
    let Some(body) = body else { return AfterWait::FetchAlone };
    // A request that arrives just before the response is stored waits for nothing.
    let source = match joined_late && has_all_data {
        true => (CacheResult::Hit, None),
        false => (CacheResult::Coalesced, Some(reason)),
    };
    let response = CachedResponse::shared(entry, body, source, now);
    AfterWait::Use(Box::new(CachedResponse { interest: Some(waiter), ..response }))
}
