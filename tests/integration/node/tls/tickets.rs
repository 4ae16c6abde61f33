//! Session ticket secrets in `status` and in the metrics.

use tidegate_admin::api_types::Status;

use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::backend::Backend;

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_generates_ticket_keys_at_startup() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    let status: Status = node.get_json("/api/v1/status").await;
    // The current secret, plus the next one in the second half of an epoch.
    assert!((1..=2).contains(&status.tickets.secrets), "{:?}", status.tickets);
    assert!(status.tickets.sealing_s.is_some() && !status.tickets.shared);
    let metrics = node.metrics().await;
    assert!(metrics.contains("\ntidegate_tickets_shared 0\n"), "{metrics}");
}
