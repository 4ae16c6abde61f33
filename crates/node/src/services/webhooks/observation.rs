//! Selects the problems of an overview that are reported, and explains why others have ended.

use std::collections::HashSet;

use tidegate_admin::overview::summary::node_key;
use tidegate_admin::overview::{BackendRow, NodeRow, Overview};
use tidegate_admin::problems::{Category, Problem};

use super::message::Alert;

/// Only this many of the most severe problems are reported, so that they fit into the ledger.
const MAX_PROBLEMS: usize = 200;

/// The problems of the cluster at one time.
pub(super) struct Observation {
    /// Most severe first, with unique keys.
    pub(super) problems: Vec<Problem>,
    keys: HashSet<String>,
    /// The key prefixes of the nodes that did not respond, and whose problems may continue.
    unknown: Vec<String>,
    nodes: Vec<NodeRow>,
    backends: Vec<BackendRow>,
}

impl From<Overview> for Observation {
    fn from(overview: Overview) -> Observation {
        let (mut problems, mut unknown) = (overview.verdict.problems, Vec::new());
        for node in &overview.nodes {
            if node.connections.is_none() && node.state != "left" && !node.maintenance {
                unknown.push(node_key(&node.name));
            }
        }
        problems.retain(|problem| problem.code.category() != Category::Silent);
        let mut keys = HashSet::new();
        problems.retain(|problem| keys.insert(problem.key.clone()));
        keys.extend(problems.iter_mut().flat_map(|problem| problem.merged_keys.drain(..)));
        problems.truncate(MAX_PROBLEMS);
        Observation { problems, keys, unknown, nodes: overview.nodes, backends: overview.backends }
    }
}

impl Observation {
    /// Whether at least half of the nodes that should be running did not respond.
    pub(super) fn is_minority(&self) -> bool {
        let responding = self.nodes.iter().filter(|node| node.connections.is_some()).count();
        !self.unknown.is_empty() && self.unknown.len() >= responding
    }

    /// Returns the alert for the final message, if the problem has ended.
    pub(super) fn resolve(&self, alert: &Alert) -> Option<Alert> {
        let key = &alert.key;
        if self.keys.contains(key) || self.unknown.iter().any(|prefix| key.starts_with(prefix)) {
            return None;
        }
        let observer = alert.origin.as_ref().and_then(|origin| origin.only_on.as_deref());
        if let Some(observer) = observer.map(node_key) {
            // No other node can tell whether the problem has ended.
            if self.unknown.contains(&observer) {
                return None;
            }
            if let Some(reason) = self.node_absence(&observer) {
                return Some(Alert { closed: Some(reason), ..alert.clone() });
            }
        }
        let closed = match key.split_once('/') {
            Some(("node", _)) => self.node_absence(key),
            Some(("backend", address)) => self.backend_absence(address).map(str::to_owned),
            _ => None,
        };
        Some(Alert { closed, ..alert.clone() })
    }

    /// Explains why the node of the problem `key` is out of service, unless it has recovered.
    fn node_absence(&self, key: &str) -> Option<String> {
        let rows = || self.nodes.iter().filter(|node| key.starts_with(&node_key(&node.name)));
        if rows().any(|node| node.maintenance) {
            return Some("the node is in maintenance".to_owned());
        }
        if rows().any(|node| node.state == "alive") {
            return None;
        }
        let count = self.nodes.iter().filter(|node| node.state == "alive").count();
        Some(format!("the node has left or was forgotten (running nodes: {count})"))
    }

    /// Explains why a backend is out of service, unless it has recovered.
    fn backend_absence(&self, address: &str) -> Option<&'static str> {
        let mut rows = self.backends.iter().filter(|backend| backend.address == address).peekable();
        if rows.peek().is_none() {
            return Some("the backend was removed");
        }
        if rows.clone().all(|backend| backend.idle) {
            return Some("the backend's group has weight 0");
        }
        rows.all(|backend| backend.state == "drain").then_some("the backend was drained")
    }
}
