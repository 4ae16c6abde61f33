//! `tidegate demo`: runs three nodes and three backends on loopback in one process, and prints
//! commands to try. It needs no configuration and no other software.

mod guide;
mod traffic;

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use tidegate_admin::Client;
use tidegate_base::common::{DrainWatch, drain_signal, hex};
use tidegate_config::{LogFormat, LogPlan};
use tidegate_net::raise_descriptor_limit;
use tidegate_node::lifecycle::logging;
use tidegate_node::{Node, StopSignals, control_runtime, print_failure};
use tokio::task::JoinSet;

use super::backend_server::{Backend, Mode};

const NODE_COUNT: usize = 3;
const BACKEND_COUNT: usize = 3;
/// Cluster-wide limit of the `limited` rule, in connections per second.
const CONNECTION_RATE_LIMIT: u32 = 5;
/// Cluster-wide limit of the `routed` rule, in requests per [`WINDOW_SECS`] seconds.
const REQUEST_LIMIT: usize = 10;
const WINDOW_SECS: u32 = 10;

/// The options of `tidegate demo`.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Print the commands for all features, instead of one screen.
    #[arg(long)]
    all: bool,
}

/// The ports that every node uses. Each node has its own loopback address, like three separate
/// hosts, so that the configurations match.
struct Ports {
    /// A TCP rule without a limit.
    web: u16,
    /// A TCP rule with a rate limit.
    limited: u16,
    /// HTTP, with routes by path.
    routed: u16,
    /// HTTP, with a cache.
    cached: u16,
    /// HTTP, with a learned limit and a fair queue.
    busy: u16,
    /// HTTP, for the sample traffic. Its separate pool leaves the results of the commands unchanged.
    sample: u16,
    admin: u16,
    gossip: u16,
    /// The connections between the nodes' caches.
    cache_peers: u16,
}

/// Returns the address of the node at `index`: 127.0.0.1, 127.0.0.2, …
fn node_ip(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, index as u8 + 1)
}

/// Runs until Ctrl-C or SIGTERM. Exit codes: 0, or 1 when something could not be started.
pub(crate) fn demo(args: &DemoArgs) -> ExitCode {
    let _log = logging::init(&LogPlan { level: "warn".into(), format: LogFormat::Text });
    // Best effort: the default limit is enough for the demo.
    let _ = raise_descriptor_limit();
    match control_runtime() {
        Ok(runtime) => runtime.block_on(run(args)),
        Err(error) => print_failure(&format_args!("cannot start the control runtime: {error}")),
    }
}

/// Starts the demo backends and nodes, prints the usage guide, and drains the nodes on a
/// signal.
async fn run(args: &DemoArgs) -> ExitCode {
    let mut stop = match StopSignals::new() {
        Ok(stop) => stop,
        Err(error) => {
            return print_failure(&format_args!("cannot install signal handlers: {error}"));
        }
    };
    let (backend_drain_signal, drain) = drain_signal();
    let started = async {
        let backends = start_backends(&drain).await?;
        let ports = pick_ports()?;
        let secret = hex(&rand::random::<[u8; 32]>());
        let mut nodes: Vec<Arc<Node>> = Vec::new();
        for index in 0..NODE_COUNT {
            let text = node_config(index, &ports, &backends, &secret);
            let plan = tidegate_config::parse(&text, "demo.yaml", Path::new(""))?.plan;
            let node = Node::start(plan).await?;
            tokio::spawn(drain_on_leave(Arc::clone(&node)));
            nodes.push(node);
        }
        let admin = format!("http://{}:{}", node_ip(0), ports.admin).parse()?;
        let dashboard = Client::new(admin, None).sign_in_link().await?;
        Ok::<_, Box<dyn std::error::Error>>((nodes, ports, dashboard))
    };
    let (nodes, ports, dashboard) = tokio::select! {
        started = started => match started {
            Ok(started) => started,
            Err(error) => return print_failure(&error),
        },
        // Nothing has been printed yet, so there are no clients to drain.
        _ = stop.recv() => return ExitCode::SUCCESS,
    };
    let mut clients = JoinSet::new();
    for index in 0..NODE_COUNT {
        clients.spawn(traffic::send_requests((node_ip(index), ports.sample).into()));
    }
    let program = std::env::args().next().unwrap_or_else(|| "tidegate".into());
    let guide = if args.all {
        guide::complete(&program, &ports, &dashboard)
    } else {
        guide::short(&program, &ports, &dashboard)
    };
    // The demo keeps running even if stdout is closed.
    let _ = std::io::stdout().write_all(guide.as_bytes());

    stop.recv().await;
    clients.shutdown().await;
    let drain_tasks: Vec<_> =
        nodes.into_iter().map(|node| tokio::spawn(async move { node.drain().await })).collect();
    let drained = async {
        for task in drain_tasks {
            // A panic has already been printed to stderr.
            let _ = task.await;
        }
    };
    tokio::select! {
        () = drained => {}
        // A second signal skips the drain.
        _ = stop.recv() => {}
    }
    drop(backend_drain_signal);
    ExitCode::SUCCESS
}

/// Shuts down one node on `tidegate leave`, while the others keep running.
async fn drain_on_leave(node: Arc<Node>) {
    node.leave_requested().await;
    node.drain().await;
}

async fn start_backends(drain: &DrainWatch) -> std::io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for index in 1..=BACKEND_COUNT {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        addresses.push(listener.local_addr()?);
        let backend = Backend::quiet(format!("backend{index}"), Mode::Http);
        tokio::spawn(backend.serve(listener, drain.clone()));
    }
    Ok(addresses)
}

/// Picks the default ports, or free ones if they are in use.
fn pick_ports() -> std::io::Result<Ports> {
    Ok(Ports {
        web: pick_port(8080, |address| TcpListener::bind(address)?.local_addr())?,
        limited: pick_port(8081, |address| TcpListener::bind(address)?.local_addr())?,
        routed: pick_port(8082, |address| TcpListener::bind(address)?.local_addr())?,
        cached: pick_port(8083, |address| TcpListener::bind(address)?.local_addr())?,
        busy: pick_port(8084, |address| TcpListener::bind(address)?.local_addr())?,
        sample: pick_port(8085, |address| TcpListener::bind(address)?.local_addr())?,
        admin: pick_port(9900, |address| TcpListener::bind(address)?.local_addr())?,
        gossip: pick_port(9090, bind_cluster_port)?,
        cache_peers: pick_port(9091, |address| TcpListener::bind(address)?.local_addr())?,
    })
}

/// Tests that `address` is free for both UDP and TCP, which the cluster uses on the same port.
/// Returns the bound TCP address, and closes both sockets.
fn bind_cluster_port(address: SocketAddr) -> std::io::Result<SocketAddr> {
    UdpSocket::bind(address)?;
    TcpListener::bind(address)?.local_addr()
}

/// Returns `preferred` if `bind` succeeds with it on every node's address, and otherwise tries
/// ports that the kernel assigns. After 16 failures it returns an unchecked port, and the node
/// reports any conflict at startup.
fn pick_port(
    preferred: u16,
    bind: impl Fn(SocketAddr) -> std::io::Result<SocketAddr>,
) -> std::io::Result<u16> {
    let address_of = |index: usize, port: u16| SocketAddr::from((node_ip(index), port));
    let try_bind_all =
        |port: u16| (0..NODE_COUNT).try_for_each(|index| bind(address_of(index, port)).map(drop));
    if try_bind_all(preferred).is_ok() {
        return Ok(preferred);
    }
    let mut candidate = bind(address_of(0, 0))?.port();
    for _ in 0..16 {
        if try_bind_all(candidate).is_ok() {
            break;
        }
        candidate = bind(address_of(0, 0))?.port();
    }
    Ok(candidate)
}

/// Returns the configuration file of the node at `index`.
fn node_config(index: usize, ports: &Ports, backends: &[SocketAddr], secret: &str) -> String {
    let quoted = |addresses: &mut dyn Iterator<Item = SocketAddr>| {
        addresses.map(|address| format!("\"{address}\"")).collect::<Vec<_>>().join(", ")
    };
    let others = (0..NODE_COUNT).filter(|other| *other != index);
    let peers = quoted(&mut others.map(|other| (node_ip(other), ports.gossip).into()));
    let (first, rest) = backends.split_at(1);
    let named = backends
        .iter()
        .zip(1..)
        .map(|(address, number)| format!("{{ name: backend{number}, address: \"{address}\" }}"));
    let backends = named.collect::<Vec<_>>().join(", ");
    let [first, rest] = [first, rest].map(|addresses| quoted(&mut addresses.iter().copied()));
    format!(
        r#"workers: 1
shutdown_timeout: 1s
admin: {{ listen: "{host}:{admin}" }}
upstreams:
  - name: app
    backends: [{backends}]
    health_check: {{ type: http, path: /healthz, interval: 1s }}
rules:
  - name: web
    listen: "{host}:{web}"
    upstream: app
  - name: limited
    listen: "{host}:{limited}"
    upstream: app
    rate_limit: {{ connections_per_second: {CONNECTION_RATE_LIMIT}, burst: {CONNECTION_RATE_LIMIT} }}
  - name: routed
    listen: "{host}:{routed}"
    protocol: http
    rate_limit: {{ type: fixed_window, limit: {REQUEST_LIMIT}, window: {WINDOW_SECS}s }}
    routes:
      - name: a
        match: {{ path_prefix: /apiA }}
        backends: [{first}]
      - name: b
        match: {{ path_prefix: /apiB }}
        strip_prefix: /apiB
        backends: [{rest}]
  - name: cached
    listen: "{host}:{cached}"
    protocol: http
    cache: {{ max_size: 16MiB, scope: cluster }}
    routes:
      - name: pages
        upstream: app
  - name: busy
    listen: "{host}:{busy}"
    protocol: http
    backends: [{first}]
    backend_connection_limit: auto
    fair_by: "header:User-Agent"
  - name: sample
    listen: "{host}:{sample}"
    protocol: http
    backends: [{backends}]
cluster:
  enabled: true
  node_name: n{name}
  bind_addr: "{host}:{gossip}"
  peers: [{peers}]
  cache_addr: "{host}:{cache_peers}"
  secret: "{secret}"
"#,
        host = node_ip(index),
        admin = ports.admin,
        web = ports.web,
        limited = ports.limited,
        routed = ports.routed,
        cached = ports.cached,
        busy = ports.busy,
        sample = ports.sample,
        gossip = ports.gossip,
        cache_peers = ports.cache_peers,
        name = index + 1,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_guide_fits_one_screen() {
        let link = format!("http://127.0.0.1:9900/#sign-in={}", tidegate_admin::generate_token());
        let text = guide::short("target/debug/tidegate", &pick_ports().unwrap(), &link);
        let rows: usize = text.lines().map(|line| line.len().div_ceil(80).max(1)).sum();
        // The cursor needs the last row.
        assert!(rows < 24, "{rows} rows:\n{text}");
    }

    #[test]
    fn cluster_port_avoids_a_tcp_listener() {
        let listener = TcpListener::bind(SocketAddr::from((node_ip(0), 0))).unwrap();
        let occupied = listener.local_addr().unwrap().port();
        assert_ne!(pick_port(occupied, bind_cluster_port).unwrap(), occupied);
    }
}
