//! Returns the tokens of an admitted request.
//!
//! Cumulative totals only increase, so a refund leaves them unchanged and raises the level instead.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::LockedKey;
use crate::cluster_api::TokenUse;
use crate::limiter::cluster::usage_sync::wrapping_millis;

/// Shorter limits also protect this node from the retries of clients, so they refund nothing.
const MIN_REFUND_PERIOD: Duration = Duration::from_secs(86_400);

impl LockedKey<'_> {
    /// Whether the limit is a long-term quota that still counts a request from `started_at`.
    pub(crate) fn is_refundable(&self, started_at: Instant) -> bool {
        let meter = self.shard.meter();
        let is_same_window =
            meter.refills() || meter.full(self.limiter.ticks(started_at)) == meter.full(self.now);
        // A metered limit has its own settlement, and a delegate cannot take tokens back.
        let can_refund = !self.limiter.is_metered() && self.limiter.active_delegate().is_none();
        can_refund && is_same_window && self.limiter.spec.meter.lasts_for(MIN_REFUND_PERIOD)
    }

    /// Returns the cost to the local bucket and to the key's owners.
    pub(crate) fn refund(mut self) {
        let LockedKey { limiter, location, key, leases, now, cost, .. } = self;
        let meter = *self.shard.meter();
        let Some(entry) = self.shard.find(location, key) else { return };
        let token = TokenUse::Refunded { was_reported: entry.slot.unreported() == 0 };
        if limiter.report_outcome(token, cost, limiter.report_for_owner(key, &entry, &meter, now)) {
            entry.slot.mark_reported(wrapping_millis(now));
        }
        let divisor = limiter.rate_divisor(leases);
        entry.slot.local_usage =
            meter.remove_local_usage(entry.slot.local_usage, now, divisor, cost);
        limiter.state.charges.fetch_add(1, Ordering::Relaxed);
        self.credit();
    }

    /// Returns the cost to the local bucket only.
    pub(crate) fn credit(mut self) {
        let meter = *self.shard.meter();
        if let Some(entry) = self.shard.find(self.location, self.key) {
            entry.slot.used = meter.credit(entry.slot.used, self.now, self.cost);
        }
    }
}
