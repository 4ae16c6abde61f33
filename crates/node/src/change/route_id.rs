//! The properties by which a route is recognized in another configuration.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tidegate_base::common::{ListenAddr, PoolKey, RuleName, stable_hash};
use tidegate_net::tls::TlsRoute;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::PlaintextAction;
use tidegate_proxy::plan::http_plan::{RouteMatch, RoutePlan};

use super::match_hash::{http_match_text, match_hash, tls_match_text};
use crate::listeners::PortIndex;

/// Identifies a route. Another process may report only some of the properties, and a missing
/// property is equal to no other.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteId {
    pub(crate) name: Option<RouteName>,
    /// Identifies the requests that the route selects within its rule.
    pub(crate) request_hash: Option<u64>,
    /// Identifies the match together with the rule's lowest listen address.
    pub(crate) listener_hash: Option<u64>,
    /// The addresses at which clients reach the route.
    pub(crate) listen: Vec<SocketAddr>,
    /// A UDP route is unrelated to a TCP route on the same address.
    pub(crate) is_udp: bool,
    /// These are the rule's default backends, which have the same match as a route without one.
    pub(crate) is_rule_default: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RouteName {
    /// `web` for a rule's default backends, or `web/api` for an HTTP route.
    Plain(RuleName),
    /// A TLS route has no configured name, so its `label` lists its server name and protocols.
    Tls { rule: RuleName, label: String },
    /// The mirror of `web/api`, or of `web/` for a rule's default backends.
    Mirror(RuleName),
}

impl RouteId {
    /// A route of which only the name is known.
    pub(crate) fn named(name: RouteName) -> Self {
        RouteId { name: Some(name), ..RouteId::default() }
    }

    /// The default backends of `rule`.
    pub(crate) fn default_route(rule: &RuleSpec) -> Self {
        let requests = request_hash(&RouteMatch::default(), &[]);
        let id = Self::in_rule(rule, RouteName::Plain(rule.name.clone()), requests, "");
        RouteId { is_rule_default: true, ..id }
    }

    pub(crate) fn http(rule: &RuleSpec, route: &RoutePlan) -> Self {
        let name = RouteName::Plain(PoolKey::route(&rule.name.0, &route.name).to_name());
        let requests = request_hash(&route.matches, &[]);
        Self::in_rule(rule, name, requests, &http_match_text(&route.matches))
    }

    pub(crate) fn tls(rule: &RuleSpec, route: &TlsRoute) -> Self {
        let server_name = route.server_name.as_deref().unwrap_or_default();
        // The label is part of the stored pool layout.
        let label = format!("{server_name} {}", route.alpn.join(&b',').escape_ascii());
        let name = RouteName::Tls { rule: rule.name.clone(), label };
        let hosts = route.server_name.iter().cloned().collect();
        let requests = request_hash(&RouteMatch { hosts, ..RouteMatch::default() }, &route.alpn);
        Self::in_rule(rule, name, requests, &tls_match_text(route))
    }

    pub(crate) fn is_mirror(&self) -> bool {
        matches!(self.name, Some(RouteName::Mirror(_)))
    }

    pub(crate) fn ports(&self) -> BTreeSet<u16> {
        self.listen.iter().map(SocketAddr::port).collect()
    }

    /// Whether a client can reach both routes at one address.
    pub(crate) fn shares_address(&self, other: &RouteId) -> bool {
        if self.is_udp != other.is_udp {
            return false;
        }
        // Most rules have one address, which needs no index.
        if let [only] = other.listen[..] {
            return self
                .listen
                .iter()
                .any(|address| ListenAddr(only).overlaps(ListenAddr(*address)));
        }
        let index = PortIndex::new(other.listen.iter().copied().map(ListenAddr));
        self.listen.iter().any(|address| index.overlaps(ListenAddr(*address)))
    }

    fn in_rule(rule: &RuleSpec, name: RouteName, request_hash: u64, match_text: &str) -> Self {
        let is_udp = rule.udp.is_some();
        let mut listen = rule.listen.clone();
        if rule.plaintext.as_ref().is_some_and(|plan| plan.action == PlaintextAction::Serve) {
            listen.extend(rule.plaintext_listeners());
        }
        RouteId {
            name: Some(name),
            request_hash: Some(request_hash),
            listener_hash: Some(match_hash(&rule.listen, is_udp, match_text)),
            listen,
            is_udp,
            is_rule_default: false,
        }
    }
}

/// Hashes a match. The two processes of an upgrade compare this hash, so it must never change.
pub(crate) fn request_hash(matches: &RouteMatch, alpn: &[Vec<u8>]) -> u64 {
    let hash = stable_hash(0, http_match_text(matches).as_bytes());
    alpn.iter().fold(hash, |hash, protocol| stable_hash(hash, protocol))
}
