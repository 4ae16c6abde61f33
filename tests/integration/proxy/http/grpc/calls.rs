//! gRPC calls between a `tonic` client and server.

use std::time::Duration;

use bytes::Bytes;
use tidegate_proxy::upstream::BackendProtocol;
use tidegate_test_support::grpc::{GrpcClient, Server, error_status};
use tonic::codegen::tokio_stream::StreamExt as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use super::super::metrics::start_with_access_log;
use super::super::*;
use crate::support::backend::closed_address;
use crate::support::wait_until;

/// A rule for gRPC backends.
pub(super) fn grpc_plan(backends: &[SocketAddr]) -> RuleSpec {
    let mut plan = http_plan(backends);
    plan.pool.protocol = BackendProtocol::Http2;
    plan
}

/// Starts a gRPC server, a proxy in front of it, and a client connected to the proxy.
async fn setup() -> (Server, Proxy, GrpcClient) {
    let server = Server::start().await;
    let proxy = Proxy::start(grpc_plan(&[server.address])).await;
    let client = GrpcClient::connect(proxy.address).await;
    (server, proxy, client)
}

#[tokio::test]
async fn forwards_unary_and_streaming_calls_with_metadata() {
    let (_server, _proxy, mut client) = setup().await;
    let mut request = Request::new(Bytes::from_static(b"hello"));
    request.metadata_mut().insert("x-own", "a".parse().unwrap());
    request.metadata_mut().insert_bin("x-own-bin", MetadataValue::from_bytes(&[0, 255, 13, 10]));
    let response = client.unary("Echo", request).await.unwrap();
    assert_eq!(response.metadata().get("x-own").unwrap(), "a");
    let binary = response.metadata().get_bin("x-own-bin").unwrap().to_bytes().unwrap();
    assert_eq!(&binary[..], [0, 255, 13, 10]);
    assert_eq!(response.into_inner(), "hello");

    let joined = client.join(vec!["a".into(), "".into(), "bc".into()]).await.unwrap();
    assert_eq!(joined, "abc");

    let responses = client.repeat(b"x"[..].into()).await.unwrap();
    assert_eq!(responses, vec![Bytes::from("x"); 100]);
}

/// Some proxies delay small messages until a buffer fills.
#[tokio::test]
async fn forwards_stream_messages_without_buffering() {
    let (server, _proxy, mut client) = setup().await;
    let (sender, response) = client.start_call("Echo").await;
    let mut responses = response.unwrap().into_inner();
    for number in 0..50_u8 {
        sender.send(vec![number].into()).unwrap();
        let response =
            timeout(TEST_TIMEOUT, responses.next()).await.expect("the message was buffered");
        assert_eq!(response.unwrap().unwrap(), vec![number]);
    }
    drop(sender);
    assert!(timeout(TEST_TIMEOUT, responses.next()).await.unwrap().is_none());
    wait_until("the call has ended", || server.in_flight.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn forwards_large_messages() {
    let (_server, _proxy, mut client) = setup().await;
    let large: Bytes = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
    assert_eq!(client.unary("Echo", large.clone()).await.unwrap().into_inner(), large);
}

#[tokio::test]
async fn forwards_error_status_details_and_metadata() {
    let (_server, _proxy, mut client) = setup().await;
    for method in ["Fail", "FailLate"] {
        let status = client.unary(method, Bytes::new()).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::NotFound, "100 % ☃\n"), "{method}");
        assert_eq!(status.details(), error_status().details(), "{method}");
        for name in ["retry-after", "location"] {
            assert_eq!(
                status.metadata().get(name),
                error_status().metadata().get(name),
                "{method}"
            );
        }
        let trace = status.metadata().get_bin("x-trace-bin").unwrap().to_bytes().unwrap();
        assert_eq!(&trace[..], [0, 1, 254, 255], "{method}");
    }
    assert_eq!(
        client.unary("Nothing", Bytes::new()).await.unwrap_err().code(),
        Code::Unimplemented
    );
}

#[tokio::test]
async fn client_cancellation_reaches_server() {
    let (server, _proxy, client) = setup().await;
    for method in ["Hang", "Echo"] {
        let mut caller = client.clone();
        let call = tokio::spawn(async move {
            let (_sender, response) = caller.start_call(method).await;
            let mut responses = response.unwrap().into_inner();
            responses.next().await
        });
        wait_until("the call has started", || server.in_flight.load(Ordering::SeqCst) == 1).await;
        call.abort();
        wait_until("the call has ended", || server.in_flight.load(Ordering::SeqCst) == 0).await;
    }
}

#[tokio::test]
async fn local_errors_map_to_grpc_statuses() {
    let proxy = Proxy::start(grpc_plan(&[closed_address()])).await;
    let mut client = GrpcClient::connect(proxy.address).await;
    let status = client.unary("Echo", Bytes::new()).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "connect_failed"));
    assert!(status.metadata().get("x-request-id").is_some());

    let server = Server::start().await;
    let mut plan = grpc_plan(&[server.address]);
    options_mut(&mut plan).max_body = Some(1000);
    let proxy = Proxy::start(plan).await;
    let mut client = GrpcClient::connect(proxy.address).await;
    let status = client.unary("Join", Bytes::from(vec![0; 100_000])).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, "body_too_large"));
}

/// A streaming call that exceeds `max_body` must end on both sides. Otherwise the server would wait
/// forever for the rest of the call.
#[tokio::test]
async fn stream_over_max_body_is_aborted() {
    let server = Server::start().await;
    let mut plan = grpc_plan(&[server.address]);
    options_mut(&mut plan).max_body = Some(1000);
    let proxy = Proxy::start(plan).await;
    let (sender, response) = GrpcClient::connect(proxy.address).await.start_call("Echo").await;
    let mut responses = response.unwrap().into_inner();
    sender.send(vec![0; 500].into()).unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, responses.next()).await.unwrap().unwrap().unwrap().len(), 500);
    sender.send(vec![0; 600].into()).unwrap();
    let end = timeout(TEST_TIMEOUT, responses.next()).await.expect("no end in time");
    let status = end.expect("the call ended without an error").unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, "body_too_large"));
    wait_until("the call has ended", || server.in_flight.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn logs_and_counts_grpc_status_from_headers_or_trailers() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start().await;
    let plan = grpc_plan(&[server.address]);
    let proxy =
        start_with_access_log(plan, dir.path(), tidegate_proxy::AccessLogFormat::Json).await;
    let mut client = GrpcClient::connect(proxy.address).await;
    client.unary("Echo", Bytes::new()).await.unwrap();
    for method in ["Fail", "FailLate", "Nothing"] {
        client.unary(method, Bytes::new()).await.unwrap_err();
    }
    // The client ends this call itself.
    let mut request = Request::new(Bytes::new());
    request.set_timeout(Duration::from_millis(500));
    client.unary("Hang", request).await.unwrap_err();
    let counts = || {
        let snapshot = proxy.snapshot.current();
        let http = snapshot.rules[0].http.as_ref().unwrap();
        http.routes().last().unwrap().parts.stats.counts()
    };
    wait_until("all have ended", || counts().requests() == 5).await;
    let counts = counts();
    let [ok, deadline, not_found, unimplemented] =
        [0, 4, 5, 12].map(|number| counts.by_grpc_status[number]);
    assert_eq!([ok, deadline, not_found, unimplemented], [1, 1, 2, 1]);
    // The two errors count as 504 and 501.
    assert_eq!((counts.errors(), counts.by_class[1]), (2, 4));
    drop((client, proxy));
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let statuses: Vec<_> = lines.map(|line| line["grpc_status"].clone()).collect();
    let expected = ["OK", "NOT_FOUND", "NOT_FOUND", "UNIMPLEMENTED", "DEADLINE_EXCEEDED"];
    assert_eq!(statuses, expected);
}
