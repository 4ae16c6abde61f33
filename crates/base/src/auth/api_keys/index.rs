//! Finds a key in constant time. A binary search of a million keys would miss the CPU's caches
//! about ten times.

use super::hash::KeyHash;

/// One key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) hash: KeyHash,
    pub(super) expires_ms: u64,
    /// The offset of its user and claims in the file's values.
    pub(super) values_start: u32,
    pub(super) line: u32,
}

/// Entries in the order of their hashes. Hashes are uniform, so they divide into buckets of about
/// one entry.
pub(super) struct KeyIndex {
    entries: Vec<Entry>,
    /// The index of each bucket's first entry, followed by the number of entries.
    starts: Vec<u32>,
}

impl KeyIndex {
    /// Indexes `entries`, which must be sorted by hash.
    pub(super) fn new(entries: Vec<Entry>) -> Self {
        let buckets = entries.len().max(1);
        let mut starts = Vec::with_capacity(buckets + 1);
        for (index, entry) in entries.iter().enumerate() {
            starts.resize(entry.hash.bucket(buckets) + 1, index as u32);
        }
        starts.resize(buckets + 1, entries.len() as u32);
        KeyIndex { entries, starts }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn get(&self, hash: KeyHash) -> Option<&Entry> {
        let bucket = hash.bucket(self.starts.len() - 1);
        let entries = &self.entries[self.starts[bucket] as usize..self.starts[bucket + 1] as usize];
        entries.get(entries.binary_search_by_key(&hash, |entry| entry.hash).ok()?)
    }
}
