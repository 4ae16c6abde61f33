//! Decides whether a reading that names another host matters. A backend cannot serve a site that only
//! other backends host.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_http::message::RequestHead;
use tidegate_http::message::authority::Authority;
use tidegate_http::route::Reading;
use tidegate_http::route::overrides::is_override;

use crate::http::filter::context::HeadersContext;
use crate::http::route::Route;

/// The routes that are known to share no backend with the route of one request.
#[derive(Default)]
pub(super) struct OtherHosts(Vec<Option<usize>>);

impl OtherHosts {
    /// Whether the request's backend may also serve the other host that `reading` names. `index` is
    /// the route for that host. Routes without a common backend are remembered, so that each is
    /// compared only once.
    pub(super) fn can_reach(
        &mut self,
        cx: &HeadersContext<'_>,
        index: Option<usize>,
        reading: &Reading<'_>,
    ) -> bool {
        if is_auth_request(cx) {
            return false;
        }
        if is_same_site(cx, reading) {
            return true;
        }
        let index = forwarding_index(cx, index, reading);
        if self.0.contains(&index) {
            return false;
        }
        // If no route forwards such requests, any backend may have the hidden resource.
        let is_shared = cx.http.route_at(index).is_none_or(|other| shares_backend(cx.route, other));
        if !is_shared {
            self.0.push(index);
        }
        is_shared
    }
}

/// The route whose backends have the resource of `reading`, which selects the route at `index`. A route
/// with a local response hides the backends that would otherwise get its requests.
pub(super) fn forwarding_index(
    cx: &HeadersContext<'_>,
    index: Option<usize>,
    reading: &Reading<'_>,
) -> Option<usize> {
    let is_forwarding = |index: usize| cx.http.routes[index].is_forwarding();
    if index.is_none_or(is_forwarding) {
        return index;
    }
    cx.http.router.find_where(reading.head, reading.path, &cx.origin.client, is_forwarding)
}

/// Whether the request's backend serves the host of `reading` too: the hosts differ only in their
/// ports, or the request's route lists both.
fn is_same_site(cx: &HeadersContext<'_>, reading: &Reading<'_>) -> bool {
    if host_name(cx.head.host).eq_ignore_ascii_case(host_name(reading.head.host)) {
        return true;
    }
    let is_matched_route = |index: usize| std::ptr::eq(&*cx.http.routes[index], cx.route);
    let matches_host = |host: &str| {
        let head = RequestHead { host, ..*cx.routed_head };
        cx.http
            .router
            .find_where(&head, cx.normal_path, &cx.origin.client, is_matched_route)
            .is_some()
    };
    // A route that matches even an empty host has no host condition.
    matches_host(reading.head.host) && !matches_host("")
}

pub(super) fn host_name(authority: &str) -> &str {
    Authority::parse(authority.as_bytes())
        .map_or(authority, |parsed| parsed.host)
        .trim_end_matches('.')
}

/// Whether the request queries one of the rule's auth services. Its forwarded host then describes the
/// request to authorize, and does not select a resource.
fn is_auth_request(cx: &HeadersContext<'_>) -> bool {
    let head = cx.head;
    if !cx.origin.trusted
        || head.method != "GET"
        || head.fields.iter().any(|field| is_override(field.name))
    {
        return false;
    }
    let url = match head.query {
        Some(query) => [head.host, head.path, "?", query].concat(),
        None => [head.host, head.path].concat(),
    };
    cx.http.auth_urls.contains(&url)
}

/// Whether the routes currently have a pool, a backend name or a backend address in common.
pub(super) fn shares_backend(one: &Route, other: &Route) -> bool {
    let (pools, others) = (&one.parts.pools, &other.parts.pools);
    if pools.iter().any(|pool| others.iter().any(|other| Arc::ptr_eq(pool, other))) {
        return true;
    }
    // Pools of one backend list start with the same member, which avoids building the sets below.
    if let (Some(pool), Some(other)) = (pools.first(), others.first())
        && let (Some((name, _)), Some((other, _))) =
            (pool.members().first(), other.members().first())
        && name == other
    {
        return true;
    }
    let (names, addresses): (HashSet<_>, HashSet<_>) =
        pools.iter().flat_map(|pool| pool.members()).unzip();
    others.iter().flat_map(|pool| pool.members()).any(|(name, address)| {
        let is_resolved = address.tcp().is_none_or(|address| !address.ip().is_unspecified());
        names.contains(&name) || is_resolved && addresses.contains(&address)
    })
}
