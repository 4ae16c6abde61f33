//! The owner table of one limit: the levels and reporters of the keys that this node owns or backs
//! up. Its memory grows with the number of keys, up to a bound.
//!
//! ```text
//!   report ─▶ reporter's row (counter) ─ new tokens ─▶ the key's level ─▶ reporters that need it
//!
//!   entry (32 B per key)     key 8, used 8, first row 4, adopting since 4, low warned at 4,
//!                            excess 2, changed 1
//!   row (32 B per reporter)  total 4, share 8, next 4, sent level 4, reported at 4, reporter 4,
//!                            rate 2, sent at 2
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
mod rows;
mod storage;
mod table_time;
#[cfg(test)]
mod tests;
mod uncopied;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tidegate_base::common::KeyHash;
use tidegate_limits::limiter::evicted::EvictedKeys;
use tidegate_limits::limiter::meter::{BucketState, Meter};
use tidegate_limits::limiter::ticks::ticks_of;

pub use self::copies::KeyCopy;
use self::messages::MIN_LEVEL_INTERVAL;
pub use self::messages::{LevelMessage, LowLevelCheck, ReportedRate};
use self::rows::{END_OF_LIST, Row, RowPool};
pub use self::table_time::TableTime;
use self::table_time::elapsed_since;
use self::uncopied::Positions;
use crate::crdt::{Counter, CounterReport};
use crate::limits::bf16::Bf16;

/// A reporter is treated as new after this much silence or two report intervals, whichever is
/// longer.
const MIN_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// If a bucket refills within this time, counting a token twice has no lasting effect.
const FAST_REFILL_TIME: Duration = Duration::from_secs(10);
/// Maximum number of granted but unused tokens that are refunded for a reporter.
const MAX_REFUNDED_TOKENS: u32 = 100;
/// Time constant of the moving average of a reporter's rate, in seconds.
const RATE_TIME_CONSTANT_SECS: f64 = 0.5;

/// A handle to a key in the table. The key may have been evicted since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeySlot(u64);

/// A reporter's number, which [`Reporters`](super::reporters::Reporters) maps to its actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reporter(pub u32);

impl Reporter {
    /// Maximum number of reporters. A node has another name for each pair of tiers between which
    /// its usage is copied, so one edit of large override files can add a million.
    pub const MAX_COUNT: usize = 1 << 22;

    /// The number as an index.
    pub(super) fn index(self) -> usize {
        self.0 as usize
    }
}

/// One key.
#[derive(Clone, Copy, Debug)]
struct KeyEntry {
    /// The key hash, or 0 for an unused entry.
    key: u64,
    used: BucketState,
    first_row: u32,
    /// When the key was inserted, or 0 once its adoption period has ended.
    adopting_since: u32,
    /// When all members were last warned that the key runs low; 0 for long ago.
    low_warned_at: u32,
    /// During adoption, how far the lowest reported level is below the table's own level.
    excess: Bf16,
    /// The key has been reported since the last [`OwnerTable::take_changed`].
    changed: bool,
}

/// Owner table of one limit.
#[derive(Debug)]
pub struct OwnerTable {
    hash_seed: u64,
    entries: Vec<KeyEntry>,
    /// The position of each key in `entries`.
    index: HashMap<u64, u32>,
    /// Unused positions in `entries`.
    free_slots: Vec<u32>,
    max_keys: usize,
    rows: RowPool,
    changed: Vec<KeySlot>,
    uncopied: Positions,
    sweep_cursor: usize,
    silence_timeout: Duration,
    /// How long the level of a new key is adopted from its reporters.
    adoption_period: Duration,
    evicted: EvictedKeys,
    /// The first rows of the keys that were evicted last, in a newer and an older generation. Without
    /// its row, a report that is repeated or overlaps the previous one would be debited again.
    evicted_rows: [BTreeMap<u64, u32>; 2],
    /// A key with usage was evicted since the last [`OwnerTable::take_has_evicted`].
    has_evicted: bool,
    /// Cumulative count of keys evicted with usage, and of rows that the table had no room for.
    pub untracked: u64,
}

impl OwnerTable {
    /// Creates a table for up to `max_keys` keys. `hash_seed` is private to this node, and
    /// `interval` is the maximum time between reports of a changing key.
    pub fn new(max_keys: usize, hash_seed: u64, interval: Duration) -> Self {
        OwnerTable {
            hash_seed,
            entries: Vec::new(),
            index: HashMap::new(),
            free_slots: Vec::new(),
            max_keys: max_keys.max(1),
            rows: RowPool::new(),
            changed: Vec::new(),
            uncopied: Positions::default(),
            sweep_cursor: 0,
            silence_timeout: MIN_SILENCE_TIMEOUT.max(2 * interval),
            adoption_period: 2 * interval,
            evicted: EvictedKeys::default(),
            evicted_rows: Default::default(),
            has_evicted: false,
            untracked: 0,
        }
    }

    /// Converts all buckets from `old_meter` to `meter`, preserving their usage.
    pub fn convert_meter(&mut self, now: TableTime, old_meter: &Meter, meter: &Meter) {
        self.evicted = EvictedKeys::default();
        for entry in self.entries.iter_mut().filter(|entry| entry.key != 0) {
            entry.used = meter.rewrite(old_meter, entry.used, now.ticks);
        }
    }

    /// Debits the tokens that a node newly reports from the key's bucket. `reporter_level` is the
    /// number of tokens left in that node's local bucket. With `subscribes`, the node is sent
    /// updates of the key's level. Returns `None` if there is no room for the key.
    pub fn apply_report(
        &mut self,
        now: TableTime,
        meter: &Meter,
        (key, reporter, subscribes): (KeyHash, Reporter, bool),
        report: CounterReport,
        reporter_level: Option<f32>,
    ) -> Option<KeySlot> {
        // The first report of a key repeats its earlier usage.
        self.evicted.take(key.0);
        let index = self.find_or_insert(now, meter, key)?;
        self.subtract_refill(now, meter, index);
        let first_row = self.entries[index].first_row;
        let elapsed = self
            .rows
            .find(first_row, reporter)
            .map(|row| elapsed_since(row.reported_at, now.stamp()));
        // A reporter's count of recent usage decays more slowly than the bucket refills, so cap it
        // at the tokens that its bucket is missing.
        let reporter_level = reporter_level.filter(|reporter_level| reporter_level.is_finite());
        let missing = reporter_level
            .map(|reporter_level| (meter.burst() - f64::from(reporter_level)).round() as u32);
        let recent = report.recent.min(missing.unwrap_or(u32::MAX));
        let (new_tokens, was_active) = self.merge_row(
            now,
            meter,
            index,
            (reporter, subscribes),
            CounterReport { recent, ..report },
        );
        let backdated = match elapsed {
            Some(elapsed) if was_active => {
                self.backdate_old_tokens(now, meter, index, (new_tokens, report.recent), elapsed)
            }
            _ => 0,
        };
        self.add_share(index, reporter, new_tokens - backdated);
        let entry = &mut self.entries[index];
        // An empty debit would move a full bucket to the present, and so prevent backdating.
        if new_tokens > backdated {
            entry.used = meter.debit(entry.used, now.ticks, f64::from(new_tokens - backdated));
        }
        self.mark_changed(index);
        self.track_lowest_level(now, meter, index, (new_tokens, was_active), reporter_level);
        Some(KeySlot(self.entries[index].key))
    }

    /// The tokens left for `key`, or `None` if the table does not have it.
    pub fn level_of(&self, now: TableTime, meter: &Meter, key: KeyHash) -> Option<f64> {
        match self.find(KeySlot::from_key(key)) {
            Some(index) => Some(self.level(now, meter, index)),
            None => self.evicted.get(key.0).map(|used| meter.level(used, now.ticks)),
        }
    }

    /// The number of keys and the number of rows.
    pub fn counts(&self) -> (usize, usize) {
        (self.index.len(), self.rows.count())
    }

    /// The reporters that have rows.
    pub fn reporters(&self) -> impl Iterator<Item = Reporter> {
        self.rows.reporters()
    }

    /// Current memory usage in bytes.
    pub fn memory_usage(&self) -> usize {
        let index_bytes = self.index.capacity() * (size_of::<(u64, u32)>() + 1);
        self.entries.capacity() * size_of::<KeyEntry>()
            + index_bytes
            + self.rows.memory_usage()
            + self.evicted.bytes()
    }

    /// Merges a report into the reporter's row of the key at `index`, creating the row if needed.
    /// Returns the number of newly reported tokens, and whether the reporter was known and recently
    /// active. `report.tenure` counts the tokens used since the reporter began to track the key.
    fn merge_row(
        &mut self,
        now: TableTime,
        meter: &Meter,
        index: usize,
        (reporter, subscribes): (Reporter, bool),
        report: CounterReport,
    ) -> (u32, bool) {
        let first_row = self.entries[index].first_row;
        if let Some(row) = self.rows.find_mut(first_row, reporter) {
            let elapsed = elapsed_since(row.reported_at, now.stamp());
            let silent = elapsed > self.silence_timeout;
            // Refund the reserved tokens that were assumed used during the silence. A reporter with
            // zero tenure has forgotten the key, so its total justifies no refund.
            let unused = row.counter.total().wrapping_sub(report.total);
            if silent && report.tenure > 0 && (1..=MAX_REFUNDED_TOKENS).contains(&unused) {
                let (counter, _) = Counter::from_first_report(report);
                (row.counter, row.reported_at) = (counter, now.stamp());
                row.set_subscribed(subscribes);
                let level = self.level(now, meter, index) + f64::from(unused);
                self.entries[index].used = meter.at_level(level, now.ticks);
                return (0, false);
            }
            let new_tokens = row.counter.merge(report, silent);
            let rate = row.rate.get() * decay_factor(elapsed)
                + f64::from(new_tokens) / RATE_TIME_CONSTANT_SECS;
            (row.rate, row.reported_at) = (Bf16::new(rate), now.stamp());
            row.set_subscribed(subscribes);
            return (new_tokens, !silent);
        }
        let (counter, new_tokens) = Counter::from_first_report(report);
        let mut row = Row::new(reporter, counter, now.stamp());
        row.set_subscribed(subscribes);
        row.rate = Bf16::new(f64::from(new_tokens) / RATE_TIME_CONSTANT_SECS);
        // Backdate the last send, so that the new reporter can get a level immediately.
        row.sent_at = (now.ms as u16).wrapping_sub(MIN_LEVEL_INTERVAL.as_millis() as u16);
        self.add_row(now, index, row);
        (new_tokens, false)
    }

    /// Debits the older tokens of a late report as of the previous report, `elapsed` ago, so that
    /// the refill since then offsets them. The older tokens are `new_tokens` minus `recent`.
    /// Returns their number, or 0 if the bucket does not refill continuously or is less than half
    /// full.
    fn backdate_old_tokens(
        &mut self,
        now: TableTime,
        meter: &Meter,
        index: usize,
        (new_tokens, recent): (u32, u32),
        elapsed: Duration,
    ) -> u32 {
        let backdated = new_tokens.saturating_sub(recent);
        if backdated == 0 || !meter.refills() || self.level(now, meter, index) < meter.burst() / 2.0
        {
            return 0;
        }
        let previous_report_ticks = now.ticks.saturating_sub(ticks_of(elapsed));
        let used = &mut self.entries[index].used;
        *used = meter.debit(*used, previous_report_ticks, f64::from(backdated)).max(*used);
        backdated
    }

    /// Tracks how far the lowest level (tokens left) on any reporter is below this table's level,
    /// in the entry's `excess`. This applies only for a short time after a key is inserted, because
    /// the table then lacks the key's earlier usage.
    fn track_lowest_level(
        &mut self,
        now: TableTime,
        meter: &Meter,
        index: usize,
        (new_tokens, was_active): (u32, bool),
        reporter_level: Option<f32>,
    ) {
        let entry = &mut self.entries[index];
        if entry.adopting_since == 0 {
            return;
        }
        let mut excess = entry.excess.get();
        let refills_slowly =
            entry.used > meter.full(now.ticks.saturating_add(ticks_of(FAST_REFILL_TIME)));
        if !was_active || refills_slowly {
            // A reporter's level already excludes its own usage. A known reporter's usage may also
            // be included in another's level, and counting it twice would persist until a slow
            // bucket refills.
            excess = (excess - f64::from(new_tokens)).max(0.0);
        }
        if let Some(reporter_level) = reporter_level {
            let table_level = meter.level(entry.used, now.ticks);
            excess = excess.max(table_level - f64::from(reporter_level));
        }
        entry.excess = Bf16::from_usage(excess);
    }

    /// Ends the adoption period of the key at `index`, if that period has elapsed.
    ///
    /// The table does not know how many tokens a key used before it was inserted. During adoption,
    /// it estimates them in `excess`, from the bucket levels that nodes report. The final estimate
    /// is now charged to the key's bucket.
    fn end_adoption_if_due(&mut self, now: TableTime, meter: &Meter, index: usize) {
        let entry = &mut self.entries[index];
        let is_adopting = entry.adopting_since != 0;
        if is_adopting && elapsed_since(entry.adopting_since, now.stamp()) >= self.adoption_period {
            let uncounted_tokens = std::mem::take(&mut entry.excess).get();
            entry.used = meter.debit(entry.used, now.ticks, uncounted_tokens);
            entry.adopting_since = 0;
        }
    }

    /// Returns the tokens left for the key at `index`. For a new key, this is lowered by the extra
    /// usage that its reporters' levels showed.
    fn level(&self, now: TableTime, meter: &Meter, index: usize) -> f64 {
        let entry = &self.entries[index];
        let excess = if entry.adopting_since == 0 { 0.0 } else { entry.excess.get() };
        meter.level(entry.used, now.ticks) - excess
    }
}

impl Default for KeyEntry {
    fn default() -> Self {
        let (used, excess) = (BucketState::default(), Bf16::default());
        KeyEntry {
            key: 0,
            used,
            first_row: END_OF_LIST,
            adopting_since: 0,
            low_warned_at: 0,
            excess,
            changed: false,
        }
    }
}

impl KeySlot {
    /// The key.
    pub fn key(self) -> KeyHash {
        KeyHash(self.0)
    }

    fn from_key(key: KeyHash) -> KeySlot {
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

/// Returns the factor by which a moving-average rate decays over `elapsed`.
fn decay_factor(elapsed: Duration) -> f64 {
    (-elapsed.as_secs_f64() / RATE_TIME_CONSTANT_SECS).exp()
}
