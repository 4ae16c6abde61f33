//! Multiplexed HTTP/2 connections to backends.
//!
//! ```text
//!   request ── a stream is free ──────────────────────────▶ AskedStream
//!      └ none is ─▶ queue ◀── a stream ended ───────────┐       ▲
//!                     └─────── connection being made ───┴───────┘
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
use crate::net::h2::{AskedStream, RoomObserver, SharedConnection};

/// The idle timeout. It can be longer than for HTTP/1.1, because GOAWAY identifies the requests
/// that the backend has not processed.
const REST: Duration = Duration::from_secs(60);
/// A backend has failed if it closes more than this many connections in a row before any stream is
/// used.
const MOST_VAIN: u32 = 3;
/// How long to remember that a backend negotiated HTTP/1.1.
const REMEMBERED: Duration = Duration::from_secs(60);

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
    has_queue: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    connections: Vec<Shared>,
    /// Oldest first.
    queue: VecDeque<oneshot::Sender<Result<Given, Arc<DialError>>>>,
    /// The number of connections being opened.
    making: usize,
    /// Consecutive connections that provided no stream.
    vain: u32,
    /// The stream limit of the latest connection; unlimited until it is known.
    room: usize,
    /// The backend negotiated HTTP/1.1, which is assumed until this time.
    http1_until: Option<Instant>,
}

#[derive(Debug)]
struct Shared {
    connection: SharedConnection,
    /// When it was first seen without streams.
    rests_since: Option<Instant>,
}

/// What a waiting request receives.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "boxing the common variant would allocate per request"
)]
pub(super) enum Given {
    /// A stream, and whether its connection has served a request before.
    Stream(AskedStream, bool),
    /// A dedicated connection, because the backend negotiated HTTP/1.1.
    Own(MaybeTlsStream),
    /// The backend negotiated HTTP/1.1, and another request received that connection.
    Nothing,
}

/// A new connection.
pub(super) enum Opened {
    Shared(SharedConnection),
    Own(MaybeTlsStream),
}

impl SharedConnections {
    /// The connections to the backend of `lease`. Returns `None` if they cannot be shared, because
    /// they start with a PROXY header or the backend is no longer in use.
    pub(crate) fn of(&mut self, pool: &Arc<Pool>, lease: &Lease) -> Option<&Arc<SharedBackend>> {
        let backend = lease.backend();
        if !backend.keeps_idle() {
            return None;
        }
        Some(self.by_backend.entry(Arc::as_ptr(backend).addr()).or_insert_with(|| {
            Arc::new(SharedBackend {
                backend: Arc::clone(backend),
                pool: Arc::downgrade(pool),
                has_queue: AtomicBool::new(false),
                state: Mutex::new(State {
                    connections: Vec::new(),
                    queue: VecDeque::new(),
                    making: 0,
                    vain: 0,
                    room: usize::MAX,
                    http1_until: None,
                }),
            })
        }))
    }

    /// Drops expired connections, and those to backends that are removed, drained, down or part of
    /// a replaced pool. Their open streams still complete. Call about once per second.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, shared| {
            let used = shared.backend.keeps_idle();
            let mut state = shared.state.lock();
            state.http1_until.take_if(|until| *until <= now);
            state.connections.retain_mut(|one| {
                one.connection.look_after(now);
                let since = match one.connection.is_idle() {
                    true => *one.rests_since.get_or_insert(now),
                    false => {
                        one.rests_since = None;
                        now
                    }
                };
                used && !one.connection.is_closed() && now < since + REST
            });
            let rests = state.connections.is_empty() && state.making == 0 && state.queue.is_empty();
            !rests || (used && state.http1_until.is_some())
        });
    }
}

impl SharedBackend {
    /// Takes a stream if one is free and no request is waiting.
    pub(super) fn take(&self) -> Option<(AskedStream, bool)> {
        let mut state = self.state.lock();
        if state.queue.is_empty() { state.take() } else { None }
    }

    /// Whether the backend has recently negotiated HTTP/1.1.
    pub(super) fn has_chosen_http1(&self, now: Instant) -> bool {
        self.state.lock().http1_until.is_some_and(|until| now < until)
    }

    /// Takes a stream of an existing connection, or waits for one. All waiters share the same
    /// connection attempt.
    ///
    /// # Errors
    /// As for [`Pool::connect`], and [`DialError::Deadline`] if no stream is free by `deadline`.
    pub(super) async fn stream(self: &Arc<Self>, deadline: Instant) -> Result<Given, DialError> {
        if let Some((stream, reused)) = self.take() {
            return Ok(Given::Stream(stream, reused));
        }
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.queue.push_back(sender);
            self.has_queue.store(true, Relaxed);
            self.make_enough(&mut state);
        }
        let left = deadline.saturating_duration_since(time::now());
        match timeout(left, receiver).await {
            Ok(Ok(Ok(given))) => Ok(given),
            Ok(Ok(Err(fault))) => Err(fault.copy()),
            Ok(Err(_)) | Err(_) => Err(DialError::Deadline),
        }
    }

    /// Opens connections for the waiters that pending connections cannot serve.
    fn make_enough(self: &Arc<Self>, state: &mut State) {
        let Some(pool) = self.pool.upgrade() else { return };
        while state.unserved() > 0 {
            state.making += 1;
            let making = Making(Arc::clone(self));
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let deadline = time::now() + pool.plan().connect_timeout;
                let observer = Arc::downgrade(&making.0);
                let made = open(&pool, &making.0.backend, &[], deadline, observer).await;
                making.ended(made);
            });
        }
    }

    /// Hands free streams to waiting requests.
    fn serve_queue(self: &Arc<Self>) {
        // An undelivered stream is dropped outside the lock, because dropping it calls this again.
        let mut spare = None;
        loop {
            let mut state = self.state.lock();
            state.queue.retain(|one| !one.is_closed());
            if state.queue.is_empty() {
                self.has_queue.store(false, Relaxed);
                break;
            }
            let Some((stream, reused)) = spare.take().or_else(|| state.take()) else {
                self.make_enough(&mut state);
                break;
            };
            let next = state.queue.pop_front();
            drop(state);
            let Some(next) = next else { break };
            if let Err(Ok(Given::Stream(stream, reused))) =
                next.send(Ok(Given::Stream(stream, reused)))
            {
                spare = Some((stream, reused));
            }
        }
        drop(spare);
    }
}

impl RoomObserver for SharedBackend {
    fn room_changed(self: Arc<Self>) {
        if self.has_queue.load(Relaxed) {
            self.serve_queue();
        }
    }
}

impl State {
    /// Takes a stream of the first connection with capacity, so that later connections become idle.
    fn take(&mut self) -> Option<(AskedStream, bool)> {
        for one in &mut self.connections {
            let reused = one.connection.has_answered();
            if let Some(stream) = one.connection.take_stream() {
                self.vain = 0;
                return Some((stream, reused));
            }
        }
        None
    }

    /// The number of waiters beyond the capacity of the connections being opened.
    fn unserved(&self) -> usize {
        self.queue.len().saturating_sub(self.making.saturating_mul(self.room))
    }
}

/// A connection attempt in progress.
struct Making(Arc<SharedBackend>);

impl Making {
    fn ended(self, made: Result<Opened, DialError>) {
        let shared = &self.0;
        match made {
            Ok(Opened::Own(stream)) => {
                let mut state = shared.state.lock();
                state.http1_until = Some(time::now() + REMEMBERED);
                let queue = std::mem::take(&mut state.queue);
                drop(state);
                let mut given = Given::Own(stream);
                for one in queue {
                    if let Err(Ok(left)) = one.send(Ok(given)) {
                        given = left;
                    } else {
                        given = Given::Nothing;
                    }
                }
            }
            Ok(Opened::Shared(connection)) => {
                let mut state = shared.state.lock();
                state.room = connection.room().max(1);
                state.connections.retain(|one| !one.connection.is_closed());
                state.connections.push(Shared { connection, rests_since: None });
                state.vain += 1;
                if state.vain > MOST_VAIN
                    && let Some(pool) = shared.pool.upgrade()
                {
                    state.vain = 0;
                    drop(state);
                    let error = io::Error::new(
                        io::ErrorKind::Unsupported,
                        "the backend closes every HTTP/2 connection before the first request",
                    );
                    self.failed(http2_failed(&pool, &shared.backend, error, Duration::ZERO));
                }
            }
            Err(fault) => self.failed(fault),
        }
    }

    fn failed(&self, fault: DialError) {
        let (fault, mut state) = (Arc::new(fault), self.0.state.lock());
        // Waiters that other pending connections can serve keep waiting.
        let others = state.making.saturating_sub(1).saturating_mul(state.room);
        let failed = state.queue.len().saturating_sub(others);
        let failed: Vec<_> = state.queue.drain(..failed).collect();
        drop(state);
        for one in failed {
            // Sending fails if the request was cancelled.
            let _ = one.send(Err(Arc::clone(&fault)));
        }
    }
}

impl Drop for Making {
    fn drop(&mut self) {
        self.0.state.lock().making -= 1;
        self.0.serve_queue();
    }
}

/// Connects to `backend`, sends `header`, and starts HTTP/2 unless ALPN selected HTTP/1.1. Failures
/// of the backend count against it.
pub(super) async fn open(
    pool: &Pool,
    backend: &PoolBackend,
    header: &[u8],
    deadline: Instant,
    observer: Weak<dyn RoomObserver>,
) -> Result<Opened, DialError> {
    let preamble = Preamble { header, first: &[] };
    let connection = pool.connect_to(backend, preamble, deadline).await?;
    let chosen = connection.session.as_ref().map(|session| session.agreed().alpn_protocol());
    if pool.plan().protocol.agreed(chosen) == BackendProtocol::Http1 {
        return Ok(Opened::Own(connection.into()));
    }
    let (began, took) = (time::now(), connection.took);
    let longest = pool.plan().connect_timeout.min(deadline.saturating_duration_since(began));
    let keepalive = &pool.plan().tcp.keepalive;
    let opening = SharedConnection::open(connection.into(), keepalive, observer);
    let error = match timeout(longest, opening).await {
        Ok(Ok(connection)) => return Ok(Opened::Shared(connection)),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::Unsupported, "HTTP/2 handshake timed out"),
    };
    Err(http2_failed(pool, backend, error, took + time::now().saturating_duration_since(began)))
}

/// Records a failed HTTP/2 handshake as a failed connect.
fn http2_failed(pool: &Pool, backend: &PoolBackend, error: io::Error, took: Duration) -> DialError {
    let fault = DialError::Connect {
        address: BackendAddr(backend.counters.address),
        error,
        attempts: 1,
        took_us: u32::try_from(took.as_micros()).unwrap_or(u32::MAX),
    };
    pool.connect_failed(&backend.counters, &fault);
    backend.probe_failed();
    fault
}
