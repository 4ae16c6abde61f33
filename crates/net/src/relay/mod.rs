//! Copies bytes in both directions between a client and a backend until both have closed.
//!
//! ```text
//!          ┌─────────────── up: Direction ───────────────▶
//! client ──┤  read → 64 KiB thread-local buffer → write  ├── upstream
//!          ◀────────────── down: Direction ──────────────┘
//! ```
//!
//! An idle connection owns no buffer, because all connections on a thread share one (see `buffer`).
//! Bulk transfers go through a kernel pipe without copying (see `splice`). Rarely used state, such
//! as pacing and unsent bytes, is boxed. Both directions run in one task, so they share a waker and
//! a timer.
//!
//! Half-closes are preserved: EOF from one side is forwarded, and the other direction stays open.
//! Only a real EOF is forwarded as one. After a reset, timeout or abort, the other connection is
//! reset, so that a truncated stream does not look complete.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use super::Keepalive;
use tidegate_base::pacing::Pacer;

mod batch;
pub mod buffer;
pub mod closing;
pub mod corked;
pub mod direction;
mod duplex;
pub mod liveness;
pub mod pace;
pub mod splice;
pub mod transport;

pub use closing::{close_both, reset_on_close};
use closing::{surviving_socket, wait_for_delivery};
use duplex::Duplex;
use transport::RelayIo;
pub use transport::{MaybeTlsStream, TlsStream};

/// Timeout, keepalive and bandwidth settings for a relay.
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayOptions<'a> {
    /// Ends the relay after this long without traffic in either direction. Zero disables the
    /// timeout.
    pub idle_timeout: Duration,
    /// Keepalive for the backend socket; the client socket inherits it from its listener. It is
    /// enabled after a delay, which saves system calls on short connections. A peer that is
    /// unresponsive for the full keepalive period ends the relay, even if data is in flight.
    pub keepalive: Option<&'a Keepalive>,
    /// Bandwidth limits on data from the client. All of them apply.
    pub upload: [Option<&'a Pacer>; 2],
    /// Bandwidth limits on data to the client. All of them apply.
    pub download: [Option<&'a Pacer>; 2],
    /// Set this if one task polls the relay from start to finish, so that the timer and an idle
    /// direction need not be polled on every wakeup. If it is false, the future may move between tasks.
    pub one_task: bool,
}

/// The settings that only the node's own relays use.
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayExtras<'a> {
    /// One more bandwidth limit per direction: upload, then download.
    pub pacers: [Option<&'a Pacer>; 2],
    /// Whether the relay must set `TCP_NODELAY` on the backend socket, which has sent nothing yet.
    pub sets_nodelay: bool,
}

/// One side of a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The accepted connection.
    Client,
    /// The connection to the backend.
    Upstream,
}

/// How a relay ended.
#[derive(Debug)]
pub enum RelayEnd {
    /// Both sides closed cleanly.
    Done {
        /// The side that closed first.
        first: Side,
    },
    /// The idle timeout expired, or [`ByteCounter::is_over`] returned `true`.
    Idle,
    /// The connection to `side` failed.
    Failed {
        /// The side whose connection failed.
        side: Side,
        /// Whether that side had already half-closed, which indicates a disconnect rather than a
        /// failure.
        after_its_end: bool,
        /// The socket or TLS error.
        error: io::Error,
    },
}

impl RelayEnd {
    /// Returns the error if the relay failed because of a TLS error.
    #[doc(hidden)]
    pub fn tls_error(&self) -> Option<&io::Error> {
        match self {
            RelayEnd::Failed { error, .. } if error.kind() == io::ErrorKind::InvalidData => {
                Some(error)
            }
            _ => None,
        }
    }

    /// Whether the backend ended the relay while `client` was still open.
    #[doc(hidden)]
    pub fn was_ended_by_backend(&self, client: &MaybeTlsStream) -> bool {
        match self {
            RelayEnd::Done { first } => *first == Side::Upstream,
            RelayEnd::Failed { side: Side::Upstream, .. } => liveness::is_open(client.socket()),
            RelayEnd::Failed { .. } | RelayEnd::Idle => false,
        }
    }
}

/// Receives a relay's byte counts, periodically and when the relay ends or is dropped.
pub trait ByteCounter {
    /// Reports that `up` more bytes were written to the backend and `down` more to the client.
    fn moved(&self, up: u64, down: u64);

    /// Whether the relay should end now, as if its idle timeout had expired. Called on every poll.
    fn is_over(&self) -> bool {
        false
    }

    /// Whether up-to-date counts are needed. Called on every poll. If it returns `true`, the relay
    /// reports any outstanding bytes and then calls [`ByteCounter::progress`].
    fn wants_progress(&self) -> bool {
        false
    }

    /// Called once the counts are up to date, with the time of the last transfer, or of the relay's
    /// start if there was none.
    fn progress(&self, last_transfer_at: Instant) {
        let _ = last_transfer_at;
    }

    /// Whether the relay's task is certain to be woken before a timer of `delay` expires, so that
    /// the timer need not be started yet. Used only with [`RelayOptions::one_task`].
    #[doc(hidden)]
    fn has_alarm_within(&self, delay: Duration) -> bool {
        let _ = delay;
        false
    }
}

/// Counts nothing.
impl ByteCounter for () {
    fn moved(&self, _: u64, _: u64) {}
}

/// Copies bytes between `client` and `upstream` until both have closed, one fails, or the idle
/// timeout expires. Dropping the future aborts the relay. The caller closes the streams. If a side
/// was cut off, its socket is configured so that closing it sends a reset.
///
/// The relay works on any Tokio runtime. It borrows the polling thread's buffer and pipes, but
/// holds no thread-local state between polls. The future is `Send` if the counter is `Sync`. One
/// current-thread runtime per core is the most efficient setup, because sockets then stay on one
/// thread.
///
/// ```
/// # mod tidegate { pub use tidegate_net as net; }
/// use tidegate::net::{RelayEnd, RelayOptions, Side, relay};
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
/// use tokio::net::{TcpListener, TcpStream};
///
/// # #[tokio::main]
/// # async fn main() -> std::io::Result<()> {
/// let (front, back) = (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
/// let mut client = TcpStream::connect(front.local_addr()?).await?;
/// let mut accepted = front.accept().await?.0;
/// let mut upstream = TcpStream::connect(back.local_addr()?).await?;
/// let mut server = back.accept().await?.0;
///
/// let relaying = tokio::spawn(async move {
///     relay(&mut accepted, &mut upstream, RelayOptions::default(), &()).await
/// });
/// client.write_all(b"question").await?;
/// client.shutdown().await?;
/// let mut question = String::new();
/// server.read_to_string(&mut question).await?;
/// assert_eq!(question, "question");
/// server.write_all(b"answer").await?;
/// drop(server);
/// let mut answer = String::new();
/// client.read_to_string(&mut answer).await?;
/// assert_eq!(answer, "answer");
/// assert!(matches!(relaying.await?, RelayEnd::Done { first: Side::Client }));
/// # Ok(())
/// # }
/// ```
///
/// This is not an `async fn`, which would store a second copy of the arguments in the future.
pub fn relay<'a, M: ByteCounter>(
    client: &'a mut TcpStream,
    upstream: &'a mut TcpStream,
    options: RelayOptions<'a>,
    counter: &'a M,
) -> impl Future<Output = RelayEnd> + use<'a, M> {
    run_relay(client, upstream, options, counter)
}

/// Like [`relay`], for streams that may use TLS.
pub fn relay_legs<'a, M: ByteCounter>(
    client: &'a mut MaybeTlsStream,
    upstream: &'a mut MaybeTlsStream,
    options: RelayOptions<'a>,
    counter: &'a M,
) -> impl Future<Output = RelayEnd> + use<'a, M> {
    run_relay(client, upstream, options, counter)
}

/// Like [`relay`], for a caller that then calls [`close_both`]. If the future is dropped before the
/// relay ends, closing the streams resets them.
pub fn relay_or_reset<'a, C: RelayIo, U: RelayIo, M: ByteCounter>(
    client: &'a mut C,
    upstream: &'a mut U,
    options: RelayOptions<'a>,
    counter: &'a M,
) -> impl Future<Output = RelayEnd> + use<'a, C, U, M> {
    relay_with_extras(client, upstream, options, RelayExtras::default(), counter)
}

/// Like [`relay_or_reset`], with further settings.
pub fn relay_with_extras<'a, C: RelayIo, U: RelayIo, M: ByteCounter>(
    client: &'a mut C,
    upstream: &'a mut U,
    options: RelayOptions<'a>,
    extras: RelayExtras<'a>,
    counter: &'a M,
) -> impl Future<Output = RelayEnd> + use<'a, C, U, M> {
    let mut relay =
        Relay { client, upstream, duplex: Duplex::new(&options, extras, counter, true) };
    async move {
        let mut timer = pin!(relay.duplex.create_timer());
        poll_fn(|cx| relay.duplex.poll(cx, relay.client, relay.upstream, timer.as_mut())).await
    }
}

/// Copies bytes in both directions until the relay ends. If one side failed, this then waits
/// for the other side to acknowledge the data already sent to it.
fn run_relay<'a, C: RelayIo, U: RelayIo, M: ByteCounter>(
    client: &'a mut C,
    upstream: &'a mut U,
    options: RelayOptions<'a>,
    counter: &'a M,
) -> impl Future<Output = RelayEnd> + use<'a, C, U, M> {
    let duplex = Duplex::new(&options, RelayExtras::default(), counter, false);
    let mut relay = Relay { client, upstream, duplex };
    async move {
        let end = {
            let mut timer = pin!(relay.duplex.create_timer());
            poll_fn(|cx| relay.duplex.poll(cx, relay.client, relay.upstream, timer.as_mut())).await
        };
        match surviving_socket(&end, relay.client.socket(), relay.upstream.socket()) {
            // Box this rare path, so that it does not enlarge every relay's future.
            Some(survivor) => {
                Box::pin(async move {
                    wait_for_delivery(survivor).await;
                    end
                })
                .await
            }
            None => end,
        }
    }
}

struct Relay<'a, C: RelayIo, U: RelayIo, M: ByteCounter> {
    client: &'a mut C,
    upstream: &'a mut U,
    duplex: Duplex<'a, M>,
}

impl<C: RelayIo, U: RelayIo, M: ByteCounter> Drop for Relay<'_, C, U, M> {
    fn drop(&mut self) {
        if self.duplex.resets_on_drop() {
            let sockets = [self.client.socket(), self.upstream.socket()];
            sockets.into_iter().flatten().for_each(reset_on_close);
        }
    }
}

#[cfg(test)]
mod shortcut_tests;
#[cfg(any(test, feature = "testing"))]
pub mod test_streams;
#[cfg(test)]
mod tests;
