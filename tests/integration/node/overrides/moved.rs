//! Overrides follow backends that move into or out of an upstream.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tidegate_admin::api_types::Status;

use super::site::{INLINE, Site, UPSTREAM, expect_backends};
use crate::node::http::raw_http::{http_backend, send};
use crate::node::world::{TestNode, unique_host, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn routes_merge_only_if_their_overrides_agree() {
    let site = Site::new().await;
    for (command, output) in [
        ("drain $a", "is drained"),
        ("backend remove $a", "was removed"),
        ("backend weight $a 0", "has weight 0"),
    ] {
        let node = site.start(&[INLINE, INLINE]).await;
        site.run(&node, &format!("{command} --route x"), output).await;
        assert!(!site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await, "{command}");
        site.run(&node, "status", "has different overrides in web/x and web/y").await;
        expect_backends(&node, "y", "ab").await;

        site.run(&node, &format!("{command} --route y"), output).await;
        assert!(site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await, "{command}");
        expect_backends(&node, "y", "b").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_cannot_bring_a_drain_into_a_running_upstream() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, UPSTREAM]).await;
    site.run(&node, "drain $a --route x --cut", "is drained").await;
    assert!(!site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await);
    expect_backends(&node, "y", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gradual_move_keeps_a_drain_at_every_step() {
    let site = Site::new().await;
    for (app, groups) in [
        (INLINE, "groups: [{ backends: ['$a', '$b'] }, { upstream: app, weight: 0 }]"),
        (INLINE, "groups: [{ upstream: app }, { backends: ['$a', '$b'] }]"),
        ("backends: ['$b']", "groups: [{ backends: ['$a'] }, { upstream: app, weight: 0 }]"),
        ("backends: ['$a']", "groups: [{ backends: ['$b'], weight: 0 }, { upstream: app }]"),
    ] {
        let node = site.start(&[INLINE]).await;
        site.run(&node, "drain $b", "is drained").await;
        for (app, route) in [(app, groups), (INLINE, UPSTREAM), (INLINE, INLINE)] {
            assert!(site.reload(&node, app, &[route]).await, "{groups}");
            expect_backends(&node, "x", "a").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn added_backend_follows_a_move_that_drops_another_backend() {
    let site = Site::new().await;
    let node = site.start(&[INLINE]).await;
    site.run(&node, "backend add $c --route x", "was added").await;
    site.run(&node, "drain $a", "is drained").await;
    assert!(site.reload(&node, "backends: ['$a']", &[UPSTREAM]).await);
    expect_backends(&node, "x", "c").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_cannot_restart_a_stopped_canary() {
    let (site, app) = (Site::new().await, "backends: ['$b']");
    let node = site.start(&["groups: [{ backends: ['$a'] }, { backends: ['$b'] }]"]).await;
    site.run(&node, "split web/x 1=1 2=0", "is split").await;
    for weight in [1, 0] {
        let groups =
            format!("groups: [{{ backends: ['$a'] }}, {{ {UPSTREAM}, weight: {weight} }}]");
        assert_eq!(site.reload(&node, app, &[&groups]).await, weight == 0);
        expect_backends(&node, "x", "a").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_survives_a_move_that_edits_its_backend() {
    let site = Site::new().await;
    let node = site.start(&[INLINE]).await;
    site.run(&node, "drain $b", "is drained").await;
    assert!(
        site.reload(&node, "backends: ['$a', { address: '$b', weight: 2 }]", &[UPSTREAM]).await
    );
    expect_backends(&node, "x", "a").await;
    site.run(&node, "undrain $b --upstream app", "back in service").await;
    assert!(site.reload(&node, INLINE, &[INLINE]).await);
    expect_backends(&node, "x", "ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_nodes_on_both_sides_of_a_move() {
    let site = Site::new().await;
    let nodes = site.start_pair(&[INLINE], &[UPSTREAM]).await;
    for (first, second) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        site.run(first, "drain $b", "is drained").await;
        site.run(first, "backend add $c --route x", "was added").await;
        expect_backends(second, "x", "ac").await;
        site.run(second, "undrain $b", "back in service").await;
        site.run(second, "backend remove $c", "was removed").await;
        expect_backends(first, "x", "ab").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_moves_overrides_in_both_directions() {
    let site = Site::new().await;
    for (before, after) in [(INLINE, UPSTREAM), (UPSTREAM, INLINE)] {
        let (host, state) = (unique_host(), tempfile::tempdir().unwrap());
        let keys = format!("bind_addr: '{host}:9090', state_dir: '{}'", state.path().display());
        let cluster = format!("cluster: {{ {keys} }}\n");
        let node = TestNode::start(host, &(site.config(host, INLINE, &[before]) + &cluster)).await;
        site.run(&node, "drain $b", "is drained").await;
        site.run(&node, "backend add $c --route x", "was added").await;
        wait_until("the overrides and the layout are on disk", || async {
            let saved =
                std::fs::read_to_string(state.path().join("state.json")).unwrap_or_default();
            saved.contains(&site.expand("$c")) && state.path().join("pools.json").exists()
        })
        .await;
        drop(node);

        let node = TestNode::start(host, &(site.config(host, INLINE, &[after]) + &cluster)).await;
        expect_backends(&node, "x", "ac").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_joins_a_drained_upstream_only_with_the_same_drain() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, UPSTREAM]).await;
    site.run(&node, "drain $a --upstream app", "is drained").await;
    assert!(!site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await);
    expect_backends(&node, "x", "ab").await;
    site.run(&node, "drain $a --route x", "is drained").await;
    assert!(site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn upstreams_merge_only_if_their_overrides_agree() {
    let site = Site::new().await;
    let both = format!("{INLINE} }}, {{ name: old, {INLINE}");
    for drained in ["app", "old"] {
        let host = unique_host();
        let config = site.config(host, &both, &["upstream: old", UPSTREAM]);
        let node = TestNode::start(host, &config).await;
        site.run(&node, &format!("drain $a --upstream {drained}"), "is drained").await;
        assert!(!site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await, "{drained}");
        assert!(site.reload(&node, &both, &[UPSTREAM, "upstream: old"]).await, "{drained}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_does_not_spread_to_a_route_with_another_weight() {
    let site = Site::new().await;
    let node = site.start(&[INLINE, "backends: ['$a', { address: '$b', weight: 2 }]"]).await;
    for (route, is_accepted) in [("x", false), ("y", true)] {
        site.run(&node, &format!("drain $b --route {route}"), "is drained").await;
        assert_eq!(site.reload(&node, INLINE, &[UPSTREAM, UPSTREAM]).await, is_accepted);
    }
    expect_backends(&node, "y", "a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_warns_if_it_takes_the_last_backend_of_a_route_on_a_peer() {
    let site = Site::new().await;
    let nodes = site.start_pair(&[INLINE, INLINE], &[UPSTREAM, UPSTREAM]).await;
    site.run(&nodes[0], "drain $b --route x", "is drained").await;
    wait_until("the drain reaches the peer", || async {
        !nodes[1].get_json::<Status>("/api/v1/status").await.overlay.is_empty()
    })
    .await;
    site.run(&nodes[1], "status", "the merged routes have different overrides").await;
    site.run(&nodes[1], "drain $a", "leave web/x without a backend").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_follows_a_mirror_backend() {
    let route = |mirror: &str| format!("backends: ['$c'], mirror: {{ {mirror}, timeout: 1h }}");
    for (before, after) in [(INLINE, UPSTREAM), (UPSTREAM, INLINE)] {
        let (mut site, copies) = (Site::new().await, Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&copies);
        site.0[1] = http_backend(move |head| {
            counter.fetch_add(head.starts_with("GET /x").into(), SeqCst);
            "HTTP/1.1 204 No Content\r\n\r\n".to_owned()
        })
        .await;
        let node = site.start(&[&route(before)]).await;
        site.run(&node, "drain $a", "is drained").await;
        let app = format!("{INLINE}, health_check: {{ type: none }}");
        assert!(site.reload(&node, &app, &[&route(after)]).await);
        for count in 1..=6 {
            send(&node, 1, "GET /x", &[]).await;
            wait_until("b receives every copy", || async { copies.load(SeqCst) == count }).await;
        }
    }
}
