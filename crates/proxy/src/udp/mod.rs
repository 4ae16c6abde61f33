//! UDP rules. One task serves a listening socket and all of its flows.
//!
//! ```text
//! client ─▶ Listener ─▶ admission ─▶ Flow ─▶ Link (a connected socket) ─▶ backend
//!        ◀─ Listener ◀────────────── Flow ◀─ Poller ◀────────────────────
//! ```
//!
//! A flow has no task, timer or queue. The task works in turns of bounded length, so that a flood
//! cannot stall the worker's TCP connections.

use std::future::poll_fn;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use context::RuleContext;
use relay::Relay;
use tidegate_base::common::ListenAddr;
use tidegate_net::datagram::{Listener, Poller};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::worker::context::WorkerContext;

mod backends;
mod clock;
mod context;
mod exported;
mod flow;
pub(crate) mod flow_admission;
pub(crate) mod flow_budget;
mod number_map;
mod quarantine;
mod relay;
pub(crate) mod reporting;
pub(crate) mod retries;
mod sockets;
mod sources;
mod spool;
pub(crate) mod table;
pub(crate) mod wakeups;

pub use exported::{ExportedFlow, FlowState};

const LOG_TARGET: &str = "tidegate::proxy::udp";
/// The delay between attempts to start serving a socket.
const START_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a closing listener waits for outstanding responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval of the empty batches that keep a successor waiting for a delayed export.
const EXPORT_KEEPALIVE: Duration = Duration::from_millis(500);

/// How a listener stops.
pub(crate) enum Stop {
    /// A reload has removed the listener.
    Close,
    /// The node is shutting down.
    Drain,
    /// Another task or process continues the flows. The first batch is empty, and means that this
    /// task no longer reads the socket.
    Export(mpsc::UnboundedSender<Vec<ExportedFlow>>),
}

/// Serves `socket` until `stop` fires. While `inherited` is open, flows are imported from it, and
/// client datagrams are set aside because their flows may not have arrived yet.
pub(crate) async fn serve(
    worker: Arc<WorkerContext>,
    address: ListenAddr,
    socket: UdpSocket,
    inherited: Option<mpsc::Receiver<Vec<ExportedFlow>>>,
    mut stop: oneshot::Receiver<Stop>,
) {
    let listener = match Listener::new(socket) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(target: LOG_TARGET, %address, %error, "cannot register the UDP listener");
            return;
        }
    };
    let mut relay = tokio::select! {
        biased;
        (context, poller) = prepare(&worker, address) => {
            Box::new(Relay::new(context, listener, poller, inherited))
        }
        _ = &mut stop => return,
    };
    let stop = run(&mut relay, |_, cx| Pin::new(&mut stop).poll(cx)).await;
    match stop.unwrap_or(Stop::Close) {
        Stop::Export(successor) => {
            // Under overload, the spool of a recent upgrade empties only if nothing enters it.
            relay.stop_reading();
            while relay.is_importing() && successor.send(Vec::new()).is_ok() {
                let emptied = run(&mut relay, |relay, _| ready_if(!relay.is_importing()));
                let _ = timeout(EXPORT_KEEPALIVE, emptied).await;
            }
            relay.export(&successor).await;
        }
        Stop::Close | Stop::Drain => {
            relay.hurry_replay();
            let closing = async {
                run(&mut relay, |relay, _| ready_if(!relay.is_importing())).await;
                relay.stop_admitting().await;
                while relay.awaits_responses(CLOSE_TIMEOUT) {
                    let turns = run(&mut relay, |_, _| Poll::<()>::Pending);
                    let _ = timeout(CLOSE_TIMEOUT / 100, turns).await;
                }
            };
            // Dropping the relay ends the remaining flows.
            let _ = timeout(CLOSE_TIMEOUT, closing).await;
        }
    }
}

/// Waits until the listener has a rule and a descriptor is free for its poller.
async fn prepare(worker: &Arc<WorkerContext>, address: ListenAddr) -> (RuleContext, Poller) {
    let mut has_warned = false;
    loop {
        match (RuleContext::new(worker, address), Poller::new()) {
            (Some(context), Ok(poller)) => return (context, poller),
            (_, Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(target: LOG_TARGET, %address, %error, "cannot start the UDP listener; retrying");
            }
            _ => {}
        }
        sleep(START_RETRY_DELAY).await;
    }
}

/// Runs turns of `relay` until `until` is ready.
async fn run<T>(
    relay: &mut Relay,
    mut until: impl FnMut(&Relay, &mut std::task::Context<'_>) -> Poll<T>,
) -> T {
    loop {
        let turns = poll_fn(|cx| {
            let has_more = relay.turn(cx);
            match until(relay, cx) {
                Poll::Ready(value) => Poll::Ready(Some(value)),
                Poll::Pending => ready_if(has_more).map(|()| None),
            }
        });
        match turns.await {
            Some(value) => return value,
            // Unlike a task that wakes itself, this lets the runtime check its other sockets first.
            None => yield_now().await,
        }
    }
}

fn ready_if(condition: bool) -> Poll<()> {
    if condition { Poll::Ready(()) } else { Poll::Pending }
}
