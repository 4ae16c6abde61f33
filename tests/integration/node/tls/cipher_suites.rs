//! `tls.cipher_suites`.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use tidegate_net::tls::CipherSuites;
use tidegate_node::ReloadOutcome;
use tidegate_test_support::pages::read_page;

use crate::node::world::{TestNode, unique_host, web_rule};
use crate::support::tls::{TestCa, connect};

/// Offers each suite alone, and returns the code points of those that the node accepts.
async fn accepted(server: &TestNode, ca: &TestCa) -> Vec<u16> {
    let mut accepted = Vec::new();
    for suite in aws_lc_rs::ALL_CIPHER_SUITES {
        let provider =
            CryptoProvider { cipher_suites: vec![*suite], ..aws_lc_rs::default_provider() };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_protocol_versions(&[suite.version()]).unwrap();
        let config = builder.with_root_certificates(ca.root_store()).with_no_client_auth();
        if connect(&Arc::new(config), server.address(8001), "a.test").await.is_ok() {
            accepted.push(suite.suite().into());
        }
    }
    accepted.sort_unstable();
    accepted
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_restricts_the_suites() {
    let (ca, host) = (TestCa::new(), unique_host());
    let cert = ca.issue(&["a.test"]);
    let rule = |extra: &str| {
        let tls = format!("cert: {:?}, key: {:?}{extra}", cert.cert_file(), cert.key_file());
        web_rule(host, &format!("protocol: http, routes: [{{ respond: 200 }}], tls: {{ {tls} }}"))
    };
    let server = TestNode::start(host, &rule("")).await;
    assert_eq!(accepted(&server, &ca).await.len(), 6);
    for (names, expected) in [
        ("TLS_AES_256_GCM_SHA384, ECDHE-ECDSA-CHACHA20-POLY1305", &[0x1302_u16, 0xcca9][..]),
        ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", &[0x1301, 0x1302, 0x1303, 0xc02b]),
        ("TLS_CHACHA20_POLY1305_SHA256", &[0x1303]),
    ] {
        let outcome = server.reload(&rule(&format!(", cipher_suites: [{names}]"))).await;
        assert_eq!(outcome, ReloadOutcome::Applied);
        assert_eq!(accepted(&server, &ca).await, expected, "{names}");
    }
}

#[test]
fn manual_lists_exactly_the_supported_suites() {
    let page = read_page("docs/reference/tls.md");
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with("| 1.")));
    assert_eq!(rows.len(), CipherSuites::supported_names().len());
    for name in rows.iter().flat_map(|row| row.split('`').skip(1).step_by(2)) {
        assert!(CipherSuites::is_supported(name), "{name}");
    }
}
