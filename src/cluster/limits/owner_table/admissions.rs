//! Admissions under exact limits, and each reporter's share of a key's usage.

use super::table_time::elapsed_since;
use super::{KeySlot, OwnerTable, Reporter, Row, TableTime};
use crate::base::KeyHash;
use crate::crdt::{Counter, CounterReport};
use crate::traffic::limiter::meter::Meter;

/// Shares are not adjusted for less refill than this many tokens.
const MIN_REFILL: f64 = 0.001;

impl OwnerTable {
    /// Counts a reporter's latest `fresh` admissions as of `granted_at`, skipping any that its row
    /// already includes. Returns the key if any were new.
    pub fn count_admissions(
        &mut self,
        (now, granted_at): (TableTime, TableTime),
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        (total, fresh): (u32, u32),
    ) -> Option<KeySlot> {
        let Some(index) = self.find_or_insert(now, meter, key, f64::from(fresh)) else {
            self.untracked += 1;
            return None;
        };
        self.subtract_refill(now, meter, index);
        let report = CounterReport { total, tenure: fresh, recent: fresh };
        let new_tokens = match self.rows.find_mut(self.entries[index].first_row, reporter) {
            Some(row) => {
                row.reported_at = now.stamp();
                row.counter.merge(report, false)
            }
            None => {
                let (counter, new_tokens) = Counter::from_first_report(report);
                self.add_row(now, index, Row::new(reporter, counter, now.stamp()));
                new_tokens
            }
        };
        self.add_share(index, reporter, new_tokens);
        let entry = &mut self.entries[index];
        entry.used =
            meter.debit(entry.used, granted_at.ticks, f64::from(new_tokens)).max(entry.used);
        (new_tokens > 0).then_some(KeySlot(entry.key))
    }

    /// Tokens that are counted for `reporter` beyond its own `total`. They were reserved when it
    /// stopped responding, and are assumed used. Its next requests get them first.
    pub fn prepaid_tokens(&self, key: KeyHash, reporter: Reporter, total: u32) -> u32 {
        let entry = self.find(KeySlot::from_key(key)).map(|index| &self.entries[index]);
        entry.and_then(|entry| self.rows.find(entry.first_row, reporter)).map_or(0, |row| {
            let ahead = row.counter.total().wrapping_sub(total).cast_signed();
            ahead.max(0).cast_unsigned().min(row.share.round() as u32)
        })
    }

    pub(super) fn tokens_used(&self, now: TableTime, meter: &Meter, index: usize) -> f64 {
        meter.burst() - self.level(now, meter, index)
    }

    pub(super) fn add_share(&mut self, index: usize, reporter: Reporter, tokens: u32) {
        if let Some(row) = self.rows.find_mut(self.entries[index].first_row, reporter) {
            row.share += tokens as f32;
        }
    }

    /// Reduces the shares of a key until they add up to at most its usage, and returns their sum.
    /// The reporter that has been silent longest is refilled first, so a row has no share left by
    /// the time it expires.
    pub(super) fn subtract_refill(&mut self, now: TableTime, meter: &Meter, index: usize) -> f64 {
        let (first_row, used) =
            (self.entries[index].first_row, self.tokens_used(now, meter, index));
        let mut share_sum: f64 =
            self.rows.iter_list(first_row).map(|row| f64::from(row.share)).sum();
        while share_sum - used > MIN_REFILL {
            let with_share = self.rows.iter_list(first_row).filter(|row| row.share > 0.0);
            let oldest = with_share.max_by_key(|row| elapsed_since(row.reported_at, now.stamp()));
            let reporter = oldest.map(Row::reporter);
            let Some(row) = reporter.and_then(|reporter| self.rows.find_mut(first_row, reporter))
            else {
                break;
            };
            let refill = (share_sum - used).min(row.share.into());
            row.share -= refill as f32;
            share_sum -= refill;
        }
        share_sum
    }
}
