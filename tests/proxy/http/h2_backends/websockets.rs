//! WebSockets to HTTP/2 backends (RFC 8441).

use super::*;

pub(super) const UPGRADE: &str = "GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

#[tokio::test]
async fn a_websocket_goes_through_a_stream_where_the_backend_takes_it() {
    let mut builder = Builder::new();
    builder.enable_connect_protocol();
    let backend = H2Backend::start(builder, |request, reply| async move {
        let protocol = request.extensions().get::<h2::ext::Protocol>();
        assert_eq!(protocol.map(|protocol| protocol.as_str()), Some("websocket"));
        assert_eq!((request.method().as_str(), request.uri().path()), ("CONNECT", "/chat"));
        assert!(!request.headers().contains_key("sec-websocket-key"));
        echo(request, reply).await;
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(UPGRADE).await;
    let head = client.head().await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let accepted = "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
    assert!(head.to_lowercase().contains(&accepted.to_lowercase()), "{head}");
    for text in ["hello", "again"] {
        client.send(text).await;
        assert_eq!(client.until(text).await, text);
    }
    client.0.shutdown().await.unwrap();
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn a_backend_that_takes_none_is_not_asked() {
    let backend = H2Backend::echo().await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let answer = Client::of(&proxy).await.ask(UPGRADE).await;
    assert!(answer.starts_with("HTTP/1.1 501 "), "{answer}");
    assert_eq!(backend.requests(), 0);
    // An upgrade to any other protocol may be ignored.
    let other = UPGRADE.replace("websocket", "other/1");
    let answer = Client::of(&proxy).await.ask(&other).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}
