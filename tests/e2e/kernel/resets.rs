//! Both ends learn of the end of a connection without sending anything, even behind firewalls.

use std::io::{ErrorKind, Read as _};
use std::thread;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use super::REQUIREMENTS;
use super::backend::Ending;
use super::connection::Connection;
use super::failure::Failure;
use super::lab::{Lab, address, node_address};
use super::nftables::{PacketCounter, filter_input, nft};
use crate::floating_ips::site::V4;
use crate::harness::acquire_permit;

const STATEFUL: &str = "ct state invalid drop";
/// Also drops the segments that conntrack tolerates in an open connection.
const STRICT: &str = "ct state invalid drop; ct status assured tcp flags & syn == syn drop";
const KEEPALIVE: &str = "tcp: { keepalive: { idle: 1s, interval: 1s, count: 3 } }";

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn cut_resets_both_ends_behind_firewalls() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for (listen, client, backend) in [("10.0.0.1", STATEFUL, STRICT), ("fd00::1", STRICT, STATEFUL)]
    {
        let (mut lab, target) = (Lab::ethernet(1), address(listen, 5000));
        add_firewalls(&lab, client, backend);
        lab.start(&[lab.rule("db", target, "")]);
        let connections = [(); 8].map(|()| lab.connect(target).unwrap());
        lab.cli(0, "connections kill --force --rule db");
        connections.iter().for_each(|connection| assert_both_ends_reset(&lab, connection));
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn kill_does_not_report_connections_whose_ends_it_cannot_reach() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    add_firewalls(&lab, STRICT, STRICT);
    lab.start(&[lab.rule("db", target, "")]);
    let connection = lab.connect(target).unwrap();
    let (_, output) = lab.cli(0, "connections kill --force --rule db");
    assert!(output.contains("no connections were closed"), "{output}");
    assert!(output.contains("1 of its connections"), "{output}");
    connection.assert_reset();
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn keepalive_keeps_live_connections_and_resets_the_peer_of_a_dead_end() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(2), address(V4, 5000));
    add_firewalls(&lab, STATEFUL, STRICT);
    lab.settings = KEEPALIVE.to_owned();
    lab.start_floating(&[lab.rule("db", target, "")]);
    let [live, lost_client, lost_backend] = [(); 3].map(|()| lab.connect(target).unwrap());
    // The new holder's entries have seen no packet before the first probe.
    Failure::Move.inject(&mut lab, 0);
    let port = live.path.source.port();
    let probes = PacketCounter::install(
        &lab.backend_of(live.path).host,
        &[format!("tcp sport {port} tcp flags == ack")],
    );
    lab.wait("the connections are probed", || probes.packets() >= 2);
    let drop_port = |host, rule: String| {
        let chain = format!("chain input {{ type filter hook input priority 0; {rule} drop; }}");
        nft(host, &format!("table inet dead {{ {chain}; }}"));
    };
    drop_port(&lab.client, format!("tcp dport {}", lost_client.local_address().port()));
    let backend = &lab.backend_of(lost_backend.path).host;
    drop_port(backend, format!("tcp sport {}", lost_backend.path.source.port()));

    lab.wait_sessions(1, "db", "client_lost", 1);
    assert_eq!(lab.wait_ending(lost_client.path), Ending::Reset);
    lab.wait_sessions(1, "db", "upstream_lost", 1);
    assert_client_reset(&lost_backend);
    lab.assert_in_kernel(1, &live);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn keepalive_probes_do_not_postpone_the_idle_timeout() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    add_firewalls(&lab, STATEFUL, STATEFUL);
    lab.settings = KEEPALIVE.to_owned();
    lab.start(&[lab.rule("db", target, "idle_timeout: 6s")]);
    let connection = lab.connect(target).unwrap();
    lab.wait_sessions(0, "db", "idle_timeout", 1);
    assert_both_ends_reset(&lab, &connection);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn slower_keepalive_of_a_client_still_postpones_the_idle_timeout() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    add_firewalls(&lab, STATEFUL, STATEFUL);
    lab.settings = KEEPALIVE.to_owned();
    lab.start(&[lab.rule("db", target, "idle_timeout: 8s")]);
    let connection = lab.connect(target).unwrap();
    let keepalive =
        TcpKeepalive::new().with_time(Duration::from_secs(4)).with_interval(Duration::from_secs(1));
    SockRef::from(&connection.stream).set_tcp_keepalive(&keepalive).unwrap();
    thread::sleep(Duration::from_secs(12));
    connection.echo().unwrap();
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn move_resets_the_connections_that_it_cannot_carry() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    // The backends see the node's own address, or the standby has no copies.
    for (mut lab, blocks_copies) in [(Lab::routed(2), false), (Lab::ethernet(2), true)] {
        let target = address(V4, 5000);
        add_firewalls(&lab, STATEFUL, STATEFUL);
        lab.start_floating(&[lab.rule("db", target, "")]);
        if blocks_copies {
            lab.block_copies(1);
        }
        let connection = lab.connect(target).unwrap();
        // The standby may be unable to pass the command to the holder.
        lab.wait("the address moves", || lab.cli(0, &format!("ips move {V4} n1")).0);
        assert_both_ends_reset(&lab, &connection);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn connection_survives_a_restart_of_all_nodes_on_another_holder() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(2), address(V4, 5000));
    lab.start_floating(&[lab.rule("db", target, "")]);
    let connection = lab.connect(target).unwrap();
    lab.kill(1);
    lab.kill(0);
    lab.restart(1);
    lab.wait("n1 takes the address", || lab.holders(V4) == [1]);
    lab.restart(0);
    lab.wait_active(1, "db", 1);
    lab.wait_active(0, "db", 0);
    connection.echo().unwrap();
}

fn add_firewalls(lab: &Lab, client: &str, backends: &str) {
    filter_input(&lab.client, client);
    lab.backends.iter().for_each(|backend| filter_input(&backend.host, backends));
}

#[track_caller]
fn assert_client_reset(connection: &Connection) {
    let result = (&connection.stream).read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(result, Err(ErrorKind::ConnectionReset));
}

#[track_caller]
fn assert_both_ends_reset(lab: &Lab, connection: &Connection) {
    assert_client_reset(connection);
    assert_eq!(lab.wait_ending(connection.path), Ending::Reset);
}
