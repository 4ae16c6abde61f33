//! The queue before a cap on requests at once: bounded, first come first served.
//!
//! A permit that comes back is no permit for whoever asks next: the first in the queue is told, and
//! tries. As in `upstream::queue` two counters keep that from being lost without a lock on the usual
//! path: who gives a permit back lowers the count of permits and then reads `waiting`, who joins the
//! queue raises `waiting` and then tries. One of the two sees the other.
//!
//! It lives as long as the connections under the cap are counted, over reloads: who waits keeps the
//! place when the cap changes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::traffic::turnover::Turnover;

/// A bounded wait for a permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CapQueuePlan {
    /// Requests that may wait at once; 0: none.
    pub size: u32,
    /// Longest wait.
    pub timeout: Duration,
}

/// See the module.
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
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    since: Instant,
    /// There may be a permit for it, once it is the first.
    due: bool,
    waker: Option<Waker>,
}

/// A place in the queue, which is left on drop.
#[derive(Debug)]
#[must_use = "dropping this leaves the queue"]
pub struct CapQueueEntry {
    queue: Arc<CapQueue>,
    id: u64,
}

impl CapQueue {
    /// Requests that wait.
    pub(super) fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Since when the first one waits.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.state.lock().waiters.front().map(|waiter| waiter.since)
    }

    /// Behind at most `size` - 1 others; `None`: it is full.
    pub(super) fn enter(self: &Arc<Self>, size: u32, since: Instant) -> Option<CapQueueEntry> {
        let mut state = self.state.lock();
        if state.waiters.len() as u64 >= u64::from(size) {
            return None;
        }
        let id = state.next_id;
        state.next_id += 1;
        state.waiters.push_back(Waiter { id, since, due: true, waker: None });
        self.waiting.fetch_add(1, Ordering::SeqCst);
        Some(CapQueueEntry { queue: Arc::clone(self), id })
    }

    /// A permit came back, or there are more.
    pub(super) fn freed(&self) {
        if self.waiting() > 0 {
            self.state.lock().tell_first();
        }
    }

    /// Seconds after which one who finds no room is to come again.
    pub(super) fn retry_after(&self, now: Instant) -> u32 {
        let state = self.state.lock();
        state.turnover.seconds_for(state.waiters.len() as u32 + 1, now)
    }
}

impl QueueState {
    fn tell_first(&mut self) {
        if let Some(first) = self.waiters.front_mut() {
            first.due = true;
            if let Some(waker) = first.waker.take() {
                waker.wake();
            }
        }
    }
}

impl CapQueueEntry {
    /// Ready when it is its turn to try for a permit.
    pub fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.queue.state.lock();
        let is_first = state.waiters.front().is_some_and(|first| first.id == self.id);
        let Some(own) = state.waiters.iter_mut().find(|waiter| waiter.id == self.id) else {
            return Poll::Ready(());
        };
        if is_first && std::mem::take(&mut own.due) {
            return Poll::Ready(());
        }
        if !own.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            own.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// It got its permit.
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
        let before = state.waiters.len();
        state.waiters.retain(|waiter| waiter.id != self.id);
        if state.waiters.len() < before {
            self.queue.waiting.fetch_sub(1, Ordering::SeqCst);
        }
        // There may be more than one permit, or this one was told and did not try.
        state.tell_first();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn is_due(entry: &mut CapQueueEntry, woken: &Arc<Woken>) -> bool {
        woken.0.store(false, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(woken));
        entry.poll_turn(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn the_first_is_told_and_the_next_when_it_leaves() {
        let queue = Arc::new(CapQueue::default());
        let woken = [(); 3].map(|()| Arc::new(Woken::default()));
        let now = Instant::now();
        let mut entries =
            [0, 1, 2].map(|after| Some(queue.enter(3, now + Duration::from_secs(after)).unwrap()));
        assert!(queue.enter(3, now).is_none(), "it is full");
        assert_eq!(queue.oldest(), Some(now));
        let [first, second, third] = &mut entries;
        // It tries once when it comes.
        assert!(is_due(first.as_mut().unwrap(), &woken[0]));
        assert!(!is_due(first.as_mut().unwrap(), &woken[0]));
        assert!(!is_due(second.as_mut().unwrap(), &woken[1]));
        queue.freed();
        assert!(woken[0].0.load(Ordering::Relaxed) && !woken[1].0.load(Ordering::Relaxed));
        assert!(is_due(first.as_mut().unwrap(), &woken[0]));
        // One in the middle leaves, and then the first.
        drop(second.take());
        assert!(!is_due(third.as_mut().unwrap(), &woken[2]));
        drop(first.take());
        assert!(woken[2].0.load(Ordering::Relaxed) && is_due(third.as_mut().unwrap(), &woken[2]));
        assert_eq!(queue.oldest(), Some(now + Duration::from_secs(2)));
        third.take().unwrap().served(Instant::now());
        assert_eq!((queue.waiting(), queue.oldest()), (0, None));
    }
}
