//! Cluster events.

use serde::{Deserialize, Serialize};

use super::all_nodes::MissingNode;
#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/events`: the events of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Events {
    /// In chronological order.
    pub events: Vec<Event>,
    /// The cursor to pass as `after` in the next request, to any node.
    pub next: String,
    /// The number of events omitted because they expired or did not fit in the response.
    pub left_off: u64,
    /// Members that did not respond. Their events are delivered once they respond again.
    pub missing: Vec<MissingNode>,
    /// Whether later events did not fit in the response. A request with `next` returns them.
    #[serde(default)]
    pub more: bool,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Event {
    /// A unique ID.
    pub id: String,
    /// The time according to the clock of `node`.
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub time: String,
    /// The node that reported it first.
    pub node: String,
    /// All nodes that have reported it so far, including `node`.
    pub seen_by: Vec<String>,
    /// The type, such as `node_failed` or `backend_down`. Later versions may add types.
    pub kind: String,
    /// A node, a client, or `rule/backend`.
    pub subject: String,
    /// A human-readable description.
    pub text: String,
    /// The admin client that caused the event, if any.
    #[serde(default)]
    pub author: Option<Author>,
    /// Whether the event is a change, which the history keeps for a year.
    #[serde(default)]
    pub is_change: bool,
}

/// The admin client that made a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "EventAuthor"))]
pub struct Author {
    /// The name of the client's token, or null for the node's own admin token.
    pub token: Option<String>,
    /// The client's IP address.
    pub address: String,
}
