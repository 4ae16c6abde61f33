//! Finds the earlier limit that each HTTP limit continues after a reload or a restart.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::cluster_api::{LimitIdentity, SavedBuckets};
use crate::limiter::Limiter;
use crate::limiter::tiers::tier_name;
use tidegate_base::common::LimitId;

/// The current ID of each limit that had another ID in the previous process, by that earlier ID.
pub(in crate::limiter) type Renames = BTreeMap<LimitId, LimitId>;

/// Pairs each limit of one list with the previous limit that has the same ID, or else the same key
/// and algorithm, or else the same key. A metered limit prefers a limit with the same cost source.
/// Among equally good candidates, the closest period wins.
///
/// For example, a route has two limits per client: 10 per second and 1,000 per day. An edit changes
/// the latter to 7,000 per week. The first limit pairs by its ID, so the weekly limit continues the
/// only remaining limit with its key.
pub fn find_counterparts<T: Copy>(
    limits: &[LimitIdentity],
    previous: Vec<(LimitIdentity, T)>,
) -> Vec<Option<T>> {
    let criteria: [fn(&LimitIdentity, &LimitIdentity) -> bool; 5] = [
        |old, new| old.id == new.id,
        |old, new| old.counter == new.counter && old.algorithm == new.algorithm,
        |old, new| old.counter == new.counter,
        |old, new| old.key == new.key && old.algorithm == new.algorithm,
        |old, new| old.key == new.key,
    ];
    let mut candidates = Vec::new();
    for (index, new) in limits.iter().enumerate() {
        for (position, (old, _)) in previous.iter().enumerate() {
            let rank = criteria.iter().position(|matches| matches(old, new));
            candidates.extend(rank.map(|rank| (rank, period_ratio(old, new), index, position)));
        }
    }
    candidates.sort_unstable();
    let mut unpaired = Vec::from_iter(previous.into_iter().map(|(_, limit)| Some(limit)));
    let mut pairs = vec![None; limits.len()];
    for (.., index, position) in candidates {
        if pairs[index].is_none() {
            pairs[index] = unpaired[position].take();
        }
    }
    pairs
}

/// The longer period of two limits as a percentage of the shorter one, or 0 if one is unknown.
fn period_ratio(old: &LimitIdentity, new: &LimitIdentity) -> u64 {
    let periods = old.period_secs.zip(new.period_secs);
    periods.map_or(0, |(old, new)| old.max(new).max(1).saturating_mul(100) / old.min(new).max(1))
}

/// The identity of each distinct HTTP limit among `limiters`.
pub(in crate::limiter) fn identities_of(limiters: &[Arc<Limiter>]) -> Vec<LimitIdentity> {
    let mut seen = HashSet::new();
    let ids = limiters.iter().filter_map(|limiter| limiter.alternate_ids());
    ids.map(|ids| ids.identity).filter(|identity| seen.insert(identity.id)).collect()
}

/// Finds the `saved` limits that the `current` limits continue under another ID.
pub(in crate::limiter) fn find_renames(
    saved: &[LimitIdentity],
    current: &[LimitIdentity],
) -> Renames {
    let mut lists: HashMap<LimitId, (Vec<_>, Vec<_>)> = HashMap::new();
    for old in saved {
        lists.entry(old.list).or_default().0.push((*old, old.id));
    }
    for new in current {
        lists.entry(new.list).or_default().1.push(*new);
    }
    let pairs = lists.into_values().flat_map(|(old, new)| {
        let counterparts = find_counterparts(&new, old);
        counterparts.into_iter().zip(new).filter_map(|(old, new)| Some((old?, new.id)))
    });
    pairs.filter(|(old, new)| old != new).collect()
}

/// Gives `saved` its current ID, if it belongs to a renamed limit or to one of its tiers.
pub(in crate::limiter) fn rename(renames: &Renames, saved: SavedBuckets) -> SavedBuckets {
    let current = renames.get(&saved.limit).copied().or_else(|| {
        let name = tier_name(saved.algorithm);
        let (_, parent) = renames.iter().find(|(old, _)| old.part(&name) == saved.limit)?;
        Some(parent.part(&name))
    });
    SavedBuckets { limit: current.unwrap_or(saved.limit), ..saved }
}
