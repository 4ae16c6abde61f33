//! The placeholders of header edits, the request of a health check, and a route's idle timeout.

use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::node::http::raw_http::{header, http_backend, send};
use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

async fn start(backend: &Backend, top_level: &str, keys: &str) -> TestNode {
    let host = unique_host();
    let keys = format!("protocol: http, {keys}").replace("POOL", &backends_yaml(&[backend]));
    TestNode::start(host, &format!("{top_level}\n{}", web_rule(host, &keys))).await
}

fn echo(request: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{request}", request.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn header_edits_expand_headers_the_backend_and_the_trace_id() {
    let backend = http_backend(echo).await;
    let address = backend.address.to_string();
    let tracing = format!("tracing: {{ endpoint: 'http://{address}', sample: 0% }}");
    let keys = "POOL, request_headers: { remove: X-Old, set: \
        { Host: '{backend}', X-New: '{header:x-OLD}', X-None: '{header:X-Missing}' } }, \
        response_headers: { set: { X-From: '{backend}', X-Trace: '{trace_id}', Set-Cookie: 'a={header:X-Old}' } }";
    let node = start(&backend, &tracing, keys).await;
    let response = send(&node, 2, "GET /", &["X-Old: a;b", "X-Old: c", "X-None: forged"]).await;
    let (_, request) = response.split_once("\r\n\r\n").unwrap();
    let sent = ["host", "x-new", "x-old", "x-none"].map(|name| header(request, name));
    assert_eq!(sent, [Some(address.as_str()), Some("a;b, c"), None, None]);
    assert_eq!(header(&response, "x-from"), Some(address.as_str()));
    assert_eq!(header(&response, "set-cookie"), Some("a=a%3Bb, c"));
    assert_eq!(
        header(&response, "x-trace"),
        header(request, "traceparent").unwrap().split('-').nth(1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_host_names_the_backend_of_each_attempt_and_of_the_mirror() {
    for (cache, in_response) in [(false, Some("localhost")), (true, None)] {
        let (sender, mut hosts) = mpsc::channel(4);
        let fail = move |request: &str| {
            _ = sender.try_send(header(request, "host").unwrap().to_owned());
            "HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\n\r\n".to_owned()
        };
        let (failing, mirror) = (http_backend(fail.clone()).await, http_backend(fail).await);
        let named = http_backend(echo).await;
        let keys = format!(
            "backends: [{}, {{ address: 'localhost:{}', backup: true }}], \
             mirror: {{ backends: [{}] }}, cache: {{ enabled: {cache} }}, \
             health_check: {{ type: none }}, retries: {{ on: [503] }}, \
             request_headers: {{ set: {{ Host: '{{backend_host}}:81' }} }}, \
             response_headers: {{ set: {{ X-From: '{{backend_host}}' }} }}",
            failing.address,
            named.address.port(),
            mirror.address
        );
        let node = start(&named, "", &keys).await;
        let response = send(&node, 2, "GET /", &["X-Text: {backend_host}"]).await;
        let (_, request) = response.split_once("\r\n\r\n").unwrap();
        assert_eq!(header(request, "host"), Some("localhost:81"), "{response}");
        assert_eq!(header(request, "x-text"), Some("{backend_host}"));
        assert_eq!(header(&response, "x-from"), in_response);
        // One request is the failed attempt, and the other is the mirror's copy.
        for _ in 0..2 {
            assert_eq!(timeout(TEST_TIMEOUT, hosts.recv()).await.unwrap().unwrap(), "127.0.0.1:81");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn text_from_a_client_is_not_taken_for_backend_host() {
    for cache in [false, true] {
        let (sender, mut requests) = mpsc::channel(2);
        let record = move |request: &str| {
            _ = sender.try_send(request.to_owned());
            echo(request)
        };
        let (backend, mirror) = (http_backend(record.clone()).await, http_backend(record).await);
        let keys = format!(
            "POOL, mirror: {{ backends: [{}] }}, cache: {{ enabled: {cache} }}, \
             health_check: {{ type: none }}, request_headers: {{ \
             set: {{ X-Set: '{{header:X-Add}}{{backend_host}}' }}, \
             add: {{ X-Add: '{{backend_host}}' }} }}",
            mirror.address
        );
        let node = start(&backend, "", &keys).await;
        send(&node, 2, "GET /", &["X-Add: {backend_host} {{backend_host}} {"]).await;
        for _ in [&backend, &mirror] {
            let request = timeout(TEST_TIMEOUT, requests.recv()).await.unwrap().unwrap();
            for line in [
                "X-Add: {backend_host} {{backend_host}} {",
                "X-Add: 127.0.0.1",
                "X-Set: {backend_host} {{backend_host}} {127.0.0.1",
            ] {
                assert!(request.lines().any(|sent| sent == line), "no `{line}` in {request}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_check_sends_its_method_and_headers() {
    let (sender, mut requests) = mpsc::channel(1);
    let backend = http_backend(move |request| {
        _ = sender.try_send(request.to_owned());
        echo("")
    })
    .await;
    let keys = "POOL, health_check: { type: http, method: POST, headers: { X-Key: k, User-Agent: probe } }";
    let _node = start(&backend, "", keys).await;
    let request = timeout(TEST_TIMEOUT, requests.recv()).await.unwrap().unwrap();
    assert!(request.starts_with("POST / "), "{request}");
    let sent = ["x-key", "user-agent", "content-length"].map(|name| header(&request, name));
    assert_eq!(sent, ["k", "probe", "0"].map(Some));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_timeout_of_the_route_ends_a_stalled_response() {
    let backend =
        http_backend(|_| "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart".to_owned()).await;
    let node =
        start(&backend, "", "idle_timeout: 1h, routes: [{ POOL, http: { idle_timeout: 50ms } }]")
            .await;
    send(&node, 2, "GET /", &[]).await;
    let is_counted = async {
        while !node.metrics().await.contains("reason=\"idle_timeout\"} 1") {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, is_counted).await.expect("the session ended for another reason");
}
