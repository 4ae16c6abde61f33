//! Detects clients that disconnect while they wait.
//!
//! A reset or a keepalive timeout is a disconnect. A FIN is ambiguous, because a client may
//! half-close after its request and keep reading, as `nc -N` and HTTP/1.0 clients do. Linux cannot
//! distinguish that from a full close until something is written, so this module uses timing: a
//! half-close immediately follows the request, whereas a client that gives up has waited first.

use std::fmt::Debug;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;

use super::tcp_info::tcp_info;
use crate::base::time;

/// A FIN that arrives at least this long after the last data means that the client gave up.
const GAVE_UP_AFTER: Duration = Duration::from_millis(100);
/// The threshold for TLS, measured from the start of the wait. The last data is the close_notify
/// alert, so the time of the data before it is unknown.
const GAVE_UP_AFTER_TLS: Duration = Duration::from_millis(500);

/// Peek size, larger than a close_notify record in any TLS version.
const PEEK_LEN: usize = 64;

/// Watches a waiting client's connection without consuming data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientWatch<'a>(Watched<'a>);

#[derive(Clone, Copy, Debug)]
enum Watched<'a> {
    Socket(SocketWatch<'a>),
    /// A multiplexed stream, whose protocol signals cancellation explicitly.
    Shared(&'a dyn Departing),
}

#[derive(Clone, Copy, Debug)]
struct SocketWatch<'a> {
    stream: &'a TcpStream,
    received: Received,
}

/// Activity of a client that is waiting for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientSign {
    Gone,
    /// The client half-closed and is still waiting.
    Ended,
    /// The client sent more data.
    Speaks,
}

/// A multiplexed stream that the client can cancel explicitly.
pub(crate) trait Departing: Debug + Sync {
    /// Ready when the client has cancelled the stream or the connection has closed.
    fn poll_departed(&self, cx: &mut Context<'_>) -> Poll<()>;
}

/// The data read from a client before the wait, which determines how a FIN is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// Application data for a backend.
    Request,
    /// No data yet. The unread bytes in the socket decide.
    Nothing,
    /// Only a completed TLS handshake. A following close_notify does not count as a request.
    Handshake,
    /// A ClientHello. The handshake needs both directions, so a FIN is a disconnect.
    Hello,
}

impl<'a> ClientWatch<'a> {
    pub(crate) fn new(stream: &'a TcpStream, received: Received) -> Self {
        ClientWatch(Watched::Socket(SocketWatch { stream, received }))
    }

    /// Watches a multiplexed stream.
    pub(crate) fn shared(stream: &'a dyn Departing) -> Self {
        ClientWatch(Watched::Shared(stream))
    }

    /// Resolves when the client disconnects. It consumes no data, and makes no system calls while
    /// the client stays connected.
    pub(crate) async fn gone(self) {
        match self.0 {
            Watched::Socket(socket) => socket.gone().await,
            Watched::Shared(stream) => poll_fn(|cx| stream.poll_departed(cx)).await,
        }
    }

    /// Polls for activity of a client that has been waiting since `started`, without creating a
    /// future.
    pub(crate) fn poll_sign(self, cx: &mut Context<'_>, started: Instant) -> Poll<ClientSign> {
        match self.0 {
            Watched::Socket(socket) => socket.poll_sign(cx, started),
            Watched::Shared(stream) => stream.poll_departed(cx).map(|()| ClientSign::Gone),
        }
    }

    /// Returns the output of `waiting`, or `None` if the client disconnects first.
    pub(crate) async fn unless_gone<T>(self, waiting: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            // If both are ready, the disconnect wins.
            biased;
            () = self.gone() => None,
            done = waiting => Some(done),
        }
    }
}

impl SocketWatch<'_> {
    async fn gone(self) {
        let started = time::now();
        // Tokio reports a FIN for this interest, but not ordinary data, and the socket is not
        // registered for urgent data. An error means that the runtime is shutting down.
        let _ = self.stream.ready(Interest::PRIORITY).await;
        // A FIN from before the wait has an unknown arrival time, so measure from the start of the
        // wait.
        let waited = time::now().saturating_duration_since(started);
        let mut unread = [0; PEEK_LEN];
        let len = self.stream.peek(&mut unread).await.unwrap_or(0);
        if !self.received.awaits_reply(&unread[..len]) || self.gave_up(waited, &unread[..len]) {
            return;
        }
        let _ = self.stream.ready(Interest::ERROR).await;
    }

    fn poll_sign(self, cx: &mut Context<'_>, started: Instant) -> Poll<ClientSign> {
        let mut unread = [0; PEEK_LEN];
        let mut unread = ReadBuf::new(&mut unread);
        if ready!(self.stream.poll_peek(cx, &mut unread)).is_err() {
            return Poll::Ready(ClientSign::Gone);
        }
        let unread = unread.filled();
        let waited = || time::now().saturating_duration_since(started);
        Poll::Ready(match unread.is_empty() || is_alert(unread) {
            false => ClientSign::Speaks,
            true if self.gave_up(waited(), unread) => ClientSign::Gone,
            true => ClientSign::Ended,
        })
    }

    /// Whether a FIN after `waited` is late enough to mean that the client gave up. `unread` is the
    /// unread data before the FIN.
    fn gave_up(self, waited: Duration, unread: &[u8]) -> bool {
        if self.received == Received::Handshake || is_alert(unread) {
            return waited >= GAVE_UP_AFTER_TLS;
        }
        let idle_ms = || tcp_info(self.stream).map_or(0, |info| info.tcpi_last_data_recv);
        waited >= GAVE_UP_AFTER && Duration::from_millis(idle_ms().into()) >= GAVE_UP_AFTER
    }
}

impl Received {
    /// Whether a client that half-closed after the unread data `unread` expects a response.
    fn awaits_reply(self, unread: &[u8]) -> bool {
        match self {
            Received::Request => true,
            Received::Nothing => !unread.is_empty(),
            Received::Handshake => !unread.is_empty() && !is_alert(unread),
            Received::Hello => false,
        }
    }
}

/// Whether `records` could be exactly one TLS alert. TLS 1.3 disguises alerts as application data,
/// so they are recognized by length: two bytes, the content type and the tag.
fn is_alert(records: &[u8]) -> bool {
    let [kind, 3, _, high, low, payload @ ..] = records else { return false };
    let complete = usize::from(u16::from_be_bytes([*high, *low])) == payload.len();
    complete && (*kind == 21 || (*kind == 23 && payload.len() == 2 + 1 + 16))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, accepted) = tokio::join!(client, listener.accept());
        (client.unwrap(), accepted.unwrap().0)
    }

    /// Waits for the client's FIN and returns whether it counts as a disconnect.
    async fn gone(stream: &TcpStream, received: Received) -> bool {
        timeout(TIMEOUT, stream.ready(Interest::PRIORITY)).await.unwrap().unwrap();
        let polled_twice = async {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        };
        ClientWatch::new(stream, received).unless_gone(polled_twice).await.is_none()
    }

    fn reset(client: TcpStream) {
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    }

    #[tokio::test]
    async fn immediate_fin_is_a_disconnect_only_without_a_request() {
        for (sent, received, expected) in [
            (&b""[..], Received::Nothing, true),
            (b"GET /", Received::Nothing, false),
            (b"", Received::Request, false),
            (b"", Received::Handshake, true),
            (b"\x16\x03\x01", Received::Hello, true),
        ] {
            let (mut client, accepted) = pair().await;
            client.write_all(sent).await.unwrap();
            client.shutdown().await.unwrap();
            assert_eq!(gone(&accepted, received).await, expected, "{sent:?}, {received:?}");
            // Peeking must not consume the data.
            let mut unread = [0; 8];
            assert_eq!(accepted.try_read(&mut unread).unwrap(), sent.len());
            reset(client);
        }
    }

    #[tokio::test]
    async fn late_fin_is_a_disconnect() {
        for (received, threshold) in [
            (Received::Nothing, GAVE_UP_AFTER),
            (Received::Request, GAVE_UP_AFTER),
            (Received::Handshake, GAVE_UP_AFTER_TLS),
        ] {
            let (mut client, accepted) = pair().await;
            client.write_all(b"GET /").await.unwrap();
            let watching =
                tokio::spawn(async move { ClientWatch::new(&accepted, received).gone().await });
            // This sleep is necessary, because elapsed time is the behavior under test.
            tokio::time::sleep(threshold + GAVE_UP_AFTER).await;
            assert!(!watching.is_finished(), "{received:?}");
            client.shutdown().await.unwrap();
            timeout(TIMEOUT, watching).await.expect("not noticed").unwrap();
        }
    }

    #[tokio::test]
    async fn reset_is_always_a_disconnect() {
        for received in [Received::Request, Received::Nothing, Received::Handshake, Received::Hello]
        {
            for half_closed in [false, true] {
                let (mut client, accepted) = pair().await;
                client.write_all(b"GET /").await.unwrap();
                if half_closed {
                    client.shutdown().await.unwrap();
                }
                let watching = tokio::spawn(async move {
                    ClientWatch::new(&accepted, received).gone().await;
                });
                tokio::task::yield_now().await;
                reset(client);
                timeout(TIMEOUT, watching).await.expect("not noticed").unwrap();
            }
        }
    }

    #[test]
    fn tls_alerts_are_distinguished_from_data() {
        let record =
            |kind, length: usize| [&[kind, 3, 3, 0, length as u8][..], &vec![0; length]].concat();
        assert!(is_alert(&record(21, 2)) && is_alert(&record(21, 26)) && is_alert(&record(23, 19)));
        assert!(!is_alert(&record(23, 18)) && !is_alert(&record(23, 40)) && !is_alert(&[]));
        assert!(!is_alert(&[record(23, 24), record(23, 19)].concat()));
        assert!(!is_alert(&record(23, 19)[..20]));
    }
}
