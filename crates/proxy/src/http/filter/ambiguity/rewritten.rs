//! Finds the protected routes that publish the path that a request's backend receives.
//!
//! If `/app` is stripped, `/app/admin` reaches the same resource as `/admin` does. The reverse also
//! holds: `/admin` reaches the resource of a protected `/app/admin`. The backend's path is therefore
//! mapped back to each public path that leads to it, and routed again. A `rewrite` cannot be
//! mapped back, so the path is compared with the targets of each protected `rewrite` instead.

use std::borrow::Cow;

use tidegate_http::message::RequestHead;
use tidegate_http::route::{Alternative, Reading, RoutedRequest};
use tidegate_http::uri::path::{Interpretation, interpretations, normalize, replace_prefix};

use super::other_hosts::{forwarding_index, shares_backend};
use super::{Finding, compare, has_stricter_route, routed_request};
use crate::http::filter::context::HeadersContext;
use crate::http::route::PrefixRewrite;

/// Reports the protections and limits that the request would bypass through its backend's path. It
/// omits the routes in `reported`, and adds its own findings there.
#[inline(never)]
pub(super) fn examine(
    cx: &HeadersContext<'_>,
    reported: &mut Vec<Option<usize>>,
    report: &mut dyn FnMut(Finding<'_>),
) {
    // The header filter rejects a request that cannot be rewritten.
    let Some(target) = Target::of(cx) else { return };
    let head = RequestHead { query: target.query.as_deref(), ..*cx.routed_head };
    // The caller has reported a path whose interpretations cannot be listed.
    let other_paths = interpretations(&target.path, None).unwrap_or_default();
    let Ok(normal_path) = normalize(&target.path) else { return };
    for mapping in &cx.route.aliases.mappings {
        let mapping = mapping.as_ref();
        let Some(path) = public_path(&normal_path, mapping) else { continue };
        let paths = Vec::from_iter(other_paths.iter().filter_map(|other| {
            let path = public_path(&other.path, mapping)?.into_owned();
            Some(Interpretation { path, ..*other })
        }));
        let mut visit = |reading: &Reading<'_>| {
            let index = reading.alternative.index();
            if !reported.contains(&index)
                && let Some(finding) = compare(cx, index, reading)
                && is_unintended(cx, mapping, index, reading, &finding)
                && serves_same_resource(cx, mapping, index, reading)
            {
                reported.push(index);
                report(finding);
            }
        };
        let index = cx.http.router.find_from(&head, &path, &cx.origin.client);
        let alternative = index.map_or(Alternative::Unrouted, Alternative::Route);
        visit(&Reading { head: &head, path: &path, alternative });
        let request =
            RoutedRequest { head: &head, normalized_path: &path, ..routed_request(cx, &paths) };
        let visited = cx.http.alternatives.visit(&cx.http.router, &request, &mut visit);
        if visited.is_none() && has_stricter_route(cx) {
            report(Finding::Unknown);
            return;
        }
    }
    let request = RoutedRequest {
        head: &head,
        normalized_path: &normal_path,
        ..routed_request(cx, &other_paths)
    };
    examine_rewrite_targets(cx, &request, reported, report);
}

/// Reports the routes whose `rewrite` can produce `request`, which has the backend's path.
fn examine_rewrite_targets(
    cx: &HeadersContext<'_>,
    request: &RoutedRequest<'_>,
    reported: &mut Vec<Option<usize>>,
    report: &mut dyn FnMut(Finding<'_>),
) {
    let aliases = &cx.route.aliases;
    for targets in &aliases.rewrite_targets {
        let index = Some(targets.index);
        let other = &cx.http.routes[targets.index];
        let is_target = |head: &RequestHead<'_>, path: &str| {
            targets.router.find_from(head, path, &cx.origin.client).is_some()
        };
        let mut visit = |reading: &Reading<'_>| {
            if reading.alternative.index() == index
                && !reported.contains(&index)
                && let Some(finding) = compare(cx, index, reading)
                && (defeats_protection(cx, &finding)
                    || !aliases.named_targets.iter().any(|path| is_target(reading.head, path)))
                && shares_backend(cx.route, other)
            {
                reported.push(index);
                report(finding);
            }
        };
        let (head, path) = (request.head, request.normalized_path);
        if is_target(head, path) {
            visit(&Reading { head, path, alternative: Alternative::Route(targets.index) });
        }
        let visited = targets.alternatives.visit(&targets.router, request, &mut visit);
        if visited.is_none() && has_stricter_route(cx) {
            report(Finding::Unknown);
            return;
        }
    }
}

/// The path and the query that the backend receives.
struct Target<'a> {
    path: Cow<'a, str>,
    query: Option<Cow<'a, str>>,
}

impl<'a> Target<'a> {
    fn of(cx: &HeadersContext<'a>) -> Option<Self> {
        let route = cx.route;
        let Some(rewrite) = &route.rewrite else {
            let path = match &route.prefix {
                Some(prefix) => prefix.replace(cx.forwarded_path),
                None => cx.forwarded_path.into(),
            };
            return Some(Target { path, query: cx.head.query.map(Cow::Borrowed) });
        };
        let captures = route.capture_patterns.as_ref().and_then(|all| all.capture(cx.normal_path));
        let path = route.effective_path(cx.normal_path);
        let target = rewrite.apply(&path, cx.head.query, captures.as_ref())?;
        Some(Target { path: target.path.into(), query: target.query.map(Cow::Owned) })
    }
}

/// The path that `mapping` turns into `backend_path`, if there is one.
fn public_path<'p>(backend_path: &'p str, mapping: Option<&PrefixRewrite>) -> Option<Cow<'p, str>> {
    let Some(prefix) = mapping else { return Some(backend_path.into()) };
    match prefix.replacement.trim_end_matches('/') {
        "" => Some([prefix.strip.trim_end_matches('/'), backend_path].concat().into()),
        replacement => replace_prefix(backend_path, replacement, &prefix.strip),
    }
}

/// Whether the client, rather than the route's settings, has chosen a path of the route at `index`.
/// A route that rewrites `/health` to `/admin/health` publishes that path on purpose.
fn is_unintended(
    cx: &HeadersContext<'_>,
    mapping: Option<&PrefixRewrite>,
    index: Option<usize>,
    reading: &Reading<'_>,
    finding: &Finding<'_>,
) -> bool {
    let Some(other) = cx.http.route_at(index) else { return false };
    let aliases = &cx.route.aliases;
    if defeats_protection(cx, finding)
        && (mapping.is_none() || other.aliases.is_whole_backend)
        && other.is_forwarding()
    {
        return true;
    }
    let mut named = aliases.named_targets.iter().filter_map(|path| public_path(path, mapping));
    !named.any(|path| cx.http.router.find_from(reading.head, &path, &cx.origin.client) == index)
}

/// Whether `finding` is a protection, and the request's route is open to all paths of its backend.
/// Such a route names no path on purpose.
fn defeats_protection(cx: &HeadersContext<'_>, finding: &Finding<'_>) -> bool {
    cx.route.aliases.opens_backend && matches!(finding, Finding::Protection { .. })
}

/// Whether the route at `index` sends `reading` through `mapping` to a backend of the request's route.
fn serves_same_resource(
    cx: &HeadersContext<'_>,
    mapping: Option<&PrefixRewrite>,
    index: Option<usize>,
    reading: &Reading<'_>,
) -> bool {
    let Some(other) = cx.http.route_at(forwarding_index(cx, index, reading)) else { return false };
    other.rewrite.is_none()
        && other.prefix.as_ref() == mapping
        && other.aliases.backend_host == cx.route.aliases.backend_host
        && shares_backend(cx.route, other)
}
