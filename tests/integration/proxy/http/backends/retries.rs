//! Retries: which requests go to another backend, and which response the client receives.

use std::time::{Duration, Instant};

use tidegate_base::health::BreakerPlan;
use tidegate_http::retry::{RetryPlan, RetryableMethods};
use tidegate_proxy::AccessLogFormat;
use tidegate_proxy::upstream::BackendState;
use tokio::net::TcpSocket;

use crate::proxy::http::bodies::{assert_streaming_echo, serve_streaming_echo};
use crate::proxy::http::metrics::start_with_access_log;
use crate::proxy::http::*;
use crate::support::backend::{self, closed_address};
use crate::support::{random_bytes, wait_until};

const GET: &str = "GET /a HTTP/1.1\r\nHost: a\r\n\r\n";
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

/// A rule that tries the first backend before any of the others.
fn retry_rule(backends: &[SocketAddr], change: impl FnOnce(&mut RetryPlan)) -> RuleSpec {
    let mut plan = http_plan(backends);
    plan.pool.backends.iter_mut().skip(1).for_each(|backend| backend.backup = true);
    let mut retries = RetryPlan::default();
    change(&mut retries);
    options_mut(&mut plan).retries = Some(Arc::new(retries));
    plan
}

/// Leaves the retry settings at their defaults, as the `change` argument of `retry_rule`.
fn with_defaults(_: &mut RetryPlan) {}

fn with_all_methods(plan: &mut RetryPlan) {
    plan.methods = RetryableMethods::All;
}

fn error_response(status: u16, body: &str) -> String {
    ok(body).replacen("200 OK", &format!("{status} Failed"), 1)
}

/// Responds to every request with this error.
async fn failing_backend(status: u16, body: &'static str) -> Backend {
    Backend::with_handler(move |_| error_response(status, body)).await
}

fn put_head(framing: &str) -> String {
    format!("PUT /up HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n")
}

fn post_request(body: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn retries_502_503_504_but_not_500_or_404() {
    for (status, retried) in [(502, true), (503, true), (504, true), (500, false), (404, false)] {
        let (first, second) = (failing_backend(status, "first").await, Backend::echo().await);
        let proxy = Proxy::start(retry_rule(&[first.address, second.address], with_defaults)).await;
        let mut client = Client::connect(&proxy).await;
        let response = client.request(GET).await;
        let expected = if retried { 200 } else { status };
        assert!(response.starts_with(&format!("HTTP/1.1 {expected} ")), "{status}: {response}");
        assert_eq!(second.connections(), usize::from(retried), "{status}");
        // The retry is counted once its response has started.
        wait_until("the retry is counted", || proxy.stats.retries()[0].1 == u64::from(retried))
            .await;
    }
}

#[tokio::test]
async fn returns_last_backend_response_when_all_attempts_fail() {
    let backends = [failing_backend(503, "first").await, failing_backend(503, "second").await];
    let plan = retry_rule(&backends.each_ref().map(|backend| backend.address), with_defaults);
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = client.request(GET).await;
        assert!(response.starts_with("HTTP/1.1 503 Failed\r\n"), "{response}");
        assert!(response.ends_with("\r\n\r\nsecond"), "{response}");
    }
    wait_until("both are counted", || {
        proxy.stats.retries() == [("ok", 0), ("failed", 2), ("no_budget", 0)]
    })
    .await;
}

/// The first backend returns 503 and the retry gets no valid response, so the client must receive
/// that 503 in full. Its body is larger than any read-ahead buffer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returns_earlier_response_when_retry_gets_none() {
    let long = "0123456789".repeat(100_000);
    let body = long.clone();
    let first = Backend::with_handler(move |_| error_response(503, &body)).await;
    let silent = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await;
    })
    .await;
    let garbage = Backend::with_handler(|_| "nonsense\r\n\r\n".to_owned()).await;
    for (second, reason) in [
        (closed_address(), "connect_failed"),
        (silent.address, "no_answer"),
        (garbage.address, "bad_status"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let plan = retry_rule(&[first.address, second], with_defaults);
        let proxy = start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
        let response = Client::connect(&proxy).await.request(GET).await;
        assert!(response.starts_with("HTTP/1.1 503 Failed\r\n"), "{reason}: {response}");
        assert!(response.ends_with(&format!("\r\n\r\n{long}")), "{reason}: the body is truncated");
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
        assert_eq!((&line["status"], &line["reason"]), (&503.into(), &reason.into()), "{line}");
        assert_eq!(line["attempts"], 2, "{line}");
        assert_eq!(line["backend"], first.address.to_string(), "{line}");
    }
}

#[tokio::test]
async fn retries_post_only_if_all_methods_are_enabled() {
    let (first, second) = (failing_backend(503, "first").await, Backend::echo().await);
    let backends = [first.address, second.address];
    let proxy = Proxy::start(retry_rule(&backends, with_defaults)).await;
    let response = Client::connect(&proxy).await.request(&post_request("body")).await;
    assert!(
        response.starts_with("HTTP/1.1 503 Failed\r\n") && response.ends_with("first"),
        "{response}"
    );
    assert_eq!(second.connections(), 0);
    let proxy = Proxy::start(retry_rule(&backends, with_all_methods)).await;
    let response = Client::connect(&proxy).await.request(&post_request("body")).await;
    assert!(
        response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\nbody"),
        "{response}"
    );
}

/// A POST may be retried if the backend closed the connection without reading it. The proxy knows
/// this only if the close arrives before it sends the request, so the test repeats until then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_post_sent_to_closed_connection() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let backend_thread = std::thread::spawn({
        let stop = Arc::clone(&stop);
        move || {
            while !stop.load(Ordering::Relaxed) {
                drop(listener.accept())
            }
        }
    });
    let second = Backend::echo().await;
    let proxy = Proxy::start(retry_rule(&[address, second.address], with_defaults)).await;
    let retried = timeout(TEST_TIMEOUT, async {
        while !Client::connect(&proxy)
            .await
            .request(&post_request("body"))
            .await
            .starts_with("HTTP/1.1 200 ")
        {}
    });
    let retried = retried.await;
    stop.store(true, Ordering::Relaxed);
    backend_thread.join().unwrap();
    assert!(retried.is_ok(), "the request was never retried");
}

#[tokio::test]
async fn replays_fragmented_body_completely() {
    let content = "0123456789".repeat(3000);
    let length = content.len();
    for (framing, body) in [
        (format!("Content-Length: {length}"), content.clone()),
        ("Transfer-Encoding: chunked".to_owned(), format!("{length:x}\r\n{content}\r\n0\r\n\r\n")),
    ] {
        // The first backend fails either during the body or after it.
        for early in [true, false] {
            let (first, second) = (ManualBackend::new().await, Backend::echo().await);
            let plan = retry_rule(&[first.address, second.address], with_defaults);
            let proxy = Proxy::start(plan).await;
            let mut client = Client::connect(&proxy).await;
            client.send(&put_head(&framing)).await;
            let mut upstream = first.accept().await;
            upstream.read_head().await;
            client.send(&body[..10_000]).await;
            upstream.read_until(&body[9_000..10_000]).await;
            if early {
                upstream.send(&error_response(503, "early")).await;
            }
            client.send(&body[10_000..]).await;
            if !early {
                upstream.read_until(&body[20_000..]).await;
            }
            let failed = early.then_some(upstream);
            let response = client.read_response().await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{framing}, early {early}: {response}");
            assert!(response.contains(&content), "{framing}, early {early}: the body is truncated");
            // The bytes after the body are parsed as the next request.
            drop(failed);
            client.send(GET).await;
            let mut upstream = first.accept().await;
            assert!(upstream.read_head().await.starts_with("GET /a "), "{framing}, early {early}");
            upstream.send(&ok("next")).await;
            assert!(client.read_response().await.ends_with("next"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_body_is_not_retried_after_streaming_starts() {
    const LENGTH: usize = 1 << 20;
    let (first, second) = (ManualBackend::new().await, Backend::echo().await);
    let proxy = Proxy::start(retry_rule(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&put_head(&format!("Content-Length: {LENGTH}"))).await;
    let mut upstream = first.accept().await;
    upstream.read_head().await;
    let half = "x".repeat(LENGTH / 2);
    client.send(&half).await;
    upstream.read_until(&half).await;
    drop(upstream);
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    assert_eq!(second.connections(), 0);

    // A retry is still possible while the client is waiting for `100 Continue`.
    let (first, second) = (ManualBackend::new().await, ManualBackend::new().await);
    let proxy = Proxy::start(retry_rule(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&put_head(&format!("Content-Length: {LENGTH}\r\nExpect: 100-continue"))).await;
    let mut busy = first.accept().await;
    busy.read_head().await;
    busy.send(&error_response(503, "busy")).await;
    let mut upstream = second.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 100 Continue\r\n\r\n").await;
    assert_eq!(client.read_head().await, "HTTP/1.1 100 Continue\r\n\r\n");
    let body = "y".repeat(LENGTH);
    let both = async { tokio::join!(client.send(&body), upstream.read_until(&body)) };
    timeout(TEST_TIMEOUT, both).await.expect("the transfer stalled");
    upstream.send(&ok("done")).await;
    assert!(client.read_response().await.ends_with("done"));
}

#[tokio::test]
async fn per_try_timeout_retries_on_another_backend() {
    let (first, second) = (ManualBackend::new().await, Backend::echo().await);
    let with_short_timeout = |plan: &mut RetryPlan| plan.per_try_timeout = SHORT_TIMEOUT;
    let proxy =
        Proxy::start(retry_rule(&[first.address, second.address], with_short_timeout)).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = first.accept().await;
    upstream.read_head().await;
    assert!(client.read_response().await.starts_with("HTTP/1.1 200 "));
    assert_eq!(upstream.read_to_close().await, "", "the first attempt must be aborted");

    // With no other usable backend, the proxy keeps waiting and does not resend the request.
    for others in [&[][..], &[closed_address()]] {
        let backends = [&[first.address][..], others].concat();
        let proxy = Proxy::start(retry_rule(&backends, with_short_timeout)).await;
        let mut client = Client::connect(&proxy).await;
        client.send(GET).await;
        let mut upstream = first.accept().await;
        upstream.read_head().await;
        tokio::time::sleep(5 * SHORT_TIMEOUT).await;
        upstream.send(&ok("late")).await;
        assert!(client.read_response().await.ends_with("late"));
        // A response stream that has started is not interrupted either.
        client.send(GET).await;
        upstream.read_head().await;
        upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n").await;
        for byte in "stream".chars() {
            tokio::time::sleep(SHORT_TIMEOUT).await;
            upstream.send(&byte.to_string()).await;
        }
        assert!(client.read_response().await.ends_with("stream"));
    }
}

#[tokio::test]
async fn retries_single_backend_with_backoff_during_restart() {
    for request in [GET, &post_request("body")] {
        // Connections to a port that is bound but not listening are refused.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let proxy = Proxy::start(retry_rule(&[address], |plan| plan.attempts = 10)).await;
        let mut client = Client::connect(&proxy).await;
        client.send(request).await;
        tokio::time::sleep(3 * SHORT_TIMEOUT).await;
        let listener = socket.listen(16).unwrap();
        let mut upstream =
            Client(timeout(TEST_TIMEOUT, listener.accept()).await.unwrap().unwrap().0);
        upstream.read_head().await;
        upstream.send(&ok("back")).await;
        assert!(client.read_response().await.ends_with("back"));
    }
}

#[tokio::test]
async fn retry_after_prevents_retry_on_same_backend() {
    for (retry_after, attempts) in [("", 3), ("Retry-After: 1\r\n", 1)] {
        let count = Arc::new(AtomicUsize::new(0));
        let requests = Arc::clone(&count);
        let backend = Backend::with_handler(move |_| {
            requests.fetch_add(1, Ordering::SeqCst);
            error_response(503, "busy").replacen("\r\n", &format!("\r\n{retry_after}"), 1)
        })
        .await;
        let proxy = Proxy::start(retry_rule(&[backend.address], |plan| plan.attempts = 3)).await;
        let response = Client::connect(&proxy).await.request(GET).await;
        assert!(response.starts_with("HTTP/1.1 503 ") && response.ends_with("busy"), "{response}");
        assert_eq!(count.load(Ordering::SeqCst), attempts, "{retry_after}");
        // The first connection returns to the pool once the second response has arrived.
        assert_eq!(backend.connections(), attempts.min(2), "{retry_after}");
    }
}

#[tokio::test]
async fn retry_budget_limits_load_during_outage() {
    const REQUESTS: usize = 300;
    let count = Arc::new(AtomicUsize::new(0));
    let backend = || {
        let requests = Arc::clone(&count);
        Backend::with_handler(move |_| {
            requests.fetch_add(1, Ordering::SeqCst);
            error_response(503, "own")
        })
    };
    let backends = [backend().await, backend().await];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let proxy = Proxy::start(retry_rule(&addresses, |plan| plan.attempts = 5)).await;
    let mut client = Client::connect(&proxy).await;
    let started_at = Instant::now();
    for _ in 0..REQUESTS {
        let response = client.request(GET).await;
        assert!(
            response.starts_with("HTTP/1.1 503 Failed") && response.ends_with("own"),
            "{response}"
        );
    }
    let retries = count.load(Ordering::SeqCst) - REQUESTS;
    println!("{retries} retries of {REQUESTS} requests in {:?}", started_at.elapsed());
    // On a slow host, the requests span several windows of 9 to 10 s, which allow 30 retries each.
    let further_windows = started_at.elapsed().as_secs() as usize / 9;
    let max_retries =
        REQUESTS / 5 + if further_windows > 0 { 30 * (further_windows + 1) } else { 0 };
    assert!(
        (REQUESTS / 10..=max_retries).contains(&retries),
        "{retries} retries, {max_retries} are allowed"
    );
    assert!(proxy.stats.retries()[2].1 > 0, "{:?}", proxy.stats.retries());
}

#[tokio::test]
async fn request_timeout_covers_all_attempts() {
    let mut plan = retry_rule(&[closed_address()], |plan| plan.attempts = 10);
    options_mut(&mut plan).request_timeout = 3 * SHORT_TIMEOUT;
    let started_at = Instant::now();
    let proxy = Proxy::start(plan).await;
    let response = Client::connect(&proxy).await.request(GET).await;
    // The error from the attempts is more informative than a timeout.
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    assert!(response.contains("connect_failed"), "{response}");
    let elapsed = started_at.elapsed();
    assert!(elapsed >= 3 * SHORT_TIMEOUT, "{elapsed:?}");
    let attempts = proxy.snapshot.current().rules[0].pool.snapshot().backends[0].connect_failures;
    assert!(attempts < 10, "the timeout did not end the retries");
}

#[tokio::test]
async fn retries_upgrade_request() {
    let first = failing_backend(503, "first").await;
    let second = Backend::with_handler(|request| match request.contains("Upgrade: websocket") {
        true => {
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
                .to_owned()
        }
        false => ok(request),
    })
    .await;
    let with_short_timeout = |plan: &mut RetryPlan| plan.per_try_timeout = SHORT_TIMEOUT;
    let proxy =
        Proxy::start(retry_rule(&[first.address, second.address], with_short_timeout)).await;
    let mut client = Client::connect(&proxy).await;
    client
        .send("GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        .await;
    assert!(client.read_head().await.starts_with("HTTP/1.1 101 "));
    tokio::time::sleep(3 * SHORT_TIMEOUT).await;
    // The backend parses the tunneled bytes as another request, which proves that they arrived.
    assert!(client.request("PING / HTTP/1.1\r\nHost: b\r\n\r\n").await.contains("PING / HTTP/1.1"));
}

/// The backend responds before it has the full request body. Its connection must close, or the
/// backend would read the next request as the rest of that body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_with_incomplete_request_is_not_reused() {
    const LENGTH: usize = 1 << 20;
    let (first, second) = (ManualBackend::new().await, ManualBackend::new().await);
    let proxy = Proxy::start(retry_rule(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&put_head(&format!("Content-Length: {LENGTH}"))).await;
    let mut busy = first.accept().await;
    busy.read_head().await;
    busy.send(&error_response(503, "busy")).await;
    let mut upstream = second.accept().await;
    let half = "x".repeat(LENGTH / 2);
    client.send(&half).await;
    upstream.read_until(&half).await;
    drop(upstream);
    let response = client.read_to_close().await;
    assert!(
        response.starts_with("HTTP/1.1 503 Failed\r\n") && response.ends_with("busy"),
        "{response}"
    );
    assert_eq!(busy.read_to_close().await, "", "the connection must close with no more data");
}

/// In a bidirectional stream, neither side waits for the other to finish.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_duplex_works_with_retries_enabled() {
    const LENGTH: usize = 300_000;
    let content = random_bytes(LENGTH, 1);
    let chunks = [format!("{LENGTH:x}\r\n").as_bytes(), &content, b"\r\n0\r\n\r\n"].concat();
    let backend = backend::Backend::start(serve_streaming_echo).await;
    let proxy = Proxy::start(retry_rule(&[backend.address], with_all_methods)).await;
    for (framing, body) in [
        (format!("Content-Length: {LENGTH}"), &content),
        ("Transfer-Encoding: chunked".to_owned(), &chunks),
    ] {
        assert_streaming_echo(proxy.connect().await, &framing, body).await;
    }
    // Each message gets a reply before the next is sent.
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nX-Length: 10\r\nContent-Length: 10\r\n\r\n").await;
    client.read_head().await;
    for message in ["01234", "56789"] {
        client.send(message).await;
        assert_eq!(client.read_until(&message[4..]).await, message);
    }
}

/// Under least connections, a backend that refuses connections is always the next choice.
#[tokio::test]
async fn retry_skips_backends_that_refused_connection() {
    let healthy = Backend::echo().await;
    for attempts in [1, 3] {
        let dead = [closed_address(), closed_address(), closed_address()];
        let mut plan =
            retry_rule(&[&dead[..], &[healthy.address]].concat(), |plan| plan.attempts = 4);
        plan.pool.connect_attempts = attempts;
        plan.pool.policy = tidegate_base::balance::Policy::LeastConnections;
        plan.pool.backends.iter_mut().for_each(|backend| backend.backup = false);
        let proxy = Proxy::start(plan).await;
        for _ in 0..8 {
            let response = Client::connect(&proxy).await.request(&post_request("body")).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{attempts}: {response}");
        }
    }
}

#[tokio::test]
async fn retries_restarting_backend_while_other_circuit_is_open() {
    let failing = failing_backend(500, "bad").await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let backends = [failing.address, socket.local_addr().unwrap()];
    let mut plan = retry_rule(&backends, |plan| plan.attempts = 10);
    let open_for = Duration::from_secs(3600);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    assert!(client.request(GET).await.ends_with("bad"), "this response opens the circuit");
    client.send(GET).await;
    tokio::time::sleep(3 * SHORT_TIMEOUT).await;
    let listener = socket.listen(16).unwrap();
    let mut upstream = Client(timeout(TEST_TIMEOUT, listener.accept()).await.unwrap().unwrap().0);
    upstream.read_head().await;
    upstream.send(&ok("back")).await;
    assert!(client.read_response().await.ends_with("back"));
}

/// The circuit breaker has its own list of failure statuses. A 429 concerns only the client.
#[tokio::test]
async fn retried_429_does_not_open_circuit() {
    let (first, second) = (failing_backend(429, "first").await, Backend::echo().await);
    let mut plan = retry_rule(&[first.address, second.address], |plan| {
        plan.statuses = vec![(429, 429)];
    });
    plan.pool.breaker = Some(BreakerPlan { failures: 1, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..9 {
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    }
    let successful_retries = || proxy.stats.retries()[0].1;
    wait_until("every request tried the first backend", || successful_retries() == 9).await;
}

#[tokio::test]
async fn truncated_error_response_counts_as_one_failure() {
    let truncating = crate::support::backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await;
        let partial_response = b"HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\nabc";
        stream.write_all(partial_response).await.unwrap();
    })
    .await;
    let mut plan = retry_rule(&[truncating.address], |plan| plan.attempts = 1);
    plan.pool.outlier.failures = 2;
    plan.pool.outlier.max_ejected = tidegate_base::common::Ratio::percent(100.0);
    let proxy = Proxy::start(plan).await;
    for state in [BackendState::Up, BackendState::Ejected] {
        let mut client = Client::connect(&proxy).await;
        client.send(GET).await;
        assert!(client.read_to_close().await.ends_with("\r\n\r\nabc"));
        let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
        assert_eq!(backends[0].state, state);
    }
}

#[tokio::test]
async fn failed_attempt_is_not_logged_as_wait_time() {
    let (first, second) = (ManualBackend::new().await, Backend::echo().await);
    let dir = tempfile::tempdir().unwrap();
    let plan = retry_rule(&[first.address, second.address], with_defaults);
    let proxy = start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = first.accept().await;
    upstream.read_head().await;
    tokio::time::sleep(5 * SHORT_TIMEOUT).await;
    upstream.send(&error_response(503, "late")).await;
    assert!(client.read_response().await.starts_with("HTTP/1.1 200 "));
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
    let ms = |field: &str| line[field].as_f64().unwrap();
    assert!(ms("first_byte_ms") >= 500.0 && ms("wait_ms") < 500.0, "{line}");
}

crate::support::http3_gateway::also_over_http3!(
    retries_502_503_504_but_not_500_or_404,
    retry_after_prevents_retry_on_same_backend,
    retries_single_backend_with_backoff_during_restart,
    retry_skips_backends_that_refused_connection,
    retried_429_does_not_open_circuit,
);
