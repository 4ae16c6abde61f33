//! Runs the manual's example with overloaded or fast-failing backends: HAProxy with a concurrency
//! limit, and nginx that returns 500.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{HAPROXY, NGINX, Server, loopback};
use crate::harness::{Need, report, run, turn};
use crate::pages::example_with;

const NEEDS: [Need; 5] = [Need::Tool("wrk", "wrk"), HAPROXY, NGINX[0], NGINX[1], Need::IdleHost];
/// The number of requests that each backend handles concurrently.
const AT_ONCE: u64 = 8;

/// Starts the manual's example with these backends. Also returns the rule's address.
fn example(backends: [SocketAddr; 2]) -> (Node, SocketAddr) {
    let example = example_with(&["balance: peak_ewma"]);
    let web = loopback();
    let text = example
        .replace("0.0.0.0:8080", &web.to_string())
        .replace("10.0.1.1:8081", &backends[0].to_string())
        .replace("10.0.1.2:8081", &backends[1].to_string());
    (Node::start(Host::here(), "n", &text), web)
}

/// Passes [`AT_ONCE`] concurrent requests to `server` and queues the rest.
fn busy(server: SocketAddr) -> Server {
    let address = loopback();
    let sections = format!(
        "frontend f\n  mode http\n  bind {address}\n  maxconn 1000\n  default_backend b\n\
         backend b\n  mode http\n  timeout queue 20s\n  server s {server} maxconn {AT_ONCE}\n"
    );
    Server::haproxy(address, &sections)
}

/// Runs `wrk` with this many clients and returns its output.
fn wrk(web: SocketAddr, path: &str, clients: u32, seconds: u32) -> String {
    let mut wrk = Command::new("wrk");
    wrk.args(["--threads", "1", "--connections", &clients.to_string(), "--timeout", "10s"]);
    wrk.args(["--duration", &format!("{seconds}s"), &format!("http://{web}{path}")]);
    run(&mut wrk, Duration::from_secs(60))
}

/// The number before or after `words`.
fn number(text: &str, words: &str) -> u64 {
    let Some((before, after)) = text.split_once(words) else { return 0 };
    let behind = after.split_whitespace().next().and_then(|word| word.parse().ok());
    behind.or_else(|| before.split_whitespace().last()?.parse().ok()).unwrap_or(0)
}

#[test]
#[ignore = "needs wrk, haproxy and nginx: run with cargo test --test e2e -- --ignored"]
fn the_limit_of_the_example_follows_what_the_backends_can_do() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let servers = ["b1", "b2"].map(Backend::http);
    let backends = servers.each_ref().map(|server| busy(server.address()));
    let (node, web) = example(backends.each_ref().map(|backend| backend.address));
    let path = "/delay/50ms";
    wrk(web, path, 4, 2);
    let load = thread::spawn(move || wrk(web, path, 100, 10));
    thread::sleep(Duration::from_secs(4));
    let mut under_way: Vec<u64> = (0..50)
        .map(|_| {
            thread::sleep(Duration::from_millis(100));
            let backends = node.view("backends")["backends"].as_array().unwrap().clone();
            let of_rule = backends.iter().filter(|backend| backend["rule"] == "shop");
            of_rule.map(|backend| backend["active"].as_u64().unwrap()).sum()
        })
        .collect();
    let said = load.join().unwrap();
    under_way.sort_unstable();
    let (median, answers) = (under_way[25], number(&said, " requests in"));
    report(&format!("adaptive limit: {median} of 100 requests at two backends, {answers} answers"));
    assert!(!said.contains("Non-2xx") && !said.contains("errors"), "{said}");
    assert!((AT_ONCE..AT_ONCE * 2 * 3).contains(&median), "{median} at once\n{said}");
    // The backends can serve 320 requests per second.
    assert!(answers > 3200 * 6 / 10, "{said}");
    // Four requests run concurrently, and the rest are queued.
    let said = wrk(web, "/reports/delay/50ms", 16, 2);
    assert!(!said.contains("errors") && number(&said, " requests in") > 20, "{said}");
}

#[test]
#[ignore = "needs wrk and nginx: run with cargo test --test e2e -- --ignored"]
fn a_backend_of_the_example_that_fails_fast_gets_hardly_anything() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let well = Backend::http("b");
    let failing = loopback();
    let block = format!("http {{ server {{ listen {failing}; location / {{ return 500; }} }} }}");
    let _nginx = Server::nginx(failing, &block);
    let (_node, web) = example([well.address(), failing]);
    let said = wrk(web, "/delay/10ms", 32, 3);
    let (all, failed) = (number(&said, " requests in"), number(&said, "Non-2xx or 3xx responses:"));
    report(&format!("a backend that fails fast: {failed} of {all} requests"));
    // A fast-failing backend would otherwise attract nearly all requests.
    assert!(failed > 0 && failed * 5 < all, "{said}");
}
