//! Quotas on nodes that pause without failing.

use std::thread;
use std::time::Duration;

use super::busy_cluster::{ALL_NODES, BusyCluster, KEY_COUNT};
use crate::harness::{acquire_permit, binary};

const QUOTA: usize = 12;
/// A peer is unresponsive after this time, but far from lost.
const PAUSE: Duration = Duration::from_millis(500);

/// The last node and its peers run in turn, and each side receives requests for the whole quota.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn nodes_that_pause_in_turn_admit_exactly_the_quota() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut cluster = BusyCluster::with_quota(&[binary(), binary(), binary()], QUOTA);
    cluster.wait_for_leases();
    cluster.node(2).signal(libc::SIGSTOP);
    cluster.send_while(&ALL_NODES, QUOTA, |cluster| {
        thread::sleep(PAUSE);
        [0, 1].into_iter().for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
        cluster.node(2).signal(libc::SIGCONT);
        thread::sleep(PAUSE);
        [0, 1].into_iter().for_each(|node| cluster.node(node).signal(libc::SIGCONT));
    });
    assert_eq!(cluster.admitted, [QUOTA; KEY_COUNT]);
}
