//! Storage for the keys and rows of an owner table, and eviction when it is full.
//!
//! A key keeps its position for as long as it is in the table, so a scan can be resumed later.

use std::time::Duration;

use super::messages::LOW_EVERY;
use super::rows::{NONE, Row};
use super::table_time::{TableTime, since};
use super::{Head, KeySlot, OwnerTable, grow_within};
use crate::base::KeyHash;
use crate::base::id::stable_hash;
use crate::traffic::limiter::meter::Meter;
use crate::traffic::limiter::ticks::duration;

/// Keys that are compared to choose one for eviction.
const EVICTION_SAMPLE: usize = 8;
/// Rows that a full table can hold per key, on average.
pub(super) const ROWS_PER_KEY: usize = 4;
/// Minimum time that a row is kept after its last report.
const KEEP: Duration = Duration::from_secs(10);
/// Keys that are searched for a row to evict.
const SEARCHED: usize = 64;
/// Calls of [`OwnerTable::sweep`] that cover the whole table.
pub(super) const ROUND: usize = 32;

impl OwnerTable {
    /// Sets the maximum number of keys. If the table has more, the fullest buckets are evicted.
    pub fn set_capacity(&mut self, keys: usize) {
        self.max_keys = keys.max(1);
        let excess = self.index.len().saturating_sub(self.max_keys);
        if excess > 0 {
            let mut used: Vec<usize> =
                (0..self.heads.len()).filter(|at| self.heads[*at].key != 0).collect();
            used.sort_by_key(|at| self.heads[*at].used);
            used.into_iter().take(excess).for_each(|at| self.forget(at));
        }
    }

    /// The maximum number of keys.
    pub fn max_keys(&self) -> usize {
        self.max_keys
    }

    /// The number of keys for which memory is in use.
    pub fn capacity(&self) -> usize {
        self.heads.len()
    }

    /// Removes keys and rows that are no longer needed from a part of the table. Call it regularly.
    pub fn sweep(&mut self, now: TableTime, meter: &Meter, nodes: usize) {
        // A node's own count of its recent usage drains at 1/nodes of the rate. Its row must
        // outlast that count, or its next report would be counted again.
        let factor = if meter.refills() { nodes as u32 } else { 1 };
        let longest = duration(meter.period()).saturating_mul(factor).max(KEEP);
        for _ in 0..self.heads.len().div_ceil(ROUND) {
            let at = self.sweep_at;
            self.sweep_at = (self.sweep_at + 1) % self.heads.len();
            if self.heads[at].key == 0 {
                continue;
            }
            self.end_adoption(now, meter, at);
            let head = &mut self.heads[at];
            let full = head.used <= meter.full(now.ticks);
            let keep = if full { KEEP } else { longest };
            self.rows.remove(&mut head.first, |row| since(row.reported_at, now.stamp()) > keep);
            if head.low_sent != 0 && since(head.low_sent, now.stamp()) >= LOW_EVERY {
                head.low_sent = 0;
            }
            if head.first == NONE && full {
                self.forget(at);
            }
        }
    }

    pub(super) fn find(&self, slot: KeySlot) -> Option<usize> {
        self.index.get(&slot.0).map(|at| *at as usize)
    }

    /// Finds or inserts `key`. In a full table, it can replace a key that has used at most `spent`.
    pub(super) fn find_or_insert(
        &mut self,
        now: TableTime,
        meter: &Meter,
        key: KeyHash,
        spent: f64,
    ) -> Option<usize> {
        let KeySlot(key) = KeySlot::of(key);
        if let Some(at) = self.find(KeySlot(key)) {
            self.end_adoption(now, meter, at);
            return Some(at);
        }
        if self.index.len() >= self.max_keys {
            let start = stable_hash(self.secret, &key.to_le_bytes()) as usize % self.heads.len();
            let positions = (start..self.heads.len()).chain(0..start);
            let sample = positions.filter(|at| self.heads[*at].key != 0).take(EVICTION_SAMPLE);
            let fullest = sample.min_by_key(|at| self.heads[*at].used)?;
            if self.heads[fullest].used > meter.debit(meter.full(now.ticks), now.ticks, spent) {
                return None;
            }
            self.forget(fullest);
        }
        let at = self.free.pop().unwrap_or_else(|| {
            grow_within(&mut self.heads, self.max_keys);
            self.heads.push(Head::default());
            self.heads.len() as u32 - 1
        });
        self.heads[at as usize] = Head { key, new_since: now.mark(), ..Head::default() };
        self.index.insert(key, at);
        Some(at as usize)
    }

    pub(super) fn add_row(&mut self, now: TableTime, at: usize, row: Row) {
        let max_rows = ROWS_PER_KEY * self.max_keys;
        if self.rows.held() >= max_rows {
            self.evict_row(now, at);
        }
        if !self.rows.add(&mut self.heads[at].first, row, max_rows) {
            self.untracked += 1;
        }
    }

    fn forget(&mut self, at: usize) {
        let mut head = std::mem::take(&mut self.heads[at]);
        self.rows.remove(&mut head.first, |_| true);
        self.index.remove(&head.key);
        self.free.push(at as u32);
    }

    /// Evicts the rows of silent reporters from the key at `at`, or else from another key.
    fn evict_row(&mut self, now: TableTime, at: usize) {
        let heads = self.heads.len();
        for at in std::iter::once(at).chain((0..SEARCHED).map(|n| (self.sweep_at + n) % heads)) {
            let before = self.rows.held();
            let first = &mut self.heads[at].first;
            self.rows.remove(first, |row| since(row.reported_at, now.stamp()) > KEEP);
            if self.rows.held() < before {
                return;
            }
        }
    }
}
