//! The accept loop of one listener on one worker. It accepts several connections per wakeup, never
//! waits for any of them, and survives all errors.
//!
//! At most `max_handshakes` connections may be between accept and relay. At that limit the loop
//! evicts silent clients and pauses, so new connections wait in the kernel's backlog, which is free
//! and loses none. The limit is per listener, so a rule with hanging backends does not block other
//! rules.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::base::{ClientAddr, time};
use crate::net::{self, PauseCause};

use super::client::Accepted;
use super::context::ListenerContext;
use crate::proxy::connection::serve;
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

/// Connections accepted per wakeup before the loop yields to them.
const BATCH: usize = 32;

/// Maximum number of connections accepted from the backlog before a listener closes.
const MOST_IN_QUEUE: u32 = 65_536;
/// Retries, 10 ms apart, if file descriptors run out while the backlog is drained.
const MAX_DRAIN_RETRIES: u32 = 200;

/// Why accepting is interrupted.
enum Event {
    Stop,
    Full,
    Pause(PauseCause),
}

/// Accepts until `stop` fires, then drains the backlog and closes the listener.
pub(in crate::proxy) async fn accept(
    listener: TcpListener,
    context: Arc<ListenerContext>,
    mut stop: oneshot::Receiver<()>,
) {
    let mut accepting = AcceptLoop { context, rule: None };
    loop {
        let event = poll_fn(|cx| accepting.poll(cx, &listener, &mut stop)).await;
        let pauses = &accepting.context.worker.pauses;
        match event {
            Event::Stop => break,
            Event::Full => {
                pauses.count(PauseCause::Handshakes);
                tokio::select! {
                    () = accepting.wait_for_room() => {}
                    _ = &mut stop => break,
                }
            }
            Event::Pause(cause) => {
                pauses.count(cause);
                tokio::select! {
                    () = sleep(PauseCause::WAIT) => {}
                    _ = &mut stop => break,
                }
            }
        }
    }
    accepting.drain_and_close(listener).await;
}

struct AcceptLoop {
    context: Arc<ListenerContext>,
    /// The last rule seen. It still serves the backlog of a listener that was just removed.
    rule: Option<Arc<Rule>>,
}

impl AcceptLoop {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        listener: &TcpListener,
        stop: &mut oneshot::Receiver<()>,
    ) -> Poll<Event> {
        if Pin::new(stop).poll(cx).is_ready() {
            return Poll::Ready(Event::Stop);
        }
        for _ in 0..BATCH {
            if !self.has_room() {
                return Poll::Ready(Event::Full);
            }
            match ready!(net::poll_accept(listener, cx)) {
                Ok((stream, peer)) => self.spawn_connection(stream, ClientAddr(peer)),
                Err(cause) => return Poll::Ready(Event::Pause(cause)),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn has_room(&self) -> bool {
        self.context.has_room(self.context.worker.snapshot.load().tcp.max_handshakes)
    }

    /// Waits for a free handshake slot, evicting silent clients in the meantime.
    async fn wait_for_room(&self) {
        while !self.has_room() {
            let next = self.context.evict_silent(time::now());
            tokio::select! {
                () = self.context.slot_freed() => {}
                () = sleep(next) => {}
            }
        }
    }

    fn spawn_connection(&mut self, stream: TcpStream, client: ClientAddr) {
        if let Some(rule) =
            self.context.worker.snapshot.load().by_listener.get(&self.context.address)
            && !self.rule.as_ref().is_some_and(|known| Arc::ptr_eq(known, rule))
        {
            self.rule = Some(Arc::clone(rule));
        }
        // No rule was ever published for this address, so close the connection.
        let Some(rule) = &self.rule else { return };
        let handshake = self.context.take_slot();
        let record = SessionRecord::begin(Arc::clone(&self.context), Arc::clone(rule), client);
        // Boxed, because the runtime would otherwise copy the whole future about ten times.
        tokio::spawn(Box::pin(serve(Accepted::new(stream, handshake), record)));
    }

    /// Drains the backlog and closes the listener, which would reset any connections left in it.
    async fn drain_and_close(&mut self, listener: TcpListener) {
        let Ok(listener) = listener.into_std() else { return };
        // Bounded, so that reconnecting clients cannot keep the listener open.
        let mut left = MOST_IN_QUEUE;
        while left > 0 {
            match listener.accept() {
                Ok((stream, peer)) => {
                    left -= 1;
                    if stream.set_nonblocking(true).is_ok()
                        && let Ok(stream) = TcpStream::from_std(stream)
                    {
                        self.spawn_connection(stream, ClientAddr(peer));
                    }
                }
                Err(error) => match net::listener::pause(&error) {
                    None => left -= 1,
                    // The queue is empty (or the socket unusable).
                    Some(PauseCause::Other) => return,
                    // Out of file descriptors. Closing connections may release some soon.
                    Some(cause) => {
                        self.context.worker.pauses.count(cause);
                        left = left.min(MAX_DRAIN_RETRIES) - 1;
                        sleep(Duration::from_millis(10)).await;
                    }
                },
            }
        }
    }
}
