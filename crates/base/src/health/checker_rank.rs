//! Ranks the nodes as checkers of a backend, by rendezvous hashing.

use crate::common::{NodeId, stable_hash};

/// The number of nodes that check each backend. Three is the minimum that tolerates one wrong or
/// dead checker without a tie, and gives each checker the two peers needed to doubt its own
/// verdict. Tolerating two would take five.
pub const CHECKERS: usize = 3;

/// A node's rank for a backend; lower values come first. It depends on the node ID and not the boot
/// ID, so a node keeps its rank across restarts.
pub(super) fn rank(backend: u64, node: NodeId) -> (u64, NodeId) {
    (stable_hash(backend, &node.0.to_le_bytes()), node)
}
