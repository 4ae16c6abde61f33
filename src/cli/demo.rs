//! `tidegate demo`: three whole nodes and three backends on loopback in one process, and what to
//! try with them. No file, no Docker, nothing else installed.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use super::backend_server::{Backend, Mode};
use crate::base::{DrainWatch, drain_signal};
use crate::config::{self, LogFormat, LogPlan};
use crate::net::raise_descriptor_limit;
use crate::node::{Node, StopSignals, control_runtime, logging, print_failure};

const NODES: usize = 3;
const BACKENDS: usize = 3;
/// Connections per second that the limited rule admits over all nodes.
const LIMIT: u32 = 5;
/// Requests in [`WINDOW`] seconds that the rule with routes admits over all nodes.
const REQUESTS: usize = 10;
const WINDOW: u32 = 10;

/// Ports that every demo node uses, each on a loopback address of its own: as three hosts would,
/// so that their configurations are alike.
struct Ports {
    /// Balanced, not limited.
    web: u16,
    /// Balanced and limited.
    limited: u16,
    /// HTTP, with routes by path.
    routed: u16,
    admin: u16,
    gossip: u16,
}

/// Node `at`'s address: 127.0.0.1, 127.0.0.2, …
fn host(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, at as u8 + 1)
}

/// Runs until Ctrl-C or SIGTERM. Exit codes: 0, or 1 when something could not be started.
pub(super) fn demo() -> ExitCode {
    let _log = logging::init(&LogPlan { level: "warn".into(), format: LogFormat::Text });
    // The demo shares its descriptors with its backends; what it gets is enough to try it.
    let _ = raise_descriptor_limit();
    match control_runtime() {
        Ok(runtime) => runtime.block_on(run()),
        Err(error) => print_failure(&format_args!("cannot start the control runtime: {error}")),
    }
}

async fn run() -> ExitCode {
    let mut stop = match StopSignals::new() {
        Ok(stop) => stop,
        Err(error) => return print_failure(&format_args!("cannot install signal handlers: {error}")),
    };
    let (end, drain) = drain_signal();
    let started = async {
        let backends = start_backends(&drain).await?;
        let ports = pick_ports()?;
        let mut nodes: Vec<Arc<Node>> = Vec::new();
        for at in 0..NODES {
            let text = configuration(at, &ports, &backends);
            let plan = config::parse(&text, "demo.yaml", Path::new(""))?.plan;
            let node = Node::start(plan).await?;
            tokio::spawn(leave_when_asked(Arc::clone(&node)));
            nodes.push(node);
        }
        Ok::<_, Box<dyn std::error::Error>>((nodes, ports))
    };
    let (nodes, ports) = tokio::select! {
        started = started => match started {
            Ok(started) => started,
            Err(error) => return print_failure(&error),
        },
        // Nobody was told of anything yet.
        _ = stop.received() => return ExitCode::SUCCESS,
    };
    // Fails only when stdout is closed; the demo runs all the same.
    let _ = std::io::stdout().write_all(guide(&ports).as_bytes());

    stop.received().await;
    let ends: Vec<_> =
        nodes.into_iter().map(|node| tokio::spawn(async move { node.drain().await })).collect();
    let drained = async {
        for end in ends {
            // A panic is on stderr already.
            let _ = end.await;
        }
    };
    tokio::select! {
        () = drained => {}
        // Whoever asks twice does not want to wait.
        _ = stop.received() => {}
    }
    drop(end);
    ExitCode::SUCCESS
}

/// Drains one node after `tidegate leave`; the others go on.
async fn leave_when_asked(node: Arc<Node>) {
    node.leave_requested().await;
    node.drain().await;
}

async fn start_backends(drain: &DrainWatch) -> std::io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for at in 1..=BACKENDS {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        addresses.push(listener.local_addr()?);
        let backend = Backend::quiet(format!("backend{at}"), Mode::Http);
        tokio::spawn(backend.serve(listener, drain.clone()));
    }
    Ok(addresses)
}

/// The usual ports, or others where something listens already.
fn pick_ports() -> std::io::Result<Ports> {
    Ok(Ports {
        web: pick(8080, |address| TcpListener::bind(address)?.local_addr())?,
        limited: pick(8081, |address| TcpListener::bind(address)?.local_addr())?,
        routed: pick(8082, |address| TcpListener::bind(address)?.local_addr())?,
        admin: pick(9900, |address| TcpListener::bind(address)?.local_addr())?,
        gossip: pick(9090, |address| UdpSocket::bind(address)?.local_addr())?,
    })
}

/// A port that is free on every node's address: `preferred`, or whatever the system offers.
fn pick(
    preferred: u16,
    bind: impl Fn(SocketAddr) -> std::io::Result<SocketAddr>,
) -> std::io::Result<u16> {
    let on = |at: usize, port: u16| SocketAddr::from((host(at), port));
    let free = |port: u16| (0..NODES).try_for_each(|at| bind(on(at, port)).map(drop));
    if free(preferred).is_ok() {
        return Ok(preferred);
    }
    let mut last = bind(on(0, 0))?.port();
    for _ in 0..16 {
        if free(last).is_ok() {
            break;
        }
        last = bind(on(0, 0))?.port();
    }
    Ok(last)
}

/// The file that node `at` would have been started with.
fn configuration(at: usize, ports: &Ports, backends: &[SocketAddr]) -> String {
    let quoted = |all: &mut dyn Iterator<Item = SocketAddr>| {
        all.map(|address| format!("\"{address}\"")).collect::<Vec<_>>().join(", ")
    };
    let others = (0..NODES).filter(|other| *other != at);
    let peers = quoted(&mut others.map(|other| (host(other), ports.gossip).into()));
    let (first, rest) = backends.split_at(1);
    let [first, rest, backends] =
        [first, rest, backends].map(|all| quoted(&mut all.iter().copied()));
    format!(
        r#"workers: 1
shutdown_timeout: 1s
admin: {{ listen: "{host}:{admin}" }}
rules:
  - name: web
    listen: "{host}:{web}"
    backends: [{backends}]
    health_check: {{ type: http, path: /healthz, interval: 1s }}
  - name: limited
    listen: "{host}:{limited}"
    backends: [{backends}]
    rate_limit: {{ connections_per_second: {LIMIT}, burst: {LIMIT} }}
  - name: routed
    listen: "{host}:{routed}"
    protocol: http
    rate_limit: {{ type: fixed_window, limit: {REQUESTS}, window: {WINDOW}s }}
    routes:
      - name: a
        match: {{ path_prefix: /apiA }}
        backends: [{first}]
      - name: b
        match: {{ path_prefix: /apiB }}
        strip_prefix: /apiB
        backends: [{rest}]
cluster:
  enabled: true
  node_name: n{name}
  bind_addr: "{host}:{gossip}"
  peers: [{peers}]
"#,
        host = host(at),
        admin = ports.admin,
        web = ports.web,
        limited = ports.limited,
        routed = ports.routed,
        gossip = ports.gossip,
        name = at + 1,
    )
}

fn guide(ports: &Ports) -> String {
    let Ports { web, limited, routed, admin, gossip } = ports;
    let program = std::env::args().next().unwrap_or_else(|| "tidegate".into());
    let mut text = String::from(
        "tidegate demo: three nodes and three backends in one process. Press Ctrl-C to \
         stop.\n\n",
    );
    for at in 0..NODES {
        let (name, host) = (at + 1, host(at));
        let _ = writeln!(
            text,
            "  n{name}: web {host}:{web}   limited {host}:{limited}   routed {host}:{routed}   \
             admin http://{host}:{admin}   gossip {host}:{gossip}"
        );
    }
    let everywhere = |port: &u16, path: &str| {
        let all: Vec<String> = (0..NODES).map(|at| format!("{}:{port}{path}", host(at))).collect();
        all.join(" ")
    };
    let (all_limited, all_routed) = (everywhere(limited, ""), everywhere(routed, "/apiA"));
    // More than two windows admit: one may end while they are asked.
    let rounds: Vec<String> = (0..=2 * REQUESTS / NODES).map(|i| (i + 1).to_string()).collect();
    let rounds = rounds.join(" ");
    let (first, second, last) = (host(0), host(1), host(NODES - 1));
    let _ = write!(
        text,
        "
Try these commands in another terminal:

  Send a request to each node; every node balances across all backends
    curl http://{first}:{web} http://{second}:{web} http://{last}:{web}

  Exceed the cluster-wide limit of {LIMIT} connections per second; the excess is rejected
    (for i in 1 2 3 4 5 6; do for a in {all_limited}; do {{ curl -s http://$a || echo refused by $a; }} & done; done; wait)

  Route by path: /apiA goes to backend1, and /apiB goes to the others with the prefix stripped
    curl http://{first}:{routed}/apiA/users http://{first}:{routed}/apiB/users

  Exceed the cluster-wide limit of {REQUESTS} requests per {WINDOW} seconds; the excess gets 429 with Retry-After
    for i in {rounds}; do for a in {all_routed}; do curl -s -o /dev/null -w '%{{http_code}} ' http://$a; done; done; echo
    curl -i http://{second}:{routed}/apiA

  Show requests, errors and latency per route
    {program} rules --admin http://{first}:{admin}

  List the cluster members as n1 sees them
    {program} members --admin http://{first}:{admin}

  Show backend health votes, rate limits and node status
    {program} backends --admin http://{second}:{admin}
    {program} limits --admin http://{first}:{admin}
    {program} status --admin http://{first}:{admin}

  Stop one node; the others notice within a second and keep serving
    {program} leave --admin http://{last}:{admin}

  Monitor the cluster in the terminal, in a browser or with Prometheus
    {program} top --admin http://{first}:{admin}
    http://{first}:{admin}/
    curl http://{first}:{admin}/metrics
",
    );
    text
}
