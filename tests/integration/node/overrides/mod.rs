//! An override issued on one node applies to the traffic of all nodes.

mod delivery;
mod drain_wait;
mod edits;
mod many_sites;
mod moved;
mod routes;
mod site;
mod split_renames;
mod split_wait;
pub(super) mod splits;
mod standalone;
mod takeovers;
mod upstream_commands;
mod upstream_groups;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Backends, Bans, Members, Rules, Status};
use tidegate_admin::overview::Overview;
use tidegate_admin::{Client, Target};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::node::admin::running_config;
use crate::node::world::{
    EchoClient, TestNode, backends_yaml, is_served, unique_host, wait_until, web_rule,
};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::{Backend, closed_address};
use crate::support::ports::free_port;

/// Allows for a stall. The cluster simulation checks that an override spreads within 1 s.
const MAX_SPREAD_TIME: Duration = Duration::from_secs(10);

/// Sends a command to the admin API of `node`, and returns its success message or error text.
pub(crate) async fn run_command(
    node: &TestNode,
    kind: CommandKind,
    body: Value,
) -> Result<String, String> {
    let target: Target = format!("http://{}:9900", node.host).parse().unwrap();
    Client::new(target, None).run_command(kind, &body).await.map_err(|error| error.to_string())
}

/// A node's configuration after the admin section. `extra_keys` is added to the cluster section.
fn node_config(index: usize, hosts: &[std::net::Ipv4Addr], rule: &str, extra_keys: &str) -> String {
    let peers: Vec<String> = hosts.iter().map(|host| format!("\"{host}:9090\"")).collect();
    let host = hosts[index];
    format!(
        "{}cluster: {{ node_name: n{}, bind_addr: \"{host}:9090\", peers: [{}]{extra_keys} }}\n",
        web_rule(host, rule),
        index + 1,
        peers.join(", "),
    )
}

/// Starts three clustered nodes whose `web` rule has the YAML keys `rule`, and waits for them to
/// see each other.
pub(crate) async fn start_three_nodes(rule: &str) -> Vec<TestNode> {
    let hosts = [unique_host(), unique_host(), unique_host()];
    let mut nodes = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        nodes.push(TestNode::start(*host, &node_config(index, &hosts, rule, "")).await);
    }
    wait_for_convergence(&nodes).await;
    nodes
}

pub(crate) async fn wait_for_convergence(nodes: &[TestNode]) {
    for node in nodes {
        wait_until("everybody is alive", || async {
            let members: Members = node.get_json("/api/v1/members").await;
            // The version arrives together with the address that commands need for confirmations.
            let known = members.members.iter().filter(|member| !member.version.is_empty());
            known.filter(|member| member.state == "alive").count() == nodes.len()
        })
        .await;
    }
}

/// Whether a client at `from` is served.
pub(crate) async fn is_served_from(from: &str, to: SocketAddr) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(from.parse().unwrap(), 0)).unwrap();
    let Ok(mut stream) = socket.connect(to).await else { return false };
    let mut echo = [0; 4];
    stream.write_all(b"ping").await.is_ok()
        && timeout(TEST_TIMEOUT, stream.read_exact(&mut echo)).await.unwrap().is_ok()
        && echo == *b"ping"
}

/// The number of sessions of the first rule that ended with `reason`.
async fn outcome_count(node: &TestNode, reason: &str) -> u64 {
    let rules: Rules = node.get_json("/api/v1/rules").await;
    rules.rules[0].outcomes.get(reason).copied().unwrap_or(0)
}

/// The state that `node` reports for `backend`, or `gone` if the backend is not listed.
async fn backend_state(node: &TestNode, backend: &Backend) -> String {
    let backends: Backends = node.get_json("/api/v1/backends").await;
    let address = backend.address.to_string();
    let found = backends.backends.into_iter().find(|b| b.address == address);
    found.map_or_else(|| "gone".to_owned(), |found| found.state)
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_reaches_all_nodes_and_optionally_closes_connections() {
    let backend = Backend::echo().await;
    let nodes = start_three_nodes(&backends_yaml(&[&backend])).await;
    let mut open_clients = Vec::new();
    for node in &nodes {
        let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(client.echoes().await);
        open_clients.push(client);
    }

    let message =
        run_command(&nodes[0], CommandKind::Ban, json!({ "client": "127.0.0.1", "for": "1h" }))
            .await;
    assert_eq!(message.unwrap(), "127.0.0.1 is banned for 1h");
    let started_at = Instant::now();
    for node in &nodes {
        wait_until("the client is refused", || async { !is_served(node.address(8001)).await })
            .await;
    }
    let elapsed = started_at.elapsed();
    println!("refused everywhere after {elapsed:?}");
    assert!(elapsed < MAX_SPREAD_TIME, "{elapsed:?}");
    for (node, client) in nodes.iter().zip(&mut open_clients) {
        assert!(client.echoes().await, "a ban without --cut ended a live connection");
        assert!(is_served_from("127.0.0.9", node.address(8001)).await, "somebody else was banned");
        let bans: Bans = node.get_json("/api/v1/bans").await;
        assert_eq!((bans.bans.len(), bans.bans[0].client.as_str()), (1, "127.0.0.1"));
        assert_eq!((bans.bans[0].by.as_str(), bans.bans[0].cut), ("n1", false));
        assert!(
            bans.bans[0]
                .left_s
                .is_some_and(|seconds_left| (3500.0..=3600.0).contains(&seconds_left))
        );
        wait_until("the rejection is counted", || async {
            outcome_count(node, "banned").await >= 1
        })
        .await;
        let status: Status = node.get_json("/api/v1/status").await;
        assert_eq!(status.bans, 1);
    }

    let mut other = EchoClient::connect(nodes[2].address(8001)).await;
    if let Ok(other) = &mut other {
        assert!(!other.echoes().await);
    }
    run_command(&nodes[1], CommandKind::Ban, json!({ "client": "127.0.0.0/30", "cut": true }))
        .await
        .unwrap();
    let started_at = Instant::now();
    for client in &mut open_clients {
        client.wait_for_close().await;
    }
    assert!(started_at.elapsed() < MAX_SPREAD_TIME, "{:?}", started_at.elapsed());
    for node in &nodes {
        wait_until("the cut is counted", || async { outcome_count(node, "ban_cut").await == 1 })
            .await;
    }

    run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.0/30" })).await.unwrap();
    let error = run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.2" }))
        .await
        .unwrap_err();
    assert!(error.contains("127.0.0.2 is not banned"), "{error}");
    run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.1" })).await.unwrap();
    for node in &nodes {
        wait_until("the client is served again", || async { is_served(node.address(8001)).await })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_backend_keeps_open_connections_and_gets_no_new_ones() {
    let (kept, drained) = (Backend::echo().await, Backend::echo().await);
    // Health checks would count as backend connections.
    let rule = format!("{}, health_check: {{ type: none }}", backends_yaml(&[&kept, &drained]));
    let nodes = start_three_nodes(&rule).await;
    let mut open_clients = Vec::new();
    for node in &nodes {
        for _ in 0..2 {
            let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
            assert!(client.echoes().await);
            open_clients.push(client);
        }
    }
    let backend = drained.address.to_string();
    let message =
        run_command(&nodes[1], CommandKind::Drain, json!({ "backend": backend })).await.unwrap();
    assert_eq!(message, format!("{backend} is drained in web"));
    for node in &nodes {
        wait_until("it is shown as drained", || async {
            backend_state(node, &drained).await == "drain"
        })
        .await;
    }
    let before = drained.connections();
    for node in &nodes {
        for _ in 0..10 {
            assert!(is_served(node.address(8001)).await);
        }
        let status: Status = node.get_json("/api/v1/status").await;
        let entry = &status.overlay[0];
        assert_eq!(
            (entry.act.as_str(), entry.backend.as_str(), entry.by.as_str()),
            ("drain", &*backend, "n2")
        );
    }
    assert_eq!(drained.connections(), before, "a drained backend got a connection");
    for client in &mut open_clients {
        assert!(client.echoes().await, "a drain ended a live connection");
    }
    run_command(&nodes[2], CommandKind::Undrain, json!({ "backend": backend })).await.unwrap();
    for node in &nodes {
        wait_until("it is up again", || async { backend_state(node, &drained).await == "up" })
            .await;
    }
    for _ in 0..2 {
        assert!(is_served(nodes[0].address(8001)).await);
    }
    assert!(drained.connections() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_with_cut_closes_backend_connections_on_all_nodes() {
    let (kept, drained) = (Backend::echo().await, Backend::echo().await);
    let rule = format!("{}, health_check: {{ type: none }}", backends_yaml(&[&kept, &drained]));
    let nodes = start_three_nodes(&rule).await;
    let mut open_clients = Vec::new();
    for node in &nodes {
        // Open one connection to each backend.
        for _ in 0..2 {
            let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
            assert!(client.echoes().await);
            open_clients.push(client);
        }
    }
    let backend = drained.address.to_string();
    let body = json!({ "backend": backend, "cut": true });
    let message = run_command(&nodes[1], CommandKind::Drain, body).await.unwrap();
    let expected = format!("{backend} is drained in web; its open connections are closed");
    assert_eq!(message, expected);
    for node in &nodes {
        wait_until("the cut is counted", || async { outcome_count(node, "drain_cut").await == 1 })
            .await;
    }
    let mut still_open = 0;
    for client in &mut open_clients {
        still_open += usize::from(client.echoes().await);
    }
    assert_eq!(still_open, 3, "connections to the other backend stay open");

    // Repeat with new connections. Connections to a restored backend stay open.
    run_command(&nodes[0], CommandKind::Undrain, json!({ "backend": backend })).await.unwrap();
    wait_until("it is up again", || async { backend_state(&nodes[2], &drained).await == "up" })
        .await;
    let mut new_clients = Vec::new();
    for _ in 0..2 {
        let mut client = EchoClient::connect(nodes[2].address(8001)).await.unwrap();
        assert!(client.echoes().await);
        new_clients.push(client);
    }
    assert_eq!(outcome_count(&nodes[2], "drain_cut").await, 1, "an old cut ended a new connection");
}

/// Draining all backends does not trigger panic mode, which would use them all.
#[tokio::test(flavor = "multi_thread")]
async fn drained_backend_is_not_used_in_panic_mode() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    let body = json!({ "backend": backend.address.to_string() });
    run_command(&node, CommandKind::Drain, body.clone()).await.unwrap();
    wait_until("nobody serves", || async { !is_served(node.address(8001)).await }).await;
    assert_eq!(outcome_count(&node, "no_backend").await, 1);
    run_command(&node, CommandKind::Undrain, body).await.unwrap();
    wait_until("it serves again", || async { is_served(node.address(8001)).await }).await;
}

/// With `keep_last`, a command that would disable the last usable backend fails. Without it, the
/// command succeeds and the status lists the rule as unserved.
#[tokio::test(flavor = "multi_thread")]
async fn keep_last_protects_last_backend_and_its_loss_is_reported() {
    let (usable, other) = (Backend::echo().await, Backend::echo().await);
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&usable, &other]))).await;
    let (last, other) = (usable.address.to_string(), other.address.to_string());
    let drain = |backend: &str| {
        run_command(&node, CommandKind::Drain, json!({ "backend": backend, "keep_last": true }))
    };
    drain(&other).await.unwrap();
    for (kind, body) in [
        (CommandKind::Drain, json!({ "backend": last, "keep_last": true })),
        (CommandKind::SetWeight, json!({ "backend": last, "keep_last": true, "weight": 0 })),
        (CommandKind::Remove, json!({ "backend": last, "keep_last": true })),
    ] {
        let error = run_command(&node, kind, body).await.unwrap_err();
        assert!(error.ends_with("it is the last usable backend of web"), "{error}");
    }
    assert!(is_served(node.address(8001)).await);
    assert_eq!(node.get_json::<Status>("/api/v1/status").await.unserved, []);

    // Without `keep_last`, even the last backend is drained.
    run_command(&node, CommandKind::Drain, json!({ "backend": last })).await.unwrap();
    assert!(!is_served(node.address(8001)).await);
    let unserved = node.get_json::<Status>("/api/v1/status").await.unserved;
    let found: Vec<_> = unserved.iter().map(|entry| (&*entry.rule, &*entry.why)).collect();
    assert_eq!(found, [("web", "2 drained: clients are rejected")]);
}

/// Drains, bans and removals are in effect as soon as the API responds. A drain warns that it will
/// not survive a restart, because this node has no state directory.
#[tokio::test(flavor = "multi_thread")]
async fn commands_apply_before_returning_and_warn_if_not_persisted() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&first, &second]))).await;
    let address = first.address.to_string();
    let restart_warning = "will be lost if the node restarts";
    for _ in 0..20 {
        let body = json!({ "backend": address });
        let message = run_command(&node, CommandKind::Drain, body.clone()).await.unwrap();
        assert!(message.contains(restart_warning), "{message}");
        assert_eq!(backend_state(&node, &first).await, "drain");
        let message = run_command(&node, CommandKind::Undrain, body).await.unwrap();
        assert!(!message.contains(restart_warning), "{message}");
        assert_eq!(backend_state(&node, &first).await, "up");
        let client = json!({ "client": "127.0.0.1" });
        run_command(&node, CommandKind::Ban, client.clone()).await.unwrap();
        assert!(!is_served(node.address(8001)).await);
        run_command(&node, CommandKind::Unban, client).await.unwrap();
        assert!(is_served(node.address(8001)).await);
    }
    run_command(&node, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
    assert_eq!(backend_state(&node, &first).await, "gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_overrides_apply_on_all_nodes_until_reload_changes_backend() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let unreachable_address = closed_address();
    let check = ", health_check: { interval: 50ms, timeout: 5s, rise: 1, fall: 1 }";
    let hosts = [unique_host(), unique_host()];
    let config = |index: usize, backends: String, extra_keys: &str| {
        node_config(index, &hosts, &format!("{backends}{check}{extra_keys}"), "")
    };
    let initial_backends = backends_yaml(&[&first]);
    let mut nodes = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        nodes.push(TestNode::start(*host, &config(index, initial_backends.clone(), "")).await);
    }
    wait_for_convergence(&nodes).await;
    let mut open_client = EchoClient::connect(nodes[0].address(8001)).await.unwrap();
    assert!(open_client.echoes().await);

    // Add a reachable and an unreachable backend. Only the first is used.
    let address = second.address.to_string();
    run_command(&nodes[0], CommandKind::Add, json!({ "backend": address })).await.unwrap();
    run_command(
        &nodes[1],
        CommandKind::Add,
        json!({ "backend": unreachable_address.to_string(), "rule": "web" }),
    )
    .await
    .unwrap();
    for node in &nodes {
        wait_until("the added one is up", || async { backend_state(node, &second).await == "up" })
            .await;
        let response: Backends = node.get_json("/api/v1/backends").await;
        wait_until("the dead one is there", || async {
            let response: Backends = node.get_json("/api/v1/backends").await;
            response.backends.len() == 3
        })
        .await;
        assert!(response.backends.iter().any(|b| b.address == first.address.to_string()));
        for _ in 0..6 {
            assert!(is_served(node.address(8001)).await);
        }
    }
    let duplicate_error =
        run_command(&nodes[1], CommandKind::Add, json!({ "backend": address })).await.unwrap_err();
    assert!(
        duplicate_error.contains("has") && duplicate_error.contains("already"),
        "{duplicate_error}"
    );

    let weight = json!({ "backend": address, "weight": 7 });
    run_command(&nodes[1], CommandKind::SetWeight, weight).await.unwrap();
    run_command(
        &nodes[0],
        CommandKind::Remove,
        json!({ "backend": unreachable_address.to_string() }),
    )
    .await
    .unwrap();
    for node in &nodes {
        wait_until("weight and removal are shown", || async {
            let response: Backends = node.get_json("/api/v1/backends").await;
            response.backends.len() == 2 && response.backends[1].weight == 7
        })
        .await;
    }
    // Removing a configured backend leaves its connections open.
    run_command(&nodes[1], CommandKind::Remove, json!({ "backend": first.address.to_string() }))
        .await
        .unwrap();
    for node in &nodes {
        wait_until("it is gone", || async { backend_state(node, &first).await == "gone" }).await;
        assert!(is_served(node.address(8001)).await);
    }
    assert!(open_client.echoes().await, "a removal ended a live connection");
    let error = run_command(&nodes[0], CommandKind::Remove, json!({ "backend": address }))
        .await
        .unwrap_err();
    assert!(error.contains("the last backend of web"), "{error}");

    // An unrelated reload keeps the override. A reload that changes the backend ends it on that
    // node.
    assert_eq!(
        nodes[0].reload(&config(0, initial_backends.clone(), ", idle_timeout: 5m")).await,
        ReloadOutcome::Applied
    );
    assert_eq!(backend_state(&nodes[0], &first).await, "gone");
    let changed = format!("backends: [{{ address: \"{}\", weight: 2 }}]", first.address);
    assert_eq!(nodes[0].reload(&config(0, changed, "")).await, ReloadOutcome::Applied);
    assert_eq!(backend_state(&nodes[0], &first).await, "up");
    assert_eq!(backend_state(&nodes[1], &first).await, "gone");
    let status: Status = nodes[0].get_json("/api/v1/status").await;
    let idle = status.overlay.iter().find(|entry| entry.act == "remove").unwrap();
    assert!(idle.idle.is_some(), "{idle:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_persist_across_single_and_full_restart() {
    let backend = Backend::echo().await;
    let rule = backends_yaml(&[&backend]);
    let hosts = [unique_host(), unique_host()];
    let dir = tempfile::tempdir().unwrap();
    let start = async |index: usize| {
        let state = format!(", state_dir: \"{}/n{index}\"", dir.path().display());
        TestNode::start(hosts[index], &node_config(index, &hosts, &rule, &state)).await
    };
    let (first, second) = (start(0).await, start(1).await);
    let nodes = [first, second];
    wait_for_convergence(&nodes).await;
    let [first, second] = nodes;
    run_command(&first, CommandKind::Ban, json!({ "client": "127.0.0.9" })).await.unwrap();
    run_command(&second, CommandKind::Ban, json!({ "client": "127.0.0.8", "for": "1h" }))
        .await
        .unwrap();
    for node in [&first, &second] {
        wait_until("both are banned", || async {
            let bans: Bans = node.get_json("/api/v1/bans").await;
            bans.bans.len() == 2
        })
        .await;
    }
    // One node restarts while the other is running.
    drop(second);
    let second = start(1).await;
    assert!(
        !is_served_from("127.0.0.9", second.address(8001)).await,
        "a banned client was admitted after the restart"
    );
    assert!(is_served_from("127.0.0.7", second.address(8001)).await);

    // All nodes stop together, so the first to restart has no peer.
    drop(first);
    drop(second);
    let first = start(0).await;
    assert!(!is_served_from("127.0.0.9", first.address(8001)).await);
    assert!(!is_served_from("127.0.0.8", first.address(8001)).await);
    let bans: Bans = first.get_json("/api/v1/bans").await;
    let has_expiry: Vec<bool> = bans.bans.iter().map(|ban| ban.left_s.is_some()).collect();
    assert_eq!(has_expiry, [true, false], "{bans:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_accepts_commands_and_explains_errors() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let host = unique_host();
    let rules = format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8001\", {} }}\n  - {{ name: api, listen: \"{host}:8002\", {} }}\n",
        backends_yaml(&[&first]),
        backends_yaml(&[&first, &second]),
    );
    let node = TestNode::start(host, &rules).await;
    run_command(&node, CommandKind::Ban, json!({ "client": "127.0.0.1", "for": "2s" }))
        .await
        .unwrap();
    wait_until("refused", || async { !is_served(node.address(8001)).await }).await;
    wait_until("the ban expires", || async { is_served(node.address(8001)).await }).await;

    let (address, shared_backend) = (second.address.to_string(), first.address.to_string());
    for (kind, body, expected) in [
        (CommandKind::Ban, json!({ "client": "0.0.0.0/0" }), "--wide"),
        (CommandKind::Ban, json!({ "client": "here" }), "neither an address nor a network"),
        (CommandKind::Unban, json!({ "client": "10.0.0.1" }), "is not banned"),
        (
            CommandKind::Drain,
            json!({ "backend": "10.0.0.1:80" }),
            &*format!("{shared_backend} (web)"),
        ),
        (CommandKind::Drain, json!({ "backend": &address, "rule": "wbe" }), "available: web, api"),
        (CommandKind::Undrain, json!({ "backend": &address }), "is not drained"),
        (CommandKind::Add, json!({ "backend": "10.0.0.1:80" }), "select a rule with `--rule`"),
        (CommandKind::Add, json!({ "backend": format!("{host}:8001"), "rule": "web" }), "a loop"),
        (
            CommandKind::SetWeight,
            json!({ "backend": &shared_backend, "weight": 1 }),
            "several rules",
        ),
        (
            CommandKind::Remove,
            json!({ "backend": &shared_backend, "rule": "web" }),
            "the last backend",
        ),
    ] {
        let error = run_command(&node, kind, body.clone()).await.unwrap_err();
        assert!(error.contains(expected), "{body}: {error}");
    }
    // The command applies to every rule that has the backend.
    let message = run_command(&node, CommandKind::Drain, json!({ "backend": &shared_backend }))
        .await
        .unwrap();
    assert!(
        message.contains("in web, api; no other backend is available, so clients of web "),
        "{message}"
    );
    assert!(!is_served(node.address(8001)).await);
    assert!(is_served(node.address(8002)).await);
}

/// A reload hangs on the first health check of a new backend. Bans and drains still take effect,
/// and a weight change is applied once the reload is abandoned.
#[tokio::test(flavor = "multi_thread")]
async fn bans_and_drains_are_not_blocked_by_pending_reload() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    // This listener accepts the health check's connection and never responds.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let host = unique_host();
    let web = web_rule(host, &backends_yaml(&[&first, &second]));
    let node = TestNode::start(host, &web).await;
    let hanging_config = format!(
        "{web}  - {{ name: hangs, listen: \"{host}:8002\", backends: [\"{}\"], health_check: {{ type: http, timeout: 1h }} }}\n",
        unresponsive.local_addr().unwrap()
    );
    let commands = async {
        let accept = tokio::task::spawn_blocking(move || unresponsive.accept().unwrap());
        let _check_connection = timeout(TEST_TIMEOUT, accept).await.unwrap().unwrap();
        // The first command waits for the reload, but does not block the others.
        run_command(
            &node,
            CommandKind::SetWeight,
            json!({ "backend": first.address.to_string(), "weight": 7 }),
        )
        .await
        .unwrap();
        run_command(&node, CommandKind::Drain, json!({ "backend": first.address.to_string() }))
            .await
            .unwrap();
        wait_until("it is drained", || async { backend_state(&node, &first).await == "drain" })
            .await;
        run_command(&node, CommandKind::Ban, json!({ "client": "127.0.0.1" })).await.unwrap();
        wait_until("the client is refused", || async { !is_served(node.address(8001)).await })
            .await;
    };
    tokio::select! {
        _ = node.reload(&hanging_config) => panic!("the reload did not wait"),
        () = commands => {}
    }
    // The reload is abandoned, and the pending change is applied.
    wait_until("the weight is changed", || async {
        let response: Backends = node.get_json("/api/v1/backends").await;
        response.backends.iter().any(|backend| backend.weight == 7)
    })
    .await;
    assert_eq!(backend_state(&node, &first).await, "drain");
}

/// The dashboard refers to a backend by address, and operators refer to it by name.
#[tokio::test(flavor = "multi_thread")]
async fn commands_accept_dns_backend_by_name_or_address() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let (host, address) = (unique_host(), first.address.to_string());
    let name = format!("localhost:{}", first.address.port());
    let rule = format!("backends: [\"{name}\", \"{}\"]", second.address);
    let node = TestNode::start(host, &web_rule(host, &rule)).await;
    wait_until("the name has its address", || async { backend_state(&node, &first).await == "up" })
        .await;
    for drained in [&name, &address] {
        for undrained in [&name, &address] {
            let case = format!("drained as {drained}, undrained as {undrained}");
            run_command(&node, CommandKind::Drain, json!({ "backend": drained })).await.unwrap();
            assert_eq!(backend_state(&node, &first).await, "drain", "{case}");
            let overview: Overview = node.get_json("/api/v1/overview").await;
            let why = overview.backends.iter().find(|row| row.address == address);
            assert!(
                why.unwrap().why.as_ref().unwrap().starts_with("override issued on"),
                "{case}: {why:?}"
            );
            let yaml = running_config::fetch_yaml(&node).await;
            assert!(yaml.contains("# drained at"), "{case}: {yaml}");
            let message =
                run_command(&node, CommandKind::Undrain, json!({ "backend": undrained })).await;
            assert_eq!(message.unwrap(), format!("{undrained} is back in service in web"));
            assert_eq!(backend_state(&node, &first).await, "up", "{case}");
            assert_eq!(node.get_json::<Status>("/api/v1/status").await.overlay, [], "{case}");
        }
    }
    for (backend_id, weight) in [(&address, 3), (&name, 4), (&address, 1)] {
        let body = json!({ "backend": backend_id, "weight": weight });
        run_command(&node, CommandKind::SetWeight, body).await.unwrap();
        let response: Backends = node.get_json("/api/v1/backends").await;
        assert_eq!((&response.backends[0].name, response.backends[0].weight), (&name, weight));
    }
    run_command(&node, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
    assert_eq!(backend_state(&node, &first).await, "gone");
    run_command(&node, CommandKind::Add, json!({ "backend": name })).await.unwrap();
    wait_until("the node rejoins", || async { backend_state(&node, &first).await == "up" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_adding_existing_backend_under_other_name_or_address() {
    let backend = Backend::echo().await;
    let address = backend.address.to_string();
    let name = format!("localhost:{}", backend.address.port());
    for (configured, added) in [(&address, &name), (&name, &address)] {
        let host = unique_host();
        let node =
            TestNode::start(host, &web_rule(host, &format!("backends: [\"{configured}\"]"))).await;
        wait_until("it is up", || async { backend_state(&node, &backend).await == "up" }).await;
        let error = run_command(&node, CommandKind::Add, json!({ "backend": added })).await;
        let error = error.unwrap_err();
        let expected = format!("web already has {added}, as {configured}; change its weight with ");
        assert!(error.contains(&expected), "{error}");
        let response: Backends = node.get_json("/api/v1/backends").await;
        assert_eq!(response.backends.len(), 1);
    }
    // A rule cannot be added as its own backend, under any name.
    let (host, port) = (unique_host(), free_port(Ipv4Addr::UNSPECIFIED.into()));
    let rule = format!(
        "rules: [{{ name: web, listen: \"0.0.0.0:{port}\", {} }}]\n",
        backends_yaml(&[&backend])
    );
    let node = TestNode::start(host, &rule).await;
    for listener_address in [format!("127.0.0.1:{port}"), format!("localhost:{port}")] {
        let error =
            run_command(&node, CommandKind::Add, json!({ "backend": listener_address })).await;
        assert!(error.as_ref().is_err_and(|why| why.contains("a loop")), "{error:?}");
    }
    // A configuration may list a backend twice. The second entry reports why it gets no traffic.
    let host = crate::node::world::unique_host();
    let duplicated = format!("backends: [\"{address}\", \"{name}\"]");
    let node = TestNode::start(host, &web_rule(host, &duplicated)).await;
    wait_until("the outcome is reported", || async {
        let response: Backends = node.get_json("/api/v1/backends").await;
        let reason = "all of its addresses belong to other backends in this pool";
        response.backends[0].state == "up" && response.backends[1].last_check == reason
    })
    .await;
}
