//! Keeps the nodes of a large cluster from all contacting each other at the same time.

use std::time::Duration;

use tidegate_base::common::NodeId;

/// With up to this many peers, a node can afford to contact all of them after each change.
pub(crate) const MAX_DIRECT_PEERS: usize = 9;
/// The number of children of a node in the tree of [`parent`].
const BRANCHES: usize = 10;
/// The time that one group of nodes gets for a task before the next group starts it too.
const TURN: Duration = Duration::from_secs(5);
const EXCLUSIVE_TURN_PER_PEER: Duration = Duration::from_millis(200);
const MAX_RETRY_INTERVAL_PER_PEER: Duration = Duration::from_millis(50);

pub(crate) fn is_large(peer_count: usize) -> bool {
    peer_count > MAX_DIRECT_PEERS
}

/// The parent of `local` in a tree of all nodes, or `None` for the root, which has the lowest ID.
///
/// If a result takes a response from most nodes, only the root collects the responses. Each other
/// node then learns the result from its parent.
pub(crate) fn parent(local: NodeId, peers: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let mut lower: Vec<_> = peers.filter(|peer| *peer < local).collect();
    lower.sort_unstable();
    Some(lower[lower.len().checked_sub(1)? / BRANCHES])
}

/// How long a node waits before it starts a task that one node can do for all. `position` is the
/// number of candidates with a lower ID. Each group is twice as large as the previous one, so a few
/// candidates that never act cause only a short delay.
pub(crate) fn turn_delay(position: usize) -> Duration {
    TURN * group(position)
}

/// Like [`turn_delay`], for a task that makes several requests to each of `peer_count` peers, so that
/// concurrent attempts would make each other fail. Each group gets more time, and even the first
/// candidate yields while the cluster has a `slowdown`.
pub(crate) fn exclusive_turn_delay(position: usize, peer_count: usize, slowdown: u32) -> Duration {
    let turn = TURN.max(EXCLUSIVE_TURN_PER_PEER * peer_count as u32);
    turn * group(position) + TURN * (slowdown - 1)
}

/// The interval between the attempts of a node that has waited for `elapsed`. In a large cluster, it
/// grows beyond `base`, because all nodes may be waiting for the same result.
pub(crate) fn retry_interval(base: Duration, peer_count: usize, elapsed: Duration) -> Duration {
    if !is_large(peer_count) {
        return base;
    }
    (elapsed / 3).min(MAX_RETRY_INTERVAL_PER_PEER * peer_count as u32).max(base)
}

fn group(position: usize) -> u32 {
    position.checked_ilog2().map_or(0, |group| group + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_is_large_with_more_than_ten_nodes() {
        assert_eq!([9, 10].map(is_large), [false, true]);
    }

    #[test]
    fn hundred_nodes_form_a_tree_with_two_levels_below_the_root() {
        let parent_of = |local| parent(NodeId(local), (1..=100).rev().map(NodeId)).map(|id| id.0);
        let parents = [1, 2, 11, 12, 100].map(parent_of);
        assert_eq!(parents, [None, Some(1), Some(1), Some(2), Some(10)]);
    }

    #[test]
    fn only_a_large_cluster_retries_less_often_over_time() {
        let intervals = [(9, 60), (100, 0), (100, 6), (100, 60)].map(|(peers, elapsed)| {
            retry_interval(Duration::from_secs(1), peers, Duration::from_secs(elapsed)).as_secs()
        });
        assert_eq!(intervals, [1, 1, 2, 5]);
    }

    #[test]
    fn first_candidate_acts_alone_and_immediately() {
        let delays = [0, 1, 2, 3, 4, 99].map(|position| turn_delay(position).as_secs());
        assert_eq!(delays, [0, 5, 10, 10, 15, 35]);
    }

    #[test]
    fn candidates_for_an_expensive_task_get_more_time() {
        let delays = [(0, 100, 1), (0, 100, 4), (1, 10, 1), (2, 10, 1), (99, 100, 1)]
            .map(|(position, peers, slowdown)| exclusive_turn_delay(position, peers, slowdown));
        assert_eq!(delays.map(|delay| delay.as_secs()), [0, 15, 5, 10, 140]);
    }
}
