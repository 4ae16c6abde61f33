//! The single timer of a connection or stream, which serves each of its deadlines in turn.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep_until};

/// A movable deadline. Postponing it costs nothing: when the timer fires too early, it is reset to
/// the remaining time.
#[derive(Debug)]
pub struct Timer {
    sleep: Pin<Box<Sleep>>,
    deadline: Instant,
    /// The timer holds the waker of the task that polls it.
    armed: bool,
}

impl Timer {
    /// Creates a timer that fires at `deadline`.
    pub fn new(deadline: Instant) -> Self {
        Timer { sleep: Box::pin(sleep_until(deadline.into())), deadline, armed: false }
    }

    /// Prepares the timer for another task, with a new deadline.
    pub fn reuse(mut self, deadline: Instant) -> Self {
        self.set(deadline);
        self.armed = false;
        self
    }

    /// Sets the deadline.
    #[inline]
    pub fn set(&mut self, deadline: Instant) {
        self.deadline = deadline;
        // A later deadline needs no reset, because `poll_sleep` restarts a timer that fires early.
        if deadline < self.sleep.deadline().into_std() {
            self.sleep.as_mut().reset(deadline.into());
            self.armed = false;
        }
    }

    /// Returns the current deadline.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Ready when the deadline has passed.
    #[inline]
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // An armed timer already has this task's waker, so it needs no poll until it fires.
        if std::mem::replace(&mut self.armed, true) && !self.sleep.is_elapsed() {
            return Poll::Pending;
        }
        self.poll_sleep(cx)
    }

    /// Registers the waker, and restarts a timer that fired before the deadline.
    #[inline(never)]
    fn poll_sleep(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            // With the task's cooperative budget spent, `Sleep` would not register the waker.
            ready!(pin!(unconstrained(self.sleep.as_mut())).poll(cx));
            if self.deadline <= self.sleep.deadline().into_std() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(self.deadline.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timer_fires_although_it_was_first_polled_without_budget() {
        let started = tokio::time::Instant::now();
        let mut timer = Timer::new(started.into_std() + Duration::from_secs(1));
        let expiry = poll_fn(|cx| {
            while started.elapsed().is_zero() && tokio::task::coop::has_budget_remaining() {
                let _ = pin!(tokio::task::coop::consume_budget()).poll(cx);
            }
            timer.poll(cx)
        });
        tokio::time::timeout(Duration::from_secs(5), expiry).await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(2));
    }

    #[tokio::test(start_paused = true)]
    async fn timer_fires_at_last_deadline_set() {
        let started = tokio::time::Instant::now().into_std();
        let after_secs = |seconds| started + Duration::from_secs(seconds);
        let mut timer = Timer::new(after_secs(10));
        assert!(poll_fn(|cx| Poll::Ready(timer.poll(cx).is_pending())).await);
        for (deadlines, expected_secs) in [(&[5][..], 5), (&[60, 20], 20), (&[90, 30, 40], 40)] {
            deadlines.iter().for_each(|seconds| timer.set(after_secs(*seconds)));
            poll_fn(|cx| timer.poll(cx)).await;
            assert_eq!(started.elapsed_since_start(), Duration::from_secs(expected_secs));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reused_timer_wakes_new_task() {
        let started = tokio::time::Instant::now().into_std();
        let mut timer = Timer::new(started + Duration::from_secs(5));
        let first = tokio::spawn(async move {
            assert!(poll_fn(|cx| Poll::Ready(timer.poll(cx).is_pending())).await);
            timer
        });
        let mut timer = first.await.unwrap().reuse(started + Duration::from_secs(7));
        poll_fn(|cx| timer.poll(cx)).await;
        assert_eq!(started.elapsed_since_start(), Duration::from_secs(7));
    }

    trait ElapsedSinceStart {
        fn elapsed_since_start(self) -> Duration;
    }

    impl ElapsedSinceStart for Instant {
        fn elapsed_since_start(self) -> Duration {
            tokio::time::Instant::now().into_std() - self
        }
    }
}
