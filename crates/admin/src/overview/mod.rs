//! The cluster overview for the dashboard and `tidegate top`. Each node sends a [`NodeReport`],
//! [`aggregate`] merges these with the queried node's own views, and [`summary`] summarizes the
//! health.
//!
//! Timestamps are Unix seconds. Elapsed and remaining times are provided for one-off requests. The
//! [`stream`] clears them, because they would change every row every second.

pub mod aggregate;
pub mod cache;
pub mod groups;
pub mod history;
pub mod stream;
pub mod summary;

use std::collections::BTreeMap;

use cache::CacheRow;
use history::backends::BackendReport;
use history::{SeriesKey, TimeSeries, TrafficRates};
use serde::{Deserialize, Serialize};
use summary::HealthSummary;

use crate::api::limited_clients::{LimitedClient, LimitedClients};
use crate::api_types::{AcmeStatus, Ban, CacheStats, Certificate, CertificateStatus};
use crate::problems::{Problem, peer_format};
#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/overview`. Rates cover the last few seconds and are summed over all nodes.
/// The `since` fields are Unix times.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Overview {
    /// The queried node.
    pub node: String,
    /// The queried node's version.
    pub version: String,
    /// Why this client cannot make changes; `None` if it can.
    pub read_only: Option<String>,
    /// The health summary.
    pub verdict: HealthSummary,
    /// Rules, each followed by its routes.
    pub rules: Vec<RuleRow>,
    /// Backends, by rule.
    pub backends: Vec<BackendRow>,
    /// The upstreams with groups, by name.
    #[serde(default)]
    pub upstreams: Vec<groups::UpstreamRow>,
    /// Rate limits.
    pub limits: Vec<LimitRow>,
    /// Rejected and throttled clients, ordered by rejections.
    pub clients: Vec<LimitedClient>,
    /// Nodes of the cluster.
    pub nodes: Vec<NodeRow>,
    /// Active bans.
    pub bans: Vec<Ban>,
    /// The certificates, CAs, revocation lists and OCSP responses of all nodes, earliest expiry
    /// first.
    pub certificates: Vec<CertificateRow>,
    /// The summary of all ACME names on the queried node; `None` if it has none.
    #[serde(default)]
    pub acme: Option<AcmeStatus>,
    /// The first 1,000 of these names: those with a problem, then by earliest expiry.
    #[serde(default)]
    pub acme_certificates: Vec<Certificate>,
}

/// A rule, or one of its routes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewRule"))]
pub struct RuleRow {
    /// The rule.
    pub rule: String,
    /// `None` for the whole rule; empty for the rule's own backends.
    pub route: Option<String>,
    /// The hosts that the route matches, or those of a rule's only route. Empty for any host.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// The listen addresses on the queried node.
    pub listen: String,
    /// HTTP requests, TCP connections or UDP flows per second.
    pub rate: f64,
    /// Requests or connections per second that failed because of a backend or node.
    pub errors: f64,
    /// Datagrams that a UDP rule drops per second; `None` if it drops none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "f64"))]
    pub dropped: Option<f64>,
    /// When the error rate crossed the threshold; `None` if it is below.
    pub failing_since: Option<f64>,
    /// The share of requests or connections that fail, from 0 to 1; `None` unless it is reported
    /// as a problem.
    #[serde(default)]
    pub failing_ratio: Option<f64>,
    /// Median latency of recent requests, in milliseconds.
    pub p50: Option<f64>,
    /// p99 latency of recent requests, in milliseconds.
    pub p99: Option<f64>,
    /// Open connections. For a route, the requests in flight, if it has a concurrency limit.
    pub active: Option<u64>,
    /// The concurrency limit of the whole cluster.
    #[serde(default)]
    pub limit: Option<u64>,
    /// Connections or requests in backend and route queues.
    #[serde(default)]
    pub waiting: u64,
    /// Seconds for which the oldest queue entry has waited.
    #[serde(default)]
    pub longest_wait_s: f64,
    /// Bytes per second from clients.
    pub up: f64,
    /// Bytes per second to clients.
    pub down: f64,
    /// Available backends, and the standbys of their pools.
    pub backends_up: usize,
    /// All backends.
    pub backends_total: usize,
    /// The upstreams that the route uses, or that the rule and all its routes use.
    #[serde(default)]
    pub upstreams: Vec<String>,
    /// The protocol of the rule: `http`, `tcp` or `udp`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<schema_types::Protocol>"))]
    pub protocol: Option<String>,
    /// HTTP responses per second by status class (`2xx`). Classes without responses are omitted.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "schema_types::StatusRates"))]
    pub statuses: BTreeMap<String, f64>,
    /// The rule's cache; `None` for a route and for a rule without a cache.
    #[serde(default)]
    pub cache: Option<CacheRow>,
}

/// A backend of a rule or a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewBackend"))]
pub struct BackendRow {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// Resolved address.
    pub address: String,
    /// The configured name or address.
    pub name: String,
    /// `up`, `standby`, `down`, `drain` or `ejected`.
    #[cfg_attr(test, schemars(with = "schema_types::BackendState"))]
    pub state: String,
    /// When this state began, if known.
    pub since: Option<f64>,
    /// Seconds in this state.
    pub since_s: Option<f64>,
    /// Why the backend is unavailable, or which node received the override.
    pub why: Option<String>,
    /// Description of the last health check result.
    pub check: String,
    /// Duration of the last successful check, in milliseconds.
    pub latency_ms: Option<f64>,
    /// `up` or `down`, by the name of each node that checks it.
    #[cfg_attr(test, schemars(with = "BTreeMap<String, schema_types::Vote>"))]
    pub votes: BTreeMap<String, String>,
    /// Active connections or HTTP requests from all nodes.
    pub active: u64,
    /// The concurrency limit on the queried node.
    pub limit: Option<u32>,
    /// Load balancing weight.
    pub weight: u32,
    /// Whether it is used only when no primary backend is available.
    pub backup: bool,
    /// Whether only groups with weight 0 use its pool. Its failure is then no problem.
    #[serde(default)]
    pub idle: bool,
    /// The upstream that contains the backend. If both TCP and HTTP rules use it, `rate` counts
    /// requests and new connections.
    #[serde(default)]
    pub upstream: Option<String>,
    /// The backend's `name` in the configuration.
    #[serde(default)]
    pub label: Option<String>,
    /// HTTP requests or TCP connections per second, including retries and failed connection
    /// attempts. `None` if no node reports backend traffic.
    #[serde(default)]
    pub rate: Option<f64>,
    /// Failed requests and failed connection attempts per second.
    #[serde(default)]
    pub errors: Option<f64>,
    /// Median time to the response headers, in milliseconds.
    #[serde(default)]
    pub p50: Option<f64>,
    /// 99th percentile of the time to the response headers, in milliseconds.
    #[serde(default)]
    pub p99: Option<f64>,
    /// HTTP responses per second by status class. A request without a response counts as `5xx`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "schema_types::StatusRates"))]
    pub statuses: BTreeMap<String, f64>,
}

/// A rate limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewLimit"))]
pub struct LimitRow {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// `connections` or `requests`.
    #[cfg_attr(test, schemars(with = "schema_types::LimitUnit"))]
    pub counts: String,
    /// The rate per second and client. It applies cluster-wide unless `per_node` is set.
    pub allowed: f64,
    /// The same rate as configured, such as "10 per day".
    #[serde(default)]
    pub allowed_text: String,
    /// Whether all clients share one quota.
    #[serde(default)]
    pub shared: bool,
    /// Burst size.
    pub burst: f64,
    /// Whether each node enforces the limit separately.
    pub per_node: bool,
    /// Admissions per second over all keys.
    pub admitted: f64,
    /// Tokens charged per second over all keys, if the limit has `charge`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "f64"))]
    pub charged: Option<f64>,
    /// Rejections per second over all keys.
    pub refused: f64,
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewNode"))]
pub struct NodeRow {
    /// Name.
    pub name: String,
    /// Gossip address.
    pub address: String,
    /// Whether this is the queried node.
    pub own: bool,
    /// `alive`, `suspect`, `failed` or `left`.
    #[cfg_attr(test, schemars(with = "schema_types::MemberState"))]
    pub state: String,
    /// When this state began.
    pub since: f64,
    /// Seconds in this state.
    pub since_s: f64,
    /// Whether the node is ready.
    pub ready: bool,
    /// Whether the node is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether the node is expected, and has been away for longer than a reboot takes.
    #[serde(default)]
    pub missing: bool,
    /// Whether the node is shutting down gracefully.
    #[serde(skip)]
    pub is_draining: bool,
    /// Why the node is not ready or did not respond.
    pub why: Option<String>,
    /// Open client connections.
    pub connections: Option<u64>,
    /// Typical round-trip time from the queried node in milliseconds; `None` for that node and
    /// before the first reply.
    #[serde(default)]
    pub round_trip_ms: Option<f64>,
    /// Digest of its configuration.
    pub config: String,
    /// Whether its configuration differs from that of the majority.
    pub drift: bool,
    /// When the configuration drift began, if known.
    pub drift_since: Option<f64>,
    /// The node's revision; `None` if the node does not use shared configuration or did not respond.
    #[serde(default)]
    pub shared_config: Option<crate::api::shared_config::SharedConfigStatus>,
    /// The floating IPs that the node holds.
    #[serde(default)]
    pub floating_ips: Vec<String>,
    /// Version.
    pub version: String,
    /// HTTP requests per second. Like the fields below, `None` if the node did not respond.
    #[serde(default)]
    pub request_rate: Option<f64>,
    /// New TCP connections and UDP flows per second.
    #[serde(default)]
    pub connection_rate: Option<f64>,
    /// Failed requests and connections per second.
    #[serde(default)]
    pub errors: Option<f64>,
    /// The metrics that the node contributes to the overview.
    #[serde(default)]
    pub metrics: Option<MetricsCoverage>,
}

/// The metrics that a node contributes to the overview.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MetricsCoverage {
    /// All metrics.
    Full,
    /// The node has too many active backends to report all of them.
    Truncated,
}

/// A certificate, CA, revocation list or OCSP response in use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewCertificate"))]
pub struct CertificateRow {
    /// As in `status`.
    #[serde(flatten)]
    pub status: CertificateStatus,
    /// Seconds until it expires.
    pub left_s: f64,
    /// The nodes that use it.
    pub nodes: Vec<String>,
}

/// The time series of the last few minutes, by `rule` or `rule/route`.
pub type SeriesByName = BTreeMap<String, TimeSeries>;

/// One node's contribution to the overview. This type is part of the protocol between nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The node's revision, if it uses shared configuration.
    pub shared_config: Option<crate::api::shared_config::SharedConfigStatus>,
    /// The floating IPs that the node holds.
    pub floating_ips: Vec<String>,
    /// Why the node is not ready; empty if it is.
    pub not_ready: Vec<String>,
    /// Problems that need an operator's attention.
    #[serde(with = "peer_format")]
    pub faults: Vec<Problem>,
    /// The overloaded pools, which are no failures of the node.
    #[serde(with = "peer_format")]
    pub overloads: Vec<Problem>,
    /// The ACME problems, which are normally the same on all nodes.
    #[serde(with = "peer_format")]
    pub acme: Vec<Problem>,
    /// The rules that shed only requests with low priority.
    pub shedding_low_priority: Vec<String>,
    /// Open client connections.
    pub connections: u64,
    /// The current rates of the node's rules, routes and limits.
    pub traffic: Vec<(SeriesKey, TrafficRates)>,
    /// Open connections by rule.
    pub active: BTreeMap<String, u64>,
    /// The occupancy of rules and routes that have a concurrency limit or queued clients.
    pub fullness: Vec<(SeriesKey, Occupancy)>,
    /// The backends that this node's own checks report as down.
    pub down: Vec<DownBackend>,
    /// The backends that this node has ejected.
    pub ejected: Vec<EjectedBackend>,
    /// The backends of the pools that have no usable backend on this node, ordered by pool.
    pub outages: Vec<UnusableBackend>,
    /// Recent traffic per backend.
    pub backends: BackendReport,
    /// The caches by rule.
    pub caches: BTreeMap<String, CacheStats>,
    /// When its configuration was loaded.
    pub config_since: Option<f64>,
    /// The clients that its limits reject or throttle.
    pub limited: LimitedClients,
    /// The certificates and related files in use.
    pub certificates: Vec<CertificateStatus>,
    /// The time series, if they were requested.
    pub points: Vec<(SeriesKey, TimeSeries)>,
}

/// The concurrency and queue length of a rule or route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Occupancy {
    /// Connections, or a route's requests, that count toward the limit.
    pub active: u64,
    /// The concurrency limit.
    pub limit: Option<u64>,
    /// Whether the limit is cluster-wide rather than per node.
    pub shared: bool,
    /// Queued connections or requests.
    pub waiting: u64,
    /// Seconds for which the oldest queue entry has waited.
    pub longest_wait_s: f64,
    /// Like `longest_wait_s`, without requests of low priority. Routes lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_wait_s: Option<f64>,
}

impl Occupancy {
    /// Adds the entries of another queue.
    pub fn add_waiting(&mut self, waiting: u64, longest_wait_s: f64) {
        self.waiting += waiting;
        self.longest_wait_s = self.longest_wait_s.max(longest_wait_s);
    }

    /// Merges another node's values for the same rule or route.
    fn add(&mut self, other: &Occupancy) {
        self.active += other.active;
        self.limit = match (self.limit, other.limit) {
            // Every node reports the same cluster-wide limit, while per-node limits add up.
            (Some(limit), Some(other_limit)) if other.shared => Some(limit.max(other_limit)),
            (Some(limit), Some(other_limit)) => Some(limit + other_limit),
            (limit, other_limit) => limit.or(other_limit),
        };
        self.add_waiting(other.waiting, other.longest_wait_s);
    }
}

/// A backend of a pool that has an outage on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UnusableBackend {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// The backend's address, or its name if it has none.
    pub address: String,
    /// As in [`BackendRow`].
    pub state: String,
    /// The reason for its ejection, or the result of the last health check.
    pub why: String,
}

/// A backend that a node has ejected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EjectedBackend {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// The backend's address.
    pub address: String,
    /// A description of the failures.
    pub reason: String,
    /// Seconds since the ejection.
    pub since_s: f64,
}

/// A backend that a node has found down.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DownBackend {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// The backend's address.
    pub address: String,
    /// The result of the last health check.
    pub why: String,
}

impl Overview {
    /// Clears the fields that change merely because time passes.
    fn without_relative_times(mut self) -> Overview {
        self.verdict.problems.iter_mut().for_each(|problem| problem.since_s = None);
        self.backends.iter_mut().for_each(|backend| backend.since_s = None);
        self.nodes.iter_mut().for_each(|node| node.since_s = 0.0);
        self.clients.iter_mut().for_each(|client| client.last_s = 0.0);
        self.bans.iter_mut().for_each(|ban| ban.left_s = None);
        self.certificates.iter_mut().for_each(|certificate| certificate.left_s = 0.0);
        self
    }
}
