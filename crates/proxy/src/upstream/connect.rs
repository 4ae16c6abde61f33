//! One connection attempt to a backend, including TLS and the initial bytes.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, time};
use tidegate_base::health::failover::ConnectFailure;
use tidegate_net::connect::connect_without_options;
use tidegate_net::descriptor_budget::is_near_limit;
use tidegate_net::tls::Session;
use tidegate_net::{self as net, MaybeTlsStream};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep_until, timeout};

use super::backend::{Lease, PoolBackend};
use super::connections::descriptor_wait::wait_for_backend_room;
use super::error::{DialError, describe_handshake_error};
use super::pool::Pool;

/// The first bytes sent to a backend.
#[derive(Clone, Copy, Debug, Default)]
pub struct Preamble<'a> {
    /// A PROXY header, sent before any TLS handshake.
    pub header: &'a [u8],
    /// Bytes already read from the client, sent inside TLS like the rest of its data.
    pub first: &'a [u8],
}

/// Returns whether the current task will be woken before a timer of the given length expires.
type AlarmCheck<'a> = &'a (dyn Fn(Duration) -> bool + Sync);

/// How a backend connection starts.
#[derive(Clone, Copy)]
pub(crate) enum Opening<'a> {
    /// The socket gets the pool's `tcp` options, and the preamble is sent.
    Preamble(Preamble<'a>),
    /// Nothing is sent. Unless the backend uses TLS, the caller's relay sets `TCP_NODELAY`.
    ForRelay(AlarmCheck<'a>),
}

impl<'a> From<Preamble<'a>> for Opening<'a> {
    fn from(preamble: Preamble<'a>) -> Self {
        Opening::Preamble(preamble)
    }
}

/// A newly opened backend connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Connected, with the options that its [`Opening`] describes.
    pub(crate) stream: TcpStream,
    /// The TLS session, if the backend uses TLS.
    pub(crate) session: Option<Box<Session>>,
    /// Time spent connecting.
    pub(crate) connect_time: Duration,
}

impl From<Connection> for MaybeTlsStream {
    fn from(connection: Connection) -> Self {
        MaybeTlsStream::with_optional_tls(connection.stream, connection.session)
    }
}

impl Preamble<'_> {
    fn is_empty(&self) -> bool {
        self.header.is_empty() && self.first.is_empty()
    }
}

impl<'a> Opening<'a> {
    fn preamble(&self) -> Preamble<'a> {
        match self {
            Opening::Preamble(preamble) => *preamble,
            Opening::ForRelay(_) => Preamble::default(),
        }
    }
}

impl Pool {
    /// Connects to the backend of `lease` within `connect_timeout` and before `deadline`. Failures
    /// of the backend count against it. Success is recorded only by [`Lease::report`], because a
    /// backend that accepts may still not respond.
    ///
    /// # Errors
    /// [`DialError::Connect`], [`DialError::Timeout`], or [`DialError::Deadline`] when there was no
    /// time left to try.
    pub(crate) fn connect<'a>(
        &'a self,
        lease: &'a Lease,
        opening: Opening<'a>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Connection, DialError>> + use<'a> {
        self.connect_to(lease.backend(), opening, deadline)
    }

    /// Like [`Pool::connect`], for a connection that is not tied to one lease.
    #[expect(clippy::manual_async_fn, reason = "memory per dial")]
    pub(super) fn connect_to<'a>(
        &'a self,
        backend: &'a PoolBackend,
        opening: Opening<'a>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Connection, DialError>> + use<'a> {
        async move {
            // Boxed, because descriptors are rarely short.
            if is_near_limit() && !Box::pin(wait_for_backend_room(deadline)).await {
                return Err(no_descriptor_error(backend));
            }
            let plan = self.plan();
            let started_at = time::now();
            let attempt_timeout = self.attempt_timeout(started_at, deadline)?;
            self.begin_attempt(backend, started_at);
            // The result is `None` after a timeout.
            let result = if let BackendSocket::Tcp(address) = &backend.counters.address
                && opening.preamble().is_empty()
                && backend.tls.is_none()
            {
                let connected = if let Opening::ForRelay(has_alarm_within) = &opening {
                    connect_for_relay(address, &started_at, &attempt_timeout, has_alarm_within)
                        .await
                } else {
                    timeout(attempt_timeout, net::connect(*address, &plan.tcp)).await.ok()
                };
                connected.map(|connected| connected.map(|stream| (stream, None)))
            } else {
                // Boxed, because most connections are plain TCP without a preamble.
                let mut accepted = false;
                let target = &backend.counters.address;
                let connecting =
                    connect_with_preamble(self, backend, target, opening.preamble(), &mut accepted);
                match timeout(attempt_timeout, Box::pin(connecting)).await {
                    // The TCP connect succeeded, so it is the TLS handshake that timed out.
                    Err(_) if accepted => Some(Err(tls_handshake_error("TLS handshake timed out"))),
                    result => result.ok(),
                }
            };
            let ((stream, session), connect_time) =
                self.end_attempt(backend, started_at, result)?;
            Ok(Connection { stream, session, connect_time })
        }
    }

    /// Connects to a port of `backend` other than its configured one, for a client of `listener`.
    pub(super) async fn connect_to_port_of(
        &self,
        listener: SocketAddr,
        backend: &PoolBackend,
        preamble: Preamble<'_>,
        deadline: Instant,
    ) -> Result<Connection, DialError> {
        if is_near_limit() && !Box::pin(wait_for_backend_room(deadline)).await {
            return Err(no_descriptor_error(backend));
        }
        let started_at = time::now();
        let attempt_timeout = self.attempt_timeout(started_at, deadline)?;
        let connecting = async {
            let target = with_port_of(listener, &backend.counters.address)?;
            connect_with_preamble(self, backend, &target, preamble, &mut false).await
        };
        let result = timeout(attempt_timeout, connecting).await.ok();
        let ((stream, session), connect_time) = end_excused_attempt(backend, started_at, result)?;
        Ok(Connection { stream, session, connect_time })
    }

    /// The time limit of an attempt that starts at `started_at`. Fails if `deadline` has passed.
    #[inline(always)]
    pub(super) fn attempt_timeout(
        &self,
        started_at: Instant,
        deadline: Instant,
    ) -> Result<Duration, DialError> {
        let remaining = deadline.saturating_duration_since(started_at);
        if remaining.is_zero() {
            return Err(DialError::Deadline);
        }
        Ok(self.plan().connect_timeout.min(remaining))
    }

    /// Prepares an attempt on the configured port of `backend`.
    #[inline(always)]
    pub(super) fn begin_attempt(&self, backend: &PoolBackend, started_at: Instant) {
        backend.close_excess_idle();
        if backend.counters.is_suspended.load(Ordering::Relaxed) {
            self.inner().connecting_while_suspended(&backend.counters, started_at);
        }
    }

    /// Reports the `result` of an attempt to the backend's health, and adds its duration. `None`
    /// stands for a timeout.
    #[inline(always)]
    pub(super) fn end_attempt<T>(
        &self,
        backend: &PoolBackend,
        started_at: Instant,
        result: Option<io::Result<T>>,
    ) -> Result<(T, Duration), DialError> {
        let now = time::now();
        let elapsed = now.saturating_duration_since(started_at);
        let error = match result {
            Some(Ok(connection)) => {
                backend.counters.record_connect();
                backend.counters.activity.record_accept(backend.counters.age(now));
                self.inner().record_reachable(&backend.counters);
                return Ok((connection, elapsed));
            }
            failed => attempt_error(backend, failed.and_then(Result::err), elapsed),
        };
        if is_backend_failure(&error) {
            self.report_failed_attempt(backend, &error, started_at);
        }
        Err(error)
    }

    /// Reports an attempt that began at `started_at` and failed because of the backend.
    #[cold]
    fn report_failed_attempt(&self, backend: &PoolBackend, error: &DialError, started_at: Instant) {
        let (counters, failure) = (&backend.counters, error.connect_failure());
        if failure != ConnectFailure::Other {
            counters.activity.record_unreachable(counters.age(started_at));
        }
        if failure == ConnectFailure::Refused {
            self.inner().record_refusal(counters, time::now());
        }
        // A backend that still responds to other requests is only overloaded. It gets less traffic,
        // but the timeout does not count toward its ejection.
        if failure == ConnectFailure::TimedOut && backend.is_merely_busy(started_at) {
            counters.count_connect_failure();
            counters.record_balancer_failure();
            return;
        }
        self.record_connect_failure(counters, error);
        backend.probe_failed();
    }
}

/// Like [`Pool::end_attempt`], but a failure does not count against the backend, because a client
/// can cause it, for example by choosing a closed port.
pub(super) fn end_excused_attempt<T>(
    backend: &PoolBackend,
    started_at: Instant,
    result: Option<io::Result<T>>,
) -> Result<(T, Duration), DialError> {
    let elapsed = time::now().saturating_duration_since(started_at);
    match result {
        Some(Ok(connection)) => {
            backend.counters.record_connect();
            Ok((connection, elapsed))
        }
        failed => Err(attempt_error(backend, failed.and_then(Result::err), elapsed)),
    }
}

/// The error of a single attempt. Without an `error`, it has timed out.
#[cold]
fn attempt_error(backend: &PoolBackend, error: Option<io::Error>, elapsed: Duration) -> DialError {
    let address = backend.counters.address.clone();
    let took_us = u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX);
    match error {
        Some(error) => DialError::Connect { address, error, attempts: 1, took_us },
        None => DialError::Timeout { address, attempts: 1, took_us },
    }
}

/// The address of `backend` with the port of `listener`. Validation cannot rule out the errors for
/// backends that are resolved or added at run time.
fn with_port_of(listener: SocketAddr, backend: &BackendSocket) -> io::Result<BackendSocket> {
    let BackendSocket::Tcp(mut address) = *backend else {
        return Err(io::Error::other("`keep_port` cannot use a Unix socket"));
    };
    if address.ip().to_canonical() == listener.ip().to_canonical() {
        return Err(io::Error::other("forwarding loop: the backend is this listener"));
    }
    address.set_port(listener.port());
    Ok(BackendSocket::Tcp(address))
}

/// Connects without socket options, or returns `None` at `limit` after `started_at`. The timer is
/// started only once no alarm precedes it. The arguments are references to keep the future small.
#[expect(clippy::manual_async_fn, reason = "memory per dial")]
fn connect_for_relay(
    address: &SocketAddr,
    started_at: &Instant,
    limit: &Duration,
    has_alarm_within: &AlarmCheck<'_>,
) -> impl Future<Output = Option<io::Result<TcpStream>>> {
    async move {
        let mut connecting = pin!(connect_without_options(*address));
        let mut timer = pin!(None);
        poll_fn(|cx| {
            if let Poll::Ready(connected) = connecting.as_mut().poll(cx) {
                return Poll::Ready(Some(connected));
            }
            if timer.is_none() && !has_alarm_within(*limit) {
                // A limit that overflows the clock never expires.
                timer.set(started_at.checked_add(*limit).map(|at| sleep_until(at.into())));
            }
            match timer.as_mut().as_pin_mut() {
                Some(timer) => timer.poll(cx).map(|()| None),
                None => Poll::Pending,
            }
        })
        .await
    }
}

/// Connects, then sends the PROXY header, performs the TLS handshake and sends the client's bytes.
/// Sets `accepted` once the TCP connect has succeeded.
async fn connect_with_preamble(
    pool: &Pool,
    backend: &PoolBackend,
    target: &BackendSocket,
    preamble: Preamble<'_>,
    accepted: &mut bool,
) -> io::Result<(TcpStream, Option<Box<Session>>)> {
    let mut stream = match target {
        BackendSocket::Unix(path) => net::unix::connect(path).await?,
        BackendSocket::Tcp(address) => net::connect(*address, &pool.plan().tcp).await?,
    };
    *accepted = true;
    let Some(tls) = &backend.tls else {
        // Use one write, because some backends expect the complete header in their first read.
        stream.write_all(&[preamble.header, preamble.first].concat()).await?;
        return Ok((stream, None));
    };
    stream.write_all(preamble.header).await?;
    // The backend's TLS client offers the protocol of the base pool, and a variant may need another.
    let protocol = pool.plan().protocol;
    let variant_tls = (protocol != pool.inner().plan.protocol && !backend.forces_http1)
        .then(|| tls.offering(protocol.alpn_protocols()));
    let tls = variant_tls.as_ref().unwrap_or(tls);
    let mut session = tls
        .connect(&mut stream)
        .await
        .map_err(|error| tls_handshake_error(describe_handshake_error(&error)))?;
    session.write_all(&mut stream, preamble.first).await?;
    Ok((stream, Some(session)))
}

/// The error of an attempt for which the descriptor budget has no room.
#[cold]
fn no_descriptor_error(backend: &PoolBackend) -> DialError {
    attempt_error(backend, Some(io::Error::from_raw_os_error(libc::EMFILE)), Duration::ZERO)
}

/// Wraps a handshake failure as `InvalidData`, which distinguishes it from a failed TCP connect.
fn tls_handshake_error(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Whether an error counts against the backend. Running out of local ports does not, although
/// another backend may still be reachable.
pub(super) fn is_backend_failure(dial_error: &DialError) -> bool {
    match dial_error {
        DialError::Connect { error, .. } => {
            !dial_error.is_local_failure() && !net::is_out_of_ports(error)
        }
        _ => true,
    }
}
