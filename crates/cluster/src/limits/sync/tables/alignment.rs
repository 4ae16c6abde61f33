//! Realigns the fixed windows of a node whose clock was wrong when it loaded its limits.
//!
//! A change of the wall clock may itself be the error, so windows follow it only if a peer's
//! windows also differ from this node's. A peer's time is never adopted. Peers send each copy only
//! once, so copies that seem to belong to another window are kept until the realignment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::{Meter, Ticks};
use tidegate_limits::limiter::ticks::{duration, ticks_of};

use super::OwnerTables;
use crate::wire::usage::{LimitInfo, UsageRecords};

/// Window boundaries that are closer than this count as equal. It allows for delayed messages.
const TOLERANCE: Duration = Duration::from_secs(5);
/// Maximum number of deferred datagrams, which is enough for about 300,000 keys.
const MAX_DEFERRED_COPIES: usize = 8192;

#[derive(Debug, Default)]
pub(super) struct Alignment {
    /// The latest change of the wall clock that windows have not followed, with its Unix milliseconds.
    pending_clock: Option<(Instant, u64)>,
    mismatches: BTreeMap<LimitId, Mismatch>,
    deferred_count: usize,
}

/// A limit whose windows have other boundaries on a peer.
#[derive(Debug)]
struct Mismatch {
    /// This node's meter when the difference appeared.
    meter: Meter,
    /// The end of the peer's window.
    expires_at: Instant,
    copies: Vec<DeferredCopy>,
}

#[derive(Debug)]
struct DeferredCopy {
    records: UsageRecords,
    window_end: Instant,
    /// The length of the reset log when the copy arrived.
    reset_position: u32,
}

impl OwnerTables {
    /// Records that the wall clock has changed to `unix_ms`.
    pub(crate) fn set_clock(&mut self, now: Instant, unix_ms: u64) {
        self.alignment.pending_clock = Some((now, unix_ms));
    }

    /// Records a mismatch if a peer's `info` has other window boundaries than the local `meter`.
    pub(super) fn compare_windows(
        &mut self,
        now: Instant,
        (limit, meter): (LimitId, Meter),
        info: &LimitInfo,
    ) {
        let window_left = window_left_of(info, &meter);
        // Only fixed windows have boundaries to compare.
        if meter.refills()
            || window_left.is_zero()
            || is_aligned(&meter, self.table_time(now).ticks, window_left)
        {
            return;
        }
        let peer = info.algorithm.to_algorithm().map(|algorithm| Meter::new(algorithm, 0));
        // Windows of different lengths indicate another configuration, not a wrong clock.
        if peer.is_some_and(|peer| peer.period() == meter.period()) {
            let new = Mismatch { meter, expires_at: now, copies: Vec::new() };
            let mismatch = self.alignment.mismatches.entry(limit).or_insert(new);
            mismatch.expires_at = mismatch.expires_at.max(now + window_left);
        }
    }

    /// Keeps a peer's usage `records` from another window, so that they can be merged after this
    /// node's windows are realigned. They are dropped if the limit has no known mismatch of window
    /// boundaries, or if too many records are already kept.
    pub(super) fn defer_copy(&mut self, now: Instant, limit: LimitId, records: &UsageRecords) {
        if self.alignment.deferred_count < MAX_DEFERRED_COPIES
            && let Some(mismatch) = self.alignment.mismatches.get_mut(&limit)
        {
            self.alignment.deferred_count += 1;
            mismatch.copies.push(DeferredCopy {
                records: records.clone(),
                window_end: now + window_left_of(&records.limit, &mismatch.meter),
                reset_position: self.resets.last_position(),
            });
        }
    }

    /// Realigns fixed windows to a changed wall clock, but only if a peer's window boundaries also
    /// differ from this node's. Then merges the peers' usage that was kept for the limits whose
    /// windows have moved, which a reload can also cause. Returns whether the clock was applied.
    pub(in crate::limits::sync) fn realign_windows(
        &mut self,
        now: Instant,
        levels: &dyn LevelSink,
    ) -> bool {
        if self.alignment.mismatches.is_empty() {
            return false;
        }
        let mut is_realigned = false;
        if self.catalog.is_some()
            && let Some((changed_at, unix_ms)) = self.alignment.pending_clock.take()
        {
            let unix_ms = unix_ms + (now - changed_at).as_millis() as u64;
            self.unix_ms = unix_ms.saturating_sub((now - self.started_at).as_millis() as u64);
            levels.align_windows(now, unix_ms);
            self.sweep(now, levels);
            is_realigned = true;
        }
        let (ticks, mut ready) = (self.table_time(now).ticks, Vec::new());
        self.alignment.deferred_count = 0;
        for (limit, mut mismatch) in std::mem::take(&mut self.alignment.mismatches) {
            let is_comparable =
                |meter: &Meter| !meter.refills() && meter.period() == mismatch.meter.period();
            let Some(meter) = self.meter(limit, levels).filter(is_comparable) else { continue };
            mismatch.copies.retain(|copy| now < copy.window_end);
            if !is_aligned(&meter, ticks, mismatch.meter.window_left(ticks)) {
                ready.append(&mut mismatch.copies);
            } else if now < mismatch.expires_at {
                self.alignment.deferred_count += mismatch.copies.len();
                self.alignment.mismatches.insert(limit, mismatch);
            }
        }
        for DeferredCopy { mut records, window_end, reset_position } in ready {
            records.limit.window_left_ms = ((window_end - now).as_millis() as u64).max(1);
            // Do not restore the usage of keys that were reset while the copy was waiting.
            records.rows.retain(|row| {
                !self.resets.has_reset_after(reset_position, KeyHash::from_be_bytes(row.key))
            });
            self.merge_records(now, &records, Some(self.local), levels);
        }
        is_realigned
    }
}

/// The time left in a peer's window. It is capped, because a peer may send any number.
fn window_left_of(info: &LimitInfo, meter: &Meter) -> Duration {
    Duration::from_millis(info.window_left_ms).min(duration(meter.period()))
}

/// Whether a window of `meter` ends `window_left` after `now`.
fn is_aligned(meter: &Meter, now: Ticks, window_left: Duration) -> bool {
    let end = now.saturating_add(ticks_of(window_left));
    let until_boundary = meter.window_left(end);
    let since_boundary = duration(meter.period_at(end)).saturating_sub(until_boundary);
    until_boundary.min(since_boundary) <= TOLERANCE
}
