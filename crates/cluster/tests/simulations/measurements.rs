//! Measurements of membership gossip. This command prints the table in the documentation:
//!
//! `cargo test --test simulations -- --ignored --nocapture measure_membership`

use std::sync::atomic::Ordering;
use std::time::Duration;

use tidegate_base::common::{BackendKey, RuleName};
use tidegate_base::health::Verdict;
use tidegate_cluster::MemberState::Failed;
use tidegate_cluster::Profile;
use tidegate_cluster::machine::Input;

use crate::fabric::{Fabric, LAN, LOSSY, Links, WAN};
use crate::support::check_result;

/// Distant sites without loss.
const LOSSLESS_WAN: Links = Links { loss: 0.0, duplication: 0.0, ..WAN };

const SECOND: Duration = Duration::from_secs(1);

fn percentile(durations: &mut [Duration], quantile: f64) -> Duration {
    durations.sort();
    durations[((durations.len() - 1) as f64 * quantile).round() as usize]
}

/// Kills and restarts a node `kills` times. Returns the time until all peers detected each failure.
fn detection_times(profile: Profile, nodes: usize, links: Links, kills: usize) -> Vec<Duration> {
    let mut fabric = Fabric::cluster_with_profile(profile, 51, links, nodes);
    let mut durations = Vec::new();
    for kill in 0..kills {
        let dead = 1 + kill % (nodes - 1);
        fabric.run(Duration::from_millis(3000 + 137 * kill as u64 % 1000));
        fabric.kill(dead);
        durations.push(fabric.run_until("all nodes detect the failure", 90 * SECOND, |fabric| {
            fabric
                .running_hosts()
                .iter()
                .all(|observer| fabric.member_state(*observer, dead) == Some(Failed))
        }));
        fabric.start(dead);
        fabric.run_until("the node rejoins", 20 * SECOND, Fabric::has_converged);
    }
    durations
}

/// Idle gossip traffic in bytes per node and second. Every node checks three backends and holds
/// idle connections to each.
fn idle_traffic(profile: Profile, nodes: usize, links: Links) -> f64 {
    let mut fabric = Fabric::cluster_with_profile(profile, 52, links, nodes);
    let mut gauges = Vec::new();
    for host in &fabric.hosts {
        for port in [80, 81, 82] {
            let rule = RuleName::from("web");
            let backend = BackendKey { rule, address: ([10, 9, 9, 9], port).into() };
            let gauge = host.loads.add(&backend);
            gauge.own.store(5, Ordering::Relaxed);
            gauges.push(gauge);
            host.verdicts.record(&backend, fabric.now, check_result(Verdict::Up, fabric.now));
        }
    }
    fabric.run(60 * SECOND);
    let bytes_sent = |fabric: &Fabric| -> u64 {
        fabric.running_hosts().iter().map(|node| fabric.machine(*node).traffic().bytes_sent()).sum()
    };
    let before = bytes_sent(&fabric);
    fabric.run(120 * SECOND);
    (bytes_sent(&fabric) - before) as f64 / 120.0 / nodes as f64
}

/// The time from an event on one node until 99% of the nodes know of it.
fn propagation_times(profile: Profile, nodes: usize, links: Links, events: usize) -> Vec<Duration> {
    let mut fabric = Fabric::cluster_with_profile(profile, 53, links, nodes);
    let required_nodes = (nodes as f64 * 0.99).ceil() as usize;
    let mut durations = Vec::new();
    for event in 0..events {
        fabric.run(Duration::from_millis(2000 + 71 * event as u64 % 300));
        let digest = format!("digest {event}");
        fabric.input(event % nodes, Input::ConfigDigest(digest.clone()));
        durations.push(fabric.run_until("the event is known", 20 * SECOND, |fabric| {
            let has_digest = |observer: &usize| {
                let members = fabric.machine(*observer).members();
                members.iter().any(|member| member.config_digest == digest)
            };
            fabric.running_hosts().iter().filter(|observer| has_digest(observer)).count()
                >= required_nodes
        }));
    }
    durations
}

/// Prints a table of failure detection times, propagation times and idle gossip traffic. The bounds
/// follow from the profile's timers, and leave room for other seeds.
#[test]
#[ignore = "release: measures for minutes"]
fn measure_membership() {
    println!(
        "| profile | nodes | death known to all, median | p95 | at loss, median | p95 | event to 99 %, median | p95 | idle, B/s/node |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
    let (mut table, mut out_of_bounds) = (Vec::new(), Vec::new());
    for (profile, lossless, lossy, probe_interval, time_to_refute) in [
        (Profile::Lan, LAN, LOSSY, SECOND / 2, Duration::from_millis(1500)),
        (Profile::Wan, LOSSLESS_WAN, WAN, 2 * SECOND, 8 * SECOND),
    ] {
        // Beyond ten nodes, the time to refute and the number of gossip rounds grow with log N.
        for (nodes, kills, scale) in [(3, 40, 1_u32), (10, 40, 1), (100, 20, 2)] {
            let [detection, lossy_detection, propagation] = [
                detection_times(profile, nodes, lossless, kills),
                detection_times(profile, nodes, lossy, kills),
                propagation_times(profile, nodes, lossless, kills),
            ]
            .map(|mut times| (percentile(&mut times, 0.5), percentile(&mut times, 0.95)));
            let traffic = idle_traffic(profile, nodes, lossless);
            let row = format!(
                "| {} | {nodes} | {:.2?} | {:.2?} | {:.2?} | {:.2?} | {:.0?} | {:.0?} | {traffic:.0} |",
                profile.label(),
                detection.0,
                detection.1,
                lossy_detection.0,
                lossy_detection.1,
                propagation.0,
                propagation.1,
            );
            let max_median = time_to_refute * scale + probe_interval * 4;
            let max_p95 = time_to_refute * scale + probe_interval * 8;
            let is_within_bounds = detection.0.max(lossy_detection.0) <= max_median
                && detection.1.max(lossy_detection.1) <= max_p95
                && propagation.1 <= probe_interval * scale
                && traffic < 1000.0 * f64::from(scale);
            if !is_within_bounds {
                out_of_bounds.push(row.clone());
            }
            table.push(row);
        }
    }
    println!("{}", table.join("\n"));
    assert!(out_of_bounds.is_empty(), "{out_of_bounds:#?}");
}

#[test]
#[ignore = "slow without optimization"]
fn idle_node_sends_under_1_kb_per_second() {
    for nodes in [3, 10, 30] {
        let rate = idle_traffic(Profile::Lan, nodes, LAN);
        println!("{nodes} nodes: {rate:.0} B/s each");
        assert!(rate < 1000.0, "{nodes} nodes: {rate:.0} B/s each");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn event_reaches_10_nodes_within_300_ms() {
    let mut durations = propagation_times(Profile::Lan, 10, LAN, 40);
    let p99 = percentile(&mut durations, 0.99);
    assert!(p99 <= Duration::from_millis(310), "{p99:?}");
}
