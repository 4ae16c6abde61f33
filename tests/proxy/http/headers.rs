//! Rule-level edits to request and response headers.

use tidegate::proxy::http_plan::{HeaderEdits, RouteMatch, RoutePlan};

use super::limits::fixed;
use super::*;
use crate::support::until;

fn set(name: &str, value: &str) -> HeaderEdits {
    HeaderEdits { set: vec![(name.to_owned(), value.to_owned())], ..HeaderEdits::default() }
}

#[tokio::test]
async fn headers_of_a_rule_are_on_every_answer_whoever_gives_it() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    let http = plan.http.as_mut().unwrap();
    http.request_headers = set("X-Site", "a");
    http.response_headers = set("Strict-Transport-Security", "max-age=9");
    http.strip_prefix = Some("/site".to_owned());
    let proxy = Proxy::of(plan.clone()).await;
    let mut client = Client::of(&proxy).await;
    let hsts = "\r\nStrict-Transport-Security: max-age=9\r\n";
    let answer = client.ask("GET /site/b HTTP/1.1\r\nHost: a\r\nX-Site: b\r\n\r\n").await;
    assert!(answer.contains(hsts) && answer.contains("GET /b HTTP/1.1\r\n"), "{answer}");
    assert_eq!(answer.matches("X-Site: ").count(), 1, "{answer}");
    assert!(answer.contains("\r\nX-Site: a\r\n"), "{answer}");

    plan.pool.backends.clear();
    proxy.reload(plan).await;
    for (request, status) in
        [("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 404), ("GET / HTTP/1.1\r\n\r\n", 400)]
    {
        let answer = client.ask(request).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        assert!(answer.contains(hsts), "{answer}");
    }
}

#[tokio::test]
async fn one_route_serves_several_hosts_and_counts_them_together() {
    let mut plan = http_plan(&[]);
    let hosts = ["a.example", "*.b.example"].map(str::to_owned).to_vec();
    let route = RoutePlan { matches: RouteMatch { hosts, ..Default::default() }, ..fixed() };
    plan.http.as_mut().unwrap().routes.push(route);
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for (host, status) in [("a.example", 200), ("x.b.example", 200), ("b.example", 404)] {
        let answer = client.ask(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {answer}");
    }
    let snapshot = proxy.snapshot.current();
    let http = snapshot.rules[0].http.as_ref().unwrap();
    // A request is counted after its response is sent.
    until("each is counted", || {
        let counts = http.counts().map(|(name, counts)| (name, counts.requests()));
        counts.collect::<Vec<_>>() == [("fixed", 2), ("#none", 1)]
    })
    .await;
}
