//! Spreads the checkers of each backend over the availability zones.
//!
//! The highest-ranked node of each zone moves ahead of all other nodes. A node of a small zone would
//! then check most backends, so it moves ahead only if its rank is high anyway. No node thus gets
//! more than twice its equal share of the checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checker_rank::{CHECKERS, rank};
use crate::common::NodeId;

/// A zone is small if it has less than one in this many nodes.
const SMALL_ZONE_DIVISOR: usize = 5;
/// A node of a small zone moves ahead only from this many of the highest ranks.
const SMALL_ZONE_RANKS: usize = 2 * CHECKERS;

/// The zones of the nodes that share the health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckerZones {
    /// This node.
    pub local: NodeId,
    /// Each node, including this one, with a number that identifies its zone.
    pub nodes: Vec<(NodeId, u64)>,
}

/// The nodes that precede this node as checkers of one backend.
#[derive(Clone, Debug)]
pub(super) struct Predecessors {
    zones: Arc<CheckerZones>,
    /// In ascending order of their IDs.
    nodes: Vec<NodeId>,
}

impl CheckerZones {
    /// All nodes, in the order in which they become checkers of `backend`.
    fn order(&self, backend: u64) -> Vec<NodeId> {
        let mut ranked = self.nodes.clone();
        ranked.sort_by_cached_key(|(node, _)| rank(backend, *node));
        let mut unseen_zones: BTreeMap<u64, usize> = BTreeMap::new();
        for (_, zone) in &ranked {
            *unseen_zones.entry(*zone).or_default() += 1;
        }
        let (mut leaders, mut others) = (Vec::new(), Vec::new());
        for (position, (node, zone)) in ranked.into_iter().enumerate() {
            let leads = unseen_zones.remove(&zone).is_some_and(|size| {
                size * SMALL_ZONE_DIVISOR >= self.nodes.len() || position < SMALL_ZONE_RANKS
            });
            if leads {
                leaders.push(node);
            } else {
                others.push(node);
            }
        }
        leaders.append(&mut others);
        leaders
    }
}

impl Predecessors {
    pub(super) fn new(zones: &Arc<CheckerZones>, backend: u64) -> Self {
        let mut nodes: Vec<NodeId> =
            zones.order(backend).into_iter().take_while(|node| *node != zones.local).collect();
        nodes.sort_unstable();
        Predecessors { zones: Arc::clone(zones), nodes }
    }

    /// Whether this value was computed from `zones`.
    pub(super) fn is_for(&self, zones: &Arc<CheckerZones>) -> bool {
        Arc::ptr_eq(&self.zones, zones)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.binary_search(&node).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Zone `z` has `sizes[z]` nodes, whose IDs are `100 * z + 1` and above.
    fn zones(sizes: &[u64]) -> CheckerZones {
        let mut nodes = Vec::new();
        for (zone, size) in (0..).zip(sizes) {
            nodes.extend((1..=*size).map(|index| (NodeId(100 * zone + index), zone)));
        }
        CheckerZones { local: NodeId(1), nodes }
    }

    #[test]
    fn checkers_are_in_different_zones() {
        for sizes in [&[3, 3, 3][..], &[33, 33, 34], &[2, 4, 4], &[5, 5, 5, 5], &[4, 4]] {
            let zones = zones(sizes);
            for backend in 0..200 {
                let checkers = zones.order(backend).into_iter().take(CHECKERS);
                let used: BTreeSet<u64> = checkers.map(|node| node.0 / 100).collect();
                assert_eq!(used.len(), sizes.len().min(CHECKERS), "{sizes:?}");
            }
        }
    }

    #[test]
    fn no_node_checks_more_than_twice_its_equal_share() {
        const BACKENDS: usize = 4000;
        for sizes in [&[18, 1, 1][..], &[16, 4], &[10, 9, 1], &[12, 4, 4], &[17, 3]] {
            let zones = zones(sizes);
            let mut duties: BTreeMap<NodeId, usize> = BTreeMap::new();
            for backend in 0..BACKENDS as u64 {
                for node in zones.order(backend).into_iter().take(CHECKERS) {
                    *duties.entry(node).or_default() += 1;
                }
            }
            // The bound applies to the expected share, so the sample gets a margin of 10%.
            let max = 2 * CHECKERS * BACKENDS / zones.nodes.len() * 11 / 10;
            assert!(duties.values().all(|count| *count <= max), "{sizes:?}: {duties:?}");
        }
    }
}
