//! The cluster overview must be the same on every node and cheap to serve.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::terminal::Terminal;
use crate::harness::test_cluster::TestCluster;
use crate::harness::{
    Requirement, acquire_permit, binary, cpu_time, free_port, report, report_skipped, run,
    wait_until,
};

/// Maximum time until all nodes agree.
const MAX_AGREEMENT_TIME: Duration = Duration::from_secs(2);

/// Polls every node until its overview satisfies `predicate`. Returns the times that the first and
/// the last node took.
#[track_caller]
fn wait_for_overviews(
    description: &str,
    nodes: &[Node],
    predicate: impl Fn(&Value) -> bool + Sync,
) -> (Duration, Duration) {
    let started_at = Instant::now();
    let mut times: Vec<Duration> = thread::scope(|scope| {
        let spawn_poller = |node| {
            let predicate = &predicate;
            scope.spawn(move || {
                wait_until(description, DEFAULT_TIMEOUT, || {
                    predicate(&Node::api_view(node, "overview")).then_some(())
                });
                started_at.elapsed()
            })
        };
        let pollers: Vec<_> = nodes.iter().map(spawn_poller).collect();
        pollers.into_iter().map(|poller| poller.join().unwrap()).collect()
    });
    times.sort();
    (times[0], times[times.len() - 1])
}

/// Every node's cluster overview must show a drain, a dead backend and a dead node within 2 s of
/// the first node that shows it.
#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn all_nodes_agree_within_two_seconds() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let mut cluster = TestCluster::start(&[]);
    let count = |overview: &Value, list: &str, state: &str| {
        let rows = overview[list].as_array().into_iter().flatten();
        rows.filter(|row| row["state"] == state).count()
    };
    // Each node's rule listens on a different port, which the overview also reports.
    let backends_healthy = |overview: &Value| {
        let mut problems = overview["verdict"]["problems"].as_array().into_iter().flatten();
        count(overview, "backends", "up") == 3
            && problems.all(|problem| problem["section"] != "backends")
    };
    let assert_agreement_time = |description: &str, (first, last): (Duration, Duration)| {
        report(&format!(
            "{description}: reported by the first node after {first:.1?}, by the last after {last:.1?}"
        ));
        assert!(last - first <= MAX_AGREEMENT_TIME, "{description}: {first:?} {last:?}");
    };
    wait_for_overviews("all backends are up", &cluster.nodes, backends_healthy);

    let backend = cluster.backends[0].address().to_string();
    let admin = format!("http://{}", cluster.nodes[1].admin);
    let run_override = |subcommand: &str| {
        run(Command::new(binary()).args([subcommand, &backend, "--admin", &admin]), DEFAULT_TIMEOUT)
    };
    run_override("drain");
    let drained = wait_for_overviews("a drain", &cluster.nodes, |overview| {
        count(overview, "backends", "drain") == 1
    });
    assert_agreement_time("a drain", drained);
    run_override("undrain");
    assert_agreement_time(
        "an undrain",
        wait_for_overviews("an undrain", &cluster.nodes, |overview| {
            count(overview, "backends", "up") == 3
        }),
    );
    cluster.backends[2].kill();
    assert_agreement_time(
        "a dead backend",
        wait_for_overviews("a dead backend", &cluster.nodes, |overview| {
            count(overview, "backends", "down") == 1 && !backends_healthy(overview)
        }),
    );
    cluster.nodes[2].kill();
    assert_agreement_time(
        "a dead node",
        wait_for_overviews("a dead node", &cluster.nodes[..2], |overview| {
            count(overview, "nodes", "failed") == 1
        }),
    );
}

const NODE_COUNT: u8 = 10;
const RULE_COUNT: usize = 50;
const BACKENDS_PER_RULE: usize = 4;
const CONNECTIONS_PER_NODE: usize = 1000;
/// The duration of one measurement. Each state is measured twice, in alternation.
const MEASUREMENT_DURATION: Duration = Duration::from_secs(3);

/// Simulates an open dashboard, which reads both streams and reconnects them.
struct SimulatedDashboard(Vec<TcpStream>);

impl SimulatedDashboard {
    /// Opens the dashboard's two event streams, and discards their data on background threads.
    fn open(node: &Node) -> SimulatedDashboard {
        let open_stream = |path: &str| {
            let mut stream = TcpStream::connect(node.admin).unwrap();
            write!(stream, "GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", node.admin).unwrap();
            let mut reader = stream.try_clone().unwrap();
            thread::spawn(move || {
                let (mut buffer, mut read) = (vec![0; 1 << 16], 0);
                while let Ok(length @ 1..) = reader.read(&mut buffer) {
                    read += length;
                }
                read
            });
            stream
        };
        SimulatedDashboard(
            ["/api/v1/overview/stream", "/api/v1/events/stream?since=24h"].map(open_stream).into(),
        )
    }
}

impl Drop for SimulatedDashboard {
    fn drop(&mut self) {
        self.0.iter().for_each(|stream| drop(stream.shutdown(std::net::Shutdown::Both)));
    }
}

/// Returns the configuration of node number `node` (from 1), with one rule per `listen` address.
/// All backends use `port`.
fn node_config(
    node: u8,
    gossip: &[SocketAddr],
    listen: &[SocketAddr],
    backend_port: u16,
) -> String {
    let rule = |(rule_index, listen): (usize, &SocketAddr)| {
        let backends = (0..BACKENDS_PER_RULE).map(|backend_index| {
            format!("\"127.0.{}.{}:{backend_port}\"", rule_index + 1, backend_index + 1)
        });
        let backends = backends.collect::<Vec<_>>().join(", ");
        format!(
            "  - {{ name: rule-{rule_index}, listen: \"{listen}\", backends: [{backends}], rate_limit: {{ connections_per_second: 1000 }} }}\n"
        )
    };
    let rules: String = listen.iter().enumerate().map(rule).collect();
    let peers: Vec<String> = gossip.iter().map(|peer| format!("\"{peer}\"")).collect();
    format!(
        "workers: 1\nrules:\n{rules}cluster:\n  enabled: true\n  bind_addr: \"{}\"\n  peers: [{}]\n  node_name: lb-{node}\n",
        gossip[usize::from(node) - 1],
        peers.join(", ")
    )
}

/// Measures the CPU cost of viewing a large cluster, in percent of a core, for the queried node,
/// each other node and `top`.
#[test]
#[ignore = "release: only measures; set OVERVIEW_COST=1, and TIDEGATE_BIN to a release binary"]
fn measure_overview_cpu_cost() {
    if std::env::var_os("OVERVIEW_COST").is_none() {
        report_skipped("set OVERVIEW_COST=1 to measure");
        return;
    }
    let Some(_permit) = acquire_permit(&[]) else { return };
    tidegate_net::raise_descriptor_limit().unwrap();
    let ip = |node: u8| IpAddr::V4(Ipv4Addr::new(127, 0, 0, node));
    let any_ip = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let port = free_port(any_ip);
    let _backends = Backend::start(Host::local(), SocketAddr::new(any_ip, port), "b", &["--greet"]);
    let free_addr = |node| SocketAddr::new(ip(node), free_port(ip(node)));
    let gossip: Vec<_> = (1..=NODE_COUNT).map(free_addr).collect();
    let ports: Vec<u16> = (0..RULE_COUNT).map(|_| free_port(any_ip)).collect();
    let listen = |node| ports.iter().map(|port| SocketAddr::new(ip(node), *port)).collect();
    let listen: Vec<Vec<_>> = (1..=NODE_COUNT).map(listen).collect();
    let nodes: Vec<Node> = (1..=NODE_COUNT)
        .map(|node| {
            let config = node_config(node, &gossip, &listen[usize::from(node) - 1], port);
            Node::launch(Host::local(), &format!("lb-{node}"), &config)
        })
        .collect();
    let usable = |node: &Node| node.metric("tidegate_rule_backends_usable", &[]);
    let is_converged = |node: &Node| {
        node.members().len() == usize::from(NODE_COUNT)
            && usable(node) == Some((RULE_COUNT * BACKENDS_PER_RULE) as f64)
    };
    wait_until("all nodes and backends are up", 3 * DEFAULT_TIMEOUT, || {
        nodes.iter().all(is_converged).then_some(())
    });
    let connect = |listen: &[SocketAddr]| -> Vec<EchoConnection> {
        let addresses = listen.iter().cycle().take(CONNECTIONS_PER_NODE);
        addresses.map(|listen| EchoConnection::open(*listen).unwrap()).collect()
    };
    let connections: Vec<Vec<EchoConnection>> = thread::scope(|scope| {
        let handles: Vec<_> = listen
            .iter()
            .map(|node_addresses| scope.spawn(move || connect(node_addresses)))
            .collect();
        handles.into_iter().map(|node| node.join().unwrap()).collect()
    });
    report(&format!(
        "{NODE_COUNT} nodes, {} backends, {RULE_COUNT} rules, {} connections; percent of a core:",
        RULE_COUNT * BACKENDS_PER_RULE,
        connections.iter().map(Vec::len).sum::<usize>()
    ));

    let top = || {
        let mut command = Command::new(binary());
        command.args(["top", "--admin", &format!("http://{}", nodes[0].admin)]);
        Terminal::start(&mut command, 120, 40)
    };
    for viewer in ["nobody looks", "`top`", "a page", "nobody looks", "`top`", "a page"] {
        let terminal = (viewer == "`top`").then(top);
        let _page = (viewer == "a page").then(|| SimulatedDashboard::open(&nodes[0]));
        // Exclude startup cost.
        thread::sleep(Duration::from_secs(1));
        let cpu_times = || {
            let nodes = nodes.iter().map(Node::cpu_time);
            nodes.chain(terminal.iter().map(|top| cpu_time(top.child.id()))).collect::<Vec<_>>()
        };
        let (before, started_at) = (cpu_times(), Instant::now());
        // Generate some traffic so that the overview changes.
        while started_at.elapsed() < MEASUREMENT_DURATION {
            for listen in &listen {
                drop(TcpStream::connect(listen[0]).unwrap());
            }
            thread::sleep(Duration::from_millis(250));
        }
        let percent = |(after, before): (&Duration, &Duration)| {
            100.0 * (*after - *before).as_secs_f64() / started_at.elapsed().as_secs_f64()
        };
        let cpu_percent: Vec<f64> = cpu_times().iter().zip(&before).map(percent).collect();
        let others_mean =
            cpu_percent[1..nodes.len()].iter().sum::<f64>() / (nodes.len() - 1) as f64;
        let top_usage =
            cpu_percent.get(nodes.len()).map_or(String::new(), |top| format!(", `top` {top:.2}"));
        report(&format!(
            "{viewer:12}: queried node {:.2}, another {others_mean:.2}{top_usage}",
            cpu_percent[0]
        ));
    }
}
