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
use crate::harness::host::Host;
use crate::harness::line::Line;
use crate::harness::node::{Node, SOON};
use crate::harness::trio::Trio;
use crate::harness::{binary, free_port, report, run, turn, until};

/// Each connection takes two file descriptors, and some hosts allow only 20,000.
const MANY: usize = 8_000;

/// Measures round trips on `line` until `over` is set. Returns the median and the maximum.
fn ask_on(line: &mut Line, over: &AtomicBool) -> (Duration, Duration) {
    let mut times = Vec::new();
    while !over.load(Ordering::Relaxed) {
        let began = Instant::now();
        line.lives().unwrap();
        times.push(began.elapsed());
    }
    times.sort();
    (times[times.len() / 2], times[times.len() - 1])
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn thousands_of_connections_are_listed_and_ended_while_others_are_served() {
    let Some(_turn) = turn(&[]) else { return };
    tidegate::net::raise_descriptor_limit().unwrap();
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let (backend, web) = (Backend::echo("b"), SocketAddr::new(ip, free_port(ip)));
    let rule = |name: &str, at| {
        let backend = backend.address();
        format!("  - {{ name: {name}, listen: \"{at}\", backends: [\"{backend}\"] }}\n")
    };
    let other = SocketAddr::new(ip, free_port(ip));
    let rules = format!("workers: 1\nrules:\n{}{}", rule("web", web), rule("other", other));
    let node = Node::start(Host::here(), "n", &rules);
    let crowd: Vec<TcpStream> = (0..MANY).map(|_| TcpStream::connect(web).unwrap()).collect();
    let mut line = Line::open(other).unwrap();
    let list = || node.view("connections?limit=10");
    until("all are connected", SOON, || (list()["total"] == MANY + 1).then_some(()));

    let admin = format!("http://{}", node.admin);
    let (none, over) = (AtomicBool::new(false), AtomicBool::new(false));
    thread::scope(|scope| {
        let stop = || {
            thread::sleep(Duration::from_secs(1));
            none.store(true, Ordering::Relaxed);
        };
        scope.spawn(stop);
        let (half, all) = ask_on(&mut line, &none);
        println!("a line comes back within {half:?}, at most {all:?}, while nobody asks");
        let asking = scope.spawn(|| {
            let mut times = Vec::new();
            for _ in 0..20 {
                let began = Instant::now();
                let found = list();
                times.push(began.elapsed());
                // All connections are counted, but the response size stays bounded.
                assert_eq!(
                    found["total"].as_u64().unwrap() + found["unasked"].as_u64().unwrap(),
                    8001
                );
                assert_eq!(found["connections"].as_array().unwrap().len(), 10);
                assert_eq!(found["more"], true);
            }
            over.store(true, Ordering::Relaxed);
            times.sort();
            println!(
                "{MANY} connections are listed within {:?}, at most {:?}",
                times[10], times[19]
            );
        });
        let (half, all) = ask_on(&mut line, &over);
        println!("a line comes back within {half:?}, at most {all:?}, meanwhile");
        asking.join().unwrap();
    });

    let mut kill = Command::new(binary());
    kill.args(["connections", "kill", "--rule", "web", "--admin", &admin]);
    let ended = || node.metric("tidegate_sessions_total", &["reason=\"kill_cut\""]);
    until("the crowd is ended", SOON, || {
        // Repeat for connections whose worker was too busy.
        run(&mut kill, SOON);
        (ended()? == MANY as f64).then_some(())
    });
    assert_eq!(list()["total"], 1);
    line.lives().unwrap();
    drop(crowd);
}

/// The number of client names that a node keeps per limit, and of events per node in a response.
const NAMED: u8 = 128;
const EVENTS: u16 = 1024;

/// Connects from `client` and waits for the outcome.
fn come(client: [u8; 4], to: SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((client, 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    // A rejected connection is reset.
    let _ = socket.shutdown(Shutdown::Write);
    let _ = TcpStream::from(socket).read_to_end(&mut Vec::new());
}

/// Bans `client`, or lifts the ban.
fn order(node: &Node, path: &str, client: [u8; 4]) {
    let body = format!("{{\"client\": \"{}\"}}", Ipv4Addr::from(client));
    let mut stream = TcpStream::connect(node.admin).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn a_crowd_that_is_limited_and_banned_at_every_node_is_told_of_by_any() {
    let Some(_turn) = turn(&[]) else { return };
    let trio = Trio::start(&["rate_limit: { limit: 1, window: 1h, scope: node }"]);
    let all: Vec<(u8, SocketAddr)> = (0..).zip(trio.web.iter().copied()).collect();
    thread::scope(|scope| {
        for &(at, web) in &all {
            // Each node has a disjoint set of clients.
            scope.spawn(move || {
                (0..NAMED).for_each(|n| (0..2).for_each(|_| come([127, 1, at, n], web)));
            });
            let node = &trio.nodes[usize::from(at)];
            scope.spawn(move || {
                for n in 0..EVENTS / 2 {
                    let client = [10, at, 0, n as u8 % 16];
                    order(node, "bans", client);
                    order(node, "bans/lift", client);
                }
            });
        }
    });
    let command = |arguments: &[&str]| {
        let admin = format!("http://{}", trio.nodes[0].admin);
        let mut times: Vec<_> = (0..10)
            .map(|_| {
                let began = Instant::now();
                run(Command::new(binary()).args(arguments).args(["--admin", &admin]), SOON);
                began.elapsed()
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
    let limited = || trio.nodes[0].view("limits/clients?nodes=all&limit=1000");
    let named = 3 * usize::from(NAMED);
    until("all are named", SOON, || {
        (limited()["clients"].as_array()?.len() == named).then_some(())
    });
    until("all is told", SOON, || {
        let events = trio.nodes[0].view("events");
        (events["events"].as_array()?.len() >= 3 * usize::from(EVENTS) - 100).then_some(())
    });
    command(&["status"]);
    command(&["limits", "--clients", "--top", "1000"]);
    command(&["events"]);
}
