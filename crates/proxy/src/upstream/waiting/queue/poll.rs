//! Requests a permit for every backend that the queue waits for, on behalf of all waiters.
//!
//! The published demand normally brings permits without a request. A poll adds what only a reply can
//! show: that all backends are full, or that a key has no responsive owner. It also works in a
//! replaced process, which no longer gossips.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_limits::fair_order::Loss;
use tidegate_limits::{OwnerReply, PermitStore, RELEASE_GRACE};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::demand::PermitDemand;
use super::group::WaiterKey;
use super::table::GroupKey;
use super::{Queue, QueueReply, QueueState, SlotRequest, Waiter};
use crate::upstream::backend::PoolBackend;
use crate::upstream::waiting::ticket::LowPriorityLimit;

/// Interval between polls while the queue has no overflow.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a poll grows with the pool, which bounds the rate of requests.
const PAUSE_PER_BACKEND: Duration = Duration::from_micros(250);
const MAX_CONCURRENT_REQUESTS: usize = 1024;
/// Maximum number of waiters beyond the size of the queue.
const MAX_OVERFLOW: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct PollState {
    task: Option<JoinHandle<()>>,
    /// A poll has found all backends full for the waiters with lower IDs.
    confirmed_below: u64,
}

impl Queue {
    /// Starts the polling task if `request` needs permits. The task ends when the queue is empty.
    pub(super) fn start_polling(self: &Arc<Self>, state: &mut QueueState, request: &SlotRequest) {
        let Some(permits) = &request.permits else { return };
        state.demand.get_or_insert_with(|| PermitDemand::new(Arc::<Queue>::downgrade(self)));
        if state.poll.task.as_ref().is_none_or(JoinHandle::is_finished) {
            state.poll.task =
                Some(tokio::spawn(Arc::clone(self).poll_until_empty(Arc::clone(permits))));
        }
    }

    async fn poll_until_empty(self: Arc<Self>, permits: Arc<PermitStore>) {
        loop {
            let _ = timeout(POLL_INTERVAL, self.overflowed.notified()).await;
            let next_id = self.state.lock().next_id;
            sleep(RELEASE_GRACE).await;
            self.request_low_priority_permit(&permits).await;
            let Some(backends) = self.state.lock().backends_to_poll() else { return };
            let ownerless = request_permits(&permits, &backends).await;
            self.dispatch_with(&|backend| {
                if ownerless.contains(&backend.id) {
                    backend.try_acquire_unconfirmed_slot(&permits)
                } else {
                    backend.try_acquire_slot()
                }
            });
            self.reject_overflow(next_id);
            sleep(PAUSE_PER_BACKEND * backends.len() as u32).await;
        }
    }

    /// Requests a permit of low priority, if waiters lack one.
    async fn request_low_priority_permit(&self, permits: &PermitStore) {
        let limit =
            self.state.lock().demand.as_ref().and_then(|demand| demand.low_priority.clone());
        if let Some(LowPriorityLimit { slots, permits: Some(shared_cap), .. }) = limit
            && shared_cap.free() == 0
            && permits.request(shared_cap.key(), slots).await == OwnerReply::Nobody
            && permits.acquire_shared_unconfirmed(&shared_cap)
        {
            // This leaves the node with a free permit from its equal share.
            shared_cap.release();
            self.dispatch_slots();
        }
    }

    /// Admits the overflow that now fits into the queue, and rejects the rest of it below `next_id`.
    fn reject_overflow(&self, next_id: u64) {
        let mut state = self.state.lock();
        state.poll.confirmed_below = next_id;
        for (key, mut waiter, exceeded_size) in state.take_overflow() {
            if key.id < next_id
                && let Some(reply) = waiter.reply.take()
            {
                self.waiter_count.fetch_sub(1, Ordering::SeqCst);
                // Sending fails if the waiter is about to leave.
                let _ = reply.send(QueueReply::Overflow);
            } else {
                state.waiters.insert(key, waiter, Some(exceeded_size));
            }
        }
        state.publish_demand();
    }
}

impl QueueState {
    /// Whether a connection may join a full queue, because a slot may still be free in the cluster.
    pub(super) fn accepts_overflow(&self, size: u32, request: &SlotRequest) -> bool {
        // If a waiter for the same backends has outlasted a poll, they have been full ever since.
        let is_confirmed_full = self.waiters.oldest().is_some_and(|(key, oldest)| {
            key.id < self.poll.confirmed_below
                && GroupKey::of(&oldest.request) == GroupKey::of(request)
        });
        request.permits.is_some()
            && !is_confirmed_full
            && self.waiters.count() < size as usize + MAX_OVERFLOW
    }

    /// Removes the waiters that still do not fit, and returns each with the size that it exceeds. In a
    /// fair queue, they need not be the waiters that joined as overflow.
    fn take_overflow(&mut self) -> Vec<(WaiterKey, Waiter, u32)> {
        let (mut taken, mut size, mut max_excess) = (Vec::new(), 0_u32, 0);
        for (key, exceeded_size) in std::mem::take(&mut self.waiters.overflow) {
            // A size of 0 marks a waiter that may not queue at all.
            if exceeded_size == 0 {
                taken.extend(self.waiters.remove(key).map(|waiter| (key, waiter, 0)));
            } else {
                size = size.max(exceeded_size);
                max_excess += 1;
            }
        }
        // A reload can leave more than `size` admitted waiters, which stay.
        for _ in 0..self.waiters.count().saturating_sub(size as usize).min(max_excess) {
            let Some(last) = self.waiters.last() else { break };
            self.waiters.record_lost(last.key, Loss::Shed);
            taken.extend(self.waiters.remove(last.key).map(|waiter| (last.key, waiter, size)));
        }
        taken
    }

    /// Returns the backends that the queue waits for, or `None` if the polling task must end.
    fn backends_to_poll(&mut self) -> Option<Vec<Arc<PoolBackend>>> {
        if self.waiters.count() == 0 {
            self.poll.task = None;
            return None;
        }
        Some(self.demand.as_ref()?.backends.clone())
    }
}

/// Requests a permit for each backend. Returns the IDs of the backends whose owners did not respond.
async fn request_permits(permits: &PermitStore, backends: &[Arc<PoolBackend>]) -> HashSet<u64> {
    let mut ownerless = HashSet::new();
    for chunk in backends.chunks(MAX_CONCURRENT_REQUESTS) {
        let replies = join_all(chunk.iter().map(|backend| backend.request_permit(permits))).await;
        for (backend, reply) in chunk.iter().zip(replies) {
            if reply == OwnerReply::Nobody {
                ownerless.insert(backend.id);
            }
        }
    }
    ownerless
}
