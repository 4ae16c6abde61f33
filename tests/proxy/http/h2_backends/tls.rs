//! TLS backends that negotiate the HTTP version with ALPN.

use tidegate::net::tls::Trust;
use tidegate::upstream::PoolPlan;
use tokio_rustls::server::TlsStream;

use super::*;
use crate::support::backend;
use crate::support::tls::{self, Authority, TLS13, originate};

const NAME: &str = "backend.example";

/// A backend that offers `protocols` and speaks the negotiated one.
async fn choosing(authority: &Authority, protocols: &[&str]) -> backend::Backend {
    let mut config = authority.server(TLS13, &authority.pair(&[NAME]));
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    tls::backend(config, speak).await
}

async fn speak(stream: TlsStream<TcpStream>) {
    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return serve(stream, |_| ok("by 1.1")).await;
    }
    let mut connection = Builder::new().handshake(stream).await.unwrap();
    while let Some(Ok((request, mut reply))) = connection.accept().await {
        assert_eq!(request.uri().scheme_str(), Some("https"));
        answer_with(&mut reply, "by 2");
    }
}

fn by_tls(authority: &Authority, backend: SocketAddr, protocol: BackendProtocol) -> RulePlan {
    let mut plan = http_plan(&[backend]);
    let tls = Arc::new(originate(Trust::Roots(authority.roots()), NAME));
    plan.pool.backends[0].tls = Some(Arc::clone(&tls));
    plan.pool = PoolPlan { protocol, tls: Some(tls), ..plan.pool };
    plan
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_gets_what_it_chooses_where_it_may() {
    use BackendProtocol::{Auto, Http1, Http2};
    let authority = Authority::new();
    let both: &[&str] = &["h2", "http/1.1"];
    for (protocols, protocol, expected) in [
        (both, Auto, "by 2"),
        (&["http/1.1"], Auto, "by 1.1"),
        (&[], Auto, "by 1.1"),
        (both, Http1, "by 1.1"),
        (both, Http2, "by 2"),
        (&["http/1.1"], Http2, "502"),
    ] {
        let backend = choosing(&authority, protocols).await;
        let proxy = Proxy::of(by_tls(&authority, backend.address, protocol)).await;
        for count in [30, 1, 1] {
            for answer in all_at_once(&proxy, count, GET).await {
                assert!(answer.contains(expected), "{protocols:?}, {protocol:?}: {answer}");
            }
        }
        if expected == "by 2" {
            assert!(backend.connections() <= 2, "{} connections", backend.connections());
        }
    }
}

#[tokio::test]
async fn a_websocket_goes_by_the_other_version_where_streams_take_none() {
    let authority = Authority::new();
    let backend = choosing(&authority, &["h2", "http/1.1"]).await;
    let proxy = Proxy::of(by_tls(&authority, backend.address, BackendProtocol::Auto)).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        assert!(client.ask(super::websockets::UPGRADE).await.ends_with("by 1.1"));
        assert!(client.ask(GET).await.ends_with("by 2"));
    }
}

#[tokio::test]
async fn without_tls_there_is_no_choice() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.protocol = BackendProtocol::Auto;
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..3 {
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
    }
    assert_eq!(backend.connections(), 1);
}
