//! Adds and removes old processes, and includes them in the node's connection counts and metrics.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::metrics::Sink;
use tidegate_limits::Recount;

use super::limits::connection_counts::ConnectionCounts;
use super::link::Link;
use super::metrics::MetricTotals;
use super::old_process::OldProcess;
use super::protocol::ProcessState;
use crate::instance::Node;

const LOG_TARGET: &str = "tidegate::node::upgrade::accounting";

/// Maximum number of old processes. Beyond it, the oldest close their connections and exit.
const MAX_OLD_PROCESSES: usize = 16;

impl Node {
    /// The open client connections of this process and of all old processes.
    pub(crate) fn open_connections(&self) -> u64 {
        self.workers.live() + self.upgrade.old_processes.connections()
    }

    /// Reports the metrics of the data plane, summed over this process and all of its predecessors.
    pub(crate) fn collect_traffic_metrics(&self, out: &mut dyn Sink) {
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
        self.services.spans.collect(out);
        self.snapshot.current().collect(out);
    }

    pub(super) fn add_old_process(&self, state: ProcessState, link: Arc<Link>) -> Arc<OldProcess> {
        let process = Arc::new(OldProcess::new(state, link));
        self.upgrade.old_processes.processes.send_modify(|list| list.push(Arc::clone(&process)));
        process
    }

    /// Removes a process that has exited. Never returns if a newer process takes over first.
    pub(super) async fn remove_old_process(&self, process: &Arc<OldProcess>) {
        self.upgrade.old_processes.remove(process, &self.upgrade.is_superseded).await;
        self.apply_inherited_counts();
        let pid = process.state.lock().pid;
        tracing::info!(target: LOG_TARGET, pid, "old process exited");
    }

    /// Stops counting the old processes, after a newer process has taken them over.
    pub(super) fn forget_old_processes(&self) {
        self.upgrade.old_processes.processes.send_replace(Vec::new());
        self.rule_deps.permits.forget_inherited();
        self.apply_inherited_counts();
    }

    /// Stops the oldest processes immediately if there are more than `MAX_OLD_PROCESSES`.
    pub(super) fn enforce_old_process_limit(&self) {
        for process in self.upgrade.old_processes.list().iter().rev().skip(MAX_OLD_PROCESSES) {
            let pid = process.state.lock().pid;
            tracing::warn!(
                target: LOG_TARGET, pid,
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
        // A permit that is freed now could be used here, although the new process also frees it.
        let permits = (!self.is_superseded()).then_some(&*self.rule_deps.permits);
        counts.apply((&self.snapshot.current(), permits), &mut backends, &recount);
    }
}
