//! A split follows its route to a new name.

use std::net::Ipv4Addr;

use tidegate_admin::api_types::Status;
use tidegate_admin::tables::render_reload_result;
use tidegate_node::ReloadOutcome;

use super::splits::{backends, expect_output, named_groups, responder, wait_for_responder};
use super::wait_for_convergence;
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::backend::Backend;

/// The route `site/ROUTE`, which sends all requests to `old` unless it has a split.
fn config(host: Ipv4Addr, backends: &[Backend; 2], route: &str) -> String {
    named_groups(host, backends, [("old", 1), ("new", 0)]).replace("shop", route)
}

/// Waits until exactly these `routes` have a split.
async fn wait_for_splits(node: &TestNode, routes: &[&str]) {
    wait_until(&format!("{routes:?} have a split"), async || {
        let status: Status = node.get_json("/api/v1/status").await;
        Vec::from_iter(status.overlay.iter().map(|entry| entry.rule.as_str())) == routes
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_renames_until_the_configured_weights_change() {
    let (backends, host) = (backends().await, unique_host());
    let [shop, store] = ["shop", "store"].map(|route| config(host, &backends, route));
    let node = TestNode::start(host, &shop).await;
    expect_output(&node, "split site old=0 new=5", "is split").await;
    let address = backends[0].address.to_string();
    let scaled = store.replace(&address, &format!("{address}', '127.0.0.1:1"));
    let other_rule = store.replace("name: site", "name: www");
    for (edited, route) in [
        (&store, "site/store"),
        (&shop, "site/shop"),
        (&scaled, "site/store"),
        (&other_rule, "www/store"),
    ] {
        assert_eq!(node.reload(edited).await, ReloadOutcome::Applied);
        assert_eq!(responder(&node, 1, "/", &[]).await, "new", "{route}");
        wait_for_splits(&node, &[route]).await;
        let output = render_reload_result(&node.get_json::<Status>("/api/v1/status").await.config);
        assert!(!output.contains("split"), "{output}");
    }
    assert_eq!(node.reload(&shop.replace("weight: 1", "weight: 2")).await, ReloadOutcome::Applied);
    assert_eq!(responder(&node, 1, "/", &[]).await, "old");
    let output = render_reload_result(&node.get_json::<Status>("/api/v1/status").await.config);
    assert!(output.contains("ends its split old=0 new=5"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_reload_cannot_undo_a_newer_split_of_the_renamed_route() {
    let (backends, hosts) = (backends().await, [(); 3].map(|()| unique_host()));
    let config = |host: Ipv4Addr, route: &str| {
        let keys = format!("node_name: '{host}', bind_addr: '{host}:9090'");
        config(host, &backends, route)
            + &format!("cluster: {{ {keys}, peers: ['{}:9090'] }}", hosts[0])
    };
    let mut nodes = Vec::new();
    for host in hosts {
        nodes.push(TestNode::start(host, &config(host, "shop")).await);
    }
    wait_for_convergence(&nodes).await;
    let rename = async |index: usize, route: &str| {
        assert_eq!(nodes[index].reload(&config(hosts[index], route)).await, ReloadOutcome::Applied);
    };
    expect_output(&nodes[0], "split site old=0 new=5", "is split").await;
    rename(0, "store").await;
    for node in &nodes {
        wait_for_splits(node, &["site/shop", "site/store"]).await;
        assert_eq!(responder(node, 1, "/", &[]).await, "new");
    }

    // Undoing the rename must not restore a split that was reset under the new name.
    expect_output(&nodes[0], "split site --reset", "configured weights").await;
    rename(0, "shop").await;
    for node in &nodes {
        wait_for_responder(node, "old").await;
    }

    expect_output(&nodes[0], "split site old=0 new=6", "is split").await;
    rename(0, "store").await;
    expect_output(&nodes[0], "split site old=0 new=7", "is split").await;
    rename(1, "store").await;
    rename(2, "store").await;
    for node in &nodes {
        wait_for_splits(node, &["site/store"]).await;
        expect_output(node, "status", "site/store old=0 new=7: split").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_a_rename_by_a_restart() {
    let (backends, host, state) = (backends().await, unique_host(), tempfile::tempdir().unwrap());
    let cluster = format!("cluster: {{ bind_addr: '{host}:9090', state_dir: {:?} }}", state.path());
    let node = TestNode::start(host, &(config(host, &backends, "shop") + &cluster)).await;
    wait_until("the layout is saved", async || state.path().join("pools.json").exists()).await;
    expect_output(&node, "split site old=0 new=5", "is split").await;
    drop(node);
    let node = TestNode::start(host, &(config(host, &backends, "store") + &cluster)).await;
    assert_eq!(responder(&node, 1, "/", &[]).await, "new");
    wait_for_splits(&node, &["site/store"]).await;
}
