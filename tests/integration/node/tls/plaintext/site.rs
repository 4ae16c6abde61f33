//! A rule with HTTPS on port 8443 and `tls.plaintext` on port 8001, and its clients.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::http::raw_http::http_backend;
use crate::node::world::{TestNode, backends_yaml, unique_host};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::tls::{TLS13, TestCa, TestCert, connect};

pub(super) const PLAIN_PORT: u16 = 8001;
pub(super) const TLS_PORT: u16 = 8443;

pub(super) struct Site {
    pub(super) ca: TestCa,
    cert: TestCert,
    /// Returns the request's lines in `X-Head`. Its response to `/hsts` has that header.
    pub(super) backend: Backend,
}

impl Site {
    pub(super) async fn new() -> Site {
        let backend = http_backend(|head| {
            let has_hsts = head.starts_with("GET /hsts");
            let hsts = if has_hsts { "Strict-Transport-Security: max-age=1\r\n" } else { "" };
            let head = head.trim_end().replace("\r\n", "|").to_lowercase();
            format!(
                "HTTP/1.1 200 OK\r\nX-Head: {head}|\r\n{hsts}Cache-Control: public, max-age=600\r\n\
                 Content-Length: 0\r\n\r\n"
            )
        });
        let ca = TestCa::new();
        Site { cert: ca.issue(&["a.test"]), ca, backend: backend.await }
    }

    /// The `rules` section. `tls` and `keys` have further keys of `tls:` and of the rule.
    pub(super) fn config(&self, host: Ipv4Addr, tls: &str, keys: &str) -> String {
        let (cert, key) = (self.cert.cert_file(), self.cert.key_file());
        format!(
            "rules:\n  - {{ name: web, listen: '{host}:{TLS_PORT}', protocol: http, {}, \
             health_check: {{ type: none }}, tls: {{ cert: {cert:?}, key: {key:?}, {tls} }}, \
             {keys} }}\n",
            backends_yaml(&[&self.backend])
        )
    }

    /// Starts a node whose plaintext listener has `action`.
    pub(super) async fn start(&self, top_level: &str, action: &str, keys: &str) -> TestNode {
        let host = unique_host();
        let rules = self.config(host, &plaintext(host, action), keys);
        TestNode::start(host, &format!("{top_level}\n{rules}")).await
    }

    /// Returns the response headers for `path` over HTTPS, or nothing if the connection is rejected.
    pub(super) async fn https(&self, node: &TestNode, path: &str) -> String {
        let client = Arc::new(self.ca.client_config(TLS13, None));
        match connect(&client, node.address(TLS_PORT), "a.test").await {
            Ok(mut stream) => exchange(&mut stream, &request(path, "")).await,
            Err(_) => String::new(),
        }
    }
}

/// The `plaintext` key for a listener on `host`.
pub(super) fn plaintext(host: Ipv4Addr, action: &str) -> String {
    format!("plaintext: {{ listen: '{host}:{PLAIN_PORT}', action: {action} }}")
}

/// A GET request. `headers` are complete lines.
pub(super) fn request(path: &str, headers: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")
}

pub(super) async fn open(node: &TestNode) -> TcpStream {
    TcpStream::connect(node.address(PLAIN_PORT)).await.unwrap()
}

/// Returns the response headers for `path` over plain HTTP.
pub(super) async fn http(node: &TestNode, path: &str, headers: &str) -> String {
    exchange(&mut open(node).await, &request(path, headers)).await
}

/// Sends `request`, and reads the response headers or until the connection ends.
pub(super) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &str,
) -> String {
    let _ = stream.write_all(request.as_bytes()).await;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let Ok(byte) = timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap() else { break };
        head.push(byte.into());
    }
    head
}
