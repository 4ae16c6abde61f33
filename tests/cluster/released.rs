//! Compatibility with released versions, whose output is stored in `released/`. It must always
//! remain readable, and current code must write the same bytes, apart from fields appended to a
//! record. See `docs/internals/wire.md` for the reasons.

mod samples;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use foca::{Codec, Header, Member, Message, State};
use serde_json::Value;
use tidegate::base::{Actor, BackendKey, BootId, KeyHash, LimitId, NodeId, hex, stable_hash, time};
use tidegate::cluster::limits::owners::Owners;
use tidegate::cluster::membership::codec::SwimCodec;
use tidegate::cluster::membership::identity::Identity;
use tidegate::cluster::overrides::{OverrideStore, Overrides};
use tidegate::cluster::state::{SavedState, StateDir};
use tidegate::cluster::tickets::rank;
use tidegate::cluster::transport::keyring::Keyring;
use tidegate::cluster::wire::records::records;
use tidegate::cluster::wire::stream::{Frame, HELLO, StreamHalf, StreamHello, stream_halves};
use tidegate::cluster::wire::{AssociatedData, Head, Kind, PlainCodec, Seal};
use tidegate::config;
use tidegate::health::{CheckDuty, CheckSharing};
use tidegate::net::tls::TicketSecret;
use tidegate::traffic::{ClockOrigin, LimitKey, LimitPlan, Limiter};

use self::samples::{FAR_MS, OWN, PEER, own, peer, sample_records, saved};
use crate::support::ring;
use crate::world::plan;

/// Each line has a name and hex-encoded bytes.
const WIRE: &str = "wire.txt";
const STATE: &str = "state.json";
const KEYS: &str = "keys.txt";
const CONFIG: &str = "node.yaml";
const ADD: &str = "no bytes are kept: `cargo test --test cluster -- --ignored write_what_is_new`";
fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/released").join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap()
}

/// The stored bytes, by name.
fn released() -> BTreeMap<String, Vec<u8>> {
    let kept = |line: &str| {
        let (name, digits) = line.split_once(' ').expect("a name and bytes");
        let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (name.to_owned(), (0..digits.len()).step_by(2).map(byte).collect())
    };
    read(WIRE).lines().filter(|line| !line.starts_with('#')).map(kept).collect()
}

/// Every foca message.
fn messages() -> Vec<(&'static str, Message<Identity>)> {
    let (probe_number, other) = (1, peer());
    vec![
        ("ping", Message::Ping(probe_number)),
        ("ack", Message::Ack(probe_number)),
        ("ping-req", Message::PingReq { target: other, probe_number }),
        ("indirect-ping", Message::IndirectPing { origin: other, probe_number }),
        ("indirect-ack", Message::IndirectAck { target: other, probe_number }),
        ("forwarded-ack", Message::ForwardedAck { origin: other, probe_number }),
        ("announce", Message::Announce),
        ("feed", Message::Feed),
        ("gossip", Message::Gossip),
        ("broadcast", Message::Broadcast),
        ("turn-undead", Message::TurnUndead),
    ]
}

fn headers() -> Vec<(String, Header<Identity>)> {
    let header = |message| Header { src: peer(), src_incarnation: 300, dst: own(), message };
    messages()
        .into_iter()
        .map(|(name, message)| (format!("swim-{name}"), header(message)))
        .collect()
}

fn seal() -> Seal {
    let ring = ring(&[3]);
    Seal::new(ring.first(), &ring.first().root(), "default", PEER)
}

const ASSOCIATED: [(&str, AssociatedData); 3] = [
    ("to", AssociatedData { kind: Kind::Meta, to: Some(OWN.node), counter: 7, answer: None }),
    (
        "answering",
        AssociatedData { kind: Kind::Swim, to: Some(OWN.node), counter: 8, answer: Some(5) },
    ),
    ("anyone", AssociatedData { kind: Kind::Join, to: None, counter: 1 << 40, answer: None }),
];
const CONTENT: &[u8] = b"what it says";

/// Complete datagrams, both encrypted and plaintext.
fn datagrams() -> Vec<(String, Vec<u8>)> {
    let sealed = ASSOCIATED.map(|(name, associated)| {
        (
            format!("sealed-{name}"),
            seal().datagram(associated, CONTENT).expect("a number that fits"),
        )
    });
    let mut codec = PlainCodec::new("default", PEER);
    let mut plain =
        |name: &str, to| (format!("plaintext-{name}"), codec.encode(Kind::Meta, to, CONTENT));
    let plain = [plain("to", Some(OWN.node)), plain("anyone", None)];
    sealed.into_iter().chain(plain).collect()
}

fn hellos(key: u8) -> [StreamHello; 2] {
    [
        StreamHello { key, actor: OWN, nonce: [1; 16] },
        StreamHello { key, actor: PEER, nonce: [2; 16] },
    ]
}

fn stream(key: u8) -> [StreamHalf; 2] {
    let ring = ring(&[3]);
    let root = ring.first().root();
    let [caller, called] = hellos(key);
    stream_halves((key != 0).then_some(&root), "default", &caller, &called)
}

const FRAMES: [(bool, &[u8]); 2] = [(true, b"records"), (false, b"")];

/// What both ends of a push/pull send: a hello and two frames.
fn push_pulls() -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for (name, key) in [("sealed", 3), ("plaintext", 0)] {
        for ((end, hello), mut half) in
            ["caller", "called"].into_iter().zip(hellos(key)).zip(stream(key))
        {
            let mut bytes = hello.bytes();
            FRAMES.iter().for_each(|(more, records)| half.put(*more, records, &mut bytes));
            all.push((format!("stream-{name}-{end}"), bytes));
        }
    }
    all
}

/// Values that every node must compute identically: key owners, state digests, and the IDs of
/// limits and clients.
fn agreed() -> Vec<(String, Vec<u8>)> {
    let rule = LimitId::of_rule(&"web".into());
    let backend = BackendKey { rule: "web".into(), address: "10.0.0.9:80".parse().unwrap() };
    let nodes = (1..=9).map(|node| Actor { node: NodeId(node), boot: BootId::new(node) });
    let owners = Owners::new(nodes.clone());
    let keepers = (0..32).flat_map(|key| {
        let pair = owners.of(rule, KeyHash(key)).expect("there are members");
        [pair.primary, pair.backup.expect("there are many")].map(|actor| actor.node.0 as u8)
    });
    let nodes: Vec<NodeId> = nodes.map(|actor| actor.node).collect();
    let checks = |own: &NodeId| {
        let sharing = CheckSharing { own: *own, nodes: nodes.clone().into(), all_below: 5 };
        u8::from(sharing.duty(backend.id(), &[]) == CheckDuty::On)
    };
    let ranks = nodes.iter().map(|own| rank(83_333, *own, nodes.iter().copied()) as u8);
    let client = |key, ip: &str| {
        let plan = LimitPlan { key, ..plan(10.0, 10.0) };
        let origin = ClockOrigin { at: time::now(), unix_ms: FAR_MS };
        let limiter = Limiter::new(plan, ring(&[3]).salt(), 1, origin);
        limiter.key(ip.parse::<IpAddr>().unwrap()).expect("not exempt").0
    };
    let overrides = Overrides::new(PEER, &"n9".into());
    overrides.merge(time::now(), &saved().overrides);
    let digest = overrides.digest();
    let numbers = [
        ("hash", stable_hash(7, b"web")),
        ("limit", rule.0),
        ("limit-part", rule.part("per_client").0),
        ("backend", backend.id()),
        ("client-ipv4", client(LimitKey::Client, "192.0.2.1")),
        ("client-ipv6", client(LimitKey::Client, "2001:db8::1")),
        ("client-rule", client(LimitKey::Rule, "192.0.2.1")),
        ("acts-digest", digest.hash),
    ];
    let numbers = numbers.map(|(name, number)| (name, number.to_be_bytes().to_vec()));
    let dir = path("");
    let plan = config::parse(&read(CONFIG), CONFIG, &dir).expect("it has no fault").plan;
    let lists = [
        ("config-digest", plan.digest.into_bytes()),
        ("keepers", keepers.collect()),
        ("checkers", nodes.iter().map(checks).collect()),
        ("ticket-ranks", ranks.collect()),
        ("ticket-name", TicketSecret::new(83_333, [0xab; 32]).id.to_vec()),
        ("acts-sums", overrides.with_store(OverrideStore::sums)),
    ];
    let all = numbers.into_iter().chain(lists);
    all.map(|(name, bytes)| (format!("agreed-{name}"), bytes)).collect()
}

/// All samples, as the current code encodes them.
fn written() -> Vec<(String, Vec<u8>)> {
    let mut codec = SwimCodec::new(own());
    let mut all: Vec<_> = sample_records()
        .into_iter()
        .map(|(name, record)| (name.to_owned(), record.bytes()))
        .collect();
    for (name, header) in headers() {
        let mut bytes = Vec::new();
        codec.encode_header(&header, &mut bytes).unwrap();
        all.push((name, bytes));
    }
    for state in [State::Alive, State::Suspect, State::Down] {
        let mut bytes = Vec::new();
        codec.encode_member(&Member::new(peer(), 300, state), &mut bytes).unwrap();
        all.push((format!("member-{state:?}").to_lowercase(), bytes));
    }
    all.extend(datagrams());
    all.extend(push_pulls());
    all.extend(agreed());
    all
}

/// The state file as written to disk, except for its timestamp.
fn state_json() -> Value {
    let home = tempfile::tempdir().unwrap();
    StateDir::open(home.path()).unwrap().write(&saved()).unwrap();
    let text = std::fs::read_to_string(home.path().join("state.json")).unwrap();
    let mut value: Value = serde_json::from_str(&text).unwrap();
    (value["saved_ms"], value["saved_at"]) = (FAR_MS.into(), "2096-10-02T07:06:40Z".into());
    value
}

/// Whether `new` contains everything in `old`, unchanged.
fn has(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| has(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| has(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn records_of_released_versions_are_read_and_written_as_they_were() {
    let released = released();
    for (name, record) in sample_records() {
        let then = released.get(name).unwrap_or_else(|| panic!("{ADD}: {name}"));
        assert_eq!(records(then), Ok(vec![record.clone()]), "{name}");
        let now = record.bytes();
        // Compare the type and body only, because appended fields change the length.
        let same = now[0] == then[0] && now[3..].starts_with(&then[3..]);
        assert!(same, "{name} was {} and is {}", hex(then), hex(&now));
    }
}

#[test]
fn everything_else_of_released_versions_is_written_as_it_was() {
    let released = released();
    let records: Vec<_> = sample_records().into_iter().map(|(name, _)| name).collect();
    for (name, now) in written().iter().filter(|(name, _)| !records.contains(&&**name)) {
        let then = released.get(name).unwrap_or_else(|| panic!("{ADD}: {name}"));
        assert_eq!(hex(now), hex(then), "{name}");
    }
}

#[test]
fn membership_of_released_versions_is_read() {
    let released = released();
    let mut codec = SwimCodec::new(own());
    for (name, header) in headers() {
        let read = codec.decode_header(&released[&name][..]).unwrap();
        assert_eq!(read, header, "{name}");
    }
    for (name, state) in
        [("alive", State::Alive), ("suspect", State::Suspect), ("down", State::Down)]
    {
        let read = codec.decode_member(&released[&format!("member-{name}")][..]).unwrap();
        assert_eq!(read, Member::new(peer(), 300, state));
    }
}

#[test]
fn datagrams_of_released_versions_open() {
    let released = released();
    for (name, associated) in ASSOCIATED {
        let bytes = &released[&format!("sealed-{name}")];
        let head = Head::read(bytes).unwrap();
        let kind = Kind::of(head.kind).unwrap();
        assert_eq!((kind, head.sender, head.counter), (associated.kind, PEER, associated.counter));
        assert_eq!(
            (head.anyone(), head.answers()),
            (associated.to.is_none(), associated.answer.is_some())
        );
        let answer =
            associated.answer.map(|nonce| nonce.to_be_bytes().to_vec()).unwrap_or_default();
        let content = [&answer, CONTENT].concat();
        assert_eq!(seal().open(&head, OWN.node, bytes), Some(content), "{name}");
    }
    let codec = PlainCodec::new("default", OWN);
    for (name, anyone) in [("to", false), ("anyone", true)] {
        let opened = codec.decode(&released[&format!("plaintext-{name}")]).unwrap();
        assert_eq!((opened.kind, opened.sender), (Kind::Meta, PEER));
        assert_eq!((opened.anyone, opened.payload), (anyone, CONTENT));
    }
}

#[test]
fn streams_of_released_versions_are_read() {
    let released = released();
    for (name, key) in [("sealed", 3), ("plaintext", 0)] {
        let [caller, called] = stream(key);
        let ends = [("caller", caller), ("called", called)].into_iter().zip(hellos(key));
        for ((end, mut half), hello) in ends {
            let bytes = &released[&format!("stream-{name}-{end}")];
            assert_eq!(StreamHello::read(bytes), Ok(Some(hello)));
            let mut rest = &bytes[HELLO..];
            for (more, records) in FRAMES {
                let (frame, length) = half.take(rest).unwrap().unwrap();
                assert_eq!(frame, Frame { more, records: records.to_vec() });
                rest = &rest[length..];
            }
            assert!(rest.is_empty());
        }
    }
}

#[test]
fn a_state_that_a_released_version_kept_is_read_and_written_as_it_was() {
    let then = read(STATE);
    assert_eq!(SavedState::of(then.as_bytes()), Ok(saved()));
    let (now, then) = (state_json(), serde_json::from_str(&then).unwrap());
    assert!(has(&now, &then), "{now:#}");
}

#[test]
fn keys_that_a_released_version_wrote_are_read_and_written_as_they_were() {
    let then = read(KEYS);
    assert_eq!(Keyring::parse(&then).as_ref(), Ok(&*ring(&[3, 1, 2])));
    // A released version accepts comments, but no unknown lines.
    let lines = |text: &str| -> Vec<String> {
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    };
    assert_eq!(lines(&ring(&[3, 1, 2]).text()), lines(&then));
}

/// Adds new samples before a release. Existing samples are never changed.
#[test]
#[ignore = "adds to tests/cluster/released"]
fn write_what_is_new() {
    let known = released();
    let mut text = read(WIRE);
    for (name, bytes) in written().into_iter().filter(|(name, _)| !known.contains_key(name)) {
        text += &format!("{name} {}\n", hex(&bytes));
    }
    std::fs::write(path(WIRE), text).unwrap();
    let others = [(STATE, format!("{:#}\n", state_json())), (KEYS, ring(&[3, 1, 2]).text())];
    for (name, text) in others.into_iter().filter(|(name, _)| !path(name).exists()) {
        std::fs::write(path(name), text).unwrap();
    }
}
