//! A limit on the time of every exchange of a connection, at hardly any cost: the runtime's timer is
//! set anew only when it runs out, not for each exchange.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep};

use crate::base::time;

/// The limit, and the one timer that watches it.
pub(super) struct Timeout {
    limit: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Timeout {
    pub(super) fn new(limit: Duration) -> Timeout {
        Timeout { limit, timer: Box::pin(sleep(limit)) }
    }

    pub(super) fn limit(&self) -> Duration {
        self.limit
    }

    /// Goes through with `work`, which begins at `now`; `None`: it took too long and was given up.
    pub(super) async fn within<T>(
        &mut self,
        now: Instant,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        let over = now + self.limit;
        poll_fn(|context| {
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }
            // It was set for an earlier exchange, so it never runs out too late.
            while self.timer.as_mut().poll(context).is_ready() {
                if time::now() >= over {
                    return Poll::Ready(None);
                }
                self.timer.as_mut().reset(over.into());
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_takes_too_long_itself_is_given_up() {
        let mut timeout = Timeout::new(Duration::from_millis(40));
        // Together they take longer than one may.
        for _ in 0..4 {
            let short = sleep(Duration::from_millis(15));
            assert_eq!(timeout.within(time::now(), short).await, Some(()));
        }
        let began = time::now();
        assert_eq!(timeout.within(began, std::future::pending::<()>()).await, None);
        assert!(time::now() - began >= Duration::from_millis(40));
        assert_eq!(timeout.within(time::now(), async { 7 }).await, Some(7));
    }
}
