//! The current process's task for one old process: it polls the counts, sends the overrides, and
//! decides rate limit requests.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::process::Signal;
use tidegate_base::common::time;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::launch::send_signal;
use super::limits::delegated::{apply_charge, grant_token};
use super::link::{Incoming, Link, Requests, Responder};
use super::old_process::OldProcess;
use super::protocol::{Report, Request};
use super::state;
use crate::instance::Node;

const LOG_TARGET: &str = "tidegate::node::upgrade::monitor";

/// The usual time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time between two reports, however expensive they are.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two reports that include the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// A process that is still running this long after its deadline is killed.
const KILL_DELAY: Duration = Duration::from_secs(5);

impl OldProcess {
    /// Handles the requests of the process until it exits or switches to another process.
    async fn serve(
        self: &Arc<Self>,
        node: &Weak<Node>,
        (early, mut requests): (Vec<Incoming>, Requests),
        committed: &Notify,
    ) {
        let (mut early, mut last_report) = (early.into_iter(), None);
        loop {
            let incoming = match early.next() {
                Some(incoming) => Some(incoming),
                None => requests.recv().await,
            };
            let (Some(Incoming { request, responder, attachments }), Some(node)) =
                (incoming, node.upgrade())
            else {
                // A process flushes its tails before its first `Exit` request.
                if let (None, Some(node)) = (last_report, node.upgrade()) {
                    let pid = self.state.lock().pid;
                    node.services.tails.report_lost_process(pid);
                }
                return;
            };
            match request {
                Request::Token { limit, key, cost } => {
                    tokio::spawn(grant_token(node, (limit, key, cost.unwrap_or(1)), responder));
                }
                Request::Charge(charge) => _ = tokio::spawn(apply_charge(node, charge, responder)),
                Request::Permit { id, permit, rank } => {
                    tokio::spawn(node.grant_permit(
                        Arc::clone(self),
                        (id, permit),
                        rank,
                        responder,
                    ));
                }
                Request::Commit => {
                    node.enforce_old_process_limit();
                    committed.notify_one();
                }
                Request::FlowsStart | Request::Flows(_) => {
                    node.forward_flow_request(Incoming { request, attachments, responder }).await;
                }
                Request::FlowsEnd(report) => {
                    // The buffered datagrams must not meet limits that count every flow twice.
                    self.apply_report(&node, *report);
                    node.stop_expecting_flows();
                    responder.reply(()).await;
                }
                // The new process has only an earlier report, and must receive these metrics itself.
                Request::Exit(_) if node.is_superseded() => {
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
    async fn poll_reports(&self, node: &Weak<Node>) {
        let (mut sent_revision, mut next_metrics) = (None, time::now());
        while let Some(node) = node.upgrade() {
            let (started, recounts) = (time::now(), self.recounts_requested.load(SeqCst));
            let revision = Some(node.overrides.revision());
            let overrides =
                (revision != sent_revision).then(|| state::export_overrides(&node.overrides));
            let with_metrics = started >= next_metrics;
            *self.report_requested_at.lock() = Some(started);
            if let Ok(report) = self.link.call(&Request::Report { overrides, with_metrics }).await {
                sent_revision = revision;
                self.apply_report(&node, report);
            }
            *self.report_requested_at.lock() = None;
            self.recounts_done.send_replace(recounts);
            if with_metrics {
                next_metrics = started + METRICS_INTERVAL;
            }
            // Reports grow with the number of clients. Up to their maximum, the pauses keep them below a
            // tenth of the control thread's time, or a third while recounts are requested.
            let cost = (time::now() - started) * node.upgrade.old_processes.count() as u32;
            drop(node);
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
    fn apply_report(&self, node: &Node, report: Report) {
        let Report { mut counts, metrics, overrides, permit_requests } = report;
        state::merge_overrides(overrides.as_deref(), &node.overrides);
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
            node.apply_inherited_counts();
        }
    }

    /// Kills the process if it overruns its deadline, for example because it is frozen. Never returns.
    async fn enforce_deadline(&self, node: &Weak<Node>) {
        let mut deadline = self.deadline.subscribe();
        loop {
            let kill_at = *deadline.borrow_and_update() + KILL_DELAY;
            if tokio::time::timeout_at(kill_at.into(), deadline.changed()).await.is_err() {
                break;
            }
        }
        if let Some(node) = node.upgrade() {
            node.wait_until_current().await;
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

impl Node {
    /// Serves `process` until it exits or a newer process takes it over. `requests` are those that
    /// have already been received, and the channel for the rest. `committed` is notified when the
    /// process has committed the upgrade or has exited.
    pub(super) fn supervise(
        self: &Arc<Self>,
        process: Arc<OldProcess>,
        requests: (Vec<Incoming>, Requests),
        committed: Arc<Notify>,
    ) {
        let node = Arc::downgrade(self);
        let task = async move {
            tokio::select! {
                biased;
                () = process.serve(&node, requests, &committed) => {}
                () = process.poll_reports(&node) => {}
                () = process.send_rules(&node) => {}
                () = process.send_jwt_keys(&node) => {}
                () = process.send_services(&node) => {}
                () = process.enforce_deadline(&node) => {}
            }
            committed.notify_one();
            // The maximum values release all tasks that wait for a recount or a confirmation from
            // this process.
            process.recounts_done.send_replace(u64::MAX);
            process.rules_version.send_replace(Some(u64::MAX));
            let Some(node) = node.upgrade() else { return };
            node.remove_old_process(&process).await;
        };
        self.spawn("old process", task);
    }

    /// Waits until a handover in progress has failed. Never returns if it succeeds.
    pub(super) async fn wait_until_current(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ =
            self.upgrade.is_superseded.subscribe().wait_for(|is_superseded| !is_superseded).await;
    }
}
