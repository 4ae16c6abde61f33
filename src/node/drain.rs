//! Draining, in order: the node is not ready any more for peers and for balancers in front of it,
//! connections are accepted a little longer, listeners close, live connections get their time, the
//! node leaves its cluster.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::instance::Node;
use crate::base::Draining;
use crate::base::events::EventKind;

/// Longest wait for answers of the admin listener that are under way at the end.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// How a drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drained {
    /// Every connection ended by itself.
    Whole,
    /// This many were cut when their time was over.
    Cut(u64),
}

impl Node {
    /// Drains and leaves; the node carries nothing afterwards. Takes at most `drain_delay` +
    /// `shutdown_timeout` + what leaving the cluster takes (about 2 s).
    pub async fn drain(&self) -> Drained {
        let plan = self.plan();
        let live = self.workers.live();
        let text = format!("{} is shutting down and draining {live} connections", self.name);
        self.tell(EventKind::NodeStopping, text);
        self.events.lock().end();
        let followed = self.draining.receiver_count() > 0;
        self.draining.send_replace(true);
        if let Some(cluster) = &self.cluster {
            cluster.leaving();
        }
        tracing::info!(
            drain_delay_s = plan.drain_delay.as_secs_f64(),
            connections = live,
            "draining: marked as not ready"
        );
        sleep(plan.drain_delay).await;

        self.listeners.lock().await.close_all(&self.workers).await;
        self.drain.advance(Draining::Started);
        tracing::info!(
            shutdown_timeout_s = plan.shutdown_timeout.as_secs_f64(),
            connections = self.workers.live(),
            "listeners closed: waiting for open connections"
        );
        let drained = self.wait_for_connections(plan.shutdown_timeout).await;

        if let Some(cluster) = &self.cluster {
            cluster.leave().await;
        }
        self.drain.advance(Draining::Over);
        if followed {
            self.end_admin().await;
        }
        match drained {
            Drained::Whole => tracing::info!("drained: all connections finished"),
            Drained::Cut(cut) => tracing::warn!(cut, "drained: shutdown timeout reached, remaining connections closed"),
        }
        drained
    }

    /// Waits until those who followed the events have their last answer.
    async fn end_admin(&self) {
        let mut listeners = std::mem::take(&mut *self.admin.lock());
        let ended = async {
            for listener in &mut listeners {
                let _ = listener.await;
            }
        };
        if timeout(LAST_ANSWERS, ended).await.is_err() {
            listeners.iter().for_each(JoinHandle::abort);
        }
    }

    async fn wait_for_connections(&self, deadline: Duration) -> Drained {
        if timeout(deadline, self.workers.idle()).await.is_ok() {
            return Drained::Whole;
        }
        let cut = self.workers.live();
        self.workers.cut();
        // Cutting takes each worker one turn; a worker that cannot must not hold up the end.
        let _ = timeout(Duration::from_secs(1), self.workers.idle()).await;
        Drained::Cut(cut)
    }
}
