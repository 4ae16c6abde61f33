//! A connection to a backend that carries many requests at once.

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

/// Bytes of an answer that may come before its client has taken any.
const STREAM_WINDOW: u32 = 256 * 1024;
/// No limit but those of the streams, or a few slow clients would hold up all others.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// A frame of an answer, which is read by few calls when it is long.
const MOST_FRAME: u32 = 64 * 1024;
/// Bytes of a request's body that wait for the connection to take them.
const SEND_BUFFER: usize = 64 * 1024;
/// How long the peer may leave bytes without an acknowledgement.
const UNACKNOWLEDGED: Duration = Duration::from_secs(30);
/// Longest head of an answer.
const MOST_HEAD: u32 = 64 * 1024;

/// See the module. When it is dropped the streams that are there go on, and the connection ends with the
/// last of them.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    streams: Arc<Streams>,
    pings: Option<PingPong>,
    liveness: Liveness,
    /// Bytes have come or gone.
    moved: Arc<AtomicBool>,
    driver: AbortHandle,
}

impl SharedConnection {
    /// Begins HTTP/2 on `stream`; ready when the peer has said what it takes. `observer` hears when there
    /// may be room for another stream.
    ///
    /// # Errors
    /// The connection broke, or the peer speaks something else.
    pub(crate) async fn open(
        stream: MaybeTlsStream,
        keepalive: &Keepalive,
        observer: Weak<dyn RoomObserver>,
    ) -> io::Result<SharedConnection> {
        // An error: it is broken, which shows at once.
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
            // They would count for as long as it lives, and end all requests on it.
            .max_local_error_reset_streams(None)
            // None, until the peer has said how many.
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
            // Also when it is aborted.
            let _closing = CloseOnDrop(driven);
            // What went wrong is told by the streams.
            let _ = connection.await;
        });
        let (liveness, driver) = (Liveness::default(), driver.abort_handle());
        Ok(SharedConnection { sender, scheme, streams, pings, liveness, moved, driver })
    }

    /// Whether it takes no new stream, ever.
    pub(crate) fn is_closed(&self) -> bool {
        self.streams.is_closed()
    }

    /// Ends it when the peer is gone without a word; to be called every second or so.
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
            // Its streams learn of it.
            Step::GiveUp => self.driver.abort(),
        }
    }

    /// Whether it carries no stream.
    pub(crate) fn is_idle(&self) -> bool {
        self.streams.live() == 0
    }

    /// Whether a request on it was answered.
    pub(crate) fn has_answered(&self) -> bool {
        self.streams.has_answered()
    }

    /// Streams that the peer takes at once.
    pub(crate) fn room(&self) -> usize {
        self.sender.current_max_send_streams()
    }

    /// A stream for one request, if there is room for it. Its observer hears nothing from here.
    pub(crate) fn take_stream(&mut self) -> Option<AskedStream> {
        if self.is_closed() {
            return None;
        }
        // An error, such as a GOAWAY, is there at once.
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

/// What came was no HTTP/2, or said that the connection is not wanted.
fn no_http2(error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("HTTP/2 handshake failed: {error}"))
}
