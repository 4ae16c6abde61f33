//! Three nodes whose cache has `scope: cluster`, and their origin.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidegate_cli::setup::keys;
use tidegate_test_support::origin::VersionedOrigin;
use tidegate_test_support::response::Response;

use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::test_cluster::NODE_NAMES;
use crate::harness::{binary, try_run, wait_until};
use crate::protocols::tls::rule_yaml;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The `Host` of all requests. It is part of the cache key, so it must be the same on every node.
pub(super) const HOST: &str = "site.test";

pub(super) struct Testbed {
    pub(super) nodes: Vec<Node>,
    pub(super) origin: VersionedOrigin,
    web: [SocketAddr; 3],
    path_count: Cell<usize>,
    _keys: TempDir,
}

/// A request whose response has not been read.
pub(super) struct PendingRequest(TcpStream);

/// The result of `tidegate purge`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PurgeOutcome {
    pub(super) exit_code: Option<i32>,
    /// The names of the nodes that did not confirm the purge.
    pub(super) unconfirmed: Vec<String>,
}

impl Testbed {
    /// Starts the cluster, and waits until every node fetches through both other nodes.
    pub(super) fn start() -> Testbed {
        let origin = VersionedOrigin::start(free_loopback_addr(), content);
        let keys_dir = temp_dir();
        let keys_file = keys_dir.path().join("cluster.keys");
        keys::generate(&keys_file).unwrap();
        let [web, gossip] = [(); 2].map(|()| NODE_NAMES.map(|_| free_loopback_addr()));
        let peers = gossip.map(|address| format!("\"{address}\"")).join(", ");
        let settings =
            ["protocol: http", "health_check: { type: none }", "cache: { scope: cluster }"];
        let launch = |(index, name): (usize, &str)| {
            // Each worker remembers failed owners separately, and a client cannot choose its worker.
            let config = format!(
                "workers: 1\nrules:\n{}cluster:\n  node_name: {name}\n  bind_addr: \"{}\"\n  \
                 peers: [{peers}]\n  keys_file: \"{}\"\n  cache_addr: \"{}\"\n",
                rule_yaml("web", web[index], &[origin.address], &settings),
                gossip[index],
                keys_file.display(),
                free_loopback_addr(),
            );
            Node::launch(Host::local(), name, &config)
        };
        let nodes: Vec<Node> = NODE_NAMES.into_iter().enumerate().map(launch).collect();
        for node in &nodes {
            let is_ready = || node.get("/readyz").is_some_and(|(status, _)| status == 200);
            let has_joined = || (is_ready() && node.sees_alive(&NODE_NAMES)).then_some(());
            wait_until("the node is ready and sees three members alive", TIMEOUT, has_joined);
        }
        let testbed = Testbed { nodes, origin, web, path_count: Cell::new(0), _keys: keys_dir };
        testbed.wait_for_owners();
        testbed
    }

    /// Waits until every node has fetched a URL through each other node. A node does not use an
    /// owner whose `cache_addr` it has not received yet, or that has just failed.
    pub(super) fn wait_for_owners(&self) {
        for (node, name) in NODE_NAMES.into_iter().enumerate() {
            for owner in (0..3).filter(|other| *other != node) {
                wait_until(&format!("{name} fetches through node {owner}"), TIMEOUT, || {
                    let (path, third) = (self.new_path(), 3 - node - owner);
                    self.get(owner, &path);
                    let is_copy = self.get(node, &path).has_cache_status("detail=peer");
                    (is_copy && !self.is_stored(third, &path)).then_some(())
                });
            }
        }
    }

    /// A path that no client has requested.
    pub(super) fn new_path(&self) -> String {
        format!("/new/{}", self.path_count.replace(self.path_count.get() + 1))
    }

    /// Sends a request to the node with this index, on a new connection.
    pub(super) fn send(&self, node: usize, path: &str) -> PendingRequest {
        self.send_with_headers(node, path, "")
    }

    #[track_caller]
    pub(super) fn get(&self, node: usize, path: &str) -> Response {
        self.send(node, path).response()
    }

    /// Whether the node has a fresh response for `path`. The check does not cause a fetch.
    pub(super) fn is_stored(&self, node: usize, path: &str) -> bool {
        let request = self.send_with_headers(node, path, "Cache-Control: only-if-cached\r\n");
        request.response().status == 200
    }

    /// The sum of a metric's series with these labels, over the nodes with these indexes.
    pub(super) fn metric_sum(&self, nodes: &[usize], name: &str, labels: &[&str]) -> usize {
        let read =
            |node: &usize| wait_until(name, TIMEOUT, || self.nodes[*node].metric(name, labels)).0;
        nodes.iter().map(read).sum::<f64>() as usize
    }

    /// The number of fetches through an owner that ended with this result on these nodes.
    pub(super) fn peer_fetches(&self, nodes: &[usize], result: &str) -> usize {
        let label = format!("result=\"{result}\"");
        self.metric_sum(nodes, "tidegate_cache_peer_fetches_total", &[&label])
    }

    /// Runs `tidegate purge` against the node with this index.
    #[track_caller]
    pub(super) fn purge(&self, node: usize, arguments: &[&str]) -> PurgeOutcome {
        let admin = format!("http://{}", self.nodes[node].admin);
        let mut command = Command::new(binary());
        command.args(["purge", "--json", "--admin", &admin]).args(arguments);
        let output = try_run(&mut command, TIMEOUT).expect("tidegate purge exits in time");
        let result: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
        let missing = result["missing"].as_array().expect("a list of missing nodes");
        let names = missing.iter().map(|entry| entry["node"].as_str().expect("a name").to_owned());
        PurgeOutcome { exit_code: output.status.code(), unconfirmed: names.collect() }
    }

    fn send_with_headers(&self, node: usize, path: &str, headers: &str) -> PendingRequest {
        let mut stream = TcpStream::connect(self.web[node]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        PendingRequest(stream)
    }
}

impl PendingRequest {
    #[track_caller]
    pub(super) fn response(mut self) -> Response {
        let mut message = Vec::new();
        self.0.read_to_end(&mut message).expect("a complete response");
        Response::parse(&message)
    }
}

/// The body for `path` at a version of the origin's content.
pub(super) fn body(path: &str, version: u32) -> Vec<u8> {
    format!("version {version} of {path}").into_bytes()
}

/// Every path is cacheable, and its last segment is its tag.
fn content(path: &str, version: u32) -> (String, Vec<u8>) {
    let tag = path.rsplit('/').next().unwrap_or_default();
    (format!("Cache-Control: max-age=3600\r\nCache-Tag: {tag}\r\n"), body(path, version))
}
