//! `tidegate doctor`: diagnoses this host and the cluster, and suggests a fix for each problem.
//!
//! ```text
//! /proc, /sys ─────── host ─┐
//! the file ─── config_facts ┼─ Facts ── CHECKS, pure functions ── Report
//! ACME names and CAs ─ acme ┤
//! OIDC providers ───── oidc ┤
//! netfilter, sysctls ───────┤
//! a running node, its peers ┘
//! ```

mod acme;
mod cluster;
pub(crate) mod command;
mod config_facts;
mod feature;
mod floating_ips;
mod gossip_keys;
pub mod host;
mod kernel_forwarding;
mod label;
mod network;
mod oidc;
mod resources;
mod running;
mod udp;
mod zones;

use std::fmt::Write as _;
use std::path::Path;

pub use acme::AcmeProbes;
pub use config_facts::{ConfigFacts, ConfigFileState, Disk};
use feature::Feature;
use host::{HostInfo, ProcessInfo, SystemRoot};
pub use kernel_forwarding::KernelProbes;
use kernel_forwarding::NodeProcess;
pub use oidc::OidcProbes;
use serde::Serialize;
use tidegate_admin::api_types::{Backends, FloatingIps, Members, PeerLinks, Status};
use tidegate_base::common::text::{masked_lines, steers};
use tidegate_net::clock_is_synchronised;
use tidegate_proxy::plan::ClientFamilies;

/// The input to all checks.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The state of this host.
    pub host: HostInfo,
    /// The node's process, or this process if the node runs elsewhere.
    pub process: ProcessInfo,
    /// Whether the clock is synchronized, or `None` if unknown.
    pub clock_synchronised: Option<bool>,
    /// The configuration file.
    pub file: ConfigFileState,
    /// The running node's views, or the error from querying it.
    pub node: Result<NodeViews, String>,
    /// The results of the ACME probes for the configuration file.
    pub acme: AcmeProbes,
    /// The results of testing the OIDC providers of the rules.
    pub oidc: OidcProbes,
    /// The host's unmet requirements for kernel forwarding.
    pub kernel: KernelProbes,
}

/// The admin API views of a running node.
#[derive(Clone, Debug, Default)]
pub struct NodeViews {
    /// `GET /api/v1/status`.
    pub status: Status,
    /// `GET /api/v1/members`.
    pub members: Members,
    /// `GET /api/v1/backends`.
    pub backends: Backends,
    /// `GET /api/v1/peers`, or `None` if that test has failed.
    pub peers: Option<PeerLinks>,
    /// `GET /api/v1/ips`.
    pub floating_ips: FloatingIps,
    /// Whether `GET /api/v1/limits` lists a limit.
    pub has_rate_limits: bool,
}

impl Facts {
    /// Inspects this host and the configuration at `file`, and combines them with the views in
    /// `node`.
    pub fn gather(file: Option<&Path>, node: Result<NodeViews, String>) -> Facts {
        let root = SystemRoot(Path::new("/"));
        let pid = node
            .as_ref()
            .ok()
            .map(|node| node.status.pid)
            .filter(|pid| root.is_tidegate_process(*pid));
        let process = root.read_process(pid);
        let node_process = match (pid, &node) {
            (Some(pid), _) => NodeProcess::Local(pid, &process.cgroup),
            (None, Ok(_)) => NodeProcess::Remote,
            (None, Err(_)) => NodeProcess::Stopped(file),
        };
        let file = file.map_or(ConfigFileState::Missing, ConfigFileState::load);
        // With shared configuration, only the running node knows the rules. A node on another host
        // or in a container does not need this host's settings.
        let running = match (pid, &node) {
            (Some(_), Ok(node)) => node.status.kernel_ip_versions.as_slice(),
            _ => &[],
        };
        let configured = match &file {
            ConfigFileState::Valid(config) => config.kernel_families,
            _ => ClientFamilies::default(),
        };
        let families = ClientFamilies {
            ipv4: configured.ipv4 || running.contains(&4),
            ipv6: configured.ipv6 || running.contains(&6),
        };
        let kernel = KernelProbes::gather(families, node_process);
        let acme = match &file {
            ConfigFileState::Valid(config) => {
                AcmeProbes::gather(&config.acme, config.state_dir.as_deref(), pid)
            }
            _ => AcmeProbes::default(),
        };
        let oidc = match &file {
            ConfigFileState::Valid(config) => OidcProbes::gather(config.oidc_clients.as_ref()),
            _ => OidcProbes::default(),
        };
        Facts {
            host: root.read_host(pid),
            process,
            clock_synchronised: clock_is_synchronised().ok(),
            file,
            node,
            acme,
            oidc,
            kernel,
        }
    }

    /// The settings from the configuration file, if it is valid.
    fn config(&self) -> Option<&ConfigFacts> {
        match &self.file {
            ConfigFileState::Valid(config) => Some(config),
            _ => None,
        }
    }

    /// Whether clustering is enabled, according to the running node or else the file.
    fn is_clustered(&self) -> bool {
        match &self.node {
            Ok(node) => node.status.gossip.is_some(),
            Err(_) => self.config().is_some_and(|file| file.gossip_port.is_some()),
        }
    }
}

/// A problem found by a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The stable name of the check.
    pub check: &'static str,
    /// The observed state.
    pub measured: String,
    /// The expected state.
    pub needed: String,
    /// The consequence.
    pub why: String,
    /// A command that fixes the problem or helps to investigate it.
    pub command: String,
}

/// The findings of a check, empty if it passed, or the reason why it was skipped.
type CheckResult = Result<Vec<Finding>, String>;

type Check = (&'static str, Feature, fn(&Facts) -> CheckResult);

/// All checks, with their stable names and the features that they examine.
const CHECKS: &[Check] = &[
    ("configuration", Feature::Core, running::check_configuration),
    ("ready", Feature::Core, running::check_readiness),
    ("certificates", Feature::Certificates, running::check_certificates),
    ("acme", Feature::Acme, acme::check),
    ("oidc", Feature::Oidc, oidc::check),
    ("rate_limits", Feature::RateLimits, running::check_rate_limits),
    ("open_files", Feature::Core, resources::check_open_files),
    ("memory", Feature::Core, resources::check_memory),
    ("swap", Feature::Core, resources::check_swap),
    ("processor", Feature::Core, resources::check_cpu_throttling),
    ("disk", Feature::Core, resources::check_disk),
    ("clock", Feature::Core, resources::check_clock),
    ("backlog", Feature::Core, network::check_backlog),
    ("syn_cookies", Feature::Core, network::check_syn_cookies),
    ("ports", Feature::Core, network::check_ports),
    ("connection_tracking", Feature::Core, network::check_connection_tracking),
    ("mtu", Feature::Core, network::check_mtu),
    ("gossip_buffer", Feature::Cluster, network::check_gossip_buffer),
    ("udp", Feature::Udp, udp::check),
    ("gossip", Feature::Cluster, cluster::check_gossip),
    ("cluster_label", Feature::Cluster, label::check),
    ("members", Feature::Cluster, cluster::check_members),
    ("config_drift", Feature::Cluster, cluster::check_config_drift),
    ("node_settings", Feature::Cluster, cluster::check_node_settings),
    ("zones", Feature::Cluster, zones::check),
    ("peers", Feature::Cluster, cluster::check_peers),
    ("peer_clocks", Feature::Cluster, cluster::check_peer_clocks),
    ("floating_ips", Feature::FloatingIps, floating_ips::check),
    ("kernel_forwarding", Feature::KernelForwarding, kernel_forwarding::check_settings),
    ("kernel_firewall", Feature::KernelForwarding, kernel_forwarding::check_firewall),
];

/// The results of all checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// True if there are no findings.
    pub ok: bool,
    /// The running node's name.
    pub node: Option<String>,
    /// The findings, in the order of the checks.
    pub findings: Vec<Finding>,
    /// Checks that passed, except for the checks of unused features.
    pub fine: Vec<&'static str>,
    /// Checks that could not run.
    pub skipped: Vec<SkippedCheck>,
    /// Advice that does not affect `ok`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A check that could not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SkippedCheck {
    /// The name of the check.
    pub check: &'static str,
    /// The reason.
    pub why: String,
}

/// Runs all checks on `facts`.
pub fn run_checks(facts: &Facts) -> Report {
    let node = facts.node.as_ref().ok().map(|node| node.status.node.clone());
    let mut report = Report {
        ok: true,
        node,
        findings: Vec::new(),
        fine: Vec::new(),
        skipped: Vec::new(),
        notes: gossip_keys::notes(facts),
    };
    report.notes.extend(cluster::split_writes_note(facts));
    report.notes.extend(facts.node.iter().filter_map(|node| node.backends.down_summary()));
    for (check, feature, run) in CHECKS {
        match run(facts) {
            Ok(findings) if findings.is_empty() && feature.is_used(facts) => {
                report.fine.push(check)
            }
            Ok(findings) => {
                report
                    .findings
                    .extend(findings.into_iter().map(|finding| Finding { check, ..finding }));
            }
            Err(why) => report.skipped.push(SkippedCheck { check, why }),
        }
    }
    // This check can have findings from the node although its probes did not run.
    if let Some(why) = acme::skipped_probes(facts) {
        report.fine.retain(|check| *check != "acme");
        report.skipped.push(SkippedCheck { check: "acme", why });
    }
    report.ok = report.findings.is_empty();
    report
}

impl Report {
    /// Formats each finding, followed by the passed and skipped checks.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for Finding { check, measured, needed, why, command } in &self.findings {
            let check = check.replace('_', " ");
            let _ =
                writeln!(text, "{check}: {measured}; expected: {needed}\n  {why}\n  $ {command}\n");
        }
        for note in &self.notes {
            let _ = writeln!(text, "note: {note}\n");
        }
        let names = |checks: &[&str]| checks.join(", ").replace('_', " ");
        if !self.fine.is_empty() {
            let _ = writeln!(text, "passed: {}", names(&self.fine));
        }
        // Group by reason, because an unreachable node causes several checks to be skipped.
        let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
        for SkippedCheck { check, why } in &self.skipped {
            match reasons.iter_mut().find(|(reason, _)| reason == why) {
                Some((_, checks)) => checks.push(check),
                None => reasons.push((why, vec![check])),
            }
        }
        for (why, checks) in reasons {
            let _ = writeln!(text, "skipped: {} ({why})", names(&checks));
        }
        let summary = match self.findings.len() {
            0 if !self.skipped.is_empty() => {
                "no problems found, but some checks were skipped".to_owned()
            }
            0 => "no problems found".to_owned(),
            1 => "1 problem found".to_owned(),
            count => format!("{count} problems found"),
        };
        // Node and file names may contain terminal controls.
        masked_lines(&(text + &summary + "\n"))
    }
}

/// Quotes `word` for a shell. Operators copy the suggested commands, and names come from files and
/// other nodes.
fn shell_quote(word: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(is_safe) {
        return word.to_owned();
    }
    let clean = word.replace(steers, "");
    format!("'{}'", clean.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests;
