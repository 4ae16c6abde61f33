//! A slow or dead mirror has no effect on clients.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::Value;
use tidegate_node::ReloadOutcome;

use super::fixture::{Recorder, wait_for_metric};
use crate::node::cluster::start_cluster;
use crate::node::http::raw_http::{send, status};
use crate::node::http::routing::site::{Site, echo_backend, rule_keys};
use crate::node::memory::FakeUsage;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::backend::{Backend, closed_address};

#[tokio::test]
async fn stalled_copies_are_bounded_and_yield_to_memory_pressure() {
    let (host, usage) = (unique_host(), FakeUsage::default());
    let (backend, mirror) = (echo_backend().await, Recorder::start().await);
    let keys = rule_keys(&backend, &format!("APP, {}", mirror.section("max_in_flight: 2")));
    let config = |keys: &str| format!("max_memory: 100MiB\n{}", web_rule(host, keys));
    let node =
        TestNode::start_with_memory(host, &config(&keys), Some(Box::new(usage.clone()))).await;
    let site = Site { node, backend };
    let head = "GET /stall HTTP/1.1\r\nHost: a\r\n";
    let requests = format!("{head}\r\n{head}\r\n{head}Connection: close\r\n\r\n");
    assert_eq!(site.exchange(&requests).await.matches("200 OK").count(), 3);

    let changed = config(&format!("{keys}, idle_timeout: 77s"));
    assert_eq!(site.node.reload(&changed).await, ReloadOutcome::Applied);
    assert_eq!(site.exchange(&requests).await.matches("200 OK").count(), 3);
    wait_for_metric(&site.node, "dropped_total", r#",reason="in_flight""#, 4).await;

    usage.0.store(99, SeqCst);
    wait_for_metric(&site.node, "dropped_total", r#",reason="memory""#, 2).await;
    wait_for_metric(&site.node, "in_flight", "", 0).await;
}

#[tokio::test]
async fn failures_of_the_mirror_are_not_errors_of_the_rule() {
    let stalled = Recorder::start().await;
    for address in [closed_address(), stalled.backend.address] {
        let keys = format!(
            "APP, rate_limit: {{ limit: 2, window: 1h }}, mirror: {{ backends: ['{address}'], timeout: 50ms }}"
        );
        let site = Site::start(&keys).await;
        for _ in 0..2 {
            assert_eq!(status(&send(&site.node, 1, "GET /stall", &[]).await), 200);
        }
        wait_for_metric(&site.node, "requests_total", r#",target="mirror",code="5xx""#, 2).await;
        let view: Value = site.node.get_json("/api/v1/rules").await;
        let p99 = &view["rules"][0]["routes"][0]["mirror"]["mirror"]["latency_ms"]["p99"];
        assert!(p99.as_f64().is_some_and(|ms| ms <= 50.0), "p99 exceeds the timeout: {view}");
        let metrics = site.node.metrics().await;
        for line in [
            r#"tidegate_requests_total{rule="web",route="",code="5xx"} 0"#,
            r#"tidegate_rule_backends_usable{rule="web"} 1"#,
            r#"tidegate_group_weight{rule="web/#mirror"} 0"#,
            "tidegate_ready 1",
        ] {
            assert!(metrics.contains(line), "{line}");
        }
    }
}

#[tokio::test]
async fn startup_does_not_wait_for_the_health_check_of_a_mirror() {
    let (host, backend, mirror) = (unique_host(), echo_backend().await, Recorder::start().await);
    let config = format!(
        "{}upstreams: [{{ name: next, backends: ['{}'], \
         health_check: {{ type: http, path: /stall, interval: 2h, timeout: 1h }} }}]",
        web_rule(host, &rule_keys(&backend, "APP, mirror: { upstream: next, timeout: 50ms }")),
        mirror.backend.address
    );
    let node = tokio::time::timeout(crate::support::TEST_TIMEOUT, TestNode::start(host, &config));
    let node = node.await.expect("the node did not start");
    assert_eq!(status(&send(&node, 1, "GET /stall", &[]).await), 200);
    wait_for_metric(&node, "requests_total", r#",target="mirror",code="5xx""#, 1).await;
}

/// Shared verdicts would make a node unready if only its peers could reach the mirror.
#[tokio::test(flavor = "multi_thread")]
async fn verdicts_on_a_mirror_stay_on_the_node() {
    let backend = Backend::sink().await;
    let backends = format!("backends: ['{}']", backend.address);
    let nodes =
        start_cluster(2, &format!("protocol: http, {backends}, mirror: {{ {backends} }}")).await;
    wait_until("only the primary backend has the peer's vote", || async {
        let view: Value = nodes[0].get_json("/api/v1/backends").await;
        let has_vote = |index: usize| view["backends"][index].to_string().contains("\"n2\"");
        has_vote(0) && !has_vote(1) && view["backends"][1]["state"] == "up"
    })
    .await;
}
