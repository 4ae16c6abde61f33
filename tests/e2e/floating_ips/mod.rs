//! Floating IPs with real processes, in network namespaces on a bridge.

mod blocked_gossip;
mod client;
mod diagnosis;
mod failover;
mod maintenance;
mod operations;
mod partial_failures;
mod permits;
mod sessions;
pub(crate) mod site;
mod udp;

use self::site::{Site, V4, V6};
use crate::harness::Requirement;

const REQUIREMENTS: [Requirement; 2] = [Requirement::Root, Requirement::Tool("ip", "iproute2")];
/// For tests whose outcome depends on a deadline of the election.
const REAL_TIME: [Requirement; 3] = [REQUIREMENTS[0], REQUIREMENTS[1], Requirement::IdleHost];

/// Starts a cluster whose node 0 holds both addresses.
fn start_site(count: usize) -> Site {
    let mut site = Site::new(count);
    let nodes = "nodes: [n0, n1, n2]";
    site.start(&format!("{{ address: {V4}, {nodes} }}, {{ address: '{V6}', {nodes} }}"));
    for address in [V4, V6] {
        // On a busy host, node 0 may have started too late for the first election.
        site.wait_with_holder(address, 0, "node 0 takes the address", || {
            site.holders(address) == [0]
        });
        site.wait_holder(address, |holder| holder == 0);
    }
    site.wait_settled();
    site
}

/// Pins the client's neighbor entries, so that only an announcement can redirect it.
fn disable_neighbor_expiry(site: &Site) {
    for family in ["ipv4", "ipv6"] {
        for (key, value) in [("base_reachable_time", "3600"), ("delay_first_probe_time", "3600")] {
            site.client.set_sysctl(&format!("{family}/neigh/eth0/{key}"), value);
        }
    }
}
