//! Decides when a key's level is sent: to reporters whose view is outdated, and to all members when
//! the key runs low.

use std::time::Duration;

use tidegate_base::common::KeyHash;
use tidegate_limits::limiter::meter::Meter;

use super::rows::Row;
use super::table_time::{TableTime, elapsed_since};
use super::{KeyEntry, KeySlot, OwnerTable, Reporter, decay_factor};

/// Minimum interval between unsolicited levels to one reporter.
pub(super) const MIN_LEVEL_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum interval between warnings to all members that a key runs low.
pub(super) const LOW_WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// A level for one reporter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LevelMessage {
    /// The key.
    pub key: KeyHash,
    /// Tokens left.
    pub level: f32,
    /// The reporter's latest total that `level` includes.
    pub acked: u32,
    /// Other nodes' usage, in tokens per second.
    pub remote_rate: f32,
}

/// The recent usage of a key, in tokens per second.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReportedRate {
    /// The usage of all nodes.
    pub total: f64,
    /// The highest usage of one node.
    pub busiest_node: f64,
}

/// Whether a key runs low.
#[derive(Clone, Debug, PartialEq)]
pub enum LowLevelCheck {
    /// At least half of its burst is left.
    NotLow,
    /// The key is low, and all members were warned recently.
    AlreadyWarned,
    /// The key is low, and all members must be warned.
    Warn {
        /// The key.
        key: KeyHash,
        /// Tokens left.
        level: f32,
        /// The key's reporters, which receive its level anyway and need no warning.
        reporters: Vec<Reporter>,
    },
}

impl OwnerTable {
    /// Returns the message that gives `reporter` the key's level (tokens left), and records it as
    /// sent. Returns `None` if the key or the reporter's row has been evicted.
    pub fn level_message_for(
        &mut self,
        now: TableTime,
        meter: &Meter,
        slot: KeySlot,
        reporter: Reporter,
    ) -> Option<LevelMessage> {
        let index = self.find(slot)?;
        let level = self.level(now, meter, index) as f32;
        let remote_rate = self.rate_of_others(now, index, reporter);
        let key = KeyHash(slot.0);
        let row = self.rows.find_mut(self.entries[index].first_row, reporter)?;
        (row.sent_level, row.sent_at) = (level, now.ms as u16);
        Some(LevelMessage {
            key,
            level,
            acked: row.counter.total(),
            remote_rate: remote_rate as f32,
        })
    }

    /// Returns the reporters whose view of the key is off by at least 5% of the burst. With
    /// `strict`, the threshold is 0.5% of the burst or half a token, whichever is larger.
    ///
    /// Reporters that just received a level are skipped. The flag is `true` if there were any, in
    /// which case the caller must call again soon.
    pub fn outdated_reporters(
        &self,
        now: TableTime,
        meter: &Meter,
        slot: KeySlot,
        strict: bool,
    ) -> (Vec<Reporter>, bool) {
        let Some(index) = self.find(slot) else { return (Vec::new(), false) };
        let level = self.level(now, meter, index);
        let tolerance =
            if strict { 0.5_f64.max(meter.burst() / 200.0) } else { meter.burst() / 20.0 };
        let (mut outdated, mut retry_soon) = (Vec::new(), false);
        for row in self.rows.iter_list(self.entries[index].first_row) {
            if !row.is_subscribed()
                || elapsed_since(row.reported_at, now.stamp()) > 2 * self.silence_timeout
            {
                continue;
            }
            let age_ms = (now.ms as u16).wrapping_sub(row.sent_at);
            // The reporter's bucket has been refilling since the level was sent.
            let reporter_view =
                f64::from(row.sent_level) + meter.rate() * f64::from(age_ms) / 1000.0;
            if (reporter_view.min(meter.burst()) - level).abs() < tolerance {
                continue;
            }
            if u128::from(age_ms) < MIN_LEVEL_INTERVAL.as_millis() {
                retry_soon = true;
            } else {
                outdated.push(row.reporter());
            }
        }
        (outdated, retry_soon)
    }

    /// Checks whether a key runs low. Requests a warning to all members at most once per second.
    pub fn check_low_level(
        &mut self,
        now: TableTime,
        meter: &Meter,
        slot: KeySlot,
    ) -> LowLevelCheck {
        let Some(index) = self.find(slot) else { return LowLevelCheck::NotLow };
        let level = self.level(now, meter, index);
        if level >= meter.burst() / 2.0 {
            return LowLevelCheck::NotLow;
        }
        let KeyEntry { low_warned_at, first_row, .. } = self.entries[index];
        if low_warned_at != 0 && elapsed_since(low_warned_at, now.stamp()) < LOW_WARNING_INTERVAL {
            return LowLevelCheck::AlreadyWarned;
        }
        self.entries[index].low_warned_at = now.nonzero_stamp();
        let is_recent =
            |row: &&Row| elapsed_since(row.reported_at, now.stamp()) <= self.silence_timeout;
        let reporters =
            self.rows.iter_list(first_row).filter(is_recent).map(Row::reporter).collect();
        LowLevelCheck::Warn { key: KeyHash(slot.0), level: level as f32, reporters }
    }

    /// Whether [`OwnerTable::take_changed`] would return any key.
    pub fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Takes the keys that had reports since the last call.
    pub fn take_changed(&mut self) -> Vec<KeySlot> {
        let slots = std::mem::take(&mut self.changed);
        for slot in &slots {
            if let Some(index) = self.find(*slot) {
                self.entries[index].changed = false;
            }
        }
        slots
    }

    /// The tokens per second that all nodes have recently reported for a key.
    pub fn reported_rate(&self, now: TableTime, slot: KeySlot) -> ReportedRate {
        let mut reported = ReportedRate::default();
        for (_, rate) in self.find(slot).into_iter().flat_map(|index| self.rates(now, index)) {
            reported.total += rate;
            reported.busiest_node = reported.busiest_node.max(rate);
        }
        reported
    }

    /// Returns the tokens per second that all nodes except `reporter` use of the key at `index`.
    fn rate_of_others(&self, now: TableTime, index: usize, reporter: Reporter) -> f64 {
        self.rates(now, index).filter(|(node, _)| *node != reporter).map(|(_, rate)| rate).sum()
    }

    fn rates(&self, now: TableTime, index: usize) -> impl Iterator<Item = (Reporter, f64)> {
        self.rows.iter_list(self.entries[index].first_row).map(move |row| {
            let decay = decay_factor(elapsed_since(row.reported_at, now.stamp()));
            (row.reporter(), row.rate.get() * decay)
        })
    }
}
