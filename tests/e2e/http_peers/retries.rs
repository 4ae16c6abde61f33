//! Retries under load: a flapping backend causes no client errors, and an outage of all backends
//! causes no retry storm.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::calm::duration;
use super::clients::Load;
use super::node;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{NGINX, Server, directory, loopback, text};
use crate::harness::{Need, report, run, turn};
use crate::pages::example_with;
use crate::tls::{curl, rule};

/// An nginx that rejects every request with its own response and logs each one.
struct Refusing {
    address: SocketAddr,
    log: tempfile::TempDir,
    _nginx: Server,
}

impl Refusing {
    fn start() -> Refusing {
        let (address, log) = (loopback(), directory());
        let file = text(&log.path().join("requests"));
        let blocks = format!(
            "http {{\nkeepalive_requests 1000000;\nserver {{ listen {address}; \
             location / {{ access_log {file}; return 503; }} }}\n}}"
        );
        Refusing { address, log, _nginx: Server::nginx(address, &blocks) }
    }

    fn requests(&self) -> usize {
        let log = fs::read_to_string(self.log.path().join("requests"));
        log.map_or(0, |log| log.lines().count())
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn no_request_fails_while_a_backend_dies_and_comes_back_every_few_seconds() {
    let Some(_turn) = turn(&[]) else { return };
    let mut backends = ["b1", "b2", "b3"].map(Backend::http);
    let addresses = backends.each_ref().map(Backend::address);
    // A killed backend may have processed the request, so POST is retried only if configured.
    let rules = [("web", "retries: {}", "PUT"), ("all", "retries: { methods: all }", "POST")];
    let listen = [loopback(), loopback()];
    let text: String = rules
        .iter()
        .zip(listen)
        .map(|((name, retries, _), listen)| {
            rule(name, listen, &addresses, &["protocol: http", retries])
        })
        .collect();
    let node = Node::start(Host::here(), "n", &format!("rules:\n{text}"));
    let start = Instant::now();
    let loads = [0, 1].map(|at| Load::short(rules[at].2, &[listen[at]], 4, Duration::ZERO));
    let mut deaths = 0;
    while start.elapsed() < duration() {
        let backend = &mut backends[deaths % 3];
        deaths += 1;
        backend.kill();
        thread::sleep(Duration::from_millis(1000));
        backend.restart();
        thread::sleep(Duration::from_millis(1000));
    }
    for (seen, (name, ..)) in loads.map(Load::stop).into_iter().zip(rules) {
        let retries = node.metric("tidegate_retries_total", &[&format!("rule=\"{name}\"")]);
        report(&format!("{name}: {} answers, {deaths} deaths, {retries:?} retries", seen.answers));
        seen.assert_flawless();
        assert_eq!(seen.connections, 4, "every client has kept its connection");
    }
}

#[test]
#[ignore = "needs nginx and wrk: run with cargo test --test e2e -- --ignored"]
fn with_all_backends_refusing_their_load_grows_by_no_more_than_the_budget() {
    let needs = [NGINX[0], NGINX[1], Need::Tool("wrk", "wrk"), Need::Tool("curl", "curl")];
    let Some(_turn) = turn(&needs) else { return };
    let backends = [Refusing::start(), Refusing::start()];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let (node, web) = node(&addresses, &["retries: { attempts: 5, budget: 20% }"]);
    let url = format!("http://{web}/");
    let seconds = duration().as_secs().min(12);
    let mut wrk = Command::new("wrk");
    wrk.args(["--threads", "1", "--connections", "8", "--duration", &format!("{seconds}s"), &url]);
    let said = run(&mut wrk, Duration::from_secs(seconds + 20));
    let number =
        |line: &str| -> Option<usize> { line.split_whitespace().find_map(|w| w.parse().ok()) };
    let answers = said.lines().find(|line| line.contains(" requests in ")).and_then(number);
    let answers = answers.unwrap_or_else(|| panic!("{said}"));
    let refused = said.lines().find(|line| line.contains("Non-2xx")).and_then(number);
    assert_eq!(refused, Some(answers), "{said}");
    assert!(!said.contains("Socket errors"), "{said}");

    let tries: usize = backends.iter().map(Refusing::requests).sum();
    let no_budget = node.metric("tidegate_retries_total", &["result=\"no_budget\""]).unwrap();
    report(&format!("outage: {answers} answers, {tries} tries, {no_budget} without a budget"));
    // Allow for requests in flight when the clients disconnected.
    let most = answers + answers / 5 + 2 * 8;
    assert!(
        (answers + answers / 10..=most).contains(&tries),
        "{tries} of {answers}: {most} at most"
    );
    let page = run(Command::new("curl").args(["--silent", &url]), Duration::from_secs(10));
    assert!(page.contains("<center>nginx"), "its own words, not ours: {page}");
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn the_example_of_the_page_hides_a_backend_that_refuses() {
    let needs = [NGINX[0], NGINX[1], Need::Tool("curl", "curl")];
    let Some(_turn) = turn(&needs) else { return };
    let (refusing, good) = (Refusing::start(), Backend::http("good"));
    let mut example = example_with(&["retries:", "10.0.1.1:8081"]);
    let web = loopback();
    for (written, ours) in [
        ("0.0.0.0:8080", web),
        ("10.0.1.1:8081", refusing.address),
        ("10.0.1.2:8081", good.address()),
    ] {
        assert!(example.contains(written), "{written} is not in the example");
        example = example.replace(written, &ours.to_string());
    }
    // A TCP health check considers both backends healthy.
    let node = Node::start(Host::here(), "n", &example);
    let posted = ["--data", "item=1"];
    for round in 0..4 {
        for (path, more) in [("", &[][..]), ("orders", &posted[..])] {
            let url = format!("http://{web}/{path}");
            let answer = curl(&[&[url.as_str()][..], more].concat());
            assert!(answer.starts_with("Reply from upstream good"), "{round}, {path}: {answer}");
        }
    }
    let requests = refusing.requests();
    assert!(requests > 0, "the first backend was never asked: the test shows nothing");
    let retried = node.metric("tidegate_retries_total", &["result=\"ok\""]);
    assert_eq!(retried, Some(requests as f64));
    let admitted = node.metric("tidegate_limit_admitted_total", &[]);
    assert_eq!(admitted, Some(8.0), "a request is charged once, however often it is tried");
}
