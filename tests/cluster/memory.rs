//! A node's persistent state (its ID, used generations and known peers), in virtual time and on a
//! real disk.

use std::time::Duration;

use tidegate::base::Endpoint;
use tidegate::cluster::{Cluster, ClusterDeps, ClusterError, MemberState};

use crate::fabric::{Disk, EPOCH_MS, Fabric, LAN};
use crate::loopback::{eventually, no_dns, plan, start, states};

const SECOND: Duration = Duration::from_secs(1);
const DAY_MS: i64 = 24 * 3600 * 1000;

#[test]
fn a_clock_set_back_a_day_lowers_no_generation() {
    let mut fabric = Fabric::cluster(20, LAN, 2);
    let late = fabric.host();
    fabric.hosts[late].disk = Some(Disk::default());
    fabric.start(late);
    fabric.until("it is let in", 2 * SECOND, Fabric::one_view);
    let before = fabric.machine(late).identity();

    fabric.kill(late);
    fabric.hosts[late].clock_off_ms = -DAY_MS;
    fabric.start(late);
    // The node starts above all its earlier generations, without needing any round trips.
    let after = fabric.machine(late).identity();
    assert_eq!(after.generation, before.generation + 1);
    assert_eq!(after.actor.node, before.actor.node);
    assert_ne!(after.actor.boot, before.actor.boot);
    fabric.until("it is back", 2 * SECOND, Fabric::one_view);
    let kept = fabric.hosts[late].disk.as_ref().unwrap().state.generation;
    assert_eq!(kept, fabric.machine(late).identity().generation);
}

#[test]
fn a_clock_that_was_years_ahead_once_does_not_keep_a_node_out() {
    let mut fabric = Fabric::cluster(21, LAN, 2);
    let late = fabric.host();
    let mut disk = Disk { node: 7, ..Disk::default() };
    disk.state.generation = EPOCH_MS + 1000 * DAY_MS as u64;
    fabric.hosts[late].disk = Some(disk);
    fabric.start(late);
    fabric.until("it is let in", 2 * SECOND, Fabric::one_view);
}

/// Peers reject a generation that is more than a day in the future.
#[test]
fn a_node_whose_clock_was_days_off_joins_once_it_is_right() {
    for (seed, off, others) in
        [(30, 3 * DAY_MS, 2), (31, -3 * DAY_MS, 2), (34, 3 * DAY_MS, 1), (35, -3 * DAY_MS, 1)]
    {
        let mut fabric = Fabric::cluster(seed, LAN, others);
        let late = fabric.host();
        fabric.hosts[late].clock_off_ms = off;
        fabric.start(late);
        fabric.run(60 * SECOND);
        assert_eq!(fabric.machine(late).members().len(), 1, "{}", fabric.describe_views());
        let fault = fabric.machine(late).fault().unwrap_or_default().to_owned();
        assert!(fault.contains("clock"), "{off}: {fault}");
        // The node's membership does not flap meanwhile.
        assert_eq!(fabric.machine(0).alive(), others, "{}", fabric.describe_views());
        // A lone peer reports the clock error too, because its own clock may be the wrong one.
        let why = fabric.machine(0).fault().unwrap_or_default();
        assert_eq!(why.contains("clock"), others == 1, "{off}: {why}");

        fabric.set_clock(late, 0);
        let took = fabric.until("it is let in", 10 * SECOND, Fabric::one_view);
        println!("with a clock {off} ms off, let in {took:?} after that was set");
        assert_eq!(fabric.machine(late).fault(), None);
        let (own, right) = (fabric.machine(late).identity().generation, EPOCH_MS + 70_000);
        assert!(own <= right, "{own} is still the wrong clock's");
    }
}

/// A clock that goes wrong at run time must neither remove the node nor make it reject new members.
#[test]
fn a_member_stays_one_whatever_its_clock_is_set_to() {
    for off in [-3 * DAY_MS, 3 * DAY_MS] {
        let mut fabric = Fabric::cluster(32, LAN, 3);
        fabric.set_clock(1, off);
        fabric.run(10 * SECOND);
        assert!(fabric.one_view(), "{}", fabric.describe_views());
        fabric.kill(2);
        fabric.run(5 * SECOND);
        fabric.start(2);
        fabric.until("who started again is seen by all", 5 * SECOND, Fabric::one_view);
        fabric.run(10 * SECOND);
        assert!(fabric.one_view() && fabric.false_downs.is_empty(), "{}", fabric.describe_views());
        // The node also rejoins after a partition.
        fabric.split(&[1], &[0, 2]);
        fabric.run(20 * SECOND);
        fabric.heal();
        fabric.until("one view after the heal", 5 * SECOND, Fabric::one_view);
    }
}

/// Long-running nodes admit the member, and then one of them restarts. Gossip about the restarted
/// node must not make the member reject its peers.
#[test]
fn a_member_whose_clock_is_days_behind_still_accepts_the_others() {
    let mut fabric = Fabric::new(33, LAN);
    if fabric.keys.is_none() {
        println!("skipped: in plaintext anybody could say what others believe");
        return;
    }
    // Two whose generations are five days old, and one whose clock is three days behind.
    for (node, days) in [5, 5, 3].into_iter().enumerate() {
        fabric.host();
        fabric.hosts[node].clock_off_ms = -days * DAY_MS;
        if node == 2 {
            (0..2).for_each(|node| fabric.set_clock(node, 0));
        }
        fabric.start(node);
    }
    fabric.until("one view", 5 * SECOND, Fabric::one_view);
    fabric.kill(1);
    fabric.hosts[1].clock_off_ms = 0;
    fabric.start(1);
    fabric.until("who started again is seen by all", 5 * SECOND, Fabric::one_view);
    fabric.run(30 * SECOND);
    assert!(fabric.one_view() && fabric.false_downs.is_empty(), "{}", fabric.describe_views());
}

#[test]
fn a_node_whose_seeds_are_gone_finds_its_last_known_peers() {
    let mut fabric = Fabric::cluster(22, LAN, 3);
    let late = fabric.host();
    fabric.hosts[late].disk = Some(Disk::default());
    fabric.start(late);
    fabric.until("it is let in", 2 * SECOND, Fabric::one_view);
    fabric.run(SECOND);
    let disk = fabric.hosts[late].disk.clone();
    fabric.kill(0);
    fabric.kill(late);
    fabric.run(10 * SECOND);
    // Restart at a new address that no peer knows, with a seed that is permanently gone.
    let (with, without) = (fabric.host(), fabric.host());
    fabric.hosts[with].disk = disk;
    fabric.start(with);
    fabric.until("it is home by its memory", 2 * SECOND, Fabric::one_view);
    fabric.start(without);
    fabric.run(10 * SECOND);
    assert_eq!(fabric.machine(without).members().len(), 1);
}

#[test]
fn a_peer_that_left_is_not_remembered_and_one_that_failed_is() {
    let mut fabric = Fabric::new(23, LAN);
    for _ in 0..3 {
        fabric.host();
    }
    fabric.hosts[0].disk = Some(Disk::default());
    (0..3).for_each(|node| fabric.start(node));
    fabric.until("one view", 5 * SECOND, Fabric::one_view);
    fabric.input(1, tidegate::cluster::machine::Input::Leave);
    fabric.run(SECOND);
    fabric.kill(1);
    fabric.kill(2);
    fabric.until("both are gone", 10 * SECOND, |fabric| {
        fabric.state(0, 1) == Some(MemberState::Left)
            && fabric.state(0, 2) == Some(MemberState::Failed)
    });
    fabric.run(SECOND);
    let known: Vec<_> =
        fabric.hosts[0].disk.as_ref().unwrap().state.peers.keys().copied().collect();
    assert_eq!(known, [fabric.hosts[2].source]);
}

#[test]
fn on_a_real_disk_a_node_keeps_its_id_and_comes_home_without_a_seed() {
    let home = tempfile::tempdir().unwrap();
    let peer = start(plan("n1", "127.0.0.1:0", &[]), no_dns());
    let seed = [Endpoint::from(peer.cluster.address().0)];
    let with_state = |peers: &[Endpoint]| {
        let mut plan = plan("n2", "127.0.0.1:0", peers);
        plan.state_dir = Some(home.path().join("state"));
        plan
    };
    let node = start(with_state(&seed), no_dns());
    eventually("both are there", || states(&node).len() == 2);
    let before = node.cluster.members()[0].clone();

    // A second process on the same directory is rejected.
    let windows = ClusterDeps::empty(tidegate::base::publish_and_view(String::new()).1, no_dns());
    let second = Cluster::start(with_state(&seed), windows).err();
    let error = second.as_ref().map(ToString::to_string).unwrap_or_default();
    assert!(matches!(second, Some(ClusterError::State(_))), "{error}");
    assert!(error.contains("give each node a directory of its own"), "{error}");

    drop(node);
    let node = start(with_state(&[]), no_dns());
    eventually("it is home", || states(&node).len() == 2);
    let after = node.cluster.members()[0].clone();
    assert_eq!(after.node_id, before.node_id);
    assert_ne!(after.boot_id, before.boot_id);
    eventually("its state is written", || node.cluster.metrics().state_writes.0 >= 1);
}
