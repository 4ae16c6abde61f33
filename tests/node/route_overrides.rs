//! An override of a route's backends issued on one node applies to the requests of all nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tidegate::admin::api_types::{Backends, Rules, Status};
use tidegate::admin::commands::CommandKind::{Add, Drain, Remove, SetWeight, Undrain};
use tidegate::admin::overview::Overview;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::overrides::{all_see, run_command};
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{World, host, until};

/// Blocks slow requests until the test releases them.
struct Gate {
    /// One permit per request that has arrived.
    come: Semaphore,
    /// One permit per request that may complete.
    open: Semaphore,
}

impl Gate {
    fn closed() -> Arc<Gate> {
        Arc::new(Gate { come: Semaphore::new(0), open: Semaphore::new(0) })
    }
}

/// Responds to every request with `name`. Requests with `slow` in the path first wait for `gate`.
async fn named(name: &'static str, gate: &Arc<Gate>) -> Backend {
    let gate = Arc::clone(gate);
    Backend::start(move |mut stream| {
        let gate = Arc::clone(&gate);
        async move {
            while let Some(head) = head(&mut stream).await {
                if head.contains("slow") {
                    gate.come.add_permits(1);
                    gate.open.acquire().await.unwrap().forget();
                }
                let answer =
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len());
                if stream.write_all(answer.as_bytes()).await.is_err() {
                    return;
                }
            }
        }
    })
    .await
}

async fn head(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Sends a request without waiting for the response.
async fn send(to: SocketAddr, path: &str) -> TcpStream {
    let mut client = timeout(SOON, TcpStream::connect(to)).await.unwrap().unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

/// The response status, or the name of the backend that responded.
async fn read(mut client: TcpStream) -> String {
    let mut answer = String::new();
    timeout(SOON, client.read_to_string(&mut answer)).await.unwrap().unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap();
    if status == "200" { body.to_owned() } else { status.to_owned() }
}

/// The distinct responders to six requests.
async fn who(to: SocketAddr, path: &str) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..6 {
        names.push(read(send(to, path).await).await);
    }
    names.sort();
    names.dedup();
    names
}

/// The state and weight of a backend in the pool that `backends` lists as `rule`.
async fn shown(node: &World, rule: &str, backend: &Backend) -> String {
    let all: Backends = node.view("/api/v1/backends").await;
    let address = backend.address.to_string();
    let found = all.backends.into_iter().find(|b| b.rule == rule && b.address == address);
    found.map_or_else(|| "gone".to_owned(), |found| format!("{} {}", found.state, found.weight))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_drained_in_a_route_ends_its_requests_and_gets_no_new_ones_there_on_any_node() {
    let gate = Gate::closed();
    let (stays, goes) = (named("stays", &gate).await, named("goes", &gate).await);
    let hosts = [host(), host()];
    let mut nodes = Vec::new();
    for own in hosts {
        let text = format!(
            r#"
rules:
  - name: web
    listen: "{own}:8001"
    protocol: http
    health_check: {{ type: none }}
    backends: ["{to}"]
    routes: [{{ name: a, match: {{ path_prefix: /a }}, backends: ["{to}", "{}"] }}]
cluster: {{ node_name: "{own}", bind_addr: "{own}:9090", peers: ["{}:9090", "{}:9090"] }}
"#,
            stays.address,
            hosts[0],
            hosts[1],
            to = goes.address,
        );
        nodes.push(World::start(own, &text).await);
    }
    all_see(&nodes).await;
    let (leaves, remains) = (goes.address.to_string(), stays.address.to_string());

    // Force the slow request onto the backend that will be drained.
    run_command(&nodes[0], Drain, json!({ "backend": remains })).await.unwrap();
    for node in &nodes {
        until("the other is out", || async { who(node.at(8001), "/a").await == ["goes"] }).await;
    }
    let slow = send(nodes[1].at(8001), "/a/slow").await;
    timeout(SOON, gate.come.acquire()).await.unwrap().unwrap().forget();
    run_command(&nodes[1], Undrain, json!({ "backend": remains })).await.unwrap();

    until("the other is back", || async { shown(&nodes[0], "web/a", &stays).await == "up 1" })
        .await;

    let about = json!({ "backend": leaves, "rule": "web", "route": "a" });
    let done = run_command(&nodes[0], Drain, about).await.unwrap();
    assert_eq!(done, format!("{leaves} is drained in web/a"));
    for node in &nodes {
        until("it is shown", || async { shown(node, "web/a", &goes).await == "drain 1" }).await;
        until("the other is back", || async { shown(node, "web/a", &stays).await == "up 1" }).await;
        assert_eq!(who(node.at(8001), "/a").await, ["stays"]);
        assert_eq!(who(node.at(8001), "/").await, ["goes"], "it was drained in the rule as well");
        let status: Status = node.view("/api/v1/status").await;
        let listed: Vec<_> = status.overlay.iter().map(|act| (&*act.rule, &*act.act)).collect();
        assert_eq!(listed, [("web/a", "drain")]);
        let rules: Rules = node.view("/api/v1/rules").await;
        assert_eq!((rules.rules[0].backends_up, rules.rules[0].backends_total), (2, 3));
    }
    gate.open.add_permits(1);
    assert_eq!(read(slow).await, "goes", "a drain ended a request");

    // Without a route, the backend is drained everywhere. The other requests have no alternative.
    let done = run_command(&nodes[1], Drain, json!({ "backend": leaves })).await.unwrap();
    let refused = "; no other backend is available, so clients of web will be rejected";
    assert_eq!(done, format!("{leaves} is drained in web, web/a{refused}"));
    for node in &nodes {
        until("nobody serves", || async { who(node.at(8001), "/").await == ["503"] }).await;
        assert_eq!(who(node.at(8001), "/a").await, ["stays"]);
    }
    let done = run_command(&nodes[0], Undrain, json!({ "backend": leaves })).await.unwrap();
    assert_eq!(done, format!("{leaves} is back in service in web, web/a"));
    for node in &nodes {
        until("it serves the rule", || async { who(node.at(8001), "/").await == ["goes"] }).await;
        until("and the route", || async { who(node.at(8001), "/a").await.len() == 2 }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backends_of_a_route_are_added_weighed_and_removed_and_stay_so_over_a_restart() {
    let gate = Gate::closed();
    let (one, two) = (named("one", &gate).await, named("two", &gate).await);
    let (host, state) = (host(), tempfile::tempdir().unwrap());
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
    let world = World::start(host, &text).await;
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
        let refused = run_command(&world, kind, body.clone()).await.unwrap_err();
        assert!(refused.contains(expected), "{body}: {refused}");
    }

    let done = run_command(&world, Add, json!({ "backend": second, "route": "a" })).await.unwrap();
    assert_eq!(done, format!("{second} was added to web/a"));
    until("both serve the route", || async { who(world.at(8001), "/a").await.len() == 2 }).await;
    assert_eq!(who(world.at(8001), "/").await, ["one"]);
    // Name the route the way `backends` lists it.
    let weight = json!({ "backend": first, "weight": 0, "rule": "web/a" });
    run_command(&world, SetWeight, weight).await.unwrap();
    until("one has no weight", || async { shown(&world, "web/a", &one).await == "up 0" }).await;
    assert_eq!(who(world.at(8001), "/a").await, ["two"]);
    assert_eq!(shown(&world, "web", &one).await, "up 1");
    run_command(&world, Remove, json!({ "backend": first, "route": "a" })).await.unwrap();
    until("it is gone", || async { shown(&world, "web/a", &one).await == "gone" }).await;

    // One command changes both the rule and its routes.
    let done = run_command(&world, SetWeight, json!({ "backend": first, "weight": 3 })).await;
    assert_eq!(done.unwrap(), format!("{first} has weight 3 in web, web/b, web/b#2"));
    until("all of them have it", || async { shown(&world, "web/b#2", &one).await == "up 3" }).await;

    until("all is on disk", || async {
        let kept = std::fs::read_to_string(state.path().join("state.json")).unwrap_or_default();
        kept.contains("web/a") && kept.contains("web/b#2")
    })
    .await;
    drop(world);
    let world = World::start(host, &text).await;
    assert_eq!(who(world.at(8001), "/a").await, ["two"]);
    assert_eq!(shown(&world, "web/a", &one).await, "gone");
    assert_eq!(shown(&world, "web/b#2", &one).await, "up 3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_has_a_backend_as_long_as_one_of_its_groups_with_weight_has() {
    let gate = Gate::closed();
    let (old, new, spare) =
        (named("old", &gate).await, named("new", &gate).await, named("spare", &gate).await);
    let host = host();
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
    let world = World::start(host, &text).await;
    let drain = |backend: &Backend, route: &str| {
        let backend = backend.address.to_string();
        json!({ "backend": backend, "rule": "web", "route": route, "keep_last": true })
    };
    for (backend, route) in [(&spare, "canary#3"), (&new, "canary#2")] {
        run_command(&world, Drain, drain(backend, route)).await.unwrap();
    }
    until("it is out", || async { shown(&world, "web/canary#2", &new).await == "drain 1" }).await;
    assert_eq!(who(world.at(8001), "/").await, ["old"]);
    let status: Status = world.view("/api/v1/status").await;
    assert_eq!(status.unserved, []);
    let overview: Overview = world.view("/api/v1/overview").await;
    assert_eq!(overview.verdict.problems, []);

    let refused = run_command(&world, Drain, drain(&old, "canary#1")).await.unwrap_err();
    assert!(refused.contains("web/canary") && !refused.contains('#'), "{refused}");
    run_command(&world, Undrain, json!({ "backend": spare.address.to_string() })).await.unwrap();
    let all = json!({ "backend": old.address.to_string(), "keep_last": false });
    run_command(&world, Drain, all).await.unwrap();
    until("the route is without backends", || async {
        let status: Status = world.view("/api/v1/status").await;
        let unserved: Vec<_> = status.unserved.iter().map(|one| (&*one.rule, &*one.why)).collect();
        unserved == [("web/canary", "2 drained: clients are rejected")]
    })
    .await;
}
