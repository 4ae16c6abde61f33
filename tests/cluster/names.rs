//! DNS seeds, using a small name server whose records change while nodes join.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType, RrKey};
use hickory_server::Server;
use hickory_server::store::in_memory::InMemoryZoneHandler;
use hickory_server::zone_handler::{AxfrPolicy, Catalog, ZoneType};
use tidegate::base::Endpoint;
use tidegate::cluster::MemberState;
use tidegate::net::Resolver;
use tokio::runtime::Runtime;

use crate::loopback::{Node, eventually, no_dns, plan, start, states};
use crate::ports::{free_port, free_port_at};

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
    fn answer(&self, addresses: &[IpAddr]) {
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

fn all_see(nodes: &[Node], names: &[&str]) -> bool {
    let wanted: Vec<_> =
        names.iter().map(|name| ((*name).to_owned(), MemberState::Alive)).collect();
    nodes.iter().all(|node| {
        let mut alive = states(node);
        alive.retain(|(_, state)| *state == MemberState::Alive);
        alive == wanted
    })
}

#[test]
fn nodes_join_by_a_name_whose_answer_changes_meanwhile() {
    let names = NameServer::start();
    // A DNS seed has several addresses but only one port.
    let ip = |node: u8| IpAddr::from([127, 0, 0, 20 + node]);
    let port = free_port_at(&[1, 2, 3, 4].map(ip));
    let seed: Endpoint = format!("seed.test:{port}").parse().unwrap();
    let join = |node: u8| {
        let bind = SocketAddr::new(ip(node), port).to_string();
        let resolver = Resolver::with_nameserver(names.address);
        start(plan(&format!("n{node}"), &bind, std::slice::from_ref(&seed)), resolver)
    };

    // The name does not resolve yet, so each node starts alone.
    let mut nodes = vec![join(1), join(2)];
    std::thread::sleep(Duration::from_millis(300));
    assert!(nodes.iter().all(|node| node.cluster.members().len() == 1));
    assert!(nodes.iter().all(|node| !node.cluster.answered()));

    // The name now resolves to the first node.
    names.answer(&[ip(1)]);
    eventually("two by the first", || all_see(&nodes, &["n1", "n2"]));

    // The name moves to the second node and an unused address.
    names.answer(&[ip(9), ip(2)]);
    nodes.push(join(3));
    eventually("three by the second", || all_see(&nodes, &["n1", "n2", "n3"]));

    // The name resolves only to an unused address while the fourth node starts, and later to the
    // third node.
    names.answer(&[ip(9)]);
    nodes.push(join(4));
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(nodes[3].cluster.members().len(), 1);
    names.answer(&[ip(3)]);
    eventually("four by the third", || all_see(&nodes, &["n1", "n2", "n3", "n4"]));
    eventually("each has heard what peers know", || {
        nodes.iter().all(|node| node.cluster.answered())
    });
}

/// Debian's `/etc/hosts` maps the host's own name to 127.0.1.1, and all nodes share one peer list.
#[test]
fn a_node_that_finds_itself_by_name_on_the_loopback_tells_others_no_such_address() {
    let names = NameServer::start();
    names.answer(&[[127, 0, 1, 1].into()]);
    let any = Ipv4Addr::UNSPECIFIED;
    let port = free_port(any.into());
    let itself: Endpoint = format!("seed.test:{port}").parse().unwrap();
    let found = |peers: &[Endpoint], resolver| {
        let mut plan = plan("n1", &format!("{any}:{port}"), peers);
        plan.insecure = true;
        start(plan, resolver).cluster.address().ip()
    };
    let elsewhere = found(&[], no_dns());
    if elsewhere.is_loopback() {
        println!("skipped: this machine has no address beside the loopback");
        return;
    }
    let other = format!("{elsewhere}:9").parse().unwrap();
    for peers in [vec![itself.clone()], vec![itself, other]] {
        let told = found(&peers, Resolver::with_nameserver(names.address));
        assert_eq!(told, elsewhere, "{peers:?}");
    }
}
