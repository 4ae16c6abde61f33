//! `tidegate explain`, and the state that a running node adds to it.

mod agreement;
mod missing_files;
mod offline;

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::explain::{ExplainRequest, RequestExplanation};
use tidegate_admin::api_types::UrlState;
use tidegate_admin::operations::Explain;

use crate::node::access::jwt::bearer;
use crate::node::cluster::start_three_nodes;
use crate::node::http::raw_http::{header, http_backend, send, send_text, status};
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

/// A backend that returns its `name` in `X-Backend`, and the request's lines in `X-Head`.
async fn named_backend(name: &'static str) -> Backend {
    http_backend(move |head| {
        let head = head.trim_end().replace("\r\n", "|");
        format!(
            "HTTP/1.1 200 OK\r\nX-Backend: {name}\r\nX-Head: {head}\r\n\
             Cache-Control: max-age=600\r\nContent-Length: 0\r\n\r\n"
        )
    })
    .await
}

fn admin(node: &TestNode) -> Client {
    Client::new(node.address(9900).to_string().parse().unwrap(), None)
}

async fn explain(node: &TestNode, request: &ExplainRequest) -> RequestExplanation {
    admin(node).call_with::<Explain>("", request).await.unwrap().1
}

/// Explains `GET /` from 127.0.0.9.
async fn explain_get(node: &TestNode, headers: &[&str]) -> RequestExplanation {
    let request = json!({ "url": "localhost", "client": "127.0.0.9", "headers": headers });
    explain(node, &serde_json::from_value(request).unwrap()).await
}

async fn start(keys: &str, backends: &[&Backend]) -> TestNode {
    let (host, backends) = (unique_host(), backends_yaml(backends));
    let keys = format!("protocol: http, health_check: {{ type: none }}, {backends}, {keys}");
    TestNode::start(host, &web_rule(host, &keys)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_cookies_drains_and_bans_apply() {
    let backend = named_backend("0").await;
    let node = start("sticky: { by: cookie }", &[&backend]).await;
    let response = send(&node, 9, "GET /", &[]).await;
    let cookie = header(&response, "Set-Cookie").unwrap().split(';').next().unwrap();
    let reason = async || explain_get(&node, &[]).await.explanation.reason;

    let drain = json!({ "backend": backend.address });
    admin(&node).run_command(CommandKind::Drain, &drain).await.unwrap();
    wait_until("the drain applies", || async { reason().await == "no_backend" }).await;
    let groups = explain_get(&node, &[&format!("Cookie: {cookie}")]).await.explanation.groups;
    assert_eq!(groups[0].selected, Some(backend.address.to_string()));
    assert_eq!(groups[0].backends[0].state.as_deref(), Some("drain"));

    admin(&node).run_command(CommandKind::Ban, &json!({ "client": "127.0.0.9" })).await.unwrap();
    wait_until("the ban applies", || async { reason().await == "banned" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_state_is_included() {
    let backend = named_backend("0").await;
    let node = start("cache: true", &[&backend]).await;
    let state = async || explain_get(&node, &[]).await.cache.unwrap().state;
    assert_eq!(state().await, UrlState::Absent);
    send(&node, 9, "GET /", &[]).await;
    wait_until("the response is stored", || async { state().await == UrlState::Stored }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_responses_decide_the_verdict() {
    let backend = named_backend("0").await;
    let node = start("cache: true", &[&backend]).await;
    let request = |headers: &[&str]| {
        let url = "http://a.test";
        serde_json::from_value::<ExplainRequest>(json!({ "url": url, "headers": headers })).unwrap()
    };
    let plain = request(&["Connection: close"]);
    let only_cached = request(&["Connection: close", "Cache-Control: only-if-cached"]);
    let with_cookie =
        request(&["Connection: close", "Cache-Control: only-if-cached", "Cookie: a=1"]);
    let bypassing = request(&["Connection: close", "If-Match: *"]);
    let predict = async |request| json!(explain(&node, request).await);
    let real_status = async |request: &ExplainRequest| {
        status(&send_text(&node, 9, &request.parse().unwrap().1.head).await)
    };
    assert_eq!(predict(&only_cached).await["status"], 504);
    assert_eq!(real_status(&only_cached).await, 504);
    assert_eq!(real_status(&plain).await, 200);
    wait_until("it is stored", || async { real_status(&only_cached).await == 200 }).await;
    assert_eq!(predict(&with_cookie).await["status"], 504);
    assert_eq!(real_status(&with_cookie).await, 504);

    let drain = json!({ "backend": backend.address });
    admin(&node).run_command(CommandKind::Drain, &drain).await.unwrap();
    wait_until("the drain applies", || async { real_status(&bypassing).await == 503 }).await;
    assert_eq!(predict(&bypassing).await["status"], 503);
    for request in [&plain, &only_cached] {
        assert_eq!(predict(request).await["action"], "cache");
        assert_eq!(real_status(request).await, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cost_above_the_burst_of_an_override_is_rejected() {
    let keys = "routes: [{ match: { path: / }, cost: 5, respond: 200 }], \
        rate_limit: { key: 'header:X-Key', requests_per_second: 100, burst: 10, action: delay, \
        overrides: { small: { requests_per_second: 100, burst: 2 } } }";
    let node = start(keys, &[&named_backend("0").await]).await;
    for (key, expected) in [("X-Key: small", 429), ("X-Key: other", 200)] {
        assert_eq!(explain_get(&node, &[key]).await.explanation.status, Some(expected));
        assert_eq!(status(&send(&node, 9, "GET /", &[key]).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_verified_and_select_the_quota_of_their_user() {
    let (backend, secret) = (named_backend("0").await, tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&secret, "a".repeat(32)).unwrap();
    let keys = format!(
        "auth: {{ jwt: {{ issuer: a, audience: api, secret_file: {} }} }}, \
         rate_limit: {{ key: user, limit: 1, window: 30d }}",
        secret.path().display()
    );
    let node = start(&keys, &[&backend]).await;
    for (token, expected, key) in [
        (bearer("a", json!({})), 200, Some("user alice")),
        (bearer("a", json!({})), 429, Some("user alice")),
        (bearer("a", json!({ "sub": "bob" })), 200, Some("user bob")),
        (bearer("b", json!({ "iss": "a" })), 401, None),
    ] {
        let predicted = explain_get(&node, &[&token]).await.explanation;
        assert_eq!(predicted.status.unwrap_or(200), expected);
        assert_eq!(predicted.limits[0].key.as_deref(), key);
        assert_eq!(status(&send(&node, 9, "GET /", &[&token]).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remaining_quota_includes_other_nodes_and_is_not_consumed() {
    let keys = "protocol: http, rate_limit: { limit: 50, window: 30d }, routes: [{ respond: 200 }]";
    let nodes = start_three_nodes(keys).await;
    assert_eq!(status(&send(&nodes[0], 9, "GET /", &[]).await), 200);
    for node in nodes.iter().chain(&nodes) {
        wait_until("one token is used", || async {
            explain_get(node, &[]).await.explanation.limits[0].remaining == Some(49)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_is_forwarded_to_backends_that_fail_a_tcp_check() {
    let host = unique_host();
    let backend = tokio::net::UdpSocket::bind((host, 0)).await.unwrap();
    let address = backend.local_addr().unwrap();
    let keys = format!("protocol: udp, backends: ['{address}'], health_check: {{ type: tcp }}");
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    let request = ExplainRequest { url: "udp://a.test".to_owned(), ..ExplainRequest::default() };
    let predict = async || explain(&node, &request).await.explanation;
    wait_until("the backend is down and still selected", || async {
        let predicted = predict().await;
        predicted.reason == "ok" && predicted.notes.concat().contains("all backends are down")
    })
    .await;
    let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(b"ping", node.address(8001)).await.unwrap();
    wait_until("the datagram arrives", || async { backend.try_recv_from(&mut [0; 4]).is_ok() })
        .await;

    admin(&node).run_command(CommandKind::Drain, &json!({ "backend": address })).await.unwrap();
    wait_until("the drain applies", || async { predict().await.reason == "no_backend" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_service_that_is_down_is_noted() {
    let host = unique_host();
    let keys = format!(
        "protocol: http, auth: {{ forward: 'http://{host}:1/' }}, routes: [{{ respond: 200 }}]"
    );
    let node = TestNode::start(host, &web_rule(host, &keys)).await;
    wait_until("the auth service is down", || async {
        assert_eq!(status(&send(&node, 9, "GET /", &[]).await), 503);
        explain_get(&node, &[]).await.explanation.notes.concat().contains("auth service is down")
    })
    .await;
}
