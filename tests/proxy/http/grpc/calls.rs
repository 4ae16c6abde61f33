//! gRPC calls between a `tonic` client and server.

use std::time::Duration;

use bytes::Bytes;
use tidegate::upstream::BackendProtocol;
use tonic::codegen::tokio_stream::StreamExt as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use super::super::counts::logged;
use super::super::*;
use crate::grpc_peers::{GrpcClient, Server, failure};
use crate::support::backend::nobody;
use crate::support::until;

/// A rule for gRPC backends.
pub(super) fn grpc_plan(backends: &[SocketAddr]) -> RulePlan {
    let mut plan = http_plan(backends);
    plan.pool.protocol = BackendProtocol::Http2;
    plan
}

async fn pair() -> (Server, Proxy, GrpcClient) {
    let server = Server::start().await;
    let proxy = Proxy::of(grpc_plan(&[server.address])).await;
    let client = GrpcClient::of(proxy.address).await;
    (server, proxy, client)
}

#[tokio::test]
async fn calls_of_all_kinds_pass_with_their_metadata() {
    let (_server, _proxy, mut client) = pair().await;
    let mut request = Request::new(Bytes::from_static(b"hello"));
    request.metadata_mut().insert("x-own", "a".parse().unwrap());
    request.metadata_mut().insert_bin("x-own-bin", MetadataValue::from_bytes(&[0, 255, 13, 10]));
    let answer = client.unary("Echo", request).await.unwrap();
    assert_eq!(answer.metadata().get("x-own").unwrap(), "a");
    let binary = answer.metadata().get_bin("x-own-bin").unwrap().to_bytes().unwrap();
    assert_eq!(&binary[..], [0, 255, 13, 10]);
    assert_eq!(answer.into_inner(), "hello");

    let joined = client.join(vec!["a".into(), "".into(), "bc".into()]).await.unwrap();
    assert_eq!(joined, "abc");

    let answers = client.repeat(b"x"[..].into()).await.unwrap();
    assert_eq!(answers, vec![Bytes::from("x"); 100]);
}

/// Some proxies delay small messages until a buffer fills.
#[tokio::test]
async fn messages_of_a_stream_come_one_by_one_both_ways() {
    let (server, _proxy, mut client) = pair().await;
    let (sender, answer) = client.begin("Echo").await;
    let mut answers = answer.unwrap().into_inner();
    for number in 0..50_u8 {
        sender.send(vec![number].into()).unwrap();
        let answer = timeout(SOON, answers.next()).await.expect("it is held back");
        assert_eq!(answer.unwrap().unwrap(), vec![number]);
    }
    drop(sender);
    assert!(timeout(SOON, answers.next()).await.unwrap().is_none());
    until("the call has ended", || server.live.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn large_messages_pass_whole() {
    let (_server, _proxy, mut client) = pair().await;
    let large: Bytes = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
    assert_eq!(client.unary("Echo", large.clone()).await.unwrap().into_inner(), large);
}

#[tokio::test]
async fn what_went_wrong_comes_in_full_with_or_without_messages_before() {
    let (_server, _proxy, mut client) = pair().await;
    for method in ["Fail", "FailLate"] {
        let status = client.unary(method, Bytes::new()).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::NotFound, "100 % ☃\n"), "{method}");
        assert_eq!(status.details(), failure().details(), "{method}");
        for name in ["retry-after", "location"] {
            assert_eq!(status.metadata().get(name), failure().metadata().get(name), "{method}");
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
async fn a_call_that_its_client_gives_up_ends_at_the_server() {
    let (server, _proxy, client) = pair().await;
    for method in ["Hang", "Echo"] {
        let mut calling = client.clone();
        let call = tokio::spawn(async move {
            let (_sender, answer) = calling.begin(method).await;
            let mut answers = answer.unwrap().into_inner();
            answers.next().await
        });
        until("it has begun", || server.live.load(Ordering::SeqCst) == 1).await;
        call.abort();
        until("it has ended", || server.live.load(Ordering::SeqCst) == 0).await;
    }
}

#[tokio::test]
async fn refusals_are_statuses_that_clients_understand() {
    let proxy = Proxy::of(grpc_plan(&[nobody().await])).await;
    let mut client = GrpcClient::of(proxy.address).await;
    let status = client.unary("Echo", Bytes::new()).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "connect_failed"));
    assert!(status.metadata().get("x-request-id").is_some());

    let server = Server::start().await;
    let mut plan = grpc_plan(&[server.address]);
    plan.http.as_mut().unwrap().options.max_body = Some(1000);
    let proxy = Proxy::of(plan).await;
    let mut client = GrpcClient::of(proxy.address).await;
    let status = client.unary("Join", Bytes::from(vec![0; 100_000])).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, "body_too_large"));
}

/// Otherwise the server would wait forever for the rest of the call.
#[tokio::test]
async fn a_stream_that_becomes_too_long_ends() {
    let server = Server::start().await;
    let mut plan = grpc_plan(&[server.address]);
    plan.http.as_mut().unwrap().options.max_body = Some(1000);
    let proxy = Proxy::of(plan).await;
    let (sender, answer) = GrpcClient::of(proxy.address).await.begin("Echo").await;
    let mut answers = answer.unwrap().into_inner();
    sender.send(vec![0; 500].into()).unwrap();
    assert_eq!(timeout(SOON, answers.next()).await.unwrap().unwrap().unwrap().len(), 500);
    sender.send(vec![0; 600].into()).unwrap();
    let end = timeout(SOON, answers.next()).await.expect("no end in time");
    assert!(matches!(end, Some(Err(_))), "{end:?}");
    until("it has ended", || server.live.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn log_and_counts_have_the_status_of_a_call_wherever_it_stood() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start().await;
    let plan = grpc_plan(&[server.address]);
    let proxy = logged(plan, dir.path(), tidegate::proxy::AccessLogFormat::Json).await;
    let mut client = GrpcClient::of(proxy.address).await;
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
    until("all have ended", || counts().requests() == 5).await;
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
