//! Requests whose backend receives another path or method than the one that was routed.

use super::ambiguous_requests::Site;
use super::raw_http::http_backend;

#[tokio::test(flavor = "multi_thread")]
async fn rewritten_path_cannot_reach_a_protected_path_of_the_same_backend() {
    let site = Site::start(
        "APP, routes: [{ match: { path_prefix: /admin }, PRIVATE, APP }, \
         { match: { path: /metrics }, respond: 403 }, \
         { match: { path: /login }, rate_limit: { limit: 1, window: 30d }, APP }, \
         { match: { path_prefix: /app }, strip_prefix: /app, APP }, \
         { match: { path_regex: '^/old/(.*)' }, rewrite: '/{1}', APP }, \
         { match: { path_prefix: /wiki }, strip_prefix: /wiki, OTHER }, \
         { match: { path_prefix: /site }, strip_prefix: /site, APP, \
           request_headers: { set: { Host: site.test } } }, \
         { match: { path_prefix: /same }, strip_prefix: /same, APP, \
           request_headers: { set: { Host: '{host}' } } }, \
         { match: { path_prefix: /port }, strip_prefix: /port, APP, \
           request_headers: { set: { Host: '{host}:81' } } }, \
         { match: { path_prefix: /open }, strip_prefix: /open, APP, \
           http: { reject_ambiguous: false } }]",
    )
    .await;
    let cases = [
        ("GET /app/news", 200),
        ("GET /app/admin/users", 400),
        ("GET /app/ADMIN", 400),
        ("GET /app/admin;x/users", 400),
        ("GET /app/x/../admin", 400),
        ("GET /app/metrics", 400),
        ("GET /old/news", 200),
        ("GET /old/admin", 400),
        ("GET /wiki/admin", 200),
        ("GET /wiki/metrics", 200),
        ("GET /site/admin", 200),
        ("GET /same/news", 200),
        ("GET /same/admin", 400),
        ("GET /port/admin", 400),
        ("GET /open/admin", 200),
        ("GET /app/login", 200),
        ("GET /login", 429),
    ];
    site.assert_statuses(2, &cases).await;
    let notes = site.notes("/app/admin/users", &[]).await;
    assert!(notes.contains("`GET /admin/users`") && notes.contains("reject_ambiguous"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_route_with_a_stripped_prefix_protects_its_backend_path() {
    let site = Site::start(
        "APP, routes: [{ match: { path_prefix: /v1/admin }, strip_prefix: /v1, PRIVATE, APP }, \
         { match: { path_prefix: /v2 }, strip_prefix: /v2, APP }]",
    )
    .await;
    let cases =
        [("GET /admin/a", 400), ("GET /v2/admin", 400), ("GET /news", 200), ("GET /v2/news", 200)];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_route_to_the_root_leaves_the_paths_of_other_routes_open() {
    let site = Site::start(
        "APP, routes: [{ match: { path_prefix: /tool }, strip_prefix: /tool, PRIVATE, APP }, \
         { match: { path_regex: '^/ops/(.*)' }, rewrite: '/{1}', PRIVATE, APP }, \
         { match: { path_prefix: /tool/public }, strip_prefix: /tool, \
           access: { allow: [0.0.0.0/0, '::/0'] }, APP }, \
         { match: { path_regex: '^/ui/(css/.*)' }, rewrite: '/{1}', APP }, \
         { match: { path_prefix: /hooks }, strip_prefix: /hooks, rewrite_prefix: /in, APP }]",
    )
    .await;
    let cases = ["GET /news", "GET /tool/public/a", "GET /ui/css/a.css", "GET /hooks/a"];
    site.assert_statuses(2, &cases.map(|request| (request, 200))).await;
}

/// `check` rejects these routes unless they allow ambiguous requests, so `explain` shows the finding.
#[tokio::test(flavor = "multi_thread")]
async fn request_through_an_open_route_to_a_protected_root_is_ambiguous() {
    for protected in [
        "match: { path_prefix: /tool }, strip_prefix: /tool",
        "match: { path_regex: '^/tool/(.*)' }, rewrite: '/{1}'",
    ] {
        let site = Site::start(&format!(
            "routes: [{{ name: tool, {protected}, PRIVATE, APP }}, \
             {{ match: {{ path_prefix: /hooks }}, strip_prefix: /hooks, APP, \
               http: {{ reject_ambiguous: false }} }}]"
        ))
        .await;
        let notes = site.notes("/hooks/users", &[]).await;
        assert!(notes.contains("`tool`, whose `access` it would bypass"), "{notes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn target_without_an_exact_pattern_is_still_protected() {
    let site = Site::start(
        "APP, routes: [{ match: { path_regex: '^/u/(?<id>[0-9]+)' }, rewrite: '/users/{1}/{1}', PRIVATE, APP }, \
         { match: { path_regex: '^/n/([])a-z]+)' }, rewrite: '/notes/{1}/edit', PRIVATE, APP }, \
         { match: { path_regex: '^/t/[])]?([a-z]+)' }, rewrite: '/tags/{1}/edit', PRIVATE, APP }, \
         { match: { path: /all }, rewrite: '/keys/*', PRIVATE, APP }]",
    )
    .await;
    let cases = [
        ("GET /users/7/7", 400),
        ("GET /users/7", 200),
        ("GET /notes/a/edit", 400),
        ("GET /notes/a", 200),
        ("GET /tags/a/edit", 400),
        ("GET /tags/a", 200),
        ("GET /keys/*", 400),
        ("GET /keys/a", 200),
    ];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_route_protects_the_target_of_its_rewrite() {
    let site = Site::start(
        "APP, routes: [{ match: { path_regex: '^/manage/(.*)' }, rewrite: '/admin/{1}', PRIVATE, APP }, \
         { match: { path: /stats }, rewrite: /metrics, PRIVATE, APP }, \
         { match: { path_regex: '^/(?:e|edit)/([0-9]+)$' }, rewrite: '/posts/{1}/edit', PRIVATE, APP }, \
         { match: { path_regex: '^/o(/.*)?' }, rewrite: '/ops/{1}', PRIVATE, APP }, \
         { match: { path_prefix: /staff }, rewrite: '/v2{path}', PRIVATE, APP }, \
         { match: { path: /send, method: POST }, rewrite: /messages, PRIVATE, APP }, \
         { match: { path: /login }, rewrite: /session, rate_limit: { limit: 1, window: 30d }, APP }, \
         { match: { path: /health }, rewrite: /admin/health, APP }, \
         { match: { path_prefix: /app }, strip_prefix: /app, APP }, \
         { match: { path_prefix: /wiki }, strip_prefix: /wiki, OTHER }]",
    )
    .await;
    let cases = [
        ("GET /admin/users", 400),
        ("GET /ADMIN;x/users", 400),
        ("GET /app/admin/users", 400),
        ("GET /administrator", 200),
        ("GET /health", 200),
        ("GET /wiki/admin/users", 200),
        ("GET /metrics", 400),
        ("GET /metrics/help", 200),
        ("GET /posts/7/edit", 400),
        ("GET /posts/7", 200),
        ("GET /posts/how-to/edit", 200),
        ("GET /app/ops/a", 400),
        ("GET /v2/staff/a", 400),
        ("GET /v2/news", 200),
        ("POST /messages", 400),
        ("GET /messages", 200),
        ("GET /session", 200),
        ("GET /login", 429),
    ];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn public_target_of_a_protected_rewrite_stays_open() {
    let site = Site::start(
        "APP, routes: [{ match: { path_prefix: /admin }, rewrite: /index.php, PRIVATE, APP }, \
         { match: { path_prefix: /blog }, rewrite: /index.php, APP }, \
         { match: { path: /home }, rewrite: /, PRIVATE, APP }, \
         { match: { path: /stats }, rewrite: /status, PRIVATE, APP }, \
         { match: { path: /status }, APP }, \
         { match: { path_regex: '^/edit/(.*)' }, rewrite: '/wiki/{1}?action=edit', PRIVATE, APP }]",
    )
    .await;
    let cases = ["GET /blog/a", "GET /index.php", "GET /", "GET /status", "GET /wiki/a"];
    site.assert_statuses(2, &cases.map(|request| (request, 200))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn index_page_of_a_protected_application_is_as_public_as_its_directory() {
    for (page, other_route, status) in [
        ("/index.html", "", 200),
        ("/index.html", "{ match: { host: localhost, path_regex: html }, APP }", 200),
        ("/app/index.html", "{ match: { path_prefix: /app }, APP }", 200),
        ("/shop/index.html", "", 200),
        ("/index.html", "{ match: { path: / }, PRIVATE, APP }", 400),
        ("/index.html", "{ match: { path: / }, APP }", 200),
        ("/index.html", "{ match: { path: / }, redirect: /login }", 400),
        ("/index.html", "{ match: { path: / }, OTHER }", 400),
        (
            "/index.html",
            "{ match: { path: / }, APP, block: [{ unless: { client: 127.0.0.3 } }] }",
            400,
        ),
        ("/private/index.html", "", 400),
        ("/report.html", "", 400),
    ] {
        let site = Site::start(&format!(
            "APP, routes: [{{ match: {{ path: /shop/orders }}, rewrite: {page}, PRIVATE, APP }}, {other_route}]"
        ))
        .await;
        site.assert_statuses(2, &[(&format!("GET {page}"), status), ("GET /shop/orders", 403)])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_page_of_a_protected_application_is_public_only_with_its_own_route() {
    for (page, other_route, status) in [
        ("/app.html", "", 400),
        ("/200.html", "", 400),
        ("/200.html", "{ match: { path: /200.html }, APP }", 200),
    ] {
        let site = Site::start(&format!(
            "APP, routes: [{{ match: {{ path_prefix: /shop }}, rewrite: {page}, PRIVATE, APP }}, {other_route}]"
        ))
        .await;
        site.assert_statuses(2, &[(&format!("GET {page}"), status), ("GET /shop", 403)]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_publishes_the_protected_paths_that_it_names() {
    let site = Site::start(
        "routes: [{ name: rest, PRIVATE, APP }, \
         { match: { path_prefix: /static/drafts }, access: { allow: [127.0.0.0/8], deny: [127.0.0.2] }, APP }, \
         { match: { path: /health }, rewrite: /admin/health, access: { allow: [0.0.0.0/0, '::/0'] }, APP }, \
         { match: { path: /welcome }, strip_prefix: /welcome, access: { allow: [0.0.0.0/0, '::/0'] }, APP }, \
         { match: { path_prefix: /assets }, strip_prefix: /assets, rewrite_prefix: /static, \
           access: { allow: [0.0.0.0/0, '::/0'] }, APP }, \
         { match: { path_prefix: /partner }, strip_prefix: /partner, \
           access: { allow: [127.0.0.2] }, APP }]",
    )
    .await;
    let cases = [
        ("GET /health", 200),
        ("GET /welcome", 200),
        ("GET /assets/a.css", 200),
        ("GET /assets/drafts/a", 400),
        ("GET /partner/orders", 200),
    ];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fixed_error_hides_only_a_path_that_another_route_would_forward() {
    let site = Site::start(
        "routes: [{ name: rest, respond: 404 }, { match: { path: / }, redirect: /app/ }, \
         { match: { path: /favicon.ico }, respond: 404 }, \
         { match: { path_prefix: /app/metrics }, respond: 403 }, \
         { match: { path_prefix: /app }, strip_prefix: /app, APP }, \
         { match: { path_prefix: /v2 }, strip_prefix: /v2, APP }]",
    )
    .await;
    let cases = [
        ("GET /app/news", 200),
        ("GET /app/favicon.ico", 200),
        ("GET /v2/news", 200),
        ("GET /v2/metrics", 400),
    ];
    site.assert_statuses(2, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn route_for_the_top_of_a_directory_does_not_affect_its_pages() {
    let public = "access: { allow: [0.0.0.0/0, '::/0'] }, APP";
    let site = Site::start(&format!(
        "routes: [{{ name: rest, PRIVATE, APP }}, {{ match: {{ path: [/, /static] }}, {public} }}, \
         {{ match: {{ path_prefix: /assets }}, strip_prefix: /assets, rewrite_prefix: /static, {public} }}, \
         {{ match: {{ path_regex: '^/ui/(css|js)/' }}, strip_prefix: /ui, {public} }}]"
    ))
    .await;
    site.assert_statuses(2, &[("GET /assets/a.css", 200), ("GET /ui/css/a.css", 200)]).await;
}

#[test]
fn open_route_to_the_root_of_a_protected_backend_is_an_error() {
    for protected in [
        "name: rest",
        "match: { path_prefix: /tool }, strip_prefix: /tool",
        "match: { path_regex: '^/tool/(.*)' }, rewrite: '/{1}'",
    ] {
        assert_open_route_is_an_error(protected);
    }
}

fn assert_open_route_is_an_error(protected: &str) {
    let check = |settings: &str| {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "rules: [{{ listen: '127.0.0.1:80', protocol: http, routes: [\
             {{ {protected}, access: {{ allow: [10.0.0.0/8] }}, backends: ['127.0.0.1:81'] }}, \
             {{ {settings} }}] }}]"
        );
        std::fs::write(dir.path().join("lb.yaml"), text).unwrap();
        tidegate_config::load(&dir.path().join("lb.yaml"))
            .map(drop)
            .map_err(|error| error.to_string())
    };
    for rewrite in [
        "match: { path_prefix: /pub }, strip_prefix: /pub",
        "match: { path_regex: '^/pub/(.*)' }, rewrite: '/{1}'",
    ] {
        let route =
            |access| format!("{rewrite}, backends: ['127.0.0.1:81'], access: {{ {access} }}");
        for access in [
            "allow: [0.0.0.0/0, '::/0']",
            "allow: [0.0.0.0/0]",
            "allow: [0.0.0.0/0, '::/0'], deny: [192.0.2.1]",
        ] {
            let route = route(access);
            let error = check(&route).unwrap_err();
            assert!(error.contains("every path of the backend"), "{error}");
            assert_eq!(check(&route.replace(":81", ":82")), Ok(()));
            assert_eq!(check(&format!("{route}, http: {{ reject_ambiguous: false }}")), Ok(()));
        }
        for access in ["allow: [192.0.2.0/24]", "allow: [0.0.0.0/8, '2001:db8::/32']"] {
            assert_eq!(check(&route(access)), Ok(()));
        }
    }
    if protected.contains("/tool") {
        let reads = protected.replace("match: {", "match: { method: GET,");
        let public = "access: { allow: [0.0.0.0/0, '::/0'] }";
        assert_eq!(check(&format!("{reads}, {public}, backends: ['127.0.0.1:81']")), Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_service_must_approve_an_overriding_method_too() {
    let service = http_backend(|head| {
        let status = if head.contains("X-Forwarded-Method: DELETE") { 403 } else { 200 };
        format!("HTTP/1.1 {status} Decided\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let site = Site::start(&format!(
        "APP, auth: {{ forward: 'http://{}/verify' }}, routes: [\
         {{ match: {{ path: /removed }}, request_headers: {{ remove: [X-HTTP-Method] }}, APP }}, \
         {{ match: {{ path: /open }}, http: {{ reject_ambiguous: false }}, APP }}]",
        service.address
    ))
    .await;
    let cases = [
        ("POST /a", 200),
        ("POST /a|X-HTTP-Method-Override: PUT", 200),
        ("POST /a?_method=put|X-HTTP-Method: PUT", 200),
        ("POST /a|X-HTTP-Method-Override: DELETE", 403),
        ("POST /a|X_Method_Override: delete", 403),
        ("POST /a?_method=DELETE", 403),
        ("DELETE /a|X-HTTP-Method: GET", 403),
        ("POST /a|X-HTTP-Method: PUT, DELETE", 400),
        ("POST /a?_method=PUT%0D%0AX-User:%20root", 400),
        ("POST /removed|X-HTTP-Method: DELETE", 200),
        ("POST /open|X-HTTP-Method: DELETE", 200),
    ];
    site.assert_statuses(2, &cases).await;
}
