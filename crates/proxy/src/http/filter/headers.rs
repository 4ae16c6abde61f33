//! The header rules of a forwarding proxy: hop limits, path rewrites, and cache privacy.
//!
//! The route's `request_headers` and `response_headers` are compiled edits, which the encoders in
//! [`tidegate_http::forward`] apply.

use tidegate_http::headers::cookie::is_private;
use tidegate_http::headers::hops::{LastHop, last_hop};
use tidegate_http::message::sink::FieldSink as _;

use super::ambiguity::is_unsafe_as_url;
use super::context::HeadersContext;
use super::response::{Response, ResponseSource};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::request::Request;
use crate::http::response::reply::Reply;

/// Stops a request that has `Max-Forwards: 0` or is in a `Via` loop, and applies the route's rewrite
/// to the path for the backend.
pub(super) fn on_headers(cx: &HeadersContext<'_>, request: &mut Request) -> Result<(), ProxyError> {
    if !cx.route.is_forwarding() {
        return Ok(());
    }
    if let Some((status, cause)) = last_hop(cx.head) {
        let reason = match cause {
            LastHop::MaxForwards => RequestReason::MaxForwards,
            LastHop::Loop => RequestReason::Loop,
        };
        return Err(ProxyError::client(status, reason));
    }
    if let Some(rewrite) = &cx.route.rewrite {
        let path = cx.route.effective_path(cx.normal_path);
        let target = rewrite.apply(&path, cx.head.query, request.captures.as_deref());
        let target = target.ok_or_else(|| ProxyError::client(400, RequestReason::BadPath))?;
        (request.edits.path, request.edits.query) = (Some(target.path), Some(target.query));
        return Ok(());
    }
    let mut path = cx.forwarded_path;
    // Clients often send `//` by accident, so the slashes are merged rather than rejected.
    if path.starts_with("//") && is_unsafe_as_url(cx) {
        // This keeps only the last of the leading slashes.
        path = &path[path.len() - path.trim_start_matches('/').len() - 1..];
    }
    let path = match &cx.route.prefix {
        Some(prefix) => prefix.replace(path),
        None => path.into(),
    };
    request.edits.path = (path != cx.head.path).then(|| path.into_owned());
    Ok(())
}

/// Keeps shared caches from storing a response with headers that are meant for one client.
#[inline]
pub(super) fn on_response(response: &mut Response<'_>) {
    let needs_directive = response.is_private
        && match response.source {
            // The backend's own directive counts only if the route leaves it in place.
            ResponseSource::Backend(head) => {
                head.status != 101
                    && (response.edits.replaces("Cache-Control") || !is_private(head.fields))
            }
            ResponseSource::Local(
                Reply::Redirect { .. } | Reply::Fixed(_) | Reply::AcmeChallenge(_),
            ) => true,
            // These already have `no-store`.
            ResponseSource::Local(Reply::Error(_) | Reply::Relayed(_)) => false,
        };
    if needs_directive {
        response.added_headers.add("Cache-Control", b"private");
    }
}
