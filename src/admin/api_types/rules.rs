//! Rules and their routes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cache::CacheStats;
use super::requests::Requests;

/// `GET /api/v1/rules`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    /// The node that the counters belong to; empty if it runs an older version.
    #[serde(default)]
    pub node: String,
    /// In configuration order.
    pub rules: Vec<Rule>,
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Name.
    pub name: String,
    /// Listeners.
    pub listen: Vec<String>,
    /// Balancing policy, as in the configuration.
    pub balance: String,
    /// Open client connections.
    pub active: u64,
    /// Connections accepted since start.
    pub connections: u64,
    /// Open HTTP/2 client connections; `None` for TCP rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http2: Option<u64>,
    /// Closed connections by reason.
    pub outcomes: BTreeMap<String, u64>,
    /// Bytes from clients.
    pub bytes_up: u64,
    /// Bytes to clients.
    pub bytes_down: u64,
    /// Available backends.
    pub backends_up: usize,
    /// All backends.
    pub backends_total: usize,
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
    pub cache: Option<CacheStats>,
}

/// One route of a rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Name.
    pub name: String,
    /// The route's request counters.
    #[serde(flatten)]
    pub requests: Requests,
    /// The weight of each backend group, by its pool name in `GET /api/v1/backends`. Empty if the
    /// route has a single group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
}
