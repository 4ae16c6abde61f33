//! Membership in virtual time: member views, failure detection time, and that no healthy node is
//! ever declared dead.

mod forget;
mod isolation;
mod overload;
mod push_pull;
mod wan;

use std::time::Duration;

use tidegate_cluster::MemberState::{self, Alive, Failed, Left};
use tidegate_cluster::machine::Input;

use crate::fabric::{Fabric, LAN, LOSSY};
use crate::size::{cases, scaled};

const SECOND: Duration = Duration::from_secs(1);

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort();
    durations[durations.len() / 2]
}

#[test]
fn views_converge_after_startup() {
    for (nodes, max_seconds) in cases([(3, 2), (10, 2), (100, 5)]) {
        let fabric = Fabric::cluster(1, LAN, nodes);
        let elapsed = fabric.now - fabric.started_at;
        println!("{nodes} nodes: one view after {elapsed:?}");
        assert!(elapsed <= max_seconds * SECOND, "{nodes} nodes took {elapsed:?}");
        assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    }
}

#[test]
fn views_converge_with_5_percent_loss() {
    for (nodes, max_seconds) in cases([(3, 3), (10, 5), (100, 10)]) {
        let fabric = Fabric::cluster(2, LOSSY, nodes);
        let elapsed = fabric.now - fabric.started_at;
        println!("{nodes} nodes at 5 % loss: one view after {elapsed:?}");
        assert!(elapsed <= max_seconds * SECOND, "{nodes} nodes took {elapsed:?}");
    }
}

#[test]
fn no_false_failures_with_5_percent_loss() {
    for (nodes, minutes) in cases([(3, scaled(1, 20)), (10, 10), (100, 1)]) {
        let mut fabric = Fabric::cluster(3, LOSSY, nodes);
        let before = fabric.generations();
        fabric.run(minutes * 60 * SECOND);
        assert!(fabric.false_failures.is_empty(), "{nodes} nodes: {:?}", fabric.false_failures);
        // A healthy node that is declared dead takes a new generation, so none may have changed.
        assert_eq!(fabric.generations(), before, "{nodes} nodes");
        // A suspicion may be pending, and will be refuted.
        fabric.run_until("the views converge", 5 * SECOND, Fabric::has_converged);
        assert!(fabric.max_backlog < 40 * nodes + 100, "a backlog of {}", fabric.max_backlog);
    }
}

#[test]
fn killed_node_is_detected_within_3_seconds() {
    let mut all_detection_times = Vec::new();
    for (nodes, kills) in cases([(3, 9), (10, 7), (100, 5)]) {
        let mut fabric = Fabric::cluster(5, LAN, nodes);
        let mut detection_times = Vec::new();
        for kill in 0..kills {
            let dead = 1 + kill % (nodes - 1);
            fabric.run(Duration::from_millis(3000 + 137 * kill as u64));
            fabric.kill(dead);
            detection_times.push(fabric.run_until(
                "all nodes detect the failure",
                10 * SECOND,
                |fabric| {
                    fabric
                        .running_hosts()
                        .iter()
                        .all(|observer| fabric.member_state(*observer, dead) == Some(Failed))
                },
            ));
            fabric.start(dead);
            let rejoin_time =
                fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
            assert!(rejoin_time <= 2 * SECOND);
        }
        println!("{nodes} nodes: deaths known after {detection_times:?}");
        all_detection_times.extend(detection_times);
        assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    }
    assert!(median(all_detection_times.clone()) <= 3 * SECOND, "{all_detection_times:?}");
}

#[test]
fn restarted_node_rejoins_within_2_seconds() {
    let mut fabric = Fabric::cluster(5, LAN, 3);
    for round in 0..10 {
        let node = 1 + round % 2;
        fabric.kill(node);
        fabric.run(Duration::from_millis(50));
        fabric.start(node);
        fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
        fabric.run(SECOND);
    }
    // Restart the seed too. It finds the other nodes through their announcements.
    fabric.kill(0);
    fabric.run(Duration::from_millis(50));
    fabric.start(0);
    let elapsed = fabric.run_until("the seed is back", 5 * SECOND, Fabric::has_converged);
    println!("a restarted seed was back after {elapsed:?}");
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
}

#[test]
fn restarted_node_rejoins_with_clock_set_back() {
    let mut fabric = Fabric::cluster(6, LAN, 3);
    fabric.kill(2);
    fabric.hosts[2].clock_offset_ms = -20 * 3600 * 1000;
    fabric.start(2);
    fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
}

#[test]
fn rejects_node_with_clock_far_ahead() {
    let mut fabric = Fabric::cluster(7, LAN, 3);
    let new_node = fabric.add_host();
    fabric.hosts[new_node].clock_offset_ms = 25 * 3600 * 1000;
    fabric.start(new_node);
    fabric.run(5 * SECOND);
    assert_eq!(fabric.machine(0).members().len(), 3);
    let dropped = fabric.machine(0).metrics().dropped;
    assert!(dropped.iter().any(|(reason, n)| *reason == "future_generation" && *n > 0));
}

#[test]
fn two_nodes_reconnect_quickly_after_partition() {
    let mut fabric = Fabric::cluster(8, LAN, 2);
    fabric.partition(&[0], &[1]);
    fabric.run(60 * SECOND);
    assert_eq!(fabric.member_state(0, 1), Some(Failed));
    assert_eq!(fabric.member_state(1, 0), Some(Failed));
    fabric.heal();
    let elapsed = fabric.run_until("they see each other", 2 * SECOND, Fabric::has_converged);
    println!("two nodes healed after {elapsed:?}");
}

/// The state of host `subject` in each running node's member list, or `None` if it is not listed.
fn states_of(fabric: &Fabric, subject: usize) -> Vec<Option<MemberState>> {
    fabric.running_hosts().iter().map(|observer| fabric.member_state(*observer, subject)).collect()
}

fn restart(fabric: &mut Fabric, node: usize) {
    fabric.kill(node);
    fabric.run(SECOND);
    fabric.start(node);
    fabric.run_until("the node rejoins", 10 * SECOND, Fabric::has_converged);
}

#[test]
fn failed_state_survives_restart_of_all_other_nodes() {
    for (nodes, with_disks) in [(3, false), (3, true), (5, false), (2, true)] {
        let mut fabric = Fabric::new(31, LAN);
        fabric.with_disks = with_disks;
        let mut fabric = fabric.with_nodes(nodes);
        let dead = nodes - 1;
        fabric.kill(dead);
        let failed = |fabric: &Fabric| states_of(fabric, dead) == vec![Some(Failed); dead];
        fabric.run_until("the failure is detected", 10 * SECOND, failed);
        for node in 0..dead {
            restart(&mut fabric, node);
            fabric.run_until("the restarted node learns of the failure", 5 * SECOND, failed);
        }
        // The timer keeps running: the node is forgotten three days after it failed.
        let now = fabric.now;
        for observer in 0..dead {
            let members = fabric.machine(observer).members();
            let row = members.iter().find(|member| member.state == Failed).unwrap();
            assert!(now - row.since >= dead as u32 * SECOND, "{:?}", now - row.since);
        }
        fabric.start(dead);
        fabric.run_until("the node rejoins", 10 * SECOND, Fabric::has_converged);
        assert_eq!(states_of(&fabric, dead), vec![Some(Alive); nodes]);
    }
}

/// Node 2 stops while node 3 is listed as failed. Node 3 then rejoins and leaves. When node 2
/// restarts from its saved state, it must not restore the outdated failed entry.
#[test]
#[ignore = "slow without optimization"]
fn stale_failed_state_is_dropped_after_node_rejoins_and_leaves() {
    let mut fabric = Fabric::new(32, LAN);
    fabric.with_disks = true;
    let mut fabric = fabric.with_nodes(4);
    fabric.kill(3);
    fabric.run_until("the failure is detected", 10 * SECOND, |f| {
        states_of(f, 3) == [Some(Failed); 3]
    });
    fabric.run(2 * SECOND);
    fabric.kill(2);
    fabric.start(3);
    fabric.run_until("the node rejoins", 10 * SECOND, |f| states_of(f, 3) == [Some(Alive); 3]);
    fabric.input(3, Input::Leave);
    fabric.run(SECOND);
    fabric.kill(3);
    assert_eq!(states_of(&fabric, 3), [Some(Left); 2]);
    fabric.run(700 * SECOND);
    assert_eq!(states_of(&fabric, 3), [None; 2], "it left long ago");
    fabric.start(2);
    fabric.run_until("the restarted node drops the stale entry", 10 * SECOND, |f| {
        f.has_converged() && states_of(f, 3) == [None; 3]
    });
}

/// A briefly isolated node suspects its peers, is itself declared dead, and takes a new generation.
/// That makes foca forget its suspicion timers, so a peer that is never told to refute could stay
/// suspected forever.
#[test]
fn suspicion_clears_after_partition_of_any_length() {
    for step in cases(0..60) {
        let mut fabric = Fabric::cluster(100 + step, LAN, 3);
        fabric.run(Duration::from_millis(37 * step));
        fabric.partition(&[0], &[1, 2]);
        fabric.run(Duration::from_millis(500 + 100 * step));
        fabric.heal();
        let elapsed = fabric.run_until(
            "the views converge after the heal",
            20 * SECOND,
            Fabric::has_converged,
        );
        assert!(elapsed <= 5 * SECOND, "cut {step}: {elapsed:?}");
    }
}

#[test]
fn partitioned_halves_merge_after_heal() {
    for (nodes, seconds, max_seconds) in
        cases([(3, 20, 5), (10, 60, 5), (10, 700, 5), (100, 20, 10)])
    {
        let mut fabric = Fabric::cluster(9, LAN, nodes);
        let hosts: Vec<usize> = (0..nodes).collect();
        let (side_a, side_b) = hosts.split_at(nodes / 2);
        fabric.partition(side_a, side_b);
        fabric.run(seconds * SECOND);
        fabric.heal();
        let elapsed = fabric.run_until(
            "the views converge after the heal",
            60 * SECOND,
            Fabric::has_converged,
        );
        println!("{nodes} nodes, cut for {seconds} s: one view after {elapsed:?}");
        assert!(elapsed <= max_seconds * SECOND, "{nodes} nodes took {elapsed:?}");
        assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn joins_seed_that_starts_late() {
    let mut fabric = Fabric::new(10, LAN);
    for _ in 0..3 {
        fabric.add_host();
    }
    fabric.start(1);
    fabric.start(2);
    fabric.run(1000 * SECOND);
    assert_eq!(fabric.machine(1).members().len(), 1);
    assert!(!fabric.machine(1).has_peer_responded());
    fabric.start(0);
    fabric.run_until("all see each other", 2 * SECOND, Fabric::has_converged);
    assert!(fabric.running_hosts().iter().all(|node| fabric.machine(*node).has_peer_responded()));
}

#[test]
fn stalled_node_rejoins_without_failing_its_peers() {
    for nodes in cases([3, 10]) {
        let mut fabric = Fabric::cluster(11, LAN, nodes);
        for (stall, expect_failed) in [(800, false), (10_000, true), (60_000, true)] {
            fabric.run(3 * SECOND);
            let stall = Duration::from_millis(stall);
            fabric.stall(1, stall);
            fabric.run(stall - Duration::from_millis(1));
            assert_eq!(
                fabric.member_state(0, 1) == Some(Failed),
                expect_failed,
                "{}",
                fabric.describe_views()
            );
            let rejoin_time =
                fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
            println!("{nodes} nodes: stalled for {stall:?}, back after {rejoin_time:?}");
            for other in (0..nodes).filter(|other| *other != 1) {
                assert_eq!(fabric.member_state(1, other), Some(Alive));
            }
        }
        assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    }
}

/// All datagrams to node 0 are dropped. It must suspect its own network, which raises its health
/// score and its timeouts, instead of declaring all peers failed.
#[test]
#[ignore = "slow without optimization"]
fn node_that_receives_nothing_is_slow_to_fail_its_peers() {
    let mut fabric = Fabric::cluster(12, LAN, 10);
    for other in 1..10 {
        fabric.cut(other, 0);
    }
    fabric.run(4 * SECOND);
    let failed_count =
        (1..10).filter(|other| fabric.member_state(0, *other) == Some(Failed)).count();
    assert_eq!(failed_count, 0, "{}", fabric.describe_views());
    assert!(fabric.machine(0).metrics().health_score >= 4);
    fabric.heal();
    fabric.run_until("the views converge", 10 * SECOND, Fabric::has_converged);
    fabric.run(30 * SECOND);
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
    assert_eq!(fabric.machine(0).metrics().health_score, 0);
}

#[test]
fn graceful_leave_is_not_reported_as_failure() {
    for links in cases([LAN, LOSSY]) {
        let mut fabric = Fabric::cluster(13, links, 10);
        fabric.input(3, Input::Leaving);
        fabric.run(SECOND);
        assert!((0..10).all(|observer| fabric.member_state(observer, 3) == Some(Alive)));
        // The node no longer counts toward shared limits, although it still serves.
        assert!(
            [0, 1, 2, 4]
                .iter()
                .all(|observer| fabric.hosts[*observer].fake_limiter.alive_nodes() == 9)
        );
        fabric.input(3, Input::Leave);
        fabric.run(SECOND);
        fabric.kill(3);
        fabric.run(5 * SECOND);
        for observer in fabric.running_hosts() {
            assert_eq!(fabric.member_state(observer, 3), Some(Left), "{}", fabric.describe_views());
        }
        fabric.start(3);
        fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
    }
}

/// After ten minutes, a node that left is no longer listed. A failed node stays listed, but no
/// longer counts toward the cluster size that limits use.
#[test]
#[ignore = "slow without optimization"]
fn left_node_is_removed_and_failed_node_uncounted_after_10_minutes() {
    let mut fabric = Fabric::cluster(14, LAN, 4);
    fabric.input(3, Input::Leave);
    fabric.run(SECOND);
    fabric.kill(3);
    fabric.kill(2);
    fabric.run(590 * SECOND);
    assert_eq!((fabric.member_state(0, 2), fabric.member_state(0, 3)), (Some(Failed), Some(Left)));
    assert_eq!(fabric.hosts[0].fake_limiter.known_nodes(), 3);
    fabric.run(20 * SECOND);
    assert_eq!((fabric.member_state(0, 2), fabric.member_state(0, 3)), (Some(Failed), None));
    assert_eq!(fabric.hosts[0].fake_limiter.known_nodes(), 2);
    fabric.start(2);
    fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
}

#[test]
fn rejects_second_node_with_same_address() {
    let mut fabric = Fabric::cluster(15, LAN, 3);
    let duplicate = fabric.add_host();
    fabric.hosts[duplicate].advertised = fabric.hosts[1].advertised;
    fabric.start(duplicate);
    fabric.run(10 * SECOND);
    let error = fabric.machine(duplicate).join_error().unwrap_or_default().to_owned();
    assert!(error.contains("in use by node `n1`"), "{error}");
    assert_eq!(fabric.machine(duplicate).members().len(), 1);
    fabric.kill(duplicate);
    assert!(fabric.has_converged(), "{}", fabric.describe_views());
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
}

#[test]
fn nodes_with_duplicate_name_are_listed_and_counted() {
    let mut fabric = Fabric::cluster(16, LAN, 3);
    let duplicate = fabric.add_host();
    fabric.hosts[duplicate].name = "n1".to_owned();
    fabric.start(duplicate);
    fabric.run(20 * SECOND);
    for observer in 0..4 {
        assert_eq!(fabric.machine(observer).members().len(), 4);
        assert_eq!(fabric.machine(observer).metrics().duplicates, 1);
    }
}

/// Hosts cloned from one image have the same name.
#[test]
fn failed_node_stays_listed_when_others_share_its_name() {
    let mut fabric = Fabric::new(18, LAN);
    for node in 0..4 {
        fabric.add_host();
        fabric.hosts[node].name = "debian".to_owned();
        fabric.start(node);
    }
    let states = |fabric: &Fabric, observer: usize| -> Vec<_> {
        let members = fabric.machine(observer).members().into_iter();
        members.map(|member| (member.address.0, member.state)).collect()
    };
    let sees_all = |fabric: &Fabric| (0..3).all(|observer| states(fabric, observer).len() == 4);
    fabric.run_until("all four nodes are listed", 5 * SECOND, sees_all);
    fabric.run(4 * SECOND);
    fabric.kill(3);
    fabric.run(60 * SECOND);
    for observer in 0..3 {
        assert!(states(&fabric, observer).contains(&(fabric.hosts[3].source, Failed)));
        assert_eq!(states(&fabric, observer).len(), 4);
    }
    // The restarted node replaces only its own entry.
    fabric.start(3);
    fabric.run(20 * SECOND);
    for observer in 0..4 {
        assert!(states(&fabric, observer).iter().all(|(_, state)| *state == Alive), "{observer}");
        assert_eq!(states(&fabric, observer).len(), 4);
    }
}

#[test]
fn new_node_immediately_replaces_left_node_with_same_name() {
    let mut fabric = Fabric::cluster(19, LAN, 3);
    fabric.input(2, Input::Leave);
    fabric.run(SECOND);
    fabric.kill(2);
    let replacement = fabric.add_host();
    fabric.hosts[replacement].name = "n2".to_owned();
    fabric.start(replacement);
    fabric.run_until(
        "the replacement is the only node with its name",
        SECOND,
        Fabric::has_converged,
    );
    fabric.run(30 * SECOND);
    for observer in [0, 1, replacement] {
        assert_eq!(fabric.machine(observer).members().len(), 3);
        assert_eq!(fabric.machine(observer).metrics().duplicates, 0);
    }
}

/// The cluster's only seed is dead, and the restarted node knows no other peer.
#[test]
fn restarted_node_rejoins_without_its_seed() {
    let mut fabric = Fabric::cluster(22, LAN, 3);
    fabric.kill(0);
    fabric.run(5 * SECOND);
    fabric.input(1, Input::Leave);
    fabric.run(SECOND);
    fabric.kill(1);
    fabric.run(5 * SECOND);
    fabric.start(1);
    fabric.run_until("the two nodes converge", 5 * SECOND, Fabric::has_converged);
}

/// Stale gossip about previous boots, with higher incarnations, must not override the new boots.
#[test]
fn cluster_converges_after_all_nodes_restart() {
    for (seed, nodes) in cases([(20, 3), (21, 10)]) {
        let mut fabric = Fabric::cluster(seed, LOSSY, nodes);
        for other in 1..nodes {
            fabric.cut(other, 0);
        }
        fabric.run(3 * SECOND);
        fabric.heal_without_grace();
        fabric.run(3 * SECOND);
        for node in 0..nodes {
            fabric.kill(node);
            fabric.hosts[node].clock_offset_ms = -3_600_000;
            fabric.start(node);
            fabric.run(Duration::from_millis(100));
        }
        let elapsed = fabric.run_until("the views converge", 10 * SECOND, Fabric::has_converged);
        println!("{nodes} nodes restarted at once: one view after {elapsed:?}");
    }
}

#[test]
fn node_with_new_address_is_listed_once() {
    let mut fabric = Fabric::cluster(17, LAN, 5);
    fabric.kill(4);
    let moved = fabric.add_host();
    fabric.hosts[moved].name = "n4".to_owned();
    fabric.start(moved);
    fabric.run_until("the node is listed at its new address", 2 * SECOND, |fabric| {
        (0..4).all(|observer| {
            let members = fabric.machine(observer).members();
            let rows: Vec<_> = members.iter().filter(|member| &*member.name.0 == "n4").collect();
            rows.len() == 1 && rows[0].address.0 == fabric.hosts[moved].advertised
        })
    });
    for _ in 0..100 {
        fabric.run(Duration::from_millis(100));
        for observer in 0..4 {
            assert_eq!(fabric.member_state(observer, moved), Some(Alive));
            assert_eq!(fabric.machine(observer).members().len(), 5);
        }
    }
    assert!(fabric.has_converged());
}

/// A node's outgoing datagrams are lost for a while, but it still receives. Its peers declare it
/// dead and it takes new generations, so some suspicion always spans two generations.
#[test]
#[ignore = "slow without optimization"]
fn suspicion_clears_after_one_way_partition() {
    for (nodes, step) in [(2, 1), (3, 1), (10, 6)] {
        let mut slowest = Duration::ZERO;
        for seconds in (1..=30).step_by(step) {
            let mut fabric = Fabric::cluster(200 + u64::from(seconds), LAN, nodes);
            fabric.run(Duration::from_millis(137 * u64::from(seconds)));
            (1..nodes).for_each(|other| fabric.cut(0, other));
            fabric.run(seconds * SECOND);
            fabric.heal();
            let elapsed = fabric.run_until(
                "the views converge after the heal",
                60 * SECOND,
                Fabric::has_converged,
            );
            slowest = slowest.max(elapsed);
        }
        println!("{nodes} nodes: one view at most {slowest:?} after a cut one way");
        assert!(slowest <= 5 * SECOND, "{nodes} nodes took {slowest:?}");
    }
}
