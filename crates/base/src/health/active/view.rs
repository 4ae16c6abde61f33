//! One node's knowledge of a pool. Nodes exchange these types, so their names are a wire format.

use serde::{Deserialize, Serialize};

use super::name::{BackendName, NameId, local_id};

/// A majority advances the version to a multiple of this step, and a single node advances it by 1.
/// After a partition, the majority's change therefore supersedes those of the minority.
const MAJORITY_STEP: u64 = 1 << 16;

/// The active backend of a pool. A greater choice supersedes a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Choice {
    /// Derived from the previous version rather than from a clock, so that a stale node loses.
    pub version: u64,
    /// A hash of the backend's address. A node uses it if there is no name, if the node does not
    /// list the name, or while the address has the pool's role.
    pub backend: u64,
    /// The backend's name, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NameId>,
}

/// A pool as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolView {
    /// The choice that the node follows.
    pub choice: Option<Choice>,
    /// The backends in listed order, with the backups last.
    pub candidates: Vec<Candidate>,
    /// Some host name has no address, so the list may be incomplete.
    pub has_unresolved_names: bool,
    /// The names of the candidates that have one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<BackendName>,
    /// The ID of the backend that the node uses for `choice`. Without it, the ID follows from `names`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_id: Option<u64>,
}

/// A backend as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// A hash of the backend's address.
    pub id: u64,
    /// The result of the node's checks.
    pub observation: Observation,
    /// The backend is drained, has weight 0, or was removed while it was active.
    pub is_withdrawn: bool,
}

/// The result of one node's checks of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// The latest check predates the choice, or `rise` or `fall` has not confirmed it yet.
    Pending,
    /// The backend fails its checks, or has had no result since another server was promoted.
    Down,
    /// The backend works, and reports a role that the pool does not use.
    Demoted,
    /// The backend can serve the pool.
    Up(Claim),
}

/// A backend's fitness as a successor. Greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// The backend holds Patroni's leader lock.
    pub holds_lock: bool,
    /// A backend with a higher rank replaces a working incumbent.
    pub rank: u8,
    /// False for a Galera donor. It only orders the successors of one rank.
    pub is_preferred: bool,
}

impl Choice {
    /// The first choice of a pool. It loses to any choice that a majority has confirmed.
    pub fn first(backend: u64) -> Choice {
        Choice { version: 1, backend, name: None }
    }

    /// Whether a majority of at least two nodes has supported this choice.
    pub fn is_confirmed(self) -> bool {
        self.version.is_multiple_of(MAJORITY_STEP)
    }

    /// The successor that is stored as a tombstone when no node has the pool.
    pub fn ended(self) -> Choice {
        self.moved_alone(self.backend)
    }

    pub(super) fn confirmed(self) -> Choice {
        Choice { version: (self.version / MAJORITY_STEP + 1) * MAJORITY_STEP, ..self }
    }

    pub(super) fn moved_alone(self, backend: u64) -> Choice {
        Choice { version: self.version + 1, backend, name: None }
    }

    /// The extra step supersedes a concurrent confirmation of the former backend.
    pub(super) fn moved_by_majority(self, backend: u64) -> Choice {
        Choice { version: self.confirmed().version + MAJORITY_STEP, backend, name: None }
    }

    /// The ID of the chosen backend on a node with these `names`. The node may not list that ID.
    pub fn local_id(self, names: &[BackendName]) -> u64 {
        local_id(self.backend, self.name, names)
    }

    /// Whether both choices refer to one backend, perhaps at different addresses.
    pub fn has_same_backend(self, other: Choice) -> bool {
        match (self.name, other.name) {
            (Some(name), Some(other_name)) => name == other_name,
            _ => self.backend == other.backend,
        }
    }
}

impl PoolView {
    /// Whether the node has no reason to query its peers.
    pub fn is_settled(&self) -> bool {
        let (Some(choice), Some(active)) = (self.choice, self.active()) else { return false };
        choice.is_confirmed()
            && !self.can_name_choice()
            && self.claim(active).is_some()
            && !self.candidates.iter().any(|other| self.favors(other.id, active))
    }

    /// The ID that the chosen backend has on this node.
    pub fn active(&self) -> Option<u64> {
        self.choice.map(|choice| self.active_id.unwrap_or_else(|| choice.local_id(&self.names)))
    }

    /// The backend with this ID, if the node lists it.
    pub fn candidate(&self, id: u64) -> Option<&Candidate> {
        self.candidates.iter().find(|candidate| candidate.id == id)
    }

    /// The claim of a backend that this node could use.
    pub(super) fn claim(&self, id: u64) -> Option<Claim> {
        match self.candidate(id)? {
            Candidate { observation: Observation::Up(claim), is_withdrawn: false, .. } => {
                Some(*claim)
            }
            _ => None,
        }
    }

    /// Whether this node votes to replace `incumbent` with `successor`.
    pub(super) fn favors(&self, successor: u64, incumbent: u64) -> bool {
        match self.candidate(incumbent).map(|candidate| candidate.observation) {
            None | Some(Observation::Down | Observation::Demoted) => true,
            Some(Observation::Pending) => false,
            Some(Observation::Up(current)) => {
                self.claim(successor).is_some_and(|claim| claim.rank > current.rank)
            }
        }
    }
}
