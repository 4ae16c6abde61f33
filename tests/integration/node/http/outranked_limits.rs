//! Routes that take requests from a more specific path that has limits.

use super::ambiguous_requests::Site;

const LIMIT: &str = "rate_limit: { limit: 1, window: 30d }";

#[tokio::test(flavor = "multi_thread")]
async fn route_that_wins_by_host_or_expression_enforces_the_limit_too() {
    for winner in [
        "match: { host: localhost }",
        "match: { path_regex: '\\.php' }",
        "match: { host: localhost }, rate_limit: { limit: 100, window: 30d }",
        "match: { host: localhost }, routes: [{ match: { path_regex: '\\.php' } }]",
    ] {
        let site = Site::start(&format!(
            "APP, routes: [{{ name: login, match: {{ path_prefix: /login.php }}, {LIMIT}, APP }}, \
             {{ {winner}, APP, request_headers: {{ set: {{ X-Route: new }} }} }}]"
        ))
        .await;
        assert!(site.send(2, "POST /login.php").await.contains("X-Route: new"), "{winner}");
        let cases = [
            ("POST /login.php", 429),
            ("POST /LOGIN.php;x", 429),
            ("POST /a.php|X-Original-URL: /login.php", 429),
            ("POST /a.php", 200),
        ];
        site.assert_statuses(2, &cases).await;
        let notes = site.notes("/login.php", &[]).await;
        assert!(notes.contains("`login` also matches") && !notes.contains("ambigu"), "{notes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_inside_the_limited_path_stays_exempt() {
    let site = Site::start(&format!(
        "routes: [{{ match: {{ path_prefix: /api }}, {LIMIT}, APP }}, \
         {{ match: {{ path: /api/health }}, APP }}, \
         {{ match: {{ path_regex: '^/api/v[0-9]+/ping$' }}, APP }}, \
         {{ match: {{ host: localhost, path_prefix: /api/open }}, APP }}, \
         {{ match: {{ host: localhost }}, APP }}]"
    ))
    .await;
    site.assert_statuses(2, &[("GET /api/a", 200), ("GET /api/a", 429)]).await;
    let exempt = ["GET /api/health", "GET /api/v1/ping", "GET /api/open/a", "GET /a"];
    site.assert_statuses(2, &exempt.map(|request| (request, 200))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_does_not_apply_to_another_backend_or_a_broader_path() {
    for (limited, winner) in [("match: { path: /login }", "OTHER"), ("name: rest", "APP")] {
        let site = Site::start(&format!(
            "routes: [{{ {limited}, {LIMIT}, APP }}, {{ match: {{ host: localhost }}, {winner} }}]"
        ))
        .await;
        site.assert_statuses(2, &[("POST /login", 200); 2]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cost_of_the_outranked_route_applies() {
    let site = Site::start(
        "rate_limit: { limit: 10, window: 30d }, routes: [{ match: { path: /export }, cost: 6, APP }, \
         { match: { host: localhost }, APP }]",
    )
    .await;
    site.assert_statuses(2, &[("GET /export", 200), ("GET /export", 429), ("GET /a", 200)]).await;
}
