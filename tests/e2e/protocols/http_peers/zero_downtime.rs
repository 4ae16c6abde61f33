//! Requests under load while nodes reload, die and drain: none may fail.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::clients::KeepAliveLoad;
use super::start_node;
use crate::harness::backend::Backend;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{Requirement, acquire_permit, report, run, wait_until};

/// The duration of the load. `LOAD_SECONDS` overrides it.
pub(super) fn load_duration() -> Duration {
    let seconds = std::env::var("LOAD_SECONDS").ok();
    Duration::from_secs(seconds.map_or(8, |seconds| seconds.parse().expect("LOAD_SECONDS")))
}

#[test]
#[ignore = "needs wrk: run with cargo test --test e2e -- --ignored"]
fn reloads_under_load_drop_no_requests_or_connections() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("wrk", "wrk"), Requirement::IdleHost])
    else {
        return;
    };
    let backends = ["b1", "b2", "b3"].map(Backend::http);
    let address = |index: usize| backends[index % 3].address();
    let (mut node, web) = start_node(&[address(0), address(1)], &[]);
    let initial_config = node.config_text().to_owned();
    // Each step changes the backends and adds or removes a route, a limit or a header.
    let variant = |step: usize| {
        let route = |extra_settings: &str| {
            let backend = address(step);
            format!(
                "routes: [{{ match: {{ path_prefix: /bytes }}, backends: [\"{backend}\"]{extra_settings} }}]"
            )
        };
        let settings = [
            "balance: least_connections".to_owned(),
            "rate_limit: { requests_per_second: 1000000, burst: 1000000 }".to_owned(),
            route(""),
            route(", response_headers: { set: { X-Step: \"1\" } }"),
        ];
        let servers = format!("backends: [\"{}\", \"{}\"]", address(step), address(step + 1));
        let initial_backends = format!("backends: [\"{}\", \"{}\"]", address(0), address(1));
        format!(
            "{}    {}\n",
            initial_config.replace(&initial_backends, &servers),
            settings[step % settings.len()]
        )
    };

    let seconds = load_duration().as_secs();
    let url = format!("http://{web}/");
    let (start, load) = (Instant::now(), KeepAliveLoad::start(&[web], 8, Duration::ZERO));
    let wrk_thread = thread::spawn(move || {
        let mut wrk = Command::new("wrk");
        // By default, wrk reports a response that takes 2 s as an error.
        wrk.args(["--timeout", "20s"]);
        wrk.args(["--threads", "1", "--connections", "16", "--duration", &format!("{seconds}s")]);
        run(wrk.arg(url), Duration::from_secs(seconds + 20))
    });
    let mut reloads = 0;
    while start.elapsed() < load_duration() {
        let next_reload = Instant::now() + Duration::from_secs(1);
        let previous_digest = config_digest(&node);
        reloads += 1;
        node.replace_config(&variant(reloads));
        node.signal(libc::SIGHUP);
        wait_until("the new configuration is active", DEFAULT_TIMEOUT, || {
            (config_digest(&node) != previous_digest).then_some(())
        });
        thread::sleep(next_reload.saturating_duration_since(Instant::now()));
    }
    let stats = load.stop();
    let wrk_output = wrk_thread.join().unwrap();
    report(&format!("reload: {} responses, {reloads} reloads", stats.responses));
    stats.assert_no_failures();
    assert_eq!(stats.connections, 8, "every client has kept its connection");
    assert!(
        wrk_output.contains("requests in")
            && !wrk_output.contains("errors")
            && !wrk_output.contains("Non-"),
        "{wrk_output}"
    );
}

/// The digest of the running configuration.
fn config_digest(node: &Node) -> String {
    node.api_view("status")["config"]["digest"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn killing_one_node_fails_no_requests_on_the_others() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let limit = "rate_limit: { requests_per_second: 1000000, burst: 1000000 }";
    let mut cluster = TestCluster::start(&["protocol: http", limit]);
    let start = Instant::now();
    let loads =
        [0, 1].map(|node| KeepAliveLoad::start(&[cluster.web[node]], 4, Duration::from_millis(1)));
    let mut kills = 0;
    while kills == 0 || start.elapsed() < load_duration() {
        kills += 1;
        cluster.nodes[2].kill();
        let is_detected =
            || cluster.nodes[..2].iter().all(|node| node.member_state("n3") == "failed");
        wait_until("n1 and n2 see n3 failed", DEFAULT_TIMEOUT, || is_detected().then_some(()));
        cluster.nodes[2].relaunch();
        cluster.wait_converged(DEFAULT_TIMEOUT);
        cluster.nodes[2].wait_ready();
    }
    for stats in loads.map(KeepAliveLoad::stop) {
        report(&format!("kill -9: {} responses, {kills} kills", stats.responses));
        stats.assert_no_failures();
        assert_eq!(stats.connections, 4, "every client has kept its connection");
    }
}

#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn shutdown_completes_in_flight_requests_and_clients_fail_over() {
    // A stopping node closes the connection of a client that stalls between two requests.
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let backend = Backend::http("b");
    let (mut stopping_node, web) = start_node(&[backend.address()], &[]);
    let (_other, fallback_addr) = start_node(&[backend.address()], &[]);
    // These clients usually have a response in flight, and fail over to the other node.
    let load = KeepAliveLoad::start(&[web, fallback_addr], 16, Duration::ZERO);
    let slow = format!("http://{web}/delay/1500");
    let slow = thread::spawn(move || crate::protocols::tls::curl(&[&slow]));
    stopping_node.wait_for_connections(17);
    stopping_node.signal(libc::SIGTERM);
    let (status, took) = stopping_node.wait_exit(DEFAULT_TIMEOUT);
    assert_eq!(status.code(), Some(0));
    assert!(slow.join().unwrap().starts_with("Reply from upstream b"));
    let stats = load.stop();
    report(&format!("shutdown: {} responses, exited after {took:.2?}", stats.responses));
    stats.assert_no_failures();
    assert_eq!(stats.connections, 32, "every client has failed over once");
}
