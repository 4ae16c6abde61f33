//! The state of one node: its configuration, certificates, tickets and gossip.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::overrides::BackendOverride;

/// `GET /api/v1/status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Node name.
    pub node: String,
    /// Version of the program.
    pub version: String,
    /// Seconds since start.
    pub uptime_s: f64,
    /// What `/readyz` says.
    pub ready: bool,
    /// Why not ready, empty when it is.
    pub not_ready: Vec<String>,
    /// The running configuration, and whether the last one that was read is valid.
    pub config: ConfigStatus,
    /// Live connections.
    pub connections: u64,
    /// Worker threads.
    pub workers: usize,
    /// Process id.
    pub pid: u32,
    /// Gossip, when this node is in a cluster.
    pub gossip: Option<GossipStatus>,
    /// Bans in force.
    #[serde(default)]
    pub bans: usize,
    /// Overrides of backends.
    #[serde(default)]
    pub overlay: Vec<BackendOverride>,
    /// Why the certificates in their files are not used, while that is so; a line for each.
    #[serde(default)]
    pub certificates_fault: Option<String>,
    /// Certificates in use, authorities among them.
    #[serde(default)]
    pub certificates: Vec<CertificateStatus>,
    /// Session tickets.
    #[serde(default)]
    pub tickets: TicketStatus,
    /// Rules and routes without a backend that can be used.
    #[serde(default)]
    pub unserved: Vec<Unserved>,
}

/// A rule or a route whose clients are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unserved {
    /// Its name; of a route `rule/route`.
    pub rule: String,
    /// What is the matter with its backends.
    pub why: String,
}

/// A certificate in use, or something else of TLS that expires.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// `certificate`, `authority`, `revocation_list` or `ocsp_response`.
    #[serde(default)]
    pub kind: String,
    /// The file that it was read from.
    pub file: String,
    /// Its first name; of a revocation list the issuer's.
    pub name: String,
    /// The serial number of the certificate, hex; of a revocation list empty.
    pub serial: String,
    /// When it expires, RFC 3339 UTC.
    pub expires: String,
    /// The same, seconds since 1970.
    pub expires_s: f64,
    /// A warning about its dates, from two weeks before it expires.
    pub trouble: Option<String>,
}

/// The state of session tickets. No secret is ever shown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TicketStatus {
    /// Number of known secrets.
    pub secrets: usize,
    /// Seconds since the secret in use began to seal tickets here; `None`: none does.
    pub sealing_s: Option<f64>,
    /// Whether other nodes have the secrets, so that sessions resume there.
    pub shared: bool,
}

/// The running configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConfigStatus {
    /// Whether the last file that was read is valid.
    pub ok: bool,
    /// Digest of the running configuration.
    pub digest: String,
    /// Since when it runs, RFC 3339 UTC.
    pub loaded_at: String,
    /// When the file was read last, whatever came of it, RFC 3339 UTC.
    #[serde(default)]
    pub read_at: String,
    /// All faults of the last file, if it is not valid.
    pub error: Option<String>,
    /// Reloads since start, refused ones included.
    #[serde(default)]
    pub reloads: u64,
    /// When the running configuration was kept, if the file was refused at start and the last good
    /// one runs instead, RFC 3339 UTC.
    #[serde(default)]
    pub last_good: Option<String>,
    /// Why what runs is not saved as the last good configuration, while that is so.
    #[serde(default)]
    pub not_kept: Option<String>,
    /// Rules that the last reload added, changed and removed.
    #[serde(default)]
    pub changed_rules: Vec<RuleChange>,
    /// Other keys that it changed.
    #[serde(default)]
    pub changed_keys: Vec<String>,
    /// Whether the last reload found nothing changed; those above are of the one before then.
    #[serde(default)]
    pub unchanged: bool,
    /// Whether the node had seen that change by itself, and nobody has asked for a reload since.
    #[serde(default)]
    pub noticed: bool,
    /// What the last reloads came to, the newest last.
    #[serde(default)]
    pub results: Vec<ReloadResult>,
    /// Keys of the file that differ from what runs, because only a restart applies them.
    #[serde(default)]
    pub waits_for_restart: Vec<String>,
    /// Names of the active peers that run a different configuration; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differs_from: Vec<String>,
}

/// What one reload came to. The fields are those of [`ConfigStatus`], as they were after it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReloadResult {
    /// Its number: `reloads`, once it was over.
    pub reload: u64,
    /// Why it was refused, if it was.
    pub error: Option<String>,
    /// Rules that it changed, or the last one before that changed something.
    pub changed_rules: Vec<RuleChange>,
    /// Other keys.
    pub changed_keys: Vec<String>,
    /// Whether it found nothing changed.
    pub unchanged: bool,
    /// Whether the node had seen that change by itself, and nobody had asked for a reload since.
    pub noticed: bool,
}

impl ConfigStatus {
    /// The status for who asked for the reload with this number: others may have followed it.
    #[must_use]
    pub fn after(self, reload: u64) -> ConfigStatus {
        let Some(result) = self.results.iter().find(|result| result.reload == reload) else {
            return self;
        };
        let ReloadResult { error, changed_rules, changed_keys, unchanged, noticed, .. } =
            result.clone();
        let ok = error.is_none();
        ConfigStatus { ok, error, changed_rules, changed_keys, unchanged, noticed, ..self }
    }
}

/// What a reload did to a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleChange {
    /// Its name.
    pub rule: String,
    /// `added`, `changed` or `removed`.
    pub change: String,
    /// The keys that changed.
    pub keys: Vec<String>,
    /// The full path of each changed setting within the rule, such as `routes[0].retries.attempts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

impl fmt::Display for RuleChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {} {}", self.rule, self.change)?;
        match &self.keys[..] {
            [] => Ok(()),
            keys => write!(f, " ({})", keys.join(", ")),
        }
    }
}

/// The state of gossip.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GossipStatus {
    /// The address at which peers reach this node.
    pub address: String,
    /// Whether datagrams are authenticated.
    pub authenticated: bool,
    /// What to do when they are not.
    pub advice: String,
    /// `cluster.label`; `None` from an older node.
    #[serde(default)]
    pub label: Option<String>,
    /// Alive members, this node included.
    pub alive: usize,
    /// Members that have failed, and are neither back nor forgotten.
    #[serde(default)]
    pub failed: usize,
    /// Why the cluster does not admit this node, with the remedy, while that is so.
    #[serde(default)]
    pub fault: Option<String>,
    /// The likely cause, while this node receives nothing from its peers.
    #[serde(default)]
    pub alone: Option<String>,
    /// The state directory; `None`: none is configured.
    #[serde(default)]
    pub state: Option<StateStatus>,
    /// The names of this node's keys, the one that seals first; none in plaintext.
    #[serde(default)]
    pub keys: Vec<u8>,
    /// With keys: until when plaintext of nodes without keys is accepted as well, RFC 3339 UTC.
    #[serde(default)]
    pub plaintext_until: Option<String>,
    /// A warning with its remedy, while another process runs with this node's id.
    #[serde(default)]
    pub cloned: Option<String>,
    /// Why the keys in the file are not used, while that is so.
    #[serde(default)]
    pub keys_fault: Option<String>,
}

/// The state directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StateStatus {
    /// `cluster.state_dir`.
    pub dir: String,
    /// Why the last write failed; `None`: it succeeded.
    pub error: Option<String>,
}
