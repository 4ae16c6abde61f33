//! Backends that accept connections and close them immediately. They pass health checks, and least
//! connections would send them all traffic.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidegate::balance::Policy;
use tidegate::health::OutlierPlan;
use tidegate::proxy::RulePlan;
use tidegate::upstream::BackendState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::support::SOON;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};

fn ejecting(backends: &[SocketAddr]) -> RulePlan {
    let mut plan = plan(backends);
    plan.pool.policy = Policy::LeastConnections;
    plan.pool.outlier =
        OutlierPlan { failures: 3, eject_for: Duration::from_secs(600), ..OutlierPlan::default() };
    plan
}

async fn closing() -> Backend {
    Backend::start(|stream| async move { drop(stream) }).await
}

/// Whether a client at 127.0.0.`from` is served.
async fn served(proxy: &Proxy, from: u8) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((IpAddr::from([127, 0, 0, from]), 0).into()).unwrap();
    let mut stream = socket.connect(proxy.address).await.unwrap();
    let _ = stream.write_all(b"ping").await;
    matches!(timeout(SOON, stream.read_exact(&mut [0; 4])).await.unwrap(), Ok(4))
}

async fn ejected(proxy: &Proxy) -> usize {
    let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
    backends.iter().filter(|backend| backend.state == BackendState::Ejected).count()
}

/// Without detection, the broken backend received 147 of 150 sessions.
#[tokio::test]
async fn a_backend_that_serves_nobody_is_ejected_by_the_third_client() {
    let (closing, echo) = (closing().await, Backend::echo().await);
    let proxy = Proxy::of(ejecting(&[closing.address, echo.address])).await;
    // Keep the healthy backend busy.
    let mut held = Vec::new();
    while held.is_empty() {
        let mut client = proxy.connect().await;
        let _ = client.write_all(b"ping").await;
        if matches!(client.read_exact(&mut [0; 4]).await, Ok(4)) {
            held.push(client);
        }
    }
    let mut failed = 0;
    for client in 0..150 {
        failed += usize::from(!served(&proxy, 10 + client % 100).await);
    }
    assert!(failed <= 4, "{failed} of 150 failed");
    assert_eq!(ejected(&proxy).await, 1);
}

#[tokio::test]
async fn one_client_ejects_nobody_and_an_answer_begins_the_count_anew() {
    let picky = Backend::start(|mut stream| async move {
        // The backend serves only clients that send `ping`.
        let mut said = [0; 4];
        if stream.read_exact(&mut said).await.is_ok() && said == *b"ping" {
            let _ = stream.write_all(&said).await;
        }
    })
    .await;
    let other = Backend::echo().await;
    let mut plan = ejecting(&[picky.address, other.address]);
    plan.pool.backends[1].backup = true;
    let proxy = Proxy::of(plan).await;
    let scan = async |from: u8| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((IpAddr::from([127, 0, 0, from]), 0).into()).unwrap();
        let mut stream = socket.connect(proxy.address).await.unwrap();
        let _ = stream.write_all(b"SSH-2.0-scan").await;
        let _ = timeout(SOON, stream.read(&mut [0; 4])).await.unwrap();
    };
    for _ in 0..20 {
        scan(10).await;
    }
    scan(11).await;
    assert_eq!(ejected(&proxy).await, 0, "two clients are not three");
    assert!(served(&proxy, 12).await);
    proxy.has_ended("ok", 1).await;
    scan(13).await;
    scan(14).await;
    assert_eq!(ejected(&proxy).await, 0, "it has answered meanwhile");
    // A session that the client closes first is not a backend failure.
    for from in 20..30 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((IpAddr::from([127, 0, 0, from]), 0).into()).unwrap();
        drop(socket.connect(proxy.address).await.unwrap());
    }
    scan(13).await;
    assert_eq!(ejected(&proxy).await, 0);
    scan(15).await;
    let gone = timeout(SOON, async {
        while ejected(&proxy).await == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(gone.await.is_ok(), "three clients got nothing");
}

#[tokio::test]
async fn a_closing_backend_does_not_attract_the_sessions_of_a_single_client() {
    for policy in [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma] {
        let (closing, a, b) = (closing().await, Backend::echo().await, Backend::echo().await);
        let mut plan = plan(&[closing.address, a.address, b.address]);
        plan.pool.policy = policy;
        let proxy = Proxy::of(plan).await;
        let mut held = Vec::new();
        for attempt in 1..=90 {
            let mut client = proxy.connect().await;
            let _ = client.write_all(b"ping").await;
            match client.read_exact(&mut [0; 4]).await {
                Ok(_) => held.push(client),
                Err(_) => drop(client),
            }
            let failed = attempt - held.len() as u64;
            let ended = || proxy.counts().outcomes.iter().map(|(_, count)| count).sum::<u64>();
            crate::support::until("the failed session has ended", || ended() == failed).await;
        }
        assert!(held.len() >= 60, "{policy:?}: only {} of 90 sessions were served", held.len());
    }
}
