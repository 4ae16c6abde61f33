//! Closes the connection of a rejected client, gracefully or with a reset.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::net::{MaybeTlsStream, reset_on_close};

use super::outcome::Outcome;

/// How long a graceful close waits for the client to close.
const LINGER: Duration = Duration::from_millis(500);
/// How many bytes are read and discarded in that time.
const LINGER_BYTES: usize = 64 * 1024;
/// The same for a client that was sent a response. It may still be sending a large request, and a
/// reset would destroy the response. Some clients read nothing until they have sent everything.
const ANSWERED_LINGER: Duration = Duration::from_secs(30);
/// The read timeout during that wait.
const ANSWERED_SILENCE: Duration = Duration::from_secs(5);
const ANSWERED_LINGER_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of lingering connections per worker or library balancer. Further ones are closed
/// immediately, so that a flood of rejected clients cannot exhaust the file descriptors.
const MOST_LINGERING: u32 = 256;

/// A rejected client and the way to close its connection.
pub(super) struct Refusal {
    stream: MaybeTlsStream,
    mode: CloseMode,
    pub(super) outcome: Outcome,
}

/// How the connection of a rejected client is closed.
#[derive(Clone, Copy, Debug)]
pub(super) enum CloseMode {
    /// The client reads an end of file.
    Close,
    /// The client's next read or write fails.
    Reset,
    /// The client reads its response and then an end of file.
    Answered,
}

impl Refusal {
    pub(super) fn new(
        stream: impl Into<MaybeTlsStream>,
        mode: CloseMode,
        outcome: Outcome,
    ) -> Self {
        Refusal { stream: stream.into(), mode, outcome }
    }

    pub(super) fn close(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        Refusal::new(stream, CloseMode::Close, outcome)
    }

    pub(super) fn reset(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        Refusal::new(stream, CloseMode::Reset, outcome)
    }

    pub(super) fn answered(stream: impl Into<MaybeTlsStream>, outcome: Outcome) -> Self {
        Refusal::new(stream, CloseMode::Answered, outcome)
    }

    /// Closes the client's connection. `lingering` counts the connections in lingering close.
    ///
    /// Closing a socket that has or later receives unread data causes a reset. A graceful close
    /// therefore sends FIN first and then briefly discards what the client has already sent.
    pub(super) async fn send(self, lingering: &AtomicU32) {
        match self.mode {
            CloseMode::Reset => {
                reset_on_close(self.stream.socket());
            }
            CloseMode::Close | CloseMode::Answered => {
                let Some(_guard) = Lingering::enter(lingering) else { return };
                let (longest, silence, most) = match self.mode {
                    CloseMode::Answered => {
                        (ANSWERED_LINGER, ANSWERED_SILENCE, ANSWERED_LINGER_BYTES)
                    }
                    _ => (LINGER, LINGER, LINGER_BYTES),
                };
                // Boxed, so that this short step does not enlarge every connection's future.
                let closing = Box::pin(close_gracefully(self.stream, silence, most));
                let _ = timeout(longest, closing).await;
            }
        }
    }
}

async fn close_gracefully(mut stream: MaybeTlsStream, silence: Duration, most: usize) {
    if stream.end().await.is_ok() {
        drain(&mut stream.into_socket(), silence, most).await;
    }
}

/// Discards input until end of file, a read timeout, or `rest` bytes.
async fn drain(stream: &mut TcpStream, silence: Duration, mut rest: usize) {
    let mut buf = [0; 4096];
    while rest > 0 {
        match timeout(silence, stream.read(&mut buf)).await {
            Ok(Ok(n @ 1..)) => rest = rest.saturating_sub(n),
            _ => return,
        }
    }
}

struct Lingering<'a>(&'a AtomicU32);

impl<'a> Lingering<'a> {
    fn enter(count: &'a AtomicU32) -> Option<Self> {
        let more = |now| (now < MOST_LINGERING).then_some(now + 1);
        count.fetch_update(Relaxed, Relaxed, more).ok()?;
        Some(Lingering(count))
    }
}

impl Drop for Lingering<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
