//! Messages with ambiguous framing are rejected, and similar valid messages are accepted.

use rustls::ClientConfig;
use tidegate::net::tls::Trust;

use super::*;
use crate::support::tls::{Authority, TLS13, originate, over, terminate, terminated};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\n";
const CHUNKED: &str = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A proxy that clients reach over plaintext or TLS.
struct Front {
    proxy: Proxy,
    tls: Option<Arc<ClientConfig>>,
}

impl Front {
    /// Starts a plaintext proxy and a TLS proxy that run `plan`.
    async fn both(plan: RulePlan, authority: &Authority) -> [Front; 2] {
        let tls = terminated(terminate(&[&authority.pair(&["localhost"])]));
        let by_tls = RulePlan { tls: Some(tls), ..plan.clone() };
        let config = Arc::new(authority.client(TLS13, None));
        [
            Front { proxy: Proxy::of(plan).await, tls: None },
            Front { proxy: Proxy::of(by_tls).await, tls: Some(config) },
        ]
    }

    async fn client(&self) -> Client<Box<dyn Stream>> {
        let stream = self.proxy.connect().await;
        Client(match &self.tls {
            None => Box::new(stream),
            Some(config) => Box::new(over(config, stream, "localhost").await.unwrap()),
        })
    }

    fn kind(&self) -> &'static str {
        if self.tls.is_some() { "by TLS" } else { "plain" }
    }
}

/// Requests that must be rejected, with the expected status.
fn refused_requests() -> Vec<(u16, String)> {
    let mut all = Vec::new();
    // Body framing.
    for (status, fields) in [
        (400, "Content-Length: 5\r\nTransfer-Encoding: chunked"),
        (400, "Transfer-Encoding: chunked\r\nContent-Length: 5"),
        (400, "Content-Length: 5\r\nContent-Length: 6"),
        (400, "Content-Length: 5\r\ncontent-length: 5"),
        (400, "Content-Length: 5, 5"),
        (400, "Content-Length: +5"),
        (400, "Content-Length: -5"),
        (400, "Content-Length: 0x5"),
        (400, "Content-Length: 5 5"),
        (400, "Content-Length: 5;"),
        (400, "Content-Length:"),
        (400, "Content-Length: 9223372036854775808"),
        (400, "Content-Length: 18446744073709551621"),
        (400, "Content-Length : 5"),
        (400, "Content-Length\t: 5"),
        (400, "Content-Length: 5\n"),
        (400, "Transfer-Encoding : chunked"),
        (400, "Transfer-Encoding: xchunked"),
        (400, "Transfer-Encoding: chunked, identity"),
        (400, "Transfer-Encoding: identity"),
        (400, "Transfer-Encoding:"),
        (400, "Transfer-Encoding: \"chunked\""),
        (400, "Transfer-Encoding: chunked;q=1"),
        (400, "Transfer-Encoding: chunked, chunked"),
        (400, "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked"),
        (400, "Transfer-Encoding: chunked\r\nTransfer-Encoding: identity"),
        (400, "Transfer-Encoding: \x0bchunked"),
        (400, "Transfer-Encoding:\r\n chunked"),
        (501, "Transfer-Encoding: gzip, chunked"),
        (400, "X: a\r\n Transfer-Encoding: chunked"),
        (400, "X: a\rTransfer-Encoding: chunked"),
        (400, "X: a\nTransfer-Encoding: chunked"),
        (400, "X: a\0b"),
        (400, ": a"),
        (400, "X"),
        (400, "X y: a"),
        (400, "Host: a"),
        (417, "Expect: 200-ok"),
    ] {
        all.push((status, format!("{POST}{fields}\r\n\r\n0\r\n\r\n")));
    }
    // Request line and header syntax.
    for (status, head) in [
        (400, "GET / HTTP/1.1\r\n"),
        (400, "GET / HTTP/1.1\r\nHost: a/b\r\n"),
        (400, "GET / HTTP/1.1\r\nHost: u@a\r\n"),
        (400, "GET / HTTP/1.1\r\nHost: a b\r\n"),
        (400, "GET / HTTP/1.1\r\nHost: a, b\r\n"),
        (400, "GET / HTTP/1.1\r\nHost: a:b\r\n"),
        (400, "GET http://b/ HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET http://u@a/ HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET ftp://a/ HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET a HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET * HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET /#a HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET /a b HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET /\x01 HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET /a\\b HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET /%00 HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET  / HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET / HTTP/1.1 \r\nHost: a\r\n"),
        (400, "GET / HTTP/1.1\nHost: a\r\n"),
        (400, "GET / HTTP/1.1\r\n Host: a\r\n"),
        (400, "GET /\r\nHost: a\r\n"),
        (400, "G(T / HTTP/1.1\r\nHost: a\r\n"),
        (400, "GET / http/1.1\r\nHost: a\r\n"),
        (505, "GET / HTTP/2.0\r\nHost: a\r\n"),
        (405, "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n"),
        (405, "TRACE / HTTP/1.1\r\nHost: a\r\n"),
        (400, "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n"),
    ] {
        all.push((status, format!("{head}\r\n")));
    }
    // Chunked encoding.
    let long = "x".repeat(257);
    for body in [
        "+5\r\nhello\r\n0\r\n\r\n",
        "-5\r\nhello\r\n0\r\n\r\n",
        "0x5\r\nhello\r\n0\r\n\r\n",
        " 5\r\nhello\r\n0\r\n\r\n",
        "5 5\r\nhello\r\n0\r\n\r\n",
        "5 \nhello\r\n0\r\n\r\n",
        " \r\nhello\r\n0\r\n\r\n",
        "\r\nhello\r\n0\r\n\r\n",
        "g\r\nhello\r\n0\r\n\r\n",
        "5\nhello\r\n0\r\n\r\n",
        "5\rhello\r\n0\r\n\r\n",
        "5\r\nhello0\r\n\r\n",
        "5\r\nhello\n0\r\n\r\n",
        "5\r\nhello!\r\n0\r\n\r\n",
        "5;a\nb\r\nhello\r\n0\r\n\r\n",
        "00000000000000005\r\nhello\r\n0\r\n\r\n",
        "fffffffffffffffff\r\nhello\r\n0\r\n\r\n",
        "ffffffffffffffff\r\nhello\r\n0\r\n\r\n",
        &format!("5;{long}\r\nhello\r\n0\r\n\r\n"),
        "0\r\nno field\r\n\r\n",
        "0\r\na : b\r\n\r\n",
        "0\r\na: b\n\r\n",
    ] {
        all.push((400, format!("{CHUNKED}{body}")));
    }
    // Almost the HTTP/2 connection preface.
    all.push((505, "PRI * HTTP/2.0\r\n\r\nSN\r\n\r\n".to_owned()));
    // Size limits.
    all.push((431, format!("{GET}X: {}\r\n\r\n", "x".repeat(32 * 1024))));
    all.push((431, format!("{GET}X: {}\r\n\r\n", "x".repeat(40 * 1024))));
    all.push((431, format!("{GET}{}\r\n", "X: a\r\n".repeat(100))));
    all.push((414, format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "x".repeat(8 * 1024))));
    all.push((413, format!("{POST}Content-Length: 1001\r\n\r\n")));
    all.push((413, format!("{CHUNKED}3e9\r\n{}\r\n0\r\n\r\n", "x".repeat(1001))));
    all
}

#[tokio::test]
async fn requests_that_could_be_read_in_two_ways_get_an_answer_and_reach_no_backend() {
    let backend = Backend::echo().await;
    let all = refused_requests();
    assert!(all.len() >= 40);
    assert_refused(&backend, &all).await;
    assert_eq!(backend.connections(), 0);
}

/// The start of such a request may reach a backend before the proxy has read the rest.
#[tokio::test]
async fn trailers_that_are_too_large_are_refused() {
    let trailers = format!("0\r\na: {}\r\n\r\n", "x".repeat(32 * 1024));
    assert_refused(&Backend::echo().await, &[(400, format!("{CHUNKED}{trailers}"))]).await;
}

/// Asserts that each request gets exactly one response with the given status, with and without TLS.
async fn assert_refused(backend: &Backend, requests: &[(u16, String)]) {
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.max_body = Some(1000);
    let authority = Authority::new();
    let mut wrong = Vec::new();
    for front in Front::both(plan, &authority).await {
        for (status, request) in requests {
            let mut client = front.client().await;
            client.send(request).await;
            client.0.shutdown().await.unwrap();
            let answers = client.rest().await;
            let expected = format!("HTTP/1.1 {status} ");
            // A single response proves that the bytes after the headers were not parsed as a
            // request.
            if !answers.starts_with(&expected) || answers.matches("HTTP/1.1 ").count() != 1 {
                let shown = |text: &str| text.chars().take(120).collect::<String>();
                let (kind, request, answers) = (front.kind(), shown(request), shown(&answers));
                wrong.push(format!("{status} {kind} for {request:?}: {answers:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn their_legal_neighbours_pass() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.max_body = Some(1000);
    let authority = Authority::new();
    let fronts = Front::both(plan, &authority).await;
    let extension = "x".repeat(250);
    let long = "x".repeat(8 * 1024 - 2);
    let body = "x".repeat(1000);
    for (request, passed) in [
        (format!("{GET}\r\n"), "GET / HTTP/1.1\r\nHost: a\r\n"),
        (format!("\r\n\r\n{GET}\r\n"), "GET / HTTP/1.1\r\nHost: a\r\n"),
        (format!("{POST}Content-Length: 5\r\n\r\nhello"), "\r\n\r\nhello"),
        (format!("{POST}Content-Length:5 \t\r\n\r\nhello"), "\r\n\r\nhello"),
        (format!("{POST}Content-Length: 0\r\n\r\n"), "Content-Length: 0\r\n"),
        (format!("{POST}Content-Length: 1000\r\n\r\n{body}"), &body),
        (format!("{CHUNKED}5\r\nhello\r\n0\r\n\r\n"), "\r\n\r\n5\r\nhello\r\n0\r\n\r\n"),
        (
            CHUNKED.replace("chunked", "Chunked") + "005;a=\"b\"\r\nhello\r\n0\r\n\r\n",
            "5\r\nhello\r\n0\r\n\r\n",
        ),
        (format!("{CHUNKED}5;{extension}\r\nhello\r\n0\r\n\r\n"), "5\r\nhello\r\n0\r\n\r\n"),
        (
            format!("{CHUNKED}5 ; a = b\r\nhello\r\n0    \r\n\r\n"),
            "\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        ),
        (format!("{CHUNKED}3E8\r\n{body}\r\n0\r\n\r\n"), &body),
        (format!("{GET}X: a\tb\r\n\r\n"), "X: a\tb\r\n"),
        (format!("{GET}X: ä\r\n\r\n"), "X: ä\r\n"),
        (format!("{GET}X:\r\n\r\n"), "X: \r\n"),
        (format!("{GET}{}\r\n", "X: a\r\n".repeat(99)), "X: a\r\n"),
        (format!("{GET}X: {}\r\n\r\n", "x".repeat(31 * 1024)), "xxx\r\n"),
        (format!("GET /{long} HTTP/1.1\r\nHost: a\r\n\r\n"), &long),
        ("GET / HTTP/1.1\r\nhost: [::1]:80\r\n\r\n".to_owned(), "Host: [::1]:80\r\n"),
        (
            "GET http://a/b?c HTTP/1.1\r\nHost: a:80\r\n\r\n".to_owned(),
            "GET /b?c HTTP/1.1\r\nHost: a\r\n",
        ),
        ("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), "OPTIONS * HTTP/1.1\r\n"),
        ("M-SEARCH / HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), "M-SEARCH / HTTP/1.1\r\n"),
        ("GET /%2f%C3%A4/. HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), "GET /%2f%C3%A4/. HTTP/1.1"),
        (
            "GET /\"<>^`{|}?\"<>\\^`{|} HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(),
            "GET /\"<>^`{|}?\"<>\\^`{|} HTTP/1.1\r\n",
        ),
        ("GET / HTTP/1.0\r\n\r\n".to_owned(), "GET / HTTP/1.1\r\n"),
        (
            format!("{GET}Connection: x-a, host, x-forwarded-for\r\nX-A: secret\r\nX-B: b\r\n\r\n"),
            "Host: a\r\nX-B: b\r\n",
        ),
    ] {
        for front in &fronts {
            let kind = front.kind();
            let answer = front.client().await.ask(&request).await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{request:?} {kind}: {answer}");
            assert!(answer.contains(passed), "{request:?} {kind}: {answer}");
            assert!(!answer.contains("secret"), "{answer}");
        }
    }
}

#[tokio::test]
async fn a_chunk_that_breaks_later_ends_both_connections() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(&format!("{CHUNKED}5\r\nhello\r\n")).await;
    let mut upstream = backend.accept().await;
    upstream.until("5\r\nhello\r\n").await;
    client.send("5\r\nhello!\r\n0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let answers = client.rest().await;
    assert!(answers.starts_with("HTTP/1.1 400 "), "{answers}");
    assert_eq!(answers.matches("HTTP/1.1 ").count(), 1, "{answers}");
    let rest = upstream.rest().await;
    assert!(!rest.ends_with("0\r\n\r\n"), "the backend must not take it for whole: {rest:?}");
}

/// Responses that must be rejected or truncated.
const BROKEN_ANSWERS: &[&str] = &[
    "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nabc",
    "HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\n\r\nab",
    "HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nab",
    "HTTP/1.1 200 OK\r\nContent-Length: 0x2\r\n\r\nab",
    "HTTP/1.1 200 OK\r\nContent-Length:\r\n\r\n",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nab",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
    "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n+2\r\nab\r\n0\r\n\r\n",
    "HTTP/1.1 200 OK\r\n X: a\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n 1\r\n\r\n",
    "HTTP/1.1 200 OK\r\nX: a\0\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nX: a\rb\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 200 OK\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nX\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 20 OK\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 099 OK\r\nContent-Length: 0\r\n\r\n",
    "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
    "\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
    "SSH-2.0-OpenSSH_9.9\r\n",
    "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
];

#[tokio::test]
async fn answers_that_could_be_read_in_two_ways_become_502_and_their_connection_is_not_used_again()
{
    let answer = |request: &str| {
        let at = request.split(['/', ' ']).nth(2).unwrap();
        match at.parse::<usize>() {
            Ok(at) if at == BROKEN_ANSWERS.len() => {
                format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "x".repeat(64 * 1024))
            }
            Ok(at) => BROKEN_ANSWERS[at].to_owned(),
            Err(_) => ok("fine"),
        }
    };
    let authority = Authority::new();
    let server = Arc::new(authority.server(TLS13, &authority.pair(&["localhost"])));
    for acceptor in [None, Some(TlsAcceptor::from(server))] {
        let by_tls = acceptor.is_some();
        let backend = Backend::by_tls(acceptor, answer).await;
        let mut plan = http_plan(&[backend.address]);
        if by_tls {
            let tls = originate(Trust::Roots(authority.roots()), "localhost");
            plan.pool.backends[0].tls = Some(Arc::new(tls));
        }
        let proxy = Proxy::of(plan).await;
        let mut client = Client::of(&proxy).await;
        for at in 0..=BROKEN_ANSWERS.len() {
            let broken = BROKEN_ANSWERS.get(at);
            let before = backend.connections();
            let answer = client.ask(&format!("GET /{at} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
            assert!(answer.starts_with("HTTP/1.1 502 "), "{broken:?} {by_tls}: {answer}");
            let answer = client.ask("GET /fine HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(answer.ends_with("fine"), "{broken:?} {by_tls}: {answer}");
            assert!(backend.connections() > before, "{broken:?} {by_tls}");
        }
    }
}

#[tokio::test]
async fn the_legal_neighbours_of_these_answers_pass() {
    let answers = [
        ("HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nab", "HTTP/1.1 200 \r\n"),
        ("HTTP/1.1 200 \r\nContent-Length : 2\r\n\r\nab", "\r\n\r\nab"),
        ("HTTP/1.1 299 a b\r\nContent-Length:2\r\n\r\nab", "HTTP/1.1 299 a b\r\n"),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: CHUNKED\r\n\r\n2;a\r\nab\r\n0\r\n\r\n", "ab\r\n0"),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2     \r\nab\r\n0 ;a\r\n\r\n",
            "\r\n\r\n2\r\nab\r\n0\r\n\r\n",
        ),
        ("HTTP/1.0 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nab", "\r\n\r\nab"),
        ("HTTP/1.1 200 OK\r\nX: \u{e4}\r\nContent-Length: 2\r\n\r\nab", "X: \u{e4}\r\n"),
        // nginx sends this for a header value that spans several lines of its configuration.
        (
            "HTTP/1.1 200 OK\r\nX: a;\n\tb;\r\n c\r\nContent-Length: 2\r\n\r\nab",
            "\r\nX: a; \tb;   c\r\nContent-Length: 2\r\n",
        ),
    ];
    for (answer, passed) in answers {
        let backend = Backend::answering(move |_| answer.to_owned()).await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..2 {
            let got = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(got.contains(passed), "{answer:?}: {got:?}");
        }
    }
}
