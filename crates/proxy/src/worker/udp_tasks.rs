//! The tasks that serve a worker's UDP sockets. Each socket has its own task and flow table.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::ops::RangeBounds;
use std::sync::Arc;

use tidegate_base::common::ListenAddr;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::context::WorkerContext;
use crate::udp::{ExportedFlow, Stop, serve};

/// Identifies one socket of a UDP listener in all processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UdpSocketId {
    /// The configured listen address.
    pub listener: ListenAddr,
    /// The position in the `SO_REUSEPORT` group.
    pub index: usize,
}

/// The flows of the previous process. The socket forwards nothing until the channel closes.
pub(crate) type InheritedFlows = mpsc::Receiver<Vec<ExportedFlow>>;

#[derive(Default)]
pub(crate) struct UdpTasks(BTreeMap<UdpSocketId, (oneshot::Sender<Stop>, JoinHandle<()>)>);

impl UdpTasks {
    pub(crate) fn start(
        &mut self,
        worker: &Arc<WorkerContext>,
        id: UdpSocketId,
        socket: UdpSocket,
        inherited: Option<InheritedFlows>,
    ) {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(serve(Arc::clone(worker), id.listener, socket, inherited, stopped));
        self.0.insert(id, (stop, task));
    }

    /// Tells the tasks of the selected sockets to stop, and returns them.
    pub(crate) fn stop(
        &mut self,
        sockets: impl RangeBounds<UdpSocketId>,
        mode: impl Fn() -> Stop,
    ) -> Vec<JoinHandle<()>> {
        let selected = self.0.extract_if(sockets, |_, _| true);
        let tasks = selected.map(|(_, (stop, task))| {
            // Sending fails if the task has already ended.
            let _ = stop.send(mode());
            task
        });
        tasks.collect()
    }
}
