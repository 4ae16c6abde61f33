//! Bytes and connection closes are relayed unchanged.

use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};
use std::time::{Duration, Instant};

use socket2::{SockAddr, SockRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::{TEST_TIMEOUT, assert_round_trip, random_bytes, read_slowly};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relays_and_counts_bytes_in_both_directions() {
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    for message in [&b"hello"[..], b"again"] {
        client.write_all(message).await.unwrap();
        let mut response = vec![0; message.len()];
        client.read_exact(&mut response).await.unwrap();
        assert_eq!(response, message);
    }
    drop(client);
    proxy.wait_for_outcome("ok", 1).await;
    let counts = proxy.counts();
    assert_eq!((counts.connections, counts.active), (1, 0));
    assert_eq!((counts.bytes_up, counts.bytes_down), (10, 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_closed_client_receives_response() {
    let backend = Backend::echo_after_eof().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.write_all(b"all of it").await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = Vec::new();
    client.read_to_end(&mut response).await.unwrap();
    assert_eq!(response, b"all of it");
    proxy.wait_for_outcome("ok", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_closed_backend_receives_client_data() {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            stream.write_all(b"all I say").await.unwrap();
            stream.shutdown().await.unwrap();
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            sender.send(received).await.unwrap();
        }
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"all I say");
    client.write_all(b"late words").await.unwrap();
    drop(client);
    assert_eq!(receiver.recv().await.unwrap(), b"late words");
    proxy.wait_for_outcome("ok", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relays_100_mib_intact_in_both_directions() {
    const SIZE: usize = 100 * 1024 * 1024;
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    assert_round_trip(proxy.connect().await, SIZE, 11).await;
    proxy.wait_for_outcome("ok", 1).await;
    assert_eq!(proxy.counts().bytes_up, SIZE as u64);
    assert_eq!(proxy.counts().bytes_down, SIZE as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_reader_receives_all_data() {
    const SIZE: usize = 24 * 1024 * 1024;
    let backend = Backend::start(|mut stream| async move {
        stream.write_all(&random_bytes(SIZE, 5)).await.unwrap();
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    let received = read_slowly(&mut client, Duration::from_millis(1)).await;
    assert!(
        received == random_bytes(SIZE, 5),
        "{} bytes of {SIZE} arrived, or their content differs",
        received.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_never_leaks_between_connections() {
    // A client that disconnects during a splice leaves unread bytes in the pipe.
    const SIZE: usize = 8 * 1024 * 1024;
    let backend = Backend::start(|mut stream| async move {
        let seed = stream.read_u8().await.unwrap();
        let _ = stream.write_all(&random_bytes(SIZE, seed.into())).await;
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    for seed in 1..=20_u8 {
        let mut client = proxy.connect().await;
        client.write_u8(seed).await.unwrap();
        let size = if seed % 2 == 0 { SIZE } else { SIZE / 4 };
        let mut received = vec![0; size];
        client.read_exact(&mut received).await.unwrap();
        assert!(
            received == random_bytes(size, seed.into()),
            "client {seed} received another client's bytes"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_timeout_resets_connection() {
    let backend = Backend::echo().await;
    let mut plan = plan(&[backend.address]);
    plan.idle_timeout = Duration::from_millis(300);
    let proxy = Proxy::start(plan).await;
    let mut client = proxy.connect().await;
    let idle_since = Instant::now();
    client.write_all(b"x").await.unwrap();
    client.read_u8().await.unwrap();
    let read = tokio::time::timeout(TEST_TIMEOUT, client.read(&mut [0; 8])).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    assert!(idle_since.elapsed() >= Duration::from_millis(250), "{:?}", idle_since.elapsed());
    proxy.wait_for_outcome("idle_timeout", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_reset_is_counted_as_client_reset() {
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    client.write_all(b"x").await.unwrap();
    client.read_u8().await.unwrap();
    socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    proxy.wait_for_outcome("client_reset", 1).await;
}

/// A session starts timers of 2 s or more only when its worker's next tick wakes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postponed_idle_timeout_ends_a_silent_session() {
    let backend = Backend::echo().await;
    let mut plan = plan(&[backend.address]);
    plan.idle_timeout = Duration::from_secs(2);
    let proxy = Proxy::start(plan).await;
    let _client = proxy.connect().await;
    proxy.wait_for_outcome("idle_timeout", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postponed_connect_timeout_ends_an_unanswered_attempt() {
    // The kernel drops SYNs once the accept queue is full.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let backend = socket.listen(0).unwrap();
    let address = backend.local_addr().unwrap();
    let _queued = tokio::net::TcpStream::connect(address).await.unwrap();

    let mut plan = plan(&[address]);
    plan.pool.connect_timeout = Duration::from_secs(2);
    let proxy = Proxy::start(plan).await;
    let _client = proxy.connect().await;
    proxy.wait_for_outcome("connect_timeout", 1).await;
}

/// The relay sets the option when it first matters, which is before its second write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_connection_gets_nodelay() {
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut client = proxy.connect().await;
    for byte in 0..2 {
        client.write_u8(byte).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), byte);
    }
    assert!(has_nodelay(backend.address));
}

/// Whether `TCP_NODELAY` is set on this process's socket whose peer is `address`.
fn has_nodelay(address: SocketAddr) -> bool {
    for entry in std::fs::read_dir("/proc/self/fd").unwrap() {
        let number = entry.unwrap().file_name().to_string_lossy().parse().unwrap();
        if peer_of(number) == Some(address) {
            // SAFETY: the caller's session keeps this socket open.
            let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
            return SockRef::from(&descriptor).tcp_nodelay().unwrap();
        }
    }
    panic!("no socket is connected to {address}");
}

/// Takes a raw number, because another test may close the descriptor at any time.
fn peer_of(descriptor: RawFd) -> Option<SocketAddr> {
    // SAFETY: `getpeername` writes at most `length` bytes to the storage, and updates `length`.
    let ((), peer) = unsafe {
        SockAddr::try_init(|storage, length| {
            match libc::getpeername(descriptor, storage.cast(), length) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            }
        })
    }
    .ok()?;
    peer.as_socket()
}
