//! A client, nodes and two backends, each in an anonymous network namespace.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use std::{fs, io};

use tidegate_test_support::udp::{FlowClient, FlowPath};

use super::backend::{Backend, Ending};
pub(crate) use super::backend::{PORT, PORTS};
use super::connection::Connection;
pub(crate) use super::nftables::nft;
use crate::floating_ips::site::{Site, Successor, V4, V6, attach_host, non_forwarding_host};
use crate::harness::namespace::Namespace;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{paced, signal, wait_until, wait_until_with_message};

pub(crate) const CLIENT_V4: &str = "10.0.0.50";
pub(crate) const CLIENT_V6: &str = "fd00::50";
/// How long a client waits before it counts as not admitted. It includes one retransmitted SYN.
pub(crate) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a UDP client waits before its datagram counts as dropped.
const SILENCE: Duration = Duration::from_secs(1);
/// The last number in each backend's addresses.
const BACKEND_NUMBERS: [usize; 2] = [11, 12];

/// A [`Site`] whose hosts forward packets, with backends.
pub(crate) struct Lab {
    successors: BTreeMap<usize, Successor>,
    site: Site,
    pub(crate) backends: Vec<Backend>,
    /// Additional top-level lines of each node's configuration.
    pub(crate) settings: String,
    /// Replaces the default entries of `floating_ips`. The HTTP rule then listens only on [`V4`]
    /// and [`V6`], so that further addresses have no listener.
    pub(crate) floating_ips: Option<String>,
    has_floating_ips: bool,
}

impl Lab {
    /// Creates a lab whose hosts all share one Ethernet. No node runs yet.
    pub(crate) fn ethernet(nodes: usize) -> Lab {
        let site = Site::new(nodes);
        let backends = BACKEND_NUMBERS.map(|number| {
            let host = attach_host(&site.switch, number - 1);
            Backend::start(host, ip(&format!("10.0.0.{number}")), ip(&format!("fd00::{number}")))
        });
        Lab::new(site, backends.into())
    }

    /// Creates a lab whose backends are on a second network, with node 0 as their router. The
    /// client has no route to that network.
    pub(crate) fn routed(nodes: usize) -> Lab {
        let site = Site::new(nodes);
        site.switch.ip("link add br1 up type bridge mcast_snooping 0");
        let attach = |host: &Namespace, number: usize| {
            let peer = format!("peer name eth1 netns {}", host.path());
            site.switch.ip(&format!("link add inner{number} master br1 up type veth {peer}"));
            host.set_sysctl("ipv6/conf/eth1/accept_dad", "0");
            host.ip("link set eth1 up");
            host.ip(&format!("address add 10.0.1.{number}/24 dev eth1"));
            host.ip(&format!("address add fd01::{number}/64 dev eth1 nodad"));
        };
        for (index, host) in site.hosts.iter().enumerate() {
            attach(host, index + 1);
        }
        let backends = BACKEND_NUMBERS.map(|number| {
            let host = non_forwarding_host();
            attach(&host, number);
            host.ip("route add default via 10.0.1.1");
            host.ip("route add default via fd01::1");
            Backend::start(host, ip(&format!("10.0.1.{number}")), ip(&format!("fd01::{number}")))
        });
        Lab::new(site, backends.into())
    }

    fn new(site: Site, backends: Vec<Backend>) -> Lab {
        for host in &site.hosts {
            host.set_sysctl("ipv4/ip_forward", "1");
            host.set_sysctl("ipv6/conf/all/forwarding", "1");
            // The parameter exists only once the kernel has loaded conntrack, which a rule causes.
            nft(host, "table inet load { chain load { ct state new; }; }\ndelete table inet load");
            host.set_sysctl("netfilter/nf_conntrack_acct", "1");
        }
        let successors = BTreeMap::new();
        Lab {
            successors,
            site,
            backends,
            settings: String::new(),
            floating_ips: None,
            has_floating_ips: false,
        }
    }

    /// Returns a kernel rule with both backends. `extra` contains further keys in flow style.
    pub(crate) fn rule(&self, name: &str, listen: SocketAddr, extra: &str) -> String {
        let backends = self.backends.iter().map(|backend| {
            let ip = if listen.is_ipv4() { backend.v4 } else { backend.v6 };
            SocketAddr::new(ip, PORT).to_string()
        });
        rule(name, &listen.to_string(), &backends.collect::<Vec<_>>(), extra)
    }

    /// Returns a node's configuration. A single node without floating IPs has no cluster.
    pub(crate) fn config(&self, index: usize, rules: &[String]) -> String {
        let nodes = format!("nodes: {:?}", self.node_names());
        let ips = format!("{{ address: {V4}, {nodes} }}, {{ address: '{V6}', {nodes} }}");
        let ips = self.floating_ips.clone().unwrap_or(ips);
        let mut config = self.site.config(index, if self.has_floating_ips { &ips } else { "" });
        if self.floating_ips.is_some() {
            config = config.replace("'[::]:80'", &format!("['{V4}:80', '[{V6}]:80']"));
        }
        if self.hosts.len() == 1 && !self.has_floating_ips {
            config.truncate(config.find("cluster:").unwrap());
        }
        let rules: String = rules.iter().map(|rule| format!("\n  - {rule}")).collect();
        config.replace("rules:", &format!("{}\nrules:{rules}", self.settings))
    }

    /// Starts a node on every host, and waits until the nodes are ready and know each other.
    pub(crate) fn start(&mut self, rules: &[String]) {
        let names = self.node_names();
        for (index, name) in names.iter().enumerate() {
            let node = Node::launch(self.hosts[index].host(), name, &self.config(index, rules));
            self.site.nodes.push(node);
        }
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for node in &self.nodes {
            node.wait_ready();
            self.wait("the nodes know each other", || names.len() == 1 || node.sees_alive(&names));
        }
    }

    /// Like `start`, with the floating IPs [`V4`] and [`V6`]. Waits until node 0 holds both.
    pub(crate) fn start_floating(&mut self, rules: &[String]) {
        self.has_floating_ips = true;
        self.start(rules);
        self.wait_settled();
        for address in [V4, V6] {
            // On a busy host, node 0 may have started too late for the first election.
            self.wait_with_holder(address, 0, "node 0 takes the address", || {
                self.holders(address) == [0]
            });
            self.wait_holder(address, |holder| holder == 0);
        }
        self.wait_settled();
    }

    /// Replaces the rules of every node.
    #[track_caller]
    pub(crate) fn reload(&mut self, rules: &[String]) {
        for index in 0..self.nodes.len() {
            let config = self.config(index, rules);
            self.site.nodes[index].replace_config(&config);
            self.command(index, "reload");
        }
    }

    /// Runs a `tidegate` command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn command(&self, index: usize, line: &str) -> String {
        let (succeeded, output) = self.cli(index, line);
        assert!(succeeded, "{line}: {output}");
        output
    }

    /// Upgrades a node. The lab's other methods then apply to the new process.
    #[track_caller]
    pub(crate) fn upgrade(&mut self, index: usize) {
        let successor = self.site.upgrade(index);
        self.successors.insert(index, successor);
    }

    pub(crate) fn signal(&self, index: usize, number: i32) {
        match self.successors.get(&index) {
            Some(successor) => signal(successor.0, number),
            None => self.nodes[index].signal(number),
        }
    }

    /// Waits until a node's process has exited.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self, index: usize) {
        let Some(successor) = self.successors.get(&index) else {
            self.site.nodes[index].wait_exit(DEFAULT_TIMEOUT);
            return;
        };
        // A zombie has no executable.
        let executable = format!("/proc/{}/exe", successor.0);
        wait_until("the node exits", DEFAULT_TIMEOUT, || fs::read_link(&executable).err());
        self.successors.remove(&index);
    }

    /// Kills a node with SIGKILL, and waits until it has exited.
    pub(crate) fn kill(&mut self, index: usize) {
        self.signal(index, libc::SIGKILL);
        self.wait_exit(index);
        self.site.nodes[index].kill();
    }

    /// Kills a node if it runs, starts it with its state directory, and waits until it is ready.
    #[track_caller]
    pub(crate) fn restart(&mut self, index: usize) {
        if self.successors.contains_key(&index) {
            self.kill(index);
        }
        self.site.nodes[index].restart();
        self.nodes[index].wait_ready();
    }

    /// Makes the backends on one Ethernet send their replies for the client to `gateway`.
    pub(crate) fn route_replies_through(&self, gateway: &str) {
        let client = if ip(gateway).is_ipv4() { CLIENT_V4 } else { CLIENT_V6 };
        for backend in &self.backends {
            backend.host.ip(&format!("route replace {client} via {gateway}"));
        }
    }

    /// Gives the client the additional address 10.0.0.`number`.
    pub(crate) fn add_client_address(&self, number: u8) -> IpAddr {
        self.client.ip(&format!("address add 10.0.0.{number}/24 dev eth0"));
        IpAddr::from([10, 0, 0, number])
    }

    /// Opens a connection from the client, and waits until a backend has responded.
    pub(crate) fn connect(&self, target: SocketAddr) -> io::Result<Connection> {
        self.client.host().run_inside(|| Connection::open(None, target, DEFAULT_TIMEOUT))
    }

    /// Like `connect`, from an address of the client.
    pub(crate) fn connect_from(
        &self,
        source: IpAddr,
        target: SocketAddr,
    ) -> io::Result<Connection> {
        self.connect_from_port(SocketAddr::new(source, 0), target)
    }

    /// Like `connect_from`, with a fixed source port.
    pub(crate) fn connect_from_port(
        &self,
        source: SocketAddr,
        target: SocketAddr,
    ) -> io::Result<Connection> {
        let open = || Connection::open(Some(source), target, DEFAULT_TIMEOUT);
        // A child process of another test can hold a closed socket until it calls `exec`.
        let is_port_in_use = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable)
        };
        let (result, _) = wait_until("the client's port is free", DEFAULT_TIMEOUT, || {
            let result = self.client.host().run_inside(open);
            (!result.as_ref().is_err_and(is_port_in_use)).then_some(result)
        });
        result
    }

    /// Whether a new connection reaches a backend within [`ADMISSION_TIMEOUT`]. A busy host can
    /// exceed that time, so use `connect` for a connection that must succeed.
    pub(crate) fn is_admitted(&self, target: SocketAddr) -> bool {
        self.client.host().run_inside(|| Connection::open(None, target, ADMISSION_TIMEOUT)).is_ok()
    }

    /// Like `is_admitted`, from an address of the client.
    pub(crate) fn is_admitted_from(&self, source: IpAddr, target: SocketAddr) -> bool {
        let source = Some(SocketAddr::new(source, 0));
        self.client
            .host()
            .run_inside(|| Connection::open(source, target, ADMISSION_TIMEOUT))
            .is_ok()
    }

    /// Creates a UDP client, without sending anything.
    pub(crate) fn udp(&self, target: SocketAddr) -> FlowClient {
        self.client.host().run_inside(|| FlowClient::new(target))
    }

    /// Creates a UDP client on an address of the client, which waits for [`SILENCE`] at most.
    pub(crate) fn udp_from(&self, source: IpAddr, target: SocketAddr) -> FlowClient {
        let socket = self.client.host().run_inside(|| UdpSocket::bind((source, 0))).unwrap();
        socket.connect(target).unwrap();
        socket.set_read_timeout(Some(SILENCE)).unwrap();
        FlowClient(socket)
    }

    /// Whether a socket on host `index` terminates `connection`.
    pub(crate) fn is_proxied(&self, index: usize, connection: &Connection) -> bool {
        let port = connection.local_address().port();
        let listener = connection.stream.peer_addr().unwrap().port();
        let query = format!("ss -Htn state established dport = :{port} and sport = :{listener}");
        !self.hosts[index].run(&query).trim().is_empty()
    }

    /// Asserts that `connection` works, although host `index` has no socket for it.
    #[track_caller]
    pub(crate) fn assert_in_kernel(&self, index: usize, connection: &Connection) {
        connection.echo().unwrap();
        assert!(!self.is_proxied(index, connection), "node {index} proxies {connection:?}");
    }

    pub(crate) fn backend_of(&self, path: FlowPath) -> &Backend {
        let is_match = |backend: &&Backend| [backend.v4, backend.v6].contains(&path.backend.ip());
        self.backends.iter().find(is_match).unwrap()
    }

    /// Waits until a backend has seen the end of a connection.
    #[track_caller]
    pub(crate) fn wait_ending(&self, path: FlowPath) -> Ending {
        let poll = || self.backend_of(path).ending(path.source);
        wait_until("the connection ends at the backend", DEFAULT_TIMEOUT, poll).0
    }

    /// Waits until a node has counted `count` sessions of `rule` that ended for `reason`.
    #[track_caller]
    pub(crate) fn wait_sessions(&self, index: usize, rule: &str, reason: &str, count: u64) {
        let (node, name) = (&self.nodes[index], "tidegate_sessions_total");
        let (rule, reason) = (format!("rule=\"{rule}\""), format!("reason=\"{reason}\""));
        let is_counted = || node.metric(name, &[&rule, &reason]) == Some(count as f64);
        let message = || {
            let (_, text) = node.get("/metrics").unwrap_or_default();
            let is_relevant = |line: &&str| line.starts_with(name) && !line.ends_with(" 0");
            let series: Vec<&str> = text.lines().filter(is_relevant).collect();
            format!("{count} sessions have {rule} and {reason}:\n{}", series.join("\n"))
        };
        wait_until_with_message(DEFAULT_TIMEOUT, paced(|| is_counted().then_some(())), message);
    }

    /// Returns the sum of a rule's series of a metric, or 0 if there are none.
    pub(crate) fn metric(&self, index: usize, rule: &str, name: &str) -> u64 {
        self.nodes[index].metric(name, &[&format!("rule=\"{rule}\"")]).unwrap_or(0.0) as u64
    }

    /// Waits until a node counts `count` open connections or flows of `rule`.
    #[track_caller]
    pub(crate) fn wait_active(&self, index: usize, rule: &str, count: u64) {
        let active = || self.metric(index, rule, "tidegate_connections_active");
        let message = || format!("{rule} has {count} connections on n{index}, not {}", active());
        let poll = paced(|| (active() == count).then_some(()));
        wait_until_with_message(DEFAULT_TIMEOUT, poll, message);
    }

    /// Waits until every other node has copies of at least `count` flows of the floating IP `address`.
    #[track_caller]
    pub(crate) fn wait_copied(&self, holder: usize, address: &str, count: usize) {
        self.wait("the standbys are up to date", || {
            let view = self.nodes[holder].api_view("ips");
            view["ips"].as_array().into_iter().flatten().any(|entry| {
                let copies = &entry["copies"];
                entry["address"].as_str().and_then(|text| text.split('/').next()) == Some(address)
                    && copies["flows"].as_u64() >= Some(count as u64)
                    && copies["up_to_date"].as_array().map(Vec::len) == Some(self.nodes.len() - 1)
            })
        });
    }

    /// Keeps a standby from fetching flows. Heartbeats use UDP, so it remains a standby.
    pub(crate) fn block_copies(&self, index: usize) {
        let script = "table inet block { chain output { type filter hook output priority 0; \
                      tcp dport 9090 drop; }; }";
        nft(&self.hosts[index], script);
    }

    fn node_names(&self) -> Vec<String> {
        (0..self.hosts.len()).map(|index| format!("n{index}")).collect()
    }
}

impl Deref for Lab {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl DerefMut for Lab {
    fn deref_mut(&mut self) -> &mut Site {
        &mut self.site
    }
}

/// Returns a kernel rule. `extra` contains further keys in flow style.
pub(crate) fn rule(name: &str, listen: &str, backends: &[String], extra: &str) -> String {
    format!(
        "{{ name: {name}, listen: '{listen}', forwarding: kernel, backends: {backends:?}, {extra} }}"
    )
}

/// Turns a kernel rule into a proxy rule.
pub(crate) fn as_proxy(rule: &str) -> String {
    rule.replace("forwarding: kernel, ", "")
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub(crate) fn address(text: &str, port: u16) -> SocketAddr {
    SocketAddr::new(ip(text), port)
}

/// Returns a port on the IPv4 address of node `index`.
pub(crate) fn node_address(index: usize, port: u16) -> SocketAddr {
    address(&format!("10.0.0.{}", index + 1), port)
}
