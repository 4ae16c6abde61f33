//! Revalidation, and stale responses. `Age` makes a response stale as soon as it is stored.

use std::time::Duration;

use tidegate_admin::api::purge::PurgeRequest;

use super::*;
use crate::node::http::purges::purge;

fn stale(directives: &str) -> String {
    format!("Cache-Control: max-age=10, {directives}|Age: 20|ETag: \"v1\"|Content-Encoding: x")
}

#[tokio::test(flavor = "multi_thread")]
async fn not_modified_refreshes_the_stored_response() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&stale(""), "body")).await;
    let pending = site.send("GET /a", "If-None-Match: \"client\"");
    let request = site.origin.next().await;
    assert!(request.head.contains("if-none-match: \"v1\"") && !request.head.contains("client"));
    request.respond(304, &format!("{FRESH}|X-New: 1|Content-Encoding: y"), "").await;
    let revalidated = pending.complete().await;
    assert!(revalidated.cache_status().contains("fwd=stale; fwd-status=304"), "{revalidated:?}");
    for response in [revalidated, site.hit("GET /a", "").await] {
        assert_eq!((response.status, response.text()), (200, "body"));
        assert_eq!((&*response.header("x-new"), &*response.header("content-encoding")), ("1", "x"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn not_modified_for_another_version_leads_to_a_full_fetch() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&stale(""), "old")).await;
    let pending = site.send("GET /a", "");
    site.origin.next().await.respond(304, "ETag: \"v2\"", "").await;
    let repeated = site.origin.next().await;
    assert!(!repeated.head.contains("if-none-match"), "{}", repeated.head);
    repeated.respond(200, FRESH, "new").await;
    assert_eq!(pending.complete().await.text(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_response_is_served_during_one_background_revalidation() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&stale("stale-while-revalidate=600"), "old")).await;
    assert_eq!(site.send("GET /a", "").complete().await.text(), "old");
    let background = site.origin.next().await;
    for _ in 0..5 {
        assert!(site.hit("GET /a", "").await.cache_status().contains("ttl=-"));
    }
    background.respond(200, FRESH, "new").await;
    wait_until("it is replaced", || async { site.hit("GET /a", "").await.text() == "new" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_became_private_ends_the_use_of_the_stale_one() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&stale("stale-while-revalidate=600"), "old")).await;
    site.send("GET /a", "").complete().await;
    site.origin.next().await.respond(403, "", "").await;
    wait_until("it is removed", || async { metric(&site.node, &["cache_responses"]).await == 0 })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_response_covers_for_a_failing_backend_without_waiting_for_it() {
    let site = Site::start("cache: { stale_if_error: 10m }").await;
    for (request, status) in [("GET /error", Some(503)), ("GET /closed", None)] {
        // A response that is stale on arrival would not be revalidated for several clients at a time.
        site.miss(request, "", ("Cache-Control: max-age=1", "old")).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let clients = site.send_waiting(3, request, "").await;
        let failing = site.origin.next().await;
        match status {
            Some(status) => failing.respond(status, FRESH, "down").await,
            None => drop(failing),
        }
        // The origin does not respond again, so none of these requests can depend on it.
        for client in clients.into_iter().chain((0..5).map(|_| site.send(request, ""))) {
            let response = client.complete().await;
            assert_eq!((response.status, response.text()), (200, "old"), "{request}");
        }
        // The backend is retried in the background, and its recovery is noticed.
        let recovery = async { site.origin.next().await.respond(200, FRESH, "new").await };
        let is_new = || async { site.send(request, "").complete().await.text() == "new" };
        tokio::join!(recovery, wait_until("it is replaced", is_new));
        assert!(site.origin.is_idle().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn must_revalidate_passes_the_error_on() {
    let site = Site::start("cache: { stale_if_error: 10m }").await;
    site.miss("GET /a", "", (&stale("must-revalidate"), "old")).await;
    let pending = site.send("GET /a", "");
    site.origin.next().await.respond(503, "", "down").await;
    assert_eq!(pending.complete().await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejection_of_one_client_keeps_the_stale_response() {
    let site = Site::start("cache: { stale_if_error: 10m }").await;
    site.miss("GET /a", "", (&stale(""), "old")).await;
    for (status, expected) in [(429, 429), (503, 200)] {
        let pending = site.send("GET /a", "");
        site.origin.next().await.respond(status, "", "").await;
        assert_eq!(pending.complete().await.status, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn range_applies_to_a_revalidated_response_and_to_one_that_is_too_large() {
    let site = Site::start("cache: { max_object: 5 }").await;
    site.miss("GET /a", "", (&stale(""), "old")).await;
    let too_large = &format!("{FRESH}|Accept-Ranges: bytes");
    for (status, headers, body, expected) in
        [(304, "Age: 20", "", "ld"), (200, too_large, "0123456789", "12")]
    {
        let pending = site.send("GET /a", "Range: bytes=1-2");
        site.origin.next().await.respond(status, headers, body).await;
        let response = pending.complete().await;
        assert_eq!((response.status, response.text()), (206, expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_response_covers_for_every_timeout() {
    let cache = "cache: { stale_if_error: 10m }";
    for (timeout, sends_head) in
        [("request_timeout", false), ("request_timeout", true), ("first_byte_timeout", true)]
    {
        let site = Site::start(cache).await;
        site.miss("GET /a", "", (&stale(""), "old")).await;
        site.reload(&format!("{cache}, http: {{ {timeout}: 300ms }}")).await;
        let origin = async {
            let mut request = site.origin.next().await;
            if sends_head {
                request.send_head(200, &format!("{FRESH}|Content-Length: 3")).await;
            }
            std::future::pending().await
        };
        let response = tokio::select! {
            response = site.send("GET /a", "").complete() => response,
            never = origin => never,
        };
        assert_eq!(response.text(), "old", "{timeout}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unstored_response_from_a_working_backend_ends_stale_use() {
    for setting in ["stale_if_error", "stale_while_revalidate"] {
        let site = Site::start(&format!("cache: {{ default_ttl: 10s, {setting}: 10m }}")).await;
        site.miss("GET /a", "", ("Cache-Control: public|Age: 20", "old")).await;
        wait_until("it is stored", || async {
            metric(&site.node, &["cache_responses"]).await == 1
        })
        .await;
        let pending = site.send("GET /a", "Cookie: a=1");
        site.origin.next().await.respond(503, "", "").await;
        assert_eq!(pending.complete().await.text(), "old");
        let is_new =
            || async { site.send("GET /a", "Cookie: a=1").complete().await.text() == "new" };
        site.serving(("", "new"), wait_until("the new page is served", is_new)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unstored_response_to_credentials_ends_stale_use() {
    let (site, credentials) = (Site::start("cache: true").await, "Authorization: Bearer a");
    site.miss("GET /a", "", (&stale("public, stale-while-revalidate=600"), "old")).await;
    wait_for_stored(&site.node, 1).await;
    let is_new = || async { site.send("GET /a", credentials).complete().await.text() == "new" };
    site.serving(("Cache-Control: private", "new"), wait_until("the new page is served", is_new))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_credentials_end_stale_use() {
    let (site, credentials) = (Site::start("cache: true").await, "Authorization: Bearer a");
    site.miss("GET /a", "", (&stale("public, stale-while-revalidate=600"), "old")).await;
    wait_for_stored(&site.node, 1).await;
    let reject_all = async {
        loop {
            site.origin.next().await.respond(401, "", "denied").await;
        }
    };
    let is_denied =
        || async { site.send("GET /a", credentials).complete().await.text() == "denied" };
    tokio::select! {
        _ = reject_all => {}
        _ = wait_until("the client gets the 401", is_denied) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn response_to_credentials_keeps_stale_use_for_anonymous_clients() {
    for status in [401, 403] {
        let site = Site::start("cache: true").await;
        site.miss("GET /a", "", (&stale("public, stale-while-revalidate=600"), "old")).await;
        wait_for_stored(&site.node, 1).await;
        site.send("GET /a", "Authorization: Bearer a").complete().await;
        site.origin.next().await.respond(status, "", "").await;
        // Until the next revalidation replaces the response, no request waits for the origin.
        let is_new = || async {
            let response = site.send("GET /a", "").complete().await;
            assert!(!response.cache_status().contains("fwd-status"), "{response:?}");
            response.text() == "new"
        };
        let new = ("Cache-Control: public, max-age=600", "new");
        site.serving(new, wait_until("it is replaced", is_new)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_no_store_waits_for_the_revalidation() {
    let site = Site::start("cache: true").await;
    site.miss("GET /a", "", (&stale("stale-while-revalidate=600"), "old")).await;
    wait_for_stored(&site.node, 1).await;
    let response = site.send("GET /a", "Cache-Control: no-store").complete();
    assert_eq!(site.serving((FRESH, "new"), response).await.text(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn personal_response_keeps_the_stale_one_for_an_outage() {
    let site = Site::start("cache: { stale_if_error: 10m }").await;
    site.miss("GET /a", "", (&stale(""), "old")).await;
    site.miss("GET /a", "Cookie: id=1", ("Cache-Control: private", "mine")).await;
    let pending = site.send("GET /a", "");
    site.origin.next().await.respond(503, "", "").await;
    assert_eq!(pending.complete().await.text(), "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn soft_purge_allows_revalidation_and_stale_use() {
    for (directive, status, expected) in [
        ("public", 304, "fwd=stale; fwd-status=304"),
        ("stale-if-error=600", 503, "fwd=stale; fwd-status=503"),
        ("stale-while-revalidate=600", 304, "ttl=-"),
    ] {
        let site = Site::start("cache: true").await;
        let headers = format!("{FRESH}, {directive}|ETag: \"v1\"|Cache-Tag: t");
        site.miss("GET /a", "", (&headers, "old")).await;
        wait_for_stored(&site.node, 1).await;
        let tags = vec!["t".to_owned()];
        purge(&site.node, &PurgeRequest { tags, soft: true, ..Default::default() }).await;

        let pending = site.send("GET /a", "");
        let request = site.origin.next().await;
        assert!(request.head.contains("if-none-match: \"v1\""), "{}", request.head);
        request.respond(status, "", "").await;
        let response = pending.complete().await;
        assert!(
            response.text() == "old" && response.cache_status().contains(expected),
            "{response:?}"
        );
        let lifetime: u64 = FRESH.rsplit('=').next().unwrap().parse().unwrap();
        let looks_stale = response.header("age").parse().is_ok_and(|age: u64| age >= lifetime);
        assert_eq!(looks_stale, directive != "public", "{response:?}");
    }
}

crate::support::http3_gateway::also_over_http3!(
    not_modified_refreshes_the_stored_response,
    must_revalidate_passes_the_error_on,
    not_modified_for_another_version_leads_to_a_full_fetch,
    stale_response_is_served_during_one_background_revalidation,
    response_that_became_private_ends_the_use_of_the_stale_one,
    rejection_of_one_client_keeps_the_stale_response,
    range_applies_to_a_revalidated_response_and_to_one_that_is_too_large,
    personal_response_keeps_the_stale_one_for_an_outage,
    soft_purge_allows_revalidation_and_stale_use,
);
