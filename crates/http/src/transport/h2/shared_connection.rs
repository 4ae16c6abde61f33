//! A multiplexed HTTP/2 connection to a backend.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tidegate_net::{Keepalive, MaybeTlsStream};
use tokio::sync::oneshot;

use super::client_driver::ClientDriver;
use super::client_stream::ClientStream;
use super::stream_io::StreamIo;
use super::stream_slot::Usage;
use crate::h2::connection::{Client, Connection};

/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);

/// A backend connection for concurrent requests. If it is dropped, existing streams continue and the
/// connection closes after the last one.
#[derive(Debug)]
pub struct SharedConnection {
    state: Arc<Mutex<Connection<Client>>>,
    usage: Arc<Usage>,
}

impl SharedConnection {
    /// Starts HTTP/2 on `socket`, and waits until the backend's settings allow a stream.
    ///
    /// # Errors
    /// The connection failed, or the peer does not speak HTTP/2.
    pub async fn open(socket: MaybeTlsStream, keepalive: &Keepalive) -> io::Result<Self> {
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
        let usage = Arc::new(Usage::new(scheme, carries_grpc, in_use));
        Ok(SharedConnection { state, usage })
    }

    /// Whether the connection has permanently stopped accepting streams.
    pub fn is_closed(&self) -> bool {
        !self.state.lock().accepts_streams()
    }

    /// Whether the connection has no streams.
    pub fn is_idle(&self) -> bool {
        self.usage.streams.load(Relaxed) == 0
    }

    /// Whether the body of a new request would have to wait for the backend to read earlier ones.
    pub fn is_congested(&self) -> bool {
        self.state.lock().is_congested()
    }

    /// Whether any request on the connection has received a response.
    pub fn has_received_response(&self) -> bool {
        self.usage.has_response.load(Relaxed)
    }

    /// The number of cancelled streams that later responses have not offset.
    pub fn cancellations(&self) -> usize {
        self.usage.cancellations.load(Relaxed)
    }

    /// The peer's limit on concurrent streams.
    pub fn max_concurrent_streams(&self) -> usize {
        self.state.lock().max_concurrent_streams()
    }

    /// Reserves a stream for one request if there is capacity.
    pub fn try_open_stream(&self) -> Option<Box<ClientStream>> {
        let state = self.state.lock();
        if !state.accepts_streams() {
            return None;
        }
        let slot = self.usage.try_reserve(state.open_streams(), state.max_concurrent_streams())?;
        Some(Box::new(ClientStream::new(StreamIo::new(Arc::clone(&self.state), 0), slot)))
    }
}
