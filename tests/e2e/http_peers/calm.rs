//! Requests under load while nodes reload, die and drain: none may fail.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::clients::Load;
use super::node;
use crate::harness::backend::Backend;
use crate::harness::node::{Node, SOON};
use crate::harness::trio::Trio;
use crate::harness::{Need, report, run, turn, until};

/// The duration of the load. `LOAD_SECONDS` overrides it.
pub(super) fn duration() -> Duration {
    let seconds = std::env::var("LOAD_SECONDS").ok();
    Duration::from_secs(seconds.map_or(8, |seconds| seconds.parse().expect("LOAD_SECONDS")))
}

#[test]
#[ignore = "needs wrk: run with cargo test --test e2e -- --ignored"]
fn no_request_fails_and_no_connection_ends_while_the_configuration_changes_every_second() {
    let Some(_turn) = turn(&[Need::Tool("wrk", "wrk")]) else { return };
    let backends = ["b1", "b2", "b3"].map(Backend::http);
    let address = |index: usize| backends[index % 3].address();
    let (mut node, web) = node(&[address(0), address(1)], &[]);
    let first = node.body().to_owned();
    // Each step changes the backends and adds or removes a route, a limit or a header.
    let variant = |step: usize| {
        let route = |more: &str| {
            let backend = address(step);
            format!(
                "routes: [{{ match: {{ path_prefix: /bytes }}, backends: [\"{backend}\"]{more} }}]"
            )
        };
        let keys = [
            "balance: least_connections".to_owned(),
            "rate_limit: { requests_per_second: 1000000, burst: 1000000 }".to_owned(),
            route(""),
            route(", response_headers: { set: { X-Step: \"1\" } }"),
        ];
        let servers = format!("backends: [\"{}\", \"{}\"]", address(step), address(step + 1));
        let before = format!("backends: [\"{}\", \"{}\"]", address(0), address(1));
        format!("{}    {}\n", first.replace(&before, &servers), keys[step % keys.len()])
    };

    let seconds = duration().as_secs();
    let url = format!("http://{web}/");
    let (start, load) = (Instant::now(), Load::start(&[web], 8, Duration::ZERO));
    let pressure = thread::spawn(move || {
        let mut wrk = Command::new("wrk");
        wrk.args(["--threads", "1", "--connections", "16", "--duration", &format!("{seconds}s")]);
        run(wrk.arg(url), Duration::from_secs(seconds + 20))
    });
    let mut reloads = 0;
    while start.elapsed() < duration() {
        let next = Instant::now() + Duration::from_secs(1);
        let before = digest(&node);
        reloads += 1;
        node.replace(&variant(reloads));
        node.signal(libc::SIGHUP);
        until("it runs by the new file", SOON, || (digest(&node) != before).then_some(()));
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    let seen = load.stop();
    let wrk = pressure.join().unwrap();
    report(&format!("reload: {} answers, {reloads} reloads", seen.answers));
    seen.assert_flawless();
    assert_eq!(seen.connections, 8, "every client has kept its connection");
    assert!(
        wrk.contains("requests in") && !wrk.contains("errors") && !wrk.contains("Non-"),
        "{wrk}"
    );
}

/// The digest of the running configuration.
fn digest(node: &Node) -> String {
    node.view("status")["config"]["digest"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn no_request_fails_at_two_nodes_while_the_third_is_killed() {
    let Some(_turn) = turn(&[]) else { return };
    let limit = "rate_limit: { requests_per_second: 1000000, burst: 1000000 }";
    let mut trio = Trio::start(&["protocol: http", limit]);
    let start = Instant::now();
    let loads = [0, 1].map(|node| Load::start(&[trio.web[node]], 4, Duration::from_millis(1)));
    let mut kills = 0;
    while kills == 0 || start.elapsed() < duration() {
        kills += 1;
        trio.nodes[2].kill();
        let noticed = || trio.nodes[..2].iter().all(|node| node.sees("n3") == "failed");
        until("n1 and n2 see n3 failed", SOON, || noticed().then_some(()));
        trio.nodes[2].relaunch();
        trio.wait_whole(SOON);
        trio.nodes[2].wait_ready();
    }
    for seen in loads.map(Load::stop) {
        report(&format!("kill -9: {} answers, {kills} kills", seen.answers));
        seen.assert_flawless();
        assert_eq!(seen.connections, 4, "every client has kept its connection");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn a_node_that_ends_answers_what_is_under_way_and_sends_its_clients_on() {
    let Some(_turn) = turn(&[]) else { return };
    let backend = Backend::http("b");
    let (mut ending, web) = node(&[backend.address()], &[]);
    let (_other, next) = node(&[backend.address()], &[]);
    // These clients usually have a response in flight, and fail over to the other node.
    let load = Load::start(&[web, next], 16, Duration::ZERO);
    let slow = format!("http://{web}/delay/1500");
    let slow = thread::spawn(move || crate::tls::curl(&[&slow]));
    until("all are at work", SOON, || {
        (ending.metric("tidegate_connections_active", &[]) >= Some(17.0)).then_some(())
    });
    ending.signal(libc::SIGTERM);
    let (status, took) = ending.wait_exit(SOON);
    assert_eq!(status.code(), Some(0));
    assert!(slow.join().unwrap().starts_with("Reply from upstream b"));
    let seen = load.stop();
    report(&format!("end of a node: {} answers, gone after {took:.2?}", seen.answers));
    seen.assert_flawless();
    assert_eq!(seen.connections, 32, "every client has gone on once");
}
