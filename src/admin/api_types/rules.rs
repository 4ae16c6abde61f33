//! Rules and their routes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::requests::Requests;

/// `GET /api/v1/rules`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    /// The node that the counters belong to; empty if it runs an older version.
    #[serde(default)]
    pub node: String,
    /// In the order of the file.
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
    /// Live connections.
    pub active: u64,
    /// Connections accepted since start.
    pub connections: u64,
    /// Live connections of HTTP/2; `None`: it reads no requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http2: Option<u64>,
    /// Ended sessions by reason.
    pub outcomes: BTreeMap<String, u64>,
    /// Bytes from clients.
    pub bytes_up: u64,
    /// Bytes to clients.
    pub bytes_down: u64,
    /// Backends that can be used, of `backends_total`.
    pub backends_up: usize,
    /// All backends.
    pub backends_total: usize,
    /// Whether too few are healthy and all are used.
    pub panic: bool,
    /// Its requests, all together; `None`: it reads none.
    #[serde(flatten, default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Requests>,
    /// The same by route, in the order of the file; one without a name stands for the rule's own
    /// backends, and `#none` for requests that took no route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
}

/// One route of a rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Name.
    pub name: String,
    /// Its requests.
    #[serde(flatten)]
    pub requests: Requests,
    /// The weights of its groups of backends, by the names that `GET /api/v1/backends` has for them; none where there is one
    /// group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
}
