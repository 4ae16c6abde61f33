//! Sticky sessions: binds a request to its client's backend, and sets the cookie that records it.
//! The filter also evaluates `hash_by`, which selects the backend of a request without a session.

use std::sync::Arc;

use crate::base::time;
use crate::http::client::Scheme;
use crate::http::hash_by::HashInput;
use crate::proxy::http::request::Request;
use crate::proxy::http::route::{Action, Groups, Route};
use crate::proxy::http::sticky::{Binding, RequestUrl};
use crate::upstream::{Pool, SelectionParams};

use super::context::HeadersContext;
use super::response::Response;

/// Reads the request's sticky cookie or hash key, which backend selection uses later.
pub(super) fn on_headers(cx: &HeadersContext<'_>, request: &mut Request) {
    if let Some(hash_by) = &cx.route.options.hash_by {
        request.hash_key = hash_by.key(HashInput {
            head: cx.routed_head,
            path: cx.normal_path,
            captures: request.captures.as_deref(),
            client: request.client.ip(),
        });
    }
    let (Some(sticky), Action::Forward(groups)) = (&cx.route.sticky, &cx.route.action) else {
        return;
    };
    let (choice, now) =
        (SelectionParams::for_client(request.client), (time::unix_ms() / 1000) as u32);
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
pub(in crate::proxy::http) fn sticky_pool<'r>(
    binding: &Binding,
    route: &Route,
    groups: &'r Groups,
) -> Option<&'r Arc<Pool>> {
    if let (Some(mut hash), None) = (binding.hash(), binding.placement()) {
        return groups.pick(|bound| {
            let index = ((hash >> 32) * u64::from(bound)) >> 32;
            hash = hash.rotate_left(32);
            index as u32
        });
    }
    let (backend, group) = binding.placement()?;
    let is_same_group = |pool: &&Arc<Pool>| route.group_index(pool) == group;
    let pools_with_backend = || groups.pools().filter(|pool| pool.contains(backend));
    // The backend may be in two groups, may have moved to another group, or may be gone.
    let pool = pools_with_backend().find(is_same_group).or_else(|| pools_with_backend().next());
    pool.or_else(|| groups.pools().find(is_same_group)).filter(|pool| pool.has_available_backend())
}
