//! The output of the commands against a running cluster.

use serde_json::Value;
use tidegate_admin::api_types::{Members, Status};
use tidegate_admin::overview::Overview;

use crate::node::cluster::{start_cluster, start_three_nodes};
use crate::node::world::{TestNode, backends_yaml, is_served, wait_until};
use crate::support::backend::Backend;

/// Runs `tidegate` against `node`, and returns its standard output with single spaces.
async fn run_cli(args: &str, node: &TestNode) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split(' ')).args(["--admin", &node.address(9900).to_string()]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_and_limits_commands_show_one_node_or_all_nodes() {
    let backend = Backend::echo().await;
    let limit = "rate_limit: { limit: 2, window: 1d, scope: node }";
    let mut nodes = start_three_nodes(&format!("{}, {limit}", backends_yaml(&[&backend]))).await;
    for (node, admitted) in [(0, true), (1, true), (1, true), (1, false)] {
        assert_eq!(is_served(nodes[node].address(8001)).await, admitted);
    }
    for command in ["rules", "limits"] {
        let table = run_cli(command, &nodes[1]).await;
        assert!(table.starts_with("this node only (n2); use --all-nodes"), "{table}");
    }
    let table = run_cli("limits --all-nodes", &nodes[0]).await;
    assert!(table.contains("\nweb n2 connections node token_bucket 2 per day 2 2 1 "), "{table}");
    assert!(table.ends_with("\nweb (total) - - - - - 3 1 - -\n"), "{table}");
    let clients = run_cli("limits --clients", &nodes[0]).await;
    assert!(clients.contains(" 2 per day "), "{clients}");
    let overview: Overview = nodes[0].get_json("/api/v1/overview").await;
    assert_eq!(overview.limits[0].allowed_text, "2 per day");

    drop(nodes.pop());
    wait_until("n3 has failed", || async {
        let members: Members = nodes[0].get_json("/api/v1/members").await;
        members.members.iter().any(|member| member.state == "failed")
    })
    .await;
    let table = run_cli("rules --all-nodes", &nodes[0]).await;
    assert!(
        table.contains("\nweb n2 ") && table.ends_with("\nmissing: n3 has failed\n"),
        "{table}"
    );
    let json = run_cli("limits --all-nodes --json", &nodes[0]).await;
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["nodes"][1]["answer"]["limits"][0]["rate_text"], "2 per day");
    assert_eq!(json["missing"][0]["node"], "n3");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_config_drift() {
    let backend = Backend::echo().await;
    let nodes = start_cluster(2, &backends_yaml(&[&backend])).await;
    assert!(!run_cli("status", &nodes[0]).await.contains("DRIFT"));

    let text = std::fs::read_to_string(&nodes[1].file).unwrap();
    std::fs::write(&nodes[1].file, text + "drain_delay: 1s\n").unwrap();
    nodes[1].node.reload(&nodes[1].file).await;
    for (node, peer) in [(&nodes[0], "n2"), (&nodes[1], "n1")] {
        wait_until("the digest has spread", || async {
            node.get_json::<Status>("/api/v1/status").await.config.differs_from == [peer]
        })
        .await;
        let status = run_cli("status", node).await;
        assert!(status.contains(&format!("configuration differs from {peer}\n")), "{status}");
    }
}
