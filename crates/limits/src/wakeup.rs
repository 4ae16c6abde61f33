//! Lets workers wake the cluster agent when there is something to send.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Calls a callback on the first notification, and ignores further ones until it is rearmed.
#[derive(Default)]
pub(super) struct CoalescedWakeup {
    pending: AtomicBool,
    callback: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl CoalescedWakeup {
    /// Sets the callback. Later calls are ignored, because a node has only one agent.
    pub(super) fn set_callback(&self, callback: Box<dyn Fn() + Send + Sync>) {
        let _ = self.callback.set(callback);
    }

    /// Calls the callback, unless it was already notified since the last `rearm`. This and `rearm`
    /// are sequentially consistent, so work that the drain after `rearm` misses always triggers
    /// another call.
    pub(super) fn notify(&self) {
        let was_pending = self.pending.swap(true, Ordering::SeqCst);
        if let (false, Some(callback)) = (was_pending, self.callback.get()) {
            callback();
        }
    }

    /// Call this before draining, so that a notification that the drain might miss wakes the agent
    /// again.
    pub(super) fn rearm(&self) {
        self.pending.swap(false, Ordering::SeqCst);
    }
}

impl fmt::Debug for CoalescedWakeup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoalescedWakeup").field("pending", &self.pending).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn notifications_are_coalesced_until_rearmed() {
        let (wakeup, woken) = (CoalescedWakeup::default(), Arc::new(AtomicUsize::new(0)));
        wakeup.notify();
        wakeup.rearm();
        let count = Arc::clone(&woken);
        wakeup.set_callback(Box::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
        }));
        for times in 1..=3 {
            wakeup.notify();
            wakeup.notify();
            assert_eq!(woken.load(Ordering::Relaxed), times);
            wakeup.rearm();
        }
    }
}
