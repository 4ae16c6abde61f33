//! Runs the manual's example with overloaded or fast-failing backends: HAProxy with a concurrency
//! limit, and nginx that returns 500.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{HAPROXY, NGINX, Server, free_loopback_addr};
use crate::harness::{Requirement, acquire_permit, report, run};
use crate::pages::example_with;

const REQUIREMENTS: [Requirement; 5] =
    [Requirement::Tool("wrk", "wrk"), HAPROXY, NGINX[0], NGINX[1], Requirement::IdleHost];
/// The number of requests that each backend handles concurrently.
const BACKEND_CONCURRENCY: u64 = 8;

/// Starts the manual's example with these backends and an adaptive limit.
/// Also returns the rule's address.
fn start_example(backends: [SocketAddr; 2]) -> (Node, SocketAddr) {
    let example = example_with(&["balance: peak_ewma"]);
    let web = free_loopback_addr();
    let text = example
        .replace("{ limit: 500 }", "{ limit: 500, adaptive: true }")
        .replace("0.0.0.0:8080", &web.to_string())
        .replace("10.0.1.1:8081", &backends[0].to_string())
        .replace("10.0.1.2:8081", &backends[1].to_string());
    (Node::start(Host::local(), "n", &text), web)
}

/// Starts an HAProxy that passes [`BACKEND_CONCURRENCY`] concurrent requests to `server` and
/// queues the rest.
fn start_limited_backend(server: SocketAddr) -> Server {
    let address = free_loopback_addr();
    let sections = format!(
        "frontend f\n  mode http\n  bind {address}\n  maxconn 1000\n  default_backend b\n\
         backend b\n  mode http\n  timeout queue 20s\n  server s {server} maxconn {BACKEND_CONCURRENCY}\n"
    );
    Server::haproxy(address, &sections)
}

/// Runs `wrk` with this many clients and returns its output.
fn run_wrk(web: SocketAddr, path: &str, clients: u32, seconds: u32) -> String {
    let mut wrk = Command::new("wrk");
    wrk.args(["--threads", "1", "--connections", &clients.to_string(), "--timeout", "10s"]);
    wrk.args(["--duration", &format!("{seconds}s"), &format!("http://{web}{path}")]);
    run(&mut wrk, Duration::from_secs(60))
}

/// Parses the number after `marker`, or else the number before it. Returns 0 if there is none.
fn number_near(text: &str, marker: &str) -> u64 {
    let Some((before, after)) = text.split_once(marker) else { return 0 };
    let number_after = after.split_whitespace().next().and_then(|word| word.parse().ok());
    number_after.or_else(|| before.split_whitespace().last()?.parse().ok()).unwrap_or(0)
}

#[test]
#[ignore = "release: variant that runs alone; needs wrk, haproxy and nginx"]
fn adaptive_limit_tracks_backend_capacity() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let servers = ["b1", "b2"].map(Backend::http);
    let backends = servers.each_ref().map(|server| start_limited_backend(server.address()));
    let (node, web) = start_example(backends.each_ref().map(|backend| backend.address));
    let path = "/delay/50ms";
    run_wrk(web, path, 4, 2);
    let load = thread::spawn(move || run_wrk(web, path, 100, 10));
    thread::sleep(Duration::from_secs(4));
    let mut in_flight: Vec<u64> = (0..50)
        .map(|_| {
            thread::sleep(Duration::from_millis(100));
            let backends = node.api_view("backends")["backends"].as_array().unwrap().clone();
            let rule_backends = backends.iter().filter(|backend| backend["upstream"] == "app");
            rule_backends.map(|backend| backend["active"].as_u64().unwrap()).sum()
        })
        .collect();
    let output = load.join().unwrap();
    in_flight.sort_unstable();
    let (median, responses) = (in_flight[25], number_near(&output, " requests in"));
    report(&format!(
        "adaptive limit: {median} of 100 requests at two backends, {responses} responses"
    ));
    assert!(!output.contains("Non-2xx") && !output.contains("errors"), "{output}");
    assert!(
        (BACKEND_CONCURRENCY..BACKEND_CONCURRENCY * 2 * 3).contains(&median),
        "{median} in flight\n{output}"
    );
    // The backends can serve 320 requests per second.
    assert!(responses > 3200 * 6 / 10, "{output}");
    // Four requests run concurrently, and the rest are queued.
    let output = run_wrk(web, "/reports/delay/50ms", 16, 2);
    assert!(!output.contains("errors") && number_near(&output, " requests in") > 20, "{output}");
}

#[test]
#[ignore = "release: variant that runs alone; needs wrk and nginx"]
fn fast_failing_backend_gets_little_traffic() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let healthy = Backend::http("b");
    let failing = free_loopback_addr();
    let block = format!("http {{ server {{ listen {failing}; location / {{ return 500; }} }} }}");
    let _nginx = Server::nginx(failing, &block);
    let (_node, web) = start_example([healthy.address(), failing]);
    let output = run_wrk(web, "/delay/10ms", 32, 3);
    let (total, failed) =
        (number_near(&output, " requests in"), number_near(&output, "Non-2xx or 3xx responses:"));
    report(&format!("a backend that fails fast: {failed} of {total} requests"));
    // A fast-failing backend would otherwise attract nearly all requests.
    assert!(failed > 0 && failed * 5 < total, "{output}");
}
