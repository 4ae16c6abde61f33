//! One attempt to connect to a backend, with what is sent first.

use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::backend::{Lease, PoolBackend};
use super::error::DialError;
use super::pool::Pool;
use crate::base::{BackendAddr, time};
use crate::net::tls::Session;
use crate::net::{self, MaybeTlsStream, TcpOptions};

/// The first bytes that a backend gets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Preamble<'a> {
    /// A PROXY header; comes before TLS, if there is any.
    pub header: &'a [u8],
    /// What the client has sent already; goes within TLS, as all that it sends later.
    pub first: &'a [u8],
}

/// What a connect gives.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Connected, with the pool's `tcp` options.
    pub(crate) stream: TcpStream,
    /// TLS on it, when the backend is to be reached by TLS.
    pub(crate) session: Option<Box<Session>>,
    /// How long it took.
    pub(crate) took: Duration,
}

impl From<Connection> for MaybeTlsStream {
    fn from(connection: Connection) -> Self {
        MaybeTlsStream::over(connection.stream, connection.session)
    }
}

impl Preamble<'_> {
    fn is_empty(&self) -> bool {
        self.header.is_empty() && self.first.is_empty()
    }
}

impl Pool {
    /// Connects to the backend of `lease`, which is of this pool, within `connect_timeout` and
    /// before `deadline`. What the backend is to blame for counts against it; a success is only one
    /// when [`Lease::report`] says so, for a backend that accepts may still not answer.
    ///
    /// # Errors
    /// [`DialError::Connect`], [`DialError::Timeout`], or [`DialError::Deadline`] when there was no
    /// time left to try.
    pub(crate) fn connect<'a>(
        &'a self,
        lease: &'a Lease,
        preamble: Preamble<'a>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Connection, DialError>> + use<'a> {
        self.connect_to(lease.backend(), preamble, deadline)
    }

    /// As [`Pool::connect`], for more than one request.
    #[expect(clippy::manual_async_fn, reason = "memory per dial")]
    pub(super) fn connect_to<'a>(
        &'a self,
        backend: &'a PoolBackend,
        preamble: Preamble<'a>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Connection, DialError>> + use<'a> {
        async move {
            let plan = self.plan();
            let began = time::now();
            let left = deadline.saturating_duration_since(began);
            if left.is_zero() {
                return Err(DialError::Deadline);
            }
            backend.make_room();
            let address = BackendAddr(backend.counters.address);
            let longest = plan.connect_timeout.min(left);
            let result = if preamble.is_empty() && backend.tls.is_none() {
                timeout(longest, net::connect(address.0, &plan.tcp))
                    .await
                    .map(|connected| connected.map(|stream| (stream, None)))
            } else {
                // Boxed: most backends are reached without a preamble and TLS.
                let mut accepted = false;
                let opened = connect_and_open(backend, preamble, &plan.tcp, &mut accepted);
                match timeout(longest, Box::pin(opened)).await {
                    // The backend has accepted; what does not answer is its TLS.
                    Err(_) if accepted => Ok(Err(broken_tls("TLS handshake timed out"))),
                    result => result,
                }
            };
            let took = time::now().saturating_duration_since(began);
            let took_us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
            let fault = match result {
                Ok(Ok((stream, session))) => {
                    backend.counters.connected();
                    return Ok(Connection { stream, session, took });
                }
                Ok(Err(error)) => DialError::Connect { address, error, attempts: 1, took_us },
                Err(_) => DialError::Timeout { address, attempts: 1, took_us },
            };
            if blames_backend(&fault) {
                self.connect_failed(&backend.counters, &fault);
                backend.probe_failed();
            }
            Err(fault)
        }
    }
}

/// Connects, goes through the handshake, and writes the header before it and the rest after it.
async fn connect_and_open(
    backend: &PoolBackend,
    preamble: Preamble<'_>,
    tcp: &TcpOptions,
    accepted: &mut bool,
) -> io::Result<(TcpStream, Option<Box<Session>>)> {
    let mut stream = net::connect(backend.counters.address, tcp).await?;
    *accepted = true;
    let Some(tls) = &backend.tls else {
        // In one piece: some backends want to see a header in their first read.
        stream.write_all(&[preamble.header, preamble.first].concat()).await?;
        return Ok((stream, None));
    };
    stream.write_all(preamble.header).await?;
    let mut session = tls.connect(&mut stream).await.map_err(broken_tls)?;
    session.write_all(&mut stream, preamble.first).await?;
    Ok((stream, Some(session)))
}

/// The same kind of error for every failed handshake: the backend did accept.
fn broken_tls(fault: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, fault)
}

/// Whether an error counts against the backend. Having no local port left for it does not, though
/// another backend may still be reached.
pub(super) fn blames_backend(fault: &DialError) -> bool {
    match fault {
        DialError::Connect { error, .. } => !fault.is_own_fault() && !net::is_out_of_ports(error),
        _ => true,
    }
}
