//! Requests with credentials, and the restrictions that a route's `response_headers` writes.

use super::*;

const PUBLIC: &str = "Cache-Control: public, max-age=600";
const CREDENTIALS: [&str; 3] = ["Cookie: id=ann", "X-Api-Key: ann", "Authorization: Bearer ann"];

/// Checks that a request with `credentials` neither fills nor uses the entry for anonymous requests.
async fn assert_kept_apart(site: &Site, request: &str, credentials: &str, response: &str) {
    site.miss(request, credentials, (response, "Ann")).await;
    assert_eq!(site.miss(request, "", (response, "anonymous")).await.text(), "anonymous");
    assert_eq!(site.miss(request, credentials, (response, "Ann")).await.text(), "Ann");
    assert_eq!(site.hit(request, "").await.text(), "anonymous");
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_share_only_responses_that_allow_it() {
    let site = Site::start("cache: { default_ttl: 10m }").await;
    for (index, credentials) in CREDENTIALS.into_iter().enumerate() {
        let revalidated = "Cache-Control: max-age=600, must-revalidate";
        for (path, response) in [("a", ""), ("b", FRESH), ("c", revalidated)] {
            assert_kept_apart(&site, &format!("GET /{path}{index}"), credentials, response).await;
        }
        let request = format!("GET /logo{index}");
        site.miss(&request, credentials, (PUBLIC, "logo")).await;
        for other in CREDENTIALS {
            site.hit(&request, other).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_headers_of_sign_in_proxies_are_credentials() {
    let site = Site::start("cache: true").await;
    assert_kept_apart(&site, "GET /a", "Remote-User: ann", FRESH).await;
    assert_kept_apart(&site, "GET /b", "X-MS-CLIENT-PRINCIPAL-NAME: ann", FRESH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_keys_and_redacted_headers_are_credentials() {
    let limit = "{ key: [\"header:User-Agent\", \"header:X-Team\"], limit: 100, window: 1m }";
    let route =
        |keys| format!("routes: [{{ match: {{ path_prefix: / }}, backends: [ORIGIN], {keys} }}]");
    let token_route = "routes: [{ match: { path: /other }, backends: [ORIGIN], \
                       auth: { jwt: { issuer: 'https://127.0.0.1:1', audience: a, header: X-Team } } }]";
    for (keys, top_level) in [
        (format!("rate_limit: {limit}"), ""),
        (route(format!("rate_limit: {limit}")), ""),
        (format!("shared_limits: {{ a: {limit} }}, {}", route("use_limits: [a]".into())), ""),
        (String::new(), "access_log: { redact_headers: [X-Team] }"),
        (token_route.to_owned(), ""),
    ] {
        let site =
            Site::start_with(&format!("cache: {{ default_ttl: 10m }}, {keys}"), top_level).await;
        assert_kept_apart(&site, "GET /a", "X-Team: ann", "").await;
        assert_kept_apart(&site, "GET /b", "X_Team: ann", FRESH).await;
        site.hit("GET /b", "User-Agent: browser").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_gives_each_credential_its_own_entry() {
    let site = Site::start("cache: true").await;
    let varying = &format!("{FRESH}|Vary: Cookie");
    for cookie in ["Cookie: id=ann", "Cookie: id=bob", ""] {
        site.miss("GET /a", cookie, (varying, cookie)).await;
        assert_eq!(site.hit("GET /a", cookie).await.text(), cookie);
    }
    let other = site.miss("GET /a", "Cookie: id=ann|X-Api-Key: eve", (varying, "Eve")).await;
    assert!(other.cache_status().ends_with("detail=credentials"), "{other:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_that_identify_no_user_do_not_count() {
    let sticky_route = "routes: [{ match: { path: /app }, sticky: cookie, backends: [ORIGIN] }]";
    for (keys, headers) in [
        ("cache: { public_headers: [X-Session-*] }".to_owned(), "X-Session-Region: eu"),
        ("cache: { public_headers: ['*'] }".to_owned(), "Cookie: a=1|Authorization: a|X-Key: a"),
        ("cache: { ignore_cookies: ['*'] }".to_owned(), "Cookie: a=1; b=2"),
        ("cache: true".to_owned(), "X-Playback-Session-Id: 1|CMCD-Session: sid=1"),
        ("cache: true, request_headers: { set: { X-Api-Key: lb } }".to_owned(), "X-Api-Key: a"),
        ("cache: true, require: { headers: { X-Secret: a } }".to_owned(), "X-Secret: a"),
        (format!("cache: true, {sticky_route}"), "Cookie: tg-0123abcd=a"),
    ] {
        let site = Site::start(&keys).await;
        site.miss("GET /a", headers, (FRESH, "shared")).await;
        site.hit("GET /a", headers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_do_not_share_a_fetch_across_credentials() {
    let site = Site::start("cache: true").await;
    for (request, first, second) in [
        ("GET /a", "Cookie: id=ann", "Cookie: id=bob"),
        ("GET /b", "X-Api-Key: ann", ""),
        ("GET /c", "", "X-Api-Key: bob"),
    ] {
        wait_for_waiting_requests(&site.node, 0).await;
        let leader = site.send_waiting(1, request, first).await.remove(0);
        let fetch = site.origin.next().await;
        let waiter = site.send_waiting(1, request, second).await.remove(0);
        fetch.respond(200, FRESH, "first").await;
        assert_eq!(site.serving((FRESH, "second"), waiter.complete()).await.text(), "second");
        assert_eq!(leader.complete().await.text(), "first");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_entry_is_not_used_stale_revalidated_or_in_part_for_credentials() {
    let site = Site::start("cache: true").await;
    let stale = "Cache-Control: max-age=10, stale-while-revalidate=600, stale-if-error=600\
                 |Age: 20|ETag: \"v1\"";
    site.miss("GET /stale", "", (stale, "anonymous")).await;
    site.miss("GET /fresh", "", (FRESH, "anonymous")).await;
    wait_for_stored(&site.node, 2).await;
    for credentials in CREDENTIALS {
        for (request, range) in
            [("GET /stale", ""), ("HEAD /fresh", ""), ("GET /fresh", "Range: bytes=0-1")]
        {
            let pending = site.send(request, &format!("{credentials}|{range}"));
            let received = site.origin.next().await;
            assert!(!received.head.contains("if-none-match"), "{}", received.head);
            received.respond(503, "", "").await;
            assert_eq!(pending.complete().await.status, 503, "{request} {credentials}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn private_from_the_route_applies_from_the_reload_that_adds_it() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (PUBLIC, "first")).await;
    site.hit("GET /a", "").await;
    let private = "response_headers: { set: { Cache-Control: private } }";
    site.reload(&format!("cache: true, {private}")).await;
    let response = site.miss("GET /a", "", (PUBLIC, "second")).await;
    assert!(response.cache_status().ends_with("detail=route_private"), "{response:?}");
    site.miss("GET /a", "", ("CDN-Cache-Control: max-age=600", "shared")).await;
    site.hit("GET /a", "").await;

    site.reload(&format!("cache: {{ ignore_response_headers: true }}, {private}")).await;
    site.miss("GET /b", "", (FRESH, "shared")).await;
    site.hit("GET /b", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_from_the_route_selects_variants() {
    let keys = "cache: { default_ttl: 10m }, response_headers: { add: { Vary: 'Lang, X-Key' } }";
    let site = Site::start(keys).await;
    for headers in ["Lang: de", "Lang: en", "X-Key: ann", "X-Key: bob", ""] {
        site.miss("GET /a", headers, ("", headers)).await;
        assert_eq!(site.hit("GET /a", headers).await.text(), headers);
    }
}

crate::support::http3_gateway::also_over_http3!(
    credentials_share_only_responses_that_allow_it,
    limit_keys_and_redacted_headers_are_credentials,
);
