//! Keeps trying to connect a client while the backends may be restarting or busy.

use std::pin::pin;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::retry::RetryPlan;

use crate::listener::client::Authenticated;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::upstream::{DialError, Dialed, FailedRound, WaitingDialError};

impl Authenticated {
    /// Repeats the dial after a `first` round that failed with `error`, and that began at the session
    /// age `age_before_dial`. The earlier rounds count as time spent waiting.
    pub(super) async fn wait_for_restart(
        &mut self,
        record: &mut SessionRecord,
        (mut error, first): (DialError, FailedRound),
        age_before_dial: Duration,
    ) -> Result<Dialed, WaitingDialError> {
        // A proxy in front wants the result of its health check immediately.
        if record.is_health_check {
            return Err(error.into());
        }
        let Some(mut waiter) = self.pool(record).start_waiting(first) else {
            return Err(error.into());
        };
        // Waiting clients must not keep others from their handshakes.
        drop(self.admitted.client.peer.0.handshake.take());
        let mut failed = first;
        loop {
            let budget = self.pool(record).retry_budget();
            if !waiter
                .round_failed(failed, || budget.take(RetryPlan::default().budget, time::now()))
            {
                return Err(error.into());
            }
            let pause = self.client_watch().run_until_disconnect(waiter.pause());
            let paused = record.with_activity(Activity::Waiting, pin!(pause)).await;
            paused.ok_or(WaitingDialError::ClientGone)?;
            if let Some(rule) = record.reloaded_rule(&record.rule) {
                record.rule = rule;
            }
            let waited = record.age().saturating_sub(age_before_dial);
            match self.dial_across_reloads(record).await {
                Ok(dialed) => return Ok(Dialed { queued: dialed.queued + waited, ..dialed }),
                Err(WaitingDialError::Unreachable(latest, round)) => {
                    (error, failed) = (latest, round)
                }
                // The backend may be back, and only need to pass its health checks.
                Err(WaitingDialError::Failed(DialError::NoBackend)) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
