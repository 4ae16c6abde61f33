//! `tidegate doctor`: what is wrong with this machine and the cluster, and what mends it.
//!
//! ```text
//! /proc, /sys ──── machine ─┐
//! the file ───── configured ┼─ Facts ── CHECKS, pure functions ── Report
//! a running node, its peers ┘
//! ```

mod cluster;
mod configured;
mod label;
pub mod machine;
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
use machine::{Machine, Process, Root};

/// All that is judged.
#[derive(Clone, Debug)]
pub struct Facts {
    /// This machine.
    pub machine: Machine,
    /// The node's process; this one where no node runs here.
    pub process: Process,
    /// Whether the clock follows another one; `None`: the system does not tell.
    pub clock_synchronised: Option<bool>,
    /// The configuration's file.
    pub file: FileState,
    /// The running node, or why none was asked.
    pub node: Result<Running, String>,
}

/// What a running node says.
#[derive(Clone, Debug, Default)]
pub struct Running {
    /// `GET /api/v1/status`.
    pub status: Status,
    /// `GET /api/v1/members`.
    pub members: Members,
    /// `GET /api/v1/backends`.
    pub backends: Backends,
    /// `GET /api/v1/peers`; `None`: a node of an older version does not tell.
    pub peers: Option<PeerLinks>,
}

impl Facts {
    /// Reads this machine, and the configuration at `file` if one is named; `node` is what the running
    /// node has said.
    pub fn gather(file: Option<&Path>, node: Result<Running, String>) -> Facts {
        let root = Root(Path::new("/"));
        let id = node.as_ref().ok().map(|node| node.status.pid).filter(|id| root.runs_node(*id));
        Facts {
            machine: root.machine(id),
            process: root.process(id),
            clock_synchronised: clock_is_synchronised().ok(),
            file: file.map_or(FileState::Missing, FileState::load),
            node,
        }
    }

    /// The plan of the file, when it is good.
    fn configured(&self) -> Option<&Configured> {
        match &self.file {
            FileState::Good(configured) => Some(configured),
            _ => None,
        }
    }

    /// Whether there is a cluster, by the running node or else by the file.
    fn in_cluster(&self) -> bool {
        match &self.node {
            Ok(node) => node.status.gossip.is_some(),
            Err(_) => self.configured().is_some_and(|file| file.gossip_port.is_some()),
        }
    }
}

/// One thing that is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Which check has found it: a stable name.
    pub check: &'static str,
    /// What it is about, and what was measured.
    pub measured: String,
    /// What it should be.
    pub needed: String,
    /// What comes of it.
    pub why: String,
    /// One command that mends it, or shows who has to.
    pub command: String,
}

/// What a check has found; nothing: all is well. An error says why it could not look.
type Found = Result<Vec<Finding>, String>;

type Check = (&'static str, fn(&Facts) -> Found);

/// Every check, by its name.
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

/// What was found, and what was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Whether nothing is wrong.
    pub ok: bool,
    /// The running node's name.
    pub node: Option<String>,
    /// In the order of the checks.
    pub findings: Vec<Finding>,
    /// Checks that found nothing.
    pub fine: Vec<&'static str>,
    /// Checks that could not look, and why.
    pub skipped: Vec<Skipped>,
}

/// A check that could not look.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Skipped {
    /// Its name.
    pub check: &'static str,
    /// Why.
    pub why: String,
}

/// Judges `facts`.
pub fn examine(facts: &Facts) -> Report {
    let node = facts.node.as_ref().ok().map(|node| node.status.node.clone());
    let mut report =
        Report { ok: true, node, findings: Vec::new(), fine: Vec::new(), skipped: Vec::new() };
    for (check, look) in CHECKS {
        match look(facts) {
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
    /// For people: four lines for each finding, then what was looked at.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for Finding { check, measured, needed, why, command } in &self.findings {
            let check = check.replace('_', " ");
            let _ =
                writeln!(text, "{check}: {measured}; needed: {needed}\n  {why}\n  $ {command}\n");
        }
        let names = |all: &[&str]| all.join(", ").replace('_', " ");
        if !self.fine.is_empty() {
            let _ = writeln!(text, "fine: {}", names(&self.fine));
        }
        // Without a node several have one reason.
        let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
        for Skipped { check, why } in &self.skipped {
            match reasons.iter_mut().find(|(reason, _)| reason == why) {
                Some((_, checks)) => checks.push(check),
                None => reasons.push((why, vec![check])),
            }
        }
        for (why, checks) in reasons {
            let _ = writeln!(text, "not looked at: {}, for {why}", names(&checks));
        }
        let found = match self.findings.len() {
            0 if !self.skipped.is_empty() => "nothing is wrong as far as was looked".to_owned(),
            0 => "nothing is wrong".to_owned(),
            1 => "one thing is wrong".to_owned(),
            many => format!("{many} things are wrong"),
        };
        // Names of nodes and files must not steer the terminal.
        masked_lines(&(text + &found + "\n"))
    }
}

/// A word as a shell takes it, whatever it holds: commands are there to be copied, and names come
/// from files and from other nodes.
fn shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    let clean = word.replace(steers, "");
    format!("'{}'", clean.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests;
