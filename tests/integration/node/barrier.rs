//! The states that the startup barrier reports.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde_json::{Value, json};
use tidegate_admin::api_types::{Status, TopicStatus};
use tidegate_admin::problems::ProblemCode;
use tidegate_admin::tables::render_status;
use tokio::net::TcpListener;

use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

async fn start(host: Ipv4Addr, seed: Ipv4Addr) -> TestNode {
    let rule = web_rule(host, "backends: ['127.0.0.1:1'], rate_limit: { limit: 5, window: 1h }");
    let cluster =
        format!("{{ node_name: 'n{host}', bind_addr: '{host}:9090', peers: ['{seed}:9090'] }}");
    TestNode::start(host, &format!("{rule}cluster: {cluster}\n")).await
}

async fn status(node: &TestNode) -> Status {
    node.get_json("/api/v1/status").await
}

async fn all_topics_are(node: &TestNode, expected: TopicStatus) -> bool {
    let topics = status(node).await.gossip.unwrap().topics;
    let names = BTreeSet::from_iter(topics.keys().map(String::as_str));
    assert_eq!(names, BTreeSet::from(["overrides", "pool_layouts", "usage_ids"]));
    topics.values().all(|state| *state == expected)
}

#[tokio::test(flavor = "multi_thread")]
async fn first_node_is_alone_and_second_node_opens_with_current_state() {
    let (one, two) = (unique_host(), unique_host());
    let first = start(one, two).await;
    assert!(all_topics_are(&first, TopicStatus::Alone).await);
    let second = start(two, one).await;
    assert!(all_topics_are(&second, TopicStatus::Current).await);
    let text = render_status(&status(&second).await);
    assert!(text.contains("cluster state  current: overrides, pool_layouts, usage_ids"), "{text}");
    wait_until("the first node is current", || all_topics_are(&first, TopicStatus::Current)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_silent_seed_serves_and_reports_unknown_state_until_the_seed_appears() {
    let (one, two) = (unique_host(), unique_host());
    let silent = TcpListener::bind((two, 9090)).await.unwrap();
    let first = start(one, two).await;
    assert!(all_topics_are(&first, TopicStatus::Unknown).await);
    let unknown = ["overrides", "pool_layouts", "usage_ids"];
    wait_until("the first node is ready", || async { status(&first).await.ready }).await;
    let readiness: Value = first.get_json("/readyz").await;
    assert_eq!(readiness, json!({ "ready": true, "reasons": [], "unknown": unknown }));
    let has_problem = async || {
        let problems = status(&first).await.problems;
        problems.iter().any(|problem| problem.code == ProblemCode::ClusterStateUnknown)
    };
    assert!(has_problem().await);

    drop(silent);
    let _second = start(two, one).await;
    wait_until("the first node is current", || all_topics_are(&first, TopicStatus::Current)).await;
    assert!(!has_problem().await);
}
