//! When a node applies `on_partition` and `on_isolated`, and the situations in which it must not.

use tidegate_limits::{Consistency, LevelSink as _, OnIsolated};

use super::harness::Totals;
use super::*;

const TICK: Duration = Duration::from_millis(100);
/// The cost of a request that only the full limit admits.
const FULL_BURST: &[u32] = &[100];

/// A cluster whose nodes decide immediately, and reject everything if they are isolated.
fn cluster(seed: u64, links: Links, nodes: usize, on_partition: OnPartition) -> Harness {
    let mut limit = plan(100_000.0, FULL_BURST[0].into());
    limit.sharing.consistency = Consistency::Optimistic;
    limit.sharing.on_partition = on_partition;
    limit.sharing.on_isolated = OnIsolated::Deny;
    let mut harness = Harness::new(seed, links, nodes, vec![vec![limit]]);
    harness.costs = FULL_BURST;
    harness.fabric.run(3 * SECOND);
    harness
}

/// Whether `node` rejects a new client, because a policy has reduced its share.
fn is_reduced(harness: &mut Harness, node: usize) -> bool {
    let Totals { admitted, rejected, .. } = harness.totals;
    harness.request(node, (0, (admitted + rejected) as u32));
    harness.totals.rejected > rejected
}

/// Runs until `condition` is true, and returns the time taken.
fn time_until(harness: &mut Harness, mut condition: impl FnMut(&mut Harness) -> bool) -> Duration {
    let start = harness.fabric.now;
    while !condition(harness) {
        assert!(harness.fabric.now < start + 30 * SECOND, "{}", harness.fabric.describe_views());
        harness.fabric.run(TICK);
    }
    harness.fabric.now - start
}

#[track_caller]
fn assert_full_share(harness: &mut Harness, nodes: &[usize], duration: Duration) {
    for tick in 0..duration.as_millis() / TICK.as_millis() {
        for &node in nodes {
            assert!(!is_reduced(harness, node), "node {node} at tick {tick}");
        }
        harness.fabric.run(TICK);
    }
}

#[test]
fn isolated_node_denies_before_it_declares_its_peers_failed() {
    for (seed, nodes) in [(1, 3), (2, 3), (3, 5), (4, 10)] {
        let mut harness = cluster(seed, LAN, nodes, OnPartition::Full);
        harness.fabric.partition(&[0], &Vec::from_iter(1..nodes));
        let elapsed = time_until(&mut harness, |harness| is_reduced(harness, 0));
        assert!((2 * SECOND..=2700 * STEP).contains(&elapsed), "{nodes} nodes: {elapsed:?}");
        assert_eq!(harness.fabric.machine(0).alive_count(), nodes);

        // The policy also stays in force while the peers are declared failed one after another.
        time_until(&mut harness, |harness| {
            assert!(is_reduced(harness, 0));
            harness.fabric.machine(0).alive_count() == 1
        });
        harness.fabric.heal();
        assert!(time_until(&mut harness, |harness| !is_reduced(harness, 0)) < 3 * SECOND);
    }
}

#[test]
fn minority_reduces_its_share_about_when_the_majority_does() {
    for (seed, nodes, minority) in [(1, 3, 1), (2, 5, 2), (3, 5, 2), (4, 7, 3)] {
        let mut harness = cluster(seed, LAN, nodes, OnPartition::Proportional);
        let all = Vec::from_iter(0..nodes);
        let (minority, majority) = all.split_at(minority);
        harness.fabric.partition(minority, majority);
        time_until(&mut harness, |harness| majority.iter().all(|node| is_reduced(harness, *node)));
        let delay = time_until(&mut harness, |harness| {
            minority.iter().all(|node| is_reduced(harness, *node))
        });
        assert!(delay <= SECOND, "seed {seed}: {delay:?}");
    }
}

/// The node still receives datagrams, but no peer responds to it.
#[test]
fn node_that_cannot_send_denies_before_it_declares_its_peers_failed() {
    let mut harness = cluster(1, LAN, 3, OnPartition::Full);
    [1, 2].into_iter().for_each(|peer| harness.fabric.cut(0, peer));
    let elapsed = time_until(&mut harness, |harness| is_reduced(harness, 0));
    assert!(elapsed <= 5 * SECOND, "{elapsed:?}");
    assert_eq!(harness.fabric.machine(0).alive_count(), 3);
}

/// The peers resume later, so the node receives nothing at first.
#[test]
fn stall_of_the_node_itself_reduces_no_share() {
    for nodes in [2, 3] {
        let mut harness = cluster(1, LAN, nodes, OnPartition::Proportional);
        harness.fabric.stall(0, 20 * SECOND);
        (1..nodes).for_each(|peer| harness.fabric.stall(peer, 21 * SECOND));
        assert_full_share(&mut harness, &Vec::from_iter(0..nodes), 30 * SECOND);
    }
}

#[test]
fn short_stall_of_all_peers_reduces_no_share() {
    for (seed, nodes) in [(1, 2), (2, 2), (3, 3), (4, 3)] {
        let mut harness = cluster(seed, LAN, nodes, OnPartition::Proportional);
        (1..nodes).for_each(|peer| harness.fabric.stall(peer, 1700 * STEP));
        assert_full_share(&mut harness, &[0], 10 * SECOND);
    }
}

/// With one peer, nothing extends the timeout of membership, so the policy must not come earlier.
#[test]
fn one_of_two_nodes_denies_only_once_its_peer_has_failed() {
    for seed in 0..6 {
        let mut harness = cluster(seed, LAN, 2, OnPartition::Full);
        harness.fabric.run(seed as u32 * 90 * STEP);
        harness.kill(1);
        time_until(&mut harness, |harness| is_reduced(harness, 0));
        assert_eq!(harness.fabric.machine(0).alive_count(), 1, "seed {seed}");
    }
}

#[test]
fn restart_or_upgrade_of_a_peer_isolates_no_node() {
    let mut harness = cluster(1, LAN, 3, OnPartition::Full);
    for downtime in [SECOND, 5 * SECOND] {
        harness.kill(2);
        assert_full_share(&mut harness, &[0, 1], downtime);
        harness.start(2);
        assert_full_share(&mut harness, &[0, 1], 5 * SECOND);
    }
    let mut harness = cluster(2, LAN, 2, OnPartition::Proportional);
    harness.upgrade(1);
    assert_full_share(&mut harness, &[0], 5 * SECOND);
    harness.kill(1);
    assert_full_share(&mut harness, &[0], SECOND);
    harness.start(1);
    assert_full_share(&mut harness, &[0], 5 * SECOND);
}

#[test]
fn packet_loss_and_a_broken_link_reduce_no_share() {
    let mut harness = cluster(1, LOSSY, 5, OnPartition::Proportional);
    harness.fabric.partition(&[0], &[1]);
    assert_full_share(&mut harness, &[0, 1, 2, 3, 4], scaled(30, 600) * SECOND);
}

/// The nodes have about as much CPU time as they need when they are idle, or less. Membership itself
/// can then declare a healthy node failed, which applies the policy as any failure does.
#[test]
fn starved_cluster_reduces_no_share_while_it_keeps_its_members() {
    let mut limit = daily_window(100);
    limit.sharing.on_partition = OnPartition::Proportional;
    let is_ever_early = |&(nodes, cores): &(usize, f64)| {
        let mut fabric = Harness::new(1, LAN, nodes, vec![vec![limit.clone()]]).fabric;
        fabric.run(3 * SECOND);
        fabric.cpu.cores = Some(cores);
        (0..scaled(200, 1200)).any(|_| {
            fabric.run(TICK);
            // A request would run the gossip machine of its node ahead of the starved ones.
            (0..nodes).any(|node| {
                let limits = fabric.hosts[node].registry.as_ref().unwrap();
                let id = *limits.catalog().unwrap().configured.first().unwrap();
                let quota = limits.limit_spec(id, fabric.now).unwrap().meter.burst();
                quota < 100.0 && fabric.machine(node).alive_count() == nodes
            })
        })
    };
    let budgets = [(5, 0.01), (5, 0.004), (5, 0.001), (3, 0.004), (3, 0.002), (12, 0.02)];
    let early = Vec::from_iter(budgets.into_iter().filter(is_ever_early));
    assert!(early.is_empty(), "nodes and cores: {early:?}");
}
