//! The decisions about a first packet, and failed attempts.

use std::io::ErrorKind;
use std::net::SocketAddr;

use super::lab::{BACKEND, CLIENT, Connection, FAMILIES, Family, Lab, NODE, PORT, read_error};
use super::node::{Node, TAG, listeners};
use crate::{Event, FlowKey, FlowState, Protocol};

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn admitted_connection_reaches_the_backend_from_the_node() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let (key, connection) = node.connect(&lab, family);
        let client = connection.client.local_addr().unwrap();
        assert_eq!(key, FlowKey { protocol: Protocol::Tcp, client, listener: family.listener() });
        let established = node.wait_established(key);
        assert_eq!(established.backend, family.backend());
        assert_eq!(established.source, connection.server.peer_addr().unwrap());
        assert_eq!(established.source.ip(), family.ip(NODE));
        connection.exchange(1 << 20);
        let flow = node.get(key).unwrap();
        assert_eq!((flow.state, flow.tag), (FlowState::Established, TAG));
        assert!(flow.from_client.bytes > 1 << 20 && flow.from_backend.bytes > 1 << 20, "{flow:?}");
        assert!(node.packets.is_empty());
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn preserved_client_address_causes_no_redirects_on_one_ethernet() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.route_replies_through_node();
    let count =
        "nft 'add table inet seen; add chain inet seen in { type filter hook input priority 0; }
        add rule inet seen in icmp type redirect counter
        add rule inet seen in icmpv6 type nd-redirect counter'";
    for host in [&lab.client, &lab.backend] {
        host.sh(count);
    }
    for family in FAMILIES {
        let (key, connection) = node.connect_as(&lab, family, true);
        assert_eq!(connection.server.peer_addr().unwrap(), key.client);
        (0..10).for_each(|_| connection.exchange(100));
    }
    for host in [&lab.client, &lab.backend] {
        let rules = host.sh("nft list ruleset");
        assert_eq!(rules.matches("packets 0 ").count(), 2, "{rules}");
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn rejected_syn_is_refused_and_delivered_syn_reaches_the_listener() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let listener = lab.node.listen(family.listener());
        let client = lab.client.start_connect(family.listener());
        let syn = node.next_packet();
        assert!(syn.has_timestamps() && syn.payload().is_empty());
        node.datapath.reject(&syn);
        node.datapath.flush().unwrap();
        assert_eq!(read_error(&client), ErrorKind::ConnectionRefused);

        let client = lab.client.start_connect(family.listener());
        let syn = node.next_packet();
        node.datapath.deliver(&syn);
        node.datapath.flush().unwrap();
        let connection = Connection::accept(client, &listener);
        connection.exchange(100_000);
        assert_eq!(connection.server.peer_addr().unwrap().ip(), family.ip(CLIENT));
    }
    assert_eq!(node.dump(), []);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn failed_attempts_are_reported_and_hidden_from_the_client() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.backend.sh(
        "nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }
        add rule inet t in tcp dport 1 drop
        add rule inet t in tcp dport 2 reject with icmpx admin-prohibited'",
    );
    for family in FAMILIES {
        let listener = lab.backend.listen(family.backend());
        let client = lab.client.start_connect(family.listener());
        let syn = node.next_packet();
        let port = |port| SocketAddr::new(family.ip(BACKEND), port);

        node.admit(&syn, port(1), false);
        assert_eq!(node.get(syn.key).unwrap().state, FlowState::Unanswered);

        node.admit(&syn, port(2), false);
        node.wait_for(|event| (event == Event::Unreachable(syn.key)).then_some(()));

        // No host has this address, so the node itself generates the error.
        node.admit(&syn, SocketAddr::new(family.ip(99), PORT), false);
        node.wait_for(|event| (event == Event::Unreachable(syn.key)).then_some(()));

        node.admit(&syn, port(3), false);
        let refused = node.wait_for(|event| match event {
            Event::Refused(flow) => Some(flow),
            Event::Ended(flow) if flow.key == syn.key => panic!("a retry has caused an event"),
            _ => None,
        });
        assert_eq!((refused.key, refused.backend), (syn.key, port(3)));

        node.admit(&syn, family.backend(), false);
        Connection::accept(client, &listener).exchange(1);
        node.receive();
        node.packets.clear();
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn flows_from_one_client_port_get_different_source_ports() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let family = Family::V4;
    let server = lab.backend.bind_udp(family.backend());
    let client = lab.client.bind_udp(SocketAddr::new(family.ip(CLIENT), 0));
    let sources = [PORT - 1, PORT].map(|port| {
        let target = SocketAddr::new(family.ip(NODE), port);
        client.send_to(b"x", target).unwrap();
        let packet = node.next_packet();
        node.admit(&packet, family.backend(), false);
        let source = server.recv_from(&mut [0]).unwrap().1;
        server.send_to(b"y", source).unwrap();
        assert_eq!(client.recv_from(&mut [0]).unwrap().1, target);
        source
    });
    assert_ne!(sources[0], sources[1]);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn backend_on_the_node_can_be_admitted_and_cut() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let backend = SocketAddr::new(family.ip(NODE), PORT + 1);
        let listener = lab.node.listen(backend);
        let client = lab.client.start_connect(family.listener());
        let syn = node.next_packet();
        node.admit(&syn, backend, false);
        let connection = Connection::accept(client, &listener);
        connection.exchange(1000);
        node.cut(syn.key);
        assert_eq!(read_error(&connection.client), ErrorKind::ConnectionReset);
        assert_eq!(read_error(&connection.server), ErrorKind::ConnectionReset);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn udp_sender_with_an_untranslated_entry_is_queued_and_admitted() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let listener = lab.node.bind_udp(family.listener());
        let server = lab.backend.bind_udp(family.backend());
        // Either end may have sent the datagram that created the entry.
        for client_starts in [true, false] {
            node.firewall.set_listeners(&[]).unwrap();
            let client = lab.client.bind_udp(SocketAddr::new(family.ip(CLIENT), 0));
            let (first, second) =
                if client_starts { (&client, &listener) } else { (&listener, &client) };
            for (from, to) in [(first, second), (second, first)] {
                from.send_to(b"x", to.local_addr().unwrap()).unwrap();
                to.recv_from(&mut [0]).unwrap();
            }

            node.firewall.set_listeners(&listeners()).unwrap();
            client.send_to(b"x", family.listener()).unwrap();
            let packet = node.next_packet();
            node.admit(&packet, family.backend(), false);
            let source = server.recv_from(&mut [0]).unwrap().1;
            server.send_to(b"y", source).unwrap();
            assert_eq!(client.recv_from(&mut [0]).unwrap().1, family.listener());
        }
    }
}
