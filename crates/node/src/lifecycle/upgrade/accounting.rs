//! Adds and removes old processes, and includes them in the node's connection counts, memory usage
//! and metrics.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::metrics::Sink;
use tidegate_limits::{PermitStore, Recount};
use tidegate_proxy::Workers;

use super::limits::connection_counts::ConnectionCounts;
use super::limits::permit_requests::PermitRequests;
use super::link::Link;
use super::metrics::MetricTotals;
use super::old_process::OldProcess;
use super::old_processes::OldProcesses;
use super::protocol::ProcessState;
use crate::services::memory::MemoryMonitor;
use crate::services::span_export::SpanExport;
use crate::state::{ActiveConfig, Phase};

const LOG_TARGET: &str = "tidegate::node::upgrade::accounting";

/// Maximum number of old processes. Beyond it, the oldest close their connections and exit.
const MAX_OLD_PROCESSES: usize = 16;

/// This process together with the old processes that are still draining.
pub(crate) struct ProcessGroup {
    phase: Arc<Phase>,
    config: Arc<ActiveConfig>,
    workers: Arc<Workers>,
    old_processes: Arc<OldProcesses>,
    permits: Arc<PermitStore>,
    spans: Arc<SpanExport>,
    pub(super) memory: Arc<MemoryMonitor>,
    pub(super) permit_requests: Arc<Mutex<PermitRequests>>,
}

impl ProcessGroup {
    pub(crate) fn new(
        phase: Arc<Phase>,
        config: Arc<ActiveConfig>,
        workers: Arc<Workers>,
        old_processes: Arc<OldProcesses>,
        permits: Arc<PermitStore>,
        spans: Arc<SpanExport>,
        memory: Arc<MemoryMonitor>,
    ) -> Self {
        ProcessGroup {
            phase,
            config,
            workers,
            old_processes,
            permits,
            spans,
            memory,
            permit_requests: Arc::default(),
        }
    }

    /// The open client connections of this process and of all old processes.
    pub(crate) fn open_connections(&self) -> u64 {
        self.workers.live() + self.old_processes.connections()
    }

    /// Reports the metrics of the data plane, summed over this process and all of its predecessors.
    pub(crate) fn collect_traffic_metrics(&self, out: &mut dyn Sink) {
        let old_processes = &self.old_processes;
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
            (self.old_processes.exited.lock().clone(), MetricTotals::default());
        exited.merge_into(&mut totals, |out| self.collect_local_traffic_metrics(out));
        totals
    }

    fn collect_local_traffic_metrics(&self, out: &mut dyn Sink) {
        self.workers.collect(out);
        self.spans.collect(out);
        self.config.snapshot().collect(out);
    }

    pub(super) fn add_old_process(&self, state: ProcessState, link: Arc<Link>) -> Arc<OldProcess> {
        self.memory.share_limit_with(vec![state.pid]);
        let process = Arc::new(OldProcess::new(state, link));
        self.old_processes.processes.send_modify(|list| list.push(Arc::clone(&process)));
        process
    }

    /// The IDs of this process and of all old processes.
    pub(super) fn pids(&self) -> Vec<u32> {
        let mut pids = vec![std::process::id()];
        pids.extend(self.old_processes.list().iter().map(|process| process.state.lock().pid));
        pids
    }

    /// Whether `process` is the oldest, and the old processes make the node reject requests.
    pub(super) fn needs_memory_of(&self, process: &Arc<OldProcess>) -> bool {
        !self.phase.is_superseded()
            && self.memory.rejects_because_of_other_processes()
            && self.old_processes.list().first().is_some_and(|oldest| Arc::ptr_eq(oldest, process))
    }

    /// Removes a process that has exited. Never returns if a newer process takes over first.
    pub(super) async fn remove_old_process(&self, process: &Arc<OldProcess>) {
        self.old_processes.remove(process, self.phase.watch_superseded()).await;
        self.apply_inherited_counts();
        let pid = process.state.lock().pid;
        tracing::info!(target: LOG_TARGET, pid, "old process exited");
    }

    /// Stops counting the old processes, after a newer process has taken them over.
    pub(super) fn forget_old_processes(&self) {
        self.old_processes.processes.send_replace(Vec::new());
        self.permits.forget_inherited();
        self.apply_inherited_counts();
    }

    /// Stops the oldest processes immediately if there are more than `MAX_OLD_PROCESSES`.
    pub(super) fn enforce_old_process_limit(&self) {
        for process in self.old_processes.list().iter().rev().skip(MAX_OLD_PROCESSES) {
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
        let old_processes = &self.old_processes;
        let (mut backends, mut counts) =
            (old_processes.backends.lock(), ConnectionCounts::default());
        old_processes.list().iter().for_each(|process| counts.add(&process.state.lock().counts));
        let recount: Arc<dyn Recount> = old_processes.clone();
        // A permit that is freed now could be used here, although the new process also frees it.
        let permits = (!self.phase.is_superseded()).then_some(&*self.permits);
        counts.apply((&self.config.snapshot(), permits), &mut backends, &recount);
    }

    /// The connections of this process alone, and the permit requests that they account for.
    pub(super) fn connection_counts(&self) -> (ConnectionCounts, PermitRequests) {
        let requests = self.permit_requests.lock();
        let (snapshot, permits) = (self.config.snapshot(), &self.permits);
        (ConnectionCounts::measure(&snapshot, permits, self.workers.live()), requests.clone())
    }

    /// Reopens the access log files, for log rotation.
    pub(crate) fn reopen_access_log(&self) {
        for log in self.config.snapshot().access_logs() {
            log.reopen();
        }
        self.old_processes.reopen_access_logs();
    }
}
