use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{NS, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};

use super::families::Connectivity;
use super::*;

/// The mock server's reply to a query.
#[derive(Clone, Debug)]
enum Reply {
    Addresses(&'static [&'static str]),
    Code(ResponseCode),
    /// A referral to other servers.
    Referral,
    /// An empty NOERROR without the AA and RA flags.
    Lame,
    /// A NOERROR with these flags and only an authority record.
    Authority {
        aa: bool,
        ra: bool,
        data: Box<RData>,
    },
    Timeout,
    /// The first reply to a query with EDNS, and the second to any other.
    ByEdns(Box<[Reply; 2]>),
}

const SERVFAIL: Reply = Reply::Code(ResponseCode::ServFail);
const NO_DATA: Reply = Reply::Addresses(&[]);

/// A mock name server on loopback, over UDP and TCP. It returns NXDOMAIN for unknown names.
#[derive(Clone, Default)]
struct MockNameServer(Arc<Mutex<Zone>>);

#[derive(Default)]
struct Zone {
    replies: HashMap<(String, RecordType), Reply>,
    /// The queried names in order. Queries over TCP have the prefix `tcp `.
    queried: Vec<String>,
    ttl: u32,
    /// A UDP response with more addresses than this is truncated.
    max_udp_addresses: usize,
    /// TCP connections from an earlier epoch stay open but get no responses.
    epoch: u32,
}

impl MockNameServer {
    fn set_replies(&self, name: &str, v4: Reply, v6: Reply) {
        let mut zone = self.0.lock();
        zone.replies.insert((format!("{name}."), RecordType::A), v4);
        zone.replies.insert((format!("{name}."), RecordType::AAAA), v6);
    }

    fn take_queried_names(&self) -> Vec<String> {
        let mut queried = std::mem::take(&mut self.0.lock().queried);
        queried.dedup();
        queried
    }

    /// Records the query and builds the configured DNS response. `None` simulates a timeout.
    fn respond(&self, query_bytes: &[u8], tcp: bool) -> Option<Vec<u8>> {
        let query = Message::from_bytes(query_bytes).unwrap();
        let question = query.queries[0].clone();
        let mut zone = self.0.lock();
        let name = question.name().to_ascii();
        zone.queried.push(if tcp { format!("tcp {name}") } else { name.clone() });
        let mut response = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
        response.metadata.recursion_available = true;
        let no_such_name = Reply::Code(ResponseCode::NXDomain);
        let mut reply = zone.replies.get(&(name, question.query_type())).unwrap_or(&no_such_name);
        if let Reply::ByEdns(replies) = reply {
            reply = &replies[usize::from(query.edns.is_none())];
        }
        match reply {
            Reply::Addresses(addresses) if !tcp && addresses.len() > zone.max_udp_addresses => {
                response.metadata.truncation = true;
            }
            Reply::Addresses(addresses) => {
                for ip in *addresses {
                    let data = RData::from(ip.parse::<IpAddr>().unwrap());
                    response.add_answer(Record::from_rdata(
                        question.name().clone(),
                        zone.ttl,
                        data,
                    ));
                }
            }
            Reply::Code(code) => response.metadata.response_code = *code,
            Reply::Referral => {
                let other = RData::NS(NS(Name::from_ascii("ns.test.").unwrap()));
                response.add_authority(Record::from_rdata(question.name().clone(), 60, other));
            }
            Reply::Lame => response.metadata.recursion_available = false,
            Reply::Authority { aa, ra, data } => {
                response.metadata.authoritative = *aa;
                response.metadata.recursion_available = *ra;
                response.add_authority(Record::from_rdata(
                    question.name().base_name(),
                    60,
                    RData::clone(data),
                ));
            }
            Reply::Timeout | Reply::ByEdns(_) => return None,
        }
        response.add_query(question);
        Some(response.to_bytes().unwrap())
    }

    fn serve(&self, udp: UdpSocket, tcp: TcpListener) {
        let server = self.clone();
        std::thread::spawn(move || {
            let mut buf = [0; 1500];
            while let Ok((n, from)) = udp.recv_from(&mut buf) {
                if let Some(response) = server.respond(&buf[..n], false) {
                    // The client may have timed out and closed its socket.
                    let _ = udp.send_to(&response, from);
                }
            }
        });
        let server = self.clone();
        std::thread::spawn(move || {
            for client in tcp.incoming() {
                let server = server.clone();
                std::thread::spawn(move || server.serve_connection(client.unwrap()));
            }
        });
    }

    fn serve_connection(&self, mut client: TcpStream) {
        let epoch = self.0.lock().epoch;
        let mut length = [0; 2];
        while client.read_exact(&mut length).is_ok() {
            let mut query_bytes = vec![0; u16::from_be_bytes(length).into()];
            client.read_exact(&mut query_bytes).unwrap();
            if self.0.lock().epoch != epoch {
                continue;
            }
            let response = self.respond(&query_bytes, true).unwrap();
            let length = u16::try_from(response.len()).unwrap().to_be_bytes();
            client.write_all(&[&length, &response[..]].concat()).unwrap();
        }
    }
}

/// Starts name servers on 127.0.0.1, 127.0.0.2 and so on, all on the same port.
fn start_name_servers<const N: usize>() -> (u16, [MockNameServer; N]) {
    loop {
        let first = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = first.local_addr().unwrap().port();
        drop(first);
        let sockets: std::io::Result<Vec<_>> = (1..=N)
            .map(|host| {
                let address = format!("127.0.0.{host}:{port}");
                Ok((UdpSocket::bind(&address)?, TcpListener::bind(&address)?))
            })
            .collect();
        let Ok(mut sockets) = sockets else { continue };
        return (
            port,
            std::array::from_fn(|_| {
                let server = MockNameServer::default();
                (server.0.lock().ttl, server.0.lock().max_udp_addresses) = (120, 20);
                let (udp, tcp) = sockets.remove(0);
                server.serve(udp, tcp);
                server
            }),
        );
    }
}

/// A dual-stack resolver with temporary `resolv.conf` and `hosts` files.
struct Fixture {
    _dir: tempfile::TempDir,
    resolv_conf: PathBuf,
    hosts: PathBuf,
    resolver: Resolver,
}

impl Fixture {
    fn new(port: u16, resolv_conf: &str) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let (path, hosts) = (dir.path().join("resolv.conf"), dir.path().join("hosts"));
        fs::write(&path, resolv_conf).unwrap();
        let resolver = Resolver::from_files(path.clone(), hosts.clone(), String::new(), port);
        let resolver = Resolver { families: || HostConnectivity::ALL, ..resolver };
        Fixture { _dir: dir, resolv_conf: path, hosts, resolver }
    }

    async fn resolve(&self, name: &str) -> Result<Resolved, ResolveError> {
        self.resolver.resolve(&Host::Name(name.into())).await
    }

    async fn addresses(&self, name: &str) -> Vec<String> {
        let found = self.resolve(name).await.unwrap_or_else(|error| panic!("{error}"));
        found.addresses.iter().map(IpAddr::to_string).collect()
    }
}

#[tokio::test]
async fn ip_address_resolves_to_itself() {
    let ip: IpAddr = "10.1.2.3".parse().unwrap();
    let resolver = Fixture::new(1, "").resolver;
    assert_eq!(resolver.resolve(&Host::Ip(ip)).await.unwrap().addresses, [ip]);
}

#[tokio::test]
async fn hosts_file_works_without_a_name_server() {
    for resolv_conf in ["", "search lan\n"] {
        let fixture = Fixture::new(1, resolv_conf);
        let text = b"127.0.0.1 localhost # B\xfcro\n10.0.0.2 App.lan app # b.lan\n::1 app\n";
        fs::write(&fixture.hosts, text).unwrap();
        assert_eq!(fixture.addresses("APP").await, ["10.0.0.2", "::1"]);
        let commented = fixture.resolve("b.lan").await;
        assert!(matches!(commented, Err(ResolveError::NoServer(_))), "{commented:?}");
    }
}

#[tokio::test]
async fn file_changes_take_effect() {
    let (port, [first, second]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\n");
    first.set_replies("app.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    second.set_replies("app.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.1"]);
    fs::write(&fixture.resolv_conf, "nameserver 127.0.0.2\n").unwrap();
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.2"]);
    for ip in ["10.0.0.3", "10.0.0.4"] {
        fs::write(&fixture.hosts, format!("{ip} app.test")).unwrap();
        assert_eq!(fixture.addresses("app.test").await, [ip]);
    }
}

#[tokio::test]
async fn both_families_are_returned_sorted_and_cached() {
    let (port, [server]) = start_name_servers();
    server.set_replies(
        "app.test",
        Reply::Addresses(&["10.0.0.9", "10.0.0.1"]),
        Reply::Addresses(&["fd00::1"]),
    );
    let fixture = Fixture::new(port, "nameserver 127.0.0.1");
    let found = fixture.resolve("app.test").await.unwrap();
    let expected = ["10.0.0.1", "10.0.0.9", "fd00::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
    assert_eq!((found.addresses, found.unanswered), (expected.to_vec(), None));
    server.take_queried_names();
    let valid_for = fixture.resolve("app.test").await.unwrap().valid_for;
    assert!(server.take_queried_names().is_empty(), "the response must be cached");
    assert!((40..=60).contains(&valid_for.as_secs()), "a TTL of 120 s is capped: {valid_for:?}");
}

#[tokio::test]
async fn lookup_can_bypass_the_cache() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nsearch test");
    server.set_replies("app.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    assert_eq!(fixture.addresses("app").await, ["10.0.0.1"]);
    server.set_replies("app.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    assert_eq!(fixture.addresses("app").await, ["10.0.0.1"]);
    let fresh = fixture.resolver.lookup(&Host::Name("app".into()), CacheUse::Bypass).await;
    assert_eq!(fresh.unwrap().addresses, [IpAddr::from([10, 0, 0, 2])]);
}

#[tokio::test]
async fn nxdomain_from_a_fallback_server_is_not_a_denial() {
    let (port, [first, _public]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nnameserver 127.0.0.2");
    first.set_replies("app.test", SERVFAIL, SERVFAIL);
    for (name, is_denied) in [("app.test", false), ("none.test", true)] {
        let result = fixture.resolver.lookup(&Host::Name(name.into()), CacheUse::Allow).await;
        assert_eq!(result.unwrap_err().is_denied, is_denied, "{name}");
    }
}

#[tokio::test]
async fn zero_ttl_is_raised_to_the_minimum() {
    let (port, [server]) = start_name_servers();
    server.0.lock().ttl = 0;
    server.set_replies("app.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    let fixture = Fixture::new(port, "nameserver 127.0.0.1");
    assert_eq!(fixture.resolve("app.test").await.unwrap().valid_for, MIN_TTL);
}

#[tokio::test]
async fn nxdomain_is_distinguished_from_a_timeout() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\noptions timeout:1 attempts:1");
    let unknown = fixture.resolve("none.test").await;
    assert!(matches!(unknown, Err(ResolveError::NoAddress(_))), "{unknown:?}");
    server.set_replies("app.test", Reply::Timeout, Reply::Timeout);
    let unanswered = fixture.resolve("app.test").await;
    assert!(matches!(unanswered, Err(ResolveError::Failed { .. })), "{unanswered:?}");
}

/// With split DNS, as in Kubernetes, the second server is public and returns different addresses.
/// If the servers were raced, it would sometimes win.
#[tokio::test]
async fn second_server_is_queried_only_if_the_first_fails() {
    let (port, [first, second]) = start_name_servers();
    let resolv_conf = "nameserver 127.0.0.1\nnameserver 127.0.0.2\noptions timeout:1";
    let fixture = Fixture::new(port, resolv_conf);
    first.set_replies("app.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    second.set_replies("app.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    second.set_replies("inner.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.1"]);
    let denied = fixture.resolve("inner.test").await;
    assert!(matches!(denied, Err(ResolveError::NoAddress(_))), "{denied:?}");
    assert!(second.take_queried_names().is_empty());

    let refused = Reply::Code(ResponseCode::Refused);
    for (name, reply) in [
        ("servfail.test", SERVFAIL),
        ("refused.test", refused),
        ("referral.test", Reply::Referral),
        ("silence.test", Reply::Timeout),
    ] {
        first.set_replies(name, reply.clone(), reply);
        second.set_replies(name, Reply::Addresses(&["10.0.0.2"]), Reply::Addresses(&["fd00::2"]));
        assert_eq!(fixture.addresses(name).await, ["10.0.0.2", "fd00::2"], "{name}");
        assert_eq!(
            first.take_queried_names().last().unwrap(),
            &format!("{name}."),
            "the first server must still be queried"
        );
    }
}

/// The first server fails the A query, and the second returns NXDOMAIN for it. The AAAA record
/// shows that the name exists, so the IPv4 lookup counts as failed, not as empty.
#[tokio::test]
async fn fallback_nxdomain_marks_the_family_as_unanswered() {
    let (port, [first, _public]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nnameserver 127.0.0.2");
    first.set_replies("app.test", SERVFAIL, Reply::Addresses(&["fd00::1"]));
    assert_eq!(fixture.resolve("app.test").await.unwrap().unanswered, Some(Family::V4));
}

#[tokio::test]
async fn closed_port_fails_over_immediately() {
    let (port, [server]) = start_name_servers();
    server.set_replies("app.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    let resolv_conf = "nameserver 127.0.0.9\nnameserver 127.0.0.1\noptions timeout:30";
    let fixture = Fixture::new(port, resolv_conf);
    let found = tokio::time::timeout(Duration::from_secs(10), fixture.addresses("app.test")).await;
    assert_eq!(found.unwrap(), ["10.0.0.1"]);
}

#[tokio::test]
async fn queries_use_edns_unless_the_server_rejects_it() {
    let (port, [server]) = start_name_servers();
    let all = Reply::Addresses(&["10.0.0.1", "10.0.0.2"]);
    let consul = [all.clone(), Reply::Addresses(&["10.0.0.1"])];
    server.set_replies("consul.test", Reply::ByEdns(consul.into()), NO_DATA);
    let old = [Reply::Code(ResponseCode::FormErr), all];
    server.set_replies("old.test", Reply::ByEdns(old.into()), NO_DATA);
    let fixture = Fixture::new(port, "nameserver 127.0.0.1");
    for name in ["consul.test", "old.test"] {
        assert_eq!(fixture.addresses(name).await, ["10.0.0.1", "10.0.0.2"], "{name}");
    }
}

#[tokio::test]
async fn truncated_response_is_retried_over_tcp() {
    let (port, [server]) = start_name_servers();
    server.0.lock().max_udp_addresses = 1;
    server.set_replies("app.test", Reply::Addresses(&["10.0.0.1", "10.0.0.2"]), NO_DATA);
    let fixture = Fixture::new(port, "nameserver 127.0.0.1");
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.1", "10.0.0.2"]);
    assert!(server.take_queried_names().contains(&"tcp app.test.".to_owned()));
}

#[tokio::test]
async fn failure_of_one_family_is_distinguished_from_no_records() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\noptions timeout:1 attempts:1");
    for (name, v4, v6, unanswered) in [
        ("a.test", SERVFAIL, Reply::Addresses(&["fd00::1"]), Some(Family::V4)),
        ("b.test", Reply::Addresses(&["10.0.0.1"]), Reply::Timeout, Some(Family::V6)),
        ("c.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA, None),
        // Some IPv4-only servers return NXDOMAIN for AAAA queries (RFC 4074).
        ("d.test", Reply::Addresses(&["10.0.0.1"]), Reply::Code(ResponseCode::NXDomain), None),
    ] {
        server.set_replies(name, v4, v6);
        assert_eq!(fixture.resolve(name).await.unwrap().unanswered, unanswered, "{name}");
    }
    server.set_replies("e.test", SERVFAIL, NO_DATA);
    let unknown = fixture.resolve("e.test").await;
    assert!(matches!(unknown, Err(ResolveError::Failed { .. })), "{unknown:?}");
}

#[tokio::test]
async fn first_search_domain_with_any_address_wins() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nsearch a.test b.test c.test");
    // Some providers' signed zones return NODATA for names that do not exist.
    server.set_replies("app.a.test", NO_DATA, NO_DATA);
    server.set_replies("app.b.test", NO_DATA, Reply::Addresses(&["fd00::1"]));
    server.set_replies(
        "app.c.test",
        Reply::Addresses(&["10.0.0.3"]),
        Reply::Addresses(&["fd00::3"]),
    );
    assert_eq!(fixture.addresses("app").await, ["fd00::1"]);
    assert_eq!(server.take_queried_names().last().unwrap(), "app.b.test.");
}

#[tokio::test]
async fn search_continues_after_the_same_failures_as_in_glibc() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nsearch a.test b.test");
    let refused = || Reply::Code(ResponseCode::Refused);
    for (name, failing, reply, existing, is_found) in [
        ("one.eu", "one.eu", refused(), "one.eu.b.test", true),
        ("two", "two.a.test", SERVFAIL, "two.b.test", true),
        ("three", "three.a.test", refused(), "three.b.test", false),
        ("four", "four.a.test", refused(), "four", true),
        ("five", "five.a.test", SERVFAIL, "other", false),
    ] {
        server.set_replies(failing, reply.clone(), reply);
        server.set_replies(existing, Reply::Addresses(&["10.0.0.2"]), NO_DATA);
        let result = fixture.resolve(name).await;
        assert_eq!(result.is_ok(), is_found, "{name}: {result:?}");
        assert!(matches!(result, Ok(_) | Err(ResolveError::Failed { .. })), "{name}: {result:?}");
    }
}

#[tokio::test]
async fn unreachable_addresses_are_filtered() {
    let (port, [server]) = start_name_servers();
    let mut fixture = Fixture::new(port, "nameserver 127.0.0.1\nsearch a.test b.test");
    fixture.resolver.families =
        || HostConnectivity { v4: Connectivity::Routable, v6: Connectivity::LoopbackOnly };
    server.set_replies("app.a.test", NO_DATA, Reply::Addresses(&["fd00::1"]));
    server.set_replies(
        "app.b.test",
        Reply::Addresses(&["10.0.0.2"]),
        Reply::Addresses(&["fd00::2"]),
    );
    assert_eq!(fixture.addresses("app").await, ["10.0.0.2"]);
    server.set_replies("far", NO_DATA, Reply::Addresses(&["fd00::1"]));
    let error = fixture.resolve("far").await.unwrap_err().to_string();
    assert!(error.contains("that this host lacks"), "{error}");
    fs::write(&fixture.hosts, "fd00::3 db\n10.0.0.3 db\n").unwrap();
    assert_eq!(fixture.addresses("db").await, ["10.0.0.3"]);
}

#[tokio::test]
async fn environment_overrides_resolv_conf() {
    let (port, [server]) = start_name_servers();
    server.set_replies("app.b.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nsearch a.test");
    let environment = "\nsearch b.test".to_owned();
    let (path, hosts) = (fixture.resolv_conf.clone(), fixture.hosts.clone());
    let resolver = Resolver::from_files(path, hosts, environment, port);
    let fixture = Fixture { resolver, ..fixture };
    assert_eq!(fixture.addresses("app").await, ["10.0.0.2"]);
}

#[tokio::test]
async fn srv_denial_is_distinguished_from_an_outage() {
    use ResponseCode::{NXDomain, NoError, Refused, ServFail};
    let (port, [server, _public]) = start_name_servers();
    let (bare, full) = ("_web._tcp.", "_web._tcp.a.test.");
    for (fallback, codes, owner, is_denied) in [
        ("", [NXDomain, NoError], None, true),
        ("", [Refused, NXDomain], None, true),
        ("", [ServFail, NXDomain], None, false),
        ("", [ServFail, NXDomain], Some(full), true),
        ("", [NXDomain, Refused], Some(full), false),
        ("nameserver 127.0.0.2", [ServFail, ServFail], Some(full), false),
    ] {
        for (name, code) in [bare, full].into_iter().zip(codes) {
            server.0.lock().replies.insert((name.to_owned(), RecordType::SRV), Reply::Code(code));
        }
        let text = format!("options timeout:30\nsearch a.test\nnameserver 127.0.0.1\n{fallback}");
        let fixture = Fixture::new(port, &text);
        let error = fixture.resolver.resolve_srv("_web._tcp", owner).await.unwrap_err();
        assert_eq!(error.is_denied, is_denied, "{codes:?} {owner:?}");
    }
}

#[tokio::test]
async fn refusal_of_any_possible_srv_owner_is_an_outage() {
    for refused in ["_web._tcp.app.", "_web._tcp.app.a.test."] {
        let (port, [server]) = start_name_servers();
        let reply = Reply::Code(ResponseCode::Refused);
        server.0.lock().replies.insert((refused.to_owned(), RecordType::SRV), reply);
        let fixture = Fixture::new(port, "search a.test\nnameserver 127.0.0.1");
        let error = fixture.resolver.resolve_srv("_web._tcp.app", None).await.unwrap_err();
        assert!(!error.is_denied, "{refused}");
    }
}

#[tokio::test]
async fn lame_name_server_is_skipped() {
    let (port, [first, second]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\nnameserver 127.0.0.2");
    let name = "_web._tcp.test.";
    first.0.lock().replies.insert((name.to_owned(), RecordType::SRV), Reply::Lame);
    assert!(!fixture.resolver.resolve_srv(name, Some(name)).await.unwrap_err().is_denied);
    assert_eq!(second.take_queried_names(), [format!("tcp {name}")]);

    first.set_replies("app.test", Reply::Lame, Reply::Lame);
    second.set_replies("app.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.2"]);
}

#[tokio::test]
async fn lame_name_server_is_skipped_over_tcp() {
    let (port, [first, second]) = start_name_servers();
    let resolv_conf = "options use-vc no-aaaa\nnameserver 127.0.0.1\nnameserver 127.0.0.2";
    let fixture = Fixture::new(port, resolv_conf);
    first.set_replies("app.test", Reply::Lame, Reply::Lame);
    second.set_replies("app.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.2"]);
    assert_eq!(first.take_queried_names(), ["tcp app.test."]);
}

#[tokio::test]
async fn one_timeout_replaces_all_tcp_connections() {
    let (port, [server]) = start_name_servers();
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\noptions use-vc timeout:2 attempts:3");
    for name in ["a.test", "b.test", "c.test", "d.test", "app.test"] {
        server.set_replies(name, Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    }
    // Concurrent queries open eight connections, more than the attempts of one lookup can use up.
    tokio::join!(
        fixture.addresses("a.test"),
        fixture.addresses("b.test"),
        fixture.addresses("c.test"),
        fixture.addresses("d.test")
    );
    server.0.lock().epoch += 1;
    assert_eq!(fixture.addresses("app.test").await, ["10.0.0.1"]);
}

/// A denial continues with the next search domain, and a lame response with the next server.
#[tokio::test]
async fn flags_distinguish_a_denial_from_a_lame_response() {
    let ns = RData::NS(NS(Name::from_ascii("ns.test.").unwrap()));
    let soa = RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 1));
    let (port, [first, second]) = start_name_servers();
    let (next_domain, next_server) = ("10.0.0.1", "10.0.0.2");
    first.set_replies("app.b.test", Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    second.set_replies("app.a.test", Reply::Addresses(&["10.0.0.2"]), NO_DATA);
    let resolv_conf = "nameserver 127.0.0.1\nnameserver 127.0.0.2\nsearch a.test b.test";
    for (aa, ra, data, expected) in [
        (false, false, &soa, next_server),
        (false, true, &soa, next_domain),
        (true, false, &soa, next_domain),
        (false, false, &ns, next_server),
        (false, true, &ns, next_server),
        (true, false, &ns, next_domain),
        (true, true, &ns, next_domain),
    ] {
        let reply = Reply::Authority { aa, ra, data: Box::new(data.clone()) };
        first.set_replies("app.a.test", reply.clone(), reply.clone());
        for options in ["", "options use-vc"] {
            let fixture = Fixture::new(port, &format!("{resolv_conf}\n{options}"));
            assert_eq!(fixture.addresses("app").await, [expected], "{reply:?} {options}");
        }
        let name = "_web._tcp.test.";
        first.0.lock().replies.insert((name.to_owned(), RecordType::SRV), reply.clone());
        let fixture = Fixture::new(port, resolv_conf);
        let error = fixture.resolver.resolve_srv(name, Some(name)).await.unwrap_err();
        assert_eq!(error.is_denied, expected == next_domain, "{reply:?}");
    }
}

#[tokio::test]
async fn only_a_bare_label_from_dns_is_a_container_name() {
    let (port, [server]) = start_name_servers();
    for name in ["shop", "shop.test", "api.default.svc", "web.dns.podman"] {
        server.set_replies(name, Reply::Addresses(&["10.0.0.1"]), NO_DATA);
    }
    let (docker, kubernetes) =
        ("search default.svc\noptions ndots:0", "search default.svc\noptions ndots:5");
    for (options, name, is_container) in [
        (docker, "shop", true),
        (docker, "shop.test", false),
        (docker, "api", false),
        (docker, "pinned", false),
        (kubernetes, "api", false),
        (kubernetes, "shop", true),
        ("search dns.podman", "web", true),
    ] {
        let fixture = Fixture::new(port, &format!("nameserver 127.0.0.1\n{options}\n"));
        fs::write(&fixture.hosts, "10.0.0.2 pinned\n").unwrap();
        let resolved = fixture.resolve(name).await.unwrap();
        assert_eq!(resolved.is_container, is_container, "{options}: {name}");
    }
}

#[tokio::test]
async fn container_name_resolves_before_its_expiry_if_one_family_gets_no_response() {
    let (port, [server]) = start_name_servers();
    server.set_replies("four", Reply::Addresses(&["10.0.0.1"]), Reply::Timeout);
    server.set_replies("six", Reply::Timeout, Reply::Addresses(&["fd00::1"]));
    let fixture = Fixture::new(port, "nameserver 127.0.0.1\n");
    for (name, silent) in [("four", Family::V6), ("six", Family::V4)] {
        let lookup = tokio::time::timeout(Duration::from_secs(3), fixture.resolve(name));
        let resolved = lookup.await.expect(name).unwrap();
        assert_eq!((resolved.addresses.len(), resolved.unanswered), (1, Some(silent)), "{name}");
    }
}
