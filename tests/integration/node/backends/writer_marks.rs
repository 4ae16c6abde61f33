//! A MySQL server that was writable beside the active one is no successor.

use std::slice;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;

use super::database_roles::{Database, MYSQL, mysql, rule, start, status};
use crate::node::overrides::run_command;
use crate::node::world::{TestNode, unique_host, wait_until};

fn writable() -> Vec<u8> {
    mysql("", "\x010")
}

fn read_only() -> Vec<u8> {
    mysql("", "\x011")
}

/// Makes `server` report its shutdown until the nodes have marked it down.
async fn stop(server: &Database, nodes: &[TestNode]) {
    server.report(b"\x03\0\0\0\xff\x1d\x04".to_vec(), nodes, "error 1053").await;
    server.wait_for_more_checks(nodes).await;
}

/// Changes `read_only`, and waits until the nodes have had time to act on it.
async fn set_writable(server: &Database, is_writable: bool, nodes: &[TestNode]) {
    let (replies, role) =
        if is_writable { (writable(), "primary") } else { (read_only(), "replica") };
    server.report(replies, nodes, role).await;
    server.wait_for_more_checks(nodes).await;
}

/// Fails over from `old` to `new`, and brings `old` back without `read_only`.
async fn fail_over_and_return(old: &Database, new: &Database, nodes: &[TestNode]) {
    stop(old, nodes).await;
    set_writable(new, true, nodes).await;
    new.wait_until_active(nodes).await;
    set_writable(old, true, nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn former_primary_is_no_successor_until_it_was_read_only() {
    for size in [1, 3] {
        let (nodes, old, new, _dir) = start(size, MYSQL, [writable(), read_only()]).await;
        fail_over_and_return(&old, &new, &nodes).await;
        // The real primary restarts with `read_only` in its file, and is then demoted on purpose.
        stop(&new, &nodes).await;
        for is_writable in [false, true, false] {
            set_writable(&new, is_writable, &nodes).await;
            assert!(new.is_active(&nodes).await, "{size} nodes");
        }
        set_writable(&old, false, &nodes).await;
        set_writable(&old, true, &nodes).await;
        old.wait_until_active(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failback_works_although_no_check_saw_the_former_primary_read_only() {
    for size in [1, 3] {
        let (nodes, old, new, _dir) = start(size, MYSQL, [writable(), read_only()]).await;
        new.wait_for_more_checks(&nodes).await;
        stop(&old, &nodes).await;
        set_writable(&new, true, &nodes).await;
        new.wait_until_active(&nodes).await;
        new.wait_for_more_checks(&nodes).await;
        set_writable(&new, false, &nodes).await;
        set_writable(&old, true, &nodes).await;
        old.wait_until_active(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn former_primary_that_returns_while_its_successor_is_down_stays_unused() {
    for size in [1, 3] {
        let (nodes, old, new, _dir) = start(size, MYSQL, [writable(), read_only()]).await;
        new.wait_for_more_checks(&nodes).await;
        stop(&old, &nodes).await;
        set_writable(&new, true, &nodes).await;
        new.wait_until_active(&nodes).await;
        new.wait_for_more_checks(&nodes).await;
        stop(&new, &nodes).await;
        set_writable(&old, true, &nodes).await;
        assert!(new.is_active(&nodes).await, "{size} nodes");
        set_writable(&old, false, &nodes).await;
        set_writable(&old, true, &nodes).await;
        old.wait_until_active(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits until a failover has been blocked for 3 s"]
async fn mark_persists_across_a_restart_and_a_drain_overrides_it() {
    let (old, new) =
        (Database::start(MYSQL, writable()).await, Database::start(MYSQL, read_only()).await);
    let dir = tempfile::tempdir().unwrap();
    let start_node = async || {
        let host = unique_host();
        let config = format!("state_dir: {:?}\n{}", dir.path(), rule(host, MYSQL, [&old, &new]));
        TestNode::start(host, &config).await
    };
    let node = start_node().await;
    old.wait_until_active(slice::from_ref(&node)).await;
    fail_over_and_return(&old, &new, slice::from_ref(&node)).await;
    stop(&new, slice::from_ref(&node)).await;
    drop(node);

    let nodes = [start_node().await];
    wait_until("the failover is blocked", async || {
        let problems = status(&nodes[0]).await.problems;
        problems.iter().any(|problem| problem.text.contains("was writable beside"))
    })
    .await;
    assert!(new.is_active(&nodes).await);
    let drain = json!({ "backend": new.backend.address.to_string() });
    run_command(&nodes[0], CommandKind::Drain, drain).await.unwrap();
    old.wait_until_active(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn switchover_that_promotes_first_ends_with_the_demotion() {
    for (size, standby) in [(1, read_only()), (3, read_only()), (1, writable())] {
        let (nodes, old, new, _dir) = start(size, MYSQL, [writable(), standby]).await;
        set_writable(&new, true, &nodes).await;
        assert!(old.is_active(&nodes).await, "{size} nodes");
        set_writable(&old, false, &nodes).await;
        new.wait_until_active(&nodes).await;
    }
}

/// Servers with shared storage take turns, and are never read-only.
#[tokio::test(flavor = "multi_thread")]
async fn servers_that_never_run_together_replace_each_other() {
    let (nodes, first, second, _dir) = start(1, MYSQL, [writable(), b"\0\0\0\0".to_vec()]).await;
    for (old, new) in [(&first, &second), (&second, &first)] {
        stop(old, &nodes).await;
        set_writable(new, true, &nodes).await;
        new.wait_until_active(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn galera_and_allowed_primaries_replace_each_other() {
    const ALLOWED: &str = "type: mysql, user: check, allow_multiple_primaries: true";
    for (check, replies) in [(MYSQL, mysql("\x01a\x014", "\x010")), (ALLOWED, writable())] {
        let (nodes, first, second, _dir) = start(1, check, [replies.clone(), replies]).await;
        second.wait_for_more_checks(&nodes).await;
        stop(&first, &nodes).await;
        second.wait_until_active(&nodes).await;
    }
}
