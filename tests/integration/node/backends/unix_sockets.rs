//! Backends on Unix sockets.

use std::path::Path;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Backend, Backends};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::task::JoinHandle;

use crate::node::cluster::start_cluster;
use crate::node::limits::queuing::fetch_body;
use crate::node::overrides::run_command;
use crate::node::world::{EchoClient, TestNode, is_served, unique_host, wait_until, web_rule};
use crate::support::assert_round_trip;
use crate::support::tls::echo;

/// Runs `script` on each connection to `path`.
fn serve<F>(path: &Path, script: impl Fn(UnixStream) -> F + Send + 'static) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = UnixListener::bind(path).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(script(stream));
        }
    })
}

async fn only_backend(node: &TestNode) -> Backend {
    node.get_json::<Backends>("/api/v1/backends").await.backends.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_rule_relays_to_a_socket_and_reports_its_path() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let (path, log) = (dir.path().join("app.sock"), dir.path().join("access.log"));
    let name = format!("unix:{}", path.display());
    let rule = web_rule(host, &format!("backends: [{name}], health_check: {{ interval: 20ms }}"));
    let node = TestNode::start(host, &format!("{rule}access_log: {}\n", log.display())).await;
    let backend = only_backend(&node).await;
    assert_eq!((&*backend.address, &*backend.state), (&*name, "down"));
    assert!(backend.last_check.contains("No such file"), "{}", backend.last_check);

    let server = serve(&path, echo);
    wait_until("the socket is up", || async { only_backend(&node).await.state == "up" }).await;
    // More than 1 MiB, so that both directions switch to `splice`.
    assert_round_trip(TcpStream::connect(node.address(8001)).await.unwrap(), 3 << 20, 1).await;
    assert!(node.metrics().await.contains(&format!("backend=\"{name}\"")));
    wait_until("the connection is logged", || async {
        std::fs::read_to_string(&log).unwrap().contains(&format!("\"backend\":\"{name}\""))
    })
    .await;

    // The file stays, as it does after a crash.
    server.abort();
    wait_until("the socket is down", || async { only_backend(&node).await.state == "down" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_check_sends_a_valid_host_and_proxy_header() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let path = dir.path().join("app.sock");
    let _server = serve(&path, |stream| async move {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && matches!(stream.read_line(&mut head).await, Ok(1..)) {}
        let is_valid = head.starts_with("PROXY TCP4 127.")
            && (!head.contains("/healthz") || head.contains("host: localhost\r\n"));
        let status = if is_valid { 200 } else { 400 };
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 2\r\n\r\nok");
        let _ = stream.write_all(response.as_bytes()).await;
    });
    let keys = format!(
        "protocol: http, backends: [unix:{}], proxy_protocol: {{ send: v1 }}, \
         health_check: {{ type: http, path: /healthz, timeout: 20s }}",
        path.display()
    );
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    assert_eq!(only_backend(&node).await.last_check, "status 200");
    assert_eq!(fetch_body(node.address(8001)).await, "ok");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_drains_but_not_health_or_limits() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("app.sock");
    let (name, _server) = (format!("unix:{}", path.display()), serve(&path, echo));
    let keys = format!(
        "backends: [{name}], health_check: {{ interval: 20ms }}, \
         backend_connection_limit: {{ limit: 1, scope: cluster }}"
    );
    let nodes = start_cluster(2, &keys).await;
    let mut clients = Vec::new();
    for node in &nodes {
        let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(client.echoes().await, "each node has the whole limit");
        assert!(!is_served(node.address(8001)).await, "the limit applies");
        clients.push(client);
    }

    run_command(&nodes[0], CommandKind::Drain, json!({ "backend": name })).await.unwrap();
    for node in &nodes {
        wait_until("it is drained", || async { only_backend(node).await.state == "drain" }).await;
        let backend = only_backend(node).await;
        assert_eq!((backend.votes.len(), backend.cluster_active), (1, 1), "{:?}", backend.votes);
    }
    run_command(&nodes[1], CommandKind::Undrain, json!({ "backend": name })).await.unwrap();
    wait_until("it is back", || async { only_backend(&nodes[0]).await.state == "up" }).await;

    let other = json!({ "backend": format!("unix:{}/other.sock", dir.path().display()) });
    let error = run_command(&nodes[0], CommandKind::Add, other).await.unwrap_err();
    assert!(error.contains("cannot be added at run time"), "{error}");
}
