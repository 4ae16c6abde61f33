//! The manual's gRPC example, with `tonic` servers and a `tonic` client.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use tidegate_admin::api_types::Backends;
use tidegate_test_support::grpc::{GrpcClient, Server};
use tidegate_test_support::pages::{example_with, substitute};
use tonic::Code;

use crate::node::world::{TestNode, unique_host, wait_until};

/// Runs the manual's gRPC example with two backends, one of which reports `NOT_SERVING`. Calls must
/// succeed, and must be counted by gRPC status.
#[tokio::test(flavor = "multi_thread")]
async fn example_routes_calls_only_to_serving_backends() {
    let servers = [Server::start().await, Server::start().await];
    let host = unique_host();
    let replacements = [
        ("0.0.0.0:50051", format!("{host}:8001")),
        ("10.0.5.1:50051", servers[0].address.to_string()),
        ("10.0.5.2:50051", servers[1].address.to_string()),
    ];
    let text = substitute(&example_with(&["type: grpc", "10.0.5.1:50051"]), &replacements);
    servers[0].serving.store(false, SeqCst);
    let node = TestNode::start(host, &text).await;
    let checks = || async {
        let backends: Backends = node.get_json("/api/v1/backends").await;
        backends.backends.into_iter().map(|backend| backend.last_check).collect::<Vec<_>>()
    };
    wait_until("both were checked", || async { checks().await == ["NOT_SERVING", "SERVING"] })
        .await;
    let mut client = GrpcClient::connect(node.address(8001)).await;
    for _ in 0..5 {
        client.unary("Echo", Bytes::from("a")).await.unwrap();
    }
    assert_eq!(client.unary("Fail", Bytes::new()).await.unwrap_err().code(), Code::NotFound);
    let calls_are_counted = || async {
        let metrics = node.metrics().await;
        let has_count = |status: &str, has_count: &str| {
            let status = format!("grpc_status=\"{status}\"");
            let is_grpc_counter = |line: &&str| line.starts_with("tidegate_grpc_requests_total{");
            let mut lines = metrics.lines().filter(is_grpc_counter);
            lines.any(|line| line.contains(&status) && line.ends_with(has_count))
        };
        has_count("OK", " 5") && has_count("NOT_FOUND", " 1")
    };
    wait_until("the calls are counted", calls_are_counted).await;
}
