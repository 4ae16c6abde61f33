//! Requests queued by a backend's or a route's concurrency limit.

use std::num::NonZeroU32;
use std::time::Duration;

use tidegate::proxy::http_plan::{Group, HttpOptions, RouteAction, RouteMatch, RoutePlan};
use tidegate::traffic::{CapQueuePlan, CapsPlan};
use tidegate::upstream::QueuePlan;

use super::limits::fixed;
use super::*;
use crate::support::until;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const LONG: Duration = Duration::from_secs(60);

/// A concurrency limit of one with a queue of two, on the backend or on its route.
fn one_at_once(backend: SocketAddr, of_route: bool, timeout: Duration) -> RulePlan {
    let mut plan = http_plan(&[backend]);
    // Each request uses a new backend connection, regardless of its worker.
    let options = HttpOptions { reuse_backends: false, ..HttpOptions::default() };
    plan.http.as_mut().unwrap().options = options.clone();
    let one = NonZeroU32::new(1);
    if of_route {
        let pool = std::mem::replace(&mut plan.pool, tidegate::upstream::PoolPlan::new("web"));
        plan.http.as_mut().unwrap().routes.push(RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![Group { weight: 1, pool }]),
            caps: CapsPlan { total: one, ..CapsPlan::default() },
            queue: CapQueuePlan { size: 2, timeout },
            options,
            ..fixed()
        });
    } else {
        (plan.pool.connection_limit, plan.pool.queue) = (one, QueuePlan { size: 2, timeout });
    }
    plan
}

pub(super) fn waiting(proxy: &Proxy) -> u32 {
    let snapshot = proxy.snapshot.current();
    let http = snapshot.rules[0].http.as_ref().unwrap();
    let of_route = http.routes().filter_map(|route| route.parts.caps.as_ref());
    of_route.map(|caps| caps.waiting()).sum::<u32>() + snapshot.rules[0].pool.snapshot().queued
}

/// The next request at the backend.
async fn asked(backend: &Played) -> Client {
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream
}

/// Sends a request that joins the end of the queue.
async fn waits(proxy: &Proxy) -> Client {
    let before = waiting(proxy);
    let mut client = Client::of(proxy).await;
    client.send(GET).await;
    until("it waits", || waiting(proxy) == before + 1).await;
    client
}

#[tokio::test]
async fn requests_wait_in_order_and_beyond_the_queue_they_learn_when_to_come_again() {
    for of_route in [false, true] {
        let backend = Played::new().await;
        let proxy = Proxy::of(one_at_once(backend.address, of_route, LONG)).await;
        let mut first = Client::of(&proxy).await;
        first.send(GET).await;
        let mut upstream = asked(&backend).await;
        let (mut second, mut third) = (waits(&proxy).await, waits(&proxy).await);
        let refused = Client::of(&proxy).await.ask(GET).await;
        assert!(refused.starts_with("HTTP/1.1 503 "), "{refused}");
        assert!(refused.contains("\r\nRetry-After: 1\r\n"), "{refused}");
        assert!(refused.contains("queue_full"), "{refused}");
        for (turn, client) in [&mut first, &mut second, &mut third].into_iter().enumerate() {
            // The next request reaches the backend as soon as this one gets its response.
            upstream.send(&ok(&turn.to_string())).await;
            assert!(client.answer().await.ends_with(&turn.to_string()), "out of turn");
            if turn < 2 {
                upstream = asked(&backend).await;
            }
        }
        assert_eq!(waiting(&proxy), 0);
    }
}

#[tokio::test]
async fn a_client_that_leaves_the_queue_makes_room_and_reaches_no_backend() {
    for of_route in [false, true] {
        let backend = Played::new().await;
        let proxy = Proxy::of(one_at_once(backend.address, of_route, LONG)).await;
        let mut first = Client::of(&proxy).await;
        first.send(GET).await;
        let mut upstream = asked(&backend).await;
        let (leaves, mut stays) = (waits(&proxy).await, waits(&proxy).await);
        // A half-close right after the request would mean that the client still wants the response.
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(leaves);
        until("it has left", || waiting(&proxy) == 1).await;
        let _next = waits(&proxy).await;
        upstream.send(&ok("a")).await;
        first.answer().await;
        asked(&backend).await.send(&ok("b")).await;
        assert!(stays.answer().await.ends_with('b'), "the place went to one who had left");
    }
}

#[tokio::test]
async fn who_has_waited_long_enough_is_refused() {
    for of_route in [false, true] {
        let backend = Played::new().await;
        let wait = Duration::from_millis(50);
        let proxy = Proxy::of(one_at_once(backend.address, of_route, wait)).await;
        let mut first = Client::of(&proxy).await;
        first.send(GET).await;
        let _under_way = asked(&backend).await;
        let refused = Client::of(&proxy).await.ask(GET).await;
        assert!(refused.starts_with("HTTP/1.1 503 "), "{refused}");
        assert!(refused.contains("queue_timeout") && refused.contains("\r\nRetry-After: "));
        assert_eq!(waiting(&proxy), 0);
    }
}

/// Streams, uploads and long polls count as in flight until they finish.
#[tokio::test]
async fn whatever_is_under_way_holds_its_place_until_its_end() {
    let stream = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf";
    let upload = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nhalf";
    for of_route in [false, true] {
        for (what, request, begun) in
            [("a stream", GET, stream), ("an upload", upload, ""), ("a long poll", GET, "")]
        {
            let backend = Played::new().await;
            let proxy = Proxy::of(one_at_once(backend.address, of_route, LONG)).await;
            let mut first = Client::of(&proxy).await;
            first.send(request).await;
            let mut upstream = asked(&backend).await;
            upstream.send(begun).await;
            let mut second = waits(&proxy).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(waiting(&proxy), 1, "{what}: the next one passed it");
            match what {
                "a stream" => upstream.send("done").await,
                "an upload" => {
                    first.send("done").await;
                    upstream.until("halfdone").await;
                    upstream.send(&ok("")).await;
                }
                _ => upstream.send(&ok("")).await,
            }
            first.answer().await;
            asked(&backend).await.send(&ok("next")).await;
            assert!(second.answer().await.ends_with("next"), "{what}");
        }
    }
}

#[tokio::test]
async fn the_end_of_a_whole_request_ends_its_wait() {
    for of_route in [false, true] {
        let backend = Played::new().await;
        let mut plan = one_at_once(backend.address, of_route, LONG);
        let http = plan.http.as_mut().unwrap();
        http.options.request_timeout = Duration::from_millis(100);
        http.routes.iter_mut().for_each(|route| route.options = http.options.clone());
        let proxy = Proxy::of(plan).await;
        // An upgraded connection keeps its slot, because it has no end of response.
        let switch = "Connection: upgrade\r\nUpgrade: x\r\n\r\n";
        let mut first = Client::of(&proxy).await;
        first.send(&format!("GET / HTTP/1.1\r\nHost: a\r\n{switch}")).await;
        let mut upstream = asked(&backend).await;
        upstream.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{switch}")).await;
        first.head().await;
        let refused = Client::of(&proxy).await.ask(GET).await;
        assert!(refused.starts_with("HTTP/1.1 504 "), "{refused}");
        assert!(refused.contains("request_timeout"), "{refused}");
        assert_eq!(waiting(&proxy), 0);
    }
}
