//! The health summary: one sentence, and a list of problems ordered by severity. Configured behavior,
//! such as a rate limit that rejects requests, is not a problem.

mod backends;

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use super::super::humanize;
use super::history::ERROR_RATE_THRESHOLD;
use super::{BackendRow, NodePart, NodeRow, Overview, RuleRow};

/// Maximum number of problems in the list.
const MAX_PROBLEMS: usize = 20;
/// Errors per second below which the error rate is not reported, however high it is.
const MIN_ERRORS: f64 = 0.2;

/// Queue time, in seconds, from which waiting clients are reported.
pub const LONG_WAIT_S: f64 = 1.0;

/// Severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Healthy.
    #[default]
    Good,
    /// Degraded, with little or no effect on clients.
    Warn,
    /// Requests are failing, or a node is lost.
    Bad,
}

/// The health summary of an overview.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The severity of the worst problem.
    pub level: Level,
    /// One sentence.
    pub text: String,
    /// Most severe first.
    pub problems: Vec<Problem>,
}

/// One problem.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    /// Severity.
    pub level: Level,
    /// Description.
    pub text: String,
    /// Start time, if known.
    pub since: Option<f64>,
    /// Duration in seconds.
    pub since_s: Option<f64>,
    /// The list of the overview that has the details.
    pub section: String,
    /// The runbook heading for this problem.
    pub help: String,
}

impl Problem {
    /// `section` is a list of the overview, `help` a heading of the runbook.
    fn new(level: Level, text: String, since: Option<f64>, section: &str, help: &str) -> Problem {
        let (section, help) = (section.to_owned(), help.to_owned());
        Problem { level, text, since, since_s: None, section, help }
    }
}

/// Evaluates `overview` and the nodes' own reports at `now` (Unix seconds). `groups` has the pool
/// weights of each route that splits its traffic.
pub fn verdict(
    overview: &Overview,
    groups: &[&BTreeMap<String, u32>],
    parts: &[(String, &NodePart)],
    now: f64,
) -> Verdict {
    let mut problems: Vec<Problem> = overview.nodes.iter().filter_map(node).collect();
    for (node, part) in parts {
        problems.extend(part.faults.iter().map(|fault| {
            let text = format!("Node {node}: {}", fault.text);
            Problem::new(Level::Bad, text, fault.since, "nodes", &fault.help)
        }));
    }
    problems.extend(backends::problems(&overview.backends, groups));
    let rules = || overview.rules.iter().filter(|rule| rule.route.is_none());
    problems.extend(rules().filter_map(errors));
    problems.extend(rules().filter_map(|rule| waits(rule, now)));
    certificates(overview, &mut problems);
    // The sort is stable, so nodes stay ahead of backends within a level.
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.level));
    let level = problems.first().map_or(Level::Good, |worst| worst.level);
    let text = match &problems[..] {
        [] => healthy(overview),
        [one] => one.text.clone(),
        [worst, ..] => format!("{} problems. {}", problems.len(), worst.text),
    };
    problems.truncate(MAX_PROBLEMS);
    for problem in &mut problems {
        problem.since_s = problem.since.map(|since| (now - since).max(0.0));
    }
    Verdict { level, text, problems }
}

fn healthy(overview: &Overview) -> String {
    let counted = |count: u64, noun: &str| {
        format!("{} {noun}{}", humanize::count(count), if count == 1 { "" } else { "s" })
    };
    // A backend that several rules share counts once.
    let addresses = |select: fn(&BackendRow) -> bool| {
        let selected = overview.backends.iter().filter(|backend| select(backend));
        selected.map(|backend| &backend.address).collect::<HashSet<_>>().len() as u64
    };
    let nodes = overview.nodes.iter().filter(|node| node.state == "alive").count() as u64;
    let backends = counted(addresses(|_| true), "backend");
    let mut text = format!("Healthy: {}, {backends}", counted(nodes, "node"));
    let drained = addresses(|backend| backend.state == "drain");
    if drained > 0 {
        text += &format!(" ({drained} drained)");
    }
    for (protocol, noun) in [("http", "request"), ("tcp", "connection")] {
        let rules = overview.rules.iter().filter(|rule| rule.route.is_none());
        let rules = rules.filter(|rule| rule.protocol.as_deref() == Some(protocol));
        if let Some(rate) = rules.map(|rule| rule.rate).reduce(|sum, rate| sum + rate) {
            text += &format!(", {}/s", counted(rate.round() as u64, noun));
        }
    }
    text
}

fn node(node: &NodeRow) -> Option<Problem> {
    let (name, since) = (&node.name, Some(node.since));
    let why = node.why.as_deref().unwrap_or("no reason given");
    let (level, text, since, help) = match node.state.as_str() {
        "failed" => (Level::Bad, format!("Node {name} has failed"), since, "TidegateNodeFailed"),
        "suspect" => {
            (Level::Bad, format!("Node {name} is not responding"), since, "TidegateNodeFailed")
        }
        "left" => return None,
        _ if !node.ready => {
            let text = format!("Node {name} is not ready: {why}");
            (Level::Warn, text, None, "first-whatever-it-is")
        }
        _ if node.connections.is_none() => {
            let text = format!("No metrics from node {name}: {why}");
            (Level::Warn, text, None, "first-whatever-it-is")
        }
        _ if node.drift => {
            let text = format!("Node {name} has a different configuration");
            (Level::Warn, text, node.drift_since, "TidegateConfigDrift")
        }
        _ => return None,
    };
    Some(Problem::new(level, text, since, "nodes", help))
}

fn errors(rule: &RuleRow) -> Option<Problem> {
    let share = rule.errors / rule.rate.max(rule.errors);
    (rule.errors > MIN_ERRORS && share > ERROR_RATE_THRESHOLD).then(|| {
        let level = if share > 5.0 * ERROR_RATE_THRESHOLD { Level::Bad } else { Level::Warn };
        let text = format!("Rule {} has an error rate of {:.0}%", rule.rule, 100.0 * share);
        Problem::new(level, text, rule.failing_since, "rules", "TidegateRequestsFail")
    })
}

/// Short waits are normal for a configured queue.
fn waits(rule: &RuleRow, now: f64) -> Option<Problem> {
    (rule.longest_wait_s >= LONG_WAIT_S).then(|| {
        let text = format!("Rule {} is queuing clients at a concurrency limit", rule.rule);
        let since = (now - rule.longest_wait_s).round();
        Problem::new(Level::Warn, text, Some(since), "rules", "TidegateSessionsFail")
    })
}

fn certificates(overview: &Overview, problems: &mut Vec<Problem>) {
    for certificate in &overview.certificates {
        let status = &certificate.status;
        let Some(trouble) = &status.trouble else { continue };
        let over = certificate.left_s <= 0.0;
        let level = if over { Level::Bad } else { Level::Warn };
        let text = format!("TLS {} {}: {trouble}", status.kind.replace('_', " "), status.name);
        // Before expiry, the text already states the remaining time.
        let since = over.then_some(status.expires_s);
        problems.push(Problem::new(level, text, since, "certificates", "TidegateCertificateEnds"));
    }
}
