//! What happened in the cluster.

use serde::{Deserialize, Serialize};

use super::all_nodes::NodeMissing;

/// `GET /api/v1/events`: what happened in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// In order of time.
    pub events: Vec<Event>,
    /// `after` of the next request, which any node takes.
    pub next: String,
    /// Events that are no longer kept, or were too many for one answer.
    pub left_off: u64,
    /// Members whose events are missing; they come when the member answers again.
    pub missing: Vec<NodeMissing>,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// No other event has it.
    pub id: String,
    /// When, by the clock of `node`.
    pub time: String,
    /// The node that saw it first.
    pub node: String,
    /// All nodes that had seen it when it was read, `node` included.
    pub seen_by: Vec<String>,
    /// Its kind: `node_failed`, `backend_down`, `client_banned`, …; a later version may have more.
    pub kind: String,
    /// A node, a client, or `rule/backend`.
    pub subject: String,
    /// The whole of it, for people.
    pub text: String,
}
