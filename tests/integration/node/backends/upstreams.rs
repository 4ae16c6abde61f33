//! An upstream is one pool, whichever rules and routes use it.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use tidegate_admin::api::commands::CommandKind::{Drain, Undrain};
use tidegate_admin::api_types::{Backends, Status};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::http::raw_http::{header, http_backend, send, status};
use crate::node::overrides::run_command;
use crate::node::overrides::splits::expect_output;
use crate::node::world::{
    EchoClient, TestNode, backends_yaml, is_served, unique_host, wait_until, web_rule,
};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

fn upstream(backends: &[&Backend], keys: &str) -> String {
    format!("upstreams: [{{ name: app, {}, {keys} }}]\n", backends_yaml(backends))
}

fn response(status: u16, name: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nX-Backend: {name}\r\nContent-Length: 0\r\n\r\n")
}

async fn named_backend(name: &'static str) -> Backend {
    http_backend(move |_| response(200, name)).await
}

/// The backends that respond to six requests.
async fn responders(node: &TestNode, request: &str, headers: &[&str]) -> HashSet<String> {
    let mut names = HashSet::new();
    for _ in 0..6 {
        let response = send(node, 1, request, headers).await;
        names.insert(header(&response, "X-Backend").expect(&response).to_owned());
    }
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_routes_and_a_tcp_rule_share_one_check_and_one_limit() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let route = |n| format!("{{ match: {{ path: /{n} }}, upstream: app }}");
    let routes = Vec::from_iter((0..1000).map(route)).join(", ");
    let config =
        upstream(&[&backend], "backend_connection_limit: 1, health_check: { interval: 1h }")
            + &web_rule(host, &format!("protocol: http, routes: [{routes}]"))
            + &format!("  - {{ name: tcp, listen: '{host}:8002', upstream: app }}\n");
    let node = TestNode::start(host, &config).await;
    let mut client = EchoClient::connect(node.address(8002)).await.unwrap();
    assert!(client.echoes().await);
    for request in ["GET /0", "GET /999"] {
        assert_eq!(status(&send(&node, 1, request, &[]).await), 503);
    }
    // The client and the first check. The second check comes at a random point in the interval.
    assert!(backend.connections() <= 3);
    let metrics = node.metrics().await;
    let active =
        metrics.lines().filter(|line| line.starts_with("tidegate_backend_connections_active{"));
    let [line] = Vec::from_iter(active)[..] else { panic!("{metrics}") };
    assert!(line.contains("rule=\"upstream:app\"") && line.ends_with(" 1"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn moving_backends_keeps_health_drains_and_sticky_sessions() {
    let (a, b, drained) =
        (named_backend("a").await, named_backend("b").await, named_backend("drained").await);
    // This backend fails only its first check, so it would be up if its health were forgotten.
    let was_checked = Arc::new(AtomicBool::new(false));
    let down = http_backend(move |_| {
        response(if was_checked.swap(true, Ordering::Relaxed) { 200 } else { 500 }, "down")
    })
    .await;
    let (backends, host) = ([&a, &b, &drained, &down], unique_host());
    let check = "health_check: { type: http, path: /, interval: 1h, timeout: 30s, rise: 50 }";
    let rule = |keys: &str| web_rule(host, &format!("protocol: http, sticky: cookie, {keys}"));
    let inline = rule(&format!("{}, {check}", backends_yaml(&backends)));
    let node = TestNode::start(host, &inline).await;
    let address = drained.address.to_string();
    run_command(&node, Drain, json!({ "backend": address })).await.unwrap();
    let first = send(&node, 1, "GET /", &[]).await;
    let cookie = header(&first, "Set-Cookie").unwrap().split(';').next().unwrap();
    let cookie = format!("Cookie: {cookie}");
    let bound = HashSet::from([header(&first, "X-Backend").unwrap().to_owned()]);

    let moved = upstream(&backends, check) + &rule("upstream: app");
    assert_eq!(node.reload(&moved).await, ReloadOutcome::Applied);
    assert_eq!(responders(&node, "GET /", &[&cookie]).await, bound);
    assert_eq!(responders(&node, "GET /", &[]).await, ["a", "b"].map(String::from).into());

    run_command(&node, Undrain, json!({ "backend": address, "upstream": "app" })).await.unwrap();
    assert_eq!(node.reload(&inline).await, ReloadOutcome::Applied);
    assert_eq!(responders(&node, "GET /", &[&cookie]).await, bound);
    assert_eq!(
        responders(&node, "GET /", &[]).await,
        ["a", "b", "drained"].map(String::from).into()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_route_can_hash_while_another_uses_round_robin() {
    let (a, b, host) = (named_backend("a").await, named_backend("b").await, unique_host());
    let routes = "routes: [{ match: { path: /hashed }, upstream: app, sticky: client }]";
    let config = upstream(&[&a, &b], "health_check: { type: none }")
        + &web_rule(host, &format!("protocol: http, upstream: app, {routes}"));
    let node = TestNode::start(host, &config).await;
    assert_eq!(responders(&node, "GET /", &[]).await.len(), 2);
    assert_eq!(responders(&node, "GET /hashed", &[]).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_with_a_proxy_header_are_not_shared_with_other_rules() {
    // Reports whether the connection of each request started with a PROXY header.
    let backend = Backend::start(|mut stream| async move {
        let mut received = Vec::new();
        while let Ok(byte) = stream.read_u8().await {
            received.push(byte);
            if received.ends_with(b"\r\n\r\n") {
                let kind = if received.starts_with(b"PROXY") { "proxy" } else { "plain" };
                let _ = stream.write_all(response(200, kind).as_bytes()).await;
            }
        }
    })
    .await;
    let (host, keys) = (unique_host(), "protocol: http, upstream: app");
    let config = upstream(&[&backend], "health_check: { type: none }")
        + &web_rule(host, keys)
        + &format!("  - {{ listen: '{host}:8002', {keys}, proxy_protocol: {{ send: v1 }} }}\n");
    let node = TestNode::start(host, &config).await;
    for _ in 0..4 {
        assert_eq!(responders(&node, "GET /", &[]).await, ["plain".to_owned()].into());
        let mut client = TcpStream::connect(node.address(8002)).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await.unwrap().unwrap();
        assert_eq!(header(&response, "X-Backend"), Some("proxy"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sni_routes_mix_upstreams_and_inline_backends() {
    let (a, b, c) =
        (Backend::greeting("a").await, Backend::greeting("b").await, Backend::greeting("c").await);
    let ([a_list, b_list, c_list], host) =
        ([&a, &b, &c].map(|backend| backends_yaml(&[backend])), unique_host());
    let routes =
        format!("{{ server_name: b.test, upstream: b }}, {{ server_name: c.test, {c_list} }}");
    let config = format!("upstreams: [{{ name: a, {a_list} }}, {{ name: b, {b_list} }}]\n")
        + &web_rule(
            host,
            &format!("upstream: a, tls: {{ mode: passthrough, routes: [{routes}] }}"),
        );
    let node = TestNode::start(host, &config).await;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let tls = Arc::new(tls);
    for name in ["a.test", "a.test", "b.test", "c.test"] {
        let mut session =
            rustls::ClientConnection::new(Arc::clone(&tls), name.try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        session.write_tls(&mut hello).unwrap();
        let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
        client.write_all(&hello).await.unwrap();
        let greeting = timeout(TEST_TIMEOUT, client.read_u8()).await.unwrap().unwrap();
        assert_eq!(greeting, name.as_bytes()[0], "{name}");
    }
}

/// A TCP rule whose backend accepts one connection, first inline and then in an upstream.
fn inline_and_moved(host: std::net::Ipv4Addr, backend: &Backend) -> [String; 2] {
    let backend = format!("{{ name: blue, address: '{}', max_connections: 1 }}", backend.address);
    let keys = format!("backends: [{backend}], health_check: {{ type: none }}");
    let upstreams = format!("upstreams: [{{ name: app, {keys} }}]\n");
    [web_rule(host, &keys), upstreams + &web_rule(host, "upstream: app")]
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_and_drains_cover_connections_from_before_a_move() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let [inline, moved] = inline_and_moved(host, &backend);
    let node = TestNode::start(host, &inline).await;
    let active = async || node.get_json::<Backends>("/api/v1/backends").await.backends[0].active;
    let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(client.echoes().await);
    for config in [&moved, &inline, &moved] {
        assert_eq!(node.reload(config).await, ReloadOutcome::Applied);
        assert_eq!(active().await, 1);
        assert!(!is_served(node.address(8001)).await);
        assert!(client.echoes().await);
    }
    expect_output(&node, "connections", "blue").await;

    run_command(&node, Drain, json!({ "backend": "blue", "cut": true })).await.unwrap();
    client.wait_for_close().await;
    wait_until("the slot is released", || async { active().await == 0 }).await;
    run_command(&node, Undrain, json!({ "backend": "blue" })).await.unwrap();
    assert!(is_served(node.address(8001)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_drain_is_listed_once_and_does_not_return_after_an_undrain() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let [inline, moved] = inline_and_moved(host, &backend);
    let node = TestNode::start(host, &inline).await;
    let listed = async || {
        let status: Status = node.get_json("/api/v1/status").await;
        Vec::from_iter(status.overlay.into_iter().map(|entry| entry.rule))
    };
    run_command(&node, Drain, json!({ "backend": "blue" })).await.unwrap();
    for (config, pool) in [(&moved, "upstream:app"), (&inline, "web"), (&moved, "upstream:app")] {
        assert_eq!(node.reload(config).await, ReloadOutcome::Applied);
        assert_eq!(listed().await, [pool]);
    }
    run_command(&node, Undrain, json!({ "backend": "blue", "upstream": "app" })).await.unwrap();
    assert!(listed().await.is_empty());
    assert_eq!(node.reload(&inline).await, ReloadOutcome::Applied);
    assert!(listed().await.is_empty());
    assert!(is_served(node.address(8001)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_moves_a_drain_into_the_upstream() {
    let (backend, host, state) =
        (Backend::echo().await, unique_host(), tempfile::tempdir().unwrap());
    let keys = format!("bind_addr: '{host}:9090', state_dir: '{}'", state.path().display());
    let [inline, moved] =
        inline_and_moved(host, &backend).map(|rules| format!("{rules}cluster: {{ {keys} }}\n"));
    let node = TestNode::start(host, &inline).await;
    run_command(&node, Drain, json!({ "backend": "blue" })).await.unwrap();
    wait_until("the drain is on disk", || async {
        let saved = std::fs::read_to_string(state.path().join("state.json")).unwrap_or_default();
        saved.contains(&backend.address.to_string())
    })
    .await;
    drop(node);

    let node = TestNode::start(host, &moved).await;
    assert!(!is_served(node.address(8001)).await);
    run_command(&node, Undrain, json!({ "backend": "blue", "upstream": "app" })).await.unwrap();
    assert!(is_served(node.address(8001)).await);
    assert!(node.get_json::<Status>("/api/v1/status").await.overlay.is_empty());
}
