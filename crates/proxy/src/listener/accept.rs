//! The accept loop of one listener on one worker. It accepts several connections per wakeup, never
//! waits for any of them, and survives all errors.
//!
//! At most `max_handshakes` connections may be between accept and relay. At that limit the loop
//! evicts silent clients and pauses, so new connections wait in the kernel's backlog, which is free
//! and loses none. The limit is per listener, so a rule with hanging backends does not block other
//! rules. The loop does the same when the descriptor budget has no room for another client.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tidegate_base::common::{ClientAddr, time};
use tidegate_net::descriptor_budget::{Purpose, check_room, is_near_limit, record_opened};
use tidegate_net::{self as net, PauseCause};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::client::Accepted;
use super::context::ListenerContext;
use crate::connection::ConnectionTask;
use crate::rule::Rule;
use crate::session_record::SessionRecord;

/// Connections accepted per wakeup before the loop yields to them.
const ACCEPT_BATCH_SIZE: usize = 32;

/// Maximum number of connections accepted from the backlog before a listener closes.
const MAX_BACKLOG_DRAIN: u32 = 65_536;
/// Retries, 10 ms apart, if file descriptors run out while the backlog is drained.
const MAX_DRAIN_RETRIES: u32 = 200;

/// Why accepting is interrupted.
enum Interruption {
    Stop,
    HandshakeLimit,
    Pause(PauseCause),
}

/// Accepts until `stop` fires, then drains the backlog and closes the listener.
pub(crate) async fn accept(
    listener: TcpListener,
    context: Arc<ListenerContext>,
    mut stop: oneshot::Receiver<()>,
) {
    let mut accept_loop = AcceptLoop { context, rule: None };
    loop {
        let interruption = poll_fn(|cx| accept_loop.poll(cx, &listener, &mut stop)).await;
        let pauses = &accept_loop.context.worker.pauses;
        match interruption {
            Interruption::Stop => break,
            Interruption::HandshakeLimit => {
                pauses.count(PauseCause::Handshakes);
                tokio::select! {
                    () = accept_loop.wait_for_free_slot() => {}
                    _ = &mut stop => break,
                }
            }
            Interruption::Pause(cause) => {
                pauses.count(cause);
                if cause == PauseCause::ProcessFiles {
                    accept_loop.context.evict_silent(time::now());
                }
                tokio::select! {
                    () = sleep(PauseCause::WAIT) => {}
                    _ = &mut stop => break,
                }
            }
        }
    }
    accept_loop.drain_and_close(listener).await;
}

struct AcceptLoop {
    context: Arc<ListenerContext>,
    /// The last rule seen. It still serves the backlog of a listener that was just removed.
    rule: Option<Arc<Rule>>,
}

impl AcceptLoop {
    /// Accepts a batch of connections and spawns a task for each. Ready only when accepting must stop
    /// or pause.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        listener: &TcpListener,
        stop: &mut oneshot::Receiver<()>,
    ) -> Poll<Interruption> {
        if Pin::new(stop).poll(cx).is_ready() {
            return Poll::Ready(Interruption::Stop);
        }
        for _ in 0..ACCEPT_BATCH_SIZE {
            if !self.has_free_slot() {
                return Poll::Ready(Interruption::HandshakeLimit);
            }
            match ready!(net::poll_accept(listener, cx, Purpose::Client)) {
                Ok((stream, peer)) => self.spawn_connection(stream, ClientAddr(peer)),
                Err(cause) => return Poll::Ready(Interruption::Pause(cause)),
            }
            // Each client must get its backend's descriptor before further clients take the rest.
            if is_near_limit() {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn has_free_slot(&self) -> bool {
        self.context.has_free_slot(self.context.worker.snapshot.load().tcp.max_handshakes)
    }

    /// Waits until the listener is below `max_handshakes`. In the meantime, it evicts clients that
    /// have not sent their PROXY header or ClientHello.
    async fn wait_for_free_slot(&self) {
        while !self.has_free_slot() {
            let retry_delay = self.context.evict_silent(time::now());
            tokio::select! {
                () = self.context.wait_for_slot_release() => {}
                () = sleep(retry_delay) => {}
            }
        }
    }

    /// Spawns the task that serves an accepted connection under the listener's current rule, or under
    /// its last rule if a reload removed the listener.
    fn spawn_connection(&mut self, stream: TcpStream, client: ClientAddr) {
        if let Some(rule) =
            self.context.worker.snapshot.load().by_listener.get(&self.context.address)
            && !self.rule.as_ref().is_some_and(|cached| Arc::ptr_eq(cached, rule))
        {
            self.rule = Some(Arc::clone(rule));
        }
        // No rule was ever published for this address, so close the connection.
        let Some(rule) = &self.rule else { return };
        let handshake = self.context.take_slot();
        let mut record = SessionRecord::start(Arc::clone(&self.context), Arc::clone(rule), client);
        record.record_local_address(&stream);
        tokio::spawn(ConnectionTask::new(Accepted::new(stream, handshake), record));
    }

    /// Drains the backlog and closes the listener, which would reset any connections left in it.
    async fn drain_and_close(&mut self, listener: TcpListener) {
        let Ok(listener) = listener.into_std() else { return };
        // Bounded, so that reconnecting clients cannot keep the listener open.
        let mut remaining = MAX_BACKLOG_DRAIN;
        while remaining > 0 {
            // These clients cannot wait, so they may use the descriptors that are left for backends.
            match check_room(Purpose::Backend).and_then(|()| listener.accept()) {
                Ok((stream, peer)) => {
                    record_opened(&stream);
                    remaining -= 1;
                    if stream.set_nonblocking(true).is_ok()
                        && let Ok(stream) = TcpStream::from_std(stream)
                    {
                        self.spawn_connection(stream, ClientAddr(peer));
                    }
                }
                Err(error) => match net::listener::pause(&error) {
                    None => remaining -= 1,
                    // The queue is empty (or the socket unusable).
                    Some(PauseCause::Other) => return,
                    // Out of file descriptors. Closing connections may release some soon.
                    Some(cause) => {
                        self.context.worker.pauses.count(cause);
                        remaining = remaining.min(MAX_DRAIN_RETRIES) - 1;
                        sleep(Duration::from_millis(10)).await;
                    }
                },
            }
        }
    }
}
