//! `tidegate cache explain`, its admin API route, and the cache counters of `tidegate rules`.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::node::cluster::start_three_nodes;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

const BODY_LENGTH: usize = 4096;

/// A backend whose headers depend on the path. `/slow` waits for a permit from `gate`, and a
/// revalidation fails.
async fn start_origin(gate: Arc<Semaphore>) -> Backend {
    Backend::start(move |stream| {
        let gate = Arc::clone(&gate);
        async move {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
            let Some(path) = head.split(' ').nth(1) else { return };
            if path == "/slow" {
                gate.acquire().await.unwrap().forget();
            }
            let headers = match path {
                "/page" | "/a/../page" => {
                    "Cache-Control: max-age=3600\r\nVary: Cookie\r\nETag: \"v1\"\r\n\
                     Cache-Tag: news, a\u{202e}b\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT"
                }
                "/private" => "Cache-Control: private",
                "/expired" => "Cache-Control: max-age=60\r\nAge: 600\r\nETag: \"v1\"",
                "/swr" => "Cache-Control: max-age=60, stale-while-revalidate=7200\r\nAge: 600",
                "/sie" => {
                    "Cache-Control: max-age=60, stale-if-error=7200\r\nAge: 600\r\nETag: \"1\""
                }
                _ => "Cache-Control: max-age=3600",
            };
            let status = if head.to_lowercase().contains("if-none-match") { 503 } else { 200 };
            let response = format!(
                "HTTP/1.1 {status} X\r\n{headers}\r\nContent-Type: text/plain\r\n\
                 Content-Length: {BODY_LENGTH}\r\nConnection: close\r\n\r\n{}",
                "a".repeat(BODY_LENGTH)
            );
            let _ = stream.write_all(response.as_bytes()).await;
        }
    })
    .await
}

fn config(host: Ipv4Addr, origin: &Backend, cache: &str) -> String {
    let to = backends_yaml(&[origin]);
    let routes = format!(
        "[{{ name: old, match: {{ host: example.com, path: /old }}, redirect: \"https://example.com/\" }}, \
         {{ name: account, match: {{ host: example.com, path: /account }}, cache: {{ enabled: false }}, {to} }}, \
         {{ name: beta, match: {{ host: example.com, headers: {{ x-beta: \"1\" }} }}, {to} }}, \
         {{ name: site, match: {{ host: example.com }}, {to} }}]"
    );
    let keys = format!("protocol: http, cache: {cache}, compression: {{}}, routes: {routes}");
    web_rule(host, &keys)
        + &format!("  - {{ name: plain, listen: \"{host}:8002\", protocol: http, {to} }}\n")
}

async fn start() -> (TestNode, Backend, Arc<Semaphore>) {
    let (host, gate) = (unique_host(), Arc::new(Semaphore::new(0)));
    let origin = start_origin(Arc::clone(&gate)).await;
    (TestNode::start(host, &config(host, &origin, "true")).await, origin, gate)
}

/// Sends `request` ("METHOD /path") for `example.com`. Each of `headers` ends with CRLF.
async fn send(node: &TestNode, request: &str, headers: &str) {
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    let head =
        format!("{request} HTTP/1.1\r\nHost: example.com\r\n{headers}Connection: close\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    timeout(TEST_TIMEOUT, client.read_to_end(&mut response)).await.unwrap().unwrap();
    assert!(response.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&response));
}

/// The explanation of the rule `web`. `path` may be followed by further parameters.
async fn explain(node: &TestNode, path: &str) -> Value {
    let target = format!("/api/v1/cache/explain?rule=web&url=example.com{path}");
    node.get_json::<Value>(&target).await["rules"][0].take()
}

/// Waits until the explanation of `path` has `expected` at the JSON `pointer`, and returns it.
async fn wait_for(node: &TestNode, path: &str, pointer: &str, expected: impl Into<Value>) -> Value {
    let expected = expected.into();
    wait_until(&format!("{path} has {expected} at {pointer}"), || async {
        explain(node, path).await.pointer(pointer) == Some(&expected)
    })
    .await;
    explain(node, path).await
}

/// Runs `tidegate`, and returns its exit code and its output with single spaces.
async fn run_cli(node: &TestNode, args: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split(' ')).args(["--admin", &node.address(9900).to_string()]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let words: Vec<_> = text.split(' ').filter(|word| !word.is_empty()).collect();
    (output.status.code().unwrap(), words.join(" "))
}

#[track_caller]
fn assert_output((code, text): &(i32, String), expected_code: i32, parts: &[&str]) {
    assert_eq!(*code, expected_code, "{text}");
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explains_why_a_url_is_not_stored() {
    let (node, _origin, _) = start().await;
    send(&node, "GET /private", "").await;
    let private = wait_for(&node, "/private", "/state", "uncacheable").await;
    assert_eq!(private["uncacheable"]["reason"], "private");
    for (url, expected) in [
        ("other.test:8001/", &["rule web: not stored, because no route matches"][..]),
        ("example.com:8001/old", &["route old: not stored, because the route does not forward"]),
        (
            "example.com:8001/account",
            &["route account: not stored, because the route has no cache"],
        ),
        ("example.com:8001/new", &["route site: not stored; it has not been requested"]),
        ("example.com:8001/private", &["last response 200, ", "`private` directive", "\n hint if"]),
    ] {
        assert_output(&run_cli(&node, &format!("cache explain {url}")).await, 0, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_every_variant_without_header_values() {
    let (node, _origin, _) = start().await;
    send(&node, "GET /page", "Cookie: id=secret1\r\n").await;
    wait_for(&node, "/page", "/state", "stored").await;
    let headers = "Cookie: id=secret2\r\nAccept-Encoding: gzip\r\nX-Original-URL: /secret3\r\n";
    wait_until("a compressed form is stored", || async {
        send(&node, "GET /a/../page", headers).await;
        explain(&node, "/page").await["variants"][0]["encodings"][0]["name"] == "gzip"
    })
    .await;

    let explanation = explain(&node, "/page").await;
    let [newer, older] = &explanation["variants"].as_array().unwrap()[..] else {
        panic!("{explanation}")
    };
    for (field, expected) in [
        ("route", json!("site")),
        ("status", json!(200)),
        ("freshness", json!("fresh")),
        ("body_bytes", json!(BODY_LENGTH)),
        ("scheme", json!("http")),
        ("host", json!("example.com")),
        ("raw_path", json!(null)),
        ("vary", json!(["cookie"])),
        ("tags", json!(["news", "a\\u{202e}b"])),
        ("etag", json!("\"v1\"")),
        ("last_modified", json!("Mon, 01 Jan 2024 00:00:00 GMT")),
    ] {
        assert_eq!(older[field], expected, "{field}");
    }
    assert_eq!(older["age_s"].as_i64().unwrap() + older["ttl_s"].as_i64().unwrap(), 3600);
    assert_eq!(newer["raw_path"], "/a/../page");
    assert_eq!(newer["key_headers"], json!(["x-original-url"]));

    let table = run_cli(&node, "cache explain http://EXAMPLE.com:8001/page").await;
    let parts =
        ["route site: stored\n", "variant 2: 200, fresh\n", "vary cookie\n", "compressed gzip"];
    assert_output(&table, 0, &parts);
    let raw = run_cli(&node, "cache explain example.com:8001/page --json").await;
    assert_output(&raw, 0, &[r#""url":"example.com/page""#, r#""state":"stored""#]);
    for (_, text) in [table, raw] {
        assert!(!text.contains("secret") && !text.contains('\u{202e}'), "{text}");
    }

    send(&node, "DELETE /page", "").await;
    assert_eq!(wait_for(&node, "/page", "/state", "absent").await["variants"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn distinguishes_the_kinds_of_stale_responses() {
    let (node, _origin, _) = start().await;
    for (path, freshness) in
        [("/expired", "stale"), ("/swr", "stale_while_revalidate"), ("/sie", "stale_if_error")]
    {
        send(&node, &format!("GET {path}"), "").await;
        let explanation = wait_for(&node, path, "/variants/0/freshness", freshness).await;
        assert!(explanation["variants"][0]["ttl_s"].as_i64().unwrap() <= -540, "{explanation}");
        assert_eq!(explanation["fetching"], false, "explaining must not start a revalidation");
    }
    send(&node, "GET /sie", "").await;
    wait_for(&node, "/sie", "/variants/0/revalidation_failed", true).await;
    let parts = ["stale, but served", "ttl expired ", "revalidation the last attempt failed"];
    assert_output(&run_cli(&node, "cache explain example.com/sie").await, 0, &parts);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_fetch_in_progress() {
    let (node, _origin, gate) = start().await;
    tokio::join!(send(&node, "GET /slow", ""), async {
        wait_for(&node, "/slow", "/state", "fetching").await;
        gate.add_permits(1);
    });
    wait_for(&node, "/slow", "/state", "stored").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attributes_responses_to_their_route_and_configuration() {
    let (node, origin, _) = start().await;
    send(&node, "GET /a", "X-Beta: 1\r\n").await;
    let beta = wait_for(&node, "/a&header=Accept:+*/*&header=X-Beta:+1", "/state", "stored").await;
    assert_eq!(beta["route"], "beta");
    let with_header = run_cli(&node, "cache explain /a -H Host:example.com -H X-Beta:1").await;
    assert_output(&with_header, 0, &["route beta: stored"]);
    let without_header = run_cli(&node, "cache explain example.com/a").await;
    assert_output(&without_header, 0, &["route site: not stored", "only for route beta"]);

    node.reload(&config(node.host, &origin, "{ default_ttl: 1m }")).await;
    let reloaded = run_cli(&node, "cache explain example.com/a -H X-Beta:1").await;
    assert_output(&reloaded, 0, &["route beta: not stored", "belongs to an earlier configuration"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn selects_rules_by_name_or_port_and_rejects_invalid_input() {
    let (node, _origin, _) = start().await;
    for (parameters, expected) in [
        ("url=http://example.com:8002/", &["plain"][..]),
        ("url=http://example.com:8002/&rule=web", &["web"]),
        ("url=https://example.com/", &["web", "plain"]),
    ] {
        let response: Value = node.get_json(&format!("/api/v1/cache/explain?{parameters}")).await;
        let rules = response["rules"].as_array().unwrap().iter().map(|rule| &rule["rule"]);
        assert_eq!(rules.collect::<Vec<_>>(), expected, "{parameters}");
    }
    for (args, code, expected) in [
        ("/page", 2, "`https://example.com/page`"),
        ("example.com -H token", 2, "`Name: value`"),
        ("example.com --rule shop", 1, "unknown HTTP rule `shop` (HTTP rules: web, plain)"),
        ("example.com --rule shop --all-nodes", 1, "unknown HTTP rule `shop`"),
    ] {
        assert_output(&run_cli(&node, &format!("cache explain {args}")).await, code, &[expected]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_report_their_own_cache_and_counters() {
    let origin = start_origin(Arc::new(Semaphore::new(0))).await;
    let keys =
        format!("protocol: http, cache: {{ max_size: 8MiB }}, {}", backends_yaml(&[&origin]));
    let nodes = start_three_nodes(&keys).await;
    send(&nodes[1], "GET /a", "").await;
    wait_for(&nodes[1], "/a", "/state", "stored").await;
    for request in ["GET /a", "GET /a", "HEAD /a", "OPTIONS /a"] {
        send(&nodes[1], request, "").await;
    }
    let parts = [
        "on node n1\nrule web, default backends: not stored",
        "on node n2\nrule web, default backends: stored",
        "on node n3\nrule web, default backends: not stored",
    ];
    assert_output(&run_cli(&nodes[0], "cache explain example.com/a --all-nodes").await, 0, &parts);

    // Neither the bypassed request nor the explanations count as lookups.
    assert_output(&run_cli(&nodes[1], "rules").await, 0, &["\nweb 4 75.0% "]);
    let parts = ["\nweb n1 0 - 0 B 8.0 MiB 0 0\n", "\nweb (total) 4 75.0% ", " 24.0 MiB 1 0\n"];
    assert_output(&run_cli(&nodes[0], "rules --all-nodes").await, 0, &parts);
    wait_until("the overview includes the caches of all nodes", || async {
        let overview: Value = nodes[0].get_json("/api/v1/overview").await;
        let cache = &overview["rules"][0]["cache"];
        cache["hits"] == 3 && cache["lookups"] == 4 && cache["max_bytes"] == 24 << 20
    })
    .await;
}
