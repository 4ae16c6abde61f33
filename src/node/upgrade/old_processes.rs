//! The old processes of a node, and the operations that apply to all of them.

use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use super::frame::Attachments;
use super::link::CallError;
use super::metrics::MetricTotals;
use super::old_process::OldProcess;
use super::protocol::Request;
use crate::admin::api_types::DrainingProcess;
use crate::admin::connections::ConnectionOperation;
use crate::admin::tail::{TailBatch, TailRequest};
use crate::base::time;
use crate::internal::upstream::InheritedLoad;
use crate::traffic::Recount;

/// Maximum time for which a connection at a limit waits for current counts.
const RECOUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum wait for an old process to list or close connections. It is shorter than the 2 s
/// timeout of a peer's query.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(1700);

#[derive(Default)]
pub(in crate::node) struct OldProcesses {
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
                deadline: time::rfc3339(time::unix_ms() + process.remaining_ms()),
                outdated: *process.rules_version.borrow() < Some(*self.rules_version.borrow()),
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

    /// Makes all old processes cut the UDP flows and QUIC connections of `address`. Returns whether
    /// there are any old processes.
    pub(in crate::node) fn close_datagram_sessions(&self, address: IpAddr) -> bool {
        let processes = self.list();
        for process in &processes {
            process.link.notify(&Request::AddressReleased(address), Attachments::default());
        }
        !processes.is_empty()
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

    /// Polls a tail in the old process `pid`. Returns `None` if the process has exited.
    pub(in crate::node) async fn poll_tail(
        &self,
        pid: u32,
        request: TailRequest,
    ) -> Option<Result<TailBatch, String>> {
        let process = self.list().into_iter().find(|process| process.state.lock().pid == pid)?;
        match process.link.call(&Request::Tail(Box::new(request))).await {
            Ok(batch) => Some(Ok(batch)),
            Err(CallError::Closed) => None,
            Err(CallError::Failed(reason)) if reason.starts_with("unsupported request") => {
                Some(Err("runs a version without `tidegate tail`".to_owned()))
            }
            Err(CallError::Failed(reason)) => Some(Err(format!("rejected the tail: {reason}"))),
        }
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
