//! Copies of flows, large tables and lost events.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::lab::{CLIENT, FAMILIES, Family, Lab};
use super::node::{Node, TAG};
use crate::{Conntrack, CreateError, Event, FlowCopy, FlowKey, FlowState, NewFlow, Protocol};

const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns flows of different clients, with 50,000 source ports per backend port.
fn copies(count: u32) -> Vec<FlowCopy> {
    let listener = Family::V4.listener();
    let copy = |index: u32| {
        let client = SocketAddr::new(IpAddr::from((0x0a40_0000 + index).to_be_bytes()), 5000);
        FlowCopy {
            key: FlowKey { protocol: Protocol::Tcp, client, listener },
            backend: SocketAddr::new(Family::V4.backend().ip(), 80 + (index / 50_000) as u16),
            source: SocketAddr::new(listener.ip(), 10_000 + (index % 50_000) as u16),
            tag: index,
        }
    };
    (0..count).map(copy).collect()
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn restored_entry_continues_a_connection() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.route_replies_through_node();
    for family in FAMILIES {
        for preserve_client_ip in [false, true] {
            let (key, connection) = node.connect_as(&lab, family, preserve_client_ip);
            connection.exchange(1 << 20);
            // A delayed ACK would otherwise draw a reset while the entry is missing.
            lab.node.sh("nft 'add table inet t
                add chain inet t in { type filter hook prerouting priority -300; }
                add rule inet t in meta l4proto tcp drop'");
            let mut copies = Vec::new();
            let conntrack = node.datapath.conntrack();
            conntrack.remove(&[key], |flow| copies.push(FlowCopy::from(&flow))).unwrap();
            assert_eq!(conntrack.restore(&copies, TIMEOUT).unwrap(), []);
            lab.node.sh("nft delete table inet t");
            connection.exchange(4 << 20);
            assert_eq!(FlowCopy::from(&node.get(key).unwrap()), copies[0]);

            // An identical entry keeps its counters.
            assert_eq!(node.datapath.conntrack().restore(&copies, TIMEOUT).unwrap(), []);
            assert!(node.get(key).unwrap().from_client.bytes > 4 << 20);
            drop(connection);
            node.wait_ended(key);
        }
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn restore_replaces_entries_that_share_either_tuple() {
    let (_lab, mut node) = (Lab::new(), Node::start());
    let [first, second, third] = copies(3)[..] else { unreachable!() };
    let conntrack = node.datapath.conntrack();
    assert_eq!(conntrack.restore(&[first, second], TIMEOUT).unwrap(), []);
    let same_client = FlowCopy { source: third.source, ..first };
    let same_source = FlowCopy { source: second.source, ..third };
    assert_eq!(conntrack.restore(&[same_client, same_source], TIMEOUT).unwrap(), []);
    let mut found: Vec<_> = node.dump().iter().map(FlowCopy::from).collect();
    found.sort_by_key(|copy| copy.key);
    assert_eq!(found, [same_client, same_source]);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn only_events_of_the_added_ports_are_received() {
    let (_lab, mut node) = (Lab::new(), Node::start());
    let mut filter = node.datapath.event_filter().unwrap();
    filter.add_ports([2..=3]).unwrap();
    filter.add_ports([5..=5]).unwrap();
    let mut copies = copies(6);
    copies.iter_mut().zip(1..).for_each(|(copy, port)| copy.key.listener.set_port(port));
    assert_eq!(node.datapath.conntrack().restore(&copies, TIMEOUT).unwrap(), []);
    let keys = Vec::from_iter(copies.iter().map(|copy| copy.key));
    Conntrack::open().unwrap().remove(&keys, drop).unwrap();
    node.receive();
    let ports = node.events.iter().map(|event| match event {
        Event::Ended(flow) => flow.key.listener.port(),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(ports), [2, 3, 5]);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn large_table_is_restored_and_listed_and_lost_events_are_reported() {
    let (_lab, mut node) = (Lab::new(), Node::start());
    let copies = copies(100_000);
    assert_eq!(node.datapath.conntrack().restore(&copies, TIMEOUT).unwrap(), []);
    let flows = node.dump();
    assert!(flows.iter().all(|flow| flow.state == FlowState::Established));
    // Other tests change the kernel's hash table, so the dump may repeat or miss a few entries.
    assert!(flows.len().abs_diff(copies.len()) < 100, "{}", flows.len());
    assert!(flows.iter().all(|flow| FlowCopy::from(flow) == copies[flow.tag as usize]));
    node.receive();
    assert_eq!(node.events, []);

    let keys: Vec<_> = copies.iter().map(|copy| copy.key).collect();
    let mut removed = 0;
    Conntrack::open().unwrap().remove(&keys, |_| removed += 1).unwrap();
    assert_eq!(removed, copies.len());
    node.wait_for(|event| (event == Event::Lost).then_some(()));
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn flow_without_a_free_source_port_fails_and_its_packet_is_dropped() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let (listener, backend) = (Family::V4.listener(), Family::V4.backend());
    let mut all = copies(64_512);
    for (copy, port) in all.iter_mut().zip(1024..=u16::MAX) {
        copy.key.protocol = Protocol::Udp;
        (copy.backend, copy.source) = (backend, SocketAddr::new(listener.ip(), port));
    }
    assert_eq!(node.datapath.conntrack().restore(&all, TIMEOUT).unwrap(), []);
    let local = lab.node.bind_udp(listener);
    local.set_nonblocking(true).unwrap();
    let client = lab.client.bind_udp(SocketAddr::new(Family::V4.ip(CLIENT), 0));
    client.send_to(b"x", listener).unwrap();
    let packet = node.next_packet();
    let flow = NewFlow { key: packet.key, backend, source: Some(listener.ip()), tag: TAG };
    node.datapath.admit(flow, &packet);
    assert_eq!(node.datapath.flush().unwrap(), [(packet.key, CreateError::NoSourcePort)]);
    assert!(local.recv(&mut [0]).is_err());
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn entries_of_other_programs_are_neither_listed_nor_removed() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.node
        .sh("nft 'add table ip t; add chain ip t in { type nat hook prerouting priority -100; }
        add rule ip t in tcp dport 80 redirect to 7000'");
    let listener = lab.node.listen(Family::V4.listener());
    let target = SocketAddr::new(Family::V4.listener().ip(), 80);
    let connection = super::lab::Connection::accept(lab.client.start_connect(target), &listener);
    let client = connection.client.local_addr().unwrap();
    let key = FlowKey { protocol: Protocol::Tcp, client, listener: target };
    assert_eq!(node.dump(), []);
    node.datapath.conntrack().cut(&[key], |flow| panic!("{flow:?}")).unwrap();
    node.datapath.conntrack().remove(&[key], |flow| panic!("{flow:?}")).unwrap();
    connection.exchange(1);
}
