//! The bounded FIFO queue of connections that wait for a full backend.
//!
//! A released slot is handed directly to the longest waiter that may use it. Two sequentially
//! consistent counters prevent lost wakeups without a lock on the fast path. A connection that
//! releases a slot decrements its backend's count and then reads `waiting`. A connection that joins
//! the queue increments `waiting` and then reads the count. At least one of them sees the other.
//!
//! A connection that may use only some backends waits with a [`Subset`] of one backend set, and
//! gets no slot from another set. When the set changes, its dial is woken and recomputes the
//! subset. Such a connection does not block later ones that may use other backends.
//!
//! When a reload replaces the pool, each waiter is notified. It keeps its queue entry and dials the
//! new pool under the current rule. Later waiters are held back until it has done so.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use super::backend::{Lease, PlaceObserver};
use super::backend_set::BackendSet;
use super::selection_order::PlaceResult;
use super::subset::Subset;
use crate::balance::PickSeed;
use crate::base::{View, time};
use crate::traffic::Turnover;

/// A rule's queue. All its backends share it, and it persists across reloads.
pub(super) type SharedQueue = Arc<Queue>;

/// See [`SharedQueue`].
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: AtomicU32,
    /// One waiter is requesting permits from the cluster on behalf of all.
    requesting: AtomicBool,
    /// Notified when a backend set changes.
    changed: Notify,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    next_id: u64,
    waiters: VecDeque<Waiter>,
    /// Pools of lower generations have been replaced.
    generation: u64,
    turnover: Turnover,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    since: Instant,
    request: PlaceRequest,
    /// `None` while the waiter is moving from a replaced pool to the new one.
    reply: Option<oneshot::Sender<QueueReply>>,
}

/// The slots that a waiter can accept.
#[derive(Debug)]
pub(super) struct PlaceRequest {
    /// The generation of the dialed pool. Two pools can share the queue after a reload.
    pub(super) generation: u64,
    pub(super) view: View<BackendSet>,
    pub(super) pick: PickSeed,
    /// Backends that were already tried.
    pub(super) failed: Box<[SocketAddr]>,
    /// The allowed backends of one backend set; `None` allows all.
    pub(super) subset: Option<Subset>,
    /// Whether the waiter moves to a replacement pool.
    pub(super) outlives_pool: bool,
}

#[derive(Debug)]
pub(super) enum QueueReply {
    Lease(Lease),
    /// The waiter must dial the replacement pool.
    PoolReplaced,
}

#[derive(Debug)]
pub(super) struct QueueFull {
    /// Waiters differ in their allowed backends, so a slot may be free although the queue is full.
    pub(super) mixed: bool,
}

/// A connection's position in the queue, removed on drop.
#[derive(Debug)]
pub(crate) struct QueueEntry {
    queue: SharedQueue,
    id: u64,
    pub(super) since: Instant,
    /// When the wait times out.
    pub(super) until: Instant,
    reply: oneshot::Receiver<QueueReply>,
}

impl Queue {
    /// The number of queued connections.
    pub(super) fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::SeqCst)
    }

    /// When the longest waiter joined.
    pub(super) fn oldest(&self) -> Option<Instant> {
        if self.waiting() == 0 {
            return None;
        }
        self.state.lock().waiters.iter().map(|waiter| waiter.since).min()
    }

    /// Joins the queue from `since` until `until`, if it has fewer than `size` waiters. A slot that
    /// is already free is handed over immediately.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        size: u32,
        Range { start: since, end: until }: Range<Instant>,
        request: PlaceRequest,
    ) -> Result<QueueEntry, QueueFull> {
        let (sender, reply) = oneshot::channel();
        let id = {
            let mut state = self.state.lock();
            if state.waiters.len() as u64 >= u64::from(size) {
                let others = || state.waiters.iter().any(|waiter| waiter.request.subset.is_some());
                return Err(QueueFull { mixed: request.subset.is_some() || others() });
            }
            let id = state.next_id;
            state.next_id += 1;
            state.waiters.push_back(Waiter { id, since, request, reply: Some(sender) });
            self.waiting.fetch_add(1, Ordering::SeqCst);
            // The pool may have been replaced since the dial started.
            state.notify_replaced();
            id
        };
        let entry = QueueEntry { queue: Arc::clone(self), id, since, until, reply };
        self.serve();
        Ok(entry)
    }

    /// The estimated number of seconds until a new client would be served.
    pub(super) fn retry_after(&self) -> u32 {
        let state = self.state.lock();
        state.turnover.seconds_for(state.waiters.len() as u32 + 1, time::now())
    }

    /// Notifies the waiters that the pool of `generation` was replaced.
    pub(super) fn pool_replaced(&self, generation: u64) {
        let mut state = self.state.lock();
        state.generation = state.generation.max(generation + 1);
        state.notify_replaced();
    }

    /// Serves the queue and wakes filtered waiters after a backend set has changed.
    pub(super) fn set_changed(&self) {
        self.place_freed();
        self.changed.notify_waiters();
    }

    /// Resolves at the next change of a backend set, even if it is first polled after that change.
    pub(super) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Hands out the free slots in queue order.
    pub(super) fn serve(&self) {
        // Undelivered leases are dropped outside the lock, because dropping one calls this again.
        let mut untaken = Vec::new();
        loop {
            let mut state = self.state.lock();
            let mut full: Vec<(u64, usize)> = Vec::new();
            let mut index = 0;
            while let Some(waiter) = state.waiters.get(index) {
                if waiter.reply.is_none() {
                    break;
                }
                let order = waiter.request.order_id();
                if full.contains(&order) {
                    index += 1;
                    continue;
                }
                let Some(lease) = waiter.request.find_place() else {
                    // A waiter that excludes failed backends says nothing about later waiters.
                    if waiter.request.failed.is_empty() {
                        full.push(order);
                    }
                    index += 1;
                    continue;
                };
                if let Some(Waiter { reply: Some(reply), .. }) = state.waiters.remove(index) {
                    self.waiting.fetch_sub(1, Ordering::SeqCst);
                    state.turnover.served(time::now());
                    // Sending fails if the dial was just cancelled.
                    untaken.extend(reply.send(QueueReply::Lease(lease)).err());
                }
            }
            drop(state);
            if untaken.is_empty() {
                return;
            }
            untaken.clear();
        }
    }

    /// Claims the job of requesting permits for all waiters with the same allowed backends. Returns
    /// `None` while another waiter has it.
    pub(super) fn begin_request<'a>(
        &'a self,
        subset: Option<&'a Subset>,
    ) -> Option<RequestGuard<'a>> {
        let requesting = subset.and_then(Subset::requesting).unwrap_or(&self.requesting);
        (!requesting.swap(true, Ordering::Relaxed)).then_some(RequestGuard(requesting))
    }

    fn leave(&self, id: u64) {
        let left = {
            let mut state = self.state.lock();
            let found = state.waiters.iter().position(|waiter| waiter.id == id);
            let left = found.and_then(|index| state.waiters.remove(index));
            if left.is_some() {
                self.waiting.fetch_sub(1, Ordering::SeqCst);
            }
            left
        };
        // Later waiters may have been held back while it moved to a new pool.
        if left.is_some_and(|waiter| waiter.reply.is_none()) {
            self.serve();
        }
    }
}

impl PlaceObserver for Queue {
    fn place_freed(&self) {
        if self.waiting() > 0 {
            self.serve();
        }
    }
}

impl QueueState {
    fn find(&mut self, id: u64) -> Option<&mut Waiter> {
        self.waiters.iter_mut().find(|waiter| waiter.id == id)
    }

    /// Notifies the waiters whose pool was replaced.
    fn notify_replaced(&mut self) {
        for waiter in &mut self.waiters {
            if waiter.request.outlives_pool
                && waiter.request.generation < self.generation
                && let Some(reply) = waiter.reply.take()
            {
                // Sending fails if the waiter is about to leave.
                let _ = reply.send(QueueReply::PoolReplaced);
            }
        }
    }
}

impl PlaceRequest {
    /// Equal for all requests that select from the same order.
    fn order_id(&self) -> (u64, usize) {
        (self.generation, self.subset.as_ref().map_or(0, Subset::id))
    }

    /// Takes a free slot at an allowed backend.
    fn find_place(&self) -> Option<Lease> {
        let set = self.view.load();
        // A subset of an older set gets nothing. Its dial has been woken and will recompute it.
        let order = set.order_of(self.subset.as_ref())?;
        match order.places(self.pick).next(&self.failed) {
            PlaceResult::Place(lease) => Some(lease),
            PlaceResult::Full | PlaceResult::Exhausted => None,
        }
    }
}

/// Marks a permit request as in progress until it is dropped.
pub(super) struct RequestGuard<'a>(&'a AtomicBool);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl QueueEntry {
    /// Continues to wait with a `request` to the replacement pool.
    pub(super) fn renew(&mut self, request: PlaceRequest) {
        let (sender, reply) = oneshot::channel();
        {
            let mut state = self.queue.state.lock();
            if let Some(waiter) = state.find(self.id) {
                (waiter.request, waiter.reply) = (request, Some(sender));
            }
            state.notify_replaced();
        }
        self.reply = reply;
        self.queue.serve();
    }

    /// Replaces the allowed backends.
    pub(super) fn set_subset(&self, subset: Subset) {
        if let Some(waiter) = self.queue.state.lock().find(self.id) {
            waiter.request.subset = Some(subset);
        }
        self.queue.serve();
    }

    /// Waits for the reply. If the entry is dropped just as a lease arrives, that lease is dropped
    /// too and its slot goes to the next waiter.
    pub(super) async fn reply(&mut self) -> Option<QueueReply> {
        (&mut self.reply).await.ok()
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.queue.leave(self.id);
    }
}
