//! The old processes of a node, and the operations that apply to all of them.

use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tidegate_admin::api::connections::ConnectionOperation;
use tidegate_admin::api::tail::{TailBatch, TailRequest};
use tidegate_admin::api_types::DrainingProcess;
use tidegate_base::common::time;
use tidegate_limits::Recount;
use tidegate_proxy::upstream::InheritedLoad;
use tokio::sync::watch;
use tokio::time::timeout;

use super::frame::Attachments;
use super::link::CallError;
use super::metrics::MetricTotals;
use super::old_process::OldProcess;
use super::protocol::Request;

/// Maximum time for which a connection at a limit waits for current counts.
const RECOUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum wait for an old process to list or close connections. It is shorter than the 2 s
/// timeout of a peer's query.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(1700);

#[derive(Default)]
pub(crate) struct OldProcesses {
    /// Oldest first.
    pub(super) processes: watch::Sender<Vec<Arc<OldProcess>>>,
    /// Counts the changes of the node's rules.
    pub(super) rules_version: watch::Sender<u64>,
    /// The counters of processes that have exited.
    pub(super) exited: Mutex<MetricTotals>,
    /// This lock also serializes updates of the inherited counts.
    pub(super) backends: Mutex<InheritedLoad>,
}

impl OldProcesses {
    pub(super) fn list(&self) -> Vec<Arc<OldProcess>> {
        self.processes.borrow().clone()
    }

    /// Removes `process` and adds its counters to `exited`. Waits while `is_superseded` is set,
    /// because the new process then has a copy of these counters and adds them itself.
    pub(super) async fn remove(
        &self,
        process: &Arc<OldProcess>,
        mut is_superseded: watch::Receiver<bool>,
    ) {
        // The handover runs on another thread. This read lock keeps it from setting the flag and
        // exporting the list in the middle of the move, which would count the process twice.
        let _no_handover = is_superseded.wait_for(|is_superseded| !is_superseded).await;
        let metrics = process.state().metrics;
        let mut exited = self.exited.lock();
        exited.add_final(metrics);
        self.processes.send_modify(|list| list.retain(|other| !Arc::ptr_eq(other, process)));
    }

    pub(crate) fn count(&self) -> usize {
        self.processes.borrow().len()
    }

    /// The open client connections of all old processes.
    pub(crate) fn connections(&self) -> u64 {
        self.list().iter().map(|process| process.state.lock().counts.total).sum()
    }

    pub(crate) fn status(&self) -> Vec<DrainingProcess> {
        let describe = |process: &Arc<OldProcess>| {
            let state = process.state.lock();
            DrainingProcess {
                pid: state.pid,
                version: state.version.clone(),
                connections: state.counts.total,
                replaced_at: time::rfc3339(state.replaced_at_ms),
                deadline: time::rfc3339(time::unix_ms() + process.remaining_ms()),
                outdated: *process.rules_version.borrow() < Some(*self.rules_version.borrow()),
            }
        };
        self.list().iter().map(describe).collect()
    }

    /// Sends the overrides to the old processes without waiting for the next report.
    pub(crate) fn overrides_changed(&self) {
        self.list().iter().for_each(|process| process.wake.notify_one());
    }

    pub(crate) fn reopen_access_logs(&self) {
        for process in self.list() {
            process.link.notify(&Request::ReopenLog, Attachments::default());
        }
    }

    /// Makes all old processes cut the UDP flows and QUIC connections of `address`. Returns whether
    /// there are any old processes.
    pub(crate) fn close_datagram_sessions(&self, address: IpAddr) -> bool {
        let processes = self.list();
        for process in &processes {
            process.link.notify(&Request::AddressReleased(address), Attachments::default());
        }
        !processes.is_empty()
    }

    /// Makes all old processes exit within `limit`.
    pub(crate) fn stop(&self, limit: Duration) {
        self.list().iter().for_each(|process| process.stop(limit));
    }

    /// Waits until no old process is left.
    pub(crate) async fn all_exited(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.processes.subscribe().wait_for(Vec::is_empty).await;
    }

    /// Polls a tail in the old process `pid`. Returns `None` if the process has exited.
    pub(crate) async fn poll_tail(
        &self,
        pid: u32,
        request: TailRequest,
    ) -> Option<Result<TailBatch, String>> {
        let process = self.list().into_iter().find(|process| process.state.lock().pid == pid)?;
        match process.link.call(&Request::Tail(Box::new(request))).await {
            Ok(batch) => Some(Ok(batch)),
            Err(CallError::Closed) => None,
            Err(CallError::Failed(reason)) => Some(Err(format!("rejected the tail: {reason}"))),
        }
    }

    /// Runs `operation` in every old process. The error is the number of connections in a process
    /// that did not reply.
    pub(crate) async fn run_connection_operation<T: DeserializeOwned>(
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
            let recounts =
                join_all(processes.iter().map(|process| process.recount(RECOUNT_TIMEOUT)));
            let _ = timeout(RECOUNT_TIMEOUT, recounts).await;
        })
    }
}

impl fmt::Debug for OldProcesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OldProcesses").field("count", &self.count()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::thread;

    use futures_util::FutureExt as _;
    use tidegate_base::common::metrics::Sink;

    use super::super::link::Link;
    use super::super::protocol::ProcessState;
    use super::*;

    /// A process with so many series that its removal takes a while.
    fn large_process() -> Arc<OldProcess> {
        let mut metrics = MetricTotals::default();
        let sink: &mut dyn Sink = &mut metrics;
        for rule in 0..10_000 {
            sink.counter("requests_total", "", &[("rule", &rule.to_string())], 1);
        }
        let state = ProcessState {
            pid: 1,
            version: String::new(),
            replaced_at_ms: 0,
            remaining_ms: 0,
            counts: Default::default(),
            metrics,
        };
        let (link, _) = Link::open(UnixStream::pair().unwrap().0.into()).unwrap();
        Arc::new(OldProcess::new(state, link))
    }

    #[tokio::test]
    async fn process_that_exits_during_a_handover_is_counted_once() {
        let (processes, process) = (OldProcesses::default(), large_process());
        processes.processes.send_replace(vec![Arc::clone(&process)]);
        let is_superseded = watch::Sender::new(false);
        let handed_over = thread::scope(|scope| {
            let removal = scope
                .spawn(|| processes.remove(&process, is_superseded.subscribe()).now_or_never());
            while !processes.exited.is_locked() && !removal.is_finished() {
                thread::yield_now();
            }
            is_superseded.send_replace(true);
            processes.count()
        });
        assert!(*processes.exited.lock() == process.state().metrics);
        assert_eq!(handed_over, 0, "the new process would add the counters again");
    }
}
