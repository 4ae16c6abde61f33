//! Tests at scale: listing and closing thousands of connections while others are served, and
//! reporting the maximum number of rate-limited clients and events.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, generated_authorization};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{Requirement, acquire_permit, binary, free_port, report, run, wait_until};

/// Each connection takes two file descriptors, and some hosts allow only 20,000.
const CONNECTION_COUNT: usize = 8_000;
const BATCH_SIZE: usize = 500;

/// Measures round trips until `stopped` is set. Returns the median and the maximum.
fn measure_round_trips(
    connection: &mut EchoConnection,
    stopped: &AtomicBool,
) -> (Duration, Duration) {
    let mut times = Vec::new();
    while !stopped.load(Ordering::Relaxed) {
        let started_at = Instant::now();
        connection.check_alive().unwrap();
        times.push(started_at.elapsed());
    }
    times.sort();
    (times[times.len() / 2], times[times.len() - 1])
}

#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn lists_and_kills_thousands_of_connections_while_serving() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    tidegate_net::raise_descriptor_limit().unwrap();
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let (backend, web) = (Backend::echo("b"), SocketAddr::new(ip, free_port(ip)));
    let rule = |name: &str, listen| {
        let backend = backend.address();
        format!(
            "  - {{ name: {name}, listen: \"{listen}\", backends: [\"{backend}\"], connect_timeout: 30s }}\n"
        )
    };
    let other = SocketAddr::new(ip, free_port(ip));
    let rules = format!("workers: 1\nrules:\n{}{}", rule("web", web), rule("other", other));
    let node = Node::start(Host::local(), "n", &rules);
    let mut connection = EchoConnection::open(other).unwrap();
    let list = || node.api_view("connections?limit=10");
    let mut idle_connections = Vec::new();
    // One burst could overflow the accept queue of a busy node, which loses silent connections.
    while idle_connections.len() < CONNECTION_COUNT {
        idle_connections.extend((0..BATCH_SIZE).map(|_| TcpStream::connect(web).unwrap()));
        wait_until("all are connected", DEFAULT_TIMEOUT, || {
            (list()["total"] == idle_connections.len() + 1).then_some(())
        });
    }

    let admin = format!("http://{}", node.admin);
    let (baseline_done, listing_done) = (AtomicBool::new(false), AtomicBool::new(false));
    thread::scope(|scope| {
        let stop = || {
            thread::sleep(Duration::from_secs(1));
            baseline_done.store(true, Ordering::Relaxed);
        };
        scope.spawn(stop);
        let (median, max) = measure_round_trips(&mut connection, &baseline_done);
        println!("round trip: median {median:?}, at most {max:?}, without listing");
        let lister = scope.spawn(|| {
            let mut times = Vec::new();
            for _ in 0..20 {
                let started_at = Instant::now();
                // A listing omits the connections that a stalled worker has not reported in time.
                let (listing, _) = wait_until("the worker reports", DEFAULT_TIMEOUT, || {
                    Some(list()).filter(|listing| listing["total"].as_u64() > Some(10))
                });
                times.push(started_at.elapsed());
                // All connections are counted, but the response size stays bounded.
                assert_eq!(
                    listing["total"].as_u64().unwrap() + listing["unasked"].as_u64().unwrap(),
                    8001
                );
                assert_eq!(listing["connections"].as_array().unwrap().len(), 10);
                assert_eq!(listing["more"], true);
            }
            listing_done.store(true, Ordering::Relaxed);
            times.sort();
            println!(
                "{CONNECTION_COUNT} connections are listed within {:?}, at most {:?}",
                times[10], times[19]
            );
        });
        let (median, max) = measure_round_trips(&mut connection, &listing_done);
        println!("round trip: median {median:?}, at most {max:?}, while listing");
        lister.join().unwrap();
    });

    let mut kill = Command::new(binary());
    kill.args(["connections", "kill", "--rule", "web", "--admin", &admin]);
    let killed_count = || node.metric("tidegate_sessions_total", &["reason=\"kill_cut\""]);
    wait_until("all idle connections are closed", DEFAULT_TIMEOUT, || {
        // Repeat for connections whose worker was too busy.
        run(&mut kill, DEFAULT_TIMEOUT);
        (killed_count()? == CONNECTION_COUNT as f64).then_some(())
    });
    wait_until("one connection is left", DEFAULT_TIMEOUT, || (list()["total"] == 1).then_some(()));
    connection.check_alive().unwrap();
    drop(idle_connections);
}

/// The number of client names that a node keeps per limit.
const MAX_NAMED_CLIENTS: u8 = 128;
/// The number of events per node in a response.
const MAX_EVENTS: u16 = 1024;

/// Connects from `client` and waits for the outcome.
fn connect_from(client: [u8; 4], target: SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((client, 0)).into()).unwrap();
    socket.connect(&target.into()).unwrap();
    socket.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    // A rejected connection is reset.
    let _ = socket.shutdown(Shutdown::Write);
    let _ = TcpStream::from(socket).read_to_end(&mut Vec::new());
}

/// Bans `client`, or lifts the ban.
fn post_ban_request(node: &Node, path: &str, client: [u8; 4]) {
    let body = format!("{{\"client\": \"{}\"}}", Ipv4Addr::from(client));
    let authorization = generated_authorization(node.admin).unwrap();
    let mut stream = TcpStream::connect(node.admin).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         {authorization}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn one_node_reports_limited_clients_and_events_of_all_nodes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let cluster = TestCluster::start(&["rate_limit: { limit: 1, window: 1h, scope: node }"]);
    let targets: Vec<(u8, SocketAddr)> = (0..).zip(cluster.web.iter().copied()).collect();
    thread::scope(|scope| {
        for &(node_index, web) in &targets {
            // Each node has a disjoint set of clients.
            scope.spawn(move || {
                (0..MAX_NAMED_CLIENTS)
                    .for_each(|n| (0..2).for_each(|_| connect_from([127, 1, node_index, n], web)));
            });
            let node = &cluster.nodes[usize::from(node_index)];
            scope.spawn(move || {
                for n in 0..MAX_EVENTS / 2 {
                    let client = [10, node_index, 0, n as u8 % 16];
                    post_ban_request(node, "bans", client);
                    post_ban_request(node, "bans/lift", client);
                }
            });
        }
    });
    let time_command = |arguments: &[&str]| {
        let admin = format!("http://{}", cluster.nodes[0].admin);
        let mut times: Vec<_> = (0..10)
            .map(|_| {
                let started_at = Instant::now();
                run(
                    Command::new(binary()).args(arguments).args(["--admin", &admin]),
                    DEFAULT_TIMEOUT,
                );
                started_at.elapsed()
            })
            .collect();
        times.sort();
        report(&format!(
            "`tidegate {}` takes {:.1?}, at most {:.1?}",
            arguments.join(" "),
            times[5],
            times[9]
        ));
    };
    let limited_clients = || cluster.nodes[0].api_view("limits/clients?nodes=all&limit=1000");
    let expected_clients = 3 * usize::from(MAX_NAMED_CLIENTS);
    wait_until("all limited clients are listed", DEFAULT_TIMEOUT, || {
        (limited_clients()["clients"].as_array()?.len() == expected_clients).then_some(())
    });
    wait_until("the events of all nodes are listed", DEFAULT_TIMEOUT, || {
        let events = cluster.nodes[0].api_view("events");
        (events["events"].as_array()?.len() >= 3 * usize::from(MAX_EVENTS) - 100).then_some(())
    });
    time_command(&["status"]);
    time_command(&["limits", "--clients", "--top", "1000"]);
    time_command(&["events"]);
}
