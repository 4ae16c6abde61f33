//! Commands and views use the names of upstreams and backends.

use serde_json::{Value, json};
use tidegate_admin::api::commands::CommandKind::{Add, Drain, Remove, SetWeight, Undrain};
use tidegate_admin::api_types::{Backends, Rules, Status};
use tidegate_admin::overview::Overview;
use tokio::task::spawn_blocking;

use crate::node::overrides::{run_command, wait_for_convergence};
use crate::node::world::{TestNode, unique_host, wait_until};

/// Nothing connects to these backends.
const CONFIG: &str = r#"
upstreams:
  - name: app
    backends: [{ name: app1, address: "127.0.0.1:1" }, { name: spare, address: "127.0.0.1:2" }]
    health_check: { type: none }
  - name: next
    backends: [{ name: spare, address: "127.0.0.1:3" }]
    health_check: { type: none }
rules:
  - { name: raw, listen: "HOST:8001", upstream: app }
  - name: site
    listen: "HOST:8002"
    protocol: http
    upstream: app
    routes:
      - { name: api, match: { path: /api }, upstream: app }
      - name: shop
        match: { path: /shop }
        groups: [{ upstream: app, weight: 9 }, { upstream: next, weight: 1 }]
"#;

async fn start(config: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &config.replace("HOST", &host.to_string())).await
}

/// Waits until the backends of `app` are `expected`, each written as `name state weight`.
async fn wait_for_backends(node: &TestNode, expected: &[&str]) {
    wait_until("the upstream has the expected backends", || async {
        let view: Backends = node.get_json("/api/v1/backends").await;
        let backends = view.backends.into_iter().filter(|b| b.upstream.as_deref() == Some("app"));
        let mut rows: Vec<_> = backends
            .map(|b| format!("{} {} {}", b.label.unwrap_or(b.address), b.state, b.weight))
            .collect();
        rows.sort();
        rows == expected
    })
    .await;
}

/// Runs the binary against `node`, and returns all of its output.
async fn cli(node: &TestNode, args: &str) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split(' ')).arg("--admin").arg(format!("http://{}:9900", node.host));
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_is_listed_and_counted_once() {
    let node = start(CONFIG).await;
    wait_for_backends(&node, &["app1 up 1", "spare up 1"]).await;
    let rules: Rules = node.get_json("/api/v1/rules").await;
    assert_eq!(rules.rules[1].backends_total, 3);
    let overview: Overview = node.get_json("/api/v1/overview").await;
    assert_eq!(overview.backends.len(), 3);
    assert_eq!(overview.backends[0].label.as_deref(), Some("app1"));
    assert_eq!(overview.rules[1].upstreams, ["app", "next"]);
    for (filter, count) in [
        ("--rule site", 3),
        ("--rule site/api", 2),
        ("--rule site/shop#2", 1),
        ("--upstream app", 2),
    ] {
        let table = cli(&node, &format!("backends {filter}")).await;
        assert_eq!(table.matches("\nupstream:").count(), count, "{filter}: {table}");
        assert!(table.contains(" (spare)"), "{table}");
    }

    cli(&node, "drain app1").await;
    cli(&node, "drain spare --upstream app --force").await;
    let status: Status = node.get_json("/api/v1/status").await;
    assert_eq!(Vec::from_iter(status.unserved.iter().map(|entry| &*entry.rule)), ["upstream:app"]);
    assert_eq!(status.overlay[0].label.as_deref(), Some("app1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_by_name_change_the_upstream_on_every_node() {
    let config = |peers: &str| {
        format!(
            "{CONFIG}cluster: {{ node_name: HOST, bind_addr: \"HOST:9090\", peers: [{peers}] }}"
        )
    };
    let first = start(&config("")).await;
    let second = start(&config(&format!("\"{}:9090\"", first.host))).await;
    let nodes = [first, second];
    wait_for_convergence(&nodes).await;
    // `top` selects a pool in this form.
    let by_pool = json!({ "backend": "spare", "rule": "upstream:app", "route": "", "weight": 5 });
    let added = json!({ "backend": "127.0.0.1:4", "upstream": "app" });
    for (kind, body, expected) in [
        (Drain, json!({ "backend": "app1" }), &["app1 drain 1", "spare up 1"][..]),
        (Undrain, json!({ "backend": "app1" }), &["app1 up 1", "spare up 1"][..]),
        (SetWeight, by_pool, &["app1 up 1", "spare up 5"][..]),
        (Remove, json!({ "backend": "app1" }), &["spare up 5"][..]),
        (Add, added, &["127.0.0.1:4 up 1", "spare up 5"][..]),
    ] {
        run_command(&nodes[0], kind, body).await.unwrap();
        for node in &nodes {
            wait_for_backends(node, expected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reject_ambiguous_names_and_partial_selections() {
    let node = start(CONFIG).await;
    for (args, expected) in [
        ("drain spare", "127.0.0.1:2 in upstream:app, 127.0.0.1:3 in upstream:next"),
        ("connections --backend spare", "several backends are named `spare`"),
        ("drain app9", "or one of: app1, spare"),
        ("drain app", "is an upstream, not a backend"),
        ("drain app1 --upstream ap", "available for `--upstream`: app, next"),
        ("drain app1 --rule site", "upstream:app is shared with raw,"),
        ("backend remove app1 --route api", "is shared with raw, site, site/shop,"),
        ("backend weight app1 2 --rule raw", "use `--upstream app`"),
        ("backend add 127.0.0.1:4 --rule raw", "use `--upstream app`"),
        (&*format!("backend add {}:8002 --upstream app", node.host), "listener of site"),
        ("drain spare --route shop#2", "spare (127.0.0.1:3) is drained in upstream:next"),
        ("drain app1", "app1 (127.0.0.1:1) is drained in upstream:app"),
        ("undrain app1 --rule site", "use `--upstream app`"),
    ] {
        let output = cli(&node, args).await;
        assert!(output.contains(expected), "{args}: {output}");
    }
    wait_for_backends(&node, &["app1 drain 1", "spare up 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_events_name_the_backend() {
    let node = start(&CONFIG.replace("127.0.0.1", "HOST").replace("none", "tcp, fall: 1")).await;
    let expected = format!("backend app1 ({}:1) of upstream:app is down", node.host);
    wait_until("the event has the name", || async {
        let events: Value = node.get_json("/api/v1/events").await;
        events.to_string().contains(&expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_is_bypassed_only_while_other_groups_serve_all_its_users() {
    let node = start(CONFIG).await;
    for (command, expected) in [
        ("drain spare --upstream next", [0, 1]),
        ("drain app1", [0, 1]),
        ("drain spare --upstream app --force", [0, 0]),
        ("undrain spare --upstream next", [0, 0]),
    ] {
        cli(&node, command).await;
        let metrics = node.metrics().await;
        for (name, value) in ["app", "next"].into_iter().zip(expected) {
            let line = format!("tidegate_group_bypassed{{rule=\"upstream:{name}\"}} {value}");
            assert!(metrics.contains(&line), "{command}: {line}");
        }
    }
}
