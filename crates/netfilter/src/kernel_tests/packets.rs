//! Fragments, offloads, extension headers, the path MTU and a full queue.

use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};

use etherparse::{
    IpHeaders, IpNumber, Ipv6Extensions, Ipv6Header, Ipv6RawExtHeader, PacketBuilder,
};
use socket2::{MsgHdr, SockRef};

use super::lab::{CLIENT, FAMILIES, Family, Lab};
use super::node::Node;
use crate::raw::RawSender;

fn udp_client(lab: &Lab, family: Family) -> UdpSocket {
    let client = lab.client.bind_udp(SocketAddr::new(family.ip(CLIENT), 0));
    client.connect(family.listener()).unwrap();
    client
}

/// Admits the next queued packet, and returns the datagram that the backend receives.
fn forward(node: &mut Node, server: &UdpSocket) -> Vec<u8> {
    let packet = node.next_packet();
    node.admit(&packet, server.local_addr().unwrap(), false);
    let mut buffer = vec![0; 1 << 16];
    let length = server.recv(&mut buffer).unwrap();
    assert!(packet.payload() == &buffer[..length]);
    buffer[..length].to_vec()
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn first_datagram_of_any_size_arrives_complete() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let server = lab.backend.bind_udp(family.backend());
        for size in [0, 1, 1452, 1453, 2456, 3000, 65_000] {
            let payload: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
            udp_client(&lab, family).send(&payload).unwrap();
            assert!(forward(&mut node, &server) == payload, "{family:?}, {size} bytes");
        }
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn datagrams_of_a_new_flow_are_copied_up_to_a_limit_and_counted_once() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let server = lab.backend.bind_udp(family.backend());
        for (size, is_read, expected) in [(10, false, 63), (20_000, false, 2), (10, true, 0)] {
            let (client, payload) = (udp_client(&lab, family), vec![7; size]);
            client.send(&payload).unwrap();
            let first = node.next_packet();
            node.admit(&first, family.backend(), false);
            assert_eq!(server.recv(&mut [0; 1 << 15]).unwrap(), size);
            if is_read {
                node.get(first.key);
            }
            for index in 0..70 {
                client.send(&payload).unwrap();
                if index < expected {
                    assert!(node.next_copy().payload() == payload);
                }
                assert_eq!(server.recv(&mut [0; 1 << 15]).unwrap(), size);
            }
            assert_eq!(node.get(first.key).unwrap().from_client.packets, 71);
        }
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn segmentation_offload_keeps_datagram_boundaries() {
    const UDP_SEGMENT: i32 = 103;
    let (lab, mut node) = (Lab::new(), Node::start());
    let mut control = (size_of::<libc::cmsghdr>() + 2).to_ne_bytes().to_vec();
    control.extend([libc::SOL_UDP, UDP_SEGMENT].map(i32::to_ne_bytes).as_flattened());
    control.extend(1000_u16.to_ne_bytes());
    for family in FAMILIES {
        let server = lab.backend.bind_udp(family.backend());
        let buffers = [IoSlice::new(&[7; 2500])];
        let message = MsgHdr::new().with_buffers(&buffers).with_control(&control);
        SockRef::from(&udp_client(&lab, family)).sendmsg(&message, 0).unwrap();
        assert_eq!([(); 3].map(|()| forward(&mut node, &server).len()), [1000, 1000, 500]);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn ipv6_destination_options_are_skipped() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let server = lab.backend.bind_udp(Family::V6.backend());
    let SocketAddr::V6(listener) = Family::V6.listener() else { unreachable!() };
    let header = Ipv6Header {
        source: "fd00::50".parse::<std::net::Ipv6Addr>().unwrap().octets(),
        destination: listener.ip().octets(),
        hop_limit: 64,
        ..Ipv6Header::default()
    };
    let padding = Ipv6RawExtHeader::new_raw(IpNumber::UDP, &[1, 4, 0, 0, 0, 0]).unwrap();
    let extensions =
        Ipv6Extensions { destination_options: Some(padding), ..Ipv6Extensions::default() };
    let mut packet = Vec::new();
    let builder = PacketBuilder::ip(IpHeaders::Ipv6(header, extensions)).udp(5000, listener.port());
    builder.write_to_vec(&mut packet, b"data").unwrap();
    lab.client.run(RawSender::open).unwrap().send(&packet, (*listener.ip()).into());
    assert_eq!(forward(&mut node, &server), b"data");
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn both_ends_learn_a_smaller_path_mtu() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.node.sh("for host in 10.0.0.11 10.0.0.50 fd00::11 fd00::50; do
        ip route add $host dev eth0 mtu lock 1300; done");
    for family in FAMILIES {
        node.connect(&lab, family).1.exchange(200_000);
        for host in [&lab.client, &lab.backend] {
            let route = host.sh(&format!("ip route get {}", family.listener().ip()));
            assert!(route.contains("mtu 1300"), "{route}");
        }
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn full_queue_drops_packets_and_counts_them() {
    const COUNT: usize = 30_000;
    let (lab, mut node) = (Lab::new(), Node::start());
    let listener = lab.node.bind_udp(Family::V4.listener());
    listener.set_nonblocking(true).unwrap();
    let client = udp_client(&lab, Family::V4);
    client.send(b"resolves the link address").unwrap();
    node.next_packet();
    for _ in 0..COUNT {
        client.send(&[0; 1000]).unwrap();
    }
    node.receive();
    // The next packet reveals the gap.
    client.send(b"last").unwrap();
    while node.next_packet().payload() != b"last" {}
    assert!((1..COUNT as u64).contains(&node.dropped), "{}", node.dropped);
    assert!(listener.recv(&mut [0]).is_err());
}
