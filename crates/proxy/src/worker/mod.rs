//! A worker: a thread with its own runtime, listening sockets and connections. A connection never
//! moves to another thread.

pub(crate) mod context;
pub(crate) mod descriptors;
#[cfg_attr(not(feature = "node"), allow(dead_code))]
pub(crate) mod kernel_link;
pub(crate) mod registry;
pub(crate) mod udp_tasks;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use context::WorkerContext;
use tidegate_base::common::{DrainWatch, Draining, ListenAddr};
use tidegate_http::cache::Caches;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use udp_tasks::{InheritedFlows, UdpSocketId, UdpTasks};

use crate::http::accept_peers;
use crate::listener::accept::accept;
use crate::listener::context::ListenerContext;
use crate::quic;
use crate::udp::{ExportedFlow, Stop};

const LOG_TARGET: &str = "tidegate::proxy::worker";

/// A command from the node to a worker.
pub(crate) enum Command {
    /// Accept from this socket.
    Listen(ListenAddr, std::net::TcpListener),
    /// Accept the fetches of other nodes' caches from this socket.
    ListenForCachePeers(ListenAddr, std::net::TcpListener, Arc<Caches>),
    /// Drain the backlog and close the listener.
    Unlisten(ListenAddr),
    /// Serve a QUIC endpoint.
    ListenQuic(quic::Receiver),
    /// Relay the datagrams of this socket.
    ListenUdp(UdpSocketId, std::net::UdpSocket, Option<InheritedFlows>),
    /// End the flows of a UDP listener and close its sockets.
    UnlistenUdp(ListenAddr),
    /// Stop reading from this socket, and give up its flows.
    ExportFlows(UdpSocketId, mpsc::UnboundedSender<Vec<ExportedFlow>>),
    /// Drain the backlogs, close all listeners and start a graceful shutdown.
    UnlistenAll,
    /// Close all listeners, which another process also has, and drain the open connections.
    HandOver,
    /// Reply once all earlier commands have completed.
    Barrier(oneshot::Sender<()>),
    /// Reply immediately, to show that the worker is alive.
    Ping(oneshot::Sender<()>),
}

/// A running accept loop, and the channel that stops it.
struct AcceptTask {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Runs on the worker's runtime until the node drops the command channel.
pub(crate) async fn run(
    worker: Arc<WorkerContext>,
    mut commands: mpsc::UnboundedReceiver<Command>,
    mut drain: DrainWatch,
) {
    // An address has several sockets here if an upgrade has reduced the number of workers.
    let mut accept_tasks: BTreeMap<ListenAddr, Vec<AcceptTask>> = BTreeMap::new();
    let mut stopping_tasks: Vec<JoinHandle<()>> = Vec::new();
    let mut udp_tasks = UdpTasks::default();
    let mut sessions_closed = false;
    loop {
        let command = tokio::select! {
            command = commands.recv() => command,
            () = drain.reached(Draining::Over), if !sessions_closed => {
                sessions_closed = true;
                worker.registry.close_all();
                continue;
            }
        };
        match command {
            None => return,
            Some(Command::Listen(address, socket)) => {
                let context = Arc::new(ListenerContext::new(Arc::clone(&worker), address));
                let accept_loop = |listener, stop| accept(listener, context, stop);
                let task = spawn_accept_loop(address, socket, accept_loop);
                accept_tasks.entry(address).or_default().extend(task);
            }
            Some(Command::ListenForCachePeers(address, socket, caches)) => {
                let context = (Arc::clone(&worker), caches);
                let accept_loop = |listener, stop| accept_peers(listener, context, stop);
                let task = spawn_accept_loop(address, socket, accept_loop);
                accept_tasks.entry(address).or_default().extend(task);
            }
            Some(Command::Unlisten(address)) => {
                let removed = accept_tasks.remove(&address).into_iter().flatten();
                stopping_tasks.extend(removed.map(AcceptTask::stop));
            }
            Some(Command::ListenQuic(receiver)) => drop(tokio::spawn(receiver.run())),
            Some(Command::ListenUdp(id, socket, inherited)) => {
                udp_tasks.start(&worker, id, socket, inherited);
            }
            Some(Command::UnlistenUdp(address)) => {
                let id = |index| UdpSocketId { listener: address, index };
                stopping_tasks.extend(udp_tasks.stop(id(0)..=id(usize::MAX), || Stop::Close));
            }
            Some(Command::ExportFlows(socket, batches)) => {
                udp_tasks.stop(socket..=socket, || Stop::Export(batches.clone()));
            }
            Some(Command::UnlistenAll) => {
                worker.start_stopping();
                // Flows count as connections, so the node waits for them within its shutdown timeout.
                udp_tasks.stop(.., || Stop::Drain);
                let removed = mem::take(&mut accept_tasks).into_values().flatten();
                stopping_tasks.extend(removed.map(AcceptTask::stop));
            }
            Some(Command::HandOver) => {
                // The backlogs stay with the other process.
                let removed = mem::take(&mut accept_tasks).into_values().flatten();
                for AcceptTask { stop: _stop, task } in removed {
                    task.abort();
                    stopping_tasks.push(task);
                }
                // The other process does not use the UDP sockets whose flows were not exported.
                udp_tasks.stop(.., || Stop::Close);
                worker.start_draining();
            }
            Some(Command::Barrier(reply)) => {
                for task in stopping_tasks.drain(..) {
                    // An accept loop that panicked has closed its listener too.
                    let _ = task.await;
                }
                let _ = reply.send(());
            }
            // Sending fails if the caller has stopped waiting.
            Some(Command::Ping(reply)) => drop(reply.send(())),
        }
        // Closing a port range takes thousands of commands, which share one scan.
        if commands.is_empty() {
            stopping_tasks.retain(|task| !task.is_finished());
        }
    }
}

fn spawn_accept_loop<F: Future<Output = ()> + Send + 'static>(
    address: ListenAddr,
    socket: std::net::TcpListener,
    accept_loop: impl FnOnce(TcpListener, oneshot::Receiver<()>) -> F,
) -> Option<AcceptTask> {
    let listener = match TcpListener::from_std(socket) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(target: LOG_TARGET, %address, %error, "cannot register the listener; this worker will not accept from it");
            return None;
        }
    };
    let (stop, stopped) = oneshot::channel();
    Some(AcceptTask { stop, task: tokio::spawn(accept_loop(listener, stopped)) })
}

impl AcceptTask {
    fn stop(self) -> JoinHandle<()> {
        // Sending fails if the loop has already ended.
        let _ = self.stop.send(());
        self.task
    }
}
