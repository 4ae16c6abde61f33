//! Scenarios in which backends fail or client traffic exceeds a resource.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use super::replay::{Replay, Timeline};
use super::{start_node, wait_for_metric};
use crate::harness::backend::Backend;
use crate::harness::load::send_request;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::run;
use crate::harness::server::free_loopback_addr;
use crate::namespace::isolated;

const FAST_CHECK: &str = "health_check: { interval: 50ms, rise: 1, fall: 1 }";
const NO_CHECK: &str = "health_check: { type: none }";
/// Requests per simulated minute. The error rate alerts ignore up to 6 failures per minute.
const REQUESTS_PER_MINUTE: usize = 10;

/// Alert scenario: the only backend of a TCP rule, an HTTP rule and their routes is killed.
pub(super) fn all_backends_stop() -> Replay {
    let mut backend = Backend::http("b");
    let (tcp, http, routed, backend_addr) =
        (free_loopback_addr(), free_loopback_addr(), free_loopback_addr(), backend.address());
    let config = format!(
        r#"rules:
  - {{ name: tcp, listen: "{tcp}", backends: ["{backend_addr}"], {FAST_CHECK} }}
  - name: http
    listen: "{http}"
    protocol: http
    {FAST_CHECK}
    backends: ["{backend_addr}"]
    routes: [{{ name: default, match: {{ path: /other }}, backends: ["{backend_addr}"] }}]
  - name: routed
    listen: "{routed}"
    protocol: http
    {FAST_CHECK}
    routes:
      - match: {{ path_prefix: /app }}
        groups: [{{ weight: 9, backends: ["{backend_addr}"] }}, {{ weight: 1, backends: ["{backend_addr}"] }}]
"#
    );
    let node = start_node("n", &config);
    for address in [tcp, http, routed] {
        send_request(address, "/app").unwrap();
    }
    let timeline = Timeline::from_healthy(&[&node]);
    backend.kill();
    wait_for_metric(&node, "tidegate_backend_up", &[], |up| up == 0.0);
    timeline.finish_repeating(&[&node], || {
        for address in [tcp, http] {
            send_failing_requests(address, "/");
        }
        node.wait_idle();
    })
}

/// Alert scenario: the backends return 503 until a circuit breaker opens, and keep doing so.
pub(super) fn backend_returns_errors() -> Replay {
    let backends = [Backend::http("a"), Backend::http("b")];
    let (http, a, b) = (free_loopback_addr(), backends[0].address(), backends[1].address());
    let config = format!(
        r#"rules: [{{ name: http, listen: "{http}", protocol: http, backends: ["{a}", "{b}"], circuit_breaker: {{}} }}]"#
    );
    let node = start_node("n", &config);
    send_request(http, "/").unwrap();
    let timeline = Timeline::from_healthy(&[&node]);
    (0..2).for_each(|_| send_failing_requests(http, "/status/503"));
    wait_for_metric(&node, "tidegate_breaker_open", &[], |open| open > 0.0);
    timeline.finish_repeating(&[&node], || send_failing_requests(http, "/status/503"))
}

/// Alert scenario: one of two backends refuses connections, and no health check marks it down.
pub(super) fn backend_stays_ejected() -> Replay {
    let backend = Backend::http("b");
    let (tcp, live, closed) = (free_loopback_addr(), backend.address(), free_loopback_addr());
    let config = format!(
        r#"rules: [{{ name: tcp, listen: "{tcp}", backends: ["{live}", "{closed}"], outlier: {{ eject_for: 1h }}, {NO_CHECK} }}]"#
    );
    let node = start_node("n", &config);
    let timeline = Timeline::from_healthy(&[&node]);
    for _ in 0..2 {
        send_request(tcp, "/").unwrap();
    }
    wait_for_metric(&node, "tidegate_backend_ejections_total", &[], |count| count == 1.0);
    timeline.finish_steady(&[&node])
}

/// Alert scenario: a route fails its one request per minute, next to a busy and healthy route.
pub(super) fn quiet_route_fails() -> Replay {
    let backend = Backend::http("b");
    let (site, backend_addr) = (free_loopback_addr(), backend.address());
    let config = format!(
        r#"rules:
  - name: site
    listen: "{site}"
    protocol: http
    backends: ["{backend_addr}"]
    routes: [{{ name: blog, match: {{ path_prefix: /status }}, backends: ["{backend_addr}"] }}]
"#
    );
    let node = start_node("n", &config);
    Timeline::from_healthy(&[&node]).finish_repeating(&[&node], || {
        for _ in 0..50 {
            send_request(site, "/").unwrap();
        }
        send_request(site, "/status/500").unwrap_err();
        node.wait_idle();
    })
}

/// A failed gRPC call has HTTP status 200, but must count as an error.
pub(super) fn grpc_calls_fail() -> Replay {
    let (grpc, closed) = (free_loopback_addr(), free_loopback_addr());
    let config = format!(
        r#"rules: [{{ name: grpc, listen: "{grpc}", protocol: http, http: {{ backend_protocol: h2 }}, backends: ["{closed}"], {NO_CHECK} }}]"#
    );
    let node = start_node("n", &config);
    Timeline::from_healthy(&[&node]).finish_repeating(&[&node], || {
        for _ in 0..REQUESTS_PER_MINUTE {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--include", "--noproxy", "*", "--http2-prior-knowledge"]);
            curl.args(["--request", "POST", "--header", "content-type: application/grpc"]);
            let response = run(curl.arg(format!("http://{grpc}/echo.Echo/Say")), DEFAULT_TIMEOUT);
            assert!(response.starts_with("HTTP/2 200"), "{response}");
        }
        node.wait_idle();
    })
}

/// Alert scenario: a backend goes down and up five times, changing state every simulated minute.
pub(super) fn backend_restarts_in_a_loop() -> Replay {
    let mut backend = Backend::http("b");
    let (tcp, backend_addr) = (free_loopback_addr(), backend.address());
    let config = format!(
        r#"rules: [{{ name: tcp, listen: "{tcp}", backends: ["{backend_addr}"], {FAST_CHECK} }}]"#
    );
    let node = start_node("n", &config);
    let mut timeline = Timeline::from_healthy(&[&node]);
    for _ in 0..5 {
        backend.kill();
        wait_for_metric(&node, "tidegate_backend_up", &[], |up| up == 0.0);
        timeline.record(&[&node]);
        backend.restart();
        wait_for_metric(&node, "tidegate_backend_up", &[], |up| up == 1.0);
        timeline.record(&[&node]);
    }
    timeline.finish_steady(&[&node])
}

pub(super) fn tcp_rule_runs_out_of_ports() -> Replay {
    isolated(|| run_out_of_ports("tcp"))
}

pub(super) fn http_rule_runs_out_of_ports() -> Replay {
    isolated(|| run_out_of_ports("http"))
}

/// Uses up all ephemeral ports to the backend, so that a `protocol` rule cannot connect to it.
/// The caller must be in a private network namespace.
fn run_out_of_ports(protocol: &str) -> Replay {
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, backend_addr) = (free_loopback_addr(), backend.local_addr().unwrap());
    let config = format!(
        r#"rules: [{{ name: web, listen: "{listen}", protocol: {protocol}, backends: ["{backend_addr}"], {NO_CHECK} }}]"#
    );
    let node = start_node("n", &config);
    let timeline = Timeline::from_healthy(&[&node]);
    // The range applies per destination, so the test can still reach the node.
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", "30000 30031").unwrap();
    let _all_ports: Vec<TcpStream> =
        std::iter::from_fn(|| TcpStream::connect(backend_addr).ok()).collect();
    timeline.finish_repeating(&[&node], || {
        send_request(listen, "/").unwrap_err();
        node.wait_idle();
    })
}

/// Alert scenario: more distinct clients arrive than the rate limit's `max_keys` allows.
pub(super) fn clients_overflow_the_limit_table() -> Replay {
    let http = free_loopback_addr();
    let config = format!(
        r#"rules:
  - name: http
    listen: "{http}"
    protocol: http
    routes:
      - name: app
        respond: 200
        rate_limit: {{ limit: 10, window: 1h, key: "header:X-Key", max_keys: 8 }}
"#
    );
    let node = start_node("n", &config);
    let request = |key: usize| {
        let mut client = TcpStream::connect(http).unwrap();
        let request = format!("GET / HTTP/1.0\r\nHost: a\r\nX-Key: {key}\r\n\r\n");
        client.write_all(request.as_bytes()).unwrap();
        client.read_to_end(&mut Vec::new()).unwrap();
    };
    let timeline = Timeline::from_healthy(&[&node]);
    (0..64).flat_map(|key| [key, key]).for_each(request);
    timeline.finish_repeating(&[&node], || (64..96).for_each(request))
}

/// Sends one simulated minute's requests, and asserts that each one fails.
fn send_failing_requests(address: SocketAddr, path: &str) {
    for _ in 0..REQUESTS_PER_MINUTE {
        send_request(address, path).unwrap_err();
    }
}
