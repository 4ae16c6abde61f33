//! Circuit breakers, as clients and backends see them.

use std::time::Duration;

use tidegate::health::BreakerPlan;

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const LONG: Duration = Duration::from_secs(3600);

/// Starts a backend whose response depends on the path, and a backend that always succeeds.
async fn pair(breaker: BreakerPlan) -> (Proxy, Backend, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let bad = Backend::answering(move |request| {
        count.fetch_add(1, Ordering::SeqCst);
        let status = request.split([' ', '/']).nth(2).filter(|status| !status.is_empty());
        format!("HTTP/1.1 {} X\r\nContent-Length: 3\r\n\r\nbad", status.unwrap_or("200"))
    })
    .await;
    let good = Backend::answering(|_| ok("good")).await;
    let mut plan = http_plan(&[bad.address, good.address]);
    plan.pool.breaker = Some(breaker);
    (Proxy::of(plan).await, good, asked)
}

#[tokio::test]
async fn a_backend_that_answers_with_errors_gets_no_more_requests_and_one_with_404_does() {
    let breaker = BreakerPlan { failures: 3, open_for: LONG, ..BreakerPlan::default() };
    for (status, reached) in [("500", 3), ("404", 20)] {
        let (proxy, _good, asked) = pair(breaker).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..40 {
            client.ask(&GET.replace("/ ", &format!("/{status} "))).await;
        }
        assert_eq!(asked.load(Ordering::SeqCst), reached, "{status}");
    }
}

#[tokio::test]
async fn a_backend_that_breaks_off_its_answers_has_failed_them() {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let cutting = crate::support::backend::Backend::start(move |mut stream| {
        count.fetch_add(1, Ordering::SeqCst);
        async move {
            read_message(&mut stream).await;
            let begun = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc";
            stream.write_all(begun).await.unwrap();
        }
    })
    .await;
    let good = Backend::answering(|_| ok("good")).await;
    let mut plan = http_plan(&[cutting.address, good.address]);
    plan.pool.breaker = Some(BreakerPlan { failures: 3, open_for: LONG, ..BreakerPlan::default() });
    let proxy = Proxy::of(plan).await;
    for _ in 0..20 {
        let mut client = Client::of(&proxy).await;
        client.send(&GET.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n")).await;
        // A client that is cut off has its connection reset.
        let _ = client.0.read_to_end(&mut Vec::new()).await;
    }
    assert_eq!(asked.load(Ordering::SeqCst), 3);
    let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
    let errors: Vec<u64> = backends.iter().map(|backend| backend.requests.errors()).collect();
    assert_eq!(errors, [3, 0]);
}

#[tokio::test]
async fn a_backend_is_probed_although_connections_to_another_are_at_hand() {
    let open_for = Duration::from_millis(50);
    let breaker = BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() };
    let (proxy, _good, asked) = pair(breaker).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..4 {
        client.ask(&GET.replace("/ ", "/500 ")).await;
    }
    let before = asked.load(Ordering::SeqCst);
    let probed = timeout(SOON, async {
        while asked.load(Ordering::SeqCst) == before {
            client.ask(GET).await;
        }
    });
    assert!(probed.await.is_ok(), "no request is the probe");
}

/// Resets the client connection and waits for the backend connection to close.
async fn leave(client: Client, upstream: &mut Client) {
    socket2::SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    let end = timeout(SOON, upstream.0.read(&mut [0])).await.expect("no end in time");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn clients_that_go_away_say_nothing_about_a_backend() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.outlier.max_ejected = tidegate::base::Ratio::percent(100.0);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for: LONG, ..BreakerPlan::default() });
    let proxy = Proxy::of(plan).await;
    for _ in 0..3 {
        let mut client = Client::of(&proxy).await;
        client.send(GET).await;
        let mut upstream = backend.accept().await;
        upstream.head().await;
        leave(client, &mut upstream).await;
    }
    // A stalled response does not count as a failure either.
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n").await;
    client.head().await;
    leave(client, &mut upstream).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send(&ok("well")).await;
    assert!(client.answer().await.ends_with("well"));
    // An error response does count.
    client.send(GET).await;
    upstream.head().await;
    upstream.send("HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n").await;
    assert!(client.answer().await.starts_with("HTTP/1.1 500 "), "the backend's own answer");
    let answer = client.ask(GET).await;
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("circuit_open"), "{answer}");
}

#[tokio::test]
async fn requests_beyond_the_limit_are_refused_at_once_and_blame_no_backend() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    let max_requests = std::num::NonZeroU32::new(1);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, max_requests, ..BreakerPlan::default() });
    let proxy = Proxy::of(plan).await;
    let mut first = Client::of(&proxy).await;
    first.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    let mut second = Client::of(&proxy).await;
    for _ in 0..3 {
        let answer = second.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("max_requests"), "{answer}");
    }
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nfirst").await;
    assert!(first.answer().await.ends_with("first"));
    // The first client receives its response shortly before its slot is released.
    let mut upstream = loop {
        second.send(GET).await;
        tokio::select! {
            upstream = backend.accept() => break upstream,
            refused = second.answer() => assert!(refused.contains("max_requests"), "{refused}"),
        }
    };
    upstream.head().await;
    upstream.send(&ok("second")).await;
    assert!(second.answer().await.ends_with("second"));
}
