//! The records that a node keeps. The result depends only on the records that were offered and on
//! the date, so nodes that exchange their records converge.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::ops::RangeInclusive;

use tidegate_base::common::stable_hash;

use super::record::{Key, Record};
use super::spans::Summaries;

/// Maximum number of records.
pub(super) const MAX_RECORDS: usize = 100_000;
/// A record expires at the first midnight UTC after this many days.
const RETENTION_DAYS: u64 = 366;
pub(super) const DAY_MS: u64 = 86_400_000;

pub(crate) struct RecordSet {
    capacity: usize,
    records: BTreeMap<Key, Record>,
    /// The records of each kind and cause. The largest group makes room for new records.
    groups: BTreeMap<u64, BTreeSet<Key>>,
    pub(super) summaries: Summaries,
}

/// Records before this time have expired at `now_ms`.
pub(super) fn expiry_cutoff(now_ms: u64) -> u64 {
    (now_ms / DAY_MS).saturating_sub(RETENTION_DAYS) * DAY_MS
}

impl RecordSet {
    pub(crate) fn new(capacity: usize) -> Self {
        let (records, groups) = (BTreeMap::new(), BTreeMap::new());
        RecordSet { capacity, records, groups, summaries: Summaries::default() }
    }

    /// Adds `record`. Returns false if it is known, has expired, or is too old for a full set.
    pub(crate) fn insert(&mut self, record: Record, now_ms: u64) -> bool {
        let key = record.key;
        if key.unix_ms < expiry_cutoff(now_ms) || self.contains(key) {
            return false;
        }
        self.groups.entry(group_of(&record)).or_default().insert(key);
        self.summaries.add(key);
        self.records.insert(key, record);
        if self.records.len() > self.capacity {
            let largest = self.groups.values().max_by_key(|keys| keys.len());
            if let Some(&oldest) = largest.and_then(BTreeSet::first) {
                self.remove(oldest);
            }
        }
        self.contains(key)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&oldest) = self.records.keys().next()
            && oldest.unix_ms < expiry_cutoff(now_ms)
        {
            self.remove(oldest);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.records.contains_key(&key)
    }

    pub(super) fn get(&self, key: Key) -> Option<&Record> {
        self.records.get(&key)
    }

    /// All records, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// The records in `times`, oldest first. With `after`, they start after that key instead.
    pub(crate) fn range(
        &self,
        times: RangeInclusive<u64>,
        after: Option<Key>,
    ) -> impl DoubleEndedIterator<Item = &Record> {
        let first = Key { unix_ms: *times.start(), checksum: 0 };
        let last = Key { unix_ms: *times.end(), checksum: u64::MAX };
        let bounds = (after.map_or(Included(first), Excluded), Included(last));
        // A map panics for reversed bounds.
        let range = (after.unwrap_or(first) <= last).then(|| self.records.range(bounds));
        range.into_iter().flatten().map(|(_, record)| record)
    }

    fn remove(&mut self, key: Key) {
        let Some(record) = self.records.remove(&key) else { return };
        self.summaries.remove(key);
        if let Some(keys) = self.groups.get_mut(&group_of(&record)) {
            keys.remove(&key);
        }
    }
}

fn group_of(record: &Record) -> u64 {
    let fields = record.fields();
    stable_hash(stable_hash(0, fields.kind.as_bytes()), fields.cause.as_bytes())
}
