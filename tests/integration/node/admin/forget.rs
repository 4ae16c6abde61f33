//! `POST /api/v1/members/forget` on running nodes.

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Events, Members, Status};

use crate::node::overrides::{run_command, start_three_nodes};
use crate::node::world::{TestNode, backends_yaml, wait_until};
use crate::support::backend::Backend;

/// Tells `server` to remove the member named `node`, and returns the API's message or error.
async fn forget(server: &TestNode, node: &str) -> Result<String, String> {
    run_command(server, CommandKind::Forget, json!({ "node": node })).await
}

async fn failed_count(server: &TestNode) -> usize {
    server.get_json::<Status>("/api/v1/status").await.gossip.unwrap().failed
}

#[tokio::test(flavor = "multi_thread")]
async fn only_failed_node_can_be_forgotten() {
    let backend = Backend::echo().await;
    let mut nodes = start_three_nodes(&backends_yaml(&[&backend])).await;
    for (node, expected) in [("n1", "it is alive"), ("n9", "no member is called `n9`")] {
        let error = forget(&nodes[0], node).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    wait_until("the name of n3 is known", || async {
        let members: Members = nodes[0].get_json("/api/v1/members").await;
        members.members.iter().any(|member| member.name == "n3")
    })
    .await;
    assert!(forget(&nodes[0], "n3").await.unwrap_err().contains("it is alive"));

    drop(nodes.pop());
    for node in &nodes {
        wait_until("n3 has failed", || async { failed_count(node).await == 1 }).await;
    }
    assert!(forget(&nodes[0], "n3").await.unwrap().contains("is forgotten"));
    assert_eq!(failed_count(&nodes[0]).await, 0);
    wait_until("the peer forgets n3", || async { failed_count(&nodes[1]).await == 0 }).await;
    wait_until("the event is reported", || async {
        let events: Events = nodes[1].get_json("/api/v1/events?kind=node_left").await;
        events.events.iter().any(|event| event.subject == "n3")
    })
    .await;
}
