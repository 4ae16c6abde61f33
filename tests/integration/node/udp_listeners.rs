//! The listeners of UDP rules through reloads and shutdown.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use tidegate_admin::api_types::{Rules, Status};
use tidegate_node::{DrainOutcome, ReloadOutcome};
use tidegate_test_support::udp::{FlowClient, PathReporter};

use crate::node::world::{TestNode, backends_yaml, is_served, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;
use crate::support::ports::free_port;

/// The YAML list item for a UDP rule.
fn udp_rule(listen: impl Into<SocketAddr>, backends: &[PathReporter]) -> String {
    let listen = listen.into();
    let backends: Vec<_> = backends.iter().map(|backend| backend.address().to_string()).collect();
    format!("  - {{ name: dns, listen: '{listen}', protocol: udp, backends: {backends:?} }}\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_and_udp_rules_on_one_address_are_reloaded_independently() {
    let (host, echo) = (unique_host(), Backend::echo().await);
    let backends = ["127.0.0.1"; 3].map(PathReporter::start);
    let tcp = web_rule(host, &backends_yaml(&[&echo]));
    let node =
        TestNode::start(host, &(tcp.clone() + &udp_rule((host, 8001), &backends[..2]))).await;
    let address = node.address(8001);
    let clients = [address; 10].map(FlowClient::new);
    let paths = || clients.each_ref().map(|client| client.query().unwrap());
    let before = paths();
    assert!(is_served(address).await);
    let rules = node.get_json::<Rules>("/api/v1/rules").await.rules;
    assert_eq!((rules[0].protocol(), rules[1].protocol(), rules[1].active), ("tcp", "udp", 10));
    assert_eq!(rules[1].listen_text(), format!("{address}/udp"));
    assert_eq!(node.get_json::<Status>("/api/v1/status").await.udp_ports, [8001]);

    let udp = format!("rules:\n{}", udp_rule(address, &backends));
    assert_eq!(node.reload(&udp).await, ReloadOutcome::Applied);
    assert_eq!(paths(), before);

    assert_eq!(node.reload(&tcp).await, ReloadOutcome::Applied);
    assert!(is_served(address).await);
    wait_until("the UDP port is free", || async { UdpSocket::bind(address).is_ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_to_the_port_of_another_node_is_rejected() {
    let (host, backends) = (unique_host(), [PathReporter::start("127.0.0.1")]);
    let config = |port: u16| format!("rules:\n{}", udp_rule((host, port), &backends));
    let node = TestNode::start(host, &config(8001)).await;
    let _other = TestNode::start(unique_host(), &config(8002)).await;
    let client = FlowClient::new(node.address(8001));
    let path = client.query().unwrap();
    assert_eq!(node.reload(&config(8002)).await, ReloadOutcome::Rejected);
    let error = node.get_json::<Status>("/api/v1/status").await.config.error.unwrap();
    assert!(error.contains(":8002/udp: ") && error.contains("another process"), "{error}");
    assert_eq!(client.query().unwrap(), path);
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_switches_between_a_wildcard_and_a_specific_address() {
    let (host, backends) = (unique_host(), [PathReporter::start("127.0.0.1")]);
    let port = free_port(Ipv4Addr::UNSPECIFIED.into());
    let config = |ip: Ipv4Addr| format!("rules:\n{}", udp_rule((ip, port), &backends));
    let node = TestNode::start(host, &config(host)).await;
    for ip in [Ipv4Addr::UNSPECIFIED, host] {
        assert_eq!(node.reload(&config(ip)).await, ReloadOutcome::Applied);
        for client in [node.address(port); 8].map(FlowClient::new) {
            assert_eq!(client.query().unwrap(), client.query().unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_flows_do_not_hold_up_a_shutdown() {
    let (host, backends) = (unique_host(), [PathReporter::start("127.0.0.1")]);
    let node =
        TestNode::start(host, &format!("rules:\n{}", udp_rule((host, 8001), &backends))).await;
    FlowClient::new(node.address(8001)).query().unwrap();
    assert_eq!(node.node.drain().await, DrainOutcome::Complete);
    wait_until("the port is free", || async { UdpSocket::bind((host, 8001)).is_ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stderr, reason = "reports that the test was skipped")]
async fn clients_and_backends_may_use_different_address_families() {
    if UdpSocket::bind("[::1]:0").is_err() {
        return eprintln!("skipped: this host has no IPv6");
    }
    let (host, backends) = (unique_host(), ["::1", "127.0.0.1"].map(PathReporter::start));
    let listeners: [SocketAddr; 2] =
        [(host, 8001).into(), (Ipv6Addr::LOCALHOST, free_port(Ipv6Addr::LOCALHOST.into())).into()];
    for (listener, backend) in listeners.into_iter().zip(backends.chunks(1)) {
        let config = format!("rules:\n{}", udp_rule(listener, backend));
        let _node = TestNode::start(unique_host(), &config).await;
        assert_eq!(FlowClient::new(listener).query().unwrap().backend, backend[0].address());
    }
}
