//! Limits that take each request's cost from its response.

mod billing;
mod disconnects;
mod grpc;
mod http2;
mod preflights;

use super::*;
use crate::node::access::jwt::bearer;
use crate::node::cluster::start_three_nodes;
use crate::node::http::raw_http::{self, header, http_backend};

const JSON: &str = "json: usage.total";
const HEADER: &str = "header: X-Cost";
const KEY: &str = "X-Api-Key: k";
const EVENTS_HEAD: &str =
    "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";

/// The keys of a rule that reserves 10 of 1000 tokens for each request.
fn metered_rule(backend: &Backend, charge: &str, more: &str) -> String {
    format!(
        "protocol: http, {}, rate_limit: {{ key: \"header:X-Api-Key\", limit: 1000, window: 30d, \
         headers: true, charge: {{ {charge}, reserve: 10 }} }}{more}",
        backends_yaml(&[backend])
    )
}

fn usage(tokens: u32) -> String {
    format!("{{\"usage\":{{\"total\":{tokens}}}}}")
}

fn response(headers: &str, body: &str) -> String {
    let length = format!("Content-Length: {}", body.len());
    format!("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n{headers}{length}\r\n\r\n{body}")
}

/// An event that is split across two chunks.
fn event(tokens: u32) -> String {
    let text = format!("data: {}\n\n", usage(tokens));
    [&text[..10], &text[10..]].map(|part| format!("{:x}\r\n{part}\r\n", part.len())).concat()
}

fn path(head: &str) -> &str {
    head.split(' ').nth(1).unwrap()
}

async fn used(node: &TestNode) -> u64 {
    key_usage(node, KeyAction::Show, "k", None).await.limits[0].used
}

/// Waits until exactly one request was settled with `result`, and the key has used `tokens`.
async fn wait_for_charge(node: &TestNode, result: &str, tokens: u64) {
    let line = format!("tidegate_limit_charges_total{{rule=\"web\",result=\"{result}\"}} 1\n");
    wait_until(&line, || async { node.metrics().await.contains(&line) }).await;
    wait_until(&format!("{tokens} are used"), || async { used(node).await == tokens }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_charged_logged_and_can_exceed_the_quota() {
    let backend = http_backend(|head| match path(head) {
        "/large" => response("", &(" ".repeat(2 << 20) + &usage(30))),
        "/events" => format!("{EVENTS_HEAD}{}{}0\r\n\r\n", event(1), event(4)),
        "/missing" => response("", ""),
        "/invalid" => response("", r#"{"usage":{"total":-1}}"#),
        _ => response("", &usage(2000)),
    })
    .await;
    let (host, log) = (unique_host(), tempfile::NamedTempFile::new().unwrap());
    let rule = web_rule(host, &metered_rule(&backend, JSON, ""));
    let config = format!("{rule}access_log: {{ output: {} }}\n", log.path().display());
    let node = TestNode::start(host, &config).await;
    for (target, total) in [("/large", 30), ("/events", 34), ("/missing", 44), ("/invalid", 54)] {
        assert_eq!((status(&node, target, KEY).await, used(&node).await), (200, total), "{target}");
    }
    wait_for_charge(&node, "missing", 54).await;
    wait_for_charge(&node, "invalid", 54).await;
    assert_eq!([status(&node, "/", KEY).await, status(&node, "/", KEY).await], [200, 429]);
    assert_eq!(node.get_json::<Value>("/api/v1/limits").await["limits"][0]["charged"], 2054);
    wait_until("the dashboard's data has the charge rate", || async {
        node.get_json::<Value>("/api/v1/overview").await["limits"][0]["charged"].is_number()
    })
    .await;
    wait_until("the charge is logged", || async {
        std::fs::read_to_string(log.path()).unwrap().contains("\"charged\":2000")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_and_trailers_are_charged_and_local_errors_refunded() {
    let chunked = |headers| {
        let body = "1\r\na\r\n0\r\nX-Cost: 20\r\n\r\n";
        format!("HTTP/1.1 200 OK\r\n{headers}Transfer-Encoding: chunked\r\n\r\n{body}")
    };
    let backend = http_backend(move |head| match path(head) {
        "/" => response("X-Cost: 3\r\n", "a"),
        "/trailer" => chunked(""),
        "/estimate" => chunked("X-Cost: 1\r\nTrailer: X-Cost\r\n"),
        _ => "not HTTP\r\n\r\n".to_owned(),
    })
    .await;
    let hidden = ", response_headers: { remove: [X-Cost] }";
    let node = start(&metered_rule(&backend, HEADER, hidden)).await;
    assert!(send(&node, "/", KEY).await.contains(";r=997;"));
    assert!(send(&node, "/trailer", KEY).await.contains(";r=987;"));
    send(&node, "/estimate", KEY).await;
    let error = send(&node, "/broken", KEY).await;
    assert!(error.starts_with("HTTP/1.1 502") && error.contains(";r=957;"), "{error}");
    wait_for_charge(&node, "refunded", 43).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_responses_are_refunded_unless_they_report_a_cost() {
    let backend = http_backend(|head| match &path(head)[1..] {
        "cost" => response("X-Cost: 3\r\n", &usage(3)).replace("200 OK", "500 Error"),
        "filtered" => response("X-Cost: 4\r\n", &usage(4)).replace("200 OK", "400 Error"),
        code => response("", "{}").replace("200 OK", &format!("{code} Error")),
    })
    .await;
    for source in [JSON, HEADER] {
        let node = start(&metered_rule(&backend, source, "")).await;
        for (target, total) in [
            ("/302", 10),
            ("/400", 10),
            ("/404", 10),
            ("/503", 10),
            ("/429", 10),
            ("/cost", 13),
            ("/filtered", 17),
        ] {
            send(&node, target, KEY).await;
            assert_eq!(used(&node).await, total, "{source} {target}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_without_a_cost_pays_for_its_events() {
    let backend = http_backend(|head| {
        let events = |count| "data: {}\n\n: ping\n\n".repeat(count);
        let stream =
            |body: String| response("", &body).replace("application/json", "text/event-stream");
        match path(head) {
            "/short" => stream(events(3)),
            "/long" => stream(events(40)),
            "/lines" => response("", &"{}\n".repeat(20)).replace("/json", "/x-ndjson"),
            "/error" => stream(events(40)).replace("200 OK", "500 Error"),
            _ => stream(format!("{}data: {}\n\n", events(40), usage(2)))
                .replace("200 OK", "200 OK\r\nX-Cost: 2"),
        }
    })
    .await;
    for source in [JSON, HEADER] {
        let node = start(&metered_rule(&backend, source, "")).await;
        for (target, total) in
            [("/short", 10), ("/long", 50), ("/lines", 70), ("/error", 70), ("/reported", 72)]
        {
            send(&node, target, KEY).await;
            assert_eq!(used(&node).await, total, "{source} {target}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_values_of_all_json_paths_are_summed() {
    let backend = http_backend(|head| match path(head) {
        "/first" => response("", r#"{"cost":30}"#),
        "/second" => format!("{EVENTS_HEAD}{}0\r\n\r\n", event(4)),
        "/split" => format!(
            "{EVENTS_HEAD}13\r\ndata: {{\"cost\":25}}\n\n\r\n{}{}0\r\n\r\n",
            event(1),
            event(15)
        ),
        "/invalid" => response("", r#"{"cost":-1,"usage":{"total":2}}"#),
        _ => response("", r#"{"cost":1,"usage":{"total":100}}"#),
    })
    .await;
    let node = start(&metered_rule(&backend, "json: [cost, usage.total]", "")).await;
    for (target, total) in
        [("/first", 30), ("/second", 34), ("/both", 135), ("/split", 175), ("/invalid", 185)]
    {
        assert_eq!((status(&node, target, KEY).await, used(&node).await), (200, total), "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_anthropic_paths_charge_streams_and_json_equally() {
    let guide = tidegate_test_support::pages::read_page("docs/api-quotas.md");
    let advice = guide.split_once("For Anthropic").unwrap().1.lines().next().unwrap();
    let paths: Vec<_> = advice.split('`').skip(1).step_by(2).collect();
    let backend = http_backend(|head| {
        let body = serde_json::json!({ "usage": {
            "input_tokens": 20,
            "cache_creation_input_tokens": 30,
            "cache_read_input_tokens": 40,
            "output_tokens": 5,
        } });
        match path(head) {
            "/json" => response("", &body.to_string()),
            "/start" => response("", &format!("data: {{\"message\":{body}}}\n\n"))
                .replace("application/json", "text/event-stream"),
            _ => response("", &format!("data: {{\"message\":{body}}}\n\ndata: {body}\n\n"))
                .replace("application/json", "text/event-stream"),
        }
    })
    .await;
    let node = start(&metered_rule(&backend, &format!("json: {paths:?}"), "")).await;
    for (target, total) in [("/events", 95), ("/json", 190), ("/start", 285)] {
        assert_eq!((status(&node, target, KEY).await, used(&node).await), (200, total), "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_budget_does_not_charge_for_reading_a_stored_response() {
    let guide = include_str!("../../../../../../docs/api-quotas.md");
    let example = guide.split_once("```yaml").unwrap().1.split_once("```").unwrap().0;
    let backend = http_backend(|_| response("", r#"{"usage":{"total_tokens":70}}"#)).await;
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a".repeat(32)).unwrap();
    let config = example
        .replace("0.0.0.0:8080", &format!("{host}:8001"))
        .replace("10.0.1.1:8081", &backend.address.to_string())
        .replace("\"https://login.example.com/\"", &format!("a\n        secret_file: {secret:?}"));
    let node = TestNode::start(host, &config).await;
    let token = bearer("a", serde_json::json!({}));
    for request in ["POST /v1/responses", "GET /v1/responses/1"] {
        let response = raw_http::send(&node, 1, request, &[token.as_str()]).await;
        assert!(response.contains("total_tokens"), "{response}");
        let usage = key_usage(&node, KeyAction::Show, "alice", None).await;
        assert_eq!(usage.limits.iter().find(|row| row.metered).unwrap().used, 70, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_cannot_hide_the_cost_with_compression_or_a_range() {
    let backend = http_backend(|head| {
        assert!(!head.contains("gzip") && !head.contains("Range"), "{head}");
        assert_eq!(header(head, "Accept-Encoding"), Some("identity"));
        response("", &(" ".repeat(4096) + &usage(30)))
    })
    .await;
    let node = start(&metered_rule(&backend, JSON, ", compression: { enabled: true }")).await;
    assert_eq!(status(&node, "/", &format!("{KEY}\r\nRange: bytes=0-9")).await, 200);
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{KEY}\r\nAccept-Encoding: gzip\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    read_until(&mut client, "Content-Encoding: gzip").await;
    read_until(&mut client, "\r\n0\r\n\r\n").await;
    assert_eq!(used(&node).await, 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_fills_are_charged_and_hits_and_revalidations_refunded() {
    let backend = http_backend(|head| match path(head) {
        "/fresh" => response("Cache-Control: public, max-age=600\r\n", &usage(30)),
        _ if head.contains("\"v\"") => "HTTP/1.1 304 Not Modified\r\nETag: \"v\"\r\n\r\n".into(),
        _ => response("Cache-Control: public, max-age=0\r\nETag: \"v\"\r\n", &usage(5)),
    })
    .await;
    let node = start(&metered_rule(&backend, JSON, ", cache: true")).await;
    for (target, remaining) in [("/fresh", 970), ("/stale", 965)] {
        send(&node, target, KEY).await;
        let response = send(&node, target, KEY).await;
        assert!(response.contains(&format!(";r={remaining};")), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn range_request_does_not_fill_the_cache_for_free() {
    let backend = http_backend(|head| {
        let headers = "Cache-Control: public, max-age=600\r\nETag: \"v\"\r\n";
        match header(head, "Range") {
            Some(_) => {
                response(&format!("{headers}Content-Range: bytes 0-0/2\r\nX-Cost: 1\r\n"), "a")
                    .replace("200 OK", "206 Partial Content")
            }
            None => response(&format!("{headers}X-Cost: 100\r\n"), "ab"),
        }
    })
    .await;
    let node = start(&metered_rule(&backend, HEADER, ", cache: true")).await;
    assert_eq!(status(&node, "/", &format!("{KEY}\r\nRange: bytes=0-0")).await, 206);
    assert_eq!((status(&node, "/", KEY).await, used(&node).await), (200, 101));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_response_that_ends_the_retries_is_charged() {
    let has_failed = std::sync::Arc::new(std::sync::OnceLock::new());
    let backend = http_backend(move |_| match has_failed.set(()) {
        Ok(()) => response("X-Cost: 500\r\n", "").replace("200 OK", "503 Busy"),
        Err(()) => response("X-Cost: 3\r\n", ""),
    })
    .await;
    let node = start(&metered_rule(&backend, HEADER, ", retries: { on: [503] }")).await;
    assert_eq!((status(&node, "/", KEY).await, used(&node).await), (200, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_on_three_nodes_is_the_sum_of_the_costs() {
    let respond =
        |head: &str| format!("{EVENTS_HEAD}{}0\r\n\r\n", event(path(head)[1..].parse().unwrap()));
    let backend = http_backend(respond).await;
    let nodes = start_three_nodes(&metered_rule(&backend, JSON, "")).await;
    for (cost, node) in (0..30).zip(nodes.iter().cycle()) {
        assert_eq!(status(node, &format!("/{cost}"), KEY).await, 200);
    }
    for node in &nodes {
        wait_until("all costs are counted", || async { used(node).await == 435 }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_are_free_in_metered_limits() {
    let service = http_backend(|_| response("", "").replace("200 OK", "401 No")).await;
    let limit = "limit: 20, window: 30d, charge: { header: X-Cost, reserve: 10 }";
    let auth = format!("forward: \"http://{}/\", user_header: X-User", service.address);
    let node = start(&format!(
        "protocol: http, routes: [{{ respond: 200 }}], auth: {{ {auth} }}, \
         rate_limit: [{{ {limit} }}, {{ key: user, {limit} }}]"
    ))
    .await;
    for _ in 0..5 {
        assert_eq!(status(&node, "/", KEY).await, 401);
    }
    let shown = key_usage(&node, KeyAction::Show, "127.0.0.1", None).await;
    assert!(shown.limits.iter().all(|bucket| bucket.by != "failed logins"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unmetered_limit_counts_failed_logins_but_not_auth_service_errors() {
    for (code, expected) in [(401, [401, 429]), (503, [503, 503])] {
        let service =
            http_backend(move |_| response("", "").replace("200 OK", &format!("{code} No"))).await;
        let limit = "limit: 20, window: 30d, charge: { header: X-Cost, reserve: 10 }";
        let auth = format!("forward: \"http://{}/\", user_header: X-User", service.address);
        let node = start(&format!(
            "protocol: http, routes: [{{ respond: 200 }}], auth: {{ {auth} }}, \
             rate_limit: [{{ {limit} }}, {{ key: user, limit: 1, window: 30d }}]"
        ))
        .await;
        assert_eq!([status(&node, "/", KEY).await, status(&node, "/", KEY).await], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_outage_is_refunded_unless_it_follows_a_message() {
    let backend = http_backend(|head| match &path(head)[1..] {
        "trailer" => format!("{EVENTS_HEAD}0\r\ngrpc-status: 14\r\n\r\n"),
        "late" => format!("{EVENTS_HEAD}1\r\na\r\n0\r\ngrpc-status: 8\r\n\r\n"),
        code => response(&format!("grpc-status: {code}\r\n"), ""),
    })
    .await;
    let node = start(&metered_rule(&backend, HEADER, "")).await;
    for (target, total) in
        [("/4", 10), ("/3", 10), ("/14", 10), ("/8", 10), ("/trailer", 10), ("/late", 20)]
    {
        send(&node, target, KEY).await;
        assert_eq!(used(&node).await, total, "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_error_after_the_request_reached_the_backend_costs_the_reservation() {
    static RECEIVED: tokio::sync::Notify = tokio::sync::Notify::const_new();
    async fn never_respond(mut stream: TcpStream) {
        while stream.read_u8().await.is_ok() {
            RECEIVED.notify_one();
        }
    }
    let backend = Backend::start(never_respond).await;
    let node = start(&metered_rule(&backend, HEADER, "")).await;
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: a\r\n{KEY}\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    timeout(TEST_TIMEOUT, RECEIVED.notified()).await.unwrap();
    client.write_all(b"zz\r\n").await.unwrap();
    read_until(&mut client, "HTTP/1.1 400").await;
    drop(client);
    wait_for_charge(&node, "incomplete", 10).await;
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut received = Vec::new();
    while !received.ends_with(end.as_bytes()) {
        received.push(timeout(TEST_TIMEOUT, stream.read_u8()).await.expect(end).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_keeps_exact_usage_and_resets_across_restarts() {
    let backend = http_backend(|_| response("X-Cost: 100000001\r\n", "")).await;
    let dir = tempfile::tempdir().unwrap();
    let rule = metered_rule(&backend, HEADER, "")
        .replace("limit: 1000, window: 30d", "type: fixed_window, limit: 1000000000, window: 30d");
    for (expected, resets) in [(0, false), (100_000_001, true), (0, false)] {
        let host = unique_host();
        let config =
            format!("{}state_dir: {}/state\n", web_rule(host, &rule), dir.path().display());
        let node = TestNode::start(host, &config).await;
        assert_eq!(used(&node).await, expected);
        if resets {
            key_usage(&node, KeyAction::Reset, "k", None).await;
        } else {
            assert_eq!(status(&node, "/", KEY).await, 200);
        }
        node.node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_usage_write_is_a_problem_and_is_counted() {
    let backend = http_backend(|_| response("X-Cost: 5\r\n", "")).await;
    let check = async |is_clustered: bool| {
        let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
        // A directory in place of the temporary file makes every write fail.
        std::fs::create_dir(dir.path().join("usage.bin.new")).unwrap();
        let rule = web_rule(host, &metered_rule(&backend, HEADER, ""));
        let cluster = if is_clustered {
            format!("cluster: {{ bind_addr: '{host}:9090' }}\n")
        } else {
            String::new()
        };
        let config = format!("{rule}{cluster}state_dir: {}\n", dir.path().display());
        let node = TestNode::start(host, &config).await;
        assert_eq!(status(&node, "/", KEY).await, 200);
        wait_until("the failure is reported", || async {
            let status = node.get_json("/api/v1/status").await;
            tidegate_admin::tables::render_status(&status).contains("cannot save rate limit usage")
        })
        .await;
        assert!(!node.metrics().await.contains("tidegate_state_writes_total{result=\"failed\"} 0"));
    };
    tokio::join!(check(false), check(true));
}
