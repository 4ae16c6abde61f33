//! Graceful shutdown of a node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::test_cluster::TestCluster;
use crate::harness::{acquire_permit, free_port, wait_until};

/// Starts a node with `drain_delay: 1s` and `shutdown_timeout`. Also returns its rule's address.
fn start_node(backend: &Backend, shutdown_timeout: &str) -> (Node, SocketAddr) {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let web = SocketAddr::new(ip, free_port(ip));
    let config = format!(
        "drain_delay: 1s\nshutdown_timeout: {shutdown_timeout}\nrules:\n  - {{ name: web, listen: \"{web}\", backends: [\"{}\"] }}\n",
        backend.address()
    );
    (Node::start(Host::local(), "n", &config), web)
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn sigterm_fails_readiness_then_closes_listeners_and_drains() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (mut node, web) = start_node(&backend, "20s");
    let mut connection = EchoConnection::open(web).unwrap();

    node.signal(libc::SIGTERM);
    let (_, time_to_unready) = wait_until("/readyz fails", Duration::from_millis(500), || {
        (node.get("/readyz")?.0 == 503).then_some(())
    });
    assert_eq!(node.get("/livez").map(|(status, _)| status), Some(200));
    // Load balancers in front have not noticed yet, so new connections must still be served.
    let mut late_connection = EchoConnection::open(web).expect("accepted during drain_delay");
    assert_eq!(late_connection.check_alive(), Ok(()));

    let (_, time_to_close) = wait_until("the listener closes", Duration::from_secs(2), || {
        EchoConnection::open(web).is_err().then_some(())
    });
    assert!(
        time_to_unready + time_to_close >= Duration::from_millis(900),
        "closed after {:?}",
        time_to_unready + time_to_close
    );
    assert_eq!(connection.check_alive(), Ok(()));
    assert_eq!(late_connection.check_alive(), Ok(()));

    drop((connection, late_connection));
    let (status, took) = node.wait_exit(Duration::from_secs(4));
    assert_eq!(status.code(), Some(0));
    assert!(took < Duration::from_secs(4), "the node exits once all clients have left");
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn open_connections_are_closed_after_shutdown_timeout() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    let (mut node, web) = start_node(&backend, "2s");
    let mut connection = EchoConnection::open(web).unwrap();
    node.signal(libc::SIGTERM);
    let (status, took) = node.wait_exit(Duration::from_secs(6));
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
        let (mut node, web) = start_node(&backend, "30s");
        let _connection = EchoConnection::open(web).unwrap();
        node.signal(libc::SIGTERM);
        wait_until("the node is draining", Duration::from_secs(1), || {
            (node.get("/readyz")?.0 == 503).then_some(())
        });
        node.signal(second_signal);
        node.wait_exit(Duration::from_millis(1500));
    }
}

#[test]
#[ignore = "starts processes and measures time: run with cargo test --test e2e -- --ignored"]
fn drained_node_is_marked_left_and_never_failed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut cluster = TestCluster::start(&[]);
    cluster.nodes[2].signal(libc::SIGTERM);
    let others = [0, 1];
    wait_until("the others see that n3 left", Duration::from_secs(5), || {
        for index in others {
            assert_ne!(cluster.nodes[index].member_state("n3"), "failed");
        }
        others.iter().all(|index| cluster.nodes[*index].member_state("n3") == "left").then_some(())
    });
    let (status, _) = cluster.nodes[2].wait_exit(Duration::from_secs(6));
    assert_eq!(status.code(), Some(0));
    // The state must persist: no probe may mark the departed node as failed.
    std::thread::sleep(Duration::from_secs(3));
    for index in others {
        assert_eq!(cluster.nodes[index].member_state("n3"), "left");
    }
    cluster.nodes[2].relaunch();
    cluster.wait_converged(Duration::from_secs(4));
}
