//! Graceful shutdown. The node reports that it is not ready, keeps accepting for `drain_delay`,
//! closes its listeners, waits for open connections, and leaves the cluster.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api::connections::{ConnectionFilter, ConnectionQuery};
use tidegate_admin::caller;
use tidegate_base::common::drain::DrainSignal;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{Draining, time};
use tidegate_proxy::{ConnectionOrder, Workers};
use tokio::time::{sleep, timeout};

use super::requests::RunRequests;
use super::upgrade::{OldProcesses, ProcessGroup};
use crate::admin::connections::LiveConnections;
use crate::admin::servers::AdminServers;
use crate::events::EventRing;
use crate::listeners::Listeners;
use crate::services::{Drain, Services};
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::drain";

/// Maximum wait for connections to close after they were cut, and for old processes to exit.
const CUT_TIMEOUT: Duration = Duration::from_secs(1);
/// Ordinary requests finish within this time, so they are not reported as delaying the shutdown.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REPORTED_CONNECTIONS: usize = 10;

/// How a drain ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainOutcome {
    /// Every connection finished in time.
    Complete,
    /// This many connections were closed at the shutdown timeout.
    TimedOut(u64),
}

/// Runs the steps of a graceful shutdown in order.
pub(crate) struct Shutdown {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) listeners: Arc<tokio::sync::Mutex<Listeners>>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) drain: Arc<DrainSignal>,
    pub(crate) admin_servers: Arc<AdminServers>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) event_ring: Arc<Mutex<EventRing>>,
    pub(crate) connections: Arc<LiveConnections>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) services: Arc<Services>,
    pub(crate) requests: Arc<RunRequests>,
}

impl Shutdown {
    pub(crate) async fn run_drain(&self) -> DrainOutcome {
        let plan = self.node.config.plan();
        let live = self.processes.open_connections();
        let text = format!("{} is shutting down and draining {live} connections", self.node.name);
        let client = self.requests.leave_caller();
        caller::sync_scope(client, || {
            self.node.events.tell(EventKind::NodeStopping, &self.node.name, text)
        });
        self.event_ring.lock().stop_holding_back();
        let has_event_followers = self.node.phase.has_drain_watchers();
        self.node.phase.start_draining();
        if let Some(cluster) = &self.node.cluster {
            cluster.announce_leaving();
        }
        tracing::info!(
            target: LOG_TARGET, drain_delay_s = plan.drain_delay.as_secs_f64(),
            connections = live,
            "draining: marked as not ready"
        );
        tokio::join!(self.services.drain(Drain::Announced), sleep(plan.drain_delay));

        self.listeners.lock().await.close_all(&self.workers).await;
        self.drain.advance(Draining::Started);
        self.old_processes.stop(plan.shutdown_timeout);
        tracing::info!(
            target: LOG_TARGET, shutdown_timeout_s = plan.shutdown_timeout.as_secs_f64(),
            connections = self.workers.live(),
            "listeners closed: waiting for open connections"
        );
        let closed_at = time::now();
        let (outcome, ()) = tokio::join!(
            self.wait_for_connections(plan.shutdown_timeout),
            self.services.drain(Drain::Closed)
        );
        let remaining_timeout = plan.shutdown_timeout.saturating_sub(time::now() - closed_at);
        self.services.drain(Drain::Idle { remaining_timeout }).await;

        if let Some(cluster) = &self.node.cluster {
            cluster.leave().await;
        }
        self.drain.advance(Draining::Over);
        self.admin_servers.stop();
        if has_event_followers {
            self.admin_servers.finish_responses().await;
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

    /// Waits for open connections to finish, and closes those that remain after `shutdown_timeout`.
    async fn wait_for_connections(&self, shutdown_timeout: Duration) -> DrainOutcome {
        let old_processes = &self.old_processes;
        let finished = async { tokio::join!(self.workers.idle(), old_processes.all_exited()) };
        let is_complete = tokio::select! {
            result = timeout(shutdown_timeout, finished) => result.is_ok(),
            never = self.report_open_connections() => match never {},
        };
        if is_complete {
            return DrainOutcome::Complete;
        }
        let remaining =
            old_processes.connections() + close_remaining_connections(&self.workers).await;
        let _ = timeout(CUT_TIMEOUT, old_processes.all_exited()).await;
        DrainOutcome::TimedOut(remaining)
    }

    /// Periodically logs the oldest open connections, including those of old processes.
    async fn report_open_connections(&self) -> Infallible {
        let query = ConnectionQuery {
            filter: ConnectionFilter::default(),
            sort: ConnectionOrder::Oldest,
            limit: MAX_REPORTED_CONNECTIONS,
        };
        sleep(FIRST_REPORT_DELAY).await;
        loop {
            // Only an invalid filter fails.
            let list = self.connections.list_connections(&query).await.unwrap_or_default();
            for connection in &list.connections {
                tracing::info!(
                    target: LOG_TARGET,
                    rule = %connection.rule,
                    client = %connection.client,
                    backends = %connection.backends.join(","),
                    protocol = %connection.protocol,
                    state = %connection.state,
                    age_s = connection.age_s,
                    idle_s = connection.idle_s,
                    connections = list.total,
                    "waiting for connection"
                );
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Closes all connections of this process, and returns their number.
pub(super) async fn close_remaining_connections(workers: &Workers) -> u64 {
    let remaining = workers.live();
    workers.cut();
    // A stuck worker must not block the shutdown.
    let _ = timeout(CUT_TIMEOUT, workers.idle()).await;
    remaining
}
