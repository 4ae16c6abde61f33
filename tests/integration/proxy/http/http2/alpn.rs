//! ALPN negotiation, and behavior when HTTP/2 is not selected.

use tidegate_net::HeaderVersion;

use super::*;

const PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn protocols(names: &[&[u8]]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.to_vec()).collect()
}

/// Adds TLS termination that offers `alpn` to `plan`.
pub(super) fn with_tls(plan: RuleSpec, ca: &TestCa, alpn: &[&[u8]]) -> RuleSpec {
    let cert = ca.issue(&["localhost"]);
    let tls = TerminatePlan { alpn: protocols(alpn), ..terminate_plan(&[&cert]) };
    RuleSpec { tls: Some(terminating_tls(tls)), ..plan }
}

pub(super) fn alpn_client_config(ca: &TestCa, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    let mut config = ca.client_config(TLS13, None);
    config.alpn_protocols = protocols(alpn);
    Arc::new(config)
}

#[tokio::test]
async fn uses_protocol_negotiated_by_alpn() {
    let (backend, ca) = (Backend::echo().await, TestCa::new());
    let proxy = Proxy::start(with_tls(http_plan(&[backend.address]), &ca, &DEFAULT_ALPN)).await;
    for offered in [&[&b"h2"[..], b"http/1.1"][..], &[b"http/1.1", b"h2"], &[b"h2"]] {
        let config = alpn_client_config(&ca, offered);
        let stream = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let response = H2Client::handshake(stream).await.get("https://localhost/a").await;
        assert_eq!(response.head.status(), 200);
        assert!(
            response.body.starts_with("GET /a HTTP/1.1\r\nHost: localhost\r\n"),
            "{}",
            response.body
        );
    }
    for offered in [&[&b"http/1.1"[..]][..], &[b"http/1.0"], &[]] {
        let config = alpn_client_config(&ca, offered);
        let stream = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
        let response = Client(stream).request("GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        // A client that did not negotiate `h2` must not switch to HTTP/2.
        let stream = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
        let response = Client(stream).request(PREFACE).await;
        assert!(response.starts_with("HTTP/1.1 505 "), "{response}");
    }
}

#[tokio::test]
async fn rule_without_h2_rejects_http2() {
    let (backend, ca) = (Backend::echo().await, TestCa::new());
    let plan = with_tls(http_plan(&[backend.address]), &ca, &DEFAULT_ALPN[1..]);
    let proxy = Proxy::start(plan).await;
    let config = alpn_client_config(&ca, &[b"h2", b"http/1.1"]);
    let stream = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let response = Client(stream).request(PREFACE).await;
    assert!(response.starts_with("HTTP/1.1 505 "), "{response}");
    let rejected =
        connect_over(&alpn_client_config(&ca, &[b"h2"]), proxy.connect().await, "localhost").await;
    assert!(rejected.is_err());
}

/// A backend that trusts the ALPN value in the PROXY header would wait for HTTP/2 frames.
#[tokio::test]
async fn proxy_header_reports_backend_protocol() {
    let (backend, ca) = (ManualBackend::new().await, TestCa::new());
    let mut plan = with_tls(http_plan(&[backend.address]), &ca, &DEFAULT_ALPN);
    plan.pool.send_proxy = Some(HeaderVersion::V2);
    let proxy = Proxy::start(plan).await;
    let config = alpn_client_config(&ca, &[b"h2"]);
    let stream = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
    let mut client = H2Client::handshake(stream).await;
    // Each request uses a separate connection, which starts with the PROXY header.
    for path in ["/a", "/b"] {
        let uri = format!("https://localhost{path}");
        let client_side = client.get(&uri);
        let backend_side = async {
            let mut upstream = backend.accept().await;
            let received = upstream.read_until(&format!("GET {path} HTTP/1.1\r\n")).await;
            assert!(received.contains("\x01\0\x08http/1.1"), "{received:?}");
            upstream.read_head().await;
            upstream.send(&ok("done")).await;
        };
        let (response, ()) = tokio::join!(client_side, backend_side);
        assert_eq!(response.body, "done");
    }
}
