//! Determines which backends a client may use, from its TLS route and identity, and builds the
//! PROXY header that describes the client to them.

use std::net::SocketAddr;

use crate::base::{Endpoint, Identity, time};
use crate::net::tls::{TlsRoute, route};
use crate::net::{HeaderVersion, ProxyInfo, ProxyTlsInfo, write_header};
use crate::proxy::listener::handshake;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::plan::RulePlan;
use crate::proxy::refusal::Refusal;
use crate::proxy::session_record::SessionRecord;
use crate::traffic::{Destination, Permission};

use super::Authenticated;

/// The log target, which `log.level` filters can name.
const LOG: &str = "tidegate::proxy::life";

impl Authenticated {
    fn server_name(&self) -> Option<&str> {
        self.client_tls.as_ref()?.server_name.as_deref()
    }

    pub(in crate::proxy) fn identity(&self) -> Option<&Identity> {
        self.client_tls.as_ref()?.identity.as_ref()
    }

    /// The route that matches the client's SNI name and ALPN protocols. `None` selects the rule's
    /// default backends.
    pub(in crate::proxy) fn route<'a>(&self, record: &'a SessionRecord) -> Option<&'a TlsRoute> {
        let offered = self.client_tls.as_ref().map_or(&[][..], |client_tls| &client_tls.alpn);
        route::route(&record.rule.tls.as_ref()?.routes, self.server_name(), offered)
    }

    /// Whether `route` leads to the backend configured as `name`, and the client's identity is
    /// authorized to use it.
    pub(in crate::proxy) fn may_use(
        &self,
        record: &SessionRecord,
        route: Option<&TlsRoute>,
        name: &Endpoint,
        address: SocketAddr,
    ) -> bool {
        if !leads_to(route, &record.rule.plan, name) {
            return false;
        }
        let Some(authorization) = &record.rule.authorization else { return true };
        let destination = Destination { name, address, route: name_of(route) };
        authorization.judge(self.identity(), destination).permission == Permission::Allow
    }

    /// The PROXY header for a backend. `spoken` overrides the protocol negotiated with the
    /// client.
    pub(in crate::proxy) fn proxy_header(
        &self,
        version: HeaderVersion,
        spoken: Option<&[u8]>,
    ) -> Vec<u8> {
        let client = &self.admitted.client;
        let source = client.address.0;
        let local = || client.peer.0.stream.local_addr().unwrap_or(source);
        let client_tls = self.client_tls.as_deref();
        let identity = self.identity();
        let session = client_tls.and_then(|client_tls| client_tls.session.as_ref());
        // With passthrough there is no session, because the backend negotiates the protocol.
        let agreed = session.and_then(|session| session.agreed().alpn_protocol());
        let alpn = spoken.or(agreed);
        let cipher = session.and_then(|session| session.cipher());
        let tls = session.map(|session| ProxyTlsInfo {
            version: session.version(),
            cipher: cipher.as_deref(),
            common_name: identity.and_then(|identity| identity.common_name.as_deref()),
            verified: identity.is_some(),
            resumed: session.resumed(),
        });
        let destination = client.destination.unwrap_or_else(local);
        let server_name = self.server_name();
        write_header(version, &ProxyInfo { source, destination, server_name, alpn, tls })
    }

    /// Rejects a client that may use no backend, because either no route matches or its identity is
    /// not authorized.
    pub(in crate::proxy) fn refuse_without_backend(self, record: &mut SessionRecord) -> Refusal {
        let route = self.route(record);
        let routed = |name: &Endpoint| leads_to(route, &record.rule.plan, name);
        let members = record.rule.pool.members();
        let configured = record.rule.pool.plan().backends.iter().map(|backend| &backend.address);
        if !configured.chain(members.iter().map(|(name, _)| name)).any(routed) {
            let passthrough =
                self.client_tls.as_ref().is_some_and(|client_tls| client_tls.session.is_none());
            if let Some(tls) = record.rule.tls.as_ref().filter(|_| passthrough) {
                let known = tls.routes.iter().any(|route| route.matches_name(self.server_name()));
                handshake::send_no_route_alert(&self.admitted.client.peer.0.stream, known);
            }
            return self.refuse(Outcome::new(Reason::NoRoute, Side::Client));
        }
        if let Some(authorization) = &record.rule.authorization {
            let route = name_of(route);
            // Prefer to log an explicit deny entry over the default, which may have denied the
            // others.
            let by = members.iter().find_map(|(name, address)| {
                let destination = Destination { name, address: *address, route };
                authorization.judge(self.identity(), destination).rule.filter(|_| routed(name))
            });
            let by: Box<str> = by.map_or("default", |rule| &rule.text).into();
            if let Some(unsaid) = record.rule.stats.may_warn(time::unix_ms()) {
                tracing::warn!(
                    target: LOG,
                    rule = %record.rule.plan.name,
                    client = %record.client,
                    identity = record.identity().unwrap_or("none"),
                    by = &*by,
                    unsaid,
                    "client is not authorized for any backend"
                );
            }
            record.tls.get_or_insert_default().denied_by = Some(by);
        }
        self.refuse(Outcome::new(Reason::NotAuthorized, Side::Client))
    }
}

/// The name by which authorization entries refer to a route.
fn name_of(route: Option<&TlsRoute>) -> Option<&str> {
    route?.server_name.as_deref()
}

/// Whether `route`, or the default if there is none, leads to the backend configured as `name`.
fn leads_to(route: Option<&TlsRoute>, plan: &RulePlan, name: &Endpoint) -> bool {
    match route {
        Some(route) => route.backends.contains(name),
        None => {
            let mut routed = plan.pool.backends.iter().filter(|backend| backend.routed);
            !routed.any(|backend| backend.address == *name)
        }
    }
}
