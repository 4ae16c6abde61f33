//! `balance: active_standby`: all nodes use one backend, and never fail back.

use std::net::Ipv4Addr;
use std::path::Path;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::tables::render_status;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::overrides::run_command;
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Greets with `ok` and its port while it is healthy, and keeps every connection open.
pub(super) struct Server {
    backend: Backend,
    is_healthy: Arc<AtomicBool>,
    /// The server does not respond, like one on the other side of a partition.
    is_silent: Arc<AtomicBool>,
}

impl Server {
    pub(super) async fn start() -> Server {
        let is_healthy = Arc::new(AtomicBool::new(true));
        let is_silent = Arc::new(AtomicBool::new(false));
        let flags = [&is_healthy, &is_silent].map(Arc::clone);
        let backend = Backend::start(move |mut stream| {
            let [is_healthy, is_silent] = flags.each_ref().map(|flag| flag.load(Relaxed));
            async move {
                if is_silent {
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                } else if is_healthy {
                    let greeting = format!("ok{:05}", stream.local_addr().unwrap().port());
                    let _ = stream.write_all(greeting.as_bytes()).await;
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                }
            }
        })
        .await;
        Server { backend, is_healthy, is_silent }
    }

    pub(super) fn address(&self) -> String {
        self.backend.address.to_string()
    }
}

/// `on_down: keep` ensures that only a change of the choice resets connections.
pub(super) fn rule(name: &str, host: Ipv4Addr, servers: &[&Server]) -> String {
    let backends: Vec<_> = servers.iter().map(|server| server.address()).collect();
    format!(
        "rules:\n  - {{ name: {name}, listen: '{host}:8001', backends: {backends:?}, balance: active_standby, \
         health_check: {{ type: tcp, send: hi, expect: ok, interval: 100ms, timeout: 1s, on_down: keep }} }}\n"
    )
}

pub(super) async fn status(node: &TestNode) -> Status {
    node.get_json("/api/v1/status").await
}

/// Waits until each node has chosen `server`, and opens a connection to it through each.
pub(super) async fn connect_all(nodes: &[TestNode], server: &Server) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    for node in nodes {
        wait_until("the backend is active", || async {
            status(node).await.active_backends.into_values().eq([server.address()])
        })
        .await;
        let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
        let mut greeting = [0; 7];
        timeout(TEST_TIMEOUT, client.read_exact(&mut greeting)).await.unwrap().unwrap();
        let expected = format!("ok{:05}", server.backend.address.port());
        assert_eq!(String::from_utf8_lossy(&greeting), expected);
        clients.push(client);
    }
    clients
}

async fn expect_resets(clients: Vec<TcpStream>) {
    for mut client in clients {
        let result = timeout(TEST_TIMEOUT, client.read_u8()).await.unwrap();
        assert_eq!(result.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
}

/// Fails `first` until `second` is active, and waits until all nodes have seen it recover.
pub(super) async fn fail_over(nodes: &[TestNode], first: &Server, second: &Server) {
    let clients = connect_all(nodes, first).await;
    first.is_healthy.store(false, Relaxed);
    expect_resets(clients).await;
    connect_all(nodes, second).await;
    first.is_healthy.store(true, Relaxed);
    for node in nodes {
        wait_until("the former backend is a standby", || async {
            let view: Backends = node.get_json("/api/v1/backends").await;
            view.backends.iter().any(|backend| backend.state == "standby")
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the detection of failed nodes"]
async fn three_nodes_switch_together_and_the_last_one_needs_a_drain() {
    let (first, second) = (Server::start().await, Server::start().await);
    let dir = tempfile::tempdir().unwrap();
    let mut nodes =
        TestNode::start_group(3, dir.path(), |host| rule("db", host, &[&first, &second])).await;
    fail_over(&nodes, &first, &second).await;
    connect_all(&nodes, &second).await;

    // A node whose checks alone fail keeps the choice, and yields its readiness.
    let config = std::fs::read_to_string(&nodes[2].file).unwrap();
    let only_first = format!("expect: ok{:05}", first.backend.address.port());
    let body = &config[config.find("cluster:").unwrap()..];
    assert_eq!(
        nodes[2].reload(&body.replace("expect: ok", &only_first)).await,
        ReloadOutcome::Applied
    );
    wait_until("the node is not ready", || async {
        status(&nodes[2]).await.not_ready.concat().contains("active backend of db")
    })
    .await;
    assert_eq!(status(&nodes[2]).await.active_backends["db"], second.address());

    nodes.truncate(1);
    let clients = connect_all(&nodes, &second).await;
    second.is_healthy.store(false, Relaxed);
    wait_until("the failover is blocked", || async {
        status(&nodes[0])
            .await
            .problems
            .iter()
            .any(|problem| problem.text.contains("tidegate drain"))
    })
    .await;
    run_command(&nodes[0], CommandKind::Drain, json!({ "backend": second.address() }))
        .await
        .unwrap();
    expect_resets(clients).await;
    connect_all(&nodes, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the detection of failed nodes"]
async fn last_of_three_nodes_stops_using_the_active_backend_without_a_standby() {
    let (active, standby) = (Server::start().await, Server::start().await);
    let dir = tempfile::tempdir().unwrap();
    let mut nodes =
        TestNode::start_group(3, dir.path(), |host| rule("db", host, &[&active, &standby])).await;
    connect_all(&nodes, &active).await;
    nodes.truncate(1);
    let clients = connect_all(&nodes, &active).await;
    standby.is_silent.store(true, Relaxed);
    wait_until("the node is not ready", || async {
        status(&nodes[0]).await.not_ready.concat().contains("tidegate forget")
    })
    .await;
    expect_resets(clients).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits until a node is impaired"]
async fn impaired_node_stays_ready_while_no_peer_serves_all_its_pools() {
    let (active, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    let standbys = [Server::start().await, Server::start().await, Server::start().await];
    let servers: Vec<_> = [&active].into_iter().chain(&standbys).collect();
    let nodes = TestNode::start_group(3, dir.path(), |host| rule("db", host, &servers)).await;
    connect_all(&nodes, &active).await;
    let has_votes = async || {
        let view: Backends = nodes[0].get_json("/api/v1/backends").await;
        view.backends[0].opinions.contains_key("n2")
    };
    wait_until("the last node votes", has_votes).await;

    // The last node reaches no standby, and has a rule that its peers lack.
    let config = std::fs::read_to_string(&nodes[2].file).unwrap();
    let only_active = format!("expect: ok{:05}", active.backend.address.port());
    let body = config[config.find("cluster:").unwrap()..].replace("expect: ok", &only_active);
    let extra = rule("extra", nodes[2].host, &[&active]);
    let extra = extra.replace("rules:\n", "").replace(":8001'", ":8002'");
    assert_eq!(nodes[2].reload(&format!("{body}{extra}")).await, ReloadOutcome::Applied);
    wait_until("the impaired node withholds its votes", || async { !has_votes().await }).await;
    assert_eq!(status(&nodes[2]).await.not_ready.concat(), "");

    assert_eq!(nodes[2].reload(&body).await, ReloadOutcome::Applied);
    wait_until("the node yields", || async {
        status(&nodes[2]).await.not_ready.concat().contains("impaired")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_keeps_its_choice_until_the_backend_is_removed() {
    let (first, second) = (Server::start().await, Server::start().await);
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let config = |name: &str, host: Ipv4Addr, servers: &[&Server]| {
        format!("state_dir: {:?}\n{}", dir.path(), rule(name, host, servers))
    };
    let node = TestNode::start(host, &config("db", host, &[&first, &second])).await;
    fail_over(slice::from_ref(&node), &first, &second).await;
    wait_for_saved_failover(dir.path()).await;
    drop(node);

    let host = unique_host();
    let nodes = [TestNode::start(host, &config("db", host, &[&first, &second])).await];
    let mut clients = connect_all(&nodes, &second).await;
    let renamed = config("renamed", host, &[&first, &second]);
    assert_eq!(nodes[0].reload(&renamed).await, ReloadOutcome::Applied);
    clients.extend(connect_all(&nodes, &second).await);
    assert_eq!(nodes[0].reload(&config("renamed", host, &[&first])).await, ReloadOutcome::Applied);
    expect_resets(clients).await;
    connect_all(&nodes, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reverted_rename_and_added_rule_keep_the_active_backend() {
    let (first, second) = (Server::start().await, Server::start().await);
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let named = |name: &str| rule(name, host, &[&first, &second]);
    let config = |name: &str| format!("state_dir: {:?}\n{}", dir.path(), named(name));
    let nodes = [TestNode::start(host, &config("db")).await];
    connect_all(&nodes, &first).await;
    assert_eq!(nodes[0].reload(&config("renamed")).await, ReloadOutcome::Applied);
    fail_over(&nodes, &first, &second).await;

    let added = named("added").replace("rules:\n", "").replace(":8001'", ":8002'");
    let both = format!("{}{added}", config("db"));
    assert_eq!(nodes[0].reload(&both).await, ReloadOutcome::Applied);
    let active: Vec<_> = status(&nodes[0]).await.active_backends.into_values().collect();
    assert_eq!(active, [second.address(), second.address()]);
    let is_saved = || saved_choice(dir.path(), "added").is_some();
    wait_until("the inherited choice is saved", || async { is_saved() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_marks_an_active_backend_that_is_down() {
    let (server, host) = (Server::start().await, unique_host());
    let nodes = [TestNode::start(host, &rule("db", host, &[&server])).await];
    connect_all(&nodes, &server).await;
    for (is_healthy, suffix) in [(false, ", UNAVAILABLE"), (true, "")] {
        server.is_healthy.store(is_healthy, Relaxed);
        let line = format!(" {} in db{suffix}\n", server.address());
        wait_until("the status shows the state of the active backend", || async {
            render_status(&status(&nodes[0]).await).contains(&line)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_added_by_a_restart_uses_the_active_backend() {
    let (first, second) = (Server::start().await, Server::start().await);
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let config = |rules: String| format!("state_dir: {:?}\n{rules}", dir.path());
    let node = TestNode::start(host, &config(rule("db", host, &[&second]))).await;
    wait_until("the choice is saved", || async { saved_choice(dir.path(), "db").is_some() }).await;
    drop(node);

    let host = unique_host();
    let named = |name: &str| rule(name, host, &[&first, &second]);
    let added = named("added").replace("rules:\n", "").replace(":8001'", ":8002'");
    let node = TestNode::start(host, &config(format!("{}{added}", named("db")))).await;
    let active: Vec<_> = status(&node).await.active_backends.into_values().collect();
    assert_eq!(active, [second.address(), second.address()]);
}

/// The row in `state.json` that has the choice of `pool`, which may have ended.
pub(super) fn saved_choice(state_dir: &Path, pool: &str) -> Option<Value> {
    let text = std::fs::read(state_dir.join("state.json")).ok()?;
    let state: Value = serde_json::from_slice(&text).ok()?;
    let lists = state["acts"].as_object()?.values().filter_map(Value::as_array);
    lists.flatten().find(|row| row["rule"] == pool).cloned()
}

/// Waits until a standalone node has saved the second choice of the pool `db`.
pub(super) async fn wait_for_saved_failover(state_dir: &Path) {
    wait_until("the second choice is saved", || async {
        saved_choice(state_dir, "db").is_some_and(|row| row["stamp"]["version"] == 2)
    })
    .await;
}
