//! Continues a key from the usage that nodes have seen, after its owner and its backup are lost.
//!
//! A local table has the last level that an owner sent in a grant, a rejection, an acknowledgment or
//! a warning. It is merged like a copy whose usage is mostly attributed to no node, so it can raise
//! a key's usage to that level, but is never added to it.

use std::time::{Duration, Instant};

use tidegate_base::common::LimitId;
use tidegate_limits::LevelSink;
use tidegate_limits::cluster_api::{NoCluster, SeenUsage};

use super::OwnerTables;
use crate::crdt::CounterReport;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;

/// A limit with a shorter period has mostly refilled by the time that a failure is detected.
const MIN_PERIOD: Duration = Duration::from_secs(10);

impl OwnerTables {
    /// Whether `limit` is a limit of this node whose seen usage is worth keeping.
    pub(in crate::limits::sync) fn keeps_seen_usage(
        &self,
        limit: LimitId,
        levels: &dyn LevelSink,
    ) -> bool {
        let spec = levels.limit_spec(limit, self.started_at);
        spec.is_some_and(|spec| spec.meter.lasts_for(MIN_PERIOD))
    }

    /// Merges the usage of `key` in the local table into the owner table.
    pub(in crate::limits::sync) fn merge_seen_usage(
        &mut self,
        now: Instant,
        key: LimitedKey,
        levels: &dyn LevelSink,
    ) {
        let Some(seen) = levels.seen_usage(now, key) else { return };
        let SeenUsage { used, total, recent, unacked } = seen;
        let Some(meter) = self.ensure_table(now, key.0, None, levels) else { return };
        let Some(reporter) = self.reporter(now, self.local) else { return };
        // The lost owner has attributed a bucket's refill differently than `recent` does. A merge
        // with its copy would add the difference, so only the admissions count that are beyond a
        // known total, or else unacknowledged.
        let share = match self.get(key.0) {
            Some(table) if meter.refills() => {
                let report = CounterReport { total, tenure: recent, recent: unacked };
                table.keys.unseen_tokens(key.1, reporter, report)
            }
            _ => recent,
        };
        // With the total, a later report of the same admissions debits nothing.
        let totals = Vec::from_iter((recent > 0).then_some((reporter, total, f64::from(share))));
        self.raise_usage(now, key.0, KeyCopy { key: key.1, used, totals });
    }

    /// Merges `copy`, which comes from a local table, and forwards the key if its usage has grown.
    pub(in crate::limits::sync) fn raise_usage(
        &mut self,
        now: Instant,
        limit: LimitId,
        mut copy: KeyCopy,
    ) {
        let Some(meter) = self.get(limit).map(|table| table.meter) else { return };
        // Levels travel as 32-bit floats, and their rounding must not become usage. The admissions
        // that a node has counted itself are exact.
        let counted: f64 = copy.totals.iter().map(|(.., share)| share).sum();
        let rounding = meter.burst() * f64::from(f32::EPSILON);
        copy.used = (copy.used - rounding).max(counted.min(copy.used));
        let has_usage = copy.used > 0.0 && copy.used.is_finite();
        if has_usage && self.merge_copy(now, (limit, &meter), &copy, &NoCluster) {
            self.forward_to_owners((limit, copy.key), None);
        }
    }
}
