//! Rate-limited requests and the responses that their clients receive.

use std::time::{Duration, Instant};

use tidegate_limits::Action;
use tidegate_limits::request_limits::{RequestLimit, RequestLimitPlan};
use tidegate_proxy::RouteParts;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteAction, RouteMatch, RoutePlan};

use super::*;
use crate::proxy::limits::set_rate_limit;

/// A route with a fixed response.
pub(super) fn fixed_route() -> RoutePlan {
    RoutePlan {
        name: "fixed".to_owned(),
        matches: RouteMatch {
            paths: vec![PathMatch::Exact("/fixed".to_owned())],
            ..Default::default()
        },
        action: RouteAction::Respond {
            status: 200,
            body: "fixed".to_owned(),
            content_type: "text/plain".to_owned(),
        },
        ..HttpPlan::default().default_route()
    }
}

/// Allows a burst of two requests across all routes, then one request per 10 seconds.
async fn start_rejecting_proxy(backend: SocketAddr, advertise: bool) -> Proxy {
    start_limited_proxy(Action::Reject, backend, advertise).await
}

/// Starts a proxy whose routes share a rate limit with a burst of 2 and one request per 10 s.
/// `action` applies over the limit, and `advertise` adds `RateLimit` headers to admitted responses.
async fn start_limited_proxy(action: Action, backend: SocketAddr, advertise: bool) -> Proxy {
    let mut plan = http_plan(&[backend]);
    plan.http.as_mut().unwrap().routes.push(fixed_route());
    let proxy = Proxy::start(plan).await;
    let mut with_limit = http_plan(&[]);
    set_rate_limit(&mut with_limit, 0.1, 2.0, action);
    let limit = with_limit.rate_limit.unwrap();
    let limit = RequestLimitPlan {
        name: "all".into(),
        limit,
        header: None,
        per_user: false,
        claim: None,
        clients: Default::default(),
        plans: None,
        charge: None,
        advertise_quota: advertise,
        status: 429,
    };
    let limit = Arc::new(RequestLimit::new(limit, (1, 2), Instant::now(), |_| {}));
    let snapshot = proxy.snapshot.current();
    let rule = &snapshot.rules[0];
    let parts =
        |pools| RouteParts { pools, limits: vec![Arc::clone(&limit)], ..Default::default() };
    let plan = rule.plan.http.clone().unwrap();
    let default_route = parts(vec![Arc::clone(&rule.pool)]);
    proxy.replace_routes(plan, default_route, vec![parts(Vec::new())]);
    proxy
}

#[tokio::test]
async fn drop_action_resets_connection() {
    let backend = Backend::echo().await;
    let proxy = start_limited_proxy(Action::Drop, backend.address, false).await;
    let mut client = Client::connect(&proxy).await;
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    for _ in 0..2 {
        assert!(client.request(get).await.starts_with("HTTP/1.1 200 "));
    }
    client.send(get).await;
    let mut response = Vec::new();
    let read = timeout(TEST_TIMEOUT, client.0.read_to_end(&mut response)).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    assert_eq!(response, b"");
}

#[tokio::test]
async fn delayed_request_is_dropped_after_client_reset() {
    let served = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&served);
    let backend = Backend::with_handler(move |_| {
        count.fetch_add(1, Ordering::SeqCst);
        ok("")
    })
    .await;
    let delay = Action::Delay { queue: 8, max: TEST_TIMEOUT };
    let proxy = start_limited_proxy(delay, backend.address, false).await;
    let mut client = Client::connect(&proxy).await;
    let post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
    for _ in 0..2 {
        client.request(post).await;
    }
    client.send(post).await;
    socket2::SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    proxy.wait_for_outcome("client_gone", 1).await;
    assert_eq!(served.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn rate_limited_request_gets_retry_after_and_keeps_connection() {
    let backend = Backend::echo().await;
    let proxy = start_rejecting_proxy(backend.address, false).await;
    let mut client = Client::connect(&proxy).await;
    // Fixed responses also count against the limit.
    let fixed = client.request("GET /fixed HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(fixed.ends_with("\r\n\r\nfixed"), "{fixed}");
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let admitted = client.request(get).await;
    assert!(admitted.starts_with("HTTP/1.1 200 ") && !admitted.contains("RateLimit"), "{admitted}");
    for request in [get, "GET /fixed HTTP/1.1\r\nHost: a\r\n\r\n"] {
        let response = client.request(request).await;
        assert!(response.starts_with("HTTP/1.1 429 "), "{response}");
        assert!(response.contains("\r\nRetry-After: 10\r\n"), "{response}");
        assert!(response.contains("\r\nRateLimit-Policy: \"all\";q=2;w=20\r\n"), "{response}");
        assert!(response.contains("\r\nRateLimit: \"all\";r=0;t=10;"), "{response}");
        assert!(!response.contains("Connection: close"), "{response}");
    }
}

#[tokio::test]
async fn advertised_limit_reports_remaining_quota() {
    let backend = Backend::echo().await;
    let proxy = start_rejecting_proxy(backend.address, true).await;
    let mut client = Client::connect(&proxy).await;
    for (path, remaining) in [("/", 1), ("/fixed", 0)] {
        let response = client.request(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(response.contains("\r\nRateLimit-Policy: \"all\";q=2;w=20\r\n"), "{response}");
        assert!(response.contains(&format!("\r\nRateLimit: \"all\";r={remaining};")), "{response}");
        assert!(!response.contains("Retry-After"), "{response}");
    }
}
