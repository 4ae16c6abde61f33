use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::NS;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};

use super::families::Reach;
use super::*;

/// What a name server says to a question.
#[derive(Clone, Debug)]
enum Reply {
    Has(&'static [&'static str]),
    Code(ResponseCode),
    /// Points to other servers.
    Referral,
    Silence,
}

const SERVFAIL: Reply = Reply::Code(ResponseCode::ServFail);
const NO_DATA: Reply = Reply::Has(&[]);

/// A name server on loopback, over UDP and TCP. What it was not told of does not exist.
#[derive(Clone, Default)]
struct NameServer(Arc<Mutex<Zone>>);

#[derive(Default)]
struct Zone {
    replies: HashMap<(String, RecordType), Reply>,
    /// Names in the order of questions, with those over TCP as `tcp …`.
    asked: Vec<String>,
    ttl: u32,
    /// More than so many addresses do not fit into a datagram.
    room: usize,
}

impl NameServer {
    fn set(&self, name: &str, v4: Reply, v6: Reply) {
        let mut zone = self.0.lock();
        zone.replies.insert((format!("{name}."), RecordType::A), v4);
        zone.replies.insert((format!("{name}."), RecordType::AAAA), v6);
    }

    fn asked(&self) -> Vec<String> {
        let mut asked = std::mem::take(&mut self.0.lock().asked);
        asked.dedup();
        asked
    }

    fn answer(&self, question: &[u8], tcp: bool) -> Option<Vec<u8>> {
        let query = Message::from_bytes(question).unwrap();
        let question = query.queries[0].clone();
        let mut zone = self.0.lock();
        let name = question.name().to_ascii();
        zone.asked.push(if tcp { format!("tcp {name}") } else { name.clone() });
        let mut answer = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
        answer.metadata.recursion_available = true;
        let no_such_name = Reply::Code(ResponseCode::NXDomain);
        match zone.replies.get(&(name, question.query_type())).unwrap_or(&no_such_name) {
            Reply::Has(addresses) if !tcp && addresses.len() > zone.room => {
                answer.metadata.truncation = true;
            }
            Reply::Has(addresses) => {
                for ip in *addresses {
                    let data = RData::from(ip.parse::<IpAddr>().unwrap());
                    answer.add_answer(Record::from_rdata(question.name().clone(), zone.ttl, data));
                }
            }
            Reply::Code(code) => answer.metadata.response_code = *code,
            Reply::Referral => {
                let other = RData::NS(NS(Name::from_ascii("ns.test.").unwrap()));
                answer.add_authority(Record::from_rdata(question.name().clone(), 60, other));
            }
            Reply::Silence => return None,
        }
        answer.add_query(question);
        Some(answer.to_bytes().unwrap())
    }

    fn serve(&self, udp: UdpSocket, tcp: TcpListener) {
        let server = self.clone();
        std::thread::spawn(move || {
            let mut buf = [0; 1500];
            while let Ok((n, from)) = udp.recv_from(&mut buf) {
                if let Some(answer) = server.answer(&buf[..n], false) {
                    // An asker that has given up is gone.
                    let _ = udp.send_to(&answer, from);
                }
            }
        });
        let server = self.clone();
        std::thread::spawn(move || {
            for client in tcp.incoming() {
                let mut client = client.unwrap();
                let mut length = [0; 2];
                while client.read_exact(&mut length).is_ok() {
                    let mut question = vec![0; u16::from_be_bytes(length).into()];
                    client.read_exact(&mut question).unwrap();
                    let answer = server.answer(&question, true).unwrap();
                    let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
                    client.write_all(&[&length, &answer[..]].concat()).unwrap();
                }
            }
        });
    }
}

/// Name servers on 127.0.0.1, 127.0.0.2 and so on, and one port.
fn name_servers<const N: usize>() -> (u16, [NameServer; N]) {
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
                let server = NameServer::default();
                (server.0.lock().ttl, server.0.lock().room) = (120, 20);
                let (udp, tcp) = sockets.remove(0);
                server.serve(udp, tcp);
                server
            }),
        );
    }
}

/// `resolv.conf` and `hosts` of a machine with both families.
struct Machine {
    _dir: tempfile::TempDir,
    resolv_conf: PathBuf,
    hosts: PathBuf,
    resolver: Resolver,
}

impl Machine {
    fn new(port: u16, resolv_conf: &str) -> Machine {
        let dir = tempfile::tempdir().unwrap();
        let (path, hosts) = (dir.path().join("resolv.conf"), dir.path().join("hosts"));
        fs::write(&path, resolv_conf).unwrap();
        let resolver = Resolver::from_files(path.clone(), hosts.clone(), String::new(), port);
        let resolver = Resolver { families: || Families::ALL, ..resolver };
        Machine { _dir: dir, resolv_conf: path, hosts, resolver }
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
async fn an_address_is_its_own_answer() {
    let ip: IpAddr = "10.1.2.3".parse().unwrap();
    let resolver = Machine::new(1, "").resolver;
    assert_eq!(resolver.resolve(&Host::Ip(ip)).await.unwrap().addresses, [ip]);
}

#[tokio::test]
async fn without_a_name_server_the_hosts_file_still_answers() {
    for resolv_conf in ["", "search lan\n"] {
        let machine = Machine::new(1, resolv_conf);
        let text = b"127.0.0.1 localhost # B\xfcro\n10.0.0.2 App.lan app # b.lan\n::1 app\n";
        fs::write(&machine.hosts, text).unwrap();
        assert_eq!(machine.addresses("APP").await, ["10.0.0.2", "::1"]);
        let commented = machine.resolve("b.lan").await;
        assert!(matches!(commented, Err(ResolveError::NoServer(_))), "{commented:?}");
    }
}

#[tokio::test]
async fn changed_files_are_seen() {
    let (port, [one, two]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\n");
    one.set("app.test", Reply::Has(&["10.0.0.1"]), NO_DATA);
    two.set("app.test", Reply::Has(&["10.0.0.2"]), NO_DATA);
    assert_eq!(machine.addresses("app.test").await, ["10.0.0.1"]);
    fs::write(&machine.resolv_conf, "nameserver 127.0.0.2\n").unwrap();
    assert_eq!(machine.addresses("app.test").await, ["10.0.0.2"]);
    for ip in ["10.0.0.3", "10.0.0.4"] {
        fs::write(&machine.hosts, format!("{ip} app.test")).unwrap();
        assert_eq!(machine.addresses("app.test").await, [ip]);
    }
}

#[tokio::test]
async fn both_families_are_asked_for_and_come_sorted_with_their_ttl() {
    let (port, [server]) = name_servers();
    server.set("app.test", Reply::Has(&["10.0.0.9", "10.0.0.1"]), Reply::Has(&["fd00::1"]));
    let machine = Machine::new(port, "nameserver 127.0.0.1");
    let found = machine.resolve("app.test").await.unwrap();
    let wanted = ["10.0.0.1", "10.0.0.9", "fd00::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
    assert_eq!((found.addresses, found.unanswered), (wanted.to_vec(), None));
    assert!(found.valid_for > Duration::from_secs(100), "{:?}", found.valid_for);
    assert!(found.valid_for <= Duration::from_secs(120), "{:?}", found.valid_for);
    server.asked();
    machine.resolve("app.test").await.unwrap();
    assert!(server.asked().is_empty(), "an answer is kept for as long as it is valid");
}

#[tokio::test]
async fn a_ttl_of_zero_causes_no_busy_loop() {
    let (port, [server]) = name_servers();
    server.0.lock().ttl = 0;
    server.set("app.test", Reply::Has(&["10.0.0.1"]), NO_DATA);
    let machine = Machine::new(port, "nameserver 127.0.0.1");
    assert_eq!(machine.resolve("app.test").await.unwrap().valid_for, LEAST_VALID);
}

#[tokio::test]
async fn a_name_that_does_not_exist_is_told_from_servers_that_do_not_answer() {
    let (port, [server]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\noptions timeout:1 attempts:1");
    let unknown = machine.resolve("none.test").await;
    assert!(matches!(unknown, Err(ResolveError::NoAddress(_))), "{unknown:?}");
    server.set("app.test", Reply::Silence, Reply::Silence);
    let unanswered = machine.resolve("app.test").await;
    assert!(matches!(unanswered, Err(ResolveError::Failed { .. })), "{unanswered:?}");
}

/// The second server is a public one that knows other addresses, as with split DNS and as in
/// Kubernetes: raced, it would win now and then.
#[tokio::test]
async fn the_second_server_is_asked_only_when_the_first_has_no_answer() {
    let (port, [first, second]) = name_servers();
    let resolv_conf = "nameserver 127.0.0.1\nnameserver 127.0.0.2\noptions timeout:1";
    let machine = Machine::new(port, resolv_conf);
    first.set("app.test", Reply::Has(&["10.0.0.1"]), NO_DATA);
    second.set("app.test", Reply::Has(&["10.0.0.2"]), NO_DATA);
    second.set("inner.test", Reply::Has(&["10.0.0.2"]), NO_DATA);
    assert_eq!(machine.addresses("app.test").await, ["10.0.0.1"]);
    let denied = machine.resolve("inner.test").await;
    assert!(matches!(denied, Err(ResolveError::NoAddress(_))), "{denied:?}");
    assert!(second.asked().is_empty());

    let refused = Reply::Code(ResponseCode::Refused);
    for (name, reply) in [
        ("servfail.test", SERVFAIL),
        ("refused.test", refused),
        ("referral.test", Reply::Referral),
        ("silence.test", Reply::Silence),
    ] {
        first.set(name, reply.clone(), reply);
        second.set(name, Reply::Has(&["10.0.0.2"]), Reply::Has(&["fd00::2"]));
        assert_eq!(machine.addresses(name).await, ["10.0.0.2", "fd00::2"], "{name}");
        assert_eq!(first.asked().last().unwrap(), &format!("{name}."), "the first is still first");
    }
}

#[tokio::test]
async fn the_second_server_takes_no_address_away_when_the_first_fails_for_one_family() {
    let (port, [first, _public]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\nnameserver 127.0.0.2");
    first.set("app.test", SERVFAIL, Reply::Has(&["fd00::1"]));
    assert_eq!(machine.resolve("app.test").await.unwrap().unanswered, Some(Family::V4));
}

#[tokio::test]
async fn a_server_that_is_not_there_costs_no_wait() {
    let (port, [server]) = name_servers();
    server.set("app.test", Reply::Has(&["10.0.0.1"]), NO_DATA);
    let resolv_conf = "nameserver 127.0.0.9\nnameserver 127.0.0.1\noptions timeout:30";
    let found = Machine::new(port, resolv_conf);
    let found = tokio::time::timeout(Duration::from_secs(10), found.addresses("app.test")).await;
    assert_eq!(found.unwrap(), ["10.0.0.1"]);
}

#[tokio::test]
async fn an_answer_too_long_for_a_datagram_comes_over_tcp() {
    let (port, [server]) = name_servers();
    server.0.lock().room = 1;
    server.set("app.test", Reply::Has(&["10.0.0.1", "10.0.0.2"]), NO_DATA);
    let machine = Machine::new(port, "nameserver 127.0.0.1");
    assert_eq!(machine.addresses("app.test").await, ["10.0.0.1", "10.0.0.2"]);
    assert!(server.asked().contains(&"tcp app.test.".to_owned()));
}

#[tokio::test]
async fn an_outage_of_one_family_is_told_from_a_name_without_its_addresses() {
    let (port, [server]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\noptions timeout:1 attempts:1");
    for (name, v4, v6, unanswered) in [
        ("a.test", SERVFAIL, Reply::Has(&["fd00::1"]), Some(Family::V4)),
        ("b.test", Reply::Has(&["10.0.0.1"]), Reply::Silence, Some(Family::V6)),
        ("c.test", Reply::Has(&["10.0.0.1"]), NO_DATA, None),
        // As some servers say that know A alone (RFC 4074).
        ("d.test", Reply::Has(&["10.0.0.1"]), Reply::Code(ResponseCode::NXDomain), None),
    ] {
        server.set(name, v4, v6);
        assert_eq!(machine.resolve(name).await.unwrap().unanswered, unanswered, "{name}");
    }
    server.set("e.test", SERVFAIL, NO_DATA);
    let unknown = machine.resolve("e.test").await;
    assert!(matches!(unknown, Err(ResolveError::Failed { .. })), "{unknown:?}");
}

#[tokio::test]
async fn the_first_suffix_with_an_address_of_either_family_serves_both() {
    let (port, [server]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\nsearch a.test b.test c.test");
    // Says "no data" for what does not exist, as signed zones of some providers do.
    server.set("app.a.test", NO_DATA, NO_DATA);
    server.set("app.b.test", NO_DATA, Reply::Has(&["fd00::1"]));
    server.set("app.c.test", Reply::Has(&["10.0.0.3"]), Reply::Has(&["fd00::3"]));
    assert_eq!(machine.addresses("app").await, ["fd00::1"]);
    assert_eq!(server.asked().last().unwrap(), "app.b.test.");
}

#[tokio::test]
async fn an_outage_does_not_move_on_to_the_next_suffix() {
    let (port, [server]) = name_servers();
    let machine = Machine::new(port, "nameserver 127.0.0.1\nsearch a.test b.test");
    server.set("app.b.test", Reply::Has(&["10.0.0.2"]), Reply::Has(&["fd00::2"]));
    for (v4, v6) in [(SERVFAIL, SERVFAIL), (SERVFAIL, NO_DATA), (NO_DATA, SERVFAIL)] {
        server.set("app.a.test", v4, v6);
        let unknown = machine.resolve("app").await;
        assert!(matches!(unknown, Err(ResolveError::Failed { .. })), "{unknown:?}");
    }
    assert!(!server.asked().contains(&"app.b.test.".to_owned()));
}

#[tokio::test]
async fn addresses_of_a_family_that_the_host_lacks_are_left_out() {
    let (port, [server]) = name_servers();
    let mut machine = Machine::new(port, "nameserver 127.0.0.1\nsearch a.test b.test");
    machine.resolver.families = || Families { v4: Reach::Beyond, v6: Reach::ThisHost };
    server.set("app.a.test", NO_DATA, Reply::Has(&["fd00::1"]));
    server.set("app.b.test", Reply::Has(&["10.0.0.2"]), Reply::Has(&["fd00::2"]));
    assert_eq!(machine.addresses("app").await, ["10.0.0.2"]);
    server.set("far", NO_DATA, Reply::Has(&["fd00::1"]));
    let error = machine.resolve("far").await.unwrap_err().to_string();
    assert!(error.contains("that this host lacks"), "{error}");
    fs::write(&machine.hosts, "fd00::3 db\n10.0.0.3 db\n").unwrap();
    assert_eq!(machine.addresses("db").await, ["10.0.0.3"]);
}

#[tokio::test]
async fn the_environment_counts_more_than_the_file() {
    let (port, [server]) = name_servers();
    server.set("app.b.test", Reply::Has(&["10.0.0.2"]), NO_DATA);
    let machine = Machine::new(port, "nameserver 127.0.0.1\nsearch a.test");
    let environment = "\nsearch b.test".to_owned();
    let (path, hosts) = (machine.resolv_conf.clone(), machine.hosts.clone());
    let resolver = Resolver::from_files(path, hosts, environment, port);
    let machine = Machine { resolver, ..machine };
    assert_eq!(machine.addresses("app").await, ["10.0.0.2"]);
}
