//! Counts a key's usage in the owner tables of all plans of its limit.
//!
//! Plans are tiers, but a key can use several of them at the same time, and they can have different
//! periods. An owner therefore adds each report to all of them as it arrives. It uses the same
//! reporter names as a copy between tiers, so that a later copy counts nothing twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::LevelSink;

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::usage_file::UsageFile;
use crate::wire::usage::ClaimRow;

impl OwnerTables {
    /// Records when each plan was configured, after a load or reload.
    pub(in crate::limits::sync) fn refresh_plans(&mut self, now: Instant) {
        let previous = std::mem::take(&mut self.plans_since);
        let Some(catalog) = &self.catalog else { return };
        for tier in catalog.plans.values().flat_map(|tiers| tiers.iter()) {
            let since = previous.get(tier).copied().unwrap_or(now);
            self.plans_since.insert(*tier, since);
        }
        self.complete_plans.retain(|tier| self.plans_since.contains_key(tier));
        // If a limit has no usage yet, its plans have nothing to copy and start out complete.
        let in_use: BTreeSet<_> =
            self.tables.keys().map(|id| self.resolve_limit_id(id.0)).collect();
        for tiers in catalog.plans.values() {
            if !tiers.iter().any(|tier| in_use.contains(tier)) {
                self.complete_plans.extend(tiers.iter());
            }
        }
    }

    /// Records in `file` which plans need no usage from the other plans of their limit. A plan also
    /// qualifies once it has existed long enough for its whole bucket to refill. The next process
    /// cannot work this out, because the file lacks the times of admissions.
    pub(super) fn save_complete_plans(
        &self,
        (now, unix_ms): (Instant, u64),
        file: &mut UsageFile,
        levels: &dyn LevelSink,
    ) {
        for (&tier, &since) in &self.plans_since {
            let age = now.saturating_duration_since(since).as_secs_f64();
            let has_refilled =
                self.meter(tier, levels).is_some_and(|meter| age * meter.rate() >= meter.burst());
            if has_refilled || self.complete_plans.contains(&tier) {
                file.push_complete_plan(unix_ms, tier);
            }
        }
    }

    /// Whether the plan `to` has counted all current usage of `from`. The limit's own quota does not
    /// qualify as `to`, because it keeps its ID when an edit raises it.
    pub(super) fn has_counted_all(&self, from: LimitId, to: LimitId) -> bool {
        let limit = self.owners.family(to);
        to != limit
            && self.complete_plans.contains(&to)
            && (from == limit || self.complete_plans.contains(&from))
    }

    /// Copies the earlier usage of `key` to the plans that have not counted it yet. Call this before
    /// a report is counted. Returns whether the limit has plans.
    pub(in crate::limits::sync) fn prepare_plans(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) -> bool {
        let Some(tiers) = self.plan_tiers(limit) else { return false };
        for &tier in tiers.iter() {
            if !self.was_mirrored(now, (tier, key), tier) {
                self.merge_siblings(now, (tier, key), levels);
            }
        }
        true
    }

    /// Debits the tokens that `node` has just used under `limit` from the limit's other plans too,
    /// so that the usage still counts if the key changes plans. `fresh` is the number of new
    /// tokens, and `total` is the node's cumulative count.
    pub(in crate::limits::sync) fn mirror_to_plans(
        &mut self,
        now: Instant,
        ((limit, key), node): (LimitedKey, Actor),
        (total, fresh): (u32, u32),
        levels: &dyn LevelSink,
    ) {
        let Some(tiers) = self.plan_tiers(limit) else { return };
        let table_time = self.table_time(now);
        for &tier in tiers.iter().filter(|tier| **tier != limit) {
            let renamed = self.rename_for_tier(node, limit, tier);
            if let Some(meter) = self.ensure_table(now, tier, None, levels)
                && let Some(reporter) = self.reporters.get_or_assign(now, renamed)
                && let Some(table) = self.tables.get_mut(&tier)
            {
                table.keys.mirror_admissions(table_time, &meter, (key, reporter), (total, fresh));
            }
        }
    }

    /// Returns the tokens that a `claim` of `node` refunds to `limit` and to its other plans.
    pub(in crate::limits::sync) fn refund(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        node: Actor,
        claim: &ClaimRow,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let plans = self.plan_tiers(limit).unwrap_or_default();
        for tier in plans.iter().copied().filter(|tier| *tier != limit).chain([limit]) {
            let name = if tier == limit { node } else { self.rename_for_tier(node, limit, tier) };
            if let Some(meter) = self.meter(tier, levels)
                && let Some(reporter) = self.reporters.get_or_assign(now, name)
                && let Some(table) = self.tables.get_mut(&tier)
            {
                table.keys.refund(
                    table_time,
                    &meter,
                    (key, reporter),
                    claim.total,
                    claim.terms.refunded,
                );
            }
        }
        self.change_count += 1;
    }

    /// Whether `from` and `to` are plans, and `from` has counted `key` since `to` was configured.
    pub(super) fn was_mirrored(&self, now: Instant, (from, key): LimitedKey, to: LimitId) -> bool {
        let Some((since, table)) = self.plans_since.get(&to).zip(self.tables.get(&from)) else {
            return false;
        };
        self.plans_since.contains_key(&from)
            && self.level(now, from, key, &table.meter).is_some()
            && table.keys.idle_time(self.table_time(now), key)
                < now.saturating_duration_since(*since)
    }

    /// The tiers that count every request in the family of `limit`, if it has plans.
    pub(in crate::limits::sync) fn plan_tiers(&self, limit: LimitId) -> Option<Arc<[LimitId]>> {
        self.catalog.as_ref()?.plans.get(&self.owners.family(limit)).cloned()
    }
}
