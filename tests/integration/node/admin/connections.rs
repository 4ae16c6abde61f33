//! Any node can list and close the connections of the whole cluster.

use std::collections::BTreeSet;

use tidegate_admin::api::connections::{ConnectionFilter, Connections};
use tidegate_admin::api_types::NodeResponses;
use tidegate_admin::{Client, Target};

use crate::node::overrides::start_three_nodes;
use crate::node::world::{EchoClient, TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

fn admin_client(node: &TestNode) -> Client {
    let target: Target = format!("http://{}:9900", node.host).parse().unwrap();
    Client::new(target, None)
}

async fn connect_clients(node: &TestNode, count: usize) -> Vec<EchoClient> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(client.echoes().await);
        clients.push(client);
    }
    clients
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_lists_and_kills_connections_of_all_nodes() {
    let backend = Backend::echo().await;
    let nodes = start_three_nodes(&backends_yaml(&[&backend])).await;
    let mut open_clients = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        open_clients.push(connect_clients(node, index + 1).await);
    }
    let list = async || -> NodeResponses<Connections> {
        nodes[1].get_json("/api/v1/connections?nodes=all&limit=2&client=127.0.0.1").await
    };
    let summarize = |all: &NodeResponses<Connections>| -> Vec<(String, u64, usize, bool)> {
        let mut by_node: Vec<_> =
            all.nodes.iter().map(|node| (node.node.clone(), &node.answer)).collect();
        by_node.sort_by(|a, b| a.0.cmp(&b.0));
        by_node
            .into_iter()
            .map(|(name, local)| (name, local.total, local.connections.len(), local.more))
            .collect()
    };
    // A peer can be queried only after its push/pull address has been received.
    wait_until("all nodes can be queried", || async { list().await.missing.is_empty() }).await;
    let all = list().await;
    let expected = [("n1", 1, 1, false), ("n2", 2, 2, false), ("n3", 3, 2, true)];
    assert_eq!(
        summarize(&all),
        expected.map(|(name, total, listed, more)| (name.to_owned(), total, listed, more))
    );
    let connections = || all.nodes.iter().flat_map(|node| &node.answer.connections);
    let ids: BTreeSet<_> = connections().map(|connection| &connection.id).collect();
    assert_eq!(ids.len(), 5, "an id names one connection in the whole cluster");
    for connection in connections() {
        assert_eq!(
            (&*connection.rule, &*connection.state, connection.bytes_up, connection.bytes_down),
            ("web", "relaying", 4, 4)
        );
        assert_eq!(connection.backends, [backend.address.to_string()]);
    }
    let local: Connections = nodes[1].get_json("/api/v1/connections").await;
    assert_eq!((local.live, local.total), (2, 2));

    // Close a connection by ID, through a node that does not own it.
    let third_node = all.nodes.iter().find(|node| node.node == "n3").unwrap();
    let id = Some(third_node.answer.connections[0].id.clone());
    let by_id = ConnectionFilter { id, ..Default::default() };
    let killed = admin_client(&nodes[0]).kill_connections(&by_id, true).await.unwrap();
    assert_eq!(killed.nodes.iter().map(|node| node.answer.killed).sum::<u64>(), 1);
    wait_until("it is gone", || async {
        list().await.nodes.iter().all(|node| node.answer.total < 3)
    })
    .await;

    // Close the connections of one node, then the connections of all nodes.
    let backend = Some(backend.address.to_string());
    let by_backend = ConnectionFilter { backend, ..Default::default() };
    let killed = admin_client(&nodes[1]).kill_connections(&by_backend, false).await.unwrap();
    assert_eq!((killed.nodes.len(), killed.nodes[0].answer.killed), (1, 2));
    let killed = admin_client(&nodes[1]).kill_connections(&by_backend, true).await.unwrap();
    assert_eq!(killed.nodes.iter().map(|node| node.answer.killed).sum::<u64>(), 3);
    for client in open_clients.iter_mut().flatten() {
        client.wait_for_close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_by_backend_name_and_rejects_kill_without_filter() {
    let backend = Backend::echo().await;
    let name = format!("localhost:{}", backend.address.port());
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &format!("backends: [\"{name}\"]"))).await;
    let mut open_clients = connect_clients(&node, 1).await;
    let found: Connections = node.get_json(&format!("/api/v1/connections?backend={name}")).await;
    assert_eq!(found.total, 1);
    let other: Connections = node.get_json("/api/v1/connections?backend=localhost:1").await;
    assert_eq!((other.total, other.live), (0, 1));

    let error = admin_client(&node).kill_connections(&ConnectionFilter::default(), true).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("select the connections to close"), "{error}");
    let typo =
        admin_client(&node).get_json::<Connections>("/api/v1/connections?clinet=10.0.0.1").await;
    assert!(typo.unwrap_err().to_string().contains("`clinet`"));
    assert!(open_clients[0].echoes().await);
}
