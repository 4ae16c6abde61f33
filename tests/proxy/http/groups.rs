//! Traffic splitting across backend groups.

use std::time::{Duration, Instant};

use tidegate::health::CheckPlan;
use tidegate::http::retry::RetryPlan;
use tidegate::proxy::http_plan::{Group, HttpOptions, RouteAction, RouteMatch, RoutePlan};
use tidegate::upstream::PoolPlan;

use super::*;

pub(super) fn route(groups: &[(u32, SocketAddr)]) -> RoutePlan {
    let group = |(place, (weight, backend)): (usize, &(u32, SocketAddr))| {
        let rule = format!("web/app#{}", place + 1).as_str().into();
        let check = CheckPlan { interval: Duration::from_millis(10), ..CheckPlan::default() };
        Group { weight: *weight, pool: PoolPlan { rule, check, ..plan(&[*backend]).pool } }
    };
    RoutePlan {
        name: "app".to_owned(),
        matches: RouteMatch::default(),
        action: RouteAction::Forward(groups.iter().enumerate().map(group).collect()),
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
        options: HttpOptions::default(),
    }
}

#[tokio::test]
async fn the_share_of_a_group_that_is_down_goes_to_the_others() {
    let closed = Played::new().await.address;
    let (a, b) = (Backend::answering(|_| ok("a")).await, Backend::answering(|_| ok("b")).await);
    let mut plan = http_plan(&[]);
    let groups = [(80, closed), (10, a.address), (10, b.address)];
    plan.http.as_mut().unwrap().routes = vec![route(&groups)];
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let (mut answered, mut seen) = (0, [0, 0]);
    let until = Instant::now() + SOON;
    // The other groups have 20% of the weight, so 40 consecutive successes are not chance.
    while answered < 40 {
        assert!(Instant::now() < until, "only {answered} in a row");
        let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        answered = if answer.starts_with("HTTP/1.1 200") { answered + 1 } else { 0 };
        seen[usize::from(answer.ends_with('b'))] += 1;
    }
    assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
}

/// No health check detects the unusable group.
#[tokio::test]
async fn a_request_that_one_group_cannot_serve_goes_to_another() {
    let closed = Played::new().await.address;
    let failing = Backend::answering(|_| ok("").replacen("200", "503", 1)).await;
    for (useless, retries) in [(closed, None), (failing.address, Some(RetryPlan::default()))] {
        let good = Backend::answering(|_| ok("good")).await;
        let mut route = route(&[(1, useless), (1, good.address)]);
        let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
        groups.iter_mut().for_each(|group| group.pool.check = plan(&[]).pool.check);
        route.options.retries = retries.map(Arc::new);
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes = vec![route];
        let proxy = Proxy::of(plan).await;
        let mut client = Client::of(&proxy).await;
        // Half of the requests try the unusable group first.
        for _ in 0..20 {
            let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(answer.ends_with("good"), "{answer}");
        }
    }
}

#[tokio::test]
async fn when_all_groups_are_down_a_restarted_backend_serves_every_request() {
    let [restarting, dead] = [(); 2].map(|()| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        socket
    });
    let mut route =
        route(&[(1, restarting.local_addr().unwrap()), (9, dead.local_addr().unwrap())]);
    let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
    groups.iter_mut().for_each(|group| group.pool.check.rise = 1_000_000);
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().routes = vec![route];
    let proxy = Proxy::of(plan).await;
    let rule = Arc::clone(&proxy.snapshot.current().rules[0]);
    for pool in rule.http.as_ref().unwrap().routes().flat_map(|route| &route.parts.pools) {
        pool.first_checks().await;
    }
    let request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut client = Client::of(&proxy).await;
    let response = client.ask(request).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    let listener = restarting.listen(64).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, |_| ok("back")));
        }
    });
    for _ in 0..10 {
        assert!(client.ask(request).await.ends_with("back"));
    }
}
