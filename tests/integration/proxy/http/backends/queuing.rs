//! Requests queued by a backend's or a route's concurrency limit.

use std::num::NonZeroU32;
use std::time::Duration;

use tidegate_limits::{CapQueuePlan, CapsPlan};
use tidegate_proxy::plan::http_plan::{Group, HttpOptions, RouteAction, RouteMatch, RoutePlan};
use tidegate_proxy::upstream::QueuePlan;

use crate::proxy::http::limits::fixed_route;
use crate::proxy::http::*;
use crate::support::wait_until;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const LONG: Duration = Duration::from_secs(60);

/// A concurrency limit of one with a queue of two, on the backend or on its route.
pub(in crate::proxy::http) fn single_slot_plan(
    backend: SocketAddr,
    on_route: bool,
    timeout: Duration,
) -> RuleSpec {
    let mut plan = http_plan(&[backend]);
    // Each request uses a new backend connection, regardless of its worker.
    let options = Arc::new(HttpOptions { reuse_backends: false, ..HttpOptions::default() });
    plan.http.as_mut().unwrap().options = Arc::clone(&options);
    let one = NonZeroU32::new(1);
    if on_route {
        let pool =
            std::mem::replace(&mut plan.pool, tidegate_proxy::upstream::PoolPlan::new("web"));
        plan.http.as_mut().unwrap().routes.push(RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![Group { weight: 1, pool: Arc::new(pool) }]),
            caps: CapsPlan { total: one, ..CapsPlan::default() },
            queue: CapQueuePlan { size: 2, timeout },
            options,
            ..fixed_route()
        });
    } else {
        (plan.pool.connection_limit, plan.pool.queue) = (one, QueuePlan { size: 2, timeout });
    }
    plan
}

/// The number of requests queued by the first rule's route concurrency limits and backend pool.
pub(in crate::proxy::http) fn queue_len(proxy: &Proxy) -> u32 {
    let snapshot = proxy.snapshot.current();
    let http = snapshot.rules[0].http.as_ref().unwrap();
    let route_caps = http.routes().filter_map(|route| route.parts.caps.as_ref());
    route_caps.map(|caps| caps.waiting()).sum::<u32>() + snapshot.rules[0].pool.snapshot().queued
}

/// Accepts the next backend connection and reads its request headers.
async fn accept_request(backend: &ManualBackend) -> Client {
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream
}

/// Sends a request that joins the end of the queue.
async fn enqueue_request(proxy: &Proxy) -> Client {
    let before = queue_len(proxy);
    let mut client = Client::connect(proxy).await;
    client.send(GET).await;
    wait_until("the request is queued", || queue_len(proxy) == before + 1).await;
    client
}

#[tokio::test]
async fn queue_is_fifo_and_overflow_gets_retry_after() {
    for on_route in [false, true] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(single_slot_plan(backend.address, on_route, LONG)).await;
        let mut first = Client::connect(&proxy).await;
        first.send(GET).await;
        let mut upstream = accept_request(&backend).await;
        let (mut second, mut third) =
            (enqueue_request(&proxy).await, enqueue_request(&proxy).await);
        let rejected = Client::connect(&proxy).await.request(GET).await;
        assert!(rejected.starts_with("HTTP/1.1 503 "), "{rejected}");
        assert!(rejected.contains("\r\nRetry-After: 1\r\n"), "{rejected}");
        assert!(rejected.contains("queue_full"), "{rejected}");
        for (position, client) in [&mut first, &mut second, &mut third].into_iter().enumerate() {
            // The next request reaches the backend as soon as this one gets its response.
            upstream.send(&ok(&position.to_string())).await;
            assert!(client.read_response().await.ends_with(&position.to_string()), "out of order");
            if position < 2 {
                upstream = accept_request(&backend).await;
            }
        }
        assert_eq!(queue_len(&proxy), 0);
    }
}

#[tokio::test]
async fn disconnected_client_leaves_queue() {
    for on_route in [false, true] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(single_slot_plan(backend.address, on_route, LONG)).await;
        let mut first = Client::connect(&proxy).await;
        first.send(GET).await;
        let mut upstream = accept_request(&backend).await;
        let (leaving_client, mut staying_client) =
            (enqueue_request(&proxy).await, enqueue_request(&proxy).await);
        // A half-close right after the request would mean that the client still wants the response.
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(leaving_client);
        wait_until("the client has left the queue", || queue_len(&proxy) == 1).await;
        let _next = enqueue_request(&proxy).await;
        upstream.send(&ok("a")).await;
        first.read_response().await;
        accept_request(&backend).await.send(&ok("b")).await;
        assert!(
            staying_client.read_response().await.ends_with('b'),
            "the slot went to a disconnected client"
        );
    }
}

#[tokio::test]
async fn queue_timeout_returns_503() {
    for on_route in [false, true] {
        let backend = ManualBackend::new().await;
        let wait = Duration::from_millis(50);
        let proxy = Proxy::start(single_slot_plan(backend.address, on_route, wait)).await;
        let mut first = Client::connect(&proxy).await;
        first.send(GET).await;
        let _in_flight = accept_request(&backend).await;
        let rejected = Client::connect(&proxy).await.request(GET).await;
        assert!(rejected.starts_with("HTTP/1.1 503 "), "{rejected}");
        assert!(rejected.contains("queue_timeout") && rejected.contains("\r\nRetry-After: "));
        assert_eq!(queue_len(&proxy), 0);
    }
}

/// Streams, uploads and long polls count as in flight until they finish.
#[tokio::test]
async fn in_flight_request_holds_slot_until_it_ends() {
    let stream = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf";
    let upload = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nhalf";
    for on_route in [false, true] {
        for (case, request, partial_response) in
            [("a stream", GET, stream), ("an upload", upload, ""), ("a long poll", GET, "")]
        {
            let backend = ManualBackend::new().await;
            let proxy = Proxy::start(single_slot_plan(backend.address, on_route, LONG)).await;
            let mut first = Client::connect(&proxy).await;
            first.send(request).await;
            let mut upstream = accept_request(&backend).await;
            upstream.send(partial_response).await;
            let mut second = enqueue_request(&proxy).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(queue_len(&proxy), 1, "{case}: the next request was admitted early");
            match case {
                "a stream" => upstream.send("done").await,
                "an upload" => {
                    first.send("done").await;
                    upstream.read_until("halfdone").await;
                    upstream.send(&ok("")).await;
                }
                _ => upstream.send(&ok("")).await,
            }
            first.read_response().await;
            accept_request(&backend).await.send(&ok("next")).await;
            assert!(second.read_response().await.ends_with("next"), "{case}");
        }
    }
}

#[tokio::test]
async fn request_timeout_applies_in_queue() {
    for on_route in [false, true] {
        let backend = ManualBackend::new().await;
        let mut plan = single_slot_plan(backend.address, on_route, LONG);
        let http = plan.http.as_mut().unwrap();
        Arc::make_mut(&mut http.options).request_timeout = Duration::from_millis(100);
        http.routes.iter_mut().for_each(|route| route.options = http.options.clone());
        let proxy = Proxy::start(plan).await;
        // An upgraded connection keeps its slot, because it has no end of response.
        let upgrade_headers = "Connection: upgrade\r\nUpgrade: x\r\n\r\n";
        let mut first = Client::connect(&proxy).await;
        first.send(&format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade_headers}")).await;
        let mut upstream = accept_request(&backend).await;
        upstream.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade_headers}")).await;
        first.read_head().await;
        let rejected = Client::connect(&proxy).await.request(GET).await;
        assert!(rejected.starts_with("HTTP/1.1 504 "), "{rejected}");
        assert!(rejected.contains("request_timeout"), "{rejected}");
        assert_eq!(queue_len(&proxy), 0);
    }
}

crate::support::http3_gateway::also_over_http3!(
    queue_is_fifo_and_overflow_gets_retry_after,
    disconnected_client_leaves_queue,
    queue_timeout_returns_503,
    in_flight_request_holds_slot_until_it_ends,
);
