//! WebSockets over HTTP/2 (RFC 8441), proxied to HTTP/1.1 backends.

use h2::ext::Protocol;
use tidegate_base::health::BreakerPlan;
use tidegate_http::headers::websocket;

use super::super::access::route_bypass::restricted_route;
use super::*;

fn connect_request(protocol: &'static str) -> Request<()> {
    let request = Request::connect("http://a/chat?room=1").header("sec-websocket-version", "13");
    request.extension(Protocol::from_static(protocol)).body(()).unwrap()
}

/// A client that has learned that extended CONNECT is enabled.
async fn websocket_client(proxy: &Proxy) -> H2Client {
    let client = H2Client::connect(proxy).await;
    let enabled = async {
        while !client.sender.is_extended_connect_protocol_enabled() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    timeout(TEST_TIMEOUT, enabled).await.expect("extended CONNECT was not advertised");
    client
}

/// The backend response that accepts the upgrade request in `head`.
fn switching_protocols(head: &str) -> String {
    let key = head.split("Sec-WebSocket-Key: ").nth(1).and_then(|rest| rest.lines().next());
    let accept = websocket::accept(key.expect("a key").as_bytes());
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: chat\r\n\r\n"
    )
}

#[tokio::test]
async fn relays_until_both_directions_close() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = websocket_client(&proxy).await;
    let (response, mut send_stream) = client.start_request(connect_request("websocket")).await;
    let mut upstream = backend.accept().await;
    let head = upstream.read_head().await;
    assert!(head.starts_with("GET /chat?room=1 HTTP/1.1\r\nHost: a\r\n"), "{head}");
    assert!(head.contains("Upgrade: websocket\r\n") && !head.contains("chunked"), "{head}");
    upstream.send(&(switching_protocols(&head) + "hello")).await;
    let response = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["sec-websocket-protocol"], "chat");
    for name in ["upgrade", "connection", "sec-websocket-accept"] {
        assert!(!response.headers().contains_key(name), "{name}");
    }
    let mut recv_stream = response.into_body();
    assert_eq!(recv_stream.data().await.unwrap().unwrap(), "hello");
    send_stream.send_data("one".into(), false).unwrap();
    upstream.read_until("one").await;
    upstream.send("two").await;
    assert_eq!(recv_stream.data().await.unwrap().unwrap(), "two");
    // Each direction closes independently.
    send_stream.send_data("end".into(), true).unwrap();
    assert_eq!(upstream.read_to_close().await, "end");
    upstream.send("last").await;
    drop(upstream);
    let rest = timeout(TEST_TIMEOUT, read_body(&mut recv_stream)).await.expect("no end in time");
    assert_eq!(rest.unwrap().0, "last");
    // The connection stays usable.
    let (next, _) = client.start_request(Request::get("http://a/").body(()).unwrap()).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send(&ok("next")).await;
    assert_eq!(read_response(next).await.unwrap().body, "next");
}

#[tokio::test]
async fn reset_propagates_in_both_directions() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = websocket_client(&proxy).await;
    for client_resets in [true, false] {
        let (response, mut send_stream) = client.start_request(connect_request("websocket")).await;
        let mut upstream = backend.accept().await;
        let head = upstream.read_head().await;
        upstream.send(&switching_protocols(&head)).await;
        let mut recv_stream = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_body();
        if client_resets {
            send_stream.send_reset(h2::Reason::CANCEL);
            let mut rest = Vec::new();
            let read = timeout(TEST_TIMEOUT, upstream.0.read_to_end(&mut rest))
                .await
                .expect("no end in time");
            assert!(read.is_err() && rest.is_empty(), "{read:?} {rest:?}");
        } else {
            upstream.0.set_zero_linger().unwrap();
            drop(upstream);
            let ended = timeout(TEST_TIMEOUT, recv_stream.data()).await.expect("no end in time");
            assert!(ended.unwrap().unwrap_err().is_reset());
        }
    }
}

#[tokio::test]
async fn failed_backend_upgrade_is_not_tunneled() {
    let wrong_accept = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                 Sec-WebSocket-Accept: AAAA\r\n\r\n";
    for (response, status) in [
        (ok("a page"), 502),
        (wrong_accept.to_owned(), 502),
        ("HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno".to_owned(), 403),
    ] {
        let backend = Backend::with_handler(move |_| response.clone()).await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let (response, _send_stream) =
            websocket_client(&proxy).await.start_request(connect_request("websocket")).await;
        assert_eq!(read_response(response).await.unwrap().head.status(), status);
    }
}

#[tokio::test]
async fn rejects_other_connect_requests() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let plain = Request::connect("a:80").body(()).unwrap();
    for (request, status) in [(connect_request("connect-udp"), 501), (plain, 405)] {
        let (response, _send_stream) = websocket_client(&proxy).await.start_request(request).await;
        assert_eq!(read_response(response).await.unwrap().head.status(), status);
    }
    assert_eq!(backend.connections(), 0);
}

/// The proxy reads nothing more from such a stream, so no read reports its failure.
#[tokio::test]
async fn disconnect_ends_a_half_closed_websocket() {
    use super::frames::*;

    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    let fields = [&[(":method", "CONNECT"), (":protocol", "websocket")], &GET[1..]].concat();
    client.send(&frame(HEADERS, END_HEADERS, 1, &header_block(&fields))).await;
    let mut upstream = backend.accept().await;
    let head = upstream.read_head().await;
    upstream.send(&switching_protocols(&head)).await;
    client.wait_for_frame(&[HEADERS]).await;
    client.send(&frame(DATA, END_STREAM, 1, &[])).await;
    assert!(upstream.closes_cleanly().await);
    client.0.set_zero_linger().unwrap();
    drop(client);
    proxy.wait_for_outcome("client_gone", 1).await;
}

#[tokio::test]
async fn routes_match_the_upgrade_headers() {
    let backend = Backend::echo().await;
    for (name, value) in [("upgrade", "websocket"), ("connection", "Upgrade")] {
        let mut route = restricted_route("/", &backend);
        route.matches.headers = vec![(name.into(), vec![value.into()])];
        let mut plan = http_plan(&[backend.address]);
        plan.http.as_mut().unwrap().routes = vec![route];
        let proxy = Proxy::start(plan).await;
        let mut client = websocket_client(&proxy).await;
        let (response, _send_stream) = client.start_request(connect_request("websocket")).await;
        assert_eq!(read_response(response).await.unwrap().head.status(), 403, "{name}");
    }
}

#[tokio::test]
async fn ignored_upgrade_is_not_a_backend_failure() {
    let first = Backend::with_handler(|_| ok("first")).await;
    let second = Backend::with_handler(|_| ok("second")).await;
    let mut plan = http_plan(&[first.address, second.address]);
    let open_for = std::time::Duration::from_secs(3600);
    plan.pool.breaker = Some(BreakerPlan { failures: 2, open_for, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    for _ in 0..8 {
        let mut client = websocket_client(&proxy).await;
        let (response, _send_stream) = client.start_request(connect_request("websocket")).await;
        assert_eq!(read_response(response).await.unwrap().head.status(), 502);
    }
    let (mut client, mut responses) = (Client::connect(&proxy).await, String::new());
    for _ in 0..4 {
        responses += &client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    }
    assert!(responses.contains("first") && responses.contains("second"), "{responses}");
}
