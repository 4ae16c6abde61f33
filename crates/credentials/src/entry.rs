//! The unit of storage and replication.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::record::Record;

/// Records that one process has written together. An entry never changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The random ID of the process. A node that was restored from a backup has a new origin, so it
    /// cannot reuse a number.
    pub(crate) origin: u64,
    /// The position among the entries of the origin, from 1.
    pub(crate) number: u64,
    /// A JSON array. It stays encoded, so that records of later versions are passed on unchanged.
    pub(crate) records: Box<RawValue>,
}

/// The highest entry number of each origin. A log has no gaps, so this describes all its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heads(pub(crate) BTreeMap<u64, u64>);

impl Entry {
    pub(crate) fn new(origin: u64, number: u64, records: &[Record]) -> Self {
        Entry { origin, number, records: to_raw_value(records).expect("records are valid JSON") }
    }

    /// The records that this version understands.
    pub(crate) fn decode(&self) -> impl Iterator<Item = Record> {
        let records: Vec<&RawValue> = serde_json::from_str(self.records.get()).unwrap_or_default();
        records.into_iter().filter_map(|record| serde_json::from_str(record.get()).ok())
    }

    pub(crate) fn size(&self) -> usize {
        self.records.get().len()
    }
}

impl Heads {
    /// Whether this log has every entry of `other`.
    pub fn covers(&self, other: &Heads) -> bool {
        other.0.iter().all(|(&origin, &number)| self.get(origin) >= number)
    }

    /// The number of entries.
    pub fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub(crate) fn get(&self, origin: u64) -> u64 {
        self.0.get(&origin).copied().unwrap_or(0)
    }

    /// Counts `entry` and returns true, if it is the next entry of its origin.
    pub(crate) fn advance(&mut self, entry: &Entry) -> bool {
        let is_next = entry.number == self.get(entry.origin) + 1;
        if is_next {
            self.0.insert(entry.origin, entry.number);
        }
        is_next
    }
}
