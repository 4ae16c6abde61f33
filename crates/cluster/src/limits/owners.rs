//! Assigns keys to the members that share limits, by rendezvous hashing (Thaler, Ravishankar 1998).
//! Keys are spread evenly, and a member that joins or leaves moves only its own share.
//!
//! The member with the highest score owns a key, and the next one is its backup. If both are in one
//! zone, the backup is the member with the highest score outside that zone instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::common::id::stable_hash;
use tidegate_base::common::{Actor, KeyHash, LimitId};

use super::LimitedKey;
use super::zones::{ZoneLayout, ZoneNames};

/// The members that share limits. Nodes with the same members and zones select the same owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    members: Vec<Actor>,
    /// The sum of the members' hashes.
    members_hash: u64,
    /// The limit that each known override tier belongs to.
    parents: Arc<BTreeMap<LimitId, LimitId>>,
    /// For each limit in an open transfer, the limit whose owners it shares.
    groups: Arc<BTreeMap<LimitId, LimitId>>,
    /// The sum of the hashes of `groups`.
    groups_hash: u64,
    /// Set if the members' zones affect the backups.
    zones: Option<Arc<ZoneLayout>>,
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

    /// Returns a copy with other members and without zones.
    pub fn with_members(&self, members: impl IntoIterator<Item = Actor>) -> Self {
        let members: Vec<Actor> = members.into_iter().collect();
        let hashes = members.iter().map(|member| mix(member.node.0 ^ mix(member.boot.bits())));
        let members_hash = hashes.fold(0, u64::wrapping_add);
        Owners { members_hash, members, zones: None, ..self.clone() }
    }

    /// Assigns zones to the members.
    pub fn with_zones(self, names: &ZoneNames) -> Self {
        Owners { zones: ZoneLayout::new(&self.members, names).map(Arc::new), ..self }
    }

    /// Gives the keys of each limit in `groups` the owners that they have in the limit it maps to.
    pub(super) fn with_groups(self, groups: BTreeMap<LimitId, LimitId>) -> Self {
        let hashes = groups.iter().map(|(limit, root)| mix(limit.0 ^ mix(root.0)));
        let groups_hash = hashes.fold(0, u64::wrapping_add);
        Owners { groups: Arc::new(groups), groups_hash, ..self }
    }

    /// Whether zones affect the backups.
    pub fn has_zones(&self) -> bool {
        self.zones.is_some()
    }

    pub(super) fn parents_mut(&mut self) -> &mut BTreeMap<LimitId, LimitId> {
        Arc::make_mut(&mut self.parents)
    }

    /// The parent of `limit` if it is a tier, or else `limit` itself.
    pub(super) fn family(&self, limit: LimitId) -> LimitId {
        self.parents.get(&limit).copied().unwrap_or(limit)
    }

    /// Returns a hash that nodes compare to check that they select the same owners. It covers the
    /// members, their zones and the groups of limits.
    pub fn digest(&self) -> u32 {
        let zones = self.zones.as_ref().map_or(0, |layout| layout.digest());
        // Version 0.8.0 compares this digest with its own, which includes the 1.
        (self.members_hash ^ zones ^ self.groups_hash).wrapping_add(1) as u32
    }

    /// Returns the first usable member for `key`: its owner, its backup, and then the others by score.
    pub fn first_usable(
        &self,
        limit: LimitId,
        key: KeyHash,
        is_usable: impl Fn(Actor) -> bool,
    ) -> Option<Actor> {
        if self.has_zones()
            && let Some(owner) = self.for_key(limit, key)?.iter().find(|owner| is_usable(*owner))
        {
            return Some(owner);
        }
        self.scores(limit, key)
            .filter(|(_, member)| is_usable(*member))
            .max()
            .map(|(_, member)| member)
    }

    /// All members, in the order in which they stand in for each other: the owner of `key`, its
    /// backup, and then the others by score.
    pub(super) fn ranked(
        &self,
        limit: LimitId,
        key: KeyHash,
    ) -> impl Iterator<Item = Actor> + use<> {
        let mut scores: Vec<_> = self.scores(limit, key).collect();
        scores.sort_unstable();
        if self.has_zones()
            && let Some(owners) = self.for_key(limit, key)
        {
            // The sort is stable, and the owner has the highest score.
            scores.sort_by_key(|(_, member)| owners.contains(*member));
        }
        scores.into_iter().rev().map(|(_, member)| member)
    }

    /// The usable members that may recently have been the owner or the backup of a key: the `count`
    /// members with the highest scores, and the first member of each of the first `count` zones.
    pub(super) fn stand_ins(
        &self,
        (limit, key): LimitedKey,
        count: usize,
        is_usable: impl Fn(Actor) -> bool,
    ) -> Vec<Actor> {
        let scores = self.scores(limit, key).zip(0..);
        let mut usable: Vec<_> = scores.filter(|((_, member), _)| is_usable(*member)).collect();
        usable.sort_unstable();
        let (mut stand_ins, mut seen_zones) = (Vec::new(), Vec::new());
        for ((_, member), index) in usable.into_iter().rev() {
            let zone = self.zones.as_ref().map(|layout| layout.zones()[index]);
            let leads_zone = seen_zones.len() < count && !seen_zones.contains(&zone);
            if leads_zone {
                seen_zones.push(zone);
            }
            if leads_zone || stand_ins.len() < count {
                stand_ins.push(member);
            }
        }
        stand_ins
    }

    /// Returns each member's rendezvous hash score for `key`. The highest score owns the key.
    fn scores(&self, limit: LimitId, key: KeyHash) -> impl Iterator<Item = (u64, Actor)> {
        let key = self.placement_hash(limit, key);
        // The score ignores the boot ID, so a node that restarts gets its own keys back.
        self.members.iter().map(move |member| (mix(key ^ mix(member.node.0)), *member))
    }

    fn placement_hash(&self, limit: LimitId, key: KeyHash) -> u64 {
        let family = self.family(limit);
        stable_hash(self.groups.get(&family).unwrap_or(&family).0, &key.0.to_le_bytes())
    }

    /// The owners of `key`; `None` without members. Linear in the number of members.
    pub fn for_key(&self, limit: LimitId, key: KeyHash) -> Option<KeyOwners> {
        if let Some(layout) = &self.zones {
            return self.for_key_in_zones(layout, (limit, key));
        }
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

    fn for_key_in_zones(&self, layout: &ZoneLayout, (limit, key): LimitedKey) -> Option<KeyOwners> {
        let candidates = || self.scores(limit, key).zip(layout.zones());
        let ((_, primary), owner_zone) = candidates().max()?;
        let is_separated = layout.separates(*owner_zone, mix(self.placement_hash(limit, key)));
        let backups = candidates().filter(|((_, member), zone)| {
            if is_separated { *zone != owner_zone } else { *member != primary }
        });
        Some(KeyOwners { primary, backup: backups.max().map(|((_, backup), _)| backup) })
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
