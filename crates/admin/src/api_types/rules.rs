//! Rules and their routes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::common::PoolKey;

use super::cache::CacheStats;
use super::requests::Requests;

/// `GET /api/v1/rules`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rules {
    /// The node that the counters belong to.
    #[serde(default)]
    pub node: String,
    /// In configuration order.
    pub rules: Vec<Rule>,
}

/// One rule.
/// Only HTTP rules have `http2`, `routes` and the request fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rule {
    /// Name.
    pub name: String,
    /// Listeners.
    pub listen: Vec<String>,
    /// The further listeners of `tls.plaintext`, which accept plain HTTP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plaintext_listen: Vec<String>,
    /// Whether this is a UDP rule. Its connections are flows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
    /// Balancing policy, as in the configuration.
    pub balance: String,
    /// Open client connections.
    pub active: u64,
    /// Connections accepted since start.
    pub connections: u64,
    /// Open HTTP/2 client connections; `None` for TCP rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "u64"))]
    pub http2: Option<u64>,
    /// Open HTTP/3 client connections; `None` for rules without `http3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "u64"))]
    pub http3: Option<u64>,
    /// Closed connections by reason.
    pub outcomes: BTreeMap<String, u64>,
    /// Bytes from clients.
    pub bytes_up: u64,
    /// Bytes to clients.
    pub bytes_down: u64,
    /// Available backends, and the standbys of their pools.
    pub backends_up: usize,
    /// All backends. Both counts leave out the pools that only groups with weight 0 use.
    pub backends_total: usize,
    /// The upstreams that the rule and its routes use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<String>,
    /// For each upstream with groups that the rule uses, the weight of each upstream that it lists.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub upstream_groups: BTreeMap<String, BTreeMap<String, u32>>,
    /// Whether the rule is below its panic threshold and uses all backends.
    pub panic: bool,
    /// The requests of all routes; `None` for TCP rules.
    #[serde(flatten, default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Requests>,
    /// Requests by route, in configuration order. The unnamed route is the rule's own backends, and
    /// `#none` counts requests for which no route was selected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// `None` if no route of the rule has a cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "CacheStats"))]
    pub cache: Option<CacheStats>,
}

impl Rule {
    /// The protocol, as in the configuration.
    pub fn protocol(&self) -> &'static str {
        match (self.udp, &self.requests) {
            (true, _) => "udp",
            // Only HTTP rules report request counters.
            (false, Some(_)) => "http",
            (false, None) => "tcp",
        }
    }

    /// The listen addresses for display. UDP addresses end in `/udp`, and HTTP/3 adds `+h3`.
    pub fn listen_text(&self) -> String {
        let suffix = match (self.udp, self.http3) {
            (true, _) => "/udp",
            (false, Some(_)) => "+h3",
            (false, None) => "",
        };
        let addresses = self.listen.iter().map(|address| format!("{address}{suffix}"));
        let plaintext =
            self.plaintext_listen.iter().map(|address| format!("{address} (plaintext)"));
        addresses.chain(plaintext).collect::<Vec<_>>().join(", ")
    }
}

/// One route of a rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Route {
    /// Empty for the rule's own backends, and `#none` for requests that took no route.
    pub name: String,
    /// The hosts that the route matches; omitted if it matches any host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The route's request counters.
    #[serde(flatten)]
    pub requests: Requests,
    /// The upstream of each group, or `None` for inline backends. Empty if the route uses none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<Option<String>>,
    /// The weight of each backend group, by its pool name in `GET /api/v1/backends`. Empty if the
    /// route has a single group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
    /// `None` if the route has no mirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Box<MirrorComparison>"))]
    pub mirror: Option<Box<MirrorComparison>>,
}

impl Route {
    /// `rule/route`, or `rule` for the rule's own backends.
    pub(crate) fn full_name(&self, rule: &Rule) -> String {
        match &*self.name {
            "" => rule.name.clone(),
            name => PoolKey::route(&rule.name, name).to_string(),
        }
    }
}

/// The results of the requests that a route has mirrored. Latencies end at the response headers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MirrorComparison {
    /// The name of the mirror's pool in `GET /api/v1/backends`.
    pub pool: String,
    /// The responses that clients received.
    pub primary: Requests,
    /// The mirror's responses to the same requests.
    pub mirror: Requests,
    /// Copies whose status class differed from the primary's.
    pub mismatches: u64,
    /// Sampled requests that were not mirrored, by reason.
    pub dropped: BTreeMap<String, u64>,
}
