//! The cluster overview must be the same on every node and cheap to serve.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::line::Line;
use crate::harness::node::{Node, SOON};
use crate::harness::terminal::Terminal;
use crate::harness::trio::Trio;
use crate::harness::{binary, cpu_time, free_port, report, run, turn, until};

/// Maximum time until all nodes agree.
const SAME: Duration = Duration::from_secs(2);

/// Polls every node until its overview satisfies `says`. Returns the times that the first and the
/// last node took.
#[track_caller]
fn told(what: &str, nodes: &[Node], says: impl Fn(&Value) -> bool + Sync) -> (Duration, Duration) {
    let began = Instant::now();
    let mut times: Vec<Duration> = thread::scope(|scope| {
        let one = |node| {
            let says = &says;
            scope.spawn(move || {
                until(what, SOON, || says(&Node::view(node, "overview")).then_some(()));
                began.elapsed()
            })
        };
        let asking: Vec<_> = nodes.iter().map(one).collect();
        asking.into_iter().map(|node| node.join().unwrap()).collect()
    });
    times.sort();
    (times[0], times[times.len() - 1])
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn every_node_says_the_same_within_two_seconds() {
    let Some(_turn) = turn(&[]) else { return };
    let mut trio = Trio::start(&[]);
    let count = |overview: &Value, list: &str, state: &str| {
        let rows = overview[list].as_array().into_iter().flatten();
        rows.filter(|row| row["state"] == state).count()
    };
    // Each node's rule listens on a different port, which the overview also reports.
    let well = |overview: &Value| {
        let mut problems = overview["verdict"]["problems"].as_array().into_iter().flatten();
        count(overview, "backends", "up") == 3 && problems.all(|one| one["section"] != "backends")
    };
    let seen = |what: &str, (first, last): (Duration, Duration)| {
        report(&format!(
            "{what}: told by the first node after {first:.1?}, by the last after {last:.1?}"
        ));
        assert!(last - first <= SAME, "{what}: {first:?} {last:?}");
    };
    told("all backends are up", &trio.nodes, well);

    let backend = trio.backends[0].address().to_string();
    let admin = format!("http://{}", trio.nodes[1].admin);
    let order =
        |order: &str| run(Command::new(binary()).args([order, &backend, "--admin", &admin]), SOON);
    order("drain");
    let drained =
        told("a drain", &trio.nodes, |overview| count(overview, "backends", "drain") == 1);
    seen("a drain", drained);
    order("undrain");
    seen(
        "its end",
        told("its end", &trio.nodes, |overview| count(overview, "backends", "up") == 3),
    );
    trio.backends[2].kill();
    seen(
        "a dead backend",
        told("a dead backend", &trio.nodes, |overview| {
            count(overview, "backends", "down") == 1 && !well(overview)
        }),
    );
    trio.nodes[2].kill();
    seen(
        "a dead node",
        told("a dead node", &trio.nodes[..2], |overview| count(overview, "nodes", "failed") == 1),
    );
}

const NODES: u8 = 10;
const RULES: usize = 50;
/// Backends per rule.
const BACKENDS: usize = 4;
/// Connections per node.
const CONNECTIONS: usize = 1000;
/// The duration of one measurement. Each state is measured twice, in alternation.
const MEASURED: Duration = Duration::from_secs(3);

/// Simulates an open dashboard, which reads both streams and reconnects them.
struct Page(Vec<TcpStream>);

impl Page {
    fn open(node: &Node) -> Page {
        let listen = |path: &str| {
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
        Page(["/api/v1/overview/stream", "/api/v1/events/stream?since=24h"].map(listen).into())
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.0.iter().for_each(|stream| drop(stream.shutdown(std::net::Shutdown::Both)));
    }
}

fn body(node: u8, gossip: &[SocketAddr], listen: &[SocketAddr], port: u16) -> String {
    let rule = |(at, listen): (usize, &SocketAddr)| {
        let backends = (0..BACKENDS).map(|nth| format!("\"127.0.{}.{}:{port}\"", at + 1, nth + 1));
        let backends = backends.collect::<Vec<_>>().join(", ");
        format!(
            "  - {{ name: rule-{at}, listen: \"{listen}\", backends: [{backends}], rate_limit: {{ connections_per_second: 1000 }} }}\n"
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
#[ignore = "only measures: set OVERVIEW_COST=1, and TIDEGATE_BIN to a release binary"]
fn what_the_overview_costs() {
    if std::env::var_os("OVERVIEW_COST").is_none() {
        report("SKIPPED what_the_overview_costs: set OVERVIEW_COST=1 to measure");
        return;
    }
    let Some(_turn) = turn(&[]) else { return };
    tidegate::net::raise_descriptor_limit().unwrap();
    let ip = |node: u8| IpAddr::V4(Ipv4Addr::new(127, 0, 0, node));
    let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let port = free_port(any);
    let _backends = Backend::start(Host::here(), SocketAddr::new(any, port), "b", &["--greet"]);
    let free = |node| SocketAddr::new(ip(node), free_port(ip(node)));
    let gossip: Vec<_> = (1..=NODES).map(free).collect();
    let ports: Vec<u16> = (0..RULES).map(|_| free_port(any)).collect();
    let listen = |node| ports.iter().map(|port| SocketAddr::new(ip(node), *port)).collect();
    let listen: Vec<Vec<_>> = (1..=NODES).map(listen).collect();
    let nodes: Vec<Node> = (1..=NODES)
        .map(|node| {
            let body = body(node, &gossip, &listen[usize::from(node) - 1], port);
            Node::launch(Host::here(), &format!("lb-{node}"), &body)
        })
        .collect();
    let usable = |node: &Node| node.metric("tidegate_rule_backends_usable", &[]);
    let whole = |node: &Node| {
        node.members().len() == usize::from(NODES)
            && usable(node) == Some((RULES * BACKENDS) as f64)
    };
    until("all is up", 3 * SOON, || nodes.iter().all(whole).then_some(()));
    let connect = |listen: &[SocketAddr]| -> Vec<Line> {
        let all = listen.iter().cycle().take(CONNECTIONS);
        all.map(|listen| Line::open(*listen).unwrap()).collect()
    };
    let crowd: Vec<Vec<Line>> = thread::scope(|scope| {
        let each: Vec<_> = listen.iter().map(|of| scope.spawn(move || connect(of))).collect();
        each.into_iter().map(|node| node.join().unwrap()).collect()
    });
    report(&format!(
        "{NODES} nodes, {} backends, {RULES} rules, {} connections; percent of a core:",
        RULES * BACKENDS,
        crowd.iter().map(Vec::len).sum::<usize>()
    ));

    let top = || {
        let mut command = Command::new(binary());
        command.args(["top", "--admin", &format!("http://{}", nodes[0].admin)]);
        Terminal::start(&mut command, 120, 40)
    };
    for what in ["nobody looks", "`top`", "a page", "nobody looks", "`top`", "a page"] {
        let terminal = (what == "`top`").then(top);
        let _page = (what == "a page").then(|| Page::open(&nodes[0]));
        // Exclude startup cost.
        thread::sleep(Duration::from_secs(1));
        let used = || {
            let nodes = nodes.iter().map(Node::cpu_time);
            nodes.chain(terminal.iter().map(|top| cpu_time(top.child.id()))).collect::<Vec<_>>()
        };
        let (before, began) = (used(), Instant::now());
        // Generate some traffic so that the overview changes.
        while began.elapsed() < MEASURED {
            for listen in &listen {
                drop(TcpStream::connect(listen[0]).unwrap());
            }
            thread::sleep(Duration::from_millis(250));
        }
        let percent = |(after, before): (&Duration, &Duration)| {
            100.0 * (*after - *before).as_secs_f64() / began.elapsed().as_secs_f64()
        };
        let all: Vec<f64> = used().iter().zip(&before).map(percent).collect();
        let others = all[1..nodes.len()].iter().sum::<f64>() / (nodes.len() - 1) as f64;
        let own = all.get(nodes.len()).map_or(String::new(), |top| format!(", `top` {top:.2}"));
        report(&format!("{what:12}: asked node {:.2}, another {others:.2}{own}", all[0]));
    }
}
