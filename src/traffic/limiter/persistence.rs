//! Saving and restoring a limiter's local table across a restart.

use std::time::{Duration, Instant};

use super::Limiter;
use super::ticks::ticks_of;
use crate::base::KeyHash;
use crate::traffic::cluster_api::SavedBuckets;

/// Buckets that refill sooner than this are not saved, because a restart takes longer.
pub(super) const MIN_REFILL_TIME: Duration = Duration::from_secs(1);

impl Limiter {
    /// Passes the buckets that need more than `min_refill` to refill to `save`, one shard at a time.
    /// No lock is held during `save`.
    pub(super) fn save(
        &self,
        now: Instant,
        min_refill: Duration,
        save: &mut dyn FnMut(SavedBuckets),
    ) {
        let ticks = self.ticks(now);
        for mut shard in self.state.table.shards() {
            let meter = *shard.meter();
            let refilled = meter.full(ticks + ticks_of(min_refill));
            let in_use = shard.entries().filter(|(_, entry)| entry.slot.used > refilled);
            let used: Vec<_> = in_use
                .map(|(key, entry)| {
                    (KeyHash(key.hash()), meter.tokens_used(entry.slot.used, ticks) as f32)
                })
                .collect();
            drop(shard);
            if !used.is_empty() {
                let (limit, algorithm) = (self.plan.id, self.plan.algorithm);
                let window_left = meter.window_left(ticks);
                save(SavedBuckets { limit, algorithm, at: now, window_left, used });
            }
        }
    }

    /// Adds saved buckets to the table, unless their window has ended.
    pub(super) fn restore(&self, saved: &SavedBuckets) {
        let now = saved.at.max(self.state.origin.at);
        if !saved.window_left.is_zero() && now - saved.at >= saved.window_left {
            return;
        }
        let burst = self.meter_since(now).burst() as f32;
        for (key, used) in &saved.used {
            self.apply_low_level(now, *key, burst - used);
        }
    }
}
