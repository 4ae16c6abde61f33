//! Cache purges reach every node, including nodes that were absent when they were issued.

pub(crate) mod model_cache;
mod owners;
mod support;

use std::sync::Arc;

use tidegate_base::common::{publish_and_view, time};
use tidegate_base::shared_cache::{Purge, UrlPattern};
use tidegate_cluster::cache::purges::{LogLimits, Purges};
use tidegate_cluster::machine::MachineDeps;
use tidegate_cluster::wire::Kind;
use tidegate_cluster::{Cluster, ClusterDeps, ClusterPlan, MemberState, Profile};
use tidegate_test_support::wait::block_until;

use self::model_cache::ModelCache;
use self::support::*;
use crate::fabric::{Fabric, LAN, LOSSY, Links, WAN};
use crate::loopback::no_dns;
use crate::size::cases;
use crate::versions::NodeVersion;

/// A cluster in which all nodes support purges, even if `SIM_VERSIONS` is set.
fn cluster(seed: u64, links: Links, nodes: usize) -> Fabric {
    cluster_with_limits(seed, links, nodes, LogLimits::default())
}

fn cluster_with_limits(seed: u64, links: Links, nodes: usize, limits: LogLimits) -> Fabric {
    let mut fabric = Fabric::new(seed, links);
    (fabric.versions, fabric.purge_limits) = (&[NodeVersion::Current, NodeVersion::Future], limits);
    fabric.with_nodes(nodes)
}

#[test]
fn purges_reach_every_node_immediately_and_remove_only_what_they_select() {
    let mut fabric = cluster(1, LAN, 5);
    let long = format!("/long/{}", "%C3%A9".repeat(2000));
    let stores = fill_caches(&fabric, &["/a", "/img/1", &long, "/ab", "/long/other"]);
    issue(&mut fabric, 1, vec![url("/a"), url(&long)]);
    issue(&mut fabric, 2, vec![Purge::Prefix(UrlPattern::from_normalized(None, "/img/"))]);
    expect_applied(&mut fabric, 3, 10 * MS);
    for store in &stores {
        assert_eq!(store.paths().len(), 2);
        assert!(is_stored(store, "/ab") && is_stored(store, "/long/other"));
    }
    issue(&mut fabric, 3, vec![Purge::All]);
    expect_applied(&mut fabric, 4, 10 * MS);
    assert!(stores.iter().all(|store| store.paths().is_empty()));
}

#[test]
fn lost_purges_are_repaired_within_a_second() {
    for seed in 0..5 {
        let mut fabric = cluster(seed, LAN, 5);
        fabric.links = Links { loss: 0.1, ..LOSSY };
        for round in 1..=20 {
            issue(&mut fabric, round % 5, articles(3));
            expect_applied(&mut fabric, 3 * round as u64, SECOND);
        }
    }
}

#[test]
fn briefly_partitioned_node_catches_up_within_a_second() {
    for (seed, absence) in [(1, 50 * MS), (2, 400 * MS), (3, 1400 * MS)] {
        let mut fabric = cluster(seed, LAN, 4);
        let stores = fill_caches(&fabric, &["/a", "/kept"]);
        fabric.partition(&[0, 1, 2], &[3]);
        issue(&mut fabric, 0, vec![url("/a")]);
        fabric.run(absence);
        assert_eq!(applied(&fabric, 3), 0);
        fabric.heal();
        expect_applied(&mut fabric, 1, SECOND);
        assert!(!is_stored(&stores[3], "/a") && is_stored(&stores[3], "/kept"));
    }
}

#[test]
fn both_sides_of_a_long_partition_exchange_their_purges() {
    let mut fabric = cluster(4, LAN, 5);
    fabric.partition(&[0, 1, 2], &[3, 4]);
    fabric.run(30 * SECOND);
    assert_eq!(fabric.member_state(0, 4), Some(MemberState::Failed));
    issue(&mut fabric, 1, articles(500));
    issue(&mut fabric, 4, articles(7));
    fabric.run(30 * SECOND);
    fabric.heal();
    fabric.run_until("the sides rejoin", 30 * SECOND, Fabric::has_converged);
    expect_applied(&mut fabric, 507, SECOND);
}

#[test]
fn frozen_node_catches_up_within_a_second() {
    for (seed, freeze) in [(1, 300 * MS), (2, 1200 * MS), (3, 20 * SECOND)] {
        let mut fabric = cluster(seed, LAN, 3);
        fabric.stall(2, freeze);
        // The purge is lost, as if the socket buffer of the frozen process were full.
        fabric.cut(0, 2);
        issue(&mut fabric, 0, articles(1));
        fabric.run(10 * MS);
        fabric.heal();
        fabric.run(freeze - 11 * MS);
        assert_eq!(applied(&fabric, 2), 0);
        expect_applied(&mut fabric, 1, SECOND);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn node_that_missed_nearly_a_full_log_catches_up_within_a_second() {
    let mut fabric = cluster(14, LAN, 3);
    fabric.partition(&[0, 1], &[2]);
    issue(&mut fabric, 0, articles(36_000));
    fabric.run(SECOND);
    fabric.heal();
    expect_applied(&mut fabric, 36_000, SECOND);
}

#[test]
fn one_recipient_spreads_the_purges_of_a_dead_issuer() {
    let mut fabric = cluster(5, LAN, 5);
    fabric.partition(&[0], &[2, 3, 4]);
    issue(&mut fabric, 0, articles(100));
    fabric.kill(0);
    expect_applied(&mut fabric, 100, SECOND);
}

#[test]
fn purge_that_died_with_its_issuer_flushes_each_node_once() {
    let mut fabric = cluster(6, LAN, 4);
    let stores = fill_caches(&fabric, &["/lost"]);
    fabric.dropped_kinds = vec![Kind::Overrides];
    issue(&mut fabric, 0, vec![url("/lost")]);
    fabric.dropped_kinds.clear();
    issue(&mut fabric, 0, vec![url("/delivered")]);
    fabric.kill(0);
    fabric.run_until("the nodes flush", SECOND, |fabric| flushes(fabric) == [1, 1, 1]);
    assert!(stores[1..].iter().all(|store| !is_stored(store, "/lost")));
    fabric.run(30 * SECOND);
    assert_eq!(flushes(&fabric), [1, 1, 1]);
}

#[test]
#[ignore = "slow without optimization"]
fn node_that_missed_more_than_the_log_holds_flushes_once() {
    let mut fabric = cluster(7, LAN, 3);
    let stores = fill_caches(&fabric, &["/first", "/kept"]);
    fabric.partition(&[0, 1], &[2]);
    issue(&mut fabric, 0, vec![url("/first")]);
    for _ in 0..6 {
        issue(&mut fabric, 0, articles(10_000));
        fabric.run(SECOND);
    }
    fabric.heal();
    fabric.run_until("the node rejoins", 30 * SECOND, Fabric::has_converged);
    fabric.run_until("it flushes", SECOND, |fabric| flushes(fabric) == [0, 0, 1]);
    assert!(!is_stored(&stores[2], "/first") && is_stored(&stores[1], "/kept"));
    fabric.run(30 * SECOND);
    assert_eq!(flushes(&fabric), [0, 0, 1]);
}

#[test]
fn restarted_node_records_earlier_purges_with_their_age() {
    let mut fabric = cluster(8, LAN, 3);
    let issued_at = fabric.now;
    issue(&mut fabric, 2, vec![url("/a")]);
    fabric.run(60 * SECOND);
    fabric.kill(2);
    fabric.set_clock(1, 3_600_000);
    fabric.start(2);
    expect_applied(&mut fabric, 1, 5 * SECOND);
    let (purge, recorded_at) = fabric.hosts[2].cache.history.lock()[0].clone();
    assert_eq!(purge, url("/a"));
    assert!((issued_at..issued_at + 100 * MS).contains(&recorded_at));
    // The new process numbers its purges from 1 again.
    issue(&mut fabric, 2, vec![url("/b")]);
    expect_applied(&mut fabric, 2, SECOND);
}

#[test]
fn burst_of_ten_thousand_purges_needs_no_flush() {
    for (links, nodes) in cases([(LAN, 3), (LOSSY, 10), (LAN, 30)]) {
        let mut fabric = cluster(9, links, nodes);
        issue(&mut fabric, 1, articles(10_000));
        expect_applied(&mut fabric, 10_000, 3 * SECOND);
        assert_eq!(fabric.false_failures, []);
    }
}

#[test]
fn burst_crosses_a_wan_without_a_flush() {
    let mut fabric = Fabric::new(10, WAN);
    (fabric.versions, fabric.profile) = (&[NodeVersion::Current], Profile::Wan);
    let mut fabric = fabric.with_nodes(4);
    issue(&mut fabric, 1, articles(5000));
    expect_applied(&mut fabric, 5000, 5 * SECOND);
}

#[test]
#[ignore = "slow without optimization"]
fn fifty_nodes_purge_concurrently_and_then_fall_silent() {
    let mut fabric = cluster(11, LAN, 50);
    fabric.run(5 * SECOND);
    let idle = send_rate(&mut fabric, 7, "acts");
    fabric.links = LOSSY;
    (0..50).for_each(|host| issue(&mut fabric, host, articles(2)));
    expect_applied(&mut fabric, 100, SECOND);
    fabric.links = LAN;
    fabric.run(5 * SECOND);
    assert!(send_rate(&mut fabric, 7, "acts") <= idle + 10, "idle: {idle} B/s");
}

#[test]
#[ignore = "slow without optimization"]
fn origins_of_dead_processes_are_retired_without_flushing_the_other_nodes() {
    let limits = LogLimits { origins: 8, ..LogLimits::default() };
    let mut fabric = cluster_with_limits(12, LAN, 3, limits);
    let stores = fill_caches(&fabric, &["/kept"]);
    for round in 1..=80 {
        fabric.kill(2);
        fabric.start(2);
        fabric.run_until("the node rejoins", 30 * SECOND, Fabric::has_converged);
        fabric.run(SECOND);
        issue(&mut fabric, 2, articles(1));
        issue(&mut fabric, 0, articles(1));
        fabric.run_until("the purges arrive", SECOND, |fabric| {
            (0..2).all(|host| applied(fabric, host) == 2 * round)
        });
    }
    fabric.run(30 * SECOND);
    assert_eq!(flushes(&fabric), [0, 0, 1]);
    assert!(applied(&fabric, 2) < 30, "a new process learns only the origins that are tracked");
    assert!(is_stored(&stores[0], "/kept") && is_stored(&stores[1], "/kept"));
}

#[tokio::test(flavor = "multi_thread")]
async fn real_agents_advertise_their_addresses_and_confirm_purges() {
    let mut nodes: Vec<(Cluster, _, _)> = Vec::new();
    for (name, port) in [("n1", 7001), ("n2", 7002)] {
        let mut plan = ClusterPlan::new(([127, 0, 0, 1], 0).into(), name.into());
        plan.peers = nodes.iter().map(|(cluster, ..)| cluster.address().0.into()).collect();
        let deps = ClusterDeps {
            machine: MachineDeps {
                purges: Purges::new(port.into(), LogLimits::default()),
                ..MachineDeps::empty()
            },
            // The address is only advertised, not bound.
            cache_addr: Some(([0, 0, 0, 0], port).into()),
            ..ClusterDeps::empty(publish_and_view(String::new()).1, no_dns())
        };
        let (owners, purges) = (deps.machine.cache_owners.clone(), deps.machine.purges.clone());
        nodes.push((Cluster::start(plan, deps).unwrap(), owners, purges));
    }
    let [(_, _, issuer), (_, owners, purges)] = &nodes[..] else { unreachable!() };
    block_until("both nodes are owners", || owners.load().0.len() == 2);
    let mut owners = Vec::from_iter(
        owners.load().0.iter().map(|node| (node.address.to_string(), node.is_local)),
    );
    owners.sort();
    assert_eq!(owners, [("127.0.0.1:7001".into(), false), ("127.0.0.1:7002".into(), true)]);

    let store = Arc::new(ModelCache::default());
    store.store(&["/a", "/b", "/c", "/kept"]);
    let cache = store.clone();
    tokio::spawn(purges.clone().apply_continuously(move |purge, time| cache.purge(purge, time)));
    let first = issuer.issue(time::now(), vec![url("/a")]);
    let second = issuer.issue(time::now(), vec![url("/b"), url("/c"), url("/absent")]);
    for (range, removed) in [(second, 2), (first, 1)] {
        let confirmed = tokio::time::timeout(30 * SECOND, purges.wait_until_applied(range));
        assert_eq!(confirmed.await, Ok(removed));
    }
    assert_eq!(store.paths().len(), 1);
}
