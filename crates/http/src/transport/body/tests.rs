use std::future::poll_fn;
use std::num::NonZeroU64;
use std::time::Duration;

use socket2::SockRef;
use tidegate_base::common::time;
use tidegate_base::pacing::Pacer;
use tidegate_net::relay::test_streams::{TestTransport, random_bytes, stream_pair};
use tidegate_net::relay::{MaybeTlsStream, splice};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const TRANSPORTS: [TestTransport; 2] = [TestTransport::Tcp, TestTransport::Tls];
const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

type Transfer<'a> = BodyTransfer<'a>;

impl Transfer<'_> {
    fn with_length(with_length: u64) -> Self {
        let mut transfer = Self::until_close();
        transfer.set_length(with_length);
        transfer
    }
}

/// A sender and a receiver, and the proxy's streams to them.
struct Fixture {
    sender: MaybeTlsStream,
    from: MessageStream,
    to: MessageStream,
    receiver: MaybeTlsStream,
}

impl Fixture {
    async fn new(from: TestTransport, to: TestTransport) -> Fixture {
        let ((sender, from), (to, receiver)) = (stream_pair(from).await, stream_pair(to).await);
        Fixture { sender, from: from.into(), to: to.into(), receiver }
    }

    async fn run_transfer(&mut self, body: &mut Transfer<'_>) -> Result<(), TransferError> {
        let (from, to) = (&mut self.from, &mut self.to);
        timeout(TIMEOUT, poll_fn(|cx| body.poll(cx, from, to)))
            .await
            .expect("the transfer timed out")
    }

    /// Shuts down the output stream and returns everything that the receiver reads.
    async fn finish_and_read_all(mut self) -> Vec<u8> {
        poll_fn(|cx| self.to.poll_end(cx, true)).await.unwrap();
        let mut received = Vec::new();
        timeout(TIMEOUT, self.receiver.read_to_end(&mut received)).await.unwrap().unwrap();
        received
    }
}

#[tokio::test]
async fn fixed_length_body_leaves_the_next_message_unread() {
    for (from, to) in TRANSPORTS.into_iter().flat_map(|from| TRANSPORTS.map(|to| (from, to))) {
        let mut fixture = Fixture::new(from, to).await;
        fixture.sender.write_all(b"0123456789next").await.unwrap();
        let mut body = Transfer::with_length(10);
        fixture.run_transfer(&mut body).await.unwrap();
        assert_eq!(body.bytes_transferred(), 10);
        assert!(body.take_active() && !body.take_active());
        fixture.run_transfer(&mut body).await.expect("polling after completion failed");
        fixture.run_transfer(&mut Transfer::with_length(4)).await.unwrap();
        fixture.run_transfer(&mut Transfer::with_length(0)).await.unwrap();
        assert_eq!(
            fixture.finish_and_read_all().await,
            b"0123456789next",
            "from {from:?} to {to:?}"
        );
    }
}

#[tokio::test]
async fn only_large_bodies_are_spliced() {
    for (length, spliced) in [(64 * KIB - 1, false), (64 * KIB, true), (MIB, true)] {
        let mut fixture = Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
        let sent = random_bytes(length + 100, 3);
        let Fixture { sender, from, to, receiver } = &mut fixture;
        let mut received = vec![0; length];
        let mut body = Transfer::with_length(length as u64);
        let (written, result, read) = timeout(TIMEOUT, async {
            tokio::join!(
                sender.write_all(&sent),
                poll_fn(|cx| body.poll(cx, from, to)),
                receiver.read_exact(&mut received)
            )
        })
        .await
        .unwrap();
        result.unwrap();
        written.and(read).unwrap();
        assert!(received == sent[..length], "data was corrupted");
        let (open, spare) = splice::open_and_spare_counts();
        assert_eq!((open > 0, open), (spliced, spare), "{length} bytes");
        fixture.run_transfer(&mut Transfer::with_length(100)).await.unwrap();
        assert!(
            fixture.finish_and_read_all().await == sent[length..],
            "data after the body was lost"
        );
    }
}

#[tokio::test]
async fn urgent_byte_does_not_end_a_spliced_body() {
    let mut fixture = Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
    fixture.sender.write_all(b"before ").await.unwrap();
    SockRef::from(fixture.sender.socket()).send_out_of_band(b"!").unwrap();
    fixture.sender.write_all(b"after").await.unwrap();
    fixture.sender.shutdown().await.unwrap();
    // The declared length only selects splicing, so the body ends early.
    fixture.run_transfer(&mut Transfer::with_length(MIB as u64)).await.unwrap_err();
    assert_eq!(fixture.finish_and_read_all().await, b"before after");
}

#[tokio::test]
async fn pipe_of_an_abandoned_body_is_closed() {
    let Fixture { mut sender, mut from, mut to, receiver: _stalled } =
        Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
    let filler = vec![0; 64 * KIB];
    SockRef::from(to.socket().unwrap()).set_send_buffer_size(4 * KIB).unwrap();
    to.socket().unwrap().writable().await.unwrap();
    sender.write_all(b"private").await.unwrap();
    from.socket().unwrap().readable().await.unwrap();
    while to.socket().unwrap().try_write(&filler).is_ok() {}

    let mut body = Transfer::with_length(100 * KIB as u64);
    assert!(poll_fn(|cx| Poll::Ready(body.poll(cx, &mut from, &mut to))).await.is_pending());
    assert!(body.is_write_blocked());
    assert_eq!((body.bytes_transferred(), splice::open_and_spare_counts()), (0, (1, 0)));
    drop(body);
    assert_eq!(splice::open_and_spare_counts(), (0, 0));
}

#[tokio::test]
async fn tls_chunks_are_large_only_if_the_send_buffer_has_room() {
    // The kernel doubles the requested buffer size.
    for (send_buffer, expected) in [(16 * KIB, 64 * KIB), (150 * KIB, 128 * KIB)] {
        let (_sender, from) = stream_pair(TestTransport::Tcp).await;
        let mut from = MessageStream::new(from, random_bytes(MIB, 3));
        let (mut to, _receiver) = stream_pair(TestTransport::Tls).await;
        SockRef::from(to.socket()).set_send_buffer_size(send_buffer).unwrap();
        let Transfer { mut direction, remaining, mut active } = Transfer::with_length(MIB as u64);
        let chunk = poll_fn(|cx| {
            direction.poll_transfer_chunk(cx, &mut from, &mut to, remaining, &mut active)
        });
        assert_eq!(chunk.await.unwrap(), expected);
        assert_eq!(direction.bytes_transferred(), expected as u64);
    }
}

/// Wakeup batching must stop with the large body, or a short message would wait forever.
#[tokio::test]
async fn short_message_after_a_large_body_is_not_delayed() {
    let mut fixture = Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
    let large_body = random_bytes(40 * MIB, 9);
    for _ in 0..2 {
        let Fixture { sender, from, to, receiver } = &mut fixture;
        let mut received = vec![0; large_body.len()];
        let mut body = Transfer::with_length(large_body.len() as u64);
        let joined = async {
            tokio::join!(
                sender.write_all(&large_body),
                poll_fn(|cx| body.poll(cx, from, to)),
                receiver.read_exact(&mut received)
            )
        };
        timeout(TIMEOUT, joined).await.unwrap().1.unwrap();
        assert!(received == large_body, "data was corrupted");
        let Fixture { sender, from, to, receiver } = &mut fixture;
        let (mut short_body, mut received) = (Transfer::with_length(5), [0; 5]);
        let joined = async {
            tokio::join!(
                // Poll the transfer first, so that it depends on a wakeup.
                poll_fn(|cx| short_body.poll(cx, from, to)),
                sender.write_all(b"short"),
                receiver.read_exact(&mut received)
            )
        };
        timeout(TIMEOUT, joined).await.expect("the short message was delayed").0.unwrap();
    }
}

#[tokio::test]
async fn eof_within_a_fixed_length_body_is_truncation() {
    for transport in TRANSPORTS {
        let mut body = Transfer::with_length(10);
        let mut fixture = Fixture::new(transport, transport).await;
        fixture.sender.write_all(b"01234").await.unwrap();
        fixture.sender.shutdown().await.unwrap();
        let result = fixture.run_transfer(&mut body).await;
        assert!(matches!(result, Err(TransferError::Truncated)), "{transport:?}: {result:?}");
        assert_eq!(
            fixture.finish_and_read_all().await,
            b"01234",
            "data before EOF must be delivered"
        );
    }
}

#[tokio::test]
async fn close_delimited_body_requires_a_clean_close() {
    for transport in TRANSPORTS {
        let mut fixture = Fixture::new(transport, transport).await;
        fixture.sender.write_all(b"all").await.unwrap();
        fixture.sender.shutdown().await.unwrap();
        fixture.run_transfer(&mut Transfer::until_close()).await.unwrap();
        assert_eq!(fixture.finish_and_read_all().await, b"all");
    }
    let mut fixture = Fixture::new(TestTransport::Tls, TestTransport::Tcp).await;
    fixture.sender.write_all(b"half").await.unwrap();
    let _socket = {
        let mut socket = fixture.sender.into_socket();
        socket.shutdown().await.unwrap();
        socket
    };
    let result =
        poll_fn(|cx| Transfer::until_close().poll(cx, &mut fixture.from, &mut fixture.to)).await;
    assert!(matches!(result, Err(TransferError::Truncated)), "{result:?}");
}

/// The kernel reports a reset only once, here to a write of more request data.
#[tokio::test]
async fn reset_seen_by_a_write_truncates_a_close_delimited_body() {
    let mut fixture = Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
    fixture.sender.write_all(b"half").await.unwrap();
    let mut response = Transfer::until_close();
    while response.bytes_transferred() < 4 {
        let single_poll =
            poll_fn(|cx| Poll::Ready(response.poll(cx, &mut fixture.from, &mut fixture.to)));
        assert!(single_poll.await.is_pending());
        tokio::task::yield_now().await;
    }
    SockRef::from(fixture.sender.socket()).set_linger(Some(Duration::ZERO)).unwrap();
    drop(fixture.sender);
    poll_fn(|cx| Poll::Ready(fixture.from.send(cx, b"more"))).await.unwrap_err();
    let result = poll_fn(|cx| response.poll(cx, &mut fixture.from, &mut fixture.to)).await;
    assert!(matches!(result, Err(TransferError::Truncated)), "{result:?}");
}

#[tokio::test]
async fn slow_receiver_gets_the_complete_body() {
    for transport in TRANSPORTS {
        for length in [MIB - 1, 6 * MIB] {
            let mut fixture = Fixture::new(transport, transport).await;
            let sent = random_bytes(length, 7);
            let Fixture { sender, from, to, receiver } = &mut fixture;
            let mut body = Transfer::with_length(length as u64);
            let read = async {
                let mut received = Vec::new();
                while received.len() < length {
                    let mut chunk = vec![0; 50_000];
                    let n = receiver.read(&mut chunk).await.unwrap();
                    received.extend_from_slice(&chunk[..n]);
                    for _ in 0..5 {
                        tokio::task::yield_now().await;
                    }
                }
                received
            };
            let joined = async {
                tokio::join!(sender.write_all(&sent), poll_fn(|cx| body.poll(cx, from, to)), read)
            };
            let (written, result, received) = timeout(TIMEOUT, joined).await.unwrap();
            result.unwrap();
            written.unwrap();
            assert!(received == sent, "{transport:?}: data was corrupted");
        }
    }
}

#[tokio::test]
async fn one_task_transfers_bodies_in_both_directions() {
    for transport in TRANSPORTS {
        let mut fixture = Fixture::new(transport, transport).await;
        let (up, down) = (random_bytes(3 * MIB, 3), random_bytes(2 * MIB, 5));
        let (mut received_up, mut received_down) = (vec![0; up.len()], vec![0; down.len()]);
        let Fixture { sender: client, from: downstream, to: upstream, receiver: server } =
            &mut fixture;
        let (mut request, mut response) =
            (Transfer::with_length(up.len() as u64), Transfer::with_length(down.len() as u64));
        let transfers = poll_fn(|cx| {
            let (up, down) =
                (request.poll(cx, downstream, upstream), response.poll(cx, upstream, downstream));
            ready!(up).unwrap();
            down
        });
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (tokio::io::split(client), tokio::io::split(server));
        let joined = async {
            tokio::join!(
                transfers,
                async {
                    to_client.write_all(&up).await?;
                    to_client.flush().await
                },
                async {
                    to_server.write_all(&down).await?;
                    to_server.flush().await
                },
                from_server.read_exact(&mut received_up),
                from_client.read_exact(&mut received_down),
            )
        };
        timeout(TIMEOUT, joined).await.unwrap().0.unwrap();
        assert!(received_up == up && received_down == down, "{transport:?}: data was corrupted");
    }
}

/// The receiver responds and closes in the middle of an upload, which is copied (small body) or
/// spliced (large body).
#[tokio::test]
async fn early_response_is_readable_after_a_write_error() {
    for transport in TRANSPORTS {
        for length in [60 * KIB as u64, 1 << 40] {
            let Fixture { mut sender, mut from, mut to, mut receiver } =
                Fixture::new(transport, transport).await;
            receiver.write_all(b"too large").await.unwrap();
            receiver.flush().await.unwrap();
            to.socket().unwrap().readable().await.unwrap();
            drop(receiver);
            let sending = tokio::spawn(async move {
                while sender.write_all(&[7; 4096]).await.is_ok() {
                    tokio::task::yield_now().await;
                }
            });
            let mut body = Transfer::with_length(length);
            let result = timeout(TIMEOUT, poll_fn(|cx| body.poll(cx, &mut from, &mut to))).await;
            let result = result.expect("the transfer timed out");
            assert!(matches!(result, Err(TransferError::Write(_))), "{transport:?}: {result:?}");
            let response = poll_fn(|cx| to.poll_head(cx, |_, read| (read.len(), read.to_vec())));
            assert_eq!(response.await.unwrap().unwrap(), b"too large");
            drop(from);
            timeout(TIMEOUT, sending).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn shared_pacer_limits_a_series_of_short_bodies() {
    let mut fixture = Fixture::new(TestTransport::Tcp, TestTransport::Tcp).await;
    let started = time::now();
    let pacer = Pacer::new(NonZeroU64::new(50_000).unwrap(), started);
    for _ in 0..20 {
        fixture.sender.write_all(&[b'x'; 1000]).await.unwrap();
        let mut body = Transfer::with_length(1000).with_pacers([None, Some(&pacer), None]);
        fixture.run_transfer(&mut body).await.unwrap();
        assert!(body.take_active());
    }
    // Each body takes 20 ms. The last delay is not awaited, and the pacer allows a 50 ms burst.
    let elapsed = time::now().duration_since(started);
    assert!(elapsed >= Duration::from_millis(330), "{elapsed:?}");
}

/// The callback uses 50 of 60 bytes, so 10 stay buffered. A limit of 10 bytes per second then
/// stops single-byte reads after a few.
#[tokio::test]
async fn inspected_bytes_are_charged_and_unused_bytes_stay_on_the_stream() {
    let (mut sender, from) = stream_pair(TestTransport::Tcp).await;
    let mut from = MessageStream::from(from);
    let pacer = Pacer::new(NonZeroU64::new(10).unwrap(), time::now());
    let mut body = Transfer::until_close().with_pacers([Some(&pacer), None, None]);
    sender.write_all(&[b'x'; 100]).await.unwrap();
    let mut unpaced = Transfer::until_close();
    let read = poll_fn(|cx| unpaced.poll_read(cx, &mut from, 60, |_, _, read| (50, read.len())));
    assert_eq!((read.await.unwrap(), from.read_ahead().len()), (60, 10));
    let mut reads = 0;
    poll_fn(|cx| {
        while body.poll_read(cx, &mut from, 1, |_, _, read| (read.len(), ())).is_ready() {
            reads += 1;
        }
        Poll::Ready(())
    })
    .await;
    assert!((1..10).contains(&reads), "{reads} bytes were read without a pause");
}
