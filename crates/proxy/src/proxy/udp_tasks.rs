//! The tasks that serve a worker's UDP sockets. Each socket has its own task and flow table.

use std::net::UdpSocket;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::udp::{ExportedFlow, Stop, serve};
use super::worker_context::WorkerContext;
use crate::base::ListenAddr;

/// Identifies one socket of a UDP listener in all processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UdpSocketId {
    /// The configured listen address.
    pub listener: ListenAddr,
    /// The position in the `SO_REUSEPORT` group.
    pub index: usize,
}

/// The flows of the previous process. The socket forwards nothing until the channel closes.
pub(super) type InheritedFlows = mpsc::Receiver<Vec<ExportedFlow>>;

#[derive(Default)]
pub(super) struct UdpTasks(Vec<(UdpSocketId, oneshot::Sender<Stop>, JoinHandle<()>)>);

impl UdpTasks {
    pub(super) fn start(
        &mut self,
        worker: &Arc<WorkerContext>,
        id: UdpSocketId,
        socket: UdpSocket,
        inherited: Option<InheritedFlows>,
    ) {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(serve(Arc::clone(worker), id.listener, socket, inherited, stopped));
        self.0.push((id, stop, task));
    }

    /// Tells the tasks of the selected sockets to stop, and returns them.
    pub(super) fn stop(
        &mut self,
        select: impl Fn(UdpSocketId) -> bool,
        mode: impl Fn() -> Stop,
    ) -> Vec<JoinHandle<()>> {
        let selected = self.0.extract_if(.., |(id, ..)| select(*id));
        let tasks = selected.map(|(_, stop, task)| {
            // Sending fails if the task has already ended.
            let _ = stop.send(mode());
            task
        });
        tasks.collect()
    }
}
