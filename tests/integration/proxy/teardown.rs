//! Listener removal, rule changes, shutdown, and how each side detects that its peer is gone.

use std::io::ErrorKind;
use std::time::Duration;

use socket2::SockRef;
use tidegate_base::common::ListenAddr;
use tidegate_net::{Keepalive, TcpOptions};
use tidegate_proxy::{RuleSpec, Snapshot};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::{TEST_TIMEOUT, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_keeps_open_connections_and_applies_to_new_ones() {
    let (old, new) = (Backend::greeting("old").await, Backend::greeting("new").await);
    let proxy = Proxy::for_backends(&[old.address]).await;
    let mut old_client = proxy.connect().await;
    old_client.read_exact(&mut [0; 3]).await.unwrap();

    proxy.reload(plan(&[new.address])).await;
    let mut new_client = proxy.connect().await;
    let mut greeting = [0; 3];
    new_client.read_exact(&mut greeting).await.unwrap();
    assert_eq!(&greeting, b"new");
    old_client.write_all(b"still").await.unwrap();
    let mut response = [0; 5];
    old_client.read_exact(&mut response).await.unwrap();
    assert_eq!(&response, b"still");
    assert_eq!(old.connections(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_listener_keeps_open_connections() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.read_u8().await.unwrap();
    proxy.snapshot.publish(Snapshot::empty());
    proxy.workers.unlisten(ListenAddr(proxy.address));
    proxy.workers.settled().await;
    assert!(TcpStream::connect(proxy.address).await.is_err(), "still listening");
    client.write_all(b"x").await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'x');
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_listener_serves_its_accept_queue() {
    for round in 0..5 {
        let backend = Backend::greeting("!").await;
        let proxy = Proxy::for_backends(&[backend.address]).await;
        // An accept loop learns its rule from its first connection. The kernel selects the worker by
        // a hash, so it takes many connections to be sure that each worker has had one.
        for _ in 0..32 {
            proxy.connect().await.read_u8().await.unwrap();
        }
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
async fn workers_become_idle_after_last_connection_closes() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    assert_eq!(proxy.workers.live(), 8);
    let last = clients.pop();
    drop(clients);
    proxy.wait_for_outcome("ok", 7).await;
    let premature = timeout(Duration::from_millis(100), proxy.workers.idle()).await;
    assert!(premature.is_err(), "idle with a live connection");
    drop(last);
    timeout(TEST_TIMEOUT, proxy.workers.idle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_deadline_resets_open_connections() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..5 {
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    proxy.end_drain();
    for client in clients {
        assert_eq!(read_until_close(client).await, (0, Some(ErrorKind::ConnectionReset)));
    }
    proxy.wait_for_outcome("shutdown_cut", 5).await;
    timeout(TEST_TIMEOUT, proxy.workers.idle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_workers_closes_their_connections() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.read_u8().await.unwrap();
    let stats = proxy.stats.clone();
    drop(proxy);
    assert_eq!(read_until_close(client).await, (0, Some(ErrorKind::ConnectionReset)));
    let counts = stats.counts();
    assert_eq!((counts.active, &counts.outcomes[..]), (0, &[("shutdown_cut", 1)][..]));
    wait_until("the backend has accepted one connection", || backend.connections() == 1).await;
}

/// Reads until the connection closes. Returns the byte count and the error, if any.
async fn read_until_close(mut stream: TcpStream) -> (usize, Option<ErrorKind>) {
    let (mut total, mut buf) = (0, vec![0; 64 * 1024]);
    loop {
        match timeout(TEST_TIMEOUT, stream.read(&mut buf))
            .await
            .expect("the connection did not close")
        {
            Ok(0) => return (total, None),
            Ok(n) => total += n,
            Err(error) => return (total, Some(error.kind())),
        }
    }
}

/// Sends up to `size` bytes, then resets the connection.
async fn send_and_reset(mut stream: TcpStream, size: usize) {
    let _ = stream.write_all(&vec![0; size]).await;
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}

/// One size that is copied and one that is spliced.
const SIZES: [usize; 2] = [300_000, 4_000_000];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_reset_during_download_reaches_client() {
    for size in SIZES {
        let backend = Backend::start(move |mut stream| async move {
            stream.read_u8().await.unwrap();
            send_and_reset(stream, size).await;
        })
        .await;
        let proxy = Proxy::for_backends(&[backend.address]).await;
        for _ in 0..20 {
            let mut client = proxy.connect().await;
            client.write_u8(0).await.unwrap();
            assert_eq!(
                read_until_close(client).await.1,
                Some(ErrorKind::ConnectionReset),
                "size{size}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_reset_reaches_client_that_has_not_read_yet() {
    let backend = Backend::start(|mut stream| async move {
        stream.read_u8().await.unwrap();
        send_and_reset(stream, SIZES[0]).await;
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.write_u8(0).await.unwrap();
    proxy.wait_for_outcome("upstream_reset", 1).await;
    assert_eq!(read_until_close(client).await.1, Some(ErrorKind::ConnectionReset));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_reset_during_upload_reaches_backend() {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let backend = Backend::start(move |stream| {
        let sender = sender.clone();
        async move { sender.send(read_until_close(stream).await.1).await.unwrap() }
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    for size in SIZES {
        for _ in 0..20 {
            send_and_reset(proxy.connect().await, size).await;
            assert_eq!(
                receiver.recv().await.unwrap(),
                Some(ErrorKind::ConnectionReset),
                "size{size}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_session_resets_both_sides() {
    for idle in [true, false] {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let backend = Backend::start(move |mut stream| {
            let sender = sender.clone();
            async move {
                // Send a partial response, then hang.
                stream.write_u8(0).await.unwrap();
                sender.send(read_until_close(stream).await.1).await.unwrap();
            }
        })
        .await;
        let idle_timeout = Duration::from_millis(if idle { 200 } else { 0 });
        let proxy = Proxy::start(RuleSpec { idle_timeout, ..plan(&[backend.address]) }).await;
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        if !idle {
            proxy.end_drain();
        }
        assert_eq!(read_until_close(client).await.1, Some(ErrorKind::ConnectionReset));
        assert_eq!(receiver.recv().await.unwrap(), Some(ErrorKind::ConnectionReset));
        proxy.wait_for_outcome(if idle { "idle_timeout" } else { "shutdown_cut" }, 1).await;
    }
}

/// One peer half-closes and then disappears. With no idle timeout, TCP keepalive must detect this
/// and end the session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_closed_session_ends_when_closed_peer_vanishes() {
    let second = Duration::from_secs(1);
    let keepalive = Keepalive { idle: second, interval: second, count: 2 };
    let tcp = TcpOptions { keepalive, ..TcpOptions::default() };
    for client_vanishes in [true, false] {
        let backend = Backend::start(move |mut stream| async move {
            stream.write_u8(0).await.unwrap();
            stream.read_u8().await.unwrap();
            if client_vanishes {
                assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
                std::future::pending::<()>().await;
            }
            half_close_and_reset(stream).await;
        })
        .await;
        let mut plan = plan(&[backend.address]);
        plan.idle_timeout = Duration::ZERO;
        plan.pool.tcp = tcp;
        let proxy = Proxy::with_options(plan, tcp, None).await;
        let mut client = proxy.connect().await;
        client.read_u8().await.unwrap();
        client.write_u8(0).await.unwrap();
        if client_vanishes {
            half_close_and_reset(client).await;
            proxy.wait_for_outcome("client_closed", 1).await;
        } else {
            proxy.wait_for_outcome("upstream_closed", 1).await;
            assert_eq!(read_until_close(client).await, (0, None), "the backend closed cleanly");
        }
    }
}

/// Half-closes and then resets the connection. The reset simulates the reply to a keepalive probe
/// from a host that has forgotten the connection.
async fn half_close_and_reset(mut stream: TcpStream) {
    stream.shutdown().await.unwrap();
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}
