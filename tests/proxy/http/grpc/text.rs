//! The exact gRPC headers and trailers sent to clients and backends.

use std::time::Duration;

use tidegate::health::BreakerPlan;
use tidegate::http::grpc::GrpcStatus;
use tidegate::http::retry::RetryPlan;

use super::super::*;

const SHORT: Duration = Duration::from_millis(100);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\n\
                  Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\ngrpc-status: 0\r\n\r\n";

/// A call with one message and the given headers.
fn call(fields: &str) -> String {
    format!(
        "POST /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc+proto\r\n{fields}\
         Transfer-Encoding: chunked\r\nTE: trailers\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
    )
}

/// A trailers-only response, which carries the gRPC status in its headers.
fn refusal(status: GrpcStatus, fields: &str) -> String {
    let number = status.number();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\ngrpc-status: {number}\r\n{fields}\
         Content-Length: 0\r\n\r\n"
    )
}

/// Sends a call and returns the response, including trailers.
async fn ask(client: &mut Client, call: &str) -> String {
    client.send(call).await;
    let head = client.head().await;
    match head.contains("chunked") {
        true => head + &client.until("0\r\n").await + &client.until("\r\n\r\n").await,
        false => head,
    }
}

#[tokio::test]
async fn a_refusal_is_a_status_of_grpc_and_the_connection_stays() {
    let mut plan = http_plan(&[]);
    plan.http = Some(Default::default());
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = ask(&mut client, &call("")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        for line in ["Content-Type: application/grpc", "grpc-status: 12", "grpc-message: no_route"]
        {
            assert!(answer.contains(&format!("\r\n{line}\r\n")), "{line}: {answer}");
        }
        assert!(answer.contains("\r\nX-Request-Id: "), "{answer}");
    }
    let page = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(page.starts_with("HTTP/1.1 404 "), "{page}");
}

/// Returns whether a call is retried on a second backend after the first responds with `answer`.
async fn retried(answer: String, plan: RetryPlan) -> bool {
    let first = Backend::answering(move |_| answer.clone()).await;
    let second = Backend::answering(|request| {
        assert!(request.contains("\r\n3\r\nabc\r\n"), "the message is gone: {request}");
        OK.to_owned()
    })
    .await;
    let mut rule = http_plan(&[first.address, second.address]);
    rule.pool.backends[1].backup = true;
    rule.http.as_mut().unwrap().options.retries = Some(Arc::new(plan));
    let proxy = Proxy::of(rule).await;
    let answer = ask(&mut Client::of(&proxy).await, &call("")).await;
    answer.contains("grpc-status: 0\r\n")
}

#[tokio::test]
async fn a_call_goes_to_another_backend_for_the_statuses_that_are_named() {
    let named = || RetryPlan { grpc: vec![GrpcStatus::Unavailable], ..RetryPlan::default() };
    let unavailable = |fields| refusal(GrpcStatus::Unavailable, fields);
    assert!(retried(unavailable(""), named()).await);
    assert!(!retried(unavailable(""), RetryPlan::default()).await, "a call is a POST");
    assert!(!retried(refusal(GrpcStatus::Internal, ""), named()).await);
    assert!(retried(unavailable("grpc-retry-pushback-ms: 50\r\n"), named()).await);
    assert!(!retried(unavailable("grpc-retry-pushback-ms: -1\r\n"), named()).await);
    // The client has already received the headers when this status arrives.
    let late = OK.replace("grpc-status: 0", "grpc-status: 14");
    assert!(!retried(late, named()).await);
}

#[tokio::test]
async fn a_backend_is_judged_by_the_status_of_its_calls() {
    let breaker =
        BreakerPlan { failures: 3, open_for: Duration::from_secs(3600), ..BreakerPlan::default() };
    let late = |number| OK.replace("grpc-status: 0", &format!("grpc-status: {number}"));
    for (answer, reached) in [
        (refusal(GrpcStatus::Unavailable, ""), 3),
        (late(13), 3),
        (refusal(GrpcStatus::NotFound, ""), 10),
        (late(8), 10),
        (late(4), 3),
    ] {
        let asked = Arc::new(AtomicUsize::new(0));
        let (count, said) = (Arc::clone(&asked), answer.clone());
        let bad = Backend::answering(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            said.clone()
        })
        .await;
        let good = Backend::answering(|_| OK.to_owned()).await;
        let mut plan = http_plan(&[bad.address, good.address]);
        plan.pool.breaker = Some(breaker);
        let proxy = Proxy::of(plan).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..20 {
            ask(&mut client, &call("")).await;
        }
        assert_eq!(asked.load(Ordering::SeqCst), reached, "{answer}");
    }
}

#[tokio::test]
async fn a_calls_own_deadline_ends_it_and_no_other_one_does() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.first_byte_timeout = SHORT;
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let began = std::time::Instant::now();
    client.send(&call("grpc-timeout: 500m\r\n")).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.head().await.contains("\r\ngrpc-timeout: 500m\r\n"));
    let answer = client.head().await;
    assert!(began.elapsed() >= 5 * SHORT, "{:?}", began.elapsed());
    assert!(answer.contains("grpc-status: 4\r\ngrpc-message: grpc_timeout\r\n"), "{answer}");

    // Without `grpc-timeout`, the first-byte timeout applies once the request is complete.
    let mut client = Client::of(&proxy).await;
    let answer = ask(&mut client, &call("")).await;
    assert!(answer.contains("grpc-status: 4\r\ngrpc-message: first_byte_timeout"), "{answer}");
}

#[tokio::test]
async fn a_stream_without_a_deadline_rests_as_long_as_its_client_may_speak() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.first_byte_timeout = SHORT;
    plan.idle_timeout = 5 * SHORT;
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let began = std::time::Instant::now();
    client.send(call("").strip_suffix("0\r\n\r\n").unwrap()).await;
    let answer = client.head().await;
    assert!(began.elapsed() >= 5 * SHORT, "{:?}", began.elapsed());
    assert!(answer.contains("grpc-status: 4\r\ngrpc-message: body_timeout\r\n"), "{answer}");
}
