use std::cell::Cell;
use std::num::NonZeroU64;
use std::task::Context;

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Sleep, timeout};

use super::test_streams::{bytes, sockets as pair};
use super::*;
use crate::base::time;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Count(Cell<u64>, Cell<u64>);

impl ByteCounter for Count {
    fn moved(&self, up: u64, down: u64) {
        self.0.set(self.0.get() + up);
        self.1.set(self.1.get() + down);
    }
}

/// Runs a relay while `script` acts as the client and the server.
async fn relayed<T>(
    options: RelayOptions<'_>,
    script: impl AsyncFnOnce(TcpStream, TcpStream) -> T,
) -> (RelayEnd, (u64, u64), T) {
    let (client, mut near) = pair().await;
    let (mut far, server) = pair().await;
    let count = Count::default();
    let relay = async {
        let end = relay(&mut near, &mut far, options, &count).await;
        drop((near, far));
        end
    };
    let (end, output) =
        timeout(TIMEOUT, async { tokio::join!(relay, script(client, server)) }).await.unwrap();
    (end, (count.0.get(), count.1.get()), output)
}

#[tokio::test]
async fn half_close_leaves_the_other_direction_open() {
    for client_first in [true, false] {
        let (end, counted, answer) = relayed(RelayOptions::default(), async |client, server| {
            let (mut first, mut second) =
                if client_first { (client, server) } else { (server, client) };
            first.write_all(b"question").await.unwrap();
            first.shutdown().await.unwrap();
            let mut request = Vec::new();
            second.read_to_end(&mut request).await.unwrap();
            assert_eq!(request, b"question");
            second.write_all(b"late answer").await.unwrap();
            drop(second);
            let mut answer = Vec::new();
            first.read_to_end(&mut answer).await.unwrap();
            answer
        })
        .await;
        assert_eq!(answer, b"late answer");
        let (wanted, sum) =
            if client_first { (Side::Client, (8, 11)) } else { (Side::Upstream, (11, 8)) };
        assert!(matches!(end, RelayEnd::Done { first } if first == wanted), "{end:?}");
        assert_eq!(counted, sum);
    }
}

#[tokio::test]
async fn bidirectional_bulk_transfer_is_intact() {
    const LEN: usize = 24 * 1024 * 1024;
    let (up, down) = (bytes(LEN, 3), bytes(LEN, 5));
    let (end, counted, ()) = relayed(RelayOptions::default(), async |client, server| {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();
        let (mut got_up, mut got_down) = (Vec::new(), Vec::new());
        let sent_up = async {
            to_client.write_all(&up).await.unwrap();
            to_client.shutdown().await.unwrap();
        };
        let sent_down = async {
            to_server.write_all(&down).await.unwrap();
            to_server.shutdown().await.unwrap();
        };
        let (_, _, a, b) = tokio::join!(
            sent_up,
            sent_down,
            from_server.read_to_end(&mut got_up),
            from_client.read_to_end(&mut got_down)
        );
        a.unwrap();
        b.unwrap();
        assert!(got_up == up && got_down == down, "data was corrupted");
    })
    .await;
    assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
    assert_eq!(counted, (LEN as u64, LEN as u64));
    assert_ne!(splice::open_and_spare().0, 0, "all was copied");
    let (open, spare) = splice::open_and_spare();
    assert_eq!(open, spare, "pipes were not given back");
}

#[tokio::test]
async fn slow_reader_applies_backpressure_and_loses_nothing() {
    const LEN: usize = 16 * 1024 * 1024;
    let sent = bytes(LEN, 9);
    let (end, _, written_early) =
        relayed(RelayOptions::default(), async |mut client, mut server| {
            let written = Cell::new(0);
            let write = async {
                for piece in sent.chunks(64 * 1024) {
                    server.write_all(piece).await.unwrap();
                    written.set(written.get() + piece.len());
                }
                drop(server);
            };
            let read = async {
                // Do not read until backpressure has stopped the writer.
                let mut before = usize::MAX;
                while before != written.get() {
                    before = written.get();
                    for _ in 0..1000 {
                        tokio::task::yield_now().await;
                    }
                }
                let mut got = Vec::new();
                client.read_to_end(&mut got).await.unwrap();
                assert!(got == sent, "data was corrupted");
                before
            };
            tokio::join!(write, read).1
        })
        .await;
    assert!(matches!(end, RelayEnd::Done { first: Side::Upstream }), "{end:?}");
    assert!(written_early < LEN, "the relay took everything though nobody read");
}

#[tokio::test]
async fn bursts_after_a_bulk_transfer_are_not_stalled() {
    const BURSTS: usize = 100;
    let started = time::now();
    let (end, _, ()) = relayed(RelayOptions::default(), async |mut client, mut server| {
        let payload = bytes(40 * 1024 * 1024, 3);
        let burst = bytes(100 * 1024, 4);
        let serve = async {
            server.write_all(&payload).await.unwrap();
            for _ in 0..BURSTS {
                server.write_all(&burst).await.unwrap();
                server.read_u8().await.unwrap();
            }
        };
        let read = async {
            let mut got = vec![0; payload.len()];
            client.read_exact(&mut got).await.unwrap();
            assert!(got == payload, "data was corrupted");
            let mut got = vec![0; burst.len()];
            for _ in 0..BURSTS {
                client.read_exact(&mut got).await.unwrap();
                assert!(got == burst, "data was corrupted");
                client.write_u8(0).await.unwrap();
            }
        };
        tokio::join!(serve, read);
        drop((client, server));
    })
    .await;
    assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
    println!("{:?}", started.elapsed());
}

#[tokio::test]
async fn bulk_transfer_falls_back_to_copying() {
    const LEN: usize = 8 * 1024 * 1024;
    let all_pipes: Vec<_> = std::iter::from_fn(splice::take).collect();
    assert!(!all_pipes.is_empty() && splice::take().is_none(), "the number of pipes has no bound");
    let sent = bytes(LEN, 7);
    let (end, counted, ()) = relayed(RelayOptions::default(), async |mut client, mut server| {
        let mut got = Vec::new();
        let write = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let (_, read) = tokio::join!(write, server.read_to_end(&mut got));
        read.unwrap();
        assert!(got == sent, "data was corrupted");
    })
    .await;
    assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
    assert_eq!(counted, (LEN as u64, 0));
    all_pipes.into_iter().for_each(splice::release);
    assert!(splice::take().is_some(), "pipes given back can be had again");
}

#[tokio::test]
async fn idle_timeout_is_reset_by_activity() {
    let idle_timeout = Duration::from_millis(300);
    let started = time::now();
    let (end, _, ()) = relayed(
        RelayOptions { idle_timeout, ..RelayOptions::default() },
        async |mut client, mut server| {
            for _ in 0..6 {
                server.write_all(b"x").await.unwrap();
                client.read_u8().await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
            assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        },
    )
    .await;
    assert!(matches!(end, RelayEnd::Idle), "{end:?}");
    let lived = started.elapsed();
    assert!(lived >= Duration::from_millis(500) + idle_timeout, "cut while active: {lived:?}");
}

#[tokio::test]
async fn response_sent_before_a_reset_is_delivered() {
    let (end, _, ()) = relayed(RelayOptions::default(), async |mut client, mut server| {
        // Closing a socket with unread data sends a reset.
        client.write_all(&bytes(4096, 1)).await.unwrap();
        server.readable().await.unwrap();
        server.write_all(b"too large").await.unwrap();
        let mut answer = [0; 9];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"too large");
        drop(server);
        // Further writes eventually hit the reset, and the relay must then end.
        while client.write_all(&[0; 4096]).await.is_ok() {}
    })
    .await;
    assert!(matches!(end, RelayEnd::Failed { side: Side::Upstream, .. }), "{end:?}");
}

#[tokio::test]
async fn reset_is_forwarded() {
    for client_resets in [true, false] {
        let (end, _, error) = relayed(RelayOptions::default(), async |client, server| {
            let (gone, mut left) = if client_resets { (client, server) } else { (server, client) };
            SockRef::from(&gone).set_linger(Some(Duration::ZERO)).unwrap();
            drop(gone);
            left.read(&mut [0; 8]).await.unwrap_err()
        })
        .await;
        let wanted = if client_resets { Side::Client } else { Side::Upstream };
        assert!(
            matches!(end, RelayEnd::Failed { side, after_its_end: false, .. } if side == wanted),
            "{end:?}"
        );
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}

/// The kernel reports a reset only to the first call on the socket, which here is a write.
#[tokio::test]
async fn reset_seen_by_a_write_still_counts_as_truncation() {
    for client_resets in [true, false] {
        let (end, _, (last_bytes, error)) =
            relayed(RelayOptions::default(), async |client, server| {
                let (mut gone, mut left) =
                    if client_resets { (client, server) } else { (server, client) };
                gone.write_all(b"half").await.unwrap();
                let mut last_bytes = [0; 4];
                left.read_exact(&mut last_bytes).await.unwrap();
                // The write and the reset both happen before the relay is polled again.
                left.try_write(b"more").unwrap();
                SockRef::from(&gone).set_linger(Some(Duration::ZERO)).unwrap();
                drop(gone);
                (last_bytes, left.read(&mut [0; 8]).await.map_err(|error| error.kind()))
            })
            .await;
        assert_eq!((&last_bytes, error), (b"half", Err(io::ErrorKind::ConnectionReset)));
        assert!(matches!(end, RelayEnd::Failed { after_its_end: false, .. }), "{end:?}");
    }
}

/// Sending to a server that has responded and closed causes a reset. The client must still get the
/// response, whether the server closed cleanly or with unread data.
#[tokio::test]
async fn slow_reader_gets_the_response_of_a_closed_server() {
    for (clean_close, idle_timeout) in [(true, TIMEOUT), (false, TIMEOUT), (false, Duration::ZERO)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let client = socket.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut near, (mut far, mut server)) = (listener.accept().await.unwrap().0, pair().await);
        let answer = bytes(300_000, 7);
        let options = RelayOptions { idle_timeout, ..RelayOptions::default() };
        let relaying = async {
            let end = relay(&mut near, &mut far, options, &()).await;
            drop((near, far));
            end
        };
        let script = async {
            let mut client = client;
            client.write_u8(0).await.unwrap();
            server.readable().await.unwrap();
            if clean_close {
                server.read_u8().await.unwrap();
            }
            server.write_all(&answer).await.unwrap();
            while closing::unsent(&server) > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(server);
            // Write as much as the socket accepts.
            client.try_write(&[0; 200_000]).unwrap();
            let (mut got, mut buf) = (Vec::new(), [0; 1024]);
            loop {
                match client.read(&mut buf).await {
                    Ok(0) => return (got, None),
                    Ok(n) => got.extend_from_slice(&buf[..n]),
                    Err(error) => return (got, Some(error.kind())),
                }
            }
        };
        let both = timeout(TIMEOUT, async { tokio::join!(relaying, script) });
        let (end, (got, error)) = both.await.unwrap();
        assert!(got == answer, "{} bytes of {} came, then {error:?}", got.len(), answer.len());
        assert_eq!(error, (!clean_close).then_some(io::ErrorKind::ConnectionReset));
        let failed =
            matches!(end, RelayEnd::Failed { side: Side::Upstream, after_its_end: false, .. });
        assert_eq!(failed, !clean_close, "{end:?}");
    }
}

#[tokio::test]
async fn pacers_limit_only_their_direction() {
    let now = time::now();
    let slow = Pacer::new(NonZeroU64::new(512 * 1024).unwrap(), now);
    let fast = Pacer::new(NonZeroU64::new(64 * 1024 * 1024).unwrap(), now);
    let options = RelayOptions {
        download: [Some(&fast), Some(&slow)],
        upload: [None, None],
        ..RelayOptions::default()
    };
    let (_, _, (up, down)) = relayed(options, async |client, server| {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();
        let (up, down) = (Cell::new(0), Cell::new(0));
        let count = async |from: &mut tokio::net::tcp::OwnedReadHalf, sum: &Cell<usize>| {
            let mut buf = vec![0; 64 * 1024];
            while let Ok(n @ 1..) = from.read(&mut buf).await {
                sum.set(sum.get() + n);
            }
        };
        let payload = bytes(64 * 1024, 1);
        let all = async {
            tokio::join!(
                async { while to_client.write_all(&payload).await.is_ok() {} },
                async { while to_server.write_all(&payload).await.is_ok() {} },
                count(&mut from_server, &up),
                count(&mut from_client, &down),
            )
        };
        assert!(timeout(Duration::from_secs(1), all).await.is_err());
        (up.get(), down.get())
    })
    .await;
    assert!((300 * 1024..800 * 1024).contains(&down), "{down} bytes in a second at 512 KiB/s");
    assert!(up > 8 * 1024 * 1024, "the other direction was held back: {up} bytes");
}

#[tokio::test]
async fn dropped_relay_reports_its_byte_counts() {
    let (mut client, mut near) = pair().await;
    let (mut far, mut server) = pair().await;
    let count = Count::default();
    {
        let relay = relay(&mut near, &mut far, RelayOptions::default(), &count);
        let script = async {
            client.write_all(b"12345").await.unwrap();
            server.read_exact(&mut [0; 5]).await.unwrap();
        };
        tokio::select! {
            _ = relay => panic!("ended unexpectedly"),
            () = script => {}
        }
    }
    assert_eq!((count.0.get(), count.1.get()), (5, 0));
}

#[tokio::test]
async fn backend_keepalive_is_enabled_after_a_delay() {
    let (mut client, mut near) = pair().await;
    let (mut far, mut server) = pair().await;
    let keepalive =
        Keepalive { idle: Duration::from_millis(100), interval: Duration::from_secs(3), count: 2 };
    // Duplicate the descriptor to inspect the socket while the relay borrows it.
    let seen = SockRef::from(&far).try_clone().unwrap();
    let count = Count::default();
    let options = RelayOptions { keepalive: Some(&keepalive), ..RelayOptions::default() };
    let relay = relay(&mut near, &mut far, options, &count);
    let script = async {
        client.write_all(b"x").await.unwrap();
        server.read_u8().await.unwrap();
        assert!(!seen.keepalive().unwrap(), "set before it was known to last");
        while !seen.keepalive().unwrap() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(seen.tcp_keepalive_interval().unwrap(), Duration::from_secs(3));
        assert_eq!(seen.tcp_keepalive_retries().unwrap(), 2);
    };
    tokio::select! {
        end = relay => panic!("ended unexpectedly: {end:?}"),
        done = timeout(TIMEOUT, script) => done.unwrap(),
    }
}

/// Library users may run the relay on a multi-threaded runtime.
#[tokio::test]
async fn relay_future_is_send() {
    fn is_send<T: Send>(_: &T) {}
    let ((_client, near), (far, _server)) = (pair().await, pair().await);
    let (mut near, mut far) = (MaybeTlsStream::from(near), MaybeTlsStream::from(far));
    is_send(&relay_legs(&mut near, &mut far, RelayOptions::default(), &()));
}

#[tokio::test]
async fn timer_wakes_a_relay_that_moved_to_another_task() {
    let ((_client, mut near), (mut far, _server)) = (pair().await, pair().await);
    let options =
        RelayOptions { idle_timeout: Duration::from_millis(100), ..RelayOptions::default() };
    let mut relay = Box::pin(async move { relay(&mut near, &mut far, options, &()).await });
    let mut before = Context::from_waker(std::task::Waker::noop());
    assert!(relay.as_mut().poll(&mut before).is_pending());
    // Spawn it, so that this task's timeout cannot be the wakeup that polls it.
    let end = timeout(TIMEOUT, tokio::spawn(relay)).await.expect("the timer woke the task before");
    let end = end.unwrap();
    assert!(matches!(end, RelayEnd::Idle), "{end:?}");
}

#[test]
fn pipe_is_counted_by_the_thread_that_holds_it() {
    let before = splice::open_and_spare().0;
    let pipe = splice::take().unwrap();
    let (lent, spare) = splice::open_and_spare();
    std::thread::spawn(move || {
        splice::release(pipe);
        assert_eq!(splice::open_and_spare(), (1, 1));
        let pipe = splice::take();
        assert_eq!(splice::open_and_spare(), (1, 0));
        drop(pipe);
        assert_eq!(splice::open_and_spare(), (0, 0));
    })
    .join()
    .unwrap();
    let left = (lent - 1, spare);
    assert_eq!(splice::open_and_spare(), left, "{before} before it was lent");
}

/// Guards the relay's share of the memory budget per connection.
#[tokio::test]
async fn relay_future_is_small() {
    let (_client, mut near) = pair().await;
    let (mut far, _server) = pair().await;
    let count = Count::default();
    let size = size_of_val(&relay(&mut near, &mut far, RelayOptions::default(), &count));
    println!("{size} bytes, of which {} are the timer", size_of::<Sleep>());
    assert!(size <= 384, "{size} bytes");
}
