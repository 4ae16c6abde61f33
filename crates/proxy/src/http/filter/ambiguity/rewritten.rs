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
use crate::http::route::{PrefixRewrite, RewriteTargets};

/// Reports the protections and limits that the request would bypass through its backend's path. It
/// omits the routes in `reported`, and adds its own findings there.
#[inline(never)]
pub(super) fn examine(
    cx: &HeadersContext<'_>,
    reported: &mut Vec<Option<usize>>,
    report: &mut dyn FnMut(Finding<'_>),
) {
    with_backend_request(cx, |backend| {
        for mapping in &cx.route.aliases.mappings {
            with_public_request(backend, mapping.as_ref(), |request| {
                examine_public_request(cx, mapping.as_ref(), request, reported, report);
            });
        }
        examine_rewrite_targets(cx, backend, reported, report);
    });
}

/// Calls `visit` with the request as its backend receives it, unless the header filter will reject it
/// because it cannot be rewritten.
pub(super) fn with_backend_request(
    cx: &HeadersContext<'_>,
    visit: impl FnOnce(&RoutedRequest<'_>),
) {
    let Some(target) = Target::of(cx) else { return };
    let head = RequestHead { query: target.query.as_deref(), ..*cx.routed_head };
    // The caller has reported a path whose interpretations cannot be listed.
    let other_paths = interpretations(&target.path, None).unwrap_or_default();
    let Ok(path) = normalize(&target.path) else { return };
    visit(&RoutedRequest {
        head: &head,
        normalized_path: &path,
        ..routed_request(cx, &other_paths)
    });
}

/// Calls `visit` with the request that `mapping` turns into `backend`, if there is one.
pub(super) fn with_public_request(
    backend: &RoutedRequest<'_>,
    mapping: Option<&PrefixRewrite>,
    visit: impl FnOnce(&RoutedRequest<'_>),
) {
    let Some(path) = public_path(backend.normalized_path, mapping) else { return };
    let paths = Vec::from_iter(backend.interpretations.iter().filter_map(|other| {
        let path = public_path(&other.path, mapping)?.into_owned();
        Some(Interpretation { path, ..*other })
    }));
    visit(&RoutedRequest { normalized_path: &path, interpretations: &paths, ..*backend });
}

/// The paths that `mapping` turns into the backend paths which the request's route names.
pub(super) fn named_paths<'a>(
    cx: &HeadersContext<'a>,
    mapping: Option<&PrefixRewrite>,
) -> impl Iterator<Item = Cow<'a, str>> {
    cx.route.aliases.named_targets.iter().filter_map(move |path| public_path(path, mapping))
}

/// Reports the routes that `request` selects, which `mapping` turns into the backend's request.
fn examine_public_request(
    cx: &HeadersContext<'_>,
    mapping: Option<&PrefixRewrite>,
    request: &RoutedRequest<'_>,
    reported: &mut Vec<Option<usize>>,
    report: &mut dyn FnMut(Finding<'_>),
) {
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
    let (head, path) = (request.head, request.normalized_path);
    let index = cx.http.router.find_from(head, path, &cx.origin.client);
    let alternative = index.map_or(Alternative::Unrouted, Alternative::Route);
    visit(&Reading { head, path, alternative });
    let visited = cx.http.alternatives.visit(&cx.http.router, request, &mut visit);
    if visited.is_none() && has_stricter_route(cx) {
        report(Finding::Unknown);
    }
}

/// Reports the routes whose `rewrite` can produce `request`, which has the backend's path.
fn examine_rewrite_targets(
    cx: &HeadersContext<'_>,
    request: &RoutedRequest<'_>,
    reported: &mut Vec<Option<usize>>,
    report: &mut dyn FnMut(Finding<'_>),
) {
    for targets in &cx.route.aliases.rewrite_targets {
        let index = Some(targets.index);
        let visited = targets.visit(request, |reading| {
            if !reported.contains(&index)
                && let Some(finding) = compare(cx, index, reading)
                && (defeats_protection(cx, &finding) || !names_target(cx, targets, reading))
                && shares_backend(cx.route, &cx.http.routes[targets.index])
            {
                reported.push(index);
                report(finding);
            }
        });
        if visited.is_none() && has_stricter_route(cx) {
            report(Finding::Unknown);
            return;
        }
    }
}

/// Whether the request's route names one of the `targets`, and so publishes it on purpose.
pub(super) fn names_target(
    cx: &HeadersContext<'_>,
    targets: &RewriteTargets,
    reading: &Reading<'_>,
) -> bool {
    let mut named = cx.route.aliases.named_targets.iter();
    named.any(|path| targets.contains(reading.head, path, &cx.origin.client))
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
    if defeats_protection(cx, finding)
        && (mapping.is_none() || other.aliases.is_whole_backend)
        && other.is_forwarding()
    {
        return true;
    }
    !named_paths(cx, mapping)
        .any(|path| cx.http.router.find_from(reading.head, &path, &cx.origin.client) == index)
}

/// Whether `finding` is a protection, and the request's route is open to all paths of its backend.
/// Such a route names no path on purpose.
fn defeats_protection(cx: &HeadersContext<'_>, finding: &Finding<'_>) -> bool {
    cx.route.aliases.opens_backend && matches!(finding, Finding::Protection { .. })
}

/// Whether the route at `index` sends `reading` through `mapping` to a backend of the request's route.
pub(super) fn serves_same_resource(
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
