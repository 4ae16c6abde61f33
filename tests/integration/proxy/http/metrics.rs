//! Request metrics and access logging.

use std::path::Path;

use tidegate_net::TcpOptions;
use tidegate_proxy::{AccessLog, AccessLogFormat, AccessLogOutput, AccessLogPlan, RequestCounts};

use super::*;
use crate::support::wait_until;

pub(super) async fn start_with_access_log(
    plan: RuleSpec,
    dir: &Path,
    format: AccessLogFormat,
) -> Proxy {
    let output = AccessLogOutput::File(dir.join("access.log"));
    let log = AccessLog::open(&AccessLogPlan { output, format }).unwrap();
    Proxy::with_options(plan, TcpOptions::default(), Some(log)).await
}

/// Returns the request counts of the default route, which uses the rule-level backends.
fn default_route_counts(proxy: &Proxy) -> RequestCounts {
    let snapshot = proxy.snapshot.current();
    let http = snapshot.rules[0].http.as_ref().unwrap();
    http.routes().last().unwrap().parts.stats.counts()
}

#[tokio::test]
async fn logs_and_counts_each_request_once() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::with_handler(|request| match request.contains("/missing") {
        true => "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned(),
        false => ok("hello"),
    })
    .await;
    let proxy =
        start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Json)
            .await;
    let mut client = Client::connect(&proxy).await;
    let headers = "Host: a.example\r\nUser-Agent: curl\r\nReferer: /from\r\n";
    client.request(&format!("GET /a?b=c HTTP/1.1\r\n{headers}\r\n")).await;
    client
        .request(&format!("POST /missing HTTP/1.1\r\n{headers}Content-Length: 3\r\n\r\nabc"))
        .await;
    client.request("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n").await;
    assert!(client.closes_cleanly().await);
    assert_eq!(default_route_counts(&proxy).by_class, [0, 1, 0, 1, 0]);
    let snapshot = proxy.snapshot.current();
    let by_route = snapshot.rules[0].http.as_ref().unwrap().counts();
    let by_route: Vec<_> = by_route.map(|(route, counts)| (route, counts.by_class)).collect();
    assert_eq!(by_route, [("", [0, 1, 0, 1, 0]), ("#none", [0, 0, 0, 1, 0])]);
    drop(snapshot);
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    let lines: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 3, "{text}");
    let log_fields = |index: usize, names: &[&str]| -> Vec<serde_json::Value> {
        names.iter().map(|name| lines[index][*name].clone()).collect()
    };
    let names = ["method", "host", "path", "status", "reason", "user_agent", "referer"];
    let json = |text: &str| serde_json::from_str::<Vec<serde_json::Value>>(text).unwrap();
    assert_eq!(
        log_fields(0, &names),
        json(r#"["GET", "a.example", "/a?b=c", 200, "ok", "curl", "/from"]"#)
    );
    assert_eq!(
        log_fields(1, &names),
        json(r#"["POST", "a.example", "/missing", 404, "ok", "curl", "/from"]"#)
    );
    assert_eq!(
        log_fields(2, &names),
        json(r#"["GET", "a", "/", 400, "host_repeated", null, null]"#)
    );
    assert_eq!(log_fields(0, &["bytes_up", "bytes_down"]), json("[0, 5]"));
    assert_eq!(log_fields(1, &["bytes_up", "bytes_down"]), json("[3, 0]"));
    assert_eq!(lines[0]["backend"], backend.address.to_string());
    assert_eq!((&lines[0]["rule"], &lines[0]["attempts"]), (&"web".into(), &1.into()));
    assert!(lines.iter().all(|line| line["request_id"].as_str().unwrap().len() >= 16), "{text}");
    assert_ne!(lines[0]["request_id"], lines[1]["request_id"]);
    let first_byte = lines[0]["first_byte_ms"].as_f64().unwrap();
    assert!(0.0 < first_byte && first_byte <= lines[0]["total_ms"].as_f64().unwrap(), "{text}");
}

#[tokio::test]
async fn rejected_request_is_logged_as_far_as_parsed() {
    let (long, large_header) = ("b".repeat(9000), format!("X: {}\r\n", "c".repeat(40_000)));
    for (request, expected) in [
        (format!("GET /{long}\r\n"), r#""method":"GET","host":null,"path":"/bbb"#),
        (format!("GET /{long}? HTTP/1.1\r\nHost: a\r\n\r\n"), r#"bbb?","status":414,"route":null"#),
        (
            format!("GET /a?b HTTP/1.1\r\nHost: a\r\n{large_header}"),
            r#""method":"GET","host":"a","path":"/a?b","status":431,"#,
        ),
        (
            "PUT http://a/b HTTP/1.1\r\nHost: c\r\n\r\n".to_owned(),
            r#""method":"PUT","host":"a","path":"/b","status":400,"#,
        ),
        ("\0\0\0\r\n\r\n".to_owned(), r#""method":null,"host":null,"path":null,"status":400,"#),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let proxy = start_with_access_log(http_plan(&[]), dir.path(), AccessLogFormat::Json).await;
        Client::connect(&proxy).await.request(&request).await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[tokio::test]
async fn abandoned_request_is_logged_as_499() {
    let dir = tempfile::tempdir().unwrap();
    let backend = ManualBackend::new().await;
    let proxy =
        start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Json)
            .await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    drop(client);
    wait_until("the request is counted", || default_route_counts(&proxy).by_class[3] == 1).await;
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(
        text.contains("\"status\":499,") && text.contains("\"reason\":\"client_gone\""),
        "{text}"
    );
}

#[tokio::test]
async fn combined_format_escapes_quotes_and_backslashes() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::with_handler(|_| ok("hello")).await;
    let proxy =
        start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Combined)
            .await;
    let mut client = Client::connect(&proxy).await;
    client.request("GET /\"a HTTP/1.1\r\nHost: a\r\nUser-Agent: x\" \"y\\\r\n\r\n").await;
    client.request("GET /old HTTP/1.0\r\n\r\n").await;
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(text.starts_with("127.0.0.1 - - ["), "{text}");
    let end = r#" "GET /\x22a HTTP/1.1" 200 5 "-" "x\x22 \x22y\x5C""#;
    assert!(text.lines().next().unwrap().ends_with(end), "{text}");
    assert!(
        text.lines().nth(1).unwrap().ends_with(r#" "GET /old HTTP/1.0" 200 5 "-" "-""#),
        "{text}"
    );
}

#[tokio::test]
async fn rule_byte_counters_include_http_bodies() {
    let backend = Backend::with_handler(|_| ok("hello")).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.request("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc").await;
    wait_until("the bytes are counted", || {
        let counts = proxy.counts();
        (counts.bytes_up, counts.bytes_down) == (3, 5)
    })
    .await;
}

#[tokio::test]
async fn special_characters_in_target_are_escaped_in_log() {
    let backend = Backend::echo().await;
    let target = "/\"<>^`{|}?\"<>\\^`{|}";
    for (format, expected) in [
        (AccessLogFormat::Json, r#""path":"/\"<>^`{|}?\"<>\\^`{|}","status":200,"#),
        (AccessLogFormat::Text, r#" path="/\"<>^`{|}?\"<>\\^`{|}" status=200 "#),
        (AccessLogFormat::Combined, r#""GET /\x22<>^`{|}?\x22<>\x5C^`{|} HTTP/1.1" 200 "#),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let proxy = start_with_access_log(http_plan(&[backend.address]), dir.path(), format).await;
        Client::connect(&proxy)
            .await
            .request(&format!("GET {target} HTTP/1.1\r\nHost: a\r\n\r\n"))
            .await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn every_log_format_includes_http_version() {
    let backend = Backend::echo().await;
    for (format, http2_text, http1_text) in [
        (AccessLogFormat::Json, r#""protocol":"HTTP/2.0""#, r#""protocol":"HTTP/1.0""#),
        (AccessLogFormat::Text, "protocol=HTTP/2.0", "protocol=HTTP/1.0"),
        (AccessLogFormat::Combined, r#""GET /a HTTP/2.0" 200 "#, r#""GET /b HTTP/1.0" 200 "#),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let proxy = start_with_access_log(http_plan(&[backend.address]), dir.path(), format).await;
        http2::H2Client::connect(&proxy).await.get("http://a/a").await;
        Client::connect(&proxy).await.request("GET /b HTTP/1.0\r\n\r\n").await;
        proxy.wait_for_outcome("ok", 2).await;
        assert_eq!(default_route_counts(&proxy).by_class, [0, 2, 0, 0, 0]);
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert!(text.contains(http2_text) && text.contains(http1_text), "{text}");
    }
}

#[tokio::test]
async fn aborted_request_logs_bytes_transferred() {
    let dir = tempfile::tempdir().unwrap();
    let backend = ManualBackend::new().await;
    let proxy =
        start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Json)
            .await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc").await;
    let mut upstream = backend.accept().await;
    upstream.read_until("abc").await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n").await;
    client.read_head().await;
    upstream.send("hello").await;
    client.read_until("hello").await;
    wait_until("the transferred bytes are counted", || {
        let counts = proxy.counts();
        (counts.bytes_up, counts.bytes_down) == (3, 5)
    })
    .await;
    proxy.end_drain();
    proxy.wait_for_outcome("shutdown_cut", 1).await;
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(text.contains(r#""reason":"shutdown_cut""#), "{text}");
    assert!(text.contains(r#""bytes_up":3,"bytes_down":5,"#), "{text}");
}

#[tokio::test]
async fn responses_are_counted_per_backend() {
    let healthy = Backend::with_handler(|_| ok("hello")).await;
    let failing = Backend::with_handler(|_| {
        "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n".to_owned()
    })
    .await;
    let proxy = Proxy::start(http_plan(&[healthy.address, failing.address])).await;
    for _ in 0..4 {
        let mut client = Client::connect(&proxy).await;
        client.request("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc").await;
    }
    // A response is counted after it has been sent to the client.
    wait_until("each backend has two responses in its own class", || {
        let backends = proxy.snapshot.current().rules[0].pool.snapshot().backends;
        let counts = backends.iter().map(|backend| &backend.requests);
        let found: Vec<_> = counts.map(|counts| (counts.by_class, counts.errors())).collect();
        found == [([0, 2, 0, 0, 0], 0), ([0, 0, 0, 0, 2], 2)]
    })
    .await;
}

/// Operators search the log for the reasons that they see in the metrics.
#[tokio::test]
async fn truncated_response_has_same_reason_in_log_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::with_handler(|_| {
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 9\r\n\r\nhalf".to_owned()
    })
    .await;
    let proxy =
        start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Json)
            .await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(client.read_to_close().await.ends_with("half"));
    drop(client);
    proxy.wait_for_outcome("answer_truncated", 1).await;
    drop(proxy);
    let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    assert!(text.contains(r#""reason":"answer_truncated","side":"upstream""#), "{text}");
}

/// Byte counts must exclude chunk framing, which some clients never receive.
#[tokio::test]
async fn byte_counts_exclude_framing() {
    let chunked =
        "Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3;a=b\r\nllo\r\n0\r\nX-Sum: 1\r\n\r\n";
    for framed in [chunked, "Content-Length: 5\r\n\r\nhello", "Connection: close\r\n\r\nhello"] {
        let backend = Backend::with_handler(move |_| format!("HTTP/1.1 200 OK\r\n{framed}")).await;
        let dir = tempfile::tempdir().unwrap();
        let proxy =
            start_with_access_log(http_plan(&[backend.address]), dir.path(), AccessLogFormat::Json)
                .await;
        http2::H2Client::connect(&proxy).await.get("http://a/").await;
        for version in ["1.0", "1.1"] {
            let mut client = Client::connect(&proxy).await;
            let head = format!("POST / HTTP/{version}\r\nHost: a\r\nConnection: close\r\n");
            let body = match version {
                "1.0" => "Content-Length: 3\r\n\r\nabc",
                _ => "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
            };
            client.send(&(head + body)).await;
            client.read_to_close().await;
        }
        proxy.wait_for_outcome("ok", 3).await;
        assert_eq!((proxy.counts().bytes_up, proxy.counts().bytes_down), (6, 15), "{framed}");
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert_eq!(text.matches(r#""bytes_down":5,"#).count(), 3, "{text}");
        assert_eq!(text.matches(r#""bytes_up":3,"#).count(), 2, "{text}");
    }
}
