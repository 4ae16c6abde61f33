//! Monthly quotas on three nodes. libfaketime shifts the wall clock of these processes only.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use tidegate_base::common::time::{of_rfc3339, unix_ms};

use super::{HttpConnection, TIMEOUT, UpgradableNode, stop_together};
use crate::harness::host::Host;
use crate::harness::test_cluster::{Gossip, NODE_NAMES, TestCluster};
use crate::harness::{Requirement, acquire_permit, run, wait_until};

/// Enough keys for every node to own some.
const KEY_COUNT: usize = 12;
const QUOTA: usize = 12;
const HOUR: i64 = 3600;

#[test]
#[ignore = "release: needs faketime, and repeats the test of December"]
fn quotas_stay_exact_across_the_end_of_february() {
    cross_month_end("2028-03-01T00:00:00Z", 29);
}

#[test]
#[ignore = "needs faketime"]
fn quotas_stay_exact_across_the_end_of_december() {
    cross_month_end("2029-01-01T00:00:00Z", 31);
}

/// Uses the quotas of the month of `days` that lasts until `end`, and those of the next month.
fn cross_month_end(end: &str, days: i64) {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("faketime", "faketime")]) else {
        return;
    };
    let (end, length) = (of_rfc3339(end).unwrap() as i64 / 1000, days * 24 * HOUR);
    let mut cluster = stopped_cluster();

    start_at(&mut cluster, end - length + HOUR);
    expect(&cluster, 200, 5, "in the first hours of the month");
    stop(&cluster.nodes);

    start_at(&mut cluster, end - HOUR);
    expect(&cluster, 200, 3, "in the last hour");
    cluster.nodes[0].upgrade();
    expect(&cluster, 200, QUOTA - 8, "after the first upgrade");
    expect(&cluster, 429, 3, "with the old month's quota used up");
    let response = HttpConnection::open(cluster.web[0]).unwrap().get("/?key=0").unwrap();
    assert_eq!(response.joined("RateLimit-Policy"), format!("\"api\";q={QUOTA};w={length}"));
    assert!(response.joined("Retry-After").parse::<i64>().unwrap() <= HOUR);
    stop(&cluster.nodes);

    // Two nodes run through midnight, and the third returns with the old month in its usage file.
    let clock_offset = start_at(&mut cluster, end - 10);
    stop(&cluster.nodes[2..]);
    wait_until("the month has ended", TIMEOUT, || {
        (host_seconds() + clock_offset > end).then_some(())
    });
    start_node(&mut cluster.nodes[2], clock_offset);
    cluster.wait_ready(TIMEOUT);
    expect(&cluster, 200, 4, "in the new month");
    cluster.nodes[1].upgrade();
    expect(&cluster, 200, 4, "after the second upgrade");
    stop(&cluster.nodes[..1]);
    start_node(&mut cluster.nodes[0], clock_offset);
    cluster.wait_ready(TIMEOUT);
    expect(&cluster, 200, QUOTA - 8, "after a restart in the new month");
    expect(&cluster, 429, 3, "with the new month's quota used up");
    stop(&cluster.nodes);
}

fn stopped_cluster() -> TestCluster<UpgradableNode> {
    let mut cluster =
        TestCluster::without_nodes(&[Ipv4Addr::LOCALHOST; 3], Gossip::Encrypted, Vec::new());
    for (index, name) in NODE_NAMES.iter().enumerate() {
        // `TIDEGATE_BIN` may be a static binary, which cannot load libfaketime.
        let program = Path::new(env!("CARGO_BIN_EXE_tidegate"));
        let mut node = UpgradableNode::stopped(Host::local(), name, program);
        node.rewrite_config(&format!(
            "rules: [{{ name: api, listen: '{}', protocol: http, routes: [{{ respond: 200 }}], \
             rate_limit: {{ key: 'query:key', type: fixed_window, limit: {QUOTA}, \
             window: calendar_month }} }}]\n\
             state_dir: state\n{}",
            cluster.web[index],
            cluster.cluster_section(index, &cluster.gossip)
        ));
        cluster.nodes.push(node);
    }
    cluster
}

/// Starts all nodes at this time. Returns the seconds by which their clocks are ahead of the host's.
fn start_at(cluster: &mut TestCluster<UpgradableNode>, unix_seconds: i64) -> i64 {
    let clock_offset = unix_seconds - host_seconds();
    for node in &mut cluster.nodes {
        start_node(node, clock_offset);
    }
    cluster.wait_ready(TIMEOUT);
    clock_offset
}

fn start_node(node: &mut UpgradableNode, clock_offset: i64) {
    let library =
        run(Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]), TIMEOUT);
    node.spawn(|program| {
        let mut command = Command::new(program);
        command.env("LD_PRELOAD", library.trim()).env("FAKETIME", format!("{clock_offset:+}"));
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command
    });
}

/// Sends `count` requests for each key to the nodes in turn, and requires `status`.
#[track_caller]
fn expect(cluster: &TestCluster<UpgradableNode>, status: u16, count: usize, phase: &str) {
    for round in 0..count {
        for key in 0..KEY_COUNT {
            let web = cluster.web[(key + round) % cluster.web.len()];
            assert_eq!(
                super::get(web, &format!("/?key={key}")),
                status,
                "{phase}: request {round} of key {key}"
            );
        }
    }
}

fn stop(nodes: &[UpgradableNode]) {
    stop_together(nodes, UpgradableNode::pid);
}

fn host_seconds() -> i64 {
    unix_ms() as i64 / 1000
}
