//! Retries: which requests go to another backend, and what their clients get.

use std::time::{Duration, Instant};

use tidegate::health::BreakerPlan;
use tidegate::http::retry::{RetriedMethods, RetryPlan};
use tidegate::proxy::AccessLogFormat;
use tidegate::upstream::BackendState;
use tokio::net::TcpSocket;

use super::bodies::{answer_by_echo, echoed};
use super::counts::logged;
use super::*;
use crate::support::backend::{self, nobody};
use crate::support::{bytes, until};

const GET: &str = "GET /a HTTP/1.1\r\nHost: a\r\n\r\n";
const SHORT: Duration = Duration::from_millis(100);

/// A rule that tries the first backend before any of the others.
fn retrying(backends: &[SocketAddr], change: impl FnOnce(&mut RetryPlan)) -> RulePlan {
    let mut plan = http_plan(backends);
    plan.pool.backends.iter_mut().skip(1).for_each(|backend| backend.backup = true);
    let mut retries = RetryPlan::default();
    change(&mut retries);
    plan.http.as_mut().unwrap().options.retries = Some(Arc::new(retries));
    plan
}

fn with_defaults(_: &mut RetryPlan) {}

fn by_all_methods(plan: &mut RetryPlan) {
    plan.methods = RetriedMethods::All;
}

fn failure(status: u16, body: &str) -> String {
    ok(body).replacen("200 OK", &format!("{status} Failed"), 1)
}

/// Responds to every request with this error.
async fn failing(status: u16, body: &'static str) -> Backend {
    Backend::answering(move |_| failure(status, body)).await
}

fn put(framing: &str) -> String {
    format!("PUT /up HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n")
}

fn post(body: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn a_failed_answer_leads_to_another_backend_and_a_404_does_not() {
    for (status, retried) in [(502, true), (503, true), (504, true), (500, false), (404, false)] {
        let (first, second) = (failing(status, "first").await, Backend::echo().await);
        let proxy = Proxy::of(retrying(&[first.address, second.address], with_defaults)).await;
        let mut client = Client::of(&proxy).await;
        let answer = client.ask(GET).await;
        let expected = if retried { 200 } else { status };
        assert!(answer.starts_with(&format!("HTTP/1.1 {expected} ")), "{status}: {answer}");
        assert_eq!(second.connections(), usize::from(retried), "{status}");
        // The retry is counted once its response has started.
        until("it is counted", || proxy.stats.retries()[0].1 == u64::from(retried)).await;
    }
}

#[tokio::test]
async fn when_every_try_has_failed_the_client_gets_the_last_backends_own_answer() {
    let backends = [failing(503, "first").await, failing(503, "second").await];
    let plan = retrying(&backends.each_ref().map(|backend| backend.address), with_defaults);
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = client.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503 Failed\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\nsecond"), "{answer}");
    }
    until("both are counted", || {
        proxy.stats.retries() == [("ok", 0), ("failed", 2), ("no_budget", 0)]
    })
    .await;
}

/// The body is larger than any read-ahead buffer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_goes_on_where_it_was_when_no_later_backend_gives_one() {
    let long = "0123456789".repeat(100_000);
    let body = long.clone();
    let first = Backend::answering(move |_| failure(503, &body)).await;
    let silent = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await;
    })
    .await;
    let nonsense = Backend::answering(|_| "nonsense\r\n\r\n".to_owned()).await;
    for (second, reason) in [
        (nobody().await, "connect_failed"),
        (silent.address, "no_answer"),
        (nonsense.address, "bad_status"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let plan = retrying(&[first.address, second], with_defaults);
        let proxy = logged(plan, dir.path(), AccessLogFormat::Json).await;
        let answer = Client::of(&proxy).await.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503 Failed\r\n"), "{reason}: {answer}");
        assert!(answer.ends_with(&format!("\r\n\r\n{long}")), "{reason}: it is not whole");
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
        assert_eq!((&line["status"], &line["reason"]), (&503.into(), &reason.into()), "{line}");
        assert_eq!(line["attempts"], 2, "{line}");
        assert_eq!(line["backend"], first.address.to_string(), "{line}");
    }
}

#[tokio::test]
async fn what_a_backend_has_taken_is_repeated_only_by_methods_that_may_be() {
    let (first, second) = (failing(503, "first").await, Backend::echo().await);
    let backends = [first.address, second.address];
    let proxy = Proxy::of(retrying(&backends, with_defaults)).await;
    let answer = Client::of(&proxy).await.ask(&post("body")).await;
    assert!(answer.starts_with("HTTP/1.1 503 Failed\r\n") && answer.ends_with("first"), "{answer}");
    assert_eq!(second.connections(), 0);
    let proxy = Proxy::of(retrying(&backends, by_all_methods)).await;
    let answer = Client::of(&proxy).await.ask(&post("body")).await;
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with("\r\n\r\nbody"), "{answer}");
}

/// The proxy knows that the backend did not read the request only if the close arrived first, which
/// is the usual case.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_post_that_comes_to_a_closed_connection_goes_to_another_backend() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    let over = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let closing = std::thread::spawn({
        let over = Arc::clone(&over);
        move || {
            while !over.load(Ordering::Relaxed) {
                drop(listener.accept())
            }
        }
    });
    let second = Backend::echo().await;
    let proxy = Proxy::of(retrying(&[address, second.address], with_defaults)).await;
    let moved_on = timeout(SOON, async {
        while !Client::of(&proxy).await.ask(&post("body")).await.starts_with("HTTP/1.1 200 ") {}
    });
    let moved_on = moved_on.await;
    over.store(true, Ordering::Relaxed);
    closing.join().unwrap();
    assert!(moved_on.is_ok(), "it is never sent again");
}

#[tokio::test]
async fn a_body_that_comes_in_pieces_is_sent_again_whole() {
    let content = "0123456789".repeat(3000);
    let length = content.len();
    for (framing, body) in [
        (format!("Content-Length: {length}"), content.clone()),
        ("Transfer-Encoding: chunked".to_owned(), format!("{length:x}\r\n{content}\r\n0\r\n\r\n")),
    ] {
        // The first backend fails either during the body or after it.
        for early in [true, false] {
            let (first, second) = (Played::new().await, Backend::echo().await);
            let plan = retrying(&[first.address, second.address], with_defaults);
            let proxy = Proxy::of(plan).await;
            let mut client = Client::of(&proxy).await;
            client.send(&put(&framing)).await;
            let mut upstream = first.accept().await;
            upstream.head().await;
            client.send(&body[..10_000]).await;
            upstream.until(&body[9_000..10_000]).await;
            if early {
                upstream.send(&failure(503, "early")).await;
            }
            client.send(&body[10_000..]).await;
            if !early {
                upstream.until(&body[20_000..]).await;
            }
            let failed = early.then_some(upstream);
            let answer = client.answer().await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{framing}, early {early}: {answer}");
            assert!(answer.contains(&content), "{framing}, early {early}: it is not whole");
            // The bytes after the body are parsed as the next request.
            drop(failed);
            client.send(GET).await;
            let mut upstream = first.accept().await;
            assert!(upstream.head().await.starts_with("GET /a "), "{framing}, early {early}");
            upstream.send(&ok("next")).await;
            assert!(client.answer().await.ends_with("next"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_body_streams_and_is_not_sent_again_once_it_has_gone() {
    const LENGTH: usize = 1 << 20;
    let (first, second) = (Played::new().await, Backend::echo().await);
    let proxy = Proxy::of(retrying(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::of(&proxy).await;
    client.send(&put(&format!("Content-Length: {LENGTH}"))).await;
    let mut upstream = first.accept().await;
    upstream.head().await;
    let half = "x".repeat(LENGTH / 2);
    client.send(&half).await;
    upstream.until(&half).await;
    drop(upstream);
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    assert_eq!(second.connections(), 0);

    // A retry is still possible while the client is waiting for `100 Continue`.
    let (first, second) = (Played::new().await, Played::new().await);
    let proxy = Proxy::of(retrying(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::of(&proxy).await;
    client.send(&put(&format!("Content-Length: {LENGTH}\r\nExpect: 100-continue"))).await;
    let mut busy = first.accept().await;
    busy.head().await;
    busy.send(&failure(503, "busy")).await;
    let mut upstream = second.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 100 Continue\r\n\r\n").await;
    assert_eq!(client.head().await, "HTTP/1.1 100 Continue\r\n\r\n");
    let body = "y".repeat(LENGTH);
    let both = async { tokio::join!(client.send(&body), upstream.until(&body)) };
    timeout(SOON, both).await.expect("it stands still");
    upstream.send(&ok("done")).await;
    assert!(client.answer().await.ends_with("done"));
}

#[tokio::test]
async fn a_backend_that_is_slow_to_begin_is_left_for_another_one() {
    let (first, second) = (Played::new().await, Backend::echo().await);
    let quick = |plan: &mut RetryPlan| plan.per_try_timeout = SHORT;
    let proxy = Proxy::of(retrying(&[first.address, second.address], quick)).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = first.accept().await;
    upstream.head().await;
    assert!(client.answer().await.starts_with("HTTP/1.1 200 "));
    assert_eq!(upstream.rest().await, "", "its request was given up");

    // With no other usable backend, the proxy keeps waiting and does not resend the request.
    for others in [&[][..], &[nobody().await]] {
        let backends = [&[first.address][..], others].concat();
        let proxy = Proxy::of(retrying(&backends, quick)).await;
        let mut client = Client::of(&proxy).await;
        client.send(GET).await;
        let mut upstream = first.accept().await;
        upstream.head().await;
        tokio::time::sleep(5 * SHORT).await;
        upstream.send(&ok("late")).await;
        assert!(client.answer().await.ends_with("late"));
        // A response stream that has started is not interrupted either.
        client.send(GET).await;
        upstream.head().await;
        upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n").await;
        for byte in "stream".chars() {
            tokio::time::sleep(SHORT).await;
            upstream.send(&byte.to_string()).await;
        }
        assert!(client.answer().await.ends_with("stream"));
    }
}

#[tokio::test]
async fn the_only_backend_is_asked_again_behind_a_pause_while_it_restarts() {
    for request in [GET, &post("body")] {
        // Connections to a port that is bound but not listening are refused.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let proxy = Proxy::of(retrying(&[address], |plan| plan.attempts = 10)).await;
        let mut client = Client::of(&proxy).await;
        client.send(request).await;
        tokio::time::sleep(3 * SHORT).await;
        let listener = socket.listen(16).unwrap();
        let mut upstream = Client(timeout(SOON, listener.accept()).await.unwrap().unwrap().0);
        upstream.head().await;
        upstream.send(&ok("back")).await;
        assert!(client.answer().await.ends_with("back"));
    }
}

#[tokio::test]
async fn a_backend_that_says_when_to_come_again_is_not_asked_before() {
    for (told, tries) in [("", 3), ("Retry-After: 1\r\n", 1)] {
        let count = Arc::new(AtomicUsize::new(0));
        let requests = Arc::clone(&count);
        let backend = Backend::answering(move |_| {
            requests.fetch_add(1, Ordering::SeqCst);
            failure(503, "busy").replacen("\r\n", &format!("\r\n{told}"), 1)
        })
        .await;
        let proxy = Proxy::of(retrying(&[backend.address], |plan| plan.attempts = 3)).await;
        let answer = Client::of(&proxy).await.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503 ") && answer.ends_with("busy"), "{answer}");
        assert_eq!(count.load(Ordering::SeqCst), tries, "{told}");
        // The first connection returns to the pool once the second response has arrived.
        assert_eq!(backend.connections(), tries.min(2), "{told}");
    }
}

#[tokio::test]
async fn an_outage_is_multiplied_by_no_more_than_the_budget() {
    const REQUESTS: usize = 300;
    let count = Arc::new(AtomicUsize::new(0));
    let backend = || {
        let requests = Arc::clone(&count);
        Backend::answering(move |_| {
            requests.fetch_add(1, Ordering::SeqCst);
            failure(503, "own")
        })
    };
    let backends = [backend().await, backend().await];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let proxy = Proxy::of(retrying(&addresses, |plan| plan.attempts = 5)).await;
    let mut client = Client::of(&proxy).await;
    let began = Instant::now();
    for _ in 0..REQUESTS {
        let answer = client.ask(GET).await;
        assert!(answer.starts_with("HTTP/1.1 503 Failed") && answer.ends_with("own"), "{answer}");
    }
    let retries = count.load(Ordering::SeqCst) - REQUESTS;
    println!("{retries} retries of {REQUESTS} requests in {:?}", began.elapsed());
    let most = (REQUESTS / 5).max(30);
    assert!((REQUESTS / 10..=most).contains(&retries), "{retries} retries, {most} are allowed");
    assert!(proxy.stats.retries()[2].1 > 0, "{:?}", proxy.stats.retries());
}

#[tokio::test]
async fn one_deadline_holds_for_all_tries() {
    let mut plan = retrying(&[nobody().await], |plan| plan.attempts = 10);
    plan.http.as_mut().unwrap().options.request_timeout = 3 * SHORT;
    let began = Instant::now();
    let proxy = Proxy::of(plan).await;
    let answer = Client::of(&proxy).await.ask(GET).await;
    // The error from the attempts is more informative than a timeout.
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    assert!(answer.contains("connect_failed"), "{answer}");
    let took = began.elapsed();
    // Ten attempts would take at least four seconds.
    assert!((3 * SHORT..20 * SHORT).contains(&took), "{took:?}");
}

#[tokio::test]
async fn an_upgrade_goes_to_the_backend_that_takes_it() {
    let first = failing(503, "first").await;
    let second = Backend::answering(|request| match request.contains("Upgrade: websocket") {
        true => {
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
                .to_owned()
        }
        false => ok(request),
    })
    .await;
    let quick = |plan: &mut RetryPlan| plan.per_try_timeout = SHORT;
    let proxy = Proxy::of(retrying(&[first.address, second.address], quick)).await;
    let mut client = Client::of(&proxy).await;
    client
        .send("GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        .await;
    assert!(client.head().await.starts_with("HTTP/1.1 101 "));
    tokio::time::sleep(3 * SHORT).await;
    // The backend parses the tunneled bytes as another request, which proves that they arrived.
    assert!(client.ask("PING / HTTP/1.1\r\nHost: b\r\n\r\n").await.contains("PING / HTTP/1.1"));
}

/// Otherwise the backend would read the next request as the rest of the body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_whose_request_was_never_sent_whole_serves_no_other() {
    const LENGTH: usize = 1 << 20;
    let (first, second) = (Played::new().await, Played::new().await);
    let proxy = Proxy::of(retrying(&[first.address, second.address], with_defaults)).await;
    let mut client = Client::of(&proxy).await;
    client.send(&put(&format!("Content-Length: {LENGTH}"))).await;
    let mut busy = first.accept().await;
    busy.head().await;
    busy.send(&failure(503, "busy")).await;
    let mut upstream = second.accept().await;
    let half = "x".repeat(LENGTH / 2);
    client.send(&half).await;
    upstream.until(&half).await;
    drop(upstream);
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 503 Failed\r\n") && answer.ends_with("busy"), "{answer}");
    assert_eq!(busy.rest().await, "", "it got nothing more, and its connection has ended");
}

/// In a bidirectional stream, neither side waits for the other to finish.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_goes_both_ways_at_once_does_so_with_retries() {
    const LENGTH: usize = 300_000;
    let content = bytes(LENGTH, 1);
    let chunks = [format!("{LENGTH:x}\r\n").as_bytes(), &content, b"\r\n0\r\n\r\n"].concat();
    let backend = backend::Backend::start(answer_by_echo).await;
    let proxy = Proxy::of(retrying(&[backend.address], by_all_methods)).await;
    for (framing, body) in [
        (format!("Content-Length: {LENGTH}"), &content),
        ("Transfer-Encoding: chunked".to_owned(), &chunks),
    ] {
        echoed(proxy.connect().await, &framing, body).await;
    }
    // Each message gets a reply before the next is sent.
    let mut client = Client::of(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nX-Length: 10\r\nContent-Length: 10\r\n\r\n").await;
    client.head().await;
    for message in ["01234", "56789"] {
        client.send(message).await;
        assert_eq!(client.until(&message[4..]).await, message);
    }
}

/// Under least connections, a backend that refuses connections is always the next choice.
#[tokio::test]
async fn a_backend_that_refuses_connections_is_left_out_of_the_next_try() {
    let good = Backend::echo().await;
    for attempts in [1, 3] {
        let dead = [nobody().await, nobody().await, nobody().await];
        let mut plan = retrying(&[&dead[..], &[good.address]].concat(), |plan| plan.attempts = 4);
        plan.pool.connect_attempts = attempts;
        plan.pool.policy = tidegate::balance::Policy::LeastConnections;
        plan.pool.backends.iter_mut().for_each(|backend| backend.backup = false);
        let proxy = Proxy::of(plan).await;
        for _ in 0..8 {
            let answer = Client::of(&proxy).await.ask(&post("body")).await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{attempts}: {answer}");
        }
    }
}

#[tokio::test]
async fn a_restart_is_waited_for_also_while_the_circuit_of_another_backend_is_open() {
    let bad = failing(500, "bad").await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let backends = [bad.address, socket.local_addr().unwrap()];
    let mut plan = retrying(&backends, |plan| plan.attempts = 10);
    let open_for = Duration::from_secs(3600);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() });
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    assert!(client.ask(GET).await.ends_with("bad"), "its circuit opens by that");
    client.send(GET).await;
    tokio::time::sleep(3 * SHORT).await;
    let listener = socket.listen(16).unwrap();
    let mut upstream = Client(timeout(SOON, listener.accept()).await.unwrap().unwrap().0);
    upstream.head().await;
    upstream.send(&ok("back")).await;
    assert!(client.answer().await.ends_with("back"));
}

/// The circuit breaker has its own list of failure statuses. A 429 concerns only the client.
#[tokio::test]
async fn a_429_that_leads_to_another_backend_opens_no_circuit() {
    let (first, second) = (failing(429, "first").await, Backend::echo().await);
    let mut plan = retrying(&[first.address, second.address], |plan| {
        plan.statuses = vec![(429, 429)];
    });
    plan.pool.breaker = Some(BreakerPlan { failures: 1, ..BreakerPlan::default() });
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..9 {
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
    }
    let tries = || proxy.stats.retries()[0].1;
    until("each was sent to the first one before", || tries() == 9).await;
}

#[tokio::test]
async fn a_failed_answer_that_breaks_off_is_one_failure_of_its_backend() {
    let cutting = crate::support::backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await;
        let begun = b"HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\nabc";
        stream.write_all(begun).await.unwrap();
    })
    .await;
    let mut plan = retrying(&[cutting.address], |plan| plan.attempts = 1);
    plan.pool.outlier.failures = 2;
    plan.pool.outlier.max_ejected = tidegate::base::Ratio::percent(100.0);
    let proxy = Proxy::of(plan).await;
    for state in [BackendState::Up, BackendState::Ejected] {
        let mut client = Client::of(&proxy).await;
        client.send(GET).await;
        assert!(client.rest().await.ends_with("\r\n\r\nabc"));
        let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
        assert_eq!(backends[0].state, state);
    }
}

#[tokio::test]
async fn what_a_failed_try_took_is_no_wait() {
    let (first, second) = (Played::new().await, Backend::echo().await);
    let dir = tempfile::tempdir().unwrap();
    let plan = retrying(&[first.address, second.address], with_defaults);
    let proxy = logged(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = first.accept().await;
    upstream.head().await;
    tokio::time::sleep(5 * SHORT).await;
    upstream.send(&failure(503, "late")).await;
    assert!(client.answer().await.starts_with("HTTP/1.1 200 "));
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    let line: serde_json::Value = serde_json::from_str(text.trim()).unwrap();
    let ms = |field: &str| line[field].as_f64().unwrap();
    assert!(ms("first_byte_ms") >= 500.0 && ms("wait_ms") < 500.0, "{line}");
}
