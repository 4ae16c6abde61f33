//! `tls.forward_client_cert` (RFC 9440).

use std::path::Path;
use std::sync::{Arc, Mutex};

use base64ct::{Base64, Encoding as _};
use rustls::HandshakeKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::client::{Client, SERVER_NAME, VERSIONS, Version, connect};
use super::http_rule;
use crate::node::http::raw_http::http_backend;
use crate::node::world::{TestNode, backends_yaml, unique_host};
use crate::support::backend::Backend;
use crate::support::tls::{TLS12, TLS13, TestCa, TestCert, connect_over};

const FORGED: [(&str, &str); 3] =
    [("client-cert", ":YQ==:"), ("client-cert-chain", ":YQ==:"), ("client_cert", ":YQ==:")];

/// A backend that records the certificate headers that it receives, and the rule's TLS files.
struct Site {
    ca: TestCa,
    server: TestCert,
    backend: Backend,
    received: Arc<Mutex<Vec<String>>>,
}

impl Site {
    async fn start() -> Site {
        let (ca, received) = (TestCa::new(), Arc::new(Mutex::new(Vec::new())));
        let log = Arc::clone(&received);
        let backend = http_backend(move |request| {
            let fields = request.lines().filter_map(|line| line.split_once(": "));
            let found = fields.filter(|(name, _)| name.to_lowercase().contains("cert"));
            log.lock().unwrap().extend(found.map(|(name, value)| format!("{name}: {value}")));
            "HTTP/1.1 200 OK\r\nVary: Accept, client-cert\r\nCache-Control: public, max-age=600\r\n\
             Content-Length: 0\r\n\r\n"
                .to_owned()
        })
        .await;
        Site { server: ca.issue(&[SERVER_NAME]), ca, backend, received }
    }

    /// The keys of a rule with optional client certificates.
    fn keys(&self, forward: bool) -> String {
        format!(
            "tls: {{ cert: {}, key: {}, client_ca: {}, client_auth: optional, forward_client_cert: {forward} }}, {}",
            self.server.cert_file().display(),
            self.server.key_file().display(),
            self.ca.cert_file().display(),
            backends_yaml(&[&self.backend])
        )
    }

    fn take_received(&self) -> Vec<String> {
        std::mem::take(&mut *self.received.lock().unwrap())
    }
}

fn header_for(cert: &TestCert) -> String {
    format!("Client-Cert: :{}:", Base64::encode_string(&cert.chain[0]))
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_receives_only_the_verified_certificate_in_full_and_resumed_sessions() {
    let (host, site) = (unique_host(), Site::start().await);
    let alice = site.ca.issue(&["alice"]);
    let backends = backends_yaml(&[&site.backend]);
    let routes = format!(
        "routes: [{{ match: {{ path: /route }}, auth: {{ forward: \"http://{}/\" }}, {backends} }}, \
         {{ match: {{ path: /off }}, request_headers: {{ remove: [Client-Cert] }}, {backends} }}]",
        site.backend.address
    );
    // The client is a trusted proxy, whose certificate headers would otherwise pass.
    let rule = http_rule(host, &format!("{}, {routes}", site.keys(true)));
    let node = TestNode::start(host, &format!("trusted_proxies: [127.0.0.0/8]\n{rule}")).await;
    for (tls, cert) in [(TLS12, Some(&alice)), (TLS13, Some(&alice)), (TLS13, None)] {
        for version in VERSIONS {
            let mut config = site.ca.client_config(tls, cert);
            config.alpn_protocols.extend((version == Version::Http2).then(|| b"h2".to_vec()));
            let config = Arc::new(config);
            for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
                let stream = connect(node.address(8001)).await;
                let stream = connect_over(&config, stream, SERVER_NAME).await.unwrap();
                assert_eq!(stream.get_ref().1.handshake_kind(), Some(kind));
                let mut client = Client::handshake(version, stream).await;
                for (path, expected) in [("/", cert), ("/route", cert), ("/off", None)] {
                    assert_eq!(client.get(path, &FORGED).await, Some(200));
                    let expected = Vec::from_iter(expected.map(header_for));
                    assert_eq!(site.take_received(), expected, "{path} {version:?} {kind:?}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connection_must_reconnect_after_forwarding_is_enabled() {
    let (host, site) = (unique_host(), Site::start().await);
    let alice = site.ca.issue(&["alice"]);
    let node = TestNode::start(host, &http_rule(host, &site.keys(false))).await;
    let open = || {
        Client::tls(Version::Http1, node.address(8001), site.ca.client_config(TLS13, Some(&alice)))
    };
    let mut client = open().await;
    assert_eq!(client.get("/", &FORGED).await, Some(200));
    node.reload(&http_rule(host, &site.keys(true))).await;
    assert_eq!(client.get("/", &[]).await, Some(421));
    assert!(site.take_received().is_empty());
    assert_eq!(open().await.get("/", &[]).await, Some(200));
    assert_eq!(site.take_received(), [header_for(&alice)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_do_not_share_a_response_that_varies_by_certificate() {
    let (host, site) = (unique_host(), Site::start().await);
    let rule = http_rule(host, &format!("{}, cache: true", site.keys(true)));
    let node = TestNode::start(host, &rule).await;
    for name in ["alice", "bob"] {
        let cert = site.ca.issue(&[name]);
        let config = Arc::new(site.ca.client_config(TLS13, Some(&cert)));
        let stream = connect(node.address(8001)).await;
        let mut stream = connect_over(&config, stream, SERVER_NAME).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("\r\nVary: *\r\n"), "{response}");
        assert_eq!(site.take_received(), [header_for(&cert)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_settings_are_reported() {
    let site = Site::start().await;
    let keys = site.keys(true);
    let without_ca = keys.replace(
        &format!("client_ca: {}, client_auth: optional,", site.ca.cert_file().display()),
        "",
    );
    for (keys, expected) in [
        (format!("protocol: tcp, {keys}"), "TCP rule"),
        (format!("protocol: http, {without_ca}"), "add `client_ca:`"),
        (
            format!("protocol: http, {keys}, request_headers: {{ add: {{ Client-Cert: a }} }}"),
            "reserved",
        ),
    ] {
        let text = crate::node::world::web_rule(unique_host(), &keys);
        let errors = tidegate_config::parse(&text, "lb.yaml", Path::new("")).expect_err(&keys);
        assert!(errors.to_string().contains(expected), "{errors}");
    }
}
