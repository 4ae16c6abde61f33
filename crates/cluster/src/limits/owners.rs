//! Assigns keys to the members that share limits, by rendezvous hashing (Thaler, Ravishankar 1998).
//! Keys are spread evenly, and a member that joins or leaves moves only its own share.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::common::id::stable_hash;
use tidegate_base::common::{Actor, KeyHash, LimitId};

/// The members that share limits. Nodes with the same members and placement select the same owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    members: Vec<Actor>,
    /// The sum of the members' hashes.
    members_hash: u64,
    /// IDs that select a limit's owners instead of its own ID. Legacy nodes know only positional
    /// IDs, so all nodes place keys by those while a legacy node is running.
    placement: Arc<BTreeMap<LimitId, LimitId>>,
    /// The limit that each known override tier belongs to.
    parents: Arc<BTreeMap<LimitId, LimitId>>,
    /// Each tier selects its own owners instead of its parent's, as older nodes require.
    separates_tiers: bool,
}

/// A key's owner (the primary) and its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyOwners {
    /// The owner, which responds to reports and requests.
    pub primary: Actor,
    /// Keeps the same records, and responds if the primary does not. `None` on a single node.
    pub backup: Option<Actor>,
}

impl Owners {
    /// Creates the owner selection for `members`.
    pub fn new(members: impl IntoIterator<Item = Actor>) -> Self {
        Owners::default().with_members(members)
    }

    /// Returns a copy in which each limit in `placement` selects its key owners by hashing the
    /// mapped ID instead of its own. Nodes that run an older version know limits by those other
    /// IDs.
    pub fn with_placement(&self, placement: BTreeMap<LimitId, LimitId>) -> Self {
        Owners { placement: Arc::new(placement), ..self.clone() }
    }

    /// Returns a copy with other members, keeping the limit IDs that are hashed to select owners.
    pub fn with_members(&self, members: impl IntoIterator<Item = Actor>) -> Self {
        let members: Vec<Actor> = members.into_iter().collect();
        let hashes = members.iter().map(|member| mix(member.node.0 ^ mix(member.boot.bits())));
        Owners { members_hash: hashes.fold(0, u64::wrapping_add), members, ..self.clone() }
    }

    pub(super) fn with_separate_tiers(&self, separates_tiers: bool) -> Self {
        Owners { separates_tiers, ..self.clone() }
    }

    pub(super) fn separates_tiers(&self) -> bool {
        self.separates_tiers
    }

    pub(super) fn parents_mut(&mut self) -> &mut BTreeMap<LimitId, LimitId> {
        Arc::make_mut(&mut self.parents)
    }

    /// The parent of `limit` if it is a tier, or else `limit` itself.
    pub(super) fn family(&self, limit: LimitId) -> LimitId {
        self.parents.get(&limit).copied().unwrap_or(limit)
    }

    /// Returns a hash that nodes compare to check that they select the same owners. It covers the
    /// members, and whether any limit IDs are remapped for older nodes.
    pub fn digest(&self) -> u32 {
        self.members_hash.wrapping_add(self.placement.is_empty().into()) as u32
    }

    /// Returns the usable member with the highest rank for `key`.
    pub fn first_usable(
        &self,
        limit: LimitId,
        key: KeyHash,
        is_usable: impl Fn(Actor) -> bool,
    ) -> Option<Actor> {
        self.scores(limit, key)
            .filter(|(_, member)| is_usable(*member))
            .max()
            .map(|(_, member)| member)
    }

    /// All members, in the order in which they would take over `key`.
    pub(super) fn ranked(
        &self,
        limit: LimitId,
        key: KeyHash,
    ) -> impl Iterator<Item = Actor> + use<> {
        let mut scores: Vec<_> = self.scores(limit, key).collect();
        scores.sort_unstable();
        scores.into_iter().rev().map(|(_, member)| member)
    }

    /// Returns each member's rendezvous hash score for `key`. The highest score owns the key.
    fn scores(&self, limit: LimitId, key: KeyHash) -> impl Iterator<Item = (u64, Actor)> {
        let limit = if self.separates_tiers { limit } else { self.family(limit) };
        let limit = self.placement.get(&limit).unwrap_or(&limit);
        let key = stable_hash(limit.0, &key.0.to_le_bytes());
        // The score ignores the boot ID, so a node that restarts gets its own keys back.
        self.members.iter().map(move |member| (mix(key ^ mix(member.node.0)), *member))
    }

    /// The owners of `key`; `None` without members. Linear in the number of members.
    pub fn for_key(&self, limit: LimitId, key: KeyHash) -> Option<KeyOwners> {
        let mut best: Option<(u64, Actor)> = None;
        let mut second: Option<(u64, Actor)> = None;
        for scored in self.scores(limit, key).map(Some) {
            if scored > best {
                (best, second) = (scored, best);
            } else if scored > second {
                second = scored;
            }
        }
        best.map(|(_, primary)| KeyOwners { primary, backup: second.map(|(_, backup)| backup) })
    }

    /// The members.
    pub fn members(&self) -> &[Actor] {
        &self.members
    }
}

impl KeyOwners {
    /// The primary, then the backup if there is one.
    pub fn iter(self) -> impl Iterator<Item = Actor> + Clone {
        std::iter::once(self.primary).chain(self.backup)
    }

    /// Whether `member` is the primary or the backup.
    pub fn contains(self, member: Actor) -> bool {
        self.iter().any(|owner| owner == member)
    }
}

/// The SplitMix64 finalizer (Steele, Lea, Flood 2014). Each input bit flips about half of the
/// output bits.
fn mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId};

    use super::*;

    const LIMIT: LimitId = LimitId(7);

    fn owners_with_ids(ids: impl IntoIterator<Item = u64>) -> Owners {
        Owners::new(ids.into_iter().map(|id| Actor { node: NodeId(id), boot: BootId::new(1) }))
    }

    #[test]
    fn keys_are_spread_evenly_with_distinct_primary_and_backup() {
        let owners = owners_with_ids(1..=10);
        let mut primaries = [0; 11];
        let mut backups = [0; 11];
        for key in 0..20_000 {
            let KeyOwners { primary, backup } = owners.for_key(LIMIT, KeyHash(key)).unwrap();
            let backup = backup.unwrap();
            assert_ne!(primary, backup);
            primaries[primary.node.0 as usize] += 1;
            backups[backup.node.0 as usize] += 1;
        }
        for count in primaries[1..].iter().chain(&backups[1..]) {
            assert!((1700..2300).contains(count), "{primaries:?} {backups:?}");
        }
    }

    #[test]
    fn backup_replaces_removed_primary_and_other_keys_stay() {
        let (before, after) =
            (owners_with_ids(1..=10), owners_with_ids((1..=10).filter(|id| *id != 4)));
        for key in (0..5_000).map(KeyHash) {
            let (old, new) =
                (before.for_key(LIMIT, key).unwrap(), after.for_key(LIMIT, key).unwrap());
            let expected_primary =
                if old.primary.node == NodeId(4) { old.backup } else { Some(old.primary) };
            assert_eq!(Some(new.primary), expected_primary);
        }
    }

    #[test]
    fn member_order_does_not_affect_owners() {
        let (forward, reversed) = (owners_with_ids(1..=9), owners_with_ids((1..=9).rev()));
        assert!(
            (0..1000)
                .map(KeyHash)
                .all(|key| forward.for_key(LIMIT, key) == reversed.for_key(LIMIT, key))
        );
    }

    #[test]
    fn single_node_owns_all_keys_and_empty_cluster_has_no_owner() {
        let alone = owners_with_ids([3]).for_key(LIMIT, KeyHash(1)).unwrap();
        assert_eq!((alone.primary.node, alone.backup), (NodeId(3), None));
        assert_eq!(Owners::default().for_key(LIMIT, KeyHash(1)), None);
    }
}
