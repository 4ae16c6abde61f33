//! A multiplexed HTTP/2 connection to a backend.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong};
use http::uri::Scheme;
use socket2::SockRef;
use tokio::task::AbortHandle;

use crate::net::{Keepalive, MaybeTlsStream};

use super::backend_io::BackendIo;
use super::client_stream::ClientStream;
use super::liveness::{Liveness, LivenessAction, PeerActivity};
use super::stream_slots::{CapacityObserver, StreamSlots};

/// Response bytes that may be buffered per stream before the client reads them.
const STREAM_WINDOW: u32 = 256 * 1024;
/// The maximum window, so that a few slow clients cannot stall the other streams.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// Maximum size of a received frame. Larger frames need fewer reads.
const MAX_FRAME_SIZE: u32 = 64 * 1024;
/// Maximum request body bytes buffered per stream.
const MAX_SEND_BUFFER_SIZE: usize = 64 * 1024;
/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of response headers.
const MAX_HEADER_LIST_SIZE: u32 = 64 * 1024;

/// A backend connection shared by concurrent requests. If it is dropped, existing streams continue
/// and the connection closes after the last one.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    slots: Arc<StreamSlots>,
    ping_pong: Option<PingPong>,
    liveness: Liveness,
    /// Set on socket activity.
    activity_flag: Arc<AtomicBool>,
    driver: AbortHandle,
}

impl SharedConnection {
    /// Starts HTTP/2 on `stream` and waits for the peer's stream limit. `observer` is notified when
    /// there may be capacity for another stream.
    ///
    /// # Errors
    /// The connection failed, or the peer does not speak HTTP/2.
    pub(crate) async fn open(
        stream: MaybeTlsStream,
        keepalive: &Keepalive,
        observer: Weak<dyn CapacityObserver>,
    ) -> io::Result<SharedConnection> {
        // Errors are ignored, because a broken socket fails the handshake immediately.
        let socket = SockRef::from(stream.socket());
        let _ = keepalive.apply(&socket);
        let _ = socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        let is_tls = matches!(stream, MaybeTlsStream::Sealed(_));
        let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
        let (io, activity_flag) = BackendIo::new(stream);
        let handshake = Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_FRAME_SIZE)
            .max_send_buffer_size(MAX_SEND_BUFFER_SIZE)
            .max_header_list_size(MAX_HEADER_LIST_SIZE)
            // Resets would accumulate over the connection's lifetime and eventually fail all its
            // requests.
            .max_local_error_reset_streams(None)
            // Open no streams until the peer has advertised its limit.
            .initial_max_send_streams(0)
            .handshake(io);
        let (sender, mut connection) = handshake.await.map_err(handshake_error)?;
        poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(handshake_error(error))),
            Poll::Ready(Ok(())) => {
                Poll::Ready(Err(handshake_error("the backend closed the connection")))
            }
            Poll::Pending if connection.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        let slots = Arc::new(StreamSlots::new(observer));
        let ping_pong = connection.ping_pong();
        let driver_slots = Arc::clone(&slots);
        let driver = tokio::spawn(async move {
            // The guard also runs if the task is aborted.
            let _close_guard = CloseOnDrop(driver_slots);
            // Errors are reported through the streams.
            let _ = connection.await;
        });
        let (liveness, driver) = (Liveness::default(), driver.abort_handle());
        Ok(SharedConnection { sender, scheme, slots, ping_pong, liveness, activity_flag, driver })
    }

    /// Whether the connection has permanently stopped accepting streams.
    pub(crate) fn is_closed(&self) -> bool {
        self.slots.is_closed()
    }

    /// Closes the connection if the peer is unresponsive. Call this about once per second.
    pub(crate) fn check_liveness(&mut self, now: Instant) {
        let Some(ping_pong) = &mut self.ping_pong else { return };
        let received_frame = self.slots.take_received_frame();
        let cx = &mut Context::from_waker(Waker::noop());
        let received_pong = matches!(ping_pong.poll_pong(cx), Poll::Ready(Ok(_)));
        let has_open_streams = self.slots.active_count() > 0;
        let socket_active = self.activity_flag.swap(false, Relaxed);
        match self.liveness.check(
            now,
            PeerActivity { has_open_streams, received_frame, received_pong, socket_active },
        ) {
            LivenessAction::Wait => {}
            LivenessAction::SendPing => _ = ping_pong.send_ping(Ping::opaque()),
            // Aborting the driver fails all streams.
            LivenessAction::Close => self.driver.abort(),
        }
    }

    /// Whether the connection has no streams.
    pub(crate) fn is_idle(&self) -> bool {
        self.slots.active_count() == 0
    }

    /// Whether any request on the connection has received a response.
    pub(crate) fn has_received_response(&self) -> bool {
        self.slots.has_received_response()
    }

    /// The peer's limit on concurrent streams.
    pub(crate) fn max_concurrent_streams(&self) -> usize {
        self.sender.current_max_send_streams()
    }

    /// Opens a stream for one request if there is capacity. Never notifies the observer.
    pub(crate) fn try_open_stream(&mut self) -> Option<ClientStream> {
        if self.is_closed() {
            return None;
        }
        // An error such as GOAWAY is reported on the first poll.
        if let Poll::Ready(Err(_)) = self.sender.poll_ready(&mut Context::from_waker(Waker::noop()))
        {
            self.slots.mark_closed();
            return None;
        }
        let slot = self.slots.try_acquire(self.max_concurrent_streams())?;
        Some(ClientStream::new(self.sender.clone(), self.scheme.clone(), slot))
    }
}

struct CloseOnDrop(Arc<StreamSlots>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The error for a peer that does not speak HTTP/2 or rejects the connection.
fn handshake_error(error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("HTTP/2 handshake failed: {error}"))
}
