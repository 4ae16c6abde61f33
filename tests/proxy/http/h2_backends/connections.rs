//! Connection pooling and multiplexing for HTTP/2 backends.

use std::time::Duration;

use tidegate::health::{CheckKind, CheckPlan};
use tidegate::http::retry::RetryPlan;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_come_at_once_share_one_connection_of_each_worker() {
    let all = Arc::new(tokio::sync::Barrier::new(1000));
    let backend = H2Backend::start(Builder::new(), move |_, mut reply| {
        let all = Arc::clone(&all);
        async move {
            all.wait().await;
            answer_with(&mut reply, "hello");
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let answers = all_at_once(&proxy, 1000, GET).await;
    assert!(answers.iter().all(|answer| answer.ends_with("hello")));
    assert!(backend.connections() <= 2, "{} connections", backend.connections());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_gets_no_more_streams_on_a_connection_than_it_takes() {
    let mut builder = Builder::new();
    builder.max_concurrent_streams(1);
    let all = Arc::new(tokio::sync::Barrier::new(20));
    let backend = H2Backend::start(builder, move |_, mut reply| {
        let all = Arc::clone(&all);
        async move {
            all.wait().await;
            answer_with(&mut reply, "hello");
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    for _ in 0..3 {
        let answers = all_at_once(&proxy, 20, GET).await;
        assert!(answers.iter().all(|answer| answer.ends_with("hello")), "{answers:?}");
    }
    // No request was rejected, and later rounds reused the connections of the first.
    assert_eq!(backend.requests(), 60);
    assert!((20..=40).contains(&backend.connections()), "{} connections", backend.connections());
}

#[tokio::test]
async fn who_may_reuse_no_connection_gets_one_of_its_own() {
    let backend = H2Backend::echo().await;
    let mut plan = h2_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.reuse_backends = false;
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for count in 1..4 {
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
        assert_eq!(backend.connections(), count);
    }
}

#[tokio::test]
async fn a_backend_that_speaks_something_else_is_named_so() {
    let backend = Backend::echo().await;
    let dir = tempfile::tempdir().unwrap();
    let format = tidegate::proxy::AccessLogFormat::Json;
    let proxy = super::super::counts::logged(h2_plan(&[backend.address]), dir.path(), format).await;
    let answer = Client::of(&proxy).await.ask(GET).await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(text.contains("\"backend_http2_failed\""), "{text}");
}

/// An HTTP/1.1 health check would never pass on this backend.
#[tokio::test]
async fn a_check_speaks_as_requests_do() {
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
        timeout: SOON,
        ..CheckPlan::default()
    };
    let proxy = Proxy::of(plan).await;
    until("it is checked", || backend.requests() >= 3).await;
    let snapshot = proxy.snapshot.current();
    let status = snapshot.rules[0].pool.snapshot();
    let message = format!("{:?}", status.backends);
    assert!(message.contains("status 200"), "{message}");
}

#[tokio::test]
async fn a_failed_answer_leads_to_another_backend() {
    let failing = H2Backend::start(Builder::new(), |_, mut reply| async move {
        let head = Response::builder().status(503).body(()).unwrap();
        reply.send_response(head, true).unwrap();
    })
    .await;
    let good = H2Backend::echo().await;
    let mut plan = h2_plan(&[failing.address, good.address]);
    plan.pool.backends[1].backup = true;
    plan.http.as_mut().unwrap().options.retries = Some(Arc::new(RetryPlan::default()));
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..3 {
        let answer = client.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }
    assert_eq!((failing.requests(), good.requests()), (3, 3));
}
