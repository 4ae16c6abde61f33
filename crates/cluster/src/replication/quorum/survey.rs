//! What a proposer knows about the members: which of them form a quorum, and which should vote next.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;

use super::decision::{Decision, Rank, Voter, VoterId};

/// Whether a node wants to be a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    /// The node can remain a voter but cannot become one, because its startup can still fail.
    Starting,
    /// The node should be a voter.
    Running,
    /// The node should no longer be a voter.
    Stopping,
}

/// A summary of a node's acceptor. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterStatus {
    /// The `disk` of the node's voter ID.
    pub disk: u64,
    /// Whether the node wants to be a voter.
    pub lifecycle: Lifecycle,
    /// The newest decision that it knows.
    pub decision: Option<Rank>,
    /// Whether it has voted for a successor of that decision.
    pub has_vote: bool,
}

/// The result of requesting the status of all members.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The newest known decision.
    pub base: Option<Decision>,
    /// The members that responded and are able to vote.
    pub responders: BTreeMap<VoterId, (Voter, VoterStatus)>,
    /// The members that are running or have failed, but have neither left nor been forgotten.
    pub listed: BTreeSet<NodeId>,
    /// The number of nodes that are expected to form the cluster. Only the first decision uses it.
    pub expected: usize,
}

impl Survey {
    /// The responders that vote on the successor of `base`. Before the first decision, all
    /// responders vote.
    pub fn electorate(&self) -> BTreeSet<VoterId> {
        let Some(base) = &self.base else { return self.responders.keys().copied().collect() };
        let voters = base.voters.iter().map(|voter| voter.id);
        voters.filter(|id| self.responders.contains_key(id)).collect()
    }

    /// Whether the voters `ids` can choose the successor of `base`. That takes a majority of its
    /// voters, or exactly half if all the others have been replaced. The first decision takes a
    /// majority of the expected nodes.
    pub fn is_quorum(&self, ids: &BTreeSet<VoterId>) -> bool {
        let Some(base) = &self.base else { return 2 * ids.len() > self.expected };
        // Half of the voters overlap with every majority, and replaced voters never form a quorum.
        let is_covered = |voter: &Voter| self.is_replaced(base, voter) || ids.contains(&voter.id);
        base.is_majority(|id| ids.contains(&id))
            || 2 * ids.len() == base.voters.len() && base.voters.iter().all(is_covered)
    }

    /// Whether there is a decision, and a quorum of its voters has responded.
    pub fn has_quorum(&self) -> bool {
        self.base.is_some() && self.is_quorum(&self.electorate())
    }

    /// The names of the voters that have not responded.
    pub fn absent_voters(&self) -> Vec<String> {
        let voters = self.base.iter().flat_map(|base| &base.voters);
        voters.filter(|v| !self.responders.contains_key(&v.id)).map(|v| v.name.clone()).collect()
    }

    /// Returns the nodes that should vote on the next decision, in ID order. Running nodes always
    /// qualify. A current voter also stays while it is starting, or while it does not respond but
    /// is still a member and has not been replaced.
    pub fn desired_voters(&self) -> Vec<Voter> {
        let mut voters = Vec::new();
        for (voter, status) in self.responders.values() {
            let wants_to_vote = match status.lifecycle {
                Lifecycle::Starting => {
                    self.base.as_ref().is_some_and(|base| base.has_voter(voter.id))
                }
                Lifecycle::Running => true,
                Lifecycle::Stopping => false,
            };
            if wants_to_vote {
                voters.push(voter.clone());
            }
        }
        if let Some(base) = &self.base {
            for voter in &base.voters {
                let is_absent = !self.responders.contains_key(&voter.id);
                if is_absent
                    && self.listed.contains(&voter.id.node)
                    && !self.is_replaced(base, voter)
                {
                    voters.push(voter.clone());
                }
            }
        }
        voters.sort_by_key(|voter| voter.id);
        voters
    }

    /// The voters to propose if a round is due and can succeed. A round is due if the voters should
    /// change, or if an earlier round has left a vote behind.
    pub fn due_voters(&self) -> Option<Vec<Voter>> {
        if !self.is_quorum(&self.electorate()) {
            return None;
        }
        let current = self.base.as_ref().map(|base| &base.voters);
        let desired = self.desired_voters();
        if self.has_working_majority(&desired, &BTreeSet::new()) && current != Some(&desired) {
            return Some(desired);
        }
        let rank = self.base.as_ref().map(Decision::rank);
        let has_vote =
            self.responders.values().any(|(_, status)| status.has_vote && status.decision == rank);
        if has_vote { current.cloned() } else { None }
    }

    /// Whether most of `voters` have responded and are not `unable` to vote. Voters without such a
    /// majority must not be proposed, because they could not even undo the change.
    pub fn has_working_majority(&self, voters: &[Voter], unable: &BTreeSet<VoterId>) -> bool {
        let works = |id: &VoterId| self.responders.contains_key(id) && !unable.contains(id);
        2 * voters.iter().filter(|voter| works(&voter.id)).count() > voters.len()
    }

    /// Whether `voter` is gone for good, because a new voter ID responded with its node ID or at its
    /// address.
    fn is_replaced(&self, base: &Decision, voter: &Voter) -> bool {
        let is_successor = |(other, _): &(Voter, VoterStatus)| {
            (other.id.node == voter.id.node || other.address == voter.address)
                && !base.has_voter(other.id)
        };
        !self.responders.contains_key(&voter.id) && self.responders.values().any(is_successor)
    }
}
