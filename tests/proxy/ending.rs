//! Listener removal, rule changes, shutdown, and how each side detects that its peer is gone.

use std::io::ErrorKind;
use std::time::Duration;

use socket2::SockRef;
use tidegate::base::ListenAddr;
use tidegate::net::{Keepalive, TcpOptions};
use tidegate::proxy::{RulePlan, Snapshot};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::{SOON, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_keeps_live_connections_and_new_ones_get_the_new_rule() {
    let (old, new) = (Backend::greeting("old").await, Backend::greeting("new").await);
    let proxy = Proxy::before(&[old.address]).await;
    let mut before = proxy.connect().await;
    before.read_exact(&mut [0; 3]).await.unwrap();

    proxy.reload(plan(&[new.address])).await;
    let mut after = proxy.connect().await;
    let mut greeting = [0; 3];
    after.read_exact(&mut greeting).await.unwrap();
    assert_eq!(&greeting, b"new");
    before.write_all(b"still").await.unwrap();
    let mut answer = [0; 5];
    before.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"still");
    assert_eq!(old.connections(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_listener_closes_and_its_live_connections_stay() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::before(&[backend.address]).await;
    let mut live = proxy.connect().await;
    live.read_u8().await.unwrap();
    proxy.snapshot.publish(Snapshot::empty());
    proxy.workers.unlisten(ListenAddr(proxy.address));
    proxy.workers.settled().await;
    assert!(TcpStream::connect(proxy.address).await.is_err(), "still listening");
    live.write_all(b"x").await.unwrap();
    assert_eq!(live.read_u8().await.unwrap(), b'x');
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_in_the_queue_of_a_removed_listener_is_served() {
    for round in 0..5 {
        let backend = Backend::greeting("!").await;
        let proxy = Proxy::before(&[backend.address]).await;
        // Ensure that the accept loop knows the listener before the rule is removed.
        proxy.connect().await.read_u8().await.unwrap();
        proxy.connect().await.read_u8().await.unwrap();
        // These clients are connected, but may still be in the accept queue.
        let mut clients = Vec::new();
        for _ in 0..200 {
            clients.push(proxy.connect().await);
        }
        proxy.snapshot.publish(Snapshot::empty());
        proxy.workers.unlisten_all().await;
        for (n, client) in clients.iter_mut().enumerate() {
            let read = client.read_u8().await;
            assert!(read.is_ok(), "round {round}, client {n}: {read:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_are_idle_when_the_last_connection_has_ended() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::before(&[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    assert_eq!(proxy.workers.live(), 8);
    let last = clients.pop();
    drop(clients);
    proxy.has_ended("ok", 7).await;
    let early = timeout(Duration::from_millis(100), proxy.workers.idle()).await;
    assert!(early.is_err(), "idle with a live connection");
    drop(last);
    timeout(SOON, proxy.workers.idle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_time_is_over_live_connections_are_reset() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::before(&[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..5 {
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    proxy.over();
    for client in clients {
        assert_eq!(taken(client).await, (0, Some(ErrorKind::ConnectionReset)));
    }
    proxy.has_ended("shutdown_cut", 5).await;
    timeout(SOON, proxy.workers.idle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_the_workers_ends_their_threads_and_connections() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::before(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.read_u8().await.unwrap();
    let stats = proxy.stats.clone();
    drop(proxy);
    assert_eq!(taken(client).await, (0, Some(ErrorKind::ConnectionReset)));
    let counts = stats.counts();
    assert_eq!((counts.active, &counts.outcomes[..]), (0, &[("shutdown_cut", 1)][..]));
    until("the backend was let go", || backend.connections() == 1).await;
}

/// Reads until the connection closes. Returns the byte count and the error, if any.
async fn taken(mut stream: TcpStream) -> (usize, Option<ErrorKind>) {
    let (mut sum, mut buf) = (0, vec![0; 64 * 1024]);
    loop {
        match timeout(SOON, stream.read(&mut buf)).await.expect("it has no end") {
            Ok(0) => return (sum, None),
            Ok(n) => sum += n,
            Err(error) => return (sum, Some(error.kind())),
        }
    }
}

/// Sends up to `much` bytes, then resets the connection.
async fn send_and_die(mut stream: TcpStream, much: usize) {
    let _ = stream.write_all(&vec![0; much]).await;
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}

/// One size that is copied and one that is spliced.
const SIZES: [usize; 2] = [300_000, 4_000_000];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_that_is_cut_by_a_reset_never_looks_whole() {
    for much in SIZES {
        let backend = Backend::start(move |mut stream| async move {
            stream.read_u8().await.unwrap();
            send_and_die(stream, much).await;
        })
        .await;
        let proxy = Proxy::before(&[backend.address]).await;
        for _ in 0..20 {
            let mut client = proxy.connect().await;
            client.write_u8(0).await.unwrap();
            assert_eq!(taken(client).await.1, Some(ErrorKind::ConnectionReset), "of {much}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_nothing_of_a_cut_download_still_sees_the_cut() {
    let backend = Backend::start(|mut stream| async move {
        stream.read_u8().await.unwrap();
        send_and_die(stream, SIZES[0]).await;
    })
    .await;
    let proxy = Proxy::before(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.write_u8(0).await.unwrap();
    proxy.has_ended("upstream_reset", 1).await;
    assert_eq!(taken(client).await.1, Some(ErrorKind::ConnectionReset));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_is_cut_by_a_reset_never_looks_whole() {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let backend = Backend::start(move |stream| {
        let sender = sender.clone();
        async move { sender.send(taken(stream).await.1).await.unwrap() }
    })
    .await;
    let proxy = Proxy::before(&[backend.address]).await;
    for much in SIZES {
        for _ in 0..20 {
            send_and_die(proxy.connect().await, much).await;
            assert_eq!(
                receiver.recv().await.unwrap(),
                Some(ErrorKind::ConnectionReset),
                "of {much}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_we_cut_ends_by_a_reset_on_both_sides() {
    for idle in [true, false] {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let backend = Backend::start(move |mut stream| {
            let sender = sender.clone();
            async move {
                // Send a partial response, then hang.
                stream.write_u8(0).await.unwrap();
                sender.send(taken(stream).await.1).await.unwrap();
            }
        })
        .await;
        let idle_timeout = Duration::from_millis(if idle { 200 } else { 0 });
        let proxy = Proxy::of(RulePlan { idle_timeout, ..plan(&[backend.address]) }).await;
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        if !idle {
            proxy.over();
        }
        assert_eq!(taken(client).await.1, Some(ErrorKind::ConnectionReset));
        assert_eq!(receiver.recv().await.unwrap(), Some(ErrorKind::ConnectionReset));
        proxy.has_ended(if idle { "idle_timeout" } else { "shutdown_cut" }, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_side_that_ended_and_vanished_is_released_while_the_other_is_silent() {
    let second = Duration::from_secs(1);
    let keepalive = Keepalive { idle: second, interval: second, count: 2 };
    let tcp = TcpOptions { keepalive, ..TcpOptions::default() };
    for by_client in [true, false] {
        let backend = Backend::start(move |mut stream| async move {
            stream.write_u8(0).await.unwrap();
            stream.read_u8().await.unwrap();
            if by_client {
                assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
                std::future::pending::<()>().await;
            }
            end_and_vanish(stream).await;
        })
        .await;
        let mut plan = plan(&[backend.address]);
        plan.idle_timeout = Duration::ZERO;
        plan.pool.tcp = tcp;
        let proxy = Proxy::with(plan, tcp, None).await;
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        client.write_u8(0).await.unwrap();
        if by_client {
            end_and_vanish(client).await;
            proxy.has_ended("client_closed", 1).await;
        } else {
            proxy.has_ended("upstream_closed", 1).await;
            assert_eq!(taken(client).await, (0, None), "the backend had ended in order");
        }
    }
}

/// Half-closes and then resets the connection. The reset simulates the reply to a keepalive probe
/// from a host that has forgotten the connection.
async fn end_and_vanish(mut stream: TcpStream) {
    stream.shutdown().await.unwrap();
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}
