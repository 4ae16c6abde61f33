//! Limits with the default `consistency`, in clusters that include nodes of an earlier release.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use super::busy_cluster::{ALL_NODES, BusyCluster};
use super::busy_keys::check_kill;
use crate::earlier_releases::release_binary;
use crate::harness::{Requirement, acquire_permit, binary, report};

/// Version 0.6.0, whose busy keys reserve batches of tokens in advance.
const RELEASE_WITH_BATCHES: &str = "2ea8b70d";
/// Version 0.5.0, which queries the owner for every request of a slow limit.
const RELEASE_WITHOUT_BATCHES: &str = "c7d1437b";
/// Version 0.4.0, whose fast limits are optimistic.
const RELEASE_WITHOUT_LEASES: &str = "91c2266c";
const REQUIREMENTS: [Requirement; 2] = [Requirement::EarlierReleases, Requirement::IdleHost];

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn busy_keys_get_exactly_their_quota_beside_an_earlier_release() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let quota = 1200;
    for programs in
        [RELEASE_WITH_BATCHES, RELEASE_WITHOUT_BATCHES].into_iter().flat_map(mixed_clusters)
    {
        for last_nodes in [&ALL_NODES[..], &[0], &[2]] {
            println!("{programs:?}, ending on the nodes {last_nodes:?}");
            let mut cluster = BusyCluster::with_quota(&programs, quota);
            cluster.send_within_quota(&ALL_NODES, quota / 2 / ALL_NODES.len());
            cluster.send_within_quota(last_nodes, quota / 2 / last_nodes.len());
            cluster.assert_exhausted(quota);
        }
    }
}

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn quota_is_exact_across_a_rolling_upgrade_from_batches_and_back() {
    check_upgrade_and_return(false);
}

/// The earlier release ignores the zones, so the last upgrade and the first downgrade move backups.
#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn quota_in_zones_is_exact_across_a_rolling_upgrade_and_back() {
    check_upgrade_and_return(true);
}

fn check_upgrade_and_return(has_zones: bool) {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (quota, earlier) = (3000, release_binary(RELEASE_WITH_BATCHES));
    let start = if has_zones { BusyCluster::with_quota_in_zones } else { BusyCluster::with_quota };
    let mut cluster = start(&[(); 3].map(|()| earlier.clone()), quota);
    for program in [binary(), earlier.clone()] {
        for node in ALL_NODES {
            cluster.send_within_quota(&ALL_NODES, 50);
            cluster.install(node, &program);
            cluster.upgrade_under_load(node, 50);
        }
        if program != earlier {
            if has_zones {
                cluster.wait_for_zones();
            }
            cluster.wait_for_leases();
        }
    }
    cluster.send(&ALL_NODES, quota / ALL_NODES.len());
    cluster.assert_exhausted(quota);

    for program in [binary(), earlier.clone()] {
        for node in ALL_NODES {
            cluster.install(node, &program);
            cluster.upgrade_under_load(node, 0);
            cluster.assert_exhausted(quota);
        }
    }
}

/// The current node is the backup for some of the batches that the killed node holds or has granted.
#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn killed_node_with_batches_costs_no_more_than_the_failure_bounds() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for programs in mixed_clusters(RELEASE_WITH_BATCHES) {
        check_kill(&mut BusyCluster::with_quota(&programs, 3000), 3000);
    }
}

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn fast_limit_stays_accurate_beside_a_release_without_batches() {
    check_fast_limit(RELEASE_WITHOUT_BATCHES, 0.02);
}

/// Optimistic nodes have no general bound, but a node that counted alone would double the total.
#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn fast_limit_is_shared_with_a_release_without_leases() {
    check_fast_limit(RELEASE_WITHOUT_LEASES, 0.25);
}

/// Offers about three times a fast limit, and compares each key's admissions with one bucket.
fn check_fast_limit(release: &str, tolerance: f64) {
    const RATE: f64 = 100.0;
    const BURST: f64 = 100.0;
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for programs in mixed_clusters(release) {
        let limit = format!("requests_per_second: {RATE}, burst: {BURST}");
        let mut cluster = BusyCluster::start(&programs, &limit);
        let start = Instant::now();
        cluster.send(&ALL_NODES, 5);
        while start.elapsed() < Duration::from_secs(10) {
            thread::sleep(Duration::from_millis(40));
            cluster.send(&ALL_NODES, 5);
        }
        let ideal = BURST + RATE * start.elapsed().as_secs_f64();
        report(&format!("beside {release}: {:?} of {ideal:.0} admitted", cluster.admitted));
        for admitted in cluster.admitted {
            let error = admitted as f64 / ideal - 1.0;
            assert!(error.abs() <= tolerance, "{programs:?}: {admitted} of {ideal:.0}");
        }
    }
}

/// The two stages of a rolling upgrade. The first node is always current, and the last is not.
fn mixed_clusters(release: &str) -> [[PathBuf; 3]; 2] {
    [release_binary(release), binary()].map(|second| [binary(), second, release_binary(release)])
}
