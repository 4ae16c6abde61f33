//! API quotas: overrides, further keys, shared limits, costs, and showing and resetting a key.

mod charges;
mod cluster;
mod edits;
mod headers;
mod plans;
mod restarts;
mod spellings;
mod splits;

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use tidegate_admin::Client;
use tidegate_admin::api::key_usage::{KeyAction, KeyRequest, KeyUsage};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::http::raw_http::http_backend;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

const ROUTES: &str = "routes: [{ name: export, match: { path: /export }, cost: 4, respond: 200 }, \
                      { name: all, respond: 200 }]";

/// The keys of a rule that limits `X-Api-Key` with `settings`. No token refills during a test.
fn api_rule(settings: &str) -> String {
    format!(
        "protocol: http, rate_limit: {{ key: \"header:X-Api-Key\", window: 30d, {settings} }}, {ROUTES}"
    )
}

async fn start(rule: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &web_rule(host, rule)).await
}

fn cluster_section(host: Ipv4Addr, seed: Ipv4Addr) -> String {
    format!(
        "cluster: {{ node_name: '{host}', bind_addr: '{host}:9090', peers: ['{seed}:9090'] }}\n"
    )
}

async fn start_in(dir: &std::path::Path, host: Ipv4Addr, config: &str) -> TestNode {
    TestNode::start(host, &format!("{config}state_dir: {}\n", dir.display())).await
}

async fn send(node: &TestNode, target: &str, header: &str) -> String {
    send_to(node.address(8001), target, header).await
}

async fn send_to(address: SocketAddr, target: &str, header: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request =
        format!("GET {target} HTTP/1.1\r\nHost: a\r\n{header}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

async fn status(node: &TestNode, target: &str, header: &str) -> u16 {
    send(node, target, header).await[9..12].parse().unwrap()
}

/// Sends `count` requests with the API key `key` to `nodes` in turn, and counts the admissions.
async fn admitted(nodes: &[TestNode], target: &str, key: &str, count: usize) -> usize {
    let mut admitted = 0;
    for node in nodes.iter().cycle().take(count) {
        let status = status(node, target, &format!("X-Api-Key: {key}")).await;
        assert!([200, 429].contains(&status), "{status}");
        admitted += usize::from(status == 200);
    }
    admitted
}

async fn key_usage(node: &TestNode, action: KeyAction, key: &str, rule: Option<&str>) -> KeyUsage {
    let client = Client::new(format!("http://{}:9900", node.host).parse().unwrap(), None);
    let request = KeyRequest { key: key.to_owned(), rule: rule.map(str::to_owned) };
    client.key_usage(&request, action).await.unwrap().1
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_raise_lower_and_lift_the_limit_without_revealing_keys() {
    let overrides = "{ gold-key: { limit: 8 }, trial-key: 2, monitor-key: { exempt: true } }";
    let nodes =
        [start(&api_rule(&format!("limit: 5, headers: true, overrides: {overrides}"))).await];
    for (key, quota) in [("gold-key", 8), ("trial-key", 2), ("monitor-key", 12), ("other", 5)] {
        assert_eq!(admitted(&nodes, "/", key, 12).await, quota, "{key}");
    }
    let node = &nodes[0];
    assert!(send(node, "/", "X-Api-Key: gold-key").await.contains("\"web\";q=8;"));
    assert!(!send(node, "/", "X-Api-Key: monitor-key").await.contains("RateLimit"));
    assert!(key_usage(node, KeyAction::Show, "monitor-key", None).await.limits[0].exempt);
    let limits: Value = node.get_json("/api/v1/limits").await;
    assert_eq!(limits["limits"][0]["admitted"], 15);
    assert_eq!(limits["limits"][0]["rate_text"], "5 per 30 days");

    let changed =
        api_rule("limit: 5, overrides: { gold-key: { limit: 9 }, trial-key: 3, new-key: 4 }");
    assert_eq!(node.reload(&web_rule(node.host, &changed)).await, ReloadOutcome::Applied);
    assert_eq!(admitted(&nodes, "/", "gold-key", 5).await, 1, "usage is kept");
    let mut shown = node.metrics().await;
    for path in ["config", "status", "events", "limits/clients"] {
        shown += &node.get_json::<Value>(&format!("/api/v1/{path}")).await.to_string();
    }
    shown += &format!("{:?}", key_usage(node, KeyAction::Show, "gold-key", None).await);
    assert!(shown.contains("8 per 30 days") || shown.contains("9 per 30 days"));
    for key in ["gold-key", "trial-key", "monitor-key", "new-key"] {
        assert!(!shown.contains(key), "{key} is revealed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn file_with_100_000_overrides_is_read_again_and_kept_if_invalid() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut text = String::new();
    (0..100_000).for_each(|n| writeln!(text, "customer-{n} {}", 1 + n % 10).unwrap());
    std::fs::write(&file, &text).unwrap();
    let settings =
        format!("limit: 4, overrides: {{ customer-0: 3 }}, overrides_file: {:?}", file.path());
    let nodes = [start(&api_rule(&settings)).await];
    assert_eq!(admitted(&nodes, "/", "customer-99996", 12).await, 7);
    assert_eq!(admitted(&nodes, "/", "customer-0", 12).await, 3, "the configuration wins");
    assert_eq!(admitted(&nodes, "/", "customer-1", 12).await, 2);

    std::fs::write(&file, "customer-99996 9\n").unwrap();
    assert_eq!(nodes[0].node.refresh_files().await, ReloadOutcome::Applied);
    assert_eq!(admitted(&nodes, "/", "customer-99996", 12).await, 2);
    assert_eq!(admitted(&nodes, "/", "customer-1", 12).await, 2, "2 of the default 4 are used");

    std::fs::write(&file, "customer-5 exempt\ncustomer-6\n").unwrap();
    assert_eq!(nodes[0].node.refresh_files().await, ReloadOutcome::Rejected);
    assert_eq!(admitted(&nodes, "/", "customer-5", 12).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_overrides_file_updates_the_digest_and_is_not_reported_as_a_certificate() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = start(&api_rule(&format!("limit: 4, overrides_file: {:?}", file.path()))).await;
    let before: Value = node.get_json("/api/v1/status").await;
    std::fs::write(&file, "gold 9\n").unwrap();
    assert_eq!(node.node.refresh_files().await, ReloadOutcome::Applied);
    let after: Value = node.get_json("/api/v1/status").await;
    assert_ne!(after["config"]["digest"], before["config"]["digest"]);
    let events = || async { node.get_json::<Value>("/api/v1/events").await.to_string() };
    wait_until("the change is reported", || async {
        events().await.contains("reloaded its rate limit overrides")
    })
    .await;
    assert!(!events().await.contains("certificates_renewed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn spellings_of_a_cookie_or_parameter_share_a_quota() {
    let rule = |key| {
        format!("protocol: http, rate_limit: {{ key: \"{key}\", limit: 4, window: 30d }}, {ROUTES}")
    };
    let node = start(&rule("cookie:sid")).await;
    for cookie in ["sid=ab", "x=1; sid=\"ab\"", "x=1\r\nCookie: sid=%61b", "sid=ab; sid=ab"] {
        assert_eq!(status(&node, "/", &format!("Cookie: {cookie}")).await, 200);
    }
    for cookie in ["sid=ab", "sid=1; sid=ab", "sid=ab; sid=2", r#"sid="\141\b""#] {
        assert_eq!(status(&node, "/", &format!("Cookie: {cookie}")).await, 429, "{cookie}");
    }
    assert_eq!(status(&node, "/", "Cookie: sid=cd; sid=ef").await, 200);
    // The rejected requests took nothing from their other value.
    for cookie in ["Cookie: sid=1", "Cookie: sid=2"].repeat(4) {
        assert_eq!(status(&node, "/", cookie).await, 200, "{cookie}");
    }

    let node = start(&rule("query:key")).await;
    assert_eq!(status(&node, "/export?key=a+b", "A: b").await, 200);
    assert_eq!(status(&node, "/?x=1&k%65y=%61%20b", "A: b").await, 429);
    assert_eq!(status(&node, "/?key=1&key=a+b", "A: b").await, 400);
    assert_eq!(status(&node, "/?key=a+b;c", "A: b").await, 429);
    assert_eq!(status(&node, "/?key=c;d", "A: b").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_header_that_the_backend_receives_is_counted() {
    let node = start(&api_rule("limit: 4")).await;
    for (headers, expected) in [
        ("X-Api-Key: a\r\nX-Api-Key: a", 200),
        ("X-Api-Key: a", 429),
        ("X-Api-Key: b\r\nX-Api-Key: a", 400),
        ("X-Api-Key:\r\nX_Api_Key: a", 400),
        // The backend receives no key, so both requests count by address.
        ("X-Api-Key: c\r\nConnection: x-api-key", 200),
        ("X-Api-Key: d\r\nConnection: x-api-key", 429),
    ] {
        assert_eq!(status(&node, "/export", headers).await, expected, "{headers}");
    }
    let shadow = start(&api_rule("limit: 4, shadow: true")).await;
    assert_eq!(status(&shadow, "/", "X-Api-Key: b\r\nX-Api-Key: a").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn access_log_masks_a_parameter_that_is_a_key() {
    let (host, log) = (unique_host(), tempfile::NamedTempFile::new().unwrap());
    let rule = format!(
        "protocol: http, rate_limit: {{ key: \"query:k\", limit: 4, window: 1h }}, {ROUTES}"
    );
    let config = format!("access_log: {:?}\n{}", log.path(), web_rule(host, &rule));
    let node = TestNode::start(host, &config).await;
    send(&node, "/a?page=2&k=s3cret", "Referer: http://a/?k=s3cret").await;
    let text = || std::fs::read_to_string(&log).unwrap();
    wait_until("the request is logged", || async { text().contains("/a?page=2&k=***") }).await;
    assert!(!text().contains("s3cret"), "{}", text());
}

#[tokio::test(flavor = "multi_thread")]
async fn combined_key_counts_each_combination() {
    let key = r#"key: ["header:X-Api-Key", "query:app", client]"#;
    let limit =
        format!("{{ {key}, limit: 4, window: 30d, overrides: {{ \"a|vip|127.0.0.1\": 6 }} }}");
    let nodes = [start(&format!("protocol: http, rate_limit: {limit}, {ROUTES}")).await];
    for (key, app, quota) in [("a", "bc", 4), ("ab", "c", 4), ("a", "vip", 6)] {
        assert_eq!(admitted(&nodes, &format!("/?app={app}"), key, 8).await, quota, "{key} {app}");
    }
    key_usage(&nodes[0], KeyAction::Reset, "ab|c|127.0.0.1", None).await;
    assert_eq!(admitted(&nodes, "/?app=c", "ab", 8).await, 4);
    assert_eq!(admitted(&nodes, "/?app=bc", "a", 8).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_limit_counts_only_the_routes_that_use_it() {
    let rule = |limit| {
        format!(
            "protocol: http, shared_limits: {{ search: {{ key: \"header:X-Api-Key\", limit: {limit}, window: 30d }} }}, \
             routes: [{{ name: a, match: {{ path: /a }}, use_limits: search, respond: 200 }}, \
             {{ name: b, match: {{ path: /b }}, use_limits: [search], cost: 2, respond: 200 }}, \
             {{ name: free, respond: 200 }}]"
        )
    };
    let nodes = [start(&rule(5)).await];
    assert_eq!(admitted(&nodes, "/b", "k", 4).await, 2);
    assert_eq!(admitted(&nodes, "/a", "k", 4).await, 1);
    assert_eq!(admitted(&nodes, "/", "k", 9).await, 9);
    nodes[0].reload(&web_rule(nodes[0].host, &rule(7))).await;
    let usage = key_usage(&nodes[0], KeyAction::Show, "k", Some("web#search")).await;
    assert_eq!((usage.limits[0].used, usage.limits[0].remaining), (5, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_expensive_request_takes_nothing() {
    let nodes = [start(&api_rule("limit: 10, overrides: { small: 3 }")).await];
    assert_eq!(admitted(&nodes, "/export", "k", 5).await, 2);
    assert_eq!(admitted(&nodes, "/", "k", 5).await, 2);
    assert_eq!(admitted(&nodes, "/export", "small", 2).await, 0);
    assert_eq!(admitted(&nodes, "/", "small", 5).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_path_evades_neither_a_cost_nor_a_shared_limit() {
    let backend = http_backend(|_| "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".to_owned()).await;
    let backends = backends_yaml(&[&backend]);
    let rule = format!(
        "protocol: http, {backends}, rate_limit: {{ limit: 9, window: 30d }}, \
         shared_limits: {{ search: {{ limit: 5, window: 30d }} }}, \
         routes: [{{ name: a, match: {{ path: /a }}, use_limits: search, {backends} }}, \
         {{ name: b, match: {{ path: /b }}, cost: 2, {backends} }}]"
    );
    let nodes = [start(&rule).await];
    assert_eq!(admitted(&nodes, "/a;x", "k", 7).await, 5);
    assert_eq!(admitted(&nodes, "/b;x", "k", 4).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_table_still_limits_new_keys_and_is_reported() {
    let nodes = [start(&api_rule("limit: 5, max_keys: 8")).await];
    let is_reported = || async {
        nodes[0]
            .get_json::<Value>("/api/v1/overview")
            .await
            .to_string()
            .contains("keys of web are evicted")
    };
    for key in 0..8 {
        admitted(&nodes, "/export", &key.to_string(), 1).await;
    }
    assert!(!is_reported().await);
    let mut total = 0;
    for key in ["a", "b", "c"].repeat(8) {
        total += admitted(&nodes, "/", key, 1).await;
    }
    assert_eq!(total, 15);
    wait_until("the problem is reported", is_reported).await;
    let status: Value = nodes[0].get_json("/api/v1/status").await;
    assert_eq!(status["full_limit_tables"], "the least used keys of web are evicted");
}

#[tokio::test(flavor = "multi_thread")]
async fn override_that_is_lowered_and_then_raised_keeps_its_usage() {
    let with_override = |base, quota| format!("limit: {base}, overrides: {{ k: {quota} }}");
    for [first, second, third] in [
        [with_override(4, 10), with_override(4, 5), with_override(4, 12)],
        ["limit: 10".into(), with_override(10, 5), with_override(10, 12)],
        ["limit: 10".into(), with_override(10, 5), with_override(5, 12)],
        [with_override(4, 10), "limit: 4".into(), "limit: 12".into()],
    ] {
        let nodes = [start(&api_rule(&first)).await];
        assert_eq!(admitted(&nodes, "/", "k", 8).await, 8);
        for settings in [&second, &third] {
            let config = web_rule(nodes[0].host, &api_rule(settings));
            assert_eq!(nodes[0].reload(&config).await, ReloadOutcome::Applied);
        }
        assert_eq!(admitted(&nodes, "/", "k", 12).await, 4, "{first}; {second}; {third}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn change_that_is_undone_neither_returns_nor_takes_quota() {
    let nodes = [start(&api_rule("limit: 10")).await];
    for (key, change) in [
        ("a", "limit: 4"),
        ("b", "limit: 10, enabled: false"),
        ("c", "limit: 10, overrides: { c: 20 }"),
    ] {
        assert_eq!(admitted(&nodes, "/", key, 7).await, 7);
        for settings in [change, "limit: 10"] {
            let config = web_rule(nodes[0].host, &api_rule(settings));
            assert_eq!(nodes[0].reload(&config).await, ReloadOutcome::Applied);
        }
        assert_eq!(admitted(&nodes, "/", key, 10).await, 3, "{change}");
    }
}
