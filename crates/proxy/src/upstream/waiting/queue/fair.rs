//! Serves and sheds waiters in the order of [`FairOrder`]. A position changes with every slot that
//! the client takes or releases, so positions are computed when they are needed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::time;
use tidegate_limits::fair_order::{Class, FairOrder, Position};
use tidegate_limits::{Rank, SharedCap};

use super::{AcquireSlot, Fairness, Queue, QueueReply, QueueState, SlotRequest, Waiter};
use crate::upstream::backend::Lease;
use crate::upstream::waiting::ticket::SlotUsage;

/// Positions are computed again after each of this many slots. If more slots become free together,
/// they are handed out in growing batches, so that the time does not grow quadratically.
const EXACTLY_ORDERED_SLOTS: usize = 16;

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

    /// Adopts the order of the pool of `request`, unless that pool has been replaced.
    pub(super) fn select_order(self: &Arc<Self>, state: &mut QueueState, request: &SlotRequest) {
        if request.generation >= state.generation && request.is_fair != state.fairness.is_some() {
            state.fairness = request.is_fair.then(|| {
                Box::new(Fairness {
                    order: FairOrder::default(),
                    usage: Arc::clone(self.slot_usage()),
                })
            });
        }
    }

    pub(super) fn dispatch_fairly(
        &self,
        state: &mut QueueState,
        acquire: AcquireSlot<'_>,
        undelivered: &mut Vec<QueueReply>,
    ) {
        let mut served = 0;
        loop {
            state.update_order();
            let batch_size = if served < EXACTLY_ORDERED_SLOTS { 1 } else { served };
            let mut batch = state.assign_slots(batch_size, acquire);
            if batch.is_empty() {
                return;
            }
            served += batch.len();
            // Removing waiters from the back keeps the other indexes valid.
            batch.sort_unstable_by_key(|(index, _)| Reverse(*index));
            for (index, lease) in batch {
                undelivered.extend(self.reply_to(state, index, QueueReply::Lease(lease)));
            }
        }
    }

    /// Sheds the last waiter of a fair queue if `request` is ahead of it. Returns whether it did.
    pub(super) fn displace_last(
        &self,
        state: &mut QueueState,
        request: &SlotRequest,
        arrived_at: Instant,
    ) -> bool {
        state.update_order();
        let Some(fairness) = &state.fairness else { return false };
        let waiters = state.waiters.iter().enumerate().filter(|(_, waiter)| waiter.reply.is_some());
        let last = waiters.map(|(index, waiter)| (fairness.position(waiter), index)).max();
        let Some((position, index)) = last else { return false };
        let is_ahead = fairness.order.position(fairness.class(request), arrived_at) < position;
        if is_ahead {
            self.reply_to(state, index, QueueReply::Overflow);
        }
        is_ahead
    }
}

impl QueueState {
    pub(super) fn update_order(&mut self) {
        if let Some(Fairness { order, usage }) = self.fairness.as_deref_mut() {
            let classes = self.waiters.iter().map(|waiter| class_of(&waiter.request, usage));
            order.update(time::now(), classes);
        }
    }

    /// Makes the last waiters of a fair queue its overflow, in place of the newest waiters.
    pub(super) fn reassign_overflow(&mut self) {
        let Some(fairness) = &self.fairness else { return };
        let sizes = self.waiters.iter().filter_map(|waiter| waiter.exceeded_size);
        let Some(size) = sizes.max().filter(|size| *size > 0) else { return };
        // A size of 0 marks a waiter that may not queue at all.
        let mut waiters: Vec<_> =
            self.waiters.iter_mut().filter(|waiter| waiter.exceeded_size != Some(0)).collect();
        waiters.sort_by_cached_key(|waiter| fairness.position(waiter));
        for (index, waiter) in waiters.into_iter().enumerate() {
            waiter.exceeded_size = (index >= size as usize).then_some(size);
        }
    }

    /// Takes slots for up to `max` of the first waiters, and returns them with the waiters' indexes.
    fn assign_slots(&mut self, max: usize, acquire: AcquireSlot<'_>) -> Vec<(usize, Lease)> {
        let mut assigned = Vec::new();
        let Some(fairness) = &mut self.fairness else { return assigned };
        let waiters = self.waiters.iter().enumerate();
        let mut candidates: BinaryHeap<_> =
            waiters.map(|(index, waiter)| Reverse((fairness.position(waiter), index))).collect();
        while assigned.len() < max
            && let Some(Reverse((position, index))) = candidates.pop()
        {
            let Waiter { request, reply, .. } = &self.waiters[index];
            // This waiter is moving to a reloaded pool, and later waiters must not overtake it.
            if reply.is_none() {
                break;
            }
            if fairness.allows(request)
                && let Some(lease) = request.try_acquire_slot(acquire)
            {
                if let Some(ticket) = &request.ticket {
                    fairness.usage.count(ticket, request.low_priority_limit.as_ref());
                }
                let now = time::now();
                fairness.order.record_served(now, position);
                self.turnover.served(now);
                assigned.push((index, lease));
            } else {
                candidates.retain(|Reverse((_, other))| {
                    !self.waiters[*other].request.accepts_same_slots(request)
                });
            }
        }
        assigned
    }
}

impl Fairness {
    /// Whether the priority of `request` lets it take a free slot.
    pub(super) fn allows(&self, request: &SlotRequest) -> bool {
        request
            .low_priority_limit
            .as_ref()
            .is_none_or(|limit| self.usage.allows_low_priority(limit))
    }

    pub(super) fn rank(&self, waiter: &Waiter) -> Rank {
        self.order.rank(self.class(&waiter.request), waiter.enqueued_at)
    }

    fn position(&self, waiter: &Waiter) -> Position {
        self.order.position(self.class(&waiter.request), waiter.enqueued_at)
    }

    fn class(&self, request: &SlotRequest) -> Class {
        class_of(request, &self.usage)
    }
}

fn class_of(request: &SlotRequest, usage: &SlotUsage) -> Class {
    request.ticket.as_ref().map_or_else(Class::default, |ticket| usage.class(ticket))
}
