//! Owner table of one limit: levels and reporters of the keys that this node owns or backs up. Its
//! memory grows with the keys, up to a bound.
//!
//! ```text
//!   report of an actor ─▶ row (its counter) ─ news ─▶ the key's level ─▶ reporters that need it
//!
//!   head  │ key 8 │ used 8 │ first row 4 │ new since 4 │ low sent 4 │ excess 2 │ changed 1 │   32 B per key
//!   row   │ total 4 │ share 4 │ next 4 │ sent level 4 │ reported at 4 │ actor 2 │ rate 2 │ sent at 2 │   28 B per actor
//! ```
//!
//! A key is kept as long as its bucket is not full or some node reports it, and so are its rows: a
//! total is only worth something beside the one that was known before. When the table is full,
//! a key with little usage is evicted, as in the table of the limiter; when there is no row left, a reporter
//! that was silent for longer gives way, and comes back as a newcomer, counted by its recent use.
//!
//! A table that gets its first report of a key does not know what the owner before knew. So for
//! twice the reports' interval it holds two levels: one from a full bucket less all that is
//! reported, and the lowest that a reporter holds, less what is newly spent. The lower one counts.
//! A [copy](KeyCopy) from the owner before ends this.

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

/// An actor that was silent for twice the interval of reports, but at least so long, is folded like
/// a new one.
const SILENCE: Duration = Duration::from_secs(1);
/// A bucket that is full again sooner makes up for a token that is taken off twice.
const LASTING: Duration = Duration::from_secs(10);
/// Tokens that a reporter may have been granted and not taken.
const MOST_UNUSED: u32 = 100;
/// Over which an actor's rate is averaged.
const AVERAGED: f64 = 0.5;

/// A key that the table has, or had a moment ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeySlot(u64);

/// Number of a reporter; [`Reporters`](super::reporters::Reporters) has its actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reporter(pub u16);

impl Reporter {
    /// Most reporters that have numbers.
    pub const MOST: usize = 1 << 15;
}

/// One key.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// 0: none.
    key: u64,
    used: BucketState,
    first: u32,
    /// Since when the table has the key; 0 when the key is not new any more.
    new_since: u32,
    /// When all members were last warned that the key runs low; 0 for long ago.
    low_sent: u32,
    /// By how much the lowest level that was reported is below the table's own, while the key is
    /// new.
    excess: Bf16,
    /// It had a report since [`OwnerTable::take_changed`].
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
    /// Reports that found no room, cumulative.
    pub untracked: u64,
}

impl OwnerTable {
    /// Creates a table for up to `keys` keys; `secret` is this node's alone. A key
    /// that changes is reported every `interval` at least.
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

    /// The limit counts by `meter` from now on: what was used stays used.
    pub fn rewrite(&mut self, now: TableTime, before: &Meter, meter: &Meter) {
        for head in self.heads.iter_mut().filter(|head| head.key != 0) {
            head.used = meter.rewrite(before, head.used, now.ticks);
        }
    }

    /// Folds a report into the key's level; `wants`: the reporter is to get the level
    /// from now on. `None` when there is no room for the key.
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
        // What a reporter took leaks slower from its own count than it comes back to the bucket.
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

    /// Folds a report, then grants the reporter one token more, or not; returns that, and what is
    /// left. `reserved` tokens are not available. `None` when there is no room for the key.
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
            // It is counted here already when the reporter reports it.
            if let Some(row) = self.rows.find_mut(head.first, reporter) {
                row.counter.grow();
                row.share += 1.0;
            }
        }
        Some((granted, self.level(now, meter, at)))
    }

    /// Tokens left of `key`, when the table has it.
    pub fn level_of(&self, now: TableTime, meter: &Meter, key: KeyHash) -> Option<f64> {
        let at = self.find(KeySlot::of(key))?;
        Some(self.level(now, meter, at))
    }

    /// Keys held, and rows.
    pub fn held(&self) -> (usize, usize) {
        (self.index.len(), self.rows.held())
    }

    /// Whether a row names `reporter`.
    pub fn has_rows_of(&self, reporter: Reporter) -> bool {
        self.rows.has_rows_of(reporter)
    }

    /// Bytes at present.
    pub fn bytes(&self) -> usize {
        let index = self.index.capacity() * (size_of::<(u64, u32)>() + 1);
        self.heads.capacity() * size_of::<Head>() + index + self.rows.bytes()
    }

    /// Merges a report into its row; the news, and whether the reporter was known and not silent.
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
            // What was granted and not taken by now never will be. A reporter that has forgotten
            // the key has no total of it.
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

    /// Of `news` beyond what is recent of it, the reporter's even share was refilled while it was
    /// silent. Where the bucket was full meanwhile, that refill is not in the level; so these
    /// tokens are taken off as of the last report. Returns how many they are.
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

    /// While a key is new: adopts the lowest level that a reporter holds.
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
            // In what a reporter holds, its own spending is taken off already. What a known one
            // reports may be off what another holds, and that error would last as long as the
            // bucket.
            excess = (excess - f64::from(news)).max(0.0);
        }
        if let Some(held) = held {
            let own = meter.level(head.used, now.ticks);
            excess = excess.max(own - f64::from(held));
        }
        head.excess = Bf16::new(excess);
    }

    /// Once a key is not new any more, the lower of the two levels is its level.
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
        // 0 is no key.
        KeySlot(key.0.max(1))
    }
}

/// Makes room for one more item. The capacity doubles as usual, but does not grow past `max`.
fn grow_within<T>(items: &mut Vec<T>, max: usize) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().min(max.saturating_sub(items.len())).max(1));
    }
}

/// What is left of a rate after `gone`.
fn decay(gone: Duration) -> f64 {
    (-gone.as_secs_f64() / AVERAGED).exp()
}
