//! The zone that a connection tries first. If that zone is full or the attempt fails, the connection
//! continues with the backends of all zones.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::balance::{PickSeed, Policy, ZoneDemand, ZoneSplit};
use tidegate_base::common::BackendSocket;
use tidegate_base::health::failover::Preference;

use super::{OrderKey, Tier};
use crate::upstream::backend::PoolBackend;

/// A pool with more zones ignores them, because a selection can read the rate of every zone.
const MAX_ZONES: usize = 256;

#[derive(Debug)]
pub(super) struct ZoneTiers {
    split: ZoneSplit,
    /// The backends of each zone. No tier is empty.
    tiers: Box<[Tier]>,
}

impl ZoneTiers {
    /// Groups the first tier of `preference`. Returns `None` if zones do not apply: consistent
    /// hashing must agree between nodes, and among unhealthy backends the capacity is unknown.
    pub(super) fn new(
        policy: Policy,
        backends: &Arc<[Arc<PoolBackend>]>,
        keys: &[OrderKey],
        preference: &Preference,
        demand: &ZoneDemand,
    ) -> Option<Self> {
        if policy == Policy::ConsistentHash || preference.panic || preference.is_last_resort {
            return None;
        }
        let mut by_zone: BTreeMap<Option<&str>, Vec<(usize, u32)>> = BTreeMap::new();
        for &(index, weight) in &preference.tiers.first()?.backends {
            by_zone.entry(backends[index].zone.as_deref()).or_default().push((index, weight));
        }
        if !(2..=MAX_ZONES).contains(&by_zone.len()) {
            return None;
        }
        let total_weight = |members: &[(usize, u32)]| {
            members.iter().map(|(_, weight)| u64::from(*weight)).sum::<u64>()
        };
        let weights: Vec<_> =
            by_zone.iter().map(|(zone, members)| (*zone, total_weight(members))).collect();
        let tiers =
            by_zone.values().map(|members| Tier::new(policy, backends, keys, members)).collect();
        Some(ZoneTiers { split: ZoneSplit::new(demand, &weights), tiers })
    }

    /// The first result of `accept` among the backends of the connection's zone.
    #[inline(never)]
    pub(super) fn first_accepted<T>(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
        accept: impl Fn(&Arc<PoolBackend>) -> Option<T>,
    ) -> Option<T> {
        // After a failure, the whole zone may be unreachable, and must not use up all attempts.
        if !excluded.is_empty() {
            return None;
        }
        let tier = &self.tiers[self.split.pick(seed)?];
        tier.selector.candidates(seed, tier).find_map(|index| accept(&tier.backends[index]))
    }
}
