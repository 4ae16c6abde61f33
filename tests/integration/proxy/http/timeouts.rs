//! Each wait has its own timeout, and no timeout interrupts a transfer that is making progress.

use std::path::Path;
use std::time::Duration;

use tidegate_proxy::AccessLogFormat;

use super::bodies::serve_streaming_echo;
use super::metrics::start_with_access_log;
use super::*;
use crate::support::backend;

const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// Starts an HTTP proxy for `backend`, after applying `change` to its rule.
async fn proxy_with(backend: SocketAddr, change: impl FnOnce(&mut RuleSpec)) -> Proxy {
    let mut plan = http_plan(&[backend]);
    change(&mut plan);
    Proxy::start(plan).await
}

#[tokio::test]
async fn header_timeout_returns_408_or_closes_silent_connection() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).header_timeout = 3 * SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    assert!(client.closes_cleanly().await);
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHo").await;
    let response = client.read_to_close().await;
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
    assert!(response.contains("Connection: close\r\n"), "{response}");
    // On a reused connection too, the header timeout starts at the first byte.
    let mut client = Client::connect(&proxy).await;
    client.request(GET).await;
    client.send("G").await;
    assert!(client.read_to_close().await.starts_with("HTTP/1.1 408 "));
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn keep_alive_timeout_closes_idle_connection() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).keep_alive = SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    assert!(!client.request(GET).await.contains("Connection: close"));
    assert!(client.closes_cleanly().await);
}

#[tokio::test]
async fn zero_keep_alive_allows_one_request() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).keep_alive = Duration::ZERO;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(&GET.repeat(2)).await;
    let response = client.read_to_close().await;
    assert!(response.contains("Connection: close\r\n"), "{response}");
    assert_eq!(response.matches("HTTP/1.1 200 ").count(), 1, "{response}");
}

#[tokio::test]
async fn first_byte_timeout_returns_504() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).first_byte_timeout = SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 504 "), "{response}");
    upstream.read_head().await;
    assert_eq!(upstream.read_to_close().await, "", "the backend connection must not be reused");
}

#[tokio::test]
async fn interim_response_restarts_first_byte_timeout() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).first_byte_timeout = 5 * SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    for _ in 0..8 {
        tokio::time::sleep(SHORT_TIMEOUT).await;
        upstream.send("HTTP/1.1 102 Processing\r\n\r\n").await;
        assert!(client.read_head().await.starts_with("HTTP/1.1 102 "));
    }
    upstream.send(&ok("done")).await;
    assert!(client.read_response().await.ends_with("done"));
    client.send(GET).await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 102 Processing\r\n\r\n").await;
    client.read_head().await;
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 504 "), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_timeout_ends_endless_interim_responses() {
    let backend = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await.unwrap();
        let hints = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(1000);
        while stream.write_all(hints.as_bytes()).await.is_ok() {}
    })
    .await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).request_timeout = 3 * SHORT_TIMEOUT;
    })
    .await;
    for version in ["1.1", "1.0"] {
        let mut client = Client::connect(&proxy).await;
        client.send(&GET.replace("1.1", version)).await;
        let mut tail = Vec::new();
        let read_until_504 = async {
            while !String::from_utf8_lossy(&tail).contains("HTTP/1.1 504 ") {
                let start = tail.len().saturating_sub(100);
                tail.drain(..start);
                assert!(client.0.read_buf(&mut tail).await.unwrap() > 0, "HTTP/{version}");
            }
        };
        timeout(TEST_TIMEOUT, read_until_504).await.expect("the request did not time out");
    }
}

#[tokio::test]
async fn stalled_request_body_returns_408() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).first_byte_timeout = SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").await;
    let _upstream = backend.accept().await;
    let response = client.read_to_close().await;
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
}

#[tokio::test]
async fn zero_disables_timeout() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = Duration::ZERO;
        options_mut(plan).first_byte_timeout = Duration::ZERO;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nha").await;
    client.read_until("ha").await;
    upstream.send("lf").await;
    client.read_until("lf").await;
}

#[tokio::test]
async fn slow_response_continues_until_it_stalls() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = 10 * SHORT_TIMEOUT;
        let options = options_mut(plan);
        options.header_timeout = 5 * SHORT_TIMEOUT;
        options.first_byte_timeout = 10 * SHORT_TIMEOUT;
        options.keep_alive = SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n").await;
    client.read_head().await;
    let started_at = tokio::time::Instant::now();
    // Longer than each of the timeouts.
    while started_at.elapsed() < 13 * SHORT_TIMEOUT {
        upstream.send("x").await;
        client.read_until("x").await;
        tokio::time::sleep(SHORT_TIMEOUT / 2).await;
    }
    let result = timeout(TEST_TIMEOUT, client.0.read(&mut [0])).await.expect("no end in time");
    assert!(result.is_err(), "a truncated response must not look complete");
}

#[tokio::test]
async fn request_timeout_returns_504() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        options_mut(plan).request_timeout = 2 * SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let _upstream = backend.accept().await;
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 504 "), "{response}");
}

#[tokio::test]
async fn request_timeouts_do_not_apply_to_websocket() {
    let backend = ManualBackend::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        let options = options_mut(plan);
        (options.request_timeout, options.first_byte_timeout) =
            (2 * SHORT_TIMEOUT, 2 * SHORT_TIMEOUT);
        (options.header_timeout, options.keep_alive) = (2 * SHORT_TIMEOUT, 2 * SHORT_TIMEOUT);
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        .await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n").await;
    assert!(client.read_head().await.starts_with("HTTP/1.1 101 "));
    tokio::time::sleep(4 * SHORT_TIMEOUT).await;
    client.send("ping").await;
    upstream.read_until("ping").await;
    upstream.send("pong").await;
    client.read_until("pong").await;
}

/// Stops `proxy` and returns the only line of its access log.
fn only_log_line(proxy: Proxy, dir: &Path) -> serde_json::Value {
    drop(proxy);
    serde_json::from_str(&std::fs::read_to_string(dir.join("access.log")).unwrap()).unwrap()
}

/// The client uploads without reading the echoed response, so both directions stall once the
/// buffers are full. The idle timeout must end the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_timeout_aborts_deadlocked_full_duplex_transfer() {
    let backend = backend::Backend::start(serve_streaming_echo).await;
    let mut plan = http_plan(&[backend.address]);
    plan.idle_timeout = 5 * SHORT_TIMEOUT;
    options_mut(&mut plan).max_body = None;
    let dir = tempfile::tempdir().unwrap();
    let proxy = start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::connect(&proxy).await;
    let length = 1 << 30;
    let headers = format!("Content-Length: {length}\r\nX-Length: {length}");
    client.send(&format!("POST / HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n")).await;
    let chunk = vec![b'x'; 1 << 20];
    let sent = async { while client.0.write_all(&chunk).await.is_ok() {} };
    timeout(TEST_TIMEOUT, sent).await.expect("the connection was not aborted");
    proxy.wait_for_outcome("idle_timeout", 1).await;
    let line = only_log_line(proxy, dir.path());
    assert_eq!((&line["status"], &line["reason"]), (&200.into(), &"idle_timeout".into()), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_timeout_aborts_client_that_stops_reading() {
    const LENGTH: u64 = 1 << 30;
    let backend = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await.unwrap();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {LENGTH}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        while stream.write_all(&[b'x'; 64 * 1024]).await.is_ok() {}
    })
    .await;
    let mut plan = http_plan(&[backend.address]);
    plan.idle_timeout = 5 * SHORT_TIMEOUT;
    let dir = tempfile::tempdir().unwrap();
    let proxy = start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    client.read_head().await;
    proxy.wait_for_outcome("idle_timeout", 1).await;
    let mut rest = Vec::new();
    let read =
        timeout(TEST_TIMEOUT, client.0.read_to_end(&mut rest)).await.expect("no end in time");
    assert!(read.is_err(), "a truncated response must not look complete");
    let line = only_log_line(proxy, dir.path());
    assert_eq!((&line["status"], &line["reason"]), (&200.into(), &"idle_timeout".into()), "{line}");
    assert!(line["bytes_down"].as_u64().unwrap() < LENGTH / 4, "{line}");
}

#[tokio::test]
async fn slow_request_body_does_not_time_out() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = 4 * SHORT_TIMEOUT;
        let options = options_mut(plan);
        options.header_timeout = 4 * SHORT_TIMEOUT;
        options.first_byte_timeout = 8 * SHORT_TIMEOUT;
        options.keep_alive = 4 * SHORT_TIMEOUT;
    })
    .await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 20\r\n\r\n").await;
    for _ in 0..20 {
        tokio::time::sleep(SHORT_TIMEOUT / 2).await;
        client.send("x").await;
    }
    assert!(client.read_response().await.ends_with(&"x".repeat(20)));
}

#[tokio::test]
async fn request_timeout_during_response_is_logged() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).request_timeout = 3 * SHORT_TIMEOUT;
    let dir = tempfile::tempdir().unwrap();
    let proxy = start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n").await;
    client.read_head().await;
    let result = timeout(TEST_TIMEOUT, client.0.read(&mut [0])).await.expect("no end in time");
    assert!(result.is_err(), "a truncated response must not look complete");
    proxy.wait_for_outcome("request_timeout", 1).await;
    assert_eq!(only_log_line(proxy, dir.path())["reason"], "request_timeout");
}

crate::support::http3_gateway::also_over_http3!(
    first_byte_timeout_returns_504,
    zero_disables_timeout,
    request_timeout_returns_504,
);
