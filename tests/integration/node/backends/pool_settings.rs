//! `health_check.tls`, `check_port` and `backup_policy`.

use std::collections::BTreeSet;

use tidegate_admin::api_types::Backends;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::node::cluster::start_cluster;
use crate::node::limits::queuing::fetch_body;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;
use crate::support::tls::{self, TestCa};

/// Reads one request, and responds with `status` and `body`.
async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: u16, body: &str) {
    let _ = stream.read(&mut [0; 1024]).await;
    let head =
        format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
    let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
    let _ = stream.shutdown().await;
}

async fn http_backend(status: u16, body: &'static str) -> Backend {
    Backend::start(move |stream| respond(stream, status, body)).await
}

async fn https_backend(ca: &TestCa, status: u16) -> Backend {
    let config = ca.server_config(rustls::DEFAULT_VERSIONS, &ca.issue(&["api.test"]));
    tls::backend(config, move |stream| respond(stream, status, "")).await
}

async fn wait_for_states(node: &TestNode, expected: &[&str]) {
    wait_until(&format!("the backends are {expected:?}"), || async {
        let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
        backends.iter().map(|backend| backend.state.as_str()).eq(expected.iter().copied())
    })
    .await;
}

/// The backends that respond to a few requests.
async fn responders(node: &TestNode) -> Vec<String> {
    let mut names = BTreeSet::new();
    for _ in 0..4 {
        names.insert(fetch_body(node.address(8001)).await);
    }
    names.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn passthrough_rule_checks_over_verified_https() {
    let (ca, other_ca, host) = (TestCa::new(), TestCa::with_name("other"), unique_host());
    let (ready, unready) = (https_backend(&ca, 200).await, https_backend(&ca, 500).await);
    let untrusted = https_backend(&other_ca, 200).await;
    let keys = format!(
        "tls: {{ mode: passthrough }}, backends: [{}, {}, {}], health_check: {{ type: http, \
         timeout: 20s, tls: {{ ca: {}, server_name: api.test }} }}",
        ready.address,
        unready.address,
        untrusted.address,
        ca.cert_file().display()
    );
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    wait_for_states(&node, &["up", "down", "down"]).await;
    let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
    assert_eq!(backends[1].last_check, "status 500");
    assert!(backends[2].last_check.starts_with("tls: "), "{}", backends[2].last_check);
}

#[tokio::test(flavor = "multi_thread")]
async fn check_can_be_plaintext_although_traffic_uses_tls() {
    let (backend, host) = (http_backend(200, "").await, unique_host());
    let config = |check_tls: &str| {
        let keys = format!(
            "backends: [{}], backend_tls: {{ insecure_skip_verify: true }}, \
             health_check: {{ type: http, interval: 1h, timeout: 20s{check_tls} }}",
            backend.address
        );
        web_rule(host, &keys)
    };
    let node = TestNode::start(host, &config("")).await;
    wait_for_states(&node, &["down"]).await;
    assert_eq!(node.reload(&config(", tls: false")).await, ReloadOutcome::Applied);
    wait_for_states(&node, &["up"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_backend_has_its_own_check_port() {
    let (ca, host) = (TestCa::new(), unique_host());
    let (a, b) = (http_backend(200, "a").await, http_backend(200, "b").await);
    let (leader, replica) = (https_backend(&ca, 200).await, https_backend(&ca, 503).await);
    let config = |a_check: &Backend, b_check: &Backend| {
        let keys = format!(
            "backends: [{{ address: {}, check_port: {} }}, {{ address: {}, check_port: {} }}], \
             health_check: {{ type: http, port: {}, interval: 1h, timeout: 20s, \
             tls: {{ ca: {}, server_name: api.test }} }}",
            a.address,
            a_check.address.port(),
            b.address,
            b_check.address.port(),
            replica.address.port(),
            ca.cert_file().display()
        );
        web_rule(host, &keys)
    };
    let node = TestNode::start(host, &config(&leader, &replica)).await;
    assert_eq!(responders(&node).await, ["a"]);
    // The first result on a new port decides, without waiting for `rise` or `fall`.
    assert_eq!(node.reload(&config(&replica, &leader)).await, ReloadOutcome::Applied);
    wait_for_states(&node, &["down", "up"]).await;
    assert_eq!(responders(&node).await, ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_use_the_first_healthy_backup() {
    let (primary, broken) = (http_backend(503, "primary").await, http_backend(503, "x").await);
    let (first, second) = (http_backend(200, "first").await, http_backend(200, "second").await);
    let backups =
        [&broken, &first, &second].map(|b| format!("{{ address: {}, backup: true }}", b.address));
    let keys = format!(
        "backends: [{}, {}], backup_policy: first, \
         health_check: {{ type: http, interval: 20ms, timeout: 20s }}",
        primary.address,
        backups.join(", ")
    );
    let nodes = start_cluster(2, &keys).await;
    for node in &nodes {
        assert_eq!(responders(node).await, ["first"]);
    }
    drop(first);
    for node in &nodes {
        wait_for_states(node, &["down", "down", "down", "up"]).await;
        assert_eq!(responders(node).await, ["second"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_applies_the_backup_policy_to_routes() {
    let (a, b, host) = (http_backend(200, "a").await, http_backend(200, "b").await, unique_host());
    let config = |policy: &str| {
        let backups = [&a, &b].map(|b| format!("{{ address: {}, backup: true }}", b.address));
        let routes = format!("routes: [{{ backends: [{}] }}]", backups.join(", "));
        web_rule(host, &format!("protocol: http, backup_policy: {policy}, {routes}"))
    };
    let node = TestNode::start(host, &config("all")).await;
    wait_for_states(&node, &["up", "up"]).await;
    assert_eq!(responders(&node).await, ["a", "b"]);
    assert_eq!(node.reload(&config("first")).await, ReloadOutcome::Applied);
    assert_eq!(responders(&node).await, ["a"]);
}
