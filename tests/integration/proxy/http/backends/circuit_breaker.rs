//! Circuit breakers, as clients and backends see them.

use std::time::Duration;

use tidegate_base::health::BreakerPlan;

use crate::proxy::http::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const LONG: Duration = Duration::from_secs(3600);

/// Starts a proxy with a backend that responds with the status in the request path, and a backend
/// that always succeeds. Also returns the second backend and the first one's request count.
async fn start_with_breaker(breaker: BreakerPlan) -> (Proxy, Backend, Arc<AtomicUsize>) {
    let request_count = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&request_count);
    let failing = Backend::with_handler(move |request| {
        count.fetch_add(1, Ordering::SeqCst);
        let status = request.split([' ', '/']).nth(2).filter(|status| !status.is_empty());
        format!("HTTP/1.1 {} X\r\nContent-Length: 3\r\n\r\nbad", status.unwrap_or("200"))
    })
    .await;
    let healthy = Backend::with_handler(|_| ok("good")).await;
    let mut plan = http_plan(&[failing.address, healthy.address]);
    plan.pool.breaker = Some(breaker);
    (Proxy::start(plan).await, healthy, request_count)
}

#[tokio::test]
async fn circuit_opens_on_500_but_not_on_404() {
    let breaker = BreakerPlan { failures: 3, open_for: LONG, ..BreakerPlan::default() };
    for (status, expected_requests) in [("500", 3), ("404", 20)] {
        let (proxy, _healthy, request_count) = start_with_breaker(breaker).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..40 {
            client.request(&GET.replace("/ ", &format!("/{status} "))).await;
        }
        assert_eq!(request_count.load(Ordering::SeqCst), expected_requests, "{status}");
    }
}

#[tokio::test]
async fn truncated_responses_count_as_failures() {
    let request_count = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&request_count);
    let truncating = crate::support::backend::Backend::start(move |mut stream| {
        count.fetch_add(1, Ordering::SeqCst);
        async move {
            read_message(&mut stream).await;
            let partial_response = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc";
            stream.write_all(partial_response).await.unwrap();
        }
    })
    .await;
    let healthy = Backend::with_handler(|_| ok("good")).await;
    let mut plan = http_plan(&[truncating.address, healthy.address]);
    plan.pool.breaker = Some(BreakerPlan { failures: 3, open_for: LONG, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    for _ in 0..20 {
        let mut client = Client::connect(&proxy).await;
        client.send(&GET.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n")).await;
        // A client that is cut off has its connection reset.
        let _ = client.0.read_to_end(&mut Vec::new()).await;
    }
    assert_eq!(request_count.load(Ordering::SeqCst), 3);
    let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
    let errors: Vec<u64> = backends.iter().map(|backend| backend.requests.errors()).collect();
    assert_eq!(errors, [3, 0]);
}

/// After `open_for`, a backend with an open circuit must get a probe request, although the client
/// could keep using a pooled connection to the healthy backend.
#[tokio::test]
async fn probes_backend_despite_pooled_connections_to_another() {
    let open_for = Duration::from_millis(50);
    let breaker = BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() };
    let (proxy, _healthy, request_count) = start_with_breaker(breaker).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..4 {
        client.request(&GET.replace("/ ", "/500 ")).await;
    }
    let before = request_count.load(Ordering::SeqCst);
    let probed = timeout(TEST_TIMEOUT, async {
        while request_count.load(Ordering::SeqCst) == before {
            client.request(GET).await;
        }
    });
    assert!(probed.await.is_ok(), "no probe was sent");
}

/// Resets the client connection and waits for the backend connection to close.
async fn reset_client(client: Client, upstream: &mut Client) {
    socket2::SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    let end = timeout(TEST_TIMEOUT, upstream.0.read(&mut [0])).await.expect("no end in time");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn client_disconnects_do_not_count_as_failures() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.outlier.max_ejected = tidegate_base::common::Ratio::percent(100.0);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for: LONG, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    for _ in 0..3 {
        let mut client = Client::connect(&proxy).await;
        client.send(GET).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        reset_client(client, &mut upstream).await;
    }
    // A stalled response does not count as a failure either.
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n").await;
    client.read_head().await;
    reset_client(client, &mut upstream).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send(&ok("well")).await;
    assert!(client.read_response().await.ends_with("well"));
    // An error response does count.
    client.send(GET).await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n").await;
    assert!(
        client.read_response().await.starts_with("HTTP/1.1 500 "),
        "the backend's response is forwarded"
    );
    let response = client.request(GET).await;
    assert!(
        response.starts_with("HTTP/1.1 503 ") && response.contains("circuit_open"),
        "{response}"
    );
}

#[tokio::test]
async fn max_requests_rejects_immediately_without_opening_circuit() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    let max_requests = std::num::NonZeroU32::new(1);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, max_requests, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    let mut first = Client::connect(&proxy).await;
    first.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    let mut second = Client::connect(&proxy).await;
    for _ in 0..3 {
        let response = second.request(GET).await;
        assert!(
            response.starts_with("HTTP/1.1 503 ") && response.contains("max_requests"),
            "{response}"
        );
    }
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nfirst").await;
    assert!(first.read_response().await.ends_with("first"));
    // The first client receives its response shortly before its slot is released.
    let mut upstream = loop {
        second.send(GET).await;
        tokio::select! {
            upstream = backend.accept() => break upstream,
            rejected = second.read_response() => assert!(rejected.contains("max_requests"), "{rejected}"),
        }
    };
    upstream.read_head().await;
    upstream.send(&ok("second")).await;
    assert!(second.read_response().await.ends_with("second"));
}

crate::support::http3_gateway::also_over_http3!(
    circuit_opens_on_500_but_not_on_404,
    max_requests_rejects_immediately_without_opening_circuit,
    probes_backend_despite_pooled_connections_to_another,
    client_disconnects_do_not_count_as_failures,
);
