//! `block` on rules and routes.

use std::fs;

use serde_json::{Value, json};
use tidegate_admin::Client;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::operations::Explain;

use super::ambiguous_requests::Site;
use super::raw_http::{send, status};
use crate::node::world::{TestNode, unique_host, web_rule};
use crate::support::wait_until;

const BOTS: &str = "{ match: { headers: { user-agent: { regex: '(?i)badbot' } } } }";

#[tokio::test(flavor = "multi_thread")]
async fn no_route_outranks_an_entry_of_the_rule() {
    let site = Site::start(&format!(
        "cors: {{ origins: ['https://a.test'] }}, \
         block: [{BOTS}, {{ match: {{ path_prefix: /admin }}, unless: {{ client: 127.0.0.3 }}, status: 404 }}], \
         routes: [{{ match: {{ host: localhost, path_regex: '^/a' }}, APP, access: {{ allow: [0.0.0.0/0, '::/0'] }} }}, \
         {{ match: {{ path: /old }}, redirect: /new }}]"
    ))
    .await;
    let cases = [
        ("GET /app", 200),
        ("GET /app|User-Agent: BadBot/1", 403),
        ("GET /old|User-Agent: BadBot/1", 403),
        ("GET /unrouted|User-Agent: BadBot/1", 403),
        (
            "OPTIONS /app|Origin: https://a.test|Access-Control-Request-Method: PUT|User-Agent: badbot",
            403,
        ),
        ("GET /admin/users", 404),
        ("GET /admin|User-Agent: BadBot/1", 403),
        ("GET /administrator", 200),
    ];
    site.assert_statuses(2, &cases).await;
    site.assert_statuses(3, &[("GET /admin", 200), ("GET /admin|User-Agent: badbot", 403)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_of_a_route_applies_to_the_requests_that_the_route_matches() {
    let site = Site::start(
        "APP, routes: [{ match: { path_prefix: /api }, APP, block: [{ match: { method: DELETE } }], \
           routes: [{ match: { path_prefix: /api/ops }, block: [{ unless: { client: 127.0.0.3 } }] }] }, \
         { match: { path_regex: '\\.php$' }, APP }, \
         { match: { host: other.test }, APP, block: [{ match: { method: PUT } }] }]",
    )
    .await;
    let cases = [
        ("GET /api/a", 200),
        ("DELETE /api/a", 403),
        ("DELETE /API/a", 403),
        ("DELETE /api/a.php", 403),
        ("POST /api/a?_method=DELETE", 403),
        ("DELETE /a.php", 200),
        ("GET /api/ops/a.php", 403),
        ("PUT /a", 200),
    ];
    site.assert_statuses(2, &cases).await;
    site.assert_statuses(3, &[("GET /api/ops", 200), ("DELETE /api/ops", 403)]).await;
    // This client is a trusted proxy, and both hosts share a backend.
    site.assert_statuses(1, &[("PUT /a|X-Forwarded-Host: other.test", 403)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_sees_every_reading_of_a_path() {
    let site = Site::start(
        "APP, block: [{ match: { path_prefix: [/admin, /v1/internal] }, unless: { path_prefix: /admin/Help } }, \
           { match: { path: /metrics } }], \
         routes: [{ match: { path_prefix: /app }, strip_prefix: /app, APP }, \
         { match: { path_prefix: /v1 }, strip_prefix: /v1, APP }, \
         { match: { path_regex: '^/old/(.*)' }, rewrite: '/{1}', APP }, \
         { match: { path: /health }, rewrite: /admin/health, APP }, \
         { match: { path_prefix: /wiki }, strip_prefix: /wiki, OTHER }, \
         { match: { path_prefix: /lenient }, http: { reject_ambiguous: false }, APP }]",
    )
    .await;
    let blocked = [
        "GET /%61dmin",
        "GET //admin",
        "GET /x/../admin",
        "GET /admin/../x",
        "GET /ADMIN",
        "GET /admin;x/users",
        "GET /admin%2Fusers",
        "GET /admin./users",
        "GET /metrics/",
        "GET /|X-Original-URL: /admin",
        "GET /admin/Help|X-Original-URL: /admin/users",
        "GET /lenient|X-Original-URL: /admin",
        "GET /app/admin",
        "GET /app/Admin;x",
        "GET /old/admin",
        "GET /internal",
    ];
    site.assert_statuses(2, &blocked.map(|request| (request, 403))).await;
    let served =
        ["GET /admin/Help/a", "GET /app/admin/Help", "GET /health", "GET /wiki/admin", "GET /A;b/"];
    site.assert_statuses(2, &served.map(|request| (request, 200))).await;
    let unlistable =
        format!("GET /lenient{}|X-Original-URL: /admin", "|X-Original-URL: /a".repeat(16));
    site.assert_statuses(2, &[(&unlistable, 400)]).await;
    // A URL parser would read this path as the host `a` and the path `/admin`.
    assert!(site.send(2, "GET //a/admin").await.contains("X-Head: GET /a/admin "));
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_that_covers_a_route_covers_the_target_of_its_rewrite() {
    let site = Site::start(
        "APP, block: [{ match: { path: [/stats, /docs/draft] } }], \
         routes: [{ match: { path: /stats }, rewrite: /metrics, APP }, \
         { match: { path_prefix: /docs }, rewrite: '/v2{path}', APP }, \
         { match: { path_regex: '^/edit/([0-9]+)$' }, rewrite: '/posts/{1}/edit', APP, \
           block: [{ unless: { client: 127.0.0.3 } }] }]",
    )
    .await;
    let cases = [
        ("GET /metrics", 403),
        ("GET /Metrics;x", 403),
        ("GET /posts/7/edit", 403),
        ("GET /posts/7", 200),
        ("GET /v2/docs/a", 200),
    ];
    site.assert_statuses(2, &cases).await;
    site.assert_statuses(3, &[("GET /posts/7/edit", 200)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_for_a_whole_backend_covers_another_route_to_its_root() {
    let site = Site::start(
        "block: [{ match: { path_prefix: /admin }, unless: { client: 127.0.0.3 } }], \
         routes: [{ match: { path_prefix: /admin }, strip_prefix: /admin, APP }, \
         { match: { path_prefix: /grafana }, strip_prefix: /grafana, APP }, \
         { match: { path_prefix: /shop }, APP }, \
         { match: { path_prefix: /wiki }, strip_prefix: /wiki, OTHER }]",
    )
    .await;
    let cases = [("GET /grafana/users", 403), ("GET /shop/a", 200), ("GET /wiki/users", 200)];
    site.assert_statuses(2, &cases).await;
    site.assert_statuses(3, &[("GET /grafana/users", 200)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn override_header_cannot_leave_an_exempt_path() {
    let site = Site::start("APP, block: [{ unless: { path_prefix: /public } }]").await;
    let cases = [
        ("GET /public", 200),
        ("GET /public|X-Original-URL: /public/a", 200),
        ("GET /public|X-Original-URL: /admin", 403),
    ];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exemption_cannot_be_forged() {
    let site = Site::start(
        "APP, block: [{ match: { path: /a }, unless: { headers: { x-forwarded-proto: https } } }, \
         { match: { path: /b }, unless: { query: { do: view } } }]",
    )
    .await;
    let cases = [
        ("GET /a|X-Forwarded-Proto: https", 403),
        ("GET /b?do=view", 200),
        ("GET /b?do=view&do=delete", 403),
    ];
    site.assert_statuses(2, &cases).await;
    site.assert_statuses(1, &[("GET /a|X-Forwarded-Proto: https", 200)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_metrics_and_explain_name_the_entry() {
    let (host, log) = (unique_host(), tempfile::NamedTempFile::new().unwrap());
    let config = |response: u16| {
        let keys = format!(
            "protocol: http, block: [{BOTS}], routes: [{{ name: app, respond: {response}, \
             block: [{{ name: hidden, match: {{ path: /a }}, status: 404 }}] }}]"
        );
        format!("access_log: {{ output: {} }}\n{}", log.path().display(), web_rule(host, &keys))
    };
    let node = TestNode::start(host, &config(200)).await;
    assert_eq!(status(&send(&node, 2, "GET /a", &[]).await), 404);
    let read = || fs::read_to_string(log.path()).unwrap();
    wait_until("the request is logged", || read().ends_with('\n')).await;
    let line: Value = serde_json::from_str(&read()).unwrap();
    assert_eq!(
        (&line["reason"], &line["rejected_by"]),
        (&json!("blocked"), &json!("web/app/hidden"))
    );

    let request: ExplainRequest =
        serde_json::from_value(json!({ "url": "http://localhost:8001/a" })).unwrap();
    let admin = Client::new(node.address(9900).to_string().parse().unwrap(), None);
    let explanation = admin.call_with::<Explain>("", &request).await.unwrap().1.explanation;
    assert_eq!((explanation.status, &*explanation.reason), (Some(404), "blocked"));
    assert!(explanation.access.contains("`web/app/hidden`"), "{}", explanation.access);

    node.reload(&config(204)).await;
    assert_eq!(status(&send(&node, 2, "GET /b", &[]).await), 204);
    let metrics = node.metrics().await;
    for (entry, count) in [("web/block[0]", 0), ("web/app/hidden", 1)] {
        let series =
            format!("tidegate_blocked_requests_total{{rule=\"web\",block=\"{entry}\"}} {count}\n");
        assert!(metrics.contains(&series), "{series}{metrics}");
    }
}
