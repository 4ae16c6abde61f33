//! Decides whether a restore separates two nodes that have the same keys and label.

use super::evidence::Evidence;
use super::origin::{Origin, is_key_file};

/// The effect of restores on a pair of nodes. Both nodes reach the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// No restore separates the nodes, and [`Evidence::negotiate`] decides.
    Open,
    /// Both nodes are in the same restored cluster.
    Same,
    /// The nodes must not share state.
    Separate(Stranger),
}

/// Describes a peer on the other side of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stranger {
    /// The peer has state from before this node's restore.
    FormerMember,
    /// The peer's cluster was restored later than this node's, and replaces it.
    Replacement,
    /// Only the peer is a drill.
    Drill,
    /// Only this node is a drill.
    Production,
}

impl Stranger {
    /// The cause and its fix, worded to follow the peer's address.
    pub(super) fn problem(self) -> &'static str {
        match self {
            Stranger::FormerMember => {
                "is rejected, because it has state from before this cluster was restored; stop it, \
                 or add it again with `tidegate invite` and `tidegate join --force`"
            }
            Stranger::Replacement => {
                "rejects this node's state, because its cluster was restored from a backup; to move \
                 this node there, use `tidegate invite` and `tidegate join --force`"
            }
            Stranger::Drill => {
                "is a drill, and this node is not; run the drill at another address or on an \
                 isolated network"
            }
            Stranger::Production => {
                "is rejected, because this node is a drill; isolate the drill, or set `drill: true` \
                 on a new host that should join it"
            }
        }
    }
}

/// Compares this node's evidence with that of `peer`.
pub(super) fn relate(own: &Evidence, peer: &Evidence, unix_ms: u64) -> Relation {
    if own.is_drill != peer.is_drill {
        return Relation::Separate(if peer.is_drill {
            Stranger::Drill
        } else {
            Stranger::Production
        });
    }
    let restored_ms = |node: &Evidence| node.origin.as_ref().map(|origin| origin.restored_ms);
    let is_peer_later = is_listed_as_former(peer, own)
        || restored_ms(peer) > restored_ms(own) && !is_listed_as_former(own, peer);
    let (earlier, later, stranger) = if is_peer_later {
        (own, peer, Stranger::Replacement)
    } else {
        (peer, own, Stranger::FormerMember)
    };
    let Some(origin) = &later.origin else { return Relation::Open };
    // A restored node has a new ID, so a common node is a member of the restored cluster.
    let has_common_node = !own.nodes.is_disjoint(&peer.nodes);
    let is_same = match &earlier.origin {
        _ if is_listed_as_former(later, earlier) => false,
        Some(first) => {
            first.backup == origin.backup
                && (has_common_node || is_same_recovery(first, origin, later.awaits_seed))
        }
        None if has_common_node => true,
        None if has_other_state(earlier, origin, unix_ms) => false,
        None => return Relation::Open,
    };
    if !is_same {
        return Relation::Separate(stranger);
    }
    // A node that has had another key file since the restore may have been in another cluster.
    let has_changed_keys =
        [own, peer].iter().any(|node| is_key_file(node.previous_keys.as_deref()));
    if has_changed_keys { Relation::Open } else { Relation::Same }
}

/// Whether only the unknown ages of this node's peers separate it from the restored `peer`.
pub(super) fn needs_peer_ages(own: &Evidence, peer: &Evidence, unix_ms: u64) -> bool {
    if own.peer_age_ms.is_some() || relate(own, peer, unix_ms) == Relation::Open {
        return false;
    }
    let with_new_peers = Evidence { peer_age_ms: Some(0), ..own.clone() };
    relate(&with_new_peers, peer, unix_ms) == Relation::Open
}

/// Whether `node` knows a member from the backup of `restored`.
fn is_listed_as_former(restored: &Evidence, node: &Evidence) -> bool {
    let Some(origin) = &restored.origin else { return false };
    node.origin.is_none() && !origin.former_nodes.is_disjoint(&node.nodes)
}

/// Whether two restores of one backup build one cluster. Once the `first` has formed a cluster, a
/// `second` starts again, unless the operator has given its node a seed to join.
fn is_same_recovery(first: &Origin, second: &Origin, second_awaits_seed: bool) -> bool {
    first.restored_ms == second.restored_ms
        || first.formed_ms.is_none_or(|formed_ms| formed_ms > second.restored_ms)
        || second.formed_ms.is_none() && second_awaits_seed
}

/// Whether `node`, which knows no member of the restored cluster, has the state of another cluster.
/// New hosts do not, even if they have found each other first.
fn has_other_state(node: &Evidence, origin: &Origin, unix_ms: u64) -> bool {
    if !node.revisions.is_empty() {
        return true;
    }
    if !node.has_rules || node.nodes.len() <= 1 {
        return false;
    }
    let restore_age_ms = unix_ms.saturating_sub(origin.restored_ms);
    // The members of the backup identify the old cluster, so a later host needs no further proof.
    if !origin.former_nodes.is_empty() && node.total_age_ms() <= restore_age_ms {
        return false;
    }
    // A peer that is unaccounted for may have passed on the state of the old cluster.
    let Some(peer_age_ms) = node.peer_age_ms else { return true };
    // If the backup lists no members, only the age distinguishes them from new hosts.
    origin.former_nodes.is_empty() && node.total_age_ms().max(peer_age_ms) > restore_age_ms
}

#[cfg(test)]
mod tests {
    use Relation::{Open, Same, Separate};
    use tidegate_base::common::NodeId;
    use tidegate_cluster::replication::RevisionId;

    use super::*;

    const NOW: u64 = 1000;
    const FORMER: u64 = 99;

    fn empty(nodes: &[u64]) -> Evidence {
        Evidence { nodes: nodes.iter().copied().map(NodeId).collect(), ..Evidence::default() }
    }

    fn with_revision(nodes: &[u64]) -> Evidence {
        Evidence { revisions: [RevisionId(1)].into(), has_rules: true, ..empty(nodes) }
    }

    fn restored(id: u64, backup: &str, restored_ms: u64, formed_ms: Option<u64>) -> Evidence {
        let origin = Origin::new(backup.to_owned(), restored_ms, [NodeId(FORMER)].into());
        Evidence {
            previous_keys: Some(origin.marker()),
            origin: Some(Origin { formed_ms, ..origin }),
            ..with_revision(&[id])
        }
    }

    #[track_caller]
    fn assert_both(a: &Evidence, b: &Evidence, expected: Relation) {
        assert_eq!([relate(a, b, NOW), relate(b, a, NOW)], [expected; 2]);
    }

    #[track_caller]
    fn assert_replaces(new: &Evidence, old: &Evidence) {
        assert_eq!(relate(new, old, NOW), Separate(Stranger::FormerMember));
        assert_eq!(relate(old, new, NOW), Separate(Stranger::Replacement));
    }

    #[test]
    fn former_members_are_rejected() {
        let new = restored(1, "a", 900, None);
        assert_replaces(&new, &with_revision(&[2]));
        // Without shared configuration, only the members or the age identify the old cluster.
        assert_replaces(&new, &empty(&[2, FORMER]));
        assert_replaces(&new, &Evidence { has_rules: true, age_ms: 101, ..empty(&[2, 3]) });
        let previous_keys = new.previous_keys.clone();
        assert_replaces(&new, &Evidence { previous_keys, ..empty(&[FORMER]) });
    }

    #[test]
    fn new_hosts_are_not_rejected() {
        let new = restored(1, "a", 900, Some(950));
        assert_both(&new, &Evidence { has_rules: true, age_ms: 500, ..empty(&[2]) }, Open);
        assert_both(&new, &Evidence { age_ms: 500, ..empty(&[2, 3]) }, Open);
        assert_both(&new, &Evidence { has_rules: true, age_ms: 99, ..empty(&[2, 3]) }, Open);
        assert_both(&with_revision(&[1]), &with_revision(&[2]), Open);
    }

    #[test]
    fn host_with_rules_in_files_must_account_for_its_peers() {
        let host = |age_ms, peer_age_ms| Evidence {
            has_rules: true,
            age_ms,
            peer_age_ms,
            ..empty(&[2, 3])
        };
        let new = restored(1, "a", 900, None);
        assert_both(&new, &host(50, None), Open);
        assert_replaces(&new, &host(500, None));
        assert!(needs_peer_ages(&host(500, None), &new, NOW));
        assert_both(&new, &host(500, Some(500)), Open);

        // The backup lists no members.
        let new = Evidence { origin: Some(Origin::new("a".to_owned(), 900, [].into())), ..new };
        assert_both(&new, &host(50, Some(50)), Open);
        assert_replaces(&new, &host(50, Some(500)));
        assert_replaces(&new, &host(500, Some(50)));
        assert!(needs_peer_ages(&host(50, None), &new, NOW));
        assert!(!needs_peer_ages(&host(500, None), &new, NOW));
        assert!(!needs_peer_ages(&host(50, None), &empty(&[4]), NOW));
    }

    #[test]
    fn members_are_recognized_by_their_origin_or_their_peers() {
        let new = restored(1, "a", 900, Some(950));
        assert_both(&new, &restored(2, "a", 900, None), Same);
        assert_both(&new, &with_revision(&[1, 2]), Same);
    }

    #[test]
    fn hosts_that_are_restored_together_form_one_cluster() {
        let second = restored(2, "a", 910, None);
        assert_both(&restored(1, "a", 900, None), &second, Same);
        assert_both(&restored(1, "a", 900, Some(920)), &restored(2, "a", 910, Some(920)), Same);
        let with_seed = Evidence { awaits_seed: true, ..second };
        assert_both(&restored(1, "a", 900, Some(905)), &with_seed, Same);
    }

    #[test]
    fn later_restore_replaces_an_earlier_one() {
        let first = Evidence { awaits_seed: true, ..restored(1, "a", 900, Some(905)) };
        let grown = Evidence { awaits_seed: true, ..restored(2, "a", 910, Some(920)) };
        for second in [restored(2, "a", 910, None), restored(2, "b", 901, None), grown] {
            assert_replaces(&second, &first);
        }
    }

    #[test]
    fn drill_joins_only_drills() {
        let drill = Evidence { is_drill: true, ..restored(1, "a", 900, None) };
        for real in [empty(&[2]), with_revision(&[FORMER]), restored(2, "a", 901, None)] {
            assert_eq!(relate(&drill, &real, NOW), Separate(Stranger::Production));
            assert_eq!(relate(&real, &drill, NOW), Separate(Stranger::Drill));
        }
        assert_both(&drill, &Evidence { is_drill: true, ..empty(&[2]) }, Open);
    }
}
