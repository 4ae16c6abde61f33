//! Predicts how the cache handles a request, without changing its counters or its eviction order.

use tidegate_base::common::time;
use tidegate_http::cache_rules::directives::Directives;
use tidegate_http::cache_rules::freshness::Usability;
use tidegate_http::cache_rules::request::{RequestHeaders, Requester};

use super::client_request::{bypass_reason, cache_key, credentials, honored_directives, requester};
use super::signed::can_fetch_whole;
use crate::http::request::Request;
use crate::http::route::Route;

/// The cache's part in serving a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum CachePreview {
    /// The request is forwarded as on a route without a cache.
    Bypass,
    /// A stored response is sent without waiting for a backend.
    Hit,
    /// The cache fetches a response.
    Miss,
    /// The cache fetches a response, and sends a stale one if that fails.
    StaleIfError,
    /// The request has `only-if-cached`, and nothing is usable.
    NotStored,
}

/// Looks up the first request of a connection. `identity` comes from the client's certificate.
pub(in crate::http) fn preview(
    request: &Request,
    route: &Route,
    identity: Option<&str>,
) -> CachePreview {
    let Some(cache) = &route.cache else { return CachePreview::Bypass };
    let headers = RequestHeaders::read(request.head.fields());
    let is_login = request.sends_connection_auth(route, |out| {
        request.write_backend_head(out, route, identity, true, &None)
    });
    if bypass_reason(request, &headers, || is_login).is_some() {
        return CachePreview::Bypass;
    }
    let (key, head) = (cache_key(request, route, cache), request.fill_head(route, identity));
    let resource = cache.store.peek(&key.url);
    let requester = requester(request, route, cache, &headers);
    let entry = (resource.iter().flat_map(|resource| resource.variants()))
        .map(|stored| &stored.entry)
        .find(|entry| *entry.context() == *key.context && entry.is_selected_by(&head.fields.iter()))
        .filter(|entry| entry.admits(&credentials(request, route, cache)));
    let (directives, now) = (honored_directives(cache, &headers), time::now());
    let can_fill = can_fetch_whole(&head, route, request.is_head);
    let requester = Requester { no_store: requester.no_store || !can_fill, ..requester };
    let usability = entry.map(|entry| entry.usability_for(requester, now, &directives));
    if matches!(
        usability,
        Some(Usability::Fresh | Usability::AcceptedStale | Usability::WhileRevalidating)
    ) {
        return CachePreview::Hit;
    }
    if directives.only_if_cached {
        return CachePreview::NotStored;
    }
    if request.is_head && (entry.is_none() || !can_fill) {
        return CachePreview::Bypass;
    }
    let Some(entry) = entry else { return CachePreview::Miss };
    match entry.usability(now, &Directives::default()) {
        Usability::WhileRevalidating | Usability::OnError => CachePreview::StaleIfError,
        _ => CachePreview::Miss,
    }
}
