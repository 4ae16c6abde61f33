//! Backend selection, and the behavior when no backend is available.

use std::num::NonZeroU32;
use std::time::Duration;

use socket2::SockRef;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::QueuePlan;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::backend::{Backend, closed_address};
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{TLS12, TLS13, TestCa, connect_over, terminate_plan, terminating_tls};
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_robin_is_shared_across_workers() {
    let (one, two) = (Backend::greeting("1").await, Backend::greeting("2").await);
    let proxy = Proxy::for_backends(&[one.address, two.address]).await;
    for _ in 0..20 {
        proxy.connect().await.read_u8().await.unwrap();
    }
    assert_eq!((one.connections(), two.connections()), (10, 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_connection_is_retried_on_next_backend() {
    let backend = Backend::greeting("here").await;
    let proxy = Proxy::for_backends(&[closed_address(), closed_address(), backend.address]).await;
    for _ in 0..6 {
        let mut response = [0; 4];
        proxy.connect().await.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"here");
    }
    proxy.wait_for_outcome("ok", 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_clean_close_when_all_backends_refuse() {
    let proxy = Proxy::for_backends(&[closed_address()]).await;
    let mut client = proxy.connect().await;
    let _ = client.write_all(b"said without knowing").await;
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("connect_failed", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_backend_rejects_or_queues_as_configured() {
    let backend = Backend::greeting("!").await;
    let mut full = plan(&[backend.address]);
    full.pool.connection_limit = NonZeroU32::new(1);

    let proxy = Proxy::start(full.clone()).await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("backend_full", 1).await;

    full.pool.queue = QueuePlan { size: 8, timeout: Duration::from_secs(10) };
    let proxy = Proxy::start(full).await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    let mut second = proxy.connect().await;
    let waited = tokio::time::timeout(Duration::from_millis(200), second.read_u8()).await;
    assert!(waited.is_err(), "got through a full backend");
    drop(first);
    second.read_u8().await.unwrap();
}

/// Allows one concurrent connection to `backend` and queues the others.
fn single_slot_plan(backend: &Backend) -> RuleSpec {
    let mut plan = plan(&[backend.address]);
    plan.pool.connection_limit = NonZeroU32::new(1);
    plan.pool.queue = QueuePlan { size: 8, timeout: Duration::from_secs(60) };
    plan
}

async fn wait_for_queue_len(proxy: &Proxy, count: u32) {
    let pool = &proxy.snapshot.current().rules[0].pool;
    wait_until("the queue has the expected length", || pool.snapshot().queued == count).await;
}

/// Closes `client` with a TCP reset.
pub(crate) fn reset_connection(client: TcpStream) {
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
}

/// A client has left if it resets, closes without sending, or closes long after sending. A client
/// that half-closes right after its request still wants the response, like `echo ping | nc -N`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_client_leaves_queue() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(single_slot_plan(&backend)).await;
    let mut first = proxy.connect().await;
    first.write_all(b"x").await.unwrap();
    first.read_u8().await.unwrap();

    let mut half_closed = proxy.connect().await;
    half_closed.write_all(b"ping").await.unwrap();
    half_closed.shutdown().await.unwrap();
    wait_for_queue_len(&proxy, 1).await;
    for (sent, resets, disconnects) in
        [(&b""[..], false, 1), (b"", true, 2), (b"GET /", true, 3), (b"GET /", false, 4)]
    {
        let mut leaving_client = proxy.connect().await;
        leaving_client.write_all(sent).await.unwrap();
        wait_for_queue_len(&proxy, 2).await;
        if !sent.is_empty() && !resets {
            // A real delay is needed, because the proxy decides by elapsed time.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        if resets {
            reset_connection(leaving_client)
        } else {
            drop(leaving_client)
        }
        proxy.wait_for_outcome("client_gone", disconnects).await;
        wait_for_queue_len(&proxy, 1).await;
    }
    // A client that half-closes and then resets.
    let mut leaving_client = proxy.connect().await;
    leaving_client.write_all(b"GET /").await.unwrap();
    leaving_client.shutdown().await.unwrap();
    wait_for_queue_len(&proxy, 2).await;
    reset_connection(leaving_client);
    proxy.wait_for_outcome("client_gone", 5).await;

    assert_eq!(backend.connections(), 1);
    drop(first);
    let mut response = String::new();
    half_closed.read_to_string(&mut response).await.unwrap();
    assert_eq!((response.as_str(), backend.connections()), ("ping", 2));
    proxy.wait_for_outcome("ok", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_tls_client_leaves_queue() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let tls = Some(terminating_tls(terminate_plan(&[&ca.issue(&["web.example"])])));
    let proxy = Proxy::start(RuleSpec { tls, ..single_slot_plan(&backend) }).await;
    let connect = async |versions| {
        let config = ca.client_config(versions, None).into();
        connect_over(&config, proxy.connect().await, "web.example").await.unwrap()
    };
    let mut first = connect(TLS13).await;
    first.write_all(b"x").await.unwrap();
    first.read_u8().await.unwrap();
    for (versions, disconnects) in [(TLS12, 1), (TLS13, 2)] {
        let mut leaving_client = connect(versions).await;
        wait_for_queue_len(&proxy, 1).await;
        // This client sends nothing except close_notify.
        leaving_client.shutdown().await.unwrap();
        proxy.wait_for_outcome("client_gone", disconnects).await;
    }
    let mut half_closed = connect(TLS13).await;
    half_closed.write_all(b"ping").await.unwrap();
    half_closed.shutdown().await.unwrap();
    wait_for_queue_len(&proxy, 1).await;
    first.shutdown().await.unwrap();
    drop(first);
    let mut response = [0; 4];
    half_closed.read_exact(&mut response).await.unwrap();
    assert_eq!((&response, backend.connections()), (b"ping", 2));
}
