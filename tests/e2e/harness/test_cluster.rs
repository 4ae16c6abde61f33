//! A cluster of real processes on loopback addresses, with its backends.
//!
//! [`TestCluster::start`] suits most tests. A test with other rules or another kind of node begins
//! with [`TestCluster::without_nodes`], and adds the nodes itself.

use std::borrow::Borrow;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tempfile::TempDir;
use tidegate_cli::setup::keys;

use super::backend::Backend;
use super::host::Host;
use super::load::Load;
use super::node::{DEFAULT_TIMEOUT, Node};
use super::{free_port, wait_until};

/// The nodes' names, in order.
pub(crate) const NODE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
const KEYS_FILE_NAME: &str = "cluster.keys";

/// Whether the nodes encrypt their gossip.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gossip {
    Encrypted,
    Plaintext,
}

/// Up to three nodes of type `N`, which is [`Node`] or a wrapper of it.
pub(crate) struct TestCluster<N = Node> {
    pub(crate) nodes: Vec<N>,
    pub(crate) backends: Vec<Backend>,
    /// The address of the first rule on each node.
    pub(crate) web: Vec<SocketAddr>,
    /// The gossip address of each node.
    pub(crate) gossip: Vec<SocketAddr>,
    /// Holds the gossip keys, unless gossip is plaintext.
    keys: Option<TempDir>,
}

impl<N: Borrow<Node>> TestCluster<N> {
    /// Selects the ports for a node on each of `ips`, and generates any keys.
    pub(crate) fn without_nodes(ips: &[Ipv4Addr], gossip: Gossip, backends: Vec<Backend>) -> Self {
        let keys = (gossip == Gossip::Encrypted).then(generate_keys);
        TestCluster {
            nodes: Vec::new(),
            backends,
            web: free_addresses(ips),
            gossip: free_addresses(ips),
            keys,
        }
    }

    /// The `cluster` section of a node. The caller may append indented keys.
    pub(crate) fn cluster_section(&self, index: usize, seeds: &[SocketAddr]) -> String {
        let mut section = format!(
            "cluster:\n  enabled: true\n  bind_addr: \"{}\"\n  peers: {}\n  node_name: {}\n",
            self.gossip[index],
            yaml_list(seeds.iter().copied()),
            NODE_NAMES[index]
        );
        if let Some(keys) = &self.keys {
            section += &format!("  keys_file: {:?}\n", keys.path().join(KEYS_FILE_NAME));
        } else {
            section += "  insecure: true\n";
        }
        section
    }

    /// Waits until every node sees all members alive, and returns the time taken.
    #[track_caller]
    pub(crate) fn wait_converged(&self, timeout: Duration) -> Duration {
        let names = &NODE_NAMES[..self.gossip.len()];
        let converged = || self.nodes.iter().all(|node| node.borrow().sees_alive(names));
        wait_until("all nodes see all members alive", timeout, || converged().then_some(())).1
    }

    /// Waits up to `timeout` for the cluster to converge, and then until every node is ready.
    #[track_caller]
    pub(crate) fn wait_ready(&self, timeout: Duration) {
        self.wait_converged(timeout);
        for node in &self.nodes {
            node.borrow().wait_ready();
        }
    }
}

impl TestCluster {
    /// Starts three HTTP backends, and three nodes on 127.0.0.1, .2 and .3 with encrypted gossip and
    /// the rule `web`. Waits until they are ready. `extra_settings` holds additional rule settings,
    /// one per line.
    pub(crate) fn start(extra_settings: &[&str]) -> TestCluster {
        TestCluster::start_with(extra_settings, Gossip::Encrypted)
    }

    /// Like `start`, with plaintext gossip.
    pub(crate) fn start_plaintext(extra_settings: &[&str]) -> TestCluster {
        TestCluster::start_with(extra_settings, Gossip::Plaintext)
    }

    fn start_with(extra_settings: &[&str], gossip: Gossip) -> TestCluster {
        let ips = [1, 2, 3].map(|number| Ipv4Addr::new(127, 0, 0, number));
        let backends = ["b1", "b2", "b3"].map(Backend::http).into();
        let mut cluster = Self::without_nodes(&ips, gossip, backends);
        let servers = yaml_list(cluster.backends.iter().map(Backend::address));
        let extra_settings: String =
            extra_settings.iter().map(|line| format!("    {line}\n")).collect();
        cluster.launch(|listen, cluster_section| {
            format!(
                r#"shutdown_timeout: 3s
rules:
  - name: web
    listen: "{listen}"
    backends: {servers}
    health_check: {{ type: http, path: /healthz, interval: 500ms, timeout: 5s, rise: 1, fall: 2 }}
{extra_settings}{cluster_section}"#
            )
        });
        cluster
    }

    /// Starts all nodes with each other as seeds, and waits until they are ready. `config` builds a
    /// node's configuration from its `web` address and its `cluster` section.
    pub(crate) fn launch(&mut self, config: impl Fn(SocketAddr, &str) -> String) {
        for (index, listen) in self.web.iter().enumerate() {
            let config = config(*listen, &self.cluster_section(index, &self.gossip));
            self.nodes.push(Node::launch(Host::local(), NODE_NAMES[index], &config));
        }
        self.wait_ready(DEFAULT_TIMEOUT);
    }

    /// Stops all nodes gracefully at the same time.
    pub(crate) fn stop(&mut self) {
        for node in &self.nodes {
            node.signal(libc::SIGTERM);
        }
        for node in &mut self.nodes {
            let (status, _) = node.wait_exit(DEFAULT_TIMEOUT);
            assert!(status.success(), "{} exited with {status}", node.name);
        }
    }

    /// Starts all nodes again, and waits until they are ready.
    pub(crate) fn relaunch(&mut self) {
        self.nodes.iter_mut().for_each(Node::relaunch);
        self.wait_ready(DEFAULT_TIMEOUT);
    }

    /// Starts four clients on the `web` rule of each of these nodes, each at 50 requests per
    /// second.
    pub(crate) fn start_load(&self, node_indexes: &[usize]) -> Load {
        let targets: Vec<_> = node_indexes.iter().map(|i| (Host::local(), self.web[*i])).collect();
        Load::start(&targets, 4, Duration::from_millis(20))
    }
}

fn generate_keys() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    keys::generate(&directory.path().join(KEYS_FILE_NAME)).unwrap();
    directory
}

fn free_addresses(ips: &[Ipv4Addr]) -> Vec<SocketAddr> {
    ips.iter().map(|&ip| SocketAddr::from((ip, free_port(IpAddr::V4(ip))))).collect()
}

fn yaml_list(addresses: impl Iterator<Item = SocketAddr>) -> String {
    format!("{:?}", Vec::from_iter(addresses.map(|address| address.to_string())))
}
