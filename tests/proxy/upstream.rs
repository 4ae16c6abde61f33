//! Which backend a connection gets, and what happens when there is none.

use std::num::NonZeroU32;
use std::time::Duration;

use socket2::SockRef;
use tidegate::proxy::RulePlan;
use tidegate::upstream::QueuePlan;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::backend::{Backend, nobody};
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{Authority, TLS12, TLS13, over, terminate, terminated};
use crate::support::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backends_take_turns_over_all_workers() {
    let (one, two) = (Backend::greeting("1").await, Backend::greeting("2").await);
    let proxy = Proxy::before(&[one.address, two.address]).await;
    for _ in 0..20 {
        proxy.connect().await.read_u8().await.unwrap();
    }
    assert_eq!((one.connections(), two.connections()), (10, 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_connect_tries_the_next_backend_and_the_client_does_not_notice() {
    let backend = Backend::greeting("here").await;
    let proxy = Proxy::before(&[nobody().await, nobody().await, backend.address]).await;
    for _ in 0..6 {
        let mut answer = [0; 4];
        proxy.connect().await.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"here");
    }
    proxy.has_ended("ok", 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_no_backend_accepts_the_client_gets_an_orderly_end() {
    let proxy = Proxy::before(&[nobody().await]).await;
    let mut client = proxy.connect().await;
    let _ = client.write_all(b"said without knowing").await;
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.has_ended("connect_failed", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_backend_refuses_or_lets_wait_as_configured() {
    let backend = Backend::greeting("!").await;
    let mut full = plan(&[backend.address]);
    full.pool.connection_limit = NonZeroU32::new(1);

    let proxy = Proxy::of(full.clone()).await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.has_ended("backend_full", 1).await;

    full.pool.queue = QueuePlan { size: 8, timeout: Duration::from_secs(10) };
    let proxy = Proxy::of(full).await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    let mut second = proxy.connect().await;
    let waited = tokio::time::timeout(Duration::from_millis(200), second.read_u8()).await;
    assert!(waited.is_err(), "got through a full backend");
    drop(first);
    second.read_u8().await.unwrap();
}

/// Allows one concurrent connection to `backend` and queues the others.
fn one_at_once(backend: &Backend) -> RulePlan {
    let mut plan = plan(&[backend.address]);
    plan.pool.connection_limit = NonZeroU32::new(1);
    plan.pool.queue = QueuePlan { size: 8, timeout: Duration::from_secs(60) };
    plan
}

async fn queued(proxy: &Proxy, count: u32) {
    let pool = &proxy.snapshot.current().rules[0].pool;
    until("as many wait", || pool.snapshot().queued == count).await;
}

pub(crate) fn reset(client: TcpStream) {
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
}

/// A client has left if it resets, closes without sending, or closes long after sending. A client
/// that half-closes right after its request still wants the response, like `echo ping | nc -N`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_closes_in_the_queue_leaves_it_and_reaches_no_backend() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(one_at_once(&backend)).await;
    let mut first = proxy.connect().await;
    first.write_all(b"x").await.unwrap();
    first.read_u8().await.unwrap();

    let mut asks = proxy.connect().await;
    asks.write_all(b"ping").await.unwrap();
    asks.shutdown().await.unwrap();
    queued(&proxy, 1).await;
    for (sent, resets, gone) in
        [(&b""[..], false, 1), (b"", true, 2), (b"GET /", true, 3), (b"GET /", false, 4)]
    {
        let mut leaves = proxy.connect().await;
        leaves.write_all(sent).await.unwrap();
        queued(&proxy, 2).await;
        if !sent.is_empty() && !resets {
            // A real delay is needed, because the proxy decides by elapsed time.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        if resets {
            reset(leaves)
        } else {
            drop(leaves)
        }
        proxy.has_ended("client_gone", gone).await;
        queued(&proxy, 1).await;
    }
    // A client that half-closes and then resets.
    let mut leaves = proxy.connect().await;
    leaves.write_all(b"GET /").await.unwrap();
    leaves.shutdown().await.unwrap();
    queued(&proxy, 2).await;
    reset(leaves);
    proxy.has_ended("client_gone", 5).await;

    assert_eq!(backend.connections(), 1);
    drop(first);
    let mut answer = String::new();
    asks.read_to_string(&mut answer).await.unwrap();
    assert_eq!((answer.as_str(), backend.connections()), ("ping", 2));
    proxy.has_ended("ok", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_ends_here_is_left_as_a_plain_connection_is() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let tls = Some(terminated(terminate(&[&authority.pair(&["web.example"])])));
    let proxy = Proxy::of(RulePlan { tls, ..one_at_once(&backend) }).await;
    let connect = async |versions| {
        let config = authority.client(versions, None).into();
        over(&config, proxy.connect().await, "web.example").await.unwrap()
    };
    let mut first = connect(TLS13).await;
    first.write_all(b"x").await.unwrap();
    first.read_u8().await.unwrap();
    for (versions, gone) in [(TLS12, 1), (TLS13, 2)] {
        let mut leaves = connect(versions).await;
        queued(&proxy, 1).await;
        // This client sends nothing except close_notify.
        leaves.shutdown().await.unwrap();
        proxy.has_ended("client_gone", gone).await;
    }
    let mut asks = connect(TLS13).await;
    asks.write_all(b"ping").await.unwrap();
    asks.shutdown().await.unwrap();
    queued(&proxy, 1).await;
    first.shutdown().await.unwrap();
    drop(first);
    let mut answer = [0; 4];
    asks.read_exact(&mut answer).await.unwrap();
    assert_eq!((&answer, backend.connections()), (b"ping", 2));
}
