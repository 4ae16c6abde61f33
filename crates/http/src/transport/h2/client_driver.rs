//! The task of an HTTP/2 backend connection: socket I/O, probes and closing.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_net::MaybeTlsStream;
use tidegate_net::relay::transport::RelayIo as _;
use tokio::sync::oneshot;

use super::liveness::{Liveness, LivenessAction, PeerActivity};
use super::socket_io::Transport;
use crate::h2::connection::{Client, CloseCause, Connection};
use crate::h2::frame::ErrorCode;

/// The interval of liveness checks, while the connection is in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs one connection. Dropping it closes the socket and fails the remaining streams.
#[derive(Debug)]
pub(super) struct ClientDriver {
    transport: Transport,
    state: Arc<Mutex<Connection<Client>>>,
    carries_grpc: Arc<AtomicBool>,
    /// Resolves when the pool and all streams have dropped the connection. `None` afterwards.
    unused: Option<oneshot::Receiver<()>>,
    liveness: Liveness,
    /// `None` while nothing is expected from the backend, so that idle connections never wake.
    next_check: Option<Instant>,
    timer: Timer,
    has_write_failed: bool,
}

impl ClientDriver {
    pub(super) fn new(
        socket: MaybeTlsStream,
        state: Arc<Mutex<Connection<Client>>>,
        carries_grpc: Arc<AtomicBool>,
        unused: oneshot::Receiver<()>,
    ) -> Self {
        state.lock().record_preface_sent(time::now());
        ClientDriver {
            transport: Transport::new(socket),
            state,
            carries_grpc,
            unused: Some(unused),
            liveness: Liveness::default(),
            next_check: None,
            timer: Timer::new(time::now() + CHECK_INTERVAL),
            has_write_failed: false,
        }
    }

    /// Exchanges prefaces. Ready when the backend's settings allow a stream.
    ///
    /// # Errors
    /// The connection failed or closed, or the peer does not speak HTTP/2.
    pub(super) fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let received = self.transport.poll_receive(cx, &self.state, time::now());
        let mut state = self.state.lock();
        let sent = self.transport.poll_send(cx, &mut state);
        if let Some(CloseCause::Aborted(code)) = state.close_cause() {
            return Poll::Ready(Err(io::Error::other(format!("invalid frame ({code})"))));
        }
        if received?.is_ready() {
            return Poll::Ready(Err(io::Error::other("the backend closed the connection")));
        }
        // Only a write error matters here. The handshake does not wait for pending output.
        let _ = sent?;
        if state.is_established() && state.max_concurrent_streams() > 0 {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Drives the connection: reads frames, checks the backend's liveness, and writes the output.
    /// Closes the connection when it is idle and can get no more streams. Ready when it has ended.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = time::now();
        if self.transport.poll_receive(cx, &self.state, now).is_ready() {
            return Poll::Ready(());
        }
        self.unused.take_if(|unused| Pin::new(unused).poll(cx).is_ready());
        if self.next_check.is_some_and(|time| time <= now) && !self.check_liveness(now) {
            return Poll::Ready(());
        }
        let probe_at = self.state.lock().request_confirmation(now);
        let is_flushed = self.send(cx);
        let mut state = self.state.lock();
        let is_unusable = self.unused.is_none() || !state.accepts_streams();
        // The end of the last request may still wait for the socket. `TCP_USER_TIMEOUT` bounds that.
        if is_unusable && is_flushed && state.open_streams() == 0 {
            state.abort(ErrorCode::NO_ERROR);
            let _ = self.transport.poll_send(cx, &mut state);
        }
        if state.close_cause().is_some() {
            // A backend that does not read would miss the GOAWAY and the close_notify anyway.
            let _ = self.transport.socket.poll_end(cx, true);
            return Poll::Ready(());
        }
        state.wake_on_output(cx.waker());
        if state.open_streams() > 0 {
            self.next_check.get_or_insert(now + CHECK_INTERVAL);
        }
        if let Some(deadline) = probe_at.into_iter().chain(self.next_check).min() {
            self.timer.set(deadline);
            if self.timer.poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }

    /// Writes the output. Returns `false` if some of it still waits for the socket.
    fn send(&mut self, cx: &mut Context<'_>) -> bool {
        // After a failed write, the input may still contain responses, or a GOAWAY with the reason.
        if self.has_write_failed {
            return true;
        }
        let sent = self.transport.poll_send(cx, &mut self.state.lock());
        self.has_write_failed = matches!(sent, Poll::Ready(Err(_)));
        sent.is_ready()
    }

    /// Probes a silent backend. Returns `false` if the backend is unresponsive.
    fn check_liveness(&mut self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let progress = state.maintain(now);
        let Transport { has_received, has_drained, .. } = &mut self.transport;
        let activity = PeerActivity {
            has_open_streams: state.open_streams() > 0,
            carries_grpc: self.carries_grpc.load(Relaxed),
            sent_request: progress.sent_request,
            received_message: progress.received_message,
            is_responsive: std::mem::take(has_received) | std::mem::take(has_drained),
        };
        let action = self.liveness.check(now, activity);
        self.next_check = (action != LivenessAction::Sleep).then(|| now + CHECK_INTERVAL);
        match action {
            LivenessAction::Sleep | LivenessAction::Wait | LivenessAction::Close => {}
            LivenessAction::SendPing => state.send_ping(),
            LivenessAction::SendSettings => state.send_probe(now),
        }
        action != LivenessAction::Close
    }
}

impl Drop for ClientDriver {
    fn drop(&mut self) {
        self.state.lock().disconnect();
    }
}
