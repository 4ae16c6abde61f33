//! A limiter's exchange with the owners of its keys: it sends reports and applies levels.
//!
//! ```text
//!   admit ───────▶ the key's slot: take a token, total += 1, unreported += 1
//!                    └▶ dirty bits: dirty (something unreported), urgent (a threshold unreported)
//!   drain ◀─────── the agent, every few milliseconds: reports of marked sets, newest totals
//!   apply_level ─▶ the owner's level, less what it does not include yet, is the bucket from now on
//! ```
//!
//! Quiet keys are not reported, because their usage does not affect other nodes. A key is quiet if
//! no owner says that it runs low, its bucket is at least half full and refills within 10 s, and
//! this node's recent usage is below a quarter of its share of the burst. Once the key stops being
//! quiet, its cumulative total is reported.
//!
//! A level excludes admissions after the total that it acknowledges. Those are subtracted, but only
//! up to this node's recent usage, because the rest has already refilled.
//!
//! An evicted key's bucket is at least as full as that of the new key, so it rarely has usage worth
//! reporting. If it does, its report goes to a small list that the next drain takes first. When
//! that list is full, the lost tokens are counted in `untold`, and no decision is blocked.

use std::time::{Duration, Instant};

use super::super::cluster_api::{LevelUpdate, UsageReport};
use super::Limiter;
use super::counts::add;
use super::dirty_bits::Visit;
use super::meter::Meter;
use super::table::{Entry, Insertion, KeyState, ReportState, Slot, Spot, TableKey};
use super::ticks::{Ticks, duration, ticks_of};
use crate::base::KeyHash;

/// Minimum interval between urgent reports of one key, in milliseconds.
const PAUSE: u16 = 5;
/// Maximum number of evicted keys' reports that wait for the next drain.
const MAX_EVICTED: usize = 256;
/// How long a key counts as low after its owner has reported so, in tenths of a second.
const LOW_FOR: u16 = 20;
/// Usage that takes longer than this to refill is always reported, however small, because this node
/// may be gone by then.
const SLOW_REFILL: Duration = Duration::from_secs(10);

impl Limiter {
    /// Records that a token was taken, to be reported.
    pub(super) fn record_admission(
        &self,
        mut entry: Entry<'_>,
        meter: &Meter,
        at: Spot,
        now: Ticks,
    ) {
        entry.slot.own = meter.add_own(entry.slot.own, now, self.nodes());
        entry.count();
        self.state.dirty.mark(at.mark());
        if f64::from(entry.slot.unreported()) >= self.threshold(entry.slot, meter, now) {
            self.state.urgent.mark(at.mark());
            if let Some(wakeup) = self.wakeup.get() {
                wakeup.notify();
            }
        }
    }

    /// Applies a level from the owner of `key`.
    pub(in crate::traffic) fn apply_level(&self, now: Instant, key: KeyHash, update: LevelUpdate) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let at = self.state.table.spot(key);
        let mut shard = self.state.table.lock(at);
        let Some(meter) = self.meter(shard.meter()) else { return };
        // A key that has been evicted meanwhile had little usage.
        let Some(Entry { slot, reports }) = shard.find(at, key) else { return };
        let unsynced = match (slot.total as u32).wrapping_sub(update.acked) {
            // The owner already counts tokens that it granted and this node has not taken.
            ahead if ahead > i32::MAX as u32 => 0,
            unsynced => unsynced.min(reports.tenure(slot)),
        };
        if unsynced > reports.unacked(slot) || !update.level.is_finite() {
            // The update is older than one already applied, or invalid.
            return;
        }
        reports.ack(slot, unsynced);
        reports.remote = update.remote;
        let unknown = f64::from(unsynced).min(meter.own(slot.own, now, self.nodes()));
        let (held, level) = (meter.level(slot.used, now), f64::from(update.level) - unknown);
        slot.used = meter.at_level(level, now);
        if f64::from(update.level) < meter.burst() / 2.0 {
            slot.low_at = tenths(now);
            if slot.unreported() > 0 {
                // The key may have been quiet until now.
                self.state.dirty.mark(at.mark());
            }
        }
        drop(shard);
        let counts = self.state.counts.at(at.shard);
        add(&counts.told, 1);
        add(&counts.unsynced, u64::from(unsynced));
        add(&counts.level_error, (held - level).abs().round() as u64);
        add(&counts.spent_elsewhere, (held - level).max(0.0).round() as u64);
    }

    /// Applies a warning that `key` runs low, tracking the key if necessary. Never raises its
    /// level.
    pub(in crate::traffic) fn apply_low_level(&self, now: Instant, key: KeyHash, level: f32) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let at = self.state.table.spot(key);
        let mut shard = self.state.table.lock(at);
        let Some(meter) = self.meter(shard.meter()).filter(|_| level.is_finite()) else { return };
        let newcomer = meter.at_level(level.into(), now);
        let mut held = meter.burst();
        let slot =
            match self.state.table.find_or_insert(&mut shard, (at, key), newcomer, meter.full(now))
            {
                Insertion::Found(Entry { slot, reports }) => {
                    // The owner's level does not include unacknowledged local usage.
                    let unknown = f64::from(reports.unacked(slot)).min(meter.own(
                        slot.own,
                        now,
                        self.nodes(),
                    ));
                    let used = meter.at_level(f64::from(level) - unknown, now);
                    held = meter.level(slot.used, now);
                    slot.used = slot.used.max(used);
                    slot
                }
                Insertion::New(entry, evicted) => {
                    self.init_slot(entry.slot, evicted, &meter, at, now);
                    entry.slot
                }
                Insertion::NoRoom => return,
            };
        slot.low_at = tenths(now);
        if slot.unreported() > 0 {
            self.state.dirty.mark(at.mark());
        }
        let fell = held - meter.level(slot.used, now);
        drop(shard);
        add(&self.state.counts.at(at.shard).spent_elsewhere, fell.max(0.0).round() as u64);
    }

    /// Deducts other nodes' estimated usage for a further `during` of owner silence.
    pub(in crate::traffic) fn apply_owner_silence(
        &self,
        now: Instant,
        key: KeyHash,
        during: Duration,
    ) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let at = self.state.table.spot(key);
        let mut shard = self.state.table.lock(at);
        let Some(meter) = self.meter(shard.meter()) else { return };
        let Some(Entry { slot, reports }) = shard.find(at, key) else { return };
        // Other nodes cannot sustain more than the refill rate.
        let tokens = f64::from(reports.remote).min(meter.rate()) * during.as_secs_f64();
        slot.used = meter.debit(slot.used, now, tokens);
    }

    /// The report of `key` as it is now.
    pub(in crate::traffic) fn report(&self, now: Instant, key: KeyHash) -> Option<UsageReport> {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let at = self.state.table.spot(key);
        let mut shard = self.state.table.lock(at);
        let meter = self.meter(shard.meter())?;
        let Entry { slot, reports } = shard.find(at, key)?;
        slot.mark_reported(milliseconds(now));
        Some(self.report_of(key, slot, reports, &meter, now))
    }

    /// Appends reports to `out` until it holds `most`. With `all`, it covers every key with
    /// unreported usage, and otherwise only keys past their threshold. Quiet keys are skipped.
    pub(in crate::traffic) fn drain(
        &self,
        now: Instant,
        all: bool,
        most: usize,
        out: &mut Vec<UsageReport>,
    ) {
        let state = &*self.state;
        {
            let mut evicted = state.evicted.lock();
            let room = most.saturating_sub(out.len()).min(evicted.len());
            out.extend(evicted.drain(..room));
        }
        let now = self.ticks(now);
        let marks = if all { &state.dirty } else { &state.urgent };
        marks.visit(|mark| {
            if out.len() >= most {
                return Visit::Stop;
            }
            let mut left = Visit::Done;
            state.table.visit(mark, |whole, key, Entry { slot, reports }| {
                let Some(meter) = self.meter(whole) else { return false };
                let threshold = if all { 1.0 } else { self.threshold(slot, &meter, now) };
                if f64::from(slot.unreported()) < threshold || self.is_quiet(slot, &meter, now) {
                    return true;
                }
                if !all && milliseconds(now).wrapping_sub(slot.reported_at) < PAUSE {
                    left = Visit::Again;
                } else if out.len() >= most {
                    left = Visit::Stop;
                } else {
                    out.push(self.report_of(key, slot, reports, &meter, now));
                    slot.mark_reported(milliseconds(now));
                }
                left != Visit::Stop
            });
            left
        });
    }

    /// Initializes a new key's slot, and queues a report for the evicted key if its usage still
    /// matters.
    pub(super) fn init_slot(
        &self,
        slot: &mut Slot,
        evicted: Option<KeyState>,
        meter: &Meter,
        at: Spot,
        now: Ticks,
    ) {
        slot.reported_at = milliseconds(now).wrapping_sub(PAUSE);
        slot.low_at = tenths(now).wrapping_sub(LOW_FOR);
        let Some(KeyState { key, slot, reports }) = evicted else { return };
        if slot.unreported() == 0 || slot.used <= meter.full(now) {
            return;
        }
        // A decision must not wait for this lock, so contention drops the report.
        match self.state.evicted.try_lock() {
            Some(mut evicted) if evicted.len() < MAX_EVICTED => {
                if evicted.capacity() == 0 {
                    evicted.reserve_exact(MAX_EVICTED);
                }
                evicted.push(self.report_of(key, &slot, &reports, meter, now));
            }
            _ => add(&self.state.counts.at(at.shard).untold, u64::from(slot.unreported())),
        }
    }

    pub(super) fn report_of(
        &self,
        key: TableKey,
        slot: &Slot,
        reports: &ReportState,
        meter: &Meter,
        now: Ticks,
    ) -> UsageReport {
        let answered = reports.unacked(slot) < reports.tenure(slot);
        UsageReport {
            limit: self.plan.id,
            key: KeyHash(key.hash()),
            total: slot.total,
            tenure: reports.tenure(slot),
            recent: meter.own(slot.own, now, self.nodes()).round() as u32,
            level: answered.then(|| meter.level(slot.used, now) as f32),
        }
    }

    /// Whether the key's usage is too small to matter to other nodes.
    fn is_quiet(&self, slot: &Slot, meter: &Meter, now: Ticks) -> bool {
        let (burst, nodes) = (meter.burst(), self.nodes());
        tenths(now).wrapping_sub(slot.low_at) >= LOW_FOR
            && meter.level(slot.used, now) >= burst / 2.0
            && slot.used <= meter.full(now.saturating_add(ticks_of(SLOW_REFILL)))
            && meter.own(slot.own, now, nodes) < (burst / 4.0 / f64::from(nodes)).max(1.0)
    }

    /// The number of unreported tokens that triggers an urgent report. A fixed window cannot make
    /// up for an excess by refilling, so it reports more often as its quota runs out.
    fn threshold(&self, slot: &Slot, meter: &Meter, now: Ticks) -> f64 {
        let (burst, nodes) = (meter.burst(), f64::from(self.nodes()));
        let worth = (burst / 2.0 / nodes).min(burst / 20.0);
        match meter.refills() {
            true => worth.max(1.0),
            false => worth.min(meter.level(slot.used, now) / 4.0 / nodes).max(1.0),
        }
    }
}

/// Wraps every 65 s. At worst, a wrap delays a report by 5 ms.
pub(super) fn milliseconds(now: Ticks) -> u16 {
    (duration(now).as_millis() & 0xffff) as u16
}

/// Wraps every 6,553 s. At worst, a wrap makes a key count as low for 2 s.
fn tenths(now: Ticks) -> u16 {
    (duration(now).as_millis() / 100) as u16
}
