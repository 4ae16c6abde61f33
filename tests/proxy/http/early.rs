//! Responses sent before the request is complete, and data that precedes a response.

use std::io::Write as _;
use std::sync::atomic::AtomicBool;

use tidegate::net::tls::Trust;
use tokio::io::{AsyncRead, AsyncWrite};

use super::limits::fixed;
use super::*;
use crate::support::backend;
use crate::support::tls::{self, Authority};

const MIB: usize = 1 << 20;

fn upload(length: usize) -> String {
    format!("POST /up HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n")
}

#[tokio::test]
async fn a_client_that_expects_100_gets_the_one_of_the_backend() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let head = upload(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    client.send(&head).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.head().await.contains("Expect: 100-continue\r\n"));
    upstream.send("HTTP/1.1 100 Continue\r\n\r\n").await;
    assert_eq!(client.head().await, "HTTP/1.1 100 Continue\r\n\r\n");
    client.send("hello").await;
    upstream.until("hello").await;
    upstream.send(&ok("done")).await;
    assert!(client.answer().await.ends_with("done"));
    // Both connections stay usable.
    client.send("GET /next HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(upstream.head().await.starts_with("GET /next "));
    upstream.send(&ok("next")).await;
    assert!(client.answer().await.ends_with("next"));
}

#[tokio::test]
async fn a_backend_may_answer_at_once_instead_of_100() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(&upload(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 417 Expectation Failed\r\nContent-Length: 0\r\n\r\n").await;
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 417 "), "{answer}");
    // The proxy cannot know whether the client will still send the body.
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    assert!(client.ends().await);
    assert_eq!(upstream.rest().await, "");
}

#[tokio::test]
async fn a_backend_that_ignores_the_expectation_gets_the_body_of_a_client_that_stops_waiting() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(&upload(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n")).await;
    client.send("hello").await;
    assert!(client.answer().await.ends_with("\r\n\r\nhello"));
}

#[tokio::test]
async fn early_hints_pass_to_clients_that_know_them() {
    let backend = Backend::answering(|_| {
        format!("HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n{}", ok("page"))
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.head().await, "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n");
    assert!(client.answer().await.ends_with("page"));
    let answer = client.ask("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

#[tokio::test]
async fn a_backend_that_dies_behind_a_hint_is_not_asked_again() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send(&ok("1")).await;
    client.answer().await;
    client.send("GET /2 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    upstream.head().await;
    upstream.send("HTTP/1.1 103 Early Hints\r\n\r\n").await;
    client.head().await;
    drop(upstream);
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
}

#[tokio::test]
async fn an_early_answer_reaches_a_client_that_is_still_sending() {
    for closes in [false, true] {
        let backend = Played::new().await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        client.send(&upload(16 * MIB)).await;
        let mut upstream = backend.accept().await;
        upstream.head().await;
        upstream.send(&ok("enough")).await;
        let _held = (!closes).then_some(upstream);
        // A simple client reads nothing before it has sent everything.
        client.0.write_all(&vec![b'x'; 16 * MIB]).await.unwrap();
        let answer = client.rest().await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(answer.contains("Connection: close\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\nenough"), "{answer}");
    }
}

#[tokio::test]
async fn refusals_reach_a_client_that_is_still_sending() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.max_body = Some(MIB as u64);
    let with_backend = Proxy::of(plan).await;
    let without = Proxy::of(http_plan(&[])).await;
    let chunked = "POST /up HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(64 * 1024));
    let chunks = format!("{chunked}{}0\r\n\r\n", chunk.repeat(128));
    let length = upload(8 * MIB) + &"x".repeat(8 * MIB);
    for (status, proxy, request) in [
        (413, &with_backend, &length),
        (413, &with_backend, &chunks),
        (404, &without, &length),
        (404, &without, &chunks),
    ] {
        let mut client = Client::of(proxy).await;
        client.send(request).await;
        let answer = client.rest().await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{status}: {answer}");
        assert!(answer.contains("Connection: close\r\n"), "{answer}");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    }
}

#[tokio::test]
async fn a_refused_request_whose_body_has_come_leaves_the_connection_open() {
    let proxy = Proxy::of(http_plan(&[])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = client.ask(&(upload(5) + "hello")).await;
        assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
        assert!(!answer.contains("Connection: close"), "{answer}");
    }
}

/// The rest of a body must never be parsed as a request, whichever side fails.
#[tokio::test]
async fn the_rest_of_a_body_is_no_request_when_the_backend_fails() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let smuggled = "GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n";
    client.send(&upload(smuggled.len())).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("nonsense\r\n\r\n").await;
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    client.send(smuggled).await;
    assert!(client.ends().await);
}

#[tokio::test]
async fn no_body_is_awaited_where_there_can_be_none() {
    let authority = Authority::new();
    let config = Arc::new(authority.client(rustls::ALL_VERSIONS, None));
    let backend = Backend::answering(|request| {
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
    let tls = Some(tls::terminated(tls::terminate(&[&authority.pair(&["a"])])));
    let sealed = Proxy::of(RulePlan { tls, ..plan.clone() }).await;
    let plain = Proxy::of(plan).await;
    get_no_bodies(Client::of(&plain).await).await;
    get_no_bodies(Client(tls::connect(&config, sealed.address, "a").await.unwrap())).await;
    assert_eq!(backend.connections(), 2);
}

async fn get_no_bodies<S: AsyncRead + AsyncWrite + Unpin>(mut client: Client<S>) {
    for (request, status, length) in [
        ("GET /204", "204", false),
        ("GET /304", "304", true),
        ("HEAD /200", "200", true),
        ("HEAD /304", "304", true),
        ("GET /103", "103", false),
    ] {
        client.send(&format!("{request} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        let head = client.head().await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {head}");
        assert_eq!(head.contains("Content-Length: 1000\r\n"), length, "{request}: {head}");
        assert!(!head.contains("Connection: close"), "{request}: {head}");
    }
    assert!(client.head().await.starts_with("HTTP/1.1 204 "));
}

#[tokio::test]
async fn clients_of_http_1_0_get_what_they_can_read() {
    let backend = Backend::answering(|request| match request.contains("/chunked") {
        true => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: T\r\n\r\n\
                 3\r\nabc\r\n2;x\r\nde\r\n0\r\nT: 1\r\n\r\n"
            .to_owned(),
        false => ok("whole"),
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = client.ask("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
        assert!(answer.contains("Connection: keep-alive\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\nwhole"), "{answer}");
    }
    client.send("GET /chunked HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
    let answer = client.rest().await;
    assert!(answer.ends_with("\r\n\r\nabcde"), "{answer}");
    assert!(!answer.to_lowercase().contains("chunked"), "{answer}");
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    let mut client = Client::of(&proxy).await;
    client.send("GET / HTTP/1.0\r\n\r\n").await;
    let answer = client.rest().await;
    assert!(answer.ends_with("\r\n\r\nwhole"), "{answer}");
}

#[tokio::test]
async fn trailers_pass_both_ways_unless_they_frame_or_route() {
    let message = "Transfer-Encoding: chunked\r\nTrailer: Digest\r\n\r\n\
                   3\r\nabc\r\n0\r\nDigest: x\r\nContent-Length: 7\r\nHost: b\r\n\r\n";
    let passed = "3\r\nabc\r\n0\r\nDigest: x\r\n\r\n";
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(&format!("POST / HTTP/1.1\r\nHost: a\r\n{message}")).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.head().await.contains("Trailer: Digest\r\n"));
    assert_eq!(upstream.until("x\r\n\r\n").await, passed);
    upstream.send(&format!("HTTP/1.1 200 OK\r\n{message}")).await;
    assert!(client.head().await.contains("Trailer: Digest\r\n"));
    assert_eq!(client.until("x\r\n\r\n").await, passed);
    // Send in pieces, so that each byte starts a separate read.
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    upstream.head().await;
    upstream.0.set_nodelay(true).unwrap();
    for byte in format!("HTTP/1.1 200 OK\r\n{message}").chars() {
        upstream.send(&byte.to_string()).await;
        tokio::task::yield_now().await;
    }
    client.head().await;
    let got = client.until("x\r\n\r\n").await;
    assert!(got.ends_with("0\r\nDigest: x\r\n\r\n"), "{got:?}");
}

#[tokio::test]
async fn a_refused_request_whose_small_body_comes_later_leaves_the_connection_open() {
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().routes.push(fixed());
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let smuggled = "GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n";
    for path in ["/up", "/fixed", "/fixed"] {
        let answer = client.ask(&upload(smuggled.len()).replace("/up", path)).await;
        assert!(!answer.contains("Connection: close"), "{answer}");
        assert_eq!(answer.ends_with("fixed"), path == "/fixed", "{answer}");
        client.send(smuggled).await;
    }
    // A client that is waiting for `100 Continue` must not send its body now.
    let expecting = upload(5).replace("\r\n\r\n", "\r\nExpect: 100-continue\r\n\r\n");
    client.send(&expecting).await;
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
}

/// Starts a proxy in front of a TLS backend whose certificate `authority` issued for `a`.
async fn before_tls(backend: SocketAddr, authority: &Authority) -> Proxy {
    let mut plan = http_plan(&[backend]);
    let originate = tls::originate(Trust::Roots(authority.roots()), "a");
    plan.pool.backends[0].tls = Some(Arc::new(originate));
    Proxy::of(plan).await
}

/// Once the request is sent, unsolicited data looks like an early response. The proxy therefore
/// rejects only data that arrived before the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_backend_says_before_it_is_asked_is_no_answer() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    let over = Arc::new(AtomicBool::new(false));
    let speaking = std::thread::spawn({
        let over = Arc::clone(&over);
        move || {
            let mut held = Vec::new();
            while !over.load(Ordering::Relaxed) {
                let Ok((mut stream, _)) = listener.accept() else { continue };
                stream.write_all(ok("unasked").as_bytes()).unwrap();
                held.push(stream);
            }
        }
    });
    let mut plan = http_plan(&[address]);
    plan.http.as_mut().unwrap().options.reuse_backends = false;
    let proxy = Proxy::of(plan).await;
    let refused = timeout(SOON, async {
        let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        while !Client::of(&proxy).await.ask(get).await.starts_with("HTTP/1.1 502 ") {}
    });
    let refused = refused.await;
    over.store(true, Ordering::Relaxed);
    speaking.join().unwrap();
    assert!(refused.is_ok(), "it is always taken for the answer");

    // In TLS 1.3, a server may send data immediately after its part of the handshake.
    let authority = Authority::new();
    let mut config = authority.server(tls::TLS13, &authority.pair(&["a"]));
    config.send_half_rtt_data = true;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let backend = backend::Backend::start(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let speak = |session: &mut rustls::ServerConnection| {
                session.writer().write_all(ok("unasked").as_bytes()).unwrap();
            };
            let mut stream = acceptor.accept_with(stream, speak).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    })
    .await;
    let proxy = before_tls(backend.address, &authority).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    }
}

/// Responds to each request with its target. Every second write includes an extra response.
async fn answer_too_much(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    for at in 1.. {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let Ok(byte) = stream.read_u8().await else { return };
            head.push(byte);
        }
        let head = String::from_utf8(head).unwrap();
        let mut answer = ok(head.split(' ').nth(1).unwrap());
        if at % 2 == 0 {
            answer += &ok("of nobody");
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_too_many_reaches_nobody() {
    let plain = backend::Backend::start(answer_too_much).await;
    let authority = Authority::new();
    let server = authority.server(rustls::ALL_VERSIONS, &authority.pair(&["a"]));
    let sealed = tls::backend(server, answer_too_much).await;
    for (proxy, backend) in [
        (Proxy::of(http_plan(&[plain.address])).await, &plain),
        (before_tls(sealed.address, &authority).await, &sealed),
    ] {
        let mut client = Client::of(&proxy).await;
        for at in 0..8 {
            let answer = client.ask(&format!("GET /{at} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
            assert!(answer.ends_with(&format!("\r\n\r\n/{at}")), "{at}: {answer}");
        }
        assert_eq!(backend.connections(), 4, "the second request of each was its last");
    }
}
