//! The reports that a limiter sends to the owners of its keys.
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
//! quiet, its cumulative total is reported. A [`Lease`] has thresholds of its own.
//!
//! An evicted key's bucket is the fullest in its set, so it rarely has usage
//! worth reporting. If it does, its report goes to a small list that the next drain takes first.
//! When that list is full, the lost tokens are counted in `LimitCounts::untold`, and no decision is
//! blocked.

use std::time::{Duration, Instant};

use super::leases::{ANNOUNCEMENT_TTL_TENTHS, Lease};
use crate::cluster_api::UsageReport;
use crate::limiter::Limiter;
use crate::limiter::counts::add;
use crate::limiter::dirty_bits::Visit;
use crate::limiter::meter::Meter;
use crate::limiter::table::{
    Entry, KeyState, Location, MIN_OVERFLOW_PERIOD, ReportState, Slot, TableKey,
};
use crate::limiter::ticks::{Ticks, ticks_of, wrapping_millis, wrapping_tenths};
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
    /// Marks a key for the next usage report. Wakes the cluster agent if enough tokens are
    /// unreported.
    #[inline(always)]
    pub(in crate::limiter) fn schedule_report(
        &self,
        entry: &Entry<'_>,
        meter: &Meter,
        lease: Option<Lease<'_>>,
        (location, now): (Location, Ticks),
    ) {
        self.state.dirty.mark(location.dirty_bit());
        if lease.is_some_and(|lease| lease.is_quiet(entry)) {
            return;
        }
        if f64::from(entry.slot.unreported()) >= self.urgent_threshold(entry, meter, lease, now) {
            self.state.urgent.mark(location.dirty_bit());
            self.list_as_urgent();
            if let Some(urgent) = self.urgent_limits.get() {
                urgent.wakeup.notify();
            }
        }
    }

    /// Returns the current report of `key`, and marks its usage as reported.
    pub(crate) fn report(&self, now: Instant, key: KeyHash) -> Option<UsageReport> {
        self.report_if(now, key, |_| true)
    }

    /// Like [`Limiter::report`], but only if a lease waits for a report that is not in flight.
    pub(crate) fn lease_report(&self, now: Instant, key: KeyHash) -> Option<UsageReport> {
        let millis = wrapping_millis(self.ticks(now));
        self.report_if(now, key, |Entry { slot, reports }| {
            let is_overdue = millis.wrapping_sub(slot.reported_at) >= MIN_REPORT_INTERVAL_MS;
            slot.unreported() > 0 || (reports.unacked(slot) > 0 && is_overdue)
        })
    }

    fn report_if(
        &self,
        now: Instant,
        key: KeyHash,
        is_needed: impl Fn(&Entry<'_>) -> bool,
    ) -> Option<UsageReport> {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = self.active_meter(shard.meter())?;
        let entry = shard.find(location, key).filter(is_needed)?;
        let report = self.report_for_owner(key, &entry, &meter, now);
        entry.slot.mark_reported(wrapping_millis(now));
        Some(report)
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
            state.table.visit(dirty_bit, |table_meter, key, entry| {
                let Some(meter) = self.active_meter(table_meter) else { return false };
                let unreported = f64::from(entry.slot.unreported());
                if unreported == 0.0 {
                    return true;
                }
                let lease = self.lease(&meter, now);
                let is_due =
                    include_all || unreported >= self.urgent_threshold(&entry, &meter, lease, now);
                if !is_due || self.is_quiet(&entry, &meter, lease, now) {
                    return true;
                }
                let silence = wrapping_millis(now).wrapping_sub(entry.slot.reported_at);
                if !include_all && silence < MIN_REPORT_INTERVAL_MS {
                    outcome = Visit::Revisit;
                } else if out.len() >= max {
                    outcome = Visit::Stop;
                } else {
                    out.push(self.report_for_owner(key, &entry, &meter, now));
                    entry.slot.mark_reported(wrapping_millis(now));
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
        slot.low_level_at = wrapping_tenths(now).wrapping_sub(ANNOUNCEMENT_TTL_TENTHS);
        // A fast limit routinely evicts keys with less usage than the new one, and loses little by it.
        let is_fast = meter.period() < ticks_of(MIN_OVERFLOW_PERIOD);
        let harmless = if is_fast { slot.used } else { meter.full(now) };
        let Some(KeyState { key, mut slot, mut reports }) = evicted else { return };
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
                let entry = Entry { slot: &mut slot, reports: &mut reports };
                evicted.push(self.report_for_owner(key, &entry, meter, now));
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
            recent: self.local_usage(slot, meter, now).round() as u32,
            level: is_acked.then(|| meter.level(slot.used, now) as f32),
        }
    }

    /// Builds a report that is sent by itself, and not as part of a claim.
    pub(in crate::limiter) fn report_for_owner(
        &self,
        key: TableKey,
        entry: &Entry<'_>,
        meter: &Meter,
        now: Ticks,
    ) -> UsageReport {
        let report = self.build_report(key, entry.slot, entry.reports, meter, now);
        self.lease(meter, now).map_or(report, |lease| lease.trim(entry, report))
    }

    /// The tokens that this node has used, and that its share of the rate has not refilled.
    pub(super) fn local_usage(&self, slot: &Slot, meter: &Meter, now: Ticks) -> f64 {
        meter.local_usage(slot.local_usage, now, self.rate_divisor(self.lease_sizes(meter)))
    }

    /// Whether the key's usage is too small to matter to other nodes.
    fn is_quiet(
        &self,
        entry: &Entry<'_>,
        meter: &Meter,
        lease: Option<Lease<'_>>,
        now: Ticks,
    ) -> bool {
        let slot = &*entry.slot;
        if slot.used > meter.full(now.saturating_add(ticks_of(SLOW_REFILL))) {
            return false;
        }
        if let Some(lease) = lease {
            return lease.is_quiet(entry);
        }
        let (burst, nodes) = (meter.burst(), self.nodes());
        wrapping_tenths(now).wrapping_sub(slot.low_level_at) >= LOW_LEVEL_TTL_TENTHS
            && meter.level(slot.used, now) >= burst / 2.0
            && meter.local_usage(slot.local_usage, now, nodes)
                < (burst / 4.0 / f64::from(nodes)).max(1.0)
    }

    /// The number of unreported tokens that triggers an urgent report. A fixed window cannot make
    /// up for an excess by refilling, so it reports more often as its quota runs out.
    #[inline(always)]
    fn urgent_threshold(
        &self,
        entry: &Entry<'_>,
        meter: &Meter,
        lease: Option<Lease<'_>>,
        now: Ticks,
    ) -> f64 {
        if let Some(lease) = lease {
            return lease.renewal_threshold(entry);
        }
        let (burst, nodes) = (meter.burst(), f64::from(self.nodes()));
        let base_threshold = (burst / 2.0 / nodes).min(burst / 20.0);
        if meter.refills() {
            base_threshold.max(1.0)
        } else {
            base_threshold.min(meter.level(entry.slot.used, now) / 4.0 / nodes).max(1.0)
        }
    }
}
