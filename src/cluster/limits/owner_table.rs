//! The owner table of one limit: the levels and reporters of the keys that this node owns or backs
//! up. Its memory grows with the number of keys, up to a bound.
//!
//! ```text
//!   report of an actor ─▶ row (its counter) ─ news ─▶ the key's level ─▶ reporters that need it
//!
//!   head  │ key 8 │ used 8 │ first row 4 │ new since 4 │ low sent 4 │ excess 2 │ changed 1 │   32 B per key
//!   row   │ total 4 │ share 4 │ next 4 │ sent level 4 │ reported at 4 │ actor 2 │ rate 2 │ sent at 2 │   28 B per actor
//! ```
//!
//! A key and its rows are kept while its bucket is not full or a node reports it, because a
//! cumulative total is only meaningful relative to the previous one. A full table evicts a key with
//! little usage. If rows run out, the row of a long-silent reporter is evicted, and its next report
//! is counted by its recent usage.
//!
//! On the first report of a key, the table lacks the previous owner's state. For two report
//! intervals, it therefore uses the lower of two estimates: a full bucket minus all reported usage,
//! and the lowest level on any reporter minus the usage since. A [copy](KeyCopy) from the previous
//! owner ends this adoption period.

mod admissions;
mod copies;
mod messages;
mod room;
mod rows;
mod table_time;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use self::messages::PAUSE;
use self::rows::{NONE, Row, Rows};
use self::table_time::since;
use crate::base::KeyHash;
use crate::cluster::limits::bf16::Bf16;
use crate::crdt::{Counter, CounterReport};
use crate::traffic::limiter::meter::{BucketState, Meter};
use crate::traffic::limiter::ticks::ticks_of;

pub use self::copies::KeyCopy;
pub use self::messages::{LevelMessage, LowLevel};
pub use self::table_time::TableTime;

/// A reporter is treated as new after this much silence or two report intervals, whichever is
/// longer.
const SILENCE: Duration = Duration::from_secs(1);
/// If a bucket refills within this time, counting a token twice has no lasting effect.
const LASTING: Duration = Duration::from_secs(10);
/// Maximum number of granted but unused tokens that are refunded for a reporter.
const MOST_UNUSED: u32 = 100;
/// Time constant of the moving average of a reporter's rate, in seconds.
const AVERAGED: f64 = 0.5;

/// A handle to a key in the table. The key may have been evicted since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeySlot(u64);

/// A reporter's number, which [`Reporters`](super::reporters::Reporters) maps to its actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reporter(pub u16);

impl Reporter {
    /// Maximum number of reporters.
    pub const MOST: usize = 1 << 15;
}

/// One key.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// The key hash, or 0 for an unused entry.
    key: u64,
    used: BucketState,
    first: u32,
    /// When the key was inserted, or 0 once its adoption period has ended.
    new_since: u32,
    /// When all members were last warned that the key runs low; 0 for long ago.
    low_sent: u32,
    /// During adoption, how far the lowest reported level is below the table's own level.
    excess: Bf16,
    /// The key has been reported since the last [`OwnerTable::take_changed`].
    changed: bool,
}

/// Owner table of one limit.
#[derive(Debug)]
pub struct OwnerTable {
    secret: u64,
    heads: Vec<Head>,
    /// The position of each key in `heads`.
    index: HashMap<u64, u32>,
    /// Unused positions in `heads`.
    free: Vec<u32>,
    max_keys: usize,
    rows: Rows,
    changed: Vec<KeySlot>,
    sweep_at: usize,
    silence: Duration,
    /// For how long the level of a new key is adopted from its reporters.
    adopting: Duration,
    /// Cumulative count of reports that the table had no room for.
    pub untracked: u64,
}

impl OwnerTable {
    /// Creates a table for up to `keys` keys. `secret` is a hash seed private to this node, and
    /// `interval` is the maximum time between reports of a changing key.
    pub fn new(keys: usize, secret: u64, interval: Duration) -> Self {
        OwnerTable {
            secret,
            heads: Vec::new(),
            index: HashMap::new(),
            free: Vec::new(),
            max_keys: keys.max(1),
            rows: Rows::new(),
            changed: Vec::new(),
            sweep_at: 0,
            silence: SILENCE.max(2 * interval),
            adopting: 2 * interval,
            untracked: 0,
        }
    }

    /// Converts all buckets from the meter `before` to `meter`, preserving their usage.
    pub fn rewrite(&mut self, now: TableTime, before: &Meter, meter: &Meter) {
        for head in self.heads.iter_mut().filter(|head| head.key != 0) {
            head.used = meter.rewrite(before, head.used, now.ticks);
        }
    }

    /// Merges a report into the key's level. `wants` subscribes the reporter to level updates.
    /// Returns `None` if there is no room for the key.
    pub fn fold(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter, wants): (KeyHash, Reporter, bool),
        report: CounterReport,
        held: Option<f32>,
    ) -> Option<KeySlot> {
        let Some(at) =
            self.find_or_insert(now, meter, key, f64::from(report.tenure.min(report.recent)))
        else {
            self.untracked += 1;
            return None;
        };
        self.subtract_refill(now, meter, at);
        let first = self.heads[at].first;
        let gone = self.rows.find(first, reporter).map(|row| since(row.reported_at, now.stamp()));
        // A reporter's count of recent usage decays more slowly than the bucket refills, so cap it
        // at the tokens that its bucket is missing.
        let held = held.filter(|held| held.is_finite());
        let missing = held.map(|held| (meter.burst() - f64::from(held)).round() as u32);
        let recent = report.recent.min(missing.unwrap_or(u32::MAX));
        let (news, known) =
            self.merge(now, meter, at, (reporter, wants), CounterReport { recent, ..report });
        let old = match gone {
            Some(gone) if known => self.take_old(now, meter, at, (news, report.recent), gone),
            _ => 0,
        };
        self.add_share(at, reporter, news - old);
        let head = &mut self.heads[at];
        head.used = meter.debit(head.used, now.ticks, f64::from(news - old));
        if !std::mem::replace(&mut head.changed, true) {
            self.changed.push(KeySlot(head.key));
        }
        self.adopt(now, meter, at, (news, known), held);
        Some(KeySlot(self.heads[at].key))
    }

    /// Merges a legacy node's report, then grants it one token if there is one beyond `reserved`.
    /// Returns the decision and the new level, or `None` if there is no room for the key.
    pub fn grant(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter): (KeyHash, Reporter),
        report: CounterReport,
        held: Option<f32>,
        reserved: u32,
    ) -> Option<(bool, f64)> {
        let slot = self.fold(now, meter, (key, reporter, true), report, held)?;
        let at = self.find(slot)?;
        let granted = self.level(now, meter, at) - f64::from(reserved) >= 1.0;
        if granted {
            let head = &mut self.heads[at];
            head.used = meter.debit(head.used, now.ticks, 1.0);
            // Advance the total now, so that the token is not counted again when it is reported.
            if let Some(row) = self.rows.find_mut(head.first, reporter) {
                row.counter.grow();
                row.share += 1.0;
            }
        }
        Some((granted, self.level(now, meter, at)))
    }

    /// The tokens left for `key`, or `None` if the table does not have it.
    pub fn level_of(&self, now: TableTime, meter: &Meter, key: KeyHash) -> Option<f64> {
        let at = self.find(KeySlot::of(key))?;
        Some(self.level(now, meter, at))
    }

    /// The number of keys and the number of rows.
    pub fn held(&self) -> (usize, usize) {
        (self.index.len(), self.rows.held())
    }

    /// Whether any row belongs to `reporter`.
    pub fn has_rows_of(&self, reporter: Reporter) -> bool {
        self.rows.has_rows_of(reporter)
    }

    /// Current memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let index = self.index.capacity() * (size_of::<(u64, u32)>() + 1);
        self.heads.capacity() * size_of::<Head>() + index + self.rows.bytes()
    }

    /// Merges a report into its row. Returns the newly reported tokens, and whether the reporter
    /// was known and recently active.
    fn merge(
        &mut self,
        now: TableTime,
        meter: &Meter,
        at: usize,
        (reporter, wants): (Reporter, bool),
        report: CounterReport,
    ) -> (u32, bool) {
        let first = self.heads[at].first;
        if let Some(row) = self.rows.find_mut(first, reporter) {
            let gone = since(row.reported_at, now.stamp());
            let silent = gone > self.silence;
            // Refund granted tokens that are still unused after the silence. A reporter with zero
            // tenure has forgotten the key, so its total justifies no refund.
            let unused = row.counter.total().wrapping_sub(report.total);
            if silent && report.tenure > 0 && (1..=MOST_UNUSED).contains(&unused) {
                let (counter, _) = Counter::first(report);
                (row.counter, row.reported_at) = (counter, now.stamp());
                row.set_wants(wants);
                let level = self.level(now, meter, at) + f64::from(unused);
                self.heads[at].used = meter.at_level(level, now.ticks);
                return (0, false);
            }
            let news = row.counter.merge(report, silent);
            let rate = row.rate.get() * decay(gone) + f64::from(news) / AVERAGED;
            (row.rate, row.reported_at) = (Bf16::new(rate), now.stamp());
            row.set_wants(wants);
            return (news, !silent);
        }
        let (counter, news) = Counter::first(report);
        let mut row = Row::new(reporter, counter, now.stamp());
        row.set_wants(wants);
        row.rate = Bf16::new(f64::from(news) / AVERAGED);
        row.sent_at = (now.ms as u16).wrapping_sub(PAUSE.as_millis() as u16);
        self.add_row(now, at, row);
        (news, false)
    }

    /// Backdates the non-recent part of `news` to the previous report, and returns its size. Those
    /// tokens were refilled during the silence, but the level does not include that refill if the
    /// bucket appeared full.
    fn take_old(
        &mut self,
        now: TableTime,
        meter: &Meter,
        at: usize,
        (news, recent): (u32, u32),
        gone: Duration,
    ) -> u32 {
        let old = news.saturating_sub(recent);
        if old == 0 || !meter.refills() || self.level(now, meter, at) < meter.burst() / 2.0 {
            return 0;
        }
        let then = now.ticks.saturating_sub(ticks_of(gone));
        let used = &mut self.heads[at].used;
        *used = meter.debit(*used, then, f64::from(old)).max(*used);
        old
    }

    /// During a key's adoption period, tracks the lowest level on any reporter.
    fn adopt(
        &mut self,
        now: TableTime,
        meter: &Meter,
        at: usize,
        (news, known): (u32, bool),
        held: Option<f32>,
    ) {
        let head = &mut self.heads[at];
        if head.new_since == 0 {
            return;
        }
        let mut excess = head.excess.get();
        let lasting = head.used > meter.full(now.ticks.saturating_add(ticks_of(LASTING)));
        if !known || lasting {
            // A reporter's level already excludes its own usage. A known reporter's usage may also
            // be included in another's level, and counting it twice would persist until a slow
            // bucket refills.
            excess = (excess - f64::from(news)).max(0.0);
        }
        if let Some(held) = held {
            let own = meter.level(head.used, now.ticks);
            excess = excess.max(own - f64::from(held));
        }
        head.excess = Bf16::new(excess);
    }

    /// Makes the lower of the two estimates permanent once the adoption period has elapsed.
    fn end_adoption(&mut self, now: TableTime, meter: &Meter, at: usize) {
        let head = &mut self.heads[at];
        if head.new_since != 0 && since(head.new_since, now.stamp()) >= self.adopting {
            let excess = std::mem::take(&mut head.excess).get();
            head.used = meter.debit(head.used, now.ticks, excess);
            head.new_since = 0;
        }
    }

    fn level(&self, now: TableTime, meter: &Meter, at: usize) -> f64 {
        let head = &self.heads[at];
        let excess = if head.new_since == 0 { 0.0 } else { head.excess.get() };
        meter.level(head.used, now.ticks) - excess
    }
}

impl Default for Head {
    fn default() -> Self {
        let (used, excess) = (BucketState::default(), Bf16::default());
        Head { key: 0, used, first: NONE, new_since: 0, low_sent: 0, excess, changed: false }
    }
}

impl KeySlot {
    fn of(key: KeyHash) -> KeySlot {
        // 0 marks an unused entry.
        KeySlot(key.0.max(1))
    }
}

/// Makes room for one more item. The capacity doubles as usual, but does not grow past `max`.
fn grow_within<T>(items: &mut Vec<T>, max: usize) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().min(max.saturating_sub(items.len())).max(1));
    }
}

/// The decay factor of a rate after the time `gone`.
fn decay(gone: Duration) -> f64 {
    (-gone.as_secs_f64() / AVERAGED).exp()
}
