//! Rule-level edits to request and response headers.

use tidegate_proxy::plan::http_plan::{HeaderEdits, RouteMatch, RoutePlan};

use super::limits::fixed_route;
use super::*;
use crate::support::wait_until;

fn set_header(name: &str, value: &str) -> HeaderEdits {
    HeaderEdits { set: vec![(name.to_owned(), value.to_owned())], ..HeaderEdits::default() }
}

#[tokio::test]
async fn rule_headers_apply_to_backend_and_local_responses() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    let http = plan.http.as_mut().unwrap();
    http.request_headers = set_header("X-Site", "a");
    http.response_headers = set_header("Strict-Transport-Security", "max-age=9");
    http.strip_prefix = Some("/site".to_owned());
    let proxy = Proxy::start(plan.clone()).await;
    let mut client = Client::connect(&proxy).await;
    let hsts = "\r\nStrict-Transport-Security: max-age=9\r\n";
    let response = client.request("GET /site/b HTTP/1.1\r\nHost: a\r\nX-Site: b\r\n\r\n").await;
    assert!(response.contains(hsts) && response.contains("GET /b HTTP/1.1\r\n"), "{response}");
    assert_eq!(response.matches("X-Site: ").count(), 1, "{response}");
    assert!(response.contains("\r\nX-Site: a\r\n"), "{response}");

    plan.pool.backends.clear();
    proxy.reload(plan).await;
    for (request, status) in
        [("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 404), ("GET / HTTP/1.1\r\n\r\n", 400)]
    {
        let response = client.request(request).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert!(response.contains(hsts), "{response}");
    }
}

/// Requests for all hosts of one route are counted under that route, and unmatched requests under
/// `#none`.
#[tokio::test]
async fn route_with_several_hosts_shares_counters() {
    let mut plan = http_plan(&[]);
    let hosts = ["a.example", "*.b.example"].map(str::to_owned).to_vec();
    let route = RoutePlan { matches: RouteMatch { hosts, ..Default::default() }, ..fixed_route() };
    plan.http.as_mut().unwrap().routes.push(route);
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for (host, status) in [("a.example", 200), ("x.b.example", 200), ("b.example", 404)] {
        let response = client.request(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {response}");
    }
    let snapshot = proxy.snapshot.current();
    let http = snapshot.rules[0].http.as_ref().unwrap();
    // A request is counted after its response is sent.
    wait_until("all requests are counted", || {
        let counts = http.counts().map(|(name, counts)| (name, counts.requests()));
        counts.collect::<Vec<_>>() == [("fixed", 2), ("#none", 1)]
    })
    .await;
}

crate::support::http3_gateway::also_over_http3!(route_with_several_hosts_shares_counters);
