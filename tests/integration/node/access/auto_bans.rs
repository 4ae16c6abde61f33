//! Automatic bans.

use std::path::Path;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::Bans;
use tidegate_node::ReloadOutcome;

use crate::node::cluster::start_three_nodes;
use crate::node::http::raw_http::{http_backend, send, status};
use crate::node::overrides::run_command;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

const ROUTES: &str = "protocol: http, routes: [{ match: { path: /ok }, respond: 200 }, \
                      { match: { path: /login }, respond: 401 }]";

const UNAUTHORIZED: &str = "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n";

/// The keys of a rule that bans after three 401 or 404 responses.
fn rule(keys: &str) -> String {
    format!("{ROUTES}, auto_ban: {{ status: [401, 404], count: 3, window: 1d, {keys} }}")
}

async fn start(top_level: &str, keys: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &format!("{top_level}\n{}", web_rule(host, keys))).await
}

async fn get(node: &TestNode, client: u8, path: &str) -> u16 {
    status(&send(node, client, &format!("GET {path}"), &[]).await)
}

async fn fail_logins(node: &TestNode, client: u8, count: usize) {
    for _ in 0..count {
        assert_eq!(get(node, client, "/login").await, 401);
    }
}

async fn banned(node: &TestNode) -> Vec<String> {
    node.get_json::<Bans>("/api/v1/bans").await.bans.into_iter().map(|ban| ban.client).collect()
}

/// Waits until the connections of 127.0.0.`client` are reset.
async fn wait_for_ban(node: &TestNode, client: u8) {
    wait_until("the client is banned", || async { get(node, client, "/ok").await == 0 }).await;
}

async fn wait_for_admission(node: &TestNode, client: u8) {
    wait_until("the client is admitted", || async { get(node, client, "/ok").await == 200 }).await;
}

/// Gets another client banned. Offenses are counted in order, so all earlier ones are then counted.
async fn ban_sentinel(node: &TestNode) {
    fail_logins(node, 99, 3).await;
    wait_for_ban(node, 99).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_is_banned_at_the_threshold_and_counts_persist_across_reloads() {
    let node = start("", &rule("duration: 1h")).await;
    fail_logins(&node, 2, 2).await;
    assert_eq!(get(&node, 2, "/ok").await, 200);
    ban_sentinel(&node).await;
    assert_eq!(banned(&node).await, ["127.0.0.99"]);

    let reloaded = web_rule(node.host, &rule("duration: 2h"));
    assert_eq!(node.reload(&reloaded).await, ReloadOutcome::Applied);
    assert_eq!(get(&node, 2, "/unrouted").await, 404);
    wait_for_ban(&node, 2).await;
    let ban = node.get_json::<Bans>("/api/v1/bans").await.bans.remove(0);
    assert!(ban.by.starts_with("auto:") && ban.since.starts_with("20"), "{ban:?}");
    assert!(ban.left_s.is_some_and(|left| left > 3600.0 && left <= 7200.0), "{ban:?}");
    assert!(node.metrics().await.contains("tidegate_auto_bans_total{result=\"issued\"} 2\n"));
    assert_eq!(get(&node, 3, "/ok").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_expires_and_the_count_starts_again() {
    let node = start("", &rule("duration: 1s")).await;
    let issued = async |count: u32| {
        let line = format!("tidegate_auto_bans_total{{result=\"issued\"}} {count}\n");
        wait_until("the ban is issued", || async { node.metrics().await.contains(&line) }).await;
    };
    fail_logins(&node, 2, 3).await;
    issued(1).await;
    wait_until("the ban expires", || async { banned(&node).await.is_empty() }).await;
    node.reload(&web_rule(node.host, &rule("duration: 1h"))).await;
    wait_for_admission(&node, 2).await;
    fail_logins(&node, 2, 2).await;
    ban_sentinel(&node).await;
    assert_eq!(banned(&node).await, ["127.0.0.99"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_count_across_the_cluster_and_unban_resets_the_count() {
    let nodes = start_three_nodes(&rule("duration: 1h")).await;
    for unbanning in &nodes[..2] {
        for node in &nodes {
            fail_logins(node, 2, 1).await;
        }
        for node in &nodes {
            wait_for_ban(node, 2).await;
        }
        run_command(unbanning, CommandKind::Unban, json!({ "client": "127.0.0.2" })).await.unwrap();
        for node in &nodes {
            wait_for_admission(node, 2).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_proxies_and_exempt_networks_are_never_banned() {
    let trusted = "trusted_proxies: [127.0.0.2/32]";
    let node = start(trusted, &rule("duration: 1h, exempt: [127.0.0.3/32]")).await;
    fail_logins(&node, 2, 4).await;
    fail_logins(&node, 3, 4).await;
    // An untrusted client cannot get another address banned.
    for (client, forwarded) in [(2, "2001:db8::1"), (2, "192.0.2.1"), (4, "192.0.2.2")] {
        for _ in 0..3 {
            send(&node, client, "GET /login", &[&format!("X-Forwarded-For: {forwarded}")]).await;
        }
    }
    ban_sentinel(&node).await;
    assert_eq!(banned(&node).await, ["127.0.0.4", "127.0.0.99", "192.0.2.1", "2001:db8::/64"]);
    assert_eq!(status(&send(&node, 2, "GET /ok", &["X-Forwarded-For: 2001:db8::2"]).await), 403);
    assert_eq!(get(&node, 2, "/ok").await, 200);

    node.reload(&web_rule(node.host, &rule("duration: 1h, exempt: [127.0.0.4/32]"))).await;
    wait_for_admission(&node, 4).await;
    assert_eq!(banned(&node).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn route_entries_count_rejections_and_wrong_passwords_but_not_challenges() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    let ban = "auto_ban: { status: 4xx, count: 2, window: 1h, duration: 1h }";
    let keys = format!(
        "protocol: http, routes: [{{ match: {{ path: /ok }}, respond: 200 }}, \
         {{ match: {{ path: /login }}, auth: {{ basic: {} }}, {ban}, respond: 200 }}, \
         {{ match: {{ path: /api }}, rate_limit: {{ limit: 1, window: 1d }}, {ban}, respond: 200 }}]",
        users.path().display()
    );
    let node = start("", &keys).await;
    fail_logins(&node, 2, 3).await;
    for _ in 0..2 {
        assert_eq!(get(&node, 2, "/unrouted").await, 404);
        send(&node, 3, "GET /login", &["Authorization: Basic YWxpY2U6d3Jvbmc="]).await;
    }
    for expected in [200, 429, 429] {
        assert_eq!(get(&node, 4, "/api").await, expected);
    }
    wait_for_ban(&node, 4).await;
    assert_eq!(banned(&node).await, ["127.0.0.3", "127.0.0.4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn route_entry_cannot_be_evaded_by_respelling_the_path() {
    let backend = http_backend(|_| UNAUTHORIZED.to_owned()).await;
    let app = format!("backends: [\"{}\"]", backend.address);
    let ban = "auto_ban: { status: 401, count: 3, window: 1h, duration: 1h },";
    for (on_rule, on_route) in [(ban, ""), ("", ban)] {
        let keys = format!(
            "protocol: http, {app}, {on_rule} \
             routes: [{{ match: {{ path: /login }}, {on_route} {app} }}]"
        );
        let node = start("", &keys).await;
        // Client 3 stays below the threshold, because a route's entry ignores other paths.
        let other_paths = if on_rule.is_empty() { &["/OTHER;x"][..] } else { &[] };
        for path in ["/login/", "/LOGIN"].iter().chain(other_paths) {
            assert_eq!(get(&node, 3, path).await, 401, "{path} {keys}");
        }
        for path in ["/login/", "/LOGIN", "/login;x"] {
            assert_eq!(get(&node, 2, path).await, 401, "{path} {keys}");
        }
        wait_until("a client is banned", || async { !banned(&node).await.is_empty() }).await;
        assert_eq!(banned(&node).await, ["127.0.0.2"], "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sign_in_redirect_counts_as_401_if_the_request_has_credentials() {
    let service = http_backend(|_| UNAUTHORIZED.to_owned()).await;
    let keys = format!(
        "protocol: http, auto_ban: {{ status: 401, count: 2, window: 1h, duration: 1h }}, \
         routes: [{{ match: {{ path: /ok }}, respond: 200 }}, {{ match: {{ path: /app }}, \
         auth: {{ forward: \"http://{}/\", sign_in: /start }}, respond: 200 }}]",
        service.address
    );
    let node = start("", &keys).await;
    for (client, headers) in [(2, &[][..]), (3, &["Authorization: Bearer wrong"])] {
        for _ in 0..2 {
            assert_eq!(status(&send(&node, client, "GET /app", headers).await), 302);
        }
    }
    wait_for_ban(&node, 3).await;
    assert_eq!(banned(&node).await, ["127.0.0.3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejections_by_a_rule_wide_limit_do_not_count() {
    let keys = "protocol: http, \
                auto_ban: { status: [401, 429], count: 3, window: 1h, duration: 1h }, routes: [\
                { match: { path: /ok }, respond: 200 }, { match: { path: /login }, respond: 401 }, \
                { match: { path: /api }, respond: 200, \
                  rate_limit: { key: rule, limit: 1, window: 1d } }]";
    let node = start("", keys).await;
    assert_eq!(get(&node, 2, "/api").await, 200);
    for _ in 0..3 {
        assert_eq!(get(&node, 3, "/api").await, 429);
    }
    ban_sentinel(&node).await;
    assert_eq!(banned(&node).await, ["127.0.0.99"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn trusting_a_proxy_ends_its_ban_when_the_last_entry_is_removed() {
    let node = start("", &rule("duration: 1h")).await;
    fail_logins(&node, 2, 3).await;
    ban_sentinel(&node).await;
    wait_for_ban(&node, 2).await;
    let config = format!("trusted_proxies: [127.0.0.2/32]\n{}", web_rule(node.host, ROUTES));
    assert_eq!(node.reload(&config).await, ReloadOutcome::Applied);
    wait_for_admission(&node, 2).await;
    assert_eq!(banned(&node).await, ["127.0.0.99"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_is_a_grpc_status_only_for_post() {
    let node = start("trusted_proxies: [127.0.0.2/32]", &rule("duration: 1h")).await;
    ban_sentinel(&node).await;
    let headers = ["X-Forwarded-For: 127.0.0.99", "Content-Type: application/grpc"];
    for (request, expected) in [("GET /ok", 403), ("HEAD /ok", 403), ("POST /ok", 200)] {
        let response = send(&node, 2, request, &headers).await;
        assert_eq!(status(&response), expected, "{response}");
        assert_eq!(response.contains("grpc-status: 7"), expected == 200, "{response}");
    }
}

#[test]
fn invalid_entries_are_reported() {
    let valid = "{ status: 401, count: 3, window: 1m, duration: 1h }";
    let http = |entry: &str| format!("protocol: http, auto_ban: {entry}");
    for (keys, expected) in [
        (format!("auto_ban: {valid}"), "TCP rule"),
        (http(&valid.replace("401", "101")), "200 to 599"),
        (http(&valid.replace("401", "[]")), "auto_ban.status"),
        (http(&valid.replace("count: 3,", "")), "count"),
        (http(&valid.replace("1m", "8d")), "`7d`"),
        (http(&valid.replace("1h", "10ms")), "`1s`"),
        (http(&format!("[{}]", [valid; 5].join(", "))), "at most 4"),
    ] {
        let text = web_rule(unique_host(), &format!("backends: [\"b:1\"], {keys}"));
        let errors = tidegate_config::parse(&text, "lb.yaml", Path::new("")).expect_err(&keys);
        assert!(errors.to_string().contains(expected), "{errors}");
    }
}
