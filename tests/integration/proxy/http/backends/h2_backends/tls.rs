//! TLS backends that negotiate the HTTP version with ALPN.

use tidegate_base::health::{CheckKind, CheckPlan};
use tidegate_net::tls::Trust;
use tidegate_proxy::upstream::PoolPlan;
use tokio_rustls::server::TlsStream;

use super::*;
use crate::support::backend;
use crate::support::tls::{self, TLS13, TestCa, originate_plan};

const SERVER_NAME: &str = "backend.example";

/// A backend that offers `protocols` and speaks the negotiated one.
async fn alpn_backend(ca: &TestCa, protocols: &[&str]) -> backend::Backend {
    let mut config = ca.server_config(TLS13, &ca.issue(&[SERVER_NAME]));
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    tls::backend(config, serve_negotiated).await
}

/// Serves a connection in the protocol that ALPN selected. The response body names that version.
async fn serve_negotiated(stream: TlsStream<TcpStream>) {
    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return serve(stream, |_| ok("by 1.1")).await;
    }
    let mut connection = Builder::new().handshake(stream).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        assert_eq!(request.uri().scheme_str(), Some("https"));
        match request.uri().path() {
            "/reset" => respond.send_reset(Reason::HTTP_1_1_REQUIRED),
            "/goaway" => connection.abrupt_shutdown(Reason::HTTP_1_1_REQUIRED),
            _ => respond_with(&mut respond, "by 2"),
        }
    }
}

fn tls_backend_plan(ca: &TestCa, backend: SocketAddr, protocol: BackendProtocol) -> RuleSpec {
    let mut plan = http_plan(&[backend]);
    let tls = Arc::new(originate_plan(Trust::Roots(ca.roots()), SERVER_NAME));
    plan.pool.backends[0].tls = Some(Arc::clone(&tls));
    plan.pool = PoolPlan { protocol, tls: Some(tls), ..plan.pool };
    plan
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selects_protocol_by_alpn_and_configuration() {
    use BackendProtocol::{Auto, Http1, Http2};
    let ca = TestCa::new();
    let both: &[&str] = &["h2", "http/1.1"];
    for (protocols, protocol, expected) in [
        (both, Auto, "by 2"),
        (&["http/1.1"], Auto, "by 1.1"),
        (&[], Auto, "by 1.1"),
        (both, Http1, "by 1.1"),
        (both, Http2, "by 2"),
        (&["http/1.1"], Http2, "502"),
    ] {
        let backend = alpn_backend(&ca, protocols).await;
        let proxy = Proxy::start(tls_backend_plan(&ca, backend.address, protocol)).await;
        for count in [30, 1, 1] {
            for response in send_concurrently(&proxy, count, GET).await {
                assert!(response.contains(expected), "{protocols:?}, {protocol:?}: {response}");
            }
        }
        if expected == "by 2" {
            // One per concurrent client, and one more if a worker has none of those.
            assert!(backend.connections() <= 31, "{} connections", backend.connections());
        }
    }
}

#[tokio::test]
async fn request_is_resent_over_http1_if_the_backend_requires_it() {
    let ca = TestCa::new();
    let backend = alpn_backend(&ca, &["h2", "http/1.1"]).await;
    for (protocol, expected) in [(BackendProtocol::Auto, "by 1.1"), (BackendProtocol::Http2, "502")]
    {
        for path in ["/reset", "/goaway"] {
            let proxy = Proxy::start(tls_backend_plan(&ca, backend.address, protocol)).await;
            let post = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi");
            let response = Client::connect(&proxy).await.request(&post).await;
            assert!(response.contains(expected), "{protocol:?} {path}: {response}");
        }
    }
}

#[tokio::test]
async fn health_check_falls_back_to_http1_if_the_backend_requires_it() {
    let ca = TestCa::new();
    let backend = alpn_backend(&ca, &["h2", "http/1.1"]).await;
    let mut plan = tls_backend_plan(&ca, backend.address, BackendProtocol::Auto);
    let kind = CheckKind::Http {
        path: "/reset".to_owned(),
        host: None,
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    plan.pool.check = CheckPlan { kind: Some(kind), timeout: TEST_TIMEOUT, ..CheckPlan::default() };
    let proxy = Proxy::start(plan).await;
    let backends = format!("{:?}", proxy.snapshot.current().rules[0].pool.snapshot().backends);
    assert!(backends.contains("status 200"), "{backends}");
}

#[tokio::test]
async fn websocket_falls_back_to_http1_without_extended_connect() {
    let ca = TestCa::new();
    let backend = alpn_backend(&ca, &["h2", "http/1.1"]).await;
    let proxy = Proxy::start(tls_backend_plan(&ca, backend.address, BackendProtocol::Auto)).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        assert!(client.request(super::websockets::UPGRADE).await.ends_with("by 1.1"));
        assert!(client.request(GET).await.ends_with("by 2"));
    }
}

#[tokio::test]
async fn auto_protocol_uses_http1_without_tls() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.protocol = BackendProtocol::Auto;
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..3 {
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    }
    assert_eq!(backend.connections(), 1);
}
