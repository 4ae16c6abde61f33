//! Exported spans, as decoded by Python's opentelemetry-proto.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::{Server, free_loopback_addr, temp_dir};
use crate::harness::{Requirement, acquire_permit, binary, repo_root, run, wait_until};
use crate::protocols::http3::{NGTCP2, download, site_config};

/// A Python interpreter that can import opentelemetry-proto and grpcio.
pub(crate) const OTLP: Requirement =
    Requirement::Tool("otlp-python", "python3-pip; see .ci/install.sh");
const CURL: Requirement = Requirement::Tool("curl", "curl");
const TRACE: &str = "0123456789abcdeffedcba9876543210";
const PARENT: &str = "1a2b3c4d5e6f7089";

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn every_transport_retries_and_is_configured_by_the_environment() {
    let Some(_permit) = acquire_permit(&[OTLP]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    for (protocol, tls) in
        [("http", None), ("grpc", None), ("http", Some(&certs)), ("grpc", Some(&certs))]
    {
        let (collector, listen) = (Collector::start(protocol, tls), free_loopback_addr());
        let tls = tls.map(|certs| format!("tls: {{ ca: '{}' }}", certs.path("ca.crt")));
        let rule = rule(listen, &format!("backends: ['{}']", backend.address()));
        let config =
            format!("{rule}tracing: {{ protocol: {protocol}, {} }}", tls.unwrap_or_default());
        let (mut node, mut command) =
            (Node::launch(Host::local(), "n", &config), Command::new(binary()));
        command.envs([
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &*collector.url),
            ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Basic%20YQ=="),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=ignored, team=a%2Cb"),
            ("OTEL_SERVICE_NAME", "edge"),
        ]);
        node.relaunch_with(command);
        node.wait_ready();
        http_get(listen, "/").unwrap();
        collector.span(json!({
            "parent": "", "service.name": "edge", "team": "a,b", "authorization": "Basic YQ==",
        }));
        wait_until("both spans are counted", DEFAULT_TIMEOUT, || {
            node.metric("tidegate_spans_exported_total", &[]).filter(|count| *count == 2.0)
        });
    }
}

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn auth_requests_and_attempts_are_children_of_the_server_span() {
    let Some(_permit) = acquire_permit(&[OTLP, CURL]) else { return };
    let (collector, backend) = (Collector::start("http", None), Backend::http("b"));
    let (listen, dead, app) = (free_loopback_addr(), free_loopback_addr(), backend.address());
    let keys = format!(
        "backends: ['{dead}'], routes: [{{ name: api, match: {{ path_prefix: /status }}, \
         backends: ['{app}'], retries: {{ attempts: 2, on: [503] }}, \
         auth: {{ forward: 'http://{app}/?key=hunter2', timeout: 30s }} }}]"
    );
    let log =
        "access_log: { output: stderr, redact_query: token, add_fields: { t: '{trace_id}' } }";
    let node = collector.node(&(rule(listen, &keys) + log));
    curl(&format!("http://{listen}/status/503?token=hunter2&sig=hunter2&a=1"), "--http1.1");
    let server = collector.span(json!({
        "name": "GET api", "kind": "SPAN_KIND_SERVER", "trace": TRACE, "parent": PARENT,
        "state": "a=1", "failed": true, "http.route": "api", "http.response.status_code": 503,
        "url.path": "/status/503", "url.query": "token=***&sig=***&a=1", "server.port": listen.port(),
    }));
    collector.span(json!({ "name": "GET auth", "parent": server["id"], "failed": false }));
    for resends in [None, Some(1)] {
        collector.span(json!({
            "kind": "SPAN_KIND_CLIENT", "parent": server["id"], "error.type": "503",
            "url.full": format!("http://{app}/status/503"), "http.request.resend_count": resends,
        }));
    }
    assert!(!collector.server.output().contains("hunter2"));
    assert_ne!(server["service.instance.id"], "local");
    for field in ["trace_id", "t"] {
        node.wait_for_log(&format!(r#""{field}":"{TRACE}""#));
    }

    curl(&format!("http://{listen}/"), "-XFROB");
    let server = collector.span(json!({ "name": "HTTP", "http.request.method_original": "FROB" }));
    collector.span(json!({
        "parent": server["id"], "error.type": "connect_failed", "server.port": dead.port(),
    }));
}

#[test]
#[ignore = "needs opentelemetry-proto and ngtcp2: run with cargo test --test e2e -- --ignored"]
fn every_http_version_is_traced_and_a_shutdown_flushes() {
    let Some(_permit) = acquire_permit(&[OTLP, CURL, NGTCP2]) else { return };
    let (collector, backend) = (Collector::start("grpc", None), Backend::http("b"));
    let (certs, listen) = (Certs::generate(), free_loopback_addr());
    let mut node = collector.node(&site_config(listen, &certs, backend.address()));
    download(listen, "bytes/10", "");
    collector.span(json!({ "network.protocol.version": "3", "url.scheme": "https" }));
    let echoes = ["1.1", "2"].map(|version| {
        (version, curl(&format!("https://{listen}/echo"), &format!("--http{version}")))
    });
    node.signal(libc::SIGTERM);
    node.wait_exit(DEFAULT_TIMEOUT);
    for (version, echo) in echoes {
        let server =
            collector.span(json!({ "parent": PARENT, "network.protocol.version": version }));
        let client = collector.span(json!({ "parent": server["id"], "failed": false }));
        let header = format!("traceparent: 00-{TRACE}-{}-01", client["id"].as_str().unwrap());
        assert!(echo.contains(&header), "{echo}");
    }
}

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn cache_fill_continues_the_trace_on_the_owner() {
    let Some(_permit) = acquire_permit(&[OTLP]) else { return };
    let (collector, backend) = (Collector::start("http", None), Backend::http("b"));
    let directory = temp_dir();
    let keys_file = directory.path().join("keys");
    tidegate_cli::setup::keys::generate(&keys_file).unwrap();
    let [listen, gossip] = [(); 2].map(|()| [free_loopback_addr(), free_loopback_addr()]);
    let keys = format!("backends: ['{}'], cache: {{ scope: cluster }}", backend.address());
    let _nodes = [0, 1].map(|index| {
        collector.node(&format!(
            "{}cluster: {{ node_name: n{index}, bind_addr: '{}', cache_addr: '127.0.0.1:0', \
             peers: ['{}'], keys_file: {keys_file:?} }}",
            rule(listen[index], &keys),
            gossip[index],
            gossip[0],
        ))
    });
    let mut paths = (0..u32::MAX).map(|index| format!("/page{index}"));
    let (owner, _) = wait_until("the other node serves a fill", DEFAULT_TIMEOUT, || {
        http_get(listen[0], &paths.next()?);
        collector.find(&json!({ "service.instance.id": "n1", "kind": "SPAN_KIND_SERVER" }))
    });
    let client = collector.span(json!({ "id": owner["parent"], "name": "GET cache_peer" }));
    collector.span(json!({ "id": client["parent"], "parent": "", "tidegate.cache": "miss" }));
    collector.span(json!({ "trace": owner["trace"], "name": "GET cache_fill" }));
}

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn configured_secrets_reach_no_span() {
    let Some(_permit) = acquire_permit(&[OTLP]) else { return };
    let (collector, backend) = (Collector::start("http", None), Backend::http("b"));
    let (listen, app) = (free_loopback_addr(), backend.address());
    let keys = format!(
        "routes: [{{ name: hook, match: {{ path_prefix: '/hook/${{TOKEN:-x}}' }}, backends: ['{app}'], \
         rewrite: '/hunter2/${{TOKEN:-x}}/send', \
         auth: {{ forward: 'http://{app}/hunter2/${{TOKEN:-x}}', timeout: 30s }} }}]"
    );
    let (mut node, mut command) = (collector.node(&rule(listen, &keys)), Command::new(binary()));
    command.env("TOKEN", "hunter2~a");
    node.relaunch_with(command);
    node.wait_ready();
    http_get(listen, "/hook/hunter2~a/send?a=hunter2~a").unwrap();
    collector.span(json!({ "name": "GET hook", "url.path": "/hook/***/send" }));
    collector.span(json!({ "name": "GET auth", "url.full": format!("http://{app}/***") }));
    collector.span(json!({ "name": "GET", "url.full": format!("http://{app}/***/send") }));
    assert!(!collector.server.output().contains("hunter2"));
}

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn auth_timeout_is_the_error_of_its_attempt() {
    let Some(_permit) = acquire_permit(&[OTLP]) else { return };
    let (collector, listen) = (Collector::start("http", None), free_loopback_addr());
    let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
    let app = stalled.local_addr().unwrap();
    let keys = format!("backends: ['{app}'], auth: {{ forward: 'http://{app}/', timeout: 1s }}");
    let _node = collector.node(&rule(listen, &keys));
    wait_until("an attempt times out", DEFAULT_TIMEOUT, || {
        http_get(listen, "/");
        collector.find(&json!({ "name": "GET auth", "error.type": "auth_timeout" }))
    });
}

pub(crate) struct Collector {
    server: Server,
    protocol: &'static str,
    pub(crate) url: String,
}

impl Collector {
    pub(crate) fn start(protocol: &'static str, tls: Option<&Certs>) -> Collector {
        let (address, mut command) = (free_loopback_addr(), Command::new("otlp-python"));
        command.arg(repo_root().join("tests/e2e/observability/otlp/collector.py"));
        command.args([protocol, &address.port().to_string()]);
        if let Some(certs) = tls {
            command.args([certs.path("server.crt"), certs.path("server.key")]);
        }
        let url = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        Collector { server: Server::launch(command, address, temp_dir()), protocol, url }
    }

    /// Starts a node that exports to this collector.
    fn node(&self, config: &str) -> Node {
        let Collector { protocol, url, .. } = self;
        let config = format!("{config}\ntracing: {{ endpoint: '{url}', protocol: {protocol} }}\n");
        Node::start(Host::local(), "n", &config)
    }

    /// Waits for a span that has all of `fields`.
    #[track_caller]
    pub(crate) fn span(&self, fields: Value) -> Value {
        wait_until(&format!("a span has {fields}"), DEFAULT_TIMEOUT, || self.find(&fields)).0
    }

    fn find(&self, fields: &Value) -> Option<Value> {
        let (output, fields) = (self.server.output(), fields.as_object()?);
        let mut spans = output.lines().filter_map(|line| line.parse::<Value>().ok());
        spans.find(|span| fields.iter().all(|(name, value)| span[name] == *value))
    }
}

pub(crate) fn rule(listen: SocketAddr, keys: &str) -> String {
    format!(
        "rules: [{{ name: web, listen: '{listen}', protocol: http, \
         health_check: {{ type: none }}, {keys} }}]\n"
    )
}

/// Sends a request that is part of [`TRACE`], and returns the response body.
fn curl(url: &str, option: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sk", option, url, "-H", "tracestate: a=1", "-H"]);
    run(curl.arg(format!("traceparent: 00-{TRACE}-{PARENT}-00")), DEFAULT_TIMEOUT)
}
