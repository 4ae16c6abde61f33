//! Copies long quotas from their owners to the members that are neither owner nor backup.
//!
//! A partition can separate a node from both the owner and the backup of a key. With a **spare
//! copy** in its owner table, the node continues from the key's earlier usage. The copies travel in
//! periodic rounds, and no request waits for them.
//!
//! In a small cluster, every key has spare copies. In a larger one, a key gets them once it is so
//! low that its leases are recalled, which involves every member anyway.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::LimitId;
use tidegate_limits::LevelSink;

use super::copy_queues::{CopyQueues, Purpose};
use super::tables::OwnerTables;
use super::tables::spares::MAX_FULLY_COPIED_MEMBERS;
use crate::limits::LimitedKey;
use crate::limits::links::Links;
use crate::wire::MAX_DATAGRAM;

/// Minimum interval between rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of keys in one round. It bounds the CPU time under a flood of new keys.
const MAX_KEYS_PER_ROUND: usize = 2048;
/// Maximum number of changed keys that one round examines. Most of them belong to other owners.
const MAX_EXAMINED_PER_ROUND: usize = 8 * MAX_KEYS_PER_ROUND;
/// Maximum number of low keys that are remembered. Beyond it, the set starts again empty.
const MAX_LOW_KEYS: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct SpareCopies {
    pub(super) queues: CopyQueues,
    next_round: Option<Instant>,
    /// The limit at which the next round starts, so that a busy limit cannot starve the others.
    next_limit: u64,
    /// The keys that a large cluster has copied. They stay up to date even if they are no longer
    /// low, because a copy would otherwise keep tokens that have been refunded.
    low_keys: BTreeSet<LimitedKey>,
    /// The datagrams that may be sent until the next poll.
    allowance: usize,
}

impl SpareCopies {
    /// Starts copying all keys again, after the owners have changed.
    pub(super) fn restart(&mut self, tables: &mut OwnerTables) {
        self.queues.retain_peers(|peer| tables.owners().members().contains(&peer));
        self.low_keys.clear();
        tables.mark_all_uncopied();
    }

    /// Starts a round if one is due. The copies may use `budget_bytes` until the next poll.
    pub(super) fn poll(
        &mut self,
        tables: &mut OwnerTables,
        links: &Links,
        now: Instant,
        budget_bytes: usize,
    ) {
        self.allowance = budget_bytes.div_ceil(MAX_DATAGRAM);
        let has_recipients = tables.owners().members().len() > 2;
        let is_due = self.next_round.is_none_or(|at| now >= at);
        let is_sending = || self.queues.recipients().any(|peer| links.is_responsive(peer));
        if has_recipients && is_due && !is_sending() {
            self.next_round = Some(now + ROUND_INTERVAL);
            self.queue_changed_keys(tables, now);
        }
    }

    /// Sends the queued copies that the budget allows.
    pub(super) fn send(
        &mut self,
        tables: &OwnerTables,
        links: &mut Links,
        now: Instant,
        levels: &dyn LevelSink,
    ) {
        let max_batches = self.allowance.min(links.background.allowance());
        self.allowance -=
            self.queues.send((tables, levels), links, now, Purpose::Spare, max_batches);
    }

    fn queue_changed_keys(&mut self, tables: &mut OwnerTables, now: Instant) {
        let (mut queued, mut examined) = (0, 0);
        for limit in tables.uncopied_quotas(LimitId(self.next_limit)) {
            self.next_limit = limit.0.wrapping_add(1);
            while let Some(key) = tables.take_uncopied(limit) {
                examined += 1;
                queued += usize::from(self.queue_key(tables, now, (limit, key)));
                if queued == MAX_KEYS_PER_ROUND || examined == MAX_EXAMINED_PER_ROUND {
                    return;
                }
            }
        }
    }

    /// Queues `key` for the other members, and returns `true`, if this node must copy it.
    fn queue_key(&mut self, tables: &OwnerTables, now: Instant, key: LimitedKey) -> bool {
        let members = tables.owners().members();
        let is_large = members.len() > MAX_FULLY_COPIED_MEMBERS;
        if is_large && !self.low_keys.contains(&key) && !tables.is_below_leases(now, key) {
            return false;
        }
        let owners = tables.owners().for_key(key.0, key.1);
        let Some(owners) = owners.filter(|owners| owners.primary == tables.local()) else {
            return false;
        };
        if is_large {
            if self.low_keys.len() == MAX_LOW_KEYS {
                self.low_keys.clear();
            }
            self.low_keys.insert(key);
        }
        let others = members.iter().filter(|member| !owners.contains(**member));
        others.for_each(|member| self.queues.insert(*member, key));
        true
    }
}
