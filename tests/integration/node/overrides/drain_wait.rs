//! `tidegate drain --wait` succeeds only when no node uses the backend.

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::drain_status::DrainStatus;
use tidegate_admin::operations::GetDrainStatus;
use tidegate_node::ReloadOutcome;
use tidegate_test_support::udp::{FlowClient, PathReporter};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{run_command, start_three_nodes};
use crate::node::world::{EchoClient, TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Runs `tidegate drain --wait` with `args`, and returns its exit status and output.
async fn drain_and_wait(node: &TestNode, args: &str) -> (i32, String) {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(["drain", "--force", "--wait"]).args(args.split(' '));
    command.args(["--admin", &node.address(9900).to_string()]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Repeats a short wait, which must fail each time, until its output has `expected`.
async fn expect_timeout(node: &TestNode, args: &str, expected: &str) {
    wait_until(expected, async || {
        let (status, text) = drain_and_wait(node, &format!("{args} --timeout 1ms")).await;
        assert_eq!(status, 1, "{text}");
        text.contains(expected)
    })
    .await;
}

async fn expect_success(node: &TestNode, args: &str) {
    let (status, text) = drain_and_wait(node, &format!("{args} --timeout 30s")).await;
    assert!(status == 0 && text.contains("has no connections on any node"), "{text}");
}

async fn drain_status(node: &TestNode, backend: &str) -> DrainStatus {
    let client = Client::new(node.address(9900).to_string().parse().unwrap(), None);
    let (client, body) = (client.with_timeout(TEST_TIMEOUT), json!({ "backend": backend }));
    client.call_with::<GetDrainStatus>("", &body).await.unwrap().1
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_covers_the_connections_of_peers_and_nodes_that_do_not_respond() {
    let backend = Backend::echo().await;
    let address = backend.address.to_string();
    let mut nodes = start_three_nodes(&backends_yaml(&[&backend])).await;
    wait_until("an idle peer without the drain is reported", async || {
        let status = drain_status(&nodes[0], &address).await;
        assert!(!status.complete);
        status.remaining().contains(&"n2 has not drained it in web".to_owned())
    })
    .await;

    let mut client = EchoClient::connect(nodes[1].address(8001)).await.unwrap();
    assert!(client.echoes().await);
    expect_timeout(&nodes[0], &address, "n2 has 1 connection in web").await;
    assert!(client.echoes().await);
    drop(client);
    expect_success(&nodes[0], &address).await;

    drop(nodes.pop());
    wait_until("n3 has failed", async || {
        let missing = drain_status(&nodes[0], &address).await.missing;
        missing.iter().any(|entry| entry.why.starts_with("has failed"))
    })
    .await;
    expect_timeout(&nodes[0], &address, "\n  n3 has failed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_requests_and_websockets_but_not_idle_connections() {
    let backend = Backend::start(|stream| async move {
        let mut lines = BufReader::new(stream).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let response = match line.split(' ').nth(1) {
                Some("/idle") => "200 OK\r\nContent-Length: 0",
                Some("/stream") => "200 OK\r\nContent-Length: 9",
                Some("/socket") => "101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket",
                _ => continue,
            };
            let _ =
                lines.get_mut().write_all(format!("HTTP/1.1 {response}\r\n\r\n").as_bytes()).await;
        }
    })
    .await;
    let (host, backends) = (unique_host(), backends_yaml(&[&backend]));
    let routes = ["idle", "stream", "socket"]
        .map(|name| format!("{{ name: {name}, match: {{ path: /{name} }}, {backends} }}"));
    let rule = web_rule(host, &format!("protocol: http, routes: [{}]", routes.join(", ")));
    let node = TestNode::start(host, &rule).await;
    let mut clients = Vec::new();
    for (path, headers, status) in [
        ("stream", "", " 200 "),
        ("socket", "Connection: upgrade\r\nUpgrade: websocket\r\n", " 101 "),
        ("idle", "", " 200 "),
    ] {
        let mut client = BufReader::new(TcpStream::connect(node.address(8001)).await.unwrap());
        let request = format!("GET /{path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut line = String::new();
        tokio::time::timeout(TEST_TIMEOUT, client.read_line(&mut line)).await.unwrap().unwrap();
        assert!(line.contains(status), "{path}: {line}");
        clients.push(client);
    }
    let address = backend.address.to_string();
    expect_success(&node, &format!("{address} --route idle")).await;
    expect_timeout(&node, &address, "has 2 connections in web/stream, web/socket").await;
    expect_success(&node, &format!("{address} --route socket --cut-after 10ms")).await;
    expect_timeout(&node, &address, "has 1 connection in web/stream").await;
    expect_success(&node, &format!("{address} --cut")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_udp_flows() {
    let (backend, host) = (PathReporter::start("127.0.0.1"), unique_host());
    let address = backend.address().to_string();
    let keys = format!("protocol: udp, idle_timeout: 10m, backends: ['{address}']");
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    let client = FlowClient::new(node.address(8001));
    wait_until("the flow is open", async || client.query().is_ok()).await;
    expect_timeout(&node, &address, "has 1 connection in web").await;
    expect_success(&node, &format!("{address} --cut")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flow_that_balances_each_datagram_does_not_delay_the_wait() {
    let (backend, host) = (PathReporter::start("127.0.0.1"), unique_host());
    let address = backend.address().to_string();
    let keys = "protocol: udp, udp: { balance_each: datagram }, idle_timeout: 10m";
    let rule = web_rule(host, &format!("{keys}, backends: ['{address}']"));
    let node = TestNode::start(host, &rule).await;
    let client = FlowClient::new(node.address(8001));
    wait_until("the flow is open", async || client.query().is_ok()).await;
    expect_success(&node, &address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_counts_after_its_backend_or_rule_is_removed() {
    let (backend, other, host) = (Backend::echo().await, Backend::echo().await, unique_host());
    let address = backend.address.to_string();
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(client.echoes().await);
    run_command(&node, CommandKind::Drain, json!({ "backend": address })).await.unwrap();
    let without_backend = web_rule(host, &backends_yaml(&[&other]));
    for config in [without_backend.clone(), without_backend.replace("name: web", "name: next")] {
        assert_eq!(node.reload(&config).await, ReloadOutcome::Applied);
        wait_until("the connection is counted", async || {
            drain_status(&node, &address).await.nodes[0].connections == 1
        })
        .await;
    }
    drop(client);
    wait_until("the drain is complete", async || drain_status(&node, &address).await.complete)
        .await;
}
