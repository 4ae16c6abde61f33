//! Flows that survive the holder of their floating IP. `faults/kernel_flows.rs` measures the pauses.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use serde_json::{Value, json};

use super::REQUIREMENTS;
use super::applications::{Applications, start_redis};
use super::connection::Connection;
use super::crowd::Crowd;
use super::failure::Failure;
use super::lab::{CLIENT_V4, Lab, address, as_proxy, ip, rule};
use crate::earlier_releases::previous_release;
use crate::floating_ips::site::{V4, V6};
use crate::harness::{Requirement, acquire_permit};

const FAILURES: [Failure; 5] =
    [Failure::Kill, Failure::LinkLoss, Failure::Move, Failure::Stop, Failure::Upgrade];

/// Starts a lab whose rule `db` listens on [`V4`].
fn start(nodes: usize, extra: &str) -> (Lab, SocketAddr) {
    let (mut lab, target) = (Lab::ethernet(nodes), address(V4, 5000));
    lab.start_floating(&[lab.rule("db", target, extra)]);
    (lab, target)
}

fn holder(lab: &Lab, address: &str) -> usize {
    lab.wait_holder(address, |_| true)
}

/// Returns the state of the copies of [`V4`], as a node sees it.
fn copies(lab: &Lab, index: usize) -> Value {
    lab.nodes[index].api_view("ips")["ips"][0]["copies"].clone()
}

#[test]
#[ignore = "needs root, iproute2, nftables, PostgreSQL, Redis and OpenSSH"]
fn thousand_connections_with_real_sessions_survive_every_failure() {
    const CONNECTIONS: usize = 1_000;
    let requirements = [&REQUIREMENTS[..], &Applications::TOOLS[..]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (mut lab, target) = (Lab::ethernet(3), address(V4, 5000));
    let mut applications = Applications::start(&lab);
    lab.start_floating(&[applications.rules(), vec![lab.rule("crowd", target, "")]].concat());
    applications.connect(&lab);
    let crowd_size = CONNECTIONS - Applications::SESSIONS;
    let crowd = Crowd::open(&lab.client.host(), target, crowd_size);
    for failure in FAILURES {
        lab.wait_settled();
        let previous = holder(&lab, V4);
        lab.wait_copied(previous, V4, CONNECTIONS);
        failure.inject(&mut lab, previous);
        assert_eq!(crowd.check().broken, 0, "{failure:?}");
        applications.assert_alive();
        // A stall can have moved the address again.
        lab.wait("the holder counts the crowd", || {
            let active = lab.metric(holder(&lab, V4), "crowd", "tidegate_connections_active");
            active == crowd_size as u64
        });
        failure.repair(&mut lab, previous);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn udp_ipv6_and_preserved_addresses_survive_a_crash() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for preserves in [false, true] {
        let (mut lab, targets) = (Lab::ethernet(2), [V4, V6].map(|ip| address(ip, 5000)));
        let mut rules = Vec::new();
        for (index, target) in targets.into_iter().enumerate() {
            for protocol in ["tcp", "udp"] {
                let extra = format!("protocol: {protocol}, preserve_client_ip: {preserves}");
                rules.push(lab.rule(&format!("{protocol}{index}"), target, &extra));
            }
        }
        lab.start_floating(&rules);
        if preserves {
            [V4, V6].into_iter().for_each(|gateway| lab.route_replies_through(gateway));
        }
        let connections = targets.map(|target| lab.connect(target).unwrap());
        let flows = targets.map(|target| lab.udp(target));
        let query = || flows.each_ref().map(|flow| flow.query().unwrap());
        let paths = query();
        let expected_source = if preserves { CLIENT_V4 } else { V4 };
        assert_eq!(
            [paths[0].source.ip(), connections[0].path.source.ip()],
            [ip(expected_source); 2]
        );
        [V4, V6].into_iter().for_each(|address| lab.wait_copied(0, address, 2));

        Failure::Kill.inject(&mut lab, 0);
        lab.wait_holder(V6, |holder| holder == 1);
        connections.iter().for_each(|connection| lab.assert_in_kernel(1, connection));
        assert_eq!(query(), paths);
        ["tcp0", "udp0", "tcp1", "udp1"].into_iter().for_each(|rule| lab.wait_active(1, rule, 1));
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn youngest_connections_survive_moves_and_a_graceful_stop() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = start(2, "");
    let mut connections = Vec::new();
    // The address returns while the first holder still has its earlier entries.
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        connections.push(lab.connect(target).unwrap());
        lab.wait_with_holder(V4, to, "the address moves", || lab.holders(V4) == [to]);
        connections.iter().for_each(|connection| connection.transfer(100_000));
        lab.wait_active(to, "db", connections.len() as u64);
        assert_ne!(holder(&lab, V4), from);
    }
    lab.wait_active(0, "db", 0);
    connections.push(lab.connect(target).unwrap());
    Failure::Stop.inject(&mut lab, 1);
    lab.wait_exit(1);
    connections.iter().for_each(|connection| lab.assert_in_kernel(0, connection));
    connections.into_iter().for_each(Connection::close);
    lab.wait_active(0, "db", 0);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn closed_and_cut_connections_are_not_revived() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = start(2, "balance: round_robin");
    let [cut, kept, closed] = [(); 3].map(|()| lab.connect(target).unwrap());
    lab.wait_copied(0, V4, 3);
    closed.close();
    lab.command(0, &format!("drain --cut {}", cut.path.backend));
    lab.wait("the standby has one flow", || {
        lab.nodes[1].metric("tidegate_floating_ip_copied_flows", &[V4]) == Some(1.0)
    });
    Failure::Kill.inject(&mut lab, 0);
    lab.assert_in_kernel(1, &kept);
    lab.wait_active(1, "db", 1);
    cut.assert_reset();

    // The new holder applies its commands to the flows that it has taken over. It may not have
    // declared its peer failed yet, in which case a command for all nodes would report that peer.
    lab.command(1, &format!("connections kill --local --client {CLIENT_V4}"));
    lab.wait_sessions(1, "db", "kill_cut", 1);
    kept.assert_reset();
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn restarted_and_upgraded_standbys_catch_up() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = start(3, "");
    lab.kill(2);
    let connection = lab.connect(target).unwrap();
    lab.restart(2);
    lab.upgrade(1);
    let expected = json!({ "flows": 1, "up_to_date": ["n1", "n2"], "behind": [] });
    lab.wait_with_holder(V4, 0, "every node sees the copies", || {
        (0..3).all(|index| copies(&lab, index) == expected)
    });
    assert!(lab.command(2, "ips").contains("up to date"));

    lab.block_copies(2);
    lab.wait_with_holder(V4, 0, "n2 is behind", || copies(&lab, 0)["behind"] == json!(["n2"]));
    assert_eq!(lab.nodes[0].metric("tidegate_floating_ip_standbys_behind", &[V4]), Some(1.0));

    let next = Failure::Kill.inject(&mut lab, 0);
    lab.assert_in_kernel(next, &connection);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn backends_on_another_network_see_the_address_of_the_node() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::routed(2), address(V4, 5000));
    lab.start_floating(&[lab.rule("db", target, "")]);
    let connection = lab.connect(target).unwrap();
    assert_eq!(connection.path.source.ip(), ip("10.0.1.1"));
    Failure::Move.inject(&mut lab, 0);
    lab.wait_active(0, "db", 0);
    connection.assert_reset();
    assert_eq!(lab.connect(target).unwrap().path.source.ip(), ip("10.0.1.2"));
}

#[test]
#[ignore = "needs root, iproute2, nftables and Redis"]
fn outdated_copy_of_a_connection_to_a_demoted_primary_is_cut() {
    let redis = Requirement::Tool("redis-server", "redis-server");
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS[..], &[redis]].concat()) else { return };
    let (mut lab, target) = (Lab::ethernet(2), address(V4, 6379));
    let servers = [0, 1].map(|index| {
        let backend = &lab.backends[index];
        backend.host.host().run_inside(|| start_redis(SocketAddr::new(backend.v4, 6379)))
    });
    let promote = |lab: &Lab, primary: usize| {
        let [primary, replica] = [primary, 1 - primary].map(|index| servers[index].address.ip());
        lab.client.run(&format!("redis-cli -h {replica} REPLICAOF {primary} 6379"));
        lab.client.run(&format!("redis-cli -h {primary} REPLICAOF NO ONE"));
    };
    promote(&lab, 0);
    let check = "health_check: { type: redis, role: primary, interval: 100ms, timeout: 10s }";
    let backends = servers.each_ref().map(|server| server.address.to_string());
    lab.start_floating(&[rule("db", &target.to_string(), &backends, check)]);
    let _session = lab.client.host().run_inside(|| TcpStream::connect(target)).unwrap();
    lab.wait_copied(0, V4, 1);

    lab.block_copies(1);
    promote(&lab, 1);
    lab.wait_active(0, "db", 0);
    Failure::Kill.inject(&mut lab, 0);
    assert_eq!(lab.metric(1, "db", "tidegate_kernel_adopted_flows_total"), 1);
    lab.wait_active(1, "db", 0);
}

#[test]
#[ignore = "release: needs root, nftables and the previous release"]
fn connection_survives_moves_to_and_from_a_node_of_the_previous_release() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (mut lab, target) = start(2, "");
    lab.kill(1);
    lab.nodes[1].relaunch_with(Command::new(previous_release()));
    lab.wait_settled();

    let connection = lab.connect(target).unwrap();
    for holder in [0, 1] {
        lab.wait_copied(holder, V4, 1);
        Failure::Move.inject(&mut lab, holder);
        connection.echo().unwrap();
    }
}

#[test]
#[ignore = "release: needs root, nftables and the previous release"]
fn address_moves_to_and_from_a_node_of_the_previous_release() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (mut lab, target) = start(2, "");
    let config = lab.config(1, &[as_proxy(&lab.rule("db", target, ""))]);
    lab.kill(1);
    lab.nodes[1].replace_config(&config);
    lab.nodes[1].relaunch_with(Command::new(previous_release()));
    lab.wait_settled();
    lab.wait("n1 is behind", || copies(&lab, 0)["behind"] == json!(["n1"]));

    let connection = lab.connect(target).unwrap();
    Failure::Move.inject(&mut lab, 0);
    connection.assert_reset();
    assert!(lab.is_proxied(1, &lab.connect(target).unwrap()));
    lab.wait_active(0, "db", 0);
    Failure::Move.inject(&mut lab, 1);
    lab.assert_in_kernel(0, &lab.connect(target).unwrap());
}
