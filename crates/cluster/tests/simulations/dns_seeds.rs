//! DNS seeds, using a small name server whose records change while nodes join.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType, RrKey};
use hickory_server::Server;
use hickory_server::store::in_memory::InMemoryZoneHandler;
use hickory_server::zone_handler::{AxfrPolicy, Catalog, ZoneType};
use tidegate_base::common::Endpoint;
use tidegate_cluster::MemberState;
use tidegate_net::Resolver;
use tidegate_test_support::wait::block_until;
use tokio::runtime::Runtime;

use crate::loopback::{Node, member_states, no_dns, plan, start};
use crate::ports::{free_port, free_port_on_all};

/// A name server with configurable records for `seed.test`.
struct NameServer {
    runtime: Runtime,
    zone: Arc<InMemoryZoneHandler>,
    address: SocketAddr,
    _server: Server<Catalog>,
}

impl NameServer {
    fn start() -> NameServer {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.unwrap();
        let origin = Name::from_ascii("test.").unwrap();
        let zone = InMemoryZoneHandler::empty(origin.clone(), ZoneType::Primary, AxfrPolicy::Deny);
        let zone = Arc::new(zone);
        let mut catalog = Catalog::new();
        catalog.upsert(LowerName::new(&origin), vec![zone.clone()]);
        let _entered = runtime.enter();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let mut server = Server::new(catalog);
        server.register_socket(tokio::net::UdpSocket::from_std(socket).unwrap());
        drop(_entered);
        NameServer { runtime, zone, address, _server: server }
    }

    /// Makes `seed.test` resolve to `addresses`.
    fn set_records(&self, addresses: &[IpAddr]) {
        let name = Name::from_ascii("seed.test.").unwrap();
        self.runtime.block_on(async {
            let key = RrKey::new(LowerName::new(&name), RecordType::A);
            self.zone.records_mut().await.remove(&key);
            for ip in addresses {
                let record = Record::from_rdata(name.clone(), 0, RData::from(*ip));
                assert!(self.zone.upsert(record, 0).await);
            }
        });
    }
}

/// Whether every node lists exactly the members `names` as alive. `names` must be sorted.
fn all_see_alive(nodes: &[Node], names: &[&str]) -> bool {
    let expected: Vec<_> =
        names.iter().map(|name| ((*name).to_owned(), MemberState::Alive)).collect();
    nodes.iter().all(|node| {
        let mut alive = member_states(node);
        alive.retain(|(_, state)| *state == MemberState::Alive);
        alive == expected
    })
}

#[test]
fn nodes_join_while_seed_dns_records_change() {
    let name_server = NameServer::start();
    // A DNS seed has several addresses but only one port.
    let ip = |node: u8| IpAddr::from([127, 0, 0, 20 + node]);
    let port = free_port_on_all(&[1, 2, 3, 4].map(ip));
    let seed: Endpoint = format!("seed.test:{port}").parse().unwrap();
    let join = |node: u8| {
        let bind = SocketAddr::new(ip(node), port).to_string();
        let resolver = Resolver::with_nameserver(name_server.address);
        start(plan(&format!("n{node}"), &bind, std::slice::from_ref(&seed)), resolver)
    };

    // The name does not resolve yet, so each node starts alone.
    let mut nodes = vec![join(1), join(2)];
    std::thread::sleep(Duration::from_millis(300));
    assert!(nodes.iter().all(|node| node.cluster.members().len() == 1));
    assert!(nodes.iter().all(|node| !node.cluster.has_peer_responded()));

    // The name now resolves to the first node.
    name_server.set_records(&[ip(1)]);
    block_until("two nodes join through the first", || all_see_alive(&nodes, &["n1", "n2"]));

    // The name moves to the second node and an unused address.
    name_server.set_records(&[ip(9), ip(2)]);
    nodes.push(join(3));
    block_until("a third node joins through the second", || {
        all_see_alive(&nodes, &["n1", "n2", "n3"])
    });

    // The name resolves only to an unused address while the fourth node starts, and later to the
    // third node.
    name_server.set_records(&[ip(9)]);
    nodes.push(join(4));
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(nodes[3].cluster.members().len(), 1);
    name_server.set_records(&[ip(3)]);
    block_until("a fourth node joins through the third", || {
        all_see_alive(&nodes, &["n1", "n2", "n3", "n4"])
    });
    block_until("every node has synced with a peer", || {
        nodes.iter().all(|node| node.cluster.has_peer_responded())
    });
}

/// Debian's `/etc/hosts` maps the host's own name to 127.0.1.1, and all nodes share one peer list.
#[test]
fn does_not_advertise_loopback_address_from_own_dns_name() {
    let name_server = NameServer::start();
    name_server.set_records(&[[127, 0, 1, 1].into()]);
    let any = Ipv4Addr::UNSPECIFIED;
    let port = free_port(any.into());
    let self_seed: Endpoint = format!("seed.test:{port}").parse().unwrap();
    let advertised_ip = |peers: &[Endpoint], resolver| {
        let mut plan = plan("n1", &format!("{any}:{port}"), peers);
        plan.insecure = true;
        start(plan, resolver).cluster.address().ip()
    };
    let external_ip = advertised_ip(&[], no_dns());
    if external_ip.is_loopback() {
        println!("skipped: this host has only loopback addresses");
        return;
    }
    let other_peer = format!("{external_ip}:9").parse().unwrap();
    for peers in [vec![self_seed.clone()], vec![self_seed, other_peer]] {
        let advertised = advertised_ip(&peers, Resolver::with_nameserver(name_server.address));
        assert_eq!(advertised, external_ip, "{peers:?}");
    }
}
