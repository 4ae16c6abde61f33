//! Session ticket secrets in `status` and in the metrics.

use tidegate::admin::api_types::Status;

use crate::support::backend::Backend;
use crate::world::{World, backends_of, host, web_rule};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_has_secrets_of_its_own_from_the_start() {
    let backend = Backend::echo().await;
    let host = host();
    let world = World::start(host, &web_rule(host, &backends_of(&[&backend]))).await;
    let status: Status = world.view("/api/v1/status").await;
    // The current secret, plus the next one in the second half of an epoch.
    assert!((1..=2).contains(&status.tickets.secrets), "{:?}", status.tickets);
    assert!(status.tickets.sealing_s.is_some() && !status.tickets.shared);
    let metrics = world.metrics().await;
    assert!(metrics.contains("\ntidegate_tickets_shared 0\n"), "{metrics}");
}
