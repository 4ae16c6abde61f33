//! Keeps trying to connect while the backends may be restarting or busy.

use std::sync::Arc;

use tidegate_http::transport::message_stream::MessageStream;
use tokio::time::timeout_at;

use super::caller::Caller;
use super::state::{AttemptError, Fetch};
use crate::outcome::Reason;
use crate::upstream::{AcquiredConnection, FailedRound, Pool};

/// The first pool of a round whose backends were unreachable but may be restarting.
pub(super) type Restarting = Option<(Arc<Pool>, FailedRound)>;

impl<C: Caller> Fetch<'_, C> {
    /// Whether the request may wait for a restart. It waits only once, and not if an earlier attempt
    /// has left a response.
    pub(super) fn may_wait_for_restart(&self) -> bool {
        !self.has_waited && self.parked.is_empty() && self.caller.waits_for_restart()
    }

    /// Repeats the connection attempts after a first round that failed with `error`. The first
    /// `excluded_count` backends in `tried` are those of earlier attempts, and stay excluded.
    pub(super) async fn wait_for_restart(
        &mut self,
        mut error: AttemptError,
        (pool, mut failed): (Arc<Pool>, FailedRound),
        excluded_count: usize,
    ) -> Result<AcquiredConnection, AttemptError> {
        let Some(mut waiter) = pool.start_waiting(failed) else { return Err(error) };
        self.has_waited = true;
        while !self.is_past_deadline()
            && waiter.round_failed(failed, || self.take_budget_for_resend())
        {
            self.pause(waiter.pause()).await?;
            self.tried.truncate(excluded_count);
            let pool = self.caller.follow_reload().unwrap_or_else(|| Arc::clone(self.pool));
            let mut restarting = None;
            let result = self.try_all_pools(&pool, None, &mut restarting).await;
            match (result, restarting) {
                (Err(latest @ AttemptError::Backend(_)), Some((_, round))) => {
                    (error, failed) = (latest, round);
                }
                // The backend may be back, and only need to pass its health checks.
                (Err(AttemptError::Backend(latest)), None)
                    if latest.has_reason(Reason::NoBackend) => {}
                (result, _) => return result,
            }
        }
        Err(error)
    }

    /// Awaits `pause`. The request's deadline ends it early, so that the following round reports it.
    async fn pause(&self, pause: impl Future<Output = ()>) -> Result<(), AttemptError> {
        let deadline = self.caller.request().timeouts.deadline();
        let pause = async {
            match deadline {
                Some(deadline) => _ = timeout_at(deadline.into(), pause).await,
                None => pause.await,
            }
        };
        match self.caller.client().map(MessageStream::watch) {
            Some(client) => {
                client.run_until_disconnect(pause).await.ok_or(AttemptError::ClientGone)
            }
            None => {
                pause.await;
                Ok(())
            }
        }
    }
}
