//! Finds the [`RequestSets`] that contain a request under any reading that the ambiguity check
//! considers for routes.

use std::collections::BTreeSet;

use tidegate_http::route::{Reading, RequestSet, RequestSets, RoutedRequest};

use super::other_hosts::{OtherHosts, shares_backend};
use super::rewritten::{
    named_paths, names_target, serves_same_resource, with_backend_request, with_public_request,
};
use super::{Finding, path_interpretations, routed_request};
use crate::http::filter::context::HeadersContext;
use crate::http::rule::outranked::OutrankedRoutes;

/// The sets that contain a request.
pub(in crate::http) struct FoundSets {
    pub(in crate::http) indexes: BTreeSet<usize>,
    /// `false` if sets may be missing, because the readings cannot be listed.
    pub(in crate::http) is_complete: bool,
}

/// Finds the `sets` of `block` entries that contain the request, or the resource that its backend
/// would serve.
pub(in crate::http) fn find_sets(cx: &HeadersContext<'_>, sets: &RequestSets) -> FoundSets {
    search(cx, sets, cx.route.aliases.opens_backend)
}

/// `defeats_protection` means that the `sets` are protections, and that the request's route is open to
/// all paths of its backend. Such a route names no path on purpose.
fn search(cx: &HeadersContext<'_>, sets: &RequestSets, defeats_protection: bool) -> FoundSets {
    let paths = path_interpretations(cx);
    let (mut indexes, mut other_hosts) = (BTreeSet::new(), OtherHosts::default());
    let mut is_reachable = |_: &RequestSet, reading: &Reading<'_>| {
        reading.head.host == cx.head.host
            || other_hosts.can_reach(cx, selected(cx, reading), reading)
    };
    let request = routed_request(cx, paths.as_deref().unwrap_or_default());
    let is_complete = sets.find_all(&request, &mut is_reachable, &mut indexes) && paths.is_some();
    let mut found = FoundSets { indexes, is_complete };
    if !cx.route.aliases.mappings.is_empty() || !cx.route.aliases.rewrite_targets.is_empty() {
        with_backend_request(cx, |backend| {
            found.add_by_prefixes(cx, sets, backend, defeats_protection);
            found.add_by_rewrites(cx, sets, backend, defeats_protection);
        });
    }
    found
}

/// Reports each limited route that loses the request, and shares a backend with the request's route.
#[inline(never)]
pub(super) fn examine_outranked(
    cx: &HeadersContext<'_>,
    outranked: &OutrankedRoutes,
    report: &mut dyn FnMut(Finding<'_>),
) {
    // The caller reports a request whose readings cannot be listed.
    for set in search(cx, &outranked.sets, false).indexes {
        let index = outranked.routes[set];
        let route = &*cx.http.routes[index];
        if route.adds_limits_to(cx.route) && shares_backend(cx.route, route) {
            report(Finding::Outranked { index, route });
        }
    }
}

impl FoundSets {
    /// Adds the sets that contain a public path which a route's prefixes turn into the `backend`'s path.
    fn add_by_prefixes(
        &mut self,
        cx: &HeadersContext<'_>,
        sets: &RequestSets,
        backend: &RoutedRequest<'_>,
        defeats_protection: bool,
    ) {
        for mapping in cx.route.aliases.mappings.iter().map(Option::as_ref) {
            let mut is_unintended = |set: &RequestSet, reading: &Reading<'_>| {
                let index = selected(cx, reading);
                let is_exposed = defeats_protection
                    && cx.http.route_at(index).is_some_and(|other| {
                        (mapping.is_none() || other.aliases.is_whole_backend)
                            && other.is_forwarding()
                    });
                // A route that rewrites `/health` to `/admin/health` publishes that path on purpose.
                let is_published = !is_exposed
                    && named_paths(cx, mapping)
                        .any(|path| set.contains(reading.head, &path, &cx.origin.client));
                !is_published && serves_same_resource(cx, mapping, index, reading)
            };
            with_public_request(backend, mapping, |request| {
                self.is_complete &= sets.find_all(request, &mut is_unintended, &mut self.indexes);
            });
        }
    }

    /// Adds a set that contains the public paths of a route whose `rewrite` produces the `backend`'s path.
    fn add_by_rewrites(
        &mut self,
        cx: &HeadersContext<'_>,
        sets: &RequestSets,
        backend: &RoutedRequest<'_>,
        defeats_protection: bool,
    ) {
        for targets in &cx.route.aliases.rewrite_targets {
            if targets.blocked_samples.is_empty() {
                continue;
            }
            let visited = targets.visit(backend, |reading| {
                if (defeats_protection || !names_target(cx, targets, reading))
                    && shares_backend(cx.route, &cx.http.routes[targets.index])
                {
                    self.indexes.extend(sets.first(
                        reading.head,
                        &targets.blocked_samples,
                        &cx.origin.client,
                    ));
                }
            });
            self.is_complete &= visited.is_some();
        }
    }
}

/// The index of the route that `reading` selects.
fn selected(cx: &HeadersContext<'_>, reading: &Reading<'_>) -> Option<usize> {
    cx.http.router.find_from(reading.head, reading.path, &cx.origin.client)
}
