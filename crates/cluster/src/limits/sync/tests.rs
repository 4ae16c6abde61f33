use parking_lot::Mutex;
use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId, time};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{Algorithm, ClusterSize, LevelUpdate, LimitSpec, Quota, UsageReport};

use super::holder::reports::BYTES_PER_REPORT;
use super::schedule::{BUSY_POLL_INTERVAL, IDLE_AFTER};
use super::tables::limit_tables::{
    FOREIGN_SPEC_TIMEOUT, FOREIGN_TABLE_RETENTION, MAX_FOREIGN_LIMITS, MAX_SILENT_FOREIGN_LIMITS,
};
use super::*;
use crate::limits::owners::{KeyOwners, Owners};
use crate::routes::Routes;
use crate::wire::limits::{
    LevelRow, Levels as LevelRows, LowKeyRow, LowKeys, ReportRow, Reports, WireAlgorithm,
};
use crate::wire::records::{Record, decode_records};
use crate::wire::usage::Request;

const LIMIT: LimitId = LimitId(9);
const MS: Duration = Duration::from_millis(1);
const ALGORITHM: Algorithm = Algorithm::TokenBucket(Quota { rate: 0.001, burst: 200.0 });

/// A mock limiter that supplies reports and records the updates it receives.
#[derive(Default)]
struct MockLimiter {
    reports: Mutex<Vec<UsageReport>>,
    levels: Mutex<Vec<(KeyHash, LevelUpdate)>>,
    low_keys: Mutex<Vec<KeyHash>>,
    owner_silences: Mutex<Vec<(KeyHash, Duration)>>,
    lacks_limit: bool,
    share: Option<f64>,
}

impl MockLimiter {
    /// Queues a usage report in which `key` has used `total` tokens.
    fn spend(&self, key: u64, total: u64) {
        let recent = total as u32;
        let (key, level) = (KeyHash(key), None);
        let report = UsageReport { limit: LIMIT, key, total, tenure: recent, recent, level };
        self.reports.lock().push(report);
    }
}

impl UsageSource for MockLimiter {
    fn drain(&self, _: Instant, _: bool, max_reports: usize, out: &mut Vec<UsageReport>) {
        let mut reports = self.reports.lock();
        let max_reports = max_reports.min(reports.len());
        out.extend(reports.drain(..max_reports));
    }

    fn report(&self, _: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport> {
        Some(UsageReport { limit, key, total: 70, tenure: 70, recent: 70, level: None })
    }
}

impl LevelSink for MockLimiter {
    fn apply_level(&self, _: Instant, _: LimitId, key: KeyHash, level: LevelUpdate) {
        self.levels.lock().push((key, level));
    }

    fn apply_low_level(&self, _: Instant, _: LimitId, key: KeyHash, _: f32) {
        self.low_keys.lock().push(key);
    }

    fn apply_owner_silence(&self, _: Instant, _: LimitId, key: KeyHash, elapsed: Duration) {
        self.owner_silences.lock().push((key, elapsed));
    }

    fn set_cluster_size(&self, _: Instant, _: ClusterSize) {}

    fn limit_spec(&self, limit: LimitId, _: Instant) -> Option<LimitSpec> {
        let meter = Meter::new(ALGORITHM, 0);
        let meter = self.share.map_or(meter, |share| meter.slowed(share));
        let known = limit == LIMIT && !self.lacks_limit;
        known.then_some(LimitSpec { algorithm: ALGORITHM, meter, keys: 1024 })
    }
}

fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), boot: BootId::new(1) }
}

struct Node {
    sync: LimitSync,
    limiter: MockLimiter,
}

impl Node {
    fn new(node: u64, now: Instant) -> Node {
        let mut sync = LimitSync::new(actor(node), now, 0, node, REPORT_INTERVAL);
        let limiter = MockLimiter::default();
        sync.set_members(
            now,
            &[1, 2, 3].map(|node| (actor(node), 0)),
            &Default::default(),
            &limiter,
        );
        // Make all members established rather than new.
        sync.transport = Transport::new(actor(node), now);
        sync.handover = Handover::default();
        sync.schedule.end_interval(now);
        Node { sync, limiter }
    }

    fn poll(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        self.sync.poll(now, &self.limiter, &self.limiter, 100_000);
        self.sync.take_payloads(now)
    }

    fn receive(&mut self, now: Instant, from: u64, payload: &[u8]) {
        for record in decode_records(payload).unwrap() {
            match record {
                Record::Reports(reports) => {
                    self.sync.receive_reports(now, actor(from), &reports, &self.limiter);
                }
                Record::Levels(levels) => {
                    self.sync.receive_levels(now, actor(from), &levels, &self.limiter);
                }
                Record::LowKeys(low_keys) => {
                    self.sync.receive_low_keys(now, actor(from), &low_keys, &self.limiter);
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Returns a key whose owners are the nodes `primary` and `backup`.
fn key_owned_by(primary: u64, backup: u64) -> u64 {
    let owners = Owners::new([actor(1), actor(2), actor(3)]);
    let expected_owners = KeyOwners { primary: actor(primary), backup: Some(actor(backup)) };
    (1..).find(|key| owners.for_key(LIMIT, KeyHash(*key)) == Some(expected_owners)).unwrap()
}

fn payload_to(sent: &[(Actor, Vec<u8>)], node: u64) -> Option<&[u8]> {
    sent.iter()
        .find(|(recipient, _)| *recipient == actor(node))
        .map(|(_, payload)| payload.as_slice())
}

#[test]
fn report_goes_to_owner_and_backup_but_only_owner_responds() {
    let now = time::now();
    let [mut node1, mut node2, mut node3] = [1, 2, 3].map(|node| Node::new(node, now));
    let key = key_owned_by(2, 3);
    node1.limiter.spend(key, 50);
    let sent = node1.poll(now);
    node2.receive(now, 1, payload_to(&sent, 2).unwrap());
    node3.receive(now, 1, payload_to(&sent, 3).unwrap());
    assert!(node3.sync.take_payloads(now).is_empty());
    // The backup's local bucket is unchanged, because it admitted nothing.
    assert!(node3.limiter.levels.lock().is_empty() && node3.limiter.low_keys.lock().is_empty());
    let responses = node2.sync.take_payloads(now);
    node1.receive(now + MS, 2, payload_to(&responses, 1).unwrap());
    let update = node1.limiter.levels.lock()[0];
    assert_eq!((update.0, update.1.level.round(), update.1.acked), (KeyHash(key), 150.0, 50));
    assert_eq!(node1.sync.rtt(), MS);
    // Both have the same records.
    for node in [&node2, &node3] {
        assert_eq!(node.sync.tables.key_and_row_counts(), (1, 1));
    }
}

#[test]
fn owner_applies_level_locally_without_datagram() {
    let now = time::now();
    let mut node1 = Node::new(1, now);
    node1.limiter.spend(key_owned_by(1, 2), 60);
    let sent = node1.poll(now);
    assert_eq!(sent.len(), 1, "only the backup gets a datagram");
    assert!(payload_to(&sent, 2).is_some());
    assert_eq!(node1.limiter.levels.lock()[0].1.level.round(), 140.0);
}

/// Node 2 owns the key and uses most of its tokens. Node 1 has reported the key and gets the
/// new level, while node 3 has not and gets a warning.
#[test]
fn reporters_get_new_level_and_other_members_get_low_warning() {
    let now = time::now();
    let [mut node1, mut node2, mut node3] = [1, 2, 3].map(|node| Node::new(node, now));
    let key = key_owned_by(2, 1);
    node1.limiter.spend(key, 10);
    let sent = node1.poll(now);
    node2.receive(now, 1, payload_to(&sent, 2).unwrap());
    node2.sync.take_payloads(now);
    node2.limiter.spend(key, 120);
    let sent = node2.poll(now + 10 * MS);
    node1.receive(now + 11 * MS, 2, payload_to(&sent, 1).unwrap());
    assert_eq!(node1.limiter.levels.lock().last().unwrap().1.level.round(), 70.0);
    node3.receive(now + 11 * MS, 2, payload_to(&sent, 3).unwrap());
    assert_eq!(*node3.limiter.low_keys.lock(), [KeyHash(key)]);
}

/// Only node 2, the key's owner, may set its level. The backup and unknown nodes are ignored.
#[test]
fn ignores_levels_from_nodes_other_than_responder() {
    let now = time::now();
    let mut node1 = Node::new(1, now);
    let key = key_owned_by(2, 3);
    let row = LevelRow { key: key.to_be_bytes(), level: -1e9, acked: 0, remote: 0.0 };
    let levels = LevelRows { seq: 0, limit: LIMIT.0, rows: vec![row], withheld: 0 };
    let low_keys = LowKeys {
        limit: LIMIT.0,
        rows: vec![LowKeyRow { key: key.to_be_bytes(), level: -1e9 }],
        withheld: 0,
    };
    for from in [3, 1, 77] {
        node1.sync.receive_levels(now, actor(from), &levels, &node1.limiter);
        node1.sync.receive_low_keys(now, actor(from), &low_keys, &node1.limiter);
    }
    assert!(node1.limiter.levels.lock().is_empty() && node1.limiter.low_keys.lock().is_empty());
    node1.sync.receive_levels(now, actor(2), &levels, &node1.limiter);
    assert_eq!(node1.limiter.levels.lock().len(), 1);
}

#[test]
fn silent_owner_causes_resend_then_failover_to_backup() {
    let start = time::now();
    let [mut node1, mut node3] = [1, 3].map(|node| Node::new(node, start));
    let key = key_owned_by(2, 3);
    node1.limiter.spend(key, 50);
    let mut now = start;
    let sent = node1.poll(now);
    // The backup receives the same report.
    node3.receive(now, 1, payload_to(&sent, 3).unwrap());
    let mut responses = Vec::new();
    while responses.is_empty() {
        now += 5 * MS;
        assert!(now < start + 200 * MS, "the backup never responded");
        let sent = node1.poll(now);
        if let Some(payload) = payload_to(&sent, 3) {
            node3.receive(now, 1, payload);
            responses = node3.sync.take_payloads(now);
        }
    }
    let elapsed = now - start;
    assert!((100 * MS..=110 * MS).contains(&elapsed), "{elapsed:?}");
    assert!(
        node1
            .limiter
            .owner_silences
            .lock()
            .iter()
            .all(|(silent_key, _)| *silent_key == KeyHash(key))
    );
    let total_silence: Duration =
        node1.limiter.owner_silences.lock().iter().map(|(_, elapsed)| *elapsed).sum();
    assert!(total_silence >= 90 * MS, "{total_silence:?}");
    node1.receive(now, 3, payload_to(&responses, 1).unwrap());
    assert_eq!(node1.limiter.levels.lock()[0].1.level.round(), 130.0);
    assert_eq!(node1.sync.totals().failovers, 1);
    // The failover lasts three seconds, and then the owner is used again.
    assert_eq!(
        node1.sync.transport.responder(&node1.sync.tables, now, LIMIT, KeyHash(key)),
        Some(actor(3))
    );
    let later = now + Duration::from_secs(3);
    assert_eq!(
        node1.sync.transport.responder(&node1.sync.tables, later, LIMIT, KeyHash(key)),
        Some(actor(2))
    );
}

#[test]
fn stalled_owner_still_receives_reports_after_failover() {
    let start = time::now();
    let [mut node1, mut node2, mut node3] = [1, 2, 3].map(|node| Node::new(node, start));
    let key = key_owned_by(2, 3);
    node1.limiter.spend(key, 50);
    let mut now = start;
    while node1.sync.transport.responder(&node1.sync.tables, now, LIMIT, KeyHash(key))
        == Some(actor(2))
    {
        assert!(now < start + 200 * MS, "no failover happened");
        node1.poll(now);
        now += 5 * MS;
    }
    node1.limiter.spend(key, 120);
    let queued = node1.poll(now + 5 * MS);
    // The owner resumes and receives the queued reports, so its level includes all usage.
    now += 10 * MS;
    node2.receive(now, 1, payload_to(&queued, 2).unwrap());
    let sent = node2.sync.take_payloads(now);
    assert!(payload_to(&sent, 1).is_none(), "no response was requested");
    // A node that does not use the key is still warned that it runs low.
    node3.receive(now, 2, payload_to(&sent, 3).unwrap());
    assert_eq!(*node3.limiter.low_keys.lock(), [KeyHash(key)]);
    node2.limiter.spend(key, 30);
    node2.poll(now);
    assert_eq!(node2.limiter.levels.lock()[0].1.level.round(), 50.0);
}

/// The owner does not have the limit in its configuration, so it counts with the parameters in
/// the report.
#[test]
fn foreign_limit_gets_table_until_idle() {
    let now = time::now();
    let [mut node1, mut node2] = [1, 2].map(|node| Node::new(node, now));
    node2.limiter.lacks_limit = true;
    node1.limiter.spend(key_owned_by(2, 3), 50);
    let sent = node1.poll(now);
    node2.receive(now, 1, payload_to(&sent, 2).unwrap());
    let responses = node2.sync.take_payloads(now);
    node1.receive(now, 2, payload_to(&responses, 1).unwrap());
    assert_eq!(node1.limiter.levels.lock()[0].1.level.round(), 150.0);
    // The table is dropped once reports have stopped and its buckets are full.
    let poll_until_swept = |node2: &mut Node, offset: Duration| {
        (0..64).for_each(|round| {
            node2.poll(now + offset + round * REPORT_INTERVAL);
        });
        node2.sync.tables.key_and_row_counts()
    };
    assert_eq!(poll_until_swept(&mut node2, 2 * FOREIGN_TABLE_RETENTION), (1, 1));
    assert_eq!(poll_until_swept(&mut node2, Duration::from_secs(100_000)), (0, 0));
    assert_eq!(node2.sync.tables.memory_usage(), 0);
}

/// Two nodes report different bursts for a limit that the owner lacks, as during a rollout. The
/// first burst applies until it is no longer reported, and usage is preserved across the
/// switch.
#[test]
fn first_spec_of_foreign_limit_applies_while_reported() {
    let now = time::now();
    let mut node2 = Node::new(2, now);
    let key = KeyHash(key_owned_by(2, 3));
    let mut report = |at, from, burst: f64, total| {
        let algorithm = WireAlgorithm::Bucket { rate: 0.001, burst };
        let row = ReportRow {
            key: key.0.to_be_bytes(),
            total,
            tenure: total,
            recent: total,
            level: None,
        };
        let reports = Reports { seq: 1, limit: 5, algorithm, rows: vec![row], withheld: 0 };
        node2.sync.receive_reports(at, actor(from), &reports, &node2.limiter);
        let table = node2.sync.tables.get(LimitId(5)).unwrap();
        node2.sync.tables.level(at, LimitId(5), key, &table.meter).unwrap().round()
    };
    assert_eq!(report(now, 1, 20.0, 15), 5.0);
    for total in 1..4 {
        assert_eq!(report(now, 3, 10.0, total), 5.0 - f64::from(total));
    }
    assert_eq!(report(now + FOREIGN_SPEC_TIMEOUT, 1, 20.0, 15), 2.0);
    assert_eq!(
        report(now + 3 * FOREIGN_SPEC_TIMEOUT, 3, 10.0, 3),
        0.0,
        "18 tokens are used, and the new burst is 10"
    );
}

/// Reports for limits that this node has not configured create only a bounded number of tables.
#[test]
#[ignore = "slow without optimization"]
fn foreign_limit_count_is_bounded() {
    let now = time::now();
    let mut node2 = Node::new(2, now);
    node2.sync.tables.replace_catalog(Default::default());
    let algorithm = WireAlgorithm::Bucket { rate: 1.0, burst: 10.0 };
    let row = ReportRow { key: [1; 8], total: 1, tenure: 1, recent: 1, level: None };
    for limit in (100..).take(MAX_FOREIGN_LIMITS + 10) {
        let reports = Reports { seq: 1, limit, algorithm, rows: vec![row], withheld: 0 };
        node2.sync.receive_reports(now, actor(1), &reports, &node2.limiter);
    }
    assert_eq!(node2.sync.tables.limits().count(), MAX_FOREIGN_LIMITS);
    // The limits with the oldest reports make room.
    let reports = Reports { seq: 2, limit: 100, algorithm, rows: vec![row], withheld: 0 };
    node2.sync.receive_reports(now + MS, actor(1), &reports, &node2.limiter);
    let now = now + 2 * FOREIGN_TABLE_RETENTION;
    node2.sync.tables.sweep(now, &node2.limiter);
    assert_eq!(node2.sync.tables.limits().count(), MAX_SILENT_FOREIGN_LIMITS);
    assert!(node2.sync.tables.get(LimitId(100)).is_some());
    node2.sync.tables.sweep(now, &node2.limiter);
    let table_count = node2.sync.tables.limits().count();
    // Invalid parameters create no table.
    for algorithm in [
        WireAlgorithm::Bucket { rate: f64::NAN, burst: 10.0 },
        WireAlgorithm::Bucket { rate: 1.0, burst: -1.0 },
        WireAlgorithm::Window { limit: 0, window_ms: 1 },
    ] {
        let reports = Reports { seq: 1, limit: 5, algorithm, rows: vec![row], withheld: 0 };
        node2.sync.receive_reports(now, actor(1), &reports, &node2.limiter);
    }
    assert_eq!(node2.sync.tables.limits().count(), table_count);
}

#[test]
fn urgent_usage_is_reported_immediately_within_poll_rate() {
    let start = time::now();
    let mut node1 = Node::new(1, start);
    let idle_at = start + 2 * IDLE_AFTER;
    node1.poll(idle_at);
    node1.sync.run_exchange(idle_at, &mut Routes::default(), &node1.limiter, &node1.limiter);
    assert_eq!(node1.sync.next_deadline(), idle_at + REPORT_INTERVAL);
    let later = idle_at + 50 * MS;
    node1.limiter.spend(key_owned_by(1, 2), 5);
    node1.sync.poll_soon(later);
    assert!(!node1.poll(later).is_empty());
    node1.sync.poll_soon(later + MS);
    assert_eq!(node1.sync.next_deadline(), later + BUSY_POLL_INTERVAL);
}

#[test]
fn reports_over_budget_are_sent_at_next_poll() {
    let now = time::now();
    let mut node1 = Node::new(1, now);
    (0..100).for_each(|key| node1.limiter.spend(key + 1, 10));
    assert!(node1.sync.poll(now, &node1.limiter, &node1.limiter, 10 * BYTES_PER_REPORT));
    assert_eq!(node1.limiter.reports.lock().len(), 90);
    let now = now + BUSY_POLL_INTERVAL;
    assert!(!node1.sync.poll(now, &node1.limiter, &node1.limiter, 1000 * BYTES_PER_REPORT));
    assert!(node1.limiter.reports.lock().is_empty());
    // With no send budget, nothing is drained.
    node1.limiter.spend(1, 20);
    node1.sync.poll(now + BUSY_POLL_INTERVAL, &node1.limiter, &node1.limiter, 0);
    assert_eq!(node1.limiter.reports.lock().len(), 1);
}

#[test]
fn nodes_with_different_shares_agree_on_usage() {
    for (reporter_share, owner_share) in [(0.5, 1.0), (1.0, 0.5), (0.5, 0.5)] {
        let (now, key) = (time::now(), key_owned_by(2, 3));
        let (mut reporter, mut owner) = (Node::new(1, now), Node::new(2, now));
        (reporter.limiter.share, owner.limiter.share) = (Some(reporter_share), Some(owner_share));
        let level = 200.0 * reporter_share as f32 - 30.0;
        reporter.limiter.spend(key, 30);
        reporter.limiter.reports.lock()[0].level = Some(level);
        owner.receive(now, 1, payload_to(&reporter.poll(now), 2).unwrap());
        let used = owner.sync.tables.tokens_used(now, (LIMIT, KeyHash(key)), &owner.limiter);
        assert_eq!(used.round(), 30.0);
        reporter.receive(now, 2, payload_to(&owner.sync.take_payloads(now), 1).unwrap());
        assert_eq!(reporter.limiter.levels.lock()[0].1.level.round(), level);
    }
}

/// Nodes 2 and 3 of four nodes in two zones. Node 1 owns `key`, and node 3 is its backup. Node 2 is
/// next in rank, but has no copy, because it is in the owner's zone.
struct Succession {
    now: Instant,
    key: KeyHash,
    zones: ZoneNames,
    limiter: MockLimiter,
    successor: LimitSync,
    backup: LimitSync,
}

impl Succession {
    /// Lets the key use 150 tokens, and then gives the successor these `members`.
    fn new(members: &[u64]) -> Succession {
        let zones = [(1, "a"), (2, "a"), (3, "b"), (4, "b")];
        let zones: ZoneNames =
            zones.into_iter().map(|(id, zone)| (actor(id), zone.into())).collect();
        let all = Owners::new((1..=4).map(actor));
        let ranks = |key: &u64| all.ranked(LIMIT, KeyHash(*key)).eq((1..=4).map(actor));
        let key = KeyHash((1..).find(ranks).unwrap());
        let (now, limiter) = (time::now(), MockLimiter::default());
        let [successor, backup] = [2, 3].map(|id| {
            let mut sync = LimitSync::new(actor(id), now, 0, id, REPORT_INTERVAL);
            sync.set_members(now, &[1, 2, 3, 4].map(|id| (actor(id), 0)), &zones, &limiter);
            sync.poll(now, &limiter, &limiter, 100_000);
            // The other nodes never respond, so they are left out.
            sync.set_peers(now, &[actor(5 - id)].into(), &limiter);
            sync
        });
        let mut nodes = Succession { now, key, zones, limiter, successor, backup };
        while !nodes.successor.catch_up.has_caught_up(&nodes.successor.transport.links) {
            nodes.request_status();
            nodes.exchange(MS);
            assert!(nodes.now < now + 200 * MS, "the nodes are not in sync");
        }
        let report = nodes.report(0, 150);
        nodes.backup.receive_reports(nodes.now, actor(1), &report, &nodes.limiter);
        let members: Vec<_> = members.iter().map(|id| (actor(*id), 0)).collect();
        nodes.successor.set_members(nodes.now, &members, &nodes.zones, &nodes.limiter);
        nodes
    }

    fn report(&self, seq: u32, total: u32) -> Reports {
        let key = self.key.0.to_be_bytes();
        let rows = vec![ReportRow { key, total, tenure: total, recent: total, level: None }];
        Reports { seq, limit: LIMIT.0, algorithm: ALGORITHM.into(), rows, withheld: 0 }
    }

    /// Sends the successor a report from node 4, and returns whether the successor holds it.
    fn holds_report(&mut self, seq: u32, total: u32) -> bool {
        let report = self.report(seq, total);
        self.successor.receive_reports(self.now, actor(4), &report, &self.limiter);
        self.successor.owner.has_held_reports()
    }

    fn request_status(&mut self) {
        let LimitSync { catch_up, transport, tables, .. } = &mut self.successor;
        catch_up.send_status_requests(&mut transport.links, self.now, true, tables);
    }

    /// Advances the time by `step`, and delivers the usage messages in both directions.
    fn exchange(&mut self, step: Duration) {
        self.now += step;
        deliver_usage(self.now, (&mut self.successor, &mut self.backup), &self.limiter);
        deliver_usage(self.now, (&mut self.backup, &mut self.successor), &self.limiter);
    }

    fn poll_successor(&mut self) {
        self.successor.poll(self.now, &self.limiter, &self.limiter, 100_000);
    }
}

/// The reporter can learn of the owner's death before or after the successor.
#[test]
fn successor_fetches_a_key_before_it_responds_to_reports() {
    for members in [&[2, 3, 4][..], &[1, 2, 3, 4]] {
        let mut nodes = Succession::new(members);
        assert!(nodes.holds_report(7, 10));
        let mut levels = Vec::new();
        for _ in 0..20 {
            nodes.exchange(MS);
            for (_, payload) in nodes.successor.take_payloads(nodes.now) {
                for record in decode_records(&payload).unwrap() {
                    if let Record::Levels(response) = record {
                        levels.push((response.seq, response.rows[0].level.round()));
                    }
                }
            }
        }
        assert_eq!(levels, [(7, 40.0)], "{members:?}");
    }
}

#[test]
fn successor_fetches_a_key_once_per_change() {
    let mut nodes = Succession::new(&[2, 3, 4]);
    assert!(nodes.holds_report(7, 10));
    // The result of the fetch expires in this time.
    (0..200).for_each(|_| nodes.exchange(MS));
    assert!(!nodes.holds_report(8, 20));
    let members = [2, 3].map(|id| (actor(id), 0));
    nodes.successor.set_members(nodes.now, &members, &nodes.zones, &nodes.limiter);
    let report = nodes.report(9, 30);
    nodes.successor.receive_reports(nodes.now, actor(3), &report, &nodes.limiter);
    assert!(nodes.successor.owner.has_held_reports());
}

#[test]
fn successor_still_holds_reports_after_a_timeout_of_the_backup() {
    let mut nodes = Succession::new(&[2, 3, 4]);
    // All messages are lost for two seconds.
    for _ in 0..2000 {
        nodes.now += MS;
        nodes.request_status();
        nodes.successor.run_exchange(
            nodes.now,
            &mut Routes::default(),
            &nodes.limiter,
            &nodes.limiter,
        );
        nodes.poll_successor();
    }
    assert!(!nodes.successor.transport.links.is_responsive(actor(3)));
    // Reports do not wait for an unresponsive peer.
    assert!(!nodes.holds_report(7, 10));
    for _ in 0..1000 {
        nodes.request_status();
        nodes.exchange(MS);
    }
    assert!(nodes.successor.transport.links.is_responsive(actor(3)));
    assert!(nodes.holds_report(8, 20));
}

/// The backup keeps the earlier members, so the successor never catches up.
#[test]
fn successor_holds_reports_until_a_minute_after_the_last_copy() {
    for (seconds, is_held) in [(70, true), (100, false)] {
        let mut nodes = Succession::new(&[2, 3, 4]);
        for step in 0..100 * seconds {
            if step == 3000 {
                let Succession { now, key, limiter, backup, .. } = &mut nodes;
                let (batches, _) =
                    backup.tables.pack_keys(*now, LIMIT, [*key].into_iter(), &*limiter);
                for records in batches {
                    backup.transport.links.send(*now, actor(2), Request::Store(records));
                }
            }
            nodes.exchange(10 * MS);
            nodes.poll_successor();
        }
        assert_eq!(nodes.holds_report(7, 10), is_held, "after {seconds} s");
    }
}

fn deliver_usage(
    now: Instant,
    (from, to): (&mut LimitSync, &mut LimitSync),
    limiter: &MockLimiter,
) {
    let routes = &mut Routes::default();
    for (_, payload) in from.run_exchange(now, routes, limiter, limiter) {
        for record in decode_records(&payload).unwrap() {
            if let Record::Usage(message) = record {
                to.receive_usage(now, from.tables.local(), message, routes, limiter, limiter);
            }
        }
    }
}
