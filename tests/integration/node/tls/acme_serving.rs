//! How rules serve managed certificates and respond to ACME challenges. The tests install both
//! directly, without a CA.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::HandshakeKind;
use rustls::version::{TLS12, TLS13};
use tidegate_net::tls::ChallengeResponses;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::backend::Backend;
use crate::support::tls::{TestCa, TestCert, connect};
use crate::support::{TEST_TIMEOUT, wait_until};

const TOKEN_PATH: &str = "/.well-known/acme-challenge/token";
const KEY_AUTHORIZATION: &str = "token.thumbprint";
const ACME_TLS: &str = "acme-tls/1";
const NAME: &str = "a.test";

/// A node with one rule on port 8001, and pending challenges of both types.
struct Site {
    server: TestNode,
    /// Issues the rule's certificate.
    ca: TestCa,
    /// Issues only the challenge certificate, so a client that trusts it accepts no other.
    challenge_ca: TestCa,
    _cert: TestCert,
}

impl Site {
    /// In `keys`, `CERT` stands for the rule's certificate settings and `CLIENTS` for its CA file.
    async fn start(top_level: &str, keys: &str) -> Site {
        let (ca, challenge_ca, host) =
            (TestCa::new(), TestCa::with_name("challenge"), unique_host());
        let cert = ca.issue(&[NAME]);
        let files = format!("cert: {:?}, key: {:?}", cert.cert_file(), cert.key_file());
        let keys =
            keys.replace("CERT", &files).replace("CLIENTS", &format!("{:?}", ca.cert_file()));
        let server =
            TestNode::start(host, &format!("{top_level}\n{}", web_rule(host, &keys))).await;
        server.node.managed_certificates().set_challenges(ChallengeResponses {
            http: [("token".to_owned(), KEY_AUTHORIZATION.to_owned())].into(),
            tls_alpn: [(NAME.to_owned(), challenge_ca.issue(&[NAME, "b.test"]).certified_key())]
                .into(),
        });
        Site { server, ca, challenge_ca, _cert: cert }
    }

    fn address(&self) -> SocketAddr {
        self.server.address(8001)
    }

    fn end_challenges(&self) {
        self.server.node.managed_certificates().set_challenges(ChallengeResponses::default());
    }

    /// Sends `request` without TLS, and returns everything that the node sends back.
    async fn send(&self, request: &str) -> String {
        exchange(TcpStream::connect(self.address()).await.unwrap(), request).await
    }

    async fn handshake(
        &self,
        ca: &TestCa,
        name: &str,
        alpn: &[&str],
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut config = ca.client_config(&[&TLS13], None);
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        timeout(TEST_TIMEOUT, connect(&Arc::new(config), self.address(), name)).await.unwrap()
    }

    /// Validates tls-alpn-01 twice with each TLS version, and checks that the client gets nothing
    /// else: no data and no session to resume.
    async fn assert_tls_validation_succeeds(&self) {
        for version in [&TLS13, &TLS12] {
            let mut config = self.challenge_ca.client_config(&[version], None);
            config.alpn_protocols = vec![ACME_TLS.into()];
            let config = Arc::new(config);
            for _ in 0..2 {
                let stream = connect(&config, self.address(), NAME).await.unwrap();
                assert_eq!(stream.get_ref().1.alpn_protocol(), Some(ACME_TLS.as_bytes()));
                assert_eq!(stream.get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
                assert_eq!(exchange(stream, &request("GET", "/")).await, "");
            }
        }
    }
}

fn request(method: &str, path: &str) -> String {
    format!("{method} {path} HTTP/1.1\r\nHost: {NAME}\r\nConnection: close\r\n\r\n")
}

/// Sends `request` and reads until the connection ends, which a rejection may do at any point.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut response)).await.unwrap();
    String::from_utf8(response).unwrap()
}

async fn assert_echoes(stream: &mut TlsStream<TcpStream>) {
    stream.write_all(b"ping").await.unwrap();
    timeout(TEST_TIMEOUT, stream.read_exact(&mut [0; 4])).await.unwrap().unwrap();
}

#[track_caller]
fn assert_is_key_authorization(response: &str) {
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert!(response.ends_with(&format!("\r\n\r\n{KEY_AUTHORIZATION}")), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn http_token_is_served_before_redirects_and_rate_limits_and_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let keys = "protocol: http, rate_limit: { limit: 4, window: 1h }, \
                routes: [{ redirect: \"https://{host}{path}\" }]";
    let site = Site::start(&format!("access_log: {log:?}"), keys).await;
    for _ in 0..6 {
        assert_is_key_authorization(&site.send(&request("GET", TOKEN_PATH)).await);
    }
    let head = site.send(&request("HEAD", TOKEN_PATH)).await.to_lowercase();
    assert!(head.contains("content-length: 16\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    for (method, suffix) in [("GET", "2"), ("GET", "/a"), ("POST", "")] {
        let response = site.send(&request(method, &format!("{TOKEN_PATH}{suffix}"))).await;
        assert!(response.starts_with("HTTP/1.1 308 "), "{response}");
    }
    site.end_challenges();
    assert!(site.send(&request("GET", TOKEN_PATH)).await.starts_with("HTTP/1.1 308 "));
    let logged = || std::fs::read_to_string(&log).unwrap().matches("\"acme_challenge\"").count();
    wait_until("the challenges are logged", || logged() == 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_token_is_served_over_http2_before_authentication_and_route_access() {
    let service = Backend::sink().await;
    let keys = format!(
        "protocol: http, tls: {{ CERT }}, auth: {{ forward: \"http://{}/\" }}, \
         routes: [{{ access: {{ allow: [192.0.2.0/24] }}, respond: 204 }}]",
        service.address
    );
    let site = Site::start("", &keys).await;
    let stream = site.handshake(&site.ca, NAME, &["h2"]).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    for (path, status) in [(TOKEN_PATH, 200), ("/", 403), (TOKEN_PATH, 200)] {
        let request = http::Request::get(format!("https://{NAME}{path}")).body(()).unwrap();
        let mut client = client.clone().ready().await.unwrap();
        let mut response = client.send_request(request, true).unwrap().0.await.unwrap();
        assert_eq!(response.status(), status);
        let body = response.body_mut().data().await.unwrap().unwrap();
        assert_eq!(body == KEY_AUTHORIZATION, status == 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_client_gets_the_http_token_and_nothing_else() {
    let rule = "protocol: http, access: { allow: [192.0.2.0/24] }, routes: [{ respond: 204 }]";
    for (extra, header) in [
        ("", ""),
        (", proxy_protocol: { accept: true }", "PROXY TCP4 198.51.100.1 192.0.2.1 1000 80\r\n"),
    ] {
        let top_level = if header.is_empty() { "" } else { "trusted_proxies: [127.0.0.0/8]" };
        let site = Site::start(top_level, &format!("{rule}{extra}")).await;
        let keep_alive = format!("{header}GET {TOKEN_PATH} HTTP/1.1\r\nHost: {NAME}\r\n\r\n");
        assert_is_key_authorization(&site.send(&(keep_alive.clone() + &request("GET", "/"))).await);
        for path in ["/", "/.well-known/acme-challenge/other", &"/long".repeat(1000)] {
            assert_eq!(site.send(&format!("{header}{}", request("GET", path))).await, "");
        }
        site.end_challenges();
        assert_eq!(site.send(&keep_alive).await, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_token_needs_no_required_header() {
    let keys = "protocol: http, require: { headers: { X-Cdn: a } }, routes: [{ respond: 204 }]";
    let site = Site::start("", keys).await;
    assert_is_key_authorization(&site.send(&request("GET", TOKEN_PATH)).await);
    let other = site.send(&request("GET", "/.well-known/acme-challenge/other")).await;
    assert!(other.starts_with("HTTP/1.1 403 "), "{other}");
}

#[tokio::test(flavor = "multi_thread")]
async fn http_token_is_served_at_the_connection_limit() {
    let keys = "protocol: http, connection_limit: { total: 1 }, routes: [{ respond: 204 }]";
    let site = Site::start("", keys).await;
    let mut first = TcpStream::connect(site.address()).await.unwrap();
    first.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    first.read_exact(&mut [0; 12]).await.unwrap();
    assert_is_key_authorization(&site.send(&request("GET", TOKEN_PATH)).await);
    assert_eq!(site.send(&request("GET", "/")).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_challenge_ignores_the_rule_settings_and_reaches_no_backend() {
    let backend = Backend::echo().await;
    let routes = format!("routes: [{{ server_name: {NAME}, {} }}]", backends_yaml(&[&backend]));
    for keys in [
        "protocol: http, tls: { CERT }",
        "tls: { CERT, client_ca: CLIENTS, min_version: 1.3, alpn: [postgresql] }",
        &format!("tls: {{ CERT, {routes} }}"),
        "tls: { CERT }, access: { deny: [127.0.0.0/8] }",
        "tls: { CERT }, rate_limit: { limit: 1, window: 1h }",
    ] {
        let keys =
            format!("{keys}, health_check: {{ type: none }}, {}", backends_yaml(&[&backend]));
        Site::start("", &keys).await.assert_tls_validation_succeeds().await;
    }
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_client_hellos_are_handled_as_usual() {
    let backend = Backend::echo().await;
    let keys = format!("tls: {{ CERT }}, {}", backends_yaml(&[&backend]));
    let site = Site::start("", &keys).await;
    assert_echoes(&mut site.handshake(&site.ca, NAME, &[ACME_TLS, "h2"]).await.unwrap()).await;
    assert!(site.handshake(&site.challenge_ca, "b.test", &[ACME_TLS]).await.is_err());
    site.end_challenges();
    assert_echoes(&mut site.handshake(&site.ca, NAME, &[ACME_TLS]).await.unwrap()).await;

    let blocking = Site::start("", &format!("{keys}, access: {{ deny: [127.0.0.0/8] }}")).await;
    for alpn in [&[][..], &[ACME_TLS, "h2"]] {
        assert!(blocking.handshake(&blocking.ca, NAME, alpn).await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn passthrough_rule_forwards_the_validation() {
    let backend = Backend::greeting("not TLS").await;
    let keys = "tls: { mode: passthrough }, health_check: { type: none }";
    let site = Site::start("", &format!("{keys}, {}", backends_yaml(&[&backend]))).await;
    assert!(site.handshake(&site.challenge_ca, NAME, &[ACME_TLS]).await.is_err());
    assert_eq!(backend.connections(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_domains_keeps_connections_and_tickets() {
    let (ca, backend, host) = (TestCa::new(), Backend::echo().await, unique_host());
    let config = |domains: &str| {
        let acme = format!("domains: [{domains}], directory: \"https://{host}:14000/dir\"");
        let keys = format!("tls: {{ acme: {{ {acme} }} }}, {}", backends_yaml(&[&backend]));
        format!("state_dir: state\n{}", web_rule(host, &keys))
    };
    let server = TestNode::start(host, &config(NAME)).await;
    let install = |name| {
        server.node.managed_certificates().install(name, ca.issue(&[name]).certified_key());
    };
    let (client, address) = (Arc::new(ca.client_config(&[&TLS13], None)), server.address(8001));
    install(NAME);
    let mut established = connect(&client, address, NAME).await.unwrap();
    assert_echoes(&mut established).await;
    install("b.test");
    assert!(connect(&client, address, "b.test").await.is_err(), "the rule does not list it");

    assert_eq!(server.reload(&config("a.test, b.test")).await, ReloadOutcome::Applied);
    install("b.test");
    assert_echoes(&mut connect(&client, address, "b.test").await.unwrap()).await;
    assert_echoes(&mut established).await;
    let resumed = connect(&client, address, NAME).await.unwrap();
    assert_eq!(resumed.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed));
}
