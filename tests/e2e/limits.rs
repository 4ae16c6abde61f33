//! Cluster-wide rate limits, tested with real connections.

mod arrivals;
mod bars;
mod field;
mod offer;
mod scenarios;
mod table;

use std::time::{Duration, Instant};

use field::{Field, NEEDS};
use scenarios::{Pattern, WEB};

use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::trio::Trio;
use crate::harness::{Need, report, turn, until};

const RATE: f64 = 300.0;
const BURST: f64 = 30.0;

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn three_nodes_admit_together_what_the_limit_says() {
    let Some(_turn) = turn(&[Need::IdleHost]) else { return };
    let limit = format!("rate_limit: {{ requests_per_second: {RATE}, burst: {BURST} }}");
    let trio = Trio::start(&[&limit]);
    let targets: Vec<_> = trio.web.iter().map(|web| (Host::here(), *web)).collect();

    // 3 nodes × 6 clients × 50 a second: three times the limit.
    let start = Instant::now();
    let load = Load::start(&targets, 6, Duration::from_millis(20));
    std::thread::sleep(Duration::from_secs(10));
    let records = load.stop();
    let took = start.elapsed().as_secs_f64();

    let admitted = records.answered() as f64;
    let expected = RATE * took + BURST;
    let shares: Vec<usize> = (0..3).map(|target| records.answered_by(target)).collect();
    report(&format!(
        "limit {RATE}/s: offered {} in {took:.1} s, admitted {admitted} ({:+.1} % of {expected:.0}), by node {shares:?}",
        records.len(),
        (admitted / expected - 1.0) * 100.0
    ));
    assert!(records.len() as f64 > 2.5 * expected, "offered only {}", records.len());
    assert!((admitted / expected - 1.0).abs() <= 0.10, "admitted {admitted}, not {expected:.0}");
    // Rejected connections must close cleanly, with no reset or partial response.
    let odd: Vec<String> = records
        .failures(start)
        .into_iter()
        .filter(|failure| !failure.ends_with("closed without an answer"))
        .collect();
    assert!(odd.is_empty(), "{} refused otherwise: {:?}", odd.len(), odd.first());

    // The nodes' counters must match the clients' counts.
    let (counts, _) = until("the nodes have counted all", Duration::from_secs(2), || {
        let count = |field: &str| -> u64 {
            let of = |view: serde_json::Value| view["limits"][0][field].as_u64().unwrap_or(0);
            trio.nodes.iter().map(|node| of(node.view("limits"))).sum()
        };
        let counts = (count("admitted"), count("refused"));
        ((counts.0 + counts.1) as usize == records.len()).then_some(counts)
    });
    assert_eq!(counts.0 as f64, admitted);
    assert_eq!(trio.nodes[0].view("limits")["limits"][0]["scope"], "cluster");
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn a_limit_of_the_node_is_each_nodes_own() {
    let Some(_turn) = turn(&[Need::IdleHost]) else { return };
    let trio = Trio::start(&["rate_limit: { requests_per_second: 50, burst: 10, scope: node }"]);
    let targets: Vec<_> = trio.web.iter().map(|web| (Host::here(), *web)).collect();
    let start = Instant::now();
    let load = Load::start(&targets, 4, Duration::from_millis(20));
    std::thread::sleep(Duration::from_secs(4));
    let records = load.stop();
    let expected = 50.0 * start.elapsed().as_secs_f64() + 10.0;
    for target in 0..3 {
        let admitted = records.answered_by(target) as f64;
        assert!((admitted / expected - 1.0).abs() <= 0.10, "{admitted}, not {expected:.0}");
    }
}

/// Accuracy bounds for three real nodes: ±2% in steady state, at most 15% over the limit in any
/// second, and no rejections at 80% of the limit.
#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn three_nodes_hold_the_limit() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut field = Field::start(3, &[WEB]);
    // As root, each node can give gossip a higher priority than connections.
    assert!(field.nodes.iter().all(|node| node.nice_of("gossip") == [-19]));
    let (steady, run) = field.steady();
    let worst = bars::worst_window(&run.tries, WEB.limit, Duration::from_secs(1));
    let offered = run.tries.len() as f64 / 13.0 / WEB.limit.rate;
    report(&format!(
        "{offered:.1}x the limit: {:+.2} % admitted, worst second {:+.2} %",
        (steady - 1.0) * 100.0,
        worst * 100.0
    ));
    assert!(offered > 2.0, "only {offered:.1}x was offered");
    assert!((steady - 1.0).abs() <= 0.02, "{steady} of the limit");
    assert!(worst <= 0.15, "{worst} above the limit in a second");
    let lost = run.tries.iter().filter(|one| one.fate == offer::Fate::Lost).count();
    assert_eq!(lost, 0, "neither admitted nor refused");

    for pattern in [Pattern::Even, Pattern::Skew] {
        std::thread::sleep(Duration::from_secs(2));
        let refused = field.below(pattern, 0.8);
        report(&format!(
            "0.8x {}: {} of {} refused",
            pattern.name(),
            refused.falsely,
            refused.asked
        ));
        assert!(refused.asked > 7000, "only {} came", refused.asked);
        assert_eq!(refused.falsely, 0, "{}", pattern.name());
    }
}

/// Bounds while nodes are killed, including the key's owner: at most 5% over the limit in 10 s at
/// twice the limit, and at most 1% rejected below the limit.
#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn the_death_of_any_node_neither_opens_nor_closes_the_limit() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let mut field = Field::start(3, &[WEB]);
    let ((one, ten), _) = field.each_killed(2.0);
    report(&format!(
        "each killed in turn at 2x: worst second {:+.2} %, worst ten {:+.2} %",
        one * 100.0,
        ten * 100.0
    ));
    assert!(ten <= 0.05, "{ten} above the limit in ten seconds");
    field.wait_whole();
    let (_, refused) = field.each_killed(0.8);
    report(&format!("each killed in turn at 0.8x: {:.3} % refused", refused.share() * 100.0));
    assert!(refused.asked > 15_000, "only {} came", refused.asked);
    assert!(refused.share() <= 0.01, "{} of {}", refused.falsely, refused.asked);
}
