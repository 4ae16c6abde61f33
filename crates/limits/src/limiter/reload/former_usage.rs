//! The usage of limits that a reload has reduced or removed, in case a later edit raises a quota.
//!
//! A smaller bucket or a shorter window cannot represent the earlier usage. That usage is therefore
//! set aside, and keeps refilling at its own rate.
//!
//! For example, a key has used 800 of 1,000 per day when an edit lowers the limit to 100. Its bucket
//! can then record only 100. If the edit is undone, the key again has 200 left, and not 900.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::limiter::meter::{BucketState, Meter};
use crate::limiter::ticks::{Ticks, ticks, ticks_of};
use tidegate_base::common::{KeyHash, LimitId};

/// Beyond this many keys, the oldest tables are dropped.
const MAX_KEYS: usize = 1 << 20;
/// A limit that refills sooner is not set aside, because undoing a change takes longer.
const MIN_PERIOD: Duration = Duration::from_secs(10);

/// The tables that have been set aside, oldest first.
#[derive(Debug, Default)]
pub struct FormerUsage {
    tables: VecDeque<FormerTable>,
    key_count: usize,
}

/// Describes the buckets of a table that a reload replaces.
#[derive(Clone, Copy, Debug)]
pub struct ReplacedTable {
    /// The limit's ID before the reload.
    pub limit: LimitId,
    /// The meter that encodes the buckets.
    pub meter: Meter,
    /// The time of the meter's tick 0.
    pub origin: Instant,
}

#[derive(Debug)]
struct FormerTable {
    limit: LimitId,
    meter: Meter,
    /// The time of tick 0.
    origin: Instant,
    used: HashMap<KeyHash, BucketState>,
    /// The burst and period of the limit at the last reload, if it existed.
    last_size: Option<(f64, Ticks)>,
}

impl FormerUsage {
    /// Keeps the `buckets` of a table, unless the meter of its `successor` can represent them.
    pub fn set_aside(
        &mut self,
        ReplacedTable { limit, meter, origin }: ReplacedTable,
        successor: Option<&Meter>,
        buckets: impl FnOnce() -> HashMap<KeyHash, BucketState>,
    ) {
        if meter.period() < ticks_of(MIN_PERIOD)
            || successor.is_some_and(|next| covers(next, &meter))
        {
            return;
        }
        let used = buckets();
        if used.is_empty() {
            return;
        }
        self.key_count += used.len();
        while self.key_count > MAX_KEYS
            && let Some(oldest) = self.tables.pop_front()
        {
            self.key_count -= oldest.used.len();
        }
        self.tables.push_back(FormerTable {
            limit,
            meter,
            origin,
            used,
            last_size: successor.map(size),
        });
    }

    /// Returns the saved token usage of each key whose limit has changed and again has a period at
    /// least as long as before. `meter_of` gives the current meter of a limit. A saved table is
    /// dropped once it has been restored completely or all its buckets have refilled.
    pub fn restore(
        &mut self,
        now: Instant,
        meter_of: impl Fn(LimitId) -> Option<Meter>,
    ) -> Vec<(LimitId, KeyHash, f64)> {
        let mut restored = Vec::new();
        self.tables.retain_mut(|FormerTable { limit, meter, origin, used, last_size }| {
            let (now, current) = (ticks(*origin, now), meter_of(*limit));
            let full = meter.full(now);
            let current_size = current.as_ref().map(size);
            let has_changed = *last_size != current_size;
            *last_size = current_size;
            let mut in_use = used.iter().filter(|(_, used)| **used > full);
            let applies = |current: &Meter| {
                has_changed
                    && current.refills() == meter.refills()
                    && current.lasts_as_long_as(meter)
            };
            let Some(current) = current.filter(applies) else { return in_use.next().is_some() };
            let tokens = |used| meter.tokens_used(used, now).min(current.burst());
            restored.extend(in_use.map(|(key, used)| (*limit, *key, tokens(*used))));
            !covers(&current, meter)
        });
        self.key_count = self.tables.iter().map(|table| table.used.len()).sum();
        // Seeded simulations must not depend on the order of a hash map.
        restored.sort_by_key(|(limit, key, _)| (*limit, *key));
        restored
    }

    /// The used tokens that were set aside under any of `limits`, each with its meter. `keys` selects
    /// the keys, and `None` selects all.
    pub(super) fn buckets_in_use(
        &self,
        limits: &[LimitId],
        keys: Option<&[KeyHash]>,
        now: Instant,
    ) -> Vec<(Meter, KeyHash, f64)> {
        let mut buckets = Vec::new();
        for table in self.tables.iter().filter(|table| limits.contains(&table.limit)) {
            let (meter, now) = (table.meter, ticks(table.origin, now));
            let in_use = |(key, used): (&KeyHash, &BucketState)| {
                (*used > meter.full(now)).then(|| (meter, *key, meter.tokens_used(*used, now)))
            };
            match keys {
                Some(keys) => buckets.extend(
                    keys.iter().filter_map(|key| table.used.get_key_value(key)).filter_map(in_use),
                ),
                None => buckets.extend(table.used.iter().filter_map(in_use)),
            }
        }
        // Seeded simulations must not depend on the order of a hash map.
        buckets.sort_by_key(|(_, key, _)| *key);
        buckets
    }

    /// The limits that have usage set aside.
    pub(in crate::limiter) fn limits(&self) -> HashSet<LimitId> {
        self.tables.iter().map(|table| table.limit).collect()
    }

    /// Forgets the usage of `limit`, which has started again from zero.
    pub(in crate::limiter) fn discard(&mut self, limit: LimitId) {
        for table in self.tables.iter_mut().filter(|table| table.limit == limit) {
            self.key_count -= std::mem::take(&mut table.used).len();
        }
    }

    /// Forgets `key` in all limits, whose IDs may have changed since.
    pub fn forget(&mut self, key: KeyHash) {
        self.key_count -=
            self.tables.iter_mut().filter_map(|table| table.used.remove(&key)).count();
    }
}

fn size(meter: &Meter) -> (f64, Ticks) {
    (meter.burst(), meter.period())
}

/// Whether a conversion from `old` to `new` keeps all usage.
pub(super) fn covers(new: &Meter, old: &Meter) -> bool {
    new.refills() == old.refills() && new.burst() >= old.burst() && new.lasts_as_long_as(old)
}
