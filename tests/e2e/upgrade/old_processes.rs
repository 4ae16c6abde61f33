//! The connections of old processes stay under the node's control.

use std::fs;
use std::net::SocketAddr;

use serde_json::json;
use tidegate_test_support::tail::TailCommand;

use super::{HttpConnection, TIMEOUT, UpgradableNode, wait_for_exit};
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, signal, wait_until};
use crate::observability::otlp::{self, Collector, OTLP};

/// Starts a node with one TCP rule. `top` has top-level settings, and `rule` has rule settings.
fn start_node(backend: &Backend, top: &str, rule: &str) -> (UpgradableNode, SocketAddr) {
    let web = free_loopback_addr();
    let config = format!(
        "workers: 1\n{top}\nrules: [{{ name: web, listen: '{web}', backends: ['{}'], {rule} }}]",
        backend.address()
    );
    (UpgradableNode::start("n", &config), web)
}

#[track_caller]
fn wait_for_close(connection: &mut EchoConnection) {
    wait_until("the connection is closed", TIMEOUT, || connection.check_alive().err());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn commands_and_metrics_include_the_connections_of_old_processes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "access_log: access.log", "");
    let mut held = Vec::new();
    let old = [(); 2].map(|()| {
        held.push(EchoConnection::open(web).unwrap());
        node.upgrade()
    });
    held.push(EchoConnection::open(web).unwrap());
    node.wait_for_old_processes(&old);
    let status = node.command("status").unwrap();
    assert!(status.contains(&format!("pid {}, version ", old[0])), "{status}");
    for gauge in ["live_connections", "connections_active", "backend_connections_active"] {
        node.wait_for_metric(&format!("tidegate_{gauge}"), &[], 3.0);
    }
    let (list, _) = wait_until("all processes list their connections", TIMEOUT, || {
        Some(node.api_view("connections?sort=oldest&limit=2")).filter(|list| list["total"] == 3)
    });
    assert_eq!(list["more"], true, "{list}");

    fs::rename(node.path("access.log"), node.path("rotated.log")).unwrap();
    node.command("reload").unwrap();
    let oldest = list["connections"][0]["id"].as_str().unwrap();
    node.command(&format!("connections kill {oldest}")).unwrap();
    wait_for_close(&mut held[0]);
    node.wait_for_old_processes(&old[1..]);
    assert_eq!(held[1].check_alive(), Ok(()));

    node.command(&format!("drain {} --cut --force", backend.address())).unwrap();
    wait_for_close(&mut held[1]);
    wait_for_exit(old[1]);
    node.wait_for_metric("tidegate_sessions_total", &["reason=\"kill_cut\""], 1.0);
    node.wait_for_metric("tidegate_connections_total", &[], 3.0);
    node.wait_for_metric("tidegate_backend_connections_active", &[], 0.0);
    wait_until("all three connections are in the reopened log", TIMEOUT, || {
        (fs::read_to_string(node.path("access.log")).ok()?.lines().count() == 3).then_some(())
    });
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn ban_closes_connections_in_an_old_process() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "", "");
    let mut held = EchoConnection::open(web).unwrap();
    let old = node.upgrade();
    node.command("ban 127.0.0.1 --cut").unwrap();
    wait_for_close(&mut held);
    wait_for_exit(old);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn connection_limits_count_the_connections_of_old_processes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    for (top, limit) in [
        ("", "connection_limit: { per_client: 2 }"),
        ("", "connection_limit: { total: 2 }"),
        ("", "backend_connection_limit: 2"),
        (
            "cluster: { bind_addr: '127.0.0.1:0' }",
            "connection_limit: { per_client: 2, scope: cluster }",
        ),
        (
            "cluster: { bind_addr: '127.0.0.1:0' }",
            "backend_connection_limit: { limit: 2, scope: cluster }",
        ),
    ] {
        let top = top.replace("127.0.0.1:0", &free_loopback_addr().to_string());
        let (node, web) = start_node(&backend, &top, limit);
        let mut held = Vec::new();
        for _ in 0..2 {
            held.push(EchoConnection::open(web).expect(limit));
            node.upgrade();
        }
        assert!(EchoConnection::open(web).is_err(), "{limit}");
        held.remove(0);
        held.push(wait_until(limit, TIMEOUT, || EchoConnection::open(web).ok()).0);
        assert!(EchoConnection::open(web).is_err(), "{limit}");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn old_process_closes_its_connections_after_upgrade_timeout() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "upgrade_timeout: 1s", "");
    let mut held = EchoConnection::open(web).unwrap();
    let old = node.upgrade();
    wait_for_close(&mut held);
    wait_for_exit(old);
    node.wait_for_metric("tidegate_sessions_total", &["reason=\"shutdown_cut\""], 1.0);
}

#[test]
#[ignore = "release: upgrades a node seventeen times"]
fn oldest_of_seventeen_old_processes_is_stopped_even_if_it_is_frozen() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "", "");
    let (mut held, mut old) = (Vec::new(), Vec::new());
    for count in 1..=17 {
        if count == 17 {
            node.wait_for_old_processes(&old);
            signal(old[0], libc::SIGSTOP);
        }
        held.push(EchoConnection::open(web).unwrap());
        old.push(node.upgrade());
    }
    wait_for_exit(old[0]);
    node.wait_for_old_processes(&old[1..]);
    held[1..].iter_mut().for_each(|connection| assert_eq!(connection.check_alive(), Ok(())));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn old_processes_exit_when_the_node_stops_or_crashes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    for stop_signal in [libc::SIGTERM, libc::SIGKILL] {
        let (node, web) = start_node(&backend, "shutdown_timeout: 1s", "");
        let _held = EchoConnection::open(web).unwrap();
        let (old, current) = (node.upgrade(), node.pid());
        signal(current, stop_signal);
        [old, current].into_iter().for_each(wait_for_exit);
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn stop_closes_the_idle_http_connections_of_an_old_process() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::http("b");
    let (node, web) =
        start_node(&backend, "shutdown_timeout: 1h", "protocol: http, http: { keep_alive: 1h }");
    let mut idle = HttpConnection::open(web).unwrap();
    idle.get("/").unwrap();
    let (old, current) = (node.upgrade(), node.pid());
    node.command("leave").unwrap();
    [old, current].into_iter().for_each(wait_for_exit);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn tail_reports_a_gap_when_an_old_process_is_killed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "", "");
    let _held = EchoConnection::open(web).unwrap();
    let old = node.upgrade();
    let tail = TailCommand::start(super::binary(), node.admin, "");
    tail.expect("following 1 node");
    signal(old, libc::SIGKILL);
    tail.expect("the tail was interrupted");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn tail_resumes_after_an_upgrade_and_shows_the_last_connection_of_the_old_process() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (node, web) = start_node(&backend, "", "");
    let held = EchoConnection::open(web).unwrap();
    let tail = TailCommand::start(super::binary(), node.admin, "");
    tail.expect("following 1 node");
    let old = node.upgrade();
    tail.expect("the tail was interrupted");
    for connection in [held, EchoConnection::open(web).unwrap()] {
        drop(connection);
        tail.expect(&format!("TCP {web}"));
    }
    wait_for_exit(old);
}

#[test]
#[ignore = "needs opentelemetry-proto: run with cargo test --test e2e -- --ignored"]
fn old_process_exports_its_last_spans() {
    let Some(_permit) = acquire_permit(&[OTLP]) else { return };
    let (collector, backend) = (Collector::start("http", None), Backend::http("b"));
    let web = free_loopback_addr();
    let rule = otlp::rule(web, &format!("backends: ['{}']", backend.address()));
    let node =
        UpgradableNode::start("n", &format!("{rule}tracing: {{ endpoint: '{}' }}", collector.url));
    let mut held = HttpConnection::open(web).unwrap();
    held.get("/first").unwrap();
    let old = node.upgrade();
    held.get("/last").unwrap();
    drop(held);
    wait_for_exit(old);
    collector.span(json!({ "url.path": "/last" }));
    node.wait_for_metric("tidegate_spans_exported_total", &[], 4.0);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn split_waits_for_the_connections_of_an_old_process_and_cuts_them() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (blue, green, web) = (Backend::echo("blue"), Backend::echo("green"), free_loopback_addr());
    let config = format!(
        "workers: 1
upstreams:
  - {{ name: blue, backends: ['{}'] }}
  - {{ name: green, backends: ['{}'] }}
  - {{ name: shop, groups: [{{ upstream: blue, weight: 1 }}, {{ upstream: green, weight: 0 }}] }}
rules: [{{ name: web, listen: '{web}', upstream: shop }}]",
        blue.address(),
        green.address()
    );
    let node = UpgradableNode::start("n", &config);
    let mut held = EchoConnection::open(web).unwrap();
    let old = node.upgrade();
    let wait_for_error = |expected: &str| {
        wait_until(expected, TIMEOUT, || {
            let error = node.command("split shop blue=0 green=1 --wait --timeout 1ms").unwrap_err();
            error.contains(expected).then_some(())
        });
    };
    wait_for_error("has 1 connection in group blue");
    assert_eq!(held.check_alive(), Ok(()));
    signal(old, libc::SIGSTOP);
    wait_for_error("has an old process that does not respond");
    signal(old, libc::SIGCONT);
    node.command("split shop blue=0 green=1 --cut-after 10ms").unwrap();
    wait_for_close(&mut held);
    assert_eq!(EchoConnection::open(web).unwrap().backend, "green");
}
