//! Graceful shutdown of a node.

use std::time::Duration;

use tidegate_admin::api_types::Status;
use tokio::time::timeout;

use crate::node::world::{
    EchoClient, TestNode, backends_yaml, is_served, unique_host, wait_until, web_rule,
};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

#[tokio::test(flavor = "multi_thread")]
async fn drain_fails_readiness_then_closes_listeners_then_waits() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let rules = web_rule(host, &backends_yaml(&[&backend]));
    let server =
        TestNode::start(host, &format!("drain_delay: 1s\nshutdown_timeout: 1m\n{rules}")).await;
    let mut client = EchoClient::connect(server.address(8001)).await.unwrap();
    assert!(client.echoes().await && server.node.check_ready().is_ok());

    let node = server.node.clone();
    let draining = tokio::spawn(async move { node.drain().await });
    wait_until("not ready", || async { server.node.check_ready().is_err() }).await;
    assert!(
        is_served(server.address(8001)).await,
        "connections are still accepted for drain_delay"
    );
    let status: Status = server.get_json("/api/v1/status").await;
    assert_eq!((status.ready, status.not_ready), (false, vec!["draining".to_owned()]));

    wait_until("listeners close", || async { !is_served(server.address(8001)).await }).await;
    assert!(client.echoes().await, "a live connection was cut");
    assert!(!draining.is_finished());
    drop(client);
    timeout(TEST_TIMEOUT, draining)
        .await
        .expect("the drain ends with its last connection")
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_connections_after_shutdown_timeout() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let rules = web_rule(host, &backends_yaml(&[&backend]));
    let server = TestNode::start(host, &format!("shutdown_timeout: 200ms\n{rules}")).await;
    let mut client = EchoClient::connect(server.address(8001)).await.unwrap();
    assert!(client.echoes().await);
    timeout(Duration::from_secs(5), server.node.drain()).await.expect("the drain finishes");
    client.wait_for_close().await;
}
