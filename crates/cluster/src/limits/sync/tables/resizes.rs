//! Moves usage between a limit and its tiers when an edit resizes the limit's token bucket.
//!
//! A bucket caps its usage at its size, but still lists all admissions. A merge of siblings compares
//! admissions, so it misses the usage above the cap. That usage is copied once per edit, because a
//! repeated copy would undo the refill of the faster bucket.

use std::time::Instant;

use tidegate_base::common::LimitId;
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::Meter;

use super::OwnerTables;
use super::limit_tables::Resize;
use crate::limits::owner_table::KeyCopy;

impl OwnerTables {
    /// Copies the usage above the cap of each resized limit, after a load or reload.
    pub(super) fn follow_resizes(&mut self, now: Instant, levels: &dyn LevelSink) {
        let tables = self.tables.iter_mut();
        let resizes: Vec<_> =
            tables.filter_map(|(limit, table)| Some((*limit, table.resize.take()?))).collect();
        for (limit, resize) in resizes {
            match resize {
                Resize::Grown(old) => self.copy_from_tiers(now, (limit, &old), levels),
                Resize::Shrunk(old, algorithm, capped) => {
                    self.copy_to_new_tiers(now, (limit, &old), &capped, levels);
                    self.moves.keep_capped_usage(limit, algorithm, capped);
                }
            }
        }
    }

    /// After the bucket of `limit` has grown, copies from its override tiers the usage that did not
    /// fit in its `old` bucket.
    fn copy_from_tiers(
        &mut self,
        now: Instant,
        (limit, old): (LimitId, &Meter),
        levels: &dyn LevelSink,
    ) {
        let entries = self.tier_keys.entries.iter().copied();
        let entries: Vec<_> =
            entries.filter(|(_, tier)| self.owners.family(*tier) == limit).collect();
        for (key, tier) in entries {
            if let Some(used) = self.usage_in_table(now, (tier, key))
                && used > old.burst()
                && let Some(source) = self.meter(tier, levels)
            {
                let copy = KeyCopy { key, used, totals: Vec::new() };
                self.raise_owned_usage(now, limit, (&source, copy), levels);
            }
        }
    }

    /// After `limit` has shrunk, copies the full usage of the `capped` keys to each key's override
    /// tier and to the plans that the same reload added. `old` is the previous meter.
    fn copy_to_new_tiers(
        &mut self,
        now: Instant,
        (limit, old): (LimitId, &Meter),
        capped: &[KeyCopy],
        levels: &dyn LevelSink,
    ) {
        let mut plans = self.plan_tiers(limit).map(|tiers| tiers.to_vec()).unwrap_or_default();
        plans.retain(|tier| *tier != limit && self.plans_since.get(tier) == Some(&now));
        for copy in capped {
            for tier in plans.iter().copied().chain(levels.override_tier(limit, copy.key)) {
                let copy = self.rename_copy(now, copy, limit, tier);
                self.raise_owned_usage(now, tier, (old, copy), levels);
            }
        }
    }

    /// Merges a `copy` of usage that was counted with the meter `source` into the table of `limit`,
    /// and forwards it to the key's owners. It does nothing if `source` counts over a longer period
    /// than `limit`.
    pub(super) fn raise_owned_usage(
        &mut self,
        now: Instant,
        limit: LimitId,
        (source, copy): (&Meter, KeyCopy),
        levels: &dyn LevelSink,
    ) {
        if let Some(meter) =
            self.meter(limit, levels).filter(|meter| meter.lasts_as_long_as(source))
        {
            self.merge_siblings(now, (limit, copy.key), levels);
            let copy = KeyCopy { used: meter.carry_over(source, copy.used), ..copy };
            self.merge_moved(now, limit, &copy, levels);
        }
    }
}
