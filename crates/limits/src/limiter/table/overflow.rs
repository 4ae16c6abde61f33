//! Keys of one shard that do not fit in their set.
//!
//! Hashing fills sets unevenly: a table that holds `max_keys` keys has no slot for about 14% of
//! them. Evicting those keys would reset their quotas, so they are kept here instead.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::set::{Entry, KeyState};
use super::{Location, TableKey};
use crate::limiter::evicted::EvictedKeys;
use crate::limiter::meter::BucketState;

/// Approximate memory per key, including the tree's unused slots.
const BYTES_PER_KEY: usize = 110;

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// Ordered by position in the shard, so that the keys of one dirty bit form a range.
    keys: BTreeMap<(u64, u64), KeyState>,
    pub(super) evicted: EvictedKeys,
}

impl Overflow {
    pub(super) fn find(&mut self, location: Location, key: TableKey) -> Option<Entry<'_>> {
        self.keys.get_mut(&(location.offset, key.0)).map(KeyState::entry)
    }

    pub(super) fn insert(&mut self, location: Location, state: KeyState) -> Entry<'_> {
        self.keys.entry((location.offset, state.key.0)).or_insert(state).entry()
    }

    /// Removes the key that follows `location`, unless it has used more than `max_used`.
    pub(super) fn evict_near(
        &mut self,
        location: Location,
        max_used: BucketState,
    ) -> Option<KeyState> {
        // The search wraps around to the first key.
        let following = self.keys.range((location.offset, 0)..).next();
        let (&index, state) = following.or(self.keys.first_key_value())?;
        if state.slot.used > max_used {
            return None;
        }
        self.keys.remove(&index)
    }

    /// The keys whose position in the shard is in `range`.
    pub(super) fn entries(
        &mut self,
        range: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (TableKey, Entry<'_>)> {
        let states = self.keys.range_mut((*range.start(), 0)..=(*range.end(), u64::MAX));
        states.map(|(_, state)| (state.key, state.entry()))
    }

    pub(super) fn into_states(self) -> impl Iterator<Item = KeyState> {
        self.keys.into_values()
    }

    pub(super) fn bytes(&self) -> usize {
        self.keys.len() * BYTES_PER_KEY + self.evicted.bytes()
    }
}
