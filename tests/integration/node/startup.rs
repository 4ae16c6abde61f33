//! The first connections of a node that joins a cluster.

use std::net::SocketAddr;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tokio::time::timeout;

use crate::node::overrides::{is_served_from, run_command};
use crate::node::world::{EchoClient, TestNode, backends_yaml, unique_host, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// A client that is banned on the seed connects as soon as a joining node listens. The node must
/// learn of the ban before it serves that connection.
#[tokio::test(flavor = "multi_thread")]
async fn bans_from_peers_apply_to_first_connection() {
    let backend = Backend::echo().await;
    let (seed, joiner) = (unique_host(), unique_host());
    let config = |host, name| {
        let rules = web_rule(host, &backends_yaml(&[&backend]));
        format!(
            "{rules}cluster: {{ node_name: {name}, bind_addr: \"{host}:9090\", peers: [\"{seed}:9090\"] }}\n"
        )
    };
    let first = TestNode::start(seed, &config(seed, "n1")).await;
    run_command(&first, CommandKind::Ban, json!({ "client": "127.0.0.1" })).await.unwrap();

    let address = SocketAddr::from((joiner, 8001));
    let first_connection = tokio::spawn(async move {
        loop {
            if let Ok(mut client) = EchoClient::connect(address).await {
                return client.echoes().await;
            }
            tokio::task::yield_now().await;
        }
    });
    let _second = TestNode::start(joiner, &config(joiner, "n2")).await;
    assert!(!timeout(TEST_TIMEOUT, first_connection).await.unwrap().unwrap());
    assert!(is_served_from("127.0.0.2", address).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_during_startup_is_served_when_no_seed_responds() {
    let backend = Backend::echo().await;
    let (address, stopped_seed) = (unique_host(), unique_host());
    let config = format!(
        "{}cluster: {{ bind_addr: \"{address}:9090\", peers: [\"{stopped_seed}:9090\"] }}\n",
        web_rule(address, &backends_yaml(&[&backend]))
    );
    let first_connection = tokio::spawn(async move {
        loop {
            if let Ok(mut client) = EchoClient::connect(SocketAddr::from((address, 8001))).await {
                return client.echoes().await;
            }
            tokio::task::yield_now().await;
        }
    });
    let _node = TestNode::start(address, &config).await;
    assert!(timeout(TEST_TIMEOUT, first_connection).await.unwrap().unwrap());
}
