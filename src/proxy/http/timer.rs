//! The single timer of a connection or stream, which serves each of its deadlines in turn.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::time::{Sleep, sleep_until};

/// A movable deadline. Postponing it costs nothing: when the timer fires too early, it is reset to
/// the remaining time.
#[derive(Debug)]
pub(super) struct Timer {
    sleep: Pin<Box<Sleep>>,
    at: Instant,
    /// The timer holds the waker of the task that polls it.
    armed: bool,
}

impl Timer {
    pub(super) fn new(at: Instant) -> Self {
        Timer { sleep: Box::pin(sleep_until(at.into())), at, armed: false }
    }

    /// Prepares the timer for another task, with a new deadline.
    pub(super) fn reuse(mut self, at: Instant) -> Self {
        self.set(at);
        self.armed = false;
        self
    }

    /// Sets the deadline.
    pub(super) fn set(&mut self, at: Instant) {
        self.at = at;
        if at < self.sleep.deadline().into_std() {
            self.sleep.as_mut().reset(at.into());
            self.armed = false;
        }
    }

    /// Ready when the deadline has passed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.armed, true) && !self.sleep.is_elapsed() {
            return Poll::Pending;
        }
        loop {
            ready!(self.sleep.as_mut().poll(cx));
            if self.at <= self.sleep.deadline().into_std() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(self.at.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_deadline_applies_however_it_was_moved() {
        let started = tokio::time::Instant::now().into_std();
        let at = |seconds| started + Duration::from_secs(seconds);
        let mut timer = Timer::new(at(10));
        assert!(poll_fn(|cx| Poll::Ready(timer.poll(cx).is_pending())).await);
        for (moves, due) in [(&[5][..], 5), (&[60, 20], 20), (&[90, 30, 40], 40)] {
            moves.iter().for_each(|seconds| timer.set(at(*seconds)));
            poll_fn(|cx| timer.poll(cx)).await;
            assert_eq!(started.elapsed_since_start(), Duration::from_secs(due));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reused_timer_wakes_its_new_task() {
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
