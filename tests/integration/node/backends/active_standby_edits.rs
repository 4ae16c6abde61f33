//! The choice of an active backend follows its pool through edits, and ends with it.

use std::net::Ipv4Addr;
use std::path::Path;

use tidegate_node::ReloadOutcome;

use super::active_standby::{
    Server, connect_all, fail_over, rule, saved_choice, wait_for_saved_failover,
};
use crate::node::world::{TestNode, unique_host, wait_until};

/// A rule that keeps a configuration from being empty.
fn other_rule(host: Ipv4Addr, server: &Server) -> String {
    format!("rules: [{{ name: other, listen: '{host}:8002', backends: ['{}'] }}]", server.address())
}

/// Replaces everything after the `cluster` and `state_dir` lines of each node's file.
async fn edit(nodes: &[TestNode], rules: impl Fn(Ipv4Addr) -> String) {
    for node in nodes {
        let config = std::fs::read_to_string(&node.file).unwrap();
        let is_kept = |line: &&str| line.starts_with("cluster:") || line.starts_with("state_dir:");
        let kept = Vec::from_iter(config.lines().filter(is_kept)).join("\n");
        let outcome = node.reload(&format!("{kept}\n{}", rules(node.host))).await;
        assert_eq!(outcome, ReloadOutcome::Applied);
    }
}

/// Starts nodes that save their state in `dir`.
async fn start(size: usize, dir: &Path, rules: impl Fn(Ipv4Addr) -> String) -> Vec<TestNode> {
    TestNode::start_group(size, dir, |host| {
        format!("state_dir: {:?}\n{}", dir.join(host.to_string()), rules(host))
    })
    .await
}

/// Whether the saved state of a node shows that the choice of `pool` has ended. Returns `None`
/// if the state has no such choice.
fn has_ended(node: &TestNode, dir: &Path, pool: &str) -> Option<bool> {
    Some(saved_choice(&dir.join(node.host.to_string()), pool)?["stamp"]["keep_ms"].is_u64())
}

/// Waits until the saved state of each node shows that the choice of `pool` has ended.
async fn wait_until_ended(nodes: &[TestNode], dir: &Path, pool: &str) {
    for node in nodes {
        wait_until("the choice has ended", || async { has_ended(node, dir, pool) == Some(true) })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_rule_does_not_inherit_the_choice_of_a_deleted_rule() {
    for size in [1, 3] {
        let (first, second) = (Server::start().await, Server::start().await);
        let dir = tempfile::tempdir().unwrap();
        let nodes = start(size, dir.path(), |host| rule("trial", host, &[&first, &second])).await;
        fail_over(&nodes, &first, &second).await;
        edit(&nodes, |host| other_rule(host, &first)).await;
        edit(&nodes, |host| rule("db", host, &[&first, &second])).await;
        connect_all(&nodes, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unrelated_rule_does_not_inherit_from_a_rule_that_the_same_edit_deletes() {
    for size in [1, 3] {
        let servers = [Server::start().await, Server::start().await, Server::start().await];
        let ([first, second, third], dir) = (&servers, tempfile::tempdir().unwrap());
        let nodes = start(size, dir.path(), |host| rule("trial", host, &[first, second])).await;
        fail_over(&nodes, first, second).await;
        let db = |host| rule("db", host, &[first, second, third]);
        edit(&nodes, |host| db(host).replace(":8001'", ":8002'")).await;
        edit(&nodes, db).await;
        connect_all(&nodes, first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits until the choices end"]
async fn choice_does_not_end_while_only_a_peer_has_its_pool() {
    for is_absent in [false, true] {
        let (first, second) = (Server::start().await, Server::start().await);
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let mut nodes = start(3, dir, |host| rule("trial", host, &[&first])).await;
        connect_all(&nodes, &first).await;
        edit(&nodes[2..], |host| rule("db", host, &[&second])).await;
        for node in &nodes {
            wait_until("the choice is saved", || async { has_ended(node, dir, "db").is_some() })
                .await;
        }
        if is_absent {
            nodes.truncate(2);
        }
        // The round that ends the choice of `trial` has also evaluated the choice of `db`.
        edit(&nodes[..2], |host| other_rule(host, &first)).await;
        wait_until_ended(&nodes, dir, "trial").await;
        assert!(nodes.iter().all(|node| has_ended(node, dir, "db") == Some(false)));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits until the choices end"]
async fn choice_ends_when_no_node_uses_active_standby_in_its_pool() {
    for size in [1, 3] {
        let (first, second) = (Server::start().await, Server::start().await);
        let dir = tempfile::tempdir().unwrap();
        let db = |host| rule("db", host, &[&first, &second]);
        let nodes = start(size, dir.path(), db).await;
        fail_over(&nodes, &first, &second).await;
        edit(&nodes, |host| db(host).replace("active_standby", "random")).await;
        wait_until_ended(&nodes, dir.path(), "db").await;
        edit(&nodes, db).await;
        connect_all(&nodes, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn choice_follows_a_rename_and_a_move_into_an_upstream() {
    for size in [1, 3] {
        let servers = [Server::start().await, Server::start().await, Server::start().await];
        let ([first, second, third], dir) = (&servers, tempfile::tempdir().unwrap());
        let nodes = start(size, dir.path(), |host| rule("db", host, &[first, second])).await;
        fail_over(&nodes, first, second).await;
        // Each edit also changes the list, so the new pool is no copy of the old one.
        let addresses = [first, second].map(Server::address);
        let edits: [&dyn Fn(Ipv4Addr) -> String; 2] = [
            &|host| rule("renamed", host, &[third, first, second]),
            &|host| {
                format!(
                    "upstreams: [{{ name: app, backends: {addresses:?}, balance: active_standby }}]\n\
                     rules: [{{ name: renamed, listen: '{host}:8001', upstream: app }}]"
                )
            },
        ];
        for rules in edits {
            for index in 0..size {
                edit(&nodes[index..=index], rules).await;
                connect_all(&nodes, second).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_node_does_not_bring_the_choice_of_a_deleted_rule_to_a_running_pool() {
    let (first, second) = (Server::start().await, Server::start().await);
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(3, dir.path(), |host| rule("trial", host, &[&first, &second])).await;
    fail_over(&nodes, &first, &second).await;
    let db = |host| rule("db", host, &[&first, &second]);
    edit(&nodes[..2], |host| other_rule(host, &first)).await;
    edit(&nodes[..2], db).await;
    connect_all(&nodes[..2], &first).await;
    connect_all(&nodes[2..], &second).await;
    edit(&nodes[2..], db).await;
    connect_all(&nodes, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_that_is_renamed_by_a_restart_keeps_its_choice() {
    let (first, second) = (Server::start().await, Server::start().await);
    let dir = tempfile::tempdir().unwrap();
    let start = async |name: &str| {
        let host = unique_host();
        let rules = rule(name, host, &[&first, &second]);
        [TestNode::start(host, &format!("state_dir: {:?}\n{rules}", dir.path())).await]
    };
    let nodes = start("db").await;
    fail_over(&nodes, &first, &second).await;
    wait_for_saved_failover(dir.path()).await;
    drop(nodes);
    connect_all(&start("renamed").await, &second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_of_a_cluster_node_keeps_the_choice_despite_a_new_name_and_backend() {
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let ([first, second, third], dir) = (&servers, tempfile::tempdir().unwrap());
    let host = unique_host();
    let state = dir.path().join(host.to_string());
    let cluster = format!("cluster: {{ bind_addr: '{host}:9090', state_dir: {state:?} }}\n");
    let nodes =
        [TestNode::start(host, &(cluster.clone() + &rule("db", host, &[first, second]))).await];
    let saved = || saved_choice(&state, "db");
    wait_until("the layout and the choice are saved", async || {
        state.join("pools.json").exists() && saved().is_some()
    })
    .await;
    let initial = saved();
    fail_over(&nodes, first, second).await;
    wait_until("the second choice is saved", async || saved() != initial).await;
    drop(nodes);
    let config = cluster + &rule("renamed", host, &[first, second, third]);
    connect_all(&[TestNode::start(host, &config).await], second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_cluster_keeps_the_choice() {
    let (first, second) = (Server::start().await, Server::start().await);
    let dir = tempfile::tempdir().unwrap();
    let config =
        |host| format!("state_dir: {:?}\n{}", dir.path(), rule("db", host, &[&first, &second]));
    let host = unique_host();
    let nodes = [TestNode::start(host, &config(host)).await];
    fail_over(&nodes, &first, &second).await;
    wait_for_saved_failover(dir.path()).await;
    drop(nodes);

    let host = unique_host();
    let cluster = format!("cluster: {{ bind_addr: '{host}:9090' }}\n");
    connect_all(&[TestNode::start(host, &(cluster + &config(host))).await], &second).await;
}
