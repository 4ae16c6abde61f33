//! The problems that follow from the state of the nodes.

use std::collections::BTreeMap;

use super::{Category, Listing, Problem, Severity, node_key};
use crate::humanize;
use crate::overview::NodeRow;

/// The runbook heading for problems without a section of their own.
const GENERAL_HELP: &str = "first-whatever-it-is";

/// A condensed listing merges the nodes that are not ready, or send no metrics, for the same reason.
pub(super) fn problems(nodes: &[NodeRow], listing: Listing) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut without_metrics = BTreeMap::<&str, Vec<&str>>::new();
    let mut not_ready = BTreeMap::<&str, Vec<&NodeRow>>::new();
    for node in nodes {
        if listing == Listing::Condensed && lacks_metrics(node) {
            without_metrics.entry(reason(node)).or_default().push(&node.name);
        } else if listing == Listing::Condensed && is_not_ready(node) {
            not_ready.entry(reason(node)).or_default().push(node);
        } else {
            problems.extend(node_problem(node));
        }
    }
    for (reason, nodes) in not_ready {
        let Some(mut problem) = node_problem(nodes[0]) else { continue };
        if nodes.len() > 1 {
            let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
            problem.text = format!("{} are not ready: {reason}", subject(&names));
        }
        problems.push(problem);
    }
    problems.extend(without_metrics.iter().map(|(reason, names)| metrics_problem(names, reason)));
    problems
}

/// `Node a`, or `Nodes a, b`.
pub(super) fn subject(names: &[&str]) -> String {
    let noun = if names.len() == 1 { "Node" } else { "Nodes" };
    format!("{noun} {}", humanize::short_list(names.iter().copied()))
}

/// The most severe problem of a node, if any. Each problem links to a runbook heading (`help`).
fn node_problem(node: &NodeRow) -> Option<Problem> {
    let (name, since) = (node.name.as_str(), Some(node.since));
    let reason = reason(node);
    let mut key = node_key(name);
    let (level, text, since, help) = match node.state.as_str() {
        // An operator has taken the node out of service, so any state is expected.
        _ if node.maintenance => return None,
        "failed" => (Severity::Bad, format!("Node {name} has failed"), since, "TidegateNodeFailed"),
        "suspect" => {
            (Severity::Bad, format!("Node {name} is not responding"), since, "TidegateNodeFailed")
        }
        "left" if node.missing => {
            let text = format!("Node {name} is expected, but is absent");
            (Severity::Warn, text, since, "TidegateNodeMissing")
        }
        "left" => return None,
        _ if !node.ready => {
            let text = format!("Node {name} is not ready: {reason}");
            (Severity::Warn, text, None, GENERAL_HELP)
        }
        _ if lacks_metrics(node) => return Some(metrics_problem(&[name], reason).with_key(key)),
        _ if node.drift => {
            key += "drift";
            let text = format!("Node {name} has a different configuration");
            (Severity::Warn, text, node.drift_since, "TidegateConfigDrift")
        }
        _ => return None,
    };
    let category = if node.is_draining { Category::Shutdown } else { Category::Steady };
    Some(Problem::new(level, text, since, "nodes", help).with_key(key).with_category(category))
}

fn is_not_ready(node: &NodeRow) -> bool {
    node.state == "alive" && !node.ready && !node.maintenance
}

/// Whether the node is in service, but has sent no report. Its connection count is then unknown.
fn lacks_metrics(node: &NodeRow) -> bool {
    node.state == "alive" && node.ready && !node.maintenance && node.connections.is_none()
}

fn metrics_problem(names: &[&str], reason: &str) -> Problem {
    let noun = if names.len() == 1 { "node" } else { "nodes" };
    let names = humanize::short_list(names.iter().copied());
    let text = format!("No metrics from {noun} {names}: {reason}");
    Problem::new(Severity::Warn, text, None, "nodes", GENERAL_HELP)
}

fn reason(node: &NodeRow) -> &str {
    node.why.as_deref().unwrap_or("no reason given")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condensed_listing_merges_nodes_without_metrics() {
        let nodes = Vec::from_iter((1..=99).map(|number| NodeRow {
            name: format!("n{number}"),
            state: "alive".to_owned(),
            ready: true,
            why: Some("timed out".to_owned()),
            ..NodeRow::default()
        }));
        let texts = Vec::from_iter(
            problems(&nodes, Listing::Condensed).into_iter().map(|problem| problem.text),
        );
        assert_eq!(texts, ["No metrics from nodes n1, n2, n3 and 96 more: timed out"]);
        assert_eq!(problems(&nodes, Listing::Itemized).len(), 99);
    }
}
