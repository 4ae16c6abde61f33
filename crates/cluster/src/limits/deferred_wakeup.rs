//! Wakes the gossip agent once for all the work that a worker has queued in one iteration of its
//! event loop.
//!
//! The agent has a higher priority or a CPU of its own, so it runs as soon as it is woken. An
//! immediate wakeup would make it send one datagram for each request.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::sync::Notify;
use tokio::task::yield_now;

/// The agent's side of the wakeup.
#[derive(Debug, Default)]
pub(crate) struct WorkSignal {
    has_work: AtomicBool,
    notify: Notify,
}

impl WorkSignal {
    /// Returns a waker that takes effect when the calling thread has run its ready tasks. Outside a
    /// Tokio runtime, it takes effect immediately.
    pub(crate) fn deferred_waker(self: &Arc<Self>) -> Waker {
        Arc::new(Deferred { signal: Arc::clone(self), waker: Arc::clone(self).into() }).into()
    }

    /// Cancels the wakeups that are still deferred. Call it before taking the queued work.
    pub(crate) fn clear(&self) {
        self.has_work.swap(false, Ordering::SeqCst);
    }

    /// Wakes the agent without a delay.
    pub(crate) fn notify_now(&self) {
        self.notify.notify_one();
    }

    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Wake for WorkSignal {
    fn wake(self: Arc<Self>) {
        if self.has_work.swap(false, Ordering::SeqCst) {
            self.notify_now();
        }
    }
}

struct Deferred {
    signal: Arc<WorkSignal>,
    waker: Waker,
}

impl Wake for Deferred {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.signal.has_work.store(true, Ordering::SeqCst);
        // The first poll hands the waker to the scheduler, which wakes it before it next sleeps, or
        // after a bounded number of tasks.
        let _ = pin!(yield_now()).poll(&mut Context::from_waker(&self.waker));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_notified(signal: &WorkSignal) -> bool {
        pin!(signal.notified()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn agent_is_woken_once_after_all_ready_tasks() {
        let signal = Arc::new(WorkSignal::default());
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..10 {
            let signal = Arc::clone(&signal);
            tasks.spawn(async move {
                signal.deferred_waker().wake();
                is_notified(&signal)
            });
        }
        assert_eq!(tasks.join_all().await, [false; 10]);
        yield_now().await;
        assert!(is_notified(&signal));
        assert!(!is_notified(&signal));
    }

    #[test]
    fn thread_without_a_runtime_wakes_the_agent_immediately() {
        let signal = Arc::new(WorkSignal::default());
        signal.deferred_waker().wake();
        assert!(is_notified(&signal));
    }
}
