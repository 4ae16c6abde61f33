//! Backends that accept connections and close them immediately. They pass health checks, and least
//! connections would send them all traffic.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_base::health::OutlierPlan;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::BackendState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};

/// A least-connections rule that ejects a backend for 10 minutes after three failures.
fn ejection_plan(backends: &[SocketAddr]) -> RuleSpec {
    let mut plan = plan(backends);
    plan.pool.policy = Policy::LeastConnections;
    plan.pool.outlier =
        OutlierPlan { failures: 3, eject_for: Duration::from_secs(600), ..OutlierPlan::default() };
    plan
}

async fn closing_backend() -> Backend {
    Backend::start(|stream| async move { drop(stream) }).await
}

/// Returns whether a client that connects from `127.0.0.<last_octet>` is served.
async fn is_served(proxy: &Proxy, last_octet: u8) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((IpAddr::from([127, 0, 0, last_octet]), 0).into()).unwrap();
    let mut stream = socket.connect(proxy.address).await.unwrap();
    let _ = stream.write_all(b"ping").await;
    matches!(timeout(TEST_TIMEOUT, stream.read_exact(&mut [0; 4])).await.unwrap(), Ok(4))
}

async fn ejected_count(proxy: &Proxy) -> usize {
    let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
    backends.iter().filter(|backend| backend.state == BackendState::Ejected).count()
}

/// Without ejection, the broken backend would receive nearly all of the 150 sessions.
#[tokio::test]
async fn closing_backend_is_ejected_after_three_clients() {
    let (closing, echo) = (closing_backend().await, Backend::echo().await);
    let proxy = Proxy::start(ejection_plan(&[closing.address, echo.address])).await;
    // Keep the healthy backend busy.
    let mut open_connections = Vec::new();
    while open_connections.is_empty() {
        let mut client = proxy.connect().await;
        let _ = client.write_all(b"ping").await;
        if matches!(client.read_exact(&mut [0; 4]).await, Ok(4)) {
            open_connections.push(client);
        }
    }
    let mut failed = 0;
    for client in 0..150 {
        failed += usize::from(!is_served(&proxy, 10 + client % 100).await);
    }
    assert!(failed <= 4, "{failed} of 150 failed");
    assert_eq!(ejected_count(&proxy).await, 1);
}

/// A backend that closes connections is ejected only after it fails three distinct clients in a
/// row, so that one port scanner cannot eject it.
#[tokio::test]
async fn ejection_needs_distinct_clients_and_success_resets_count() {
    let ping_only = Backend::start(|mut stream| async move {
        // The backend serves only clients that send `ping`.
        let mut request = [0; 4];
        if stream.read_exact(&mut request).await.is_ok() && request == *b"ping" {
            let _ = stream.write_all(&request).await;
        }
    })
    .await;
    let other = Backend::echo().await;
    let mut plan = ejection_plan(&[ping_only.address, other.address]);
    plan.pool.backends[1].backup = true;
    let proxy = Proxy::start(plan).await;
    let scan = async |last_octet: u8| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((IpAddr::from([127, 0, 0, last_octet]), 0).into()).unwrap();
        let mut stream = socket.connect(proxy.address).await.unwrap();
        let _ = stream.write_all(b"SSH-2.0-scan").await;
        let _ = timeout(TEST_TIMEOUT, stream.read(&mut [0; 4])).await.unwrap();
    };
    for _ in 0..20 {
        scan(10).await;
    }
    scan(11).await;
    assert_eq!(ejected_count(&proxy).await, 0, "two clients are below the threshold");
    assert!(is_served(&proxy, 12).await);
    proxy.wait_for_outcome("ok", 1).await;
    scan(13).await;
    scan(14).await;
    assert_eq!(ejected_count(&proxy).await, 0, "a successful session resets the count");
    // A session that the client closes first is not a backend failure.
    for last_octet in 20..30 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((IpAddr::from([127, 0, 0, last_octet]), 0).into()).unwrap();
        drop(socket.connect(proxy.address).await.unwrap());
    }
    scan(13).await;
    assert_eq!(ejected_count(&proxy).await, 0);
    scan(15).await;
    let ejection = timeout(TEST_TIMEOUT, async {
        while ejected_count(&proxy).await == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(ejection.await.is_ok(), "not ejected after failing three clients");
}

/// A backend that closes every connection always looks idle. Load-aware policies must still send at
/// least two thirds of a single client's sessions to the two healthy backends.
#[tokio::test]
async fn closing_backend_does_not_attract_single_client_sessions() {
    for policy in [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma] {
        let (closing, a, b) =
            (closing_backend().await, Backend::echo().await, Backend::echo().await);
        let mut plan = plan(&[closing.address, a.address, b.address]);
        plan.pool.policy = policy;
        let proxy = Proxy::start(plan).await;
        let mut open_connections = Vec::new();
        for attempt in 1..=90 {
            let mut client = proxy.connect().await;
            let _ = client.write_all(b"ping").await;
            match client.read_exact(&mut [0; 4]).await {
                Ok(_) => open_connections.push(client),
                Err(_) => drop(client),
            }
            let failed = attempt - open_connections.len() as u64;
            let ended_count =
                || proxy.counts().outcomes.iter().map(|(_, count)| count).sum::<u64>();
            crate::support::wait_until("the failed session has ended", || ended_count() == failed)
                .await;
        }
        assert!(
            open_connections.len() >= 60,
            "{policy:?}: only {} of 90 sessions were served",
            open_connections.len()
        );
    }
}
