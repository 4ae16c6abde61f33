//! A command returns when its overrides are on disk and on the peers, and otherwise warns.

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::Status;

use super::run_command;
use super::site::{INLINE, Site};
use crate::node::world::{TestNode, unique_host, wait_until};

const GROUPS: &str = "groups: [{ backends: ['$a'] }, { backends: ['$b'] }]";

#[tokio::test(flavor = "multi_thread")]
async fn command_returns_after_the_write_and_warns_if_it_fails() {
    let (site, host, state) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let cluster =
        format!("cluster: {{ bind_addr: '{host}:9090', state_dir: {:?} }}\n", state.path());
    let node = TestNode::start(host, &(site.config(host, INLINE, &[GROUPS]) + &cluster)).await;
    for (command, output, saved) in [
        ("ban 192.0.2.1", "is banned", "192.0.2.1"),
        ("unban 192.0.2.1", "no longer", "\"cut\": null"),
        ("drain $b", "is drained", "$b"),
        ("split web/x 1=1 2=0", "is split", "split.invalid"),
    ] {
        site.run(&node, command, output).await;
        let text = std::fs::read_to_string(state.path().join("state.json")).unwrap();
        assert!(text.contains(&site.expand(saved)), "{command}: {text}");
    }
    let temp_file = state.path().join("state.json.new");
    wait_until("writes fail", || async { std::fs::create_dir(&temp_file).is_ok() }).await;
    assert!(ban(&node, 2).await.contains("warning: this node cannot write to"));
    std::fs::remove_dir(&temp_file).unwrap();
    assert_eq!(ban(&node, 3).await, "192.0.2.3 is banned permanently");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_names_the_members_that_it_did_not_reach() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let mut nodes =
        TestNode::start_group(3, dir.path(), |host| site.config(host, INLINE, &[GROUPS])).await;
    wait_until("all peers confirm", || async { !ban(&nodes[0], 1).await.contains("warning") })
        .await;
    assert_eq!(nodes[2].get_json::<Status>("/api/v1/status").await.bans, 1);

    drop(nodes.pop());
    wait_until("the warning reports the failure", || async {
        let message = ban(&nodes[0], 2).await;
        assert!(message.contains("not confirmed: n2") && !message.contains("n1"), "{message}");
        message.contains("n2 has failed")
    })
    .await;
    for command in ["unban 192.0.2.2", "drain $b", "split web/x 1=1 2=0"] {
        site.run(&nodes[0], command, "warning: not confirmed: n2 has failed").await;
    }
}

async fn ban(node: &TestNode, host: u8) -> String {
    run_command(node, CommandKind::Ban, json!({ "client": format!("192.0.2.{host}") }))
        .await
        .unwrap()
}
