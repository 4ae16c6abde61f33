//! Decides which keys get a backup outside their owner's availability zone.
//!
//! Normally all keys do. If one zone is much larger than the others together, the few nodes outside
//! it would back up nearly all keys. Only a part of the large zone's keys is then separated, so that
//! no node stores more than twice its equal share.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::common::{Actor, stable_hash};

/// The zone names of the members that have one.
pub type ZoneNames = BTreeMap<Actor, Arc<str>>;

/// A node owns 1/N of the keys, and its equal share of both copies is 2/N. It may thus back up 3/N.
const MAX_BACKUP_SHARE: f64 = 3.0;

/// The zones of a list of members. A member without a zone name is alone in its zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ZoneLayout {
    /// The zone of each member, identified by the lowest node ID in it. Renaming a zone thus
    /// changes nothing.
    zones: Vec<u64>,
    largest_zone: u64,
    /// A key of the largest zone is separated if its hash is at most this number.
    max_separated_hash: u64,
    digest: u64,
}

impl ZoneLayout {
    /// Returns `None` if the zones cannot affect any placement, because all `members` share one zone
    /// or no two of them do.
    pub(crate) fn new(members: &[Actor], names: &ZoneNames) -> Option<ZoneLayout> {
        if names.is_empty() {
            return None;
        }
        let mut lowest_ids: BTreeMap<&str, u64> = BTreeMap::new();
        for member in members {
            if let Some(name) = names.get(member) {
                let lowest = lowest_ids.entry(name).or_insert(member.node.0);
                *lowest = member.node.0.min(*lowest);
            }
        }
        let zone_of =
            |member: &Actor| names.get(member).map_or(member.node.0, |name| lowest_ids[&**name]);
        let zones: Vec<u64> = members.iter().map(zone_of).collect();
        let mut sizes: BTreeMap<u64, usize> = BTreeMap::new();
        let mut digest = 0_u64;
        for (member, zone) in members.iter().zip(&zones) {
            *sizes.entry(*zone).or_default() += 1;
            digest = digest.wrapping_add(stable_hash(*zone, &member.node.0.to_le_bytes()));
        }
        if sizes.len() == 1 || sizes.len() == members.len() {
            return None;
        }
        let (&largest_zone, _) = sizes.iter().max_by_key(|(_, size)| **size)?;
        let share = separated_share(&Vec::from_iter(sizes.into_values()));
        let max_separated_hash = (share * u64::MAX as f64) as u64;
        Some(ZoneLayout { zones, largest_zone, max_separated_hash, digest })
    }

    /// The zone of each member, in the order of the members.
    pub(crate) fn zones(&self) -> &[u64] {
        &self.zones
    }

    /// Whether a key with the uniformly distributed `hash` and an owner in `zone` needs a backup in
    /// another zone.
    pub(super) fn separates(&self, zone: u64, hash: u64) -> bool {
        zone != self.largest_zone || hash <= self.max_separated_hash
    }

    /// A hash that does not depend on the order of the members.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }
}

/// The fraction of all keys that have both copies in the largest zone. `sizes` has the number of
/// nodes in each zone, and a 1 for each node without a zone.
pub fn unprotected_share(sizes: &[usize]) -> f64 {
    if sizes.len() < 2 {
        return 1.0;
    }
    let nodes = sizes.iter().sum::<usize>() as f64;
    let largest = sizes.iter().copied().max().unwrap_or(0) as f64;
    // A key that is not separated can still have its second rank in another zone.
    (1.0 - separated_share(sizes)) * (largest / nodes) * (largest - 1.0) / (nodes - 1.0)
}

/// The fraction of the largest zone's keys that can be separated within [`MAX_BACKUP_SHARE`].
fn separated_share(sizes: &[usize]) -> f64 {
    // All nodes must round alike, so they add the terms in the same order.
    let mut sizes = sizes.to_vec();
    sizes.sort_unstable();
    let nodes = sizes.iter().sum::<usize>() as f64;
    // The nodes of the smallest zone back up the most keys.
    let [_smallest, between @ .., largest] = &sizes[..] else { return 1.0 };
    // The keys of a zone that each node outside it backs up, in units of 1/N of all keys.
    let load = |size: &usize| *size as f64 / (nodes - *size as f64);
    let available = MAX_BACKUP_SHARE - between.iter().map(load).sum::<f64>();
    if load(largest) <= available {
        return 1.0;
    }
    let load_without_zones = *largest as f64 / (nodes - 1.0);
    (available - load_without_zones) / (load(largest) - load_without_zones)
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId};

    use super::*;
    use crate::limits::owners::{KeyOwners, Owners};

    const LIMIT: LimitId = LimitId(7);
    const KEYS: u64 = 20_000;

    /// Each character is the zone of one node, and `-` stands for none.
    fn cluster(zones: &str) -> (Vec<Actor>, ZoneNames) {
        let actor = |id| Actor { node: NodeId(id), boot: BootId::new(1) };
        let members: Vec<Actor> = (1..=zones.len() as u64).map(actor).collect();
        let named = members.iter().zip(zones.chars()).filter(|(_, zone)| *zone != '-');
        let names = named.map(|(member, zone)| (*member, zone.to_string().into())).collect();
        (members, names)
    }

    fn owners(zones: &str) -> Owners {
        let (members, names) = cluster(zones);
        Owners::new(members).with_zones(&names)
    }

    fn placement(owners: &Owners) -> Vec<KeyOwners> {
        (0..KEYS).map(|key| owners.for_key(LIMIT, KeyHash(key)).unwrap()).collect()
    }

    fn share_in_one_zone(zones: &str) -> f64 {
        let zone = |member: Actor| zones.as_bytes()[member.node.0 as usize - 1];
        let keys = placement(&owners(zones)).into_iter().filter(|key| {
            zone(key.primary) != b'-' && zone(key.primary) == zone(key.backup.unwrap())
        });
        keys.count() as f64 / KEYS as f64
    }

    #[test]
    fn backup_is_in_another_zone_and_owner_stays() {
        for zones in ["abcabcabc", "aabb", "aaab", "aaaaabbc", "aab-", "aabbccdd"] {
            assert_eq!(share_in_one_zone(zones), 0.0, "{zones}");
            let plain = placement(&Owners::new(cluster(zones).0));
            let zoned = placement(&owners(zones));
            assert!(plain.iter().zip(zoned).all(|(plain, zoned)| plain.primary == zoned.primary));
        }
    }

    #[test]
    fn placement_and_digest_stay_unless_zones_matter() {
        for zones in ["----", "aaaa", "abcd", "a---", "ab--"] {
            assert_eq!(owners(zones), Owners::new(cluster(zones).0), "{zones}");
        }
        assert_eq!(owners("aabb"), owners("xxaa"));
        assert_ne!(owners("aabb").digest(), owners("----").digest());
        assert_ne!(owners("aabb").digest(), owners("abab").digest());
    }

    #[test]
    fn member_order_does_not_affect_placement() {
        let (members, names) = cluster("aaaaaaaabc-");
        let forward = Owners::new(members.clone()).with_zones(&names);
        let reversed = Owners::new(members.into_iter().rev()).with_zones(&names);
        assert_eq!(forward.digest(), reversed.digest());
        assert!(placement(&forward) == placement(&reversed));
    }

    #[test]
    fn uneven_zones_load_no_node_beyond_twice_its_share() {
        for (zones, sizes) in [
            ("aaaab", &[4, 1][..]),
            ("aaaaaaaab", &[8, 1]),
            ("aaaaaaabc", &[7, 1, 1]),
            ("aaaaaaaaaaaaaaaabbc-", &[16, 2, 1, 1]),
            ("aaaaabbbc", &[5, 3, 1]),
        ] {
            let mut copies: BTreeMap<Actor, u64> = BTreeMap::new();
            for member in placement(&owners(zones)).into_iter().flat_map(KeyOwners::iter) {
                *copies.entry(member).or_default() += 1;
            }
            // The bound applies to the expected share, so the sample gets a margin of 5%.
            let max = 4 * KEYS / zones.len() as u64 * 105 / 100;
            assert!(copies.values().all(|count| *count <= max), "{zones}: {copies:?}");
            let (measured, predicted) = (share_in_one_zone(zones), unprotected_share(sizes));
            assert!((measured - predicted).abs() < 0.015, "{zones}: {measured}, {predicted}");
        }
        assert!((unprotected_share(&[4, 1]) - 0.2).abs() < 1e-9);
    }

    #[test]
    fn backup_is_the_first_to_stand_in() {
        let owners = owners("abcabcabc");
        for (key, pair) in (0..2000).map(KeyHash).zip(placement(&owners)) {
            assert!(owners.ranked(LIMIT, key).take(2).eq(pair.iter()));
            assert_eq!(owners.ranked(LIMIT, key).count(), 9);
            assert_eq!(owners.first_usable(LIMIT, key, |_| true), Some(pair.primary));
            assert_eq!(owners.first_usable(LIMIT, key, |node| node != pair.primary), pair.backup);
        }
    }

    #[test]
    fn successor_of_an_owner_fetches_from_the_former_backup() {
        for zones in ["aaaaaabbbbbbcccccc", "aaaaaaaaaaaabbc"] {
            let (members, names) = cluster(zones);
            for (key, before) in (0..2000).map(KeyHash).zip(placement(&owners(zones))) {
                let survivors = members.iter().copied().filter(|node| *node != before.primary);
                let after = Owners::new(survivors).with_zones(&names);
                let successor = after.for_key(LIMIT, key).unwrap().primary;
                let sources = after.stand_ins((LIMIT, key), 3, |node| node != successor);
                let backup = before.backup.unwrap();
                assert!(backup == successor || sources.contains(&backup), "{zones}: {key:?}");
            }
        }
    }

    /// Nodes of different versions must select the same backups.
    #[test]
    fn placement_is_stable() {
        let owners = owners("aaaaaaabc");
        let backups = placement(&owners).into_iter().map(|key| key.backup.unwrap().node.0);
        assert_eq!((backups.sum::<u64>(), owners.digest()), (140_074, 3_388_191_108));
    }
}
