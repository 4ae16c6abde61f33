//! Request and response bodies with every kind of framing, including full duplex.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use tidegate::net::tls::Trust;
use tidegate::proxy::http_plan::{Group, RouteAction, RouteMatch, RoutePlan};
use tidegate::traffic::{BandwidthPlan, Rates};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, split};

use super::limits::fixed;
use super::*;
use crate::support::tls::{self, Authority};
use crate::support::{backend, bytes};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn bodies_pass_whole_whatever_tells_their_end() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let long = "0123456789".repeat(30_000);
    for body in ["x", &long] {
        let length = body.len();
        let sent = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        let answer = client.ask(&sent).await;
        assert!(answer.ends_with(body), "{length}");
        let sent = format!(
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
             {length:x};ext=1\r\n{body}\r\n0\r\n\r\n"
        );
        let answer = client.ask(&sent).await;
        assert!(
            answer.ends_with(&format!("\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n")),
            "{length}"
        );
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn an_answer_without_a_length_ends_with_the_connection() {
    let backend =
        Backend::answering(|_| "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nto the end".to_owned())
            .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut answer = String::new();
    timeout(SOON, client.0.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.ends_with("\r\n\r\nto the end"), "{answer}");
}

#[tokio::test]
async fn an_answer_that_was_cut_short_comes_as_far_as_it_went_and_does_not_look_whole() {
    const SENT: usize = 2 << 20;
    for (framing, version, ends) in [
        ("Content-Length: 9000000\r\n\r\n", "1.1", true),
        ("Content-Length: 9000000\r\n\r\n", "1.0", true),
        ("Transfer-Encoding: chunked\r\n\r\n900000\r\n", "1.1", true),
        // Only a reset can signal truncation here.
        ("Transfer-Encoding: chunked\r\n\r\n900000\r\n", "1.0", false),
    ] {
        let backend = Backend::answering(move |_| {
            format!("HTTP/1.1 200 OK\r\nConnection: close\r\n{framing}{}", "x".repeat(SENT))
        })
        .await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        client.send(&format!("GET / HTTP/{version}\r\nHost: a\r\n\r\n")).await;
        let mut answer = Vec::new();
        let read = timeout(SOON, client.0.read_to_end(&mut answer)).await.unwrap();
        assert_eq!(read.is_ok(), ends, "{framing:?} {version}: {read:?}");
        let came = answer.iter().filter(|byte| **byte == b'x').count();
        assert!(came == SENT || !ends, "{framing:?} {version}: {came}");
    }
}

#[tokio::test]
async fn protocols_that_follow_an_upgrade_pass_both_ways() {
    let backend = Backend::answering(|request| match request.contains("Upgrade: websocket") {
        true => "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello"
            .to_owned(),
        false => ok(request),
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let head = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let answer = client.ask(head).await;
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    let mut hello = [0; 5];
    timeout(SOON, client.0.read_exact(&mut hello)).await.unwrap().unwrap();
    assert_eq!(&hello, b"hello");
    // The backend parses the tunneled bytes as another request, which proves that they arrived.
    client.send("PING / HTTP/1.1\r\nHost: b\r\n\r\n").await;
    assert!(client.answer().await.contains("PING / HTTP/1.1\r\nHost: b\r\n\r\n"));
}

#[tokio::test]
async fn a_backend_may_go_over_to_nothing_but_what_its_client_has_offered() {
    let backend = Backend::answering(|request| {
        let chosen = request.split([' ', '/']).nth(2).unwrap();
        format!("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n{chosen}\r\n\r\n")
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let offers = "Connection: upgrade\r\nUpgrade: a, WebSocket\r\n";
    for (fields, chosen, passes) in [
        (offers, "Upgrade:websocket", true),
        (offers, "Upgrade:a", true),
        (offers, "Upgrade:b", false),
        (offers, "Upgrade:a,b", false),
        (offers, "Upgrade:h2c", false),
        (offers, "X:a", false),
        ("Upgrade: a\r\n", "Upgrade:a", false),
        ("", "Upgrade:a", false),
    ] {
        let mut client = Client::of(&proxy).await;
        let answer =
            client.ask(&format!("GET /{chosen} HTTP/1.1\r\nHost: a\r\n{fields}\r\n")).await;
        let status = if passes { "101" } else { "502" };
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{chosen}: {answer}");
        assert_eq!(answer.contains("switch_not_asked_for"), !passes, "{chosen}: {answer}");
    }
}

/// Responds to each request immediately and echoes its body as it arrives.
pub(super) async fn answer_by_echo(stream: impl AsyncRead + AsyncWrite) {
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

/// Sends a body while it reads it back.
pub(super) async fn echoed(stream: impl AsyncRead + AsyncWrite, framing: &str, body: &[u8]) {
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
        let mut got = vec![0; length];
        read.read_exact(&mut got).await.unwrap();
        got
    };
    let both = async { tokio::join!(sending, reading).1 };
    let got = timeout(SOON, both).await.unwrap_or_else(|_| panic!("{framing}: it stands still"));
    assert!(got == body, "{framing}: what came back was changed");
}

/// The body is larger than the socket buffers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_echo_passes_while_it_is_sent_to_a_client_that_reads_meanwhile() {
    let content = bytes(64 * MIB, 1);
    let mut chunks = Vec::new();
    for piece in content[..16 * MIB].chunks(100_000) {
        chunks.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
        chunks.extend_from_slice(piece);
        chunks.extend_from_slice(b"\r\n");
    }
    chunks.extend_from_slice(b"0\r\n\r\n");
    let length = format!("Content-Length: {}", content.len());
    let bodies = [(&*length, &content), ("Transfer-Encoding: chunked", &chunks)];

    let backend = backend::Backend::start(answer_by_echo).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    for (framing, body) in bodies {
        echoed(proxy.connect().await, framing, body).await;
    }

    let authority = Authority::new();
    let pair = authority.pair(&["a"]);
    let backend = tls::backend(authority.server(rustls::ALL_VERSIONS, &pair), answer_by_echo).await;
    let mut plan = http_plan(&[backend.address]);
    plan.tls = Some(tls::terminated(tls::terminate(&[&pair])));
    let originate = tls::originate(Trust::Roots(authority.roots()), "a");
    plan.pool.backends[0].tls = Some(Arc::new(originate));
    let proxy = Proxy::of(plan).await;
    let config = Arc::new(authority.client(rustls::ALL_VERSIONS, None));
    for (framing, body) in bodies {
        let stream = tls::connect(&config, proxy.address, "a").await.unwrap();
        echoed(stream, framing, body).await;
    }
}

/// `COUNT` bodies of this length on one connection take one second at [`RATE`].
const SMALL: usize = 1000;
const COUNT: usize = 50;
const RATE: u64 = (SMALL * COUNT) as u64;

/// Measures how long [`COUNT`] sequential small bodies take.
async fn small_bodies(plan: RulePlan, upload: bool, reconnect: bool) -> Duration {
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let began = Instant::now();
    for _ in 0..COUNT {
        if reconnect {
            client = Client::of(&proxy).await;
        }
        let (path, body) = if upload { ("up", SMALL) } else { ("down", 0) };
        let head = format!("POST /{path} HTTP/1.1\r\nHost: a\r\nContent-Length: {body}\r\n\r\n");
        let answer = client.ask(&(head + &"x".repeat(body))).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_small_bodies_are_held_to_the_bandwidth_as_a_long_one_is() {
    let backend = Backend::answering(|request| match request.starts_with("POST /up ") {
        true => ok(""),
        false => ok(&"x".repeat(SMALL)),
    })
    .await;
    let mut runs = Vec::new();
    for upload in [true, false] {
        let rate = NonZeroU64::new(RATE);
        let rates = match upload {
            true => Rates { upload: rate, download: None },
            false => Rates { upload: None, download: rate },
        };
        let client = BandwidthPlan { client: rates, ..BandwidthPlan::default() };
        let open = http_plan(&[backend.address]);
        let of_rule = RulePlan { bandwidth: client, ..open.clone() };
        let mut of_backend = open.clone();
        of_backend.pool.bandwidth = rates;
        let mut of_route = open;
        let action = RouteAction::Forward(vec![Group { weight: 1, pool: of_route.pool.clone() }]);
        let route =
            RoutePlan { action, matches: RouteMatch::default(), bandwidth: client, ..fixed() };
        of_route.http.as_mut().unwrap().routes.push(route);
        for (place, plan, reconnect) in [
            ("rule", of_rule.clone(), false),
            ("rule, a connection each", of_rule, true),
            ("backend", of_backend, false),
            ("route", of_route, false),
        ] {
            let run = tokio::spawn(small_bodies(plan, upload, reconnect));
            runs.push((place, upload, run));
        }
    }
    let mut quick = Vec::new();
    for (place, upload, run) in runs {
        let took = run.await.unwrap();
        println!("{place}, upload {upload}: {took:?}");
        // The pacer may catch up by 50 ms, and does not wait after the last body.
        if took < Duration::from_millis(900) {
            quick.push((place, upload, took));
        }
    }
    assert!(quick.is_empty(), "(place, upload, time of what takes a second): {quick:?}");
}
