//! The access log's added fields, masked values, skipped requests and names.

use std::fs;
use std::net::Ipv4Addr;

use serde_json::Value;
use tidegate_test_support::ports::free_port;

use super::client::{Client, VERSIONS, Version};
use super::{ALWAYS_200, http_rule};
use crate::node::world::{TestNode, unique_host};
use crate::support::wait_until;

struct LoggingNode {
    node: TestNode,
    dir: tempfile::TempDir,
}

impl LoggingNode {
    async fn start(host: Ipv4Addr, log_keys: &str, rules: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let log = format!("access_log: {{ output: {}/log, {log_keys} }}\n", dir.path().display());
        LoggingNode { node: TestNode::start(host, &(log + rules)).await, dir }
    }

    /// Waits for a line that contains `text`, and returns the whole log.
    async fn log_with(&self, text: &str) -> String {
        let read = || fs::read_to_string(self.dir.path().join("log")).unwrap();
        let is_complete = |log: String| log.contains(text) && log.ends_with('\n');
        wait_until("the request is logged", || is_complete(read())).await;
        read()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_format_adds_fields_masks_secrets_and_skips_requests() {
    let options = "redact_query: [api_key], skip: [{ path: /healthz }], add_fields: { \
        a: '{header:X-Tenant}', b: '{response_header:Location}', c: '{path}{query}', \
        d: '{header:Cookie} {header:X-Cdn} {header:X-Plan}', e: '{header:Absent}{rejected_by}' }";
    let keys = "require: { headers: { X-Cdn: sesame } }, \
        rate_limit: { requests_per_second: 0.001, burst: 2, key: 'header:X-Plan' }, \
        response_headers: { replace: [{ name: Location, regex: old, with: new }] }, \
        routes: [{ redirect: '/old{query}' }]";
    let headers = [
        ("x-cdn", "sesame"),
        ("x-plan", "sesame"),
        ("cookie", "a=sesame"),
        ("x-tenant", "a\"b"),
        ("referer", "http://a/?next=/b?api_key=sesame"),
    ];
    for (format, expected) in [
        (
            "json",
            r#","a":"a\"b","b":"/new?API.%6Bey=***","c":"/a?API.%6Bey=***","d":"*** *** ***","e":null}"#,
        ),
        ("text", r#" a="a\"b" b="/new?API.%6Bey=***" c="/a?API.%6Bey=***" d="*** *** ***" e=-"#),
        (
            "combined",
            r#" a="a\x22b" b="/new?API.%6Bey=***" c="/a?API.%6Bey=***" d="*** *** ***" e="-""#,
        ),
    ] {
        for version in VERSIONS {
            let (host, log_keys) = (unique_host(), format!("format: {format}, {options}"));
            let site = LoggingNode::start(host, &log_keys, &http_rule(host, keys)).await;
            let mut client = Client::plain(version, site.node.address(8001)).await;
            for (path, status) in
                [("/%68ealthz", 308), ("/a?API.%6Bey=sesame", 308), ("/last", 429)]
            {
                assert_eq!(client.get(path, &headers).await, Some(status));
            }
            let log = site.log_with("/last").await;
            assert!(log.contains(expected), "{log}");
            assert!(!log.contains("sesame") && !log.contains("ealthz"), "{log}");
            if format == "combined" {
                assert!(log.ends_with(" e=\"web\"\n"), "{log}");
            }
            if format == "text" {
                assert_eq!(log.matches(" rejected_by=\"web\"").count(), 1, "{log}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_keys_are_masked_in_other_rules() {
    let host = unique_host();
    let rules = format!(
        "rules:
  - {{ name: redirect, listen: '{host}:8001', protocol: http, {ALWAYS_200} }}
  - {{ name: api, listen: '{host}:8002', protocol: http, {ALWAYS_200},
      rate_limit: {{ requests_per_second: 1, key: ['query:id', 'header:X-Id'] }} }}
"
    );
    let log_keys = "format: json, add_fields: { id: '{header:X-Id}' }";
    let site = LoggingNode::start(host, log_keys, &rules).await;
    let mut client = Client::plain(Version::Http1, site.node.address(8001)).await;
    assert_eq!(client.get("/a?id=sesame", &[("x-id", "sesame")]).await, Some(200));
    let log = site.log_with("/a").await;
    assert!(!log.contains("sesame"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wildcard_listener_is_logged_as_the_local_address() {
    let port = free_port(Ipv4Addr::UNSPECIFIED.into());
    let rules = format!("rules: [{{ listen: '0.0.0.0:{port}', protocol: http, {ALWAYS_200} }}]\n");
    let site = LoggingNode::start(unique_host(), "format: json", &rules).await;
    let address = site.node.address(port);
    assert_eq!(Client::plain(Version::Http1, address).await.get("/a", &[]).await, Some(200));
    let log = site.log_with("/a").await;
    assert!(log.contains(&format!("\"listener\":\"{address}\"")), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_name_the_upstream_and_the_backend() {
    let backend_host = unique_host();
    let _backend = TestNode::start(backend_host, &http_rule(backend_host, ALWAYS_200)).await;
    for protocol in ["http", "tcp"] {
        let host = unique_host();
        let rules = format!(
            "upstreams: [{{ name: app, backends: [{{ name: app1, address: '{backend_host}:8001' }}] }}]\n\
             rules: [{{ listen: '{host}:8001', protocol: {protocol}, upstream: app }}]\n"
        );
        let site = LoggingNode::start(host, "add_fields: { stage: test }", &rules).await;
        let mut client = Client::plain(Version::Http1, site.node.address(8001)).await;
        assert_eq!(client.get("/", &[("connection", "close")]).await, Some(200));
        drop(client);
        let line: Value = serde_json::from_str(&site.log_with("time").await).unwrap();
        let names = ["upstream", "backend_name", "stage"].map(|field| line[field].as_str());
        assert_eq!(names, ["app", "app1", "test"].map(Some), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_does_not_hide_an_ambiguous_path() {
    let host = unique_host();
    let site =
        LoggingNode::start(host, "skip: [{ path: /healthz }]", &http_rule(host, ALWAYS_200)).await;
    let mut client = Client::plain(Version::Http1, site.node.address(8001)).await;
    for path in ["/files/../healthz", "//healthz"] {
        assert_eq!(client.get(path, &[]).await, Some(200));
        site.log_with(path).await;
    }
}
