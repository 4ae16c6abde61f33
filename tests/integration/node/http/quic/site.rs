//! A node with one HTTP/3 rule, and a network path that tests can disturb.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use bytes::Buf as _;
use http::Request;
use rustls::ClientConfig;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::http3::{H3Client, H3Stream};
use crate::support::tls::{TLS13, TestCa, TestCert};

pub(super) const HTTP3: &str = "http3: true";
pub(super) const OK_URL: &str = "https://localhost/ok";
pub(super) const SMALL_URL: &str = "https://localhost/small";
const SMALL_HEAD: &str = "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\n\
                          Connection: close\r\nContent-Length: 3000\r\n\r\n";
const DOWNLOAD_BYTES: usize = 1 << 20;
/// The UDP payload of an IPv6 packet of 1,280 bytes.
const MAX_PATH_PAYLOAD: usize = 1232;

pub(super) struct Site {
    pub(super) node: TestNode,
    pub(super) ca: TestCa,
    pub(super) cert: TestCert,
    /// Pauses each download after the first byte of its body.
    backend: Backend,
    resume: Arc<Notify>,
}

impl Site {
    pub(super) async fn start(rule_keys: &str) -> Site {
        Site::with_settings(rule_keys, "").await
    }

    /// Like [`Site::start`], with top-level `settings`, in which `HOST` is the node's IP address.
    pub(super) async fn with_settings(rule_keys: &str, settings: &str) -> Site {
        let (host, ca, resume) = (unique_host(), TestCa::new(), Arc::new(Notify::new()));
        let resumed = Arc::clone(&resume);
        let backend = Backend::start(move |mut stream| {
            let resumed = Arc::clone(&resumed);
            async move {
                let mut request = [0; 4096];
                // Health checks send nothing.
                let Ok(1..) = stream.read(&mut request).await else { return };
                if request.starts_with(b"GET /small ") {
                    let response = format!("{SMALL_HEAD}{}", "x".repeat(3000));
                    return stream.write_all(response.as_bytes()).await.unwrap();
                }
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {DOWNLOAD_BYTES}\r\n\r\nx");
                stream.write_all(head.as_bytes()).await.unwrap();
                resumed.notified().await;
                let _ = stream.write_all(&vec![b'x'; DOWNLOAD_BYTES - 1]).await;
            }
        })
        .await;
        let cert = ca.issue(&["localhost"]);
        let settings = settings.replace("HOST", &host.to_string());
        let node =
            TestNode::start(host, &(rule(host, &cert, &backend, rule_keys, "") + &settings)).await;
        Site { node, ca, cert, backend, resume }
    }

    pub(super) async fn reload(&self, rule_keys: &str, tls_keys: &str) {
        let config = rule(self.node.host, &self.cert, &self.backend, rule_keys, tls_keys);
        assert_eq!(self.node.reload(&config).await, ReloadOutcome::Applied);
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.node.address(8443)
    }

    pub(super) fn tls(&self) -> ClientConfig {
        self.ca.client_config(TLS13, None)
    }

    pub(super) async fn connect(&self) -> H3Client {
        H3Client::connect(self.address(), self.tls()).await
    }

    /// Returns a new connection if its first request succeeds.
    pub(super) async fn try_request(&self, tls: ClientConfig) -> Option<H3Client> {
        let mut client = H3Client::try_connect(self.address(), tls).await.ok()?;
        let response = client.request(Request::get(OK_URL).body(()).unwrap()).await.ok()?;
        response.head.status().is_success().then_some(client)
    }

    /// Starts a response that stays in flight until the backend is resumed.
    pub(super) async fn start_download(&self, client: &mut H3Client) -> H3Stream {
        let request = Request::get("https://localhost/download").body(()).unwrap();
        let mut stream = client.start_request(request).await.unwrap();
        stream.finish().await.unwrap();
        let response = timeout(TEST_TIMEOUT, stream.recv_response()).await.unwrap().unwrap();
        assert_eq!(response.status(), 200);
        stream
    }

    pub(super) fn resume_backend(&self) {
        self.resume.notify_one();
    }

    pub(super) async fn finish_download(&self, mut stream: H3Stream) {
        self.resume_backend();
        let mut received = 0;
        while let Some(data) = timeout(TEST_TIMEOUT, stream.recv_data()).await.unwrap().unwrap() {
            received += data.remaining();
        }
        assert_eq!(received, DOWNLOAD_BYTES);
    }

    /// Waits until a session has ended with `reason`.
    pub(super) async fn wait_for_sessions(&self, reason: &str) {
        let series = format!("tidegate_sessions_total{{rule=\"web\",reason=\"{reason}\"}} ");
        let is_counted = |line: &str| line.strip_prefix(&series).is_some_and(|count| count != "0");
        wait_until(reason, async || self.node.metrics().await.lines().any(is_counted)).await;
    }
}

fn rule(host: Ipv4Addr, cert: &TestCert, backend: &Backend, keys: &str, tls_keys: &str) -> String {
    let (key, cert) = (cert.key_file().display(), cert.cert_file().display());
    format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8443\", protocol: http, backends: [\"{}\"], \
         routes: [{{ match: {{ path: /ok }}, respond: 200 }}], \
         tls: {{ cert: {cert}, key: {key}, handshake_timeout: 20s, {tls_keys} }}, {keys} }}\n",
        backend.address
    )
}

/// A relay with an MTU of 1,280 bytes. Responses go to the client that has sent last.
pub(super) struct NetworkPath {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<PathState>>,
}

#[derive(Default)]
struct PathState {
    client: Option<SocketAddr>,
    server: Option<SocketAddr>,
    drops_responses: bool,
    has_seen_retry: bool,
}

impl NetworkPath {
    pub(super) async fn to(server: SocketAddr) -> NetworkPath {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let state =
            Arc::new(Mutex::new(PathState { server: Some(server), ..PathState::default() }));
        let path = NetworkPath { address: socket.local_addr().unwrap(), state: Arc::clone(&state) };
        tokio::spawn(async move {
            let mut buffer = [0; 2048];
            while let Ok((length, source)) = socket.recv_from(&mut buffer).await {
                let destination = state.lock().unwrap().route(source, buffer[0]);
                if let Some(destination) = destination
                    && length <= MAX_PATH_PAYLOAD
                {
                    socket.send_to(&buffer[..length], destination).await.unwrap();
                }
            }
        });
        path
    }

    /// Sends the client's datagrams to another server, or drops them.
    pub(super) fn redirect(&self, server: Option<SocketAddr>) {
        self.state.lock().unwrap().server = server;
    }

    pub(super) fn drop_responses(&self) {
        self.state.lock().unwrap().drops_responses = true;
    }

    pub(super) fn has_seen_retry(&self) -> bool {
        self.state.lock().unwrap().has_seen_retry
    }
}

impl PathState {
    fn route(&mut self, source: SocketAddr, flags: u8) -> Option<SocketAddr> {
        const RETRY_FLAGS: u8 = 0xb0;
        if source.ip() == Ipv4Addr::LOCALHOST {
            self.client = Some(source);
            return self.server;
        }
        self.has_seen_retry |= flags & RETRY_FLAGS == RETRY_FLAGS;
        if self.drops_responses { None } else { self.client }
    }
}
