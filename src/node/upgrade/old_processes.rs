//! The old processes of a node, and their share of its connections and metrics.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection_counts::ConnectionCounts;
use super::frame::Attachments;
use super::link::Link;
use super::metrics::MetricTotals;
use super::old_process::OldProcess;
use super::protocol::{ProcessState, Request};
use crate::admin::api_types::DrainingProcess;
use crate::admin::connections::ConnectionOperation;
use crate::base::metrics::Sink;
use crate::base::time;
use crate::node::instance::Node;
use crate::traffic::Recount;
use crate::upstream::InheritedLoad;

/// Maximum number of old processes. Beyond it, the oldest close their connections and exit.
const MAX_OLD_PROCESSES: usize = 16;
/// Maximum time for which a connection at a limit waits for current counts.
const RECOUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum wait for an old process to list or close connections. A peer waits 2 s for this node.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(1700);

#[derive(Default)]
pub(in crate::node) struct OldProcesses {
    /// Oldest first.
    processes: watch::Sender<Vec<Arc<OldProcess>>>,
    /// The counters of processes that have exited.
    exited: Mutex<MetricTotals>,
    /// This lock also serializes updates of the inherited counts.
    backends: Mutex<InheritedLoad>,
}

impl OldProcesses {
    pub(super) fn list(&self) -> Vec<Arc<OldProcess>> {
        self.processes.borrow().clone()
    }

    pub(in crate::node) fn count(&self) -> usize {
        self.processes.borrow().len()
    }

    /// The open client connections of all old processes.
    pub(in crate::node) fn connections(&self) -> u64 {
        self.list().iter().map(|process| process.state.lock().counts.total).sum()
    }

    pub(in crate::node) fn status(&self) -> Vec<DrainingProcess> {
        let describe = |process: &Arc<OldProcess>| {
            let state = process.state.lock();
            DrainingProcess {
                pid: state.pid,
                version: state.version.clone(),
                connections: state.counts.total,
                replaced_at: time::rfc3339(state.replaced_at_ms),
                deadline: time::rfc3339(state.deadline_ms),
            }
        };
        self.list().iter().map(describe).collect()
    }

    /// Sends the overrides to the old processes without waiting for the next report.
    pub(in crate::node) fn overrides_changed(&self) {
        self.list().iter().for_each(|process| process.wake.notify_one());
    }

    pub(in crate::node) fn reopen_access_logs(&self) {
        for process in self.list() {
            process.link.notify(&Request::ReopenLog, Attachments::default());
        }
    }

    /// Makes all old processes exit within `limit`.
    pub(in crate::node) fn stop(&self, limit: Duration) {
        self.list().iter().for_each(|process| process.stop(limit));
    }

    /// Waits until no old process is left.
    pub(in crate::node) async fn all_exited(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.processes.subscribe().wait_for(Vec::is_empty).await;
    }

    /// Runs `operation` in every old process. The error is the number of connections in a process
    /// that did not reply.
    pub(in crate::node) async fn run_connection_operation<T: DeserializeOwned>(
        &self,
        operation: ConnectionOperation,
    ) -> Vec<Result<T, u64>> {
        let request = &Request::Connections(operation);
        let call = async |process: Arc<OldProcess>| match timeout(
            OPERATION_TIMEOUT,
            process.link.call(request),
        )
        .await
        {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(_)) | Err(_) => Err(process.state.lock().counts.total),
        };
        join_all(self.list().into_iter().map(call)).await
    }
}

impl Recount for OldProcesses {
    fn recount(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let processes = self.list();
            let recounts = join_all(processes.iter().map(|process| process.recount()));
            let _ = timeout(RECOUNT_TIMEOUT, recounts).await;
        })
    }
}

impl fmt::Debug for OldProcesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OldProcesses").field("count", &self.count()).finish_non_exhaustive()
    }
}

impl Node {
    /// The open client connections of this process and of all old processes.
    pub(in crate::node) fn open_connections(&self) -> u64 {
        self.workers.live() + self.upgrade.old_processes.connections()
    }

    /// Reports the metrics of the data plane, summed over this process and all of its predecessors.
    pub(in crate::node) fn collect_traffic_metrics(&self, out: &mut dyn Sink) {
        let old_processes = &self.upgrade.old_processes;
        // Held so that an exiting process is counted exactly once.
        let exited = old_processes.exited.lock();
        let mut totals = exited.clone();
        old_processes.list().iter().for_each(|process| totals.add(&process.state.lock().metrics));
        drop(exited);
        totals.merge_into(out, |out| self.collect_local_traffic_metrics(out));
    }

    /// The traffic metrics that this process reports to its successor. They exclude the processes
    /// that are still running, because those report to the successor directly.
    pub(super) fn metric_totals(&self) -> MetricTotals {
        let (exited, mut totals) =
            (self.upgrade.old_processes.exited.lock().clone(), MetricTotals::default());
        exited.merge_into(&mut totals, |out| self.collect_local_traffic_metrics(out));
        totals
    }

    fn collect_local_traffic_metrics(&self, out: &mut dyn Sink) {
        self.workers.collect(out);
        self.snapshot.current().collect(out);
    }

    pub(super) fn add_old_process(&self, state: ProcessState, link: Arc<Link>) -> Arc<OldProcess> {
        let process = Arc::new(OldProcess::new(state, link));
        self.upgrade.old_processes.processes.send_modify(|list| list.push(Arc::clone(&process)));
        process
    }

    pub(super) fn remove_old_process(&self, process: &Arc<OldProcess>) {
        let (old_processes, state) = (&self.upgrade.old_processes, process.state());
        let mut exited = old_processes.exited.lock();
        exited.add_final(state.metrics);
        old_processes
            .processes
            .send_modify(|list| list.retain(|other| !Arc::ptr_eq(other, process)));
        drop(exited);
        self.apply_inherited_counts();
        tracing::info!(pid = state.pid, "old process exited");
    }

    /// Stops counting the old processes, after a newer process has taken them over.
    pub(super) fn forget_old_processes(&self) {
        self.upgrade.old_processes.processes.send_replace(Vec::new());
        self.apply_inherited_counts();
    }

    pub(super) fn enforce_old_process_limit(&self) {
        for process in self.upgrade.old_processes.list().iter().rev().skip(MAX_OLD_PROCESSES) {
            let pid = process.state.lock().pid;
            tracing::warn!(
                pid,
                limit = MAX_OLD_PROCESSES,
                "too many old processes; stopping the oldest"
            );
            process.stop(Duration::ZERO);
        }
    }

    /// Makes this process's counters and limits include the latest reports of the old processes.
    pub(super) fn apply_inherited_counts(&self) {
        let old_processes = &self.upgrade.old_processes;
        let (mut backends, mut counts) =
            (old_processes.backends.lock(), ConnectionCounts::default());
        old_processes.list().iter().for_each(|process| counts.add(&process.state.lock().counts));
        let recount: Arc<dyn Recount> = old_processes.clone();
        counts.apply((&self.snapshot.current(), &self.rule_deps.permits), &mut backends, &recount);
    }
}
