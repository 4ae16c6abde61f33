//! Distant sites with the WAN profile: 50 ms one way and 2% loss.

use std::time::Duration;

use tidegate_cluster::MemberState::Failed;
use tidegate_cluster::Profile;

use crate::fabric::{Fabric, Links, WAN};
use crate::size::{cases, scaled};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(seed: u64, nodes: usize) -> Fabric {
    Fabric::cluster_with_profile(Profile::Wan, seed, WAN, nodes)
}

/// Runs a WAN cluster for `duration`, and asserts that no node is ever declared dead.
fn assert_stable(nodes: usize, duration: Duration) {
    let mut fabric = cluster(61, nodes);
    let before = fabric.generations();
    fabric.run(duration);
    // Packet loss can cause a brief suspicion at any time.
    fabric.run_until("no node is suspected", 10 * SECOND, Fabric::has_converged);
    assert!(fabric.false_failures.is_empty(), "{nodes} nodes: {:?}", fabric.false_failures);
    assert_eq!(fabric.generations(), before, "{nodes} nodes");
    assert!(fabric.max_backlog < 40 * nodes + 100, "a backlog of {}", fabric.max_backlog);
}

#[test]
fn views_converge_after_startup() {
    for (nodes, max_seconds) in cases([(3, 3), (10, 5), (50, 8)]) {
        let fabric = cluster(62, nodes);
        let elapsed = fabric.now - fabric.started_at;
        println!("{nodes} nodes far apart: one view after {elapsed:?}");
        assert!(elapsed <= max_seconds * SECOND, "{nodes} nodes took {elapsed:?}");
    }
}

#[test]
fn nodes_measure_round_trip_time_to_peers() {
    for nodes in cases([2, 3, 10]) {
        let mut fabric = cluster(67, nodes);
        fabric.run(60 * SECOND);
        for observer in fabric.running_hosts() {
            let contacts = fabric.machine(observer).contacts();
            assert_eq!(contacts.len(), nodes - 1);
            for contact in contacts {
                let round_trip_ms = contact.round_trip.expect("the peer has replied").as_millis();
                assert!((100..=130).contains(&round_trip_ms), "{nodes} nodes: {round_trip_ms} ms");
            }
        }
    }
}

#[test]
fn no_false_failures() {
    for (nodes, minutes) in cases([(3, scaled(2, 30)), (10, 10), (30, 2)]) {
        assert_stable(nodes, minutes * 60 * SECOND);
    }
}

#[test]
#[ignore = "release: simulates hours"]
fn no_false_failures_for_hours() {
    for (nodes, hours) in [(3, 24), (10, 12), (100, 1)] {
        assert_stable(nodes, hours * 3600 * SECOND);
        println!("{nodes} nodes: {hours} hours without a false death");
    }
}

/// Kills seven nodes in turn. Returns the times until all others had detected each failure, sorted.
fn detection_times(mut fabric: Fabric, nodes: usize) -> Vec<Duration> {
    let mut times = Vec::new();
    for kill in 0..7 {
        let dead = 1 + kill % (nodes - 1);
        fabric.run(Duration::from_millis(5000 + 337 * kill as u64));
        fabric.kill(dead);
        times.push(fabric.run_until("all nodes detect the failure", 50 * SECOND, |fabric| {
            let is_detected =
                |observer: &usize| fabric.member_state(*observer, dead) == Some(Failed);
            fabric.running_hosts().iter().all(is_detected)
        }));
        fabric.start(dead);
        fabric.run_until("the node rejoins", 5 * SECOND, Fabric::has_converged);
    }
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    times.sort();
    println!("{nodes} nodes far apart: deaths known after {times:?}");
    times
}

/// Each node probes its peers in passes of random order, so a probe of the dead node has failed
/// after at most two passes. The last probe period lets the verdict spread.
#[test]
fn killed_node_is_detected_within_two_probe_passes_and_the_suspicion_timeout() {
    for (nodes, seconds) in cases([(3, 18), (10, 46)]) {
        let periods = 2 * (nodes as u32 - 1) + 1;
        let bound = periods * Profile::Wan.probe_period() + Profile::Wan.suspicion_timeout();
        assert_eq!(bound, seconds * SECOND, "the manual states this bound");
        let fabric =
            Fabric::cluster_with_profile(Profile::Wan, 71, Links { loss: 0.0, ..WAN }, nodes);
        let times = detection_times(fabric, nodes);
        assert!(times.iter().all(|time| *time <= bound), "{nodes} nodes: {times:?}");
    }
}

/// The true median is just below 12 s. The bound adds a probe period, because the sample is small.
#[test]
fn killed_node_is_usually_detected_within_14_seconds_despite_loss() {
    for nodes in cases([3, 10]) {
        let times = detection_times(cluster(71, nodes), nodes);
        assert!(times[times.len() / 2] <= 14 * SECOND, "{nodes} nodes: {times:?}");
    }
}

#[test]
fn five_second_partition_causes_no_failures() {
    let mut fabric = cluster(64, 3);
    let before = fabric.generations();
    for round in cases(0..20) {
        fabric.run(Duration::from_millis(20_000 + 613 * round));
        fabric.partition(&[0, 1], &[2]);
        fabric.run(5 * SECOND);
        // Avoid `heal`, whose grace period would hide false failures.
        fabric.heal_without_grace();
        for observer in 0..3 {
            assert_ne!(
                fabric.member_state(observer, (observer + 1) % 3),
                Some(Failed),
                "{}",
                fabric.describe_views()
            );
        }
    }
    fabric.run(30 * SECOND);
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    assert_eq!(fabric.generations(), before);
}

#[test]
#[ignore = "slow without optimization"]
fn partitioned_halves_merge_after_heal() {
    let mut fabric = cluster(65, 10);
    let (side_a, side_b) = ([0, 1, 2, 3, 4], [5, 6, 7, 8, 9]);
    fabric.partition(&side_a, &side_b);
    fabric.run(120 * SECOND);
    assert_eq!(fabric.member_state(0, 5), Some(Failed));
    fabric.heal();
    let elapsed = fabric.run_until("the views converge", 20 * SECOND, Fabric::has_converged);
    println!("far apart, healed after {elapsed:?}");
    assert!(elapsed <= 5 * SECOND, "{elapsed:?}");
}

#[test]
#[ignore = "slow without optimization"]
fn lan_and_wan_profiles_interoperate() {
    let mut fabric = Fabric::cluster(66, crate::fabric::LAN, 2);
    fabric.profile = Profile::Wan;
    for _ in 0..2 {
        let new_node = fabric.add_host();
        fabric.start(new_node);
    }
    fabric.run_until("the views converge", 5 * SECOND, Fabric::has_converged);
    fabric.run(600 * SECOND);
    assert!(
        fabric.false_failures.is_empty() && fabric.has_converged(),
        "{}",
        fabric.describe_views()
    );
    // Nodes with the faster profile detect the failure first, and the others accept their verdict.
    fabric.kill(3);
    let elapsed = fabric.run_until("all nodes detect the failure", 30 * SECOND, |fabric| {
        fabric
            .running_hosts()
            .iter()
            .all(|observer| fabric.member_state(*observer, 3) == Some(Failed))
    });
    println!("mixed profiles: death known after {elapsed:?}");
    assert!(elapsed <= 12 * SECOND, "{elapsed:?}");
}
