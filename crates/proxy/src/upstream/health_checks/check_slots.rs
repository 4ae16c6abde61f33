//! Limits how many health checks a node starts at the same time.
//!
//! Thousands of checks that start together exhaust file descriptors and wait for each other's CPU
//! time until they time out, which would mark healthy backends down.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout_at;

/// Maximum number of checks that hold a slot.
pub(in crate::upstream) const SLOTS: usize = 128;
/// A slower check continues without its slot, so that unresponsive backends cannot block the checks
/// of other backends.
const MAX_HOLD: Duration = Duration::from_millis(10);

/// The permits of the running checks with their expiry times, oldest first.
type HeldPermits = Arc<Mutex<VecDeque<(Instant, OwnedSemaphorePermit)>>>;

/// The slots that the health checks of all pools of a node share.
pub(in crate::upstream) struct CheckSlots {
    free: Arc<Semaphore>,
    held: HeldPermits,
}

impl Default for CheckSlots {
    fn default() -> Self {
        CheckSlots { free: Arc::new(Semaphore::new(SLOTS)), held: HeldPermits::default() }
    }
}

impl CheckSlots {
    /// Waits for a free slot. The waiter reclaims expired slots, because a timer in each check would
    /// cost a system call to wake the runtime.
    pub(in crate::upstream) async fn acquire(&self) -> CheckSlot {
        loop {
            let first_expiry = self.held.lock().front().map(|(at, _)| *at);
            let deadline = first_expiry.unwrap_or_else(|| time::now() + MAX_HOLD);
            let acquire = Arc::clone(&self.free).acquire_owned();
            if let Ok(Ok(permit)) = timeout_at(deadline.into(), acquire).await {
                return CheckSlot { permit, held: Arc::clone(&self.held) };
            }
            let now = time::now();
            self.held.lock().retain(|(at, _)| *at > now);
        }
    }
}

/// The permission to start one check.
pub(in crate::upstream) struct CheckSlot {
    permit: OwnedSemaphorePermit,
    held: HeldPermits,
}

impl CheckSlot {
    /// Runs `check`, and releases the slot. The slot of a slow or cancelled check expires after
    /// [`MAX_HOLD`].
    pub(in crate::upstream) async fn run<F: Future>(self, check: F) -> F::Output {
        let expires_at = time::now() + MAX_HOLD;
        self.held.lock().push_back((expires_at, self.permit));
        let output = check.await;
        let mut held = self.held.lock();
        // Permits with the same expiry time are interchangeable.
        if let Some(index) = held.iter().position(|(at, _)| *at == expires_at) {
            drop(held.remove(index));
        }
        output
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn finished_check_releases_its_slot_immediately() {
        let slots = CheckSlots::default();
        let free_during_check =
            slots.acquire().await.run(async { slots.free.available_permits() }).await;
        assert_eq!((free_during_check, slots.free.available_permits()), (SLOTS - 1, SLOTS));
    }
}
