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
//! taken over by all nodes.

use std::sync::Arc;

use super::votes::Vote;
use crate::base::{NodeId, stable_hash};

/// The number of nodes that check each backend. Three is the minimum that tolerates one wrong or
/// dead checker without a tie, and gives each checker the two peers needed to doubt its own
/// verdict. Tolerating two would take five.
pub const CHECKERS: usize = 3;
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

    /// Whether this node has to check `backend` (its [`crate::base::BackendKey::id`]), given the
    /// peers' `votes` on it.
    pub fn duty(&self, backend: u64, votes: &[Vote]) -> CheckDuty {
        if self.nodes.len() <= self.all_below {
            return CheckDuty::On;
        }
        let own = rank(backend, self.own);
        let before = |node: NodeId| rank(backend, node) < own;
        let voted = votes.iter().filter(|vote| before(vote.node)).count();
        if voted >= CHECKERS {
            return CheckDuty::Off;
        }
        let has_no_vote = |node: &&NodeId| votes.iter().all(|vote| vote.node != **node);
        let next_in_rank = self.nodes.iter().filter(|node| before(**node)).filter(has_no_vote);
        match voted + next_in_rank.count() < CHECKERS {
            true => CheckDuty::On,
            false => CheckDuty::Spare,
        }
    }
}

/// A node's rank for a backend; lower values come first. It depends on the node ID and not the boot
/// ID, so a node keeps its rank across restarts.
fn rank(backend: u64, node: NodeId) -> (u64, NodeId) {
    (stable_hash(backend, &node.0.to_le_bytes()), node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{HealthReport, Verdict};

    fn vote(node: u64) -> Vote {
        let report = HealthReport::first(Verdict::Up, crate::base::time::now());
        Vote { observer: "n".into(), node: NodeId(node), report }
    }

    /// The nodes with the `wanted` duty, when `voters` have voted and nodes 1 to `nodes` share.
    fn with_duty(wanted: CheckDuty, backend: u64, nodes: u64, voters: &[u64]) -> Vec<u64> {
        let shared: Arc<[NodeId]> = (1..=nodes).map(NodeId).collect();
        let has = |own: &u64| {
            let nodes = Arc::clone(&shared);
            let sharing = CheckSharing { own: NodeId(*own), nodes, all_below: ALL_BELOW };
            let votes: Vec<Vote> =
                voters.iter().copied().filter(|node| node != own).map(vote).collect();
            sharing.duty(backend, &votes) == wanted
        };
        (1..=nodes).filter(has).collect()
    }

    fn on_duty(backend: u64, nodes: u64, voters: &[u64]) -> Vec<u64> {
        with_duty(CheckDuty::On, backend, nodes, voters)
    }

    #[test]
    fn up_to_the_threshold_every_node_checks() {
        for nodes in 1..=5 {
            assert_eq!(on_duty(7, nodes, &[1, 2, 3, 4, 5]).len() as u64, nodes);
        }
        assert_eq!(on_duty(7, 6, &[]).len(), CHECKERS);
        let nodes = (1..=40).map(NodeId).collect();
        let sharing = CheckSharing { own: NodeId(9), nodes, all_below: 50 };
        assert_eq!(sharing.duty(7, &[vote(1), vote(2), vote(3), vote(4)]), CheckDuty::On);
        assert_eq!(CheckSharing::alone().duty(7, &[vote(1), vote(2), vote(3)]), CheckDuty::On);
    }

    #[test]
    fn without_votes_the_highest_ranks_check_and_the_others_stand_by() {
        for backend in 0..50 {
            let on = on_duty(backend, 30, &[]);
            assert_eq!(on.len(), CHECKERS);
            assert_eq!(with_duty(CheckDuty::Spare, backend, 30, &[]).len(), 27);
            assert_eq!(on_duty(backend, 30, &on), on);
            assert_eq!(with_duty(CheckDuty::Off, backend, 30, &on).len(), 27);
        }
    }

    #[test]
    fn duties_are_spread_evenly_over_the_nodes() {
        let mut duties = [0_u32; 11];
        for backend in 0..2000 {
            on_duty(backend, 10, &[]).into_iter().for_each(|node| duties[node as usize] += 1);
        }
        // 2000 × 3 over 10.
        assert!(duties[1..].iter().all(|duties| (500..700).contains(duties)), "{duties:?}");
    }

    #[test]
    fn a_lost_checker_is_replaced_by_one_node_and_no_other_changes() {
        for backend in 0..200 {
            let before = on_duty(backend, 20, &[]);
            // The node has died, so it neither votes nor appears in the member list.
            let gone = before[1];
            let voters = [before[0], before[2]];
            let nodes: Arc<[NodeId]> = (1..=20).filter(|node| *node != gone).map(NodeId).collect();
            let votes = voters.map(vote);
            let duty = |own: &NodeId| {
                let sharing =
                    CheckSharing { own: *own, nodes: Arc::clone(&nodes), all_below: ALL_BELOW };
                let other_votes = votes.iter().filter(|vote| vote.node != *own).cloned();
                sharing.duty(backend, &other_votes.collect::<Vec<_>>())
            };
            let on: Vec<u64> = nodes
                .iter()
                .filter(|node| duty(node) == CheckDuty::On)
                .map(|node| node.0)
                .collect();
            assert_eq!(on.len(), CHECKERS);
            assert!(voters.iter().all(|node| on.contains(node)));
        }
    }

    #[test]
    fn a_member_that_never_votes_takes_no_place() {
        for backend in 0..50 {
            // The three highest-ranked nodes have a different configuration.
            let silent = on_duty(backend, 20, &[]);
            assert_eq!(with_duty(CheckDuty::Spare, backend, 20, &[]).len(), 17, "they stand by");
            let others: Vec<u64> = (1..=20).filter(|node| !silent.contains(node)).collect();
            let on = on_duty(backend, 20, &others);
            let spare = with_duty(CheckDuty::Spare, backend, 20, &others);
            // Three of the standby nodes are still needed.
            let needed = others.iter().filter(|node| on.contains(node) || spare.contains(node));
            assert_eq!(needed.count(), CHECKERS, "{on:?} {spare:?}");
        }
    }

    #[test]
    fn a_checker_stops_only_when_its_successor_has_voted() {
        let mut replaced = 0;
        for backend in 0..200 {
            // Node 21 joins.
            let before = on_duty(backend, 20, &[]);
            let off = with_duty(CheckDuty::Off, backend, 21, &before);
            assert!(
                before.iter().all(|node| !off.contains(node)),
                "no checker stops for a newcomer"
            );
            let joined = on_duty(backend, 21, &before);
            let newcomer = joined.into_iter().filter(|node| *node == 21);
            let voted: Vec<u64> = before.iter().copied().chain(newcomer).collect();
            let after = on_duty(backend, 21, &voted);
            assert_eq!(after.len(), CHECKERS);
            replaced += usize::from(after != before);
        }
        // The new node should get 3 of every 21 assignments.
        assert!((10..50).contains(&replaced), "{replaced}");
    }
}
