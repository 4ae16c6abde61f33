use std::io::{ErrorKind, IoSlice};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;
use crate::relay::test_streams::{TestTransport, random_bytes, stream_pair};

const TIMEOUT: Duration = Duration::from_secs(20);
const TRANSPORTS: [TestTransport; 3] =
    [TestTransport::Tcp, TestTransport::Tls, TestTransport::TlsWithTickets];

#[tokio::test]
async fn async_read_and_write_work_with_any_buffer_size() {
    for transport in TRANSPORTS {
        let (mut client, mut server) = stream_pair(transport).await;
        let sent = random_bytes(700_000, 3);
        let write = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let read = async {
            let mut received = Vec::new();
            for size in [1, 7, 1000, 17_000, 18_437, 64_000, 100_000].into_iter().cycle() {
                let mut chunk = vec![0; size];
                match server.read(&mut chunk).await.unwrap() {
                    0 => return received,
                    n => received.extend_from_slice(&chunk[..n]),
                }
            }
            unreachable!("a cycle has no end")
        };
        let ((), received) = timeout(TIMEOUT, async { tokio::join!(write, read) }).await.unwrap();
        assert!(received == sent, "{transport:?}: {} bytes received", received.len());
        // The other direction is still open.
        server.write_all(b"answer").await.unwrap();
        server.flush().await.unwrap();
        let mut response = [0; 6];
        timeout(TIMEOUT, client.read_exact(&mut response)).await.unwrap().unwrap();
        assert_eq!(&response, b"answer");
    }
}

#[tokio::test]
async fn vectored_writes_preserve_order() {
    for transport in TRANSPORTS {
        let (mut client, mut server) = stream_pair(transport).await;
        let parts = [IoSlice::new(b""), IoSlice::new(b"one"), IoSlice::new(b"two")];
        let written = client.write_vectored(&parts).await.unwrap();
        client.flush().await.unwrap();
        let mut received = vec![0; written];
        timeout(TIMEOUT, server.read_exact(&mut received)).await.unwrap().unwrap();
        assert!(written >= 3 && b"onetwo".starts_with(&received), "{transport:?}: {received:?}");
    }
}

#[tokio::test]
async fn tls_eof_without_close_notify_is_an_error() {
    let (mut client, mut server) = stream_pair(TestTransport::Tls).await;
    client.write_all(b"half").await.unwrap();
    client.into_socket().shutdown().await.unwrap();
    let mut received = Vec::new();
    let read = timeout(TIMEOUT, server.read_to_end(&mut received)).await.unwrap();
    assert_eq!((&received[..], read.unwrap_err().kind()), (&b"half"[..], ErrorKind::UnexpectedEof));
}

#[tokio::test]
async fn connection_is_reusable_until_data_or_eof_arrives() {
    for transport in TRANSPORTS {
        for query_kernel in [true, false] {
            let (mut client, mut server) = stream_pair(transport).await;
            if transport == TestTransport::TlsWithTickets {
                client.socket().readable().await.unwrap();
            }
            assert!(client.is_reusable(query_kernel), "{transport:?}");
            server.write_all(b"unasked").await.unwrap();
            client.socket().readable().await.unwrap();
            assert!(
                !client.is_reusable(query_kernel),
                "{transport:?}: unsolicited data not detected"
            );
            assert!(
                !client.is_reusable(query_kernel),
                "{transport:?}: not detected by the second check"
            );
            let mut received = [0; 7];
            timeout(TIMEOUT, client.read_exact(&mut received)).await.unwrap().unwrap();
            assert_eq!(&received, b"unasked", "{transport:?}: the check consumed data");
            assert!(
                client.is_reusable(query_kernel),
                "{transport:?}: not reusable after reading all data"
            );
            server.shutdown().await.unwrap();
            client.socket().readable().await.unwrap();
            assert!(!client.is_reusable(query_kernel), "{transport:?}: EOF not detected");
        }
    }
}

#[tokio::test]
async fn reset_connection_is_not_reusable() {
    for transport in [TestTransport::Tcp, TestTransport::Tls] {
        for query_kernel in [true, false] {
            let (mut client, server) = stream_pair(transport).await;
            SockRef::from(server.socket()).set_linger(Some(Duration::ZERO)).unwrap();
            drop(server);
            client.socket().readable().await.unwrap();
            assert!(!client.is_reusable(query_kernel), "{transport:?}");
        }
    }
}

/// A server may send tickets at any time, and usually does so right after the handshake.
#[tokio::test]
async fn session_tickets_allow_reuse_but_a_partial_record_does_not() {
    for query_kernel in [true, false] {
        let (mut client, mut server) = stream_pair(TestTransport::TlsWithTickets).await;
        client.socket().readable().await.unwrap();
        assert!(client.is_reusable(query_kernel), "tickets were mistaken for data");
        let mut rest = [0; 1];
        let unread = client.socket().try_read(&mut rest);
        assert_eq!(unread.unwrap_err().kind(), ErrorKind::WouldBlock, "tickets are left unread");

        let MaybeTlsStream::Sealed(tls) = &mut server else { panic!("no TLS") };
        tls.stream.write_all(&[23, 3, 3, 0, 40, 1, 2, 3]).await.unwrap();
        client.socket().readable().await.unwrap();
        assert!(!client.is_reusable(query_kernel), "a partial record was ignored");
    }
}
