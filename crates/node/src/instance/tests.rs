//! Takes the example collection, which has only its file and its registration, through real nodes.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use tidegate_test_support::wait::wait_until;

use super::Node;
use crate::replicated::EncodedRecords;
use crate::services::Upgrade;

const SECRET: &str = "6f1ed002ab5595859014ebf0951522d96f1ed002ab5595859014ebf0951522d9";

#[tokio::test(flavor = "multi_thread")]
async fn new_collection_is_fetched_before_serving_and_exchanged() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path(), "a", &cluster("a", None)).await;
    block(&first, "mallory");
    let second = start(dir.path(), "b", &cluster("b", Some(&first))).await;
    assert_eq!(blocked(&second), ["mallory"]);

    block(&second, "eve");
    wait_until("the first node has both users", || blocked(&first) == ["eve", "mallory"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_collection_is_saved_and_handed_over() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "a", "").await;
    assert!(!dir.path().join("a/collections").exists());
    block(&node, "mallory");
    node.drain().await;
    drop(node);
    let saved = fs::read_to_string(dir.path().join("a/collections/blocked.json")).unwrap();
    assert_eq!(saved, r#"["mallory"]"#);
    let node = start(dir.path(), "a", "").await;
    assert_eq!(blocked(&node), ["mallory"]);

    let successor = start(dir.path(), "b", "").await;
    let handover = serde_json::to_string(&node.services.export()).unwrap();
    successor.services.upgrade(Upgrade::Import(&serde_json::from_str(&handover).unwrap())).await;
    assert_eq!(blocked(&successor), ["mallory"]);
}

async fn start(dir: &Path, name: &str, cluster: &str) -> Arc<Node> {
    let text = format!(
        "workers: 1\ndrain_delay: 0s\nstate_dir: {name}\nadmin: {{ listen: '127.0.0.1:0' }}\n\
         rules: [{{ listen: '127.0.0.1:0', protocol: http, routes: [{{ respond: 200 }}] }}]\n{cluster}"
    );
    Node::start(tidegate_config::parse(&text, "lb.yaml", dir).unwrap().plan).await.unwrap()
}

fn cluster(name: &str, seed: Option<&Node>) -> String {
    let seed = seed.and_then(|seed| seed.core.node.cluster.as_ref());
    let peers = Vec::from_iter(seed.map(|cluster| cluster.address().0.to_string()));
    format!(
        "cluster: {{ node_name: {name}, bind_addr: '127.0.0.1:0', peers: {peers:?}, secret: {SECRET} }}"
    )
}

fn block(node: &Node, user: &str) {
    node.features.collections.receive("blocked_users", &EncodedRecords::new(&[user])).unwrap();
}

/// The records that the node would send to an old process.
fn blocked(node: &Node) -> Vec<String> {
    let denials = node.features.collections.denials();
    let users = denials.iter().find(|(name, _)| *name == "blocked_users");
    users.map_or(Vec::new(), |(_, records)| records.decode().unwrap())
}
