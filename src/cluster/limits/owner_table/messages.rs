//! Decides when a key's level is sent: to reporters whose view is outdated, and to all members when
//! the key runs low.

use std::time::Duration;

use super::rows::Row;
use super::table_time::{TableTime, since};
use super::{Head, KeySlot, OwnerTable, Reporter, decay};
use crate::base::KeyHash;
use crate::traffic::limiter::meter::Meter;

/// Minimum interval between unsolicited levels to one reporter.
pub(super) const PAUSE: Duration = Duration::from_millis(5);
/// Minimum interval between warnings to all members that a key runs low.
pub(super) const LOW_EVERY: Duration = Duration::from_secs(1);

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
    pub remote: f32,
}

/// Whether a key runs low.
#[derive(Clone, Debug, PartialEq)]
pub enum LowLevel {
    /// At least half of its burst is left.
    No,
    /// The key is low, and all members were warned recently.
    Sent,
    /// The key is low, and all members must be warned.
    Send {
        /// The key.
        key: KeyHash,
        /// Tokens left.
        level: f32,
        /// The key's reporters, which receive its level anyway and need no warning.
        reporting: Vec<Reporter>,
    },
}

impl OwnerTable {
    /// Returns the level for `reporter`, and records it as sent.
    pub fn level_for(
        &mut self,
        now: TableTime,
        meter: &Meter,
        at: KeySlot,
        reporter: Reporter,
    ) -> Option<LevelMessage> {
        let head = self.find(at)?;
        let level = self.level(now, meter, head) as f32;
        let remote = self.rate_of_others(now, head, reporter);
        let key = KeyHash(at.0);
        let row = self.rows.find_mut(self.heads[head].first, reporter)?;
        (row.sent_level, row.sent_at) = (level, now.ms as u16);
        Some(LevelMessage { key, level, acked: row.counter.total(), remote: remote as f32 })
    }

    /// Returns the reporters whose view of the key is off by at least 5% of the burst. With `all`,
    /// the threshold is 0.5% of the burst or half a token, whichever is larger.
    ///
    /// Reporters that just received a level are skipped. The flag is `true` if there were any, in
    /// which case the caller must call again soon.
    pub fn outdated(
        &self,
        now: TableTime,
        meter: &Meter,
        at: KeySlot,
        all: bool,
    ) -> (Vec<Reporter>, bool) {
        let Some(head) = self.find(at) else { return (Vec::new(), false) };
        let level = self.level(now, meter, head);
        let tolerance = if all { 0.5_f64.max(meter.burst() / 200.0) } else { meter.burst() / 20.0 };
        let (mut outdated, mut soon) = (Vec::new(), false);
        for row in self.rows.chain(self.heads[head].first) {
            if !row.wants() || since(row.reported_at, now.stamp()) > 2 * self.silence {
                continue;
            }
            let ago = (now.ms as u16).wrapping_sub(row.sent_at);
            let view = f64::from(row.sent_level) + meter.rate() * f64::from(ago) / 1000.0;
            if (view.min(meter.burst()) - level).abs() < tolerance {
                continue;
            }
            if u128::from(ago) < PAUSE.as_millis() {
                soon = true;
            } else {
                outdated.push(row.reporter());
            }
        }
        (outdated, soon)
    }

    /// Checks whether a key runs low. Requests a warning to all members at most once per second.
    pub fn runs_low(&mut self, now: TableTime, meter: &Meter, at: KeySlot) -> LowLevel {
        let Some(head) = self.find(at) else { return LowLevel::No };
        let level = self.level(now, meter, head);
        if level >= meter.burst() / 2.0 {
            return LowLevel::No;
        }
        let Head { low_sent, first, .. } = self.heads[head];
        if low_sent != 0 && since(low_sent, now.stamp()) < LOW_EVERY {
            return LowLevel::Sent;
        }
        self.heads[head].low_sent = now.mark();
        let recent = |row: &&Row| since(row.reported_at, now.stamp()) <= self.silence;
        let reporting = self.rows.chain(first).filter(recent).map(Row::reporter).collect();
        LowLevel::Send { key: KeyHash(at.0), level: level as f32, reporting }
    }

    /// Takes the keys that had reports since the last call.
    pub fn take_changed(&mut self) -> Vec<KeySlot> {
        let slots = std::mem::take(&mut self.changed);
        for slot in &slots {
            if let Some(at) = self.find(*slot) {
                self.heads[at].changed = false;
            }
        }
        slots
    }

    fn rate_of_others(&self, now: TableTime, at: usize, reporter: Reporter) -> f64 {
        let others = self.rows.chain(self.heads[at].first).filter(|row| row.reporter() != reporter);
        others.map(|row| row.rate.get() * decay(since(row.reported_at, now.stamp()))).sum()
    }
}
