//! Graceful shutdown. The node reports that it is not ready, keeps accepting for `drain_delay`,
//! closes its listeners, waits for open connections, and leaves the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_admin::caller;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{Draining, time};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::instance::Node;
use crate::services::Drain;

const LOG_TARGET: &str = "tidegate::node::drain";

/// Maximum wait for in-flight admin responses at the end of a shutdown.
const ADMIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for connections to close after they were cut, and for old processes to exit.
const CUT_TIMEOUT: Duration = Duration::from_secs(1);

/// How a drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainOutcome {
    /// Every connection finished in time.
    Complete,
    /// This many connections were closed at the shutdown timeout.
    TimedOut(u64),
}

impl Node {
    /// Shuts the node down gracefully. Takes at most `drain_delay` plus `shutdown_timeout`, plus
    /// about 2 s to leave the cluster, and the time to release its floating IPs.
    pub fn drain<'a>(self: &'a Arc<Self>) -> BoxFuture<'a, DrainOutcome> {
        // The box keeps other crates from compiling the future again.
        Box::pin(self.run_drain())
    }

    async fn run_drain(self: &Arc<Self>) -> DrainOutcome {
        let plan = self.plan();
        let live = self.open_connections();
        let text = format!("{} is shutting down and draining {live} connections", self.name);
        let client = self.leave_caller.get().copied();
        caller::sync_scope(client, || self.emit_event(EventKind::NodeStopping, text));
        self.events.lock().stop_holding_back();
        let has_event_followers = self.draining.receiver_count() > 0;
        self.draining.send_replace(true);
        if let Some(cluster) = &self.cluster {
            cluster.announce_leaving();
        }
        tracing::info!(
            target: LOG_TARGET, drain_delay_s = plan.drain_delay.as_secs_f64(),
            connections = live,
            "draining: marked as not ready"
        );
        tokio::join!(self.services.drain(self, Drain::Announced), sleep(plan.drain_delay));

        self.listeners.lock().await.close_all(&self.workers).await;
        self.drain.advance(Draining::Started);
        self.upgrade.old_processes.stop(plan.shutdown_timeout);
        tracing::info!(
            target: LOG_TARGET, shutdown_timeout_s = plan.shutdown_timeout.as_secs_f64(),
            connections = self.workers.live(),
            "listeners closed: waiting for open connections"
        );
        let closed_at = time::now();
        let (outcome, ()) = tokio::join!(
            self.wait_for_connections(plan.shutdown_timeout),
            self.services.drain(self, Drain::Closed)
        );
        let remaining_timeout = plan.shutdown_timeout.saturating_sub(time::now() - closed_at);
        self.services.drain(self, Drain::Idle { remaining_timeout }).await;

        if let Some(cluster) = &self.cluster {
            cluster.leave().await;
        }
        self.drain.advance(Draining::Over);
        self.admin_drain.advance(Draining::Over);
        if has_event_followers {
            self.wait_for_admin_shutdown().await;
        }
        match outcome {
            DrainOutcome::Complete => {
                tracing::info!(target: LOG_TARGET, "drained: all connections finished")
            }
            DrainOutcome::TimedOut(cut) => tracing::warn!(
                target: LOG_TARGET, cut,
                "drained: shutdown timeout reached, remaining connections closed"
            ),
        }
        outcome
    }

    /// Waits until the admin servers have sent their last responses.
    pub(super) async fn wait_for_admin_shutdown(&self) {
        let mut listeners = std::mem::take(&mut *self.admin_tasks.lock());
        let all_stopped = async {
            for listener in &mut listeners {
                let _ = listener.await;
            }
        };
        if timeout(ADMIN_SHUTDOWN_TIMEOUT, all_stopped).await.is_err() {
            listeners.iter().for_each(JoinHandle::abort);
        }
    }

    /// Waits for open connections to finish, and closes those that remain after `shutdown_timeout`.
    async fn wait_for_connections(&self, shutdown_timeout: Duration) -> DrainOutcome {
        let old_processes = &self.upgrade.old_processes;
        let finished = async { tokio::join!(self.workers.idle(), old_processes.all_exited()) };
        if timeout(shutdown_timeout, finished).await.is_ok() {
            return DrainOutcome::Complete;
        }
        let remaining = old_processes.connections() + self.close_remaining_connections().await;
        let _ = timeout(CUT_TIMEOUT, old_processes.all_exited()).await;
        DrainOutcome::TimedOut(remaining)
    }

    /// Closes all connections of this process, and returns their number.
    pub(super) async fn close_remaining_connections(&self) -> u64 {
        let remaining = self.workers.live();
        self.workers.cut();
        // A stuck worker must not block the shutdown.
        let _ = timeout(CUT_TIMEOUT, self.workers.idle()).await;
        remaining
    }
}
