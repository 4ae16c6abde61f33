//! The part of the owner tables in [spare copies](crate::limits::sync::spare_copies): which limits
//! have them, and how a node stores them.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::cluster_api::NoCluster;
use tidegate_limits::limiter::meter::Meter;

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::wire::limits::WireAlgorithm;
use crate::wire::usage::UsageRecords;

/// In a cluster of up to this size, every member has a copy of every key of a long quota.
pub(in crate::limits::sync) const MAX_FULLY_COPIED_MEMBERS: usize = 5;
/// A long quota has a window of at least this length, or takes this long to refill.
pub(in crate::limits::sync) const LONG_QUOTA_PERIOD: Duration = Duration::from_secs(3600);

impl OwnerTables {
    /// The long quotas that have changed keys, starting at `first` and wrapping around.
    pub(in crate::limits::sync) fn uncopied_quotas(&self, first: LimitId) -> Vec<LimitId> {
        let tables = self.tables.range(first..).chain(self.tables.range(..first));
        tables
            .filter(|(_, table)| table.keys.has_uncopied() && is_long_quota(table.algorithm))
            .map(|(limit, _)| *limit)
            .collect()
    }

    /// Takes the next key of `limit` whose usage has changed since it was last taken.
    pub(in crate::limits::sync) fn take_uncopied(&mut self, limit: LimitId) -> Option<KeyHash> {
        self.tables.get_mut(&limit)?.keys.take_uncopied()
    }

    /// Makes all keys of long quotas count as changed.
    pub(in crate::limits::sync) fn mark_all_uncopied(&mut self) {
        let quotas = self.tables.values_mut().filter(|table| is_long_quota(table.algorithm));
        quotas.for_each(|table| table.keys.mark_all_uncopied());
    }

    /// Whether `key` has fewer tokens left than the leases of all members need.
    pub(in crate::limits::sync) fn is_below_leases(&self, now: Instant, key: LimitedKey) -> bool {
        let (Some(lease @ 1..), Some(table)) = (self.slow_lease(key.0), self.get(key.0)) else {
            return false;
        };
        let reserve = f64::from(lease) * self.owners.members().len() as f64;
        self.level(now, key.0, key.1, &table.meter).is_some_and(|level| level < reserve)
    }

    /// Whether `sender` owns all keys in `records`, and this node is not their backup.
    pub(in crate::limits::sync) fn are_spare_copies(
        &self,
        sender: Actor,
        records: &UsageRecords,
    ) -> bool {
        records.rows.iter().all(|row| {
            let key = KeyHash::from_be_bytes(row.key);
            let owners = self.owners.for_key(LimitId(records.limit.id), key);
            owners.is_some_and(|owners| owners.primary == sender && !owners.contains(self.local))
        })
    }

    /// Merges spare copies into the owner table. The local table does not get them, because they
    /// would displace this node's own clients.
    ///
    /// `is_complete` is whether the sender has all usage that this node has counted. A lower total
    /// then shows a refund, which a merge alone would ignore and later bring back to the owner.
    pub(in crate::limits::sync) fn store_spare_copies(
        &mut self,
        now: Instant,
        records: &UsageRecords,
        is_complete: bool,
        levels: &dyn LevelSink,
    ) {
        let Some((limit, meter, copies)) = self.unpack_records(now, records, levels) else {
            return;
        };
        let table_time = self.table_time(now);
        for copy in copies {
            if is_complete && let Some(table) = self.tables.get_mut(&limit) {
                for &(reporter, total, _) in &copy.totals {
                    table.keys.refund(table_time, &meter, (copy.key, reporter), total, u32::MAX);
                }
            }
            self.merge_copy(now, (limit, &meter), &copy, &NoCluster);
        }
        self.record_change();
    }
}

/// The capacity of an owner table for a limit with `max_keys`. Spare copies get additional room, so
/// that they do not displace the keys that the node owns or backs up, which are 2 / `members` of all.
pub(super) fn table_capacity(algorithm: WireAlgorithm, max_keys: usize, members: usize) -> usize {
    if members > 2 && is_long_quota(algorithm) {
        max_keys * members.min(MAX_FULLY_COPIED_MEMBERS) / 2
    } else {
        max_keys
    }
}

fn is_long_quota(algorithm: WireAlgorithm) -> bool {
    let meter = algorithm.to_algorithm().map(|algorithm| Meter::new(algorithm, 0));
    meter.is_some_and(|meter| meter.lasts_for(LONG_QUOTA_PERIOD))
}
