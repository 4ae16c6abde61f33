//! Seed inputs for the fuzzers: one example of every wire and file format.

use std::fs;
use std::path::Path;
use std::time::Duration;

use foca::{Codec, Header, Member, Message, State};
use tidegate_base::common::{KeyHash, LimitId, time};
use tidegate_cluster::limits::usage_file::UsageFile;
use tidegate_cluster::membership::codec::SwimCodec;
use tidegate_cluster::overrides::{
    BackendRef, OverrideKey, OverrideValue, Overrides, OverridesDigest,
};
use tidegate_cluster::state::{self, SavedState, StateDir};
use tidegate_cluster::wire::limits::WireAlgorithm;
use tidegate_cluster::wire::records::{Meta, Record, StateDigest, ViewDigest};
use tidegate_cluster::wire::{Kind, PlainCodec, usage};
use tidegate_limits::cluster_api::SavedBuckets;
use tidegate_limits::{Algorithm, Quota};
use tidegate_net::{
    HeaderVersion, ProxyInfo, ProxyTlsInfo, read_header, read_hello, write_header, write_local,
};

use crate::fuzzed::targets::cluster::datagram::{
    Harness, LOCAL, PEER, UNKNOWN_NODE, encode_step, identity, source,
};
use crate::fuzzed::targets::cluster::stream::{self, encode_piece, framing};
use crate::fuzzed::targets::cluster::usage::RESTART_MS;

mod acme;
mod floating_ips;
mod http;
mod netfilter;
mod shared_config;

/// Seeds of a target.
pub(crate) fn for_target(target: &str) -> Vec<Vec<u8>> {
    match target {
        "acme" => acme::records(),
        "bundle" => shared_config::bundles(),
        "codec" => swim_messages(),
        "config" => config_files(),
        "credentials" => credentials(),
        "datagram" => datagram_sequences(),
        "dns_check" => crate::fuzzed::targets::net::dns_check::seeds(),
        "flows" => crate::fuzzed::targets::cluster::flows::seeds(),
        "grpc" => http::grpc(),
        "haproxy" => crate::fuzzed::targets::operator::haproxy::seeds(),
        "hello" => client_hellos(),
        "history" => crate::fuzzed::targets::cluster::history::seeds(),
        "http2" => http::frames(),
        "http3" => crate::fuzzed::targets::http::http3::seeds(),
        "http_cache" => http::cache_exchanges(),
        "http_chunked" => http::bodies(),
        "http_coding" => http::encoding_exchanges(),
        "http_cookie" => http::cookies(),
        "http_cost" => crate::fuzzed::targets::http::cost::seeds(),
        "http_path" => http::paths(),
        "http_request" => http::requests(),
        "http_response" => http::responses(),
        "discovery" => crate::fuzzed::targets::net::discovery::seeds(),
        "api_keys" => crate::fuzzed::targets::auth::api_keys::seeds(),
        "jwks" => crate::fuzzed::targets::auth::jwks::seeds(),
        "jwt" => crate::fuzzed::targets::auth::jwt::seeds(),
        "oidc" => crate::fuzzed::targets::auth::oidc::seeds(),
        "neighbor" => floating_ips::neighbor_packets(),
        "netfilter" => netfilter::messages(),
        "netlink" => floating_ips::netlink_replies(),
        "networks" => vec![b"# a\n10.0.0.0/8 ; b\n2001:db8::1\n".to_vec()],
        "nginx" => crate::fuzzed::targets::operator::nginx::seeds(),
        "overrides" => overrides_files(),
        "proxy_header" => proxy_headers(),
        "records" => golden_records(),
        "replication" => shared_config::replication(),
        "role_check" => crate::fuzzed::targets::net::role_check::seeds(),
        "state" => [saved_states(), vec![b"restore:1700000000000:0123abcd".to_vec()]].concat(),
        "stream" => push_pulls(),
        "trace_context" => crate::fuzzed::targets::http::trace_context::seeds(),
        "usage" => usage_files(),
        "words" => operator_inputs(),
        other => panic!("no seeds for {other}"),
    }
}

/// A valid and an invalid `overrides_file`.
fn overrides_files() -> Vec<Vec<u8>> {
    let valid =
        "# plans\r\na 100\nb limit=5 window=1d\n\"c d\" requests_per_second=2 burst=9\ne exempt\n";
    vec![valid.into(), "SECRET 1\nSECRET 2\na SECRET\n\"SECRET\n".into()]
}

/// One example of every record, from `crates/cluster/tests/simulations/released`.
fn golden_records() -> Vec<Vec<u8>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let released =
        fs::read_to_string(root.join("crates/cluster/tests/simulations/released/wire.txt"))
            .unwrap();
    let mut all: Vec<_> = released.split_whitespace().filter_map(unhex).collect();
    all.retain(|bytes| is_single_record(bytes));
    assert!(all.len() > 10, "too few golden records");
    all
}

/// Whether `bytes` is exactly one record: type, length and payload.
fn is_single_record(bytes: &[u8]) -> bool {
    let length = bytes.get(1..3).map(|length| u16::from_be_bytes([length[0], length[1]]));
    length.is_some_and(|length| bytes.len() == 3 + usize::from(length))
}

fn unhex(digits: &str) -> Option<Vec<u8>> {
    if !digits.is_ascii() || !digits.len().is_multiple_of(2) {
        return None;
    }
    (0..digits.len())
        .step_by(2)
        .map(|index| u8::from_str_radix(&digits[index..index + 2], 16).ok())
        .collect()
}

/// Candidate datagram payloads. The gossip machine decides which records are valid for `kind`.
pub(crate) fn payloads(kind: Kind) -> Vec<Vec<u8>> {
    match kind {
        Kind::Swim => swim_messages(),
        _ => [golden_records(), vec![reset_batch()]].concat(),
    }
}

const RESET: usage::ResetRow = usage::ResetRow { id: 1, limit: 1, key: [7; 8], ttl_secs: 3600 };

/// A usage message with a part of the sender's reset log.
fn reset_batch() -> Vec<u8> {
    let resets = Some(usage::ResetBatch { after: 0, through: 1, rows: vec![RESET] });
    let message = usage::UsageMessage {
        relay: None,
        seq: 1,
        sent_at: 0,
        epoch: 0,
        peer_epoch: 0,
        owners_digest: 0,
        has_backlog: false,
        bypassed: false,
        body: usage::Body::Response(usage::Response::Status { in_sync: false }),
        extension: usage::Extension { resets_logged: 1, resets, ..Default::default() },
        recent: vec![1],
        terms: vec![usage::ClaimTerms { max_delay_ms: 1000, refunded: 1 }],
        holdings: None,
        renewals: None,
    };
    Record::Usage(message).to_bytes()
}

fn peer_meta() -> Meta {
    let (name, digest, version) = ("n2".to_owned(), "d".to_owned(), "1.2.3".to_owned());
    Meta { actor: PEER, seq: 2, name, digest, version, keys: vec![1], sync: None }
}

fn unknown_member(state: State) -> Member<tidegate_cluster::membership::identity::Identity> {
    Member::new(identity(UNKNOWN_NODE), 1, state)
}

/// One encoded SWIM message of each type, with member updates or a broadcast item where allowed.
fn swim_messages() -> Vec<Vec<u8>> {
    let mut codec = SwimCodec::new(identity(LOCAL));
    let (local, peer, other) = (identity(LOCAL), identity(PEER), identity(UNKNOWN_NODE));
    let probe_number = 1;
    let kinds = [
        Message::Ping(probe_number),
        Message::Ack(probe_number),
        Message::PingReq { target: other, probe_number },
        Message::IndirectPing { origin: other, probe_number },
        Message::IndirectAck { target: other, probe_number },
        Message::ForwardedAck { origin: other, probe_number },
        Message::Announce,
        Message::Feed,
        Message::Gossip,
        Message::Broadcast,
        Message::TurnUndead,
    ];
    let mut all = Vec::new();
    for message in kinds {
        let broadcast = matches!(message, Message::Broadcast);
        let has_no_members = matches!(message, Message::Announce | Message::TurnUndead);
        let header = Header { src: peer, src_incarnation: 1, dst: local, message };
        let mut bytes = Vec::new();
        codec.encode_header(&header, &mut bytes).unwrap();
        if broadcast {
            let item = Record::Meta(peer_meta()).to_bytes();
            bytes.extend_from_slice(&(item.len() as u16).to_be_bytes());
            bytes.extend_from_slice(&item);
        } else if !has_no_members {
            let states = [State::Alive, State::Suspect, State::Down];
            bytes.extend_from_slice(&(states.len() as u16).to_be_bytes());
            for state in states {
                codec.encode_member(&unknown_member(state), &mut bytes).unwrap();
            }
        }
        all.push(bytes);
    }
    all
}

/// One seed per accepted payload, which sends it from the member, from an unknown node and as a
/// raw datagram, then pauses. A last seed sends all accepted payloads in one sequence.
fn datagram_sequences() -> Vec<Vec<u8>> {
    let pause = encode_step(source::ADVANCE_TIME, 0, &[0; 40]);
    let mut all = Vec::new();
    let mut sequence = Vec::new();
    for (index, kind) in Kind::ALL.into_iter().enumerate() {
        for payload in payloads(kind) {
            if Harness::new().step(source::PEER, index as u8, &payload) == 0 {
                continue;
            }
            let member = encode_step(source::PEER, index as u8, &payload);
            sequence.extend_from_slice(&member);
            let datagram =
                PlainCodec::new("default", PEER).encode(kind, Some(LOCAL.node), &payload);
            let unknown_node = encode_step(source::UNKNOWN_NODE, index as u8, &payload);
            all.push(
                [member, unknown_node, encode_step(source::RAW, 0, &datagram), pause.clone()]
                    .concat(),
            );
        }
    }
    sequence.extend_from_slice(&encode_step(source::ADVANCE_TIME, 0, &[0; 400]));
    all.push(sequence);
    all
}

/// Client credentials, and htpasswd files with every hash type.
fn credentials() -> Vec<Vec<u8>> {
    const FILE: &str = "# staff\r\n\r\na:$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq\r\n\
        b:$apr1$TPJZfxPy$raeEsv2c1I3enWVb36w9S0:a note\nc:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n\
        d:$5$rounds=1000$m8mcKoScNd45L5o6$sgzmEpeNoXhEaR3DpGDs3SgORxTLj3xO5z.yg8Of1SB\n\
        e:$argon2id$v=19$m=4096,t=3,p=1$c29tZXNhbHQ$JSTtCfuzyWAVVZF1mjNyip+A7CCi5xkKhBoPdXSPbqs\n";
    ["Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==", "bAsIc  dGVzdDoxMjPCow", FILE, "f:rqXexS6ZhobKA\ng\n:"]
        .map(|text| text.as_bytes().to_vec())
        .into()
}

/// The examples of the documentation and the shipped configurations.
fn config_files() -> Vec<Vec<u8>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = |directory| fs::read_dir(root.join(directory)).unwrap();
    let files = ["docs", "docs/reference", "docs/internals"].into_iter().flat_map(list);
    let pages = files.map(|file| file.unwrap().path());
    let mut pages: Vec<_> = pages.filter(|path| path.extension() == Some("md".as_ref())).collect();
    pages.sort();
    let page: String = pages.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let blocks = page.split("```yaml").skip(1).filter_map(|rest| rest.split("\n```").next());
    let blocks = blocks.filter_map(|block| block.split_once('\n')).map(|(_, text)| text.into());
    let shipped = fs::read_dir(root.join("cluster-configs")).unwrap().map(|file| file.unwrap());
    let mut shipped: Vec<_> = shipped.map(|file| file.path()).collect();
    shipped.sort();
    blocks.chain(shipped.iter().filter_map(|path| fs::read(path).ok())).collect()
}

/// Usage files for a token bucket and a fixed window, without the checksum that the target adds.
fn usage_files() -> Vec<Vec<u8>> {
    let bucket = Algorithm::TokenBucket(Quota { rate: 0.1, burst: 100.0 });
    let window = WireAlgorithm::Window { limit: 100, window_ms: 3_600_000 }.to_algorithm().unwrap();
    let file_for = |algorithm| {
        let (at, window_left) = (time::now(), Duration::from_secs(60));
        let used = vec![(KeyHash(7), 10.0), (KeyHash(8), 0.5)];
        let mut file = UsageFile::default();
        let buckets =
            SavedBuckets { limit: LimitId(1), algorithm, at, window_left, used, node_period: None };
        file.push_local(RESTART_MS - 10_000, &buckets);
        file.push_resets(RESTART_MS - 10_000, &[RESET]);
        let mut bytes = file.finish();
        bytes.truncate(bytes.len() - size_of::<u64>());
        bytes
    };
    vec![file_for(bucket), file_for(window)]
}

/// State files: one empty, and one with peers and overrides.
fn saved_states() -> Vec<Vec<u8>> {
    // Far in the future, so that no entry has expired when the file is read.
    let (now, unix_ms) = (time::now(), 4_000_000_000_000);
    let peers = (1..=3u8).map(|last| (([10, 0, 0, last], 9090).into(), unix_ms)).collect();
    let backend = || BackendRef { rule: "web".into(), backend: "10.0.0.1:80".parse().unwrap() };
    let changes = [
        (
            OverrideKey::Client("203.0.113.0/24".parse().unwrap()),
            OverrideValue::Ban { close_connections: true },
        ),
        (
            OverrideKey::Drain(backend()),
            OverrideValue::Drain { fingerprint: 7, close_connections: true },
        ),
        (OverrideKey::Backend(backend()), OverrideValue::Weight { weight: 3, fingerprint: 7 }),
    ];
    let overrides = Overrides::new(PEER, &"n1".into());
    overrides.issue(now, unix_ms, &changes, None).expect("the override table has capacity");
    let all = [
        SavedState { node: PEER.node, state: state::State::default(), overrides: Vec::new() },
        SavedState {
            node: PEER.node,
            state: state::State { generation: 5, peers, ..state::State::default() },
            overrides: overrides.rows(now),
        },
    ];
    let written = all.iter().map(|saved| {
        let path = tempfile::tempdir().unwrap();
        StateDir::open(path.path()).unwrap().write(saved).unwrap();
        let files = fs::read_dir(path.path()).unwrap().map(|file| file.unwrap().path());
        let file = files.max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
        let text = fs::read_to_string(file).unwrap();
        let written_at = text.split("\"saved_ms\": ").nth(1).unwrap().split(',').next().unwrap();
        text.replace(written_at, &unix_ms.to_string()).into_bytes()
    });
    written.collect()
}

/// Complete push/pull exchanges in both directions, with every record that is valid in them.
fn push_pulls() -> Vec<Vec<u8>> {
    let view = ViewDigest { count: 1, hash: 1, is_reply: false };
    let overrides = OverridesDigest { count: 1, hash: 1 };
    let digest = Record::StateDigest(StateDigest { view, meta_hash: 1, overrides }).to_bytes();
    let accepted = golden_records().into_iter().filter(|record| {
        // Any other record ends the stream.
        stream::run_exchange(&member_initiated(&[&digest[..], record].concat()))
    });
    let accepted: Vec<_> = accepted.collect();
    assert!(accepted.len() >= 5, "{}", accepted.len());
    let everything = [&digest[..], &accepted.concat()].concat();
    let machine_initiated = [vec![1], encode_piece(framing::LAST, &everything)].concat();
    assert!(stream::run_exchange(&machine_initiated));
    let raw = [vec![0], encode_piece(framing::RAW, &[0, 40]), encode_piece(framing::RAW, &[7; 40])]
        .concat();
    let single_record_seeds =
        accepted.iter().map(|record| member_initiated(&[&digest[..], record].concat()));
    single_record_seeds.chain([member_initiated(&everything), machine_initiated, raw]).collect()
}

/// Encodes a `stream` fuzz input in which the peer connects, sends `records` in one final frame,
/// and then sends an empty final frame.
fn member_initiated(records: &[u8]) -> Vec<u8> {
    [vec![0], encode_piece(framing::LAST, records), encode_piece(framing::LAST, &[])].concat()
}

/// Addresses, admin URLs, a join token and admin command bodies, as an operator would write them.
fn operator_inputs() -> Vec<Vec<u8>> {
    let words = "127.0.0.1:80 [::1]:8080 [fe80::1%2]:1 app.internal:8082 a_b.example.:65535 \
                 http://127.0.0.1:9900 HTTP://[::1]:9900/ http://localhost n1:0 \
                 tgi_000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    let commands = [
        r#"{"client":"203.0.113.0/24","for":"1h 30m","cut":true,"wide":false}"#,
        r#"{"filter":{"status":"429,5xx","slower_than":"1s"},"after":{"session":1,"batch":2}}"#,
        r#"{"backend":"app.internal:80","rule":"web","weight":3}"#,
        r#"{"url":"https://a.test:8443/b?c#d","method":"PUT","headers":["Host: e"]}"#,
    ];
    words.split(' ').chain(commands).map(|word| word.as_bytes().to_vec()).collect()
}

/// A real ClientHello from the parser's tests, in one record and in two, and a minimal one.
fn client_hellos() -> Vec<Vec<u8>> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/net/src/client_hello/tests.rs");
    let text = fs::read_to_string(source).unwrap().replace("\\\n", "");
    let digits = |literal: &str| literal.split_whitespace().collect::<String>();
    let parses = |bytes: &Vec<u8>| matches!(read_hello(bytes), Ok(Some(_)));
    let real = text.split('"').find_map(|text| unhex(&digits(text)).filter(parses)).unwrap();
    let (one, two) = real[5..].split_at(70);
    let record = |part: &[u8]| [&[0x16, 3, 1, 0, part.len() as u8], part].concat();
    let split = [record(one), record(two)].concat();
    let body = [&[3, 1][..], &[7; 32], &[0, 0, 2, 0, 0x2f, 1, 0]].concat();
    let minimal = record(&[&[1, 0, 0, body.len() as u8], &body[..]].concat());
    assert!(parses(&split) && parses(&minimal));
    vec![real, split, minimal, b"GET / HTTP/1.1\r\n".to_vec()]
}

/// PROXY protocol v1 and v2 headers, including LOCAL, checksum and Unix socket variants.
fn proxy_headers() -> Vec<Vec<u8>> {
    let pairs = [("192.0.2.1:5", "198.51.100.1:443"), ("[2001:db8::1]:5", "192.0.2.1:443")];
    let (cipher, common_name) = (Some("TLS13_AES_128_GCM_SHA256"), Some("client.a"));
    let tls =
        ProxyTlsInfo { version: "TLSv1.3", cipher, common_name, verified: true, resumed: false };
    let versions = [HeaderVersion::V1, HeaderVersion::V2];
    let written = versions.into_iter().flat_map(|version| {
        let header = move |(source, destination): (&str, &str)| {
            let [source, destination] = [source, destination].map(|text| text.parse().unwrap());
            let (server_name, alpn) = (Some("a.b"), Some(&b"h2"[..]));
            let info = ProxyInfo { source, destination, server_name, alpn, tls: Some(tls) };
            write_header(version, &info)
        };
        pairs.into_iter().map(header).chain([write_local(version)])
    });
    // One header with a checksum, and one for a Unix socket.
    let fixed = |family, length| [&b"\r\n\r\n\0\r\nQUIT\n\x21"[..], &[family, 0, length]].concat();
    let with_checksum = [fixed(0, 7), vec![3, 0, 4, 0x3e, 0xc9, 0x89, 0x4e]].concat();
    let unix = [fixed(0x31, 216), vec![b'/'; 216]].concat();
    assert!(matches!(read_header(&with_checksum), Ok(Some(_))));
    written.chain([with_checksum, unix]).collect()
}
