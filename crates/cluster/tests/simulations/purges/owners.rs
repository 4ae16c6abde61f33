//! Nodes advertise their cache addresses, and agree on the nodes that own cached URLs.

use std::net::SocketAddr;

use tidegate_cluster::MemberState;
use tidegate_cluster::machine::Input;

use super::support::{MS, SECOND, send_rate};
use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;
use crate::versions::NodeVersion;

/// Starts `nodes` hosts. The first `sharing` of them listen for cache fetches on all interfaces.
fn cluster(seed: u64, links: Links, nodes: usize, sharing: usize) -> Fabric {
    let mut fabric = Fabric::new(seed, links);
    fabric.versions = &[NodeVersion::Current, NodeVersion::Future];
    for _ in 0..nodes {
        let host = fabric.add_host();
        fabric.hosts[host].cache_address = (host < sharing).then(|| ([0, 0, 0, 0], 9091).into());
        fabric.start(host);
    }
    fabric.run_until("the views converge", 30 * SECOND, Fabric::has_converged);
    fabric
}

/// The hosts that `observer` lists as owners.
fn owners(fabric: &Fabric, observer: usize) -> Vec<usize> {
    let owners = fabric.hosts[observer].cache_owners.load();
    let is_listed = |host: &usize| {
        let address = SocketAddr::new(fabric.hosts[*host].advertised.ip(), 9091);
        owners.0.iter().any(|node| node.address == address && node.is_local == (*host == observer))
    };
    let hosts: Vec<usize> = (0..fabric.hosts.len()).filter(is_listed).collect();
    assert_eq!(hosts.len(), owners.0.len(), "{owners:?}");
    hosts
}

fn expect_owners(fabric: &mut Fabric, expected: &[usize]) {
    fabric.run_until("the nodes agree on the owners", 2 * SECOND, |fabric| {
        fabric.running_hosts().into_iter().all(|host| owners(fabric, host) == expected)
    });
}

#[test]
#[ignore = "slow without optimization"]
fn thirty_nodes_agree_on_owners_despite_loss() {
    let mut fabric = cluster(1, LOSSY, 30, 25);
    expect_owners(&mut fabric, &Vec::from_iter(0..25));
    for url in (0..100).map(|number| format!("/{number} example.com")) {
        let owner =
            |host: usize| fabric.hosts[host].cache_owners.load().owner_of(&url).map(|node| node.id);
        assert!((1..30).all(|host| owner(host) == owner(0)), "{url}");
    }
}

#[test]
fn failed_node_is_suspect_then_dropped_and_owns_urls_again_when_it_returns() {
    let mut fabric = cluster(2, LAN, 3, 3);
    expect_owners(&mut fabric, &[0, 1, 2]);
    let reaches = |state| move |fabric: &Fabric| fabric.member_state(0, 2) == Some(state);
    fabric.partition(&[0, 1], &[2]);
    fabric.run_until("it is suspect", 10 * SECOND, reaches(MemberState::Suspect));
    fabric.run(101 * MS);
    let listed = fabric.hosts[0].cache_owners.load_full();
    let suspects = listed.0.iter().filter(|node| node.is_suspect).map(|node| node.id);
    assert_eq!(Vec::from_iter(suspects), [fabric.machine(2).identity().actor.node]);
    fabric.run_until("it has failed", 10 * SECOND, reaches(MemberState::Failed));
    fabric.run(101 * MS);
    assert_eq!(owners(&fabric, 0), [0, 1]);
    fabric.heal();
    fabric.run_until("it rejoins", 30 * SECOND, Fabric::has_converged);
    expect_owners(&mut fabric, &[0, 1, 2]);
}

#[test]
fn leaving_node_and_node_restarted_without_an_address_are_dropped() {
    let mut fabric = cluster(3, LAN, 3, 3);
    expect_owners(&mut fabric, &[0, 1, 2]);
    fabric.kill(1);
    fabric.hosts[1].cache_address = None;
    fabric.start(1);
    fabric.run_until("it rejoins", 30 * SECOND, Fabric::has_converged);
    expect_owners(&mut fabric, &[0, 2]);
    fabric.input(2, Input::Leaving);
    expect_owners(&mut fabric, &[0]);
}

#[test]
fn idle_cost_is_small_with_addresses_and_zero_without() {
    for (sharing, max_rate) in cases([(0, 0), (3, 40), (2, 40)]) {
        let mut fabric = cluster(4, LAN, 3, sharing);
        fabric.run(10 * SECOND);
        assert_eq!(owners(&fabric, 0), Vec::from_iter(0..sharing));
        let rate = send_rate(&mut fabric, 0, "meta");
        assert!(rate <= max_rate, "{rate} B/s with {sharing} addresses");
    }
}
