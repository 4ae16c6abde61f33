//! `tidegate doctor`: diagnoses this host and the cluster, and suggests a fix for each problem.
//!
//! ```text
//! /proc, /sys ─────── host ─┐
//! the file ───── configured ┼─ Facts ── CHECKS, pure functions ── Report
//! a running node, its peers ┘
//! ```

mod cluster;
pub(super) mod command;
mod configured;
pub mod host;
mod label;
mod network;
mod resources;
mod running;

use std::fmt::Write as _;
use std::path::Path;

use serde::Serialize;

use crate::admin::api_types::{Backends, Members, PeerLinks, Status};
use crate::base::text::{masked_lines, steers};
use crate::net::clock_is_synchronised;
pub use configured::{Configured, Disk, FileState};
use host::{Host, Process, Root};

/// The input to all checks.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The state of this host.
    pub host: Host,
    /// The node's process, or this process if the node runs elsewhere.
    pub process: Process,
    /// Whether the clock is synchronized, or `None` if unknown.
    pub clock_synchronised: Option<bool>,
    /// The configuration file.
    pub file: FileState,
    /// The running node's views, or the error from querying it.
    pub node: Result<Running, String>,
}

/// The admin API views of a running node.
#[derive(Clone, Debug, Default)]
pub struct Running {
    /// `GET /api/v1/status`.
    pub status: Status,
    /// `GET /api/v1/members`.
    pub members: Members,
    /// `GET /api/v1/backends`.
    pub backends: Backends,
    /// `GET /api/v1/peers`, or `None` for an older node without this endpoint.
    pub peers: Option<PeerLinks>,
}

impl Facts {
    /// Inspects this host and the configuration at `file`, and combines them with the views in
    /// `node`.
    pub fn gather(file: Option<&Path>, node: Result<Running, String>) -> Facts {
        let root = Root(Path::new("/"));
        let id = node.as_ref().ok().map(|node| node.status.pid).filter(|id| root.runs_node(*id));
        Facts {
            host: root.host(id),
            process: root.process(id),
            clock_synchronised: clock_is_synchronised().ok(),
            file: file.map_or(FileState::Missing, FileState::load),
            node,
        }
    }

    /// The settings from the configuration file, if it is valid.
    fn configured(&self) -> Option<&Configured> {
        match &self.file {
            FileState::Valid(configured) => Some(configured),
            _ => None,
        }
    }

    /// Whether clustering is enabled, according to the running node or else the file.
    fn in_cluster(&self) -> bool {
        match &self.node {
            Ok(node) => node.status.gossip.is_some(),
            Err(_) => self.configured().is_some_and(|file| file.gossip_port.is_some()),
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

type Check = (&'static str, fn(&Facts) -> CheckResult);

/// All checks, with their stable names.
const CHECKS: &[Check] = &[
    ("configuration", running::configuration),
    ("ready", running::ready),
    ("certificates", running::certificates),
    ("open_files", resources::open_files),
    ("memory", resources::memory),
    ("swap", resources::swap),
    ("processor", resources::processor),
    ("disk", resources::disk),
    ("clock", resources::clock),
    ("backlog", network::backlog),
    ("syn_cookies", network::syn_cookies),
    ("ports", network::ports),
    ("connection_tracking", network::connection_tracking),
    ("mtu", network::mtu),
    ("gossip_buffer", network::gossip_buffer),
    ("gossip", cluster::gossip),
    ("cluster_label", label::check),
    ("members", cluster::members),
    ("config_drift", cluster::config_drift),
    ("peers", cluster::peers),
    ("peer_clocks", cluster::peer_clocks),
];

/// The results of all checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// True if there are no findings.
    pub ok: bool,
    /// The running node's name.
    pub node: Option<String>,
    /// In the order of the checks.
    pub findings: Vec<Finding>,
    /// Checks that passed.
    pub fine: Vec<&'static str>,
    /// Checks that could not run.
    pub skipped: Vec<Skipped>,
}

/// A check that could not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Skipped {
    /// The name of the check.
    pub check: &'static str,
    /// The reason.
    pub why: String,
}

/// Runs all checks on `facts`.
pub fn run_checks(facts: &Facts) -> Report {
    let node = facts.node.as_ref().ok().map(|node| node.status.node.clone());
    let mut report =
        Report { ok: true, node, findings: Vec::new(), fine: Vec::new(), skipped: Vec::new() };
    for (check, run) in CHECKS {
        match run(facts) {
            Ok(found) if found.is_empty() => report.fine.push(check),
            Ok(found) => {
                report.findings.extend(found.into_iter().map(|one| Finding { check, ..one }));
            }
            Err(why) => report.skipped.push(Skipped { check, why }),
        }
    }
    report.ok = report.findings.is_empty();
    report
}

impl Report {
    /// Formats each finding, followed by the passed and skipped checks.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for Finding { check, measured, needed, why, command } in &self.findings {
            let check = check.replace('_', " ");
            let _ =
                writeln!(text, "{check}: {measured}; expected: {needed}\n  {why}\n  $ {command}\n");
        }
        let names = |all: &[&str]| all.join(", ").replace('_', " ");
        if !self.fine.is_empty() {
            let _ = writeln!(text, "passed: {}", names(&self.fine));
        }
        // Group by reason, because an unreachable node causes several checks to be skipped.
        let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
        for Skipped { check, why } in &self.skipped {
            match reasons.iter_mut().find(|(reason, _)| reason == why) {
                Some((_, checks)) => checks.push(check),
                None => reasons.push((why, vec![check])),
            }
        }
        for (why, checks) in reasons {
            let _ = writeln!(text, "skipped: {} ({why})", names(&checks));
        }
        let found = match self.findings.len() {
            0 if !self.skipped.is_empty() => {
                "no problems found, but some checks were skipped".to_owned()
            }
            0 => "no problems found".to_owned(),
            1 => "1 problem found".to_owned(),
            many => format!("{many} problems found"),
        };
        // Node and file names may contain terminal controls.
        masked_lines(&(text + &found + "\n"))
    }
}

/// Quotes `word` for a shell. Operators copy the suggested commands, and names come from files and
/// other nodes.
fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    let clean = word.replace(steers, "");
    format!("'{}'", clean.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests;
