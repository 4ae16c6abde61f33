//! What a node reports when it cannot join its cluster.

use super::site::{REQUIREMENTS, Site};
use crate::harness::acquire_permit;

#[test]
#[ignore = "needs root"]
fn doctor_names_tcp_if_only_tcp_is_blocked() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.add_configured_host();
    // Dropping the SYN-ACK makes connections time out, as behind a firewall.
    site.nodes.iter().for_each(|node| node.ip("rule add ipproto tcp sport 9090 blackhole"));
    site.nodes[1].start();
    site.nodes[1].wait_for_output("doctor", "-p tcp");
    let report = site.nodes[1].run("doctor").text;
    assert!(!report.contains("-p udp"), "{report}");
}
