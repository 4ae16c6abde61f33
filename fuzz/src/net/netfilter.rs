//! Packets from the netfilter queue, conntrack entries, and the rules of the host's firewall.

use tidegate_net::netlink::frame::messages;
use tidegate_netfilter::parsers::{Queued, classify, decode_entry, find_dropping_chains};

/// Parses the input as a packet, as an entry, and as a list of chains and rules.
pub fn fuzz(bytes: &[u8]) {
    if let Queued::First(packet) = classify(bytes) {
        assert_eq!(packet.size(), bytes.len());
        assert!(packet.payload().len() < packet.size());
        assert!(!packet.is_dns_query() || packet.payload().len() >= 17);
        assert_eq!(packet.key.client.is_ipv4(), packet.key.listener.is_ipv4());
    }
    let _ = decode_entry(bytes);
    let bodies: Vec<_> = messages(bytes).map(|message| message.body.to_vec()).collect();
    assert!(find_dropping_chains(&bodies, &bodies).len() <= bodies.len());
}
