//! Request and response bodies with every kind of framing, including full duplex.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use tidegate_limits::{BandwidthPlan, Rates};
use tidegate_net::tls::Trust;
use tidegate_proxy::plan::http_plan::{Group, RouteAction, RouteMatch, RoutePlan};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, split};

use super::limits::fixed_route;
use super::*;
use crate::support::tls::{self, TestCa};
use crate::support::{backend, random_bytes};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn forwards_content_length_and_chunked_bodies() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let long = "0123456789".repeat(30_000);
    for body in ["x", &long] {
        let length = body.len();
        let sent = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        let response = client.request(&sent).await;
        assert!(response.ends_with(body), "{length}");
        let sent = format!(
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
             {length:x};ext=1\r\n{body}\r\n0\r\n\r\n"
        );
        let response = client.request(&sent).await;
        assert!(
            response.ends_with(&format!("\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n")),
            "{length}"
        );
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn forwards_close_delimited_response() {
    let backend = Backend::with_handler(|_| {
        "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nto the end".to_owned()
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut response = String::new();
    timeout(TEST_TIMEOUT, client.0.read_to_string(&mut response)).await.unwrap().unwrap();
    assert!(response.ends_with("\r\n\r\nto the end"), "{response}");
}

/// The backend closes the connection partway through a body. The client must be able to tell,
/// either from the framing or from a TCP reset.
#[tokio::test]
async fn truncated_response_is_forwarded_and_detectable() {
    const SENT: usize = 2 << 20;
    for (framing, version, closes_cleanly) in [
        ("Content-Length: 9000000\r\n\r\n", "1.1", true),
        ("Content-Length: 9000000\r\n\r\n", "1.0", true),
        ("Transfer-Encoding: chunked\r\n\r\n900000\r\n", "1.1", true),
        // Only a reset can signal truncation here.
        ("Transfer-Encoding: chunked\r\n\r\n900000\r\n", "1.0", false),
    ] {
        let backend = Backend::with_handler(move |_| {
            format!("HTTP/1.1 200 OK\r\nConnection: close\r\n{framing}{}", "x".repeat(SENT))
        })
        .await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&format!("GET / HTTP/{version}\r\nHost: a\r\n\r\n")).await;
        let mut response = Vec::new();
        let read = timeout(TEST_TIMEOUT, client.0.read_to_end(&mut response)).await.unwrap();
        assert_eq!(read.is_ok(), closes_cleanly, "{framing:?} {version}: {read:?}");
        let received = response.iter().filter(|byte| **byte == b'x').count();
        assert!(received == SENT || !closes_cleanly, "{framing:?} {version}: {received}");
    }
}

#[tokio::test]
async fn upgraded_connection_relays_both_directions() {
    let backend = Backend::with_handler(|request| match request.contains("Upgrade: websocket") {
        true => "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello"
            .to_owned(),
        false => ok(request),
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let head = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let response = client.request(head).await;
    assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
    let mut hello = [0; 5];
    timeout(TEST_TIMEOUT, client.0.read_exact(&mut hello)).await.unwrap().unwrap();
    assert_eq!(&hello, b"hello");
    // The backend parses the tunneled bytes as another request, which proves that they arrived.
    client.send("PING / HTTP/1.1\r\nHost: b\r\n\r\n").await;
    assert!(client.read_response().await.contains("PING / HTTP/1.1\r\nHost: b\r\n\r\n"));
}

#[tokio::test]
async fn backend_may_only_switch_to_offered_protocol() {
    let backend = Backend::with_handler(|request| {
        let chosen = request.split([' ', '/']).nth(2).unwrap();
        format!("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n{chosen}\r\n\r\n")
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let offers = "Connection: upgrade\r\nUpgrade: a, WebSocket\r\n";
    for (headers, chosen, is_allowed) in [
        (offers, "Upgrade:websocket", true),
        (offers, "Upgrade:a", true),
        (offers, "Upgrade:b", false),
        (offers, "Upgrade:a,b", false),
        (offers, "Upgrade:h2c", false),
        (offers, "X:a", false),
        ("Upgrade: a\r\n", "Upgrade:a", false),
        ("", "Upgrade:a", false),
    ] {
        let mut client = Client::connect(&proxy).await;
        let response =
            client.request(&format!("GET /{chosen} HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
        let status = if is_allowed { "101" } else { "502" };
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{chosen}: {response}");
        assert_eq!(response.contains("switch_not_asked_for"), !is_allowed, "{chosen}: {response}");
    }
}

/// Responds to each request immediately and echoes its body as it arrives.
pub(super) async fn serve_streaming_echo(stream: impl AsyncRead + AsyncWrite) {
    let (read, mut write) = split(stream);
    let mut read = BufReader::new(read);
    loop {
        let (mut framing, mut length, mut line) = (String::new(), 0, String::new());
        while line != "\r\n" {
            line.clear();
            if !matches!(read.read_line(&mut line).await, Ok(1..)) {
                return;
            }
            match line.to_lowercase().split_once(": ") {
                Some(("content-length" | "transfer-encoding", _)) => framing = line.clone(),
                Some(("x-length", value)) => length = value.trim().parse().unwrap(),
                _ => {}
            }
        }
        let head = format!("HTTP/1.1 200 OK\r\n{framing}\r\n");
        if write.write_all(head.as_bytes()).await.is_err()
            || tokio::io::copy_buf(&mut (&mut read).take(length), &mut write).await.is_err()
            || write.flush().await.is_err()
        {
            return;
        }
    }
}

/// Sends `body` while reading the response, and asserts that the two match.
pub(super) async fn assert_streaming_echo(
    stream: impl AsyncRead + AsyncWrite,
    framing: &str,
    body: &[u8],
) {
    let (read, mut write) = split(stream);
    let length = body.len();
    let head = format!("POST / HTTP/1.1\r\nHost: a\r\nX-Length: {length}\r\n{framing}\r\n\r\n");
    let sending = async {
        write.write_all(head.as_bytes()).await.unwrap();
        write.write_all(body).await.unwrap();
        write.flush().await.unwrap();
    };
    let reading = async {
        let mut read = BufReader::new(read);
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            read.read_line(&mut line).await.unwrap();
        }
        let mut received = vec![0; length];
        read.read_exact(&mut received).await.unwrap();
        received
    };
    let both = async { tokio::join!(sending, reading).1 };
    let received = timeout(TEST_TIMEOUT, both)
        .await
        .unwrap_or_else(|_| panic!("{framing}: the transfer stalled"));
    assert!(received == body, "{framing}: the echoed body differs");
}

/// The body is larger than the socket buffers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_full_duplex_body() {
    let content = random_bytes(64 * MIB, 1);
    let mut chunks = Vec::new();
    for chunk in content[..16 * MIB].chunks(100_000) {
        chunks.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        chunks.extend_from_slice(chunk);
        chunks.extend_from_slice(b"\r\n");
    }
    chunks.extend_from_slice(b"0\r\n\r\n");
    let length = format!("Content-Length: {}", content.len());
    let bodies = [(&*length, &content), ("Transfer-Encoding: chunked", &chunks)];

    let backend = backend::Backend::start(serve_streaming_echo).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    for (framing, body) in bodies {
        assert_streaming_echo(proxy.connect().await, framing, body).await;
    }

    let ca = TestCa::new();
    let cert = ca.issue(&["a"]);
    let backend =
        tls::backend(ca.server_config(rustls::ALL_VERSIONS, &cert), serve_streaming_echo).await;
    let mut plan = http_plan(&[backend.address]);
    plan.tls = Some(tls::terminating_tls(tls::terminate_plan(&[&cert])));
    let originate = tls::originate_plan(Trust::Roots(ca.roots()), "a");
    plan.pool.backends[0].tls = Some(Arc::new(originate));
    let proxy = Proxy::start(plan).await;
    let config = Arc::new(ca.client_config(rustls::ALL_VERSIONS, None));
    for (framing, body) in bodies {
        let stream = tls::connect(&config, proxy.address, "a").await.unwrap();
        assert_streaming_echo(stream, framing, body).await;
    }
}

/// [`BODY_COUNT`] bodies of this length on one connection take one second at [`RATE`].
const BODY_LEN: usize = 1000;
const BODY_COUNT: usize = 50;
const RATE: u64 = (BODY_LEN * BODY_COUNT) as u64;

/// Measures how long [`BODY_COUNT`] sequential small bodies take.
async fn time_small_bodies(plan: RuleSpec, upload: bool, reconnect: bool) -> Duration {
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let started_at = Instant::now();
    for _ in 0..BODY_COUNT {
        if reconnect {
            client = Client::connect(&proxy).await;
        }
        let (path, body_len) = if upload { ("up", BODY_LEN) } else { ("down", 0) };
        let head =
            format!("POST /{path} HTTP/1.1\r\nHost: a\r\nContent-Length: {body_len}\r\n\r\n");
        let response = client.request(&(head + &"x".repeat(body_len))).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
    started_at.elapsed()
}

/// Fifty 1,000-byte bodies at 50,000 bytes per second must take about 1 s, whether the bandwidth
/// limit is on the rule, the route or the backend.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bandwidth_limit_applies_to_many_small_bodies() {
    let backend = Backend::with_handler(|request| match request.starts_with("POST /up ") {
        true => ok(""),
        false => ok(&"x".repeat(BODY_LEN)),
    })
    .await;
    let mut runs = Vec::new();
    for upload in [true, false] {
        let rate = NonZeroU64::new(RATE);
        let rates = match upload {
            true => Rates { upload: rate, download: None },
            false => Rates { upload: None, download: rate },
        };
        let bandwidth = BandwidthPlan { client: rates, ..BandwidthPlan::default() };
        let unlimited = http_plan(&[backend.address]);
        let rule_limited = RuleSpec { bandwidth, ..unlimited.clone() };
        let mut backend_limited = unlimited.clone();
        backend_limited.pool.bandwidth = rates;
        let mut route_limited = unlimited;
        let action = RouteAction::Forward(vec![Group {
            weight: 1,
            pool: Arc::new(route_limited.pool.clone()),
        }]);
        let route =
            RoutePlan { action, matches: RouteMatch::default(), bandwidth, ..fixed_route() };
        route_limited.http.as_mut().unwrap().routes.push(route);
        for (scope, plan, reconnect) in [
            ("rule", rule_limited.clone(), false),
            ("rule, a connection each", rule_limited, true),
            ("backend", backend_limited, false),
            ("route", route_limited, false),
        ] {
            let run = tokio::spawn(time_small_bodies(plan, upload, reconnect));
            runs.push((scope, upload, run));
        }
    }
    let mut too_fast = Vec::new();
    for (scope, upload, run) in runs {
        let elapsed = run.await.unwrap();
        println!("{scope}, upload {upload}: {elapsed:?}");
        // The pacer may catch up by 50 ms, and does not wait after the last body.
        if elapsed < Duration::from_millis(900) {
            too_fast.push((scope, upload, elapsed));
        }
    }
    assert!(too_fast.is_empty(), "(scope, upload, elapsed instead of 1 s): {too_fast:?}");
}
