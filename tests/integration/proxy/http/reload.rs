//! Reloads and shutdown, as seen by connected clients.

use super::*;
use crate::support::wait_until;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[tokio::test]
async fn next_request_uses_reloaded_rule() {
    let [one, two] =
        [Backend::with_handler(|_| ok("one")).await, Backend::with_handler(|_| ok("two")).await];
    let proxy = Proxy::start(http_plan(&[one.address])).await;
    let mut client = Client::connect(&proxy).await;
    assert!(client.request(GET).await.ends_with("one"));
    proxy.reload(http_plan(&[two.address])).await;
    assert!(client.request(GET).await.ends_with("two"));
    proxy.reload(http_plan(&[])).await;
    assert!(client.request(GET).await.starts_with("HTTP/1.1 404 "));
    proxy.reload(http_plan(&[one.address])).await;
    assert!(client.request(GET).await.ends_with("one"));
}

/// The new rule has not counted the connection against its limits, so it serves one request only.
#[tokio::test]
async fn replacing_rule_closes_its_client_connections() {
    let [one, two] =
        [Backend::with_handler(|_| ok("one")).await, Backend::with_handler(|_| ok("two")).await];
    let proxy = Proxy::start(http_plan(&[one.address])).await;
    let (mut busy, mut idle) = (Client::connect(&proxy).await, Client::connect(&proxy).await);
    for client in [&mut busy, &mut idle] {
        assert!(client.request(GET).await.ends_with("one"));
    }
    proxy.replace_rule(http_plan(&[two.address])).await;
    busy.send(GET).await;
    let last_response = busy.read_to_close().await;
    assert!(
        last_response.contains("\r\nConnection: close\r\n") && last_response.ends_with("two"),
        "{last_response}"
    );
    assert!(idle.closes_cleanly().await);
    assert!(Client::connect(&proxy).await.request(GET).await.ends_with("two"));
}

#[tokio::test]
async fn in_flight_request_finishes_with_old_rule() {
    let (old, new) = (ManualBackend::new().await, Backend::with_handler(|_| ok("new")).await);
    let proxy = Proxy::start(http_plan(&[old.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = old.accept().await;
    upstream.read_head().await;
    proxy.reload(http_plan(&[new.address])).await;
    upstream.send(&ok("old")).await;
    assert!(client.read_response().await.ends_with("old"));
    assert!(client.request(GET).await.ends_with("new"));
}

#[tokio::test]
async fn drain_closes_idle_connections_and_finishes_requests() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut idle = Client::connect(&proxy).await;
    idle.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").await;
    idle.read_response().await;
    let mut busy = Client::connect(&proxy).await;
    busy.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhel").await;
    let mut upstream = backend.accept().await;
    upstream.read_until("hel").await;
    proxy.workers.unlisten_all().await;
    assert!(idle.closes_cleanly().await);
    busy.send("lo").await;
    upstream.read_until("lo").await;
    upstream.send(&ok("done")).await;
    let response = busy.read_to_close().await;
    assert!(response.contains("Connection: close\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\ndone"), "{response}");
    timeout(TEST_TIMEOUT, proxy.workers.idle()).await.expect("connections remain open");
}

/// The client's request may be in transit, or still unread in the socket.
#[tokio::test]
async fn idle_connection_may_send_one_request_during_drain() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let [mut new, mut reused] = [Client::connect(&proxy).await, Client::connect(&proxy).await];
    assert!(!reused.request(GET).await.contains("Connection: close\r\n"));
    wait_until("both are accepted", || proxy.counts().active == 2).await;
    proxy.workers.unlisten_all().await;
    for client in [&mut reused, &mut new] {
        client.send(&GET.repeat(2)).await;
    }
    for client in [&mut reused, &mut new] {
        let response = client.read_to_close().await;
        assert_eq!(response.matches("HTTP/1.1 200 ").count(), 1, "{response}");
        assert!(response.contains("Connection: close\r\n"), "{response}");
    }
}

crate::support::http3_gateway::also_over_http3!(
    next_request_uses_reloaded_rule,
    in_flight_request_finishes_with_old_rule,
);
