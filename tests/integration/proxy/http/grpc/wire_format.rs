//! The exact gRPC headers and trailers sent to clients and backends.

use std::time::Duration;

use tidegate_base::health::BreakerPlan;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::retry::RetryPlan;

use super::super::*;
use crate::support::wait_until;

const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
const OK_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\n\
                  Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\ngrpc-status: 0\r\n\r\n";

/// A call with one message and the given headers.
fn grpc_request(headers: &str) -> String {
    format!(
        "POST /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc+proto\r\n{headers}\
         Transfer-Encoding: chunked\r\nTE: trailers\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
    )
}

/// A trailers-only response, which carries the gRPC status in its headers.
fn trailers_only(status: GrpcStatus, headers: &str) -> String {
    let number = status.code();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\ngrpc-status: {number}\r\n{headers}\
         Content-Length: 0\r\n\r\n"
    )
}

/// Sends a call and returns the response, including trailers.
async fn send_call(client: &mut Client, call: &str) -> String {
    client.send(call).await;
    let head = client.read_head().await;
    match head.contains("chunked") {
        true => head + &client.read_until("0\r\n").await + &client.read_until("\r\n\r\n").await,
        false => head,
    }
}

#[tokio::test]
async fn local_error_is_grpc_status_and_keeps_connection() {
    let mut plan = http_plan(&[]);
    plan.http = Some(Default::default());
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = send_call(&mut client, &grpc_request("")).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        for line in ["Content-Type: application/grpc", "grpc-status: 12", "grpc-message: no_route"]
        {
            assert!(response.contains(&format!("\r\n{line}\r\n")), "{line}: {response}");
        }
        assert!(response.contains("\r\nX-Request-Id: "), "{response}");
    }
    let page = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(page.starts_with("HTTP/1.1 404 "), "{page}");
}

/// Returns whether a call is retried on a second backend after the first sends `response`.
async fn is_retried(response: String, plan: RetryPlan) -> bool {
    let first = Backend::with_handler(move |_| response.clone()).await;
    let second = Backend::with_handler(|request| {
        assert!(request.contains("\r\n3\r\nabc\r\n"), "the message was not replayed: {request}");
        OK_RESPONSE.to_owned()
    })
    .await;
    let mut rule = http_plan(&[first.address, second.address]);
    rule.pool.backends[1].backup = true;
    options_mut(&mut rule).retries = Some(Arc::new(plan));
    let proxy = Proxy::start(rule).await;
    let response = send_call(&mut Client::connect(&proxy).await, &grpc_request("")).await;
    response.contains("grpc-status: 0\r\n")
}

#[tokio::test]
async fn retries_call_only_on_configured_statuses() {
    let retry_unavailable =
        || RetryPlan { grpc: vec![GrpcStatus::Unavailable], ..RetryPlan::default() };
    let unavailable = |headers| trailers_only(GrpcStatus::Unavailable, headers);
    assert!(is_retried(unavailable(""), retry_unavailable()).await);
    assert!(!is_retried(unavailable(""), RetryPlan::default()).await, "a call is a POST");
    assert!(!is_retried(trailers_only(GrpcStatus::Internal, ""), retry_unavailable()).await);
    assert!(is_retried(unavailable("grpc-retry-pushback-ms: 50\r\n"), retry_unavailable()).await);
    assert!(!is_retried(unavailable("grpc-retry-pushback-ms: -1\r\n"), retry_unavailable()).await);
    // The client has already received the headers when this status arrives.
    let status_in_trailers = OK_RESPONSE.replace("grpc-status: 0", "grpc-status: 14");
    assert!(!is_retried(status_in_trailers, retry_unavailable()).await);
}

#[tokio::test]
async fn circuit_breaker_counts_grpc_statuses() {
    let breaker =
        BreakerPlan { failures: 3, open_for: Duration::from_secs(3600), ..BreakerPlan::default() };
    let with_trailer_status =
        |number| OK_RESPONSE.replace("grpc-status: 0", &format!("grpc-status: {number}"));
    for (response, expected_requests) in [
        (trailers_only(GrpcStatus::Unavailable, ""), 3),
        (with_trailer_status(13), 3),
        (trailers_only(GrpcStatus::NotFound, ""), 10),
        (with_trailer_status(8), 10),
        (with_trailer_status(4), 3),
    ] {
        let request_count = Arc::new(AtomicUsize::new(0));
        let (count, canned) = (Arc::clone(&request_count), response.clone());
        let failing = Backend::with_handler(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            canned.clone()
        })
        .await;
        let healthy = Backend::with_handler(|_| OK_RESPONSE.to_owned()).await;
        let mut plan = http_plan(&[failing.address, healthy.address]);
        plan.pool.breaker = Some(breaker);
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..20 {
            send_call(&mut client, &grpc_request("")).await;
        }
        assert_eq!(request_count.load(Ordering::SeqCst), expected_requests, "{response}");
    }
}

#[tokio::test]
async fn deadline_counts_against_a_backend_only_if_it_has_the_request() {
    for has_request in [false, true] {
        let backend = ManualBackend::new().await;
        let mut plan = http_plan(&[backend.address]);
        plan.pool.outlier.max_ejected = tidegate_base::common::Ratio::percent(100.0);
        let open_for = Duration::from_secs(3600);
        plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() });
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        let call = grpc_request("grpc-timeout: 60S\r\n");
        client
            .send(if has_request { &call } else { call.strip_suffix("0\r\n\r\n").unwrap() })
            .await;
        let mut upstream = backend.accept().await;
        upstream.read_until(if has_request { "abc\r\n0\r\n\r\n" } else { "abc" }).await;
        upstream.send(&trailers_only(GrpcStatus::DeadlineExceeded, "")).await;
        assert!(client.read_head().await.contains("grpc-status: 4\r\n"));
        // A worker sends the response before it records the result, and the next connection may
        // reach the other worker.
        let active = || proxy.snapshot.current().rules[0].pool.snapshot().backends[0].active;
        drop((client, upstream));
        wait_until("the first call has ended", || active() == 0).await;
        let next = grpc_request("grpc-timeout: 100m\r\n");
        let response = send_call(&mut Client::connect(&proxy).await, &next).await;
        assert_eq!(response.contains("circuit_open"), has_request, "{response}");
    }
}

#[tokio::test]
async fn grpc_timeout_replaces_first_byte_timeout() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).first_byte_timeout = SHORT_TIMEOUT;
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let started_at = std::time::Instant::now();
    client.send(&grpc_request("grpc-timeout: 500m\r\n")).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.contains("\r\ngrpc-timeout: 500m\r\n"));
    let response = client.read_head().await;
    assert!(started_at.elapsed() >= 5 * SHORT_TIMEOUT, "{:?}", started_at.elapsed());
    assert!(response.contains("grpc-status: 4\r\ngrpc-message: grpc_timeout\r\n"), "{response}");

    // Without `grpc-timeout`, the first-byte timeout applies once the request is complete.
    let mut client = Client::connect(&proxy).await;
    let response = send_call(&mut client, &grpc_request("")).await;
    assert!(response.contains("grpc-status: 4\r\ngrpc-message: first_byte_timeout"), "{response}");
}

#[tokio::test]
async fn open_stream_without_deadline_uses_idle_timeout() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).first_byte_timeout = SHORT_TIMEOUT;
    plan.idle_timeout = 5 * SHORT_TIMEOUT;
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let started_at = std::time::Instant::now();
    client.send(grpc_request("").strip_suffix("0\r\n\r\n").unwrap()).await;
    let response = client.read_head().await;
    assert!(started_at.elapsed() >= 5 * SHORT_TIMEOUT, "{:?}", started_at.elapsed());
    assert!(response.contains("grpc-status: 4\r\ngrpc-message: body_timeout\r\n"), "{response}");
}
