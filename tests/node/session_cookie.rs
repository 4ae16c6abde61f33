//! Sticky sessions that follow an application's own cookie.

use std::collections::BTreeSet;

use crate::cluster::start_cluster;
use crate::raw_http::{header, http_backend, send};
use crate::support::backend::Backend;
use crate::world::{TestNode, backends_yaml, unique_host, web_rule};

const RULE: &str = "protocol: http, sticky: \"cookie:JSESSIONID\"";

/// Backends that report their index and the cookies that they received. `/login` starts a session.
async fn start_backends() -> Vec<Backend> {
    let mut backends = Vec::new();
    for index in 0..3 {
        let respond = move |request: &str| {
            let received = header(request, "Cookie").unwrap_or("none");
            let cookie = match request.strip_prefix("GET /login?") {
                Some(rest) => format!("JSESSIONID=s{}", rest.split(' ').next().unwrap()),
                None => "other=JSESSIONID".to_owned(),
            };
            format!(
                "HTTP/1.1 200 OK\r\nX-Backend: {index}\r\nX-Cookie: {received}\r\n\
                 Set-Cookie: {cookie}; Path=/\r\nContent-Length: 0\r\n\r\n"
            )
        };
        backends.push(http_backend(respond).await);
    }
    backends
}

fn backend_index(response: &str) -> usize {
    header(response, "X-Backend").expect(response).parse().unwrap()
}

/// The `name=value` of the cookie that `response` sets, if its name starts with `prefix`.
fn cookie<'r>(response: &'r str, prefix: &str) -> Option<&'r str> {
    let cookies = response.lines().filter_map(|line| line.strip_prefix("Set-Cookie: "));
    cookies.filter_map(|cookie| cookie.split(';').next()).find(|cookie| cookie.starts_with(prefix))
}

#[tokio::test(flavor = "multi_thread")]
async fn session_stays_on_the_backend_that_created_it_on_every_node() {
    let backends = start_backends().await;
    let all = backends_yaml(&Vec::from_iter(&backends));
    let nodes = start_cluster(2, &format!("{RULE}, {all}")).await;
    assert_eq!(cookie(&send(&nodes[0], 1, "GET /", &[]).await, "tg-"), None);
    for client in 1..=20 {
        let login = send(&nodes[0], client, &format!("GET /login?{client}"), &[]).await;
        let session = cookie(&login, "JSESSIONID").unwrap();
        let cookies = format!("Cookie: {session}; {}", cookie(&login, "tg-").unwrap());
        for node in &nodes {
            let response = send(node, client + 100, "GET /", &[&cookies]).await;
            assert_eq!(backend_index(&response), backend_index(&login));
            assert_eq!(header(&response, "X-Cookie"), Some(session));
            assert_eq!(cookie(&response, "tg-"), None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn session_without_the_sticky_cookie_is_hashed_alike_on_every_node() {
    let backends = start_backends().await;
    let (first, rest) =
        (backends_yaml(&[&backends[0]]), backends_yaml(&[&backends[1], &backends[2]]));
    let routes =
        format!("routes: [{{ groups: [{{ weight: 1, {first} }}, {{ weight: 2, {rest} }}] }}]");
    let nodes = start_cluster(2, &format!("{RULE}, {routes}")).await;
    let mut used = BTreeSet::new();
    for session in 0..40 {
        let cookie = format!("Cookie: a=b; JSESSIONID=s{session}");
        let first = backend_index(&send(&nodes[0], 1, "GET /", &[&cookie]).await);
        assert_eq!(backend_index(&send(&nodes[1], 2, "GET /", &[&cookie]).await), first);
        used.insert(first);
    }
    assert_eq!(used.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn binding_ends_with_the_session_and_moves_when_its_backend_is_removed() {
    let (backends, host) = (start_backends().await, unique_host());
    let config =
        |backends: Vec<&Backend>| web_rule(host, &format!("{RULE}, {}", backends_yaml(&backends)));
    let node = TestNode::start(host, &config(backends.iter().collect())).await;
    let login = send(&node, 1, "GET /login?1", &[]).await;
    let (sticky, original) = (cookie(&login, "tg-").unwrap(), backend_index(&login));
    let mut used = BTreeSet::new();
    for client in 1..=40 {
        used.insert(backend_index(
            &send(&node, client, "GET /", &[&format!("Cookie: {sticky}")]).await,
        ));
    }
    assert!(used.len() > 1, "the sticky cookie must be ignored without a session");

    let others = backends.iter().filter(|backend| backend.address != backends[original].address);
    node.reload(&config(others.collect())).await;
    let moved = send(&node, 1, "GET /", &[&format!("Cookie: JSESSIONID=s1; {sticky}")]).await;
    node.reload(&config(backends.iter().collect())).await;
    let cookies = format!("Cookie: JSESSIONID=s1; {}", cookie(&moved, "tg-").unwrap());
    assert_ne!(backend_index(&moved), original);
    assert_eq!(backend_index(&send(&node, 1, "GET /", &[&cookies]).await), backend_index(&moved));
}
