//! The share of a limit's rate that applies on this node. It may be reduced while cluster members
//! are unreachable.

use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::cluster_api::ClusterSize;
use crate::limiter::meter::Meter;
use crate::limiter::table::TableSpec;
use crate::limiter::ticks::Ticks;
use crate::limiter::{ClockOrigin, Limiter};
use crate::plan::{OnIsolated, OnPartition};

/// The full rate, in 1/65,536 units.
pub(in crate::limiter) const FULL_RATE: u32 = 1 << 16;
/// A smaller change of the wall clock does not move fixed windows.
const MIN_CLOCK_STEP_MS: u64 = 2000;

impl Limiter {
    /// Switches the table to this limiter's plan.
    pub(in crate::limiter) fn activate(&self) {
        self.apply_spec(self.spec.effective_at);
    }

    /// Aligns fixed windows to a new reading of the wall clock. Returns whether the clock had changed.
    pub(in crate::limiter) fn align_windows(&self, clock: ClockOrigin) -> bool {
        let Some(elapsed) = clock.at.checked_duration_since(self.state.origin.at) else {
            return false;
        };
        let unix_ms = clock.unix_ms.saturating_sub(elapsed.as_millis() as u64);
        let aligned = &self.state.aligned_unix_ms;
        let has_changed = aligned.load(Ordering::Relaxed).abs_diff(unix_ms) >= MIN_CLOCK_STEP_MS;
        if has_changed {
            aligned.store(unix_ms, Ordering::Relaxed);
            self.apply_spec(self.ticks(clock.at));
        }
        has_changed
    }

    /// Applies the plan and the current rate share to the table, effective from `since`.
    fn apply_spec(&self, since: Ticks) {
        let spec = TableSpec {
            meter: self.meter_since(self.state.origin.at),
            effective_at: since,
            ..self.spec
        };
        let mut current_spec = self.state.spec.lock();
        if (current_spec.meter, current_spec.max_keys) != (spec.meter, spec.max_keys) {
            *current_spec = spec;
            self.state.table.set_spec(&spec, self.nodes());
        }
    }

    /// Returns `table_meter`, or `None` while this node rejects all requests because it is isolated
    /// under `on_isolated: deny`.
    pub(in crate::limiter) fn active_meter(&self, table_meter: &Meter) -> Option<Meter> {
        (self.rate_share.load(Ordering::Relaxed) != 0).then_some(*table_meter)
    }

    /// Whether no partition or isolation policy currently reduces the limit.
    pub(super) fn has_full_rate(&self) -> bool {
        self.rate_share.load(Ordering::Relaxed) == FULL_RATE
    }

    /// Scales `full_meter` to the share of the rate that applies while peers are unreachable. A
    /// share of 0 leaves it unscaled, because `active_meter` then rejects all requests.
    pub(in crate::limiter) fn scale_to_share(&self, full_meter: Meter) -> Meter {
        match self.rate_share.load(Ordering::Relaxed) {
            0 | FULL_RATE => full_meter,
            share => full_meter.slowed(f64::from(share) / f64::from(FULL_RATE)),
        }
    }

    /// The current meter for a caller that counts ticks from `start` instead of from this limiter's
    /// origin. Fixed windows stay aligned to the wall clock.
    pub(in crate::limiter) fn meter_since(&self, start: Instant) -> Meter {
        let (at, unix_ms) =
            (self.state.origin.at, self.state.aligned_unix_ms.load(Ordering::Relaxed));
        let later = start.saturating_duration_since(at).as_millis() as u64;
        let earlier = at.saturating_duration_since(start).as_millis() as u64;
        let meter = Meter::new(self.plan.algorithm, (unix_ms + later).saturating_sub(earlier));
        self.scale_to_share(meter.metered(self.is_metered()))
    }

    /// The number of live nodes that share the limit, including this one.
    pub(in crate::limiter) fn nodes(&self) -> u32 {
        self.nodes.load(Ordering::Relaxed)
    }

    /// Sets the cluster size, and applies the resulting rate share from `now`.
    pub(in crate::limiter) fn set_cluster_size(&self, now: Instant, size: ClusterSize) {
        self.store_cluster_size(size);
        self.apply_spec(self.ticks(now));
    }

    /// Stores the node count, and the share of the rate that the partition and isolation policies
    /// allow for `size`. The table is not updated until `apply_spec` runs.
    pub(in crate::limiter) fn store_cluster_size(&self, size: ClusterSize) {
        let nodes = u32::try_from(size.alive).unwrap_or(u32::MAX).max(1);
        self.nodes.store(nodes, Ordering::Relaxed);
        let known = size.known.max(size.alive).max(1) as f64;
        let sharing = &self.plan.sharing;
        let proportional = match sharing.on_partition {
            OnPartition::Full => 1.0,
            OnPartition::Proportional => size.reachable() as f64 / known,
        };
        let share = match sharing.on_isolated {
            OnIsolated::LocalShare if size.isolated() => 1.0 / known,
            OnIsolated::Deny if size.isolated() => 0.0,
            OnIsolated::LocalFull | OnIsolated::LocalShare | OnIsolated::Deny => proportional,
        };
        self.rate_share.store((share * f64::from(FULL_RATE)).round() as u32, Ordering::Relaxed);
    }
}
