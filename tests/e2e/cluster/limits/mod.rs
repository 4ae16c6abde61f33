//! Cluster-wide rate limits, tested with real connections.

mod accuracy;
mod arrivals;
mod busy_cluster;
mod busy_keys;
mod earlier_releases;
mod generator;
mod partitions;
mod pauses;
mod scenarios;
mod table;
mod testbed;

use std::time::{Duration, Instant};

use scenarios::{LEASED_WEB, Pattern, WEB};
use testbed::{REQUIREMENTS, Rule, Testbed};

use crate::harness::host::Host;
use crate::harness::load::{Load, send_request};
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::test_cluster::TestCluster;
use crate::harness::{Requirement, acquire_permit, report, wait_until};

const RATE: f64 = 300.0;
const BURST: f64 = 30.0;

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn cluster_limit_caps_total_admissions_of_three_nodes() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let limit = format!("rate_limit: {{ requests_per_second: {RATE}, burst: {BURST} }}");
    let cluster = TestCluster::start(&[&limit]);
    let targets: Vec<_> = cluster.web.iter().map(|web| (Host::local(), *web)).collect();

    // 3 nodes × 6 clients × 50 requests/s is three times the limit.
    let start = Instant::now();
    let load = Load::start(&targets, 6, Duration::from_millis(20));
    std::thread::sleep(Duration::from_secs(10));
    let records = load.stop();
    let took = start.elapsed().as_secs_f64();

    let admitted = records.success_count() as f64;
    let expected = RATE * took + BURST;
    let admitted_per_node: Vec<usize> =
        (0..3).map(|target| records.success_count_for(target)).collect();
    report(&format!(
        "limit {RATE}/s: offered {} in {took:.1} s, admitted {admitted} ({:+.1} % of {expected:.0}), by node {admitted_per_node:?}",
        records.len(),
        (admitted / expected - 1.0) * 100.0
    ));
    assert!(records.len() as f64 > 2.5 * expected, "offered only {}", records.len());
    assert!((admitted / expected - 1.0).abs() <= 0.10, "admitted {admitted}, not {expected:.0}");
    // Rejected connections must close cleanly, with no reset or partial response.
    let unexpected: Vec<String> = records
        .failures(start)
        .into_iter()
        .filter(|failure| !failure.ends_with("closed without an answer"))
        .collect();
    assert!(
        unexpected.is_empty(),
        "{} rejected uncleanly: {:?}",
        unexpected.len(),
        unexpected.first()
    );

    // The nodes' counters must match the clients' counts.
    let (counts, _) = wait_until("the nodes have counted all connections", DEFAULT_TIMEOUT, || {
        let count = |key: &str| -> u64 {
            let read_counter =
                |view: serde_json::Value| view["limits"][0][key].as_u64().unwrap_or(0);
            cluster.nodes.iter().map(|node| read_counter(node.api_view("limits"))).sum()
        };
        let counts = (count("admitted"), count("refused"));
        ((counts.0 + counts.1) as usize == records.len()).then_some(counts)
    });
    assert_eq!(counts.0 as f64, admitted);
    assert_eq!(cluster.nodes[0].api_view("limits")["limits"][0]["scope"], "cluster");
}

#[test]
#[ignore = "starts processes"]
fn node_scoped_limit_applies_to_each_node_separately() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    // The bucket gains no token during the test.
    let cluster =
        TestCluster::start(&["rate_limit: { requests_per_second: 0.001, burst: 10, scope: node }"]);
    for web in &cluster.web {
        let admitted = (0..30).filter(|_| send_request(*web, "/").is_ok()).count();
        assert_eq!(admitted, 10, "{web}");
    }
}

#[test]
#[ignore = "release: measures for a minute; needs root, iproute2 and iptables"]
fn three_nodes_meet_accuracy_bounds() {
    check_accuracy(WEB, 0.15);
}

#[test]
#[ignore = "release: measures for a minute; needs root, iproute2 and iptables"]
fn leased_limit_meets_accuracy_bounds() {
    check_accuracy(LEASED_WEB, 0.10);
}

#[test]
#[ignore = "release: measures for a minute; needs root, iproute2 and iptables"]
fn limit_stays_accurate_while_each_node_is_killed() {
    check_node_kills(WEB);
}

#[test]
#[ignore = "release: measures for a minute; needs root, iproute2 and iptables"]
fn leased_limit_stays_accurate_while_each_node_is_killed() {
    check_node_kills(LEASED_WEB);
}

#[test]
#[ignore = "release: measures for a minute; needs root, iproute2 and iptables"]
fn leased_limit_applies_to_each_side_of_a_partition() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut testbed = Testbed::start(3, &[LEASED_WEB]);
    let (overshoot, _) = testbed.run_partition_above_limit();
    report(&format!("partition at 3x: each side {:+.2}%", overshoot * 100.0));
    assert!(overshoot <= 0.02, "{overshoot} above the limit of each side");
    testbed.wait_converged();
    let (partitioned, healed) = testbed.run_partition_below_limit();
    assert!(partitioned.attempted > 7000, "only {} attempts", partitioned.attempted);
    assert_eq!(partitioned.false_rejections, 0, "during the partition");
    assert!(healed.false_ratio() <= 0.01, "after the partition: {healed:?}");
}

/// Accuracy bounds for three real nodes: ±2% in steady state, at most `max_overshoot` over the limit
/// in any second, and no rejections at 80% of the limit.
fn check_accuracy(rule: Rule, max_overshoot: f64) {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut testbed = Testbed::start(3, &[rule]);
    // As root, each node can give gossip a higher priority than connections.
    assert!(testbed.nodes.iter().all(|node| node.nice_values("gossip") == [-19]));
    let (admitted_ratio, run) = testbed.run_steady();
    let worst_overshoot =
        accuracy::worst_overshoot(&run.attempts, WEB.limit, Duration::from_secs(1));
    let offered_ratio = run.attempts.len() as f64 / 13.0 / WEB.limit.rate;
    report(&format!(
        "{offered_ratio:.1}x the limit: {:+.2} % admitted, worst second {:+.2} %",
        (admitted_ratio - 1.0) * 100.0,
        worst_overshoot * 100.0
    ));
    assert!(offered_ratio > 2.0, "only {offered_ratio:.1}x was offered");
    assert!((admitted_ratio - 1.0).abs() <= 0.02, "{admitted_ratio} of the limit");
    assert!(worst_overshoot <= max_overshoot, "{worst_overshoot} above the limit in a second");
    let lost =
        run.attempts.iter().filter(|attempt| attempt.outcome == generator::Outcome::Failed).count();
    assert_eq!(lost, 0, "neither admitted nor rejected");

    for pattern in [Pattern::Even, Pattern::Skew] {
        std::thread::sleep(Duration::from_secs(2));
        let rejections = testbed.run_below_limit(pattern, 0.8);
        report(&format!(
            "0.8x {}: {} of {} refused",
            pattern.name(),
            rejections.false_rejections,
            rejections.attempted
        ));
        assert!(rejections.attempted > 7000, "only {} attempts", rejections.attempted);
        assert_eq!(rejections.false_rejections, 0, "{}", pattern.name());
    }
}

/// Bounds while nodes are killed, including the key's owner: at most 5% over the limit in 10 s at
/// twice the limit, and at most 1% rejected below the limit.
fn check_node_kills(rule: Rule) {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut testbed = Testbed::start(3, &[rule]);
    let ((worst_1s, worst_10s), _) = testbed.run_each_node_killed(2.0);
    report(&format!(
        "each killed in turn at 2x: worst second {:+.2} %, worst ten {:+.2} %",
        worst_1s * 100.0,
        worst_10s * 100.0
    ));
    assert!(worst_10s <= 0.05, "{worst_10s} above the limit in ten seconds");
    testbed.wait_converged();
    let (_, rejections) = testbed.run_each_node_killed(0.8);
    report(&format!(
        "each killed in turn at 0.8x: {:.3} % refused",
        rejections.false_ratio() * 100.0
    ));
    assert!(rejections.attempted > 15_000, "only {} attempts", rejections.attempted);
    assert!(
        rejections.false_ratio() <= 0.01,
        "{} of {}",
        rejections.false_rejections,
        rejections.attempted
    );
}
