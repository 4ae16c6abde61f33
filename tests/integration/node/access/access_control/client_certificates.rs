//! Changes to client certificate verification apply to open connections.

use std::fs;
use std::sync::Arc;

use tidegate_node::ReloadOutcome;

use super::client::{Client, RawHttp2Client, SERVER_NAME, VERSIONS, Version, connect};
use super::{ALWAYS_200, http_rule};
use crate::node::world::{TestNode, unique_host};
use crate::support::tls::{TLS12, TLS13, TestCa, TestCert, connect_over};

/// A CA with a server certificate, and the files that a rule refers to.
struct Pki {
    ca: TestCa,
    server: TestCert,
    dir: tempfile::TempDir,
}

impl Pki {
    fn new() -> Pki {
        let ca = TestCa::new();
        let pki = Pki { server: ca.issue(&[SERVER_NAME]), ca, dir: tempfile::tempdir().unwrap() };
        fs::copy(pki.ca.cert_file(), pki.dir.path().join("ca")).unwrap();
        pki.revoke(&[]);
        pki
    }

    /// Replaces the CRL file with a list that revokes exactly `certs`.
    fn revoke(&self, certs: &[&TestCert]) {
        fs::copy(&self.ca.crl(certs).file, self.dir.path().join("crl")).unwrap();
    }

    /// The `tls` key of a rule. `DIR` in `extra_keys` stands for the directory of the CA and the CRL.
    fn tls(&self, extra_keys: &str) -> String {
        let (cert, key) = (self.server.cert_file().display(), self.server.key_file().display());
        let extra_keys = extra_keys.replace("DIR", &self.dir.path().display().to_string());
        format!("tls: {{ cert: {cert}, key: {key}, {extra_keys} }}")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_crl_rejects_next_request_of_revoked_clients_only() {
    let (host, pki) = (unique_host(), Pki::new());
    let (alice, bob) = (pki.ca.issue(&["alice"]), pki.ca.issue(&["bob"]));
    let tls = pki.tls("client_ca: DIR/ca, client_crl: DIR/crl");
    let node = TestNode::start(host, &http_rule(host, &format!("{tls}, {ALWAYS_200}"))).await;
    let mut clients = Vec::new();
    for (cert, status) in [(&alice, 403), (&bob, 200)] {
        let mut config = pki.ca.client_config(TLS13, Some(cert));
        let mut http1 = Client::tls(Version::Http1, node.address(8001), config.clone()).await;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let stream =
            connect_over(&Arc::new(config), connect(node.address(8001)).await, SERVER_NAME).await;
        let mut http2 = RawHttp2Client::new(stream.unwrap()).await;
        assert_eq!((http1.get("/", &[]).await, http2.is_served().await), (Some(200), true));
        clients.push((http1, http2, status));
    }
    pki.revoke(&[&alice]);
    assert_eq!(node.node.refresh_files().await, ReloadOutcome::Applied);
    for (http1, http2, status) in &mut clients {
        assert_eq!(http1.get("/", &[]).await, Some(*status));
        for _ in 0..2 {
            assert_eq!(http2.is_served().await, *status == 200);
        }
    }
}

/// After a reload, a request on an open connection gets 403 if its client certificate is no longer
/// trusted, and 421 if the connection needs a new handshake.
#[tokio::test(flavor = "multi_thread")]
async fn stricter_tls_settings_apply_to_the_next_request() {
    let (host, pki, other_ca) = (unique_host(), Pki::new(), TestCa::with_name("another CA"));
    let alice = pki.ca.issue(&["alice"]);
    let rule = |tls: &str| http_rule(host, &format!("{}, {ALWAYS_200}", pki.tls(tls)));
    let before = rule("client_ca: DIR/ca, client_auth: optional");
    let node = TestNode::start(host, &before).await;
    for (after, cert, status) in [
        (&*format!("client_ca: {}", other_ca.cert_file().display()), Some(&alice), 403),
        ("client_ca: DIR/ca", None, 421),
        ("client_ca: DIR/ca, client_auth: optional, min_version: \"1.3\"", None, 421),
        // The identity must not remain valid after its CA is removed.
        ("", Some(&alice), 421),
        ("client_ca: DIR/ca", Some(&alice), 200),
    ] {
        node.reload(&before).await;
        let config = pki.ca.client_config(TLS12, cert);
        let mut client = Client::tls(Version::Http1, node.address(8001), config).await;
        assert_eq!(client.get("/", &[]).await, Some(200));
        assert_eq!(node.reload(&rule(after)).await, ReloadOutcome::Applied);
        assert_eq!(client.get("/", &[]).await, Some(status), "{after}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_connection_is_rejected_once_rule_requires_tls() {
    let (host, pki) = (unique_host(), Pki::new());
    let node = TestNode::start(host, &http_rule(host, ALWAYS_200)).await;
    let mut client = Client::plain(Version::Http1, node.address(8001)).await;
    assert_eq!(client.get("/", &[]).await, Some(200));
    let tls = pki.tls("client_ca: DIR/ca");
    node.reload(&http_rule(host, &format!("{tls}, {ALWAYS_200}"))).await;
    assert_eq!(client.get("/", &[]).await, Some(421));
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connection_is_rejected_once_rule_sends_proxy_headers() {
    let host = unique_host();
    let keys = "backends: ['127.0.0.1:1'], routes: [{ match: { path: /a }, respond: 200 }]";
    let rule = |send: &str| http_rule(host, &format!("proxy_protocol: {{ send: {send} }}, {keys}"));
    let node = TestNode::start(host, &rule("none")).await;
    for (send, status) in [("v1", 421), ("v2", 200), ("none", 200)] {
        let mut client = Client::plain(Version::Http1, node.address(8001)).await;
        assert_eq!(client.get("/a", &[]).await, Some(200));
        assert_eq!(node.reload(&rule(send)).await, ReloadOutcome::Applied);
        assert_eq!(client.get("/a", &[]).await, Some(status), "{send}");
    }
}

/// Authorization rules also cover routes that respond or redirect without a backend.
#[tokio::test(flavor = "multi_thread")]
async fn authorization_applies_to_local_responses_on_open_connections() {
    let (host, pki) = (unique_host(), Pki::new());
    let alice = pki.ca.issue(&["alice"]);
    let config = |on_rule: &str, on_route: &str| {
        let keys = format!(
            "{}, backends: [\"127.0.0.1:1\"], health_check: {{ type: none }}, {on_rule} routes: [\
             {{ match: {{ path: /fixed }}, {on_route} respond: 200 }}, \
             {{ match: {{ path: /moved }}, {on_route} redirect: {{ to: /fixed, status: 302 }} }}]",
            pki.tls("client_ca: DIR/ca")
        );
        http_rule(host, &keys)
    };
    let node = TestNode::start(host, &config("", "")).await;
    for version in VERSIONS {
        let tls = pki.ca.client_config(TLS13, Some(&alice));
        let mut client = Client::tls(version, node.address(8001), tls).await;
        for (default, rule, allowed) in [
            ("deny", "{ identity: alice, action: allow }", true),
            ("deny", "{ identity: bob, action: allow }", false),
            ("allow", "{ identity: alice, action: deny }", false),
            // Access to one backend is sufficient.
            ("deny", "\"alice-allow-127.0.0.1:1\"", true),
            ("allow", "\"alice-deny-127.0.0.1:1\"", true),
        ] {
            let key = format!("authorization: {{ default: {default}, rules: [{rule}] }},");
            for config in [config(&key, ""), config("", &key)] {
                assert_eq!(node.reload(&config).await, ReloadOutcome::Applied, "{config}");
                for (path, status) in [("/fixed", 200), ("/moved", 302)] {
                    let expected = if allowed { status } else { 403 };
                    assert_eq!(client.get(path, &[]).await, Some(expected), "{path} {config}");
                }
            }
        }
    }
}
