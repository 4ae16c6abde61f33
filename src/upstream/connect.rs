//! One connection attempt to a backend, including TLS and the initial bytes.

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

/// The first bytes sent to a backend.
#[derive(Clone, Copy, Debug, Default)]
pub struct Preamble<'a> {
    /// A PROXY header, sent before any TLS handshake.
    pub header: &'a [u8],
    /// Bytes already read from the client, sent inside TLS like the rest of its data.
    pub first: &'a [u8],
}

/// A newly opened backend connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Connected, with the pool's `tcp` options.
    pub(crate) stream: TcpStream,
    /// The TLS session, if the backend uses TLS.
    pub(crate) session: Option<Box<Session>>,
    /// Time spent connecting.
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
        preamble: Preamble<'a>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Connection, DialError>> + use<'a> {
        self.connect_to(lease.backend(), preamble, deadline)
    }

    /// Like [`Pool::connect`], for a connection that is not tied to one lease.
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
                // Boxed, because most connections need neither a preamble nor TLS.
                let mut accepted = false;
                let opened = connect_and_open(backend, preamble, &plan.tcp, &mut accepted);
                match timeout(longest, Box::pin(opened)).await {
                    // The TCP connect succeeded, so it is the TLS handshake that timed out.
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

/// Connects, then sends the PROXY header, performs the TLS handshake and sends the client's bytes.
async fn connect_and_open(
    backend: &PoolBackend,
    preamble: Preamble<'_>,
    tcp: &TcpOptions,
    accepted: &mut bool,
) -> io::Result<(TcpStream, Option<Box<Session>>)> {
    let mut stream = net::connect(backend.counters.address, tcp).await?;
    *accepted = true;
    let Some(tls) = &backend.tls else {
        // Use one write, because some backends expect the complete header in their first read.
        stream.write_all(&[preamble.header, preamble.first].concat()).await?;
        return Ok((stream, None));
    };
    stream.write_all(preamble.header).await?;
    let mut session = tls.connect(&mut stream).await.map_err(broken_tls)?;
    session.write_all(&mut stream, preamble.first).await?;
    Ok((stream, Some(session)))
}

/// Wraps a handshake failure as `InvalidData`, which distinguishes it from a failed TCP connect.
fn broken_tls(fault: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, fault)
}

/// Whether an error counts against the backend. Running out of local ports does not, although
/// another backend may still be reachable.
pub(super) fn blames_backend(fault: &DialError) -> bool {
    match fault {
        DialError::Connect { error, .. } => !fault.is_own_fault() && !net::is_out_of_ports(error),
        _ => true,
    }
}
