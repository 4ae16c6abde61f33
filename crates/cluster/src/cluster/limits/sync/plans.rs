//! Counts a key's usage in the owner tables of all plans of its limit.
//!
//! Plans are tiers, but a key can use several of them at the same time, and they can have different
//! periods. An owner therefore adds each report to all of them as it arrives. It uses the same
//! reporter names as a copy between tiers, so that a later copy counts nothing twice.

use std::sync::Arc;
use std::time::Instant;

use super::LimitSync;
use crate::base::{Actor, LimitId};
use crate::cluster::limits::LimitedKey;
use crate::traffic::LevelSink;

impl LimitSync {
    /// Whether `limit` is a metered limit of this node, or one of its tiers.
    pub(super) fn is_metered(&self, limit: LimitId) -> bool {
        self.catalog
            .as_ref()
            .is_some_and(|catalog| catalog.metered.contains(&self.owners.family(limit)))
    }

    /// Records when each plan was configured, after a load or reload.
    pub(super) fn refresh_plans(&mut self, now: Instant) {
        let tiers = self.catalog.iter().flat_map(|catalog| catalog.plans.values());
        let since = |tier: &LimitId| (*tier, self.plans_since.get(tier).copied().unwrap_or(now));
        self.plans_since = tiers.flat_map(|tiers| tiers.iter()).map(since).collect();
    }

    /// Copies the earlier usage of `key` to the plans that have not counted it yet. Call this before
    /// a report is counted. Returns whether the limit has plans.
    pub(super) fn prepare_plans(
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

    /// Counts the last `fresh` tokens of the `total` that `node` has used in all other plans.
    pub(super) fn mirror_to_plans(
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
    pub(super) fn plan_tiers(&self, limit: LimitId) -> Option<Arc<[LimitId]>> {
        self.catalog.as_ref()?.plans.get(&self.owners.family(limit)).cloned()
    }
}
