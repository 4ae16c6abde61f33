//! Ephemeral port exhaustion by open or recently closed connections, in a network namespace with
//! only four ports.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::harness::backend::Backend;
use crate::harness::namespace::Namespace;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, wait_until};
use crate::protocols::tls::rule_yaml;

#[test]
#[ignore = "makes a network namespace: run with cargo test --test e2e -- --ignored"]
fn port_exhaustion_does_not_mark_backend_down() {
    let Some(_permit) = acquire_permit(&[Requirement::Root, Requirement::Tool("ip", "iproute2")])
    else {
        return;
    };
    let namespace = Namespace::new();
    let host = namespace.host();
    let local_addr = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let backend = Backend::start(host.clone(), local_addr(8081), "b", &[]);
    // With IPv6 disabled, an IPv6 address fails with the same error but is really unreachable.
    namespace.set_sysctl("ipv6/conf/all/disable_ipv6", "1");
    let ipv6_backend: SocketAddr = "[2001:db8::1]:80".parse().unwrap();
    let check = ["health_check: { interval: 50ms }"];
    let rules = [
        rule_yaml("web", local_addr(8001), &[backend.address()], &check),
        rule_yaml("six", local_addr(8002), &[ipv6_backend], &check),
        rule_yaml(
            "api",
            local_addr(8003),
            &[backend.address()],
            &["protocol: http", "health_check: { type: none }"],
        ),
    ]
    .concat();
    let node = Node::start(host.clone(), "n", &format!("rules:\n{rules}"));
    namespace.set_sysctl("ipv4/tcp_tw_reuse", "0");
    namespace.set_sysctl("ipv4/ip_local_port_range", "30000 30003");

    let backends = || node.api_view("backends")["backends"].as_array().cloned().unwrap_or_default();
    let backend_of =
        |name: &str| backends().into_iter().find(|backend| backend["rule"] == name).unwrap();
    let last_check =
        |name: &str| backend_of(name)["last_check"].as_str().unwrap_or_default().to_owned();
    // Each health check leaves a port in TIME_WAIT for a minute.
    wait_until("the checks have used all ports", DEFAULT_TIMEOUT, || {
        last_check("web").starts_with("no local port available").then_some(())
    });
    assert!(last_check("six").contains("unreachable"), "{}", last_check("six"));
    assert_eq!(backend_of("six")["state"], "down");
    for _ in 0..4 {
        host.run_inside(|| {
            let mut client = TcpStream::connect(local_addr(8001)).unwrap();
            let _ = client.read_to_end(&mut Vec::new());
        });
    }
    let no_port_sessions =
        |rule| node.metric("tidegate_sessions_total", &[rule, "reason=\"no_local_port\""]);
    wait_until("the sessions are counted as no_local_port", DEFAULT_TIMEOUT, || {
        (no_port_sessions("rule=\"web\"")? == 4.0).then_some(())
    });
    host.run_inside(|| {
        let mut client = TcpStream::connect(local_addr(8003)).unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
        let _ = client.read_to_end(&mut Vec::new());
    });
    wait_until("the HTTP request is counted", DEFAULT_TIMEOUT, || {
        (no_port_sessions("rule=\"api\"")? == 1.0).then_some(())
    });
    let web = backend_of("web");
    assert_eq!((web["state"].as_str(), web["connect_failures"].as_u64()), (Some("up"), Some(0)));
}
