//! The effect of configuration changes on backend overrides.

use serde_json::Value;
use tidegate::node::ReloadOutcome;

use super::site::{INLINE, Site, expect_backends};
use crate::node::world::{TestNode, unique_host};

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
