//! `tidegate tail` in a cluster.

use std::net::Ipv4Addr;
use std::process::Command;

use tidegate_base::common::time;
use tidegate_cli::setup::keys;
use tidegate_cluster::transport::keyring::KeyId;
use tidegate_test_support::tail::TailCommand;

use super::{ROUTES, start_node};
use crate::node::http::raw_http::send;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

async fn start_member(name: &str, host: Ipv4Addr, seed: Ipv4Addr, keys: &str) -> TestNode {
    let cluster = format!("node_name: {name}, bind_addr: '{host}:9090', peers: ['{seed}:9090']");
    let rules = web_rule(host, ROUTES);
    TestNode::start(host, &format!("{rules}cluster: {{ {cluster}, {keys} }}\n")).await
}

fn start_tail(node: &TestNode, arguments: &str) -> TailCommand {
    TailCommand::start(env!("CARGO_BIN_EXE_tidegate"), node.address(9900), arguments)
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_follows_nodes_that_join_and_reports_nodes_that_fail() {
    let (dir, seed) = (tempfile::tempdir().unwrap(), unique_host());
    keys::generate(&dir.path().join("keys")).unwrap();
    let keys = format!("keys_file: '{}/keys'", dir.path().display());
    let a = start_member("a", seed, seed, &keys).await;
    let tail = start_tail(&a, "--status 5xx");
    tail.expect("following 1 node: a");
    let b = start_member("b", unique_host(), seed, &keys).await;
    tail.expect("following 2 nodes: a, b");

    let mut only_b = start_tail(&a, "--node b --route web/bad --count 1 --json");
    only_b.expect("following 1 node: b");
    for (node, path) in [(&a, "/bad/1"), (&b, "/bad/2")] {
        send(node, 1, &format!("GET {path}"), &[]).await;
        tail.expect(&format!("web/bad  503 GET localhost{path}"));
    }
    only_b.expect(r#","node":"b"}"#);
    assert!(only_b.child.wait().unwrap().success());
    let has_one_session = async || b.metrics().await.contains("\ntidegate_tail_sessions 1\n");
    wait_until("the peer's session ends", has_one_session).await;

    drop(b);
    tail.expect("entries from b are missing");
    send(&a, 1, "GET /bad/3", &[]).await;
    tail.expect("/bad/3");
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_peers_and_unknown_names_are_reported() {
    let seed = unique_host();
    let a = start_member("a", seed, seed, "insecure: true").await;
    let _b = start_member("b", unique_host(), seed, "insecure: true").await;
    for (arguments, expected) in [
        ("", "from b are missing: it cannot be followed over plaintext gossip"),
        ("--node c", "cannot follow c: it is not a member"),
        ("--rule wbe", "no node has a rule `wbe`"),
        ("--route god", "check the filter: a has no route `god`"),
        ("--route web/god", "a has no `web` route `god`"),
    ] {
        start_tail(&a, arguments).expect(expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_follows_a_node_that_has_only_the_rotated_key() {
    let (dir, seed) = (tempfile::tempdir().unwrap(), unique_host());
    let file = dir.path().join("keys");
    keys::generate(&file).unwrap();
    let setting = format!("keys_file: '{}'", file.display());
    let a = start_member("a", seed, seed, &setting).await;
    let tail = start_tail(&a, "");
    tail.expect("following 1 node: a");

    keys::install(&file, None).unwrap();
    keys::make_primary(&file, KeyId::new(2).unwrap()).unwrap();
    keys::remove(&file, KeyId::new(1).unwrap()).unwrap();
    a.node.reload_keys().unwrap();
    let _b = start_member("b", unique_host(), seed, &setting).await;
    tail.expect("following 2 nodes: a, b");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupt_closes_the_session() {
    let node = start_node(ROUTES).await;
    let mut tail = start_tail(&node, "");
    tail.expect("following 1 node");
    Command::new("kill").args(["-INT", &tail.child.id().to_string()]).status().unwrap();
    assert!(tail.child.wait().unwrap().success());
    let is_closed = async || node.metrics().await.contains("\ntidegate_tail_sessions 0\n");
    wait_until("the session ends", is_closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_path_is_appended_to_the_host() {
    let node = start_node(ROUTES).await;
    let tail = start_tail(&node, "");
    tail.expect("following 1 node");
    for request in ["OPTIONS *", "GET ftp://localhost/a"] {
        send(&node, 1, request, &[]).await;
        tail.expect(request);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_without_keys_is_reported_during_a_migration() {
    let (dir, seed) = (tempfile::tempdir().unwrap(), unique_host());
    let (file, until) = (dir.path().join("keys"), time::rfc3339(time::unix_ms() + 3_600_000));
    keys::generate(&file).unwrap();
    let keys = format!("keys_file: '{}', accept_plaintext_until: '{until}'", file.display());
    let a = start_member("a", seed, seed, &keys).await;
    let _b = start_member("b", unique_host(), seed, "insecure: true").await;
    start_tail(&a, "").expect("still uses plaintext gossip");
}
