//! HTTP request counters of rules, routes and backends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// HTTP requests since startup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "MirroredRequests"))]
pub struct Requests {
    /// Completed requests.
    pub requests: u64,
    /// Requests with a 5xx status (except `respond: 503`), an equivalent gRPC status or a truncated response.
    pub errors: u64,
    /// Requests by status class, such as `2xx`.
    pub statuses: BTreeMap<String, u64>,
    /// gRPC calls by status name; omitted if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grpc_statuses: BTreeMap<String, u64>,
    /// Latency percentiles.
    pub latency_ms: Latency,
}

/// Latency percentiles in milliseconds; `None` if there were no requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Latency {
    /// The median.
    pub p50: Option<f64>,
    /// The 99th percentile.
    pub p99: Option<f64>,
}
