//! What several nodes answered.

use serde::{Deserialize, Serialize};

/// What every node answered: any view with `?nodes=all`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FromNodes<T> {
    /// By name, the node that was asked first.
    pub nodes: Vec<NodeAnswer<T>>,
    /// Members that are there and gave no answer.
    pub missing: Vec<NodeMissing>,
}

/// What one node answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// Node name.
    pub node: String,
    /// As the view without `?nodes=all`.
    pub answer: T,
}

/// A node that gave no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMissing {
    /// Node name.
    pub node: String,
    /// In words that follow the name.
    pub why: String,
}
