//! The first datagrams of UDP flows, finished DNS exchanges, and the ICMP messages of the node.

use std::net::UdpSocket;

use tidegate_test_support::udp::FlowClient;

use super::REQUIREMENTS;
use super::lab::{CLIENT_V4, CLIENT_V6, Lab, PORT, address, as_proxy, ip, node_address, rule};
use super::nftables::{PacketCounter, filter_input};
use crate::harness::acquire_permit;
use crate::harness::node::DEFAULT_TIMEOUT;

const UDP: &str = "protocol: udp, health_check: { type: none }";
const DNS_QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01";

/// Starts a proxy rule on port 5000 and a kernel rule on port 5001. Both use the second backend as
/// their backup. A proxy rule on port 5002 has it in a group with little weight.
fn start_with_backup(lab: &mut Lab, extra: &str) {
    let unchecked = "health_check: { type: none }";
    lab.settings = format!(
        "upstreams:
  - {{ name: both, groups: [{{ upstream: blue, weight: 99 }}, {{ upstream: green, weight: 1 }}] }}
  - {{ name: blue, backends: ['10.0.0.11:{PORT}'], {unchecked} }}
  - {{ name: green, backends: ['10.0.0.12:{PORT}'], {unchecked} }}"
    );
    let groups = "{ listen: '10.0.0.1:5002', protocol: udp, upstream: both }".to_owned();
    let rules = [5000, 5001].map(|port| {
        let backup = format!("\"10.0.0.12:{PORT}\"");
        lab.rule(&format!("r{port}"), node_address(0, port), &format!("{UDP}, {extra}"))
            .replace(&backup, &format!("{{ address: {backup}, backup: true }}"))
    });
    lab.start(&[as_proxy(&rules[0]), rules[1].clone(), groups]);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn new_flows_use_the_backup_while_the_primary_suppresses_its_errors() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lab = Lab::ethernet(1);
    start_with_backup(&mut lab, "");
    // Linux sends errors at this rate after a burst of six.
    let reject = format!("udp dport {PORT} limit rate 1/second burst 1 packets reject");
    for port in [5000, 5001, 5002] {
        filter_input(&lab.backends[0].host, &format!("{reject}; udp dport {PORT} drop"));
        for _ in 0..4 {
            let path = lab.udp(node_address(0, port)).query().unwrap();
            assert_eq!(path.backend.ip(), lab.backends[1].v4);
        }
        lab.backends[0].host.run("nft delete table inet test");
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn all_datagrams_of_a_refused_burst_reach_the_backup() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lab = Lab::ethernet(1);
    // With this setting, every new flow tries the primary.
    start_with_backup(&mut lab, "outlier: { failures: 1000 }");
    // Only a datagram of two bytes causes an error.
    let rules = format!("udp dport {PORT} udp length 10 reject; udp dport {PORT} drop");
    filter_input(&lab.backends[0].host, &rules);
    for port in [5000, 5001] {
        // A busy host can delay a round until the copies have expired.
        lab.wait("all datagrams have a response", || {
            let [first, silent, last] =
                [(); 3].map(|()| lab.udp_from(ip(CLIENT_V4), node_address(0, port)));
            first.0.send(b"??").unwrap();
            let is_retried = first.receive().is_ok();
            for _ in 0..20 {
                silent.0.send(b"?").unwrap();
                last.0.send(b"?").unwrap();
            }
            last.0.send(b"??").unwrap();
            let receives =
                |client: &FlowClient, count| (0..count).all(|_| client.receive().is_ok());
            is_retried && receives(&last, 21) && receives(&silent, 20)
        });
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn first_ipv6_datagram_is_fragmented_only_if_it_exceeds_the_path() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::routed(1), address("fd00::1", 5000));
    lab.hosts[0].ip("link set eth1 mtu 1400");
    lab.start(&[rule("v6", "[fd00::1]:5000", &[format!("[fd01::11]:{PORT}")], UDP)]);
    let fragments = PacketCounter::install(&lab.backends[0].host, &["exthdr frag exists".into()]);
    // The headers have 48 bytes.
    for (size, expected) in [(1352, 0), (1353, 2), (1500, 4)] {
        let client = lab.udp(target);
        client.0.send(&vec![0; size]).unwrap();
        client.receive().unwrap();
        assert_eq!(fragments.packets(), expected, "{size} bytes");
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn finished_dns_exchanges_leave_the_conntrack_table_and_keep_their_backends() {
    const COUNT: u64 = 50;
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (mut lab, target) = (Lab::ethernet(1), node_address(0, 5000));
    lab.start(&[lab.rule("dns", target, &format!("{UDP}, idle_timeout: 10m"))]);
    let entries = || -> u64 {
        lab.hosts[0].run("cat /proc/sys/net/netfilter/nf_conntrack_count").trim().parse().unwrap()
    };
    let resolve = |client: &FlowClient| {
        client.0.send(DNS_QUERY).unwrap();
        client.receive().unwrap().backend
    };
    let (before, clients) = (entries(), Vec::from_iter((0..COUNT).map(|_| lab.udp(target))));
    let backends = Vec::from_iter(clients.iter().map(resolve));
    lab.wait("the entries are gone", || entries() < before + COUNT / 5);
    for (client, backend) in clients.iter().zip(backends).rev() {
        assert_eq!(resolve(client), backend);
    }
    assert_eq!(lab.metric(0, "dns", "tidegate_connections_total"), COUNT);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn traffic_of_a_backend_causes_no_redirects_even_after_a_crash() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lab = Lab::ethernet(1);
    for gateway in ["10.0.0.1", "fd00::1"] {
        lab.route_replies_through(gateway);
    }
    lab.hosts[0].set_sysctl("ipv4/conf/all/send_redirects", "1");
    lab.start(&[lab.rule("db", node_address(0, 5000), "preserve_client_ip: true")]);
    let redirects = ["icmp type redirect", "icmpv6 type nd-redirect"].map(str::to_owned);
    // The node limits its redirects per host, so each round uses another backend.
    for (index, is_killed) in [false, true].into_iter().enumerate() {
        if is_killed {
            lab.kill(0);
        }
        let backend = &lab.backends[index];
        let counter = PacketCounter::install(&backend.host, &redirects);
        for (from, to) in [(backend.v4, CLIENT_V4), (backend.v6, CLIENT_V6)] {
            let receiver = lab.client.host().run_inside(|| UdpSocket::bind((to, 0))).unwrap();
            receiver.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
            let sender = backend.host.host().run_inside(|| UdpSocket::bind((from, 0))).unwrap();
            sender.send_to(b"log", receiver.local_addr().unwrap()).unwrap();
            receiver.recv(&mut [0; 8]).unwrap();
        }
        assert_eq!(counter.packets(), 0);
    }
}
