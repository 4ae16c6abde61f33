//! An idle HTTP/1 connection is parked after its first response, and must still react to every event.

use std::time::{Duration, Instant};

use tidegate_proxy::{ConnectionFilter, ConnectionOrder, SurveyAim};

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// Opens a connection and completes `requests` on it.
async fn idle_client(proxy: &Proxy, requests: usize) -> Client {
    let mut client = Client::connect(proxy).await;
    for _ in 0..requests {
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    }
    client
}

#[tokio::test]
async fn keep_alive_timeout_closes_parked_connections() {
    // With a shorter timeout, connections keep their timers.
    const KEEP_ALIVE: Duration = Duration::from_secs(3);
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).keep_alive = KEEP_ALIVE;
    let proxy = Proxy::start(plan).await;
    let started_at = Instant::now();
    for mut client in [idle_client(&proxy, 1).await, idle_client(&proxy, 3).await] {
        assert!(client.closes_cleanly().await);
        assert!(started_at.elapsed() >= KEEP_ALIVE, "the connection was closed early");
    }
    proxy.wait_for_outcome("ok", 2).await;
}

#[tokio::test]
async fn parked_connection_is_listed_and_killed() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = idle_client(&proxy, 1).await;
    let mut filter = ConnectionFilter::default();
    for _ in 0..3 {
        let aim = SurveyAim::List(ConnectionOrder::Oldest, 10);
        let listed = proxy.workers.survey(filter.clone(), aim).await;
        assert_eq!((listed.matched, listed.unasked), (1, 0));
        assert_eq!(listed.connections[0].activity.label(), "idle");
        filter.id = Some(listed.connections[0].id);
    }
    assert_eq!(proxy.workers.survey(filter, SurveyAim::Kill).await.matched, 1);
    assert!(client.closes_cleanly().await);
    proxy.wait_for_outcome("kill_cut", 1).await;
}

#[tokio::test]
async fn parked_connections_stay_open_across_a_reload_until_they_are_cut() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let (mut used, mut unused) = (idle_client(&proxy, 1).await, idle_client(&proxy, 1).await);
    let next_backend = Backend::with_handler(|_| ok("reloaded")).await;
    proxy.reload(http_plan(&[next_backend.address])).await;
    proxy.workers.recheck_clients();
    assert_eq!(proxy.workers.live(), 2);
    assert!(used.request(GET).await.ends_with("reloaded"));
    drop(used);
    proxy.wait_for_outcome("ok", 1).await;
    proxy.workers.cut();
    assert!(unused.closes_cleanly().await);
    proxy.wait_for_outcome("shutdown_cut", 1).await;
}

#[tokio::test]
async fn parking_keeps_the_client_address_and_byte_counts() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = idle_client(&proxy, 1).await;
    let list = async || {
        let aim = SurveyAim::List(ConnectionOrder::Oldest, 1);
        proxy.workers.survey(ConnectionFilter::default(), aim).await.connections.remove(0)
    };
    let first = list().await;
    assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    let second = list().await;
    assert!(first.client.ip().is_loopback());
    assert_eq!((second.id, second.client), (first.id, first.client));
    assert!(first.down > 0 && second.down > first.down);
}

#[tokio::test]
async fn dropping_the_workers_closes_parked_connections() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = idle_client(&proxy, 1).await;
    drop(proxy);
    assert!(client.closes_cleanly().await);
}
