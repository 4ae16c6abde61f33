//! Compatibility with the previous release, whose output is stored in `released/`. It must
//! remain readable, and current code must write the same bytes, apart from fields appended to a
//! record. See `docs/internals/wire.md` for the reasons.

mod samples;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use foca::{Codec, Header, Member, Message, State};
use serde_json::Value;
use tidegate_base::common::{
    Actor, BackendKey, BootId, KeyHash, LimitId, NodeId, hex, stable_hash, time,
};
use tidegate_base::health::{CheckDuty, CheckSharing};
use tidegate_cluster::limits::owners::Owners;
use tidegate_cluster::membership::codec::SwimCodec;
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_cluster::state::{SavedState, StateDir};
use tidegate_cluster::tickets::rank;
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::wire::records::decode_records;
use tidegate_cluster::wire::stream::{Frame, HELLO_LEN, StreamHalf, StreamHello, stream_halves};
use tidegate_cluster::wire::{AssociatedData, DatagramCipher, DatagramHeader, Kind, PlainCodec};
use tidegate_limits::{ClockOrigin, LimitKey, LimitPlan, Limiter};
use tidegate_net::tls::TicketSecret;

use self::samples::{
    FAR_FUTURE_MS, LOCAL, PEER, local_identity, peer_identity, sample_records, saved_state,
};
use crate::support::test_keyring;
use crate::world::plan;

/// Each line has a name and hex-encoded bytes.
const WIRE_FILE: &str = "wire.txt";
const STATE_FILE: &str = "state.json";
const KEYS_FILE: &str = "keys.txt";
const MISSING_SAMPLE_HINT: &str =
    "missing sample; run `cargo test --test simulations -- --ignored record_new_samples`";
fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/simulations/released").join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap()
}

/// The stored bytes, by name.
fn released_samples() -> BTreeMap<String, Vec<u8>> {
    let parse_line = |line: &str| {
        let (name, digits) = line.split_once(' ').expect("a name and bytes");
        let byte = |offset: usize| u8::from_str_radix(&digits[offset..offset + 2], 16).unwrap();
        (name.to_owned(), (0..digits.len()).step_by(2).map(byte).collect())
    };
    read(WIRE_FILE).lines().filter(|line| !line.starts_with('#')).map(parse_line).collect()
}

/// Every foca message.
fn swim_messages() -> Vec<(&'static str, Message<Identity>)> {
    let (probe_number, other) = (1, peer_identity());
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

/// A sample header for each SWIM membership message, with its name in the sample file.
fn swim_headers() -> Vec<(String, Header<Identity>)> {
    let header = |message| Header {
        src: peer_identity(),
        src_incarnation: 300,
        dst: local_identity(),
        message,
    };
    swim_messages()
        .into_iter()
        .map(|(name, message)| (format!("swim-{name}"), header(message)))
        .collect()
}

fn sample_cipher() -> DatagramCipher {
    let keyring = test_keyring(&[3]);
    DatagramCipher::new(keyring.primary(), &keyring.primary().root(), "default", PEER)
}

const ASSOCIATED_DATA: [(&str, AssociatedData); 3] = [
    ("to", AssociatedData { kind: Kind::Meta, to: Some(LOCAL.node), counter: 7, echo_nonce: None }),
    (
        "answering",
        AssociatedData { kind: Kind::Swim, to: Some(LOCAL.node), counter: 8, echo_nonce: Some(5) },
    ),
    ("anyone", AssociatedData { kind: Kind::Join, to: None, counter: 1 << 40, echo_nonce: None }),
];
const PAYLOAD: &[u8] = b"what it says";

/// Complete datagrams, both encrypted and plaintext.
fn sample_datagrams() -> Vec<(String, Vec<u8>)> {
    let encrypted = ASSOCIATED_DATA.map(|(name, associated)| {
        (
            format!("sealed-{name}"),
            sample_cipher().encrypt(associated, PAYLOAD).expect("the counter is in range"),
        )
    });
    let mut codec = PlainCodec::new("default", PEER);
    let mut plain =
        |name: &str, to| (format!("plaintext-{name}"), codec.encode(Kind::Meta, to, PAYLOAD));
    let plain = [plain("to", Some(LOCAL.node)), plain("anyone", None)];
    encrypted.into_iter().chain(plain).collect()
}

/// The caller's and the callee's stream handshake messages for key ID `key` (0 is plaintext).
fn sample_hellos(key: u8) -> [StreamHello; 2] {
    [
        StreamHello { key_id: key, actor: LOCAL, nonce: [1; 16] },
        StreamHello { key_id: key, actor: PEER, nonce: [2; 16] },
    ]
}

/// The caller's and the callee's frame codecs for a sample stream. `key` 0 selects plaintext.
fn sample_stream_halves(key: u8) -> [StreamHalf; 2] {
    let keyring = test_keyring(&[3]);
    let root = keyring.primary().root();
    let [caller, callee] = sample_hellos(key);
    stream_halves((key != 0).then_some(&root), "default", &caller, &callee)
}

const FRAMES: [(bool, &[u8]); 2] = [(true, b"records"), (false, b"")];

/// The bytes that each end of a push/pull stream sends: a hello and two frames.
fn sample_push_pulls() -> Vec<(String, Vec<u8>)> {
    let mut samples = Vec::new();
    for (name, key) in [("sealed", 3), ("plaintext", 0)] {
        for ((end, hello), mut half) in
            ["caller", "called"].into_iter().zip(sample_hellos(key)).zip(sample_stream_halves(key))
        {
            let mut bytes = hello.encode();
            FRAMES.iter().for_each(|(more, records)| half.encode_frame(*more, records, &mut bytes));
            samples.push((format!("stream-{name}-{end}"), bytes));
        }
    }
    samples
}

/// Values that every node must compute identically: key owners, state digests, and the IDs of
/// limits and clients.
fn shared_hashes() -> Vec<(String, Vec<u8>)> {
    let rule = LimitId::of_rule(&"web".into());
    let backend = BackendKey { rule: "web".into(), address: "10.0.0.9:80".parse().unwrap() };
    let nodes = (1..=9).map(|node| Actor { node: NodeId(node), boot: BootId::new(node) });
    let owners = Owners::new(nodes.clone());
    let owners_and_backups = (0..32).flat_map(|key| {
        let pair = owners.for_key(rule, KeyHash(key)).expect("there are members");
        [pair.primary, pair.backup.expect("there are many")].map(|actor| actor.node.0 as u8)
    });
    let nodes: Vec<NodeId> = nodes.map(|actor| actor.node).collect();
    let is_checker = |node_id: &NodeId| {
        let sharing = CheckSharing { own: *node_id, nodes: nodes.clone().into(), all_below: 5 };
        u8::from(sharing.duty(backend.id(), &[]) == CheckDuty::On)
    };
    let ranks = nodes.iter().map(|node_id| rank(83_333, *node_id, nodes.iter().copied()) as u8);
    let client = |key, ip: &str| {
        let plan = LimitPlan { key, ..plan(10.0, 10.0) };
        let origin = ClockOrigin { at: time::now(), unix_ms: FAR_FUTURE_MS };
        let limiter = Limiter::new(plan, test_keyring(&[3]).salt(), 1, origin);
        limiter.key(ip.parse::<IpAddr>().unwrap()).expect("not exempt").0
    };
    let overrides = Overrides::new(PEER, &"n9".into());
    overrides.merge(time::now(), &saved_state().overrides);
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
        ("owners-digest", owners.digest().into()),
    ];
    let numbers = numbers.map(|(name, number)| (name, number.to_be_bytes().to_vec()));
    let lists = [
        ("keepers", owners_and_backups.collect()),
        ("checkers", nodes.iter().map(is_checker).collect()),
        ("ticket-ranks", ranks.collect()),
        ("ticket-name", TicketSecret::new(83_333, [0xab; 32]).id.to_vec()),
        ("acts-sums", overrides.with_store(OverrideStore::sums)),
    ];
    let samples = numbers.into_iter().chain(lists);
    samples.map(|(name, bytes)| (format!("agreed-{name}"), bytes)).collect()
}

/// All samples, as the current code encodes them.
fn current_samples() -> Vec<(String, Vec<u8>)> {
    let mut codec = SwimCodec::new(local_identity());
    let mut samples: Vec<_> = sample_records()
        .into_iter()
        .map(|(name, record)| (name.to_owned(), record.to_bytes()))
        .collect();
    for (name, header) in swim_headers() {
        let mut bytes = Vec::new();
        codec.encode_header(&header, &mut bytes).unwrap();
        samples.push((name, bytes));
    }
    for state in [State::Alive, State::Suspect, State::Down] {
        let mut bytes = Vec::new();
        codec.encode_member(&Member::new(peer_identity(), 300, state), &mut bytes).unwrap();
        samples.push((format!("member-{state:?}").to_lowercase(), bytes));
    }
    samples.extend(sample_datagrams());
    samples.extend(sample_push_pulls());
    samples.extend(shared_hashes());
    samples
}

/// The state file as written to disk, except for its timestamp.
fn state_json() -> Value {
    let dir = tempfile::tempdir().unwrap();
    StateDir::open(dir.path()).unwrap().write(&saved_state()).unwrap();
    let text = std::fs::read_to_string(dir.path().join("state.json")).unwrap();
    let mut value: Value = serde_json::from_str(&text).unwrap();
    (value["saved_ms"], value["saved_at"]) = (FAR_FUTURE_MS.into(), "2096-10-02T07:06:40Z".into());
    value
}

/// Whether `new` contains everything in `old`, unchanged.
fn json_contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| json_contains(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| json_contains(new, old))
        }
        _ => new == old,
    }
}

/// Each record stored by a released version still decodes, and is still encoded the same way apart
/// from appended fields.
#[test]
fn released_records_round_trip() {
    let released = released_samples();
    for (name, record) in sample_records() {
        let stored = released.get(name).unwrap_or_else(|| panic!("{MISSING_SAMPLE_HINT}: {name}"));
        assert_eq!(decode_records(stored), Ok(vec![record.clone()]), "{name}");
        let current = record.to_bytes();
        // Compare the type and body only, because appended fields change the length.
        let is_compatible = current[0] == stored[0] && current[3..].starts_with(&stored[3..]);
        assert!(is_compatible, "{name} was {} and is {}", hex(stored), hex(&current));
    }
}

#[test]
fn non_record_samples_match_released_bytes() {
    let released = released_samples();
    let records: Vec<_> = sample_records().into_iter().map(|(name, _)| name).collect();
    for (name, current) in current_samples().iter().filter(|(name, _)| !records.contains(&&**name))
    {
        let stored = released.get(name).unwrap_or_else(|| panic!("{MISSING_SAMPLE_HINT}: {name}"));
        assert_eq!(hex(current), hex(stored), "{name}");
    }
}

#[test]
fn decodes_released_swim_messages() {
    let released = released_samples();
    let mut codec = SwimCodec::new(local_identity());
    for (name, header) in swim_headers() {
        let decoded = codec.decode_header(&released[&name][..]).unwrap();
        assert_eq!(decoded, header, "{name}");
    }
    for (name, state) in
        [("alive", State::Alive), ("suspect", State::Suspect), ("down", State::Down)]
    {
        let decoded = codec.decode_member(&released[&format!("member-{name}")][..]).unwrap();
        assert_eq!(decoded, Member::new(peer_identity(), 300, state));
    }
}

#[test]
fn decodes_released_datagrams() {
    let released = released_samples();
    for (name, associated) in ASSOCIATED_DATA {
        let bytes = &released[&format!("sealed-{name}")];
        let header = DatagramHeader::decode(bytes).unwrap();
        let kind = Kind::from_byte(header.kind).unwrap();
        assert_eq!(
            (kind, header.sender, header.counter),
            (associated.kind, PEER, associated.counter)
        );
        assert_eq!(
            (header.is_unaddressed(), header.has_echo()),
            (associated.to.is_none(), associated.echo_nonce.is_some())
        );
        let echoed_nonce =
            associated.echo_nonce.map(|nonce| nonce.to_be_bytes().to_vec()).unwrap_or_default();
        let content = [&echoed_nonce, PAYLOAD].concat();
        assert_eq!(sample_cipher().decrypt(&header, LOCAL.node, bytes), Some(content), "{name}");
    }
    let codec = PlainCodec::new("default", LOCAL);
    for (name, unaddressed) in [("to", false), ("anyone", true)] {
        let decoded = codec.decode(&released[&format!("plaintext-{name}")]).unwrap();
        assert_eq!((decoded.kind, decoded.sender), (Kind::Meta, PEER));
        assert_eq!((decoded.unaddressed, decoded.payload), (unaddressed, PAYLOAD));
    }
}

#[test]
fn decodes_released_streams() {
    let released = released_samples();
    for (name, key) in [("sealed", 3), ("plaintext", 0)] {
        let [caller, callee] = sample_stream_halves(key);
        let ends = [("caller", caller), ("called", callee)].into_iter().zip(sample_hellos(key));
        for ((end, mut half), hello) in ends {
            let bytes = &released[&format!("stream-{name}-{end}")];
            assert_eq!(StreamHello::decode(bytes), Ok(Some(hello)));
            let mut rest = &bytes[HELLO_LEN..];
            for (more, records) in FRAMES {
                let (frame, length) = half.decode_frame(rest).unwrap().unwrap();
                assert_eq!(frame, Frame { more, records: records.to_vec() });
                rest = &rest[length..];
            }
            assert!(rest.is_empty());
        }
    }
}

#[test]
fn released_state_file_round_trips() {
    let stored = read(STATE_FILE);
    assert_eq!(SavedState::decode(stored.as_bytes()), Ok(saved_state()));
    let (current, stored) = (state_json(), serde_json::from_str(&stored).unwrap());
    assert!(json_contains(&current, &stored), "{current:#}");
}

#[test]
fn released_key_file_round_trips() {
    let stored = read(KEYS_FILE);
    assert_eq!(Keyring::parse(&stored).as_ref(), Ok(&*test_keyring(&[3, 1, 2])));
    // A released version accepts comments, but no unknown lines.
    let lines = |text: &str| -> Vec<String> {
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    };
    assert_eq!(lines(&test_keyring(&[3, 1, 2]).to_text()), lines(&stored));
}

/// Adds new samples before a release. Existing samples are never changed.
#[test]
#[ignore = "generator: adds to tests/simulations/released"]
fn record_new_samples() {
    let known = released_samples();
    let mut text = read(WIRE_FILE);
    for (name, bytes) in current_samples().into_iter().filter(|(name, _)| !known.contains_key(name))
    {
        text += &format!("{name} {}\n", hex(&bytes));
    }
    std::fs::write(path(WIRE_FILE), text).unwrap();
    let others = [
        (STATE_FILE, format!("{:#}\n", state_json())),
        (KEYS_FILE, test_keyring(&[3, 1, 2]).to_text()),
    ];
    for (name, text) in others.into_iter().filter(|(name, _)| !path(name).exists()) {
        std::fs::write(path(name), text).unwrap();
    }
}
