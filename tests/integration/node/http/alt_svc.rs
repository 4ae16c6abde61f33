//! The advertisement of HTTP/3 to clients on TCP, and the reloads that enable and disable it.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;

use tidegate_admin::api_types::{Rules, Status};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::node::http::raw_http::http_backend;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::tls::{TLS13, TestCa, TestCert, connect};

const BACKEND_VALUE: &str = r#"h3=":1""#;

struct Site {
    host: Ipv4Addr,
    ca: TestCa,
    cert: TestCert,
    backend: Backend,
}

impl Site {
    async fn new() -> Site {
        let backend = http_backend(|_| {
            format!(
                "HTTP/1.1 200 OK\r\nAlt-Svc: {BACKEND_VALUE}\r\nCache-Control: max-age=600\r\n\
                 Content-Length: 0\r\n\r\n"
            )
        });
        let ca = TestCa::new();
        Site { host: unique_host(), cert: ca.issue(&["a.test"]), ca, backend: backend.await }
    }

    fn config(&self, http3: &str) -> String {
        let (host, backends) = (self.host, backends_yaml(&[&self.backend]));
        let (cert, key) = (self.cert.cert_file().display(), self.cert.key_file().display());
        format!(
            "rules:
  - listen: ['{host}:8001', '{host}:8002']
    protocol: http
    tls: {{ cert: {cert}, key: {key} }}
    http3: {http3}
    routes:
      - {{ match: {{ path: /proxied }}, {backends} }}
      - {{ match: {{ path: /cached }}, {backends}, cache: true }}
      - {{ match: {{ path: /fixed }}, respond: 200 }}
      - {{ match: {{ path: /denied }}, respond: 200, access: {{ deny: [127.0.0.0/8] }} }}
      - {{ match: {{ path: /set }}, {backends}, response_headers: {{ set: {{ alt-svc: clear }} }} }}
      - {{ match: {{ path: /removed }}, {backends}, response_headers: {{ remove: [Alt-Svc] }} }}
"
        )
    }

    /// The values of all `Alt-Svc` headers in the response for `path`.
    async fn alt_svc(&self, port: u16, path: &str) -> Vec<String> {
        let client = Arc::new(self.ca.client_config(TLS13, None));
        let mut stream = connect(&client, (self.host, port).into(), "a.test").await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let byte = timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap();
            head.push(byte.to_ascii_lowercase().into());
        }
        head.lines().filter_map(|line| line.strip_prefix("alt-svc: ")).map(str::to_owned).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_response_advertises_its_listener_unless_the_route_edits_the_header() {
    let site = Site::new().await;
    let _node = TestNode::start(site.host, &site.config("true")).await;
    for port in [8001, 8002] {
        for path in ["/proxied", "/cached", "/fixed", "/denied", "/unrouted", "/mal formed"] {
            assert_eq!(
                site.alt_svc(port, path).await,
                [format!(r#"h3=":{port}"; ma=3600"#)],
                "{path}"
            );
        }
    }
    assert_eq!(site.alt_svc(8001, "/set").await, ["clear"]);
    assert!(site.alt_svc(8001, "/removed").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_enable_withdraw_and_disable_http3() {
    let site = Site::new().await;
    let node = TestNode::start(site.host, &site.config("false")).await;
    let is_port_free = || UdpSocket::bind(node.address(8001)).is_ok();
    for (http3, expected) in [
        ("{ advertise_port: 443, advertise_for: 1m }", r#"h3=":443"; ma=60"#),
        ("{ advertise_for: 0s }", "clear"),
    ] {
        assert_eq!(node.reload(&site.config(http3)).await, ReloadOutcome::Applied);
        assert_eq!(site.alt_svc(8001, "/cached").await, [expected]);
        assert!(!is_port_free());
    }
    assert_eq!(node.get_json::<Status>("/api/v1/status").await.http3_ports, [8001, 8002]);
    let rules = node.get_json::<Rules>("/api/v1/rules").await.rules;
    assert!(rules[0].listen_text().ends_with(":8002+h3"));

    assert_eq!(node.reload(&site.config("false")).await, ReloadOutcome::Applied);
    assert_eq!(site.alt_svc(8001, "/cached").await, [BACKEND_VALUE]);
    wait_until("the UDP port is free", || async { is_port_free() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_is_rejected_if_the_udp_port_is_in_use() {
    let site = Site::new().await;
    let node = TestNode::start(site.host, &site.config("false")).await;
    let _holder = UdpSocket::bind(node.address(8002)).unwrap();
    assert_eq!(node.reload(&site.config("true")).await, ReloadOutcome::Rejected);
    let error = node.get_json::<Status>("/api/v1/status").await.config.error.unwrap();
    assert!(error.contains(":8002/udp: "), "{error}");
    assert_eq!(site.alt_svc(8001, "/proxied").await, [BACKEND_VALUE]);
}
