//! Three nodes under client load while a node is killed or frozen, or a backend stops.

mod denials;
mod deployments;
mod gossip;
mod late_network;
mod limits;
mod maintenance;
mod netns;
mod overview;
mod quotas;
mod rate_limit_service;
mod sessions;
pub(crate) mod writers;

use std::time::{Duration, Instant};

use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{Requirement, acquire_permit, report, wait_until};

/// Maximum median time until all other nodes report a killed node as failed.
const MAX_DETECTION_TIME: Duration = Duration::from_secs(3);
/// Maximum time until all nodes see a restarted node as a member again.
const MAX_REJOIN_TIME: Duration = Duration::from_secs(2);

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn killed_node_is_detected_and_rejoins_without_client_errors() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let mut cluster = TestCluster::start(&[]);
    let start = Instant::now();
    let load = cluster.start_load(&[0, 1]);
    let (mut detection_times, mut rejoin_times) = (Vec::new(), Vec::new());
    for _ in 0..5 {
        cluster.nodes[2].kill();
        let is_detected =
            || cluster.nodes[..2].iter().all(|node| node.member_state("n3") == "failed");
        detection_times.push(
            wait_until("n1 and n2 see n3 failed", DEFAULT_TIMEOUT, || is_detected().then_some(()))
                .1,
        );
        cluster.nodes[2].relaunch();
        rejoin_times.push(cluster.wait_converged(DEFAULT_TIMEOUT));
        // Each round starts with a stable cluster.
        cluster.nodes[2].wait_ready();
    }
    let records = load.stop();
    detection_times.sort();
    rejoin_times.sort();
    report(&format!(
        "kill -9: failed after {detection_times:.2?}, rejoined after {rejoin_times:.2?}"
    ));
    report(&format!("kill -9: {} requests at the two others", records.len()));
    records.assert_no_failures(start, 2);
    assert!(detection_times[2] <= MAX_DETECTION_TIME, "shown as failed after {detection_times:?}");
    assert!(rejoin_times[2] <= MAX_REJOIN_TIME, "rejoined after {rejoin_times:?}");
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn frozen_node_is_detected_and_rejoins_when_resumed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let cluster = TestCluster::start(&[]);
    let start = Instant::now();
    let load = cluster.start_load(&[0, 1]);
    cluster.nodes[2].signal(libc::SIGSTOP);
    let is_detected = || cluster.nodes[..2].iter().all(|node| node.member_state("n3") == "failed");
    let (_, detection_time) =
        wait_until("n1 and n2 see n3 failed", DEFAULT_TIMEOUT, || is_detected().then_some(()));
    cluster.nodes[2].signal(libc::SIGCONT);
    let rejoin_time = cluster.wait_converged(DEFAULT_TIMEOUT);
    cluster.nodes[2].wait_ready();
    let records = load.stop();
    report(&format!("frozen: failed after {detection_time:.2?}, healed after {rejoin_time:.2?}"));
    records.assert_no_failures(start, 2);
    assert_eq!(cluster.nodes[2].api_view("status")["ready"], true);
}

#[test]
#[ignore = "release: variant that runs alone; starts processes and measures time"]
fn short_freeze_does_not_mark_node_failed() {
    // A stall would extend the freeze beyond the suspicion timeout.
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let cluster = TestCluster::start(&[]);
    cluster.nodes[2].signal(libc::SIGSTOP);
    std::thread::sleep(Duration::from_millis(400));
    cluster.nodes[2].signal(libc::SIGCONT);
    // The freeze is shorter than the suspicion timeout, so no node may declare a failure afterward.
    let deadline = Instant::now() + Duration::from_secs(3);
    while Instant::now() < deadline {
        for node in &cluster.nodes[..2] {
            assert_ne!(node.member_state("n3"), "failed");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.wait_converged(DEFAULT_TIMEOUT);
}

#[test]
#[ignore = "release: expensive variant; starts processes and measures time"]
fn stopped_backend_gets_no_connections_once_marked_down() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut cluster = TestCluster::start(&[]);
    let stopped_addr = cluster.backends[1].address().to_string();
    let start = Instant::now();
    let load = cluster.start_load(&[0, 1, 2]);
    wait_until("every node uses the backend", DEFAULT_TIMEOUT, || {
        let used = |node: &Node| backend_counter(node, &stopped_addr, "connections") > 0;
        cluster.nodes.iter().all(used).then_some(())
    });
    cluster.backends[1].kill();
    let (_, took) = wait_until("every node sees the backend down", DEFAULT_TIMEOUT, || {
        let down = |node: &Node| {
            let backends = node.api_view("backends");
            let entry = find_backend(&backends, &stopped_addr);
            entry["state"] != "up" && entry["votes"][&node.name] == "down"
        };
        cluster.nodes.iter().all(down).then_some(())
    });
    // No node sends traffic to the backend any more, so none counts a failed connect.
    let total = |field: &str| -> u64 {
        cluster.nodes.iter().map(|node| backend_counter(node, &stopped_addr, field)).sum()
    };
    // Stopping the clients ends the requests that had already selected the backend.
    let outage_records = load.stop();
    let (before, connections_before) = (total("connect_failures"), total("connections"));
    let load = cluster.start_load(&[0, 1, 2]);
    wait_for_traffic(&cluster);
    assert_eq!(
        total("connect_failures"),
        before,
        "a backend that is down still gets connection attempts"
    );

    let restarted_at = Instant::now();

    cluster.backends[1].restart();
    wait_until("every node sees the backend up", DEFAULT_TIMEOUT, || {
        cluster.nodes.iter().all(|node| backend_state(node, &stopped_addr) == "up").then_some(())
    });
    wait_until("the backend gets connections again", DEFAULT_TIMEOUT, || {
        let counts =
            cluster.nodes.iter().map(|node| backend_counter(node, &stopped_addr, "connections"));
        (counts.sum::<u64>() > connections_before + 50).then_some(())
    });
    let records = load.stop();

    let failures = [outage_records.failures(start), records.failures(start)].concat();
    report(&format!(
        "backend stopped: down everywhere after {took:.2?}; {} of {} requests failed",
        failures.len(),
        outage_records.len() + records.len()
    ));
    // A refused connection is retried on another backend, so only requests in flight can fail.
    let max_in_flight = 12;
    assert!(failures.len() <= max_in_flight, "{} failed:\n{}", failures.len(), failures.join("\n"));
    let requests_after_recovery = records
        .between(restarted_at, Instant::now())
        .filter(|record| record.result.as_deref() == Ok(cluster.backends[1].name()))
        .count();
    assert!(
        requests_after_recovery > 10,
        "the backend is back and gets {requests_after_recovery} requests"
    );
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn all_nodes_avoid_backend_that_fails_health_checks() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let cluster = TestCluster::start(&[]);
    let unhealthy_addr = cluster.backends[0].address().to_string();
    let start = Instant::now();
    let load = cluster.start_load(&[0, 1, 2]);
    cluster.backends[0].send_request("/fail").unwrap();
    wait_until("every node sees the backend down, with three votes", DEFAULT_TIMEOUT, || {
        let agreed = |node: &Node| {
            let backends = node.api_view("backends");
            let entry = find_backend(&backends, &unhealthy_addr);
            entry["state"] == "down"
                && ["n1", "n2", "n3"].iter().all(|name| entry["votes"][name] == "down")
        };
        cluster.nodes.iter().all(agreed).then_some(())
    });
    // Wait for requests that were in flight when the last node stopped using the backend.
    std::thread::sleep(Duration::from_millis(100));
    let since = Instant::now();
    wait_for_traffic(&cluster);
    let records = load.stop();
    records.assert_no_failures(start, 3);
    let sent = records
        .between(since, Instant::now())
        .filter(|record| record.result.as_deref() == Ok("b1"))
        .count();
    assert_eq!(sent, 0, "a backend that is down still gets requests");
}

/// Waits until each node has accepted 100 more connections.
fn wait_for_traffic(cluster: &TestCluster) {
    let counts: Vec<_> =
        cluster.nodes.iter().map(|node| node.connection_count().unwrap()).collect();
    for (node, count) in cluster.nodes.iter().zip(counts) {
        node.wait_for_connections(count + 100);
    }
}

/// Returns the entry for `address` in the admin API's `backends` view, or `Null` if there is none.
fn find_backend<'a>(view: &'a serde_json::Value, address: &str) -> &'a serde_json::Value {
    let backends = view["backends"].as_array().map(Vec::as_slice).unwrap_or_default();
    backends
        .iter()
        .find(|backend| backend["address"] == address)
        .unwrap_or(&serde_json::Value::Null)
}

fn backend_state(node: &Node, address: &str) -> String {
    find_backend(&node.api_view("backends"), address)["state"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn backend_counter(node: &Node, address: &str, field: &str) -> u64 {
    find_backend(&node.api_view("backends"), address)[field].as_u64().unwrap_or_default()
}
