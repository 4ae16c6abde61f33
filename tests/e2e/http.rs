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
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, binary, run, turn, until};
use crate::pages::example_with;
use crate::ports::free_port_at;

const CURL: Need = Need::Tool("curl", "curl");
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
    fn start() -> Site {
        let certs = Certs::make();
        let backends = ["a1", "a2", "b1", "b2", "rest"].map(Backend::http);
        let ips = [1, 2].map(|last| IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
        let [https, http, gossip] = [(); 3].map(|()| free_port_at(&ips));
        let example = example_with(&["path_prefix: /apiA", "10.0.2.9:8081"]);
        let nodes = [0, 1].map(|at| {
            let mut text = example.clone();
            let mut put = |written: &str, ours: String| {
                assert!(text.contains(written), "{written} is not in the example");
                text = text.replace(written, &ours);
            };
            put("0.0.0.0:8443", format!("{}:{https}", ips[at]));
            put("0.0.0.0:8080", format!("{}:{http}", ips[at]));
            // The redirect target for plain HTTP.
            put(":8443", format!(":{https}"));
            put("certs/site.crt", certs.path("server.crt"));
            put("certs/site.key", certs.path("server.key"));
            let written = [
                "10.0.1.1:8081",
                "10.0.1.2:8081",
                "10.0.2.1:8081",
                "10.0.2.9:8081",
                "10.0.0.1:8081",
            ];
            for (written, backend) in written.iter().zip(&backends) {
                put(written, backend.address().to_string());
            }
            assert!(!text.contains("10.0."), "an address is left:\n{text}");
            let name = ["n1", "n2"][at];
            let [own, peer] = [ips[at], ips[1 - at]].map(|ip| SocketAddr::new(ip, gossip));
            let cluster = format!(
                "cluster: {{ node_name: {name}, bind_addr: \"{own}\", peers: [\"{peer}\"] }}\n"
            );
            Node::launch(Host::here(), name, &(text + &cluster))
        });
        let site = Site { nodes, backends, certs, https, http };
        for node in &site.nodes {
            node.wait_ready();
            let whole = || node.sees_alive(&["n1", "n2"]).then_some(());
            until("both nodes are one cluster", SOON, whole);
        }
        site
    }

    /// The output of curl for a request from `client` to node `at`.
    #[track_caller]
    fn curl(&self, at: usize, client: &str, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "10", "--interface", client]);
        curl.args(["--cacert", &self.certs.path("ca.crt")]);
        for port in [self.https, self.http] {
            curl.args(["--resolve", &format!("localhost:{port}:127.0.0.{}", at + 1)]);
        }
        run(curl.args(arguments), Duration::from_secs(20))
    }

    fn url(&self, path: &str) -> String {
        format!("https://localhost:{}{path}", self.https)
    }

    /// The access log entry of the only request for `path`.
    #[track_caller]
    fn logged(&self, at: usize, path: &str) -> Value {
        let line = || {
            let log = self.nodes[at].log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["path"] == path)
        };
        until(&format!("{path} is in the access log"), SOON, line).0
    }
}

/// Milliseconds since the start of the wall-clock minute, to which rate limit windows are aligned.
fn into_the_minute() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    (now.as_millis() % 60_000) as u64
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn the_example_of_the_page_routes_redirects_and_tells_the_latency() {
    let Some(_turn) = turn(&[CURL]) else { return };
    let site = Site::start();

    let said = site.curl(0, CLIENT, &[&site.url("/apiA/users?x=1")]);
    assert!(said.starts_with("Reply from upstream a"), "{said}");
    for line in [
        "GET /apiA/users?x=1 HTTP/1.1".to_owned(),
        format!("host: localhost:{}", site.https),
        format!("x-forwarded-for: {CLIENT}"),
        "x-forwarded-proto: https".to_owned(),
    ] {
        assert!(said.lines().any(|said| said == line), "no {line} in:\n{said}");
    }
    let said = site.curl(0, CLIENT, &[&site.url("/apiB/users")]);
    assert!(said.starts_with("Reply from upstream b"), "{said}");
    assert!(said.contains("\nGET /users HTTP/1.1\n"), "the prefix is not taken off:\n{said}");
    let said = site.curl(0, CLIENT, &[&site.url("/apiary")]);
    assert!(said.starts_with("Reply from upstream rest\nGET /apiary "), "{said}");

    let plain = format!("http://localhost:{}/apiB/moved?x=1", site.http);
    let said = site.curl(0, CLIENT, &["--include", &plain]);
    let location = format!("\r\nLocation: {}\r\n", site.url("/apiB/moved?x=1"));
    assert!(said.starts_with("HTTP/1.1 308 ") && said.contains(&location), "{said}");
    let said = site.curl(0, CLIENT, &["--location", &plain]);
    assert!(said.contains("\nGET /moved?x=1 HTTP/1.1\n"), "{said}");

    let line = site.logged(0, "/apiB/users");
    assert!(line["rule"] == "web" && line["route"] == "b", "{line}");
    assert!(line["method"] == "GET" && line["status"] == 200, "{line}");
    let mut servers = site.backends[2..4].iter().map(|backend| backend.address().to_string());
    assert!(servers.any(|server| line["backend"] == server), "{line}");
    for time in ["total_ms", "first_byte_ms"] {
        assert!(line[time].as_f64().is_some_and(|ms| ms > 0.0 && ms < 10_000.0), "{line}");
    }

    let admin = site.nodes[0].admin.to_string();
    let table = run(Command::new(binary()).args(["rules", "--admin", &admin]), SOON);
    for (route, requests) in [("web/a", "1"), ("web/b", "2"), ("to-https/all", "2")] {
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
fn the_limit_of_the_page_holds_for_both_nodes_together_and_says_when_to_come_again() {
    let Some(_turn) = turn(&[CURL]) else { return };
    let site = Site::start();
    // Windows start on the minute, and all requests must fall into one window.
    until("a minute with time left", Duration::from_secs(11), || {
        (into_the_minute() < 50_000).then_some(())
    });

    let status = ["--output", "/dev/null", "--write-out", "%{http_code}\n"];
    for at in 0..2 {
        let path = ["/apiA/[1-50]", "/apiB/[1-50]"][at];
        let said = site.curl(at, CLIENT, &[&status[..], &[&site.url(path)]].concat());
        assert_eq!(said, "200\n".repeat(50), "a hundred may come, fifty to each node");
    }
    for at in 0..2 {
        let before = into_the_minute();
        let said = site.curl(at, CLIENT, &["--http1.1", "--include", &site.url("/apiA/more")]);
        let after = into_the_minute();
        assert!(said.starts_with("HTTP/1.1 429 "), "{said}");
        let told = said.lines().find_map(|line| line.strip_prefix("Retry-After: "));
        let told: u64 = told.expect("it says when to come again").trim().parse().unwrap();
        let [soonest, latest] = [after, before].map(|into| (60_000 - into).div_ceil(1000));
        assert!((soonest..=latest).contains(&told), "{told} is not {soonest} to {latest}");
        assert_eq!(site.logged(at, "/apiA/more")["reason"], "rate_limited");
    }
    // Each other client has its own limit of 100.
    let said = site.curl(0, "127.0.0.8", &[&site.url("/apiA")]);
    assert!(said.starts_with("Reply from upstream a"), "{said}");
}
