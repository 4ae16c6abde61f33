//! Seeds, partitions and restarts, with network namespaces as hosts.
//! Each host has one veth link to a bridge. The bridge has its own namespace, because
//! Docker's firewall rules may block bridged traffic in the root namespace.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::namespace::Namespace;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{
    Requirement, acquire_permit, binary, repo_root, report, run, try_run, wait_until,
};

const REQUIREMENTS: [Requirement; 3] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("iptables", "iptables"),
];

/// Hosts on one network. They exist until this value is dropped.
struct Lan {
    hosts: Vec<Namespace>,
    switch: Namespace,
}

impl Lan {
    fn new() -> Lan {
        let switch = Namespace::new();
        switch.ip("link add br0 up type bridge");
        Lan { hosts: Vec::new(), switch }
    }

    /// Creates the host 10.0.0.`last_octet`, with loopback and one link.
    fn add_host(&mut self, last_octet: u8) -> Host {
        let namespace = Namespace::on_bridge(&self.switch.host(), usize::from(last_octet));
        let host = namespace.host();
        self.hosts.push(namespace);
        host
    }
}

/// The configuration in `seed_node.yaml`, with the three node-specific lines filled in.
fn node_config(name: &str, address: &str, peers: &str) -> String {
    let text = fs::read_to_string(repo_root().join("tests/e2e/seed_node.yaml")).unwrap();
    let lines = text.lines().map(|line| match line.split_once(':') {
        Some(("  advertise_addr", _)) => format!("  advertise_addr: \"{address}:9090\""),
        Some(("  node_name", _)) => format!("  node_name: {name}"),
        Some(("  peers", _)) => format!("  peers: {peers}"),
        // All hosts share one file system, so keep each node's state next to its configuration.
        _ if line.trim_start().starts_with("state_dir:") => "  state_dir: ./state".to_owned(),
        _ => line.to_owned(),
    });
    let config = lines.collect::<Vec<_>>().join("\n") + "\n";
    for value in [name, address, peers] {
        assert!(config.contains(value), "seed_node.yaml has changed: no {value} in\n{config}");
    }
    config
}

/// The backends and three nodes. The first node is the only seed.
struct Site {
    // Dropped in this order: the namespaces go last.
    nodes: Vec<Node>,
    _apps: Vec<Backend>,
    client: Host,
    lan: Lan,
}

impl Site {
    /// Starts two backends and a three-node cluster, each in a separate network namespace.
    fn start() -> Site {
        let mut lan = Lan::new();
        let app = |lan: &mut Lan, last_octet: u8, name: &str| {
            let listen = SocketAddr::from(([10, 0, 0, last_octet], 8080));
            Backend::start(lan.add_host(last_octet), listen, name, &["--http"])
        };
        let apps = vec![app(&mut lan, 11, "app1"), app(&mut lan, 12, "app2")];
        let client = lan.add_host(200);
        let mut site = Site { nodes: Vec::new(), _apps: apps, client, lan };
        site.add_node(1, "lb1", "10.0.0.1", "[]");
        site.add_node(2, "lb2", "10.0.0.2", r#"["10.0.0.1:9090"]"#);
        site.add_node(3, "lb3", "10.0.0.3", r#"["10.0.0.1:9090"]"#);
        site.wait_alive(&["lb1", "lb2", "lb3"], DEFAULT_TIMEOUT);
        site
    }

    /// Starts a node on a new host.
    fn add_node(&mut self, last_octet: u8, name: &str, address: &str, peers: &str) {
        let host = self.lan.add_host(last_octet);
        self.nodes.push(Node::start(host, name, &node_config(name, address, peers)));
    }

    /// Waits until every running node sees exactly these members alive.
    #[track_caller]
    fn wait_alive(&self, names: &[&str], timeout: Duration) -> Duration {
        let agreed = || self.nodes.iter().all(|node| node.sees_alive(names)).then_some(());
        wait_until(&format!("all see {names:?} alive"), timeout, agreed).1
    }

    /// Starts clients for these nodes on a separate host, well below the example's rate limit.
    fn start_load(&self, last_octets: &[u8]) -> Load {
        let target = |last_octet: &u8| {
            (self.client.clone(), SocketAddr::from(([10, 0, 0, *last_octet], 80)))
        };
        let targets: Vec<_> = last_octets.iter().map(target).collect();
        Load::start(&targets, 2, Duration::from_millis(20))
    }
}

/// The gossip address at which `node` sees the member `name` alive, or an empty string.
fn member_address(node: &Node, name: &str) -> String {
    let view = node.api_view("members");
    let members = view["members"].as_array().cloned().unwrap_or_default();
    let alive_member = members.iter().find(|m| m["name"] == name && m["state"] == "alive");
    alive_member.and_then(|member| member["address"].as_str()).unwrap_or_default().to_owned()
}

/// Runs `tidegate init` on `host` and returns the configuration that it writes. The first call
/// creates the key file in `dir`, and later calls use it.
fn run_init(host: &Host, dir: &Path, arguments: &[&str]) -> String {
    let (file, keys) = (dir.join("lb.yaml"), dir.join("cluster.keys"));
    let mut init = Command::new(binary());
    init.args(["init", "--force"]).arg(&file).args(arguments);
    host.run_inside(|| run(&mut init, DEFAULT_TIMEOUT));
    fs::read_to_string(file).unwrap().replace("cluster.keys", keys.to_str().unwrap())
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn configs_from_init_form_a_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lan = Lan::new();
    let hosts = [lan.add_host(1), lan.add_host(2)];
    let dir = tempfile::tempdir().unwrap();
    let first = run_init(&hosts[0], dir.path(), &["--cluster", "--node-name", "lb1"]);
    let second = run_init(&hosts[1], dir.path(), &["--join", "10.0.0.1", "--node-name", "lb2"]);
    // No host has a default route. The first names no peer, but it has only one address to choose.
    let [first_host, second_host] = hosts;
    let nodes =
        [Node::start(first_host, "lb1", &first), Node::start(second_host.clone(), "lb2", &second)];
    wait_until("both nodes see each other", DEFAULT_TIMEOUT, || {
        nodes.iter().all(|node| node.sees_alive(&["lb1", "lb2"])).then_some(())
    });
    assert_eq!(member_address(&nodes[1], "lb1"), "10.0.0.1:9090");
    // A request to close connections succeeds without any further setup.
    let admin = format!("http://{}", nodes[1].admin);
    let kill = ["connections", "kill", "--client", "203.0.113.7", "--admin", &admin];
    let stdout = second_host.run_inside(|| run(Command::new(binary()).args(kill), DEFAULT_TIMEOUT));
    assert_eq!(stdout, "no connections were closed\n");
}

/// A seed with two interfaces cannot choose an address to advertise. It must adopt the address
/// through which the second node joins.
#[test]
#[ignore = "release: expensive variant; needs root, iproute2 and iptables"]
fn multihomed_seed_advertises_the_address_its_peer_used() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lan = Lan::new();
    let host = lan.add_host(1);
    lan.hosts[0].ip("link add other0 type veth peer name other1");
    lan.hosts[0].ip("address add 192.168.56.1/24 dev other0");
    lan.hosts[0].ip("link set other0 up");
    lan.hosts[0].ip("link set other1 up");
    let dir = tempfile::tempdir().unwrap();
    let file = run_init(&host, dir.path(), &["--cluster", "--node-name", "lb1"]);
    let first = Node::start(host, "lb1", &file);
    first.wait_ready();
    assert_eq!(member_address(&first, "lb1"), "127.0.0.1:9090");
    let host = lan.add_host(2);
    let second = run_init(&host, dir.path(), &["--join", "10.0.0.1", "--node-name", "lb2"]);
    let nodes = [first, Node::start(host, "lb2", &second)];
    wait_until("both nodes see each other", DEFAULT_TIMEOUT, || {
        nodes.iter().all(|node| node.sees_alive(&["lb1", "lb2"])).then_some(())
    });
    // The cluster must stay stable, with no node marked as failed.
    std::thread::sleep(Duration::from_secs(4));
    for node in &nodes {
        let members = node.members();
        assert!(members.values().all(|state| state != "failed"), "{members:?}");
        wait_until("both nodes are alive, and lb1 has its new address", DEFAULT_TIMEOUT, || {
            (node.sees_alive(&["lb1", "lb2"]) && member_address(node, "lb1") == "10.0.0.1:9090")
                .then_some(())
        });
    }
}

/// Kills and restarts the cluster's only seed node under load. The seed must rejoin, and no request
/// to the other nodes may fail.
#[test]
#[ignore = "release: expensive variant; needs root, iproute2 and iptables"]
fn only_seed_rejoins_at_the_same_address() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start();
    let start = Instant::now();
    let load = site.start_load(&[2, 3]);

    site.nodes[0].kill();
    let others = ["lb2", "lb3"];
    let (_, detection_time) = wait_until("lb2 and lb3 see lb1 failed", DEFAULT_TIMEOUT, || {
        site.nodes[1..]
            .iter()
            .all(|n| n.member_state("lb1") == "failed" && n.sees_alive(&others))
            .then_some(())
    });
    // The seed lists no peers. The other nodes find it because they keep retrying their seed.
    site.nodes[0].relaunch();
    let rejoin_time = site.wait_alive(&["lb1", "lb2", "lb3"], DEFAULT_TIMEOUT);
    site.nodes[0].wait_ready();
    let records = load.stop();
    report(&format!(
        "seed killed: failed after {detection_time:.2?}, back at its address after {rejoin_time:.2?}"
    ));
    records.assert_no_failures(start, 2);
}

#[test]
#[ignore = "release: expensive variant; needs root, iproute2 and iptables"]
fn seed_rejoins_at_new_address_and_new_node_joins_via_any_member() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start();
    let start = Instant::now();
    let load = site.start_load(&[2, 3]);

    let mut dead = site.nodes.remove(0);
    dead.kill();
    drop(dead);
    wait_until("lb2 and lb3 see lb1 failed", DEFAULT_TIMEOUT, || {
        site.nodes.iter().all(|node| node.member_state("lb1") == "failed").then_some(())
    });
    // A replacement host with the old name, which knows one live member.
    let launched_at = Instant::now();
    site.add_node(5, "lb1", "10.0.0.5", r#"["10.0.0.2:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3"], DEFAULT_TIMEOUT);
    let rejoin_time = launched_at.elapsed();
    wait_until("all nodes list the new address of lb1", DEFAULT_TIMEOUT, || {
        site.nodes.iter().all(|node| member_address(node, "lb1") == "10.0.0.5:9090").then_some(())
    });
    // A fourth node joins later, through a member that was never a seed.
    let launched_at = Instant::now();
    site.add_node(4, "lb4", "10.0.0.4", r#"["10.0.0.3:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], DEFAULT_TIMEOUT);
    let join_time = launched_at.elapsed();
    // Every node votes on every backend.
    wait_until("four votes on each backend", DEFAULT_TIMEOUT, || {
        let agreed = |node: &Node| {
            let view = node.api_view("backends");
            let backends = view["backends"].as_array().cloned().unwrap_or_default();
            backends.len() == 2
                && backends.iter().all(|backend| {
                    ["lb1", "lb2", "lb3", "lb4"].iter().all(|name| backend["votes"][name] == "up")
                })
        };
        site.nodes.iter().all(agreed).then_some(())
    });
    let new_nodes_load = site.start_load(&[5, 4]);
    site.nodes[2..].iter().for_each(|node| node.wait_for_connections(50));
    new_nodes_load.stop().assert_no_failures(start, 2);
    let records = load.stop();
    report(&format!(
        "seed moved: rejoined after {rejoin_time:.2?}; a fourth joined after {join_time:.2?}"
    ));
    records.assert_no_failures(start, 2);
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn partitioned_cluster_serves_on_both_sides_and_heals() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start();
    site.add_node(4, "lb4", "10.0.0.4", r#"["10.0.0.3:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], DEFAULT_TIMEOUT);
    let start = Instant::now();
    let load = site.start_load(&[1, 2, 3, 4]);

    let halves: [[usize; 2]; 2] = [[0, 1], [2, 3]];
    let partition_rules = |action: &str| {
        for (local_half, remote_half) in [(halves[0], halves[1]), (halves[1], halves[0])] {
            for (node, other) in local_half.iter().flat_map(|n| remote_half.map(|t| (*n, t + 1))) {
                let rule = format!("-w 5 {action} INPUT -s 10.0.0.{other} -j DROP");
                site.nodes[node].host.run_inside(|| {
                    run(Command::new("iptables").args(rule.split(' ')), DEFAULT_TIMEOUT);
                });
            }
        }
    };
    partition_rules("-A");
    let (_, detection_time) =
        wait_until("both halves detect the partition", DEFAULT_TIMEOUT, || {
            let sees_partition =
                |half: [usize; 2], local_names: [&str; 2], remote_names: [&str; 2]| {
                    half.iter().map(|index| &site.nodes[*index]).all(|node| {
                        node.sees_alive(&local_names)
                            && remote_names.iter().all(|name| node.member_state(name) == "failed")
                    })
                };
            let (left, right) = (["lb1", "lb2"], ["lb3", "lb4"]);
            (sees_partition(halves[0], left, right) && sees_partition(halves[1], right, left))
                .then_some(())
        });
    // Wait until no message from the other half is still in flight.
    std::thread::sleep(Duration::from_secs(2));
    let heal_started_at = Instant::now();
    partition_rules("-D");
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], DEFAULT_TIMEOUT);
    let heal_time = heal_started_at.elapsed();
    let records = load.stop();
    report(&format!(
        "cut in halves: noticed after {detection_time:.2?}, one cluster again after {heal_time:.2?}"
    ));
    records.assert_no_failures(start, 4);
}

#[test]
#[ignore = "release: expensive variant; needs root, iproute2 and iptables"]
fn rolling_restart_loses_no_requests_on_other_nodes() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start();
    for index in 0..3 {
        // The load balancer in front uses every node except the one that restarts.
        let others: Vec<u8> =
            (0..3u8).filter(|i| usize::from(*i) != index).map(|i| i + 1).collect();
        let start = Instant::now();
        let load = site.start_load(&others);
        site.nodes[index].signal(libc::SIGTERM);
        let (status, _) = site.nodes[index].wait_exit(DEFAULT_TIMEOUT);
        assert_eq!(status.code(), Some(0));
        site.nodes[index].relaunch();
        site.nodes[index].wait_ready();
        site.wait_alive(&["lb1", "lb2", "lb3"], DEFAULT_TIMEOUT);
        load.stop().assert_no_failures(start, 2);
    }
}

/// Two clients download without end. The session of the client whose host drops all packets must
/// be closed, while the client that merely stops reading must stay connected.
#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn dead_client_is_detected_and_paused_client_is_kept() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lan = Lan::new();
    let (host, dying_host, pausing_host) = (lan.add_host(1), lan.add_host(2), lan.add_host(3));
    let listener = host.run_inside(|| TcpListener::bind("127.0.0.1:8080").unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || while stream.write_all(&[0; 65536]).is_ok() {});
        }
    });
    let node = Node::start(
        host,
        "lb",
        r#"
tcp: { keepalive: { idle: 2s, interval: 1s, count: 3 } }
rules:
  - { name: web, listen: "0.0.0.0:80", backends: ["127.0.0.1:8080"], health_check: { type: none } }
"#,
    );
    let connect = |host: &Host| host.run_inside(|| TcpStream::connect("10.0.0.1:80").unwrap());
    let (mut paused, mut reading) = (connect(&pausing_host), connect(&dying_host));
    reading.read_exact(&mut vec![0; 8 << 20]).unwrap();
    std::thread::spawn(move || while let Ok(1..) = reading.read(&mut [0; 65536]) {});
    dying_host.run_inside(|| {
        for chain in ["INPUT", "OUTPUT"] {
            run(
                Command::new("iptables").args(["-w", "5", "-A", chain, "-j", "DROP"]),
                DEFAULT_TIMEOUT,
            );
        }
    });
    // With Linux defaults, detection would take 15 minutes.
    let lost_sessions = || node.metric("tidegate_sessions_total", &["reason=\"client_lost\""]);
    let (_, detection_time) =
        wait_until("the dead client is noticed", Duration::from_secs(60), || {
            (lost_sessions() == Some(1.0)).then_some(())
        });
    report(&format!("a client that died in a download was noticed after {detection_time:.2?}"));
    // The paused client has read nothing so far, and must survive several times the timeout.
    std::thread::sleep(Duration::from_secs(15));
    paused.read_exact(&mut vec![0; 64 << 20]).expect("a paused download was cut");
}

/// The findings of `tidegate doctor` about a node's peers.
fn peer_findings(node: &Node) -> Vec<String> {
    let mut command = Command::new(binary());
    command.args(["doctor", "--format", "json", "--admin", &node.admin.to_string(), "--config"]);
    let stdout = node
        .host
        .run_inside(|| try_run(command.arg(node.config_path()), DEFAULT_TIMEOUT))
        .unwrap()
        .stdout;
    let report: serde_json::Value = serde_json::from_slice(&stdout).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let peers = findings.filter(|finding| finding["check"] == "peers");
    peers.map(|finding| finding["measured"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn doctor_detects_one_way_udp_loss() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start();
    let all_findings = || site.nodes.iter().map(peer_findings).collect::<Vec<_>>();
    let no_findings = || all_findings().iter().all(Vec::is_empty).then_some(());
    wait_until("doctor has no findings", DEFAULT_TIMEOUT, no_findings);
    let firewall = |action: &str| {
        let rule = format!("-w 5 {action} INPUT -p udp -s 10.0.0.1 -j DROP");
        site.nodes[1]
            .host
            .run_inside(|| run(Command::new("iptables").args(rule.split(' ')), DEFAULT_TIMEOUT));
    };
    firewall("-A");
    let expected = [
        vec!["no UDP datagrams from this node reach the peer (lb2 at 10.0.0.2:9090)"],
        vec!["no UDP datagrams arrive from the peer (lb1 at 10.0.0.1:9090)"],
        vec![],
    ];
    // Recently received messages still count for a while.
    let (_, detection_time) =
        wait_until("both ends report the blocked direction", DEFAULT_TIMEOUT, || {
            (all_findings() == expected).then_some(())
        });
    report(&format!("one-way UDP loss: detected after {detection_time:.2?}"));
    firewall("-D");
    wait_until("the findings are cleared", DEFAULT_TIMEOUT, no_findings);
}
