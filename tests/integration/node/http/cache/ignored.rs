//! `ignore_query` and `ignore_cookies`.

use tidegate_admin::api::purge::PurgeRequest;

use super::*;
use crate::node::http::purges::purge;
use crate::node::http::raw_http::http_backend;

#[tokio::test(flavor = "multi_thread")]
async fn ignored_parameters_reach_the_backend_only_past_the_cache() {
    let keys = "cache: { ignore_query: [\"utm_*\"] }, routes: [{ backends: [ORIGIN], \
                match: { path: /a }, rewrite: \"/b?utm_via=lb{query}\", \
                request_headers: { set: { X-Query: \"{query}\" } } }]";
    let site = Site::start(keys).await;
    for (path, expected) in [("/a", "get /b?utm_via=lb&id=1 "), ("/c", "get /c?id=1 ")] {
        let pending = site.send(&format!("GET {path}?utm_a=poison&id=1"), "");
        let request = site.origin.next().await;
        assert!(
            request.head.starts_with(expected) && !request.head.contains("poison"),
            "{}",
            request.head
        );
        request.respond(200, FRESH, "one").await;
        pending.complete().await;
        assert_eq!(site.hit(&format!("GET {path}?id=1&utm_b=2"), "").await.text(), "one");
        site.miss(&format!("GET {path}?id=2"), "", (FRESH, "two")).await;
    }
    let _pending = site.send("POST /c?utm_a=1", "");
    assert!(site.origin.next().await.head.starts_with("post /c?utm_a=1 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn ignored_cookies_do_not_make_a_response_personal() {
    let site = Site::start("cache: { default_ttl: 10m, ignore_cookies: [\"_ga*\"] }").await;
    let pending = site.send("GET /account", "Cookie: _ga=1; session=2");
    let request = site.origin.next().await;
    assert!(request.head.contains("cookie: session=2\r\n"), "{}", request.head);
    request.respond(200, "", "personal").await;
    assert!(pending.complete().await.cache_status().contains("detail=cookie"));

    site.miss("GET /a", "Cookie: _ga=1; _ga_X=2", ("Vary: Cookie", "shared")).await;
    assert_eq!(site.hit("GET /a", "Cookie: _ga=3").await.text(), "shared");
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_invalidation_and_explain_use_the_key_of_each_route() {
    let keys = "cache: { ignore_query: [ref] }, \
                routes: [{ match: { path: /exact }, cache: true, backends: [ORIGIN] }]";
    let site = Site::start(keys).await;
    site.miss("GET /a?ref=1", "", (FRESH, "")).await;
    site.miss("GET /exact", "", (FRESH, "")).await;
    wait_for_stored(&site.node, 2).await;
    let explanation: Value =
        site.node.get_json("/api/v1/cache/explain?url=site.test/a%3Fref%3D2").await;
    assert_eq!(explanation["rules"][0]["state"], "stored");

    let urls = vec!["/a?ref=3".to_owned(), "/exact?ref=3".to_owned()];
    let result = purge(&site.node, &PurgeRequest { urls, ..Default::default() }).await;
    assert_eq!(result.nodes[0].answer.removed, 1);
    site.hit("GET /exact", "").await;
    for request in ["GET /a", "POST /a?ref=4", "GET /a"] {
        site.miss(request, "", (FRESH, "")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_keeps_users_apart_if_their_forward_auth_cookie_is_ignored() {
    let service = http_backend(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    let auth = format!("auth: {{ forward: 'http://{}/' }}", service.address);
    let site = Site::start(&format!("cache: {{ ignore_cookies: [session] }}, {auth}")).await;
    let headers = "Cache-Control: public, max-age=600|Vary: Cookie";
    let first = site.miss("GET /me", "Cookie: session=ann", (headers, "Ann")).await;
    assert!(first.cache_status().ends_with("detail=vary_all"), "{first:?}");
    assert_eq!(site.miss("GET /me", "Cookie: session=bob", (headers, "Bob")).await.text(), "Bob");
}
