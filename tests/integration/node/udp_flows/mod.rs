//! The UDP data plane of a node: relaying, backend changes and limits.

use std::net::SocketAddr;

use tidegate_node::ReloadOutcome;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;

mod backends;
mod limits;
mod relaying;

/// A node with one UDP rule, and two sockets that tests use as its backends.
struct Fixture {
    node: TestNode,
    backends: [UdpSocket; 2],
    log: tempfile::NamedTempFile,
}

/// The index of the backend that received a datagram, and the datagram's source.
type Path = (usize, SocketAddr);

impl Fixture {
    /// In `keys`, `$A` and `$B` are the backends, and `$CLOSED` is a closed port.
    async fn start(keys: &str) -> Fixture {
        let (host, log) = (unique_host(), tempfile::NamedTempFile::new().unwrap());
        let bind = async |port: u16| UdpSocket::bind((host, port)).await.unwrap();
        let backends = [bind(8101).await, bind(8102).await];
        Fixture { node: TestNode::start(host, &config(host, &log, keys)).await, backends, log }
    }

    async fn reload(&self, keys: &str) {
        let outcome = self.node.reload(&config(self.node.host, &self.log, keys)).await;
        assert!(matches!(outcome, ReloadOutcome::Applied), "{outcome:?}");
    }

    async fn client(&self) -> UdpSocket {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(self.node.address(8001)).await.unwrap();
        client
    }

    /// The next datagram at either backend.
    async fn request(&self) -> (Vec<u8>, Path) {
        tokio::select! {
            (payload, source) = receive(&self.backends[0]) => (payload, (0, source)),
            (payload, source) = receive(&self.backends[1]) => (payload, (1, source)),
        }
    }

    async fn send(&self, client: &UdpSocket, payload: &[u8]) -> Path {
        client.send(payload).await.unwrap();
        let (received, path) = self.request().await;
        assert!(received == payload, "sent {}, received {} bytes", payload.len(), received.len());
        path
    }

    async fn respond(&self, client: &UdpSocket, (backend, source): Path, payload: &[u8]) {
        self.backends[backend].send_to(payload, source).await.unwrap();
        assert!(receive(client).await.0 == payload, "{} bytes", payload.len());
    }

    async fn exchange(&self, client: &UdpSocket) -> Path {
        let path = self.send(client, b"ping").await;
        self.respond(client, path, b"pong!").await;
        path
    }

    /// The sum of the series of `tidegate_NAME` that have a label with the value `label`.
    async fn metric(&self, name: &str, label: &str) -> u64 {
        let (name, label) = (format!("tidegate_{name}{{"), format!("\"{label}\""));
        let metrics = self.node.metrics().await;
        let series =
            metrics.lines().filter(|line| line.starts_with(&name) && line.contains(&label));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    async fn wait_for(&self, name: &str, label: &str, value: u64) {
        let description = format!("{name} with {label} is {value}");
        wait_until(&description, || async { self.metric(name, label).await == value }).await;
    }
}

fn config(host: std::net::Ipv4Addr, log: &tempfile::NamedTempFile, keys: &str) -> String {
    let mut keys = format!("protocol: udp, {keys}");
    for (name, port) in [("$A", 8101), ("$B", 8102), ("$CLOSED", 8103)] {
        keys = keys.replace(name, &format!("\"{host}:{port}\""));
    }
    format!("access_log: {{ output: {:?}, format: json }}\n{}", log.path(), web_rule(host, &keys))
}

async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut payload = Vec::with_capacity(65_536);
    let received = timeout(TEST_TIMEOUT, socket.recv_buf_from(&mut payload)).await;
    (payload, received.expect("no datagram arrived").unwrap().1)
}
