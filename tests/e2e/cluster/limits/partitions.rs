//! Quotas and partition policies on a node that loses both of its peers.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use super::busy_cluster::{ALL_NODES, BusyCluster, KEY_COUNT, SETTLE_TIME};
use crate::earlier_releases::previous_release;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::{Requirement, acquire_permit, binary, wait_until};

const QUOTA: usize = 60;
/// This usage is too low for a recall or a warning, so no other message reveals it.
const USED: usize = 20;

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn cut_off_node_continues_from_the_earlier_usage() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut cluster = start_with_usage(&[binary(), binary(), binary()], &ALL_NODES);
    signal_peers_of(&cluster, 2, libc::SIGSTOP);
    cluster.send_within_quota(&[2], 5);
    wait_until_alone(&cluster, 2);
    cluster.send_within_quota(&[2], 5);

    // The remaining quota shows that nothing is counted twice after the peers have returned.
    signal_peers_of(&cluster, 2, libc::SIGCONT);
    cluster.respawn(&[]);
    cluster.wait_for_leases();
    cluster.send_within_quota(&[1], QUOTA - USED - 10);
    cluster.assert_exhausted(QUOTA);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn last_survivor_serves_exactly_the_remaining_quota() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    check_last_survivor(&[binary(), binary(), binary()]);
}

/// A node of the previous release stores the copies, although it sends none.
#[test]
#[ignore = "release: needs the previous release"]
fn survivor_of_the_previous_release_serves_exactly_the_remaining_quota() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    check_last_survivor(&[binary(), binary(), previous_release()]);
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn cut_off_node_denies_before_it_declares_its_peers_failed() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let limit = "limit: 1000000, window: 1d, on_isolated: deny";
    let mut cluster = BusyCluster::start(&[binary(), binary(), binary()], limit);
    signal_peers_of(&cluster, 2, libc::SIGSTOP);
    wait_until("n3 denies", DEFAULT_TIMEOUT, || (!admits(&mut cluster, 2)).then_some(()));
    let states = ["n1", "n2"].map(|peer| cluster.node(2).member_state(peer));
    assert!(states.iter().all(|state| state != "failed"), "{states:?}");

    signal_peers_of(&cluster, 2, libc::SIGCONT);
    wait_until("n3 admits again", DEFAULT_TIMEOUT, || admits(&mut cluster, 2).then_some(()));
}

/// The node resumes while its peers are still frozen, so no waiting datagram ends its silence.
#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn node_does_not_deny_after_its_own_freeze() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let limit = "limit: 1000000, window: 1d, on_isolated: deny";
    let mut cluster = BusyCluster::start(&[binary(), binary(), binary()], limit);
    ALL_NODES.into_iter().for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
    // The freeze must outlast the timeout of the policy.
    thread::sleep(Duration::from_secs(4));
    cluster.node(2).signal(libc::SIGCONT);
    cluster.send_within_quota(&[2], 3);
    signal_peers_of(&cluster, 2, libc::SIGCONT);
    cluster.send_within_quota(&ALL_NODES, 20);
}

fn check_last_survivor(programs: &[PathBuf; 3]) {
    let mut cluster = start_with_usage(programs, &[2]);
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    wait_until_alone(&cluster, 2);
    cluster.send(&[2], QUOTA);
    assert_eq!(cluster.admitted, [QUOTA; KEY_COUNT]);
}

/// Uses a part of each quota through the first node, and waits until the `copying` nodes have all keys.
fn start_with_usage(programs: &[PathBuf; 3], copying: &[usize]) -> BusyCluster {
    let mut cluster = BusyCluster::with_quota(programs, QUOTA);
    cluster.send_within_quota(&[0], USED);
    for &node in copying {
        wait_until("the node has a copy of every key", DEFAULT_TIMEOUT, || {
            let keys = cluster.node(node).metric("tidegate_limit_books_keys", &[])?;
            (keys == KEY_COUNT as f64).then_some(())
        });
    }
    // No metric shows whether the copies include the last requests.
    thread::sleep(SETTLE_TIME);
    cluster
}

/// Sends `signal` to the other nodes. To `node`, frozen peers are the same as a partition.
fn signal_peers_of(cluster: &BusyCluster, node: usize, signal: i32) {
    let peers = ALL_NODES.into_iter().filter(|peer| *peer != node);
    peers.for_each(|peer| cluster.node(peer).signal(signal));
}

fn wait_until_alone(cluster: &BusyCluster, node: usize) {
    wait_until("both peers have failed", 2 * DEFAULT_TIMEOUT, || {
        let members = cluster.node(node).members();
        (members.values().filter(|state| *state == "failed").count() == 2).then_some(())
    });
}

/// Whether `node` admits a request of any key.
fn admits(cluster: &mut BusyCluster, node: usize) -> bool {
    let before = cluster.admitted;
    cluster.send(&[node], 1);
    cluster.admitted != before
}
