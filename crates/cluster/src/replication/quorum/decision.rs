//! The value that the cluster agrees on. Field names are a wire and file format.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;

use crate::replication::history::{History, Revision, RevisionRank};

/// Identifies a voter. A node that loses its stored votes becomes a different voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoterId {
    /// The node.
    pub node: NodeId,
    /// A random number that is stored in the same file as the votes.
    pub disk: u64,
}

/// A node that counts toward the quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// Its identity.
    pub id: VoterId,
    /// Its name, for messages.
    pub name: String,
    /// Its gossip address.
    pub address: SocketAddr,
}

/// The committed history, and the nodes that choose the next decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// One more than the index of the previous decision. The first decision is 1.
    pub index: u64,
    /// A random number that distinguishes proposals with the same index.
    pub id: u64,
    /// The voters, in ID order.
    pub voters: Vec<Voter>,
    /// `None` before the first revision.
    pub history: Option<History>,
}

/// The total order of decisions. It grows along a chain, and orders the chains that `--force`
/// creates in the same way as their revisions. It must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank(Option<RevisionRank>, u64, u64);

impl Decision {
    /// The proposal to follow `base`. It keeps the history of `base` unless `history` is newer.
    pub fn after(
        base: Option<&Decision>,
        id: u64,
        voters: Vec<Voter>,
        history: Option<&History>,
    ) -> Decision {
        let history = History::newest(base.and_then(|base| base.history.as_ref()), history);
        let index = base.map_or(1, |base| base.index.saturating_add(1));
        Decision { index, id, voters, history: history.map(History::recent) }
    }

    /// The newest revision.
    pub fn head(&self) -> Option<&Revision> {
        self.history.as_ref().map(History::head)
    }

    /// The position of this decision in the total order.
    pub fn rank(&self) -> Rank {
        Rank(self.head().map(Revision::rank), self.index, self.id)
    }

    /// Whether `id` votes on the next decision.
    pub fn has_voter(&self, id: VoterId) -> bool {
        self.voters.iter().any(|voter| voter.id == id)
    }

    /// Whether `is_included` selects more than half of the voters.
    pub fn is_majority(&self, is_included: impl Fn(VoterId) -> bool) -> bool {
        2 * self.voters.iter().filter(|voter| is_included(voter.id)).count() > self.voters.len()
    }
}
