//! The bounded queue of connections that wait for a full backend, in FIFO or `fair` order.
//!
//! A released slot is handed directly to the first waiter that may use it. Two sequentially
//! consistent counters prevent lost wakeups without a lock on the fast path. A connection that
//! releases a slot decrements its backend's count and then reads `waiter_count`. A connection that
//! joins the queue increments `waiter_count` and then reads the backend's count. At least one of
//! them sees the other.
//!
//! A connection that may use only some backends waits with a [`Subset`] of one backend set, and
//! gets no slot from another set. When the set changes, its dial is woken and recomputes the
//! subset. Such a connection does not block later ones that may use other backends.
//!
//! When a reload replaces the pool, each waiter is notified. It keeps its queue entry and dials the
//! new pool under the current rule. Later waiters are held back until it has done so. If the new
//! pool has another queue, the waiter joins it with its original arrival time and deadline.
//!
//! Under a cluster-wide limit, the queue publishes its `demand` for permits. A connection that does
//! not fit then joins as *overflow*, and is rejected only once a `poll` has found all backends full.

mod demand;
mod fair;
mod group;
mod poll;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::balance::PickSeed;
use tidegate_base::common::{BackendSocket, View, time};
use tidegate_limits::fair_order::Loss;
use tidegate_limits::{PermitQueue, PermitStore, SharedCap, Turnover};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use self::demand::PermitDemand;
use self::group::{Candidate, WaiterKey};
use self::poll::PollState;
use self::table::{GroupKey, WaiterTable};
use super::ticket::{LowPriorityLimit, SlotUsage, Ticket};
use crate::upstream::backend::{Lease, PoolBackend, SlotObserver};
use crate::upstream::backend_set::BackendSet;
use crate::upstream::selection::order::SlotResult;
use crate::upstream::selection::subset::Subset;

/// Minimum time between two rechecks, which all waiters request.
const RECHECK_SPACING: Duration = Duration::from_millis(100);

/// A rule's queue. All its backends share it, and it persists across reloads.
pub(in crate::upstream) type SharedQueue = Arc<Queue>;

/// Tries to take a slot at a backend.
type AcquireSlot<'a> = &'a dyn Fn(&Arc<PoolBackend>) -> Option<Lease>;

/// See [`SharedQueue`].
#[derive(Debug, Default)]
pub(in crate::upstream) struct Queue {
    waiter_count: AtomicU32,
    /// Notified when a connection joins as overflow.
    overflowed: Notify,
    /// Notified when a backend set changes.
    changed: Notify,
    state: Mutex<QueueState>,
    /// Set once a request has used the pool with a fair queue.
    pub(super) usage: OnceLock<Arc<SlotUsage>>,
    /// Keeps this node's spare permits between low-priority requests.
    low_priority_permits: Mutex<Option<Arc<SharedCap>>>,
    /// The last time that a client was rejected because the queue was full or its wait timed out.
    pub(in crate::upstream) shed_at: Mutex<Option<Instant>>,
    /// Like `shed_at`, for requests with low priority, which do not count there.
    pub(in crate::upstream) low_priority_shed_at: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct QueueState {
    next_id: u64,
    waiters: WaiterTable,
    /// Pools of lower generations have been replaced.
    generation: u64,
    turnover: Turnover,
    /// Set once a connection has waited under a cluster-wide limit.
    demand: Option<PermitDemand>,
    poll: PollState,
    rechecked_at: Option<Instant>,
}

#[derive(Debug)]
struct Waiter {
    request: SlotRequest,
    /// `None` while the waiter is moving from a replaced pool to the new one.
    reply: Option<oneshot::Sender<QueueReply>>,
}

/// The slots that a waiter can accept.
#[derive(Debug)]
pub(in crate::upstream) struct SlotRequest {
    /// The generation of the dialed pool. Two pools can share the queue after a reload.
    pub(in crate::upstream) generation: u64,
    pub(in crate::upstream) view: View<BackendSet>,
    pub(in crate::upstream) seed: PickSeed,
    /// Backends that were already tried.
    pub(in crate::upstream) excluded: Box<[BackendSocket]>,
    /// The allowed backends of one backend set; `None` allows all.
    pub(in crate::upstream) subset: Option<Subset>,
    /// Whether the waiter moves to a replacement pool.
    pub(in crate::upstream) follows_reload: bool,
    /// Set if the pool's connection limits are cluster-wide.
    pub(in crate::upstream) permits: Option<Arc<PermitStore>>,
    /// Whether the pool has a fair queue.
    pub(in crate::upstream) is_fair: bool,
    /// Without a ticket, the waiter has normal priority and a client of its own. The request's own
    /// reference outlives this one, so a ticket is never released under the queue's lock.
    pub(in crate::upstream) ticket: Option<Arc<Ticket>>,
    pub(in crate::upstream) low_priority_limit: Option<LowPriorityLimit>,
}

#[derive(Debug)]
pub(in crate::upstream) enum QueueReply {
    Lease(Lease),
    /// The waiter must dial the replacement pool.
    PoolReplaced,
    /// All backends are full, and the waiter does not fit into the queue or was displaced from it.
    Overflow,
}

#[derive(Debug)]
pub(in crate::upstream) struct QueueFull {
    /// Waiters differ in their allowed backends, so a slot may be free although the queue is full.
    pub(in crate::upstream) has_subsets: bool,
}

/// A connection's position in the queue, removed on drop.
#[derive(Debug)]
pub struct QueueEntry {
    queue: SharedQueue,
    id: u64,
    pub(in crate::upstream) enqueued_at: Instant,
    /// The time at which the wait times out.
    pub(in crate::upstream) deadline: Instant,
    reply: oneshot::Receiver<QueueReply>,
}

impl Queue {
    /// The number of queued connections.
    pub(in crate::upstream) fn waiter_count(&self) -> u32 {
        self.waiter_count.load(Ordering::SeqCst)
    }

    /// The number of queued connections, without the overflow.
    pub(in crate::upstream) fn admitted_count(&self) -> u32 {
        let state = self.state.lock();
        (state.waiters.count() - state.waiters.overflow.len()) as u32
    }

    /// The time at which the oldest waiter joined.
    pub(in crate::upstream) fn oldest_enqueued_at(&self) -> Option<Instant> {
        if self.waiter_count() == 0 {
            return None;
        }
        self.state.lock().waiters.oldest().map(|(key, _)| key.enqueued_at)
    }

    /// The time at which the oldest waiter above low priority joined.
    pub(in crate::upstream) fn oldest_above_low_priority(&self) -> Option<Instant> {
        self.state.lock().waiters.oldest_above_low_priority().map(|key| key.enqueued_at)
    }

    /// Joins the queue from `enqueued_at` until `deadline`, if it has fewer than `size` waiters. A
    /// slot that is already free is handed over immediately.
    pub(in crate::upstream) fn enqueue(
        self: &Arc<Self>,
        size: u32,
        Range { start: enqueued_at, end: deadline }: Range<Instant>,
        request: SlotRequest,
    ) -> Result<QueueEntry, QueueFull> {
        let (sender, reply) = oneshot::channel();
        let id = {
            let mut state = self.state.lock();
            let is_full = state.waiters.count() as u64 >= u64::from(size);
            let is_overflow = is_full && state.accepts_overflow(size, &request);
            if is_full
                && !is_overflow
                && (size == 0 || !self.displace_last(&mut state, &request, enqueued_at))
            {
                return Err(QueueFull {
                    has_subsets: request.subset.is_some() || state.waiters.has_subsets(),
                });
            }
            if is_overflow {
                self.overflowed.notify_one();
            }
            self.insert(&mut state, enqueued_at, request, sender, is_overflow.then_some(size))
        };
        let entry = QueueEntry { queue: Arc::clone(self), id, enqueued_at, deadline, reply };
        self.dispatch_slots();
        Ok(entry)
    }

    /// The estimated number of seconds until a new client would be served.
    pub(in crate::upstream) fn retry_after(&self) -> u32 {
        let state = self.state.lock();
        state.turnover.seconds_for(state.waiters.count() as u32 + 1, time::now())
    }

    /// Notifies the waiters that the pool of `generation` was replaced.
    pub(in crate::upstream) fn pool_replaced(&self, generation: u64) {
        self.state.lock().replace_pools_before(generation + 1);
    }

    /// Serves the queue and wakes filtered waiters after a backend set has changed.
    pub(in crate::upstream) fn backend_set_changed(&self) {
        self.slot_released();
        self.changed.notify_waiters();
    }

    /// Resolves at the next change of a backend set, even if it is first polled after that change.
    pub(in crate::upstream) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Hands out the free slots in queue order.
    pub(in crate::upstream) fn dispatch_slots(&self) {
        self.dispatch_with(&PoolBackend::try_acquire_slot);
    }

    /// Like [`Queue::dispatch_slots`], unless another waiter has just done a recheck.
    pub(in crate::upstream) fn recheck(&self) {
        let now = time::now();
        let mut state = self.state.lock();
        if state.rechecked_at.is_none_or(|at| now >= at + RECHECK_SPACING) {
            state.rechecked_at = Some(now);
            drop(state);
            self.dispatch_slots();
        }
    }

    /// Hands out the slots that `acquire` obtains, in queue order.
    fn dispatch_with(&self, acquire: AcquireSlot<'_>) {
        // Undelivered leases are dropped outside the lock, because dropping one calls this again.
        let mut undelivered = Vec::new();
        loop {
            let mut state = self.state.lock();
            let mut blocked = BTreeSet::new();
            while let Some((served, lease)) = state.assign_slot(acquire, &mut blocked) {
                let now = time::now();
                state.waiters.record_served(served, now);
                state.turnover.served(now);
                undelivered.extend(self.reply_to(&mut state, served.key, QueueReply::Lease(lease)));
            }
            state.publish_demand();
            drop(state);
            if undelivered.is_empty() {
                return;
            }
            undelivered.clear();
        }
    }

    /// Removes a waiter. Returns `reply` if its dial was just cancelled.
    fn reply_to(
        &self,
        state: &mut QueueState,
        key: WaiterKey,
        reply: QueueReply,
    ) -> Option<QueueReply> {
        let Some(waiter) = state.waiters.remove(key) else { return Some(reply) };
        self.waiter_count.fetch_sub(1, Ordering::SeqCst);
        match waiter.reply {
            Some(sender) => sender.send(reply).err(),
            None => Some(reply),
        }
    }

    /// Adds a waiter behind all that arrived no later, and returns its ID.
    fn insert(
        self: &Arc<Self>,
        state: &mut QueueState,
        enqueued_at: Instant,
        request: SlotRequest,
        reply: oneshot::Sender<QueueReply>,
        exceeded_size: Option<u32>,
    ) -> u64 {
        let id = state.next_id;
        state.next_id += 1;
        state.observe_generation(&request);
        self.select_order(state, &request);
        self.start_polling(state, &request);
        let waiter = state.new_waiter(request, reply);
        state.waiters.insert(WaiterKey { enqueued_at, id }, waiter, exceeded_size);
        self.waiter_count.fetch_add(1, Ordering::SeqCst);
        id
    }

    /// Removes a waiter from the queue, if it is still there. `loss` is `None` if it changes queues.
    fn remove(&self, key: WaiterKey, loss: Option<Loss>) {
        let removed = {
            let mut state = self.state.lock();
            if let Some(loss) = loss {
                state.waiters.record_lost(key, loss);
            }
            let removed = state.waiters.remove(key);
            if removed.is_some() {
                state.waiters.update_order();
                state.publish_demand();
                self.waiter_count.fetch_sub(1, Ordering::SeqCst);
            }
            removed
        };
        // Later waiters may have been held back while it moved to a new pool.
        if removed.is_some_and(|waiter| waiter.reply.is_none()) {
            self.dispatch_slots();
        }
    }
}

impl SlotObserver for Queue {
    fn slot_released(&self) {
        if self.waiter_count() > 0 {
            self.dispatch_slots();
        }
    }
}

impl PermitQueue for Queue {
    fn permits_added(&self) {
        self.slot_released();
    }
}

impl QueueState {
    fn publish_demand(&mut self) {
        if let Some(demand) = &mut self.demand {
            demand.publish(&self.waiters);
        }
    }

    /// Takes a slot for the first waiter that can get one. `blocked` collects the groups that cannot,
    /// so that each is tried only once.
    fn assign_slot(
        &mut self,
        acquire: AcquireSlot<'_>,
        blocked: &mut BTreeSet<GroupKey>,
    ) -> Option<(Candidate, Lease)> {
        self.waiters.update_order();
        for head in self.waiters.heads() {
            let Waiter { request, reply } = head.waiter;
            // This waiter is moving to a reloaded pool, and later waiters must not overtake it.
            if reply.is_none() {
                break;
            }
            if blocked.contains(head.group) {
                continue;
            }
            if self.waiters.allows(request)
                && let Some(lease) = request.try_acquire_slot(acquire)
            {
                return Some((head.candidate, lease));
            }
            blocked.insert(head.group.clone());
        }
        None
    }

    fn new_waiter(&self, request: SlotRequest, reply: oneshot::Sender<QueueReply>) -> Waiter {
        let mut waiter = Waiter { request, reply: Some(reply) };
        // The pool may have been replaced since the dial started.
        waiter.notify_if_replaced(self.generation);
        waiter
    }

    /// Marks older pools as replaced once `request` comes from a newer pool. A reload publishes the
    /// new pool before it closes the old one, so new waiters would otherwise overtake the old
    /// pool's waiters.
    fn observe_generation(&mut self, request: &SlotRequest) {
        if request.follows_reload {
            self.replace_pools_before(request.generation);
        }
    }

    fn replace_pools_before(&mut self, generation: u64) {
        if generation > self.generation {
            self.generation = generation;
            self.waiters.notify_replaced(generation);
        }
    }
}

impl Waiter {
    fn notify_if_replaced(&mut self, current_generation: u64) {
        if self.request.follows_reload
            && self.request.generation < current_generation
            && let Some(reply) = self.reply.take()
        {
            // Sending fails if the waiter is about to leave.
            let _ = reply.send(QueueReply::PoolReplaced);
        }
    }
}

impl SlotRequest {
    /// Takes a free slot at an allowed backend.
    fn try_acquire_slot(&self, acquire: AcquireSlot<'_>) -> Option<Lease> {
        let set = self.view.load();
        // A subset of an older set gets nothing. Its dial has been woken and will recompute it.
        let order = set.order_for(self.subset.as_ref())?;
        order
            .find_slot(self.seed, &self.excluded, |backend| {
                acquire(backend).map(SlotResult::Acquired)
            })
            .into_lease()
    }
}

impl QueueEntry {
    fn key(&self) -> WaiterKey {
        WaiterKey { enqueued_at: self.enqueued_at, id: self.id }
    }

    /// Whether this is a position in `queue`.
    fn is_in(&self, queue: &SharedQueue) -> bool {
        Arc::ptr_eq(&self.queue, queue)
    }

    /// Keeps this queue position after a reload, and continues to wait with `request`, which refers
    /// to the replacement pool. That pool's `queue` takes the waiter even if it is full, because
    /// merging pools must not fail requests.
    pub(in crate::upstream) fn move_to_new_pool(
        &mut self,
        queue: &SharedQueue,
        request: SlotRequest,
    ) {
        let (sender, reply) = oneshot::channel();
        if self.is_in(queue) {
            let mut state = self.queue.state.lock();
            state.observe_generation(&request);
            queue.select_order(&mut state, &request);
            queue.start_polling(&mut state, &request);
            let moved = state.new_waiter(request, sender);
            state.waiters.edit(self.key(), |waiter| *waiter = moved);
        } else {
            self.queue.remove(self.key(), None);
            self.id =
                queue.insert(&mut queue.state.lock(), self.enqueued_at, request, sender, None);
            self.queue = Arc::clone(queue);
        }
        self.reply = reply;
        self.queue.dispatch_slots();
    }

    /// Replaces the allowed backends.
    pub(in crate::upstream) fn set_subset(&self, subset: Subset) {
        self.queue
            .state
            .lock()
            .waiters
            .edit(self.key(), |waiter| waiter.request.subset = Some(subset));
        self.queue.dispatch_slots();
    }

    /// Waits for the reply. If the entry is dropped just as a lease arrives, that lease is dropped
    /// too and its slot goes to the next waiter.
    pub(in crate::upstream) async fn wait_for_reply(&mut self) -> Option<QueueReply> {
        (&mut self.reply).await.ok()
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let loss = if time::now() < self.deadline { Loss::Abandoned } else { Loss::Shed };
        self.queue.remove(self.key(), Some(loss));
    }
}
