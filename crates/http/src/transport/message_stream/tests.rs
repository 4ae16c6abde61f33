use std::future::poll_fn;
use std::time::Duration;

use tidegate_net::relay::test_streams::{TestTransport, random_bytes, stream_pair};
use tidegate_net::relay::{RelayEnd, RelayOptions, relay_or_reset};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const TRANSPORTS: [TestTransport; 2] = [TestTransport::Tcp, TestTransport::Tls];

/// Returns the peer's end of a connection and the stream under test.
async fn connected_pair(transport: TestTransport) -> (MaybeTlsStream, MessageStream) {
    let (peer, stream) = stream_pair(transport).await;
    (peer, stream.into())
}

/// Reads a test head, which is terminated by a period. Returns `None` at EOF.
async fn read_head(stream: &mut MessageStream) -> io::Result<Option<String>> {
    let read = poll_fn(|cx| {
        loop {
            let polled = stream.poll_head(cx, |_, bytes| {
                match bytes.iter().position(|byte| *byte == b'.') {
                    None => (0, None),
                    Some(end) => {
                        (end + 1, Some(String::from_utf8_lossy(&bytes[..end]).into_owned()))
                    }
                }
            });
            match ready!(polled)? {
                None => return Poll::Ready(Ok(None)),
                Some(None) => {}
                Some(head) => return Poll::Ready(Ok(head)),
            }
        }
    });
    timeout(TIMEOUT, read).await.unwrap()
}

#[tokio::test]
async fn head_is_read_rewritten_and_forwarded_in_one_poll() {
    for transport in TRANSPORTS {
        let (mut client, mut from) = connected_pair(transport).await;
        let (mut server, mut to) = connected_pair(transport).await;
        client.write_all(b"question?and more").await.unwrap();
        let polls = std::cell::Cell::new(0);
        poll_fn(|cx| {
            let sent = from.poll_head(cx, |cx, read| {
                polls.set(polls.get() + 1);
                (9, to.send(cx, &read[..8].to_ascii_uppercase()))
            });
            sent.map(|sent| sent.unwrap().unwrap().unwrap())
        })
        .await;
        assert_eq!(polls.get(), 1);
        let mut received = [0; 8];
        server.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"QUESTION");
        assert!(from.has_read_ahead() && !from.is_reusable(true));
    }
}

#[tokio::test]
async fn reads_pipelined_and_fragmented_heads() {
    for transport in TRANSPORTS {
        let (mut client, mut from) = connected_pair(transport).await;
        client.write_all(b"one.two.th").await.unwrap();
        assert_eq!(read_head(&mut from).await.unwrap().unwrap(), "one");
        assert_eq!(read_head(&mut from).await.unwrap().unwrap(), "two");
        let write_rest = async {
            tokio::task::yield_now().await;
            client.write_all(b"r").await.unwrap();
            tokio::task::yield_now().await;
            client.write_all(b"ee.").await.unwrap();
        };
        let (third, ()) = tokio::join!(read_head(&mut from), write_rest);
        assert_eq!(third.unwrap().unwrap(), "three");
        assert!(!from.has_read_ahead() && from.is_reusable(true));
        assert_eq!(from.read_ahead.capacity(), 0, "an idle stream holds a buffer");

        client.write_all(b"cut o").await.unwrap();
        client.shutdown().await.unwrap();
        assert!(read_head(&mut from).await.unwrap().is_none());
        assert!(from.has_read_ahead(), "the partial head must remain buffered");
    }
}

#[tokio::test]
async fn rejects_head_larger_than_the_read_buffer() {
    for transport in TRANSPORTS {
        let (mut client, mut from) = connected_pair(transport).await;
        let oversized_head = vec![b'x'; 1024 * 1024];
        let writing = tokio::spawn(async move { client.write_all(&oversized_head).await });
        assert_eq!(read_head(&mut from).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(from.read_ahead.len() <= READ_BUFFER_SIZE);
        writing.abort();
    }
}

#[tokio::test]
async fn nested_head_reads_use_separate_buffers() {
    let (mut first, mut outer) = connected_pair(TestTransport::Tcp).await;
    let (mut second, mut inner) = connected_pair(TestTransport::Tcp).await;
    first.write_all(b"outer").await.unwrap();
    second.write_all(b"inner").await.unwrap();
    inner.socket().unwrap().readable().await.unwrap();
    poll_fn(|cx| {
        outer.poll_head(cx, |cx, bytes| {
            let nested = inner.poll_head(cx, |_, bytes| (bytes.len(), bytes.to_vec()));
            assert!(matches!(nested, Poll::Ready(Ok(Some(read))) if read == b"inner"));
            assert_eq!(bytes, b"outer");
            (bytes.len(), ())
        })
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn pending_output_is_flushed_while_waiting_for_a_response() {
    for transport in TRANSPORTS {
        for with_body in [false, true] {
            let (mut server, mut to) = connected_pair(transport).await;
            // Send until the socket buffers on both ends are full.
            let (chunk, mut sent) = (random_bytes(MAX_COALESCED_BODY * 100, 5), Vec::new());
            poll_fn(|cx| {
                while to.unsent.is_empty() {
                    let (head, body) = chunk.split_at(if with_body { 1000 } else { chunk.len() });
                    to.send_with_body(cx, &mut head.to_vec(), body).unwrap();
                    sent.extend_from_slice(&chunk);
                }
                to.send(cx, b"last").unwrap();
                sent.extend_from_slice(b"last");
                Poll::Ready(())
            })
            .await;
            let serve = async {
                let mut received = vec![0; sent.len()];
                server.read_exact(&mut received).await.unwrap();
                assert!(received == sent, "{transport:?}: data was corrupted");
                server.write_all(b"answer.").await.unwrap();
            };
            let (response, ()) = tokio::join!(read_head(&mut to), serve);
            assert_eq!(response.unwrap().unwrap(), "answer");
            assert_eq!(to.unsent.capacity(), 0, "an idle stream holds a buffer");
        }
    }
}

/// After a protocol upgrade, the first bytes of the new protocol may arrive with the request.
#[tokio::test]
async fn relay_forwards_read_ahead_bytes_first() {
    for transport in TRANSPORTS {
        let (mut client, mut downstream) = connected_pair(transport).await;
        let (mut server, mut upstream) = connected_pair(transport).await;
        client.write_all(b"upgrade.first").await.unwrap();
        assert_eq!(read_head(&mut downstream).await.unwrap().unwrap(), "upgrade");
        let relaying = relay_or_reset(&mut downstream, &mut upstream, RelayOptions::default(), &());
        let script = async {
            client.write_all(b" second").await.unwrap();
            client.shutdown().await.unwrap();
            let mut received = Vec::new();
            server.read_to_end(&mut received).await.unwrap();
            server.shutdown().await.unwrap();
            received
        };
        let (end, received) =
            timeout(TIMEOUT, async { tokio::join!(relaying, script) }).await.unwrap();
        assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
        assert_eq!(received, b"first second");
    }
}

#[tokio::test]
async fn detects_request_sent_after_the_peer_closed() {
    let request = b"question.";
    for transport in TRANSPORTS {
        for server_reads in [false, true] {
            let (mut server, mut stream) = connected_pair(transport).await;
            if server_reads {
                poll_fn(|cx| Poll::Ready(stream.send(cx, request))).await.unwrap();
                server.read_exact(&mut [0; 9]).await.unwrap();
            }
            server.end().await.unwrap();
            drop(server);
            // Wait for the server's EOF to arrive.
            timeout(TIMEOUT, stream.socket().unwrap().readable()).await.unwrap().unwrap();
            if !server_reads {
                poll_fn(|cx| Poll::Ready(stream.send(cx, request))).await.unwrap();
            }
            assert_eq!(read_head(&mut stream).await.unwrap(), None);
            assert_eq!(
                stream.closed_before_receiving(request.len()),
                !server_reads,
                "over {transport:?}, server reads: {server_reads}"
            );
        }
    }
}

#[tokio::test]
async fn last_write_is_delivered_even_if_unread_input_resets_the_connection() {
    let (mut client, mut stream) = connected_pair(TestTransport::Tcp).await;
    client.write_all(b"unread").await.unwrap();
    timeout(TIMEOUT, stream.socket().unwrap().readable()).await.unwrap().unwrap();
    stream.set_last_write(true);
    poll_fn(|cx| Poll::Ready(stream.send(cx, b"response"))).await.unwrap();
    stream.finish_last_write();
    drop(stream);
    let mut received = [0; 8];
    timeout(TIMEOUT, client.read_exact(&mut received)).await.unwrap().unwrap();
    assert_eq!(&received, b"response");
}

#[tokio::test]
async fn last_write_is_not_truncated_if_the_socket_buffer_is_full() {
    for transport in TRANSPORTS {
        let (mut client, mut stream) = connected_pair(transport).await;
        let response = vec![7; 16 << 20];
        stream.set_last_write(true);
        poll_fn(|cx| Poll::Ready(stream.send(cx, &response))).await.unwrap();
        stream.finish_last_write();
        let mut received = Vec::new();
        let transfer = async {
            tokio::join!(poll_fn(|cx| stream.poll_end(cx, true)), client.read_to_end(&mut received))
        };
        let (ended, read) = timeout(TIMEOUT, transfer).await.unwrap();
        ended.and(read).unwrap();
        assert!(received == response, "over {transport:?}");
    }
}
