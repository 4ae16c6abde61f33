//! Requests that a backend may read as belonging to another route.

use std::path::Path;

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::operations::Explain;
use tidegate_config as config;

use crate::node::http::raw_http::{header, http_backend, send, send_text, status};
use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::backend::Backend;

const PRIVATE: &str = "access: { allow: [10.0.0.0/8] }";
/// The client 127.0.0.1 is a trusted proxy, and so is the node when it connects to itself.
const PROXY: u8 = 1;

pub(super) struct Site {
    node: TestNode,
    _backends: [Backend; 2],
}

impl Site {
    /// Starts a rule with `keys`, in which `APP` and `OTHER` stand for two backends, and `SELF` for the
    /// node's address. The backends return the request's lines in `X-Head`.
    pub(super) async fn start(keys: &str) -> Site {
        let respond = |head: &str| {
            let head = head.trim_end().replace("\r\n", "|");
            format!(
                "HTTP/1.1 200 OK\r\nX-Head: {head}\r\nContent-Type: application/json\r\n\
                 Content-Length: 11\r\n\r\n{{\"cost\":60}}"
            )
        };
        let (host, app, other) =
            (unique_host(), http_backend(respond).await, http_backend(respond).await);
        let keys = format!("protocol: http, health_check: {{ type: none }}, {keys}")
            .replace(" APP", &format!(" {}", backends_yaml(&[&app])))
            .replace("OTHER", &backends_yaml(&[&other]))
            .replace("PRIVATE", PRIVATE)
            .replace("SELF", &host.to_string());
        let text = format!("trusted_proxies: [127.0.0.1, {host}]\n{}", web_rule(host, &keys));
        Site { node: TestNode::start(host, &text).await, _backends: [app, other] }
    }

    /// Sends `request`, which is a method and a target, followed by headers after `|`.
    pub(super) async fn send(&self, client: u8, request: &str) -> String {
        let lines = Vec::from_iter(request.split('|'));
        send(&self.node, client, lines[0], &lines[1..]).await
    }

    pub(super) async fn assert_statuses(&self, client: u8, cases: &[(&str, u16)]) {
        for (request, expected) in cases {
            let response = self.send(client, request).await;
            assert_eq!(status(&response), *expected, "{request}\n{response}");
        }
    }

    async fn assert_forwarded_unchanged(&self, client: u8, request: &str) {
        let response = self.send(client, request).await;
        let line = format!("X-Head: {} HTTP/1.1|", request.split('|').next().unwrap());
        assert!(response.contains(&line), "{request}\n{response}");
    }

    pub(super) async fn notes(&self, path: &str, headers: &[&str]) -> String {
        let url = format!("http://localhost:8001{path}");
        let request = json!({ "url": url, "client": "127.0.0.1", "headers": headers });
        let request: ExplainRequest = serde_json::from_value(request).unwrap();
        let admin = Client::new(self.node.address(9900).to_string().parse().unwrap(), None);
        admin.call_with::<Explain>("", &request).await.unwrap().1.explanation.notes.join("\n")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_spelling_is_forwarded_and_shares_the_limit() {
    let limit = "rate_limit: { limit: 2, window: 30d }, APP";
    let site = Site::start(&format!(
        "APP, routes: [{{ match: {{ path: [/login, /group/project] }}, {limit} }}, \
         {{ match: {{ path: /posts, method: PUT }}, {limit} }}]"
    ))
    .await;
    let spellings = [
        ("GET /login", "GET /login;jsessionid=1"),
        ("GET /login", "GET /login/"),
        ("GET /login", "GET /LOGIN"),
        ("GET /login", "GET /|X-Original-URL: /login"),
        ("GET /group/project", "GET /group%2Fproject"),
        ("PUT /posts", "POST /posts|X-HTTP-Method-Override: PUT"),
    ];
    for (client, (plain, other)) in (2..).zip(spellings) {
        site.assert_forwarded_unchanged(client, other).await;
        site.assert_statuses(
            client,
            &[(plain, 200), (other, 429), (plain, 429), ("GET /a;b", 200)],
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_limit_is_charged_once_with_its_own_cost_or_not_at_all() {
    let site = Site::start(
        "rate_limit: { limit: 100, window: 30d, headers: true }, routes: [\
         { name: all, rate_limit: { limit: 5, window: 30d, headers: true }, APP }, \
         { match: { path: /export }, cost: 10, rate_limit: { limit: 15, window: 30d }, APP }]",
    )
    .await;
    site.assert_statuses(2, &[("GET /export/", 200), ("GET /export/", 429)]).await;
    let response = site.send(2, "GET /").await;
    assert!(response.contains(";r=89;") && response.contains(";r=3;"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn matched_route_keeps_its_access_list_and_captures() {
    let site = Site::start(
        "routes: [{ match: { path_regex: '^/(.*)' }, rewrite: '/v2/{1}', \
         access: { deny: [127.0.0.3] }, APP }, \
         { match: { path: /a }, rate_limit: { limit: 1, window: 30d }, APP, \
         access: { allow: [0.0.0.0/0, '::/0'] } }]",
    )
    .await;
    assert!(site.send(2, "GET /a/").await.contains("GET /v2/a/ "));
    site.assert_statuses(2, &[("GET /a", 429)]).await;
    site.assert_statuses(3, &[("GET /a/", 403), ("GET /a", 200)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metered_limit_by_user_applies_to_another_spelling() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(users.path(), "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    let site = Site::start(&format!(
        "APP, auth: {{ basic: {} }}, routes: [{{ match: {{ path: /chat }}, APP, rate_limit: \
         {{ key: user, limit: 50, window: 30d, charge: {{ json: cost, reserve: 1 }} }} }}]",
        users.path().display()
    ))
    .await;
    let login = "Authorization: Basic YWxpY2U6c2VjcmV0";
    site.assert_statuses(2, &[("GET /chat/", 401)]).await;
    let response = site.send(2, &format!("GET /chat/|Accept-Encoding: gzip|{login}")).await;
    assert!(header(&response, "X-Head").unwrap().contains("Accept-Encoding: identity"));
    site.assert_statuses(3, &[(&format!("GET /chat|{login}"), 429)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enforced_limits_are_never_dropped_to_make_room() {
    let routes = (0..10).map(|index| {
        let limit = format!("limit: 1, window: 30d, shadow: {}", index == 0);
        format!("{{ match: {{ path: /{index} }}, rate_limit: {{ {limit} }}, APP }}")
    });
    let site = Site::start(&format!("APP, routes: [{}]", Vec::from_iter(routes).join(","))).await;
    let headers = Vec::from_iter((0..10).map(|index| format!("X-Original-URL: /{index}")));
    let request = |count: usize| format!("GET /|{}", headers[..count].join("|"));
    site.assert_statuses(2, &[(&request(10), 400), (&request(9), 200), ("GET /8", 429)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_host_matters_only_for_a_shared_backend() {
    let site = Site::start(
        "APP, routes: [{ match: { host: shared.test }, PRIVATE, APP }, \
         { match: { host: blocked.test }, respond: 403 }, \
         { match: { host: separate.test }, PRIVATE, OTHER }, \
         { match: { host: separate.test, path: /metrics }, respond: 403 }, \
         { match: { path: /admin }, PRIVATE, OTHER }]",
    )
    .await;
    let cases = [
        ("GET /|X-Forwarded-Host: shared.test", 400),
        ("GET /|X-Forwarded-Host: blocked.test", 400),
        ("GET /|X-Forwarded-Host: separate.test", 200),
        ("GET /metrics|X-Forwarded-Host: separate.test", 200),
        ("GET /|X-Forwarded-Host: shared.test, separate.test", 400),
        ("GET /admin/", 400),
    ];
    site.assert_statuses(PROXY, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alias_or_port_of_the_same_site_is_not_another_host() {
    let site = Site::start(
        "APP, routes: [{ match: { host: [localhost, www.test] }, APP }, \
         { match: { host: www.test, path: /admin }, PRIVATE, OTHER }, \
         { match: { host: 'app.test:8443', path: /console }, PRIVATE, OTHER }]",
    )
    .await;
    let cases =
        [("GET /|X-Forwarded-Host: www.test", 200), ("GET /admin|X-Forwarded-Host: www.test", 400)];
    site.assert_statuses(PROXY, &cases).await;
    let other_port = "GET /console HTTP/1.1\r\nHost: app.test:1\r\nConnection: close\r\n\r\n";
    assert_eq!(status(&send_text(&site.node, 2, other_port).await), 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_host_matters_only_if_the_backend_receives_it() {
    let site = Site::start(
        "APP, request_headers: { remove: [X-Forwarded-Host] }, routes: [\
         { match: { host: private.test }, PRIVATE, APP }, \
         { match: { path: /copy }, http: { forwarded_headers: [Forwarded] }, APP }]",
    )
    .await;
    let cases = [
        ("GET /|X-Forwarded-Host: private.test", 200),
        ("GET /|Forwarded: host=private.test", 400),
        ("GET /copy|X-Forwarded-For: 192.0.2.1|X-Forwarded-Host: private.test", 400),
    ];
    site.assert_statuses(PROXY, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_service_can_be_published_by_the_same_rule() {
    for backends in ["OTHER", "APP"] {
        let site = Site::start(&format!(
            "{backends}, routes: [{{ match: {{ host: localhost }}, APP, \
             rate_limit: {{ limit: 2, window: 30d }}, \
             auth: {{ forward: 'http://SELF:8001/verify?a=1' }} }}]"
        ))
        .await;
        let cases = [("GET /.%2Fadmin", 400), ("GET /", 200), ("GET /", 200), ("GET /", 429)];
        site.assert_statuses(2, &cases).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_exact_auth_request_may_name_a_protected_host() {
    let site = Site::start(
        "APP, routes: [{ match: { host: app.test }, APP, auth: { forward: 'http://SELF:8001/verify' } }]",
    )
    .await;
    for (request, header, expected) in [
        ("GET /verify", "A: b", 200),
        ("GET /verify", "X-Original-URL: /users", 400),
        ("GET /verify?page=users", "A: b", 400),
        ("GET /users/../verify", "A: b", 400),
        ("DELETE /verify", "A: b", 400),
    ] {
        let text = format!(
            "{request} HTTP/1.1\r\nHost: {}\r\nX-Forwarded-Host: app.test\r\n{header}\r\n\
             Connection: close\r\n\r\n",
            site.node.address(8001)
        );
        assert_eq!(status(&send_text(&site.node, PROXY, &text).await), expected, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_with_nothing_to_protect_rejects_only_bad_paths() {
    let canary = "{ match: { headers: { x-a: b } }, APP }";
    let many_readings = String::from_iter((0..70).map(|index| format!("|X-A: {index}")));
    let many_readings = format!("GET /|X-A: b{many_readings}");
    for (keys, status) in [
        ("APP".to_owned(), 200),
        (format!("APP, routes: [{canary}]"), 200),
        (format!("routes: [{canary}, {{ name: all, APP }}]"), 200),
        (format!("APP, routes: [{canary}, {{ match: {{ path: /admin }}, PRIVATE, APP }}]"), 400),
    ] {
        let site = Site::start(&keys).await;
        site.assert_forwarded_unchanged(2, "GET /raw/.%2FREADME.md").await;
        site.assert_forwarded_unchanged(2, "GET /bucket/.%5Cbackup%5Cdb.zip").await;
        for request in
            [&*many_readings, "GET /.%2Fadmin", "GET /.;/admin", "GET /a/.;/../../admin;"]
        {
            site.assert_statuses(2, &[(request, status)]).await;
        }
        for request in ["GET /a/..%2fb", "GET /a/..;/b", "GET /a%00"] {
            assert!(site.send(2, request).await.contains("bad_path"), "{keys} {request}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejection_can_be_turned_off_for_a_rule_or_a_route() {
    for (on_rule, default_status, route_status) in [(false, 200, 400), (true, 400, 200)] {
        let site = Site::start(&format!(
            "APP, http: {{ reject_ambiguous: {on_rule} }}, routes: [\
             {{ match: {{ path: [/admin, /a/admin, /b/admin] }}, PRIVATE, APP }}, \
             {{ match: {{ path: /login }}, rate_limit: {{ limit: 1, window: 30d }}, APP }}, \
             {{ match: {{ path_prefix: /a }}, APP }}, \
             {{ match: {{ path_prefix: /b }}, http: {{ reject_ambiguous: {} }}, APP }}]",
            !on_rule
        ))
        .await;
        let cases = [
            ("GET /admin", 403),
            ("GET /admin;x", default_status),
            ("GET /a/admin;x", default_status),
            ("GET /b/admin;x", route_status),
            ("GET /b/..;/admin", 400),
            ("GET /login;x", 200),
            ("GET /login;x", 429),
        ];
        site.assert_statuses(2, &cases).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_names_the_route_and_the_reading() {
    let site = Site::start(
        "routes: [{ match: { path_prefix: /a }, APP }, \
         { name: admin, match: { path: /a/admin }, PRIVATE, APP }, \
         { name: debug, match: { path: /a, headers: { x-debug: '1' } }, respond: 403 }, \
         { name: site, match: { host: b.test }, PRIVATE, APP }, \
         { name: login, match: { path: /a/login }, rate_limit: { limit: 1, window: 30d }, APP }]",
    )
    .await;
    for (path, header, expected) in [
        ("/a/ADMIN;x/", "A: b", "`GET /a/admin`; that selects the route `admin`, whose `access`"),
        ("/a/admin;x", "A: b", "`http.reject_ambiguous: false`"),
        ("/a/login;x", "A: b", "`GET /a/login`; that selects the route `login`, whose limits"),
        ("/a/;/../b", "A: b", "`GET /b`; that matches no route"),
        ("/a", "X_Debug: 1", "the header `x-debug`; that selects the route `debug`"),
        ("/a", "X-Forwarded-Host: b.test", "the host `b.test`; that selects the route `site`"),
    ] {
        let notes = site.notes(path, &[header]).await;
        assert!(notes.contains(expected), "{path} {header}: {notes}");
    }
    assert!(!site.notes("/a/b;x", &[]).await.contains("a backend could"));
}

#[test]
fn auth_service_on_the_same_listener_needs_a_route_without_auth() {
    for (routes, is_loop) in [
        ("{ match: { path: /verify }, OPEN }", false),
        ("{ match: { path: /other }, OPEN }", true),
        ("{ match: { path: /verify, headers: { a: { present: false } } }, OPEN }", true),
        ("{ name: open, OPEN }, { match: { headers: { a: b } }, respond: 200 }", true),
    ] {
        let text = format!(
            "rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], \
             auth: {{ forward: 'http://127.0.0.1:1/verify' }}, routes: [{routes}] }}]"
        )
        .replace("OPEN", "auth: { enabled: false }, backends: ['c:1']");
        match config::parse(&text, "lb.yaml", Path::new("")) {
            Ok(_) => assert!(!is_loop, "{routes}"),
            Err(errors) => assert!(is_loop && errors.to_string().contains("a loop"), "{errors}"),
        }
    }
}

#[test]
fn check_warns_only_if_a_protection_is_exposed() {
    for (keys, expected) in [
        ("OFF, routes: [{ match: { path: /a }, PRIVATE, APP }]", "the `access` of routes[0]"),
        ("OFF, routes: [{ match: { host: a }, respond: 403 }]", "the `respond` of routes[0]"),
        ("OFF, routes: [{ match: { host: a }, PRIVATE, APP }]", "the `access` of routes[0]"),
        ("OFF, strip_prefix: /a, rewrite_prefix: /b", "leave `rewrite_prefix`"),
        (
            "auth: { forward: 'http://c:1/' }, \
             routes: [{ match: { path: /a }, auth: { enabled: false }, OFF, APP }]",
            "routes[0] bypass the `auth` of the default backends",
        ),
        ("OFF", ""),
        ("OFF, routes: [{ match: { host: a }, PRIVATE, backends: ['c:1'] }]", ""),
        ("OFF, routes: [{ match: { path: /a }, rate_limit: { limit: 1, window: 1h }, APP }]", ""),
        ("routes: [{ match: { path: /a }, OFF, PRIVATE, APP }]", ""),
    ] {
        let text = format!("rules: [{{ listen: '127.0.0.1:1', protocol: http, APP, {keys} }}]")
            .replace("APP", "backends: ['b:1']")
            .replace("PRIVATE", PRIVATE)
            .replace("OFF", "http: { reject_ambiguous: false }");
        let mut warnings = config::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
        warnings.retain(|warning| warning.message.contains("ambiguous"));
        assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{keys}");
        assert!(warnings.iter().all(|warning| warning.message.contains(expected)), "{warnings:?}");
    }
}
