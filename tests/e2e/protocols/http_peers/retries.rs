//! Retries under load: a flapping backend causes no client errors, and an outage of all backends
//! causes no retry storm.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::clients::KeepAliveLoad;
use super::start_node;
use super::zero_downtime::load_duration;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{NGINX, Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, report, run, wait_until};
use crate::pages::{example_with, substitute};
use crate::protocols::tls::{curl, rule_yaml};

/// An nginx that responds to every request with its own 503 page and logs each one.
struct UnavailableBackend {
    address: SocketAddr,
    log: tempfile::TempDir,
    _nginx: Server,
}

impl UnavailableBackend {
    fn start() -> UnavailableBackend {
        let (address, log) = (free_loopback_addr(), temp_dir());
        let file = path_string(&log.path().join("requests"));
        let blocks = format!(
            "http {{\nkeepalive_requests 1000000;\nserver {{ listen {address}; \
             location / {{ access_log {file}; return 503; }} }}\n}}"
        );
        UnavailableBackend { address, log, _nginx: Server::nginx(address, &blocks) }
    }

    fn request_count(&self) -> usize {
        let log = fs::read_to_string(self.log.path().join("requests"));
        log.map_or(0, |log| log.lines().count())
    }
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn retries_hide_repeated_backend_restarts() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut backends = ["b1", "b2", "b3"].map(Backend::http);
    let addresses = backends.each_ref().map(Backend::address);
    // A killed backend may have processed the request, so POST is retried only if configured.
    let rules = [("web", "retries: {}", "PUT"), ("all", "retries: { methods: all }", "POST")];
    let listen = [free_loopback_addr(), free_loopback_addr()];
    let text: String = rules
        .iter()
        .zip(listen)
        .map(|((name, retries, _), listen)| {
            rule_yaml(name, listen, &addresses, &["protocol: http", retries])
        })
        .collect();
    let node = Node::start(Host::local(), "n", &format!("rules:\n{text}"));
    let start = Instant::now();
    let loads = [0, 1].map(|index| {
        KeepAliveLoad::start_with_short_responses(
            rules[index].2,
            &[listen[index]],
            4,
            Duration::ZERO,
        )
    });
    let mut kills = 0;
    while start.elapsed() < load_duration() {
        let backend = &mut backends[kills % 3];
        kills += 1;
        backend.kill();
        thread::sleep(Duration::from_millis(1000));
        backend.restart();
        thread::sleep(Duration::from_millis(1000));
    }
    for (stats, (name, ..)) in loads.map(KeepAliveLoad::stop).into_iter().zip(rules) {
        let retries = node.metric("tidegate_retries_total", &[&format!("rule=\"{name}\"")]);
        report(&format!(
            "{name}: {} responses, {kills} kills, {retries:?} retries",
            stats.responses
        ));
        stats.assert_no_failures();
        assert_eq!(stats.connections, 4, "every client has kept its connection");
    }
}

#[test]
#[ignore = "needs nginx and wrk: run with cargo test --test e2e -- --ignored"]
fn retry_budget_caps_extra_load_when_all_backends_fail() {
    let requirements =
        [NGINX[0], NGINX[1], Requirement::Tool("wrk", "wrk"), Requirement::Tool("curl", "curl")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let backends = [UnavailableBackend::start(), UnavailableBackend::start()];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let (node, web) = start_node(&addresses, &["retries: { attempts: 5, budget: 20% }"]);
    let url = format!("http://{web}/");
    let seconds = load_duration().as_secs().min(12);
    let mut wrk = Command::new("wrk");
    // By default, wrk reports a response that takes 2 s as an error.
    wrk.args(["--timeout", "20s"]);
    wrk.args(["--threads", "1", "--connections", "8", "--duration", &format!("{seconds}s"), &url]);
    let output = run(&mut wrk, Duration::from_secs(seconds + 20));
    let first_number =
        |line: &str| -> Option<usize> { line.split_whitespace().find_map(|w| w.parse().ok()) };
    let responses =
        output.lines().find(|line| line.contains(" requests in ")).and_then(first_number);
    let responses = responses.unwrap_or_else(|| panic!("{output}"));
    let non_2xx = output.lines().find(|line| line.contains("Non-2xx")).and_then(first_number);
    assert_eq!(non_2xx, Some(responses), "{output}");
    assert!(!output.contains("Socket errors"), "{output}");

    let attempts: usize = backends.iter().map(UnavailableBackend::request_count).sum();
    let no_budget = node.metric("tidegate_retries_total", &["result=\"no_budget\""]).unwrap();
    report(&format!(
        "outage: {responses} responses, {attempts} attempts, {no_budget} without a budget"
    ));
    // Allow for requests in flight when the clients disconnected.
    let max_attempts = responses + responses / 5 + 2 * 8;
    assert!(
        (responses + responses / 10..=max_attempts).contains(&attempts),
        "{attempts} of {responses}: {max_attempts} at most"
    );
    let page = run(Command::new("curl").args(["--silent", &url]), Duration::from_secs(10));
    assert!(page.contains("<center>nginx"), "expected the backend's error page: {page}");
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn retry_example_hides_a_backend_that_returns_503() {
    let requirements = [NGINX[0], NGINX[1], Requirement::Tool("curl", "curl")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (unavailable, healthy) = (UnavailableBackend::start(), Backend::http("good"));
    let web = free_loopback_addr();
    let replacements = [
        ("0.0.0.0:8080", web.to_string()),
        ("10.0.1.1:8081", unavailable.address.to_string()),
        ("10.0.1.2:8081", healthy.address().to_string()),
    ];
    let example = substitute(&example_with(&["retries:", "10.0.1.1:8081"]), &replacements);
    // A TCP health check considers both backends healthy.
    let node = Node::start(Host::local(), "n", &example);
    let post_args = ["--data", "item=1"];
    for round in 0..4 {
        for (path, extra_args) in [("", &[][..]), ("orders", &post_args[..])] {
            let url = format!("http://{web}/{path}");
            let response = curl(&[&[url.as_str()][..], extra_args].concat());
            assert!(
                response.starts_with("Reply from upstream good"),
                "{round}, {path}: {response}"
            );
        }
    }
    node.wait_idle();
    let requests = unavailable.request_count();
    assert!(requests > 0, "the first backend got no request: the result is meaningless");
    let retried = node.metric("tidegate_retries_total", &["result=\"ok\""]);
    // nginx logs a request after its response.
    wait_until(&format!("nginx has logged {retried:?} requests"), DEFAULT_TIMEOUT, || {
        (retried == Some(unavailable.request_count() as f64)).then_some(())
    });
    let admitted = node.metric("tidegate_limit_admitted_total", &[]);
    assert_eq!(admitted, Some(8.0), "a request is charged once, however often it is tried");
}
