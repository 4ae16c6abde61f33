//! Connections and requests that wait for a full backend or for a token while the rule changes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::Backends;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::node::overrides::run_command;
use crate::node::world::{EchoClient, TestNode, is_served, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// A connection waits for a token of a limit of one per five minutes. A reload that raises or
/// disables the limit must release it.
#[tokio::test(flavor = "multi_thread")]
async fn delayed_connection_uses_new_limit_after_reload() {
    let backend = Backend::echo().await;
    for new_limit in ["requests_per_second: 9", "enabled: false, requests_per_second: 1"] {
        let host = unique_host();
        let config_with_limit = |limit: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{}\"], \
                 rate_limit: {{ {limit}, action: delay, delay_max: 10m }} }}\n",
                backend.address
            )
        };
        let node = TestNode::start(host, &config_with_limit("limit: 1, window: 5m")).await;
        assert!(is_served(node.address(8001)).await);
        let queued_task = tokio::spawn(is_served(node.address(8001)));
        wait_until("the second waits, and the first has ended", || async {
            let metrics = node.metrics().await;
            metrics.contains("\ntidegate_connections_total{rule=\"web\"} 2\n")
                && metrics.contains("\ntidegate_connections_active{rule=\"web\"} 1\n")
        })
        .await;
        assert!(!queued_task.is_finished());
        assert_eq!(node.reload(&config_with_limit(new_limit)).await, ReloadOutcome::Applied);
        assert!(queued_task.await.unwrap(), "{new_limit}");
    }
}

/// A connection waits for a full backend. It is served once a reload raises the limit or adds a
/// backend, or a command adds a backend or gives one a weight.
#[tokio::test(flavor = "multi_thread")]
async fn queued_connection_uses_capacity_added_by_reload_or_command() {
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let host = unique_host();
    let config = |limit: u32, extra_backends: &str| {
        format!(
            "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{}\"{extra_backends}], \
             backend_connection_limit: {limit}, backend_queue: {{ size: 9, timeout: 60s }} }}\n",
            first.address
        )
    };
    let address = second.address.to_string();
    let zero_weight = format!(", {{ address: \"{address}\", weight: 0 }}");
    let node = TestNode::start(host, &config(1, "")).await;
    for change in ["limit", "backend", "added", "weight"] {
        let before = if change == "weight" { &zero_weight } else { "" };
        node.reload(&config(1, before)).await;
        let mut slot_holder = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(slot_holder.echoes().await);
        let queued_task = tokio::spawn(is_served(node.address(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        wait_until("it waits", || async { node.metrics().await.contains(queued) }).await;
        let body = json!({ "backend": address, "weight": 1 });
        match change {
            "limit" => drop(node.reload(&config(2, "")).await),
            "backend" => drop(node.reload(&config(1, &format!(", \"{address}\""))).await),
            "added" => drop(run_command(&node, CommandKind::Add, body).await.unwrap()),
            _ => drop(run_command(&node, CommandKind::SetWeight, body).await.unwrap()),
        }
        assert!(queued_task.await.unwrap(), "{change}: not served");
        if change == "added" {
            run_command(&node, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
            wait_until("it is gone again", || async {
                node.get_json::<Backends>("/api/v1/backends").await.backends.len() == 1
            })
            .await;
        }
    }
}

/// Responds to each request with `name`. Each response requires a permit from `response_permits`.
pub(crate) async fn gated_backend(
    name: &'static str,
    response_permits: &Arc<Semaphore>,
) -> Backend {
    let response_permits = Arc::clone(response_permits);
    Backend::start(move |mut stream| {
        let response_permits = Arc::clone(&response_permits);
        async move {
            let mut head = Vec::new();
            while let Ok(byte) = stream.read_u8().await {
                head.push(byte);
                if head.ends_with(b"\r\n\r\n") {
                    head.clear();
                    response_permits.acquire().await.unwrap().forget();
                    let length = name.len();
                    let response =
                        format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{name}");
                    let _ = stream.write_all(response.as_bytes()).await;
                }
            }
        }
    })
    .await
}

/// Sends a request to `address` and returns the response body.
pub(crate) async fn fetch_body(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut response))
        .await
        .expect("the request timed out")
        .unwrap();
    response.rsplit("\r\n\r\n").next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn request_in_backend_queue_survives_reload() {
    let (old_permits, new_permits) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(100)));
    let (old, new) =
        (gated_backend("old", &old_permits).await, gated_backend("new", &new_permits).await);
    let [old, new] = [&old, &new].map(|backend| format!("backends: [\"{}\"]", backend.address));
    let route = |name: &str, backends: &str| format!("routes: [{{ name: {name}, {backends} }}]");
    for (before, after, served_by) in [
        (old.clone(), new.clone(), "new"),
        (route("a", &old), route("a", &new), "new"),
        // The request was already admitted, although its backends have left the rule.
        (route("a", &old), route("b", &new), "old"),
    ] {
        let host = unique_host();
        let rule = |keys: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: http, {keys}, \
                 backend_connection_limit: 1, backend_queue: {{ size: 9, timeout: 60s }} }}\n"
            )
        };
        let node = TestNode::start(host, &rule(&before)).await;
        let first = tokio::spawn(fetch_body(node.address(8001)));
        wait_until("it is served", || async {
            let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
            backends.iter().any(|backend| backend.active == 1)
        })
        .await;
        let queued_task = tokio::spawn(fetch_body(node.address(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        wait_until("it waits", || async { node.metrics().await.contains(queued) }).await;
        assert_eq!(node.reload(&rule(&after)).await, ReloadOutcome::Applied);
        if served_by == "old" {
            old_permits.add_permits(2);
        }
        assert_eq!(queued_task.await.unwrap(), served_by, "{after}");
        if served_by == "new" {
            old_permits.add_permits(1);
        }
        assert_eq!(first.await.unwrap(), "old");
        assert_eq!(fetch_body(node.address(8001)).await, "new");
    }
}

/// A request waits for a route's concurrency limit. It is served immediately if a reload raises or
/// removes the limit, and otherwise stays queued.
#[tokio::test(flavor = "multi_thread")]
async fn request_in_route_queue_survives_reload() {
    let response_permits = Arc::new(Semaphore::new(0));
    let backend = gated_backend("a", &response_permits).await;
    for (after, served_immediately) in [
        ("connection_limit: { total: 2, queue: { size: 9, timeout: 60s } }", true),
        ("connection_limit: { per_client: 9 }", true),
        ("strip_prefix: /", true),
        ("connection_limit: { total: 1, queue: { size: 3, timeout: 60s } }", false),
    ] {
        let host = unique_host();
        let rule = |keys: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: http, \
                 routes: [{{ name: a, backends: [\"{}\"], {keys} }}] }}\n",
                backend.address
            )
        };
        let before = "connection_limit: { total: 1, queue: { size: 9, timeout: 60s } }";
        let node = TestNode::start(host, &rule(before)).await;
        let active = |count| {
            let node = &node;
            async move {
                let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
                backends.iter().map(|backend| backend.active).sum::<u64>() == count
            }
        };
        let first = tokio::spawn(fetch_body(node.address(8001)));
        wait_until("it is served", || active(1)).await;
        let queued_task = tokio::spawn(fetch_body(node.address(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        wait_until("it waits", || async { node.metrics().await.contains(queued) }).await;
        assert_eq!(node.reload(&rule(after)).await, ReloadOutcome::Applied, "{after}");
        if served_immediately {
            wait_until("both are served", || active(2)).await;
        }
        response_permits.add_permits(2);
        assert_eq!((first.await.unwrap(), queued_task.await.unwrap()), ("a".into(), "a".into()));
    }
}
