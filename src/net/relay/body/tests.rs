use std::future::poll_fn;
use std::num::NonZeroU64;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;
use crate::base::time;
use crate::net::relay::test_streams::{Over, bytes, streams};
use crate::net::relay::{MaybeTlsStream, splice};
use crate::traffic::Pacer;

const SOON: Duration = Duration::from_secs(20);
const BOTH: [Over; 2] = [Over::Tcp, Over::Tls];
const MIB: usize = 1024 * 1024;

type Transfer<'a> = BodyTransfer<'a>;

impl Transfer<'_> {
    fn length(length: u64) -> Self {
        let mut transfer = Self::until_close();
        transfer.set_length(length);
        transfer
    }
}

/// A sender and a receiver, and our streams to them.
struct Way {
    sender: MaybeTlsStream,
    from: MessageStream,
    to: MessageStream,
    receiver: MaybeTlsStream,
}

impl Way {
    async fn new(from: Over, to: Over) -> Way {
        let ((sender, from), (to, receiver)) = (streams(from).await, streams(to).await);
        Way { sender, from: from.into(), to: to.into(), receiver }
    }

    async fn carry(&mut self, body: &mut Transfer<'_>) -> Result<(), TransferError> {
        let (from, to) = (&mut self.from, &mut self.to);
        timeout(SOON, poll_fn(|cx| body.poll(cx, from, to))).await.expect("it never ends")
    }

    /// What the receiver has got when nothing more is sent.
    async fn received(mut self) -> Vec<u8> {
        poll_fn(|cx| self.to.poll_end(cx, true)).await.unwrap();
        let mut got = Vec::new();
        timeout(SOON, self.receiver.read_to_end(&mut got)).await.unwrap().unwrap();
        got
    }
}

#[tokio::test]
async fn a_body_of_a_length_ends_there_and_the_next_message_is_still_to_be_read() {
    for (from, to) in BOTH.into_iter().flat_map(|from| BOTH.map(|to| (from, to))) {
        let mut way = Way::new(from, to).await;
        way.sender.write_all(b"0123456789next").await.unwrap();
        let mut body = Transfer::length(10);
        way.carry(&mut body).await.unwrap();
        assert_eq!(body.moved(), 10);
        assert!(body.take_active() && !body.take_active());
        way.carry(&mut body).await.expect("it may be polled after its end");
        way.carry(&mut Transfer::length(4)).await.unwrap();
        way.carry(&mut Transfer::length(0)).await.unwrap();
        assert_eq!(way.received().await, b"0123456789next", "from {from:?} to {to:?}");
    }
}

#[tokio::test]
async fn a_long_body_goes_through_the_kernel_from_its_first_byte_and_a_short_one_does_not() {
    for (length, spliced) in [(MIB - 1, false), (MIB, true)] {
        let mut way = Way::new(Over::Tcp, Over::Tcp).await;
        let sent = bytes(length + 100, 3);
        let Way { sender, from, to, receiver } = &mut way;
        let mut got = vec![0; length];
        let mut body = Transfer::length(length as u64);
        let (written, carried, read) = timeout(SOON, async {
            tokio::join!(
                sender.write_all(&sent),
                poll_fn(|cx| body.poll(cx, from, to)),
                receiver.read_exact(&mut got)
            )
        })
        .await
        .unwrap();
        carried.unwrap();
        written.and(read).unwrap();
        assert!(got == sent[..length], "bytes were changed on the way");
        let (open, spare) = splice::open_and_spare();
        assert_eq!((open > 0, open), (spliced, spare), "{length} bytes");
        way.carry(&mut Transfer::length(100)).await.unwrap();
        assert!(way.received().await == sent[length..], "what follows the body was lost");
    }
}

/// Batches make a long bulk cheap, and would keep a short message waiting for ever.
#[tokio::test]
async fn a_short_message_behind_a_very_long_body_is_not_held_up() {
    let mut way = Way::new(Over::Tcp, Over::Tcp).await;
    let much = bytes(40 * MIB, 9);
    for _ in 0..2 {
        let Way { sender, from, to, receiver } = &mut way;
        let mut got = vec![0; much.len()];
        let mut body = Transfer::length(much.len() as u64);
        let all = async {
            tokio::join!(
                sender.write_all(&much),
                poll_fn(|cx| body.poll(cx, from, to)),
                receiver.read_exact(&mut got)
            )
        };
        timeout(SOON, all).await.unwrap().1.unwrap();
        assert!(got == much, "bytes were changed on the way");
        let Way { sender, from, to, receiver } = &mut way;
        let (mut short, mut got) = (Transfer::length(5), [0; 5]);
        let all = async {
            tokio::join!(
                // First, so that it has to be woken.
                poll_fn(|cx| short.poll(cx, from, to)),
                sender.write_all(b"short"),
                receiver.read_exact(&mut got)
            )
        };
        timeout(SOON, all).await.expect("five bytes are kept waiting").0.unwrap();
    }
}

#[tokio::test]
async fn a_source_that_ends_within_the_body_has_truncated_it() {
    for over in BOTH {
        let mut body = Transfer::length(10);
        let mut way = Way::new(over, over).await;
        way.sender.write_all(b"01234").await.unwrap();
        way.sender.shutdown().await.unwrap();
        let carried = way.carry(&mut body).await;
        assert!(matches!(carried, Err(TransferError::Truncated)), "{over:?}: {carried:?}");
        assert_eq!(way.received().await, b"01234", "what came before is delivered");
    }
}

#[tokio::test]
async fn a_body_until_the_close_is_whole_only_if_the_source_says_so() {
    for over in BOTH {
        let mut way = Way::new(over, over).await;
        way.sender.write_all(b"all").await.unwrap();
        way.sender.shutdown().await.unwrap();
        way.carry(&mut Transfer::until_close()).await.unwrap();
        assert_eq!(way.received().await, b"all");
    }
    let mut way = Way::new(Over::Tls, Over::Tcp).await;
    way.sender.write_all(b"half").await.unwrap();
    let _socket = {
        let mut socket = way.sender.into_socket();
        socket.shutdown().await.unwrap();
        socket
    };
    let carried = poll_fn(|cx| Transfer::until_close().poll(cx, &mut way.from, &mut way.to)).await;
    assert!(matches!(carried, Err(TransferError::Truncated)), "{carried:?}");
}

/// The kernel reports a reset once: here to a question that is still on its way.
#[tokio::test]
async fn an_answer_until_the_close_is_truncated_by_a_reset_that_a_write_has_met() {
    let mut way = Way::new(Over::Tcp, Over::Tcp).await;
    way.sender.write_all(b"half").await.unwrap();
    let mut answer = Transfer::until_close();
    while answer.moved() < 4 {
        let one = poll_fn(|cx| Poll::Ready(answer.poll(cx, &mut way.from, &mut way.to)));
        assert!(one.await.is_pending());
        tokio::task::yield_now().await;
    }
    SockRef::from(way.sender.socket()).set_linger(Some(Duration::ZERO)).unwrap();
    drop(way.sender);
    poll_fn(|cx| Poll::Ready(way.from.send(cx, b"more"))).await.unwrap_err();
    let carried = poll_fn(|cx| answer.poll(cx, &mut way.from, &mut way.to)).await;
    assert!(matches!(carried, Err(TransferError::Truncated)), "{carried:?}");
}

#[tokio::test]
async fn a_receiver_that_reads_slowly_gets_everything() {
    for over in BOTH {
        for length in [MIB - 1, 6 * MIB] {
            let mut way = Way::new(over, over).await;
            let sent = bytes(length, 7);
            let Way { sender, from, to, receiver } = &mut way;
            let mut body = Transfer::length(length as u64);
            let read = async {
                let mut got = Vec::new();
                while got.len() < length {
                    let mut piece = vec![0; 50_000];
                    let n = receiver.read(&mut piece).await.unwrap();
                    got.extend_from_slice(&piece[..n]);
                    for _ in 0..5 {
                        tokio::task::yield_now().await;
                    }
                }
                got
            };
            let all = async {
                tokio::join!(sender.write_all(&sent), poll_fn(|cx| body.poll(cx, from, to)), read)
            };
            let (written, carried, got) = timeout(SOON, all).await.unwrap();
            carried.unwrap();
            written.unwrap();
            assert!(got == sent, "{over:?}: bytes were changed on the way");
        }
    }
}

#[tokio::test]
async fn bodies_go_both_ways_at_once_in_one_task() {
    for over in BOTH {
        let mut way = Way::new(over, over).await;
        let (up, down) = (bytes(3 * MIB, 3), bytes(2 * MIB, 5));
        let (mut got_up, mut got_down) = (vec![0; up.len()], vec![0; down.len()]);
        let Way { sender: client, from: near, to: far, receiver: server } = &mut way;
        let (mut request, mut answer) =
            (Transfer::length(up.len() as u64), Transfer::length(down.len() as u64));
        let carry = poll_fn(|cx| {
            let (up, down) = (request.poll(cx, near, far), answer.poll(cx, far, near));
            ready!(up).unwrap();
            down
        });
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (tokio::io::split(client), tokio::io::split(server));
        let all = async {
            tokio::join!(
                carry,
                async {
                    to_client.write_all(&up).await?;
                    to_client.flush().await
                },
                async {
                    to_server.write_all(&down).await?;
                    to_server.flush().await
                },
                from_server.read_exact(&mut got_up),
                from_client.read_exact(&mut got_down),
            )
        };
        timeout(SOON, all).await.unwrap().0.unwrap();
        assert!(got_up == up && got_down == down, "{over:?}: bytes were changed on the way");
    }
}

#[tokio::test]
async fn a_receiver_that_answers_and_leaves_ends_the_transfer_and_its_answer_can_be_read() {
    for over in BOTH {
        for length in [MIB as u64 / 2, 1 << 40] {
            let Way { mut sender, mut from, mut to, mut receiver } = Way::new(over, over).await;
            receiver.write_all(b"too large").await.unwrap();
            receiver.flush().await.unwrap();
            to.socket().unwrap().readable().await.unwrap();
            drop(receiver);
            let sending = tokio::spawn(async move {
                while sender.write_all(&[7; 4096]).await.is_ok() {
                    tokio::task::yield_now().await;
                }
            });
            let mut body = Transfer::length(length);
            let carried = timeout(SOON, poll_fn(|cx| body.poll(cx, &mut from, &mut to))).await;
            let carried = carried.expect("it never ends");
            assert!(matches!(carried, Err(TransferError::Write(_))), "{over:?}: {carried:?}");
            let answer = poll_fn(|cx| to.poll_head(cx, |_, read, _| (read.len(), read.to_vec())));
            assert_eq!(answer.await.unwrap().unwrap(), b"too large");
            drop(from);
            timeout(SOON, sending).await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn short_bodies_that_share_a_pacer_are_held_back_as_a_long_one_is() {
    let mut way = Way::new(Over::Tcp, Over::Tcp).await;
    let began = time::now();
    let pacer = Pacer::new(NonZeroU64::new(50_000).unwrap(), began);
    for _ in 0..20 {
        way.sender.write_all(&[b'x'; 1000]).await.unwrap();
        let mut body = Transfer::length(1000).paced([None, Some(&pacer), None]);
        way.carry(&mut body).await.unwrap();
        assert!(body.take_active());
    }
    // 20 ms each. The last one is not waited for, and 50 ms may be made up for.
    let took = time::now().duration_since(began);
    assert!(took >= Duration::from_millis(330), "{took:?}");
}

#[tokio::test]
async fn inspected_bytes_are_charged_and_unused_bytes_stay_on_the_stream() {
    let (mut sender, from) = streams(Over::Tcp).await;
    let mut from = MessageStream::from(from);
    let pacer = Pacer::new(NonZeroU64::new(10).unwrap(), time::now());
    let mut body = Transfer::until_close().paced([Some(&pacer), None, None]);
    sender.write_all(&[b'x'; 100]).await.unwrap();
    let mut unpaced = Transfer::until_close();
    let read = poll_fn(|cx| unpaced.poll_read(cx, &mut from, 60, |_, _, read| (50, read.len())));
    assert_eq!((read.await.unwrap(), from.ahead().len()), (60, 10));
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
