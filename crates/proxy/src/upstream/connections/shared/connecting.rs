//! Opens HTTP/2 connections to a backend.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::transport::h2::{ClientKey, SharedConnection};
use tidegate_net::MaybeTlsStream;
use tokio::time::{sleep, timeout};

use super::{HTTP1_FALLBACK_TTL, SharedBackend, StreamGrant};
use crate::upstream::backend::PoolBackend;
use crate::upstream::connect::Preamble;
use crate::upstream::error::DialError;
use crate::upstream::plan::BackendProtocol;
use crate::upstream::pool::Pool;

/// A backend has failed if it closes more than this many connections in a row before any stream is
/// used.
const MAX_UNUSED_CONNECTIONS: u32 = 3;
/// How often a connection attempt checks whether a request still waits for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A new connection.
enum OpenedConnection {
    Http2(SharedConnection),
    Http1(MaybeTlsStream),
}

/// A connection attempt for the waiting requests of one client.
pub(super) struct PendingConnect {
    shared: Arc<SharedBackend>,
    client: ClientKey,
}

impl PendingConnect {
    /// Starts the attempt in a task of its own, because any of the requests may be cancelled.
    pub(super) fn spawn(shared: Arc<SharedBackend>, client: ClientKey) {
        let (Some(pool), Ok(runtime)) =
            (shared.pool.upgrade(), tokio::runtime::Handle::try_current())
        else {
            return PendingConnect { shared, client }.abandon();
        };
        let pending = PendingConnect { shared, client };
        runtime.spawn(async move {
            let deadline = time::now() + pool.plan().connect_timeout;
            tokio::select! {
                result = open_connection(&pool, &pending.shared.backend, &[], deadline) => {
                    pending.finish(&pool, result);
                }
                () = pending.until_unwanted() => pending.end(),
            }
        });
    }

    /// Resolves when this connection attempt should stop because no request waits for it.
    async fn until_unwanted(&self) {
        let mut permit = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.shared.state.lock().clients.is_connect_unwanted(self.client, &mut permit) {
                return;
            }
        }
    }

    fn end(&self) {
        self.shared.state.lock().clients.end_connect(self.client);
        self.shared.dispatch_streams(self.client);
    }

    /// Fails the waiting requests, because the pool or the worker has shut down.
    fn abandon(self) {
        let clients = &mut self.shared.state.lock().clients;
        clients.take_waiters(self.client);
        clients.end_connect(self.client);
    }

    /// Stores a new HTTP/2 connection, hands an HTTP/1.1 connection to the first waiter, or reports
    /// the error to the waiters.
    fn finish(&self, pool: &Pool, result: Result<OpenedConnection, DialError>) {
        let result = result.and_then(|connection| match connection {
            OpenedConnection::Http1(stream) => {
                self.fall_back_to_http1(stream);
                Ok(())
            }
            OpenedConnection::Http2(connection) => self.add_connection(pool, connection),
        });
        if let Err(error) = result.map_err(Arc::new) {
            let waiters = self.shared.state.lock().clients.take_failed_waiters(self.client);
            // Sending fails if the request was cancelled.
            waiters.into_iter().for_each(|waiter| _ = waiter.send(Err(Arc::clone(&error))));
        }
        self.end();
    }

    /// Gives a new HTTP/2 connection to the waiting client. Fails, and counts a backend failure, if
    /// too many connections in a row have closed before they provided a stream.
    fn add_connection(&self, pool: &Pool, connection: SharedConnection) -> Result<(), DialError> {
        let unused = self.shared.state.lock().clients.add_connection(self.client, connection);
        if unused <= MAX_UNUSED_CONNECTIONS {
            return Ok(());
        }
        Err(record_unused_connections(pool, &self.shared.backend))
    }

    /// Gives `stream` to the first waiter. The others must open connections of their own.
    fn fall_back_to_http1(&self, stream: MaybeTlsStream) {
        let mut state = self.shared.state.lock();
        state.negotiates_http1_until = Some(time::now() + HTTP1_FALLBACK_TTL);
        let waiters = state.clients.take_waiters(self.client);
        drop(state);
        let mut grant = StreamGrant::Http1(stream);
        for waiter in waiters {
            grant = match waiter.send(Ok(grant)) {
                // This request was cancelled, so the next request gets its grant.
                Err(Ok(undelivered)) => undelivered,
                _ => StreamGrant::NeedsNew,
            };
        }
    }
}

/// Opens a connection that no other client uses. For HTTP/2 it returns the first stream and passes
/// the connection to `store_connection`; a dropped connection closes after that stream.
pub(in crate::upstream) async fn open_dedicated(
    pool: &Pool,
    backend: &PoolBackend,
    header: &[u8],
    deadline: Instant,
    store_connection: impl FnOnce(SharedConnection),
) -> Result<StreamGrant, DialError> {
    for _ in 0..=MAX_UNUSED_CONNECTIONS {
        let connection = match open_connection(pool, backend, header, deadline).await? {
            OpenedConnection::Http1(stream) => return Ok(StreamGrant::Http1(stream)),
            OpenedConnection::Http2(connection) => connection,
        };
        // A backend that is restarting can send GOAWAY together with its settings.
        if let Some(stream) = connection.try_open_stream() {
            store_connection(connection);
            return Ok(StreamGrant::Stream(stream, false));
        }
    }
    Err(record_unused_connections(pool, backend))
}

/// Connects to `backend`, sends `header`, and starts HTTP/2 unless ALPN selected HTTP/1.1. Failures
/// of the backend count against it.
async fn open_connection(
    pool: &Pool,
    backend: &PoolBackend,
    header: &[u8],
    deadline: Instant,
) -> Result<OpenedConnection, DialError> {
    let preamble = Preamble { header, first: &[] };
    let connection = pool.connect_to(backend, preamble.into(), deadline).await?;
    let alpn = connection.session.as_ref().map(|session| session.agreed().alpn_protocol());
    if pool.plan().protocol.negotiated(alpn) == BackendProtocol::Http1 {
        return Ok(OpenedConnection::Http1(connection.into()));
    }
    let (started_at, connect_time) = (time::now(), connection.connect_time);
    let handshake_timeout =
        pool.plan().connect_timeout.min(deadline.saturating_duration_since(started_at));
    let handshake = SharedConnection::open(connection.into(), &pool.plan().tcp.keepalive);
    let error = match timeout(handshake_timeout, handshake).await {
        Ok(Ok(connection)) => return Ok(OpenedConnection::Http2(connection)),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::Unsupported, "HTTP/2 handshake timed out"),
    };
    let elapsed = connect_time + time::now().saturating_duration_since(started_at);
    Err(record_http2_failure(pool, backend, error, elapsed))
}

/// Records that `backend` has exceeded [`MAX_UNUSED_CONNECTIONS`].
fn record_unused_connections(pool: &Pool, backend: &PoolBackend) -> DialError {
    let error = io::Error::new(
        io::ErrorKind::Unsupported,
        "the backend closes every HTTP/2 connection before the first request",
    );
    record_http2_failure(pool, backend, error, Duration::ZERO)
}

/// Records a failed HTTP/2 handshake as a failed connect.
fn record_http2_failure(
    pool: &Pool,
    backend: &PoolBackend,
    error: io::Error,
    connect_time: Duration,
) -> DialError {
    let dial_error = DialError::Connect {
        address: backend.counters.address.clone(),
        error,
        attempts: 1,
        took_us: u32::try_from(connect_time.as_micros()).unwrap_or(u32::MAX),
    };
    pool.record_connect_failure(&backend.counters, &dial_error);
    backend.probe_failed();
    dial_error
}
