use foca::{Member, State};
use tidegate_base::common::{Actor, BootId, NodeId};

use super::*;
use crate::membership::identity::Identity;
use crate::wire::MAX_PAYLOAD;
use crate::wire::limits::{
    LevelRow, LowKeyRow, MAX_LEVEL_ROWS, MAX_LOW_KEY_ROWS, MAX_REPORT_ROWS, ReportRow,
    WireAlgorithm,
};

fn actor() -> Actor {
    Actor { node: NodeId(0x0102_0304_0506_0708), boot: BootId::new(0x0a0b_0c0d_0e0f) }
}

fn identity() -> Identity {
    let address = "10.0.0.1:9090".parse().unwrap();
    Identity { actor: actor(), address, generation: 1_800_000_000_000 }
}

fn meta() -> Meta {
    let (name, digest, version) = ("n1".to_owned(), "d".to_owned(), "1.2.3".to_owned());
    let sync = Some(([10, 0, 0, 1], 9091).into());
    Meta { actor: actor(), seq: 1, name, digest, version, keys: vec![2, 1], sync }
}

fn sample_records() -> Vec<Record> {
    let key = [1, 2, 3, 4, 5, 6, 7, 8];
    let row = ReportRow { key, total: 300, tenure: 298, recent: 5, level: Some(-1.5) };
    let level = LevelRow { key, level: -0.5, acked: 300, remote: 20.0 };
    let window = WireAlgorithm::Window { limit: 60, window_ms: 60_000 };
    let address = "10.0.0.2:9090".parse().unwrap();
    vec![
        Record::Join(Join { identity: identity(), nonce: 9, meta: meta() }),
        Record::Challenge(Challenge {
            to: actor(),
            claimed_address: address,
            source_address: address,
            name: "n1".to_owned(),
            nonce: 9,
            highest_generation: 8,
        }),
        Record::JoinRejection(JoinRejection { to: actor(), holder: "n2".to_owned() }),
        Record::ClockSkew(ClockSkew { to: actor(), unix_ms: 7, sender_name: "n2".to_owned() }),
        Record::Meta(meta()),
        Record::Zone(Zone { name: Some("eu-1a".to_owned()) }),
        Record::PullMeta,
        Record::HealthDigest(HealthDigest { version: 3, interval_ms: 3000 }),
        Record::HealthPart(HealthPart {
            version: 3,
            part: 0,
            parts: 1,
            rows: vec![HealthRow {
                backend: 5,
                down: true,
                seq: 2,
                age_secs: 60,
                streak: 20,
                latency_us: 700,
            }],
        }),
        Record::Load(LoadRows { seq: 1, interval_ms: 3000, rows: vec![(5, 7)] }),
        Record::PullHealth,
        Record::Leaving(Leaving { actor: actor() }),
        Record::ViewDigest(ViewDigest { count: 3, hash: 4, is_reply: true }),
        Record::ViewPart(ViewPart { members: vec![Member::new(identity(), 1, State::Suspect)] }),
        Record::StateDigest(StateDigest {
            view: ViewDigest { count: 3, hash: 4, is_reply: false },
            meta_hash: 5,
            overrides: OverridesDigest { count: 6, hash: 7 },
        }),
        Record::Reports(Reports {
            seq: 4,
            limit: 1,
            algorithm: WireAlgorithm::Bucket { rate: 1000.0, burst: 200.0 },
            rows: vec![row],
            withheld: u32::MAX,
        }),
        Record::Reports(Reports {
            seq: 0,
            limit: 1,
            algorithm: window,
            rows: Vec::new(),
            withheld: u32::MAX,
        }),
        Record::Levels(Levels { seq: 4, limit: 1, rows: vec![level], withheld: u32::MAX }),
        Record::LowKeys(LowKeys {
            limit: 1,
            rows: vec![LowKeyRow { key, level: 1.5 }],
            withheld: u32::MAX,
        }),
        Record::SessionChallenge(SessionChallenge { nonce: 9, boot: actor().boot }),
        Record::DuplicateId(DuplicateId { first: actor(), second: actor() }),
        Record::TicketsDigest(TicketsDigest {
            epoch: 83_333,
            sums: [0, 7, u64::MAX],
            is_reply: true,
        }),
        Record::Ticket(TicketRow { epoch: 83_333, secret: [0xab; 32] }),
    ]
}

#[test]
fn records_round_trip() {
    let mut payload = Vec::new();
    sample_records().iter().for_each(|record| record.encode_into(&mut payload));
    assert_eq!(decode_records(&payload), Ok(sample_records()));
}

#[test]
fn skips_unknown_types_and_trailing_bytes() {
    let mut payload = vec![200, 0, 3, 1, 2, 3];
    let digest = Record::ViewDigest(ViewDigest { count: 3, hash: 4, is_reply: true });
    let mut extended = digest.to_bytes();
    extended.extend_from_slice(b"of a later version");
    extended[2] += 18;
    payload.extend_from_slice(&extended);
    Record::PullMeta.encode_into(&mut payload);
    assert_eq!(decode_records(&payload), Ok(vec![digest, Record::PullMeta]));
}

#[test]
fn rejects_truncated_records() {
    for record in sample_records() {
        let bytes = record.to_bytes();
        for length in 1..bytes.len() {
            assert_eq!(
                decode_records(&bytes[..length]),
                Err(Undecodable),
                "{record:?} cut at {length}"
            );
        }
    }
}

#[test]
fn full_datagrams_fit_decode_limit() {
    let (key, max) = ([255; 8], u32::MAX);
    let row = ReportRow { key, total: max, tenure: max, recent: max, level: Some(1.0) };
    let (seq, limit, window) =
        (max, u64::MAX, WireAlgorithm::Window { limit: max, window_ms: u64::MAX });
    let rows = vec![row; MAX_REPORT_ROWS];
    let reports =
        Record::Reports(Reports { seq, limit, algorithm: window, rows, withheld: u32::MAX });
    let level = LevelRow { key, level: 1.0, acked: max, remote: 1.0 };
    let levels = Record::Levels(Levels {
        seq,
        limit,
        rows: vec![level; MAX_LEVEL_ROWS],
        withheld: u32::MAX,
    });
    let low_keys = Record::LowKeys(LowKeys {
        limit,
        rows: vec![LowKeyRow { key, level: 1.0 }; MAX_LOW_KEY_ROWS],
        withheld: u32::MAX,
    });
    let member = Member::new(identity(), 1, State::Alive);
    let view = Record::ViewPart(ViewPart { members: vec![member; MAX_PAYLOAD / 36] });
    for full in [&reports, &levels, &low_keys] {
        assert!(full.to_bytes().len() <= MAX_PAYLOAD, "{}", full.to_bytes().len());
    }
    for record in [reports, levels, low_keys, view] {
        assert_eq!(decode_records(&record.to_bytes()), Ok(vec![record]));
    }
}

#[test]
fn debug_output_hides_ticket_secret() {
    let record = Record::Ticket(TicketRow { epoch: 83_333, secret: [171; 32] });
    assert_eq!(format!("{record:?}"), "Ticket(TicketRow(epoch 83333))");
}

#[test]
fn tickets_digest_covers_three_epochs() {
    let digest = TicketsDigest { epoch: 9, sums: [8, 9, 10], is_reply: false };
    for epoch in [0, 7, 11, u64::MAX] {
        assert_eq!(digest.sum(epoch), None);
    }
    assert!((8..=10).all(|epoch| digest.sum(epoch) == Some(epoch)));
    assert_eq!(TicketsDigest { epoch: u64::MAX, ..digest }.sum(u64::MAX), None);
    assert_eq!(TicketsDigest { epoch: 0, ..digest }.sum(0), Some(9));
}

#[test]
fn rejects_join_with_metadata_of_another_node() {
    let mut join = Join { identity: identity(), nonce: 9, meta: meta() };
    join.meta.actor.node = NodeId(5);
    assert_eq!(decode_records(&Record::Join(join).to_bytes()), Err(Undecodable));
}

#[test]
fn rejects_control_characters_in_peer_name() {
    let actor = Actor { node: NodeId(1), boot: BootId::new(2) };
    for (name, valid) in [("n1", true), ("knoten ä", true), ("n\n1", false), ("\x1b[2J", false)] {
        let name = name.to_owned();
        let (digest, version) = (String::new(), String::new());
        let source_address = ([10, 0, 0, 1], 9090).into();
        let records_with_name = [
            Record::Meta(Meta {
                actor,
                seq: 1,
                name: name.clone(),
                digest,
                version,
                keys: vec![],
                sync: None,
            }),
            Record::JoinRejection(JoinRejection { to: actor, holder: name.clone() }),
            Record::Challenge(Challenge {
                to: actor,
                claimed_address: source_address,
                source_address,
                name,
                nonce: 1,
                highest_generation: 0,
            }),
        ];
        for record in records_with_name {
            assert_eq!(decode_records(&record.to_bytes()).is_ok(), valid, "{record:?}");
        }
    }
}
