//! Requests whose backend is removed while they wait for it.

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::overrides::run_command;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

#[tokio::test(flavor = "multi_thread")]
async fn request_cut_by_drain_is_retried_on_another_backend() {
    let unresponsive = Backend::sink().await;
    let backup = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 1024]).await;
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ngood";
        let _ = stream.write_all(response).await;
    })
    .await;
    let keys = format!(
        "protocol: http, health_check: {{ type: none }}, retries: {{}}, \
         backends: [\"{}\", {{ address: \"{}\", backup: true }}]",
        unresponsive.address, backup.address
    );
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    wait_until("the request is in flight", || async { unresponsive.connections() == 1 }).await;
    let body = json!({ "backend": unresponsive.address.to_string(), "cut": true });
    run_command(&node, CommandKind::Drain, body).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await.unwrap().unwrap();
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("good"), "{response}");
}
