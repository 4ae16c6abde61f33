//! The effect on open connections when health checks mark their backend down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_admin::api_types::Rules;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::world::{EchoClient, TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Starts a server that passes HTTP health checks while `healthy` is true.
pub(in crate::node) async fn health_endpoint(healthy: &Arc<AtomicBool>) -> Backend {
    let healthy = Arc::clone(healthy);
    Backend::start(move |mut stream| {
        let status = if healthy.load(Relaxed) { "200 OK" } else { "503 Replica" };
        async move {
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            let _ = stream.write_all(response.as_bytes()).await;
        }
    })
    .await
}

/// The number of sessions, across all rules, that ended with `reason`.
async fn outcome_count(node: &TestNode, reason: &str) -> u64 {
    let rules: Rules = node.get_json("/api/v1/rules").await;
    rules.rules.iter().filter_map(|rule| rule.outcomes.get(reason)).sum()
}

/// The YAML keys of a rule for `backend`, whose HTTP health checks go to the port of `check`.
/// `extra_keys` is appended to the `health_check` section.
fn rule_keys(backend: &Backend, check: &Backend, extra_keys: &str) -> String {
    format!(
        "backends: [\"{}\"], health_check: {{ type: http, port: {}, expect_status: \"200\", \
         interval: 20ms, fall: 2{extra_keys} }}",
        backend.address,
        check.address.port()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn on_down_reset_resets_sessions_only_in_its_rule() {
    let healthy = Arc::new(AtomicBool::new(true));
    let (backend, check) = (Backend::echo().await, health_endpoint(&healthy).await);
    let host = unique_host();
    let rules = format!(
        "rules:\n  - {{ name: keeps, listen: \"{host}:8001\", {} }}\n  - {{ name: resets, listen: \
         \"{host}:8002\", {} }}\n",
        rule_keys(&backend, &check, ""),
        rule_keys(&backend, &check, ", on_down: reset"),
    );
    let node = TestNode::start(host, &rules).await;
    let mut kept = EchoClient::connect(node.address(8001)).await.unwrap();
    let mut reset = TcpStream::connect(node.address(8002)).await.unwrap();
    assert!(kept.echoes().await);
    reset.write_all(b"ping").await.unwrap();
    reset.read_exact(&mut [0; 4]).await.unwrap();

    healthy.store(false, Relaxed);
    let result = timeout(TEST_TIMEOUT, reset.read(&mut [0; 4])).await.unwrap();
    assert_eq!(result.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    wait_until("the outcome is reported", || async { outcome_count(&node, "down_cut").await == 1 })
        .await;
    assert!(kept.echoes().await, "the other rule keeps its sessions");

    // The earlier outage does not close a session with the recovered backend.
    healthy.store(true, Relaxed);
    let served = || async { crate::node::world::is_served(node.address(8002)).await };
    wait_until("it serves again", served).await;
    let mut new_client = EchoClient::connect(node.address(8002)).await.unwrap();
    assert!(new_client.echoes().await);
    assert_eq!(outcome_count(&node, "down_cut").await, 1);
}

/// One request has received a partial response, and the other has received nothing.
#[tokio::test(flavor = "multi_thread")]
async fn in_flight_requests_are_reset_and_logged() {
    let healthy = Arc::new(AtomicBool::new(true));
    let check = health_endpoint(&healthy).await;
    let backend = Backend::start(|mut stream| async move {
        let mut request = [0; 1024];
        let read = stream.read(&mut request).await.unwrap_or(0);
        if request[..read].starts_with(b"GET /part") {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart").await;
        }
        let _ = stream.read(&mut request).await;
    })
    .await;
    let host = unique_host();
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let config = format!(
        "access_log: {{ output: \"{}\" }}\nrules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: \
         http, {} }}\n",
        log.display(),
        rule_keys(&backend, &check, ", on_down: reset"),
    );
    let node = TestNode::start(host, &config).await;
    let mut partial_client = send_request(node.address(8001), "/part").await;
    let mut received = Vec::new();
    while !received.ends_with(b"part") {
        assert_ne!(
            timeout(TEST_TIMEOUT, partial_client.read_buf(&mut received)).await.unwrap().unwrap(),
            0
        );
    }
    let mut waiting_client = send_request(node.address(8001), "/nothing").await;
    wait_until("both requests are in flight", || async { backend.connections() == 2 }).await;

    healthy.store(false, Relaxed);
    for client in [&mut partial_client, &mut waiting_client] {
        let result = timeout(TEST_TIMEOUT, client.read(&mut [0; 64])).await.unwrap();
        assert_eq!(result.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
    wait_until("both are logged", || async {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.lines().filter(|line| line.contains("\"reason\":\"down_cut\"")).count() == 2
    })
    .await;
}

async fn send_request(address: SocketAddr, path: &str) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}
