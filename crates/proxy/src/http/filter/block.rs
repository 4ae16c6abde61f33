//! Rejects the requests that an entry of `block` matches, whichever route they select.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::ambiguity::find_sets;
use super::context::{HeadersContext, RequestContext, RoutingContext};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::request::Request;
use crate::http::rule::blocks::Blocks;

/// Checks a request against `blocks`.
///
/// # Errors
/// An entry matches a reading of the request, or its readings cannot be listed. The response uses the
/// log, the headers and the error pages of the selected route, as a denial by `access` does.
#[inline(never)]
pub(in crate::http) fn check(
    blocks: &Blocks,
    cx: &RoutingContext<'_>,
    request: &mut Request,
) -> Result<(), ProxyError> {
    let error = match find_entry(blocks, cx) {
        Ok(None) => return Ok(()),
        Ok(Some(index)) => {
            let entry = request.blocked_by.insert(Arc::clone(&blocks.entries[index]));
            ProxyError::client(entry.status, RequestReason::Blocked)
        }
        Err(error) => error,
    };
    request.route = cx.http.route_at(cx.matched).cloned();
    request.route_index = cx.matched;
    Err(error)
}

/// Counts a request that `error` ends, and names the entry in the access log, if `block` is the cause.
#[cold]
pub(in crate::http) fn record(cx: &mut RequestContext<'_>, error: ProxyError) {
    // A ban or an access list of the connection can replace the rejection.
    if let (Some(entry), RequestReason::Blocked) = (&cx.request.blocked_by, error.reason) {
        entry.count.fetch_add(1, Relaxed);
        cx.record.set_rejected_by(&entry.name);
    }
}

/// The index of the first entry that matches a reading of the request.
fn find_entry(blocks: &Blocks, cx: &RoutingContext<'_>) -> Result<Option<usize>, ProxyError> {
    let Some(route) = cx.http.route_at(cx.matched) else {
        // No backend reads this request.
        return Ok(blocks.sets.first(cx.head, &[cx.normal_path], &cx.origin.client));
    };
    let routed = HeadersContext {
        head: cx.head,
        routed_head: cx.head,
        origin: cx.origin,
        normal_path: cx.normal_path,
        forwarded_path: route.forwarded_path(cx.head.path, cx.normal_path),
        identity: None,
        rule: cx.rule,
        http: cx.http,
        route,
    };
    let found = find_sets(&routed, &blocks.sets);
    // `reject_ambiguous: false` does not apply, because a route must not be able to lift an entry.
    if found.indexes.is_empty() && !found.is_complete {
        return Err(ProxyError::client(400, RequestReason::AmbiguousPath));
    }
    Ok(found.indexes.first().copied())
}
