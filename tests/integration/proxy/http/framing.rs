//! Messages with ambiguous framing are rejected, and similar valid messages are accepted.

use rustls::ClientConfig;
use tidegate_net::tls::Trust;

use super::*;
use crate::support::tls::{
    TLS13, TestCa, connect_over, originate_plan, terminate_plan, terminating_tls,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\n";
const CHUNKED: &str = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A proxy that clients reach over plaintext or TLS.
struct Frontend {
    proxy: Proxy,
    tls: Option<Arc<ClientConfig>>,
}

impl Frontend {
    /// Starts a plaintext proxy and a TLS proxy that run `plan`.
    async fn plain_and_tls(plan: RuleSpec, ca: &TestCa) -> [Frontend; 2] {
        let tls = terminating_tls(terminate_plan(&[&ca.issue(&["localhost"])]));
        let tls_rule = RuleSpec { tls: Some(tls), ..plan.clone() };
        let config = Arc::new(ca.client_config(TLS13, None));
        [
            Frontend { proxy: Proxy::start(plan).await, tls: None },
            Frontend { proxy: Proxy::start(tls_rule).await, tls: Some(config) },
        ]
    }

    async fn connect(&self) -> Client<Box<dyn Stream>> {
        let stream = self.proxy.connect().await;
        Client(match &self.tls {
            None => Box::new(stream),
            Some(config) => Box::new(connect_over(config, stream, "localhost").await.unwrap()),
        })
    }

    fn label(&self) -> &'static str {
        if self.tls.is_some() { "over TLS" } else { "plain" }
    }
}

/// Requests that must be rejected, with the expected status.
fn invalid_requests() -> Vec<(u16, String)> {
    let mut cases = Vec::new();
    // Body framing.
    for (status, headers) in [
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
        cases.push((status, format!("{POST}{headers}\r\n\r\n0\r\n\r\n")));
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
        cases.push((status, format!("{head}\r\n")));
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
        cases.push((400, format!("{CHUNKED}{body}")));
    }
    // Almost the HTTP/2 connection preface.
    cases.push((505, "PRI * HTTP/2.0\r\n\r\nSN\r\n\r\n".to_owned()));
    // Size limits.
    cases.push((431, format!("{GET}X: {}\r\n\r\n", "x".repeat(32 * 1024))));
    cases.push((431, format!("{GET}X: {}\r\n\r\n", "x".repeat(40 * 1024))));
    cases.push((431, format!("{GET}{}\r\n", "X: a\r\n".repeat(100))));
    cases.push((414, format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "x".repeat(8 * 1024))));
    cases.push((413, format!("{POST}Content-Length: 1001\r\n\r\n")));
    cases.push((413, format!("{CHUNKED}3e9\r\n{}\r\n0\r\n\r\n", "x".repeat(1001))));
    cases
}

#[tokio::test]
async fn rejects_ambiguous_requests() {
    let backend = Backend::echo().await;
    let cases = invalid_requests();
    assert!(cases.len() >= 40);
    assert_rejected(&backend, &cases).await;
    assert_eq!(backend.connections(), 0);
}

/// The start of such a request may reach a backend before the proxy has read the rest.
#[tokio::test]
async fn rejects_oversized_trailers() {
    let trailers = format!("0\r\na: {}\r\n\r\n", "x".repeat(32 * 1024));
    assert_rejected(&Backend::echo().await, &[(400, format!("{CHUNKED}{trailers}"))]).await;
}

/// Asserts that each request gets exactly one response with the given status, with and without TLS.
async fn assert_rejected(backend: &Backend, requests: &[(u16, String)]) {
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).max_body = Some(1000);
    let ca = TestCa::new();
    let mut failures = Vec::new();
    for frontend in Frontend::plain_and_tls(plan, &ca).await {
        for (status, request) in requests {
            let mut client = frontend.connect().await;
            client.send(request).await;
            client.0.shutdown().await.unwrap();
            let responses = client.read_to_close().await;
            let expected = format!("HTTP/1.1 {status} ");
            // A single response proves that the bytes after the headers were not parsed as a
            // request.
            if !responses.starts_with(&expected) || responses.matches("HTTP/1.1 ").count() != 1 {
                let abbreviate = |text: &str| text.chars().take(120).collect::<String>();
                let (kind, request, responses) =
                    (frontend.label(), abbreviate(request), abbreviate(&responses));
                failures.push(format!("{status} {kind} for {request:?}: {responses:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn accepts_valid_edge_case_requests() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).max_body = Some(1000);
    let ca = TestCa::new();
    let frontends = Frontend::plain_and_tls(plan, &ca).await;
    let extension = "x".repeat(250);
    let long = "x".repeat(8 * 1024 - 2);
    let body = "x".repeat(1000);
    for (request, forwarded) in [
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
        for frontend in &frontends {
            let kind = frontend.label();
            let response = frontend.connect().await.request(&request).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{request:?} {kind}: {response}");
            assert!(response.contains(forwarded), "{request:?} {kind}: {response}");
            assert!(!response.contains("secret"), "{response}");
        }
    }
}

#[tokio::test]
async fn invalid_later_chunk_closes_both_connections() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&format!("{CHUNKED}5\r\nhello\r\n")).await;
    let mut upstream = backend.accept().await;
    upstream.read_until("5\r\nhello\r\n").await;
    client.send("5\r\nhello!\r\n0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let responses = client.read_to_close().await;
    assert!(responses.starts_with("HTTP/1.1 400 "), "{responses}");
    assert_eq!(responses.matches("HTTP/1.1 ").count(), 1, "{responses}");
    let rest = upstream.read_to_close().await;
    assert!(!rest.ends_with("0\r\n\r\n"), "the backend must see a truncated body: {rest:?}");
}

/// Responses that must be rejected or truncated.
const INVALID_RESPONSES: &[&str] = &[
    "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nabc",
    "HTTP/1.1 200 OK\r\nContent-Length: 2, 3\r\n\r\nab",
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
    "HTTP/1.1 200 OK\r\nX\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 20 OK\r\nContent-Length: 0\r\n\r\n",
    "HTTP/1.1 099 OK\r\nContent-Length: 0\r\n\r\n",
    "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
    "\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
    "SSH-2.0-OpenSSH_9.9\r\n",
    "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
];

#[tokio::test]
async fn ambiguous_response_returns_502_and_closes_backend_connection() {
    let handler = |request: &str| {
        let index = request.split(['/', ' ']).nth(2).unwrap();
        match index.parse::<usize>() {
            Ok(index) if index == INVALID_RESPONSES.len() => {
                format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "x".repeat(64 * 1024))
            }
            Ok(index) => INVALID_RESPONSES[index].to_owned(),
            Err(_) => ok("fine"),
        }
    };
    let ca = TestCa::new();
    let server = Arc::new(ca.server_config(TLS13, &ca.issue(&["localhost"])));
    for acceptor in [None, Some(TlsAcceptor::from(server))] {
        let uses_tls = acceptor.is_some();
        let backend = Backend::with_tls(acceptor, handler).await;
        let mut plan = http_plan(&[backend.address]);
        if uses_tls {
            let tls = originate_plan(Trust::Roots(ca.roots()), "localhost");
            plan.pool.backends[0].tls = Some(Arc::new(tls));
        }
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        for index in 0..=INVALID_RESPONSES.len() {
            let invalid = INVALID_RESPONSES.get(index);
            let before = backend.connections();
            let response =
                client.request(&format!("GET /{index} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
            assert!(response.starts_with("HTTP/1.1 502 "), "{invalid:?} {uses_tls}: {response}");
            let response = client.request("GET /fine HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(response.ends_with("fine"), "{invalid:?} {uses_tls}: {response}");
            assert!(backend.connections() > before, "{invalid:?} {uses_tls}");
        }
    }
}

#[tokio::test]
async fn accepts_valid_edge_case_responses() {
    let responses = [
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
    for (response, forwarded) in responses {
        let backend = Backend::with_handler(move |_| response.to_owned()).await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..2 {
            let received = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(received.contains(forwarded), "{response:?}: {received:?}");
        }
    }
}
