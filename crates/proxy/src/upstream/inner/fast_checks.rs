//! Checks down backends ahead of their interval while their recovery is urgent, and standbys while
//! a pool waits for a promotion.

use std::time::Instant;

use tidegate_base::health::CombinedVerdict;

use super::PoolInner;
use crate::upstream::state::PoolState;

impl PoolInner {
    /// Whether clients find no healthy backend, or are waiting because the healthy ones refuse them.
    pub(super) fn is_starved(&self) -> bool {
        self.waiting_room.has_waiters() || !self.publisher.current().has_available_backend()
    }

    /// Requests the fast checks that are due, and returns the time of the next one.
    pub(super) fn run_fast_checks(&self, state: &mut PoolState, now: Instant) -> Option<Instant> {
        let is_starved = self.is_starved();
        let interval = self.plan.failover.fast_interval(self.plan.check.interval);
        if interval >= self.plan.check.interval {
            return None;
        }
        let awaits_promotion = is_starved && self.plan.role.is_some();
        let mut next_at: Option<Instant> = None;
        for entry in state.backends_mut() {
            let is_down = entry.combined_verdict(&self.plan) == CombinedVerdict::Bad;
            if entry.awaits_fast_check || !(is_down || awaits_promotion) {
                continue;
            }
            match entry.health.checks.next_fast_check(is_starved, interval, now) {
                Some(at) if at <= now => {
                    entry.awaits_fast_check = true;
                    entry.check_now();
                }
                Some(at) => next_at = Some(next_at.map_or(at, |earliest| earliest.min(at))),
                None => {}
            }
        }
        next_at
    }
}
