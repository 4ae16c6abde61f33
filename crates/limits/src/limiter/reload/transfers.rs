//! Copies local usage to the limits that take over requests, and keeps the usage of removed limits.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};

use super::renames::Renames;
use crate::cluster_api::SavedBuckets;
use crate::limiter::Limiter;
use crate::limiter::limiter_set::LimiterSet;
use crate::limiter::persistence::{SavedPlans, restore};
use crate::limiter::tiers::tier_name;
use crate::plan::Algorithm;

/// The number of complete copies that one edit may make of any table.
const MAX_FULL_COPIES: usize = 64;
/// The number of keys that one edit may copy from any table, summed over all copies.
const MAX_COPIED_KEYS: usize = 1 << 22;
/// Beyond this many keys, the oldest usage of removed limits is dropped.
const MAX_RETAINED_KEYS: usize = 1 << 22;

/// The maximum number of keys that each of `copies` limits receives from a table with `keys` keys.
pub fn max_keys_per_copy(keys: usize, copies: usize) -> usize {
    MAX_COPIED_KEYS.max(MAX_FULL_COPIES * keys) / copies.max(1)
}

/// Reduces the `used` tokens of a table to the keys that each of `copies` limits receives. If very
/// many limits take over from one large table, they get only the keys with the largest usage.
pub fn fit_copies(used: &mut Vec<(KeyHash, f64)>, copies: usize) {
    let max = max_keys_per_copy(used.len(), copies);
    if used.len() > max {
        used.select_nth_unstable_by(max, |a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
        used.truncate(max);
    }
}

/// The limits that continue from each limit.
#[derive(Default)]
pub(in crate::limiter) struct Heirs {
    by_source: BTreeMap<LimitId, BTreeSet<LimitId>>,
    /// For each tier name that was looked up, the ID of that tier in each source, with the source.
    tiers: HashMap<String, HashMap<LimitId, LimitId>>,
}

impl Heirs {
    /// Each pair has a source and one of its heirs.
    pub(in crate::limiter) fn new(pairs: impl IntoIterator<Item = (LimitId, LimitId)>) -> Self {
        let mut heirs = Heirs::default();
        for (from, to) in pairs {
            heirs.by_source.entry(from).or_default().insert(to);
        }
        heirs
    }

    pub(in crate::limiter) fn has_source(&self, limit: LimitId) -> bool {
        self.by_source.contains_key(&limit)
    }

    /// Raises the usage of each heir of `saved` to it. Returns whether `saved` has any heir.
    pub(in crate::limiter) fn copy(&mut self, saved: &SavedBuckets, limiters: &LimiterSet) -> bool {
        let targets = self.targets(saved);
        if targets.is_empty() {
            return false;
        }
        let mut copy = saved.clone();
        fit_copies(&mut copy.used, targets.len());
        // No plan of an heir has counted these requests.
        let (ids, renames) = (HashSet::new(), Renames::new());
        for target in targets {
            copy.limit = target;
            restore(limiters, &copy, SavedPlans { ids: &ids, renames: &renames });
        }
        true
    }

    /// The ID that `saved` has in each heir. The usage of a tier goes to the tier with the same quota.
    fn targets(&mut self, saved: &SavedBuckets) -> Vec<LimitId> {
        if self.by_source.is_empty() || saved.node_period.is_some() {
            return Vec::new();
        }
        if let Some(heirs) = self.by_source.get(&saved.limit) {
            return heirs.iter().copied().collect();
        }
        let name = tier_name(saved.algorithm);
        let sources = self.tiers.entry(name.clone()).or_insert_with(|| {
            self.by_source.keys().map(|source| (source.part(&name), *source)).collect()
        });
        let heirs = sources.get(&saved.limit).into_iter().flat_map(|id| &self.by_source[id]);
        heirs.map(|heir| heir.part(&name)).collect()
    }
}

/// The usage of the limits that the node no longer has, oldest first. It is saved until it expires.
#[derive(Default)]
pub(in crate::limiter) struct RetainedUsage {
    tables: VecDeque<SavedBuckets>,
    key_count: usize,
}

impl RetainedUsage {
    pub(in crate::limiter) fn push(&mut self, saved: SavedBuckets) {
        if saved.used.is_empty() {
            return;
        }
        self.key_count += saved.used.len();
        while self.key_count > MAX_RETAINED_KEYS
            && let Some(oldest) = self.tables.pop_front()
        {
            self.key_count -= oldest.used.len();
        }
        self.tables.push_back(saved);
    }

    /// The usage that remains at `now`.
    pub(in crate::limiter) fn at(&self, now: Instant) -> Vec<SavedBuckets> {
        self.tables.iter().filter_map(|saved| remaining(saved.clone(), now)).collect()
    }

    /// Drops the usage that has expired at `now`, and the tables that `should_keep` rejects.
    pub(in crate::limiter) fn retain(
        &mut self,
        now: Instant,
        mut should_keep: impl FnMut(&SavedBuckets) -> bool,
    ) {
        let tables = std::mem::take(self).tables.into_iter();
        for saved in tables.filter_map(|saved| remaining(saved, now)) {
            if should_keep(&saved) {
                self.push(saved);
            }
        }
    }

    /// Forgets `key` in all limits.
    pub(in crate::limiter) fn forget(&mut self, key: KeyHash) {
        self.tables.iter_mut().for_each(|saved| saved.used.retain(|(other, _)| *other != key));
        self.key_count = self.tables.iter().map(|saved| saved.used.len()).sum();
    }
}

impl SavedBuckets {
    /// Adds these buckets to `list`. Consecutive parts of one table become one entry.
    pub fn append_to(self, list: &mut Vec<SavedBuckets>) {
        let table = |saved: &SavedBuckets| {
            (saved.limit, saved.algorithm, saved.at, saved.window_left, saved.node_period)
        };
        match list.last_mut() {
            Some(last) if table(last) == table(&self) => last.used.extend(self.used),
            _ => list.push(self),
        }
    }
}

/// The buckets in use at `now`, with one entry for each of the `limiters` that has any.
pub(in crate::limiter) fn usage_of<'a>(
    limiters: impl Iterator<Item = &'a Limiter>,
    now: Instant,
) -> Vec<SavedBuckets> {
    let mut usage = Vec::new();
    for limiter in limiters {
        limiter.save(now, Duration::ZERO, &mut |saved| saved.append_to(&mut usage));
    }
    usage
}

/// Subtracts the refill until `now`. Returns `None` if no usage remains.
fn remaining(mut saved: SavedBuckets, now: Instant) -> Option<SavedBuckets> {
    let elapsed = now.saturating_duration_since(saved.at);
    match saved.algorithm {
        Algorithm::TokenBucket(quota) => saved.used.retain_mut(|(_, used)| {
            *used -= quota.rate * elapsed.as_secs_f64();
            *used > 0.0
        }),
        Algorithm::FixedWindow { .. } if elapsed >= saved.window_left => return None,
        Algorithm::FixedWindow { .. } => saved.window_left -= elapsed,
    }
    saved.at += elapsed;
    (!saved.used.is_empty()).then_some(saved)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tidegate_base::common::time;

    use super::*;
    use crate::Quota;

    #[test]
    fn large_table_is_copied_completely_to_64_limits_and_in_part_to_very_many() {
        let table = Vec::from_iter((0..100_000_u32).map(|n| (KeyHash(n.into()), f64::from(n))));
        for (copies, expected) in [(1, 100_000), (20, 100_000), (64, 100_000), (1000, 6400)] {
            let mut used = table.clone();
            fit_copies(&mut used, copies);
            assert_eq!(used.len(), expected);
            assert!(used.iter().all(|(_, used)| *used >= (100_000 - expected) as f64));
        }
    }

    #[test]
    fn retained_usage_refills_and_ends_with_its_window() {
        let (start, minute) = (time::now(), Duration::from_secs(60));
        let bucket = Algorithm::TokenBucket(Quota { rate: 0.1, burst: 100.0 });
        let window = Algorithm::FixedWindow { limit: NonZeroU32::MAX, window: 60 * minute };
        let mut retained = RetainedUsage::default();
        for (algorithm, window_left) in [(bucket, Duration::ZERO), (window, minute)] {
            let (limit, used) = (LimitId(1), vec![(KeyHash(7), 10.0)]);
            let node_period = None;
            retained.push(SavedBuckets {
                limit,
                algorithm,
                at: start,
                window_left,
                used,
                node_period,
            });
        }
        for (seconds, expected) in [(50, &[5.0, 10.0][..]), (60, &[4.0]), (100, &[])] {
            let now = start + Duration::from_secs(seconds);
            let used = Vec::from_iter(retained.at(now).iter().map(|saved| saved.used[0].1.round()));
            assert_eq!(used, expected);
            retained.retain(now, |_| true);
        }
    }
}
