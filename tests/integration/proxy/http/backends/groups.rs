//! Traffic splitting across backend groups.

use std::time::{Duration, Instant};

use tidegate_base::health::CheckPlan;
use tidegate_http::retry::RetryPlan;
use tidegate_proxy::plan::http_plan::{Group, RouteAction, RoutePlan};
use tidegate_proxy::upstream::PoolPlan;

use crate::proxy::http::*;

/// Returns a route with one group for each pair of weight and backend.
pub(super) fn split_route(groups: &[(u32, SocketAddr)]) -> RoutePlan {
    let group = |(index, (weight, backend)): (usize, &(u32, SocketAddr))| {
        let rule = format!("web/app#{}", index + 1).as_str().into();
        let check = CheckPlan { interval: Duration::from_millis(10), ..CheckPlan::default() };
        Group {
            weight: *weight,
            pool: Arc::new(PoolPlan { rule, check, ..plan(&[*backend]).pool }),
        }
    };
    RoutePlan {
        name: "app".to_owned(),
        action: RouteAction::Forward(groups.iter().enumerate().map(group).collect()),
        ..HttpPlan::default().default_route()
    }
}

#[tokio::test]
async fn unhealthy_group_share_goes_to_other_groups() {
    let closed = ManualBackend::new().await.address;
    let (a, b) =
        (Backend::with_handler(|_| ok("a")).await, Backend::with_handler(|_| ok("b")).await);
    let mut plan = http_plan(&[]);
    let groups = [(80, closed), (10, a.address), (10, b.address)];
    plan.http.as_mut().unwrap().routes = vec![split_route(&groups)];
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let (mut successes, mut hits) = (0, [0, 0]);
    let deadline = Instant::now() + TEST_TIMEOUT;
    // The other groups have 20% of the weight, so 40 consecutive successes are not chance.
    while successes < 40 {
        assert!(Instant::now() < deadline, "only {successes} in a row");
        let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        successes = if response.starts_with("HTTP/1.1 200") { successes + 1 } else { 0 };
        hits[usize::from(response.ends_with('b'))] += 1;
    }
    assert!(hits.iter().all(|count| *count > 0), "{hits:?}");
}

/// One backend group refuses connections or returns 503, and no health check detects it. Every
/// request must succeed through the other group.
#[tokio::test]
async fn failed_request_is_retried_in_another_group() {
    let closed = ManualBackend::new().await.address;
    let failing = Backend::with_handler(|_| ok("").replacen("200", "503", 1)).await;
    for (unusable, retries) in [(closed, None), (failing.address, Some(RetryPlan::default()))] {
        let healthy = Backend::with_handler(|_| ok("good")).await;
        let mut route = split_route(&[(1, unusable), (1, healthy.address)]);
        let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
        groups
            .iter_mut()
            .for_each(|group| Arc::make_mut(&mut group.pool).check = plan(&[]).pool.check);
        Arc::make_mut(&mut route.options).retries = retries.map(Arc::new);
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes = vec![route];
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        // Half of the requests try the unusable group first.
        for _ in 0..20 {
            let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(response.ends_with("good"), "{response}");
        }
    }
}

/// Health checks mark both backend groups as down, and never mark them up. Once one backend
/// listens again, it must serve every request despite its low weight.
#[tokio::test]
async fn restarted_backend_serves_all_requests_when_all_groups_are_down() {
    let [restarting, dead] = [(); 2].map(|()| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        socket
    });
    let mut route =
        split_route(&[(1, restarting.local_addr().unwrap()), (9, dead.local_addr().unwrap())]);
    let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
    groups.iter_mut().for_each(|group| Arc::make_mut(&mut group.pool).check.rise = 1_000_000);
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().routes = vec![route];
    let proxy = Proxy::start(plan).await;
    let rule = Arc::clone(&proxy.snapshot.current().rules[0]);
    for pool in rule.http.as_ref().unwrap().routes().flat_map(|route| &route.parts.pools) {
        pool.first_checks().await;
    }
    let request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut client = Client::connect(&proxy).await;
    let response = client.request(request).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    let listener = restarting.listen(64).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, |_| ok("back")));
        }
    });
    for _ in 0..10 {
        assert!(client.request(request).await.ends_with("back"));
    }
}

crate::support::http3_gateway::also_over_http3!(
    failed_request_is_retried_in_another_group,
    unhealthy_group_share_goes_to_other_groups,
    restarted_backend_serves_all_requests_when_all_groups_are_down,
);
