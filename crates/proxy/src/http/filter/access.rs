//! Rejects requests that the route does not accept: by method, client address or body size.

use std::net::IpAddr;

use tidegate_http::message::Framing;
use tidegate_limits::Access;

use super::context::HeadersContext;
use crate::http::error::{ProxyError, RequestReason};
use crate::outcome::Reason;
use crate::plan::http_plan::RoutePlan;

/// The access lists of a route and of its parent. A client must pass both.
pub(super) struct RouteAccess {
    route: Access,
    parent: Option<Box<Access>>,
}

impl RouteAccess {
    pub(super) fn new(plan: &RoutePlan, parent: Option<&RoutePlan>) -> Self {
        let restricted = parent.filter(|parent| parent.access != Access::default());
        RouteAccess {
            route: plan.access.clone(),
            parent: restricted.map(|parent| Box::new(parent.access.clone())),
        }
    }

    #[inline]
    pub(super) fn allows(&self, client: IpAddr) -> bool {
        self.route.allows(client) && self.parent.as_ref().is_none_or(|parent| parent.allows(client))
    }
}

pub(in crate::http) struct AccessFilter {
    access: RouteAccess,
    allows_trace: bool,
    max_body: Option<u64>,
}

impl AccessFilter {
    pub(super) fn new(plan: &RoutePlan, parent: Option<&RoutePlan>) -> Self {
        AccessFilter {
            access: RouteAccess::new(plan, parent),
            allows_trace: plan.options.allow_methods.iter().any(|method| method == "TRACE"),
            max_body: plan.options.max_body,
        }
    }

    /// Rejects a disallowed TRACE (405), a denied client address (403), and a declared body above
    /// `max_body` (413).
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
        match (cx.head.body, self.max_body) {
            (Framing::Length(length), Some(max)) if length > max => {
                Err(ProxyError::client(413, RequestReason::BodyTooLarge))
            }
            _ => Ok(()),
        }
    }
}
