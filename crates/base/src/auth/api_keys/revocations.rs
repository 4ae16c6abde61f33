//! Sets of marks: the marks of one keys file, and all marks that a node has seen.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::RwLock;

use super::hash::KeyHash;
use super::marks::Mark;
use crate::common::id::stable_hash;

/// The mark that applies to each key. The order in which marks are added does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkSet {
    /// Sorted by hash.
    marks: Vec<Mark>,
    checksum: u64,
}

/// The marks that a node has seen. Workers read them without a lock.
#[derive(Debug, Default)]
pub struct Revocations {
    /// Saves the lookup on a node that has never seen a revocation.
    is_in_use: AtomicBool,
    marks: ArcSwap<MarkSet>,
    /// The keys that a credential store has revoked. A rollback may return to a file that lists them.
    from_stores: OnceLock<RwLock<BTreeSet<KeyHash>>>,
}

impl MarkSet {
    /// The marks, in the order of their hashes.
    pub fn as_slice(&self) -> &[Mark] {
        &self.marks
    }

    /// Nodes compare this value, so its derivation must never change.
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Whether the key with this `hash` is revoked.
    pub fn is_revoked(&self, hash: KeyHash) -> bool {
        self.get(hash).is_some_and(|mark| mark.is_revoked)
    }

    /// Returns this set with `marks` added.
    pub fn with(&self, marks: &[Mark]) -> MarkSet {
        self.marks.iter().chain(marks).copied().collect()
    }

    pub(super) fn get(&self, hash: KeyHash) -> Option<Mark> {
        Some(self.marks[self.marks.binary_search_by_key(&hash, |mark| mark.hash).ok()?])
    }
}

impl FromIterator<Mark> for MarkSet {
    fn from_iter<I: IntoIterator<Item = Mark>>(marks: I) -> Self {
        let mut marks = Vec::from_iter(marks);
        // The stable sort merges two sorted sets in linear time.
        marks.sort_by_key(|mark| (mark.hash, Reverse(*mark)));
        marks.dedup_by_key(|mark| mark.hash);
        let checksum = marks.iter().fold(0, |checksum, mark| {
            let state = (mark.time_ms << 1) | u64::from(mark.is_revoked);
            stable_hash(checksum ^ mark.hash.first_word(), &state.to_be_bytes())
        });
        MarkSet { marks, checksum }
    }
}

impl Revocations {
    /// The current marks.
    pub fn current(&self) -> Arc<MarkSet> {
        self.marks.load_full()
    }

    /// Adds `marks`, and returns whether any of them was new.
    pub fn merge(&self, marks: &[Mark]) -> bool {
        let current = self.current();
        if marks.iter().all(|mark| current.get(mark.hash) >= Some(*mark)) {
            return false;
        }
        self.is_in_use.store(true, Release);
        self.marks.rcu(|current| current.with(marks));
        true
    }

    /// Makes all keys files reject a key that a credential store has revoked.
    pub fn add_from_store(&self, hash: KeyHash) {
        self.from_stores.get_or_init(RwLock::default).write().insert(hash);
        self.is_in_use.store(true, Release);
    }

    /// Whether a mark or a credential store has revoked the key.
    pub(super) fn is_revoked(&self, hash: KeyHash) -> bool {
        self.is_in_use.load(Acquire)
            && (self.is_marked(hash)
                || self.from_stores.get().is_some_and(|keys| keys.read().contains(&hash)))
    }

    /// Whether a mark has revoked the key.
    pub fn is_marked(&self, hash: KeyHash) -> bool {
        self.is_in_use.load(Acquire) && self.marks.load().is_revoked(hash)
    }
}
