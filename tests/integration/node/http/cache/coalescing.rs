//! Concurrent requests for one URL.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn waiters_stream_one_fetch_that_survives_its_first_client() {
    let site = Site::start("cache: true").await;
    let leader = site.send_waiting(1, "GET /a", "").await;
    let mut request = site.origin.next().await;
    let waiters = site.send_waiting(20, "GET /a", "").await;
    drop(leader);
    wait_for_waiting_requests(&site.node, 20).await;

    request.send_head(200, &format!("{FRESH}|Content-Length: 10")).await;
    request.send("first").await;
    let mut responses = Vec::new();
    for waiter in waiters.into_iter().chain([site.send("GET /a", "")]) {
        let mut response = waiter.head().await;
        assert!(response.read_to(5).await && response.cache_status().ends_with("collapsed"));
        responses.push(response);
    }
    request.send("-last").await;
    for mut response in responses {
        assert_eq!((response.read_to_end().await, response.text()), (true, "first-last"));
    }
    assert!(site.origin.is_idle().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_without_clients_still_fills_the_cache() {
    let site = Site::start("cache: true").await;
    let impatient = site.send_waiting(1, "GET /a", "").await;
    let request = site.origin.next().await;
    drop(impatient);
    wait_for_waiting_requests(&site.node, 0).await;
    request.respond(200, FRESH, "late").await;
    wait_until("it is stored", || async { metric(&site.node, &["cache_responses"]).await == 1 })
        .await;
    assert_eq!(site.hit("GET /a", "").await.text(), "late");
}

#[tokio::test(flavor = "multi_thread")]
async fn private_response_releases_all_waiters_together_and_is_remembered() {
    let site = Site::start("cache: true").await;
    let leader = site.send("GET /a", "");
    let first = site.origin.next().await;
    let mut others = site.send_waiting(5, "GET /a", "").await;
    first.respond(200, "Cache-Control: private, max-age=600", "leader").await;
    assert_eq!(leader.complete().await.text(), "leader");

    // The origin gets all of these requests before it responds to any of them.
    others.extend([site.send("GET /a", ""), site.send("GET /a", "")]);
    let mut requests = Vec::new();
    for _ in &others {
        requests.push(site.origin.next().await);
    }
    for request in requests {
        request.respond(200, "Cache-Control: private", "own").await;
    }
    for other in others {
        assert_eq!(other.complete().await.text(), "own");
    }
    site.miss("GET /a", "", (FRESH, "cacheable again")).await;
    site.hit("GET /a", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_needs_validation_is_not_shared_with_waiters() {
    let site = Site::start("cache: true").await;
    let leader = site.send("GET /a", "Cookie: user=1");
    let first = site.origin.next().await;
    let waiter = site.send_waiting(1, "GET /a", "Cookie: user=2").await.remove(0);
    first.respond(200, "Cache-Control: no-cache|ETag: \"1\"", "user 1").await;
    site.origin.next().await.respond(200, "Cache-Control: no-cache|ETag: \"2\"", "user 2").await;
    assert_eq!(leader.complete().await.text(), "user 1");
    assert_eq!(waiter.complete().await.text(), "user 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_variant_is_fetched_once() {
    let site = Site::start("cache: true").await;
    let varying = &format!("{FRESH}|Vary: Lang");
    let mut clients = vec![("en", site.send_waiting(1, "GET /a", "Lang: en").await)];
    let first = site.origin.next().await;
    for language in ["en", "de", "fr"] {
        clients
            .push((language, site.send_waiting(3, "GET /a", &format!("Lang: {language}")).await));
    }
    first.respond(200, varying, "en").await;
    for request in [site.origin.next().await, site.origin.next().await] {
        let language = if request.head.contains("lang: de") { "de" } else { "fr" };
        request.respond(200, varying, language).await;
    }
    for (language, pending) in clients {
        for client in pending {
            assert_eq!(client.complete().await.text(), language);
        }
    }
    assert!(site.origin.is_idle().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_clients_failure_is_not_passed_to_the_waiters() {
    let site = Site::start("cache: true").await;
    let leader = site.send("GET /a", "X-Crash: 1");
    let first = site.origin.next().await;
    let waiter = site.send_waiting(1, "GET /a", "").await.remove(0);
    drop(first);
    assert_eq!(leader.complete().await.status, 502);
    site.origin.next().await.respond(200, FRESH, "ok").await;
    assert_eq!(waiter.complete().await.text(), "ok");
}

#[tokio::test(flavor = "multi_thread")]
async fn response_that_outgrows_max_object_continues_unstored() {
    let site = Site::start("cache: { max_object: 100KiB }").await;
    let clients = site.send_waiting(3, "GET /a", "").await;
    let mut request = site.origin.next().await;
    request.send_head(200, &format!("{FRESH}|Transfer-Encoding: chunked")).await;
    let mut readers = Vec::new();
    for client in clients {
        let mut response = client.head().await;
        readers.push(tokio::spawn(async move { (response.read_to_end().await, response.body) }));
    }
    let chunks = Vec::from_iter((0..30).map(|index| format!("{index:02}").repeat(25_000)));
    for chunk in chunks.iter().chain([&String::new()]) {
        request.send_chunk(chunk).await;
    }
    for reader in readers {
        assert!(reader.await.unwrap() == (true, chunks.concat().into_bytes()));
    }
    let large = site.miss("GET /a", "", (FRESH, &"x".repeat(102_401))).await;
    assert!(large.cache_status().ends_with("detail=too_large"), "{}", large.cache_status());
    wait_until("the memory is free", || async { metric(&site.node, &["cache_bytes"]).await == 0 })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_is_relayed_immediately_and_ends_with_its_client() {
    let site = Site::start("cache: true").await;
    let pending = site.send("GET /events", "");
    let mut request = site.origin.next().await;
    request.send_head(200, "Cache-Control: no-cache|Transfer-Encoding: chunked").await;
    let mut response = pending.head().await;
    request.send_chunk("data: 1\n\n").await;
    assert!(response.read_to(9).await);
    drop(response);
    // The client sends a FIN first, which looks like a half-close until the next write fails.
    request.send_chunks_until_closed("data: 2\n\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnecting_does_not_free_the_permit_of_a_running_fetch() {
    let limit = "routes: [{ match: { path_prefix: / }, connection_limit: { per_client: 1 }, backends: [ORIGIN] }]";
    let site = Site::start(&format!("cache: true, {limit}")).await;
    let impatient = site.send_waiting(1, "GET /a", "").await;
    let request = site.origin.next().await;
    drop(impatient);
    wait_for_waiting_requests(&site.node, 0).await;
    assert_eq!(site.send("GET /b", "").complete().await.status, 429);
    request.respond(200, FRESH, "a").await;
    wait_until("the permit is free", || async {
        site.send("GET /a", "").complete().await.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_body_does_not_block_its_url() {
    let site = Site::start("cache: true").await;
    let first = site.send("GET /a", "");
    let mut stalled = site.origin.next().await;
    stalled.send_head(200, &format!("{FRESH}|Content-Length: 9")).await;
    let _waiting = first.head().await;
    let recovery = async { site.origin.next().await.respond(200, FRESH, "ok").await };
    let is_new = || async { site.send("GET /a", "").head().await.header("content-length") == "2" };
    tokio::join!(recovery, wait_until("another fetch has started", is_new));
}

/// Responds to one request, which must serve all `clients`.
async fn assert_one_fetch_serves(site: &Site, clients: Vec<Pending>) {
    site.origin.next().await.respond(200, "Cache-Control: public, max-age=600", "shared").await;
    for client in clients {
        assert_eq!(client.complete().await.text(), "shared");
    }
    assert!(site.origin.is_idle().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn private_response_does_not_end_coalescing_for_other_clients() {
    let site = Site::start("cache: true").await;
    for (request, users, others) in [
        ("GET /a", &["Cookie: id=1", "Cookie: id=2"][..], ""),
        ("GET /b", &["Cookie: id=1", "Cookie: id=1"], "Cookie: analytics=1"),
        ("GET /c", &["X-Token: 1", "X-Token: 2"], ""),
        ("GET /e", &["X-Team: 1", "X-Team: 2"], ""),
        ("GET /d", &["User-Agent: crawler", "User-Agent: monitor"], "User-Agent: browser"),
    ] {
        for user in users {
            site.miss(request, user, ("Cache-Control: private", "mine")).await;
        }
        wait_for_waiting_requests(&site.node, 0).await;
        assert_one_fetch_serves(&site, site.send_waiting(3, request, others).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_waiters_of_a_personal_response_share_the_next_fetch() {
    let site = Site::start("cache: true").await;
    let _user = site.send_waiting(1, "GET /a", "Cookie: id=1").await;
    let personal = site.origin.next().await;
    let anonymous = site.send_waiting(3, "GET /a", "").await;
    personal.respond(200, "Cache-Control: private", "mine").await;
    assert_one_fetch_serves(&site, anonymous).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn body_that_outlasts_its_lifetime_is_followed_by_one_fetch() {
    let site = Site::start("cache: true").await;
    let first = site.send("GET /a", "");
    let mut slow = site.origin.next().await;
    slow.send_head(200, "Cache-Control: max-age=1|Content-Length: 9").await;
    let _reading = first.head().await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_one_fetch_serves(&site, site.send_waiting(3, "GET /a", "").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn url_that_is_private_for_many_kinds_of_client_is_not_coalesced() {
    let site = Site::start("cache: true").await;
    for agent in 0..16 {
        site.miss("GET /a", &format!("User-Agent: {agent}"), ("Cache-Control: private", "")).await;
    }
    let _clients = [(); 2].map(|()| site.send("GET /a", "User-Agent: browser"));
    let _concurrent = [site.origin.next().await, site.origin.next().await];
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_fetches_for_itself_after_wait_timeout() {
    let site = Site::start("cache: { wait_timeout: 10ms }").await;
    let leader = site.send("GET /a", "");
    let stalled = site.origin.next().await;
    assert_eq!(site.miss("GET /a", "", (FRESH, "second")).await.text(), "second");
    stalled.respond(200, FRESH, "first").await;
    assert_eq!(leader.complete().await.text(), "first");
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_that_exceeds_wait_timeout_gets_no_further_waiters() {
    let site = Site::start("cache: { wait_timeout: 10ms }").await;
    let leader = site.send("GET /a", "");
    let mut stalled = site.origin.next().await;
    let _timed_out = (site.send("GET /a", ""), site.origin.next().await);
    stalled.send_head(200, &format!("{FRESH}|Content-Length: 5")).await;
    let _incomplete = leader.head().await;
    assert_eq!(site.miss("GET /a", "", (FRESH, "later")).await.text(), "later");
}

crate::support::http3_gateway::also_over_http3!(
    response_that_outgrows_max_object_continues_unstored,
    event_stream_is_relayed_immediately_and_ends_with_its_client,
);
