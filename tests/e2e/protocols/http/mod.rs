//! Runs the manual's routing example on a two-node cluster, with curl as the client. Only the
//! addresses and the certificate path are substituted.

mod auth;
mod compression;
mod demo;
mod http2;
mod sticky;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, binary, run, wait_until};
use crate::pages::{example_with, substitute};
use crate::ports::free_port_on_all;

const CURL: Requirement = Requirement::Tool("curl", "curl");
/// The source address of clients. Rate limits are keyed by address.
const CLIENT: &str = "127.0.0.9";

/// The example's nodes, on 127.0.0.1 and 127.0.0.2, and the servers behind them.
struct Site {
    nodes: [Node; 2],
    backends: [Backend; 5],
    certs: Certs,
    https: u16,
    http: u16,
}

impl Site {
    /// Starts five backends and a two-node cluster that runs the manual's routing example.
    fn start() -> Site {
        let certs = Certs::generate();
        let backends = ["a1", "a2", "b1", "b2", "rest"].map(Backend::http);
        let ips = [1, 2].map(|last| IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
        let [https, http, gossip] = [(); 3].map(|()| free_port_on_all(&ips));
        let example = example_with(&["path_prefix: /apiA", "10.0.2.9:8081"]);
        let nodes = [0, 1].map(|node_index| {
            let replacements = [
                ("0.0.0.0:8443", format!("{}:{https}", ips[node_index])),
                ("0.0.0.0:8080", format!("{}:{http}", ips[node_index])),
                ("certs/site.crt", certs.path("server.crt")),
                ("certs/site.key", certs.path("server.key")),
                ("10.0.1.1:8081", backends[0].address().to_string()),
                ("10.0.1.2:8081", backends[1].address().to_string()),
                ("10.0.2.1:8081", backends[2].address().to_string()),
                ("10.0.2.9:8081", backends[3].address().to_string()),
                ("10.0.0.1:8081", backends[4].address().to_string()),
            ];
            let text = substitute(&example, &replacements);
            assert!(!text.contains("10.0."), "an address is left:\n{text}");
            let name = ["n1", "n2"][node_index];
            let [local, peer] =
                [ips[node_index], ips[1 - node_index]].map(|ip| SocketAddr::new(ip, gossip));
            let cluster = format!(
                "cluster: {{ node_name: {name}, bind_addr: \"{local}\", peers: [\"{peer}\"] }}\n"
            );
            Node::launch(Host::local(), name, &(text + &cluster))
        });
        let site = Site { nodes, backends, certs, https, http };
        for node in &site.nodes {
            node.wait_ready();
            let converged = || node.sees_alive(&["n1", "n2"]).then_some(());
            wait_until("both nodes are one cluster", DEFAULT_TIMEOUT, converged);
        }
        site
    }

    /// The output of curl for a request from the address `client` to the node at `node_index`.
    #[track_caller]
    fn curl(&self, node_index: usize, client: &str, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "10", "--interface", client]);
        curl.args(["--cacert", &self.certs.path("ca.crt")]);
        for port in [self.https, self.http] {
            curl.args(["--resolve", &format!("localhost:{port}:127.0.0.{}", node_index + 1)]);
        }
        run(curl.args(arguments), Duration::from_secs(20))
    }

    fn url(&self, path: &str) -> String {
        format!("https://localhost:{}{path}", self.https)
    }

    /// The access log entry of the only request for `path`.
    #[track_caller]
    fn log_entry(&self, node_index: usize, path: &str) -> Value {
        let line = || {
            let log = self.nodes[node_index].log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["path"] == path)
        };
        wait_until(&format!("{path} is in the access log"), DEFAULT_TIMEOUT, line).0
    }
}

/// Milliseconds since the start of the wall-clock minute, to which rate limit windows are aligned.
fn millis_into_minute() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    (now.as_millis() % 60_000) as u64
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn routing_example_routes_redirects_and_reports_latency() {
    let Some(_permit) = acquire_permit(&[CURL]) else { return };
    let site = Site::start();

    let response = site.curl(0, CLIENT, &[&site.url("/apiA/users?x=1")]);
    assert!(response.starts_with("Reply from upstream a"), "{response}");
    for line in [
        "GET /apiA/users?x=1 HTTP/1.1".to_owned(),
        format!("host: localhost:{}", site.https),
        format!("x-forwarded-for: {CLIENT}"),
        "x-forwarded-proto: https".to_owned(),
    ] {
        assert!(
            response.lines().any(|response_line| response_line == line),
            "no {line} in:\n{response}"
        );
    }
    let response = site.curl(0, CLIENT, &[&site.url("/apiB/users")]);
    assert!(response.starts_with("Reply from upstream b"), "{response}");
    assert!(
        response.contains("\nGET /users HTTP/1.1\n"),
        "the prefix is not stripped:\n{response}"
    );
    let response = site.curl(0, CLIENT, &[&site.url("/apiary")]);
    assert!(response.starts_with("Reply from upstream rest\nGET /apiary "), "{response}");

    let plain = format!("http://localhost:{}/apiB/moved?x=1", site.http);
    let response = site.curl(0, CLIENT, &["--include", &plain]);
    let location = format!("\r\nLocation: {}\r\n", site.url("/apiB/moved?x=1"));
    assert!(response.starts_with("HTTP/1.1 308 ") && response.contains(&location), "{response}");
    let response = site.curl(0, CLIENT, &["--location", &plain]);
    assert!(response.contains("\nGET /moved?x=1 HTTP/1.1\n"), "{response}");

    let line = site.log_entry(0, "/apiB/users");
    assert!(line["rule"] == "web" && line["route"] == "b", "{line}");
    assert!(line["method"] == "GET" && line["status"] == 200, "{line}");
    let mut servers = site.backends[2..4].iter().map(|backend| backend.address().to_string());
    assert!(servers.any(|server| line["backend"] == server), "{line}");
    for time in ["total_ms", "first_byte_ms"] {
        assert!(line[time].as_f64().is_some_and(|ms| ms > 0.0 && ms < 10_000.0), "{line}");
    }

    site.nodes[0].wait_idle();
    let admin = site.nodes[0].admin.to_string();
    let table = run(Command::new(binary()).args(["rules", "--admin", &admin]), DEFAULT_TIMEOUT);
    for (route, requests) in [("web/a", "1"), ("web/b", "2"), ("web/#none", "2")] {
        let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row = rows.find(|row| row.first() == Some(&route));
        let row = row.unwrap_or_else(|| panic!("no {route} in:\n{table}"));
        // Requests, errors, and two times with their unit.
        let [_, count, errors, p50, "ms", p99, "ms"] = row[..] else { panic!("{table}") };
        assert_eq!((count, errors), (requests, "0"), "{table}");
        let [p50, p99] = [p50, p99].map(|ms| ms.parse::<f64>().unwrap());
        assert!(p50 <= p99, "{table}");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn example_limit_is_cluster_wide_and_sets_retry_after() {
    let Some(_permit) = acquire_permit(&[CURL]) else { return };
    let site = Site::start();
    // Windows start on the minute, and all requests must fall into one window.
    wait_until("at least 20 s remain in the window", DEFAULT_TIMEOUT, || {
        (millis_into_minute() < 40_000).then_some(())
    });

    let status = ["--output", "/dev/null", "--write-out", "%{http_code}\n"];
    for node_index in 0..2 {
        let path = ["/apiA/[1-50]", "/apiB/[1-50]"][node_index];
        let response = site.curl(node_index, CLIENT, &[&status[..], &[&site.url(path)]].concat());
        assert_eq!(response, "200\n".repeat(50), "the limit admits 50 requests on each node");
    }
    for node_index in 0..2 {
        let before = millis_into_minute();
        let response =
            site.curl(node_index, CLIENT, &["--http1.1", "--include", &site.url("/apiA/more")]);
        let after = millis_into_minute();
        assert!(response.starts_with("HTTP/1.1 429 "), "{response}");
        let retry_after = response.lines().find_map(|line| line.strip_prefix("Retry-After: "));
        let retry_after: u64 = retry_after.expect("a Retry-After header").trim().parse().unwrap();
        let [earliest, latest] =
            [after, before].map(|elapsed_ms| (60_000 - elapsed_ms).div_ceil(1000));
        assert!(
            (earliest..=latest).contains(&retry_after),
            "{retry_after} is not {earliest} to {latest}"
        );
        assert_eq!(site.log_entry(node_index, "/apiA/more")["reason"], "rate_limited");
    }
    // Each other client has its own limit of 100.
    let response = site.curl(0, "127.0.0.8", &[&site.url("/apiA")]);
    assert!(response.starts_with("Reply from upstream a"), "{response}");
}
