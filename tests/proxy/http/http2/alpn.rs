//! ALPN negotiation, and behavior when HTTP/2 is not selected.

use tidegate::net::HeaderVersion;

use super::*;

const PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn protocols(names: &[&[u8]]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.to_vec()).collect()
}

/// `plan` with TLS that offers `alpn`.
pub(super) fn by_tls(plan: RulePlan, authority: &Authority, alpn: &[&[u8]]) -> RulePlan {
    let pair = authority.pair(&["localhost"]);
    let tls = TerminatePlan { alpn: protocols(alpn), ..terminate(&[&pair]) };
    RulePlan { tls: Some(terminated(tls)), ..plan }
}

pub(super) fn client(authority: &Authority, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    let mut config = authority.client(TLS13, None);
    config.alpn_protocols = protocols(alpn);
    Arc::new(config)
}

#[tokio::test]
async fn clients_speak_what_was_agreed_on() {
    let (backend, authority) = (Backend::echo().await, Authority::new());
    let proxy = Proxy::of(by_tls(http_plan(&[backend.address]), &authority, &BOTH)).await;
    for offered in [&[&b"h2"[..], b"http/1.1"][..], &[b"http/1.1", b"h2"], &[b"h2"]] {
        let config = client(&authority, offered);
        let stream = over(&config, proxy.connect().await, "localhost").await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let answer = H2Client::over(stream).await.get("https://localhost/a").await;
        assert_eq!(answer.head.status(), 200);
        assert!(
            answer.body.starts_with("GET /a HTTP/1.1\r\nHost: localhost\r\n"),
            "{}",
            answer.body
        );
    }
    for offered in [&[&b"http/1.1"[..]][..], &[b"http/1.0"], &[]] {
        let config = client(&authority, offered);
        let stream = over(&config, proxy.connect().await, "localhost").await.unwrap();
        let answer = Client(stream).ask("GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        // A client that did not negotiate `h2` must not switch to HTTP/2.
        let stream = over(&config, proxy.connect().await, "localhost").await.unwrap();
        let answer = Client(stream).ask(PREFACE).await;
        assert!(answer.starts_with("HTTP/1.1 505 "), "{answer}");
    }
}

#[tokio::test]
async fn a_rule_without_http2_takes_none() {
    let (backend, authority) = (Backend::echo().await, Authority::new());
    let plan = by_tls(http_plan(&[backend.address]), &authority, &BOTH[1..]);
    let proxy = Proxy::of(plan).await;
    let config = client(&authority, &[b"h2", b"http/1.1"]);
    let stream = over(&config, proxy.connect().await, "localhost").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let answer = Client(stream).ask(PREFACE).await;
    assert!(answer.starts_with("HTTP/1.1 505 "), "{answer}");
    let refused = over(&client(&authority, &[b"h2"]), proxy.connect().await, "localhost").await;
    assert!(refused.is_err());
}

/// A backend that trusts the ALPN value in the PROXY header would wait for HTTP/2 frames.
#[tokio::test]
async fn a_proxy_header_names_what_the_backend_will_hear() {
    let (backend, authority) = (Played::new().await, Authority::new());
    let mut plan = by_tls(http_plan(&[backend.address]), &authority, &BOTH);
    plan.pool.send_proxy = Some(HeaderVersion::V2);
    let proxy = Proxy::of(plan).await;
    let config = client(&authority, &[b"h2"]);
    let stream = over(&config, proxy.connect().await, "localhost").await.unwrap();
    let mut client = H2Client::over(stream).await;
    // Each request uses a separate connection, which starts with the PROXY header.
    for path in ["/a", "/b"] {
        let uri = format!("https://localhost{path}");
        let asking = client.get(&uri);
        let answering = async {
            let mut upstream = backend.accept().await;
            let begun = upstream.until(&format!("GET {path} HTTP/1.1\r\n")).await;
            assert!(begun.contains("\x01\0\x08http/1.1"), "{begun:?}");
            upstream.head().await;
            upstream.send(&ok("done")).await;
        };
        let (answer, ()) = tokio::join!(asking, answering);
        assert_eq!(answer.body, "done");
    }
}
