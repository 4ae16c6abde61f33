//! Sticky sessions: binds a request to its client's backend, and sets the cookie that records it.
//! The filter also evaluates `hash_by`, which selects the backend of a request without a session.

use std::sync::Arc;

use tidegate_base::common::time;
use tidegate_http::balancing::hash_by::HashInput;
use tidegate_http::forward::client::Scheme;

use super::context::HeadersContext;
use super::response::Response;
use crate::http::request::Request;
use crate::http::route::{Action, Groups, Route};
use crate::http::sticky::{Binding, RequestUrl, SplitCookies};
use crate::upstream::{Pool, SelectionParams, StickyBackend};

/// Reads the request's sticky cookie or hash key, which backend selection uses later.
pub(super) fn on_headers(cx: &HeadersContext<'_>, request: &mut Request) {
    if let Some(hash_by) = &cx.route.options.hash_by {
        request.hash_key = hash_by.key(HashInput {
            head: cx.routed_head,
            path: &cx.route.effective_path(cx.normal_path),
            captures: request.captures.as_deref(),
            client: request.client.ip(),
        });
    }
    let (Some(sticky), Action::Forward(groups)) = (&cx.route.sticky, &cx.route.action) else {
        return;
    };
    let (choice, now) =
        (SelectionParams::for_client(request.client), (time::unix_ms() / 1000) as u32);
    // Groups with weight 0 count, so that the cookie records a move away from a stopped canary.
    if cx.route.parts.pools.len() > 1
        && let Some(cookies) = sticky.read_split_cookies(cx.head.fields, now)
        && let Some(pool) = select_group(cx, groups, &cookies)
    {
        let group = cx.route.group_index(pool);
        request.binding = Some(cookies.into_binding(group, |backend| pool.contains(backend)));
        return;
    }
    let url = RequestUrl { host: cx.head.host, path: cx.head.path };
    let binding = sticky.read_binding(cx.head.fields, url, &choice, now, |backend| {
        groups.pools().any(|pool| pool.contains(backend))
    });
    request.binding = Some(binding);
}

/// Adds the sticky cookie to a backend's response if the client's cookie is missing or outdated.
pub(super) fn on_response(request: &Request, response: &mut Response<'_>) {
    let sticky = request.route.as_ref().and_then(|route| route.sticky.as_ref());
    if let (Some(sticky), Some(binding), Some(head)) =
        (sticky, &request.binding, response.backend_head())
    {
        let (is_secure, worker) = (request.origin().scheme == Scheme::Https, response.worker);
        let url = RequestUrl { host: request.head.host(), path: request.head.path() };
        let values = request.template_values(response.session.identity());
        let nonce = || worker.http.lock().new_cookie_nonce();
        response.is_private |= sticky.set_cookie(
            &mut response.added_headers,
            binding,
            head,
            (url, &values),
            is_secure,
            nonce,
        );
    }
}

/// Selects the backend group for a sticky session. A hash picks a group by weight. A cookie picks
/// the group that contains its backend, or else the group that it names. Returns `None` if there is
/// no cookie, or its group has no weight or no usable backend.
pub(in crate::http) fn sticky_pool<'r>(
    binding: &Binding,
    route: &Route,
    groups: &'r Groups,
) -> Option<&'r Arc<Pool>> {
    if let (Some(hash), None) = (binding.hash(), binding.placement()) {
        return groups.pick_by_hash(hash);
    }
    if let Some(group) = binding.split_group() {
        let pool = groups.pools().find(|pool| route.group_index(pool) == group)?;
        return groups.can_serve(pool).then_some(pool);
    }
    placement_pool(binding.placement()?, route, groups)
}

/// Selects the group of a client that has sticky `cookies`. Routes with the same split agree on the
/// group, so that a client gets a page and its API from the same version.
fn select_group<'r>(
    cx: &HeadersContext<'_>,
    groups: &'r Groups,
    cookies: &SplitCookies,
) -> Option<&'r Arc<Pool>> {
    // Only a client without a usable cookie of this route pays for the scan of the other routes.
    for route in std::iter::once(cx.route).chain(cx.http.routes().map(|route| &**route)) {
        if let (Some(sessions), Action::Forward(other_groups)) = (&route.sticky, &route.action)
            && let Some(placement) = cookies.placement_by(sessions)
            && groups.is_same_split(other_groups)
            && let Some(pool) = placement_pool(placement, cx.route, groups)
        {
            return Some(pool);
        }
    }
    groups.pick(|bound| rand::random_range(0..bound))
}

/// The usable pool for a cookie that names `backend` in `group`.
fn placement_pool<'r>(
    (backend, group): (&StickyBackend, usize),
    route: &Route,
    groups: &'r Groups,
) -> Option<&'r Arc<Pool>> {
    let is_same_group = |pool: &Arc<Pool>| route.group_index(pool) == group;
    // The backend may be in two groups, so the cookie's group comes first.
    let mut found = groups.pools().find(|pool| pool.contains(backend) && is_same_group(pool));
    if found.is_none() {
        // The backend may have moved to another group.
        found = groups.pools().find(|pool| pool.contains(backend));
    }
    if found.is_none() {
        // The backend is gone, but the client stays in its group.
        found = groups.pools().find(|pool| is_same_group(pool));
    }
    found.filter(|pool| groups.can_serve(pool))
}
