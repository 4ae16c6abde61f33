//! Closes the connection of a rejected client, gracefully or with a reset.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_net::{MaybeTlsStream, reset_on_close};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::outcome::Outcome;

/// How long a graceful close waits for the client to close.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// How many bytes are read and discarded in that time.
const MAX_LINGER_BYTES: usize = 64 * 1024;
/// The linger timeout for a client that was sent a response. The client may still be sending a
/// large request, and a reset would destroy the response. Some clients read nothing until they
/// have sent everything.
pub(crate) const RESPONSE_LINGER_TIMEOUT: Duration = Duration::from_secs(30);
/// The read timeout during that wait.
pub(crate) const RESPONSE_LINGER_READ_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const MAX_RESPONSE_LINGER_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of lingering connections per worker or library balancer. Further ones are closed
/// immediately, so that a flood of rejected clients cannot exhaust the file descriptors.
const MAX_LINGERING: u32 = 256;

/// A client connection that still has to be closed or reset, because the client was rejected or has
/// been sent its last HTTP response.
pub struct PendingClose {
    stream: MaybeTlsStream,
    mode: CloseMode,
    pub(crate) outcome: Outcome,
}

/// How the connection of a rejected client is closed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CloseMode {
    /// The client reads an end of file.
    Graceful,
    /// The client's next read or write fails.
    Reset,
    /// The client reads its response and then an end of file.
    AfterResponse,
}

impl PendingClose {
    pub(crate) fn new(
        stream: impl Into<MaybeTlsStream>,
        mode: CloseMode,
        outcome: Outcome,
    ) -> Self {
        PendingClose { stream: stream.into(), mode, outcome }
    }

    /// Prepares to close `stream` without a reset.
    pub fn graceful(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        PendingClose::new(stream, CloseMode::Graceful, outcome)
    }

    pub(crate) fn reset(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        PendingClose::new(stream, CloseMode::Reset, outcome)
    }

    pub(crate) fn after_response(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        PendingClose::new(stream, CloseMode::AfterResponse, outcome)
    }

    /// Closes the client's connection. `lingering` counts the connections in lingering close.
    ///
    /// Closing a socket that has or later receives unread data causes a reset. A graceful close
    /// therefore sends FIN first and then briefly discards what the client has already sent.
    pub async fn close_connection(self, lingering: &AtomicU32) {
        match self.mode {
            CloseMode::Reset => {
                reset_on_close(self.stream.socket());
            }
            CloseMode::Graceful | CloseMode::AfterResponse => {
                let Some(_guard) = LingerGuard::try_acquire(lingering) else { return };
                let (linger_timeout, read_timeout, max_bytes) = match self.mode {
                    CloseMode::AfterResponse => (
                        RESPONSE_LINGER_TIMEOUT,
                        RESPONSE_LINGER_READ_TIMEOUT,
                        MAX_RESPONSE_LINGER_BYTES,
                    ),
                    _ => (LINGER_TIMEOUT, LINGER_TIMEOUT, MAX_LINGER_BYTES),
                };
                // Boxed, so that this short step does not enlarge every connection's future.
                let closing = Box::pin(close_gracefully(self.stream, read_timeout, max_bytes));
                let _ = timeout(linger_timeout, closing).await;
            }
        }
    }
}

async fn close_gracefully(mut stream: MaybeTlsStream, read_timeout: Duration, max_bytes: usize) {
    if stream.end().await.is_ok() {
        drain(&mut stream.into_socket(), read_timeout, max_bytes).await;
    }
}

/// Discards input until end of file, a read timeout, or `remaining` bytes.
async fn drain(stream: &mut TcpStream, read_timeout: Duration, mut remaining: usize) {
    let mut buf = [0; 4096];
    while remaining > 0 {
        match timeout(read_timeout, stream.read(&mut buf)).await {
            Ok(Ok(n @ 1..)) => remaining = remaining.saturating_sub(n),
            _ => return,
        }
    }
}

/// Counts one connection in lingering close until it is dropped.
struct LingerGuard<'a>(&'a AtomicU32);

impl<'a> LingerGuard<'a> {
    /// Increments `count`, or returns `None` if [`MAX_LINGERING`] is reached.
    fn try_acquire(count: &'a AtomicU32) -> Option<Self> {
        let increment = |current| (current < MAX_LINGERING).then_some(current + 1);
        count.fetch_update(Relaxed, Relaxed, increment).ok()?;
        Some(LingerGuard(count))
    }
}

impl Drop for LingerGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
