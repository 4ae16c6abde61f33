//! Graceful shutdown of a node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{acquire_permit, free_port, wait_until};

/// Starts a node with these shutdown settings. Also returns its rule's address.
fn start_node(backend: &Backend, drain_delay: &str, shutdown_timeout: &str) -> (Node, SocketAddr) {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let web = SocketAddr::new(ip, free_port(ip));
    let config = format!(
        "drain_delay: {drain_delay}\nshutdown_timeout: {shutdown_timeout}\nrules:\n  - {{ name: web, listen: \"{web}\", backends: [\"{}\"] }}\n",
        backend.address()
    );
    (Node::start(Host::local(), "n", &config), web)
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn sigterm_fails_readiness_then_closes_listeners_and_drains() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    // This node stays in its drain delay for the whole test.
    let (node, web) = start_node(&backend, "10m", "10m");
    node.signal(libc::SIGTERM);
    wait_until("/readyz fails", DEFAULT_TIMEOUT, || (node.get("/readyz")?.0 == 503).then_some(()));
    assert_eq!(node.get("/livez").map(|(status, _)| status), Some(200));
    // Load balancers in front have not noticed yet, so new connections must still be served.
    let mut late_connection = EchoConnection::open(web).expect("accepted during drain_delay");
    assert_eq!(late_connection.check_alive(), Ok(()));

    let (mut node, web) = start_node(&backend, "1s", "10m");
    let mut connection = EchoConnection::open(web).unwrap();
    let signaled_at = Instant::now();
    node.signal(libc::SIGTERM);
    wait_until("the listener closes", DEFAULT_TIMEOUT, || {
        EchoConnection::open(web).map(|opened| late_connection = opened).err()
    });
    let took = signaled_at.elapsed();
    assert!(took >= Duration::from_millis(900), "closed after {took:?}");
    assert_eq!(connection.check_alive(), Ok(()));
    assert_eq!(late_connection.check_alive(), Ok(()));

    node.wait_for_log("waiting for connection");
    let log = node.log();
    let line = log.lines().find(|line| line.contains("waiting for connection")).unwrap();
    assert!(line.contains("web") && line.contains(&backend.address().to_string()), "{line}");

    // The node exits once all clients have left, long before its shutdown timeout.
    drop((connection, late_connection));
    assert_eq!(node.wait_exit(DEFAULT_TIMEOUT).0.code(), Some(0));
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn open_connections_are_closed_after_shutdown_timeout() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (mut node, web) = start_node(&backend, "1s", "2s");
    let mut connection = EchoConnection::open(web).unwrap();
    let signaled_at = Instant::now();
    node.signal(libc::SIGTERM);
    let (status, _) = node.wait_exit(DEFAULT_TIMEOUT / 2);
    let took = signaled_at.elapsed();
    assert_eq!(status.code(), Some(0));
    assert!(took >= Duration::from_millis(2900), "exited after {took:?}");
    assert!(connection.check_alive().is_err());
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn second_signal_stops_immediately() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    for second_signal in [libc::SIGTERM, libc::SIGINT] {
        let (mut node, web) = start_node(&backend, "1s", "10m");
        let _connection = EchoConnection::open(web).unwrap();
        node.signal(libc::SIGTERM);
        wait_until("the node is draining", DEFAULT_TIMEOUT, || {
            (node.get("/readyz")?.0 == 503).then_some(())
        });
        node.signal(second_signal);
        node.wait_exit(DEFAULT_TIMEOUT);
    }
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn drained_node_is_marked_left_and_never_failed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut cluster = TestCluster::start(&[]);
    cluster.nodes[2].signal(libc::SIGTERM);
    let others = [0, 1];
    wait_until("the others see that n3 left", DEFAULT_TIMEOUT, || {
        for index in others {
            assert_ne!(cluster.nodes[index].member_state("n3"), "failed");
        }
        others.iter().all(|index| cluster.nodes[*index].member_state("n3") == "left").then_some(())
    });
    let (status, _) = cluster.nodes[2].wait_exit(DEFAULT_TIMEOUT);
    assert_eq!(status.code(), Some(0));
    // The state must persist: no probe may mark the departed node as failed.
    std::thread::sleep(Duration::from_secs(3));
    for index in others {
        assert_eq!(cluster.nodes[index].member_state("n3"), "left");
    }
    cluster.nodes[2].relaunch();
    cluster.wait_converged(DEFAULT_TIMEOUT);
}
