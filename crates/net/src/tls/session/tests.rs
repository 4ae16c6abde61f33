//! Tests for the buffering of TLS sessions.

use std::sync::Arc;

use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::tls::{
    Certificate, CertificateFiles, OriginatePlan, Originator, ServedPlan, TerminatePlan,
    Terminator, TicketKeys, TlsVersion, Trust,
};
use tidegate_base::common::Endpoint;

const SERVER_NAME: &str = "web.example";

/// Returns both ends of a loopback connection.
async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client_socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client_socket, listener.accept().await.unwrap().0)
}

/// Established client and server sessions with their sockets.
struct SessionPair {
    client: Box<Session>,
    server: Box<Session>,
    client_socket: TcpStream,
    server_socket: TcpStream,
}

impl SessionPair {
    async fn establish() -> SessionPair {
        let dir = tempfile::tempdir().unwrap();
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed([SERVER_NAME.to_owned()]).unwrap();
        let file = |name: &str| dir.path().join(name);
        std::fs::write(file("crt"), cert.pem()).unwrap();
        std::fs::write(file("key"), signing_key.serialize_pem()).unwrap();
        let files = CertificateFiles { cert: file("crt"), key: file("key"), ocsp: None };
        let certificate = Arc::new(Certificate::read(files).unwrap());
        let plan = TerminatePlan {
            certificates: vec![ServedPlan { server_name: None, certificate }],
            clients: None,
            min_version: TlsVersion::Tls12,
            alpn: Vec::new(),
        };
        // Tickets are disabled, so the only data in flight is what the test sends.
        let terminator = Terminator::new(&plan, TicketKeys::new().ticketer(b"")).unwrap();
        let server_name = Some(SERVER_NAME.to_owned());
        let plan = OriginatePlan { trust: Trust::Anybody, server_name, certificate: None };
        let (mut client_socket, mut server_socket) = socket_pair().await;
        let endpoint = Endpoint::from(client_socket.peer_addr().unwrap());
        let originator = Originator::new(&plan, &endpoint);
        let (client, server) = tokio::join!(
            originator.connect(&mut client_socket),
            terminator.accept(&mut server_socket, Vec::new())
        );
        SessionPair {
            client: client.unwrap(),
            server: server.unwrap().0,
            client_socket,
            server_socket,
        }
    }

    /// Encrypts `plaintext` with the client session, without delivering the records to the server.
    async fn encrypt(&mut self, plaintext: &[u8]) -> Vec<u8> {
        let (mut client_socket, mut server_socket) = socket_pair().await;
        let mut records = Vec::new();
        let encrypting = async {
            self.client.write_all(&mut client_socket, plaintext).await.unwrap();
            client_socket.shutdown().await.unwrap();
        };
        tokio::join!(encrypting, async { server_socket.read_to_end(&mut records).await.unwrap() });
        records
    }

    /// Reads from the server session.
    async fn read(&mut self, buf: &mut [u8], max_len: usize) -> io::Result<usize> {
        poll_fn(|cx| self.server.poll_read(cx, &mut self.server_socket, buf, max_len)).await
    }

    /// Reads without waiting. Returns `None` if no plaintext is available.
    async fn try_read(&mut self, buf: &mut [u8]) -> Option<io::Result<usize>> {
        poll_fn(|cx| match self.server.poll_read(cx, &mut self.server_socket, buf, usize::MAX) {
            Poll::Ready(read) => Poll::Ready(Some(read)),
            Poll::Pending => Poll::Ready(None),
        })
        .await
    }
}

fn test_bytes(n: usize) -> Vec<u8> {
    (0..n).map(|i| (i * 7 + i / 251) as u8).collect()
}

fn has_no_buffers(session: &Session) -> bool {
    let Session { partial_input: partial, unsent, unread, .. } = session;
    (partial.capacity(), unsent.capacity(), unread.capacity()) == (0, 0, 0)
}

#[tokio::test]
async fn idle_session_has_no_buffers() {
    let mut pair = SessionPair::establish().await;
    assert!(has_no_buffers(&pair.client) && has_no_buffers(&pair.server));
    let mut buf = vec![0; 64 * 1024];
    for length in [1, MAX_RECORD_PLAINTEXT, 3 * MAX_RECORD_PLAINTEXT] {
        let plaintext = test_bytes(length);
        pair.client.write_all(&mut pair.client_socket, &plaintext).await.unwrap();
        let mut received = Vec::new();
        while received.len() < length {
            let n = pair.read(&mut buf, usize::MAX).await.unwrap();
            received.extend_from_slice(&buf[..n]);
        }
        assert!(received == plaintext);
        assert!(has_no_buffers(&pair.client) && has_no_buffers(&pair.server), "after {length}");
    }
}

#[tokio::test]
async fn partial_record_is_buffered_until_complete() {
    let mut pair = SessionPair::establish().await;
    let plaintext = test_bytes(10_000);
    let records = pair.encrypt(&plaintext).await;
    let mut buf = vec![0; 64 * 1024];
    let (last, head) = records.split_last().unwrap();
    let mut sent = 0;
    for chunk in head.chunks(997) {
        pair.client_socket.write_all(chunk).await.unwrap();
        sent += chunk.len();
        while pair.server.partial_input.len() < sent {
            assert!(pair.try_read(&mut buf).await.is_none(), "a partial record produced plaintext");
            tokio::task::yield_now().await;
        }
        assert!(pair.server.partial_input == records[..sent]);
    }
    pair.client_socket.write_all(&[*last]).await.unwrap();
    let n = pair.read(&mut buf, usize::MAX).await.unwrap();
    assert!(buf[..n] == plaintext && has_no_buffers(&pair.server));
}

#[tokio::test]
async fn plaintext_from_the_handshake_is_read_first() {
    let mut pair = SessionPair::establish().await;
    pair.server.unread = b"abcdef".to_vec();
    pair.client.write_all(&mut pair.client_socket, b"gh").await.unwrap();
    let mut small = [0; 4];
    assert_eq!(pair.read(&mut small, 1).await.unwrap(), 4);
    assert_eq!(&small, b"abcd");
    assert_eq!(pair.read(&mut small, usize::MAX).await.unwrap(), 2);
    assert_eq!(&small[..2], b"ef");
    assert!(has_no_buffers(&pair.server));
    let mut buf = vec![0; MAX_RECORD_SIZE];
    assert_eq!(pair.read(&mut buf, usize::MAX).await.unwrap(), 2);
    assert_eq!(&buf[..2], b"gh");
}

#[tokio::test]
async fn read_returns_at_least_one_record_and_respects_the_limit() {
    let mut pair = SessionPair::establish().await;
    let plaintext = test_bytes(7 * MAX_RECORD_PLAINTEXT);
    let records = pair.encrypt(&plaintext).await;
    pair.client_socket.write_all(&records).await.unwrap();
    let mut buf = vec![0; 64 * 1024];
    let (mut received, mut largest) = (Vec::new(), 0);
    while received.len() < 2 * MAX_RECORD_PLAINTEXT {
        let n = pair.read(&mut buf, 1).await.unwrap();
        assert!((1..=MAX_RECORD_SIZE).contains(&n), "{n}");
        received.extend_from_slice(&buf[..n]);
    }
    // A buffer for one maximum-size record is enough to read any stream.
    let mut small = vec![0; MAX_RECORD_SIZE];
    while received.len() < 4 * MAX_RECORD_PLAINTEXT {
        let n = pair.read(&mut small, usize::MAX).await.unwrap();
        received.extend_from_slice(&small[..n]);
    }
    while received.len() < plaintext.len() {
        let n = pair.read(&mut buf, usize::MAX).await.unwrap();
        largest = largest.max(n);
        received.extend_from_slice(&buf[..n]);
    }
    assert!(received == plaintext && has_no_buffers(&pair.server));
    assert!(largest > MAX_RECORD_PLAINTEXT, "an unlimited read returns several records");
}

#[tokio::test]
async fn unsent_output_is_bounded_and_flushed_later() {
    let mut pair = SessionPair::establish().await;
    // Writes are multiples of the block, so the received data repeats it.
    let block = test_bytes(DEFAULT_WRITE_SIZE);
    let plaintext = block.repeat(8);
    let mut accepted = 0;
    loop {
        let SessionPair { client, client_socket, .. } = &mut pair;
        let write = poll_fn(|cx| match client.poll_write(cx, client_socket, &plaintext) {
            Poll::Ready(n) => Poll::Ready(Some(n.unwrap())),
            Poll::Pending => Poll::Ready(None),
        });
        let Some(n) = write.await else { break };
        accepted += n;
    }
    assert!(!pair.client.unsent.is_empty());
    let unsent = pair.client.unsent.len();
    assert!(unsent <= max_ciphertext_len(DEFAULT_WRITE_SIZE), "{unsent}");
    let mut buf = vec![0; 64 * 1024];
    let mut received = Vec::new();
    while received.len() < accepted {
        let SessionPair { client, server, client_socket, server_socket } = &mut pair;
        let n = poll_fn(|cx| {
            let _ = client.poll_flush(cx, client_socket)?;
            server.poll_read(cx, server_socket, &mut buf, usize::MAX)
        });
        let n = n.await.unwrap();
        received.extend_from_slice(&buf[..n]);
    }
    assert!(received.chunks(block.len()).all(|chunk| chunk == block));
    assert!(has_no_buffers(&pair.client) && has_no_buffers(&pair.server));
}

#[tokio::test]
async fn data_after_close_notify_is_discarded() {
    let mut pair = SessionPair::establish().await;
    let SessionPair { client, client_socket, .. } = &mut pair;
    poll_fn(|cx| client.poll_close_notify(cx, client_socket)).await.unwrap();
    assert!(client.has_sent_close_notify());
    client_socket.write_all(&[23; 1000]).await.unwrap();
    let mut buf = vec![0; 64 * 1024];
    assert_eq!(pair.read(&mut buf, usize::MAX).await.unwrap(), 0);
    assert!(pair.server.has_received_close_notify() && has_no_buffers(&pair.server));
    assert_eq!(pair.read(&mut buf, usize::MAX).await.unwrap(), 0);
    // The other direction stays open.
    let SessionPair { client, server, client_socket, server_socket } = &mut pair;
    server.write_all(server_socket, b"still").await.unwrap();
    let n = poll_fn(|cx| client.poll_read(cx, client_socket, &mut buf, usize::MAX)).await.unwrap();
    assert_eq!(&buf[..n], b"still");
}

#[tokio::test]
async fn forged_record_fails_and_sends_an_alert() {
    let mut pair = SessionPair::establish().await;
    pair.client_socket.write_all(&[&[23, 3, 3, 0, 32][..], &[9; 32]].concat()).await.unwrap();
    let mut buf = vec![0; 64 * 1024];
    let error = pair.read(&mut buf, usize::MAX).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    let SessionPair { client, client_socket, .. } = &mut pair;
    let alert =
        poll_fn(|cx| client.poll_read(cx, client_socket, &mut buf, usize::MAX)).await.unwrap_err();
    let alert = alert.downcast::<Error>().unwrap();
    assert_eq!(alert, Error::AlertReceived(rustls::AlertDescription::BadRecordMac));
}

#[tokio::test]
async fn reads_succeed_after_the_write_side_fails() {
    let mut pair = SessionPair::establish().await;
    let mut buf = vec![0; 64 * 1024];
    pair.client.write_all(&mut pair.client_socket, b"answer").await.unwrap();
    // Simulates a peer that responded early to a large request and closed, so that the buffered
    // output can never be sent.
    pair.server_socket.shutdown().await.unwrap();
    pair.server.unsent = test_bytes(1000);
    let n = pair.read(&mut buf, usize::MAX).await.unwrap();
    assert_eq!(&buf[..n], b"answer");
    let sent = poll_fn(|cx| pair.server.poll_flush(cx, &mut pair.server_socket)).await;
    assert_eq!(sent.unwrap_err().kind(), io::ErrorKind::BrokenPipe, "the writer gets the error");
}

#[tokio::test]
async fn valid_records_are_returned_before_a_later_error() {
    let mut pair = SessionPair::establish().await;
    let mut buf = vec![0; 64 * 1024];
    let mut records = pair.encrypt(b"good").await;
    records.extend([23, 3, 3, 0, 32]);
    records.extend([7; 32]);
    pair.client_socket.write_all(&records).await.unwrap();
    // Both records must arrive in a single read.
    while pair.server_socket.peek(&mut buf).await.unwrap() < records.len() {
        tokio::task::yield_now().await;
    }
    let n = pair.read(&mut buf, usize::MAX).await.unwrap();
    assert_eq!(&buf[..n], b"good");
    let error = pair.read(&mut buf, usize::MAX).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}
