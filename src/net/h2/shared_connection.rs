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

use super::client_stream::AskedStream;
use super::frame_io::FrameIo;
use super::liveness::{Liveness, Seen, Step};
use super::place::{RoomObserver, Streams};

/// Response bytes that may be buffered per stream before the client reads them.
const STREAM_WINDOW: u32 = 256 * 1024;
/// The maximum window, so that a few slow clients cannot stall the other streams.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// Maximum size of a received frame. Larger frames need fewer reads.
const MOST_FRAME: u32 = 64 * 1024;
/// Maximum request body bytes buffered per stream.
const SEND_BUFFER: usize = 64 * 1024;
/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED: Duration = Duration::from_secs(30);
/// Maximum size of response headers.
const MOST_HEAD: u32 = 64 * 1024;

/// A backend connection shared by concurrent requests. If it is dropped, existing streams continue
/// and the connection closes after the last one.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    streams: Arc<Streams>,
    pings: Option<PingPong>,
    liveness: Liveness,
    /// Set on socket activity.
    moved: Arc<AtomicBool>,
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
        observer: Weak<dyn RoomObserver>,
    ) -> io::Result<SharedConnection> {
        // Errors are ignored, because a broken socket fails the handshake immediately.
        let socket = SockRef::from(stream.socket());
        let _ = keepalive.apply(&socket);
        let _ = socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED));
        let sealed = matches!(stream, MaybeTlsStream::Sealed(_));
        let scheme = if sealed { Scheme::HTTPS } else { Scheme::HTTP };
        let (io, moved) = FrameIo::new(stream);
        let handshake = Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MOST_FRAME)
            .max_send_buffer_size(SEND_BUFFER)
            .max_header_list_size(MOST_HEAD)
            // Resets would accumulate over the connection's lifetime and eventually fail all its
            // requests.
            .max_local_error_reset_streams(None)
            // Open no streams until the peer has advertised its limit.
            .initial_max_send_streams(0)
            .handshake(io);
        let (sender, mut connection) = handshake.await.map_err(no_http2)?;
        poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(no_http2(error))),
            Poll::Ready(Ok(())) => Poll::Ready(Err(no_http2("the backend closed the connection"))),
            Poll::Pending if connection.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        let streams = Arc::new(Streams::new(observer));
        let pings = connection.ping_pong();
        let driven = Arc::clone(&streams);
        let driver = tokio::spawn(async move {
            // The guard also runs if the task is aborted.
            let _closing = CloseOnDrop(driven);
            // Errors are reported through the streams.
            let _ = connection.await;
        });
        let (liveness, driver) = (Liveness::default(), driver.abort_handle());
        Ok(SharedConnection { sender, scheme, streams, pings, liveness, moved, driver })
    }

    /// Whether the connection has permanently stopped accepting streams.
    pub(crate) fn is_closed(&self) -> bool {
        self.streams.is_closed()
    }

    /// Closes the connection if the peer is unresponsive. Call this about once per second.
    pub(crate) fn look_after(&mut self, now: Instant) {
        let Some(pings) = &mut self.pings else { return };
        let heard = self.streams.take_heard();
        let cx = &mut Context::from_waker(Waker::noop());
        let replied = matches!(pings.poll_pong(cx), Poll::Ready(Ok(_)));
        let busy = self.streams.live() > 0;
        let moved = self.moved.swap(false, Relaxed);
        match self.liveness.look(now, Seen { busy, heard, replied, moved }) {
            Step::Wait => {}
            Step::Ask => _ = pings.send_ping(Ping::opaque()),
            // Aborting the driver fails all streams.
            Step::GiveUp => self.driver.abort(),
        }
    }

    /// Whether the connection has no streams.
    pub(crate) fn is_idle(&self) -> bool {
        self.streams.live() == 0
    }

    /// Whether any request on the connection has received a response.
    pub(crate) fn has_answered(&self) -> bool {
        self.streams.has_answered()
    }

    /// The peer's limit on concurrent streams.
    pub(crate) fn room(&self) -> usize {
        self.sender.current_max_send_streams()
    }

    /// Opens a stream for one request if there is capacity. Never notifies the observer.
    pub(crate) fn take_stream(&mut self) -> Option<AskedStream> {
        if self.is_closed() {
            return None;
        }
        // An error such as GOAWAY is reported on the first poll.
        if let Poll::Ready(Err(_)) = self.sender.poll_ready(&mut Context::from_waker(Waker::noop()))
        {
            self.streams.mark_closed();
            return None;
        }
        let place = self.streams.take(self.room())?;
        Some(AskedStream::new(self.sender.clone(), self.scheme.clone(), place))
    }
}

struct CloseOnDrop(Arc<Streams>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The error for a peer that does not speak HTTP/2 or rejects the connection.
fn no_http2(error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("HTTP/2 handshake failed: {error}"))
}
