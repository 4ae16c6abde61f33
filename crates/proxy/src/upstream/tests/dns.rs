use std::net::{IpAddr, UdpSocket};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};

use super::*;

/// A name server for one name, with addresses that the test controls. Without addresses it returns
/// NXDOMAIN.
#[derive(Clone, Default)]
struct FakeNameServer {
    addresses: Arc<Mutex<Vec<IpAddr>>>,
    ttl: u32,
    /// Queries of this type fail.
    failing_type: Arc<Mutex<Option<RecordType>>>,
}

impl FakeNameServer {
    fn set(&self, addresses: &[&str]) {
        *self.addresses.lock() = addresses.iter().map(|text| text.parse().unwrap()).collect();
    }

    fn serve(&self) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let name_server = self.clone();
        std::thread::spawn(move || {
            let mut buf = [0; 1500];
            while let Ok((n, peer)) = socket.recv_from(&mut buf) {
                let request = Message::from_bytes(&buf[..n]).unwrap();
                let query = request.queries[0].clone();
                let mut response =
                    Message::new(request.metadata.id, MessageType::Response, OpCode::Query);
                response.metadata.recursion_available = true;
                let mut records = name_server.addresses.lock().clone();
                if records.is_empty() {
                    response.metadata.response_code = ResponseCode::NXDomain;
                }
                if *name_server.failing_type.lock() == Some(query.query_type()) {
                    response.metadata.response_code = ResponseCode::ServFail;
                    records.clear();
                }
                for data in records.into_iter().map(RData::from) {
                    if data.record_type() == query.query_type() {
                        response.add_answer(Record::from_rdata(
                            query.name().clone(),
                            name_server.ttl,
                            data,
                        ));
                    }
                }
                response.add_query(query);
                socket.send_to(&response.to_bytes().unwrap(), peer).unwrap();
            }
        });
        address
    }
}

/// Servers on two addresses and one port.
async fn two_servers_on_one_port() -> (Server, Server) {
    loop {
        let first = Server::start().await;
        let second_address = SocketAddr::from(([127, 0, 0, 2], first.address.port()));
        if let Ok(probe) = TcpListener::bind(second_address).await {
            drop(probe);
            return (first, Server::start_at(second_address).await);
        }
    }
}

fn plan_with_host_name(port: u16) -> PoolPlan {
    let name: Endpoint = format!("app.test:{port}").parse().unwrap();
    PoolPlan { backends: vec![backend(name)], ..checked_plan(&[]) }
}

fn addresses(pool: &Pool) -> Vec<SocketAddr> {
    pool.snapshot().backends.iter().filter_map(|b| b.address.as_ref()?.tcp()).collect()
}

#[tokio::test]
async fn pool_follows_dns_changes() {
    let (first, second) = two_servers_on_one_port().await;
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let verdicts = Arc::clone(&deps.verdicts);
    let pool = Pool::start(plan_with_host_name(first.address.port()), deps, None, 1);
    pool.first_checks().await;
    let held = pool.dial(client(), None).await.unwrap();
    assert_eq!(held.lease.address().tcp().unwrap(), first.address);

    name_server.set(&["127.0.0.1", "127.0.0.2"]);
    wait_until("the second address is used", || is_listed_and_up(&pool, second.address)).await;
    assert_eq!(
        dial_counts(&pool, 4).await,
        HashMap::from([(first.address, 2), (second.address, 2)])
    );

    name_server.set(&["127.0.0.2"]);
    wait_until("the first address is gone", || addresses(&pool) == [second.address]).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(second.address, 4)]));
    assert_eq!(verdicts.of(&"web".into(), first.address), None, "its verdict is forgotten");
    // The removed address drains: its connection stays open and still counts when it returns.
    name_server.set(&["127.0.0.1", "127.0.0.2"]);
    wait_until("the first address is back", || addresses(&pool).len() == 2).await;
    assert_eq!(backend_status(&pool, first.address).active, 1);
    drop(held);
    assert_eq!(backend_status(&pool, first.address).active, 0);
}

fn is_listed_and_up(pool: &Pool, address: SocketAddr) -> bool {
    addresses(pool).contains(&address) && backend_state(pool, address) == BackendState::Up
}

#[tokio::test]
async fn failed_lookup_keeps_previous_addresses() {
    let first = Server::start().await;
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let pool = Pool::start(plan_with_host_name(first.address.port()), deps, None, 1);
    pool.first_checks().await;
    name_server.set(&[]);
    let name = &pool.plan().backends[0].address;
    let failed = || pool.inner().state.lock().sources.lookup_error(name).is_some();
    wait_until("the resolution failed", failed).await;
    assert_eq!(dial_counts(&pool, 2).await, HashMap::from([(first.address, 2)]));
}

#[tokio::test]
async fn failing_address_triggers_a_lookup_ahead_of_the_ttl() {
    for has_checks in [false, true] {
        let (first, second) = two_servers_on_one_port().await;
        let name_server = FakeNameServer { ttl: 600, ..FakeNameServer::default() };
        name_server.set(&["127.0.0.1"]);
        let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
        let mut plan = plan_with_host_name(first.address.port());
        plan.check.kind = has_checks.then_some(CheckKind::Tcp);
        let pool = Pool::start(plan, deps, None, 1);
        wait_until("the name is resolved", || addresses(&pool) == [first.address]).await;
        name_server.set(&["127.0.0.2"]);
        first.stop().await;
        if !has_checks {
            pool.dial(client(), None).await.unwrap_err();
        }
        wait_until("the name has moved", || addresses(&pool) == [second.address]).await;
    }
}

#[tokio::test]
async fn denied_name_loses_its_addresses_unless_expiry_is_off() {
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let [expiring, keeping] = [Duration::from_millis(1), Duration::ZERO].map(|expiry| {
        let mut plan = PoolPlan { dns_expire_after: Some(expiry), ..plan_with_host_name(80) };
        plan.check.kind = None;
        Pool::start(plan, deps.clone(), None, 1)
    });
    let counts = || [&expiring, &keeping].map(|pool| addresses(pool).len());
    wait_until("the name is resolved", || counts() == [1, 1]).await;
    name_server.set(&[]);
    wait_until("the addresses expire", || counts() == [0, 1]).await;
    name_server.set(&["127.0.0.1"]);
    wait_until("the name is back", || counts() == [1, 1]).await;
}

#[tokio::test]
async fn failed_address_family_keeps_its_addresses() {
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1", "127.0.0.2", "::1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let mut plan = plan_with_host_name(80);
    // Nothing listens there.
    plan.check.kind = None;
    let pool = Pool::start(plan.clone(), deps.clone(), None, 1);
    let has_ips = |pool: &Pool, expected: &[&str]| {
        let actual: Vec<_> =
            addresses(pool).iter().map(|address| address.ip().to_string()).collect();
        actual == expected
    };
    wait_until("both families are there", || has_ips(&pool, &["127.0.0.1", "127.0.0.2", "::1"]))
        .await;

    *name_server.failing_type.lock() = Some(RecordType::A);
    name_server.set(&["127.0.0.1", "::1", "::2"]);
    let expected = ["127.0.0.1", "127.0.0.2", "::1", "::2"];
    wait_until("the IPv6 addresses are updated", || has_ips(&pool, &expected)).await;
    // The previous pool's addresses are kept too.
    let reloaded = Pool::start(plan, deps, Some(&pool), 1);
    name_server.set(&["127.0.0.1", "::1"]);
    wait_until("the addresses persist across a reload", || {
        has_ips(&reloaded, &["127.0.0.1", "127.0.0.2", "::1"])
    })
    .await;

    *name_server.failing_type.lock() = None;
    wait_until("the stale address is removed", || has_ips(&reloaded, &["127.0.0.1", "::1"])).await;
}

#[tokio::test]
async fn unresolved_name_does_not_block_startup_and_is_used_later() {
    let first = Server::start().await;
    let name_server = FakeNameServer::default();
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let pool = Pool::start(plan_with_host_name(first.address.port()), deps, None, 1);
    pool.first_checks().await;
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::NoBackend)));
    wait_until("the backend is down", || pool.snapshot().backends[0].state == BackendState::Down)
        .await;
    let status = pool.snapshot().backends.remove(0);
    assert_eq!((status.address, status.active), (None, 0));
    assert!(status.last_check.contains("app.test"), "{}", status.last_check);
    name_server.set(&["127.0.0.1"]);
    wait_until("it is used", || addresses(&pool) == [first.address]).await;
    pool.dial(client(), None).await.unwrap();
}

#[tokio::test]
async fn address_listed_by_ip_and_by_name_counts_once() {
    let first = Server::start().await;
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let mut plan = plan_with_host_name(first.address.port());
    plan.backends.push(backend(first.address));
    let pool = Pool::start(plan, deps, None, 1);
    pool.first_checks().await;
    assert_eq!(addresses(&pool), [first.address]);
}

/// A name server that never responds.
fn silent_name_server() -> (UdpSocket, Resolver) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let resolver = Resolver::with_nameserver(socket.local_addr().unwrap());
    (socket, resolver)
}

/// DNS never responds, so each pool's startup wait lasts until its deadline of 300 ms. Waiting
/// for four pools in turn must not take four times as long.
#[tokio::test]
async fn first_check_waits_of_several_pools_overlap() {
    let (_socket, resolver) = silent_name_server();
    let deps = PoolDeps { resolver, ..deps() };
    let mut plan = plan_with_host_name(80);
    plan.check.timeout = Duration::from_millis(200);
    let pools = [1, 2, 3, 4].map(|seed| Pool::start(plan.clone(), deps.clone(), None, seed));
    pools[3].first_checks().await;
    // The earlier pools' deadlines have passed, so their timers fire before any new timer.
    for pool in &pools[..3] {
        let wait = tokio::time::timeout(Duration::from_millis(10), pool.first_checks());
        wait.await.expect("the pool started another wait");
    }
}

#[tokio::test]
async fn lookup_failure_after_close_is_ignored() {
    let (_socket, resolver) = silent_name_server();
    let pool = Pool::start(plan_with_host_name(80), PoolDeps { resolver, ..deps() }, None, 1);
    pool.close();
    let source = Source::Lookup(pool.plan().backends[0].address.clone());
    assert!(!pool.inner().source_failed(source, "too late".to_owned()));
    assert_eq!(pool.snapshot().total, 0);
}

/// The host name's only address changes, as when a container restarts. A sticky client follows
/// it.
#[tokio::test]
async fn sticky_client_follows_host_name_to_new_address() {
    let name_server = FakeNameServer::default();
    name_server.set(&["127.0.0.1"]);
    let deps = PoolDeps { resolver: Resolver::with_nameserver(name_server.serve()), ..deps() };
    let mut plan = plan(&[dead_backend().1, dead_backend().1]);
    plan.backends.extend(plan_with_host_name(80).backends);
    let pool = Pool::start(plan, deps, None, 1);
    let [old, new] =
        ["127.0.0.1:80", "127.0.0.2:80"].map(|text| text.parse::<SocketAddr>().unwrap());
    wait_until("it has an address", || addresses(&pool).contains(&old)).await;
    let only_old = |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap() == old;
    let sticky = pool.try_lease(client(), Some(&only_old)).unwrap().sticky_backend();
    name_server.set(&["127.0.0.2"]);
    wait_until("it has moved", || addresses(&pool).contains(&new)).await;
    for _ in 0..3 {
        let params =
            SelectionParams { sticky: Some(&sticky), ..SelectionParams::for_client(client()) };
        let mut selection = pool.select(params, WaitContext::default()).unwrap();
        assert_eq!(selection.next().await.unwrap().address().tcp().unwrap(), new);
    }
}
