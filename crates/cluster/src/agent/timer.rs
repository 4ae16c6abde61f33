//! Wakes the agent at its deadlines.
//!
//! Tokio's timer wheel wakes the thread twice for most deadlines that are more than a few milliseconds
//! away, because it first moves the timer to a finer level. Wakeups are most of an idle node's cost.

use std::io;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_net::PreciseTimer;

/// Shorter sleeps use Tokio's timer, which lets the deadlines of one millisecond share a wakeup.
const MIN_PRECISE_SLEEP: Duration = Duration::from_millis(10);

pub(super) struct DeadlineTimer(PreciseTimer);

impl DeadlineTimer {
    /// Must be called inside a Tokio runtime.
    pub(super) fn new() -> io::Result<Self> {
        PreciseTimer::new().map(DeadlineTimer)
    }

    /// This is cancel safe.
    pub(super) async fn sleep_until(&mut self, deadline: Instant) {
        let remaining = deadline.saturating_duration_since(time::now());
        if remaining < MIN_PRECISE_SLEEP || self.0.sleep(remaining).await.is_err() {
            tokio::time::sleep_until(deadline.into()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_sleep_wakes_the_thread_once() {
        let (mut timer, metrics) =
            (DeadlineTimer::new().unwrap(), tokio::runtime::Handle::current().metrics());
        let before = metrics.worker_park_count(0);
        for _ in 0..8 {
            let deadline = time::now() + Duration::from_millis(100);
            timer.sleep_until(deadline).await;
            assert!(time::now() >= deadline);
        }
        assert!(metrics.worker_park_count(0) - before <= 9);
    }
}
