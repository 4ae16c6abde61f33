//! A configuration directory in which each site is a file with `extend`.

use std::fs;

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::operations::Explain;
use tidegate_admin::tables::render_explanation;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::http::raw_http::{header, http_backend, status};
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// A node whose rule `web` has these further `keys`, and no sites.
async fn start(keys: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &web_rule(host, &format!("protocol: http, {keys}"))).await
}

/// Writes a site with `routes`, or removes its file. Then reloads the node's directory.
async fn set_site(node: &TestNode, name: &str, routes: Option<&str>) {
    let file = node.file.with_file_name(name);
    match routes {
        Some(routes) => {
            fs::write(file, format!("rules:\n  - extend: web\n    routes: [{routes}]\n")).unwrap();
        }
        None => fs::remove_file(file).unwrap(),
    }
    assert_eq!(node.node.reload(node.file.parent().unwrap()).await, ReloadOutcome::Applied);
}

fn admin(node: &TestNode) -> Client {
    Client::new(node.address(9900).to_string().parse().unwrap(), None)
}

/// A backend that returns its `name` in `X-Backend`, and allows caching.
async fn named_backend(name: &'static str) -> Backend {
    http_backend(move |_| {
        format!(
            "HTTP/1.1 200 OK\r\nX-Backend: {name}\r\nCache-Control: max-age=600\r\n\
             Content-Length: 0\r\n\r\n"
        )
    })
    .await
}

/// Sends a request on an open connection, and returns the response's headers.
async fn get(stream: &mut TcpStream, host: &str, path: &str, headers: &str) -> String {
    let exchange = async {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(stream.read_u8().await.unwrap()));
        }
        let mut body = vec![0; header(&head, "Content-Length").unwrap().parse().unwrap()];
        stream.read_exact(&mut body).await.unwrap();
        head
    };
    timeout(TEST_TIMEOUT, exchange).await.expect("the request timed out")
}

/// Like [`get`], on a new connection.
async fn get_once(node: &TestNode, host: &str, path: &str) -> String {
    get(&mut TcpStream::connect(node.address(8001)).await.unwrap(), host, path, "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_without_sites_returns_404_and_its_settings_apply_to_a_new_site() {
    let node = start("response_headers: { set: { X-Rule: web } }").await;
    assert_eq!(status(&get_once(&node, "shop.test", "/").await), 404);

    set_site(&node, "shop.yaml", Some("{ match: { host: shop.test }, respond: 200 }")).await;
    let response = get_once(&node, "shop.test", "/").await;
    assert_eq!((status(&response), header(&response, "X-Rule")), (200, Some("web")));
    assert_eq!(status(&get_once(&node, "blog.test", "/").await), 404);

    set_site(&node, "shop.yaml", None).await;
    assert_eq!(status(&get_once(&node, "shop.test", "/").await), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn site_wins_over_a_route_without_a_host_and_explain_names_both_files() {
    let node = start("routes: [{ name: admin, match: { path: /admin }, respond: 403 }]").await;
    let site = "{ match: { host: shop.test }, respond: 200 }";
    set_site(&node, "shop.yaml", Some(site)).await;
    assert_eq!(status(&get_once(&node, "shop.test", "/admin").await), 200);
    assert_eq!(status(&get_once(&node, "blog.test", "/admin").await), 403);

    let url = "http://shop.test/admin".to_owned();
    let request = ExplainRequest { url, ..ExplainRequest::default() };
    let (_, response) = admin(&node).call_with::<Explain>("", &request).await.unwrap();
    let (text, dir) = (render_explanation(&response), node.file.parent().unwrap().display());
    assert!(text.contains(&format!("shop.test ({dir}/shop.yaml:3)")), "{text}");
    assert!(text.contains(&format!("admin ({dir}/lb.yaml:5): ")), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_sites_keep_their_state_when_a_file_is_added_or_removed() {
    let (first, second) = (named_backend("first").await, named_backend("second").await);
    let (backends, node) =
        (backends_yaml(&[&first, &second]), start("health_check: { type: none }").await);
    let limit = "rate_limit: { limit: 1, window: 365d }";
    let routes = format!(
        "{{ match: {{ host: shop.test }}, sticky: cookie, {backends} }}, \
         {{ match: {{ host: shop.test, path: /cached }}, cache: true, {backends} }}, \
         {{ match: {{ host: shop.test, path: /limited }}, respond: 200, {limit} }}"
    );
    set_site(&node, "shop.yaml", Some(&routes)).await;
    let mut open = TcpStream::connect(node.address(8001)).await.unwrap();
    assert_eq!(status(&get(&mut open, "shop.test", "/limited", "").await), 200);
    let cached = get(&mut open, "shop.test", "/cached", "").await;
    assert_eq!(header(&cached, "Age"), None, "{cached}");

    // Only the cookie can reach the drained backend.
    let response = get(&mut open, "shop.test", "/", "").await;
    let cookie = header(&response, "Set-Cookie").unwrap().split(';').next().unwrap();
    let cookie = format!("Cookie: {cookie}\r\n");
    let drained = header(&response, "X-Backend");
    let address = if drained == Some("first") { first.address } else { second.address };
    let drain = json!({ "rule": "web/shop.test", "backend": address });
    admin(&node).run_command(CommandKind::Drain, &drain).await.unwrap();
    let avoids_drained = async || {
        let responses =
            [get_once(&node, "shop.test", "/").await, get_once(&node, "shop.test", "/").await];
        responses.iter().all(|response| header(response, "X-Backend") != drained)
    };
    wait_until("the drain applies", &avoids_drained).await;

    // Both the file and its host sort before the shop's, so the shop's routes move.
    let added = format!("{{ match: {{ host: a.test }}, cache: true, {limit}, {backends} }}");
    for routes in [Some(added.as_str()), None] {
        set_site(&node, "00-a.yaml", routes).await;
        let expected = if routes.is_some() { 200 } else { 404 };
        assert_eq!(status(&get_once(&node, "a.test", "/").await), expected);
        assert_eq!(status(&get_once(&node, "shop.test", "/limited").await), 429);
        assert!(header(&get(&mut open, "shop.test", "/cached", "").await, "Age").is_some());
        assert_eq!(header(&get(&mut open, "shop.test", "/", &cookie).await, "X-Backend"), drained);
        assert!(avoids_drained().await);
    }
    let metrics = node.metrics().await;
    let counts_first_request = |line: &str| {
        line.starts_with("tidegate_requests_total")
            && line.contains("route=\"shop.test-limited\"")
            && line.contains("2xx")
            && line.ends_with(" 1")
    };
    assert!(metrics.lines().any(counts_first_request), "{metrics}");
}
