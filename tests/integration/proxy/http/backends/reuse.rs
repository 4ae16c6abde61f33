//! Reuse of backend connections.

use crate::proxy::http::*;

const GET: &str = "GET /again HTTP/1.1\r\nHost: a\r\n\r\n";

/// Completes one request and returns the idle client and backend connections.
async fn warm_up(backend: &ManualBackend, proxy: &Proxy) -> (Client, Client) {
    let mut client = Client::connect(proxy).await;
    client.send("GET /first HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send(&ok("first")).await;
    client.read_response().await;
    (client, upstream)
}

#[tokio::test]
async fn idempotent_request_is_retried_on_stale_connection() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    for request in [
        GET,
        "DELETE /again HTTP/1.1\r\nHost: a\r\n\r\n",
        "PUT /again HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody",
    ] {
        let (mut client, mut upstream) = warm_up(&backend, &proxy).await;
        client.send(request).await;
        assert!(upstream.read_head().await.contains(" /again "));
        drop(upstream);
        let mut upstream = backend.accept().await;
        assert!(upstream.read_head().await.contains(" /again "));
        if request.ends_with("body") {
            upstream.read_until("body").await;
        }
        upstream.send(&ok("second")).await;
        assert!(client.read_response().await.ends_with("second"), "{request}");
        drop(upstream);
    }
}

#[tokio::test]
async fn post_on_stale_connection_returns_502() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let (mut client, mut upstream) = warm_up(&backend, &proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody").await;
    upstream.read_until("body").await;
    drop(upstream);
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    assert!(!response.contains("Connection: close"), "the request was read completely: {response}");
    // The client connection stays usable.
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.starts_with("GET /again "), "the POST was sent twice");
}

#[tokio::test]
async fn connection_closed_while_idle_is_not_reused() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let (mut client, upstream) = warm_up(&backend, &proxy).await;
    drop(upstream);
    // Even a non-idempotent request succeeds, because the close is detected before it is sent.
    client.send("POST /post HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.starts_with("POST /post "));
    upstream.send(&ok("new")).await;
    assert!(client.read_response().await.ends_with("new"));
}

/// The backend may close a pooled connection just as the next request arrives.
#[tokio::test]
async fn connection_near_keep_alive_timeout_is_not_reused() {
    for (timeout, reused) in [(1, false), (60, true)] {
        let backend = Backend::with_handler(move |_| {
            format!("HTTP/1.1 200 OK\r\nKeep-Alive: timeout={timeout}\r\nContent-Length: 0\r\n\r\n")
        })
        .await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..2 {
            client.request("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await;
        }
        assert_eq!(backend.connections() == 1, reused, "{timeout}");
    }
}

#[tokio::test]
async fn connection_with_unsolicited_data_is_not_reused() {
    let stray = ok("stray");
    for after_response in [true, false] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let (mut client, mut upstream) = warm_up(&backend, &proxy).await;
        if after_response {
            client.send(GET).await;
            upstream.read_head().await;
            upstream.send(&(ok("asked for") + &stray)).await;
            assert!(client.read_response().await.ends_with("asked for"));
        } else {
            upstream.send(&stray).await;
        }
        client.send(GET).await;
        let mut next = backend.accept().await;
        next.read_head().await;
        next.send(&ok("right")).await;
        assert!(client.read_response().await.ends_with("right"), "after response:{after_response}");
    }
}

#[tokio::test]
async fn backend_connection_close_forces_new_connection() {
    let backend = Backend::with_handler(|request| {
        ok(request).replacen("\r\n", "\r\nConnection: close\r\n", 1)
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for request in [GET, "POST /again HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", GET] {
        let response = client.request(request).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(!response.contains("Connection: close"), "the header is hop-by-hop: {response}");
    }
    assert_eq!(backend.connections(), 3);
}

#[tokio::test]
async fn reuse_can_be_disabled() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).reuse_backends = false;
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..3 {
        let response = client.request(GET).await;
        let (head, sent) = response.split_once("\r\n\r\n").unwrap();
        assert!(sent.contains("\r\nConnection: close\r\n"), "the backend must be notified: {sent}");
        assert!(!head.contains("Connection"), "{head}");
    }
    assert_eq!(backend.connections(), 3);
}

crate::support::http3_gateway::also_over_http3!(
    post_on_stale_connection_returns_502,
    backend_connection_close_forces_new_connection,
    reuse_can_be_disabled,
);
