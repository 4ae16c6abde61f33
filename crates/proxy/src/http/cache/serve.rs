//! Handles a client's request on a route with a cache.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::cache_rules::freshness::Usability;
use tidegate_http::cache_rules::request::RequestHeaders;
use tidegate_http::cache_rules::status::{CacheResult, CacheStatus, ForwardReason};
use tidegate_http::cache_rules::stored_head::StoredHead;
use tidegate_http::message::{Framing, Version};
use tokio::time::timeout_at;

use super::client_request::{
    backend_head, bypass_reason, cache_key, credentials, fill_request, honored_directives,
    requester,
};
use super::deliver::deliver;
use super::fill::{self, Leader};
use super::fill_request::FillRequest;
use super::resolve::{Lookup, Resolution, resolve};
use super::response::CachedResponse;
use super::signed::may_be_signed;
use super::sink::LeaderEvent;
use crate::http::downstream::disposition::Disposition;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::filter::{RequestContext, ResponseSource, quota_wait};
use crate::http::response::respond::{OutgoingResponse, send_response};
use crate::http::route::{Groups, Route, RouteCache};
use crate::outcome::Reason;
use crate::survey::live_connection::Activity;

/// Serves the request of `cx` through the cache of `route`. Returns `None` if the request must be
/// forwarded as on a route without a cache.
///
/// # Errors
/// The request failed before a response was sent to the client.
pub(in crate::http) async fn serve(
    cx: &mut RequestContext<'_>,
    route: &Arc<Route>,
    groups: &Groups,
) -> Result<Option<Disposition>, ProxyError> {
    let Some(cache) = &route.cache else { return Ok(None) };
    let headers = RequestHeaders::read(cx.request.head.fields());
    let bypass = bypass_reason(cx.request, &headers, || cx.private_scope(route, groups).is_some());
    if let Some(reason) = bypass {
        report(cx, cache, CacheStatus::new(CacheResult::Bypass, Some(reason)));
        return Ok(None);
    }
    let response = match find_fresh(cx, route, cache, &headers) {
        Ok(response) => Ok(Some(response)),
        // Boxed, because a hit needs none of its state.
        Err((request, lookup)) => match Box::pin(obtain(cx, &request, &lookup)).await {
            // The request's own deadline can pass before the fetch times out.
            Err(error) if error == ProxyError::upstream(504, Reason::RequestTimeout) => {
                fill::stale_for_error(&request).map(Some).ok_or(error)
            }
            result => result,
        },
    };
    let status = match &response {
        Ok(Some(response)) => response.status,
        _ => cx
            .request
            .cache_status
            .unwrap_or(CacheStatus::new(CacheResult::Miss, Some(ForwardReason::UriMiss))),
    };
    report(cx, cache, status);
    let Some(response) = response? else { return Ok(None) };
    if let Some(meter) = &cx.record.meter {
        meter.refund_if_unsent();
    }
    if let Some(wait) = quota_wait(cx) {
        wait.await;
    }
    Ok(Some(deliver(cx, route, cache, response, &headers).await))
}

/// Returns a fresh stored response, or else the state for [`obtain`].
fn find_fresh(
    cx: &RequestContext<'_>,
    route: &Arc<Route>,
    cache: &RouteCache,
    headers: &RequestHeaders,
) -> Result<CachedResponse, (Arc<FillRequest>, Box<Lookup>)> {
    let (request, now) = (&*cx.request, time::now());
    let key = cache_key(request, route, cache);
    let directives = honored_directives(cache, headers);
    let encode_head = || backend_head(cx, route);
    let head = OnceCell::new();
    if let Some(resource) = cache.store.get(&key.url)
        && let Some(stored) =
            resource.select(&key.context, || head.get_or_init(encode_head).fields.iter(), now)
        && stored.entry.admits(&credentials(request, route, cache))
        && stored.entry.usability(now, &directives) == Usability::Fresh
    {
        return Ok(CachedResponse::from_store(stored, CacheResult::Hit, now));
    }
    let requester = requester(request, route, cache, headers);
    let head = head.into_inner().unwrap_or_else(encode_head);
    let lookup = Lookup {
        directives,
        is_head: request.is_head,
        has_range: headers.has_range,
        permit: cx.permit.clone(),
        meter: cx.record.meter.clone(),
    };
    Err((fill_request(cx, (route, cache), key, requester, head), Box::new(lookup)))
}

/// Gets a response that was not fresh in the store. Returns `None` if the request must be forwarded.
async fn obtain(
    cx: &mut RequestContext<'_>,
    request: &Arc<FillRequest>,
    lookup: &Lookup,
) -> Result<Option<CachedResponse>, ProxyError> {
    let mut leader = match wait(cx, resolve(request, lookup)).await? {
        Resolution::Found(response) => return Ok(Some(*response)),
        Resolution::Leading(fill, plan) => fill::start(request, fill, plan),
        Resolution::Forward => return Ok(None),
        Resolution::NotStored => return Err(ProxyError::proxy(504, RequestReason::NotCached)),
    };
    cx.request.cache_status = Some(CacheStatus::new(CacheResult::Miss, Some(leader.reason)));
    await_own_fill(cx, request, &mut leader).await.map(Some)
}

/// Waits for the response of the fill that this request has started.
async fn await_own_fill(
    cx: &mut RequestContext<'_>,
    request: &Arc<FillRequest>,
    leader: &mut Leader,
) -> Result<CachedResponse, ProxyError> {
    loop {
        match wait(cx, leader.next(request)).await? {
            LeaderEvent::Interim(head) => send_interim(cx, &head).await,
            LeaderEvent::Attempted(timings) => cx.record.timings = timings,
            LeaderEvent::Done(result) => {
                cx.record.timings = result.timings.clone();
                cx.request.binding = result.binding;
                // Nobody would pay for a background fill, and the client could then read it for free.
                if result.is_part_of_storable
                    && cx.record.meter.is_none()
                    && !may_be_signed(&request.head, &request.route)
                {
                    fill::start_in_background(request, None);
                }
                return result.response;
            }
        }
    }
}

/// Runs `future` until the client disconnects or the request's deadline passes. Connection listings
/// show the request as waiting for a response meanwhile.
async fn wait<T>(
    cx: &RequestContext<'_>,
    future: impl Future<Output = T>,
) -> Result<T, ProxyError> {
    let mut future = pin!(future);
    let reporting = poll_fn(|task| {
        cx.record.report(Activity::Answering, |_| ());
        future.as_mut().poll(task)
    });
    let deadline = cx.timeouts().deadline_after(time::now(), Duration::ZERO);
    let result =
        cx.client.watch().run_until_disconnect(timeout_at(deadline.into(), reporting)).await;
    result
        .ok_or(ProxyError::CLIENT_GONE)?
        .map_err(|_| ProxyError::upstream(504, Reason::RequestTimeout))
}

/// Forwards a 1xx response to a client that understands it.
async fn send_interim(cx: &mut RequestContext<'_>, interim: &StoredHead) {
    if cx.request.head.version == Version::Http10 {
        return;
    }
    let fields = Vec::from_iter(interim.fields.iter());
    let head = interim.with_fields(&fields, Framing::None);
    poll_fn(|task| {
        let outgoing = OutgoingResponse::without_body(ResponseSource::Backend(&head), true);
        // A write error recurs when the final response is sent.
        let _ = send_response(task, cx, outgoing);
        let _ = cx.client.poll_flush(task);
        Poll::Ready(())
    })
    .await;
}

/// Records `status` for the metrics, the access log and the `Cache-Status` header.
fn report(cx: &mut RequestContext<'_>, cache: &RouteCache, status: CacheStatus) {
    cache.counters.count_request(cx.session.listener.worker.index, status.result);
    cx.record.set_cache_result(status.result);
    cx.request.cache_status = Some(status);
}
