//! The socket registry contains every listening socket of a node, and only those.

use std::net::{TcpListener, UdpSocket};

use tidegate_admin::Client;
use tidegate_admin::api_types::Rules;
use tidegate_config as config;
use tidegate_net::socket_registry::Transport::{self, Tcp, Udp};
use tidegate_node::{Node, ReloadOutcome};
use tidegate_test_support::cluster::SECRET;

use crate::node::world::{unique_host, wait_until};

const WORKERS: usize = 2;

/// The transport, port and number of sockets of each registry entry.
fn registered(node: &Node) -> Vec<(Transport, u16, usize)> {
    let exported = node.sockets().export().unwrap();
    exported.iter().map(|(key, group)| (key.transport, key.address.port(), group.len())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_follows_startup_reloads_and_shutdown() {
    let host = unique_host();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let write_config = |ports: &[u16]| {
        let listen: Vec<String> = ports.iter().map(|port| format!("{host}:{port}")).collect();
        let text = format!(
            "workers: {WORKERS}
admin: {{ listen: \"{host}:9900\", health_endpoint: \"{host}:9901\" }}
cluster: {{ node_name: n1, secret: {SECRET}, bind_addr: \"{host}:9090\" }}
rules: [{{ name: web, listen: {listen:?}, protocol: http, routes: [{{ respond: 200 }}] }}]
"
        );
        std::fs::write(&file, text).unwrap();
    };
    let expected = |rule_port| {
        [(Tcp, rule_port, WORKERS), (Tcp, 9090, 1), (Tcp, 9900, 1), (Tcp, 9901, 1), (Udp, 9090, 1)]
    };
    // A child process of another test can hold a closed socket briefly, between fork and exec.
    let released = |port: u16| {
        wait_until(
            "the port is free",
            move || async move { TcpListener::bind((host, port)).is_ok() },
        )
    };

    write_config(&[8001]);
    let node = Node::start(config::load(&file).unwrap().plan).await.unwrap();
    assert_eq!(registered(&node), expected(8001));

    write_config(&[8002]);
    assert_eq!(node.reload(&file).await, ReloadOutcome::Applied);
    assert_eq!(registered(&node), expected(8002));
    released(8001).await;

    // This reload binds 8003 before it fails on 8004.
    let _occupied = TcpListener::bind((host, 8004)).unwrap();
    write_config(&[8003, 8004]);
    assert_eq!(node.reload(&file).await, ReloadOutcome::Rejected);
    assert_eq!(registered(&node), expected(8002));
    released(8003).await;

    node.drain().await;
    let gossip = [(Tcp, 9090, 1), (Udp, 9090, 1)];
    wait_until("only the gossip sockets remain", || async { registered(&node) == gossip }).await;
    for port in [8002, 9900, 9901] {
        released(port).await;
    }

    // The gossip agent runs until the node is dropped.
    let registry = node.sockets().clone();
    drop(node);
    wait_until("the registry is empty", || async { registry.export().unwrap().is_empty() }).await;
    released(9090).await;
    wait_until("the gossip port is free", || async { UdpSocket::bind((host, 9090)).is_ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_show_the_port_that_was_assigned_for_port_0() {
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let file = dir.path().join("lb.yaml");
    let text = format!(
        "workers: {WORKERS}
admin: {{ listen: '{host}:9900', health_endpoint: '{host}:0' }}
rules:
  - {{ name: web, listen: '{host}:0', protocol: http, routes: [{{ respond: 200 }}] }}
  - {{ name: dns, listen: '{host}:0', protocol: udp, backends: ['{host}:53'] }}"
    );
    std::fs::write(&file, text).unwrap();
    let node = Node::start(config::load(&file).unwrap().plan).await.unwrap();
    // Only the listeners of rules have a socket for each worker.
    let listeners = registered(&node).into_iter().filter(|(_, _, sockets)| *sockets == WORKERS);
    let expected: Vec<_> = listeners.map(|(_, port, _)| format!("{host}:{port}")).collect();

    let client = Client::new(format!("http://{host}:9900").parse().unwrap(), None);
    let (_, Rules { rules, .. }) = client.get_json("/api/v1/rules").await.unwrap();
    assert_eq!(Vec::from_iter(rules.into_iter().flat_map(|rule| rule.listen)), expected);
}
