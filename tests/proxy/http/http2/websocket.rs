//! WebSockets over HTTP/2 (RFC 8441), proxied to HTTP/1.1 backends.

use h2::ext::Protocol;
use tidegate::http::websocket;

use super::*;

fn connect(protocol: &'static str) -> Request<()> {
    let request = Request::connect("http://a/chat?room=1").header("sec-websocket-version", "13");
    request.extension(Protocol::from_static(protocol)).body(()).unwrap()
}

/// A client that has learned that extended CONNECT is enabled.
async fn client(proxy: &Proxy) -> H2Client {
    let client = H2Client::of(proxy).await;
    let known = async {
        while !client.requests.is_extended_connect_protocol_enabled() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    timeout(SOON, known).await.expect("it is not offered");
    client
}

/// The backend response that accepts the upgrade request in `head`.
fn switch(head: &str) -> String {
    let key = head.split("Sec-WebSocket-Key: ").nth(1).and_then(|rest| rest.lines().next());
    let accept = websocket::accept(key.expect("a key").as_bytes());
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: chat\r\n\r\n"
    )
}

#[tokio::test]
async fn bytes_go_both_ways_until_both_sides_have_ended() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = client(&proxy).await;
    let (answer, mut up) = client.begin(connect("websocket")).await;
    let mut upstream = backend.accept().await;
    let head = upstream.head().await;
    assert!(head.starts_with("GET /chat?room=1 HTTP/1.1\r\nHost: a\r\n"), "{head}");
    assert!(head.contains("Upgrade: websocket\r\n") && !head.contains("chunked"), "{head}");
    upstream.send(&(switch(&head) + "hello")).await;
    let answer = timeout(SOON, answer).await.unwrap().unwrap();
    assert_eq!(answer.status(), 200);
    assert_eq!(answer.headers()["sec-websocket-protocol"], "chat");
    for name in ["upgrade", "connection", "sec-websocket-accept"] {
        assert!(!answer.headers().contains_key(name), "{name}");
    }
    let mut down = answer.into_body();
    assert_eq!(down.data().await.unwrap().unwrap(), "hello");
    up.send_data("one".into(), false).unwrap();
    upstream.until("one").await;
    upstream.send("two").await;
    assert_eq!(down.data().await.unwrap().unwrap(), "two");
    // Each direction closes independently.
    up.send_data("end".into(), true).unwrap();
    assert_eq!(upstream.rest().await, "end");
    upstream.send("last").await;
    drop(upstream);
    let rest = timeout(SOON, read_body(&mut down)).await.expect("no end in time");
    assert_eq!(rest.unwrap().0, "last");
    // The connection stays usable.
    let (next, _) = client.begin(Request::get("http://a/").body(()).unwrap()).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send(&ok("next")).await;
    assert_eq!(whole(next).await.unwrap().body, "next");
}

#[tokio::test]
async fn a_reset_of_one_side_is_one_of_the_other() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = client(&proxy).await;
    for by_client in [true, false] {
        let (answer, mut up) = client.begin(connect("websocket")).await;
        let mut upstream = backend.accept().await;
        let head = upstream.head().await;
        upstream.send(&switch(&head)).await;
        let mut down = timeout(SOON, answer).await.unwrap().unwrap().into_body();
        if by_client {
            up.send_reset(h2::Reason::CANCEL);
            let mut rest = Vec::new();
            let read =
                timeout(SOON, upstream.0.read_to_end(&mut rest)).await.expect("no end in time");
            assert!(read.is_err() && rest.is_empty(), "{read:?} {rest:?}");
        } else {
            upstream.0.set_zero_linger().unwrap();
            drop(upstream);
            let ended = timeout(SOON, down.data()).await.expect("no end in time");
            assert!(ended.unwrap().unwrap_err().is_reset());
        }
    }
}

#[tokio::test]
async fn a_backend_that_makes_no_websocket_gives_none() {
    let wrong = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                 Sec-WebSocket-Accept: AAAA\r\n\r\n";
    for (answer, status) in [
        (ok("a page"), 502),
        (wrong.to_owned(), 502),
        ("HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno".to_owned(), 403),
    ] {
        let backend = Backend::answering(move |_| answer.clone()).await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let (answer, _up) = client(&proxy).await.begin(connect("websocket")).await;
        assert_eq!(whole(answer).await.unwrap().head.status(), status);
    }
}

#[tokio::test]
async fn other_tunnels_are_refused() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let plain = Request::connect("a:80").body(()).unwrap();
    for (request, status) in [(connect("connect-udp"), 501), (plain, 405)] {
        let (answer, _up) = client(&proxy).await.begin(request).await;
        assert_eq!(whole(answer).await.unwrap().head.status(), status);
    }
    assert_eq!(backend.connections(), 0);
}
