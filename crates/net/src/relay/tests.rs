use std::cell::Cell;
use std::num::NonZeroU64;
use std::task::Context;

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Sleep, timeout};

use super::test_streams::{random_bytes, socket_pair as pair};
use super::*;
use tidegate_base::common::time;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
struct TestCounter(Cell<u64>, Cell<u64>);

impl ByteCounter for TestCounter {
    fn moved(&self, up: u64, down: u64) {
        self.0.set(self.0.get() + up);
        self.1.set(self.1.get() + down);
    }
}

/// Runs a relay while `script` acts as the client and the server. Returns how the relay ended,
/// its (upload, download) byte counts, and the output of `script`.
async fn run_scripted_relay<T>(
    options: RelayOptions<'_>,
    script: impl AsyncFnOnce(TcpStream, TcpStream) -> T,
) -> (RelayEnd, (u64, u64), T) {
    let (client, mut downstream) = pair().await;
    let (mut upstream, server) = pair().await;
    let counter = TestCounter::default();
    let relay = async {
        let end = relay(&mut downstream, &mut upstream, options, &counter).await;
        drop((downstream, upstream));
        end
    };
    let (end, output) =
        timeout(TIMEOUT, async { tokio::join!(relay, script(client, server)) }).await.unwrap();
    (end, (counter.0.get(), counter.1.get()), output)
}

#[tokio::test]
async fn half_close_leaves_the_other_direction_open() {
    for client_first in [true, false] {
        let (end, counted, response) =
            run_scripted_relay(RelayOptions::default(), async |client, server| {
                let (mut first, mut second) =
                    if client_first { (client, server) } else { (server, client) };
                first.write_all(b"question").await.unwrap();
                first.shutdown().await.unwrap();
                let mut request = Vec::new();
                second.read_to_end(&mut request).await.unwrap();
                assert_eq!(request, b"question");
                second.write_all(b"late answer").await.unwrap();
                drop(second);
                let mut response = Vec::new();
                first.read_to_end(&mut response).await.unwrap();
                response
            })
            .await;
        assert_eq!(response, b"late answer");
        let (expected_side, expected_counts) =
            if client_first { (Side::Client, (8, 11)) } else { (Side::Upstream, (11, 8)) };
        assert!(matches!(end, RelayEnd::Done { first } if first == expected_side), "{end:?}");
        assert_eq!(counted, expected_counts);
    }
}

#[tokio::test]
async fn bidirectional_bulk_transfer_is_intact() {
    const LEN: usize = 24 * 1024 * 1024;
    let (up, down) = (random_bytes(LEN, 3), random_bytes(LEN, 5));
    let (end, counted, ()) = run_scripted_relay(RelayOptions::default(), async |client, server| {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();
        let (mut received_up, mut received_down) = (Vec::new(), Vec::new());
        let sent_up = async {
            to_client.write_all(&up).await.unwrap();
            to_client.shutdown().await.unwrap();
        };
        let sent_down = async {
            to_server.write_all(&down).await.unwrap();
            to_server.shutdown().await.unwrap();
        };
        let (_, _, read_up, read_down) = tokio::join!(
            sent_up,
            sent_down,
            from_server.read_to_end(&mut received_up),
            from_client.read_to_end(&mut received_down)
        );
        read_up.unwrap();
        read_down.unwrap();
        assert!(received_up == up && received_down == down, "data was corrupted");
    })
    .await;
    assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
    assert_eq!(counted, (LEN as u64, LEN as u64));
    assert_ne!(splice::open_and_spare_counts().0, 0, "splice was not used");
    let (open, spare) = splice::open_and_spare_counts();
    assert_eq!(open, spare, "pipes were not released");
}

#[tokio::test]
async fn slow_reader_applies_backpressure_and_loses_nothing() {
    const LEN: usize = 16 * 1024 * 1024;
    let sent = random_bytes(LEN, 9);
    let (end, _, written_early) =
        run_scripted_relay(RelayOptions::default(), async |mut client, mut server| {
            let written = Cell::new(0);
            let write = async {
                for chunk in sent.chunks(64 * 1024) {
                    server.write_all(chunk).await.unwrap();
                    written.set(written.get() + chunk.len());
                }
                drop(server);
            };
            let read = async {
                // Do not read until backpressure has stopped the writer.
                let mut last_written = usize::MAX;
                while last_written != written.get() {
                    last_written = written.get();
                    for _ in 0..1000 {
                        tokio::task::yield_now().await;
                    }
                }
                let mut received = Vec::new();
                client.read_to_end(&mut received).await.unwrap();
                assert!(received == sent, "data was corrupted");
                last_written
            };
            tokio::join!(write, read).1
        })
        .await;
    assert!(matches!(end, RelayEnd::Done { first: Side::Upstream }), "{end:?}");
    assert!(written_early < LEN, "the relay applied no backpressure");
}

/// A bulk transfer turns on wakeup batching. Later bursts, which are smaller than a batch and
/// each wait for an acknowledgment, must still be delivered.
#[tokio::test]
async fn bursts_after_a_bulk_transfer_are_not_stalled() {
    const BURSTS: usize = 100;
    let started = time::now();
    let (end, _, ()) =
        run_scripted_relay(RelayOptions::default(), async |mut client, mut server| {
            let payload = random_bytes(40 * 1024 * 1024, 3);
            let burst = random_bytes(100 * 1024, 4);
            let serve = async {
                server.write_all(&payload).await.unwrap();
                for _ in 0..BURSTS {
                    server.write_all(&burst).await.unwrap();
                    server.read_u8().await.unwrap();
                }
            };
            let read = async {
                let mut received = vec![0; payload.len()];
                client.read_exact(&mut received).await.unwrap();
                assert!(received == payload, "data was corrupted");
                let mut received = vec![0; burst.len()];
                for _ in 0..BURSTS {
                    client.read_exact(&mut received).await.unwrap();
                    assert!(received == burst, "data was corrupted");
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

/// The test holds all of the thread's pipes, so the relay cannot use `splice`.
#[tokio::test]
async fn bulk_transfer_falls_back_to_copying() {
    const LEN: usize = 8 * 1024 * 1024;
    let all_pipes: Vec<_> = std::iter::from_fn(splice::acquire).collect();
    assert!(!all_pipes.is_empty() && splice::acquire().is_none(), "the pipe pool is unbounded");
    let sent = random_bytes(LEN, 7);
    let (end, counted, ()) =
        run_scripted_relay(RelayOptions::default(), async |mut client, mut server| {
            let mut received = Vec::new();
            let write = async {
                client.write_all(&sent).await.unwrap();
                client.shutdown().await.unwrap();
            };
            let (_, read) = tokio::join!(write, server.read_to_end(&mut received));
            read.unwrap();
            assert!(received == sent, "data was corrupted");
        })
        .await;
    assert!(matches!(end, RelayEnd::Done { .. }), "{end:?}");
    assert_eq!(counted, (LEN as u64, 0));
    all_pipes.into_iter().for_each(splice::release);
    assert!(splice::acquire().is_some(), "released pipes must be reusable");
}

#[tokio::test]
async fn idle_timeout_is_reset_by_activity() {
    let idle_timeout = Duration::from_millis(300);
    let started = time::now();
    let (end, _, ()) = run_scripted_relay(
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
    let elapsed = started.elapsed();
    assert!(
        elapsed >= Duration::from_millis(500) + idle_timeout,
        "timed out while active: {elapsed:?}"
    );
}

#[tokio::test]
async fn response_sent_before_a_reset_is_delivered() {
    let (end, _, ()) =
        run_scripted_relay(RelayOptions::default(), async |mut client, mut server| {
            // Closing a socket with unread data sends a reset.
            client.write_all(&random_bytes(4096, 1)).await.unwrap();
            server.readable().await.unwrap();
            server.write_all(b"too large").await.unwrap();
            let mut response = [0; 9];
            client.read_exact(&mut response).await.unwrap();
            assert_eq!(&response, b"too large");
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
        let (end, _, error) =
            run_scripted_relay(RelayOptions::default(), async |client, server| {
                let (resetting, mut survivor) =
                    if client_resets { (client, server) } else { (server, client) };
                SockRef::from(&resetting).set_linger(Some(Duration::ZERO)).unwrap();
                drop(resetting);
                survivor.read(&mut [0; 8]).await.unwrap_err()
            })
            .await;
        let expected_side = if client_resets { Side::Client } else { Side::Upstream };
        assert!(
            matches!(end, RelayEnd::Failed { side, after_its_end: false, .. } if side == expected_side),
            "{end:?}"
        );
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}

/// The first liveness check consumes the socket's error before the relay counts as stalled.
#[tokio::test]
#[ignore = "waits for about 10 s"]
async fn reset_ends_a_relay_whose_backend_is_not_reading() {
    let keepalive =
        Keepalive { idle: Duration::from_secs(1), interval: Duration::from_secs(3), count: 6 };
    let options = RelayOptions { keepalive: Some(&keepalive), ..RelayOptions::default() };
    let (end, _, _server) = run_scripted_relay(options, async |mut client, server| {
        let chunk = vec![0; 64 * 1024];
        while let Ok(sent) = timeout(Duration::from_millis(300), client.write_all(&chunk)).await {
            sent.unwrap();
        }
        reset_on_close(&client);
        drop(client);
        server
    })
    .await;
    assert!(matches!(end, RelayEnd::Failed { side: Side::Client, .. }), "{end:?}");
}

/// The kernel reports a reset only to the first call on the socket, which here is a write.
#[tokio::test]
async fn reset_seen_by_a_write_still_counts_as_truncation() {
    for client_resets in [true, false] {
        let (end, _, (last_bytes, error)) =
            run_scripted_relay(RelayOptions::default(), async |client, server| {
                let (mut resetting, mut survivor) =
                    if client_resets { (client, server) } else { (server, client) };
                resetting.write_all(b"half").await.unwrap();
                let mut last_bytes = [0; 4];
                survivor.read_exact(&mut last_bytes).await.unwrap();
                // The write and the reset both happen before the relay is polled again.
                survivor.try_write(b"more").unwrap();
                SockRef::from(&resetting).set_linger(Some(Duration::ZERO)).unwrap();
                drop(resetting);
                (last_bytes, survivor.read(&mut [0; 8]).await.map_err(|error| error.kind()))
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
        let (mut downstream, (mut upstream, mut server)) =
            (listener.accept().await.unwrap().0, pair().await);
        let response = random_bytes(300_000, 7);
        let options = RelayOptions { idle_timeout, ..RelayOptions::default() };
        let relaying = async {
            let end = relay(&mut downstream, &mut upstream, options, &()).await;
            drop((downstream, upstream));
            end
        };
        let script = async {
            let mut client = client;
            client.write_u8(0).await.unwrap();
            server.readable().await.unwrap();
            if clean_close {
                server.read_u8().await.unwrap();
            }
            server.write_all(&response).await.unwrap();
            while closing::send_queue_len(&server) > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(server);
            // Write as much as the socket accepts.
            client.try_write(&[0; 200_000]).unwrap();
            let (mut received, mut buf) = (Vec::new(), [0; 1024]);
            loop {
                match client.read(&mut buf).await {
                    Ok(0) => return (received, None),
                    Ok(n) => received.extend_from_slice(&buf[..n]),
                    Err(error) => return (received, Some(error.kind())),
                }
            }
        };
        let joined = timeout(TIMEOUT, async { tokio::join!(relaying, script) });
        let (end, (received, error)) = joined.await.unwrap();
        assert!(
            received == response,
            "{} bytes of {} received, then {error:?}",
            received.len(),
            response.len()
        );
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
    let (_, _, (up, down)) = run_scripted_relay(options, async |client, server| {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();
        let (up, down) = (Cell::new(0), Cell::new(0));
        let count_bytes = async |from: &mut tokio::net::tcp::OwnedReadHalf, sum: &Cell<usize>| {
            let mut buf = vec![0; 64 * 1024];
            while let Ok(n @ 1..) = from.read(&mut buf).await {
                sum.set(sum.get() + n);
            }
        };
        let payload = random_bytes(64 * 1024, 1);
        let traffic = async {
            tokio::join!(
                async { while to_client.write_all(&payload).await.is_ok() {} },
                async { while to_server.write_all(&payload).await.is_ok() {} },
                count_bytes(&mut from_server, &up),
                count_bytes(&mut from_client, &down),
            )
        };
        assert!(timeout(Duration::from_secs(1), traffic).await.is_err());
        (up.get(), down.get())
    })
    .await;
    assert!((300 * 1024..800 * 1024).contains(&down), "{down} bytes in a second at 512 KiB/s");
    assert!(up > 8 * 1024 * 1024, "the other direction was throttled: {up} bytes");
}

#[tokio::test]
async fn dropped_relay_reports_its_byte_counts() {
    let (mut client, mut downstream) = pair().await;
    let (mut upstream, mut server) = pair().await;
    let counter = TestCounter::default();
    {
        let relay = relay(&mut downstream, &mut upstream, RelayOptions::default(), &counter);
        let script = async {
            client.write_all(b"12345").await.unwrap();
            server.read_exact(&mut [0; 5]).await.unwrap();
        };
        tokio::select! {
            _ = relay => panic!("ended unexpectedly"),
            () = script => {}
        }
    }
    assert_eq!((counter.0.get(), counter.1.get()), (5, 0));
}

#[tokio::test]
async fn backend_keepalive_is_enabled_after_a_delay() {
    let (mut client, mut downstream) = pair().await;
    let (mut upstream, mut server) = pair().await;
    let keepalive =
        Keepalive { idle: Duration::from_millis(100), interval: Duration::from_secs(3), count: 2 };
    // Duplicate the descriptor to inspect the socket while the relay borrows it.
    let inspected = SockRef::from(&upstream).try_clone().unwrap();
    let counter = TestCounter::default();
    let options = RelayOptions { keepalive: Some(&keepalive), ..RelayOptions::default() };
    let relay = relay(&mut downstream, &mut upstream, options, &counter);
    let script = async {
        client.write_all(b"x").await.unwrap();
        server.read_u8().await.unwrap();
        assert!(!inspected.keepalive().unwrap(), "keepalive was enabled before the delay");
        while !inspected.keepalive().unwrap() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(inspected.tcp_keepalive_interval().unwrap(), Duration::from_secs(3));
        assert_eq!(inspected.tcp_keepalive_retries().unwrap(), 2);
    };
    tokio::select! {
        end = relay => panic!("ended unexpectedly: {end:?}"),
        result = timeout(TIMEOUT, script) => result.unwrap(),
    }
}

/// Library users may run the relay on a multi-threaded runtime.
#[tokio::test]
async fn relay_future_is_send() {
    fn is_send<T: Send>(_: &T) {}
    let ((_client, downstream), (upstream, _server)) = (pair().await, pair().await);
    let (mut downstream, mut upstream) =
        (MaybeTlsStream::from(downstream), MaybeTlsStream::from(upstream));
    is_send(&relay_legs(&mut downstream, &mut upstream, RelayOptions::default(), &()));
}

#[tokio::test]
async fn timer_wakes_a_relay_that_moved_to_another_task() {
    let ((_client, mut downstream), (mut upstream, _server)) = (pair().await, pair().await);
    let options =
        RelayOptions { idle_timeout: Duration::from_millis(100), ..RelayOptions::default() };
    let mut relay =
        Box::pin(async move { relay(&mut downstream, &mut upstream, options, &()).await });
    let mut first_cx = Context::from_waker(std::task::Waker::noop());
    assert!(relay.as_mut().poll(&mut first_cx).is_pending());
    // Spawn it, so that this task's timeout cannot be the wakeup that polls it.
    let end = timeout(TIMEOUT, tokio::spawn(relay)).await.expect("the timer used a stale waker");
    let end = end.unwrap();
    assert!(matches!(end, RelayEnd::Idle), "{end:?}");
}

#[test]
fn pipe_is_counted_by_the_thread_that_holds_it() {
    let initial_open = splice::open_and_spare_counts().0;
    let pipe = splice::acquire().unwrap();
    let (open, spare) = splice::open_and_spare_counts();
    std::thread::spawn(move || {
        splice::release(pipe);
        assert_eq!(splice::open_and_spare_counts(), (1, 1));
        let pipe = splice::acquire();
        assert_eq!(splice::open_and_spare_counts(), (1, 0));
        drop(pipe);
        assert_eq!(splice::open_and_spare_counts(), (0, 0));
    })
    .join()
    .unwrap();
    let expected = (open - 1, spare);
    assert_eq!(splice::open_and_spare_counts(), expected, "{initial_open} open pipes at the start");
}

/// Guards the relay's share of the memory budget per connection.
#[tokio::test]
async fn relay_future_is_small() {
    let (_client, mut downstream) = pair().await;
    let (mut upstream, _server) = pair().await;
    let counter = TestCounter::default();
    let size =
        size_of_val(&relay(&mut downstream, &mut upstream, RelayOptions::default(), &counter));
    println!("{size} bytes, of which {} are the timer", size_of::<Sleep>());
    assert!(size <= 384, "{size} bytes");
}
