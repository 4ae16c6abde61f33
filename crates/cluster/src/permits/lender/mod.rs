//! The owner's side of permits: tracks each holder's permits per key and allocates free permits.
//!
//! A holder receives the permits it needs while the total on loan stays within the limit. Spare
//! permits are granted in small amounts. When none are left, the owner recalls permits from holders
//! that may have unused ones. It replies *full* if no holder has any to spare.

mod allocation;
mod holder_row;
pub(super) mod recall;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::CapKey;

use self::allocation::Allocation;
use self::holder_row::HolderRow;
use self::recall::Tick;
use super::{Grant, HolderReport, MAX_SEQ};

/// Maximum number of keys. Reports for further keys get no response.
pub const MAX_KEYS: usize = 1 << 19;
/// Time for which an empty row is kept, so that delayed reports are recognized as stale.
const EMPTY_ROW_RETENTION: Duration = Duration::from_secs(5);
/// Time without a report after which a row is removed even if it has permits. Holders
/// report all their permits every [`super::borrower::REFRESH_INTERVAL`].
const HOLDER_TIMEOUT: Duration = Duration::from_secs(120);

/// The permits of all keys that this node owns or backs up.
#[derive(Debug, Default)]
pub struct Lender {
    tick: Tick,
    keys: HashMap<CapKey, KeyEntry>,
    /// Number of rows per holder.
    holders: HashMap<Actor, usize>,
    /// Counters since start.
    pub counts: LenderCounts,
}

/// The fraction of each limit that may be lent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LendableFraction {
    /// Number of equal shares that may be lent.
    pub shares: usize,
    /// Number of equal shares into which the limit is divided, one per node.
    pub total_shares: usize,
}

impl LendableFraction {
    /// The entire limit.
    pub const ALL: LendableFraction = LendableFraction { shares: 1, total_shares: 1 };

    /// Returns this fraction of the connection limit `cap`, rounded up.
    fn cap(self, cap: u32) -> u64 {
        (u64::from(cap) * self.shares as u64).div_ceil(self.total_shares.max(1) as u64)
    }
}

/// Cumulative counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LenderCounts {
    /// Permits lent.
    pub lent: u64,
    /// Recalls started.
    pub recalled: u64,
    /// Replies that reported a key as full.
    pub full: u64,
    /// Reports dropped because the key table was full.
    pub dropped_reports: u64,
}

#[derive(Debug, Default)]
struct KeyEntry {
    rows: Vec<HolderRow>,
    /// All holders are known.
    complete: bool,
    /// When a holder's need last went unmet.
    contended_at: Option<Instant>,
    /// The time since which free permits have waited for the current rank of a queue.
    offered_at: Option<Instant>,
}

impl KeyEntry {
    fn lent(&self) -> u64 {
        self.rows.iter().map(|row| u64::from(row.lent())).sum()
    }

    fn row(&mut self, holder: Actor) -> Option<&mut HolderRow> {
        self.rows.iter_mut().find(|row| row.holder == holder)
    }

    /// Returns the row of `holder`. A new row is counted in `row_counts`.
    fn row_or_insert(
        &mut self,
        now: Instant,
        holder: Actor,
        row_counts: &mut HashMap<Actor, usize>,
    ) -> &mut HolderRow {
        let index =
            self.rows.iter().position(|row| row.holder == holder).unwrap_or(self.rows.len());
        if index == self.rows.len() {
            // Most keys belong to a client, and have only one holder.
            self.rows.reserve_exact(1);
            self.rows.push(HolderRow::new(holder, now));
            *row_counts.entry(holder).or_default() += 1;
        }
        &mut self.rows[index]
    }
}

impl Lender {
    /// Applies a report from `holder`. Returns `None` if there is no room for the key, if the
    /// report belongs to an earlier epoch, or if its numbers are implausibly high.
    pub fn receive(
        &mut self,
        now: Instant,
        key: CapKey,
        holder: Actor,
        report: &HolderReport,
    ) -> Option<()> {
        if report.epoch.max(report.seq) >= MAX_SEQ {
            return None;
        }
        let table_full = self.keys.len() >= MAX_KEYS;
        let entry = match self.keys.get_mut(&key) {
            Some(entry) => entry,
            None if table_full => {
                self.counts.dropped_reports += 1;
                return None;
            }
            None => self.keys.entry(key).or_default(),
        };
        let row = entry.row_or_insert(now, holder, &mut self.holders);
        if report.epoch < row.report.epoch {
            return None;
        }
        // A duplicate or reordered report changes nothing, but still gets a reply.
        if (report.epoch, report.seq) > (row.report.epoch, row.report.seq) {
            self.tick += 1;
            row.apply(now, self.tick, report);
        }
        Some(())
    }

    /// Lends connection permits of `key` to the waiting nodes in rank order, and returns the
    /// messages to send. If too few are free, it recalls unused permits, and then replies that the
    /// key is full. `requester` has just reported and always gets a reply. `node_count` nodes share
    /// the limit, and at most `fraction` of the limit is lent. Only the node responsible for the
    /// key may call this.
    pub fn lend(
        &mut self,
        now: Instant,
        key: CapKey,
        node_count: usize,
        fraction: LendableFraction,
        requester: Option<Actor>,
    ) -> Vec<(Actor, Grant)> {
        let Some(entry) = self.keys.get_mut(&key) else { return Vec::new() };
        let allocation = Allocation {
            now,
            tick: self.tick,
            fraction,
            entry,
            counts: &mut self.counts,
            messages: BTreeMap::new(),
        };
        allocation.run(requester, node_count)
    }

    /// Whether free permits of `key` await the response to a recall. The recall may have been lost, so
    /// [`Lender::lend`] must be called again soon.
    pub fn has_open_offer(&self, key: CapKey) -> bool {
        self.keys.get(&key).is_some_and(|entry| entry.offered_at.is_some())
    }

    /// Returns a reply to `holder` that grants no additional permits.
    pub fn acknowledge(&mut self, key: CapKey, holder: Actor) -> Option<Grant> {
        Some(self.keys.get_mut(&key)?.row(holder)?.acknowledgement())
    }

    /// Whether all holders of `key` are known.
    pub fn is_complete(&self, key: CapKey) -> bool {
        self.keys.get(&key).is_some_and(|entry| entry.complete)
    }

    /// Records that all holders of `key` are known.
    pub fn set_complete(&mut self, key: CapKey) {
        if let Some(entry) = self.keys.get_mut(&key) {
            entry.complete = true;
        }
    }

    /// Handles a change of owners. For each key that this node no longer owns, it stops assuming
    /// that it knows all permit holders.
    pub fn handle_owner_change(&mut self, still_owns: impl Fn(CapKey) -> bool) {
        for (key, entry) in &mut self.keys {
            entry.complete = entry.complete && still_owns(*key);
        }
    }

    /// Returns the permits of `key` that are on loan, by holder.
    pub fn loans(&self, key: CapKey) -> Vec<(Actor, u32)> {
        let rows = self.keys.get(&key).map_or(&[][..], |entry| &entry.rows);
        rows.iter().map(|row| (row.holder, row.lent())).filter(|(_, lent)| *lent > 0).collect()
    }

    /// Merges the loans of a previous owner of `key`, or of a backup that acted for this node. The
    /// higher count applies until the holder reports again.
    pub fn merge_loans(&mut self, now: Instant, key: CapKey, loans: &[(Actor, u32)]) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        for &(holder, lent) in loans {
            let row = entry.row_or_insert(now, holder, &mut self.holders);
            // The age in the last report is relative to `reported_at`, which changes here.
            row.report.queue = None;
            row.report.held += lent.saturating_sub(row.lent());
            row.reported_at = now;
        }
    }

    /// Removes the loans of `key` to processes that are no longer members, if another process of
    /// the same node is a member and has reported. After a binary upgrade, the new process reports
    /// the old process's connections too, so they would otherwise count twice.
    pub fn remove_replaced_boots(&mut self, key: CapKey, is_member: impl Fn(Actor) -> bool) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        let is_replaced = |rows: &[HolderRow], holder: Actor| {
            let is_successor = |row: &HolderRow| {
                row.holder.node == holder.node && row.report.seq > 0 && is_member(row.holder)
            };
            !is_member(holder) && rows.iter().any(is_successor)
        };
        while let Some(index) =
            entry.rows.iter().position(|row| is_replaced(&entry.rows, row.holder))
        {
            let holder = entry.rows.remove(index).holder;
            if let Some(rows) = self.holders.get_mut(&holder) {
                *rows -= 1;
                if *rows == 0 {
                    self.holders.remove(&holder);
                }
            }
        }
    }

    /// All nodes that may hold permits.
    pub fn holders(&self) -> Vec<Actor> {
        self.holders.keys().copied().collect()
    }

    /// Removes `holder` and reclaims its permits. Returns the keys on which other holders wait.
    pub fn remove_holder(&mut self, holder: Actor) -> Vec<CapKey> {
        if self.holders.remove(&holder).is_none() {
            return Vec::new();
        }
        let mut keys_with_waiters = Vec::new();
        self.keys.retain(|key, entry| {
            let rows = entry.rows.len();
            entry.rows.retain(|row| row.holder != holder);
            if entry.rows.len() < rows && entry.rows.iter().any(|row| row.shortfall() > 0) {
                keys_with_waiters.push(*key);
            }
            !entry.rows.is_empty()
        });
        keys_with_waiters
    }

    /// Removes expired empty rows, and rows whose holder has stopped reporting.
    pub fn expire(&mut self, now: Instant) {
        let holders = &mut self.holders;
        self.keys.retain(|_, entry| {
            entry.rows.retain(|row| {
                let empty = row.lent() == 0 && row.report.needed == 0;
                let keep = row.reported_at
                    + if empty { EMPTY_ROW_RETENTION } else { HOLDER_TIMEOUT }
                    > now;
                if !keep && let Some(rows) = holders.get_mut(&row.holder) {
                    *rows -= 1;
                    if *rows == 0 {
                        holders.remove(&row.holder);
                    }
                }
                keep
            });
            !entry.rows.is_empty()
        });
        // Release the memory after a flood of keys.
        if self.keys.capacity() > 4 * self.keys.len().max(1024) {
            self.keys.shrink_to(2 * self.keys.len());
        }
    }

    /// Returns the number of tracked keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the total permits on loan across all keys.
    #[cfg(test)]
    pub fn total_lent(&self) -> u64 {
        self.keys.values().map(KeyEntry::lent).sum()
    }
}

#[cfg(test)]
mod tests;
