//! Malformed input is counted, changes no state, and never causes a panic.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{Member, State};
use proptest::collection::vec;
use proptest::prelude::*;
use tidegate_base::common::{Actor, BootId, NodeId};
use tidegate_cluster::machine::Input;
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::metrics::ClusterMetrics;
use tidegate_cluster::wire::limits::{ReportRow, Reports, WireAlgorithm};
use tidegate_cluster::wire::overrides::{BanRow, Stamp};
use tidegate_cluster::wire::records::{HealthDigest, Record, ViewPart};
use tidegate_cluster::wire::{Kind, PlainCodec};

use crate::fabric::{EPOCH_MS, Fabric, LAN};
use crate::overrides::{client, is_active_on};

const SECOND: Duration = Duration::from_secs(1);

/// The number of gossip messages that were dropped for `reason`.
pub(crate) fn dropped(metrics: &ClusterMetrics, reason: &str) -> u64 {
    metrics.dropped.iter().find(|(label, _)| *label == reason).map_or(0, |(_, count)| *count)
}

/// The number of datagrams that a node has accepted or dropped.
pub(crate) fn datagrams_seen(metrics: &ClusterMetrics) -> u64 {
    let received = metrics.received.iter().map(|(_, datagrams, _)| datagrams);
    received.chain(metrics.dropped.iter().map(|(_, count)| count)).sum()
}

/// Delivers `bytes` to host 0 as a datagram from the address `from`.
fn inject_datagram(fabric: &mut Fabric, from: &str, bytes: &[u8]) {
    let from: SocketAddr = from.parse().unwrap();
    fabric.input(0, Input::Datagram { from, bytes });
}

/// The identity (node ID and boot ID) of a process that is not a cluster member.
fn unknown_actor() -> Actor {
    Actor { node: NodeId(77), boot: BootId::new(7) }
}

/// The identity (node ID and boot ID) of the process on host `index`.
fn member_actor(fabric: &Fabric, index: usize) -> Actor {
    fabric.machine(index).identity().actor
}

/// A valid gossip payload that reports a million consumed tokens for one key.
pub(crate) fn counter_payload() -> Vec<u8> {
    let total = 1_000_000;
    let row = ReportRow {
        key: [0, 0, 0, 0, 0, 0, 0, 1],
        total,
        tenure: total,
        recent: total,
        level: None,
    };
    let algorithm = WireAlgorithm::Bucket { rate: 1.0, burst: 10.0 };
    Record::Reports(Reports { seq: 1, limit: 7, algorithm, rows: vec![row], withheld: 0 })
        .to_bytes()
}

#[test]
fn invalid_datagrams_are_counted_by_reason_and_ignored() {
    let mut fabric = Fabric::plaintext(41, LAN, 3);
    let to = Some(member_actor(&fabric, 0).node);
    let encode = |label: &str, sender: Actor, kind: Kind, payload: &[u8]| {
        PlainCodec::new(label, sender).encode(kind, to, payload)
    };
    let peer = member_actor(&fabric, 1);
    let valid = encode("sim", peer, Kind::Counters, &counter_payload());
    let with_byte = |offset: usize, byte: u8| {
        let mut bytes = valid.clone();
        bytes[offset] = byte;
        bytes
    };
    let health_digest =
        Record::HealthDigest(HealthDigest { version: 1, interval_ms: 1000 }).to_bytes();
    let mut codec = PlainCodec::new("sim", peer);
    let cases: Vec<(&str, &str, Vec<u8>)> = vec![
        ("too_short", "10.0.0.2:9090", vec![1; 39]),
        ("too_long", "10.0.0.2:9090", vec![1; 1201]),
        ("bad_version", "10.0.0.2:9090", with_byte(0, 9)),
        ("unknown_key", "10.0.0.2:9090", with_byte(1, 9)),
        ("bad_checksum", "10.0.0.2:9090", with_byte(30, 0xff)),
        ("bad_label", "10.0.0.2:9090", encode("other", peer, Kind::Counters, &counter_payload())),
        (
            "bad_checksum",
            "10.0.0.2:9090",
            codec.encode(Kind::Counters, Some(NodeId(3)), &counter_payload()),
        ),
        ("undecodable", "10.0.0.2:9090", encode("sim", peer, Kind::Swim, b"not foca's")),
        ("undecodable", "10.0.0.2:9090", encode("sim", peer, Kind::Counters, b"\x06\x00")),
        (
            "own",
            "10.0.0.2:9090",
            encode("sim", member_actor(&fabric, 0), Kind::Counters, &counter_payload()),
        ),
        (
            "unknown_sender",
            "10.0.0.2:9090",
            encode("sim", unknown_actor(), Kind::Counters, &counter_payload()),
        ),
        (
            "unknown_sender",
            "10.0.0.2:9090",
            encode("sim", unknown_actor(), Kind::Health, &health_digest),
        ),
        ("public_address", "8.8.8.8:9090", valid.clone()),
    ];
    for (reason, from, bytes) in cases {
        let before = fabric.machine(0).metrics();
        inject_datagram(&mut fabric, from, &bytes);
        let after = fabric.machine(0).metrics();
        assert_eq!(dropped(&after, reason), dropped(&before, reason) + 1, "{reason}");
        assert_eq!(datagrams_seen(&after), datagrams_seen(&before) + 1, "{reason} is counted once");
    }
    assert_eq!(fabric.machine(0).limit_sync().tables().key_and_row_counts(), (0, 0));
    inject_datagram(&mut fabric, "10.0.0.2:9090", &valid);
    assert_eq!(fabric.machine(0).limit_sync().tables().key_and_row_counts(), (1, 1));
    fabric.run(5 * SECOND);
    assert!(fabric.has_converged() && fabric.false_failures.is_empty());
}

#[test]
fn rejects_forged_join() {
    let mut fabric = Fabric::plaintext(42, LAN, 3);
    let outsider = fabric.add_host();
    fabric.start(outsider);
    // Replay the new node's first datagram from another address while it is cut off. The challenge
    // goes to the claimed address, so no node is admitted.
    for host in 0..3 {
        fabric.cut(host, outsider);
    }
    fabric.captured = Some(Vec::new());
    fabric.run(3 * SECOND);
    let captured = fabric.captured.take().unwrap();
    let source = fabric.hosts[outsider].source;
    let joins: Vec<_> = captured.iter().filter(|datagram| datagram.source == source).collect();
    assert!(!joins.is_empty());
    for datagram in &joins {
        inject_datagram(&mut fabric, "10.0.0.99:9090", &datagram.bytes);
    }
    fabric.run(SECOND);
    assert!(
        fabric
            .machine(0)
            .metrics()
            .received
            .iter()
            .any(|(kind, joins, _)| *kind == "join" && *joins > 0)
    );
    assert_eq!(fabric.machine(0).members().len(), 3);
    assert!(fabric.has_converged() || fabric.machine(outsider).members().len() == 1);
}

/// Host 1 sends 11,000 valid datagrams per second. Host 0 drops the excess, and still sees host 2
/// as alive.
#[test]
#[ignore = "slow without optimization"]
fn throttles_only_the_flooding_member() {
    let mut fabric = Fabric::plaintext(43, LAN, 3);
    let to = Some(member_actor(&fabric, 0).node);
    let mut flooder = PlainCodec::new("sim", member_actor(&fabric, 1));
    for _ in 0..10 {
        for _ in 0..11_000 {
            let bytes = flooder.encode(Kind::Counters, to, &counter_payload());
            inject_datagram(&mut fabric, "10.0.0.2:9090", &bytes);
        }
        fabric.run(SECOND);
    }
    let metrics = fabric.machine(0).metrics();
    let throttled = dropped(&metrics, "rate_limited");
    assert!((9_000..=11_500).contains(&throttled), "{throttled} were cut");
    assert_eq!(fabric.member_state(0, 2), Some(tidegate_cluster::MemberState::Alive));
}

#[test]
fn flood_from_unknown_senders_changes_no_state() {
    let mut fabric = Fabric::plaintext(44, LAN, 3);
    for node in 0..20_000u64 {
        let actor = Actor { node: NodeId(node + 1000), boot: BootId::new(node) };
        let kind = Kind::ALL[node as usize % Kind::ALL.len()];
        let to = fabric.machine(0).identity().actor.node;
        let bytes = PlainCodec::new("sim", actor).encode(kind, Some(to), &counter_payload());
        inject_datagram(&mut fabric, "10.0.0.2:9090", &bytes);
        if node % 200 == 0 {
            fabric.run(SECOND / 10);
        }
    }
    assert!(
        fabric.has_converged() && fabric.false_failures.is_empty(),
        "{}",
        fabric.describe_views()
    );
    let metrics = fabric.machine(0).metrics();
    assert_eq!(metrics.owned_rows, 0);
    assert!(dropped(&metrics, "rate_limited") > 0);
}

/// The highest generation of a node's identity wins in gossip. If a peer announces a much higher
/// generation for a node, the node must take an even higher one and rejoin.
#[test]
fn node_recovers_quickly_from_forged_generation() {
    let mut fabric = Fabric::plaintext(46, LAN, 3);
    let victim = fabric.machine(1).identity();
    let forged = Identity { generation: victim.generation + 1_000_000, ..victim };
    let part = ViewPart { members: vec![Member::new(forged, 0, State::Alive)] };
    let to = Some(member_actor(&fabric, 0).node);
    let mut forger = PlainCodec::new("sim", member_actor(&fabric, 2));
    let bytes = forger.encode(Kind::View, to, &Record::ViewPart(part).to_bytes());
    inject_datagram(&mut fabric, "10.0.0.3:9090", &bytes);
    fabric.run(SECOND);
    fabric.run_until("the victim rejoins", 5 * SECOND, Fabric::has_converged);
    assert!(fabric.machine(1).identity().generation > forged.generation);
}

/// One datagram carries three bans. The ban with a timestamp decades in the future is dropped. The
/// other bans take effect, although one comes from a clock that is a year ahead.
#[test]
fn future_dated_override_does_not_drop_others_in_datagram() {
    let mut fabric = Fabric::plaintext(47, LAN, 2);
    let (local, peer) = (member_actor(&fabric, 0), member_actor(&fabric, 1));
    let ban = |client: &str, version| {
        let issuer = "peer".to_owned();
        let stamp = Stamp { version, writer: peer, by: issuer, left_ms: None, keep_ms: None };
        Record::Ban(BanRow { client: client.into(), cut: Some(false), stamp }).to_bytes()
    };
    let payload = [
        ban("10.9.0.1/32", 2 * EPOCH_MS),
        ban("10.9.0.2/32", EPOCH_MS),
        ban("10.9.0.3/32", EPOCH_MS + 365 * 24 * 3_600_000),
    ]
    .concat();
    let before = fabric.machine(0).metrics();
    let bytes = PlainCodec::new("sim", peer).encode(Kind::Overrides, Some(local.node), &payload);
    inject_datagram(&mut fabric, "10.0.0.2:9090", &bytes);
    let after = fabric.machine(0).metrics();
    assert_eq!(dropped(&after, "future_generation"), dropped(&before, "future_generation") + 1);
    assert_eq!(datagrams_seen(&after), datagrams_seen(&before) + 1, "counted once");
    assert!(!is_active_on(&fabric, 0, &client(0x0a09_0001)));
    assert!(is_active_on(&fabric, 0, &client(0x0a09_0002)));
    assert!(is_active_on(&fabric, 0, &client(0x0a09_0003)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow without optimization"]
    fn random_payloads_never_panic(
        datagrams in vec((any::<bool>(), 0..Kind::ALL.len(), vec(any::<u8>(), 0..200)), 1..40)
    ) {
        let mut fabric = Fabric::plaintext(45, LAN, 2);
        let to = Some(member_actor(&fabric, 0).node);
        let before = datagrams_seen(&fabric.machine(0).metrics());
        for (from_member, kind, payload) in &datagrams {
            let sender = if *from_member { member_actor(&fabric, 1) } else { unknown_actor() };
            let bytes = PlainCodec::new("sim", sender).encode(Kind::ALL[*kind], to, payload);
            inject_datagram(&mut fabric, "10.0.0.2:9090", &bytes);
        }
        let after = datagrams_seen(&fabric.machine(0).metrics());
        prop_assert_eq!(after - before, datagrams.len() as u64);
        fabric.run(3 * SECOND);
        prop_assert!(fabric.has_converged());
    }

    #[test]
    #[ignore = "slow without optimization"]
    fn mutated_traffic_never_panics(seed in any::<u64>()) {
        let mut fabric = Fabric::new(seed, LAN);
        for _ in 0..3 {
            fabric.add_host();
        }
        fabric.corruption_rate = 0.3;
        for host in 0..3 {
            fabric.start(host);
        }
        fabric.run(5 * SECOND);
        // Forged datagrams with a valid checksum may leave false members, but their number is
        // bounded.
        prop_assert!(fabric.max_backlog < 2000, "a backlog of {}", fabric.max_backlog);
        for host in 0..3 {
            prop_assert!(fabric.machine(host).members().len() < 200);
        }
    }
}
