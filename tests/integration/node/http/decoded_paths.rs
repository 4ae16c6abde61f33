//! `http.match_path: decoded`. tests/e2e/manual/import/locations compares it with nginx.

use std::path::Path;

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::operations::Explain;
use tidegate_config as config;

use crate::node::http::raw_http::{header, http_backend, send, status};
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

const DECODED: &str = "http: { match_path: decoded }";

struct Site {
    node: TestNode,
    _backend: Backend,
}

impl Site {
    /// Starts a rule with `keys`, in which `APP` stands for a backend that returns the request's lines.
    async fn start(keys: &str) -> Site {
        let backend = http_backend(|head: &str| {
            let head = head.trim_end().replace("\r\n", "|");
            format!("HTTP/1.1 200 OK\r\nX-Head: {head}|\r\nContent-Length: 0\r\n\r\n")
        })
        .await;
        let keys = format!("protocol: http, health_check: {{ type: none }}, {keys}")
            .replace("APP", &backends_yaml(&[&backend]));
        let host = unique_host();
        Site { node: TestNode::start(host, &web_rule(host, &keys)).await, _backend: backend }
    }

    async fn get(&self, target: &str) -> String {
        send(&self.node, 2, &format!("GET {target}"), &[]).await
    }

    async fn assert_statuses(&self, cases: &[(&str, u16)]) {
        for (target, expected) in cases {
            let response = self.get(target).await;
            assert_eq!(status(&response), *expected, "{target}\n{response}");
        }
    }

    async fn assert_backend_receives(&self, cases: &[(&str, &str)]) {
        for (target, expected) in cases {
            let response = self.get(target).await;
            assert!(response.contains(expected), "{target}\n{response}");
        }
    }
}

fn parse(keys: &str) -> Result<Vec<String>, String> {
    let text = format!("rules: [{{ listen: '127.0.0.1:1', protocol: http, APP, {keys} }}]")
        .replace("APP", "backends: ['b:1']");
    let loaded =
        config::parse(&text, "lb.yaml", Path::new("")).map_err(|errors| errors.to_string())?;
    Ok(loaded.warnings.iter().map(|warning| warning.message.clone()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_setting_makes_routes_match_the_decoded_path() {
    let routes = r"APP, routes: [
        { match: { path: /a/b }, respond: 201 },
        { match: { path_prefix: /my%20files/a }, respond: 202 },
        { match: { path_regex: '\.php$' }, respond: 203 },
        { match: { path_regex: '^/c.\xFF d%$' }, respond: 206 }]"
        .replace('\n', " ");
    let cases = [
        ("/a%2Fb", 201),
        ("/.%2Fa/%2fb", 201),
        ("/my%20files%2Fa%2Fb", 202),
        ("/a.php%0A", 203),
        ("/c%2F%ff%20d%25", 206),
        ("/a%252Fb", 200),
        ("/a.php%0A%0A", 200),
        ("/c%0A%FF%20d%25", 200),
        ("/a%2Fy/../b", 201),
        ("/../z", 400),
    ];
    Site::start(&format!("{DECODED}, {routes}")).await.assert_statuses(&cases).await;
    Site::start(&routes).await.assert_statuses(&cases.map(|(target, _)| (target, 200))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn captures_are_encoded_again_and_prefixes_are_removed_from_the_raw_path() {
    let site = Site::start(&format!(
        "{DECODED}, APP, routes: [\
         {{ match: {{ path_regex: '(?s)^/c/(.*)' }}, rewrite: '/new/{{1}}?q={{1}}', \
            request_headers: {{ set: {{ X-Name: '{{1}}' }} }}, APP }}, \
         {{ match: {{ path_prefix: /api/v1 }}, rewrite_prefix: /v2, APP }}]"
    ))
    .await;
    let hostile = "/c%2Fa%2F%0d%0A%3F%23%252F%ff%26%2C";
    site.assert_backend_receives(&[
        (hostile, "GET /new/a/%0D%0A%3F%23%252F%FF&,?q=a/%0D%0A%3F%23%252F%FF%26, "),
        (hostile, "|X-Name: a/%0D%0A%3F%23%252F%FF&%2C|"),
        ("/api/v1/a%2fb%40", "GET /v2/a%2fb%40 "),
        ("/api%2F%76%31%2fa%2fb%40", "GET /v2/a%2fb%40 "),
        ("/other%2fa/../b", "GET /other/b "),
        ("/api/v1%2fa/../b", "GET /v2/b "),
        ("/other%2fa", "GET /other%2fa "),
    ])
    .await;
    site.assert_statuses(&[("/api%2Fv1%2F..%20/secret", 400)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undecoded_path_is_another_reading() {
    let routes = r"APP, routes: [
        { match: { path_regex: '^/files/[^/]+$' }, respond: 403 },
        { match: { path_regex: '\.png$' }, APP, access: { allow: [0.0.0.0/0, '::/0'] } },
        { match: { path_regex: '^/admin/my é' }, APP },
        { match: { path_prefix: /admin/open }, strip_prefix: /admin/open, APP },
        { name: admin, match: { path_prefix: /admin }, respond: 403 }]"
        .replace('\n', " ");
    let site = Site::start(&format!("{DECODED}, {routes}")).await;
    let ambiguous = [("/files/a%2Fb", 400), ("/admin/a.png%0A", 400)];
    site.assert_statuses(&ambiguous).await;
    site.assert_statuses(&[
        ("/files/a/b", 200),
        ("/admin%2Fa", 403),
        ("/admin/my%20%C3%A9", 200),
        ("/admin/open/a%2Fb", 200),
        ("/admin/open%2Fa", 200),
    ])
    .await;

    let request =
        json!({ "url": "http://localhost:8001/admin/%2Fa.png%0A", "client": "127.0.0.2" });
    let request: ExplainRequest = serde_json::from_value(request).unwrap();
    let admin = Client::new(site.node.address(9900).to_string().parse().unwrap(), None);
    let explanation = admin.call_with::<Explain>("", &request).await.unwrap().1.explanation;
    assert_eq!(explanation.path.as_deref(), Some("/admin/a.png%0A"));
    let notes = explanation.notes.join("|");
    for part in [
        r"routes match `/admin/a.png\n`",
        "`GET /admin/%2Fa.png%0A`; that selects the route `admin`",
    ] {
        assert!(notes.contains(part), "{notes}");
    }
    let other = explanation.candidates.iter().find(|candidate| candidate.route == "admin").unwrap();
    assert!(other.why.starts_with("matches, but"), "{}", other.why);

    let lenient = format!("http: {{ match_path: decoded, reject_ambiguous: false }}, {routes}");
    Site::start(&lenient).await.assert_statuses(&ambiguous.map(|(target, _)| (target, 200))).await;
}

/// An auth service that does not decode its path, and denies everything in `/app/admin` and `/c/admin`.
async fn auth_service() -> Backend {
    http_backend(|head: &str| {
        let uri = header(head, "x-forwarded-uri").unwrap();
        let is_denied = uri.starts_with("/app/admin") || uri.starts_with("/c/admin");
        format!("HTTP/1.1 {} X\r\nContent-Length: 0\r\n\r\n", if is_denied { 403 } else { 200 })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_auth_service_evaluates_the_path_that_the_route_and_the_backend_get() {
    let service = auth_service().await;
    let auth = format!("auth: {{ forward: 'http://{}/check' }}", service.address);
    let site = Site::start(&format!(
        "{DECODED}, {auth}, APP, routes: [\
         {{ match: {{ path_prefix: /app }}, strip_prefix: /app, APP }}, \
         {{ match: {{ path_regex: '^/c/(.*)' }}, rewrite: '/{{1}}', APP }}, \
         {{ match: {{ path_regex: '^/d/(.*)' }}, rewrite: '{{path}}?q={{1}}', APP }}, \
         {{ match: {{ path_regex: '^/h/([^/]+)' }}, request_headers: {{ set: {{ X-A: '{{1}}' }} }}, APP }}, \
         {{ match: {{ path_regex: '[.]php$' }}, APP }}, \
         {{ match: {{ path_prefix: /plain }}, APP }}]"
    ))
    .await;
    site.assert_statuses(&[
        ("/app%2F.%2Fadmin", 403),
        ("/.%2Fapp/admin", 403),
        ("/app%2F%2Fadmin", 403),
        ("/app%2Fx/../admin", 403),
        ("/c/%2Fadmin", 403),
        ("/c%2Fadmin", 403),
        ("/app/.%2Fadmin", 400),
        ("/plain%2Fadmin", 400),
        ("/a.php%0A", 400),
        ("/h/a%2Fb", 400),
        ("/c/public%0A.css", 400),
    ])
    .await;
    site.assert_backend_receives(&[
        ("/app%2Fjob/a%2Fb", "GET /job/a%2Fb "),
        ("/plain/a%2Fb", "GET /plain/a%2Fb "),
        ("/c/a%2Fb", "GET /a/b "),
        ("/d/a%2Fb", "GET /d/a/b?q=a/b "),
    ])
    .await;

    let lenient = Site::start(&format!(
        "http: {{ match_path: decoded, reject_ambiguous: false }}, {auth}, APP, \
         routes: [{{ match: {{ path_prefix: /plain }}, APP }}]"
    ))
    .await;
    lenient.assert_backend_receives(&[("/plain%2Fa", "GET /plain%2Fa ")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_and_the_cache_treat_every_spelling_of_a_prefix_alike() {
    let backend = http_backend(|_: &str| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Location: /b\r\n\
         Content-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let site = Site::start(&format!(
        "{DECODED}, routes: [{{ match: {{ path_prefix: /app }}, strip_prefix: /app, cache: true, \
         rewrite_responses: true, {} }}]",
        backends_yaml(&[&backend])
    ))
    .await;
    let cache_status =
        async |target: &str| header(&site.get(target).await, "cache-status").unwrap().to_owned();
    assert_eq!(header(&site.get("/app%2Fa").await, "content-location"), Some("/app/b"));
    assert!(cache_status("/app%2Fa").await.contains("bypass"));
    wait_until("the response is stored", async || cache_status("/app/a").await.contains("hit"))
        .await;
    assert_eq!(status(&send(&site.node, 2, "DELETE /app%2Fa", &[]).await), 200);
    assert!(!cache_status("/app/a").await.contains("hit"));
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_route_and_hash_every_spelling_alike() {
    let mut backends = Vec::new();
    for index in 0..4 {
        let response = format!("HTTP/1.1 200 OK\r\nX-Id: {index}\r\nContent-Length: 0\r\n\r\n");
        backends.push(http_backend(move |_: &str| response.clone()).await);
    }
    let keys = format!(
        "protocol: http, health_check: {{ type: none }}, {DECODED}, routes: [\
         {{ match: {{ path_prefix: /app/admin }}, respond: 403 }}, \
         {{ match: {{ path_prefix: /app }}, strip_prefix: /app, \
            balance: consistent_hash, hash_by: path, {} }}]",
        backends_yaml(&Vec::from_iter(&backends))
    );
    let dir = tempfile::tempdir().unwrap();
    let nodes = TestNode::start_group(3, dir.path(), |host| web_rule(host, &keys)).await;
    for (index, node) in nodes.iter().enumerate() {
        assert_eq!(status(&send(node, 2, "GET /app%2F.%2Fadmin", &[]).await), 403);
        for name in 0..8 {
            let plain = send(&nodes[0], 2, &format!("GET /app/{name}"), &[]).await;
            let encoded = send(node, 2, &format!("GET /app%2F{name}"), &[]).await;
            assert_eq!(status(&encoded), 200);
            assert_eq!(header(&encoded, "x-id"), header(&plain, "x-id"), "node {index}, {name}");
        }
    }
}

#[test]
fn a_route_cannot_override_the_setting() {
    let error =
        parse(&format!("routes: [{{ match: {{ path: /a }}, {DECODED}, APP }}]")).unwrap_err();
    assert!(error.contains("match_path"), "{error}");
}

#[test]
fn check_compares_routes_by_their_decoded_paths() {
    for (routes, expected) in [
        ("{ match: { path_regex: '^/a b/é' }, APP }", ""),
        (r"{ match: { path_regex: '\n.' }, APP }", ""),
        ("{ match: { path_regex: '^/.*$' }, APP }, { match: { path_prefix: /a }, APP }", ""),
        ("{ match: { path_regex: '^/a%20b' }, APP }", "has a percent-escape"),
        ("{ match: { path_regex: '^/a//b' }, APP }", "never matches a decoded path"),
        (
            "{ match: { path: /a/b }, APP }, { name: b, match: { path: /a%2Fb }, APP }",
            "matches the same requests",
        ),
        (
            r"{ match: { path_regex: '\xFF$' }, APP }, { match: { path_prefix: /a%20b }, respond: 403 }",
            "such as `/a%20b/%FF`",
        ),
        (
            "{ match: { path_prefix: /a%20b }, APP, routes: [{ match: { path_regex: '^/a b(/|$)' } }] }",
            "",
        ),
        (
            "{ match: { path_prefix: /a%20b }, APP, routes: [{ match: { path_regex: '^/a b' } }] }",
            "can match paths outside the parent route",
        ),
    ] {
        let result = parse(&format!("{DECODED}, routes: [{routes}]"));
        let report = result.map_or_else(|errors| errors, |warnings| warnings.concat());
        assert!(report.contains(expected), "{routes}: {report}");
        assert_eq!(report.is_empty(), expected.is_empty(), "{routes}: {report}");
    }
}
