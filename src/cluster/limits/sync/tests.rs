use parking_lot::Mutex;

use super::limit_tables::{AGREED, FOREIGN_KEPT, MOST_FOREIGN};
use super::*;
use crate::base::{BootId, NodeId, time};
use crate::cluster::wire::limits::{Counts, LevelRow, TokenReply};
use crate::cluster::wire::records::{Record, records};
use crate::traffic::{Algorithm, ClusterSize, LimitSpec, Quota};

const LIMIT: LimitId = LimitId(9);
const MS: Duration = Duration::from_millis(1);
const ALGORITHM: Algorithm = Algorithm::TokenBucket(Quota { rate: 0.001, burst: 200.0 });

/// A mock limiter that supplies reports and records the updates it receives.
#[derive(Default)]
struct Limiter {
    reports: Mutex<Vec<UsageReport>>,
    levels: Mutex<Vec<(KeyHash, LevelUpdate)>>,
    low_keys: Mutex<Vec<KeyHash>>,
    assumed: Mutex<Vec<(KeyHash, Duration)>>,
    foreign: bool,
}

impl Limiter {
    fn spends(&self, key: u64, total: u64) {
        let recent = total as u32;
        let (key, level) = (KeyHash(key), None);
        let report = UsageReport { limit: LIMIT, key, total, tenure: recent, recent, level };
        self.reports.lock().push(report);
    }
}

impl UsageSource for Limiter {
    fn drain(&self, _: Instant, _: bool, most: usize, out: &mut Vec<UsageReport>) {
        let mut reports = self.reports.lock();
        let most = most.min(reports.len());
        out.extend(reports.drain(..most));
    }

    fn report(&self, _: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport> {
        Some(UsageReport { limit, key, total: 70, tenure: 70, recent: 70, level: None })
    }
}

impl LevelSink for Limiter {
    fn apply_level(&self, _: Instant, _: LimitId, key: KeyHash, level: LevelUpdate) {
        self.levels.lock().push((key, level));
    }

    fn apply_low_level(&self, _: Instant, _: LimitId, key: KeyHash, _: f32) {
        self.low_keys.lock().push(key);
    }

    fn apply_owner_silence(&self, _: Instant, _: LimitId, key: KeyHash, during: Duration) {
        self.assumed.lock().push((key, during));
    }

    fn set_cluster_size(&self, _: Instant, _: ClusterSize) {}

    fn limit_spec(&self, limit: LimitId, _: Instant) -> Option<LimitSpec> {
        let meter = Meter::new(ALGORITHM, 0);
        let known = limit == LIMIT && !self.foreign;
        known.then_some(LimitSpec { algorithm: ALGORITHM, meter, keys: 1024 })
    }
}

fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), boot: BootId::new(1) }
}

struct Node {
    sync: LimitSync,
    limiter: Limiter,
}

impl Node {
    fn new(node: u64, now: Instant) -> Node {
        let mut sync = LimitSync::new(actor(node), now, 0, node, INTERVAL);
        let limiter = Limiter::default();
        sync.set_members(now, &[1, 2, 3].map(|node| (actor(node), 0)), &limiter);
        // Make all members established rather than new.
        sync.newcomers = Newcomers::new(actor(node));
        sync.handover = Handover::default();
        sync.next_interval = now;
        Node { sync, limiter }
    }

    fn poll(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        self.sync.poll(now, &self.limiter, &self.limiter, 100_000);
        self.sync.payloads(now)
    }

    fn receive(&mut self, now: Instant, from: u64, payload: &[u8]) {
        for record in records(payload).unwrap() {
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

/// A key that node `primary` owns, with `backup`.
fn key(primary: u64, backup: u64) -> u64 {
    let owners = Owners::new([actor(1), actor(2), actor(3)]);
    let wanted = KeyOwners { primary: actor(primary), backup: Some(actor(backup)) };
    (1..).find(|key| owners.of(LIMIT, KeyHash(*key)) == Some(wanted)).unwrap()
}

fn to(sent: &[(Actor, Vec<u8>)], node: u64) -> Option<&[u8]> {
    sent.iter().find(|(to, _)| *to == actor(node)).map(|(_, payload)| payload.as_slice())
}

#[test]
fn a_report_goes_to_owner_and_backup_and_only_the_owner_answers() {
    let now = time::now();
    let [mut one, mut two, mut three] = [1, 2, 3].map(|node| Node::new(node, now));
    let key = key(2, 3);
    one.limiter.spends(key, 50);
    let sent = one.poll(now);
    two.receive(now, 1, to(&sent, 2).unwrap());
    three.receive(now, 1, to(&sent, 3).unwrap());
    assert!(three.sync.payloads(now).is_empty());
    // The backup's local bucket is unchanged, because it admitted nothing.
    assert!(three.limiter.levels.lock().is_empty() && three.limiter.low_keys.lock().is_empty());
    let answers = two.sync.payloads(now);
    one.receive(now + MS, 2, to(&answers, 1).unwrap());
    let sent = one.limiter.levels.lock()[0];
    assert_eq!((sent.0, sent.1.level.round(), sent.1.acked), (KeyHash(key), 150.0, 50));
    assert_eq!(one.sync.rtt(), MS);
    // Both have the same records.
    for node in [&two, &three] {
        assert_eq!(node.sync.rows(), (1, 1));
    }
}

#[test]
fn a_node_gets_levels_of_its_own_keys_without_a_datagram() {
    let now = time::now();
    let mut one = Node::new(1, now);
    one.limiter.spends(key(1, 2), 60);
    let sent = one.poll(now);
    assert_eq!(sent.len(), 1, "to the backup alone");
    assert!(to(&sent, 2).is_some());
    assert_eq!(one.limiter.levels.lock()[0].1.level.round(), 140.0);
}

#[test]
fn reporters_get_a_level_that_fell_and_the_quiet_ones_that_it_is_low() {
    let now = time::now();
    let [mut one, mut two, mut three] = [1, 2, 3].map(|node| Node::new(node, now));
    let key = key(2, 1);
    one.limiter.spends(key, 10);
    let sent = one.poll(now);
    two.receive(now, 1, to(&sent, 2).unwrap());
    two.sync.payloads(now);
    two.limiter.spends(key, 120);
    let sent = two.poll(now + 10 * MS);
    one.receive(now + 11 * MS, 2, to(&sent, 1).unwrap());
    assert_eq!(one.limiter.levels.lock().last().unwrap().1.level.round(), 70.0);
    three.receive(now + 11 * MS, 2, to(&sent, 3).unwrap());
    assert_eq!(*three.limiter.low_keys.lock(), [KeyHash(key)]);
}

#[test]
fn levels_of_nodes_that_do_not_answer_for_the_key_are_ignored() {
    let now = time::now();
    let mut one = Node::new(1, now);
    let key = key(2, 3);
    let row = LevelRow { key: key.to_be_bytes(), level: -1e9, acked: 0, remote: 0.0 };
    let levels = LevelRows { seq: 0, limit: LIMIT.0, rows: vec![row] };
    let low_keys =
        LowKeys { limit: LIMIT.0, rows: vec![LowKeyRow { key: key.to_be_bytes(), level: -1e9 }] };
    for from in [3, 1, 77] {
        one.sync.receive_levels(now, actor(from), &levels, &one.limiter);
        one.sync.receive_low_keys(now, actor(from), &low_keys, &one.limiter);
    }
    assert!(one.limiter.levels.lock().is_empty() && one.limiter.low_keys.lock().is_empty());
    one.sync.receive_levels(now, actor(2), &levels, &one.limiter);
    assert_eq!(one.limiter.levels.lock().len(), 1);
}

#[test]
fn a_silent_owner_gets_the_report_again_and_then_its_backup_answers() {
    let start = time::now();
    let [mut one, mut three] = [1, 3].map(|node| Node::new(node, start));
    let key = key(2, 3);
    one.limiter.spends(key, 50);
    let mut now = start;
    let sent = one.poll(now);
    // The backup receives the same report.
    three.receive(now, 1, to(&sent, 3).unwrap());
    let mut answers = Vec::new();
    while answers.is_empty() {
        now += 5 * MS;
        assert!(now < start + 200 * MS, "the backup was never asked");
        let sent = one.poll(now);
        if let Some(payload) = to(&sent, 3) {
            three.receive(now, 1, payload);
            answers = three.sync.payloads(now);
        }
    }
    let took = now - start;
    assert!((100 * MS..=110 * MS).contains(&took), "{took:?}");
    assert!(one.limiter.assumed.lock().iter().all(|(assumed, _)| *assumed == KeyHash(key)));
    let assumed: Duration = one.limiter.assumed.lock().iter().map(|(_, during)| *during).sum();
    assert!(assumed >= 90 * MS, "{assumed:?}");
    one.receive(now, 3, to(&answers, 1).unwrap());
    assert_eq!(one.limiter.levels.lock()[0].1.level.round(), 130.0);
    assert_eq!(one.sync.totals.failovers, 1);
    // The failover lasts three seconds, and then the owner is used again.
    assert_eq!(one.sync.authority(now, LIMIT, KeyHash(key)), Some(actor(3)));
    let later = now + Duration::from_secs(3);
    assert_eq!(one.sync.authority(later, LIMIT, KeyHash(key)), Some(actor(2)));
}

#[test]
fn an_owner_that_was_given_up_while_it_stood_still_misses_nothing() {
    let start = time::now();
    let [mut one, mut two, mut three] = [1, 2, 3].map(|node| Node::new(node, start));
    let key = key(2, 3);
    one.limiter.spends(key, 50);
    let mut now = start;
    while one.sync.authority(now, LIMIT, KeyHash(key)) == Some(actor(2)) {
        assert!(now < start + 200 * MS, "the owner was never given up");
        one.poll(now);
        now += 5 * MS;
    }
    one.limiter.spends(key, 120);
    let kept = one.poll(now + 5 * MS);
    // The owner resumes and receives the queued reports, so its level includes all usage.
    now += 10 * MS;
    two.receive(now, 1, to(&kept, 2).unwrap());
    let sent = two.sync.payloads(now);
    assert!(to(&sent, 1).is_none(), "it was not asked");
    // A node that does not use the key is still warned that it runs low.
    three.receive(now, 2, to(&sent, 3).unwrap());
    assert_eq!(*three.limiter.low_keys.lock(), [KeyHash(key)]);
    two.limiter.spends(key, 30);
    two.poll(now);
    assert_eq!(two.limiter.levels.lock()[0].1.level.round(), 50.0);
}

#[test]
fn a_limit_that_this_node_does_not_have_gets_a_table() {
    let now = time::now();
    let [mut one, mut two] = [1, 2].map(|node| Node::new(node, now));
    two.limiter.foreign = true;
    one.limiter.spends(key(2, 3), 50);
    let sent = one.poll(now);
    two.receive(now, 1, to(&sent, 2).unwrap());
    let answers = two.sync.payloads(now);
    one.receive(now, 2, to(&answers, 1).unwrap());
    assert_eq!(one.limiter.levels.lock()[0].1.level.round(), 150.0);
    // The table is dropped once reports have stopped and its buckets are full.
    let poll = |two: &mut Node, from: Duration| {
        (0..64).for_each(|poll| {
            two.poll(now + from + poll * INTERVAL);
        });
        two.sync.rows()
    };
    assert_eq!(poll(&mut two, 2 * FOREIGN_KEPT), (1, 1));
    assert_eq!(poll(&mut two, Duration::from_secs(100_000)), (0, 0));
    assert_eq!(two.sync.bytes(), 0);
}

/// Configurations may differ during a rollout, and usage must be preserved.
#[test]
fn the_first_spec_of_a_limit_that_this_node_does_not_have_holds_while_it_is_reported() {
    let now = time::now();
    let mut two = Node::new(2, now);
    let key = KeyHash(key(2, 3));
    let mut report = |at, from, burst: f64, total| {
        let counts = Counts::Bucket { rate: 0.001, burst };
        let row = ReportRow {
            key: key.0.to_be_bytes(),
            total,
            tenure: total,
            recent: total,
            level: None,
        };
        let reports = Reports { seq: 1, limit: 5, counts, rows: vec![row] };
        two.sync.receive_reports(at, actor(from), &reports, &two.limiter);
        let table = &two.sync.tables[&LimitId(5)];
        two.sync.level(at, LimitId(5), key, &table.meter).unwrap().round()
    };
    assert_eq!(report(now, 1, 20.0, 15), 5.0);
    for total in 1..4 {
        assert_eq!(report(now, 3, 10.0, total), 5.0 - f64::from(total));
    }
    assert_eq!(report(now + AGREED, 1, 20.0, 15), 2.0);
    assert_eq!(report(now + 3 * AGREED, 3, 10.0, 3), 0.0, "18 of 10 are used");
}

#[test]
fn limits_that_this_node_does_not_have_are_bounded() {
    let now = time::now();
    let mut two = Node::new(2, now);
    let counts = Counts::Bucket { rate: 1.0, burst: 10.0 };
    let row = ReportRow { key: [1; 8], total: 1, tenure: 1, recent: 1, level: None };
    for limit in 100..10_000 {
        let reports = Reports { seq: 1, limit, counts, rows: vec![row] };
        two.sync.receive_reports(now, actor(1), &reports, &two.limiter);
    }
    assert_eq!(two.sync.tables.len(), MOST_FOREIGN);
    // Invalid parameters create no table.
    for counts in [
        Counts::Bucket { rate: f64::NAN, burst: 10.0 },
        Counts::Bucket { rate: 1.0, burst: -1.0 },
        Counts::Window { limit: 0, length: 1 },
    ] {
        let reports = Reports { seq: 1, limit: 5, counts, rows: vec![row] };
        two.sync.receive_reports(now, actor(1), &reports, &two.limiter);
    }
    assert_eq!(two.sync.tables.len(), MOST_FOREIGN);
}

#[test]
fn urgent_use_is_reported_at_once_but_not_more_often_than_polls_may_come() {
    let began = time::now();
    let mut one = Node::new(1, began);
    let quiet = began + 2 * QUIET_AFTER;
    one.poll(quiet);
    assert_eq!(one.sync.due(), quiet + INTERVAL);
    let later = quiet + 50 * MS;
    one.limiter.spends(key(1, 2), 5);
    one.sync.poll_soon(later);
    assert!(!one.poll(later).is_empty());
    one.sync.poll_soon(later + MS);
    assert_eq!(one.sync.due(), later + BUSY);
}

#[test]
fn reports_beyond_the_cap_are_sent_as_soon_as_they_may() {
    let now = time::now();
    let mut one = Node::new(1, now);
    (0..100).for_each(|key| one.limiter.spends(key + 1, 10));
    assert!(one.sync.poll(now, &one.limiter, &one.limiter, 10 * REPORTED));
    assert_eq!(one.limiter.reports.lock().len(), 90);
    let now = now + BUSY;
    assert!(!one.sync.poll(now, &one.limiter, &one.limiter, 1000 * REPORTED));
    assert!(one.limiter.reports.lock().is_empty());
    // With no send budget, nothing is drained.
    one.limiter.spends(1, 20);
    one.sync.poll(now + BUSY, &one.limiter, &one.limiter, 0);
    assert_eq!(one.limiter.reports.lock().len(), 1);
}

#[test]
fn requests_go_at_once_and_when_many_come_together() {
    let now = time::now();
    let mut one = Node::new(1, now);
    one.poll(now);
    let mut sent = 0;
    for n in 0..1000u32 {
        let now = now + n * Duration::from_micros(100);
        let answer = TokenReply { ticket: n.into(), granted: true, level: 1.0 };
        one.sync.enqueue(now, actor(2), Record::TokenReply(answer));
        let payloads = one.sync.payloads(now);
        assert!(n > 0 || payloads.len() == 1, "the first does not wait");
        sent += payloads.len();
    }
    assert!((49..=52).contains(&sent), "{sent} datagrams in a tenth of a second");
    assert!(one.sync.due() <= now + 102 * MS);
}
