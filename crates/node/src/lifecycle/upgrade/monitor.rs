//! The current process's task for one old process: it polls the counts, sends the overrides, and
//! decides rate limit requests.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::process::Signal;
use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;
use tidegate_discovery::Watches;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::accounting::ProcessGroup;
use super::flows::FlowTransfer;
use super::launch::send_signal;
use super::limits::delegated::DelegatedLimits;
use super::limits::permits::PermitBroker;
use super::link::{Incoming, Link, Requests, Responder};
use super::old_process::OldProcess;
use super::old_processes::OldProcesses;
use super::protocol::{Report, Request};
use super::records::receive_from_old_process;
use super::state;
use crate::admin::tail::Tails;
use crate::replicated::Collections;
use crate::services::jwt_keys::JwtKeys;
use crate::state::{ActiveConfig, Phase, Tasks};

const LOG_TARGET: &str = "tidegate::node::upgrade::monitor";

/// The usual time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time between two reports, however expensive they are.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two reports that include the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// A process that is still running this long after its deadline is killed.
const KILL_DELAY: Duration = Duration::from_secs(5);
/// How long old processes may make the node reject requests for lack of memory. They first get this
/// time to reset their largest connections.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Serves the old processes, and keeps their state current.
pub(crate) struct ProcessMonitor {
    pub(crate) phase: Arc<Phase>,
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) jwt_keys: Arc<JwtKeys>,
    pub(crate) collections: Arc<Collections>,
    pub(crate) discovery: Arc<Watches>,
    pub(crate) tails: Arc<Tails>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) permit_broker: Arc<PermitBroker>,
    pub(crate) delegated: Arc<DelegatedLimits>,
    pub(crate) flows: Arc<FlowTransfer>,
}

impl OldProcess {
    /// Handles the requests of the process until it exits or switches to another process.
    async fn serve(
        self: &Arc<Self>,
        monitor: &Weak<ProcessMonitor>,
        (early, mut requests): (Vec<Incoming>, Requests),
        committed: &Notify,
    ) {
        let (mut early, mut last_report) = (early.into_iter(), None);
        loop {
            let incoming = match early.next() {
                Some(incoming) => Some(incoming),
                None => requests.recv().await,
            };
            let (Some(Incoming { request, responder, attachments }), Some(monitor)) =
                (incoming, monitor.upgrade())
            else {
                // A process flushes its tails before its first `Exit` request.
                if let (None, Some(monitor)) = (last_report, monitor.upgrade()) {
                    let pid = self.state.lock().pid;
                    monitor.tails.report_lost_process(pid);
                }
                return;
            };
            match request {
                Request::Token { limit, key, cost } => {
                    tokio::spawn(
                        Arc::clone(&monitor.delegated)
                            .grant_token((limit, key, cost.unwrap_or(1)), responder),
                    );
                }
                Request::Charge(charge) => {
                    _ = tokio::spawn(Arc::clone(&monitor.delegated).apply_charge(charge, responder))
                }
                Request::Permit { id, permit, rank } => {
                    tokio::spawn(Arc::clone(&monitor.permit_broker).grant_permit(
                        Arc::clone(self),
                        (id, permit),
                        rank,
                        responder,
                    ));
                }
                Request::Records(name, records) => {
                    let collections = Arc::clone(&monitor.collections);
                    tokio::spawn(receive_from_old_process(collections, (name, records), responder));
                }
                Request::Commit => {
                    monitor.processes.enforce_old_process_limit();
                    committed.notify_one();
                }
                Request::FlowsStart | Request::Flows(_) => {
                    monitor
                        .flows
                        .forward_flow_request(Incoming { request, attachments, responder })
                        .await;
                }
                Request::FlowsEnd(report) => {
                    // The buffered datagrams must not meet limits that count every flow twice.
                    self.apply_report(&monitor, *report);
                    monitor.flows.stop_expecting_flows();
                    responder.reply(()).await;
                }
                // The new process has only an earlier report, and must receive these metrics itself.
                Request::Exit(_) if monitor.phase.is_superseded() => {
                    responder.fail("a handover is in progress".to_owned()).await;
                }
                Request::Exit(metrics) => {
                    self.state.lock().metrics = metrics;
                    // The process repeats its request. A report must first fetch its last overrides.
                    let needed = *last_report.get_or_insert_with(|| self.request_recount());
                    if *self.recounts_done.borrow() < needed {
                        responder.fail("a report is pending".to_owned()).await;
                        continue;
                    }
                    // Return without yielding, or an earlier report could replace these metrics.
                    tokio::spawn(reply_and_close(responder, Arc::clone(&self.link)));
                    return;
                }
                _ => responder.fail("unexpected request".to_owned()).await,
            }
        }
    }

    /// Exchanges overrides and counts with the process. Never returns.
    async fn poll_reports(&self, monitor: &Weak<ProcessMonitor>) {
        let (mut sent_revision, mut next_metrics) = (None, time::now());
        while let Some(monitor) = monitor.upgrade() {
            let (started, recounts) = (time::now(), self.recounts_requested.load(SeqCst));
            let revision = Some(monitor.overrides.revision());
            let overrides =
                (revision != sent_revision).then(|| state::export_overrides(&monitor.overrides));
            let with_metrics = started >= next_metrics;
            *self.report_requested_at.lock() = Some(started);
            let pids = if with_metrics { monitor.processes.pids() } else { Vec::new() };
            if with_metrics {
                monitor.processes.memory.share_limit_with(pids.clone());
            }
            let request = Request::Report { overrides, with_metrics, pids };
            if let Ok(report) = self.link.call(&request).await {
                sent_revision = revision;
                self.apply_report(&monitor, report);
            }
            *self.report_requested_at.lock() = None;
            self.recounts_done.send_replace(recounts);
            if with_metrics {
                next_metrics = started + METRICS_INTERVAL;
            }
            // Reports grow with the number of clients. Up to their maximum, the pauses keep them below a
            // tenth of the control thread's time, or a third while recounts are requested.
            let cost = (time::now() - started) * monitor.old_processes.count() as u32;
            drop(monitor);
            sleep((cost * 2).min(MAX_REPORT_INTERVAL)).await;
            let _ = timeout(
                (cost * 10).clamp(REPORT_INTERVAL, MAX_REPORT_INTERVAL),
                self.wake.notified(),
            )
            .await;
        }
        std::future::pending().await
    }

    /// Stores the counts and metrics that the process has reported, merges its overrides, and
    /// updates the node's limits.
    fn apply_report(&self, monitor: &ProcessMonitor, report: Report) {
        let Report { mut counts, metrics, overrides, permit_requests } = report;
        state::merge_overrides(overrides.as_deref(), &monitor.overrides);
        let mut state = self.state.lock();
        let mut granted = self.granted_permits.lock();
        // The report lacks the permits whose grants have not reached the process yet, so they are
        // added here.
        granted.retain(|(id, _)| !permit_requests.is_finished(*id));
        counts.add_permits(granted.iter().map(|(_, permit)| *permit));
        drop(granted);
        // The periodic case covers limits and backends that a reload has added.
        let should_apply = state.counts != counts || metrics.is_some();
        state.counts = counts;
        if let Some(metrics) = metrics {
            state.metrics = metrics;
        }
        drop(state);
        if should_apply {
            monitor.processes.apply_inherited_counts();
        }
    }

    /// Stops the process if the node cannot serve requests beside it. Never returns.
    async fn enforce_memory_limit(self: &Arc<Self>, monitor: &Weak<ProcessMonitor>) {
        let mut deadline = time::now() + MEMORY_TIMEOUT;
        while let Some(monitor) = monitor.upgrade() {
            if !monitor.processes.needs_memory_of(self) {
                deadline = time::now() + MEMORY_TIMEOUT;
            } else if time::now() >= deadline {
                let pid = self.state.lock().pid;
                tracing::warn!(target: LOG_TARGET, pid, "stopping an old process to stay within `max_memory`");
                self.stop(Duration::ZERO);
                break;
            }
            drop(monitor);
            sleep(MEMORY_CHECK_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Kills the process if it overruns its deadline, for example because it is frozen. Never returns.
    async fn enforce_deadline(&self, monitor: &Weak<ProcessMonitor>) {
        let mut deadline = self.deadline.subscribe();
        loop {
            let kill_at = *deadline.borrow_and_update() + KILL_DELAY;
            if tokio::time::timeout_at(kill_at.into(), deadline.changed()).await.is_err() {
                break;
            }
        }
        if let Some(monitor) = monitor.upgrade() {
            monitor.phase.wait_until_current().await;
            // The link is still open, so the ID has not been reused.
            let pid = self.state.lock().pid;
            tracing::warn!(target: LOG_TARGET, pid, "killing an old process that did not stop");
            send_signal(pid, Signal::KILL);
        }
        std::future::pending().await
    }
}

/// Keeps `link` open until the reply has been written.
async fn reply_and_close(responder: Responder, _link: Arc<Link>) {
    responder.reply(()).await;
}

impl ProcessMonitor {
    /// Serves `process` until it exits or a newer process takes it over. `requests` are those that
    /// have already been received, and the channel for the rest. `committed` is notified when the
    /// process has committed the upgrade or has exited.
    pub(super) fn supervise(
        self: &Arc<Self>,
        process: Arc<OldProcess>,
        requests: (Vec<Incoming>, Requests),
        committed: Arc<Notify>,
        tasks: &Tasks,
    ) {
        let (monitor, collections) = (Arc::downgrade(self), Arc::downgrade(&self.collections));
        let task = async move {
            tokio::select! {
                biased;
                () = process.serve(&monitor, requests, &committed) => {}
                () = process.poll_reports(&monitor) => {}
                () = process.send_rules(&monitor) => {}
                () = process.send_denials(collections) => {}
                () = process.send_jwt_keys(&monitor) => {}
                () = process.send_services(&monitor) => {}
                () = process.enforce_memory_limit(&monitor) => {}
                () = process.enforce_deadline(&monitor) => {}
            }
            committed.notify_one();
            // The maximum values release all tasks that wait for a recount or a confirmation from
            // this process.
            process.recounts_done.send_replace(u64::MAX);
            process.rules_version.send_replace(Some(u64::MAX));
            let Some(monitor) = monitor.upgrade() else { return };
            monitor.processes.remove_old_process(&process).await;
        };
        tasks.spawn("old process", task);
    }
}
