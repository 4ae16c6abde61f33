//! UDP flows while addresses, routes and clients disappear.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tidegate_net::datagram::{AddressPair, SendGuard};
use tidegate_test_support::udp::{FlowClient, PathReporter};

use crate::harness::host::Host;
use crate::harness::namespace::Namespace;
use crate::harness::node::Node;
use crate::harness::{Requirement, acquire_permit, paced, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);
const BACKEND_IPS: [&str; 2] = ["10.0.2.2", "fd00:2::2"];

/// Three hosts in a row. Link `vN` has the networks 10.0.N.0/24 and fd00:N::/64.
pub(crate) struct Network {
    proxy: Namespace,
    pub(crate) router: Namespace,
    server: Namespace,
}

impl Network {
    /// Runs `test` on the proxy's host.
    pub(crate) fn run(test: impl FnOnce(&Network) + Send) {
        let Some(_permit) =
            acquire_permit(&[Requirement::Root, Requirement::Tool("ip", "iproute2")])
        else {
            return;
        };
        let [proxy, router, server] = std::array::from_fn(|_| forwarding_host());
        for (link, host) in [(1, &proxy), (2, &server)] {
            router
                .ip(&format!("link add v{link} type veth peer name v{link} netns {}", host.path()));
            for (number, end) in [(1, &router), (2, host)] {
                end.ip(&format!("link set v{link} up"));
                end.ip(&format!("address add 10.0.{link}.{number}/24 dev v{link}"));
                end.ip(&format!("address add fd00:{link}::{number}/64 dev v{link} nodad"));
            }
            host.ip(&format!("route add default via 10.0.{link}.1"));
            host.ip(&format!("route add default via fd00:{link}::1"));
        }
        let network = Network { proxy, router, server };
        network.proxy.host().run_inside(|| test(&network));
    }

    /// Starts a backend on the server, and waits until it is reachable.
    pub(crate) fn backend(&self, ip: &str) -> PathReporter {
        let backend = self.server.host().run_inside(|| PathReporter::start(ip));
        let poll = || {
            let client = FlowClient::new(backend.address());
            client.0.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            client.query().ok()
        };
        wait_until("the backend is reachable", TIMEOUT, paced(poll));
        backend
    }
}

pub(crate) fn config(backend: SocketAddr) -> String {
    format!(
        "workers: 1\nrules:\n  - {{ listen: '[::]:53', protocol: udp, backends: ['{backend}'], idle_timeout: 10m }}\n"
    )
}

pub(crate) fn local_client() -> FlowClient {
    FlowClient::new((Ipv4Addr::LOCALHOST, 53).into())
}

/// Sends one datagram while `host` has `route`, and waits until `node` has counted its loss.
pub(crate) fn lose_datagram(node: &Node, client: &FlowClient, host: &Namespace, route: &str) {
    let expected = drops(node, "connect_failed") + 1;
    host.ip(&format!("route add {route}"));
    client.0.send(b"lost").unwrap();
    wait_for_drops(node, "connect_failed", expected);
    host.ip(&format!("route del {route}"));
}

fn forwarding_host() -> Namespace {
    let namespace = Namespace::new();
    for (name, value) in [
        ("ipv4/ip_forward", "1"),
        ("ipv4/conf/all/promote_secondaries", "1"),
        ("ipv6/conf/all/forwarding", "1"),
        ("ipv6/conf/default/accept_dad", "0"),
        ("ipv6/icmp/ratelimit", "0"),
    ] {
        namespace.set_sysctl(name, value);
    }
    namespace
}

fn drops(node: &Node, reason: &str) -> u64 {
    let poll = || node.metric("tidegate_udp_dropped_total", &[reason]);
    wait_until("the node responds", TIMEOUT, poll).0 as u64
}

fn wait_for_drops(node: &Node, reason: &str, count: u64) {
    let poll = || (drops(node, reason) == count).then_some(());
    wait_until(&format!("{reason} has {count} drops"), TIMEOUT, paced(poll));
}

fn bind(ip: Ipv4Addr) -> UdpSocket {
    let socket = UdpSocket::bind((ip, 0)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn flows_recover_from_the_loss_of_their_source_address() {
    Network::run(|network| {
        for (ip, (prefix, length)) in
            BACKEND_IPS.into_iter().zip([("10.0.1.", 24), ("fd00:1::", 64)])
        {
            let backend = network.backend(ip);
            let node = Node::start(Host::local(), "n", &config(backend.address()));
            let client = local_client();
            client.query().unwrap();
            network.proxy.ip(&format!("address add {prefix}9/{length} dev v1"));
            network.proxy.ip(&format!("address del {prefix}2/{length} dev v1"));
            client.0.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            let (path, _) = wait_until("the flow recovers", TIMEOUT, || client.query().ok());
            assert_eq!(path.source.ip().to_string(), format!("{prefix}9"));
            assert_eq!(node.metric("tidegate_backend_connections_total", &[]), Some(1.0));
        }
    });
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn routing_errors_do_not_move_established_flows() {
    Network::run(|network| {
        for ip in BACKEND_IPS {
            let backend = network.backend(ip);
            let node = Node::start(Host::local(), "n", &config(backend.address()));
            let client = local_client();
            let path = client.query().unwrap();
            let local = ["unreachable", "prohibit", "blackhole"].map(|kind| (&network.proxy, kind));
            // The rate limit for IPv4 routing errors cannot be disabled in a namespace.
            let remote = path.backend.is_ipv6().then_some((&network.router, "prohibit"));
            for (host, kind) in local.into_iter().chain(remote) {
                lose_datagram(&node, &client, host, &format!("{kind} {ip}"));
                assert_eq!(client.query().unwrap(), path, "{kind} {ip}");
            }
        }
    });
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn datagram_above_the_path_mtu_is_counted_within_a_burst() {
    Network::run(|network| {
        network.router.ip("link set v2 mtu 1280");
        let backend = network.backend("fd00:2::2");
        let node = Node::start(Host::local(), "n", &config(backend.address()));
        let client = local_client();
        let path = client.query().unwrap();
        node.signal(libc::SIGSTOP);
        client.0.send(&[0; 1400]).unwrap();
        client.0.send(b"small").unwrap();
        node.signal(libc::SIGCONT);
        assert_eq!(client.receive().unwrap(), path);
        wait_for_drops(&node, "too_large", 1);
    });
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn streams_to_offline_clients_do_not_block_other_clients() {
    Network::run(|network| {
        let backend = bind(Ipv4Addr::LOCALHOST);
        let _node = Node::start(Host::local(), "n", &config(backend.local_addr().unwrap()));
        let open_flow = |number: u8| {
            let client = network.router.host().run_inside(|| bind(Ipv4Addr::new(10, 0, 1, number)));
            client.send_to(b"?", "10.0.1.2:53").unwrap();
            (client, backend.recv_from(&mut [0]).unwrap().1)
        };
        let (online, online_link) = open_flow(1);
        network.router.ip("route add local 10.0.1.128/25 dev lo");
        let offline_links = Vec::from_iter((130..175).map(|number| open_flow(number).1));
        network.router.ip("route del local 10.0.1.128/25 dev lo");
        network.proxy.ip("neighbor flush to 10.0.1.128/25");
        for _ in 0..120 {
            for link in offline_links.iter().chain([&online_link]) {
                backend.send_to(&[0; 1200], link).unwrap();
            }
            online.recv(&mut [0]).expect("the online client loses no datagram");
        }
    });
}

/// HTTP/3 sends its packets in this way.
#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn segments_to_offline_clients_do_not_block_other_clients() {
    Network::run(|_| {
        let (socket, online) = (bind(Ipv4Addr::UNSPECIFIED), bind(Ipv4Addr::LOCALHOST));
        let (local, mut guard) = (socket.local_addr().unwrap(), SendGuard::default());
        let mut send =
            |peer| guard.send_segments(&socket, &AddressPair { peer, local }, &[0; 2000], 1200);
        for _ in 0..100 {
            for number in 130..140 {
                let _ = send(SocketAddr::from(([10, 0, 1, number], 443)));
            }
            send(online.local_addr().unwrap()).unwrap();
            for size in [1200, 800] {
                assert_eq!(online.recv(&mut [0; 2000]).unwrap(), size);
            }
        }
    });
}
