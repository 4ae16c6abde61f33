//! `tidegate demo`: runs three nodes and three backends on loopback in one process, and prints
//! commands to try. It needs no files and no other software.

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
/// Cluster-wide limit of the `limited` rule, in connections per second.
const LIMIT: u32 = 5;
/// Cluster-wide limit of the `routed` rule, in requests per [`WINDOW`] seconds.
const REQUESTS: usize = 10;
const WINDOW: u32 = 10;

/// The ports that every node uses. Each node has its own loopback address, like three separate
/// hosts, so that the configurations match.
struct Ports {
    /// A TCP rule without a limit.
    web: u16,
    /// A TCP rule with a rate limit.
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
    // Best effort: the default limit is enough for the demo.
    let _ = raise_descriptor_limit();
    match control_runtime() {
        Ok(runtime) => runtime.block_on(run()),
        Err(error) => print_failure(&format_args!("cannot start the control runtime: {error}")),
    }
}

async fn run() -> ExitCode {
    let mut stop = match StopSignals::new() {
        Ok(stop) => stop,
        Err(error) => {
            return print_failure(&format_args!("cannot install signal handlers: {error}"));
        }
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
            tokio::spawn(drain_on_leave(Arc::clone(&node)));
            nodes.push(node);
        }
        Ok::<_, Box<dyn std::error::Error>>((nodes, ports))
    };
    let (nodes, ports) = tokio::select! {
        started = started => match started {
            Ok(started) => started,
            Err(error) => return print_failure(&error),
        },
        // Nothing has been printed yet, so there are no clients to drain.
        _ = stop.received() => return ExitCode::SUCCESS,
    };
    // The demo keeps running even if stdout is closed.
    let _ = std::io::stdout().write_all(guide(&ports).as_bytes());

    stop.received().await;
    let ends: Vec<_> =
        nodes.into_iter().map(|node| tokio::spawn(async move { node.drain().await })).collect();
    let drained = async {
        for end in ends {
            // A panic has already been printed to stderr.
            let _ = end.await;
        }
    };
    tokio::select! {
        () = drained => {}
        // A second signal skips the drain.
        _ = stop.received() => {}
    }
    drop(end);
    ExitCode::SUCCESS
}

/// Shuts down one node on `tidegate leave`, while the others keep running.
async fn drain_on_leave(node: Arc<Node>) {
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

/// Picks the default ports, or free ones if they are in use.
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

/// The configuration file of node `at`.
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
    // Send more than two windows' worth, because a window may end during the loop.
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
