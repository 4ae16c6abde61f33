//! Seeds for the parsers that floating IPs use.

use tidegate_net::neighbor::packet::{announcement, objection, probe, report};
use tidegate_net::netlink::message::{decode, decode_sockets};

use crate::fuzzed::targets::net::neighbor::ADDRESSES;

pub(super) fn neighbor_packets() -> Vec<Vec<u8>> {
    let (mac, addresses) = ([2, 0, 0, 0, 0, 1], ADDRESSES.map(|address| address.parse().unwrap()));
    let packets = addresses.into_iter().flat_map(|ip| {
        [announcement(mac, ip), probe(mac, ip), objection(mac, ip), report(mac, ip, &[1; 24])]
    });
    packets.map(|packet| packet.payload).collect()
}

/// One datagram with a link, an address and the end of a dump, and one with a connection.
pub(super) fn netlink_replies() -> Vec<Vec<u8>> {
    let attribute = |kind: u16, value: &[u8]| {
        let length = (4 + value.len() as u16).to_ne_bytes();
        [&length[..], &kind.to_ne_bytes(), value, &[0; 3][..value.len().wrapping_neg() % 4]]
            .concat()
    };
    let message = |kind: u16, parts: &[Vec<u8>]| {
        let body = parts.concat();
        let length = (16 + body.len() as u32).to_ne_bytes();
        [&length[..], &kind.to_ne_bytes(), &[0; 2], &1u32.to_ne_bytes(), &[0; 4], &body].concat()
    };
    let link = [
        vec![0; 16],
        attribute(libc::IFLA_IFNAME, b"eth0\0"),
        attribute(libc::IFLA_ADDRESS, &[2; 6]),
    ];
    let address = [
        vec![libc::AF_INET as u8, 24, 0, 0, 0, 0, 0, 0],
        attribute(libc::IFA_LOCAL, &[10, 0, 0, 1]),
        attribute(libc::IFA_CACHEINFO, &[1; 16]),
    ];
    let done = message(libc::NLMSG_DONE as u16, &[vec![0; 4]]);
    let datagram =
        [message(libc::RTM_NEWLINK, &link), message(libc::RTM_NEWADDR, &address), done].concat();
    assert_eq!(decode(&datagram, 1).len(), 3);
    let socket = message(20, &[vec![libc::AF_INET as u8, 1, 0, 0], vec![1; 68]]);
    assert_eq!(decode_sockets(&socket, 1).len(), 1);
    vec![datagram, socket]
}
