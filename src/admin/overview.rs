//! The whole cluster at a glance, as the dashboard and `tidegate top` show it: what every node says
//! of itself ([`NodePart`]), joined with what the asked one knows of all ([`joined`]), and judged in
//! one sentence ([`verdict`]).
//!
//! Moments are in seconds since 1970. What stands beside them as seconds that have passed or are left
//! is for who asks once: the [`stream`] leaves it at zero, or each row would be sent each second.

pub mod history;
pub mod joined;
pub mod stream;
pub mod verdict;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::api_types::{Ban, CertificateStatus};
use super::limited_clients::{LimitedClient, LimitedClients};
use history::backends::BackendReport;
use history::{Points, Subject, Traffic};
use verdict::Verdict;

/// `GET /api/v1/overview`. Rates are over the last seconds, and of all nodes together.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The node that was asked.
    pub node: String,
    /// Its version.
    pub version: String,
    /// Why nothing can be changed by this listener; `None`: it can.
    pub read_only: Option<String>,
    /// Whether all is well, and what is not.
    pub verdict: Verdict,
    /// Rules, each followed by its routes.
    pub rules: Vec<RuleRow>,
    /// Backends, by rule.
    pub backends: Vec<BackendRow>,
    /// Rate limits.
    pub limits: Vec<LimitRow>,
    /// Clients that limits refuse or hold back, those that are refused most first.
    pub clients: Vec<LimitedClient>,
    /// Nodes of the cluster.
    pub nodes: Vec<NodeRow>,
    /// Bans in force.
    pub bans: Vec<Ban>,
    /// What of TLS ends some day, of all nodes, the next one first.
    pub certificates: Vec<CertificateRow>,
}

/// A rule, or one of its routes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RuleRow {
    /// The rule.
    pub rule: String,
    /// `None`: the whole rule; empty: its own backends.
    pub route: Option<String>,
    /// Its listeners, as the asked node has them.
    pub listen: String,
    /// Requests a second, or connections of a rule that reads none.
    pub rate: f64,
    /// Requests that failed by a backend or a node, a second; or such connections.
    pub errors: f64,
    /// Since when their share is a problem; `None`: it is none.
    pub failing_since: Option<f64>,
    /// Half of the latest requests took no longer, milliseconds.
    pub p50: Option<f64>,
    /// 99 of 100 took no longer, milliseconds.
    pub p99: Option<f64>,
    /// Live connections; of a route the requests under way, where it has a limit of them.
    pub active: Option<u64>,
    /// Most at once, of all nodes together.
    #[serde(default)]
    pub limit: Option<u64>,
    /// Connections or requests that wait until a backend, or the route, has room.
    #[serde(default)]
    pub waiting: u64,
    /// How long the first of them has waited, seconds.
    #[serde(default)]
    pub longest_wait_s: f64,
    /// Bytes a second from clients.
    pub up: f64,
    /// Bytes a second to clients.
    pub down: f64,
    /// Backends that can be used.
    pub backends_up: usize,
    /// All backends.
    pub backends_total: usize,
    /// The protocol of the rule: `http` or `tcp`.
    #[serde(default)]
    pub protocol: Option<String>,
    /// HTTP responses per second by status class (`2xx`). Classes without responses are omitted.
    #[serde(default)]
    pub statuses: BTreeMap<String, f64>,
}

/// A backend of a rule or a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackendRow {
    /// The rule; of a route `rule/route`.
    pub rule: String,
    /// Resolved address.
    pub address: String,
    /// As configured.
    pub name: String,
    /// `up`, `down`, `drain` or `ejected`.
    pub state: String,
    /// Since when, where it is known.
    pub since: Option<f64>,
    /// For how long, seconds.
    pub since_s: Option<f64>,
    /// What is wrong with it, or who drained it.
    pub why: Option<String>,
    /// The last check's result, in words.
    pub check: String,
    /// Milliseconds of the last good check.
    pub latency_ms: Option<f64>,
    /// `up` or `down`, by the name of each node that checks it.
    pub votes: BTreeMap<String, String>,
    /// Live connections, or requests of HTTP, of all nodes.
    pub active: u64,
    /// Most that the asked node lets through at once.
    pub limit: Option<u32>,
    /// Its share of the traffic.
    pub weight: u32,
    /// Used only when no other can be.
    pub backup: bool,
    /// HTTP requests or TCP connections per second, including failed connection attempts.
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
    pub statuses: BTreeMap<String, f64>,
}

/// A rate limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LimitRow {
    /// The rule; of a route `rule/route`.
    pub rule: String,
    /// `connections` or `requests`.
    pub counts: String,
    /// Allowed a second for each client, over the whole cluster unless `per_node`.
    pub allowed: f64,
    /// The same rate as configured, such as "10 per day".
    #[serde(default)]
    pub allowed_text: String,
    /// Whether all clients together have that, and not each of them.
    #[serde(default)]
    pub shared: bool,
    /// Allowed at once.
    pub burst: f64,
    /// Whether each node allows as much.
    pub per_node: bool,
    /// Admitted a second, all keys together.
    pub admitted: f64,
    /// Refused a second, all keys together.
    pub refused: f64,
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeRow {
    /// Name.
    pub name: String,
    /// Gossip address.
    pub address: String,
    /// Whether it is the asked one.
    pub own: bool,
    /// `alive`, `suspect`, `failed` or `left`.
    pub state: String,
    /// Since when.
    pub since: f64,
    /// For how long, seconds.
    pub since_s: f64,
    /// Whether it takes traffic.
    pub ready: bool,
    /// Why it does not, or gives no answer.
    pub why: Option<String>,
    /// Live connections.
    pub connections: Option<u64>,
    /// Milliseconds that it usually takes to answer the asked node; none until it has, and of that one.
    #[serde(default)]
    pub round_trip_ms: Option<f64>,
    /// Digest of its configuration.
    pub config: String,
    /// Whether most other nodes run another one.
    pub drift: bool,
    /// Since when, where it is known.
    pub drift_since: Option<f64>,
    /// Version.
    pub version: String,
    /// HTTP requests per second. Like the fields below, `None` if the node did not respond.
    #[serde(default)]
    pub request_rate: Option<f64>,
    /// New connections per second to TCP rules.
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
#[serde(rename_all = "snake_case")]
pub enum MetricsCoverage {
    /// All metrics.
    Full,
    /// The node has too many active backends to report all of them.
    Truncated,
    /// The node runs an older version, which reports no backend traffic and no status classes.
    Basic,
}

/// A certificate, an authority, a revocation list or an OCSP response in use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CertificateRow {
    /// As in `status`.
    #[serde(flatten)]
    pub status: CertificateStatus,
    /// Seconds until it ends.
    pub left_s: f64,
    /// The nodes that use it.
    pub nodes: Vec<String>,
}

/// The plots of the last minutes, by `rule` or `rule/route`.
pub type Plots = BTreeMap<String, Points>;

/// What a node says of itself for an overview.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePart {
    /// Why it takes no traffic; none when it does.
    pub not_ready: Vec<String>,
    /// What an operator must mend at it, each with the heading of the runbook.
    pub faults: Vec<Fault>,
    /// Live connections.
    pub connections: u64,
    /// What its rules, routes and limits do now.
    pub traffic: Vec<(Subject, Traffic)>,
    /// Live connections by rule.
    pub active: BTreeMap<String, u64>,
    /// How full rules and routes are that have a limit, or a queue with somebody in it.
    pub fullness: Vec<(Subject, Fullness)>,
    /// Why backends are down, of those that it checks itself.
    pub down: Vec<DownBackend>,
    /// Recent traffic per backend. Older nodes do not send this field.
    pub backends: Option<BackendReport>,
    /// Since when it runs its configuration.
    pub config_since: Option<f64>,
    /// Whom its limits refuse or hold back.
    pub limited: LimitedClients,
    /// What of TLS it uses.
    pub certificates: Vec<CertificateStatus>,
    /// The plots of the last minutes, where they were asked for.
    pub points: Vec<(Subject, Points)>,
}

/// How full a rule or a route is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fullness {
    /// Connections, or requests of a route, under its limit.
    pub active: u64,
    /// Most of them at once.
    pub limit: Option<u64>,
    /// Whether that is so for all nodes together, and not for each.
    pub shared: bool,
    /// Those that wait until there is room.
    pub waiting: u64,
    /// How long the first of them has waited, seconds.
    pub longest_wait_s: f64,
}

impl Fullness {
    /// Adds those who wait elsewhere.
    pub fn add_waiting(&mut self, waiting: u64, longest_wait_s: f64) {
        self.waiting += waiting;
        self.longest_wait_s = self.longest_wait_s.max(longest_wait_s);
    }

    /// Adds what another node says of the same rule or route.
    fn add(&mut self, other: &Fullness) {
        self.active += other.active;
        self.limit = match (self.limit, other.limit) {
            (Some(one), Some(more)) if other.shared => Some(one.max(more)),
            (Some(one), Some(more)) => Some(one + more),
            (one, other) => one.or(other),
        };
        self.add_waiting(other.waiting, other.longest_wait_s);
    }
}

/// Something that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// In words.
    pub text: String,
    /// Where the runbook says what to do.
    pub help: String,
    /// Since when.
    #[serde(default)]
    pub since: Option<f64>,
}

/// A backend that a node has found down.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DownBackend {
    /// The rule; of a route `rule/route`.
    pub rule: String,
    /// Its address.
    pub address: String,
    /// What its last check has come to.
    pub why: String,
}

impl Overview {
    /// Leaves out what only time changes.
    fn without_ages(mut self) -> Overview {
        self.verdict.problems.iter_mut().for_each(|problem| problem.since_s = None);
        self.backends.iter_mut().for_each(|backend| backend.since_s = None);
        self.nodes.iter_mut().for_each(|node| node.since_s = 0.0);
        self.clients.iter_mut().for_each(|client| client.last_s = 0.0);
        self.bans.iter_mut().for_each(|ban| ban.left_s = None);
        self.certificates.iter_mut().for_each(|certificate| certificate.left_s = 0.0);
        self
    }
}
