//! The keys whose usage must be copied to each peer. A key is queued again unless its recipient
//! acknowledges it, and each copy has the usage at the time when it is sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;

use super::tables::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::links::Links;
use crate::wire::usage::{Request, UsageRecords};

/// Maximum unacknowledged requests to one peer. Several senders together must not overflow that
/// peer's socket buffer.
const MAX_IN_FLIGHT: usize = 16;

/// The reason for a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The recipient is the key's owner or backup, and may be waiting for the copy.
    Handover,
    /// The recipient keeps a spare copy, for which no client waits.
    Spare,
}

#[derive(Debug, Default)]
pub(super) struct CopyQueues(BTreeMap<Actor, Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// Keys grouped by limit. The map contains no empty sets.
    keys: BTreeMap<LimitId, BTreeSet<KeyHash>>,
    /// The sequence numbers of the unacknowledged requests.
    in_flight: BTreeSet<u32>,
}

impl CopyQueues {
    pub(super) fn insert(&mut self, peer: Actor, key: LimitedKey) {
        self.0.entry(peer).or_default().insert(key);
    }

    pub(super) fn retain_peers(&mut self, is_kept: impl Fn(Actor) -> bool) {
        self.0.retain(|peer, _| is_kept(*peer));
    }

    /// The peers that have yet to acknowledge a key.
    pub(super) fn recipients(&self) -> impl Iterator<Item = Actor> {
        self.0.iter().filter(|(_, queue)| !queue.is_empty()).map(|(peer, _)| *peer)
    }

    pub(super) fn has_queued(&self, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|queue| !queue.is_empty())
    }

    /// Ends request `seq` to `peer`. Returns whether it came from these queues.
    pub(super) fn finish_request(&mut self, peer: Actor, seq: u32) -> bool {
        self.0.get_mut(&peer).is_some_and(|queue| queue.in_flight.remove(&seq))
    }

    /// Queues the keys of the failed request `seq` again, if it came from these queues.
    pub(super) fn requeue(&mut self, (peer, seq): (Actor, u32), records: &UsageRecords) {
        if self.finish_request(peer, seq) {
            for row in &records.rows {
                self.insert(peer, (LimitId(records.limit.id), KeyHash::from_be_bytes(row.key)));
            }
        }
    }

    /// Sends up to `max_batches` batches of keys, taking the peers in turn. Returns their number.
    pub(super) fn send(
        &mut self,
        (tables, levels): (&OwnerTables, &dyn LevelSink),
        links: &mut Links,
        now: Instant,
        purpose: Purpose,
        max_batches: usize,
    ) -> usize {
        self.0.retain(|_, queue| !queue.is_empty());
        let mut queues: VecDeque<_> =
            self.0.iter_mut().map(|(peer, queue)| (*peer, queue)).collect();
        let mut sent = 0;
        while sent < max_batches
            && let Some((peer, queue)) = queues.pop_front()
        {
            let may_send = links.is_responsive(peer) && queue.in_flight.len() < MAX_IN_FLIGHT;
            let (Some(&limit), true) = (queue.keys.keys().next(), may_send) else { continue };
            // The owners may have changed again since a key was queued.
            let keys = std::iter::from_fn(|| queue.pop(limit)).filter(|key| {
                tables.owners().for_key(limit, *key).is_some_and(|owners| match purpose {
                    Purpose::Handover => owners.contains(peer),
                    Purpose::Spare => owners.primary == tables.local() && !owners.contains(peer),
                })
            });
            let (batches, left_over) = tables.pack_keys(now, limit, keys, levels);
            if let Some(key) = left_over {
                queue.insert((limit, key));
            }
            for request in batches.into_iter().map(Request::Store) {
                queue.in_flight.insert(match purpose {
                    Purpose::Handover => links.send(now, peer, request),
                    Purpose::Spare => links.send_background(now, peer, request),
                });
            }
            sent += 1;
            queues.push_back((peer, queue));
        }
        sent
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.in_flight.is_empty()
    }

    fn insert(&mut self, (limit, key): LimitedKey) {
        self.keys.entry(limit).or_default().insert(key);
    }

    fn pop(&mut self, limit: LimitId) -> Option<KeyHash> {
        let keys = self.keys.get_mut(&limit)?;
        let key = keys.pop_first();
        if keys.is_empty() {
            self.keys.remove(&limit);
        }
        key
    }
}
