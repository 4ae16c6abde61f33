//! A standby's copy of the holder's list.
//!
//! The copy stays out of the kernel until the takeover. It therefore needs no refreshing, and does
//! not divert the connections of the standby's own processes to the floating IP.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_proxy::FlowCopy;

use super::flow::{Key, Target};
use super::wire::{Batch, Codec, CopyStatus, Position, Record};

#[derive(Default)]
pub(super) struct Replica {
    flows: BTreeMap<Key, Entry>,
    position: Option<Position>,
    /// Whether some list has arrived completely.
    has_whole_list: bool,
    /// The time and the status of the last batch.
    last_batch: Option<(Instant, CopyStatus)>,
}

struct Entry {
    target: Target,
    /// Set if the flow is from an earlier list. It is kept until the new list is complete, because
    /// the holder can fail before that.
    is_unconfirmed: bool,
}

impl Replica {
    pub(super) fn len(&self) -> usize {
        self.flows.len()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.flows.contains_key(key)
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Key, &Target) -> bool) {
        self.flows.retain(|key, entry| keep(key, &entry.target));
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    pub(super) fn has_whole_list(&self) -> bool {
        self.has_whole_list
    }

    /// Returns when the last batch arrived, and the holder's status in it.
    pub(super) fn last_batch(&self) -> Option<&(Instant, CopyStatus)> {
        self.last_batch.as_ref()
    }

    /// Applies the response to a request with the current [`Self::position`].
    pub(super) fn apply(&mut self, now: Instant, batch: Batch, records: Vec<Record>) {
        if batch.is_first {
            self.flows.values_mut().for_each(|entry| entry.is_unconfirmed = true);
        }
        for (key, target) in records {
            match target {
                Some(target) => self.flows.insert(key, Entry { target, is_unconfirmed: false }),
                None => self.flows.remove(&key),
            };
        }
        let is_page = batch.is_first || self.position.is_some_and(|last| last.after.is_some());
        if is_page && batch.next.after.is_none() {
            self.flows.retain(|_, entry| !entry.is_unconfirmed);
            self.has_whole_list = true;
        }
        self.position = Some(batch.next);
        self.last_batch = Some((now, batch.status));
    }

    /// Returns the flows, and frees their memory as the iterator advances.
    pub(super) fn into_flows(self, codec: Codec, now: Instant) -> impl Iterator<Item = FlowCopy> {
        self.flows.into_iter().map(move |(key, Entry { target, .. })| {
            let age = Duration::from_secs(codec.clock.age(now, target.started).into());
            target.expand(&key, codec.address, age)
        })
    }
}
