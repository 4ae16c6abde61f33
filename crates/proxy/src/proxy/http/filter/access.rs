//! Rejects requests that the route does not accept: by method, client address, path or body size.

use crate::http::message::Framing;
use crate::http::path::{Interpretation, interpretations, normalize};
use crate::http::route::{Alternative, RoutedRequest};
use crate::proxy::http::error::{ProxyError, RequestReason};
use crate::proxy::http::route::Route;
use crate::proxy::http_plan::RoutePlan;
use crate::proxy::outcome::Reason;
use crate::traffic::Access;

use super::context::HeadersContext;

pub(in crate::proxy::http) struct AccessFilter {
    access: Access,
    allows_trace: bool,
    max_body: Option<u64>,
}

impl AccessFilter {
    pub(super) fn new(plan: &RoutePlan) -> Self {
        AccessFilter {
            access: Access::new(&plan.access),
            allows_trace: plan.options.allow_methods.iter().any(|method| method == "TRACE"),
            max_body: plan.options.max_body,
        }
    }

    /// Rejects a disallowed TRACE (405), a denied client address (403), a path that a backend could
    /// read as a more protected route (400), and a declared body above `max_body` (413).
    pub(super) fn on_headers(&self, cx: &HeadersContext<'_>) -> Result<(), ProxyError> {
        if !self.allows_trace && cx.head.method.eq_ignore_ascii_case("TRACE") {
            return Err(ProxyError::client(405, RequestReason::MethodNotAllowed));
        }
        // The rule's list applies here to a client behind a trusted proxy. `connection_access`
        // checks the addresses of the connection itself.
        let client = cx.origin.client;
        if !self.access.allows(client) || cx.origin.trusted && !cx.rule.access.allows(client) {
            return Err(ProxyError::client(403, Reason::AccessDenied));
        }
        if cx.route.is_forwarding() && is_ambiguous(cx) {
            return Err(ProxyError::client(400, RequestReason::AmbiguousPath));
        }
        match (cx.head.body, self.max_body) {
            (Framing::Length(length), Some(max)) if length > max => {
                Err(ProxyError::client(413, RequestReason::BodyTooLarge))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the backend may interpret the request as one for another route, and that route enforces
/// something that the matched route does not.
fn is_ambiguous(cx: &HeadersContext<'_>) -> bool {
    let HeadersContext { http: rule, route, .. } = *cx;
    if rule.routes.is_empty() && route.prefix.is_none() {
        return false;
    }
    let prefix = route.prefix.as_ref().map(|prefix| (&*prefix.strip, &*prefix.replacement));
    let Some(interpretations) = interpretations(cx.forwarded_path, prefix) else { return true };
    has_stricter_alternative(cx, &interpretations)
}

/// Whether a backend could bypass a protection by reading the path `//name/rest` as a host and a
/// path, as URL parsers do.
#[cold]
pub(super) fn is_unsafe_as_url(cx: &HeadersContext<'_>) -> bool {
    // The auth service evaluates only `/name/rest`.
    if cx.route.has_forward_auth() {
        return true;
    }
    // URL parsers accept many spellings of a host, so assume that the URL can name any route.
    let mut routes = cx.http.routes.iter().chain(&cx.http.fallback);
    if routes.any(|route| route.is_stricter_than(cx.route, cx.origin.client)) {
        return true;
    }
    // Without default backends, `/rest` must also match a route.
    let url = cx.forwarded_path.trim_start_matches('/');
    let rest = url.find('/').map_or("/", |index| &url[index..]);
    let (Ok(path), Some(mut paths)) = (normalize(rest), interpretations(rest, None)) else {
        return true;
    };
    paths.push(Interpretation { path: path.into_owned(), keeps_dot_segments: false });
    has_stricter_alternative(cx, &paths)
}

/// Whether a lenient reading of the request, with these paths, selects a stricter route.
#[inline]
fn has_stricter_alternative(cx: &HeadersContext<'_>, interpretations: &[Interpretation]) -> bool {
    let HeadersContext { http: rule, route, origin, .. } = *cx;
    let (head, normal_path, edits) = (cx.routed_head, cx.normal_path, &*route.request_edits.edits);
    let request =
        RoutedRequest { head, origin, normalized_path: normal_path, interpretations, edits };
    let Some(alternatives) = rule.alternatives.find(&rule.router, &request) else { return true };
    let is_stricter = |other: &Route| other.is_stricter_than(route, origin.client);
    alternatives.into_iter().any(|alternative| match (alternative, &rule.fallback) {
        (Alternative::Route(index), _) => is_stricter(&rule.routes[index]),
        (_, Some(fallback)) => is_stricter(fallback),
        // Without default backends, the routes are an allowlist.
        (Alternative::Unrouted, None) => !route.matches_delimiter,
        (Alternative::IncidentallyUnrouted, None) => false,
    })
}
