//! Admissions under exact limits, and each reporter's share of a key's usage.

use super::table_time::since;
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
        let Some(at) = self.find_or_insert(now, meter, key, f64::from(fresh)) else {
            self.untracked += 1;
            return None;
        };
        self.subtract_refill(now, meter, at);
        let report = CounterReport { total, tenure: fresh, recent: fresh };
        let new = match self.rows.find_mut(self.heads[at].first, reporter) {
            Some(row) => {
                row.reported_at = now.stamp();
                row.counter.merge(report, false)
            }
            None => {
                let (counter, new) = Counter::first(report);
                self.add_row(now, at, Row::new(reporter, counter, now.stamp()));
                new
            }
        };
        self.add_share(at, reporter, new);
        let head = &mut self.heads[at];
        head.used = meter.debit(head.used, granted_at.ticks, f64::from(new)).max(head.used);
        (new > 0).then_some(KeySlot(head.key))
    }

    /// Tokens that are counted for `reporter` beyond its own `total`. They were reserved when it
    /// stopped responding, and are assumed used. Its next requests get them first.
    pub fn prepaid(&self, key: KeyHash, reporter: Reporter, total: u32) -> u32 {
        let head = self.find(KeySlot::of(key)).map(|at| &self.heads[at]);
        head.and_then(|head| self.rows.find(head.first, reporter)).map_or(0, |row| {
            let ahead = row.counter.total().wrapping_sub(total).cast_signed();
            ahead.max(0).cast_unsigned().min(row.share.round() as u32)
        })
    }

    pub(super) fn tokens_used(&self, now: TableTime, meter: &Meter, at: usize) -> f64 {
        meter.burst() - self.level(now, meter, at)
    }

    pub(super) fn add_share(&mut self, at: usize, reporter: Reporter, tokens: u32) {
        if let Some(row) = self.rows.find_mut(self.heads[at].first, reporter) {
            row.share += tokens as f32;
        }
    }

    /// Reduces the shares of a key until they add up to at most its usage, and returns their sum.
    /// The reporter that has been silent longest is refilled first, so a row has no share left by
    /// the time it expires.
    pub(super) fn subtract_refill(&mut self, now: TableTime, meter: &Meter, at: usize) -> f64 {
        let (first, used) = (self.heads[at].first, self.tokens_used(now, meter, at));
        let mut shares: f64 = self.rows.chain(first).map(|row| f64::from(row.share)).sum();
        while shares - used > MIN_REFILL {
            let owing = self.rows.chain(first).filter(|row| row.share > 0.0);
            let oldest = owing.max_by_key(|row| since(row.reported_at, now.stamp()));
            let reporter = oldest.map(Row::reporter);
            let Some(row) = reporter.and_then(|reporter| self.rows.find_mut(first, reporter))
            else {
                break;
            };
            let refill = (shares - used).min(row.share.into());
            row.share -= refill as f32;
            shares -= refill;
        }
        shares
    }
}
