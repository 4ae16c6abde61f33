//! Limits how many health checks a node starts at the same time.
//!
//! Thousands of checks that start together exhaust file descriptors and wait for each other's CPU
//! time until they time out, which would mark healthy backends down.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum number of checks that hold a slot.
pub(super) const SLOTS: usize = 128;
/// A slower check continues without its slot, so that unresponsive backends cannot block the checks
/// of other backends.
const MAX_HOLD: Duration = Duration::from_millis(10);

/// The slots that the health checks of all pools of a node share.
#[derive(Clone, Debug)]
pub struct CheckSlots(Arc<Semaphore>);

impl Default for CheckSlots {
    fn default() -> Self {
        CheckSlots(Arc::new(Semaphore::new(SLOTS)))
    }
}

impl CheckSlots {
    /// Waits for a slot in FIFO order, and then runs the check that `start` returns.
    pub(super) async fn run<F: Future>(&self, start: impl FnOnce() -> F) -> F::Output {
        let slot = self.0.acquire().await;
        // A check needs several kilobytes, which an idle or waiting checker must not reserve.
        let mut check = Box::pin(start());
        if let Ok(output) = timeout(MAX_HOLD, &mut check).await {
            return output;
        }
        drop(slot);
        check.await
    }
}
