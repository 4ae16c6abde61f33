//! Ephemeral port exhaustion by open or recently closed connections, in a network namespace with
//! only four ports.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, run, turn, until};
use crate::tls::rule;

const NAMESPACE: &str = "tge2e-ports";

/// The network namespace, deleted on drop.
struct Namespace;

impl Namespace {
    fn new() -> Namespace {
        let _ = Command::new("ip").args(["netns", "delete", NAMESPACE]).output();
        run(Command::new("ip").args(["netns", "add", NAMESPACE]), SOON);
        run(Command::new("ip").args(["-n", NAMESPACE, "link", "set", "lo", "up"]), SOON);
        Namespace
    }

    fn host(&self) -> Host {
        Host::netns(format!("/run/netns/{NAMESPACE}"))
    }

    fn set(&self, key: &str, value: &str) {
        self.host().inside(|| fs::write(format!("/proc/sys/net/{key}"), value).unwrap());
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", NAMESPACE]).status();
    }
}

#[test]
#[ignore = "makes a network namespace: run with cargo test --test e2e -- --ignored"]
fn a_lack_of_local_ports_condemns_no_backend() {
    let Some(_turn) = turn(&[Need::Root, Need::Tool("ip", "iproute2")]) else { return };
    let namespace = Namespace::new();
    let host = namespace.host();
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let backend = Backend::start(host.clone(), at(8081), "b", &[]);
    // With IPv6 disabled, an IPv6 address fails with the same error but is really unreachable.
    namespace.set("ipv6/conf/all/disable_ipv6", "1");
    let six: SocketAddr = "[2001:db8::1]:80".parse().unwrap();
    let check = ["health_check: { interval: 50ms }"];
    let rules = [
        rule("web", at(8001), &[backend.address()], &check),
        rule("six", at(8002), &[six], &check),
        rule(
            "api",
            at(8003),
            &[backend.address()],
            &["protocol: http", "health_check: { type: none }"],
        ),
    ]
    .concat();
    let node = Node::start(host.clone(), "n", &format!("rules:\n{rules}"));
    namespace.set("ipv4/tcp_tw_reuse", "0");
    namespace.set("ipv4/ip_local_port_range", "30000 30003");

    let backends = || node.view("backends")["backends"].as_array().cloned().unwrap_or_default();
    let of = |name: &str| backends().into_iter().find(|backend| backend["rule"] == name).unwrap();
    let check_says = |name: &str| of(name)["last_check"].as_str().unwrap_or_default().to_owned();
    // Each health check leaves a port in TIME_WAIT for a minute.
    until("the checks have used all ports", SOON, || {
        check_says("web").starts_with("no local port available").then_some(())
    });
    assert!(check_says("six").contains("unreachable"), "{}", check_says("six"));
    assert_eq!(of("six")["state"], "down");
    for _ in 0..4 {
        host.inside(|| {
            let mut client = TcpStream::connect(at(8001)).unwrap();
            let _ = client.read_to_end(&mut Vec::new());
        });
    }
    let counted =
        |rule| node.metric("tidegate_sessions_total", &[rule, "reason=\"no_local_port\""]);
    until("the clients are told from failures of the backend", SOON, || {
        (counted("rule=\"web\"")? == 4.0).then_some(())
    });
    host.inside(|| {
        let mut client = TcpStream::connect(at(8003)).unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
        let _ = client.read_to_end(&mut Vec::new());
    });
    until("the HTTP request is counted", SOON, || (counted("rule=\"api\"")? == 1.0).then_some(()));
    let web = of("web");
    assert_eq!((web["state"].as_str(), web["connect_failures"].as_u64()), (Some("up"), Some(0)));
}
