//! A node that runs a drill says so wherever an operator looks.

use tidegate_admin::api_types::Status;
use tidegate_admin::overview::Overview;
use tidegate_node::ReloadOutcome;

use crate::node::overrides::splits::expect_output;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

const NOTICE: &str = "runs a drill";

#[tokio::test(flavor = "multi_thread")]
async fn status_doctor_and_overview_report_a_drill_until_the_key_is_removed() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let rules = web_rule(host, &backends_yaml(&[&backend]));
    let node = TestNode::start(host, &format!("drill: true\n{rules}")).await;
    expect_output(&node, "status", NOTICE).await;
    expect_output(&node, "doctor", NOTICE).await;
    wait_until("the overview reports the drill", async || {
        let overview: Overview = node.get_json("/api/v1/overview").await;
        serde_json::to_string(&overview).unwrap().contains(NOTICE)
    })
    .await;

    assert_eq!(node.reload(&rules).await, ReloadOutcome::Applied);
    let status: Status = node.get_json("/api/v1/status").await;
    assert!(status.problems.iter().all(|problem| !problem.text.contains(NOTICE)));
}
