//! Derives the cache key and the fetch from a client's request.

use std::sync::{Arc, OnceLock};

use tidegate_http::cache::{CacheKey, KeyPrefix, resource_url};
use tidegate_http::cache_rules::credentials::Credentials;
use tidegate_http::cache_rules::directives::Directives;
use tidegate_http::cache_rules::request::{Audience, RequestHeaders, Requester, write_url_headers};
use tidegate_http::cache_rules::status::ForwardReason;
use tidegate_http::headers::cookie::cookies;
use tidegate_http::message::Framing;
use tidegate_net::HeaderVersion;

use super::fill_request::{ClientConnection, FillRequest};
use crate::http::backend_head::BackendHead;
use crate::http::filter::RequestContext;
use crate::http::request::Request;
use crate::http::route::{Route, RouteCache};
use crate::http::trace::Purpose;
use crate::plan::http_plan::CacheSettings;

/// Why the cache does not handle the request, if it does not.
pub(super) fn bypass_reason(
    request: &Request,
    headers: &RequestHeaders,
    needs_private_connection: impl FnOnce() -> bool,
) -> Option<ForwardReason> {
    if !request.is_head && request.head.method() != "GET" {
        return Some(ForwardReason::Method);
    }
    // A body is not part of the cache key, although a backend might read it.
    let is_bypassed = request.body.is_some()
        || request.head.body != Framing::None
        || request.upgrade.is_some()
        || request.grpc.is_some()
        || headers.has_origin_precondition
        // A purge of the usual URL would miss a response that was stored under this spelling.
        || request.route.as_ref().is_some_and(|route| route.respells_prefix(request.head.path()))
        || needs_private_connection();
    is_bypassed.then_some(ForwardReason::Bypass)
}

/// The client's `Cache-Control` directives that apply to `cache`.
pub(super) fn honored_directives(cache: &RouteCache, headers: &RequestHeaders) -> Directives {
    match cache.settings.honors_client_directives {
        true => headers.directives,
        false => Directives {
            only_if_cached: headers.directives.only_if_cached,
            ..Directives::default()
        },
    }
}

/// The key has every part of the request from which a backend can derive the URL, exactly as it was
/// sent. Two spellings that a backend treats differently therefore never share a response.
pub(super) fn cache_key(request: &Request, route: &Route, cache: &RouteCache) -> CacheKey {
    let (head, origin) = (&request.head, request.origin());
    let query = cache.settings.keyed_query(head.query());
    let url = resource_url(request.public_host(), head.path(), query.as_deref());
    // The URL already has a path that is in normal form.
    let is_normal =
        matches!(url.as_bytes().strip_prefix(head.path().as_bytes()), Some([b' ' | b'?', ..]));
    let mut digits = itoa::Buffer::new();
    let prefix = KeyPrefix {
        route_digest: cache.digest,
        scheme: origin.scheme.as_str(),
        host: request.host(),
        forwarded_host: origin.host.unwrap_or_default(),
        raw_path: if is_normal { "" } else { head.path() },
        port: if route.options.disclosure.forwarded_port { digits.format(origin.port) } else { "" },
        rewrites_responses: cache.rewrites_responses,
        ignored_query: cache.settings.ignored_query.as_ref().map_or("", |names| names.id()),
    };
    let mut context = prefix.encode();
    if let Some(query) = query.filter(|query| !query.is_ascii()) {
        context.extend([b"raw-query:", query.as_bytes(), b"\n"].concat());
    }
    write_url_headers(&mut context, head.fields(), &origin);
    CacheKey { url, context }
}

/// The client's credentials that a fill would send to the backend. Headers that the route writes are
/// the same for all clients, or else the route [identifies them](RouteCache::identifies_clients).
pub(super) fn credentials(request: &Request, route: &Route, cache: &RouteCache) -> Credentials {
    let is_withheld = |name: &str| {
        if request.origin().trusted {
            route.trusted_edits.replaces(name)
        } else {
            route.request_edits.edits.replaces(name)
        }
    };
    let names = &cache.settings.credential_names;
    Credentials::read(request.head.fields(), names, is_withheld, |name| {
        cache.is_harmless_cookie(name)
    })
}

/// Describes the client for the cache: how it is authenticated, and whether storing the response to
/// its request is forbidden.
pub(super) fn requester(
    request: &Request,
    route: &Route,
    cache: &RouteCache,
    headers: &RequestHeaders,
) -> Requester {
    let forwards_authorization = headers.has_authorization && request.forwards_authorization(route);
    let is_credential =
        forwards_authorization && cache.settings.credential_names.contains("authorization");
    let audience = match is_credential {
        _ if cache.identifies_clients => Audience::Identified,
        true => Audience::Credentials,
        false => Audience::Anonymous,
    };
    // The backend sees the ignored parts of such a request, so they could poison a stored response.
    let is_unkeyed = forwards_authorization && has_ignored_parts(request, &cache.settings);
    Requester { audience, no_store: headers.directives.no_store || is_unkeyed }
}

/// Whether the request has a query parameter or a cookie that the cache key ignores.
fn has_ignored_parts(request: &Request, settings: &CacheSettings) -> bool {
    let query = request.head.query();
    if settings.keyed_query(query).as_deref() != query {
        return true;
    }
    let Some(ignored) = &settings.ignored_cookies else { return false };
    request.head.fields().any(|field| cookies(&[field]).any(|(name, _)| ignored.contains(name)))
}

/// Builds the request head that a cache fetch sends to the backend, with the route's edits applied.
pub(super) fn backend_head(cx: &RequestContext<'_>, route: &Route) -> BackendHead {
    cx.request.fill_head(route, cx.info.identity())
}

/// Copies everything that a fetch needs from the request and its connection.
pub(super) fn fill_request(
    cx: &RequestContext<'_>,
    (route, cache): (&Arc<Route>, &RouteCache),
    key: CacheKey,
    requester: Requester,
    head: BackendHead,
) -> Arc<FillRequest> {
    let request = &*cx.request;
    let connection = ClientConnection {
        binding: request.binding.clone(),
        proxy_headers: [HeaderVersion::V1, HeaderVersion::V2].map(|v| cx.info.proxy_header(v)),
        memory: cx.session.memory().clone(),
    };
    Arc::new(FillRequest {
        worker: Arc::clone(&cx.session.listener.worker),
        rule: Arc::clone(cx.rule),
        route: Arc::clone(route),
        store: Arc::clone(&cache.store),
        settings: cache.settings.clone(),
        key,
        requester,
        credentials: credentials(request, route, cache),
        head,
        profile: OnceLock::new(),
        started_at: request.started_at,
        client: request.client,
        hash_key: request.hash_key,
        ticket: request.ticket.clone(),
        client_key: request.client_key(&cx.info.private_connections),
        connection: Some(connection),
        trace: request.trace.as_ref().map(|trace| trace.fork(Purpose::CacheFill)),
    })
}
