//! The manual's gRPC example, with `tonic` servers and a `tonic` client.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use tidegate::admin::api_types::Backends;
use tonic::Code;

use crate::examples::example_with;
use crate::grpc_peers::{GrpcClient, Server};
use crate::world::{World, host, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_example_serves_calls_by_servers_that_say_that_they_serve() {
    let mut text = example_with(&["type: grpc", "10.0.5.1:50051"]);
    let servers = [Server::start().await, Server::start().await];
    let host = host();
    for (written, ours) in [
        ("0.0.0.0:50051", format!("{host}:8001")),
        ("10.0.5.1:50051", servers[0].address.to_string()),
        ("10.0.5.2:50051", servers[1].address.to_string()),
    ] {
        assert!(text.contains(written), "{written} is not in the example");
        text = text.replace(written, &ours);
    }
    servers[0].serving.store(false, SeqCst);
    let world = World::start(host, &text).await;
    let checks = || async {
        let backends: Backends = world.view("/api/v1/backends").await;
        backends.backends.into_iter().map(|backend| backend.last_check).collect::<Vec<_>>()
    };
    until("both were checked", || async { checks().await == ["NOT_SERVING", "SERVING"] }).await;
    let mut client = GrpcClient::of(world.at(8001)).await;
    for _ in 0..5 {
        client.unary("Echo", Bytes::from("a")).await.unwrap();
    }
    assert_eq!(client.unary("Fail", Bytes::new()).await.unwrap_err().code(), Code::NotFound);
    let counted = || async {
        let metrics = world.metrics().await;
        let count = |status: &str, count: &str| {
            let status = format!("grpc_status=\"{status}\"");
            let of_calls = |line: &&str| line.starts_with("tidegate_grpc_requests_total{");
            let mut lines = metrics.lines().filter(of_calls);
            lines.any(|line| line.contains(&status) && line.ends_with(count))
        };
        count("OK", " 5") && count("NOT_FOUND", " 1")
    };
    until("the calls are counted", counted).await;
}
