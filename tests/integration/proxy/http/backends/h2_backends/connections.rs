//! Connection pooling and multiplexing for HTTP/2 backends.

use std::time::Duration;

use tidegate_base::health::{CheckKind, CheckPlan};
use tidegate_http::retry::RetryPlan;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn respects_backend_max_concurrent_streams() {
    let mut builder = Builder::new();
    builder.max_concurrent_streams(1);
    let barrier = Arc::new(tokio::sync::Barrier::new(20));
    let backend = H2Backend::start(builder, move |_, mut respond| {
        let barrier = Arc::clone(&barrier);
        async move {
            barrier.wait().await;
            respond_with(&mut respond, "hello");
        }
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    for _ in 0..3 {
        let responses = send_concurrently(&proxy, 20, GET).await;
        assert!(responses.iter().all(|response| response.ends_with("hello")), "{responses:?}");
    }
    // No request was rejected, and later rounds reused the connections of the first.
    assert_eq!(backend.requests(), 60);
    assert!((20..=40).contains(&backend.connections()), "{} connections", backend.connections());
}

#[tokio::test]
async fn opens_connection_per_request_without_reuse() {
    let backend = H2Backend::echo().await;
    let mut plan = h2_plan(&[backend.address]);
    options_mut(&mut plan).reuse_backends = false;
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for count in 1..4 {
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
        assert_eq!(backend.connections(), count);
    }
}

#[tokio::test]
async fn http1_only_backend_is_logged_as_http2_failure() {
    let backend = Backend::echo().await;
    let dir = tempfile::tempdir().unwrap();
    let format = tidegate_proxy::AccessLogFormat::Json;
    let proxy = crate::proxy::http::metrics::start_with_access_log(
        h2_plan(&[backend.address]),
        dir.path(),
        format,
    )
    .await;
    let response = Client::connect(&proxy).await.request(GET).await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(text.contains("\"backend_http2_failed\""), "{text}");
}

/// An HTTP/1.1 health check would never pass on this backend.
#[tokio::test]
async fn health_check_uses_http2() {
    let backend = H2Backend::echo().await;
    let mut plan = h2_plan(&[backend.address]);
    let kind = CheckKind::Http {
        path: "/healthy".to_owned(),
        host: Some("a.example".to_owned()),
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    plan.pool.check = CheckPlan {
        kind: Some(kind),
        interval: Duration::from_millis(20),
        timeout: TEST_TIMEOUT,
        ..CheckPlan::default()
    };
    let proxy = Proxy::start(plan).await;
    wait_until("three health checks have run", || backend.requests() >= 3).await;
    let snapshot = proxy.snapshot.current();
    let status = snapshot.rules[0].pool.snapshot();
    let message = format!("{:?}", status.backends);
    assert!(message.contains("status 200"), "{message}");
}

#[tokio::test]
async fn failed_response_is_retried_on_another_backend() {
    let failing = H2Backend::start(Builder::new(), |_, mut respond| async move {
        let head = Response::builder().status(503).body(()).unwrap();
        respond.send_response(head, true).unwrap();
    })
    .await;
    let healthy = H2Backend::echo().await;
    let mut plan = h2_plan(&[failing.address, healthy.address]);
    plan.pool.backends[1].backup = true;
    options_mut(&mut plan).retries = Some(Arc::new(RetryPlan::default()));
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..3 {
        let response = client.request(GET).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
    assert_eq!((failing.requests(), healthy.requests()), (3, 3));
}
