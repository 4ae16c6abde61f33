//! Moves UDP flows and their backend sockets to the new process.
//!
//! Unlike a TCP connection, a flow cannot finish in the old process, because its datagrams arrive on
//! the listening socket. Flows move after the commit, so a failed upgrade never affects them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::ListenAddr;
use tidegate_proxy::{ExportedFlow, UdpSocketId, Workers};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::accounting::ProcessGroup;
use super::frame::Attachments;
use super::link::{Incoming, Link};
use super::protocol::{FlowBatch, Report, Request};
use super::takeover::Takeover;
use crate::listeners::{HeldSockets, Listeners};

const LOG_TARGET: &str = "tidegate::node::upgrade::flows";

/// Maximum wait for each message, in case the other process or a worker is frozen or has died.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the requests in flight, so that those of a port range do not time out in the queue.
const MAX_CONCURRENT_SOCKETS: usize = 512;

/// Sends UDP flows to the next process, and receives those of the previous one.
pub(crate) struct FlowTransfer {
    listeners: Arc<tokio::sync::Mutex<Listeners>>,
    workers: Arc<Workers>,
    processes: Arc<ProcessGroup>,
    /// Passes the UDP flows of the previous process from its link to the startup task.
    flow_requests: Mutex<Option<mpsc::Sender<Incoming>>>,
}

/// The flows that the previous process is going to send.
pub(crate) struct ExpectedFlows {
    /// The listen addresses of its UDP rules.
    pub(crate) listeners: Vec<SocketAddr>,
    requests: mpsc::Receiver<Incoming>,
}

impl ExpectedFlows {
    /// Passes the `held` sockets and their flows to the workers. All sockets are served afterwards,
    /// even if the transfer has failed.
    pub(crate) async fn receive(mut self, mut held: HeldSockets, workers: &Workers) {
        let mut imports = BTreeMap::new();
        loop {
            let Ok(next) = timeout(STEP_TIMEOUT, self.requests.recv()).await else {
                tracing::warn!(target: LOG_TARGET, "the previous process did not hand over all UDP flows");
                break;
            };
            let Some(Incoming { request, attachments, responder }) = next else { break };
            if let Request::Flows(FlowBatch { listener, index, flows }) = request {
                let id = UdpSocketId { listener: ListenAddr(listener), index };
                if let Some(socket) = held.remove(&id) {
                    imports.insert(id, workers.import_flows(id, socket));
                }
                let mut descriptors = attachments.descriptors.into_iter();
                let flows = flows.into_iter().map(|(state, count)| ExportedFlow {
                    state,
                    sockets: descriptors.by_ref().take(count).collect(),
                });
                if let Some(import) = imports.get(&id) {
                    // Sending fails if the worker could not register the socket, which it has logged.
                    let _ = import.send(flows.collect()).await;
                }
            }
            tokio::spawn(responder.reply(()));
        }
        held.into_iter().for_each(|(id, socket)| workers.listen_udp(id, socket));
    }
}

impl FlowTransfer {
    pub(crate) fn new(
        listeners: Arc<tokio::sync::Mutex<Listeners>>,
        workers: Arc<Workers>,
        processes: Arc<ProcessGroup>,
    ) -> Self {
        FlowTransfer { listeners, workers, processes, flow_requests: Mutex::default() }
    }

    /// Prepares for the flows of the previous process, if there is one. Call this before taking over.
    pub(crate) fn expect_flows(&self, takeover: Option<&Takeover>) -> ExpectedFlows {
        let listeners =
            takeover.map(|takeover| takeover.offer.udp_listeners.clone()).unwrap_or_default();
        let (sender, requests) = mpsc::channel(1);
        *self.flow_requests.lock() = (!listeners.is_empty()).then_some(sender);
        ExpectedFlows { listeners, requests }
    }

    /// Passes a request of the previous process to [`ExpectedFlows::receive`].
    pub(super) async fn forward_flow_request(&self, incoming: Incoming) {
        let sender = self.flow_requests.lock().clone();
        let rejected = match sender {
            Some(sender) => sender.send(incoming).await.err().map(|error| error.0),
            None => Some(incoming),
        };
        if let Some(Incoming { responder, .. }) = rejected {
            responder.fail("the new process has stopped waiting for them".to_owned()).await;
        }
    }

    pub(super) fn stop_expecting_flows(&self) {
        *self.flow_requests.lock() = None;
    }

    /// Sends the flows of the listeners that the new process has `kept`.
    pub(super) async fn send_flows(&self, link: &Link, kept: &[SocketAddr]) {
        let mut sockets: Vec<_> = self.listeners.lock().await.udp.socket_ids().collect();
        if sockets.is_empty() {
            return;
        }
        let kept: BTreeSet<SocketAddr> = kept.iter().copied().collect();
        sockets.retain(|id| kept.contains(&id.listener.0));
        let transfer = async {
            call(link, Request::FlowsStart, Attachments::default()).await?;
            let flows = self.send_flows_of_all(&sockets, link).await;
            let (counts, permit_requests) = self.processes.connection_counts();
            let report = Report {
                counts,
                permit_requests,
                metrics: Some(self.processes.metric_totals()),
                overrides: None,
            };
            call(link, Request::FlowsEnd(Box::new(report)), Attachments::default()).await?;
            flows
        };
        match transfer.await {
            Ok(flows) => tracing::info!(target: LOG_TARGET, flows, "handed over UDP flows"),
            Err(error) => tracing::error!(target: LOG_TARGET, error, "cannot hand over UDP flows"),
        }
    }

    /// Sends the flows of all `sockets`, and returns the number of flows.
    async fn send_flows_of_all(
        &self,
        sockets: &[UdpSocketId],
        link: &Link,
    ) -> Result<usize, String> {
        let mut total = 0;
        for chunk in sockets.chunks(MAX_CONCURRENT_SOCKETS) {
            let transfers: Vec<_> = chunk.iter().map(|id| self.send_flows_of(*id, link)).collect();
            for flows in join_all(transfers).await {
                total += flows?;
            }
        }
        Ok(total)
    }

    /// Sends the flows of the listening socket `id` and their backend sockets to the new process,
    /// and returns the number of flows. Each batch waits for its reply, because the kernel limits
    /// the number of descriptors in transit.
    async fn send_flows_of(&self, id: UdpSocketId, link: &Link) -> Result<usize, String> {
        let (mut batches, mut total) = (self.workers.export_flows(id), 0);
        while let Some(batch) =
            timeout(STEP_TIMEOUT, batches.recv()).await.map_err(|_| "a worker is not responding")?
        {
            total += batch.len();
            let (mut flows, mut attachments) = (Vec::new(), Attachments::default());
            for ExportedFlow { state, sockets } in batch {
                flows.push((state, sockets.len()));
                attachments.descriptors.extend(sockets);
            }
            let batch = FlowBatch { listener: id.listener.0, index: id.index, flows };
            call(link, Request::Flows(batch), attachments).await?;
        }
        Ok(total)
    }
}

async fn call(link: &Link, request: Request, attachments: Attachments) -> Result<(), String> {
    let reply = timeout(STEP_TIMEOUT, link.call_with(&request, attachments)).await;
    reply.map_err(|_| "the new process is not responding")?.map_err(|error| error.to_string())
}
