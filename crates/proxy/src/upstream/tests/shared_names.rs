//! Several pools of one node, whose names exchange addresses.

use std::net::{IpAddr, UdpSocket};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};

use super::*;

/// How the name server treats the queries for a name.
#[derive(Clone, Copy, Debug)]
enum Reply {
    /// The last octet of a loopback address, with a TTL of 600 s.
    Address(u8),
    Error(ResponseCode),
    Silence,
}

const SERVFAIL: Reply = Reply::Error(ResponseCode::ServFail);
/// A `dns_refresh` for the names whose changes a test waits for.
const FAST: Option<Duration> = Some(Duration::from_millis(20));

/// The name server and the shared lookups of a node.
struct Node {
    /// The reply for each name, and the number of its A queries.
    zone: Arc<Mutex<HashMap<String, (Reply, usize)>>>,
    names: BackendNames,
    carryover: SharedCarryover,
    deps: PoolDeps,
}

impl Node {
    fn new(replies: &[(&str, u8)]) -> Node {
        Node::with_socket(UdpSocket::bind("127.0.0.1:0").unwrap(), replies)
    }

    fn with_socket(socket: UdpSocket, replies: &[(&str, u8)]) -> Node {
        let resolver = Resolver::with_nameserver(socket.local_addr().unwrap());
        let node = Node {
            zone: Arc::default(),
            names: BackendNames::default(),
            carryover: SharedCarryover::default(),
            deps: PoolDeps { resolver, ..deps() },
        };
        replies.iter().for_each(|(name, octet)| node.set(name, Reply::Address(*octet)));
        let zone = Arc::clone(&node.zone);
        std::thread::spawn(move || {
            let mut buffer = [0; 1500];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
                let request = Message::from_vec(&buffer[..length]).unwrap();
                if let Some(response) = respond(&request, &mut zone.lock()) {
                    socket.send_to(&response.to_vec().unwrap(), peer).unwrap();
                }
            }
        });
        node
    }

    fn set(&self, name: &str, reply: Reply) {
        self.zone.lock().entry(format!("{name}.")).or_insert((reply, 0)).0 = reply;
    }

    fn query_count(&self, name: &str) -> usize {
        self.zone.lock()[&format!("{name}.")].1
    }

    fn start(&self, plan: PoolPlan, previous: Option<&Pool>) -> Arc<Pool> {
        let (carryover, names) = (Arc::clone(&self.carryover), self.names.clone());
        let deps = self.deps.clone();
        Pool::start_in_node(plan, carryover, Checker::default(), names, deps, previous, 1)
    }

    /// Starts a pool, and waits until it has an address.
    async fn start_resolved(&self, plan: PoolPlan) -> Arc<Pool> {
        let pool = self.start(plan, None);
        wait_until("the name is resolved", || !octets(&pool).is_empty()).await;
        pool
    }

    /// Waits for more queries than one lookup of `name` can send, so that a lookup has ended.
    async fn wait_for_lookup(&self, name: &str) {
        let count = self.query_count(name);
        wait_until("the name is looked up", || self.query_count(name) > count + 4).await;
    }
}

fn respond(request: &Message, zone: &mut HashMap<String, (Reply, usize)>) -> Option<Message> {
    let query = request.queries[0].clone();
    let (reply, count) = zone.get_mut(&query.name().to_ascii())?;
    let is_ipv4 = query.query_type() == RecordType::A;
    *count += usize::from(is_ipv4);
    let mut response = Message::new(request.metadata.id, MessageType::Response, OpCode::Query);
    response.metadata.recursion_available = true;
    match *reply {
        Reply::Address(octet) if is_ipv4 => {
            let data = RData::from(IpAddr::from([127, 0, 4, octet]));
            response.add_answer(Record::from_rdata(query.name().clone(), 600, data));
        }
        Reply::Address(_) => {}
        Reply::Error(code) => response.metadata.response_code = code,
        Reply::Silence => return None,
    }
    response.add_query(query);
    Some(response)
}

fn named_plan(name: &str, dns_refresh: Option<Duration>) -> PoolPlan {
    let backends = vec![backend(name.parse::<Endpoint>().unwrap())];
    PoolPlan { rule: name.into(), backends, dns_refresh, ..plan(&[]) }
}

/// The last octet of each address of `pool`.
fn octets(pool: &Pool) -> Vec<u8> {
    let addresses = pool.snapshot().backends.into_iter().filter_map(|entry| entry.address?.tcp());
    let octet = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => panic!("unexpected address {ip}"),
    };
    addresses.map(octet).collect()
}

#[tokio::test]
async fn names_without_a_dot_follow_a_swap_although_nothing_fails() {
    let node = Node::new(&[("shop", 1), ("office", 2)]);
    let shop = node.start_resolved(named_plan("shop:80", None)).await;
    let office = node.start_resolved(named_plan("office:80", None)).await;
    node.set("shop", Reply::Address(2));
    node.set("office", Reply::Address(1));
    wait_until("both have moved", || octets(&shop) == [2] && octets(&office) == [1]).await;
}

#[tokio::test]
async fn acquired_address_is_dropped_however_the_lookup_of_its_old_name_fails() {
    for failure in [Reply::Error(ResponseCode::NXDomain), SERVFAIL, Reply::Silence] {
        let node = Node::new(&[("shop.test", 1), ("office.test", 2)]);
        let shop = node.start_resolved(named_plan("shop.test:80", None)).await;
        let plan = PoolPlan { dns_expire_after: Some(Duration::ZERO), ..shop.plan().clone() };
        let keeping = node.start_resolved(plan).await;
        let _office = node.start_resolved(named_plan("office.test:81", FAST)).await;
        let lease = shop.try_lease(client(), None).unwrap();
        assert!(lease.backend().allows_reuse());

        let started_at = time::now();
        node.set("shop.test", failure);
        node.set("office.test", Reply::Address(1));
        wait_until("the address is dropped", || octets(&shop).is_empty()).await;
        assert!(!lease.backend().allows_reuse(), "idle connections are closed");
        assert_eq!(lease.cut_reason(|| started_at), None, "running requests finish");
        let failures = shop.dns_failures();
        assert!(failures[0].ends_with("127.0.4.1 now belongs to `office.test`"), "{failures:?}");
        wait_until("the other pool has the result", || keeping.has_failed_lookup()).await;
        assert_eq!(octets(&keeping), [1], "{failure:?}");
    }
}

#[tokio::test]
async fn only_a_name_without_a_dot_loses_its_address_before_its_lookup_ends() {
    for (name, is_lost_early) in [("shop", true), ("shop.test", false)] {
        let node = Node::new(&[(name, 1), ("office.test", 2)]);
        let _office = node.start_resolved(named_plan("office.test:80", FAST)).await;
        let shop = node.start_resolved(named_plan(&format!("{name}:80"), None)).await;
        node.set(name, Reply::Silence);
        node.set("office.test", Reply::Address(1));
        wait_until("the address is lost", || octets(&shop).is_empty() && shop.has_failed_lookup())
            .await;
        let failures = shop.dns_failures();
        assert_eq!(failures[0].contains("no response yet"), is_lost_early, "{failures:?}");
    }
}

#[tokio::test]
async fn names_that_share_an_address_keep_it_through_an_outage_and_a_reload() {
    let node = Node::new(&[("www.test", 1), ("api.test", 1)]);
    let www = node.start(named_plan("www.test:80", None), None);
    let api = node.start(named_plan("api.test:80", FAST), None);
    wait_until("both are resolved", || octets(&www) == [1] && octets(&api) == [1]).await;
    node.set("www.test", SERVFAIL);
    node.set("api.test", SERVFAIL);
    let www = node.start(www.plan().clone(), Some(&*www));
    wait_until("both fail", || www.has_failed_lookup() && api.has_failed_lookup()).await;
    assert_eq!([octets(&www), octets(&api)], [[1], [1]]);

    // A name that recovers first acquires nothing.
    node.set("api.test", Reply::Address(1));
    wait_until("one name recovers", || !api.has_failed_lookup()).await;
    let www = node.start(www.plan().clone(), Some(&*www));
    wait_until("the other still fails", || www.has_failed_lookup()).await;
    assert_eq!(octets(&www), [1]);
}

#[tokio::test]
async fn name_keeps_an_address_that_a_rotating_name_returns_to() {
    let node = Node::new(&[("www.test", 1), ("api.test", 1)]);
    let api = node.start_resolved(named_plan("api.test:80", FAST)).await;
    let www = node.start_resolved(named_plan("www.test:80", None)).await;
    node.set("www.test", SERVFAIL);
    for octet in [2, 1] {
        node.set("api.test", Reply::Address(octet));
        wait_until("the name rotates", || octets(&api) == [octet]).await;
    }
    let www = node.start(www.plan().clone(), Some(&*www));
    wait_until("the lookup fails", || www.has_failed_lookup()).await;
    assert_eq!(octets(&www), [1]);
}

#[tokio::test]
async fn address_from_another_process_is_lost_to_a_new_name() {
    let node = Node::new(&[("office.test", 1)]);
    node.set("shop.test", SERVFAIL);
    let saved = r#"{ "shop.test:80": { "addresses": ["127.0.4.1:80"] } }"#;
    node.carryover.lock().lookups = serde_json::from_str(saved).unwrap();
    let shop = node.start(named_plan("shop.test:80", None), None);
    wait_until("the lookup fails", || shop.has_failed_lookup()).await;
    assert_eq!(octets(&shop), [1]);
    let _office = node.start(named_plan("office.test:80", None), None);
    wait_until("the address is dropped", || octets(&shop).is_empty()).await;
}

#[tokio::test]
async fn rollback_during_an_outage_restores_a_shared_address() {
    let node = Node::new(&[("www.test", 1), ("api.test", 1)]);
    let _api = node.start_resolved(named_plan("api.test:80", None)).await;
    let earlier = Node::new(&[("www.test", 1)]);
    let removed = earlier.start_resolved(named_plan("www.test:80", None)).await;
    removed.export_lookups(&mut node.carryover.lock().lookups);
    node.set("www.test", SERVFAIL);
    let www = node.start(removed.plan().clone(), None);
    wait_until("the lookup fails", || www.has_failed_lookup()).await;
    assert_eq!(octets(&www), [1]);
}

#[tokio::test]
async fn pools_share_lookups_and_unchanged_results_publish_nothing() {
    let node = Node::new(&[("shop.test", 1), ("clock.test", 2)]);
    let start = |port| node.start(named_plan(&format!("shop.test:{port}"), None), None);
    let pools: Vec<_> = (1..=50).map(start).collect();
    wait_until("all are resolved", || pools.iter().all(|pool| octets(pool) == [1])).await;
    // A query is sent again if its response is late.
    assert!(node.query_count("shop.test") < 10, "{}", node.query_count("shop.test"));

    // The shortest `dns_refresh` applies, but only while its pool runs.
    let set = pools[0].view().load_full();
    let fast = node.start(named_plan("shop.test:80", FAST), None);
    node.wait_for_lookup("shop.test").await;
    assert!(Arc::ptr_eq(&set, &pools[0].view().load()));
    node.set("shop.test", Reply::Address(3));
    wait_until("all have moved", || pools.iter().all(|pool| octets(pool) == [3])).await;
    fast.close();
    let _clock = node.start(named_plan("clock.test:80", FAST), None);
    node.wait_for_lookup("clock.test").await;
    let count = node.query_count("shop.test");
    node.wait_for_lookup("clock.test").await;
    assert!(node.query_count("shop.test") <= count + 1);
}

/// A plan whose container addresses expire after `millis`.
fn expiring_plan(name: &str, millis: u64) -> PoolPlan {
    PoolPlan { dns_expire_after: Some(Duration::from_millis(millis)), ..named_plan(name, FAST) }
}

#[tokio::test]
async fn container_loses_its_address_however_its_lookups_fail() {
    let run = async |failure: Reply| {
        let node = Node::new(&[("shop", 1), ("shop.test", 2)]);
        let shop = node.start_resolved(named_plan("shop:80", None)).await;
        let keeping = node.start_resolved(expiring_plan("shop:80", 0)).await;
        let dotted = node.start_resolved(named_plan("shop.test:80", FAST)).await;
        let stopped_at = time::now();
        node.set("shop", failure);
        node.set("shop.test", failure);
        wait_until("the address expires", || octets(&shop).is_empty()).await;
        assert!(stopped_at.elapsed() > Duration::from_secs(2), "{failure:?}");
        assert!(shop.dns_failures()[0].contains("receives no traffic"), "{failure:?}");
        assert_eq!([octets(&keeping), octets(&dotted)], [[1], [2]], "{failure:?}");

        let shop = node.start(shop.plan().clone(), Some(&*shop));
        assert!(octets(&shop).is_empty(), "a reload does not restore the address");
        node.set("shop", Reply::Address(1));
        wait_until("the name is back", || octets(&shop) == [1]).await;
    };
    tokio::join!(run(Reply::Error(ResponseCode::NXDomain)), run(SERVFAIL), run(Reply::Silence));
}

/// Makes the kernel refuse all queries, without releasing the port to another test.
fn close_port(server: &UdpSocket) {
    server.connect(server.local_addr().unwrap()).unwrap();
}

#[tokio::test]
async fn container_keeps_its_address_only_while_docker_is_down_and_it_had_not_stopped() {
    let sockets = ["127.0.0.11:0", "127.0.0.1:0"].map(|address| UdpSocket::bind(address).unwrap());
    let start = |socket: &UdpSocket| {
        Node::with_socket(socket.try_clone().unwrap(), &[("shop", 1), ("stopped", 2)])
    };
    let [docker, other] = sockets.each_ref().map(start);
    let shop = docker.start_resolved(expiring_plan("shop:80", 700)).await;
    let stopped = docker.start_resolved(expiring_plan("stopped:80", 700)).await;
    let elsewhere = other.start_resolved(expiring_plan("shop:80", 1400)).await;
    docker.set("stopped", SERVFAIL);
    docker.wait_for_lookup("stopped").await;
    sockets.iter().for_each(close_port);
    wait_until("the others expire", || {
        octets(&stopped).is_empty() && octets(&elsewhere).is_empty()
    })
    .await;
    wait_until("the lookup fails", || shop.has_failed_lookup()).await;
    assert_eq!(octets(&shop), [1]);
    let shop = docker.start(shop.plan().clone(), Some(&*shop));
    wait_until("the lookup fails after a reload", || shop.has_failed_lookup()).await;
    assert_eq!(octets(&shop), [1]);
}

#[tokio::test]
async fn only_a_connection_from_before_the_last_successful_lookup_keeps_a_container() {
    let node = Node::new(&[("shop", 1)]);
    let shop = node.start_resolved(expiring_plan("shop:80", 1000)).await;
    let other = node.start_resolved(expiring_plan("shop:81", 1000)).await;
    let [lease, other_lease] = [&shop, &other].map(|pool| pool.try_lease(client(), None).unwrap());
    let old_connection = time::now();
    node.wait_for_lookup("shop").await;
    node.set("shop", SERVFAIL);
    // This connection precedes the first failure, but may lead to the next owner of the address.
    let new_connection = time::now();
    wait_until("the address without an old connection expires", || {
        lease.report_working_connection(old_connection, time::now());
        other_lease.report_working_connection(new_connection, time::now());
        octets(&other).is_empty() && new_connection.elapsed() > Duration::from_millis(1500)
    })
    .await;
    assert_eq!(octets(&shop), [1]);
    wait_until("the address expires without responses", || octets(&shop).is_empty()).await;
}

#[tokio::test]
async fn address_from_another_process_expires_only_if_it_is_a_container() {
    let node = Node::new(&[]);
    let saved = r#"{
        "shop:80": { "addresses": ["127.0.4.1:80"], "is_container": true },
        "service:80": { "addresses": ["127.0.4.3:80"], "is_container": false }
    }"#;
    node.carryover.lock().lookups = serde_json::from_str(saved).unwrap();
    let pools = [("service", 1), ("shop", 200)].map(|(name, millis)| {
        node.set(name, SERVFAIL);
        node.start(expiring_plan(&format!("{name}:80"), millis), None)
    });
    let counts = || pools.each_ref().map(|pool| octets(pool).len());
    assert_eq!(counts(), [1, 1]);
    wait_until("the container expires", || counts() == [1, 0]).await;
}

#[tokio::test]
async fn rollback_does_not_restore_an_outdated_container_address() {
    let earlier = Node::new(&[("shop", 1)]);
    let removed = earlier.start_resolved(named_plan("shop:80", None)).await;
    let node = Node::new(&[]);
    removed.export_lookups(&mut node.carryover.lock().lookups);
    let exported_at = time::now();
    wait_until("the export is old", || exported_at.elapsed() > Duration::from_millis(50)).await;
    assert!(octets(&node.start(expiring_plan("shop:80", 50), None)).is_empty());
    assert_eq!(octets(&node.start(expiring_plan("shop:80", 60_000), None)), [1]);
}
