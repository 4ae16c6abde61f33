//! A cluster of real processes in a private network namespace: nodes at 127.0.0.1, .2, … whose
//! gossip can be dropped or partitioned, one echo backend, and one rule per limit under test.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tempfile::TempDir;
use tidegate_cli::setup::keys::generate;

use super::accuracy::Limit;
use super::arrivals::Arrival;
use super::generator::{Attempt, Targets, offer_load};
use crate::harness::backend::Backend;
use crate::harness::namespace::Namespace;
use crate::harness::node::Node;
use crate::harness::{Requirement, wait_until};

/// The requirements of a `Testbed`.
pub(crate) const REQUIREMENTS: [Requirement; 4] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("iptables", "iptables"),
    Requirement::IdleHost,
];

const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
const BACKEND_PORT: u16 = 8081;
const GOSSIP_PORT: u16 = 9090;
/// The port of the first rule. Further rules use consecutive ports.
const FIRST_RULE_PORT: u16 = 8100;

/// A rule, its limit and any additional `rate_limit` settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) name: &'static str,
    pub(crate) limit: Limit,
    pub(crate) extra: &'static str,
}

/// The cluster under test, with its backend and network namespace.
pub(crate) struct Testbed {
    // Dropped in this order: the namespace goes last.
    pub(crate) nodes: Vec<Node>,
    rules: Vec<(Rule, Arc<Targets>)>,
    _backend: Backend,
    _keys: TempDir,
    namespace: Namespace,
}

/// An action on the cluster, with its time in seconds from the start of a run.
pub(crate) type ScheduledAction<'a> = (f64, Box<dyn FnOnce(&mut Testbed) + 'a>);

/// The results of a run.
pub(crate) struct RunResult {
    pub(crate) attempts: Vec<Attempt>,
    /// The start of the run, as time since the Unix epoch.
    pub(crate) unix_start: Duration,
}

impl Testbed {
    /// Starts the cluster with encrypted gossip and waits until all nodes see each other.
    pub(crate) fn start(nodes: usize, rules: &[Rule]) -> Testbed {
        let namespace = Namespace::new();
        let host = namespace.host();
        let backend =
            Backend::start(host.clone(), node_addr(200, BACKEND_PORT), "b1", &["--greet"]);
        let keys = tempfile::tempdir().unwrap();
        let keys_file = keys.path().join("cluster.keys");
        generate(&keys_file).unwrap();
        let peers: Vec<String> =
            (1..=nodes).map(|i| format!("\"{}\"", node_addr(i, GOSSIP_PORT))).collect();
        let mut testbed = Testbed {
            nodes: Vec::new(),
            rules: Vec::new(),
            _backend: backend,
            _keys: keys,
            namespace,
        };
        for node in 1..=nodes {
            let mut config = "shutdown_timeout: 1s\nrules:\n".to_owned();
            for (port, rule) in (FIRST_RULE_PORT..).zip(rules) {
                let Rule { name, limit: Limit { rate, burst }, extra } = rule;
                let limit = if extra.contains("fixed_window") {
                    (*extra).to_owned()
                } else {
                    format!("requests_per_second: {rate}, burst: {burst}{extra}")
                };
                config += &format!(
                    "  - {{ name: {name}, listen: \"{}\", backends: [\"{}\"], rate_limit: {{ {limit} }} }}\n",
                    node_addr(node, port),
                    node_addr(200, BACKEND_PORT),
                );
            }
            config += &format!(
                "cluster:\n  bind_addr: \"{}\"\n  peers: [{}]\n  node_name: n{node}\n  keys_file: \"{}\"\n",
                node_addr(node, GOSSIP_PORT),
                peers.join(", "),
                keys_file.display()
            );
            testbed.nodes.push(Node::launch(host.clone(), &format!("n{node}"), &config));
        }
        for (port, rule) in (FIRST_RULE_PORT..).zip(rules) {
            let addresses = (1..=nodes).map(|node| node_addr(node, port)).collect();
            testbed.rules.push((*rule, Arc::new(Targets::new(addresses))));
        }
        testbed.wait_converged();
        testbed.nodes.iter().for_each(|node| {
            node.wait_ready();
        });
        testbed
    }

    /// Waits until every node sees all members alive, and then until every bucket has refilled.
    pub(crate) fn wait_converged(&self) {
        let names: Vec<String> = (1..=self.nodes.len()).map(|node| format!("n{node}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let converged = || self.nodes.iter().all(|node| node.sees_alive(&names)).then_some(());
        wait_until("all nodes see all alive", SETUP_TIMEOUT, converged);
        thread::sleep(Duration::from_millis(2500));
    }

    /// Sends `arrivals` to a rule and performs `actions` at their scheduled times.
    pub(crate) fn run(
        &mut self,
        rule: &str,
        arrivals: &[Arrival],
        actions: Vec<ScheduledAction<'_>>,
    ) -> RunResult {
        let found = self.rules.iter().find(|(candidate, _)| candidate.name == rule);
        let targets = Arc::clone(&found.expect("a configured rule").1);
        let host = self.namespace.host();
        // Allow time for setup before the first arrival.
        let started_at = Instant::now() + Duration::from_millis(100);
        let unix_now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        let attempts = thread::scope(|scope| {
            let clients = scope.spawn(|| offer_load(&host, &targets, arrivals, started_at));
            for (offset_secs, action) in actions {
                let deadline = started_at + Duration::from_secs_f64(offset_secs);
                thread::sleep(deadline.saturating_duration_since(Instant::now()));
                action(self);
            }
            clients.join().expect("the clients do not panic")
        });
        RunResult { attempts, unix_start: unix_now + Duration::from_millis(100) }
    }

    /// Kills a node with SIGKILL and sends its clients to other nodes.
    pub(crate) fn kill(&mut self, node: usize) {
        self.rules.iter().for_each(|(_, targets)| targets.set_enabled(node, false));
        self.nodes[node].kill();
    }

    /// Restarts a node. It receives clients as soon as it listens.
    pub(crate) fn restart(&mut self, node: usize) {
        self.nodes[node].relaunch();
        self.nodes[node].wait_ready();
        self.rules.iter().for_each(|(_, targets)| targets.set_enabled(node, true));
    }

    /// The nodes that hold counters for the only key in use: its owner and its backup.
    pub(crate) fn owners(&self) -> Vec<usize> {
        let holds_key = |node: &usize| {
            let owned_keys = self.nodes[*node].metric("tidegate_limit_books_keys", &[]);
            owned_keys.is_some_and(|keys| keys > 0.0)
        };
        (0..self.nodes.len()).filter(holds_key).collect()
    }

    /// Drops this fraction of gossip datagrams at random.
    pub(crate) fn set_gossip_loss(&self, fraction: f64) {
        self.iptables(&format!(
            "-A INPUT -p udp -m statistic --mode random --probability {fraction} -j DROP"
        ));
    }

    /// Partitions the even nodes from the odd nodes.
    pub(crate) fn partition(&self) {
        self.change_partition_rules("-I");
    }

    /// Undoes [`Testbed::partition`].
    pub(crate) fn heal(&self) {
        self.change_partition_rules("-D");
    }

    /// Inserts or deletes the firewall rules that block gossip between even and odd nodes.
    fn change_partition_rules(&self, operation: &str) {
        for node in 0..self.nodes.len() {
            for other in (0..self.nodes.len()).filter(|other| (node + other) % 2 == 1) {
                let (from, to) = (node_addr(node + 1, 0).ip(), node_addr(other + 1, 0).ip());
                for protocol_match in ["-p udp".to_owned(), format!("-p tcp --dport {GOSSIP_PORT}")]
                {
                    self.iptables(&format!(
                        "{operation} INPUT {protocol_match} -s {from} -d {to} -j DROP"
                    ));
                }
            }
        }
    }

    fn iptables(&self, rule: &str) {
        self.namespace.run(&format!("iptables -w 5 {rule}"));
    }
}

/// The address 127.0.0.`node`, where nodes count from 1. Use port 0 if only the IP matters.
fn node_addr(node: usize, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, node as u8)), port)
}
