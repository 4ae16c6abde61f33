//! UDP flows keep their backend and source port through upgrades, and lose no datagram.

use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use tidegate_net::raise_descriptor_limit;
use tidegate_test_support::udp::{FlowClient, FlowPath, PathReporter};

use super::{UpgradableNode, wait_for_exit};
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, binary};
use crate::protocols::udp_network::{self, Network};

/// The YAML list item for a UDP rule with further `keys`.
fn rule(listen: SocketAddr, backends: &[SocketAddr], keys: &str) -> String {
    let backends: Vec<_> = backends.iter().map(ToString::to_string).collect();
    format!(
        "  - {{ listen: '{listen}', protocol: udp, backends: {backends:?}, idle_timeout: 10m, {keys} }}\n"
    )
}

/// Queries in windows that fit into any socket buffer, so that a slow host cannot cause a loss.
fn query_all(clients: &[FlowClient]) -> Vec<FlowPath> {
    let mut paths = Vec::new();
    for window in clients.chunks(50) {
        window.iter().for_each(|client| _ = client.0.send(b"?").unwrap());
        paths.extend(window.iter().map(|client| client.receive().expect("no datagram is lost")));
    }
    paths
}

/// `UPGRADE_FLOWS` sets the number of flows. The default needs several batches per socket.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn flows_persist_through_failed_upgrades_and_worker_changes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    raise_descriptor_limit().unwrap();
    let count: usize = std::env::var("UPGRADE_FLOWS").map_or(1000, |count| count.parse().unwrap());
    let reporters = ["127.0.0.1"; 2].map(PathReporter::start);
    let backends = reporters.each_ref().map(PathReporter::address);
    let (vpn, dns) = (free_loopback_addr(), free_loopback_addr());
    // The flows fill the limit, so they must not count twice during the handover.
    let rules = rule(vpn, &backends, &format!("connection_limit: {{ total: {count} }}"))
        + &rule(
            dns,
            &backends,
            "udp: { responses: 1 }, rate_limit: { connections_per_second: 1000000 }",
        );
    let config = |workers: usize| format!("workers: {workers}\nrules:\n{rules}");
    let mut node = UpgradableNode::start("n", &config(2));
    let clients: Vec<_> = (0..count).map(|_| FlowClient::new(vpn)).collect();
    let (paths, resolvers) = (query_all(&clients), [dns; 20].map(FlowClient::new));

    thread::scope(|scope| {
        let upgrades = scope.spawn(|| {
            node.install_script("exit 3");
            node.command("upgrade").unwrap_err();
            node.install(&binary());
            // This process fails after it has received the listening sockets.
            node.replace_config(&(config(2) + &rule(backends[0], &backends[1..], "name: taken")));
            assert!(node.command("upgrade").unwrap_err().contains("/udp: "));
            for workers in [2, 4, 1, 2] {
                node.replace_config(&config(workers));
                wait_for_exit(node.upgrade());
            }
        });
        while !upgrades.is_finished() {
            assert_eq!(query_all(&clients[..20]), paths[..20]);
            query_all(&resolvers);
            // Paces the load.
            thread::sleep(Duration::from_millis(5));
        }
    });
    node.wait_for_connections(count as u64);
    assert!(query_all(&clients) == paths, "a flow has changed its backend or source port");
    node.wait_for_metric(
        "tidegate_connections_total",
        &[&format!("rule=\"{vpn}-udp\"")],
        count as f64,
    );
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn response_to_a_query_from_before_the_upgrade_reaches_the_client() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = UdpSocket::bind("127.0.0.1:0").unwrap();
    backend.set_read_timeout(Some(super::TIMEOUT)).unwrap();
    for balance_each in ["flow", "datagram"] {
        let (listen, keys) = (
            free_loopback_addr(),
            format!("udp: {{ responses: 1, balance_each: {balance_each} }}"),
        );
        let rule = rule(listen, &[backend.local_addr().unwrap()], &keys);
        let node = UpgradableNode::start("n", &format!("rules:\n{rule}"));
        let FlowClient(client) = FlowClient::new(listen);
        client.send(b"?").unwrap();
        let (_, source) = backend.recv_from(&mut [0]).unwrap();
        wait_for_exit(node.upgrade());
        backend.send_to(b"late", source).unwrap();
        assert_eq!(client.recv(&mut [0; 8]).unwrap(), 4);
        node.wait_idle();
    }
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn routing_error_after_an_upgrade_does_not_move_a_flow() {
    Network::run(|network| {
        let backend = network.backend("fd00:2::2");
        let node = UpgradableNode::start("n", &udp_network::config(backend.address()));
        let client = udp_network::local_client();
        let path = client.query().unwrap();
        node.upgrade();
        udp_network::lose_datagram(&node, &client, &network.router, "unreachable fd00:2::2");
        assert_eq!(client.query().unwrap(), path);
    });
}
