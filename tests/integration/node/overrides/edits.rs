//! The effect of configuration changes on backend overrides.

use serde_json::Value;
use tidegate_admin::api_types::Status;
use tidegate_node::ReloadOutcome;

use super::site::{INLINE, Site, UPSTREAM, expect_backends};
use crate::node::world::{TestNode, unique_host, wait_until};

const ONLY_A: &str = "backends: ['$a']";
const HEAVY_B: &str = "backends: ['$a', { address: '$b', weight: 2 }]";

#[tokio::test(flavor = "multi_thread")]
async fn drain_survives_edits_and_renames() {
    let site = Site::new().await;
    let node = site.start(&[INLINE]).await;
    site.run(&node, "drain $b", "is drained").await;
    let groups = "groups: [{ backends: ['$a'] }, { backends: ['$b'] }]";
    for route in [HEAVY_B, ONLY_A, INLINE, groups, INLINE] {
        assert!(site.reload(&node, INLINE, &[route]).await);
        expect_backends(&node, "x", "a").await;
    }
    let renamed = site.config(node.host, INLINE, &[HEAVY_B]).replace("name: web", "name: www");
    assert_eq!(node.reload(&renamed).await, ReloadOutcome::Applied);
    expect_backends(&node, "x", "a").await;
    site.run(&node, "undrain $b --rule www", "back in service").await;
    assert!(site.reload(&node, INLINE, &[INLINE]).await);
    expect_backends(&node, "x", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_route_inherits_a_drain_that_covers_all_other_routes() {
    let site = Site::new().await;
    for (before, route, expected) in [
        (&[INLINE][..], HEAVY_B, "a"),
        (&[INLINE, "respond: 503"], INLINE, "a"),
        (&[INLINE], "groups: [{ backends: ['$a'] }, { backends: ['$b'] }]", "a"),
        (&[INLINE], "backends: ['$b']", "b"),
    ] {
        let node = site.start(before).await;
        site.run(&node, "drain $b", "is drained").await;
        assert!(site.reload(&node, INLINE, &[INLINE, route]).await);
        expect_backends(&node, "y", expected).await;
        site.run(&node, "undrain $b", "back in service").await;
        assert!(site.reload(&node, INLINE, &[INLINE, "backends: ['$b', '$a']"]).await);
        expect_backends(&node, "y", "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_route_inherits_the_drain_of_an_address_that_either_route_resolves() {
    let site = Site::new().await;
    let by_name = &format!("backends: ['$a', 'localhost:{}']", site.0[1].address.port())[..];
    for (first, second) in [(INLINE, by_name), (by_name, INLINE), (by_name, by_name)] {
        let node = site.start(&[first]).await;
        site.run(&node, "drain $b", "is drained").await;
        assert!(site.reload(&node, INLINE, &[first, second]).await);
        expect_backends(&node, "y", "a").await;
        site.run(&node, "undrain $b", "back in service").await;
        expect_backends(&node, "y", "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_that_a_new_node_adds_inherits_a_drain() {
    let (site, hosts) = (Site::new().await, [unique_host(), unique_host()]);
    let config = |host, routes| {
        let keys =
            format!("node_name: '{host}', bind_addr: '{host}:9090', peers: ['{}:9090']", hosts[0]);
        site.config(host, INLINE, routes) + &format!("cluster: {{ {keys} }}\n")
    };
    let old = TestNode::start(hosts[0], &config(hosts[0], &[INLINE])).await;
    site.run(&old, "drain $b", "is drained").await;
    let new = TestNode::start(hosts[1], &config(hosts[1], &[INLINE, INLINE])).await;
    expect_backends(&new, "y", "a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_route_does_not_inherit_the_drain_of_one_route() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, INLINE]).await;
    site.run(&node, "drain $b --route x", "is drained").await;
    let config = site.config(node.host, INLINE, &[INLINE, INLINE]);
    let replaced = config.replace("name: y, match: { path: /y }", "name: z, match: { path: /z }");
    assert_eq!(node.reload(&replaced).await, ReloadOutcome::Applied);
    expect_backends(&node, "z", "ab").await;

    // Without the other routes, the backend is drained everywhere.
    assert!(site.reload(&node, INLINE, &[INLINE]).await);
    assert!(site.reload(&node, INLINE, &[INLINE, INLINE]).await);
    expect_backends(&node, "y", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_backend_stays_in_service_when_it_enters_the_configuration() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, ONLY_A]).await;
    site.run(&node, "drain $b", "is drained").await;
    site.run(&node, "backend add $b --route y", "was added").await;
    assert!(site.reload(&node, INLINE, &[ONLY_A, INLINE]).await);
    expect_backends(&node, "y", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_follows_a_renamed_route_without_a_match() {
    let (site, host) = (Site::new().await, unique_host());
    let config = site.config(host, INLINE, &[INLINE]).replace("match: { path: /x }, ", "");
    let node = TestNode::start(host, &config).await;
    site.run(&node, "drain $b", "is drained").await;
    let renamed = config.replace("name: x", "name: renamed");
    assert_eq!(node.reload(&renamed).await, ReloadOutcome::Applied);
    expect_backends(&node, "x", "a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_survives_a_rename_by_a_restart() {
    let (site, host, state) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let cluster =
        format!("cluster: {{ bind_addr: '{host}:9090', state_dir: {:?} }}\n", state.path());
    let config = site.config(host, INLINE, &[HEAVY_B]) + &cluster;
    let node = TestNode::start(host, &config).await;
    wait_until("the layout is saved", async || state.path().join("pools.json").exists()).await;
    site.run(&node, "drain $b", "is drained").await;
    drop(node);
    let node = TestNode::start(host, &config.replace("name: x", "name: renamed")).await;
    expect_backends(&node, "x", "a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_of_an_older_version_survives_edits_only_if_it_is_in_effect() {
    let (site, host, state) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let cluster =
        format!("cluster: {{ bind_addr: '{host}:9090', state_dir: {:?} }}\n", state.path());
    let config = |route| site.config(host, INLINE, &[route]) + &cluster;
    let node = TestNode::start(host, &config(INLINE)).await;
    site.run(&node, "drain $a", "is drained").await;
    site.run(&node, "drain $b --force", "is drained").await;
    drop(node);
    // An older version writes drains with its own boot ID.
    let file = state.path().join("state.json");
    let mut saved: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    for drain in saved["acts"]["drains"].as_array_mut().unwrap() {
        drain["stamp"]["writer"]["boot"] = 7.into();
    }
    std::fs::write(file, saved.to_string()).unwrap();

    let node = TestNode::start(host, &config(HEAVY_B)).await;
    expect_backends(&node, "x", "b").await;
    let edited = config("backends: [{ address: '$a', weight: 3 }, { address: '$b', weight: 2 }]");
    assert_eq!(node.reload(&edited).await, ReloadOutcome::Applied);
    expect_backends(&node, "x", "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn superseded_override_is_reported_and_does_not_return() {
    let site = Site::new().await;
    for (command, route, ended) in [
        ("backend add $c --route x", "backends: ['$a', '$c']", "adds $c to web/x"),
        ("backend add $c --route x", "respond: 204", "adds $c to web/x"),
        ("backend remove $b", ONLY_A, "removes $b from web/x"),
        ("backend weight $b 0", HEAVY_B, "gives $b weight 0 in web/x"),
    ] {
        let node = site.start(&[INLINE]).await;
        site.run(&node, command, "web/x").await;
        assert!(site.reload(&node, INLINE, &[route]).await);
        let expected = site.expand(&format!("this change ends the override that {ended}"));
        assert!(reload_warnings(&node).await.contains(&expected), "{command}");
        assert!(site.reload(&node, INLINE, &[INLINE]).await);
        expect_backends(&node, "x", "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_lists_only_the_overrides_that_mask_it() {
    let site = Site::new().await;
    for (command, route, is_masked) in [
        ("drain $b", HEAVY_B, true),
        ("drain $b", ONLY_A, false),
        ("backend add $c --route x", ONLY_A, true),
        ("backend remove $a", ONLY_A, true),
        ("backend remove $a", HEAVY_B, false),
    ] {
        let node = site.start(&[INLINE]).await;
        site.run(&node, command, "web/x").await;
        assert!(site.reload(&node, INLINE, &[route]).await);
        let warnings = reload_warnings(&node).await;
        assert_eq!(warnings.contains("web/x still applies"), is_masked, "{command}: {warnings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_survives_moves_and_ends_with_its_copy() {
    let site = Site::new().await;
    let node = site.start(&[INLINE]).await;
    site.run(&node, "backend remove $b", "was removed").await;
    for route in [UPSTREAM, INLINE, UPSTREAM] {
        assert!(site.reload(&node, INLINE, &[route]).await);
        assert!(!reload_warnings(&node).await.contains("this change ends"));
        expect_backends(&node, "x", "a").await;
    }
    assert!(site.reload(&node, ONLY_A, &[UPSTREAM]).await);
    assert!(site.reload(&node, INLINE, &[INLINE]).await);
    expect_backends(&node, "x", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_ends_when_the_last_node_reloads() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let nodes =
        TestNode::start_group(3, dir.path(), |host| site.config(host, INLINE, &[INLINE])).await;
    site.run(&nodes[0], "backend remove $b", "was removed").await;
    for node in &nodes {
        expect_backends(node, "x", "a").await;
        edit(node, &site.expand(INLINE), &site.expand(ONLY_A)).await;
    }
    for node in &nodes {
        wait_until("the removal has ended", || async { override_count(node).await == 0 }).await;
        edit(node, &site.expand(ONLY_A), &site.expand(INLINE)).await;
        expect_backends(node, "x", "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn override_stays_while_the_only_node_with_its_backend_is_away() {
    let site = Site::new().await;
    let mut nodes = site.start_pair(&[ONLY_A], &[INLINE]).await;
    site.run(&nodes[1], "backend remove $b", "was removed").await;
    wait_until("the removal arrives", || async { override_count(&nodes[0]).await == 1 }).await;
    nodes.remove(1).node.drain().await;
    super::wait_for_convergence(&nodes).await;
    edit(&nodes[0], "path: /x", "path: /other").await;
    assert_eq!(override_count(&nodes[0]).await, 1);
}

/// Replaces text in the node's file, and reloads it.
async fn edit(node: &TestNode, from: &str, to: &str) {
    let text = std::fs::read_to_string(&node.file).unwrap();
    std::fs::write(&node.file, text.replace(from, to)).unwrap();
    assert_eq!(Box::pin(node.node.reload(&node.file)).await, ReloadOutcome::Applied);
}

async fn override_count(node: &TestNode) -> usize {
    node.get_json::<Status>("/api/v1/status").await.overlay.len()
}

async fn reload_warnings(node: &TestNode) -> String {
    node.get_json::<Value>("/api/v1/status").await["config"]["warnings"].to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_add_undoes_a_removal_from_all_routes() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, INLINE]).await;
    site.run(&node, "backend remove --rule web $b", "was removed from web/x, web/y").await;
    expect_backends(&node, "y", "a").await;
    site.run(&node, "backend add --rule web $b", "was added to web/x, web/y").await;
    for route in ["x", "y"] {
        expect_backends(&node, route, "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_that_a_restart_adds_inherits_a_drain() {
    let (site, host, state) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let config =
        |routes| site.config(host, INLINE, routes) + &format!("state_dir: {:?}\n", state.path());
    let node = TestNode::start(host, &config(&[INLINE])).await;
    wait_until("the layout is saved", async || state.path().join("pools.json").exists()).await;
    site.run(&node, "drain $b", "is drained").await;
    drop(node);
    let node = TestNode::start(host, &config(&[INLINE, INLINE])).await;
    expect_backends(&node, "y", "a").await;
}
