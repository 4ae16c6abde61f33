//! Changes the waker of a session that gives up its task while it is idle.

use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll};

use super::{ConnectionHandle, HAS_WAKER};

impl ConnectionHandle {
    /// Sends the session's wakeups to `cx` from now on. Returns `Ready` if another thread may have
    /// sent one to the previous waker since the session was last polled.
    ///
    /// Wakeups are never sent under the registry's lock, so the new waker may drop the session.
    pub(crate) fn poll_parked(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.slot &= !HAS_WAKER;
        self.store_waker(cx);
        if self.registry.generation.load(SeqCst) == self.generation {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    /// Lets a new task run the parked session. Returns `false` if this was already done.
    pub(crate) fn unpark(&mut self) -> bool {
        let was_parked = self.slot & HAS_WAKER != 0;
        self.slot &= !HAS_WAKER;
        was_parked
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use super::super::ConnectionRegistry;
    use super::*;

    #[test]
    fn wakeup_just_before_parking_is_not_lost() {
        let events: [fn(&ConnectionRegistry); 4] = [
            ConnectionRegistry::wake_all,
            ConnectionRegistry::close_all,
            |registry| assert_eq!(registry.close_clients(|_| true), 1),
            |registry| assert!(registry.close_for_memory(0, |_| Some(1))),
        ];
        let cx = Context::from_waker(Waker::noop());
        for event in events {
            let registry = Arc::new(ConnectionRegistry::default());
            let mut handle = registry.register_socket([10, 0, 0, 1].into(), i32::MAX);
            assert!(handle.poll_parked(&cx).is_pending());
            event(&registry);
            assert!(handle.poll_parked(&cx).is_ready());
            assert!(handle.unpark());
            assert!(!handle.unpark(), "only one task may resume the session");
        }
    }
}
