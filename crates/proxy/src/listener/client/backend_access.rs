//! Determines which backends a client may use, from its TLS route and identity, and builds the
//! PROXY header that describes the client to them.

use std::sync::Arc;

use tidegate_base::common::{BackendSocket, Endpoint, Identity, time};
use tidegate_limits::{Destination, Permission};
use tidegate_net::tls::{TlsRoute, route};
use tidegate_net::{HeaderVersion, ProxyInfo, ProxyTlsInfo, write_header};

use super::Authenticated;
use crate::listener::handshake;
use crate::listener::pending_close::PendingClose;
use crate::outcome::{Outcome, Reason, Side};
use crate::plan::RuleSpec;
use crate::rule::Rule;
use crate::session_record::SessionRecord;
use crate::upstream::Pool;

/// The log target, which `log.level` filters can name.
const LOG_TARGET: &str = "tidegate::proxy::life";

impl Authenticated {
    fn server_name(&self) -> Option<&str> {
        self.client_tls.as_ref()?.server_name.as_deref()
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.client_tls.as_ref()?.identity.as_ref()
    }

    /// The route that matches the client's SNI name and ALPN protocols. `None` selects the rule's
    /// default backends.
    pub(crate) fn route<'a>(&self, record: &'a SessionRecord) -> Option<&'a TlsRoute> {
        let offered_alpn = self.client_tls.as_ref().map_or(&[][..], |client_tls| &client_tls.alpn);
        route::route(&record.rule.tls.as_ref()?.routes, self.server_name(), offered_alpn)
    }

    /// The pool that serves the client's TLS route. Among groups, it is the first one to try.
    pub(crate) fn pool<'a>(&self, record: &'a SessionRecord) -> &'a Arc<Pool> {
        let rule = &record.rule;
        if rule.tls_pools.is_empty() && rule.groups.is_empty() {
            return &rule.pool;
        }
        let (route, client) = (self.route(record), self.admitted.client.address);
        let picked = rule.groups_of(route).and_then(|groups| groups.pick_for_client(client, &[]));
        picked.or_else(|| rule.tls_pool(route?)).unwrap_or(&rule.pool)
    }

    /// Whether `route` leads to the backend configured as `name`, and the client's identity is
    /// authorized to use it.
    pub(crate) fn may_use_backend(
        &self,
        record: &SessionRecord,
        route: Option<&TlsRoute>,
        name: &Endpoint,
        address: &BackendSocket,
    ) -> bool {
        is_usable_backend(&record.rule, route, self.identity(), name, address)
    }

    /// Builds the PROXY header for a backend. `alpn_override` replaces the protocol negotiated with
    /// the client.
    pub(crate) fn proxy_header(
        &self,
        version: HeaderVersion,
        alpn_override: Option<&[u8]>,
    ) -> Vec<u8> {
        let client = &self.admitted.client;
        let source = client.address.0;
        let local_address = || client.peer.0.stream.local_addr().unwrap_or(source);
        let client_tls = self.client_tls.as_deref();
        let identity = self.identity();
        let session = client_tls.and_then(|client_tls| client_tls.session.as_ref());
        // With passthrough there is no session, because the backend negotiates the protocol.
        let negotiated = session.and_then(|session| session.agreed().alpn_protocol());
        let alpn = alpn_override.or(negotiated);
        let cipher = session.and_then(|session| session.cipher());
        let tls = session.map(|session| ProxyTlsInfo {
            version: session.version(),
            cipher: cipher.as_deref(),
            common_name: identity.and_then(|identity| identity.common_name.as_deref()),
            verified: identity.is_some(),
            resumed: session.resumed(),
        });
        let destination = client.destination.unwrap_or_else(local_address);
        let server_name = self.server_name();
        write_header(version, &ProxyInfo { source, destination, server_name, alpn, tls })
    }

    /// Rejects a client that may use no backend, because either no route matches or its identity is
    /// not authorized.
    pub(crate) fn reject_without_backend(self, record: &mut SessionRecord) -> PendingClose {
        let route = self.route(record);
        let is_routed = |name: &Endpoint| routes_to_backend(route, &record.rule.plan, name);
        let pool = self.pool(record);
        let members = pool.members();
        let configured = pool.plan().backends.iter().map(|backend| &backend.address);
        if !configured.chain(members.iter().map(|(name, _)| name)).any(is_routed) {
            let passthrough =
                self.client_tls.as_ref().is_some_and(|client_tls| client_tls.session.is_none());
            if passthrough && let Some(tls) = &record.rule.tls {
                let server_name_matched =
                    tls.routes.iter().any(|route| route.matches_name(self.server_name()));
                handshake::send_no_route_alert(
                    &self.admitted.client.peer.0.stream,
                    server_name_matched,
                );
            }
            return self.reject(Outcome::new(Reason::NoRoute, Side::Client));
        }
        if let Some(authorization) = &record.rule.authorization {
            let route = route_name(route);
            // Log an explicit deny entry if one matched, even if the default denied other backends.
            let deny_entry = members.iter().find_map(|(name, address)| {
                let destination =
                    Destination { name, address: address.tcp_or_unspecified(), route };
                let entry = authorization.judge(self.identity(), destination).rule?;
                if is_routed(name) { Some(entry) } else { None }
            });
            let denied_by: Box<str> = deny_entry.map_or("default", |rule| &rule.text).into();
            if let Some(suppressed) = record.rule.stats.throttle_warning(time::unix_ms()) {
                tracing::warn!(
                    target: LOG_TARGET,
                    rule = %record.rule.plan.name,
                    client = %record.client,
                    identity = record.identity().unwrap_or("none"),
                    by = &*denied_by,
                    unsaid = suppressed,
                    "client is not authorized for any backend"
                );
            }
            record.tls.get_or_insert_default().denied_by = Some(denied_by);
        }
        self.reject(Outcome::new(Reason::NotAuthorized, Side::Client))
    }
}

/// Whether a client with this TLS `route` and `identity` may use a backend of `rule`.
pub(crate) fn is_usable_backend(
    rule: &Rule,
    route: Option<&TlsRoute>,
    identity: Option<&Identity>,
    name: &Endpoint,
    address: &BackendSocket,
) -> bool {
    if !routes_to_backend(route, &rule.plan, name) {
        return false;
    }
    let Some(authorization) = &rule.authorization else { return true };
    let destination =
        Destination { name, address: address.tcp_or_unspecified(), route: route_name(route) };
    authorization.judge(identity, destination).permission == Permission::Allow
}

/// The name by which authorization entries refer to a route.
fn route_name(route: Option<&TlsRoute>) -> Option<&str> {
    route?.server_name.as_deref()
}

/// Whether the TLS `route` leads to the backend configured as `name`. Without a route, every backend
/// qualifies except those that are reserved for routes.
pub(crate) fn routes_to_backend(
    route: Option<&TlsRoute>,
    plan: &RuleSpec,
    name: &Endpoint,
) -> bool {
    match route {
        // A route to an upstream lists no backends, and uses its whole pool.
        Some(route) if route.backends.is_empty() => !plan.tls_pools.is_empty(),
        Some(route) => route.backends.contains(name),
        None => {
            let mut routed_backends = plan.pool.backends.iter().filter(|backend| backend.routed);
            !routed_backends.any(|backend| backend.address == *name)
        }
    }
}
