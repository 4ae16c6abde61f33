//! Bandwidth limiting for one direction: check before a read, charge after it, and wait if needed.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use tidegate_base::common::time;
use tidegate_base::pacing::Pacer;

/// The limits on one direction: the client's limits from the rule and the route, and the backend's
/// limit.
pub type Pacers<'a> = [Option<&'a Pacer>; 3];

/// The pacers of one direction and the timer for their delay.
pub(super) struct Throttle<'a> {
    pacers: Pacers<'a>,
    /// After a wait, the next read proceeds without another check. Otherwise, connections that
    /// share a pacer could starve each other.
    waiting: bool,
    timer: Pin<Box<Sleep>>,
}

impl<'a> Throttle<'a> {
    /// Returns `None` if there are no pacers.
    pub(super) fn new(pacers: Pacers<'a>) -> Option<Self> {
        pacers.iter().flatten().next()?;
        Some(Throttle { pacers, waiting: false, timer: Box::pin(sleep(Duration::ZERO)) })
    }

    /// Waits until a read is allowed, and returns its maximum size.
    pub(super) fn poll_read_quota(
        &mut self,
        cx: &mut Context<'_>,
        active: &mut bool,
    ) -> Poll<usize> {
        loop {
            if self.waiting {
                // The proxy causes this delay, so it must not count toward the idle timeout.
                *active = true;
                ready!(self.timer.as_mut().poll(cx));
                self.waiting = false;
                return Poll::Ready(self.max_read_size());
            }
            let now = time::now();
            match self.pacers.iter().flatten().map(|pacer| pacer.wait(now)).max() {
                None | Some(Duration::ZERO) => return Poll::Ready(self.max_read_size()),
                Some(wait) => self.wait(wait),
            }
        }
    }

    /// Returns the maximum read size. It is not cached, because a cluster-wide rate can change.
    fn max_read_size(&self) -> usize {
        self.pacers.iter().flatten().map(|pacer| pacer.quantum()).min().unwrap_or(1).max(1)
    }

    /// Counts `bytes` against every bandwidth limit, and delays the next read if one is exceeded.
    pub(super) fn charge(&mut self, bytes: usize) {
        let now = time::now();
        let wait = self.pacers.iter().flatten().map(|pacer| pacer.charge(bytes, now)).max();
        if let Some(wait) = wait
            && !wait.is_zero()
        {
            self.wait(wait);
        }
    }

    /// Arms the timer, so that the next read is delayed.
    fn wait(&mut self, wait: Duration) {
        self.timer.as_mut().reset((time::now() + wait).into());
        self.waiting = true;
    }
}
