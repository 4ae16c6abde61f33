//! Rate-limited requests and the responses that their clients receive.

use std::time::{Duration, Instant};

use tidegate::proxy::http_plan::{PathMatch, RouteAction, RouteMatch, RoutePlan};
use tidegate::proxy::{HttpRule, RouteParts, Rule, Snapshot};
use tidegate::traffic::request_limits::{RequestLimit, RequestLimitPlan};
use tidegate::traffic::{Access, Action};

use super::*;
use crate::limits::limited;

/// A route with a fixed response.
pub(super) fn fixed() -> RoutePlan {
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
        strip_prefix: None,
        rewrite_prefix: None,
        request_headers: Default::default(),
        response_headers: Default::default(),
        rate_limits: Vec::new(),
        caps: Default::default(),
        queue: Default::default(),
        bandwidth: Default::default(),
        access: Default::default(),
        authorization: None,
        options: Default::default(),
    }
}

/// Allows a burst of two requests across all routes, then one request per 10 seconds.
async fn limited_proxy(backend: SocketAddr, told: bool) -> Proxy {
    limited_by(Action::Reject, backend, told).await
}

async fn limited_by(action: Action, backend: SocketAddr, told: bool) -> Proxy {
    let mut plan = http_plan(&[backend]);
    plan.http.as_mut().unwrap().routes.push(fixed());
    let proxy = Proxy::of(plan).await;
    let mut with_limit = http_plan(&[]);
    limited(&mut with_limit, 0.1, 2.0, action);
    let limit = with_limit.rate_limit.unwrap();
    let limit = RequestLimitPlan { name: "all".into(), limit, header: None, per_user: false, told };
    let limit = Arc::new(RequestLimit::new(limit, (1, 2), Instant::now(), |_| {}));
    let before = proxy.snapshot.current();
    let rule = &before.rules[0];
    let parts =
        |pools| RouteParts { pools, limits: vec![Arc::clone(&limit)], ..Default::default() };
    let plan = rule.plan.http.as_ref().unwrap();
    let own = Some(parts(vec![Arc::clone(&rule.pool)]));
    let rule = Arc::new(Rule {
        plan: rule.plan.clone(),
        pool: Arc::clone(&rule.pool),
        access: Access::new(&rule.plan.access),
        caps: None,
        limiter: None,
        client_pacers: None,
        tls: None,
        authorization: None,
        http: Some(Arc::new(HttpRule::new(plan, own, vec![parts(Vec::new())]).unwrap())),
        stats: Arc::clone(&rule.stats),
    });
    proxy.snapshot.publish(Snapshot::new(vec![rule], before.tcp, None));
    proxy
}

#[tokio::test]
async fn a_limit_that_drops_answers_by_a_reset() {
    let backend = Backend::echo().await;
    let proxy = limited_by(Action::Drop, backend.address, false).await;
    let mut client = Client::of(&proxy).await;
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    for _ in 0..2 {
        assert!(client.ask(get).await.starts_with("HTTP/1.1 200 "));
    }
    client.send(get).await;
    let mut answer = Vec::new();
    let read = timeout(SOON, client.0.read_to_end(&mut answer)).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    assert_eq!(answer, b"");
}

#[tokio::test]
async fn a_request_whose_client_resets_while_a_limit_delays_it_reaches_no_backend() {
    let served = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&served);
    let backend = Backend::answering(move |_| {
        count.fetch_add(1, Ordering::SeqCst);
        ok("")
    })
    .await;
    let delay = Action::Delay { queue: 8, max: SOON };
    let proxy = limited_by(delay, backend.address, false).await;
    let mut client = Client::of(&proxy).await;
    let post = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
    for _ in 0..2 {
        client.ask(post).await;
    }
    client.send(post).await;
    socket2::SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    proxy.has_ended("client_gone", 1).await;
    assert_eq!(served.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_client_over_its_limit_learns_when_to_come_again_and_keeps_its_connection() {
    let backend = Backend::echo().await;
    let proxy = limited_proxy(backend.address, false).await;
    let mut client = Client::of(&proxy).await;
    // Fixed responses also count against the limit.
    let fixed = client.ask("GET /fixed HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(fixed.ends_with("\r\n\r\nfixed"), "{fixed}");
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let passed = client.ask(get).await;
    assert!(passed.starts_with("HTTP/1.1 200 ") && !passed.contains("RateLimit"), "{passed}");
    for request in [get, "GET /fixed HTTP/1.1\r\nHost: a\r\n\r\n"] {
        let answer = client.ask(request).await;
        assert!(answer.starts_with("HTTP/1.1 429 "), "{answer}");
        assert!(answer.contains("\r\nRetry-After: 10\r\n"), "{answer}");
        assert!(answer.contains("\r\nRateLimit-Policy: \"all\";q=2;w=20\r\n"), "{answer}");
        assert!(answer.contains("\r\nRateLimit: \"all\";r=0;t=10;"), "{answer}");
        assert!(!answer.contains("Connection: close"), "{answer}");
    }
}

#[tokio::test]
async fn clients_learn_what_is_left_of_a_limit_that_is_told() {
    let backend = Backend::echo().await;
    let proxy = limited_proxy(backend.address, true).await;
    let mut client = Client::of(&proxy).await;
    for (path, left) in [("/", 1), ("/fixed", 0)] {
        let answer = client.ask(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(answer.contains("\r\nRateLimit-Policy: \"all\";q=2;w=20\r\n"), "{answer}");
        assert!(answer.contains(&format!("\r\nRateLimit: \"all\";r={left};")), "{answer}");
        assert!(!answer.contains("Retry-After"), "{answer}");
    }
}
