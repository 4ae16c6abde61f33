//! Invalidates the cached responses that a forwarded request has changed (RFC 9111, section 4.4).
//!
//! This applies to every route of a rule with a cache, because a POST may take a different route
//! than a GET for the same URL.

use std::borrow::Cow;
use std::sync::Arc;

use tidegate_base::common::time;
use tidegate_http::cache::peer::invalidations::Write;
use tidegate_http::cache::{UrlPattern, parse_url_pattern, resource_url, url_on_host};
use tidegate_http::cache_rules::request::is_safe_method;
use tidegate_http::message::ResponseHead;
use tidegate_http::uri::path::{PathMatching, normalize};

use crate::http::fetch::ResponseDelay;
use crate::http::filter::{Filter, RequestContext, Response, ResponseSource};
use crate::http::route::{Route, RuleCache};

/// Invalidates the changed URLs if `head` is a successful response to an unsafe method. Returns the
/// wait for the other nodes, after which the client can read its write through any of them.
pub(super) fn invalidate(
    cx: &RequestContext<'_>,
    route: &Route,
    cache: &RuleCache,
    head: &ResponseHead<'_>,
) -> Option<ResponseDelay> {
    let (method, path) = (cx.request.head.method(), cx.request.head.path());
    if is_safe_method(method) || cx.request.grpc.is_some() || !(200..400).contains(&head.status) {
        return None;
    }
    let (urls, now) = (changed_urls(cx, route, head), time::now());
    let mut was_cached = false;
    for url in &urls {
        was_cached |= cache.store.invalidate(url, now);
    }
    let peers = &cache.node.peers;
    if !cx.http.filters.has_cluster_cache || peers.keys.load().is_none() {
        return None;
    }
    // A draining process may exit before the next periodic batch.
    let is_urgent = was_cached || cx.session.listener.worker.is_draining();
    let write = Write { rule: &cx.rule.plan.name.0, method, path, urls, is_urgent };
    let number = peers.invalidations.submit(write, &peers.owners.load(), now)?;
    let caches = Arc::clone(&cache.node);
    Some(Box::pin(async move { caches.peers.wait_for_invalidations(number).await }))
}

/// The request's URL, and the URLs on the same host that the response names.
fn changed_urls(cx: &RequestContext<'_>, route: &Route, head: &ResponseHead<'_>) -> Vec<String> {
    let (request, host) = (&*cx.request, cx.request.public_host());
    let mut urls = vec![resource_url(host, request.head.path(), request.head.query())];
    if route.options.path_matching == PathMatching::Decoded
        && let Ok(normalized) = normalize(request.head.path())
        && let Cow::Owned(path) = route.effective_path(&normalized)
    {
        urls.push(resource_url(host, &path, request.head.query()));
    }
    // The target of a redirect has not changed, and the client can often choose it.
    if head.status >= 300 {
        return urls;
    }
    // `rewrite_responses` adds the public form of each URL that it maps.
    let mut response =
        Response::new(ResponseSource::Backend(head), &route.response_edits.edits, cx.session);
    for filter in &route.filters {
        if matches!(filter, Filter::RewriteResponses(_)) {
            filter.on_response(request, &mut response);
        }
    }
    for field in head.fields.iter().copied().chain(response.added_headers.iter()) {
        let is_location = field.name.eq_ignore_ascii_case("location")
            || field.name.eq_ignore_ascii_case("content-location");
        if is_location
            && let Ok(reference) = std::str::from_utf8(field.value)
            && let Some(location) = resolve_reference(reference, request.head.path())
        {
            urls.extend(url_on_host(&location, host));
        }
    }
    urls
}

/// Resolves a URI reference against the path of its request (RFC 3986, section 5.2).
fn resolve_reference(reference: &str, base_path: &str) -> Option<UrlPattern> {
    let first_segment = reference.split(['/', '?', '#']).next()?;
    let absolute = match reference.bytes().next()? {
        _ if reference.starts_with("//") => format!("http:{reference}"),
        b'/' => reference.to_owned(),
        b'?' | b'#' => format!("{base_path}{reference}"),
        // A colon in the first segment marks a scheme, so the reference is already absolute.
        _ if first_segment.contains(':') => reference.to_owned(),
        _ => format!("{}/{reference}", base_path.rsplit_once('/')?.0),
    };
    parse_url_pattern(&absolute).ok()
}
