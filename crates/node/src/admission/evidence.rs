//! Decides whether two nodes with the same keys and label have the state of the same cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;
use tidegate_cluster::replication::RevisionId;

use super::origin::Origin;

/// The settings that have changed since the state was last known to belong to the node's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Doubt {
    pub(super) keys: bool,
    pub(super) seeds: bool,
}

impl Doubt {
    /// The previous settings are unknown.
    pub(super) const NO_RECORD: Doubt = Doubt { keys: false, seeds: false };

    /// Whether a move is so likely that an unknown node is kept out if it cannot be queried.
    pub(super) fn needs_evidence(self) -> bool {
        self.keys && self.seeds
    }
}

/// A node's account of where its state comes from. The field names are a wire format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Evidence {
    pub(super) node: Option<NodeId>,
    /// The advertised gossip address.
    pub(super) address: Option<SocketAddr>,
    /// Identifies the key file with which the state was used before the current one, or is an
    /// [`Origin::marker`].
    pub(super) previous_keys: Option<String>,
    /// The node itself, and its current and former peers.
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) revisions: BTreeSet<RevisionId>,
    pub(super) has_rules: bool,
    /// How long the state has been used with the current keys.
    pub(super) age_ms: u64,
    /// How long the state had existed before that, with other or unknown keys.
    pub(super) earlier_ms: u64,
    /// Whether the node is still looking for one of its seeds.
    pub(super) awaits_seed: bool,
    pub(super) doubt: Option<Doubt>,
    /// The restore from which the node's state descends.
    pub(super) origin: Option<Origin>,
    pub(super) is_drill: bool,
    /// Whether the node has rules, and no restore can take it out of service.
    pub(super) is_serving: bool,
    /// The age of the oldest state among the other `nodes`, if all of them have reported it. A node
    /// requests these ages only when its admission to a restored cluster depends on them.
    pub(super) peer_age_ms: Option<u64>,
}

/// The action that a node takes toward a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The node shares its state with the peer.
    Join,
    /// The node has moved to the peer's cluster, and must set its state aside.
    Leave,
    /// The states are unrelated, and the peer or an operator must discard one of them.
    StayApart,
}

impl Evidence {
    /// Decides whether to admit `peer`. Nodes join only if both agree.
    pub(super) fn negotiate(&self, peer: &Evidence) -> Outcome {
        match self.compare(peer) {
            Outcome::Join if peer.compare(self) != Outcome::Join => Outcome::StayApart,
            outcome => outcome,
        }
    }

    /// Decides from this node's side whether it may share its state with `peer`. A node's "history"
    /// is its revisions of the shared configuration.
    fn compare(&self, peer: &Evidence) -> Outcome {
        if self.is_related(peer) || peer.is_empty() {
            return Outcome::Join;
        }
        let (has_history, peer_has_history) =
            (!self.revisions.is_empty(), !peer.revisions.is_empty());
        // A node with verified state never leaves. It only keeps its history away from a peer that
        // has a history of its own, or belongs to a complete cluster with rules.
        let Some(doubt) = self.doubt else {
            let is_taken = peer_has_history || peer.has_rules && peer.is_complete_cluster();
            return if has_history && is_taken { Outcome::StayApart } else { Outcome::Join };
        };
        let is_peer_older = peer.age_ms > self.age_ms;
        // A new node, or a member that has lost its disk, can be the first to start with new keys.
        let may_be_wiped_member = !doubt.seeds && self.nodes.len() > 1;
        let is_addition = peer.total_age_ms() <= self.total_age_ms()
            && (!doubt.keys || peer.awaits_seed || may_be_wiped_member);
        let is_independent = peer.is_complete_cluster() || has_history && !peer.awaits_seed;
        let is_available = !is_independent || doubt.keys && may_be_wiped_member;
        // A peer without a history or a cluster of its own can take on this node's state.
        if !peer_has_history && is_available && (!is_peer_older || is_addition) {
            return Outcome::Join;
        }
        // The states are unrelated. Decide whether this node is the one that changed clusters,
        // based on whether its keys have changed and on whether the peer's state is also
        // unverified.
        let has_moved = match (doubt.keys, peer.doubt) {
            (true, _) => is_peer_older || !has_history && peer.doubt.is_none(),
            (false, None) => !has_history || peer_has_history && is_peer_older,
            (false, Some(_)) if has_history && (peer_has_history || !is_available) => false,
            // The peer makes its own comparison.
            (false, Some(_)) => return Outcome::Join,
        };
        if has_moved { Outcome::Leave } else { Outcome::StayApart }
    }

    /// Returns the seed for whose cluster a starting node must set its state aside. The node stays if
    /// it still lists a running member of its own cluster. Otherwise the oldest seed decides, because
    /// the others may have moved together with this node.
    pub(super) fn destination<'a>(&self, seeds: &'a [Evidence]) -> Option<&'a Evidence> {
        // Ages say nothing across a restore, so only a new key file can then show a move.
        let is_comparable = |seed: &Evidence| {
            seed.is_drill == self.is_drill
                && (self.has_new_keys() || !self.is_restored() && !seed.is_restored())
        };
        let others = seeds.iter().filter(|seed| seed.node.is_none() || seed.node != self.node);
        let others = others.filter(|seed| is_comparable(seed));
        if others.clone().any(|seed| self.is_related(seed) && !seed.has_new_keys()) {
            return None;
        }
        let oldest = others.filter(|seed| !seed.is_empty()).max_by_key(|seed| seed.age_ms);
        oldest.filter(|seed| self.compare(seed) == Outcome::Leave)
    }

    /// Adds the state that this node is going to receive from `source`.
    pub(super) fn anticipate(&mut self, source: &Evidence) {
        if self.nodes.len() <= 1 {
            self.awaits_seed &= !source.is_complete_cluster();
        }
        if !source.revisions.is_empty() || source.is_complete_cluster() {
            self.nodes.extend(&source.nodes);
            self.has_rules |= source.has_rules;
        }
        if self.revisions.is_empty() {
            self.revisions.clone_from(&source.revisions);
        }
    }

    /// Whether `peer` must become unverified before it joins this node. Otherwise, a new node would
    /// pass this node's state on to any cluster with the new keys.
    pub(super) fn passes_doubt_to(&self, peer: &Evidence) -> bool {
        self.has_new_keys()
            && peer.doubt.is_none()
            && peer.revisions.is_empty()
            && !self.is_related(peer)
    }

    /// Whether the node belongs to a restored cluster or to a drill.
    pub(super) fn is_restored(&self) -> bool {
        self.is_drill || self.origin.is_some()
    }

    /// Whether `previous_keys` is reliable. It is not for a node that has no record yet, or has lost
    /// its record.
    pub(super) fn knows_previous_keys(&self) -> bool {
        self.node.is_some() && self.doubt != Some(Doubt::NO_RECORD)
    }

    /// Whether both states come from the same cluster: they have a node or a revision in common,
    /// and have not been separate clusters since.
    fn is_related(&self, peer: &Evidence) -> bool {
        let has_common_past =
            !self.nodes.is_disjoint(&peer.nodes) || !self.revisions.is_disjoint(&peer.revisions);
        has_common_past && !self.has_split_from(peer)
    }

    /// Whether the nodes came to their key file from different ones, and thus were separate clusters.
    fn has_split_from(&self, peer: &Evidence) -> bool {
        let both = [self, peer];
        // Without shared configuration, a node that joins later does not learn the previous keys.
        let is_comparable = both.iter().any(|node| node.has_new_keys())
            || both.iter().all(|node| !node.revisions.is_empty());
        is_comparable
            && both.iter().all(|node| node.knows_previous_keys())
            && self.previous_keys != peer.previous_keys
    }

    fn has_new_keys(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.keys)
    }

    /// Whether the node has had peers, and expects no further seed.
    fn is_complete_cluster(&self) -> bool {
        self.nodes.len() > 1 && !self.awaits_seed
    }

    pub(super) fn total_age_ms(&self) -> u64 {
        self.age_ms.saturating_add(self.earlier_ms)
    }

    /// Whether the node has no state that could conflict with another cluster's.
    fn is_empty(&self) -> bool {
        !self.has_rules && self.revisions.is_empty() && !self.is_complete_cluster()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVED: Option<Doubt> = Some(Doubt { keys: true, seeds: true });
    const NEW_KEYS: Option<Doubt> = Some(Doubt { keys: true, seeds: false });
    const NEW_SEEDS: Option<Doubt> = Some(Doubt { keys: false, seeds: true });
    const DOUBTS: [Option<Doubt>; 4] = [MOVED, NEW_KEYS, NEW_SEEDS, Some(Doubt::NO_RECORD)];

    /// A node that has never had peers. Its ID is also its age.
    fn node(id: u64, revision: Option<u64>, doubt: Option<Doubt>) -> Evidence {
        Evidence {
            node: Some(NodeId(id)),
            nodes: BTreeSet::from([NodeId(id)]),
            revisions: revision.into_iter().map(RevisionId).collect(),
            has_rules: true,
            age_ms: id,
            doubt,
            ..Evidence::default()
        }
    }

    #[test]
    fn new_node_that_starts_first_is_joined() {
        let peer = Evidence { awaits_seed: true, ..node(5, None, None) };
        for doubt in DOUBTS {
            for revision in [None, Some(1)] {
                let own = Evidence { earlier_ms: 10, ..node(1, revision, doubt) };
                assert_eq!(own.compare(&peer), Outcome::Join, "{own:?}");
            }
        }
    }

    #[test]
    fn unchanged_seeds_admit_only_a_peer_that_may_have_lost_its_disk() {
        let mut own = Evidence { earlier_ms: 10, ..node(1, Some(1), NEW_KEYS) };
        assert_eq!(own.compare(&node(5, None, None)), Outcome::Leave);
        own.nodes.insert(NodeId(2));
        assert_eq!(own.compare(&node(5, None, None)), Outcome::Join);
        assert_eq!(own.compare(&node(20, None, None)), Outcome::Leave);
    }

    #[test]
    fn unrelated_histories_never_meet_and_the_older_one_is_kept() {
        for doubt in DOUBTS {
            let (younger, older) = (node(1, Some(1), doubt), node(3, Some(3), doubt));
            assert_eq!(younger.compare(&node(2, Some(2), None)), Outcome::Leave);
            for peer_doubt in DOUBTS.into_iter().chain([None]) {
                let peer = node(2, Some(2), peer_doubt);
                assert_ne!(younger.compare(&peer), Outcome::Join);
                assert_eq!(older.compare(&peer), Outcome::StayApart);
            }
        }
    }

    #[test]
    fn related_empty_and_new_peers_are_joined() {
        for doubt in DOUBTS {
            let own = node(2, Some(2), doubt);
            for peer in [
                node(3, Some(2), None),
                Evidence { nodes: own.nodes.clone(), ..node(3, Some(3), None) },
                Evidence { has_rules: false, ..node(3, None, None) },
                Evidence { awaits_seed: true, ..node(1, None, None) },
            ] {
                assert_eq!(own.compare(&peer), Outcome::Join, "{doubt:?} {peer:?}");
            }
        }
    }

    #[test]
    fn host_that_moved_along_does_not_vouch_for_the_state() {
        let own = node(1, Some(1), MOVED);
        let seeds = [node(2, Some(1), MOVED), node(3, None, None)];
        assert!(own.destination(&seeds[..1]).is_none());
        assert!(own.destination(&seeds).is_some());
    }

    #[test]
    fn node_that_still_lists_its_own_cluster_stays_in_it() {
        let seeds = [node(2, Some(1), None), node(3, Some(3), None)];
        assert!(node(1, Some(1), NEW_SEEDS).destination(&seeds).is_none());
    }

    #[test]
    fn only_new_keys_move_a_node_across_a_restore() {
        let origin = Some(Origin::new("a".to_owned(), 1, BTreeSet::new()));
        let restored = Evidence { origin, ..node(2, Some(2), NEW_SEEDS) };
        assert!(restored.destination(&[node(3, Some(3), None)]).is_none());
        let seeds = [Evidence { doubt: None, ..restored }];
        assert!(node(1, Some(1), NEW_SEEDS).destination(&seeds).is_none());
        assert!(node(1, Some(1), MOVED).destination(&seeds).is_some());
        let drill = [Evidence { is_drill: true, ..seeds[0].clone() }];
        assert!(node(1, Some(1), MOVED).destination(&drill).is_none());
    }

    #[test]
    fn running_cluster_admits_neither_a_foreign_revision_nor_its_carrier() {
        let young = Evidence { nodes: [NodeId(2), NodeId(3)].into(), ..node(2, None, None) };
        for doubt in DOUBTS.into_iter().chain([None]) {
            let foreign = node(9, Some(9), doubt);
            let mut carrier = node(1, None, None);
            carrier.anticipate(&foreign);
            for own in [&young, &node(2, Some(2), None)] {
                for peer in [&foreign, &carrier] {
                    assert_eq!(own.negotiate(peer), Outcome::StayApart, "{own:?} {peer:?}");
                }
            }
        }
    }

    #[test]
    fn common_past_counts_only_if_both_nodes_had_the_same_keys() {
        let from = |keys: &str, node| Evidence { previous_keys: Some(keys.to_owned()), ..node };
        let own = from("a", node(1, Some(1), NEW_KEYS));
        assert_eq!(own.negotiate(&from("a", node(2, Some(1), None))), Outcome::Join);
        assert_eq!(own.negotiate(&from("b", node(2, Some(1), None))), Outcome::Leave);
        assert_eq!(own.negotiate(&node(2, Some(1), None)), Outcome::Leave);
    }
}
