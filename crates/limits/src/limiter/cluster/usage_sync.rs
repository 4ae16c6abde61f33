//! A limiter's exchange with the owners of its keys: it sends reports and applies levels.
//!
//! ```text
//!   admit ───────▶ the key's slot: take a token, total += 1, unreported += 1
//!                    └▶ dirty bits: dirty (any unreported usage), urgent (usage past a threshold)
//!   drain ◀─────── the agent, every few milliseconds: reports of marked sets, newest totals
//!   apply_level ─▶ the bucket is set to the owner's level minus unacknowledged local usage
//! ```
//!
//! Quiet keys are not reported, because their usage does not affect other nodes. A key is quiet if
//! no owner reports that it runs low, its bucket is at least half full and refills within 10 s, and
//! this node's recent usage is below a quarter of its share of the burst. Once the key stops being
//! quiet, its cumulative total is reported.
//!
//! A level excludes admissions after the total that it acknowledges. Those are subtracted, but only
//! up to this node's recent usage, because the rest has already refilled.
//!
//! An evicted key's bucket is the fullest in its set, so it rarely has usage
//! worth reporting. If it does, its report goes to a small list that the next drain takes first.
//! When that list is full, the lost tokens are counted in `LimitCounts::untold`, and no decision is
//! blocked.

use std::time::{Duration, Instant};

use crate::cluster_api::{LevelUpdate, UsageReport};
use crate::limiter::Limiter;
use crate::limiter::counts::add;
use crate::limiter::dirty_bits::Visit;
use crate::limiter::meter::Meter;
use crate::limiter::table::{
    Entry, Insertion, KeyState, Location, MIN_OVERFLOW_PERIOD, ReportState, Slot, TableKey,
};
use crate::limiter::ticks::{Ticks, duration, ticks_of};
use tidegate_base::common::KeyHash;

/// Minimum interval between urgent reports of one key, in milliseconds.
const MIN_REPORT_INTERVAL_MS: u16 = 5;
/// Maximum number of evicted keys' reports that wait for the next drain.
const MAX_EVICTED_REPORTS: usize = 256;
/// How long a key counts as low after its owner has reported so, in tenths of a second.
const LOW_LEVEL_TTL_TENTHS: u16 = 20;
/// Usage that takes longer than this to refill is always reported, however small, because this node
/// may be gone by then.
const SLOW_REFILL: Duration = Duration::from_secs(10);

impl Limiter {
    /// Records that `tokens` were taken, and marks the key for the next usage report. Wakes the
    /// cluster agent if enough tokens are unreported.
    pub(in crate::limiter) fn record_admission(
        &self,
        mut entry: Entry<'_>,
        meter: &Meter,
        (location, now): (Location, Ticks),
        tokens: u32,
    ) {
        entry.slot.local_usage =
            meter.add_local_usage(entry.slot.local_usage, now, self.nodes(), tokens);
        entry.record_admission(tokens);
        self.state.dirty.mark(location.dirty_bit());
        if f64::from(entry.slot.unreported()) >= self.urgent_threshold(entry.slot, meter, now) {
            self.state.urgent.mark(location.dirty_bit());
            self.list_as_urgent();
            if let Some(urgent) = self.urgent_limits.get() {
                urgent.wakeup.notify();
            }
        }
    }

    /// Sets the bucket of `key` to the tokens left cluster-wide, as reported by the node that owns
    /// the key, minus recent local admissions that it has not counted. Ignores stale updates.
    pub(crate) fn apply_level(&self, now: Instant, key: KeyHash, update: LevelUpdate) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        // A key that has been evicted meanwhile had little usage.
        let Some(Entry { slot, reports }) = shard.find(location, key) else { return };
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
        reports.remote_rate = update.remote;
        let unacked_usage =
            f64::from(unsynced).min(meter.local_usage(slot.local_usage, now, self.nodes()));
        let (local_level, level) =
            (meter.level(slot.used, now), f64::from(update.level) - unacked_usage);
        // The level may lack usage that another plan has yet to report. A single node has seen it all.
        let is_complete = self.accounting.has_plans && self.nodes() == 1;
        slot.used = meter.at_level(if is_complete { level.min(local_level) } else { level }, now);
        if f64::from(update.level) < meter.burst() / 2.0 {
            slot.low_level_at = wrapping_tenths(now);
            if slot.unreported() > 0 {
                // The key may have been quiet until now.
                self.state.dirty.mark(location.dirty_bit());
            }
        }
        drop(shard);
        let counts = self.state.counts.stripe();
        add(&counts.levels_received, 1);
        add(&counts.unsynced, u64::from(unsynced));
        add(&counts.level_error, (local_level - level).abs().round() as u64);
        add(&counts.remote_tokens, (local_level - level).max(0.0).round() as u64);
    }

    /// Applies a warning from the key's owner node that only `level` tokens are left. Inserts the
    /// key if necessary, never adds tokens, and briefly makes even small usage worth reporting.
    pub(crate) fn apply_low_level(&self, now: Instant, key: KeyHash, level: f32) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        if !level.is_finite() {
            return;
        }
        let initial_state = meter.at_level(level.into(), now);
        let mut local_level = meter.burst();
        let slot = match self.state.table.find_or_insert(
            &mut shard,
            (location, key),
            initial_state,
            meter.full(now),
        ) {
            Insertion::Found(Entry { slot, reports }) => {
                // The owner's level does not include unacknowledged local usage.
                let unacked_usage = f64::from(reports.unacked(slot)).min(meter.local_usage(
                    slot.local_usage,
                    now,
                    self.nodes(),
                ));
                let used = meter.at_level(f64::from(level) - unacked_usage, now);
                local_level = meter.level(slot.used, now);
                slot.used = slot.used.max(used);
                slot
            }
            Insertion::New(entry, evicted) => {
                self.init_slot(entry.slot, evicted, &meter, now);
                entry.slot
            }
        };
        slot.low_level_at = wrapping_tenths(now);
        if slot.unreported() > 0 {
            self.state.dirty.mark(location.dirty_bit());
        }
        let level_drop = local_level - meter.level(slot.used, now);
        drop(shard);
        add(&self.state.counts.stripe().remote_tokens, level_drop.max(0.0).round() as u64);
    }

    /// Deducts the tokens that other nodes probably used during `silence`, a further period in
    /// which the node that owns `key` sent no update.
    pub(crate) fn apply_owner_silence(&self, now: Instant, key: KeyHash, silence: Duration) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        let Some(Entry { slot, reports }) = shard.find(location, key) else { return };
        // Other nodes cannot sustain more than the refill rate.
        let tokens = f64::from(reports.remote_rate).min(meter.rate()) * silence.as_secs_f64();
        slot.used = meter.debit(slot.used, now, tokens);
    }

    /// Returns the current report of `key`, and marks its usage as reported.
    pub(crate) fn report(&self, now: Instant, key: KeyHash) -> Option<UsageReport> {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = self.active_meter(shard.meter())?;
        let Entry { slot, reports } = shard.find(location, key)?;
        slot.mark_reported(wrapping_millis(now));
        Some(self.build_report(key, slot, reports, &meter, now))
    }

    /// Appends usage reports to `out` until it contains `max`. With `include_all`, it covers every
    /// key with unreported usage, and otherwise only keys past `urgent_threshold`. Keys whose
    /// usage is too small to matter to other nodes are skipped.
    pub(crate) fn drain(
        &self,
        now: Instant,
        include_all: bool,
        max: usize,
        out: &mut Vec<UsageReport>,
    ) {
        let state = &*self.state;
        self.clear_urgent_listing();
        let has_evicted_reports = {
            let mut evicted = state.evicted.lock();
            let room = max.saturating_sub(out.len()).min(evicted.len());
            out.extend(evicted.drain(..room));
            !evicted.is_empty()
        };
        let now = self.ticks(now);
        let dirty_bits = if include_all { &state.dirty } else { &state.urgent };
        dirty_bits.visit(|dirty_bit| {
            if out.len() >= max {
                return Visit::Stop;
            }
            let mut outcome = Visit::Done;
            state.table.visit(dirty_bit, |table_meter, key, Entry { slot, reports }| {
                let Some(meter) = self.active_meter(table_meter) else { return false };
                let threshold =
                    if include_all { 1.0 } else { self.urgent_threshold(slot, &meter, now) };
                if f64::from(slot.unreported()) < threshold || self.is_quiet(slot, &meter, now) {
                    return true;
                }
                if !include_all
                    && wrapping_millis(now).wrapping_sub(slot.reported_at) < MIN_REPORT_INTERVAL_MS
                {
                    outcome = Visit::Revisit;
                } else if out.len() >= max {
                    outcome = Visit::Stop;
                } else {
                    out.push(self.build_report(key, slot, reports, &meter, now));
                    slot.mark_reported(wrapping_millis(now));
                }
                outcome != Visit::Stop
            });
            outcome
        });
        if has_evicted_reports || state.urgent.has_marks() {
            self.list_as_urgent();
        }
    }

    /// Initializes a new key's slot, and queues a report for the evicted key if its usage still
    /// matters.
    pub(in crate::limiter) fn init_slot(
        &self,
        slot: &mut Slot,
        evicted: Option<KeyState>,
        meter: &Meter,
        now: Ticks,
    ) {
        // Backdate both timestamps, so that the key counts as neither just reported nor low.
        slot.reported_at = wrapping_millis(now).wrapping_sub(MIN_REPORT_INTERVAL_MS);
        slot.low_level_at = wrapping_tenths(now).wrapping_sub(LOW_LEVEL_TTL_TENTHS);
        // A fast limit routinely evicts keys with less usage than the new one, and loses little by it.
        let is_fast = meter.period() < ticks_of(MIN_OVERFLOW_PERIOD);
        let harmless = if is_fast { slot.used } else { meter.full(now) };
        let Some(KeyState { key, slot, reports }) = evicted else { return };
        if slot.used > harmless {
            add(&self.state.counts.stripe().untracked, 1);
            self.record_full_table(now);
        }
        if slot.unreported() == 0 || slot.used <= meter.full(now) {
            return;
        }
        // A decision must not wait for this lock, so contention drops the report.
        match self.state.evicted.try_lock() {
            Some(mut evicted) if evicted.len() < MAX_EVICTED_REPORTS => {
                if evicted.capacity() == 0 {
                    evicted.reserve_exact(MAX_EVICTED_REPORTS);
                }
                evicted.push(self.build_report(key, &slot, &reports, meter, now));
                self.list_as_urgent();
            }
            _ => add(&self.state.counts.stripe().unreported, u64::from(slot.unreported())),
        }
    }

    /// Builds the usage report for the node that owns `key`. `tenure` is the admissions since the
    /// key was inserted. The tokens left (`level`) are included only once that node has
    /// acknowledged some of those admissions.
    pub(in crate::limiter) fn build_report(
        &self,
        key: TableKey,
        slot: &Slot,
        reports: &ReportState,
        meter: &Meter,
        now: Ticks,
    ) -> UsageReport {
        let is_acked = reports.unacked(slot) < reports.tenure(slot);
        UsageReport {
            limit: self.plan.id,
            key: KeyHash(key.hash()),
            total: slot.total,
            tenure: reports.tenure(slot),
            recent: meter.local_usage(slot.local_usage, now, self.nodes()).round() as u32,
            level: is_acked.then(|| meter.level(slot.used, now) as f32),
        }
    }

    /// Whether the key's usage is too small to matter to other nodes.
    fn is_quiet(&self, slot: &Slot, meter: &Meter, now: Ticks) -> bool {
        let (burst, nodes) = (meter.burst(), self.nodes());
        wrapping_tenths(now).wrapping_sub(slot.low_level_at) >= LOW_LEVEL_TTL_TENTHS
            && meter.level(slot.used, now) >= burst / 2.0
            && slot.used <= meter.full(now.saturating_add(ticks_of(SLOW_REFILL)))
            && meter.local_usage(slot.local_usage, now, nodes)
                < (burst / 4.0 / f64::from(nodes)).max(1.0)
    }

    /// The number of unreported tokens that triggers an urgent report. A fixed window cannot make
    /// up for an excess by refilling, so it reports more often as its quota runs out.
    fn urgent_threshold(&self, slot: &Slot, meter: &Meter, now: Ticks) -> f64 {
        let (burst, nodes) = (meter.burst(), f64::from(self.nodes()));
        let base_threshold = (burst / 2.0 / nodes).min(burst / 20.0);
        if meter.refills() {
            base_threshold.max(1.0)
        } else {
            base_threshold.min(meter.level(slot.used, now) / 4.0 / nodes).max(1.0)
        }
    }
}

/// Converts `now` to 16-bit milliseconds, which wrap every 65 s. At worst, a wrap delays a report
/// by 5 ms.
pub(in crate::limiter) fn wrapping_millis(now: Ticks) -> u16 {
    (duration(now).as_millis() & 0xffff) as u16
}

/// Converts `now` to 16-bit tenths of a second, which wrap every 6,553 s. At worst, a wrap makes a
/// key count as low on tokens for 2 s.
fn wrapping_tenths(now: Ticks) -> u16 {
    (duration(now).as_millis() / 100) as u16
}
