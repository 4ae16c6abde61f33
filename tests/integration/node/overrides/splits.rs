//! `tidegate split` and `hash_by` on running nodes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::tables::render_reload_result;
use tidegate_node::ReloadOutcome;

use crate::node::http::raw_http::{header, http_backend, send};
use crate::node::overrides::{run_command, wait_for_convergence};
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::backend::Backend;

pub(super) async fn backends() -> [Backend; 2] {
    let named = |name: &'static str| {
        http_backend(move |_| {
            format!("HTTP/1.1 200 OK\r\nX-Name: {name}\r\nContent-Length: 0\r\n\r\n")
        })
    };
    [named("old").await, named("new").await]
}

/// A route with an upstream of `weight`, and an inline group of weight 0.
fn canary(host: Ipv4Addr, seed: Ipv4Addr, [old, new]: &[Backend; 2], weight: u32) -> String {
    format!(
        "upstreams: [{{ name: app, backends: ['{}'], health_check: {{ type: none }} }}]
rules:
  - name: site
    listen: '{host}:8001'
    protocol: http
    health_check: {{ type: none }}
    routes:
      - name: shop
        sticky: cookie
        groups: [{{ upstream: app, weight: {weight} }}, {{ backends: ['{}'], weight: 0 }}]
cluster: {{ node_name: '{host}', bind_addr: '{host}:9090', peers: ['{seed}:9090'] }}
",
        old.address, new.address
    )
}

/// Runs `tidegate` against `node`, and checks its output, with single spaces, for `expected`.
pub(crate) async fn expect_output(node: &TestNode, args: &str, expected: &str) {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split(' ')).args(["--admin", &node.address(9900).to_string()]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(Vec::from_iter(text.split_whitespace()).join(" ").contains(expected), "{args}: {text}");
}

pub(super) async fn responder(node: &TestNode, client: u8, path: &str, headers: &[&str]) -> String {
    let response = send(node, client, &format!("GET {path}"), headers).await;
    header(&response, "x-name").unwrap_or_default().to_owned()
}

pub(super) async fn wait_for_responder(node: &TestNode, name: &str) {
    wait_until(name, || async { responder(node, 1, "/", &[]).await == name }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_reaches_late_joiners_and_yields_to_new_configured_weights() {
    let (backends, a, b) = (backends().await, unique_host(), unique_host());
    let first = TestNode::start(a, &canary(a, a, &backends, 1)).await;
    expect_output(&first, "split site/shop app=0 2=5", "site/shop is split app=0 2=5").await;
    let nodes = [first, TestNode::start(b, &canary(b, a, &backends, 1)).await];
    wait_for_convergence(&nodes).await;
    wait_for_responder(&nodes[1], "new").await;
    expect_output(&nodes[1], "split", "site/shop 2 100.0% 5 0").await;
    expect_output(&nodes[1], "status", "site/shop app=0 2=5: split").await;

    nodes[0].reload(&canary(a, a, &backends, 1).replace("sticky: cookie", "sticky: none")).await;
    assert_eq!(responder(&nodes[0], 1, "/", &[]).await, "new");
    nodes[0].reload(&canary(a, a, &backends, 2)).await;
    assert_eq!(responder(&nodes[0], 1, "/", &[]).await, "old");
    expect_output(&nodes[0], "status", "configured groups differ").await;
    expect_output(&nodes[1], "split site 0 9", &format!("warning: {a}")).await;

    expect_output(&nodes[1], "split site --reset", "uses its configured weights").await;
    wait_for_responder(&nodes[1], "old").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_names_a_node_that_it_leaves_without_backends() {
    let (backends, a, b) = (backends().await, unique_host(), unique_host());
    let listed = format!("['{}']", backends[1].address);
    let unlisted = canary(b, a, &backends, 1).replace(&listed, "[{ consul: new }]")
        + &format!("discovery: {{ consul: {{ address: 'http://{b}:1' }} }}");
    let nodes = [
        TestNode::start(a, &canary(a, a, &backends, 1)).await,
        TestNode::start(b, &unlisted).await,
    ];
    wait_for_convergence(&nodes).await;
    let failure = format!("{b} has no available backend in group 2");
    expect_output(&nodes[0], "split site 0 1", &failure).await;
    assert_eq!(responder(&nodes[1], 1, "/", &[]).await, "old");
    expect_output(&nodes[0], "split site 0 1 --force", "rejects all clients of the route").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_client_leaves_its_group_only_at_weight_zero() {
    let (backends, host) = (backends().await, unique_host());
    let node = TestNode::start(host, &canary(host, host, &backends, 1)).await;
    let response = send(&node, 1, "GET /", &[]).await;
    let cookie = header(&response, "set-cookie").unwrap().split(';').next().unwrap();
    for (args, expected) in [("split site 1 65535", "old"), ("split site 0 1", "new")] {
        expect_output(&node, args, "is split").await;
        assert_eq!(responder(&node, 1, "/", &[&format!("Cookie: {cookie}")]).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_explain_why_the_share_does_not_change() {
    let (backends, host) = (backends().await, unique_host());
    let node = TestNode::start(host, &canary(host, host, &backends, 1)).await;
    let new = backends[1].address;
    for (args, expected) in [
        ("split site/cart 1 1", "not a route with several `groups`"),
        ("split site app=1", "every group needs a weight"),
        ("split site app=1 3=1", "unknown group `3`; site/shop is configured with app=1 2=0"),
        ("split site app=1 1=1", "listed twice"),
        ("split site 0 0", "must be above 0"),
        (&format!("backend weight {new} 90"), "`tidegate split site/shop app=WEIGHT 2=WEIGHT`"),
        (&format!("drain {new} --force"), "is drained"),
        ("split site 0 1", "add `--force`"),
    ] {
        expect_output(&node, args, expected).await;
    }
    assert_eq!(responder(&node, 1, "/", &[]).await, "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_by_selects_the_same_backend_for_all_clients_and_nodes() {
    let [old, new] = backends().await;
    for (key, path, field) in [
        ("path", "/KEY/a?b=NOISE", "X-Id: NOISE"),
        ("query:id", "/NOISE/?id=KEY", "X-Id: NOISE"),
        ("header:x-id", "/NOISE/", "X-Id: KEY"),
        ("cookie:id", "/NOISE/", "Cookie: a=NOISE; id=KEY"),
        ("{1}", "/KEY/NOISE", "X-Id: NOISE"),
    ] {
        let mut choices = Vec::new();
        for (client, cache) in [(1_u8, ""), (2, "cache: { max_size: 16MiB },")] {
            let host = unique_host();
            let config = format!(
                "rules: [{{ name: web, listen: '{host}:8001', protocol: http, {cache} \
                 balance: consistent_hash, health_check: {{ type: none }}, routes: [{{ \
                 match: {{ path_regex: '^/([0-9]+)/.*' }}, hash_by: '{key}', backends: ['{}', '{}'] }}] }}]",
                old.address, new.address
            );
            let (node, mut names) = (TestNode::start(host, &config).await, Vec::new());
            for value in 0..40 {
                let [path, field] = [path, field].map(|text| {
                    text.replace("KEY", &value.to_string()).replace("NOISE", &client.to_string())
                });
                names.push(responder(&node, client, &path, &[&field]).await);
            }
            choices.push(names);
        }
        assert_eq!(choices[0], choices[1], "{key}");
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(&choices[0])), ["new", "old"], "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_and_upstream_drain_persist_across_restart() {
    let (backends, host, state) = (backends().await, unique_host(), tempfile::tempdir().unwrap());
    let keys = format!("state_dir: '{}', peers:", state.path().display());
    let config = canary(host, host, &backends, 1).replace("peers:", &keys);
    let node = TestNode::start(host, &config).await;
    expect_output(&node, "split site/shop app=0 2=5", "is split").await;
    let drain = json!({ "backend": backends[0].address.to_string(), "upstream": "app" });
    run_command(&node, CommandKind::Drain, drain).await.unwrap();
    wait_until("the drain is on disk", || async {
        let saved = std::fs::read_to_string(state.path().join("state.json")).unwrap_or_default();
        saved.contains("upstream:app") && saved.contains(&backends[0].address.to_string())
    })
    .await;
    drop(node);

    let node = TestNode::start(host, &config).await;
    assert_eq!(responder(&node, 1, "/", &[]).await, "new");
    let Backends { backends: listed, .. } = node.get_json("/api/v1/backends").await;
    assert!(
        listed.iter().any(|backend| backend.rule == "upstream:app" && backend.state == "drain")
    );
    assert!(node.metrics().await.contains("tidegate_group_weight{rule=\"upstream:app\"} 0"));
}

/// A route with the `groups`, which refer to the upstreams `old` and `new`.
pub(super) fn named_groups(
    host: Ipv4Addr,
    [old, new]: &[Backend; 2],
    groups: [(&str, u32); 2],
) -> String {
    let groups = groups.map(|(name, weight)| format!("{{ upstream: {name}, weight: {weight} }}"));
    format!("upstreams: [{{ name: old, backends: ['{}'] }}, {{ name: new, backends: ['{}'] }}]
rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [{{ name: shop, groups: [{}] }}] }}]
", old.address, new.address, groups.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_names_when_groups_are_reordered() {
    let (backends, host) = (backends().await, unique_host());
    let node =
        TestNode::start(host, &named_groups(host, &backends, [("old", 1), ("new", 0)])).await;
    expect_output(&node, "split site old=0 new=5", "is split old=0 new=5").await;
    node.reload(&named_groups(host, &backends, [("new", 0), ("old", 1)])).await;
    assert_eq!(responder(&node, 1, "/", &[]).await, "new");
    expect_output(&node, "status", "site/shop new=5 old=0: split").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rename_is_rejected_if_names_are_swapped_or_a_group_is_replaced() {
    let ([old, new], host) = (backends().await, unique_host());
    let (stable, canary) = (old.address.to_string(), new.address);
    let config = |[first, second]: [&str; 2], stable: &str, path: &str| {
        let groups = format!("[{{ backends: ['{stable}'] }}, {{ backends: ['{canary}'] }}]");
        format!(
            "rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [\
             {{ name: {first}, match: {{ path_prefix: {path} }}, groups: {groups} }}, \
             {{ name: {second}, match: {{ path_prefix: /b }}, groups: {groups} }}] }}]"
        )
    };
    let node = TestNode::start(host, &config(["a", "b"], &stable, "/a")).await;
    expect_output(&node, "split site/a 1=1 2=0", "is split").await;
    for edited in [config(["b", "a"], &stable, "/a"), config(["c", "b"], "127.0.0.1:1", "/c")] {
        assert_eq!(node.reload(&edited).await, ReloadOutcome::Rejected);
        expect_output(&node, "status", "would end its split").await;
    }
    assert_eq!(node.reload(&config(["a", "b"], &stable, "/c")).await, ReloadOutcome::Applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn split_blocks_nesting_a_route_under_the_same_groups_but_not_deleting_it() {
    let ([old, new], host) = (backends().await, unique_host());
    let groups =
        format!("[{{ backends: ['{}'] }}, {{ backends: ['{}'] }}]", old.address, new.address);
    let config = |children: &str, sibling: &str| {
        format!(
            "rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [\
             {{ name: shop, match: {{ host: a }}, groups: {groups}{children} }}{sibling}] }}]"
        )
    };
    let flat =
        format!(", {{ name: app, match: {{ host: a, path_prefix: /x }}, groups: {groups} }}");
    let node = TestNode::start(host, &config("", &flat)).await;
    expect_output(&node, "split site/app 1=1 2=0", "is split").await;
    let nested = config(", routes: [{ name: app, match: { path_prefix: /x } }]", "");
    assert_eq!(node.reload(&nested).await, ReloadOutcome::Rejected);
    expect_output(&node, "status", "would end its split").await;
    assert_eq!(node.reload(&config("", "")).await, ReloadOutcome::Applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn split_ends_permanently_once_every_node_has_new_weights() {
    let (backends, a, b) = (backends().await, unique_host(), unique_host());
    let config = |host, weight| {
        let peers = if host == a { String::new() } else { format!("'{a}:9090'") };
        let keys = format!("node_name: '{host}', bind_addr: '{host}:9090', peers: [{peers}]");
        named_groups(host, &backends, [("old", weight), ("new", 0)])
            + &format!("cluster: {{ {keys} }}")
    };
    let nodes = [TestNode::start(a, &config(a, 1)).await, TestNode::start(b, &config(b, 1)).await];
    let status = async |node: &TestNode| node.get_json::<Status>("/api/v1/status").await;
    wait_for_convergence(&nodes).await;
    expect_output(&nodes[0], "split site old=0 new=5", "is split").await;
    for node in &nodes {
        wait_for_responder(node, "new").await;
        assert_eq!(status(&nodes[0]).await.overlay.len(), 1, "a node still uses the split");
        node.reload(&config(node.host, 2)).await;
        let output = render_reload_result(&status(node).await.config);
        assert!(output.contains("ends its split old=0 new=5"), "{output}");
    }
    for node in &nodes {
        wait_until("the split has ended", || async { status(node).await.overlay.is_empty() }).await;
        node.reload(&config(node.host, 1)).await;
        assert_eq!(responder(node, 1, "/", &[]).await, "old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_blocks_reordering_inline_groups_but_not_promoting_the_canary() {
    let ([old, new], host) = (backends().await, unique_host());
    let config = |first: &Backend, second: &Backend| {
        format!(
            "rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [{{ name: shop, \
             groups: [{{ backends: ['{}'] }}, {{ backends: ['{}'] }}] }}] }}]",
            first.address, second.address
        )
    };
    let node = TestNode::start(host, &config(&old, &new)).await;
    expect_output(&node, "split site 100 0", "is split").await;
    assert_eq!(node.reload(&config(&new, &old)).await, ReloadOutcome::Rejected);
    assert_eq!(responder(&node, 1, "/", &[]).await, "old");
    assert_eq!(node.reload(&config(&new, &new)).await, ReloadOutcome::Applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn split_is_not_applied_to_moved_inline_groups() {
    let ([old, new], host, state) = (backends().await, unique_host(), tempfile::tempdir().unwrap());
    let config = |first: &Backend, second: &Backend| {
        format!(
            "rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [{{ name: shop, \
             groups: [{{ backends: ['{}'] }}, {{ backends: ['{}'] }}] }}] }}]
cluster: {{ bind_addr: '{host}:9090', state_dir: '{}' }}",
            first.address, second.address, state.path().display()
        )
    };
    let (node, other) = (TestNode::start(host, &config(&old, &new)).await, Backend::echo().await);
    expect_output(&node, "split site 100 0", "is split").await;
    assert_eq!(node.reload(&config(&other, &old)).await, ReloadOutcome::Rejected);
    wait_until("the split is on disk", || async {
        let saved = std::fs::read_to_string(state.path().join("state.json"));
        saved.is_ok_and(|saved| saved.contains("split.invalid"))
    })
    .await;
    drop(node);

    let node = TestNode::start(host, &config(&new, &old)).await;
    wait_for_responder(&node, "old").await;
    wait_until("the split has ended", || async {
        node.get_json::<Status>("/api/v1/status").await.overlay.is_empty()
    })
    .await;
}

fn inline_groups(host: Ipv4Addr, groups: [&[&Backend]; 2]) -> String {
    let groups = groups.map(|group| {
        json!({ "backends": Vec::from_iter(group.iter().map(|backend| backend.address.to_string())) })
    });
    format!(
        "rules: [{{ name: site, listen: '{host}:8001', protocol: http, \
         routes: [{{ name: shop, groups: {} }}] }}]",
        json!(groups)
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn editing_inline_groups_reports_the_resulting_weights() {
    let ([a, b], [c, d], host) = (backends().await, backends().await, unique_host());
    let node = TestNode::start(host, &inline_groups(host, [&[&a], &[&b]])).await;
    expect_output(&node, "split site 0 100", "is split").await;
    node.reload(&inline_groups(host, [&[&b, &d], &[&c]])).await;
    let output = render_reload_result(&node.get_json::<Status>("/api/v1/status").await.config);
    assert!(output.contains(&format!("2=100 [{}]", c.address)), "{output}");
}
