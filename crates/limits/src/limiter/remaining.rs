//! A key's remaining quota, computed only for response headers and never for a decision.

use std::time::{Duration, Instant};

use super::Limiter;
use super::table::TableKey;
use super::ticks::duration;

/// A key's remaining quota under a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Remaining {
    /// The number of tokens in a full bucket or window.
    pub(crate) quota: u64,
    /// The refill time of an empty bucket, or the length of a window.
    pub(crate) window: Duration,
    /// Tokens left.
    pub(crate) tokens: u64,
    /// The time until the bucket is full or the window ends.
    pub(crate) reset: Duration,
}

impl Limiter {
    /// The remaining quota of `key` according to the local table.
    pub(crate) fn remaining(&self, key: TableKey, now: Instant) -> Remaining {
        let (now, table) = (self.ticks(now), &self.state.table);
        let location = table.locate(key);
        let mut shard = table.lock(location);
        let meter = *shard.meter();
        let used =
            shard.find(location, key).map_or_else(|| meter.full(now), |entry| entry.slot.used);
        drop(shard);
        let tokens = meter.tokens_left(used, now);
        let rejects_all = self.active_meter(&meter).is_none();
        Remaining {
            quota: meter.tokens_left(meter.full(now), now),
            window: duration(meter.period_at(now)),
            tokens: if rejects_all { 0 } else { tokens },
            reset: duration(meter.until_full(used, now)),
        }
    }
}
