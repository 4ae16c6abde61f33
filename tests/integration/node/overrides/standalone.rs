//! A node without `cluster` saves its overrides, and keeps them when it gets that section.

use std::path::Path;

use tidegate_admin::api_types::Status;

use super::site::{INLINE, Site, UPSTREAM, expect_backends};
use crate::node::world::{TestNode, unique_host, wait_until};

const GROUPS: &str = "groups: [{ backends: ['$a'] }, { backends: ['$b'] }]";

async fn start(site: &Site, dir: &Path, route: &str, has_cluster: bool) -> TestNode {
    let host = unique_host();
    let mut config = site.config(host, INLINE, &[route, GROUPS]) + &format!("state_dir: {dir:?}\n");
    if has_cluster {
        config += &format!("cluster: {{ bind_addr: '{host}:9090' }}\n");
    }
    TestNode::start(host, &config).await
}

async fn issue_overrides(site: &Site, node: &TestNode) {
    site.run(node, "ban 192.0.2.1", "is banned").await;
    site.run(node, "backend add $c --rule web/x", "added").await;
    site.run(node, "drain $a --rule web/x", "is drained").await;
    site.run(node, "split web/y 1=0 2=1", "is split").await;
}

async fn status(node: &TestNode) -> Status {
    node.get_json("/api/v1/status").await
}

async fn expect_overrides(node: &TestNode) {
    assert_eq!(status(node).await.bans, 1);
    expect_backends(node, "x", "bc").await;
    expect_backends(node, "y", "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_survive_a_crash_a_restart_and_adding_or_removing_cluster() {
    let (site, original) = (Site::new().await, tempfile::tempdir().unwrap());
    let node = start(&site, original.path(), INLINE, false).await;
    issue_overrides(&site, &node).await;

    // The copy has the state that a crash would leave.
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(original.path().join("state.json"), dir.path().join("state.json")).unwrap();
    for has_cluster in [false, false, true, false] {
        let node = start(&site, dir.path(), INLINE, has_cluster).await;
        expect_overrides(&node).await;
        node.node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_follow_backends_that_move_while_the_node_is_stopped() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let node = start(&site, dir.path(), INLINE, false).await;
    wait_until("the layout is saved", async || dir.path().join("pools.json").exists()).await;
    issue_overrides(&site, &node).await;
    drop(node);
    expect_overrides(&start(&site, dir.path(), UPSTREAM, false).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_brings_its_overrides_into_a_running_cluster() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let config = |host| site.config(host, INLINE, &[INLINE, GROUPS]);
    let members = TestNode::start_group(2, dir.path(), config).await;
    let state = dir.path().join("state");
    let node = start(&site, &state, INLINE, false).await;
    issue_overrides(&site, &node).await;
    drop(node);

    let (host, seed, keys) = (unique_host(), members[0].host, dir.path().join("keys"));
    let settings = format!(
        "state_dir: {state:?}\ncluster: {{ node_name: new, keys_file: {keys:?}, \
         bind_addr: '{host}:9090', peers: ['{seed}:9090'] }}\n"
    );
    let joined = TestNode::start(host, &(settings + &config(host))).await;
    for node in members.iter().chain([&joined]) {
        wait_until("the ban arrives", async || status(node).await.bans == 1).await;
        expect_overrides(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_write_is_reported() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    std::fs::create_dir(dir.path().join("state.json.new")).unwrap();
    let node = start(&site, dir.path(), INLINE, false).await;
    site.run(&node, "ban 192.0.2.1", "this node cannot write to its `state_dir`").await;
    site.run(&node, "status", "cannot save bans and other overrides").await;
}
