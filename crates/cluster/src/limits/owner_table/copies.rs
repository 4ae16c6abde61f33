//! Copies of a key's usage, for other owners and for the usage file.
//!
//! A copy has the key's level, each reporter's cumulative total, and each reporter's share of the
//! usage. Comparing totals shows which admissions only one side has seen. Merging therefore adds up
//! the usage of both sides of a partition, and counts nothing twice when a copy is repeated or old.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use tidegate_base::common::KeyHash;
use tidegate_limits::limiter::meter::{BucketState, Meter};
use tidegate_limits::limiter::ticks::ticks_of;

use super::table_time::elapsed_since;
use super::{KeySlot, OwnerTable, Reporter, Row, TableTime};
use crate::crdt::{Counter, CounterReport};

/// A copy of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyCopy {
    /// The key.
    pub key: KeyHash,
    /// Tokens used across the cluster.
    pub used: f64,
    /// Each reporter's cumulative total, and its share of `used`.
    pub totals: Vec<(Reporter, u32, f64)>,
}

/// One side of a merge.
#[derive(Default)]
struct MergeSide {
    used: f64,
    /// The sum of all shares.
    attributed: f64,
    /// Usage that the other side lacks, by reporters that both sides know.
    ahead: f64,
    /// Usage by reporters that the other side does not know.
    exclusive: f64,
}

impl MergeSide {
    /// Returns the tokens used according to this copy of a key, plus those that only `other` has
    /// seen. Usage that this copy attributes to no node, such as a cached level, may already include
    /// those, so it is subtracted from them.
    fn combined_usage(&self, other: &MergeSide) -> f64 {
        let unattributed = (self.used - self.attributed).max(0.0);
        self.used + (other.ahead + other.exclusive - unattributed).max(0.0)
    }
}

impl OwnerTable {
    /// The keys at `positions` whose buckets need longer than `min_refill` to refill. Positions
    /// range up to [`OwnerTable::capacity`].
    pub fn keys_in_use(
        &self,
        now: TableTime,
        meter: &Meter,
        positions: Range<usize>,
        min_refill: Duration,
    ) -> impl Iterator<Item = KeyHash> {
        let refilled = meter.full(now.ticks.saturating_add(ticks_of(min_refill)));
        let entries = self.entries.iter().take(positions.end).skip(positions.start);
        entries
            .filter(move |entry| entry.key != 0 && entry.used > refilled)
            .map(|entry| KeyHash(entry.key))
    }

    /// The keys whose usage is remembered although they were evicted, in ascending order.
    pub fn evicted_keys(&self) -> Vec<KeyHash> {
        let mut keys: Vec<_> = self.evicted.keys().map(KeyHash).collect();
        keys.sort_unstable();
        keys
    }

    /// The bucket of each key.
    pub fn buckets(&self) -> HashMap<KeyHash, BucketState> {
        let entries = self.entries.iter().filter(|entry| entry.key != 0);
        entries.map(|entry| (KeyHash(entry.key), entry.used)).collect()
    }

    /// Returns a copy of `key`, or `None` if the table does not have it.
    pub fn copy_of(&self, now: TableTime, meter: &Meter, key: KeyHash) -> Option<KeyCopy> {
        let index = self.find(KeySlot::from_key(key))?;
        let rows = self.rows.iter_list(self.entries[index].first_row);
        let totals = rows.map(|row| (row.reporter(), row.counter.total(), row.share)).collect();
        Some(KeyCopy { key, used: self.tokens_used(now, meter, index), totals })
    }

    /// Whether `copy` has admissions that this table has not counted.
    pub fn lacks_admissions_of(&self, copy: &KeyCopy) -> bool {
        let Some(index) = self.find(KeySlot::from_key(copy.key)) else { return true };
        copy.totals.iter().filter(|(.., share)| *share > 0.0).any(|&(reporter, total, _)| {
            let row = self.rows.find(self.entries[index].first_row, reporter);
            row.is_none_or(|row| total.wrapping_sub(row.counter.total()).cast_signed() > 0)
        })
    }

    /// The time since this table last learned of an admission for `key`, or zero if it is unknown.
    pub fn idle_time(&self, now: TableTime, key: KeyHash) -> Duration {
        let index = self.find(KeySlot::from_key(key)).into_iter();
        let rows = index.flat_map(|index| self.rows.iter_list(self.entries[index].first_row));
        rows.map(|row| elapsed_since(row.reported_at, now.stamp())).min().unwrap_or_default()
    }

    /// Merges another copy of a key's usage into this table. Comparing each node's cumulative total
    /// shows the usage that only one side has seen, so nothing is counted twice. Returns whether
    /// the key's usage grew, or `None` if there is no room for the key.
    pub fn merge_copy(&mut self, now: TableTime, meter: &Meter, copy: &KeyCopy) -> Option<bool> {
        let used = copy.used.max(0.0);
        let index = self.find_or_insert(now, meter, copy.key)?;
        let attributed = self.subtract_refill(now, meter, index);
        let local_used = self.tokens_used(now, meter, index);
        let mut local =
            MergeSide { used: local_used, attributed, exclusive: attributed, ahead: 0.0 };
        let share_sum: f64 = copy.totals.iter().map(|(.., share)| *share).sum();
        let mut remote =
            MergeSide { used, attributed: share_sum.min(used), ..MergeSide::default() };
        // Refill is subtracted from shares lazily, so they may add up to more than the usage.
        let scale = if share_sum > used { used / share_sum } else { 1.0 };
        for &(reporter, total, share) in &copy.totals {
            let share = share * scale;
            let (counter, _) =
                Counter::from_first_report(CounterReport { total, tenure: 0, recent: 0 });
            let Some(row) = self.rows.find_mut(self.entries[index].first_row, reporter) else {
                remote.exclusive += share;
                let mut row = Row::new(reporter, counter, now.stamp());
                row.share = share;
                self.add_row(now, index, row);
                continue;
            };
            let local_share = row.share;
            // The side with the higher total has seen more of this reporter's admissions. Only the
            // part within the reporter's share has not been refilled yet.
            let remote_lead = f64::from(total.wrapping_sub(row.counter.total()).cast_signed());
            let (remote_only, local_only) =
                (remote_lead.min(share).max(0.0), (-remote_lead).min(local_share).max(0.0));
            local.exclusive -= local_share;
            local.ahead += local_only;
            remote.ahead += remote_only;
            row.share = (local_share + remote_only).max(share + local_only);
            if remote_lead > 0.0 {
                (row.counter, row.reported_at) = (counter, now.stamp());
            }
        }
        let merged = local.combined_usage(&remote).max(remote.combined_usage(&local));
        let entry = &mut self.entries[index];
        entry.used = meter.at_level(meter.burst() - merged, now.ticks);
        // The copy supplies the key's earlier usage, so it no longer has to be estimated.
        (entry.adopting_since, entry.excess) = (0, Default::default());
        // Less than half a token is refill during the copy's transit, not a new admission.
        let has_grown = self.tokens_used(now, meter, index) - local_used >= 0.5;
        if has_grown {
            self.uncopied.insert(index);
        }
        Some(has_grown)
    }
}
