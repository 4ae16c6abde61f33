//! The operations that only a fair queue needs.

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::time;
use tidegate_limits::SharedCap;
use tidegate_limits::fair_order::Loss;

use super::{Queue, QueueReply, QueueState, SlotRequest};
use crate::upstream::waiting::ticket::{Grant, SlotUsage};

impl Queue {
    pub(in crate::upstream::waiting) fn slot_usage(self: &Arc<Self>) -> &Arc<SlotUsage> {
        self.usage.get_or_init(|| Arc::new(SlotUsage::new(Arc::<Queue>::downgrade(self))))
    }

    pub(in crate::upstream::waiting) fn keep_low_priority_permits(
        &self,
        permits: Option<Arc<SharedCap>>,
    ) {
        *self.low_priority_permits.lock() = permits;
    }

    pub(in crate::upstream::waiting) fn record_abandoned(&self, grant: Grant) {
        self.state.lock().waiters.record_abandoned(grant, time::now());
    }

    /// Adopts the order of the pool of `request`, unless that pool has been replaced.
    pub(super) fn select_order(self: &Arc<Self>, state: &mut QueueState, request: &SlotRequest) {
        if request.generation >= state.generation && request.is_fair != state.waiters.is_fair() {
            state.waiters.set_order(request.is_fair.then(|| Arc::clone(self.slot_usage())));
        }
    }

    /// Sheds the last waiter of a fair queue if `request` is ahead of it. Returns whether it did.
    pub(super) fn displace_last(
        &self,
        state: &mut QueueState,
        request: &SlotRequest,
        arrived_at: Instant,
    ) -> bool {
        if !state.waiters.is_fair() {
            return false;
        }
        state.waiters.update_order();
        let Some(last) = state.waiters.last() else { return false };
        let is_ahead = state.waiters.position(request, arrived_at) < last.position;
        if is_ahead {
            state.waiters.record_lost(last.key, Loss::Shed);
            self.reply_to(state, last.key, QueueReply::Overflow);
        }
        is_ahead
    }
}
