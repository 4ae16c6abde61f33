//! Decides whether a starting replica has the changes that it missed. Replicas that return together
//! must not confirm each other, because all of them may be outdated or empty.

use serde::{Deserialize, Serialize};

/// How far a replica can vouch for its entries. The names are a wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Confirmation {
    /// Whether the replica has the changes from before its start.
    pub confirmed: bool,
    /// Whether the replica has a copy of its own. Entries from an unconfirmed peer do not count,
    /// because that peer would otherwise count twice.
    pub has_copy: bool,
    /// The number of nodes that the replica expects, including itself.
    pub cluster_size: usize,
}

impl Confirmation {
    /// Whether this replica is current, now that it has all entries of `peers`.
    pub fn is_confirmed_by(&self, peers: &[Confirmation]) -> bool {
        let replicas = || peers.iter().chain([self]);
        // A replacement may not know the nodes that its peers are waiting for.
        let size = replicas().map(|replica| replica.cluster_size).max().unwrap_or_default();
        let copies = replicas().filter(|replica| replica.has_copy).count();
        // This starts a new cluster. A single empty node may be a seed that has lost its disk.
        let is_whole_cluster = !peers.is_empty() && replicas().count() >= size;
        replicas().any(|replica| replica.confirmed) || 2 * copies > size || is_whole_cluster
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(cluster_size: usize) -> Confirmation {
        Confirmation { cluster_size, ..Confirmation::default() }
    }

    fn copy(cluster_size: usize) -> Confirmation {
        Confirmation { has_copy: true, ..empty(cluster_size) }
    }

    #[test]
    fn empty_replicas_and_minorities_do_not_confirm() {
        assert!(!empty(1).is_confirmed_by(&[]));
        assert!(!empty(3).is_confirmed_by(&[empty(3)]));
        assert!(!empty(2).is_confirmed_by(&[copy(3)]));
        assert!(!copy(4).is_confirmed_by(&[copy(4), empty(4)]));
    }

    #[test]
    fn confirmed_peer_majority_of_copies_or_whole_cluster_confirms() {
        assert!(empty(5).is_confirmed_by(&[Confirmation { confirmed: true, ..empty(5) }]));
        assert!(copy(1).is_confirmed_by(&[]));
        assert!(copy(3).is_confirmed_by(&[copy(3)]));
        assert!(empty(3).is_confirmed_by(&[empty(3), empty(2)]));
    }
}
