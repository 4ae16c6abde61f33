//! Responses sent before the request is complete, and data that precedes a response.

use std::io::Write as _;
use std::sync::atomic::AtomicBool;

use tidegate_net::tls::Trust;
use tokio::io::{AsyncRead, AsyncWrite};

use super::limits::fixed_route;
use super::*;
use crate::support::backend;
use crate::support::tls::{self, TestCa};

const MIB: usize = 1 << 20;

fn upload_head(length: usize) -> String {
    format!("POST /up HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n")
}

#[tokio::test]
async fn forwards_100_continue_from_backend() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let head = upload_head(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    client.send(&head).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.contains("Expect: 100-continue\r\n"));
    upstream.send("HTTP/1.1 100 Continue\r\n\r\n").await;
    assert_eq!(client.read_head().await, "HTTP/1.1 100 Continue\r\n\r\n");
    client.send("hello").await;
    upstream.read_until("hello").await;
    upstream.send(&ok("done")).await;
    assert!(client.read_response().await.ends_with("done"));
    // Both connections stay usable.
    client.send("GET /next HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(upstream.read_head().await.starts_with("GET /next "));
    upstream.send(&ok("next")).await;
    assert!(client.read_response().await.ends_with("next"));
}

#[tokio::test]
async fn backend_may_respond_instead_of_sending_100() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&upload_head(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 417 Expectation Failed\r\nContent-Length: 0\r\n\r\n").await;
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 417 "), "{response}");
    // The proxy cannot know whether the client will still send the body.
    assert!(response.contains("Connection: close\r\n"), "{response}");
    assert!(client.closes_cleanly().await);
    assert_eq!(upstream.read_to_close().await, "");
}

#[tokio::test]
async fn forwards_body_sent_without_waiting_for_100() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&upload_head(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")).await;
    client.send("hello").await;
    assert!(client.read_response().await.ends_with("\r\n\r\nhello"));
}

#[tokio::test]
async fn forwards_early_hints_except_to_http10_clients() {
    let backend = Backend::with_handler(|_| {
        format!("HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n{}", ok("page"))
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.read_head().await, "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n");
    assert!(client.read_response().await.ends_with("page"));
    let response = client.request("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[tokio::test]
async fn request_is_not_retried_after_early_hints() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send(&ok("1")).await;
    client.read_response().await;
    client.send("GET /2 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 103 Early Hints\r\n\r\n").await;
    client.read_head().await;
    drop(upstream);
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
}

#[tokio::test]
async fn early_response_reaches_client_that_is_still_sending() {
    for closes in [false, true] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&upload_head(16 * MIB)).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        upstream.send(&ok("enough")).await;
        let _held = (!closes).then_some(upstream);
        // A simple client reads nothing before it has sent everything.
        client.0.write_all(&vec![b'x'; 16 * MIB]).await.unwrap();
        let response = client.read_to_close().await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(response.contains("Connection: close\r\n"), "{response}");
        assert!(response.ends_with("\r\n\r\nenough"), "{response}");
    }
}

#[tokio::test]
async fn rejection_reaches_client_that_is_still_sending() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).max_body = Some(MIB as u64);
    let with_backend = Proxy::start(plan).await;
    let without_backend = Proxy::start(http_plan(&[])).await;
    let chunked = "POST /up HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(64 * 1024));
    let chunks = format!("{chunked}{}0\r\n\r\n", chunk.repeat(128));
    let with_length = upload_head(8 * MIB) + &"x".repeat(8 * MIB);
    for (status, proxy, request) in [
        (413, &with_backend, &with_length),
        (413, &with_backend, &chunks),
        (404, &without_backend, &with_length),
        (404, &without_backend, &chunks),
    ] {
        let mut client = Client::connect(proxy).await;
        client.send(request).await;
        let response = client.read_to_close().await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{status}: {response}");
        assert!(response.contains("Connection: close\r\n"), "{response}");
        assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{response}");
    }
}

#[tokio::test]
async fn rejection_after_complete_body_keeps_connection() {
    let proxy = Proxy::start(http_plan(&[])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = client.request(&(upload_head(5) + "hello")).await;
        assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
        assert!(!response.contains("Connection: close"), "{response}");
    }
}

/// The rest of a body must never be parsed as a request, whichever side fails.
#[tokio::test]
async fn unread_body_is_not_parsed_as_request_after_backend_failure() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let smuggled = "GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n";
    client.send(&upload_head(smuggled.len())).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("nonsense\r\n\r\n").await;
    let response = client.read_response().await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    client.send(smuggled).await;
    assert!(client.closes_cleanly().await);
}

#[tokio::test]
async fn bodyless_responses_keep_connection_usable() {
    let ca = TestCa::new();
    let config = Arc::new(ca.client_config(rustls::ALL_VERSIONS, None));
    let backend = Backend::with_handler(|request| {
        let status = match request.split(['/', ' ']).nth(2).unwrap() {
            "204" => "204 No Content\r\n\r\n",
            "304" => "304 Not Modified\r\nContent-Length: 1000\r\n\r\n",
            "103" => "103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
            _ => "200 OK\r\nContent-Length: 1000\r\n\r\n",
        };
        format!("HTTP/1.1 {status}")
    })
    .await;
    let plan = http_plan(&[backend.address]);
    let tls = Some(tls::terminating_tls(tls::terminate_plan(&[&ca.issue(&["a"])])));
    let tls_proxy = Proxy::start(RuleSpec { tls, ..plan.clone() }).await;
    let plain = Proxy::start(plan).await;
    assert_bodyless_responses(Client::connect(&plain).await).await;
    assert_bodyless_responses(Client(tls::connect(&config, tls_proxy.address, "a").await.unwrap()))
        .await;
    assert_eq!(backend.connections(), 2);
}

/// Asserts that HEAD, 204, 304 and 103 responses end with their headers and keep `client` open.
async fn assert_bodyless_responses<S: AsyncRead + AsyncWrite + Unpin>(mut client: Client<S>) {
    for (request, status, has_length) in [
        ("GET /204", "204", false),
        ("GET /304", "304", true),
        ("HEAD /200", "200", true),
        ("HEAD /304", "304", true),
        ("GET /103", "103", false),
    ] {
        client.send(&format!("{request} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        let head = client.read_head().await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {head}");
        assert_eq!(head.contains("Content-Length: 1000\r\n"), has_length, "{request}: {head}");
        assert!(!head.contains("Connection: close"), "{request}: {head}");
    }
    assert!(client.read_head().await.starts_with("HTTP/1.1 204 "));
}

#[tokio::test]
async fn adapts_responses_for_http10_clients() {
    let backend = Backend::with_handler(|request| match request.contains("/chunked") {
        true => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: T\r\n\r\n\
                 3\r\nabc\r\n2;x\r\nde\r\n0\r\nT: 1\r\n\r\n"
            .to_owned(),
        false => ok("whole"),
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = client.request("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
        assert!(response.contains("Connection: keep-alive\r\n"), "{response}");
        assert!(response.ends_with("\r\n\r\nwhole"), "{response}");
    }
    client.send("GET /chunked HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
    let response = client.read_to_close().await;
    assert!(response.ends_with("\r\n\r\nabcde"), "{response}");
    assert!(!response.to_lowercase().contains("chunked"), "{response}");
    assert!(response.contains("Connection: close\r\n"), "{response}");
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.0\r\n\r\n").await;
    let response = client.read_to_close().await;
    assert!(response.ends_with("\r\n\r\nwhole"), "{response}");
}

#[tokio::test]
async fn forwards_trailers_except_framing_and_routing_headers() {
    let message = "Transfer-Encoding: chunked\r\nTrailer: Digest\r\n\r\n\
                   3\r\nabc\r\n0\r\nDigest: x\r\nContent-Length: 7\r\nHost: b\r\n\r\n";
    let forwarded = "3\r\nabc\r\n0\r\nDigest: x\r\n\r\n";
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&format!("POST / HTTP/1.1\r\nHost: a\r\n{message}")).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.contains("Trailer: Digest\r\n"));
    assert_eq!(upstream.read_until("x\r\n\r\n").await, forwarded);
    upstream.send(&format!("HTTP/1.1 200 OK\r\n{message}")).await;
    assert!(client.read_head().await.contains("Trailer: Digest\r\n"));
    assert_eq!(client.read_until("x\r\n\r\n").await, forwarded);
    // Send in pieces, so that each byte starts a separate read.
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    upstream.read_head().await;
    upstream.0.set_nodelay(true).unwrap();
    for byte in format!("HTTP/1.1 200 OK\r\n{message}").chars() {
        upstream.send(&byte.to_string()).await;
        tokio::task::yield_now().await;
    }
    client.read_head().await;
    let received = client.read_until("x\r\n\r\n").await;
    assert!(received.ends_with("0\r\nDigest: x\r\n\r\n"), "{received:?}");
}

/// The proxy responds itself before the request body arrives. It must discard that body rather than
/// parse it as the next request.
#[tokio::test]
async fn local_response_drains_small_body_and_keeps_connection() {
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().routes.push(fixed_route());
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let smuggled = "GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n";
    for path in ["/up", "/fixed", "/fixed"] {
        let response = client.request(&upload_head(smuggled.len()).replace("/up", path)).await;
        assert!(!response.contains("Connection: close"), "{response}");
        assert_eq!(response.ends_with("fixed"), path == "/fixed", "{response}");
        client.send(smuggled).await;
    }
    // A client that is waiting for `100 Continue` must not send its body now.
    let expecting = upload_head(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    client.send(&expecting).await;
    let response = client.read_to_close().await;
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    assert!(response.contains("Connection: close\r\n"), "{response}");
}

/// Starts a proxy in front of a TLS backend whose certificate `ca` issued for `a`.
async fn start_with_tls_backend(backend: SocketAddr, ca: &TestCa) -> Proxy {
    let mut plan = http_plan(&[backend]);
    let originate = tls::originate_plan(Trust::Roots(ca.roots()), "a");
    plan.pool.backends[0].tls = Some(Arc::new(originate));
    Proxy::start(plan).await
}

/// Once the request is sent, unsolicited data looks like an early response. The proxy therefore
/// rejects only data that arrived before the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_backend_data_sent_before_request() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let backend_thread = std::thread::spawn({
        let stop = Arc::clone(&stop);
        move || {
            let mut open_connections = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let Ok((mut stream, _)) = listener.accept() else { continue };
                stream.write_all(ok("unasked").as_bytes()).unwrap();
                open_connections.push(stream);
            }
        }
    });
    let mut plan = http_plan(&[address]);
    options_mut(&mut plan).reuse_backends = false;
    let proxy = Proxy::start(plan).await;
    let rejected = timeout(TEST_TIMEOUT, async {
        let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        while !Client::connect(&proxy).await.request(get).await.starts_with("HTTP/1.1 502 ") {}
    });
    let rejected = rejected.await;
    stop.store(true, Ordering::Relaxed);
    backend_thread.join().unwrap();
    assert!(rejected.is_ok(), "unsolicited data was always accepted");

    // In TLS 1.3, a server may send data immediately after its part of the handshake.
    let ca = TestCa::new();
    let mut config = ca.server_config(tls::TLS13, &ca.issue(&["a"]));
    config.send_half_rtt_data = true;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let backend = backend::Backend::start(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let send_unsolicited = |session: &mut rustls::ServerConnection| {
                session.writer().write_all(ok("unasked").as_bytes()).unwrap();
            };
            let mut stream = acceptor.accept_with(stream, send_unsolicited).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    })
    .await;
    let proxy = start_with_tls_backend(backend.address, &ca).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    }
}

/// Responds to each request with its target. Every second write includes an extra response.
async fn serve_extra_responses(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    for i in 1.. {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let Ok(byte) = stream.read_u8().await else { return };
            head.push(byte);
        }
        let head = String::from_utf8(head).unwrap();
        let mut response = ok(head.split(' ').nth(1).unwrap());
        if i % 2 == 0 {
            response += &ok("of nobody");
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_backend_response_is_discarded() {
    let plain = backend::Backend::start(serve_extra_responses).await;
    let ca = TestCa::new();
    let server = ca.server_config(rustls::ALL_VERSIONS, &ca.issue(&["a"]));
    let tls_backend = tls::backend(server, serve_extra_responses).await;
    for (proxy, backend) in [
        (Proxy::start(http_plan(&[plain.address])).await, &plain),
        (start_with_tls_backend(tls_backend.address, &ca).await, &tls_backend),
    ] {
        let mut client = Client::connect(&proxy).await;
        for i in 0..8 {
            let response = client.request(&format!("GET /{i} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
            assert!(response.ends_with(&format!("\r\n\r\n/{i}")), "{i}: {response}");
        }
        assert_eq!(backend.connections(), 4, "each connection serves two requests");
    }
}
