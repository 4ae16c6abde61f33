//! Responses to queries with `?nodes=all`.

use serde::{Deserialize, Serialize};

/// The responses of all nodes to a query with `?nodes=all`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FromNodes<T> {
    /// The queried node first, then the others by name.
    pub nodes: Vec<NodeAnswer<T>>,
    /// Members that did not respond.
    pub missing: Vec<NodeMissing>,
}

/// The response of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// Node name.
    pub node: String,
    /// The same content as without `?nodes=all`.
    pub answer: T,
}

/// A node that did not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMissing {
    /// Node name.
    pub node: String,
    /// The reason, phrased to follow the node name.
    pub why: String,
}
