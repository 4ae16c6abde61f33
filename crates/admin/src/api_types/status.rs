//! The state of one node: its configuration, certificates, tickets and gossip.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::certificates::AcmeStatus;
use super::changes::RuleChange;
use super::members::{AbsentMember, BrokenLink};
use super::overrides::BackendOverride;
use super::upgrade::DrainingProcess;
use crate::problems::{Problem, status_format};
#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Status {
    /// Node name.
    pub node: String,
    /// Version of the binary.
    pub version: String,
    /// Seconds since start.
    pub uptime_s: f64,
    /// Whether `/readyz` returns 200.
    pub ready: bool,
    /// Why the node is not ready; empty if it is.
    pub not_ready: Vec<String>,
    /// Whether the node is in maintenance; omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
    /// The running configuration, and whether the last one that was read is valid.
    pub config: ConfigStatus,
    /// The source of the rules, if `cluster.shared_config` is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "crate::api::shared_config::SharedConfigStatus"))]
    pub shared_config: Option<crate::api::shared_config::SharedConfigStatus>,
    /// Open client connections, including those of old processes.
    pub connections: u64,
    /// Worker threads.
    pub workers: usize,
    /// Process id.
    pub pid: u32,
    /// Gossip, when this node is in a cluster.
    pub gossip: Option<GossipStatus>,
    /// Active bans.
    #[serde(default)]
    pub bans: usize,
    /// Backend overrides.
    #[serde(default)]
    pub overlay: Vec<BackendOverride>,
    /// The address of the active backend of each `active_standby` pool; omitted if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub active_backends: BTreeMap<String, String>,
    /// The pools whose active backend is not up on this node; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub active_unavailable: Vec<String>,
    /// Why watched files, such as TLS files, failed to load, one error per line; `None` if all are in use.
    #[serde(default)]
    pub certificates_fault: Option<String>,
    /// Certificates in use, including CAs.
    #[serde(default)]
    pub certificates: Vec<CertificateStatus>,
    /// A summary of the ACME certificates; omitted if no rule uses ACME.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "AcmeStatus"))]
    pub acme: Option<AcmeStatus>,
    /// Session tickets.
    #[serde(default)]
    pub tickets: TicketStatus,
    /// Rules and routes without an available backend.
    #[serde(default)]
    pub unserved: Vec<UnservedRule>,
    /// Rules and routes with a high error rate on this node; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing: Vec<FailingRule>,
    /// The rules whose backend queues shed only requests with low priority; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shedding_low_priority: Vec<String>,
    /// Problems with floating IPs; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating_ip_problems: Vec<String>,
    /// A message that names the rate limits with more keys than `max_keys`, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub full_limit_tables: Option<String>,
    /// Processes that were replaced by an upgrade and are still draining, oldest first.
    #[serde(default)]
    pub old_processes: Vec<DrainingProcess>,
    /// The ports of the running UDP rules; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub udp_ports: Vec<u16>,
    /// The UDP ports that serve HTTP/3; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub http3_ports: Vec<u16>,
    /// The IP versions (4 and 6) that the kernel forwards for the rules; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kernel_ip_versions: Vec<u8>,
    /// The problems of the node and its services; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(
        serialize_with = "status_format::serialize",
        deserialize_with = "status_format::deserialize"
    )]
    #[cfg_attr(test, schemars(with = "Vec<status_format::StatusProblem>"))]
    pub problems: Vec<Problem>,
}

/// A rule or route with a high error rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailingRule {
    /// The rule.
    pub rule: String,
    /// `None` for the whole rule; empty for the rule's own backends.
    pub route: Option<String>,
    /// The share of requests or connections that fail, from 0 to 1.
    pub ratio: f64,
}

impl fmt::Display for FailingRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.route.as_deref() {
            None => write!(f, "Rule {}", self.rule)?,
            Some("") => write!(f, "The default route of {}", self.rule)?,
            Some(route) => write!(f, "Route {}/{route}", self.rule)?,
        }
        write!(f, " has an error rate of {:.0}%", 100.0 * self.ratio)
    }
}

/// A rule or route without an available backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Unserved"))]
pub struct UnservedRule {
    /// `rule` or `rule/route`.
    pub rule: String,
    /// The states of its backends and the effect on clients.
    pub why: String,
}

/// A certificate, CA, revocation list or OCSP response in use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Certificate"))]
pub struct CertificateStatus {
    /// `certificate`, `authority`, `revocation_list` or `ocsp_response`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "schema_types::CertificateKind"))]
    pub kind: String,
    /// The file that it was read from.
    pub file: String,
    /// The first subject name, or the issuer of a revocation list.
    pub name: String,
    /// The serial number in hexadecimal; empty for a revocation list.
    pub serial: String,
    /// When it expires, RFC 3339 UTC.
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub expires: String,
    /// The expiry time in Unix seconds.
    pub expires_s: f64,
    /// A warning about its validity period, for example that its renewal is overdue.
    pub trouble: Option<String>,
}

/// The state of session tickets. No secret is ever shown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TicketStatus {
    /// Number of known secrets.
    pub secrets: usize,
    /// Seconds for which the current secret has been encrypting tickets; `None` if there is none.
    pub sealing_s: Option<f64>,
    /// Whether other nodes have the secrets, so that sessions resume there.
    pub shared: bool,
}

/// The running configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConfigStatus {
    /// Whether the last file that was read is valid.
    pub ok: bool,
    /// Digest of the running configuration.
    pub digest: String,
    /// When it was loaded, RFC 3339 UTC.
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub loaded_at: String,
    /// When the file was last read, successfully or not, RFC 3339 UTC.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub read_at: String,
    /// All errors in the last file, if it is invalid.
    pub error: Option<String>,
    /// Reloads since startup, including rejected ones.
    #[serde(default)]
    pub reloads: u64,
    /// Set if the file was rejected at startup and the last good configuration runs instead: the
    /// time at which that configuration was saved, RFC 3339 UTC.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<schema_types::Timestamp>"))]
    pub last_good: Option<String>,
    /// Why the running configuration could not be saved as the last good one.
    #[serde(default)]
    pub not_kept: Option<String>,
    /// Rules that the last reload added, changed and removed.
    #[serde(default)]
    pub changed_rules: Vec<RuleChange>,
    /// Top-level keys that the last reload changed.
    #[serde(default)]
    pub changed_keys: Vec<String>,
    /// Whether the last reload found no changes. The lists above then describe an earlier reload.
    #[serde(default)]
    pub unchanged: bool,
    /// Whether the file watcher applied those changes and no reload has been requested since.
    #[serde(default)]
    pub noticed: bool,
    /// The results of recent reloads, oldest first.
    #[serde(default)]
    pub results: Vec<ReloadResult>,
    /// Changed keys that take effect only after a restart.
    #[serde(default)]
    pub waits_for_restart: Vec<String>,
    /// Warnings about the last reload that changed anything; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Names of the active peers that run a different configuration; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differs_from: Vec<String>,
}

/// The result of one reload: the fields of [`ConfigStatus`] as they were after it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReloadResult {
    /// The value of `reloads` after this reload.
    pub reload: u64,
    /// The errors, if the file was rejected.
    pub error: Option<String>,
    /// Rules changed by this reload, or by the last one that changed anything.
    pub changed_rules: Vec<RuleChange>,
    /// Changed top-level keys.
    pub changed_keys: Vec<String>,
    /// Whether it found no changes.
    pub unchanged: bool,
    /// Whether the file watcher applied those changes and no reload had been requested since.
    pub noticed: bool,
}

impl ConfigStatus {
    /// Returns the status as it was after the reload with this number, even if later reloads have
    /// finished. If that reload's result is not listed, the status is returned unchanged.
    #[must_use]
    pub fn as_of_reload(self, reload: u64) -> ConfigStatus {
        let Some(result) = self.results.iter().find(|result| result.reload == reload) else {
            return self;
        };
        let ReloadResult { error, changed_rules, changed_keys, unchanged, noticed, .. } =
            result.clone();
        let ok = error.is_none();
        ConfigStatus { ok, error, changed_rules, changed_keys, unchanged, noticed, ..self }
    }
}

/// The state of gossip.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GossipStatus {
    /// The address at which peers reach this node.
    pub address: String,
    /// Whether all gossip is encrypted and authenticated.
    pub authenticated: bool,
    /// A description of gossip security, with a hint if it is incomplete.
    pub advice: String,
    /// `cluster.label`.
    #[serde(default)]
    pub label: Option<String>,
    /// Alive members, this node included.
    pub alive: usize,
    /// Failed members that have not rejoined or expired.
    #[serde(default)]
    pub failed: usize,
    /// The expected nodes that have left or never joined; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentMember>,
    /// The broken links between live members; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broken_links: Vec<BrokenLink>,
    /// Describes each node setting that differs on a peer, but probably should not; omitted if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub setting_differences: Vec<String>,
    /// Why the cluster currently rejects this node, with a hint.
    #[serde(default)]
    pub fault: Option<String>,
    /// The likely cause, while this node receives nothing from its peers.
    #[serde(default)]
    pub alone: Option<String>,
    /// Whether the node has its cluster's state, for each topic that it fetches at startup.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topics: BTreeMap<String, TopicStatus>,
    /// The state directory; `None`: none is configured.
    #[serde(default)]
    pub state: Option<StateStatus>,
    /// The IDs of this node's gossip keys, primary first; empty with plaintext gossip.
    #[serde(default)]
    pub keys: Vec<u8>,
    /// For a node with keys, the time until which it also accepts plaintext, RFC 3339 UTC.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<schema_types::Timestamp>"))]
    pub plaintext_until: Option<String>,
    /// A warning and hint while another process uses this node's ID.
    #[serde(default)]
    pub cloned: Option<String>,
    /// Why the key file failed to load; `None` if it is in use.
    #[serde(default)]
    pub keys_fault: Option<String>,
    /// The path of the key file, if a rotation has replaced its keys; omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub outdated_keys_file: Option<String>,
}

/// Whether a node has fetched one part of its cluster's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TopicStatus {
    /// The node has fetched the state from its peers.
    Current,
    /// No other node was running, so the node uses its own state.
    Alone,
    /// Another node may have newer state.
    #[serde(other)]
    Unknown,
}

/// The state directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "StateDirectory"))]
pub struct StateStatus {
    /// `cluster.state_dir`.
    pub dir: String,
    /// Why the last write failed; `None`: it succeeded.
    pub error: Option<String>,
}
