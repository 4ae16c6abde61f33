//! Copies usage to the nodes that have become owners of keys.
//!
//! When the owners change, every node scans its tables and queues each key for its new owners. A
//! key leaves a queue only when the recipient has acknowledged it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::LevelSink;

use super::copy_queues::{CopyQueues, Purpose};
use super::former_owners::FormerOwners;
use super::tables::{MIN_REFILL_TIME, OwnerTables, SCAN_STEP};
use crate::limits::LimitedKey;
use crate::limits::links::Links;
use crate::limits::owners::Owners;
use crate::wire::MAX_DATAGRAM;
use crate::wire::usage::UsageRecords;

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The owners before each change since the last complete scan.
    former_owners: FormerOwners,
    /// Limits that are still to be scanned, and the position in the first one.
    unscanned: VecDeque<LimitId>,
    position: usize,
    queues: CopyQueues,
    last_progress: Option<Instant>,
}

impl Handover {
    /// Starts scanning the tables of `limits` for keys whose owners differ from `former_owners`.
    pub(super) fn start_scan(
        &mut self,
        former_owners: Owners,
        limits: impl Iterator<Item = LimitId>,
    ) {
        self.former_owners.push(former_owners);
        (self.unscanned, self.position) = (limits.collect(), 0);
    }

    pub(super) fn retain_peers(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.queues.retain_peers(is_running);
    }

    pub(super) fn is_done(&self) -> bool {
        self.unscanned.is_empty() && self.queues.recipients().next().is_none()
    }

    /// Whether the scan has ended, and `peer` has received all of its keys.
    pub(super) fn is_done_for(&self, peer: Actor) -> bool {
        self.unscanned.is_empty() && !self.has_queued(peer)
    }

    pub(super) fn last_progress(&self) -> Option<Instant> {
        self.last_progress
    }

    /// Queues the keys that `tables` wants to be copied to their owners. Returns whether it had any.
    pub(super) fn queue_forwards(&mut self, tables: &mut OwnerTables) -> bool {
        let forwards = tables.take_forwards();
        for (owner, key) in &forwards {
            self.queues.insert(*owner, *key);
        }
        !forwards.is_empty()
    }

    pub(super) fn has_queued(&self, peer: Actor) -> bool {
        self.queues.has_queued(peer)
    }

    /// Records that `peer` has acknowledged request `seq`.
    pub(super) fn record_stored(&mut self, now: Instant, peer: Actor, seq: u32) {
        if self.queues.finish_request(peer, seq) {
            self.last_progress = Some(now);
        }
    }

    /// See [`CopyQueues::requeue`].
    pub(super) fn requeue(&mut self, request: (Actor, u32), records: &UsageRecords) {
        self.queues.requeue(request, records);
    }

    /// Queues `key` for handover to each current owner that did not own it under all former owner
    /// sets.
    fn queue_if_moved(&mut self, local: Actor, owners: &Owners, (limit, key): LimitedKey) {
        let Some(current) = owners.for_key(limit, key) else { return };
        // There is one flag for the primary owner and one for the backup.
        let mut is_new = [false; 2];
        for previous in self.former_owners.for_key((limit, key)) {
            for (owner, is_new) in current.iter().zip(&mut is_new) {
                *is_new |= previous.is_none_or(|previous| !previous.contains(owner));
            }
        }
        let current = current.iter().zip(is_new);
        // A node that is leaving stops sooner if it leaves such keys to the owner that remains.
        if !owners.members().contains(&local) && current.clone().any(|(_, is_new)| !is_new) {
            return;
        }
        for (owner, _) in current.filter(|(owner, is_new)| *is_new && *owner != local) {
            self.queues.insert(owner, (limit, key));
        }
    }

    /// Copies usage to the new owners of keys. Continues the scan for moved keys, and sends about
    /// `budget_bytes` of queued keys, taking the peers in turn.
    pub(super) fn hand_over(
        &mut self,
        tables: &OwnerTables,
        links: &mut Links,
        now: Instant,
        levels: &dyn LevelSink,
        budget_bytes: usize,
    ) {
        self.scan_for_moved_keys(tables, now, levels);
        let datagrams = budget_bytes.div_ceil(MAX_DATAGRAM);
        self.queues.send((tables, levels), links, now, Purpose::Handover, datagrams);
    }

    /// Scans up to `SCAN_STEP` more table entries, and queues the keys that have new owners.
    fn scan_for_moved_keys(&mut self, tables: &OwnerTables, now: Instant, levels: &dyn LevelSink) {
        let (table_time, mut budget) = (tables.table_time(now), SCAN_STEP);
        while budget > 0
            && let Some(&limit) = self.unscanned.front()
        {
            let start = self.position;
            let (mut end, mut size) = (start, 0);
            if let Some((table, meter)) = tables.get(limit).zip(tables.meter(limit, levels)) {
                size = table.keys.capacity();
                end = size.clamp(start, start + budget);
                let min_refill = if table.exact { Duration::ZERO } else { MIN_REFILL_TIME };
                for key in table.keys.keys_in_use(table_time, &meter, start..end, min_refill) {
                    self.queue_if_moved(tables.local(), tables.owners(), (limit, key));
                }
            }
            budget -= end - start;
            if end < size {
                self.position = end;
            } else {
                self.position = 0;
                self.unscanned.pop_front();
            }
            self.last_progress = Some(now);
        }
        // A leaving node remembers all former owners. Otherwise, two nodes that leave together would
        // each rely on the other to copy the keys that they share.
        if self.unscanned.is_empty() && tables.owners().members().contains(&tables.local()) {
            self.former_owners.clear();
        }
    }
}
