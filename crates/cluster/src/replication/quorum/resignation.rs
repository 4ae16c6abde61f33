//! Decides when a stopping node may exit without costing the other voters their quorum.

use std::collections::HashSet;

use tidegate_base::common::NodeId;

use super::decision::{Rank, Voter, VoterId};
use super::survey::Survey;

/// The next step of a stopping node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resignation {
    /// Run a round for these voters.
    Propose(Vec<Voter>),
    /// Send the decision again. The remaining voters cannot recover it without their predecessors.
    Announce,
    /// Repeat the survey, because a running voter has not responded.
    Retry,
    /// The node has been removed, or waiting would not help.
    Exit,
}

impl Survey {
    /// The next step of the stopping node `local`, whose first survey found the decision `initial`.
    /// `active` has the members that gossip considers running.
    pub fn resignation(
        &self,
        local: NodeId,
        initial: Rank,
        active: &HashSet<NodeId>,
    ) -> Resignation {
        let Some(base) = &self.base else { return Resignation::Exit };
        if !self.has_quorum() && !base.is_majority(|id| active.contains(&id.node)) {
            return Resignation::Exit;
        }
        let is_voter = base.voters.iter().any(|voter| voter.id.node == local);
        if !is_voter && base.rank() != initial {
            let is_known = base.is_majority(|id| self.decision_of(id) == Some(base.rank()));
            return if is_known { Resignation::Exit } else { Resignation::Announce };
        }
        if let Some(voters) = self.due_voters() {
            return Resignation::Propose(voters);
        }
        if !is_voter && self.has_quorum() {
            // A round in flight may be about to add this node. Any new decision ends that round.
            return Resignation::Propose(base.voters.clone());
        }
        let responded: HashSet<_> = self.responders.keys().map(|id| id.node).collect();
        let mut voters = base.voters.iter().map(|voter| voter.id.node);
        let has_slow_voter =
            voters.any(|node| active.contains(&node) && !responded.contains(&node));
        if has_slow_voter { Resignation::Retry } else { Resignation::Exit }
    }

    fn decision_of(&self, id: VoterId) -> Option<Rank> {
        self.responders.get(&id)?.1.decision
    }
}
