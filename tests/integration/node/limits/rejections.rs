//! The status of a rate limit's rejection, and the log entries of shadow limits.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::node::http::raw_http::{header, send, status};
use crate::node::world::{TestNode, is_served, unique_host, web_rule};
use crate::support::backend::Backend;
use crate::support::wait_until;

/// Starts a node whose rule has `keys`, and that logs to `log`.
async fn start(keys: &str, log: &Path) -> TestNode {
    let host = unique_host();
    let log = format!("access_log: {{ output: {} }}\n", log.display());
    TestNode::start(host, &(log + &web_rule(host, keys))).await
}

/// The sorted `shadow_rejected_by` values of `count` log lines. An absent field is empty.
async fn shadow_marks(log: &Path, count: usize) -> Vec<String> {
    let read = || fs::read_to_string(log).unwrap();
    wait_until("all lines are logged", || read().matches('\n').count() == count).await;
    let mark = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        line.get("shadow_rejected_by").map_or("", |mark| mark.as_str().unwrap()).to_owned()
    };
    let mut marks: Vec<_> = read().lines().map(mark).collect();
    marks.sort();
    marks
}

#[tokio::test(flavor = "multi_thread")]
async fn rejection_has_the_status_of_the_exceeded_limit() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let keys = "protocol: http, routes: [{ respond: 204 }], rate_limit: [\
                { limit: 1, window: 1d, status: 403 }, { key: rule, limit: 2, window: 1h }]";
    let node = start(keys, log.path()).await;
    assert_eq!(status(&send(&node, 1, "GET /", &[]).await), 204);
    let rejection = send(&node, 1, "GET /", &[]).await;
    assert_eq!(status(&rejection), 403);
    for name in ["Retry-After", "RateLimit", "RateLimit-Policy"] {
        assert!(header(&rejection, name).is_some(), "{rejection}");
    }
    let call = send(&node, 1, "POST /", &["Content-Type: application/grpc"]).await;
    assert_eq!(header(&call, "grpc-status"), Some("8"), "{call}");
    // A gRPC error has status 200, which would pass an `auth_request`.
    assert_eq!(status(&send(&node, 1, "GET /", &["Content-Type: application/grpc"]).await), 403);
    assert_eq!(status(&send(&node, 2, "GET /", &[]).await), 204);
    assert_eq!(status(&send(&node, 3, "GET /", &[]).await), 429);
}

#[test]
fn status_must_be_an_http_error() {
    for (keys, status, expected) in [("protocol: http,", 200, "400"), ("", 403, "TCP rule")] {
        let limit = format!("rate_limit: {{ requests_per_second: 1, status: {status} }}");
        let text = web_rule(unique_host(), &format!("{keys} backends: [\"b:1\"], {limit}"));
        let errors = tidegate_config::parse(&text, "lb.yaml", Path::new("")).err().unwrap();
        assert!(errors.to_string().contains(expected), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_names_the_shadow_limits_that_a_request_exceeded() {
    let (log, users) =
        (tempfile::NamedTempFile::new().unwrap(), tempfile::NamedTempFile::new().unwrap());
    fs::write(&users, "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    for key in ["client", "user"] {
        let keys = format!(
            "protocol: http, auth: {{ basic: {} }}, rate_limit: {{ limit: 1, window: 1d, shadow: true }}, \
             routes: [{{ name: all, respond: 200, rate_limit: {{ key: {key}, limit: 2, window: 1d, shadow: true }} }}]",
            users.path().display()
        );
        fs::write(&log, "").unwrap();
        let node = start(&keys, log.path()).await;
        for _ in 0..3 {
            let response =
                send(&node, 1, "GET /", &["Authorization: Basic YWxpY2U6c2VjcmV0"]).await;
            assert_eq!(status(&response), 200);
        }
        assert_eq!(shadow_marks(log.path(), 3).await, ["", "web", "web,web/all"], "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_marks_tcp_connections_over_a_shadow_limit() {
    let (log, backend) = (tempfile::NamedTempFile::new().unwrap(), Backend::echo().await);
    let limit = "rate_limit: { limit: 1, window: 1d, shadow: true }";
    let node = start(&format!("backends: [\"{}\"], {limit}", backend.address), log.path()).await;
    for _ in 0..2 {
        assert!(is_served(node.address(8001)).await);
    }
    assert_eq!(shadow_marks(log.path(), 2).await, ["", "web"]);
}
