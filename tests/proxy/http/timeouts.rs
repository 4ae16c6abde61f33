//! Each wait has its own timeout, and no timeout interrupts a transfer that is making progress.

use std::path::Path;
use std::time::Duration;

use tidegate::proxy::AccessLogFormat;

use super::bodies::answer_by_echo;
use super::counts::logged;
use super::*;
use crate::support::backend;

const SHORT: Duration = Duration::from_millis(100);
const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

async fn proxy_with(backend: SocketAddr, change: impl FnOnce(&mut RulePlan)) -> Proxy {
    let mut plan = http_plan(&[backend]);
    change(&mut plan);
    Proxy::of(plan).await
}

#[tokio::test]
async fn a_head_that_stops_halfway_gets_408_and_one_that_never_begins_a_silent_end() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.header_timeout = 3 * SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    assert!(client.ends().await);
    let mut client = Client::of(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHo").await;
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    // On a reused connection too, the header timeout starts at the first byte.
    let mut client = Client::of(&proxy).await;
    client.ask(GET).await;
    client.send("G").await;
    assert!(client.rest().await.starts_with("HTTP/1.1 408 "));
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn a_connection_that_rests_too_long_ends_in_silence() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.keep_alive = SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    assert!(!client.ask(GET).await.contains("Connection: close"));
    assert!(client.ends().await);
}

#[tokio::test]
async fn without_keep_alive_a_connection_carries_one_request() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.keep_alive = Duration::ZERO;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(&GET.repeat(2)).await;
    let answer = client.rest().await;
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    assert_eq!(answer.matches("HTTP/1.1 200 ").count(), 1, "{answer}");
}

#[tokio::test]
async fn a_backend_that_does_not_answer_in_time_becomes_504() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.first_byte_timeout = SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
    upstream.head().await;
    assert_eq!(upstream.rest().await, "", "the connection to it must not be used again");
}

#[tokio::test]
async fn an_interim_answer_gives_the_backend_its_time_anew() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.first_byte_timeout = 5 * SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    for _ in 0..8 {
        tokio::time::sleep(SHORT).await;
        upstream.send("HTTP/1.1 102 Processing\r\n\r\n").await;
        assert!(client.head().await.starts_with("HTTP/1.1 102 "));
    }
    upstream.send(&ok("done")).await;
    assert!(client.answer().await.ends_with("done"));
    client.send(GET).await;
    upstream.head().await;
    upstream.send("HTTP/1.1 102 Processing\r\n\r\n").await;
    client.head().await;
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interim_answers_without_end_do_not_outlast_the_whole_request() {
    let backend = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await.unwrap();
        let hints = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(1000);
        while stream.write_all(hints.as_bytes()).await.is_ok() {}
    })
    .await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.request_timeout = 3 * SHORT;
    })
    .await;
    for version in ["1.1", "1.0"] {
        let mut client = Client::of(&proxy).await;
        client.send(&GET.replace("1.1", version)).await;
        let mut last = Vec::new();
        let ended = async {
            while !String::from_utf8_lossy(&last).contains("HTTP/1.1 504 ") {
                let start = last.len().saturating_sub(100);
                last.drain(..start);
                assert!(client.0.read_buf(&mut last).await.unwrap() > 0, "HTTP/{version}");
            }
        };
        timeout(SOON, ended).await.expect("it goes on");
    }
}

#[tokio::test]
async fn a_client_that_stops_in_its_body_gets_408() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.first_byte_timeout = SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").await;
    let _upstream = backend.accept().await;
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
}

#[tokio::test]
async fn zero_is_no_timeout() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = Duration::ZERO;
        plan.http.as_mut().unwrap().options.first_byte_timeout = Duration::ZERO;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nha").await;
    client.until("ha").await;
    upstream.send("lf").await;
    client.until("lf").await;
}

#[tokio::test]
async fn no_timeout_ends_a_long_answer_that_moves_and_one_that_stands_still_is_cut() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = 10 * SHORT;
        let options = &mut plan.http.as_mut().unwrap().options;
        options.header_timeout = 5 * SHORT;
        options.first_byte_timeout = 10 * SHORT;
        options.keep_alive = SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n").await;
    client.head().await;
    let began = tokio::time::Instant::now();
    // Longer than each of the timeouts.
    while began.elapsed() < 13 * SHORT {
        upstream.send("x").await;
        client.until("x").await;
        tokio::time::sleep(SHORT / 2).await;
    }
    let cut = timeout(SOON, client.0.read(&mut [0])).await.expect("no end in time");
    assert!(cut.is_err(), "half an answer must not look whole");
}

#[tokio::test]
async fn a_request_may_have_an_end_that_holds_for_all_of_it() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.http.as_mut().unwrap().options.request_timeout = 2 * SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let _upstream = backend.accept().await;
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
}

#[tokio::test]
async fn no_end_of_a_request_is_one_of_its_websocket() {
    let backend = Played::new().await;
    let proxy = proxy_with(backend.address, |plan| {
        let options = &mut plan.http.as_mut().unwrap().options;
        (options.request_timeout, options.first_byte_timeout) = (2 * SHORT, 2 * SHORT);
        (options.header_timeout, options.keep_alive) = (2 * SHORT, 2 * SHORT);
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        .await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n").await;
    assert!(client.head().await.starts_with("HTTP/1.1 101 "));
    tokio::time::sleep(4 * SHORT).await;
    client.send("ping").await;
    upstream.until("ping").await;
    upstream.send("pong").await;
    client.until("pong").await;
}

/// The only line of the log of `proxy`.
fn only_line(proxy: Proxy, dir: &Path) -> serde_json::Value {
    drop(proxy);
    serde_json::from_str(&std::fs::read_to_string(dir.join("access.log")).unwrap()).unwrap()
}

/// Neither the proxy nor the backend buffers the whole body, so the client must read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_echo_to_a_client_that_reads_nothing_while_it_sends_is_cut_by_the_idle_timeout() {
    let backend = backend::Backend::start(answer_by_echo).await;
    let mut plan = http_plan(&[backend.address]);
    plan.idle_timeout = 5 * SHORT;
    plan.http.as_mut().unwrap().options.max_body = None;
    let dir = tempfile::tempdir().unwrap();
    let proxy = logged(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::of(&proxy).await;
    let length = 1 << 30;
    let fields = format!("Content-Length: {length}\r\nX-Length: {length}");
    client.send(&format!("POST / HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n")).await;
    let piece = vec![b'x'; 1 << 20];
    let sent = async { while client.0.write_all(&piece).await.is_ok() {} };
    timeout(SOON, sent).await.expect("nobody ends it");
    proxy.has_ended("idle_timeout", 1).await;
    let line = only_line(proxy, dir.path());
    assert_eq!((&line["status"], &line["reason"]), (&200.into(), &"idle_timeout".into()), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_takes_no_more_of_its_answer_is_cut_by_the_idle_timeout() {
    const LENGTH: u64 = 1 << 30;
    let backend = backend::Backend::start(|mut stream| async move {
        read_message(&mut stream).await.unwrap();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {LENGTH}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        while stream.write_all(&[b'x'; 64 * 1024]).await.is_ok() {}
    })
    .await;
    let mut plan = http_plan(&[backend.address]);
    plan.idle_timeout = 5 * SHORT;
    let dir = tempfile::tempdir().unwrap();
    let proxy = logged(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    client.head().await;
    proxy.has_ended("idle_timeout", 1).await;
    let mut rest = Vec::new();
    let read = timeout(SOON, client.0.read_to_end(&mut rest)).await.expect("no end in time");
    assert!(read.is_err(), "half an answer must not look whole");
    let line = only_line(proxy, dir.path());
    assert_eq!((&line["status"], &line["reason"]), (&200.into(), &"idle_timeout".into()), "{line}");
    assert!(line["bytes_down"].as_u64().unwrap() < LENGTH / 4, "{line}");
}

#[tokio::test]
async fn no_timeout_ends_a_request_that_trickles() {
    let backend = Backend::echo().await;
    let proxy = proxy_with(backend.address, |plan| {
        plan.idle_timeout = 4 * SHORT;
        let options = &mut plan.http.as_mut().unwrap().options;
        options.header_timeout = 4 * SHORT;
        options.first_byte_timeout = 8 * SHORT;
        options.keep_alive = 4 * SHORT;
    })
    .await;
    let mut client = Client::of(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 20\r\n\r\n").await;
    for _ in 0..20 {
        tokio::time::sleep(SHORT / 2).await;
        client.send("x").await;
    }
    assert!(client.answer().await.ends_with(&"x".repeat(20)));
}

#[tokio::test]
async fn the_end_of_a_whole_request_is_called_by_its_name() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.request_timeout = 3 * SHORT;
    let dir = tempfile::tempdir().unwrap();
    let proxy = logged(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n").await;
    client.head().await;
    let cut = timeout(SOON, client.0.read(&mut [0])).await.expect("no end in time");
    assert!(cut.is_err(), "half an answer must not look whole");
    proxy.has_ended("request_timeout", 1).await;
    assert_eq!(only_line(proxy, dir.path())["reason"], "request_timeout");
}
