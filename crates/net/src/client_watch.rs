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
use tidegate_base::common::time;

/// A FIN that arrives at least this long after the last data means that the client gave up.
const LATE_FIN_THRESHOLD: Duration = Duration::from_millis(100);
/// The threshold for TLS, measured from the start of the wait. The last data is the close_notify
/// alert, so the time of the data before it is unknown.
const LATE_FIN_THRESHOLD_TLS: Duration = Duration::from_millis(500);

/// Peek size, larger than a close_notify record in any TLS version.
const PEEK_LEN: usize = 64;

/// Watches a waiting client's connection without consuming data.
#[derive(Clone, Copy, Debug)]
pub struct ClientWatch<'a>(WatchTarget<'a>);

#[derive(Clone, Copy, Debug)]
enum WatchTarget<'a> {
    Socket(SocketWatch<'a>),
    /// A multiplexed stream, whose protocol signals cancellation explicitly.
    Multiplexed(&'a dyn CancellableStream),
}

#[derive(Clone, Copy, Debug)]
struct SocketWatch<'a> {
    stream: &'a TcpStream,
    received: ReceivedData,
}

/// Activity of a client that is waiting for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// The client is gone.
    Disconnected,
    /// The client half-closed and is still waiting.
    HalfClosed,
    /// The client sent more data.
    SentData,
}

/// A multiplexed stream that the client can cancel explicitly.
pub trait CancellableStream: Debug + Sync {
    /// Ready when the client has cancelled the stream or the connection has closed.
    fn poll_cancelled(&self, cx: &mut Context<'_>) -> Poll<()>;
}

/// The data read from a client before the wait, which determines how a FIN is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceivedData {
    /// Application data for a backend.
    Request,
    /// No data yet. The unread bytes in the socket decide.
    Nothing,
    /// Only a completed TLS handshake. A following close_notify does not count as a request.
    Handshake,
    /// A ClientHello. The handshake needs both directions, so a FIN is a disconnect.
    ClientHello,
}

impl<'a> ClientWatch<'a> {
    /// Watches a socket from which `received` has been read so far.
    pub fn new(stream: &'a TcpStream, received: ReceivedData) -> Self {
        ClientWatch(WatchTarget::Socket(SocketWatch { stream, received }))
    }

    /// Watches a multiplexed stream.
    pub fn multiplexed(stream: &'a dyn CancellableStream) -> Self {
        ClientWatch(WatchTarget::Multiplexed(stream))
    }

    /// Resolves when the client disconnects. It consumes no data, and makes no system calls while
    /// the client stays connected.
    pub async fn wait_for_disconnect(self) {
        match self.0 {
            WatchTarget::Socket(socket) => socket.wait_for_disconnect().await,
            WatchTarget::Multiplexed(stream) => poll_fn(|cx| stream.poll_cancelled(cx)).await,
        }
    }

    /// Polls for activity of a client that has been waiting since `started`, without creating a
    /// future.
    #[inline]
    pub fn poll_event(self, cx: &mut Context<'_>, started: Instant) -> Poll<ClientEvent> {
        match self.0 {
            WatchTarget::Socket(socket) => socket.poll_event(cx, started),
            WatchTarget::Multiplexed(stream) => {
                stream.poll_cancelled(cx).map(|()| ClientEvent::Disconnected)
            }
        }
    }

    /// Returns the output of `future`, or `None` if the client disconnects first.
    pub async fn run_until_disconnect<T>(self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            // If both are ready, the disconnect wins.
            biased;
            () = self.wait_for_disconnect() => None,
            output = future => Some(output),
        }
    }
}

impl SocketWatch<'_> {
    /// Resolves when the client has disconnected. A FIN counts only if the client expects no
    /// response or sent the FIN late. After any other FIN, this waits for a socket error.
    async fn wait_for_disconnect(self) {
        let started = time::now();
        // Tokio reports a FIN for this interest, but not ordinary data, and the socket is not
        // registered for urgent data. An error means that the runtime is shutting down.
        let _ = self.stream.ready(Interest::PRIORITY).await;
        // A FIN from before the wait has an unknown arrival time, so measure from the start of the
        // wait.
        let waited = time::now().saturating_duration_since(started);
        let mut unread = [0; PEEK_LEN];
        let len = self.stream.peek(&mut unread).await.unwrap_or(0);
        if !self.received.expects_response(&unread[..len])
            || self.is_late_fin(waited, &unread[..len])
        {
            return;
        }
        let _ = self.stream.ready(Interest::ERROR).await;
    }

    /// Peeks at the socket of a client that has been waiting since `started`, and reports whether
    /// the client sent data, half-closed or disconnected.
    #[inline]
    fn poll_event(self, cx: &mut Context<'_>, started: Instant) -> Poll<ClientEvent> {
        // An error recurs in the peek.
        let _ = ready!(self.stream.poll_read_ready(cx));
        self.poll_peek_event(cx, started)
    }

    /// Peeks at the readable socket of a client that has been waiting since `started`. EOF or a TLS
    /// alert counts as a half-close if it came promptly, and as a disconnect if it came late.
    #[cold]
    fn poll_peek_event(self, cx: &mut Context<'_>, started: Instant) -> Poll<ClientEvent> {
        let mut unread = [0; PEEK_LEN];
        let mut unread = ReadBuf::new(&mut unread);
        if ready!(self.stream.poll_peek(cx, &mut unread)).is_err() {
            return Poll::Ready(ClientEvent::Disconnected);
        }
        let unread = unread.filled();
        let waited = || time::now().saturating_duration_since(started);
        Poll::Ready(match unread.is_empty() || is_alert(unread) {
            false => ClientEvent::SentData,
            true if self.is_late_fin(waited(), unread) => ClientEvent::Disconnected,
            true => ClientEvent::HalfClosed,
        })
    }

    /// Whether a FIN came so late that the client must have given up, instead of half-closing after
    /// its request. `waited` is the time since the wait began, and `unread` is the data before the
    /// FIN.
    fn is_late_fin(self, waited: Duration, unread: &[u8]) -> bool {
        if self.received == ReceivedData::Handshake || is_alert(unread) {
            return waited >= LATE_FIN_THRESHOLD_TLS;
        }
        let idle_ms = || tcp_info(self.stream).map_or(0, |info| info.tcpi_last_data_recv);
        waited >= LATE_FIN_THRESHOLD
            && Duration::from_millis(idle_ms().into()) >= LATE_FIN_THRESHOLD
    }
}

impl ReceivedData {
    /// Whether a client that half-closed after the unread data `unread` expects a response.
    fn expects_response(self, unread: &[u8]) -> bool {
        match self {
            ReceivedData::Request => true,
            ReceivedData::Nothing => !unread.is_empty(),
            ReceivedData::Handshake => !unread.is_empty() && !is_alert(unread),
            ReceivedData::ClientHello => false,
        }
    }
}

/// Whether `records` could be exactly one TLS alert. TLS 1.3 disguises alerts as application data,
/// so they are recognized by length: two bytes, the content type and the tag.
fn is_alert(records: &[u8]) -> bool {
    let [kind, 3, _, high, low, payload @ ..] = records else { return false };
    let complete = usize::from(u16::from_be_bytes([*high, *low])) == payload.len();
    // Record type 21 is an alert, and type 23 is application data.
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

    async fn socket_pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, accepted) = tokio::join!(client, listener.accept());
        (client.unwrap(), accepted.unwrap().0)
    }

    /// Waits for the client's FIN and returns whether it counts as a disconnect.
    async fn fin_is_disconnect(stream: &TcpStream, received: ReceivedData) -> bool {
        timeout(TIMEOUT, stream.ready(Interest::PRIORITY)).await.unwrap().unwrap();
        let polled_twice = async {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        };
        ClientWatch::new(stream, received).run_until_disconnect(polled_twice).await.is_none()
    }

    fn reset(client: TcpStream) {
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    }

    #[tokio::test]
    async fn immediate_fin_is_a_disconnect_only_without_a_request() {
        for (sent, received, expected) in [
            (&b""[..], ReceivedData::Nothing, true),
            (b"GET /", ReceivedData::Nothing, false),
            (b"", ReceivedData::Request, false),
            (b"", ReceivedData::Handshake, true),
            (b"\x16\x03\x01", ReceivedData::ClientHello, true),
        ] {
            let (mut client, accepted) = socket_pair().await;
            client.write_all(sent).await.unwrap();
            client.shutdown().await.unwrap();
            assert_eq!(
                fin_is_disconnect(&accepted, received).await,
                expected,
                "{sent:?}, {received:?}"
            );
            // Peeking must not consume the data.
            let mut unread = [0; 8];
            assert_eq!(accepted.try_read(&mut unread).unwrap(), sent.len());
            reset(client);
        }
    }

    #[tokio::test]
    async fn late_fin_is_a_disconnect() {
        for (received, threshold) in [
            (ReceivedData::Nothing, LATE_FIN_THRESHOLD),
            (ReceivedData::Request, LATE_FIN_THRESHOLD),
            (ReceivedData::Handshake, LATE_FIN_THRESHOLD_TLS),
        ] {
            let (mut client, accepted) = socket_pair().await;
            client.write_all(b"GET /").await.unwrap();
            let watch_task = tokio::spawn(async move {
                ClientWatch::new(&accepted, received).wait_for_disconnect().await
            });
            // This sleep is necessary, because elapsed time is the behavior under test.
            tokio::time::sleep(threshold + LATE_FIN_THRESHOLD).await;
            assert!(!watch_task.is_finished(), "{received:?}");
            client.shutdown().await.unwrap();
            timeout(TIMEOUT, watch_task).await.expect("disconnect not detected").unwrap();
        }
    }

    #[tokio::test]
    async fn reset_is_always_a_disconnect() {
        for received in [
            ReceivedData::Request,
            ReceivedData::Nothing,
            ReceivedData::Handshake,
            ReceivedData::ClientHello,
        ] {
            for half_closed in [false, true] {
                let (mut client, accepted) = socket_pair().await;
                client.write_all(b"GET /").await.unwrap();
                if half_closed {
                    client.shutdown().await.unwrap();
                }
                let watch_task = tokio::spawn(async move {
                    ClientWatch::new(&accepted, received).wait_for_disconnect().await;
                });
                tokio::task::yield_now().await;
                reset(client);
                timeout(TIMEOUT, watch_task).await.expect("disconnect not detected").unwrap();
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
