//! Distributes health checks among nodes. In a large cluster, [`CHECKERS`] nodes check each backend
//! and the others adopt their majority, so a backend gets no more checks than in a small cluster.
//!
//! Every node has a rank for each backend (rendezvous hashing; Thaler, Ravishankar 1998). A node
//! stops checking when [`CHECKERS`] higher-ranked peers have a fresh vote on the backend. The
//! decision thus depends on the votes that exist, not on which nodes ought to vote:
//!
//! - A checker stops only after its successor has voted, and is replaced when its vote disappears.
//!   A backend always has checkers, whatever the nodes' view of the membership.
//! - A node that lacks the backend, does not check it, or withholds its verdicts because it is
//!   impaired never displaces a checker.
//! - Nodes that disagree about the membership briefly check too often, never too rarely.
//!
//! The member list only determines which nodes are next in rank, so that a missing check is not
//! taken over by all nodes. In a cluster with zones, `checker_zones` reorders the ranks.

use std::sync::Arc;

use super::checker_rank::{CHECKERS, rank};
use super::checker_zones::Predecessors;
use super::votes::Vote;
use crate::common::NodeId;

/// By default, every node runs all checks in clusters of up to this size.
pub const ALL_BELOW: usize = 5;

/// This node's current view of how checks are distributed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSharing {
    /// This node.
    pub own: NodeId,
    /// The participating nodes including this one, or only this one if it must not rely on peers.
    pub nodes: Arc<[NodeId]>,
    /// Every node runs all checks in clusters of up to this size.
    pub all_below: usize,
}

/// Whether this node has to check a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckDuty {
    /// This node checks it.
    On,
    /// Enough other nodes check it.
    Off,
    /// Too few nodes check it, but others are next in rank.
    Spare,
}

impl CheckSharing {
    /// The view of a node that runs all checks itself.
    pub fn alone() -> Self {
        CheckSharing { own: NodeId(0), nodes: Arc::new([]), all_below: ALL_BELOW }
    }

    /// Whether this node has to health-check `backend` (a `BackendKey::id`), given the peers'
    /// check results in `votes`. It stops once `CHECKERS` higher-ranked peers have voted, and is
    /// a spare if enough higher-ranked peers exist but some have not voted.
    pub fn duty(&self, backend: u64, votes: &[Vote]) -> CheckDuty {
        self.duty_after(None, backend, votes)
    }

    /// Like [`CheckSharing::duty`]. In a cluster with zones, the `predecessors` replace the ranks.
    pub(super) fn duty_after(
        &self,
        predecessors: Option<&Predecessors>,
        backend: u64,
        votes: &[Vote],
    ) -> CheckDuty {
        if self.nodes.len() <= self.all_below {
            return CheckDuty::On;
        }
        let local_rank = rank(backend, self.own);
        let outranks_local = |node: NodeId| match predecessors {
            Some(predecessors) => predecessors.contains(node),
            None => rank(backend, node) < local_rank,
        };
        let higher_ranked_votes = votes.iter().filter(|vote| outranks_local(vote.node)).count();
        if higher_ranked_votes >= CHECKERS {
            return CheckDuty::Off;
        }
        let missing_votes = self
            .nodes
            .iter()
            .filter(|&&node| outranks_local(node) && votes.iter().all(|vote| vote.node != node))
            .count();
        if higher_ranked_votes + missing_votes < CHECKERS {
            CheckDuty::On
        } else {
            CheckDuty::Spare
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{HealthReport, Verdict};

    fn vote(node: u64) -> Vote {
        let report = HealthReport::first(Verdict::Up, crate::common::time::now());
        Vote { observer: "n".into(), node: NodeId(node), report }
    }

    /// The IDs of the nodes with the `expected` duty in a cluster of `nodes`, when `voters` have
    /// reported on `backend`.
    fn nodes_with_duty(expected: CheckDuty, backend: u64, nodes: u64, voters: &[u64]) -> Vec<u64> {
        let members: Arc<[NodeId]> = (1..=nodes).map(NodeId).collect();
        let has_duty = |local: &u64| {
            let nodes = Arc::clone(&members);
            let sharing = CheckSharing { own: NodeId(*local), nodes, all_below: ALL_BELOW };
            let votes: Vec<Vote> =
                voters.iter().copied().filter(|node| node != local).map(vote).collect();
            sharing.duty(backend, &votes) == expected
        };
        (1..=nodes).filter(has_duty).collect()
    }

    /// The IDs of the nodes that must health-check `backend`, when `voters` have reported on it.
    fn checkers(backend: u64, nodes: u64, voters: &[u64]) -> Vec<u64> {
        nodes_with_duty(CheckDuty::On, backend, nodes, voters)
    }

    #[test]
    fn every_node_checks_in_small_cluster() {
        for nodes in 1..=5 {
            assert_eq!(checkers(7, nodes, &[1, 2, 3, 4, 5]).len() as u64, nodes);
        }
        assert_eq!(checkers(7, 6, &[]).len(), CHECKERS);
        let nodes = (1..=40).map(NodeId).collect();
        let sharing = CheckSharing { own: NodeId(9), nodes, all_below: 50 };
        assert_eq!(sharing.duty(7, &[vote(1), vote(2), vote(3), vote(4)]), CheckDuty::On);
        assert_eq!(CheckSharing::alone().duty(7, &[vote(1), vote(2), vote(3)]), CheckDuty::On);
    }

    #[test]
    fn highest_ranked_nodes_check_when_there_are_no_votes() {
        for backend in 0..50 {
            let active = checkers(backend, 30, &[]);
            assert_eq!(active.len(), CHECKERS);
            assert_eq!(nodes_with_duty(CheckDuty::Spare, backend, 30, &[]).len(), 27);
            assert_eq!(checkers(backend, 30, &active), active);
            assert_eq!(nodes_with_duty(CheckDuty::Off, backend, 30, &active).len(), 27);
        }
    }

    #[test]
    fn duties_are_spread_evenly_over_the_nodes() {
        let mut duties = [0_u32; 11];
        for backend in 0..2000 {
            checkers(backend, 10, &[]).into_iter().for_each(|node| duties[node as usize] += 1);
        }
        // The mean is 2000 backends × 3 checkers / 10 nodes = 600.
        assert!(duties[1..].iter().all(|duties| (500..700).contains(duties)), "{duties:?}");
    }

    #[test]
    fn dead_checker_is_replaced_without_affecting_others() {
        for backend in 0..200 {
            let old_checkers = checkers(backend, 20, &[]);
            // The node has died, so it neither votes nor appears in the member list.
            let dead_node = old_checkers[1];
            let voters = [old_checkers[0], old_checkers[2]];
            let nodes: Arc<[NodeId]> =
                (1..=20).filter(|node| *node != dead_node).map(NodeId).collect();
            let votes = voters.map(vote);
            let duty = |local: &NodeId| {
                let sharing =
                    CheckSharing { own: *local, nodes: Arc::clone(&nodes), all_below: ALL_BELOW };
                let other_votes = votes.iter().filter(|vote| vote.node != *local).cloned();
                sharing.duty(backend, &other_votes.collect::<Vec<_>>())
            };
            let active: Vec<u64> = nodes
                .iter()
                .filter(|node| duty(node) == CheckDuty::On)
                .map(|node| node.0)
                .collect();
            assert_eq!(active.len(), CHECKERS);
            assert!(voters.iter().all(|node| active.contains(node)));
        }
    }

    /// The highest-ranked nodes never report on the backend, so three other nodes must check it.
    #[test]
    fn non_voting_member_does_not_displace_checker() {
        for backend in 0..50 {
            // The three highest-ranked nodes have a different configuration.
            let silent = checkers(backend, 20, &[]);
            assert_eq!(
                nodes_with_duty(CheckDuty::Spare, backend, 20, &[]).len(),
                17,
                "the other nodes are on standby"
            );
            let others: Vec<u64> = (1..=20).filter(|node| !silent.contains(node)).collect();
            let active = checkers(backend, 20, &others);
            let spare = nodes_with_duty(CheckDuty::Spare, backend, 20, &others);
            // Three of the standby nodes are still needed.
            let needed = others.iter().filter(|node| active.contains(node) || spare.contains(node));
            assert_eq!(needed.count(), CHECKERS, "{active:?} {spare:?}");
        }
    }

    /// When a higher-ranked node joins, the existing nodes keep checking a backend until the new
    /// node has reported its first result.
    #[test]
    fn checker_stops_only_after_successor_votes() {
        let mut replaced = 0;
        for backend in 0..200 {
            // Node 21 joins.
            let old_checkers = checkers(backend, 20, &[]);
            let off = nodes_with_duty(CheckDuty::Off, backend, 21, &old_checkers);
            assert!(
                old_checkers.iter().all(|node| !off.contains(node)),
                "no checker stops for a newcomer"
            );
            let joined = checkers(backend, 21, &old_checkers);
            let newcomer = joined.into_iter().filter(|node| *node == 21);
            let voters: Vec<u64> = old_checkers.iter().copied().chain(newcomer).collect();
            let new_checkers = checkers(backend, 21, &voters);
            assert_eq!(new_checkers.len(), CHECKERS);
            replaced += usize::from(new_checkers != old_checkers);
        }
        // The new node should get 3 of every 21 assignments.
        assert!((10..50).contains(&replaced), "{replaced}");
    }
}
