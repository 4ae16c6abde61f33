//! Follows deploy/vm/README.md with its configuration file and addresses, using network namespaces
//! as hosts. Each host has one veth link to a bridge. The bridge has its own namespace, because
//! Docker's firewall rules may block bridged traffic in the root namespace.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, binary, report, repository, run, try_run, turn, until};

const NEEDS: [Need; 4] = [
    Need::Root,
    Need::Tool("ip", "iproute2"),
    Need::Tool("iptables", "iptables"),
    Need::Exclusive(BRIDGE),
];

/// The namespace of the bridge, and the prefix of the hosts' namespaces.
const BRIDGE: &str = "tge2e-lan";
/// Maximum time until a killed or partitioned node is reported as failed.
const DETECTED: Duration = Duration::from_secs(5);
/// Maximum time until the cluster merges after a partition heals. Nodes periodically retry their
/// seeds and lost members.
const HEALED: Duration = Duration::from_secs(15);

/// Hosts on one network. All namespaces are deleted on drop.
struct Lan {
    hosts: Vec<String>,
}

impl Lan {
    fn new() -> Lan {
        // Clean up after a previous run that was killed.
        let lan = Lan { hosts: Vec::new() };
        lan.clear();
        ip(&["netns", "add", BRIDGE]);
        ip(&["-n", BRIDGE, "link", "add", "br0", "type", "bridge"]);
        ip(&["-n", BRIDGE, "link", "set", "br0", "up"]);
        lan
    }

    /// A new host 10.0.0.`last`, with loopback and one link.
    fn host(&mut self, last: u8) -> Host {
        let name = format!("{BRIDGE}-{last}");
        let (near, far) = (format!("tge2e{last}"), format!("port{last}"));
        ip(&["netns", "add", &name]);
        self.hosts.push(name.clone());
        ip(&["-n", &name, "link", "set", "lo", "up"]);
        // Create the peer in the bridge's namespace, so that neither end appears in the root
        // namespace.
        ip(&[
            "link", "add", &near, "netns", &name, "type", "veth", "peer", "name", &far, "netns",
            BRIDGE,
        ]);
        ip(&["-n", &name, "link", "set", &near, "name", "eth0"]);
        ip(&["-n", &name, "address", "add", &format!("10.0.0.{last}/24"), "dev", "eth0"]);
        ip(&["-n", &name, "link", "set", "eth0", "up"]);
        ip(&["-n", BRIDGE, "link", "set", &far, "master", "br0", "up"]);
        Host::netns(format!("/run/netns/{name}"))
    }

    fn clear(&self) {
        let listed = run(Command::new("ip").args(["netns", "list"]), SOON);
        let names = listed.lines().filter_map(|line| line.split_whitespace().next());
        for name in names.filter(|name| name.starts_with(BRIDGE)) {
            ip(&["netns", "delete", name]);
        }
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A second panic here would hide the first.
            for name in self.hosts.iter().map(String::as_str).chain([BRIDGE]) {
                let _ = Command::new("ip").args(["netns", "delete", name]).status();
            }
        } else {
            self.clear();
        }
    }
}

#[track_caller]
fn ip(arguments: &[&str]) {
    run(Command::new("ip").args(arguments), SOON);
}

/// The README's configuration file, with the three node-specific lines filled in.
fn configuration(name: &str, address: &str, peers: &str) -> String {
    let text = fs::read_to_string(repository().join("deploy/vm/lb.yaml")).unwrap();
    let lines = text.lines().map(|line| match line.split_once(':') {
        Some(("  advertise_addr", _)) => format!("  advertise_addr: \"{address}:9090\""),
        Some(("  node_name", _)) => format!("  node_name: {name}"),
        Some(("  peers", _)) => format!("  peers: {peers}"),
        // All hosts share one file system, so keep each node's state next to its configuration.
        _ if line.trim_start().starts_with("state_dir:") => "  state_dir: ./state".to_owned(),
        _ => line.to_owned(),
    });
    let body = lines.collect::<Vec<_>>().join("\n") + "\n";
    for set in [name, address, peers] {
        assert!(body.contains(set), "deploy/vm/lb.yaml has changed: no {set} in\n{body}");
    }
    body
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
    fn start() -> Site {
        let mut lan = Lan::new();
        let app = |lan: &mut Lan, last: u8, name: &str| {
            let listen = SocketAddr::from(([10, 0, 0, last], 8080));
            Backend::start(lan.host(last), listen, name, &["--http"])
        };
        let apps = vec![app(&mut lan, 11, "app1"), app(&mut lan, 12, "app2")];
        let client = lan.host(200);
        let mut site = Site { nodes: Vec::new(), _apps: apps, client, lan };
        site.add(1, "lb1", "10.0.0.1", "[]");
        site.add(2, "lb2", "10.0.0.2", r#"["10.0.0.1:9090"]"#);
        site.add(3, "lb3", "10.0.0.3", r#"["10.0.0.1:9090"]"#);
        site.wait_alive(&["lb1", "lb2", "lb3"], SOON);
        site
    }

    /// A node on a new host.
    fn add(&mut self, last: u8, name: &str, address: &str, peers: &str) {
        let host = self.lan.host(last);
        self.nodes.push(Node::start(host, name, &configuration(name, address, peers)));
    }

    /// Waits until every running node sees exactly these alive.
    #[track_caller]
    fn wait_alive(&self, names: &[&str], limit: Duration) -> Duration {
        let agreed = || self.nodes.iter().all(|node| node.sees_alive(names)).then_some(());
        until(&format!("all see {names:?} alive"), limit, agreed).1
    }

    /// Starts clients for these nodes on a separate host, well below the example's rate limit.
    fn load(&self, lasts: &[u8]) -> Load {
        let target = |last: &u8| (self.client.clone(), SocketAddr::from(([10, 0, 0, *last], 80)));
        let targets: Vec<_> = lasts.iter().map(target).collect();
        Load::start(&targets, 2, Duration::from_millis(20))
    }
}

fn address_of(node: &Node, name: &str) -> String {
    let view = node.view("members");
    let members = view["members"].as_array().cloned().unwrap_or_default();
    let ours = members.iter().find(|m| m["name"] == name && m["state"] == "alive");
    ours.and_then(|member| member["address"].as_str()).unwrap_or_default().to_owned()
}

/// The configuration that `tidegate init` writes on `host`.
fn written(host: &Host, arguments: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("lb.yaml");
    host.inside(|| run(Command::new(binary()).arg("init").arg(&file).args(arguments), SOON));
    fs::read_to_string(file).unwrap()
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn the_files_of_init_make_one_cluster() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut lan = Lan::new();
    let hosts = [lan.host(1), lan.host(2)];
    let first = written(&hosts[0], &["--cluster", "--node-name", "lb1"]);
    let second = written(&hosts[1], &["--join", "10.0.0.1", "--node-name", "lb2"]);
    // No host has a default route. The first names no peer, but it has only one address to choose.
    let [one, other] = hosts;
    let nodes = [Node::start(one, "lb1", &first), Node::start(other.clone(), "lb2", &second)];
    until("both see both", SOON, || {
        nodes.iter().all(|node| node.sees_alive(&["lb1", "lb2"])).then_some(())
    });
    assert_eq!(address_of(&nodes[1], "lb1"), "10.0.0.1:9090");
    // Over plaintext gossip, a request to close connections behaves the same way as a ban.
    let admin = format!("http://{}", nodes[1].admin);
    let kill = ["connections", "kill", "--client", "203.0.113.7", "--admin", &admin];
    let said = other.inside(|| run(Command::new(binary()).args(kill), SOON));
    assert_eq!(said, "no connections were closed\n");
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn a_first_node_with_several_addresses_is_found_at_the_one_that_the_second_came_by() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut lan = Lan::new();
    let host = lan.host(1);
    ip(&["-n", "tge2e-lan-1", "link", "add", "other0", "type", "veth", "peer", "name", "other1"]);
    ip(&["-n", "tge2e-lan-1", "address", "add", "192.168.56.1/24", "dev", "other0"]);
    ip(&["-n", "tge2e-lan-1", "link", "set", "other0", "up"]);
    ip(&["-n", "tge2e-lan-1", "link", "set", "other1", "up"]);
    let file = written(&host, &["--cluster", "--node-name", "lb1"]);
    let first = Node::start(host, "lb1", &file);
    first.wait_ready();
    assert_eq!(address_of(&first, "lb1"), "127.0.0.1:9090");
    let host = lan.host(2);
    let second = written(&host, &["--join", "10.0.0.1", "--node-name", "lb2"]);
    let nodes = [first, Node::start(host, "lb2", &second)];
    until("both see both", SOON, || {
        nodes.iter().all(|node| node.sees_alive(&["lb1", "lb2"])).then_some(())
    });
    // The cluster must stay stable, with no node marked as failed.
    std::thread::sleep(Duration::from_secs(4));
    for node in &nodes {
        assert!(node.sees_alive(&["lb1", "lb2"]));
        assert_eq!(address_of(node, "lb1"), "10.0.0.1:9090");
    }
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn the_only_seed_dies_and_comes_back_with_the_same_address() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut site = Site::start();
    let start = Instant::now();
    let load = site.load(&[2, 3]);

    site.nodes[0].kill();
    let others = ["lb2", "lb3"];
    let (_, noticed) = until("lb2 and lb3 see lb1 failed", DETECTED, || {
        site.nodes[1..]
            .iter()
            .all(|n| n.sees("lb1") == "failed" && n.sees_alive(&others))
            .then_some(())
    });
    // The seed lists no peers. The other nodes find it because they keep retrying their seed.
    site.nodes[0].relaunch();
    let rejoined = site.wait_alive(&["lb1", "lb2", "lb3"], SOON);
    site.nodes[0].wait_ready();
    let records = load.stop();
    report(&format!(
        "seed killed: failed after {noticed:.2?}, back at its address after {rejoined:.2?}"
    ));
    records.assert_flawless(start, 2);
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn the_only_seed_comes_back_with_another_address_and_a_fourth_joins_by_any_member() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut site = Site::start();
    let start = Instant::now();
    let load = site.load(&[2, 3]);

    let mut dead = site.nodes.remove(0);
    dead.kill();
    drop(dead);
    until("lb2 and lb3 see lb1 failed", DETECTED, || {
        site.nodes.iter().all(|node| node.sees("lb1") == "failed").then_some(())
    });
    // A replacement host with the old name, which knows one live member.
    let launched = Instant::now();
    site.add(5, "lb1", "10.0.0.5", r#"["10.0.0.2:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3"], SOON);
    let moved = launched.elapsed();
    until("lb1 is shown where it is now", SOON, || {
        site.nodes.iter().all(|node| address_of(node, "lb1") == "10.0.0.5:9090").then_some(())
    });
    // A fourth node joins later, through a member that was never a seed.
    let launched = Instant::now();
    site.add(4, "lb4", "10.0.0.4", r#"["10.0.0.3:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], SOON);
    let joined = launched.elapsed();
    // Every node votes on every backend.
    until("four votes on each backend", SOON, || {
        let agreed = |node: &Node| {
            let view = node.view("backends");
            let backends = view["backends"].as_array().cloned().unwrap_or_default();
            backends.len() == 2
                && backends.iter().all(|backend| {
                    ["lb1", "lb2", "lb3", "lb4"].iter().all(|name| backend["votes"][name] == "up")
                })
        };
        site.nodes.iter().all(agreed).then_some(())
    });
    let new = site.load(&[5, 4]);
    std::thread::sleep(Duration::from_secs(1));
    new.stop().assert_flawless(start, 2);
    let records = load.stop();
    report(&format!("seed moved: rejoined after {moved:.2?}; a fourth joined after {joined:.2?}"));
    records.assert_flawless(start, 2);
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn a_cluster_cut_in_two_halves_carries_traffic_in_both_and_heals() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut site = Site::start();
    site.add(4, "lb4", "10.0.0.4", r#"["10.0.0.3:9090"]"#);
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], SOON);
    let start = Instant::now();
    let load = site.load(&[1, 2, 3, 4]);

    let halves: [[usize; 2]; 2] = [[0, 1], [2, 3]];
    let cut = |action: &str| {
        for (ours, theirs) in [(halves[0], halves[1]), (halves[1], halves[0])] {
            for (node, other) in ours.iter().flat_map(|n| theirs.map(|t| (*n, t + 1))) {
                let rule = format!("-w 5 {action} INPUT -s 10.0.0.{other} -j DROP");
                site.nodes[node].host.inside(|| {
                    run(Command::new("iptables").args(rule.split(' ')), SOON);
                });
            }
        }
    };
    cut("-A");
    let (_, split) = until("each half sees itself alone", DETECTED, || {
        let apart = |half: [usize; 2], ours: [&str; 2], theirs: [&str; 2]| {
            half.iter().map(|index| &site.nodes[*index]).all(|node| {
                node.sees_alive(&ours) && theirs.iter().all(|name| node.sees(name) == "failed")
            })
        };
        let (left, right) = (["lb1", "lb2"], ["lb3", "lb4"]);
        (apart(halves[0], left, right) && apart(halves[1], right, left)).then_some(())
    });
    // Wait until no message from the other half is still in flight.
    std::thread::sleep(Duration::from_secs(2));
    let healing = Instant::now();
    cut("-D");
    site.wait_alive(&["lb1", "lb2", "lb3", "lb4"], HEALED);
    let healed = healing.elapsed();
    let records = load.stop();
    report(&format!(
        "cut in halves: noticed after {split:.2?}, one cluster again after {healed:.2?}"
    ));
    records.assert_flawless(start, 4);
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn a_rolling_restart_by_the_page_loses_no_request_behind_a_balancer_that_asks_readyz() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut site = Site::start();
    for index in 0..3 {
        // The load balancer in front uses every node except the one that restarts.
        let others: Vec<u8> =
            (0..3u8).filter(|i| usize::from(*i) != index).map(|i| i + 1).collect();
        let start = Instant::now();
        let load = site.load(&others);
        site.nodes[index].signal(libc::SIGTERM);
        // Covers the example's `drain_delay` and leaving the cluster. No connection delays the
        // exit.
        let (status, _) = site.nodes[index].wait_exit(Duration::from_secs(10));
        assert_eq!(status.code(), Some(0));
        site.nodes[index].relaunch();
        site.nodes[index].wait_ready();
        site.wait_alive(&["lb1", "lb2", "lb3"], SOON);
        load.stop().assert_flawless(start, 2);
    }
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn a_client_that_dies_in_a_download_is_noticed_and_one_that_pauses_is_kept() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut lan = Lan::new();
    let (host, dying, pausing) = (lan.host(1), lan.host(2), lan.host(3));
    let listener = host.inside(|| TcpListener::bind("127.0.0.1:8080").unwrap());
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
    let connect = |host: &Host| host.inside(|| TcpStream::connect("10.0.0.1:80").unwrap());
    let (mut paused, mut reading) = (connect(&pausing), connect(&dying));
    reading.read_exact(&mut vec![0; 8 << 20]).unwrap();
    std::thread::spawn(move || while let Ok(1..) = reading.read(&mut [0; 65536]) {});
    dying.inside(|| {
        for chain in ["INPUT", "OUTPUT"] {
            run(Command::new("iptables").args(["-w", "5", "-A", chain, "-j", "DROP"]), SOON);
        }
    });
    // With Linux defaults, detection would take 15 minutes.
    let lost = || node.metric("tidegate_sessions_total", &["reason=\"client_lost\""]);
    let (_, noticed) = until("the dead client is noticed", Duration::from_secs(60), || {
        (lost() == Some(1.0)).then_some(())
    });
    report(&format!("a client that died in a download was noticed after {noticed:.2?}"));
    // The paused client has read nothing so far, and must survive several times the timeout.
    std::thread::sleep(Duration::from_secs(15));
    paused.read_exact(&mut vec![0; 64 << 20]).expect("a paused download was cut");
}

/// The findings of `tidegate doctor` about a node's peers.
fn found_of_peers(node: &Node) -> Vec<String> {
    let mut command = Command::new(binary());
    command.args(["doctor", "--format", "json", "--admin", &node.admin.to_string(), "--config"]);
    let said = node.host.inside(|| try_run(command.arg(node.config()), SOON)).unwrap().stdout;
    let report: serde_json::Value = serde_json::from_slice(&said).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let peers = findings.filter(|one| one["check"] == "peers");
    peers.map(|one| one["measured"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn the_doctor_sees_at_once_that_datagrams_go_one_way_alone() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let site = Site::start();
    let found = || site.nodes.iter().map(found_of_peers).collect::<Vec<_>>();
    let well = || found().iter().all(Vec::is_empty).then_some(());
    until("nothing is found", SOON, well);
    let firewall = |action: &str| {
        let rule = format!("-w 5 {action} INPUT -p udp -s 10.0.0.1 -j DROP");
        site.nodes[1].host.inside(|| run(Command::new("iptables").args(rule.split(' ')), SOON));
    };
    firewall("-A");
    let want = [
        vec!["no UDP datagrams from this node reach the peer (lb2 at 10.0.0.2:9090)"],
        vec!["no UDP datagrams arrive from the peer (lb1 at 10.0.0.1:9090)"],
        vec![],
    ];
    // Recently received messages still count for a while.
    let (_, noticed) =
        until("both ends say which way is cut", SOON, || (found() == want).then_some(()));
    report(&format!("datagrams one way alone: found after {noticed:.2?}"));
    firewall("-D");
    until("nothing is found any more", SOON, well);
}
