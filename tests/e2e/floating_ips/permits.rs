//! A cluster-wide connection limit while the holder dies or a link breaks.

use std::net::SocketAddr;

use super::site::{Site, V4};
use super::{REAL_TIME, REQUIREMENTS};
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::{Requirement, acquire_permit};

const LIMIT: usize = 6;

/// Starts three nodes with a limited TCP rule. Node 0 holds the address, and node 1 is next.
fn start_site() -> (Site, Backend) {
    let mut site = Site::new(3);
    let address = SocketAddr::from(([10, 0, 0, 50], 7000));
    let backend = Backend::start(site.client.host(), address, "echo", &["--greet"]);
    let rules = format!(
        "rules:
  - name: echo
    listen: 0.0.0.0:7000
    backends: ['{address}']
    backend_connection_limit: {{ limit: {LIMIT}, scope: cluster }}"
    );
    let floating_ip = format!("{{ address: {V4}, nodes: [n0, n1, n2] }}");
    site.start_with(&floating_ip, |config| config.replace("rules:", &rules));
    site.wait_with_holder(V4, 0, "node 0 takes the address", || site.holders(V4) == [0]);
    (site, backend)
}

/// Opens connections to `node` until it rejects one or exceeds the limit.
fn fill(site: &Site, node: u8) -> Vec<EchoConnection> {
    let address = SocketAddr::from(([10, 0, 0, node + 1], 7000));
    let open_all = || (0..=LIMIT).map_while(|_| EchoConnection::open(address).ok()).collect();
    site.client.host().run_inside(open_all)
}

#[test]
#[ignore = "release: variant that runs alone; needs root and iproute2"]
fn permits_of_a_killed_holder_are_free_before_it_is_declared_failed() {
    let Some(_permit) = acquire_permit(&REAL_TIME) else { return };
    let (mut site, _backend) = start_site();
    let connections = fill(&site, 0);
    assert_eq!((connections.len(), fill(&site, 1).len()), (LIMIT, 0));
    site.wait("the successor watches the holder", || {
        site.hosts[1].run("ss -Htn state established").contains("10.0.0.1:9090")
    });

    site.nodes[0].kill();
    site.wait("the successor can use the whole limit", || fill(&site, 1).len() == LIMIT);
    assert_ne!(site.nodes[1].member_state("n0"), "failed");
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn broken_link_is_shown_and_does_not_stall_permits() {
    let requirements =
        [REQUIREMENTS[0], REQUIREMENTS[1], Requirement::Tool("iptables", "iptables")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (site, _backend) = start_site();
    site.wait("a node can use the whole limit", || fill(&site, 0).len() == LIMIT);
    let lent = |node: &usize| {
        site.nodes[*node].metric("tidegate_leases_total", &["lent"]).unwrap_or(0.0) as usize
    };
    site.wait("the owner publishes its metrics", || (0..3).any(|node| lent(&node) >= LIMIT));
    let owner = (0..3).max_by_key(lent).unwrap();
    let peer = (owner + 1) % 3;

    site.hosts[owner].run(&format!("iptables -A INPUT -s 10.0.0.{} -j DROP", peer + 1));
    site.wait("the peer can use the whole limit", || fill(&site, peer as u8).len() == LIMIT);
    let link = format!("n{} and n{} reach each other only", owner.min(peer), owner.max(peer));
    for command in ["status", "members"] {
        site.wait(&link, || (0..3).all(|node| site.cli(node, command).1.contains(&link)));
    }
    site.hosts[owner].run("iptables -F INPUT");
    site.wait("the link works again", || !site.cli(peer, "members").1.contains(&link));
}
