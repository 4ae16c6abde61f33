use std::io::{ErrorKind, IoSlice};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;
use crate::net::relay::test_streams::{Over, bytes, streams};

const TIMEOUT: Duration = Duration::from_secs(20);
const ALL: [Over; 3] = [Over::Tcp, Over::Tls, Over::TlsWithTickets];

#[tokio::test]
async fn async_read_and_write_work_with_any_buffer_size() {
    for over in ALL {
        let (mut near, mut far) = streams(over).await;
        let sent = bytes(700_000, 3);
        let write = async {
            near.write_all(&sent).await.unwrap();
            near.shutdown().await.unwrap();
        };
        let read = async {
            let mut got = Vec::new();
            for size in [1, 7, 1000, 17_000, 18_437, 64_000, 100_000].into_iter().cycle() {
                let mut piece = vec![0; size];
                match far.read(&mut piece).await.unwrap() {
                    0 => return got,
                    n => got.extend_from_slice(&piece[..n]),
                }
            }
            unreachable!("a cycle has no end")
        };
        let ((), got) = timeout(TIMEOUT, async { tokio::join!(write, read) }).await.unwrap();
        assert!(got == sent, "{over:?}: {} bytes came", got.len());
        // The other direction is still open.
        far.write_all(b"answer").await.unwrap();
        far.flush().await.unwrap();
        let mut answer = [0; 6];
        timeout(TIMEOUT, near.read_exact(&mut answer)).await.unwrap().unwrap();
        assert_eq!(&answer, b"answer");
    }
}

#[tokio::test]
async fn vectored_writes_preserve_order() {
    for over in ALL {
        let (mut near, mut far) = streams(over).await;
        let parts = [IoSlice::new(b""), IoSlice::new(b"one"), IoSlice::new(b"two")];
        let taken = near.write_vectored(&parts).await.unwrap();
        near.flush().await.unwrap();
        let mut got = vec![0; taken];
        timeout(TIMEOUT, far.read_exact(&mut got)).await.unwrap().unwrap();
        assert!(taken >= 3 && b"onetwo".starts_with(&got), "{over:?}: {got:?}");
    }
}

#[tokio::test]
async fn tls_eof_without_close_notify_is_an_error() {
    let (mut near, mut far) = streams(Over::Tls).await;
    near.write_all(b"half").await.unwrap();
    near.into_socket().shutdown().await.unwrap();
    let mut got = Vec::new();
    let read = timeout(TIMEOUT, far.read_to_end(&mut got)).await.unwrap();
    assert_eq!((&got[..], read.unwrap_err().kind()), (&b"half"[..], ErrorKind::UnexpectedEof));
}

#[tokio::test]
async fn connection_is_quiet_until_data_or_eof_arrives() {
    for over in ALL {
        for query_kernel in [true, false] {
            let (mut near, mut far) = streams(over).await;
            if over == Over::TlsWithTickets {
                near.socket().readable().await.unwrap();
            }
            assert!(near.is_quiet(query_kernel), "{over:?}");
            far.write_all(b"unasked").await.unwrap();
            near.socket().readable().await.unwrap();
            assert!(!near.is_quiet(query_kernel), "{over:?}: talks out of turn");
            assert!(!near.is_quiet(query_kernel), "{over:?}: forgotten");
            let mut received = [0; 7];
            timeout(TIMEOUT, near.read_exact(&mut received)).await.unwrap().unwrap();
            assert_eq!(&received, b"unasked", "{over:?}: not there any more");
            assert!(near.is_quiet(query_kernel), "{over:?}: all is read");
            far.shutdown().await.unwrap();
            near.socket().readable().await.unwrap();
            assert!(!near.is_quiet(query_kernel), "{over:?}: has ended");
        }
    }
}

#[tokio::test]
async fn reset_connection_is_not_quiet() {
    for over in [Over::Tcp, Over::Tls] {
        for query_kernel in [true, false] {
            let (mut near, far) = streams(over).await;
            SockRef::from(far.socket()).set_linger(Some(Duration::ZERO)).unwrap();
            drop(far);
            near.socket().readable().await.unwrap();
            assert!(!near.is_quiet(query_kernel), "{over:?}");
        }
    }
}

/// A server may send tickets at any time, and usually does so right after the handshake.
#[tokio::test]
async fn tickets_are_quiet_but_a_partial_record_is_not() {
    for query_kernel in [true, false] {
        let (mut near, mut far) = streams(Over::TlsWithTickets).await;
        near.socket().readable().await.unwrap();
        assert!(near.is_quiet(query_kernel), "tickets are taken for an answer");
        let mut rest = [0; 1];
        let unread = near.socket().try_read(&mut rest);
        assert_eq!(unread.unwrap_err().kind(), ErrorKind::WouldBlock, "tickets are left unread");

        let MaybeTlsStream::Sealed(sealed) = &mut far else { panic!("no TLS") };
        sealed.stream.write_all(&[23, 3, 3, 0, 40, 1, 2, 3]).await.unwrap();
        near.socket().readable().await.unwrap();
        assert!(!near.is_quiet(query_kernel), "half a record is taken for nothing");
    }
}
