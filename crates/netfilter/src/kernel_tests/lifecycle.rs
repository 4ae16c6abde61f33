//! The end of a flow: closes, resets, cuts and expiry.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use socket2::SockRef;
use tidegate_test_support::wait::block_until;

use super::lab::{CLIENT, Connection, FAMILIES, Family, Lab, read_error};
use super::node::Node;
use crate::socket::Socket;
use crate::{Ending, Event, FlowState};

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn close_reports_its_side_and_counters_and_frees_the_port_soon() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for (by_backend, is_reset) in [(false, false), (true, false), (false, true), (true, true)] {
        let (key, connection) = node.connect(&lab, Family::V4);
        connection.exchange(5000);
        let Connection { client, server } = connection;
        let (first, mut second) = if by_backend { (server, client) } else { (client, server) };
        if is_reset {
            SockRef::from(&first).set_linger(Some(Duration::ZERO)).unwrap();
            drop(first);
        } else {
            first.shutdown(Shutdown::Write).unwrap();
            assert_eq!(second.read(&mut [0]).unwrap(), 0);
            assert_eq!(node.get(key).unwrap().state, FlowState::HalfClosed);
            second.shutdown(Shutdown::Write).unwrap();
        }
        let flow = node.wait_ended(key);
        assert_eq!(flow.ending, Some(Ending { by_backend, is_reset }));
        assert!((5000..6000).contains(&flow.from_client.bytes), "{flow:?}");
        let remaining = node.get(key).map(|flow| flow.expires_in);
        assert_eq!(remaining.is_none(), is_reset, "only a reset deletes the entry");
        // The port stays reserved while the backend has it in `TIME_WAIT`.
        let expected = if by_backend { 11..=65 } else { 0..=10 };
        assert!(remaining.is_none_or(|time| expected.contains(&time.as_secs())), "{remaining:?}");
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn reset_after_a_complete_close_does_not_change_its_ending() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let (key, Connection { mut client, mut server }) = node.connect(&lab, Family::V4);
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(server.read(&mut [0]).unwrap(), 0);
    // A backend that has already dropped its socket responds like this to a duplicate ACK.
    lab.backend.sh("nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }
        add rule ip t in tcp flags == ack reject with tcp reset'");
    lab.client.sh("nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }
        add rule ip t in tcp flags rst counter'");
    server.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    // Reading the entry would delete it.
    block_until("the reset has passed", || {
        !lab.client.sh("nft list table ip t").contains("packets 0")
    });
    assert_eq!(node.wait_ended(key).ending, Some(Ending { by_backend: false, is_reset: false }));
    assert!(node.get(key).is_none(), "a reset deletes the entry");
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn reused_port_is_queued_after_a_reset_by_the_backend() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let (key, Connection { client, server }) = node.connect(&lab, Family::V4);
    SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
    drop(server);
    assert_eq!(read_error(&client), ErrorKind::ConnectionReset);
    drop(client);
    // The SYN arrives before the node has read the event.
    let _listener = lab.backend.listen(Family::V4.backend());
    let port = key.client.port();
    lab.client.sh(&format!("sysctl -qw net.ipv4.ip_local_port_range='{port} {port}'"));
    let _client = lab.client.start_connect(key.listener);
    node.wait_ended(key);
    assert_eq!(node.next_packet().key, key);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn retransmitted_fin_leaves_the_connection_half_closed() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let (key, connection) = node.connect(&lab, Family::V4);
    connection.exchange(100);
    lab.client.sh("nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }
        add rule ip t in ip protocol tcp drop'");
    let sent = node.get(key).unwrap().from_client.packets;
    connection.client.shutdown(Shutdown::Write).unwrap();
    // One of these packets may be a delayed ACK.
    block_until("the FIN is retransmitted", || {
        node.get(key).unwrap().from_client.packets >= sent + 3
    });
    lab.client.sh("nft delete table ip t");
    node.receive();
    assert!(!node.events.iter().any(|event| matches!(event, Event::Ended(_))));
    assert_eq!(node.get(key).unwrap().state, FlowState::HalfClosed);
    connection.server.shutdown(Shutdown::Write).unwrap();
    block_until("the flow is closed", || node.get(key).unwrap().state == FlowState::Closed);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn fin_that_completes_the_handshake_establishes_the_flow() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.client.sh("nft 'add table ip t; add chain ip t out { type filter hook output priority 0; }
        add rule ip t out tcp flags == ack drop'");
    let _listener = lab.backend.listen(Family::V4.backend());
    let client = lab.client.start_connect(Family::V4.listener());
    let syn = node.next_packet();
    node.admit(&syn, Family::V4.backend(), false);
    block_until("the client is connected", || client.peer_addr().is_ok());
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(node.wait_established(syn.key).state, FlowState::HalfClosed);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn cut_resets_both_idle_ends() {
    let (lab, mut node) = (Lab::new(), Node::start());
    lab.route_replies_through_node();
    // The resets must not depend on packets that the host's firewall would drop.
    lab.node.sh("nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }
        add rule inet t in meta l4proto tcp tcp flags != syn drop'");
    for family in FAMILIES {
        for preserve_client_ip in [false, true] {
            let (key, connection) = node.connect_as(&lab, family, preserve_client_ip);
            connection.exchange(100);
            node.cut(key);
            block_until("the backend has no connection", || {
                node.receive();
                connection.server.peer_addr().is_err()
            });
            assert_eq!(read_error(&connection.client), ErrorKind::ConnectionReset);
            assert_eq!(read_error(&connection.server), ErrorKind::ConnectionReset);
            let flow = node.get(key).unwrap();
            assert!(flow.state == FlowState::Closed && flow.expires_in.as_secs() <= 10, "{flow:?}");
        }
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn segment_without_an_entry_is_reset_and_not_queued() {
    let (lab, mut node) = (Lab::new(), Node::start());
    let _listener = lab.node.listen(Family::V4.listener());
    let (key, mut connection) = node.connect(&lab, Family::V4);
    node.datapath.conntrack().remove(&[key], drop).unwrap();
    connection.client.write_all(b"x").unwrap();
    assert_eq!(read_error(&connection.client), ErrorKind::ConnectionReset);
    node.receive();
    assert!(node.packets.is_empty());
    assert!(!node.events.iter().any(|event| matches!(event, Event::Ended(_))));
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn udp_flow_reports_its_reply_its_closed_port_and_its_expiry() {
    let (lab, mut node) = (Lab::new(), Node::start());
    for family in FAMILIES {
        let server = lab.backend.bind_udp(family.backend());
        let client = lab.client.bind_udp(SocketAddr::new(family.ip(CLIENT), 0));
        client.connect(family.listener()).unwrap();
        for payload in [b"1", b"2"] {
            client.send(payload).unwrap();
        }
        let (first, second) = (node.next_packet(), node.next_packet());
        node.admit(&first, family.backend(), false);
        node.datapath.resend(&second);
        node.datapath.flush().unwrap();
        client.send(b"3").unwrap();
        assert_eq!(node.next_copy().payload(), b"3");
        let mut buffer = [0];
        for expected in [b"1", b"2", b"3"] {
            let source = server.recv_from(&mut buffer).unwrap().1;
            server.send_to(&buffer, source).unwrap();
            client.recv(&mut buffer).unwrap();
            assert_eq!(&buffer, expected);
        }
        node.wait_established(first.key);

        // Closing the socket could take longer, because another test may just have forked.
        server.connect(family.backend()).unwrap();
        client.send(b"4").unwrap();
        node.wait_for(|event| (event == Event::Unreachable(first.key)).then_some(()));
        assert!(client.take_error().unwrap().is_none());

        node.datapath.conntrack().set_timeout(&[first.key], Duration::from_secs(1)).unwrap();
        block_until("the entry expires", || node.get(first.key).is_none());
        let flow = node.wait_ended(first.key);
        assert_eq!((flow.from_client.packets, flow.from_backend.packets), (4, 3));
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn kernel_builds_few_events_for_a_connection() {
    const UPDATES: u32 = 0b10;
    let (lab, mut node) = (Lab::new(), Node::start());
    let mut unfiltered = Socket::open(UPDATES).unwrap();
    let (key, connection) = node.connect(&lab, Family::V4);
    connection.exchange(100);
    drop(connection);
    node.wait_ended(key);
    let count = std::iter::from_fn(|| unfiltered.receive().unwrap().map(drop)).count();
    // The establishment, the close, and the node's own change of the timeout.
    assert_eq!(count, 3);
}
