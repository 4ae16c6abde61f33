//! Operations on single keys of the owner tables: inspecting, resetting and merging usage.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, BootId, KeyHash, LimitId};
use tidegate_limits::cluster_api::NodeUsage;
use tidegate_limits::limiter::ticks::duration;
use tidegate_limits::{Algorithm, LevelSink, Quota};

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::wire::usage::ResetRow;

impl OwnerTables {
    /// The tokens that `key` has used according to this node's owner table.
    pub fn tokens_used(
        &self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        levels: &dyn LevelSink,
    ) -> f64 {
        let used = self
            .meter(limit, levels)
            .and_then(|meter| Some(meter.burst() - self.level(now, limit, key, &meter)?));
        used.unwrap_or(0.0)
    }

    /// Refills the bucket of `key` in this node's owner table.
    pub fn reset_key(
        &mut self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        levels: &dyn LevelSink,
    ) {
        let (meter, table_time) = (self.meter(limit, levels), self.table_time(now));
        if let Some((table, meter)) = self.tables.get_mut(&limit).zip(meter) {
            table.keys.reset(table_time, &meter, key);
        }
        // The usage file also has the local tables, so it must be rewritten in any case.
        self.change_count += 1;
    }

    /// Hands over the local usage of limits whose scope has just changed from node to cluster. The
    /// usage is merged into the owner tables and forwarded to each key's owners. Every period of
    /// node scope gets its own reporter ID, so that owners add its usage only once, even across
    /// restarts.
    pub(super) fn adopt_node_usage(&mut self, now: Instant, levels: &dyn LevelSink) {
        for usage in levels.take_node_usage() {
            let NodeUsage { key, period, limit, former_quota, total, used } = usage;
            let actor = Actor { boot: BootId::new(period), ..self.local };
            let actor = self.rename_for_tier(actor, self.owners.family(limit), limit);
            let reporter = self.reporters.get_or_assign(now, actor);
            let totals = Vec::from_iter(reporter.map(|reporter| (reporter, total, used)));
            let copy = KeyCopy { key, used, totals };
            let (family, nodes) = (self.owners.family(limit), self.owners.members().len() as f64);
            let node_quota = former_quota.or_else(|| self.meter(limit, levels)?.quota());
            // The buckets of all nodes together can hold more than the limit's single bucket.
            let combined = match node_quota {
                Some(Quota { rate, burst }) if used * nodes > burst => {
                    Some(Quota { rate: rate * nodes, burst: burst * nodes })
                }
                _ => None,
            };
            if former_quota.is_none() {
                self.merge_moved(now, limit, &copy, levels);
            }
            for quota in former_quota.into_iter().chain(combined).map(Algorithm::TokenBucket) {
                self.merge_into_tier(now, (limit, &copy), (family, quota.into()), levels);
            }
        }
    }

    /// Restores the usage that was set aside for the limits whose change has been undone.
    pub(super) fn restore_former_usage(&mut self, now: Instant, levels: &dyn LevelSink) {
        let meter_of = |limit| Some(levels.limit_spec(limit, self.started_at)?.meter);
        for (limit, key, used) in self.former.restore(now, meter_of) {
            self.merge_moved(now, limit, &KeyCopy { key, used, totals: Vec::new() }, levels);
        }
    }

    /// Merges `copy` into the table of `to`, and forwards the key to its owners.
    pub(super) fn merge_moved(
        &mut self,
        now: Instant,
        to: LimitId,
        copy: &KeyCopy,
        levels: &dyn LevelSink,
    ) {
        if let Some(meter) = self.ensure_table(now, to, None, levels) {
            self.merge_copy(now, (to, &meter), copy, levels);
            self.forward_to_owners((to, copy.key), None);
        }
    }

    /// Appends a reset to the log. Returns whether it is new.
    pub(in crate::limits::sync) fn log_reset(&mut self, now: Instant, row: ResetRow) -> bool {
        self.resets.append(now, row)
    }

    /// Refills all buckets of `key` in a limit and its tiers, and returns their longest period.
    pub(in crate::limits::sync) fn reset_family(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) -> Duration {
        self.finish_moves(now, key, levels);
        let mut period = levels.reset_key(now, limit, key);
        self.former.forget(key);
        for key in self.family_keys((limit, key)) {
            self.reset_key(now, key, levels);
            period = period.max(
                self.meter(key.0, levels).map(|meter| duration(meter.period())).unwrap_or_default(),
            );
        }
        period
    }

    /// Sends the current usage of the keys in a part of the reset log to their owners again. A peer
    /// that has just applied these resets may also have cleared newer usage.
    pub(in crate::limits::sync) fn forward_reset_keys(
        &mut self,
        now: Instant,
        (after, through): (u32, u32),
        levels: &dyn LevelSink,
    ) {
        let read = self.resets.after(now, after).take_while(|(position, _)| *position <= through);
        let keys: Vec<_> =
            read.flat_map(|(_, row)| self.family_keys(self.key_of_reset(&row))).collect();
        for key in keys {
            if self.tokens_used(now, key, levels) > 0.0 {
                self.forward_to_owners(key, None);
            }
        }
    }

    /// `key` in each table of its family, also under the ID that the limit had before a reload.
    pub(in crate::limits::sync) fn family_keys(&self, (limit, key): LimitedKey) -> Vec<LimitedKey> {
        let is_related =
            |tier: &LimitId| self.resolve_limit_id(self.owners.family(*tier).0) == limit;
        self.tier_keys.of(key).filter(is_related).chain([limit]).map(|limit| (limit, key)).collect()
    }

    pub(in crate::limits::sync) fn key_of_reset(&self, row: &ResetRow) -> LimitedKey {
        (self.resolve_limit_id(row.limit), KeyHash::from_be_bytes(row.key))
    }
}
