//! Limits with the default `consistency`, in clusters that include nodes of the previous release.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use super::busy_cluster::{ALL_NODES, BusyCluster};
use super::busy_keys::check_kill;
use crate::earlier_releases::previous_release;
use crate::harness::{Requirement, acquire_permit, binary, report};

const REQUIREMENTS: [Requirement; 2] = [Requirement::EarlierReleases, Requirement::IdleHost];

#[test]
#[ignore = "release: needs the previous release"]
fn busy_keys_get_exactly_their_quota_beside_the_previous_release() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let quota = 1200;
    for programs in mixed_clusters() {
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
#[ignore = "release: needs the previous release"]
fn headers_count_down_exactly_beside_the_previous_release() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    for programs in mixed_clusters() {
        let cluster = BusyCluster::start(&programs, "limit: 100, window: 300d, headers: true");
        cluster.wait_for_leases();
        cluster.assert_countdown(0..60, 100);
    }
}

#[test]
#[ignore = "release: needs the previous release"]
fn quota_is_exact_across_a_rolling_upgrade_and_back() {
    check_upgrade_and_return(false);
}

#[test]
#[ignore = "release: needs the previous release"]
fn quota_in_zones_is_exact_across_a_rolling_upgrade_and_back() {
    check_upgrade_and_return(true);
}

fn check_upgrade_and_return(has_zones: bool) {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (quota, earlier) = (3000, previous_release());
    let start = if has_zones { BusyCluster::with_quota_in_zones } else { BusyCluster::with_quota };
    let mut cluster = start(&[(); 3].map(|()| earlier.clone()), quota);
    for program in [binary(), earlier.clone()] {
        for node in ALL_NODES {
            cluster.send_within_quota(&ALL_NODES, 50);
            cluster.install(node, &program);
            cluster.upgrade_under_load(node, 50);
        }
        if has_zones {
            cluster.wait_for_zones();
        }
        cluster.wait_for_leases();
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

/// The current node is the backup for some of the leases that the killed node holds or has granted.
#[test]
#[ignore = "release: needs the previous release"]
fn killed_node_of_a_mixed_cluster_costs_no_more_than_the_failure_bounds() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for programs in mixed_clusters() {
        check_kill(&mut BusyCluster::with_quota(&programs, 3000), 3000);
    }
}

/// Offers about three times a fast limit, and compares each key's admissions with one bucket.
#[test]
#[ignore = "release: needs the previous release"]
fn fast_limit_stays_accurate_beside_the_previous_release() {
    const TOLERANCE: f64 = 0.02;
    const RATE: f64 = 100.0;
    const BURST: f64 = 100.0;
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for programs in mixed_clusters() {
        let limit = format!("requests_per_second: {RATE}, burst: {BURST}");
        let mut cluster = BusyCluster::start(&programs, &limit);
        let start = Instant::now();
        cluster.send(&ALL_NODES, 5);
        while start.elapsed() < Duration::from_secs(10) {
            thread::sleep(Duration::from_millis(40));
            cluster.send(&ALL_NODES, 5);
        }
        let ideal = BURST + RATE * start.elapsed().as_secs_f64();
        report(&format!("{:?} of {ideal:.0} admitted", cluster.admitted));
        for admitted in cluster.admitted {
            let error = admitted as f64 / ideal - 1.0;
            assert!(error.abs() <= TOLERANCE, "{programs:?}: {admitted} of {ideal:.0}");
        }
    }
}

/// The two stages of a rolling upgrade. The first node is always current, and the last is not.
fn mixed_clusters() -> [[PathBuf; 3]; 2] {
    [previous_release(), binary()].map(|second| [binary(), second, previous_release()])
}
