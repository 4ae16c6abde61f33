//! Multiplexed HTTP/2 connections to backends.
//!
//! ```text
//!   request ── a stream is free ──────────────────────────▶ stream
//!      └ no free stream ─▶ queue ◀── a stream ended ────┐     ▲
//!                            └──── pending connection ──┴─────┘
//! ```
//!
//! As with idle connections ([`super::idle`]), each worker has its own, keyed by the pool's backend
//! object. Concurrent requests wait for the same connection. More are opened only if the requests
//! exceed the backend's stream limit.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::backend::{Lease, PoolBackend};
use super::connect::Preamble;
use super::error::DialError;
use super::plan::BackendProtocol;
use super::pool::Pool;
use crate::base::{BackendAddr, time};
use crate::net::MaybeTlsStream;
use crate::net::h2::{CapacityObserver, ClientStream, SharedConnection};

/// The idle timeout. It can be longer than for HTTP/1.1, because GOAWAY identifies the requests
/// that the backend has not processed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A backend has failed if it closes more than this many connections in a row before any stream is
/// used.
const MAX_UNUSED_CONNECTIONS: u32 = 3;
/// How long to remember that a backend negotiated HTTP/1.1.
const HTTP1_FALLBACK_TTL: Duration = Duration::from_secs(60);

/// The connections of one worker thread.
#[derive(Debug, Default)]
pub(crate) struct SharedConnections {
    /// Keyed by the backend's pointer, which is unique while the entry holds a reference.
    by_backend: BTreeMap<usize, Arc<SharedBackend>>,
}

/// The connections to one backend.
#[derive(Debug)]
pub(crate) struct SharedBackend {
    backend: Arc<PoolBackend>,
    pool: Weak<Pool>,
    /// Requests are waiting for a stream.
    has_waiters: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    connections: Vec<PooledConnection>,
    /// Oldest first.
    waiters: VecDeque<oneshot::Sender<Result<StreamGrant, Arc<DialError>>>>,
    /// The number of connections being opened.
    pending_connects: usize,
    /// Consecutive connections that provided no stream.
    unused_connections: u32,
    /// The stream limit of the latest connection; unlimited until it is known.
    stream_limit: usize,
    /// The backend negotiated HTTP/1.1, which is assumed until this time.
    http1_until: Option<Instant>,
}

#[derive(Debug)]
struct PooledConnection {
    connection: SharedConnection,
    /// The time at which the connection was first seen without streams.
    idle_since: Option<Instant>,
}

/// The result that a waiting request receives.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "boxing the common variant would allocate per request"
)]
pub(super) enum StreamGrant {
    /// A stream, and whether its connection has served a request before.
    Stream(ClientStream, bool),
    /// A dedicated connection, because the backend negotiated HTTP/1.1.
    Http1(MaybeTlsStream),
    /// The backend negotiated HTTP/1.1, and another request received that connection.
    NeedsNew,
}

/// A new connection.
pub(super) enum OpenedConnection {
    Http2(SharedConnection),
    Http1(MaybeTlsStream),
}

impl SharedConnections {
    /// The connections to the backend of `lease`. Returns `None` if they cannot be shared, because
    /// they start with a PROXY header or the backend is no longer in use.
    pub(crate) fn for_lease(
        &mut self,
        pool: &Arc<Pool>,
        lease: &Lease,
    ) -> Option<&Arc<SharedBackend>> {
        let backend = lease.backend();
        if !backend.allows_reuse() {
            return None;
        }
        Some(self.by_backend.entry(Arc::as_ptr(backend).addr()).or_insert_with(|| {
            Arc::new(SharedBackend {
                backend: Arc::clone(backend),
                pool: Arc::downgrade(pool),
                has_waiters: AtomicBool::new(false),
                state: Mutex::new(State {
                    connections: Vec::new(),
                    waiters: VecDeque::new(),
                    pending_connects: 0,
                    unused_connections: 0,
                    stream_limit: usize::MAX,
                    http1_until: None,
                }),
            })
        }))
    }

    /// Drops expired connections, and those to backends that are removed, drained, down or part of
    /// a replaced pool. Their open streams still complete. Call about once per second.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, shared| {
            let reusable = shared.backend.allows_reuse();
            let mut state = shared.state.lock();
            state.http1_until.take_if(|until| *until <= now);
            state.connections.retain_mut(|pooled| {
                pooled.connection.check_liveness(now);
                let idle_since = match pooled.connection.is_idle() {
                    true => *pooled.idle_since.get_or_insert(now),
                    false => {
                        pooled.idle_since = None;
                        now
                    }
                };
                reusable && !pooled.connection.is_closed() && now < idle_since + IDLE_TIMEOUT
            });
            let is_empty = state.connections.is_empty()
                && state.pending_connects == 0
                && state.waiters.is_empty();
            !is_empty || (reusable && state.http1_until.is_some())
        });
    }
}

impl SharedBackend {
    /// Opens an HTTP/2 stream if a connection has capacity and no request is waiting. The `bool` is
    /// whether that connection has served a request before.
    pub(super) fn take_stream(&self) -> Option<(ClientStream, bool)> {
        let mut state = self.state.lock();
        if state.waiters.is_empty() { state.take_stream() } else { None }
    }

    /// Whether the backend has recently negotiated HTTP/1.1.
    pub(super) fn has_negotiated_http1(&self, now: Instant) -> bool {
        self.state.lock().http1_until.is_some_and(|until| now < until)
    }

    /// Takes a stream of an existing connection, or waits for one. All waiters share the same
    /// connection attempt.
    ///
    /// # Errors
    /// As for [`Pool::connect`], and [`DialError::Deadline`] if no stream is free by `deadline`.
    pub(super) async fn wait_for_stream(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<StreamGrant, DialError> {
        if let Some((stream, reused)) = self.take_stream() {
            return Ok(StreamGrant::Stream(stream, reused));
        }
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.waiters.push_back(sender);
            self.has_waiters.store(true, Relaxed);
            self.open_needed_connections(&mut state);
        }
        let remaining = deadline.saturating_duration_since(time::now());
        match timeout(remaining, receiver).await {
            Ok(Ok(Ok(grant))) => Ok(grant),
            Ok(Ok(Err(error))) => Err(error.clone_for_waiter()),
            Ok(Err(_)) | Err(_) => Err(DialError::Deadline),
        }
    }

    /// Opens connections for the waiters that pending connections cannot serve.
    fn open_needed_connections(self: &Arc<Self>, state: &mut State) {
        let Some(pool) = self.pool.upgrade() else { return };
        while state.unserved_waiters() > 0 {
            state.pending_connects += 1;
            let pending = PendingConnect(Arc::clone(self));
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let deadline = time::now() + pool.plan().connect_timeout;
                let observer = Arc::downgrade(&pending.0);
                let result =
                    open_connection(&pool, &pending.0.backend, &[], deadline, observer).await;
                pending.finish(result);
            });
        }
    }

    /// Hands free streams to waiting requests.
    fn dispatch_streams(self: &Arc<Self>) {
        // An undelivered stream is dropped outside the lock, because dropping it calls this again.
        let mut undelivered = None;
        loop {
            let mut state = self.state.lock();
            state.waiters.retain(|waiter| !waiter.is_closed());
            if state.waiters.is_empty() {
                self.has_waiters.store(false, Relaxed);
                break;
            }
            let Some((stream, reused)) = undelivered.take().or_else(|| state.take_stream()) else {
                self.open_needed_connections(&mut state);
                break;
            };
            let waiter = state.waiters.pop_front();
            drop(state);
            let Some(waiter) = waiter else { break };
            if let Err(Ok(StreamGrant::Stream(stream, reused))) =
                waiter.send(Ok(StreamGrant::Stream(stream, reused)))
            {
                undelivered = Some((stream, reused));
            }
        }
        drop(undelivered);
    }
}

impl CapacityObserver for SharedBackend {
    fn on_capacity_changed(self: Arc<Self>) {
        if self.has_waiters.load(Relaxed) {
            self.dispatch_streams();
        }
    }
}

impl State {
    /// Opens a stream on the first connection with capacity, so that later connections become idle.
    /// The `bool` is whether that connection has served a request before.
    fn take_stream(&mut self) -> Option<(ClientStream, bool)> {
        for pooled in &mut self.connections {
            let reused = pooled.connection.has_received_response();
            if let Some(stream) = pooled.connection.try_open_stream() {
                self.unused_connections = 0;
                return Some((stream, reused));
            }
        }
        None
    }

    /// The number of waiters beyond the capacity of the connections being opened.
    fn unserved_waiters(&self) -> usize {
        self.waiters.len().saturating_sub(self.pending_connects.saturating_mul(self.stream_limit))
    }
}

/// A connection attempt in progress.
struct PendingConnect(Arc<SharedBackend>);

impl PendingConnect {
    /// Stores a new HTTP/2 connection, hands an HTTP/1.1 connection to the first waiter, or reports
    /// the error to the waiters.
    fn finish(self, result: Result<OpenedConnection, DialError>) {
        let shared = &self.0;
        match result {
            Ok(OpenedConnection::Http1(stream)) => {
                let mut state = shared.state.lock();
                state.http1_until = Some(time::now() + HTTP1_FALLBACK_TTL);
                let waiters = std::mem::take(&mut state.waiters);
                drop(state);
                let mut grant = StreamGrant::Http1(stream);
                for waiter in waiters {
                    if let Err(Ok(undelivered)) = waiter.send(Ok(grant)) {
                        grant = undelivered;
                    } else {
                        grant = StreamGrant::NeedsNew;
                    }
                }
            }
            Ok(OpenedConnection::Http2(connection)) => {
                let mut state = shared.state.lock();
                state.stream_limit = connection.max_concurrent_streams().max(1);
                state.connections.retain(|pooled| !pooled.connection.is_closed());
                state.connections.push(PooledConnection { connection, idle_since: None });
                state.unused_connections += 1;
                if state.unused_connections > MAX_UNUSED_CONNECTIONS
                    && let Some(pool) = shared.pool.upgrade()
                {
                    state.unused_connections = 0;
                    drop(state);
                    let error = io::Error::new(
                        io::ErrorKind::Unsupported,
                        "the backend closes every HTTP/2 connection before the first request",
                    );
                    self.fail_waiters(record_http2_failure(
                        &pool,
                        &shared.backend,
                        error,
                        Duration::ZERO,
                    ));
                }
            }
            Err(error) => self.fail_waiters(error),
        }
    }

    /// Sends the connect `error` to the waiting requests, except for as many as the other
    /// connection attempts in flight can serve.
    fn fail_waiters(&self, error: DialError) {
        let (error, mut state) = (Arc::new(error), self.0.state.lock());
        // Waiters that other pending connections can serve keep waiting.
        let other_capacity =
            state.pending_connects.saturating_sub(1).saturating_mul(state.stream_limit);
        let failed_count = state.waiters.len().saturating_sub(other_capacity);
        let failed_waiters: Vec<_> = state.waiters.drain(..failed_count).collect();
        drop(state);
        for waiter in failed_waiters {
            // Sending fails if the request was cancelled.
            let _ = waiter.send(Err(Arc::clone(&error)));
        }
    }
}

impl Drop for PendingConnect {
    fn drop(&mut self) {
        self.0.state.lock().pending_connects -= 1;
        self.0.dispatch_streams();
    }
}

/// Connects to `backend`, sends `header`, and starts HTTP/2 unless ALPN selected HTTP/1.1. Failures
/// of the backend count against it.
pub(super) async fn open_connection(
    pool: &Pool,
    backend: &PoolBackend,
    header: &[u8],
    deadline: Instant,
    observer: Weak<dyn CapacityObserver>,
) -> Result<OpenedConnection, DialError> {
    let preamble = Preamble { header, first: &[] };
    let connection = pool.connect_to(backend, preamble, deadline).await?;
    let alpn = connection.session.as_ref().map(|session| session.agreed().alpn_protocol());
    if pool.plan().protocol.negotiated(alpn) == BackendProtocol::Http1 {
        return Ok(OpenedConnection::Http1(connection.into()));
    }
    let (started_at, connect_time) = (time::now(), connection.connect_time);
    let handshake_timeout =
        pool.plan().connect_timeout.min(deadline.saturating_duration_since(started_at));
    let keepalive = &pool.plan().tcp.keepalive;
    let handshake = SharedConnection::open(connection.into(), keepalive, observer);
    let error = match timeout(handshake_timeout, handshake).await {
        Ok(Ok(connection)) => return Ok(OpenedConnection::Http2(connection)),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::Unsupported, "HTTP/2 handshake timed out"),
    };
    Err(record_http2_failure(
        pool,
        backend,
        error,
        connect_time + time::now().saturating_duration_since(started_at),
    ))
}

/// Records a failed HTTP/2 handshake as a failed connect.
fn record_http2_failure(
    pool: &Pool,
    backend: &PoolBackend,
    error: io::Error,
    connect_time: Duration,
) -> DialError {
    let dial_error = DialError::Connect {
        address: BackendAddr(backend.counters.address),
        error,
        attempts: 1,
        took_us: u32::try_from(connect_time.as_micros()).unwrap_or(u32::MAX),
    };
    pool.record_connect_failure(&backend.counters, &dial_error);
    backend.probe_failed();
    dial_error
}
