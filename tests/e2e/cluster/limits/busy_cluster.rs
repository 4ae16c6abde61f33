//! Three nodes with one HTTP rate limit, and clients that keep several keys busy on every node.

use std::io::{BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use tidegate_test_support::response::Response;

use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::{Gossip, NODE_NAMES, TestCluster};
use crate::harness::wait_until;
use crate::upgrade::{UpgradableNode, stop_together};

pub(super) const ALL_NODES: [usize; 3] = [0, 1, 2];
/// With this many keys, a given node almost always owns one of them.
pub(super) const KEY_COUNT: usize = 9;
/// After this time, nodes have reported their leases and forgotten their rejections.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(2);

pub(super) struct BusyCluster {
    cluster: TestCluster<UpgradableNode>,
    /// The number of requests that each key has had admitted.
    pub(super) admitted: [usize; KEY_COUNT],
}

impl BusyCluster {
    /// Starts a node for each binary, with a bucket that gains no token during a test.
    pub(super) fn with_quota(programs: &[PathBuf; 3], quota: usize) -> BusyCluster {
        BusyCluster::start(programs, &format!("limit: {quota}, window: 300d"))
    }

    /// Like [`BusyCluster::with_quota`], with the first two nodes in one zone and the third in another.
    pub(super) fn with_quota_in_zones(programs: &[PathBuf; 3], quota: usize) -> BusyCluster {
        let limit = format!("limit: {quota}, window: 300d");
        BusyCluster::start_in_zones(programs, &limit, ["a", "a", "b"].map(Some))
    }

    /// Starts a node for each binary. `limit` contains the settings of `rate_limit`, except `key`.
    pub(super) fn start(programs: &[PathBuf; 3], limit: &str) -> BusyCluster {
        BusyCluster::start_in_zones(programs, limit, [None; 3])
    }

    fn start_in_zones(
        programs: &[PathBuf; 3],
        limit: &str,
        zones: [Option<&str>; 3],
    ) -> BusyCluster {
        let mut cluster =
            TestCluster::without_nodes(&[Ipv4Addr::LOCALHOST; 3], Gossip::Encrypted, Vec::new());
        for (index, program) in programs.iter().enumerate() {
            let mut node = UpgradableNode::stopped(Host::local(), NODE_NAMES[index], program);
            let zone = zones[index].map(|zone| format!("  zone: {zone}\n")).unwrap_or_default();
            node.rewrite_config(&format!(
                "workers: 2
rules:
  - name: api
    listen: '{}'
    protocol: http
    routes: [{{ respond: 200 }}]
    rate_limit: {{ key: 'header:X-Api-Key', {limit} }}
{}{zone}  state_dir: state",
                cluster.web[index],
                cluster.cluster_section(index, &cluster.gossip)
            ));
            node.spawn(Command::new);
            cluster.nodes.push(node);
        }
        cluster.wait_ready(DEFAULT_TIMEOUT);
        BusyCluster { cluster, admitted: [0; KEY_COUNT] }
    }

    /// Sends `count` requests for each key to each of `nodes`, with a connection per key and node.
    pub(super) fn send(&mut self, nodes: &[usize], count: usize) {
        let admitted = send_concurrently(&self.cluster.web, nodes, count);
        self.record(admitted);
    }

    /// Like [`BusyCluster::send`], and runs `action` in the meantime.
    pub(super) fn send_while(&mut self, nodes: &[usize], count: usize, action: impl FnOnce(&Self)) {
        let web = &self.cluster.web;
        let admitted = thread::scope(|scope| {
            let clients = scope.spawn(|| send_concurrently(web, nodes, count));
            action(self);
            clients.join().unwrap()
        });
        self.record(admitted);
    }

    /// Like [`BusyCluster::send`], and requires that all requests are admitted.
    #[track_caller]
    pub(super) fn send_within_quota(&mut self, nodes: &[usize], count: usize) {
        let expected = self.admitted.map(|admitted| admitted + nodes.len() * count);
        self.send(nodes, count);
        assert_eq!(self.admitted, expected, "requests within the quota were rejected");
    }

    /// Requires that every key has had exactly `quota` admissions, and gets no more on any node.
    #[track_caller]
    pub(super) fn assert_exhausted(&mut self, quota: usize) {
        for pause in [Duration::ZERO, SETTLE_TIME] {
            thread::sleep(pause);
            self.send(&ALL_NODES, 5);
            assert_eq!(self.admitted, [quota; KEY_COUNT], "after a pause of {pause:?}");
        }
    }

    /// Sends each new key in `keys` to every node once, and requires an exact countdown from `quota`.
    #[track_caller]
    pub(super) fn assert_countdown(&self, keys: Range<usize>, quota: usize) {
        for (sent, node) in (1..).zip(ALL_NODES) {
            for key in keys.clone() {
                let address = self.cluster.web[(key + node) % ALL_NODES.len()];
                let response = request(&mut connect(address), address, key);
                let expected = format!(";r={};", quota - sent);
                assert!(response.joined("ratelimit").contains(&expected), "{}", response.head);
            }
            // The count is exact for up to two requests per second.
            thread::sleep(Duration::from_millis(500));
        }
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        &self.cluster.nodes[index]
    }

    /// The number of queries to owners that the running processes have made.
    pub(super) fn query_count(&self) -> usize {
        let nodes = self.cluster.nodes.iter();
        nodes.map(|node| node.metric("tidegate_asks_total", &[]).expect("metrics") as usize).sum()
    }

    /// Waits until all nodes decide from their leases.
    pub(super) fn wait_for_leases(&self) {
        for node in &self.cluster.nodes {
            wait_until("the node uses leases", DEFAULT_TIMEOUT, || {
                (node.metric("tidegate_limit_leases_active", &[])? == 1.0).then_some(())
            });
        }
    }

    /// Waits until every node knows the zones of all nodes.
    pub(super) fn wait_for_zones(&self) {
        for node in &self.cluster.nodes {
            wait_until("the node knows all zones", DEFAULT_TIMEOUT, || {
                let view = node.api_view("members");
                let members = view["members"].as_array()?.iter();
                let known =
                    members.filter(|row| row["state"] == "alive" && row["zone"].is_string());
                (known.count() == ALL_NODES.len()).then_some(())
            });
        }
    }

    /// Replaces the binary of `node` for its next upgrade.
    pub(super) fn install(&self, node: usize, program: &Path) {
        self.cluster.nodes[node].install(program);
    }

    /// Upgrades a node to its installed binary. Meanwhile, each key sends up to `max_requests` to each
    /// node, which must all be admitted.
    pub(super) fn upgrade_under_load(&mut self, node: usize, max_requests: usize) {
        let TestCluster { nodes, web, .. } = &self.cluster;
        let mut sent = 0;
        thread::scope(|scope| {
            let upgrade = scope.spawn(|| nodes[node].cli("upgrade").unwrap());
            while !upgrade.is_finished() && sent < max_requests {
                // Each request has its own connection, because the old process closes idle ones.
                let admitted = send_concurrently(web, &ALL_NODES, 1);
                assert_eq!(admitted, [ALL_NODES.len(); KEY_COUNT], "during the upgrade");
                sent += 1;
                thread::sleep(Duration::from_millis(20));
            }
        });
        self.record([sent * ALL_NODES.len(); KEY_COUNT]);
        wait_until("the old process exits", DEFAULT_TIMEOUT, || {
            let status = self.cluster.nodes[node].api_view("status");
            status["old_processes"].as_array()?.is_empty().then_some(())
        });
        self.cluster.wait_ready(DEFAULT_TIMEOUT);
    }

    /// Stops all nodes gracefully at the same time, and starts them from their state directories.
    pub(super) fn restart_all(&mut self) {
        stop_together(&self.cluster.nodes, |node| {
            node.api_view("status")["pid"].as_u64().expect("a process ID") as u32
        });
        self.respawn(&ALL_NODES);
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.cluster.nodes[node].kill();
    }

    /// Starts stopped nodes again, and waits until the whole cluster is ready.
    pub(super) fn respawn(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.cluster.nodes[node].spawn(Command::new);
        }
        self.cluster.wait_ready(DEFAULT_TIMEOUT);
    }

    fn record(&mut self, admitted: [usize; KEY_COUNT]) {
        for (total, added) in self.admitted.iter_mut().zip(admitted) {
            *total += added;
        }
    }
}

/// Sends `count` requests for each key to each of `nodes`, and returns the admissions by key.
fn send_concurrently(web: &[SocketAddr], nodes: &[usize], count: usize) -> [usize; KEY_COUNT] {
    thread::scope(|scope| {
        let clients: [Vec<_>; KEY_COUNT] = std::array::from_fn(|key| {
            let addresses = nodes.iter().map(|node| web[*node]);
            addresses.map(|address| scope.spawn(move || run_client(address, key, count))).collect()
        });
        clients.map(|clients| clients.into_iter().map(|client| client.join().unwrap()).sum())
    })
}

/// Sends `count` requests on one connection, and returns the number admitted.
fn run_client(address: SocketAddr, key: usize, count: usize) -> usize {
    let mut connection = connect(address);
    let mut admitted = 0;
    for _ in 0..count {
        let response = request(&mut connection, address, key);
        assert!(matches!(response.status, 200 | 429), "{}", response.head);
        admitted += usize::from(response.status == 200);
    }
    admitted
}

fn connect(address: SocketAddr) -> BufReader<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, DEFAULT_TIMEOUT).expect("the node accepts");
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    BufReader::new(stream)
}

fn request(connection: &mut BufReader<TcpStream>, address: SocketAddr, key: usize) -> Response {
    let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\nX-Api-Key: key-{key}\r\n\r\n");
    connection.get_mut().write_all(request.as_bytes()).unwrap();
    Response::read(connection).expect("the node responds")
}
