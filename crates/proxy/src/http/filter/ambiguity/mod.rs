//! Decides what happens to a request that a lenient backend may read as one for another route.
//!
//! Limits can be enforced for several routes together, so the request is forwarded and counts toward
//! all of them. Any other protection needs its own route, so the request is rejected. A request also
//! counts toward the limits of a more specific path that its route outranks.

mod other_hosts;
mod request_sets;
mod rewritten;
mod url_hosts;

use std::sync::Arc;

use other_hosts::OtherHosts;
pub(in crate::http) use request_sets::find_sets;
use tidegate_http::route::{Alternative, Reading, RoutedRequest};
use tidegate_http::uri::path::{Interpretation, has_hidden_dot, interpretations, normalize};

use super::context::HeadersContext;
use crate::http::auth::method_override::{Override, overriding_method};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::route::Route;
use crate::http::rule::combined::LimitedRoute;

/// Something that a request could evade.
pub(in crate::http) enum Finding<'a> {
    /// The limits of the route with this index. `None` stands for the default backends.
    Limits { index: Option<usize>, route: &'a Route, reading: &'a Reading<'a> },
    /// The limits of the route with this index, from which the request's route takes the request.
    Outranked { index: usize, route: &'a Route },
    /// The protection that `route` configures with the quoted `key`.
    Protection { key: &'static str, route: &'a Route, reading: &'a Reading<'a> },
    /// The 404 of a rule without default backends.
    Allowlist(&'a Reading<'a>),
    /// The confinement to `rewrite_prefix`.
    Confinement,
    /// The auth service's decision, because the path has a dot segment that only the backend sees.
    ForwardAuth,
    /// The auth service's decision, because it receives a slash or a newline that the route decodes.
    UndecodedForAuth,
    /// The auth service's decision, because the request overrides its method in several or invalid ways.
    MethodForAuth,
    /// Any protection of the rule, because the readings cannot be listed.
    Unknown,
}

/// Checks a request for the route at index `matched`. Returns the route to use instead if the limits
/// of other routes apply too.
///
/// # Errors
/// The request could evade a protection.
#[inline]
pub(in crate::http) fn resolve(
    cx: &HeadersContext<'_>,
    matched: Option<usize>,
) -> Result<Option<Arc<Route>>, ProxyError> {
    let (mut limited, mut has_conflict) = (Vec::new(), false);
    examine(cx, &mut |finding| match finding {
        Finding::Limits { index, .. } => limited.push(LimitedRoute::OtherReading(index)),
        Finding::Outranked { index, .. } => limited.push(LimitedRoute::Outranked(index)),
        _ => has_conflict = true,
    });
    let rejection = || ProxyError::client(400, RequestReason::AmbiguousPath);
    if has_conflict && cx.route.options.rejects_ambiguous {
        return Err(rejection());
    }
    if limited.is_empty() {
        return Ok(None);
    }
    let plan = cx.rule.plan.http.as_ref().ok_or_else(rejection)?;
    cx.http.combined_route(plan, matched, limited).map(Some).ok_or_else(rejection)
}

/// Reports each protection or limit that the request could bypass if its backend parsed it
/// differently from this proxy. There is at most one finding for each other route.
#[inline]
pub(in crate::http) fn examine(cx: &HeadersContext<'_>, report: &mut dyn FnMut(Finding<'_>)) {
    let route = cx.route;
    let is_relevant =
        !cx.http.routes.is_empty() || route.prefix.is_some() || route.has_forward_auth();
    if !is_relevant || !route.is_forwarding() {
        return;
    }
    if let Some(outranked) = &cx.http.outranked {
        request_sets::examine_outranked(cx, outranked, report);
    }
    let Some(paths) = path_interpretations(cx) else {
        // The possible interpretations cannot be listed, so the worst case is assumed.
        let replacement = route.prefix.as_ref().map(|prefix| &prefix.replacement);
        let is_confined = replacement.is_some_and(|new| !new.trim_end_matches('/').is_empty());
        if is_confined {
            report(Finding::Confinement);
        } else if route.has_forward_auth() || has_anything_to_evade(cx) {
            report(Finding::Unknown);
        }
        return;
    };
    if !paths.is_empty() && route.has_forward_auth() && has_hidden_dot(cx.normal_path) {
        report(Finding::ForwardAuth);
    }
    if route.options.path_matching.decodes_separator(cx.normal_path)
        && route.has_forward_auth()
        && misleads_auth_service(cx)
    {
        report(Finding::UndecodedForAuth);
    }
    if route.has_forward_auth() && overriding_method(cx.head, route) == Override::Unclear {
        report(Finding::MethodForAuth);
    }
    let mut reported = examine_readings(cx, &paths, report);
    if !route.aliases.mappings.is_empty() || !route.aliases.rewrite_targets.is_empty() {
        rewritten::examine(cx, &mut reported, report);
    }
}

/// The other paths that a backend may read the forwarded path as, or `None` if they cannot be listed.
#[inline(always)]
fn path_interpretations(cx: &HeadersContext<'_>) -> Option<Vec<Interpretation>> {
    let Some(prefix) = &cx.route.prefix else { return interpretations(cx.forwarded_path, None) };
    // The backend does not see how a stripped prefix was spelled.
    interpretations(&prefix.respell(cx.forwarded_path), Some((&prefix.strip, &prefix.replacement)))
}

/// Whether an auth service that does not decode its path would evaluate another route's path, or
/// other segments than those in the route's captures.
#[cold]
fn misleads_auth_service(cx: &HeadersContext<'_>) -> bool {
    let path = cx.route.effective_path(cx.normal_path);
    // A capture can end at a decoded newline, so that the backend receives a shorter path.
    let has_separator = cx.route.options.path_matching.decodes_separator(&path);
    if cx.route.capture_patterns.is_some() && has_separator {
        return true;
    }
    let index = cx.http.router.find_undecoded(cx.routed_head, &path, &cx.origin.client);
    cx.http.route_at(index).is_none_or(|route| !std::ptr::eq(&**route, cx.route))
}

/// Whether a backend could bypass a protection by reading the path `//name/rest` as a host and a
/// path, as URL parsers do.
#[cold]
pub(super) fn is_unsafe_as_url(cx: &HeadersContext<'_>) -> bool {
    let url = cx.forwarded_path.trim_start_matches('/');
    let (name, rest) = url.find('/').map_or((url, "/"), |index| url.split_at(index));
    // The auth service and `block` evaluate only `/name/rest`.
    if cx.route.has_forward_auth()
        || cx.http.blocks.is_some()
        || url_hosts::reaches_stricter_route(cx, name)
    {
        return true;
    }
    // Without default backends, `/rest` must also match a route.
    let (Ok(path), Some(mut paths)) = (normalize(rest), interpretations(rest, None)) else {
        return true;
    };
    paths.push(Interpretation { path: path.into_owned(), keeps_dot_segments: false });
    let mut is_unsafe = false;
    // Only dry-run limits remain at this point, and they must not change a request.
    examine_readings(cx, &paths, &mut |finding| {
        is_unsafe |= !matches!(finding, Finding::Limits { .. });
    });
    is_unsafe
}

/// Routes every interpretation that a backend might give the request, including the alternative
/// `paths`. It reports each other route whose protections or limits the request would bypass, and
/// returns their indexes.
fn examine_readings(
    cx: &HeadersContext<'_>,
    paths: &[Interpretation],
    report: &mut dyn FnMut(Finding<'_>),
) -> Vec<Option<usize>> {
    let (rule, request) = (cx.http, routed_request(cx, paths));
    let (mut reported, mut other_hosts) = (Vec::new(), OtherHosts::default());
    let visited = rule.alternatives.visit(&rule.router, &request, &mut |reading| {
        let index = reading.alternative.index();
        if !reported.contains(&index)
            && let Some(finding) = compare(cx, index, reading)
            && (reading.head.host == cx.head.host || other_hosts.can_reach(cx, index, reading))
        {
            reported.push(index);
            report(finding);
        }
    });
    if visited.is_none() && has_anything_to_evade(cx) {
        report(Finding::Unknown);
    }
    reported
}

#[inline]
fn routed_request<'a>(cx: &HeadersContext<'a>, paths: &'a [Interpretation]) -> RoutedRequest<'a> {
    let route = cx.route;
    RoutedRequest {
        head: cx.routed_head,
        origin: cx.origin,
        normalized_path: cx.normal_path,
        interpretations: paths,
        edits: if cx.origin.trusted { &route.trusted_edits } else { &route.request_edits.edits },
        forwarded_headers: (!route.has_forward_auth()).then_some(&route.options.disclosure),
    }
}

/// Returns the protection or limit that the request would bypass if its backend interpreted it as
/// `reading`. That interpretation selects the route at `index`, or the default backends for `None`.
fn compare<'a>(
    cx: &HeadersContext<'a>,
    index: Option<usize>,
    reading: &'a Reading<'a>,
) -> Option<Finding<'a>> {
    let Some(route) = cx.http.route_at(index) else {
        // Without default backends, the routes act as an allowlist of paths.
        let leaves_routes =
            reading.alternative == Alternative::Unrouted && !cx.route.matches_delimiter;
        return leaves_routes.then_some(Finding::Allowlist(reading));
    };
    if std::ptr::eq(&**route, cx.route) {
        return None;
    }
    if cx.http.closed_overlap(index).is_some() {
        return Some(Finding::Protection { key: "403 response", route, reading });
    }
    if let Some(key) = route.barrier_missing_from(cx.route, cx.origin.client) {
        return Some(Finding::Protection { key, route, reading });
    }
    route.adds_limits_to(cx.route).then_some(Finding::Limits { index, route, reading })
}

/// Whether the rule has a route that is stricter than the request's route, or returns 404 for
/// unmatched paths. If neither applies, a backend that misreads the request bypasses nothing.
#[cold]
fn has_anything_to_evade(cx: &HeadersContext<'_>) -> bool {
    let rule = cx.http;
    let is_catch_all = |index: usize| rule.routes[index].is_catch_all;
    let is_allowlist = rule.fallback.is_none()
        && rule
            .router
            .find_where(cx.routed_head, cx.normal_path, &cx.origin.client, is_catch_all)
            .is_none();
    is_allowlist || has_stricter_route(cx)
}

fn has_stricter_route(cx: &HeadersContext<'_>) -> bool {
    cx.http.routes().any(|route| route.is_stricter_than(cx.route, cx.origin.client))
}
