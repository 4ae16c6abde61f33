//! A multiplexed HTTP/2 connection to a backend, and the accounting of its streams.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::sync::oneshot;

use crate::http::h2::connection::{Client, Connection};
use crate::net::{Keepalive, MaybeTlsStream};

use super::client_driver::ClientDriver;
use super::client_stream::ClientStream;
use super::stream_io::StreamIo;

/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);

/// A backend connection for concurrent requests. If it is dropped, existing streams continue and the
/// connection closes after the last one.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    state: Arc<Mutex<Connection<Client>>>,
    usage: Arc<Usage>,
}

/// The client that a stream belongs to. Streams with different keys never share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientKey {
    /// Unique among the open client connections.
    pub(crate) connection: usize,
    /// A trusted proxy may send the requests of several clients over one connection.
    pub(crate) address: IpAddr,
}

/// Receives the events of streams that matter to the pool of their connections.
pub(crate) trait StreamObserver: fmt::Debug + Send + Sync {
    /// Called after a stream of `client` was dropped.
    fn on_stream_end(self: Arc<Self>, client: ClientKey);

    /// Called when the backend requires HTTP/1.1 for a request.
    fn on_http1_required(&self);

    /// Called when a request fails because its connection ended without a GOAWAY.
    fn on_connection_lost(&self);
}

/// The counters that a connection shares with its streams.
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) scheme: &'static str,
    pub(super) carries_grpc: Arc<AtomicBool>,
    /// Streams that we reset before their end. Each later response offsets one.
    pub(super) cancellations: AtomicUsize,
    /// Existing [`ClientStream`]s.
    streams: AtomicUsize,
    /// The number of those that have not sent their request yet.
    reserved: AtomicUsize,
    /// A temporary stream limit learned from refusals, which may be below the advertised limit.
    learned_limit: AtomicUsize,
    has_response: AtomicBool,
    /// The driver closes the connection after this is dropped.
    _in_use: oneshot::Sender<()>,
}

/// The share of one stream in its connection, released on drop.
#[derive(Debug)]
pub(super) struct StreamSlot {
    pub(super) usage: Arc<Usage>,
    pub(super) observer: Option<(Arc<dyn StreamObserver>, ClientKey)>,
    is_reserved: bool,
}

impl SharedConnection {
    /// Starts HTTP/2 on `socket`, and waits until the backend's settings allow a stream.
    ///
    /// # Errors
    /// The connection failed, or the peer does not speak HTTP/2.
    pub(crate) async fn open(socket: MaybeTlsStream, keepalive: &Keepalive) -> io::Result<Self> {
        // Errors are ignored, because a broken socket fails the handshake immediately.
        let options = SockRef::from(socket.socket());
        let _ = keepalive.apply(&options);
        let _ = options.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        let scheme = if socket.tls_session().is_some() { "https" } else { "http" };
        let state = Arc::new(Mutex::new(Connection::client()));
        let (carries_grpc, (in_use, unused)) = (Arc::default(), oneshot::channel());
        let mut driver =
            ClientDriver::new(socket, Arc::clone(&state), Arc::clone(&carries_grpc), unused);
        poll_fn(|cx| driver.poll_handshake(cx)).await.map_err(|cause| {
            io::Error::new(io::ErrorKind::Unsupported, format!("HTTP/2 handshake failed: {cause}"))
        })?;
        tokio::spawn(poll_fn(move |cx| driver.poll(cx)));
        let usage = Arc::new(Usage {
            scheme,
            carries_grpc,
            cancellations: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            reserved: AtomicUsize::new(0),
            learned_limit: AtomicUsize::new(usize::MAX),
            has_response: AtomicBool::new(false),
            _in_use: in_use,
        });
        Ok(SharedConnection { state, usage })
    }

    /// Whether the connection has permanently stopped accepting streams.
    pub(crate) fn is_closed(&self) -> bool {
        !self.state.lock().accepts_streams()
    }

    /// Whether the connection has no streams.
    pub(crate) fn is_idle(&self) -> bool {
        self.usage.streams.load(Relaxed) == 0
    }

    /// Whether the body of a new request would have to wait for the backend to read earlier ones.
    pub(crate) fn is_congested(&self) -> bool {
        self.state.lock().is_congested()
    }

    /// Whether any request on the connection has received a response.
    pub(crate) fn has_received_response(&self) -> bool {
        self.usage.has_response.load(Relaxed)
    }

    /// The number of cancelled streams that later responses have not offset.
    pub(crate) fn cancellations(&self) -> usize {
        self.usage.cancellations.load(Relaxed)
    }

    /// The peer's limit on concurrent streams.
    pub(crate) fn max_concurrent_streams(&self) -> usize {
        self.state.lock().max_concurrent_streams()
    }

    /// Reserves a stream for one request if there is capacity.
    pub(crate) fn try_open_stream(&self) -> Option<Box<ClientStream>> {
        let (state, usage) = (self.state.lock(), &self.usage);
        let limit = state.max_concurrent_streams().min(usage.learned_limit.load(Relaxed));
        if !state.accepts_streams() || state.open_streams() + usage.reserved.load(Relaxed) >= limit
        {
            return None;
        }
        usage.streams.fetch_add(1, Relaxed);
        usage.reserved.fetch_add(1, Relaxed);
        let slot = StreamSlot { usage: Arc::clone(usage), observer: None, is_reserved: true };
        Some(Box::new(ClientStream::new(StreamIo::new(Arc::clone(&self.state), 0), slot)))
    }
}

impl StreamSlot {
    /// Ends the reservation, because the stream is opened or dropped. Returns whether it had one.
    pub(super) fn take_reservation(&mut self) -> bool {
        let was_reserved = std::mem::take(&mut self.is_reserved);
        if was_reserved {
            self.usage.reserved.fetch_sub(1, Relaxed);
        }
        was_reserved
    }

    /// Records a response on the stream. If refused streams have lowered the connection's stream
    /// limit, each response raises that limit by one.
    pub(super) fn record_response(&self) {
        let Usage { has_response, learned_limit, cancellations, .. } = &*self.usage;
        cancellations.store(cancellations.load(Relaxed).saturating_sub(1), Relaxed);
        has_response.store(true, Relaxed);
        learned_limit.store(learned_limit.load(Relaxed).saturating_add(1), Relaxed);
    }

    /// Records that the backend refused this stream (REFUSED_STREAM), and lowers the connection's
    /// stream limit to the number of its other streams, but at least 1.
    pub(super) fn record_refusal(&self) {
        let other_streams = self.usage.streams.load(Relaxed).saturating_sub(1);
        self.usage.learned_limit.store(other_streams.max(1), Relaxed);
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.take_reservation();
        self.usage.streams.fetch_sub(1, Relaxed);
        if let Some((observer, client)) = self.observer.take() {
            observer.on_stream_end(client);
        }
    }
}
