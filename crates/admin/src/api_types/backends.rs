//! Backends and their health check results.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::requests::Requests;
#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/backends`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Backends {
    /// Ordered by rule, then as in the configuration.
    pub backends: Vec<Backend>,
    /// The Kubernetes and Consul services that this node watches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<DiscoveredService>,
}

impl Backends {
    /// Names the backends that are down, if there are any. Idle backends are left out.
    pub fn down_summary(&self) -> Option<String> {
        let down = self.backends.iter().filter(|backend| backend.state == "down" && !backend.idle);
        let addresses =
            std::collections::BTreeSet::from_iter(down.map(|backend| backend.address.as_str()));
        let subject = match addresses.len() {
            0 => return None,
            1 => "1 backend is".to_owned(),
            count => format!("{count} backends are"),
        };
        let names = crate::humanize::short_list(addresses);
        Some(format!("{subject} down ({names}); `tidegate backends` shows why"))
    }
}

/// A service whose instances are backends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DiscoveredService {
    /// The `name` of its backends, such as `consul:web`.
    pub name: String,
    /// False while an error keeps the instances from being updated.
    pub ok: bool,
    /// Instances in use, including draining ones.
    pub instances: u64,
    /// Instances with an unusable address.
    pub ignored: u64,
    /// Seconds since the API last confirmed the instances; `None` without a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "f64"))]
    pub age_s: Option<f64>,
    /// The current error or warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub problem: Option<String>,
}

/// One backend of one pool.
/// Only backends of HTTP rules have the request fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Backend {
    /// The pool: `rule`, `rule/route` or `upstream:NAME`.
    pub rule: String,
    /// The name of the upstream, if the pool is an upstream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub upstream: Option<String>,
    /// The backend's `name` in the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub label: Option<String>,
    /// Resolved address.
    pub address: String,
    /// The configured hostname or address.
    pub name: String,
    /// `up`, `standby`, `down`, `drain` or `ejected`; `down` before the first result.
    #[cfg_attr(test, schemars(with = "schema_types::BackendState"))]
    pub state: String,
    /// Configured weight.
    pub weight: u32,
    /// The configured or discovered zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub zone: Option<String>,
    /// Whether it is used only when no primary backend is available.
    pub backup: bool,
    /// Whether only groups with weight 0 use its pool. Its failure is then no problem.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    /// Active connections from this node.
    pub active: u64,
    /// Active connections from all nodes, using each peer's last report.
    #[serde(default)]
    pub cluster_active: u64,
    /// Current limit on concurrent connections or HTTP requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "u32"))]
    pub limit: Option<u32>,
    /// Connections from this node since startup.
    pub connections: u64,
    /// Failed connection attempts.
    pub connect_failures: u64,
    /// This node's requests and their time to first byte; `None` for TCP rules.
    #[serde(flatten, default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Requests>,
    /// Description of the last health check result; empty before the first check.
    pub last_check: String,
    /// The result (`up` or `down`) from each node that checks the backend, by node name.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, schema_types::Vote>"))]
    pub votes: BTreeMap<String, String>,
    /// The same results with details.
    #[serde(default)]
    pub opinions: BTreeMap<String, CheckResult>,
    /// Whether this node checks the backend. If not, it follows the majority of the nodes that do.
    #[serde(default)]
    pub checked_here: bool,
    /// The circuit breaker state, if a breaker is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Circuit"))]
    pub circuit: Option<Circuit>,
    /// Set while this node has ejected the backend. An open circuit appears in `circuit` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Ejection"))]
    pub ejection: Option<Ejection>,
}

impl Backend {
    /// The ejection, unless a drain determines the state.
    pub(crate) fn shown_ejection(&self) -> Option<&Ejection> {
        if self.state == "ejected" { self.ejection.as_ref() } else { None }
    }

    /// Seconds for which the backend has been in the state `verdict` (`up` or `down`). Returns the
    /// longest duration that a majority of the nodes with that health check result support.
    ///
    /// A single node may have missed a brief change, or may be partitioned from the backend. A node
    /// that still has its first result (`seq` is 1) may have started recently, so it never counts
    /// against a longer duration.
    pub fn time_in_state(&self, verdict: &str) -> Option<f64> {
        let matching_results = || self.opinions.values().filter(|result| result.verdict == verdict);
        let has_majority = |seconds: &f64| {
            let longer_count =
                matching_results().filter(|result| result.since_s >= *seconds).count();
            let changed_later = |result: &&CheckResult| result.since_s < *seconds && result.seq > 1;
            // A tie favors `up`: a backend is up while any node can reach it.
            match longer_count.cmp(&matching_results().filter(changed_later).count()) {
                Ordering::Equal => verdict == "up",
                ordering => ordering.is_gt(),
            }
        };
        matching_results().map(|result| result.since_s).filter(has_majority).max_by(f64::total_cmp)
    }
}

/// Why and since when a backend is ejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Ejection {
    /// A description of the failures.
    pub reason: String,
    /// Seconds since the backend was ejected.
    pub since_s: f64,
    /// Whether the backend still serves its sticky clients and outranks the backups.
    pub keeps_clients: bool,
}

/// The circuit breaker of a backend.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Circuit {
    /// `closed`, `open` (the backend is `ejected` and receives no requests) or `half_open` (one
    /// probe request decides whether the circuit closes).
    #[cfg_attr(test, schemars(with = "schema_types::CircuitState"))]
    pub state: String,
    /// The reason why the circuit is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub reason: Option<String>,
    /// Seconds since the circuit opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "f64"))]
    pub open_s: Option<f64>,
}

/// One node's health check result for a backend.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Opinion"))]
pub struct CheckResult {
    /// `up` or `down`.
    #[cfg_attr(test, schemars(with = "schema_types::Vote"))]
    pub verdict: String,
    /// Seconds since the result last changed.
    pub since_s: f64,
    /// Consecutive checks with this result. For a peer, as of its last report.
    pub streak: u32,
    /// Duration of a successful check in milliseconds; `None` before the first one. For a peer, as
    /// of its last report.
    pub latency_ms: Option<f64>,
    /// The number of times that the node's result has changed.
    pub seq: u64,
}
