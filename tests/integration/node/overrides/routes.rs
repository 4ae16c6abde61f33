//! An override of a route's backends issued on one node applies to the requests of all nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind::{Add, Drain, Remove, SetWeight, Undrain};
use tidegate_admin::api_types::{Backends, Rules, Status};
use tidegate_admin::overview::Overview;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::node::overrides::{run_command, wait_for_convergence};
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Blocks slow requests until the test releases them.
struct Gate {
    /// One permit per request that has arrived.
    arrived: Semaphore,
    /// One permit per request that may complete.
    released: Semaphore,
}

impl Gate {
    fn closed() -> Arc<Gate> {
        Arc::new(Gate { arrived: Semaphore::new(0), released: Semaphore::new(0) })
    }
}

/// Responds to every request with `name`. Requests with `slow` in the path first wait for `gate`.
async fn named_backend(name: &'static str, gate: &Arc<Gate>) -> Backend {
    let gate = Arc::clone(gate);
    Backend::start(move |mut stream| {
        let gate = Arc::clone(&gate);
        async move {
            while let Some(head) = read_request_head(&mut stream).await {
                if head.contains("slow") {
                    gate.arrived.add_permits(1);
                    gate.released.acquire().await.unwrap().forget();
                }
                let response =
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len());
                if stream.write_all(response.as_bytes()).await.is_err() {
                    return;
                }
            }
        }
    })
    .await
}

async fn read_request_head(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Sends a request without waiting for the response.
async fn send(to: SocketAddr, path: &str) -> TcpStream {
    let mut client = timeout(TEST_TIMEOUT, TcpStream::connect(to)).await.unwrap().unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

/// Reads the response. Returns its body (the backend's name) for a 200, and otherwise its status.
async fn read_responder(mut client: TcpStream) -> String {
    let mut response = String::new();
    timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await.unwrap().unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap();
    if status == "200" { body.to_owned() } else { status.to_owned() }
}

/// Sends six requests for `path`, and returns the distinct backend names or error statuses, sorted.
async fn responders(to: SocketAddr, path: &str) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..6 {
        names.push(read_responder(send(to, path).await).await);
    }
    names.sort();
    names.dedup();
    names
}

/// The state and weight of `backend` in the pool `rule` (such as `web` or `web/a`), formatted like
/// `up 1`. Returns `gone` if the backend is not listed.
async fn backend_state(node: &TestNode, rule: &str, backend: &Backend) -> String {
    let all: Backends = node.get_json("/api/v1/backends").await;
    let address = backend.address.to_string();
    let found = all.backends.into_iter().find(|b| b.rule == rule && b.address == address);
    found.map_or_else(|| "gone".to_owned(), |found| format!("{} {}", found.state, found.weight))
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_drained_in_route_finishes_requests_and_gets_no_new_ones() {
    let gate = Gate::closed();
    let (kept, drained) = (named_backend("stays", &gate).await, named_backend("goes", &gate).await);
    let hosts = [unique_host(), unique_host()];
    let mut nodes = Vec::new();
    for address in hosts {
        let text = format!(
            r#"
rules:
  - name: web
    listen: "{address}:8001"
    protocol: http
    health_check: {{ type: none }}
    backends: ["{to}"]
    routes: [{{ name: a, match: {{ path_prefix: /a }}, backends: ["{to}", "{}"] }}]
cluster: {{ node_name: "{address}", bind_addr: "{address}:9090", peers: ["{}:9090", "{}:9090"] }}
"#,
            kept.address,
            hosts[0],
            hosts[1],
            to = drained.address,
        );
        nodes.push(TestNode::start(address, &text).await);
    }
    wait_for_convergence(&nodes).await;
    let (drained_address, kept_address) = (drained.address.to_string(), kept.address.to_string());

    // Force the slow request onto the backend that will be drained.
    run_command(&nodes[0], Drain, json!({ "backend": kept_address })).await.unwrap();
    for node in &nodes {
        wait_until("the other is out", || async {
            responders(node.address(8001), "/a").await == ["goes"]
        })
        .await;
    }
    let slow = send(nodes[1].address(8001), "/a/slow").await;
    timeout(TEST_TIMEOUT, gate.arrived.acquire()).await.unwrap().unwrap().forget();
    run_command(&nodes[1], Undrain, json!({ "backend": kept_address })).await.unwrap();

    wait_until("the other is back", || async {
        backend_state(&nodes[0], "web/a", &kept).await == "up 1"
    })
    .await;

    let body = json!({ "backend": drained_address, "rule": "web", "route": "a" });
    let message = run_command(&nodes[0], Drain, body).await.unwrap();
    assert_eq!(message, format!("{drained_address} is drained in web/a"));
    for node in &nodes {
        wait_until("it is shown", || async {
            backend_state(node, "web/a", &drained).await == "drain 1"
        })
        .await;
        wait_until("the other is back", || async {
            backend_state(node, "web/a", &kept).await == "up 1"
        })
        .await;
        assert_eq!(responders(node.address(8001), "/a").await, ["stays"]);
        assert_eq!(
            responders(node.address(8001), "/").await,
            ["goes"],
            "it was drained in the rule as well"
        );
        let status: Status = node.get_json("/api/v1/status").await;
        let listed: Vec<_> =
            status.overlay.iter().map(|entry| (&*entry.rule, &*entry.act)).collect();
        assert_eq!(listed, [("web/a", "drain")]);
        let rules: Rules = node.get_json("/api/v1/rules").await;
        assert_eq!((rules.rules[0].backends_up, rules.rules[0].backends_total), (2, 3));
    }
    gate.released.add_permits(1);
    assert_eq!(read_responder(slow).await, "goes", "a drain ended a request");

    // Without a route, the backend is drained everywhere. The other requests have no alternative.
    let message =
        run_command(&nodes[1], Drain, json!({ "backend": drained_address })).await.unwrap();
    let warning = "; no other backend is available, so clients of web will be rejected";
    assert_eq!(message, format!("{drained_address} is drained in web, web/a{warning}"));
    for node in &nodes {
        wait_until("nobody serves", || async {
            responders(node.address(8001), "/").await == ["503"]
        })
        .await;
        assert_eq!(responders(node.address(8001), "/a").await, ["stays"]);
    }
    let message =
        run_command(&nodes[0], Undrain, json!({ "backend": drained_address })).await.unwrap();
    assert_eq!(message, format!("{drained_address} is back in service in web, web/a"));
    for node in &nodes {
        wait_until("it serves the rule", || async {
            responders(node.address(8001), "/").await == ["goes"]
        })
        .await;
        wait_until("and the route", || async {
            responders(node.address(8001), "/a").await.len() == 2
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_backend_overrides_apply_and_persist_across_restart() {
    let gate = Gate::closed();
    let (one, two) = (named_backend("one", &gate).await, named_backend("two", &gate).await);
    let (host, state) = (unique_host(), tempfile::tempdir().unwrap());
    let text = format!(
        r#"
rules:
  - name: web
    listen: "{host}:8001"
    protocol: http
    health_check: {{ type: none }}
    backends: ["{to}"]
    routes:
      - {{ name: a, match: {{ path: /a }}, backends: ["{to}"] }}
      - {{ name: b, match: {{ path: /b }}, groups: [{{ weight: 1, backends: ["{to}"] }}, {{ weight: 0, backends: ["{to}"] }}] }}
      - {{ name: c, match: {{ path: /c }}, respond: 204 }}
cluster: {{ enabled: true, bind_addr: "{host}:9090", state_dir: "{}" }}
"#,
        state.path().display(),
        to = one.address,
    );
    let node = TestNode::start(host, &text).await;
    let (first, second) = (one.address.to_string(), two.address.to_string());
    for (kind, body, expected) in [
        (Add, json!({ "backend": second, "route": "x" }), "unknown route `x`; available: a (web)"),
        (Add, json!({ "backend": second, "route": "b" }), "`--route`: b#1 (web), b#2 (web)"),
        (Add, json!({ "backend": second, "route": "c" }), "the route `c` has no backends"),
        (Add, json!({ "backend": first, "route": "a" }), "backend weight --rule web --route a"),
        (Remove, json!({ "backend": first, "route": "a" }), "the last backend of web/a"),
        (
            Drain,
            json!({ "backend": second, "route": "a" }),
            &*format!("available: {first} (web/a)"),
        ),
        (SetWeight, json!({ "backend": first, "weight": 2, "rule": "web/x" }), "unknown route `x`"),
    ] {
        let error = run_command(&node, kind, body.clone()).await.unwrap_err();
        assert!(error.contains(expected), "{body}: {error}");
    }

    let message =
        run_command(&node, Add, json!({ "backend": second, "route": "a" })).await.unwrap();
    assert_eq!(message, format!("{second} was added to web/a"));
    wait_until("both serve the route", || async {
        responders(node.address(8001), "/a").await.len() == 2
    })
    .await;
    assert_eq!(responders(node.address(8001), "/").await, ["one"]);
    // Name the route the way `backends` lists it.
    let weight = json!({ "backend": first, "weight": 0, "rule": "web/a" });
    run_command(&node, SetWeight, weight).await.unwrap();
    wait_until("one has no weight", || async {
        backend_state(&node, "web/a", &one).await == "up 0"
    })
    .await;
    assert_eq!(responders(node.address(8001), "/a").await, ["two"]);
    assert_eq!(backend_state(&node, "web", &one).await, "up 1");
    run_command(&node, Remove, json!({ "backend": first, "route": "a" })).await.unwrap();
    wait_until("it is gone", || async { backend_state(&node, "web/a", &one).await == "gone" })
        .await;

    // One command changes both the rule and its routes.
    let message = run_command(&node, SetWeight, json!({ "backend": first, "weight": 3 })).await;
    assert!(message.unwrap().starts_with(&format!("{first} has weight 3 in web, web/b, web/b#2;")));
    wait_until("all of them have it", || async {
        backend_state(&node, "web/b#2", &one).await == "up 3"
    })
    .await;

    wait_until("all is on disk", || async {
        let saved = std::fs::read_to_string(state.path().join("state.json")).unwrap_or_default();
        saved.contains("web/a") && saved.contains("web/b#2")
    })
    .await;
    drop(node);
    let node = TestNode::start(host, &text).await;
    assert_eq!(responders(node.address(8001), "/a").await, ["two"]);
    assert_eq!(backend_state(&node, "web/a", &one).await, "gone");
    assert_eq!(backend_state(&node, "web/b#2", &one).await, "up 3");
}

/// A route splits its traffic 90/10/0 over three groups. It is reported as unserved only when both
/// groups with a weight are drained, even if the zero-weight group has a backend.
#[tokio::test(flavor = "multi_thread")]
async fn route_is_served_while_any_weighted_group_has_a_backend() {
    let gate = Gate::closed();
    let (old, new, spare) = (
        named_backend("old", &gate).await,
        named_backend("new", &gate).await,
        named_backend("spare", &gate).await,
    );
    let host = unique_host();
    let text = format!(
        r#"
rules:
  - name: web
    listen: "{host}:8001"
    protocol: http
    health_check: {{ type: none }}
    routes:
      - name: canary
        match: {{ path_prefix: / }}
        groups:
          - {{ weight: 90, backends: ["{}"] }}
          - {{ weight: 10, backends: ["{}"] }}
          - {{ weight: 0, backends: ["{}"] }}
cluster: {{ enabled: true, bind_addr: "{host}:9090" }}
"#,
        old.address, new.address, spare.address,
    );
    let node = TestNode::start(host, &text).await;
    let drain = |backend: &Backend, route: &str| {
        let backend = backend.address.to_string();
        json!({ "backend": backend, "rule": "web", "route": route, "keep_last": true })
    };
    for (backend, route) in [(&spare, "canary#3"), (&new, "canary#2")] {
        run_command(&node, Drain, drain(backend, route)).await.unwrap();
    }
    wait_until("it is out", || async {
        backend_state(&node, "web/canary#2", &new).await == "drain 1"
    })
    .await;
    assert_eq!(responders(node.address(8001), "/").await, ["old"]);
    let status: Status = node.get_json("/api/v1/status").await;
    assert_eq!(status.unserved, []);
    let overview: Overview = node.get_json("/api/v1/overview").await;
    assert_eq!(overview.verdict.problems, []);

    let error = run_command(&node, Drain, drain(&old, "canary#1")).await.unwrap_err();
    assert!(error.contains("web/canary") && !error.contains('#'), "{error}");
    run_command(&node, Undrain, json!({ "backend": spare.address.to_string() })).await.unwrap();
    let body = json!({ "backend": old.address.to_string(), "keep_last": false });
    run_command(&node, Drain, body).await.unwrap();
    wait_until("the route is without backends", || async {
        let status: Status = node.get_json("/api/v1/status").await;
        let unserved: Vec<_> =
            status.unserved.iter().map(|entry| (&*entry.rule, &*entry.why)).collect();
        unserved == [("web/canary", "2 drained: clients are rejected")]
    })
    .await;
}

#[tokio::test]
async fn last_drain_mentions_sticky_clients() {
    let (host, backend) = (unique_host(), named_backend("only", &Gate::closed()).await);
    let text = format!(
        "rules: [{{ name: web, listen: '{host}:8001', protocol: http, sticky: cookie, backends: ['{}'] }}]\n",
        backend.address
    );
    let node = TestNode::start(host, &text).await;
    wait_until("the backend is up", || async {
        backend_state(&node, "web", &backend).await == "up 1"
    })
    .await;
    let message = run_command(&node, Drain, json!({ "backend": backend.address })).await.unwrap();
    assert!(message.contains("will be rejected, unless their sticky cookie"), "{message}");
}
