//! Admissions under exact limits, and each reporter's share of a key's usage.

use std::time::Duration;

use tidegate_base::common::KeyHash;
use tidegate_limits::limiter::meter::Meter;

use super::table_time::elapsed_since;
use super::{KeySlot, OwnerTable, Reporter, Row, TableTime};
use crate::crdt::{Counter, CounterReport};
use crate::limits::bf16::Bf16;

/// Shares are not adjusted for less refill than this many tokens.
const MIN_REFILL: f64 = 0.001;

impl OwnerTable {
    /// Debits the last `fresh` requests that a node admitted, as of `granted_at`. `total` is the
    /// node's cumulative count, so admissions that were already debited are skipped. Returns the
    /// key's slot if any were new.
    pub fn count_admissions(
        &mut self,
        (now, granted_at): (TableTime, TableTime),
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        (total, fresh): (u32, u32),
    ) -> Option<KeySlot> {
        let index = self.find_or_insert(now, meter, key)?;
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
        if new_tokens > 0 {
            self.uncopied.insert(index);
        }
        let entry = &mut self.entries[index];
        entry.used =
            meter.debit(entry.used, granted_at.ticks, f64::from(new_tokens)).max(entry.used);
        (new_tokens > 0).then_some(KeySlot(entry.key))
    }

    /// Debits tokens that the key used under another plan, so that they still count if it moves to
    /// this plan. Unlike `count_admissions`, it never adds debt beyond an empty bucket.
    pub fn mirror_admissions(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        (total, fresh): (u32, u32),
    ) {
        let Some(index) = self.find_or_insert(now, meter, key) else { return };
        let before = self.entries[index].used;
        self.count_admissions((now, now), meter, (key, reporter), (total, fresh));
        let entry = &mut self.entries[index];
        entry.used = meter.without_new_debt(before, entry.used, now.ticks);
        // A reporter's level may have included these tokens already.
        entry.excess = Bf16::new((entry.excess.get() - f64::from(fresh)).max(0.0));
        self.mark_changed(index);
    }

    /// Attributes up to `tokens` of the key's usage to `reporter` in total. It takes them only from
    /// usage that is attributed to no node yet, such as usage adopted from a requester's cache. The
    /// number of tokens left does not change.
    pub fn attribute_usage(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        tokens: u32,
    ) {
        let Some(index) = self.find(KeySlot::from_key(key)) else { return };
        let attributed = self.subtract_refill(now, meter, index);
        let unattributed = self.tokens_used(now, meter, index) - attributed;
        if let Some(row) = self.rows.find_mut(self.entries[index].first_row, reporter) {
            row.share += (f64::from(tokens) - row.share).min(unattributed).max(0.0);
        }
    }

    /// Counts up to `gap` admissions of `reporter`, which end at its cumulative `total`, without
    /// debiting them. Usage that is attributed to no node comes from a cached level, which has
    /// included these admissions. Returns their number, which that usage limits.
    pub fn attribute_gap(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        (total, gap): (u32, u32),
    ) -> u32 {
        let Some(index) = self.find(KeySlot::from_key(key)) else { return 0 };
        let attributed = self.subtract_refill(now, meter, index);
        let tokens = gap.min((self.tokens_used(now, meter, index) - attributed).round() as u32);
        let row = self.rows.find_mut(self.entries[index].first_row, reporter);
        let (Some(row), 1..) = (row, tokens) else { return 0 };
        let total = total.wrapping_sub(gap - tokens);
        row.counter.merge(CounterReport { total, tenure: tokens, recent: tokens }, false);
        row.share += f64::from(tokens);
        tokens
    }

    /// The time since `reporter` last reported `key`, or zero if it never has.
    pub fn report_age(&self, now: TableTime, key: KeyHash, reporter: Reporter) -> Duration {
        let row = self.row(key, reporter);
        row.map_or(Duration::ZERO, |row| elapsed_since(row.reported_at, now.stamp()))
    }

    fn row(&self, key: KeyHash, reporter: Reporter) -> Option<&Row> {
        let index = self.find(KeySlot::from_key(key))?;
        self.rows.find(self.entries[index].first_row, reporter)
    }

    /// The tokens in `report` that this table has not counted.
    pub fn unseen_tokens(&self, key: KeyHash, reporter: Reporter, report: CounterReport) -> u32 {
        match self.row(key, reporter).copied() {
            Some(mut row) => row.counter.merge(report, false),
            None => Counter::from_first_report(report).1,
        }
    }

    /// Returns the tokens debited for `reporter` beyond the `total` that it reports. They were
    /// reserved when the node stopped responding, and were assumed used. Its next requests get them
    /// first.
    pub fn prepaid_tokens(&self, key: KeyHash, reporter: Reporter, total: u32) -> u32 {
        self.row(key, reporter).map_or(0, |row| {
            let ahead = row.counter.total().wrapping_sub(total).cast_signed();
            ahead.max(0).cast_unsigned().min(row.share.round() as u32)
        })
    }

    /// Returns up to `refunded` tokens that were counted for `reporter` beyond its new `total`.
    pub fn refund(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        total: u32,
        refunded: u32,
    ) {
        let Some(index) = self.find(KeySlot::from_key(key)) else { return };
        let entry = &mut self.entries[index];
        let Some(row) = self.rows.find_mut(entry.first_row, reporter) else { return };
        let tokens = row.counter.refund(total, refunded);
        if tokens == 0 {
            return;
        }
        row.share = (row.share - f64::from(tokens)).max(0.0);
        entry.used = meter.credit(entry.used, now.ticks, tokens);
        self.mark_changed(index);
    }

    /// Includes the key at `index` in the next periodic update of its reporters and spare copies.
    pub(super) fn mark_changed(&mut self, index: usize) {
        self.uncopied.insert(index);
        let entry = &mut self.entries[index];
        if !std::mem::replace(&mut entry.changed, true) {
            self.changed.push(KeySlot(entry.key));
        }
    }

    /// Refills the bucket of `key`. The reporters' totals stay, so that a repeated report of
    /// earlier admissions debits nothing.
    pub fn reset(&mut self, now: TableTime, meter: &Meter, key: KeyHash) {
        self.evicted.take(key.0);
        let Some(index) = self.find(KeySlot::from_key(key)) else { return };
        let entry = &mut self.entries[index];
        entry.used = meter.full(now.ticks);
        (entry.adopting_since, entry.excess) = (0, Default::default());
        self.subtract_refill(now, meter, index);
    }

    pub(super) fn tokens_used(&self, now: TableTime, meter: &Meter, index: usize) -> f64 {
        meter.burst() - self.level(now, meter, index)
    }

    /// Attributes `tokens` of the usage of the key at `index` to `reporter`.
    pub(super) fn add_share(&mut self, index: usize, reporter: Reporter, tokens: u32) {
        if let Some(row) = self.rows.find_mut(self.entries[index].first_row, reporter) {
            row.share += f64::from(tokens);
        }
    }

    /// Subtracts refilled tokens from the usage attributed to each reporter (its share), until the
    /// shares add up to at most the key's current usage. Returns the sum of the shares. The
    /// reporter that has been silent longest is reduced first, so a row has no share left when it
    /// expires.
    pub(super) fn subtract_refill(&mut self, now: TableTime, meter: &Meter, index: usize) -> f64 {
        let (first_row, used) =
            (self.entries[index].first_row, self.tokens_used(now, meter, index));
        let mut share_sum: f64 = self.rows.iter_list(first_row).map(|row| row.share).sum();
        while share_sum - used > MIN_REFILL {
            let with_share = self.rows.iter_list(first_row).filter(|row| row.share > 0.0);
            let oldest = with_share.max_by_key(|row| elapsed_since(row.reported_at, now.stamp()));
            let reporter = oldest.map(Row::reporter);
            let Some(row) = reporter.and_then(|reporter| self.rows.find_mut(first_row, reporter))
            else {
                break;
            };
            let refill = (share_sum - used).min(row.share);
            row.share -= refill;
            share_sum -= refill;
        }
        share_sum
    }
}
