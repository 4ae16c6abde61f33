//! Backends that refuse or ignore a flow's first packet.

use std::io::ErrorKind;

use super::REQUIREMENTS;
use super::lab::{Lab, PORT, address, as_proxy, node_address};
use super::nftables::filter_input;
use crate::harness::acquire_permit;

/// Without health checks, only the clients' attempts reveal a failure.
const UNCHECKED: &str = "balance: round_robin, health_check: { type: none }";
const REFUSALS: [&str; 2] = ["reject with tcp reset", "reject with icmpx admin-prohibited"];

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn refused_attempt_moves_on_is_charged_once_and_ejects_the_backend() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for (listen, refusal) in
        ["10.0.0.1", "fd00::1"].into_iter().flat_map(|ip| REFUSALS.map(|refusal| (ip, refusal)))
    {
        let (mut lab, target) = (Lab::ethernet(1), address(listen, 5000));
        filter_input(&lab.backends[0].host, &format!("tcp dport {PORT} {refusal}"));
        let limits =
            "rate_limit: { limit: 8, window: 1d }, outlier: { failures: 2, eject_for: 5m }";
        lab.start(&[lab.rule("db", target, &format!("{UNCHECKED}, {limits}"))]);
        for _ in 0..8 {
            let connection = lab.connect(target).expect(refusal);
            assert_eq!(lab.backend_of(connection.path).v4, lab.backends[1].v4);
            lab.assert_in_kernel(0, &connection);
        }
        assert!(!lab.is_admitted(target));
        assert_eq!(lab.metric(0, "db", "tidegate_backend_ejections_total"), 1);
        assert_eq!(lab.metric(0, "db", "tidegate_backend_connect_failures_total"), 2);
        lab.wait_sessions(0, "db", "ok", 8);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn ignored_attempt_moves_on_after_the_connect_timeout() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::routed(1), node_address(0, 5000));
    filter_input(&lab.backends[0].host, &format!("tcp dport {PORT} drop"));
    lab.start(&[lab.rule("db", target, &format!("{UNCHECKED}, connect_timeout: 500ms"))]);
    let connections = [(); 2].map(|()| lab.connect(target).unwrap());
    for connection in &connections {
        assert_eq!(connection.path.backend.ip(), lab.backends[1].v4);
        lab.assert_in_kernel(0, connection);
    }
    assert!(lab.metric(0, "db", "tidegate_backend_connect_failures_total") >= 1);
    lab.wait_active(0, "db", 2);
    assert_eq!(lab.metric(0, "db", "tidegate_connections_total"), 2);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn client_gets_a_reset_after_the_last_attempt() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for (action, reason) in [(REFUSALS[0], "connect_failed"), ("drop", "connect_timeout")] {
        let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
        for backend in &lab.backends {
            filter_input(&backend.host, &format!("tcp dport {PORT} {action}"));
        }
        let timeouts = "connect_timeout: 300ms, connect_retry_for: 0s";
        lab.start(&[lab.rule("db", target, &format!("{UNCHECKED}, {timeouts}"))]);
        assert_eq!(lab.connect(target).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        lab.wait_sessions(0, "db", reason, 1);
        lab.wait_active(0, "db", 0);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn client_waits_for_a_backend_that_restarts() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    for backend in &lab.backends {
        filter_input(&backend.host, &format!("tcp dport {PORT} {}", REFUSALS[0]));
    }
    lab.start(&[lab.rule("db", target, &format!("{UNCHECKED}, connect_retry_for: 20s"))]);
    let connection = std::thread::scope(|scope| {
        let client = scope.spawn(|| lab.connect(target));
        lab.wait("both backends have refused", || {
            lab.metric(0, "db", "tidegate_backend_connect_failures_total") >= 2
        });
        lab.backends[0].host.run("nft delete table inet test");
        client.join().unwrap().unwrap()
    });
    lab.assert_in_kernel(0, &connection);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn udp_flow_leaves_a_backend_whose_port_is_closed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    filter_input(&lab.backends[0].host, &format!("udp dport {PORT} reject"));
    lab.start(&[lab.rule("dns", target, &format!("{UNCHECKED}, protocol: udp"))]);
    // As on a proxy rule, the client neither sees the ICMP error nor has to send again.
    for _ in 0..4 {
        assert_eq!(lab.udp(target).query().unwrap().backend.ip(), lab.backends[1].v4);
    }
    assert!(lab.metric(0, "dns", "tidegate_backend_connect_failures_total") >= 1);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn udp_flows_avoid_a_closed_port_whose_icmp_errors_are_rate_limited() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for is_proxy in [false, true] {
        let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
        // Linux sends errors at this rate after a burst of six.
        let reject = format!("udp dport {PORT} limit rate 1/second burst 1 packets reject");
        filter_input(&lab.backends[0].host, &format!("{reject}; udp dport {PORT} drop"));
        let rule = lab.rule("dns", target, &format!("{UNCHECKED}, protocol: udp"));
        lab.start(&[if is_proxy { as_proxy(&rule) } else { rule }]);
        lab.wait("the backend is ejected", || {
            assert_eq!(lab.udp(target).query().unwrap().backend.ip(), lab.backends[1].v4);
            lab.metric(0, "dns", "tidegate_backend_ejections_total") > 0
        });
    }
}
