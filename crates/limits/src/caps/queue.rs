//! A bounded FIFO queue for requests that exceed a concurrency limit.
//!
//! A released permit wakes the first waiter, which then tries to acquire it. As in
//! `proxy::upstream::waiting::queue`, ordering prevents lost wakeups without a lock on the common path. A releaser
//! decrements the permit count and then reads `waiting`, while a waiter increments `waiting` and
//! then tries to acquire. At least one of them sees the other's write.
//!
//! The queue persists across reloads together with the connection counts, so waiters keep their
//! position when the limit changes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::permits::SharedCap;
use super::permits::waitlist::{PermitQueue, Rank, Waiters};
use crate::turnover::Turnover;

/// Settings for queuing requests that wait for a permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CapQueuePlan {
    /// Maximum number of queued requests. Zero disables the queue.
    pub size: u32,
    /// Maximum time in the queue.
    pub timeout: Duration,
}

/// The requests that are waiting for a permit.
#[derive(Debug, Default)]
pub(super) struct CapQueue {
    waiting: AtomicU32,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    next_id: u64,
    waiters: VecDeque<Waiter>,
    turnover: Turnover,
    /// The permits that the waiters need, if the limit is cluster-wide.
    shared_cap: Weak<SharedCap>,
    /// The queue itself, which `shared_cap` notifies of granted permits.
    queue: Weak<CapQueue>,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    enqueued_at: Instant,
    /// Whether this waiter should try to acquire a permit once it is first.
    notified: bool,
    waker: Option<Waker>,
}

/// A position in the queue. Dropping it leaves the queue.
#[derive(Debug)]
#[must_use = "dropping this leaves the queue"]
pub struct CapQueueEntry {
    queue: Arc<CapQueue>,
    id: u64,
}

impl CapQueue {
    /// Returns the number of queued requests.
    pub(super) fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Returns the time at which the first waiter joined.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.state.lock().waiters.front().map(|waiter| waiter.enqueued_at)
    }

    /// Sets the cluster-wide permits that the waiters need, which a reload can replace.
    pub(super) fn wait_for(self: &Arc<Self>, shared_cap: Option<&Arc<SharedCap>>) {
        let shared_cap = shared_cap.map_or_else(Weak::new, Arc::downgrade);
        let mut state = self.state.lock();
        if state.shared_cap.ptr_eq(&shared_cap) {
            return;
        }
        if let Some(previous) = state.shared_cap.upgrade() {
            previous.set_waiters(state.queue.clone(), None);
        }
        state.shared_cap = shared_cap;
        state.queue = Arc::downgrade(self);
    }

    /// Joins the queue, or returns `None` if it already has `size` waiters.
    pub(super) fn enter(
        self: &Arc<Self>,
        size: u32,
        enqueued_at: Instant,
    ) -> Option<CapQueueEntry> {
        let mut state = self.state.lock();
        if state.waiters.len() as u64 >= u64::from(size) {
            return None;
        }
        let id = state.next_id;
        state.next_id += 1;
        // A new waiter starts as notified, because a permit may have been released just now.
        state.waiters.push_back(Waiter { id, enqueued_at, notified: true, waker: None });
        self.waiting.fetch_add(1, Ordering::SeqCst);
        state.publish_waiters();
        Some(CapQueueEntry { queue: Arc::clone(self), id })
    }

    /// Wakes the first waiter after a permit was released or added.
    pub(super) fn notify_available(&self) {
        if self.waiting() > 0 {
            let mut state = self.state.lock();
            state.publish_waiters();
            state.wake_first();
        }
    }

    /// Returns the `Retry-After` value in seconds for a rejected client.
    pub(super) fn retry_after(&self, now: Instant) -> u32 {
        let state = self.state.lock();
        state.turnover.seconds_for(state.waiters.len() as u32 + 1, now)
    }
}

impl PermitQueue for CapQueue {
    fn permits_added(&self) {
        self.notify_available();
    }
}

impl QueueState {
    /// Publishes the waiters to the cluster, if the limit is cluster-wide.
    fn publish_waiters(&self) {
        let Some(shared_cap) = self.shared_cap.upgrade() else { return };
        // The first waiters are about to take the free permits, so the next permit is not theirs.
        let next = self.waiters.get(shared_cap.free() as usize).or(self.waiters.back());
        let count = self.waiters.len() as u32;
        let waiters = next.map(|next| Waiters { count, best: Rank::fifo(next.enqueued_at) });
        shared_cap.set_waiters(self.queue.clone(), waiters);
    }

    fn wake_first(&mut self) {
        if let Some(first) = self.waiters.front_mut() {
            first.notified = true;
            if let Some(waker) = first.waker.take() {
                waker.wake();
            }
        }
    }
}

impl CapQueueEntry {
    /// Ready when this waiter should try to acquire a permit.
    pub fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.queue.state.lock();
        let is_first = state.waiters.front().is_some_and(|first| first.id == self.id);
        let Some(entry) = state.waiters.iter_mut().find(|waiter| waiter.id == self.id) else {
            return Poll::Ready(());
        };
        if is_first && std::mem::take(&mut entry.notified) {
            return Poll::Ready(());
        }
        if !entry.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            entry.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Leaves the queue after acquiring a permit.
    pub fn served(self, now: Instant) {
        self.queue.state.lock().turnover.served(now);
    }

    pub(super) fn is_in(&self, queue: &Arc<CapQueue>) -> bool {
        Arc::ptr_eq(&self.queue, queue)
    }
}

impl Drop for CapQueueEntry {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        let previous_len = state.waiters.len();
        state.waiters.retain(|waiter| waiter.id != self.id);
        if state.waiters.len() < previous_len {
            self.queue.waiting.fetch_sub(1, Ordering::SeqCst);
        }
        state.publish_waiters();
        // More permits may be free, or this waiter may have been woken without using its turn.
        state.wake_first();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Clears the `woken` flag, polls `entry` once, and returns whether it is that waiter's turn.
    fn poll_is_ready(entry: &mut CapQueueEntry, woken: &Arc<WakeFlag>) -> bool {
        woken.0.store(false, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(woken));
        entry.poll_turn(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn only_the_first_waiter_is_woken() {
        let queue = Arc::new(CapQueue::default());
        let woken = [(); 3].map(|()| Arc::new(WakeFlag::default()));
        let now = Instant::now();
        let mut entries = [0, 1, 2]
            .map(|seconds| Some(queue.enter(3, now + Duration::from_secs(seconds)).unwrap()));
        assert!(queue.enter(3, now).is_none(), "the queue is full");
        assert_eq!(queue.oldest(), Some(now));
        let [first, second, third] = &mut entries;
        // A new waiter tries once immediately.
        assert!(poll_is_ready(first.as_mut().unwrap(), &woken[0]));
        assert!(!poll_is_ready(first.as_mut().unwrap(), &woken[0]));
        assert!(!poll_is_ready(second.as_mut().unwrap(), &woken[1]));
        queue.notify_available();
        assert!(woken[0].0.load(Ordering::Relaxed) && !woken[1].0.load(Ordering::Relaxed));
        assert!(poll_is_ready(first.as_mut().unwrap(), &woken[0]));
        // The middle waiter leaves, then the first.
        drop(second.take());
        assert!(!poll_is_ready(third.as_mut().unwrap(), &woken[2]));
        drop(first.take());
        assert!(
            woken[2].0.load(Ordering::Relaxed) && poll_is_ready(third.as_mut().unwrap(), &woken[2])
        );
        assert_eq!(queue.oldest(), Some(now + Duration::from_secs(2)));
        third.take().unwrap().served(Instant::now());
        assert_eq!((queue.waiting(), queue.oldest()), (0, None));
    }
}
