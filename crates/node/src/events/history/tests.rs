use std::fs;
use std::io::Write as _;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::time::{self, fixed::FixedClock};

use super::pull::Pull;
use super::set::DAY_MS;
use super::store::{DateJump, JUMP_GRACE};
use super::*;
use crate::storage::registry::HISTORY;
use crate::storage::state_file::StateSource as _;

const NOW_MS: u64 = 1_800_000_000_000;

fn record(unix_ms: u64, kind: &str) -> Record {
    Record::new(Fields { unix_ms, kind, node: "n1", text: "a change", ..Fields::default() })
}

fn set_of(capacity: usize, records: impl IntoIterator<Item = Record>) -> RecordSet {
    let mut set = RecordSet::new(capacity);
    records.into_iter().for_each(|record| _ = set.insert(record, NOW_MS));
    set
}

fn contents(set: &RecordSet) -> Vec<Record> {
    set.iter().cloned().collect()
}

/// Fetches from `peer`, and returns the numbers of calls and of received records.
fn pull(local: &mut RecordSet, peer: &RecordSet, now_ms: u64) -> (usize, usize) {
    let (mut pull, mut calls, mut received) = (Pull::new(), 0, 0);
    while let Some(request) = pull.next_request(local) {
        let json = serde_json::to_string(&request.respond(peer)).unwrap();
        assert!(json.len() < tidegate_cluster::calls::MAX_RESPONSE_SIZE);
        let response: PullResponse = serde_json::from_str(&json).unwrap();
        calls += 1;
        for record in response.records() {
            received += 1;
            local.insert(record, now_ms);
        }
        pull.receive(request, &response, local, now_ms);
    }
    (calls, received)
}

#[test]
fn frequent_kind_displaces_only_its_own_records() {
    let applies = Vec::from_iter((0..30).map(|n| record(NOW_MS - 100 * DAY_MS + n, "apply")));
    let purges = Vec::from_iter((0..1000).map(|n| record(NOW_MS + n, "purge")));
    let set = set_of(100, applies.iter().chain(&purges).cloned());
    assert_eq!(contents(&set), [&applies[..], &purges[930..]].concat());
}

#[test]
fn expired_records_do_not_return_from_a_peer() {
    let records = [300, 10].map(|days| record(NOW_MS - days * DAY_MS, "apply"));
    let (mut local, stale) = (set_of(9, records.clone()), set_of(9, records.clone()));
    local.expire(NOW_MS + 66 * DAY_MS);
    assert_eq!(contents(&local), records);
    let later = NOW_MS + 67 * DAY_MS;
    local.expire(later);
    pull(&mut local, &stale, later);
    assert_eq!(contents(&local), records[1..]);
}

#[test]
fn nodes_converge_on_the_same_records_in_any_order() {
    for seed in 0..30 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (capacity, max_age) = (rng.random_range(20..400), 1_u64 << rng.random_range(8..35_u32));
        let mut nodes = [(); 3].map(|()| RecordSet::new(capacity));
        let mut all = RecordSet::new(capacity);
        for _ in 0..300 {
            let kind = ["a", "a", "a", "b", "b", "c"][rng.random_range(0..6)];
            let record = record(NOW_MS - rng.random_range(0..max_age), kind);
            all.insert(record.clone(), NOW_MS);
            for _ in 0..rng.random_range(1..4) {
                nodes[rng.random_range(0..3)].insert(record.clone(), NOW_MS);
            }
        }
        for pair in [[1, 0], [2, 1], [0, 2], [1, 0]] {
            let [local, peer] = nodes.get_disjoint_mut(pair).unwrap();
            pull(local, peer, NOW_MS);
        }
        for node in &mut nodes {
            assert_eq!(contents(node), contents(&all), "seed {seed}");
            assert_eq!(pull(node, &all, NOW_MS), (1, 0), "seed {seed}");
        }
    }
}

#[test]
fn fetching_one_change_does_not_depend_on_the_number_of_records() {
    for interval_ms in [1000, 3_000_000] {
        let mut peer = set_of(20_000, (1..=8000).map(|n| record(NOW_MS - n * interval_ms, "a")));
        let mut local = RecordSet::new(20_000);
        let (calls, received) = pull(&mut local, &peer, NOW_MS);
        assert!((2..5).contains(&calls) && received == 8000, "{calls} calls, {received} records");

        peer.insert(record(NOW_MS, "b"), NOW_MS);
        let (calls, received) = pull(&mut local, &peer, NOW_MS);
        assert!(calls <= 5 && received <= 32, "{calls} calls, {received} records");
        assert_eq!(local.len(), 8001);
    }
}

/// A store that has read the file in `dir`.
fn open(dir: &Path) -> Store {
    let store = Store::new(true);
    store.write(dir).unwrap();
    store
}

fn save(store: &Store, dir: &Path, record: &Record) {
    store.merge(vec![record.clone()]);
    store.write(dir).unwrap();
}

fn recent_records<const N: usize>() -> [Record; N] {
    let start = time::unix_ms();
    std::array::from_fn(|index| record(start + index as u64, "apply"))
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn records_are_appended_and_an_interrupted_write_is_no_damage() {
    use std::os::unix::fs::MetadataExt as _;

    let (dir, records) = (tempfile::tempdir().unwrap(), recent_records::<3>());
    let (dir, path) = (dir.path(), HISTORY.path(dir.path()));
    let store = open(dir);
    assert!(file_names(dir).is_empty());
    save(&store, dir, &records[0]);
    let inode = path.metadata().unwrap().ino();
    fs::File::options().append(true).open(&path).unwrap().write_all(b"0123abc\t18").unwrap();

    // A change can precede the load.
    let store = Store::new(true);
    save(&store, dir, &records[1]);
    save(&store, dir, &records[2]);
    assert!(store.unsaved().is_empty());
    assert_eq!(open(dir).read(contents), records);
    assert_eq!(path.metadata().unwrap().ino(), inode);
    assert_eq!(file_names(dir), [HISTORY.name]);
}

#[test]
fn damaged_line_loses_only_its_own_record() {
    let (dir, records) = (tempfile::tempdir().unwrap(), recent_records::<3>());
    let (dir, path) = (dir.path(), HISTORY.path(dir.path()));
    let store = open(dir);
    records.iter().for_each(|record| save(&store, dir, record));
    let damaged = records[1].line().replace("n1", "n2");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace(records[1].line(), &damaged))
        .unwrap();
    for _restart in 0..2 {
        assert_eq!(open(dir).read(contents), [records[0].clone(), records[2].clone()]);
        assert_eq!(file_names(dir).iter().filter(|name| name.contains(".damaged-")).count(), 1);
    }
}

#[test]
fn deleted_file_is_written_again_in_full() {
    let (dir, records) = (tempfile::tempdir().unwrap(), recent_records::<2>());
    let store = open(dir.path());
    save(&store, dir.path(), &records[0]);
    fs::remove_file(HISTORY.path(dir.path())).unwrap();
    save(&store, dir.path(), &records[1]);
    assert_eq!(open(dir.path()).read(contents), records);
}

#[test]
fn expired_records_leave_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let records = [300, 10].map(|days| record(NOW_MS - days * DAY_MS, "apply"));
    let clock = FixedClock::at(NOW_MS);
    let store = open(dir.path());
    records.iter().for_each(|record| save(&store, dir.path(), record));
    drop(clock);
    let _clock = FixedClock::at(NOW_MS + 67 * DAY_MS);
    store.write(dir.path()).unwrap();
    let text = fs::read_to_string(HISTORY.path(dir.path())).unwrap();
    assert_eq!(text, format!("tidegate-changes 1\n{}\n", records[1].line()));
}

#[test]
fn records_return_after_a_wrong_date() {
    let (dir, records) = (tempfile::tempdir().unwrap(), [record(NOW_MS, "apply")]);
    let _clock = FixedClock::at(NOW_MS);
    let running = open(dir.path());
    save(&running, dir.path(), &records[0]);

    let wrong_clock = FixedClock::at(NOW_MS + 3650 * DAY_MS);
    running.write(dir.path()).unwrap();
    let restarted = open(dir.path());
    drop(wrong_clock);
    for store in [running, restarted] {
        store.write(dir.path()).unwrap();
        assert_eq!(store.read(contents), records);
    }
}

#[test]
fn date_is_trusted_a_day_after_its_jump() {
    let (mut jump, start) = (DateJump::default(), time::now());
    assert!(jump.update(true, start));
    assert!(!jump.update(true, start + JUMP_GRACE));
    assert!(!jump.update(false, start + JUMP_GRACE));
    assert!(jump.update(true, start + JUMP_GRACE));
}
