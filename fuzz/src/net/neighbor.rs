//! ARP, echo and Neighbor Discovery packets from other hosts.

use tidegate_cluster::floating_ips::LinkReport;
use tidegate_net::neighbor::echo::is_reply;
use tidegate_net::neighbor::packet::{Arp, owner};

/// The addresses that the packets may claim.
pub const ADDRESSES: [&str; 2] = ["10.0.0.100", "fd00::100"];

/// Searches a packet for a claim. A hardware address that is found must come from the packet.
pub fn fuzz(bytes: &[u8]) {
    assert!(Arp::decode(bytes).is_none() || bytes.len() >= 18);
    if let Some(Arp::Report(_, encoded)) = Arp::decode(bytes) {
        assert!(LinkReport::from_bytes(&encoded).is_none_or(|report| report.to_bytes() == encoded));
    }
    for address in ADDRESSES {
        assert!(!is_reply(bytes, address.parse().unwrap()) || bytes.len() >= 8);
        if let Some(mac) = owner(bytes, address.parse().unwrap()) {
            assert!(bytes.windows(mac.len()).any(|window| window == mac));
        }
    }
}
