//! The HTTP requests and tunnels of an `active_standby` backend when another becomes active.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::Status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::backend_down::health_endpoint;
use crate::node::overrides::run_command;
use crate::node::world::{TestNode, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Accepts upgrades. Other responses stop after `half`, until `finish` is closed.
async fn slow_server(finish: &Arc<Semaphore>) -> Backend {
    let finish = Arc::clone(finish);
    Backend::start(move |mut stream| {
        let finish = Arc::clone(&finish);
        async move {
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let response = if request.starts_with(b"GET /tunnel") {
                "HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhalf"
            } else {
                "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf"
            };
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = finish.acquire().await;
            let _ = stream.write_all(b"done").await;
        }
    })
    .await
}

/// Sends a request, and reads the first half of its response.
async fn begin(node: &TestNode, path: &str, headers: &str) -> TcpStream {
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"half") {
        received.push(timeout(TEST_TIMEOUT, client.read_u8()).await.unwrap().unwrap());
    }
    client
}

async fn read_rest(client: &mut TcpStream) -> Result<[u8; 4], ErrorKind> {
    let mut rest = [0; 4];
    let result = timeout(TEST_TIMEOUT, client.read_exact(&mut rest)).await.unwrap();
    result.map(|_| rest).map_err(|error| error.kind())
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_lets_requests_finish_whereas_a_failover_resets_them() {
    for (size, is_planned) in [(1, true), (3, true), (1, false)] {
        let (finish, dir) = (Arc::new(Semaphore::new(0)), tempfile::tempdir().unwrap());
        let is_healthy = [(); 2].map(|()| Arc::new(AtomicBool::new(true)));
        let checks = [health_endpoint(&is_healthy[0]).await, health_endpoint(&is_healthy[1]).await];
        let servers = [slow_server(&finish).await, slow_server(&finish).await];
        let backends = [0, 1].map(|index| {
            let (address, port) = (servers[index].address, checks[index].address.port());
            format!("{{ address: '{address}', check_port: {port} }}")
        });
        let nodes = TestNode::start_group(size, dir.path(), |host| {
            format!(
                "rules:\n  - {{ name: web, listen: '{host}:8001', protocol: http, backends: [{}], \
                 balance: active_standby, health_check: {{ type: http, interval: 50ms }} }}\n",
                backends.join(", ")
            )
        })
        .await;
        let (first, mut requests, mut tunnels) = (servers[0].address.to_string(), vec![], vec![]);
        for node in &nodes {
            wait_until("the first backend is active", async || {
                let status: Status = node.get_json("/api/v1/status").await;
                status.active_backends.get("web") == Some(&first)
            })
            .await;
            requests.push(begin(node, "/", "").await);
            tunnels.push(
                begin(node, "/tunnel", "Connection: upgrade\r\nUpgrade: websocket\r\n").await,
            );
        }

        if is_planned {
            run_command(&nodes[0], CommandKind::Drain, json!({ "backend": first })).await.unwrap();
        } else {
            is_healthy[0].store(false, Relaxed);
        }
        for tunnel in &mut tunnels {
            assert_eq!(read_rest(tunnel).await, Err(ErrorKind::ConnectionReset));
        }
        finish.close();
        let expected = if is_planned { Ok(*b"done") } else { Err(ErrorKind::ConnectionReset) };
        for request in &mut requests {
            assert_eq!(read_rest(request).await, expected, "{size} nodes");
        }
    }
}
