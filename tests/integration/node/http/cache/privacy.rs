//! Nothing that is meant for one client reaches another, and no client can poison an entry.

use super::*;

const PUBLIC: &str = "Cache-Control: public, max-age=600";
/// The password is `secret`.
const USERS: &str = "ann:HASH\n";
const ANN: &str = "Authorization: Basic YW5uOnNlY3JldA==";

#[tokio::test(flavor = "multi_thread")]
async fn cookie_from_the_backend_reaches_only_its_own_client() {
    let site = Site::start("cache: true").await;
    let first = site.miss("GET /a", "", (&format!("{PUBLIC}|Set-Cookie: id=1"), "1")).await;
    assert!(first.cache_status().ends_with("detail=set_cookie"), "{first:?}");
    let stale = "Cache-Control: max-age=1|Age: 9|ETag: \"v1\"";
    assert_eq!(site.miss("GET /a", "", (stale, "page")).await.header("set-cookie"), "");

    let pending = site.send("GET /a", "");
    site.origin.next().await.respond(304, &format!("{PUBLIC}|Set-Cookie: id=2"), "").await;
    let revalidated = pending.complete().await;
    assert_eq!((revalidated.text(), &*revalidated.header("set-cookie")), ("page", "id=2"));
    assert_eq!(site.miss("GET /a", "", (FRESH, "page")).await.header("set-cookie"), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_credentials_neither_fills_nor_uses_nor_evicts_an_anonymous_entry() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", ANN, (FRESH, "for Ann")).await;
    site.miss("GET /a", "", (FRESH, "anonymous")).await;
    site.miss("GET /a", ANN, ("Cache-Control: private", "for Ann")).await;
    assert_eq!(site.hit("GET /a", "").await.text(), "anonymous");

    site.miss("GET /logo", ANN, (PUBLIC, "logo")).await;
    site.hit("GET /logo", "Authorization: Bearer other").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hits_pass_authentication_and_limits_and_need_public() {
    let dir = tempfile::tempdir().unwrap();
    let users = dir.path().join("users");
    std::fs::write(&users, USERS.replace("HASH", &bcrypt::hash("secret", 4).unwrap())).unwrap();
    let site = Site::start(&format!(
        "cache: true, auth: {{ basic: \"{}\" }}, \
         rate_limit: {{ type: fixed_window, limit: 5, window: 24h, headers: true }}",
        users.display()
    ))
    .await;
    let personal = site.miss("GET /me", ANN, ("Cache-Control: s-maxage=600", "Ann")).await;
    assert!(personal.cache_status().ends_with("detail=not_public"), "{personal:?}");
    site.miss("GET /logo", ANN, (PUBLIC, "logo")).await;
    assert_eq!(site.send("GET /logo", "").complete().await.status, 401);
    let (first, second) = (site.hit("GET /logo", ANN).await, site.hit("GET /logo", ANN).await);
    assert_ne!(first.header("ratelimit"), second.header("ratelimit"));
    assert_eq!(site.send("GET /logo", ANN).complete().await.status, 429);
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_for_one_client_are_not_stored() {
    let site = Site::start(
        "cache: true, sticky: cookie, cors: { origins: [\"https://a.test\", \"https://b.test\"] }, \
         response_headers: { set: { X-Id: \"{request_id}\" } }",
    )
    .await;
    let miss = site.miss("GET /a", "Origin: https://a.test", (FRESH, "a")).await;
    assert!(miss.header("set-cookie").starts_with("tg-"), "{miss:?}");
    let hit = site.hit("GET /a", "Origin: https://b.test").await;
    assert_eq!((&*hit.header("set-cookie"), &*hit.header("cache-control")), ("", "max-age=600"));
    assert_eq!(hit.header("access-control-allow-origin"), "https://b.test");
    assert_ne!(hit.header("x-id"), miss.header("x-id"));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_address_in_a_header_makes_responses_personal() {
    let site =
        Site::start("cache: true, request_headers: { set: { X-Client: \"{client}\" } }").await;
    site.miss("GET /a", "", (FRESH, "first")).await;
    site.miss("GET /a", "", (FRESH, "second")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_spellings_of_the_url_have_their_own_entries() {
    let site = Site::start_with("cache: true", "trusted_proxies: [127.0.0.0/8]").await;
    for (target, headers) in [
        ("/a", "Host: site.test:1"),
        ("/a", "Host: SITE.test"),
        ("/a", "Host: other.test|X-Original-URL: /b"),
        ("/a", "X-Forwarded-Host: other.test"),
        ("/a", "X-Forwarded-Host: other.test, site.test"),
        ("/a", "X-Forwarded-Proto: https"),
        ("/a", "X-Forwarded-Prefix: /other"),
        ("/a", "Forwarded: host=other.test, for=192.0.2.1"),
        ("/a", "X-HTTP-Method-Override: HEAD"),
        ("/b/../a", ""),
        ("/%61", ""),
    ] {
        site.miss(&format!("GET {target}"), headers, (FRESH, "other")).await;
    }
    site.miss("GET /a", "X-Forwarded-For: 192.0.2.1", (FRESH, "genuine")).await;
    assert_eq!(site.hit("GET /a", "X-Forwarded-For: 192.0.2.2").await.text(), "genuine");
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_applies_to_the_headers_that_the_backend_received() {
    let site = Site::start("cache: true").await;
    let varying = &format!("{FRESH}|Vary: Accept-Language");
    // `Connection` removes the header, so the backend sends its default language.
    site.miss("GET /a", "Accept-Language: de|Connection: Accept-Language", (varying, "en")).await;
    let german = site.miss("GET /a", "Accept-Language: de", (varying, "de")).await;
    assert!(german.cache_status().contains("fwd=vary-miss"), "{german:?}");
    assert_eq!(site.hit("GET /a", "").await.text(), "en");
    assert_eq!(site.hit("GET /a", "Accept-Language: de").await.text(), "de");
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_may_be_truncated_is_not_stored() {
    let site = Site::start("cache: true").await;
    for (framing, start, is_complete) in [
        ("|Content-Length: 9", "abc", false),
        ("|Transfer-Encoding: chunked", "3\r\nabc\r\n", false),
        ("", "abc", true),
    ] {
        let pending = site.send("GET /a", "");
        let mut request = site.origin.next().await;
        request.send_head(200, &format!("{FRESH}{framing}")).await;
        request.send(start).await;
        let mut response = pending.head().await;
        drop(request);
        assert_eq!((response.read_to_end().await, response.text()), (is_complete, "abc"));
    }
    assert_eq!(metric(&site.node, &["cache_responses"]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn response_with_trailers_is_not_stored() {
    let site = Site::start("cache: true").await;
    for (path, announcement) in [("GET /a", ""), ("GET /b", "|Trailer: X-Sum")] {
        let pending = site.send(path, "");
        let mut request = site.origin.next().await;
        request.send_head(200, &format!("{FRESH}|Transfer-Encoding: chunked{announcement}")).await;
        request.send("1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n").await;
        assert_eq!(pending.complete().await.text(), "a");
        site.miss(path, "", (FRESH, "b")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hit_does_not_repeat_another_requests_id() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&format!("{FRESH}|X-Request-Id: first"), "a")).await;
    assert!(!["", "first"].contains(&&*site.hit("GET /a", "").await.header("x-request-id")));
}

#[tokio::test(flavor = "multi_thread")]
async fn response_to_a_range_is_not_stored_whatever_its_status() {
    let site = Site::start("cache: true").await;
    for (request, status, headers) in
        [("GET /a", 200, "Content-Range: items 0-1/*"), ("GET /b", 200, ""), ("GET /c", 404, "")]
    {
        let pending = site.send(request, "Range: items=0-1");
        site.origin.next().await.respond(status, &format!("{FRESH}|{headers}"), "01").await;
        assert_eq!(pending.complete().await.text(), "01");
        let background = site.origin.next().await;
        assert!(!background.head.contains("range"), "{}", background.head);
        background.respond(200, FRESH, "0123").await;
        assert_eq!(site.send(request, "").complete().await.text(), "0123");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn punctuation_mistake_does_not_hide_a_restriction() {
    let site = Site::start("cache: { default_ttl: 10m }").await;
    for header in [
        "Cache-Control: public private",
        "Cache-Control: max-age=600, \"no-store\"",
        "Cache-Control: 'private', max-age=600",
        "Cache-Control: s-maxage=600, max-age=60private",
        "Cache-Control: s-maxage=600, max-age=\"60, private\"",
        "Cache-Control: no_cache.",
        "Cache-Control: Cache-Control: no-store",
        "Cache-Control: public max-age=0",
        "Cache-Control: max-age=600, immutable s-maxage=0",
        "CDN-Cache-Control: max-age=600; private",
        "CDN-Cache-Control: No-Store",
        "CDN-Cache-Control: Max-Age=0",
    ] {
        let response = site.miss("GET /a", "", (header, "mine")).await;
        assert!(response.cache_status().contains("detail="), "{header}");
    }
    site.miss("GET /a", "", ("Cache-Control: max-age=600, s-max-age=900, a b", "shared")).await;
    site.hit("GET /a", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn name_of_an_extension_is_not_a_restriction() {
    let site = Site::start("cache: true").await;
    for extension in ["x-private-ext", "no-store-remote", "edge-max-age=0"] {
        let (request, header) = (format!("GET /{extension}"), format!("{FRESH}, {extension}"));
        site.miss(&request, "", (&header, "shared")).await;
        site.hit(&request, "").await;
    }
    for mistake in ["x-ext private", "x-ext.private", "private-no-transform"] {
        let response = site.miss("GET /a", "", (&format!("{FRESH}, {mistake}"), "mine")).await;
        assert!(response.cache_status().contains("detail=private"), "{mistake}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn required_header_protects_stored_responses_and_preflights() {
    let site =
        Site::start("cache: true, cors: { origins: '*' }, require: { headers: { X-Cdn: a } }")
            .await;
    site.miss("GET /a", "X-Cdn: a", (FRESH, "a")).await;
    site.hit("GET /a", "X-Cdn: a").await;
    assert_eq!(site.send("GET /a", "").complete().await.status, 403);
    let preflight = "Origin: https://a.test|Access-Control-Request-Method: GET";
    assert_eq!(site.send("OPTIONS /a", preflight).complete().await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn header_rewrites_apply_once_to_each_response() {
    let site = Site::start(
        "cache: true, response_headers: { cookie_flags: [secure], \
         replace: [{ name: X-A, regex: a, with: aa }] }",
    )
    .await;
    let miss = site.miss("GET /a", "", (&format!("{FRESH}|X-A: a"), "a")).await;
    assert_eq!([miss.header("x-a"), site.hit("GET /a", "").await.header("x-a")], ["aa", "aa"]);
    let login = site.miss("GET /b", "", ("Set-Cookie: a=1|Set-Cookie: b=2", "b")).await;
    assert_eq!(login.header("set-cookie"), "a=1; Secure, b=2; Secure");
}

#[tokio::test(flavor = "multi_thread")]
async fn header_edits_follow_the_status_that_the_client_gets() {
    let site = Site::start(
        "cache: true, response_headers: { set: { X-A: other }, \
         by_status: [{ status: 200, set: { X-A: ok } }] }",
    )
    .await;
    let miss = site.miss("GET /a", "", (&format!("{FRESH}|ETag: \"1\""), "a")).await;
    assert_eq!([miss.header("x-a"), site.hit("GET /a", "").await.header("x-a")], ["ok", "ok"]);
    let unchanged = site.send("GET /a", "If-None-Match: \"1\"").complete().await;
    assert_eq!(unchanged.status, 304);
    assert_eq!(unchanged.header("x-a"), "other");
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_varies_by_a_hidden_password_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let users = dir.path().join("users");
    std::fs::write(&users, USERS.replace("HASH", &bcrypt::hash("secret", 4).unwrap())).unwrap();
    let auth = format!("basic: '{}', hide_credentials: true", users.display());
    let site = Site::start(&format!("cache: true, auth: {{ {auth} }}")).await;
    let personal =
        site.miss("GET /me", ANN, (&format!("{PUBLIC}|Vary: Authorization"), "Ann")).await;
    assert!(personal.cache_status().ends_with("detail=vary_all"), "{personal:?}");
    site.miss("GET /logo", ANN, (&format!("{PUBLIC}|Vary: Accept"), "logo")).await;
    site.hit("GET /logo", ANN).await;
}

crate::support::http3_gateway::also_over_http3!(
    cookie_from_the_backend_reaches_only_its_own_client,
    hits_pass_authentication_and_limits_and_need_public,
    request_with_credentials_neither_fills_nor_uses_nor_evicts_an_anonymous_entry,
    headers_for_one_client_are_not_stored,
    client_address_in_a_header_makes_responses_personal,
    hit_does_not_repeat_another_requests_id,
    response_to_a_range_is_not_stored_whatever_its_status,
    required_header_protects_stored_responses_and_preflights,
    header_rewrites_apply_once_to_each_response,
    header_edits_follow_the_status_that_the_client_gets,
    response_that_varies_by_a_hidden_password_is_not_stored,
);

#[tokio::test(flavor = "multi_thread")]
async fn hidden_x_accel_redirect_is_an_error_that_ejects_no_backend() {
    let redirect = ("X-Accel-Redirect: /files/a", "");
    for cache in ["", "cache: { default_ttl: 10m }, "] {
        let site =
            Site::start(&format!("{cache}response_headers: {{ remove: [X-Accel-Redirect] }}"))
                .await;
        for _ in 0..12 {
            assert_eq!(site.miss("GET /download", "", redirect).await.status, 502);
        }
        assert_eq!(site.miss("GET /page", "", ("A: b", "text")).await.status, 200);
    }
    // A proxy in front can follow the header.
    let site = Site::start("response_headers: { remove: [Server] }").await;
    assert_eq!(site.miss("GET /download", "", redirect).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn x_accel_expires_prevents_storing_even_if_it_is_hidden_from_clients() {
    let keys = "cache: { default_ttl: 10m }, response_headers: { remove: [X-Accel-Expires] }";
    let site = Site::start(keys).await;
    for body in ["Ann", "Bob"] {
        let response = site.miss("GET /me", "", ("X-Accel-Expires: 0", body)).await;
        assert!(response.cache_status().contains("detail=no_store"), "{response:?}");
    }
}
