//! A key's remaining quota, computed only for response headers and never for a decision.

use std::time::{Duration, Instant};

use super::Limiter;
use super::table::TableKey;
use super::ticks::duration;

/// What a key has left of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::traffic) struct Remaining {
    /// Tokens of a full bucket, or of a window.
    pub(in crate::traffic) quota: u64,
    /// The refill time of an empty bucket, or the length of a window.
    pub(in crate::traffic) window: Duration,
    /// Tokens left.
    pub(in crate::traffic) tokens: u64,
    /// The time until the bucket is full or the window ends.
    pub(in crate::traffic) reset: Duration,
}

impl Limiter {
    /// What `key` has left, as this node knows it.
    pub(in crate::traffic) fn remaining(&self, key: TableKey, now: Instant) -> Remaining {
        let (now, table) = (self.ticks(now), &self.state.table);
        let at = table.spot(key);
        let mut shard = table.lock(at);
        let meter = *shard.meter();
        let used = shard.find(at, key).map_or_else(|| meter.full(now), |entry| entry.slot.used);
        drop(shard);
        let none = self.meter(&meter).is_none();
        Remaining {
            quota: meter.tokens_left(meter.full(now), now),
            window: duration(meter.period()),
            tokens: if none { 0 } else { meter.tokens_left(used, now) },
            reset: duration(meter.until_full(used, now)),
        }
    }
}
