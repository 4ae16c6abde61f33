//! Translates between the IDs of a limit, and follows reloads and restarts that change them.
//!
//! Tables use a limit's stable ID. A peer that has not reloaded yet may use its previous ID.

use std::sync::Arc;
use std::time::Instant;

use tidegate_limits::LevelSink;

use super::LimitSync;
use crate::limits::owners::Owners;

impl LimitSync {
    /// If the limits have been loaded or reloaded, moves usage to their current IDs and local
    /// tables.
    pub(super) fn refresh_catalog(&mut self, now: Instant, levels: &dyn LevelSink) {
        let Some(catalog) = levels.catalog() else { return };
        if self.tables.catalog().is_some_and(|known| Arc::ptr_eq(known, &catalog)) {
            return;
        }
        let basis = self.tables.lease_basis();
        let has_new_renames = self.tables.replace_catalog(Arc::clone(&catalog));
        self.refresh_families(now);
        self.tables.refresh_plans(now);
        for (alias, limit) in &catalog.aliases {
            if self.tables.merge_tables(now, *alias, *limit, levels) {
                // The new ID selects other owners.
                self.handover.start_scan(Owners::default(), self.tables.limits());
                self.catch_up.mark_all_out_of_sync(now);
                self.schedule.poll_soon(now);
            }
        }
        if has_new_renames {
            self.tables.copy_renamed_tiers(now, levels);
        }
        for open in levels.take_open_transfers() {
            if let Some(owners) = self.tables.set_open_transfers(now, open, levels) {
                self.reassign_keys(now, owners);
                // A source that this node lacks can have tiers.
                self.refresh_families(now);
            }
        }
        self.tables.follow_reload(now, levels);
        self.holder.follow_reload(&catalog);
        if self.tables.lease_basis() != basis {
            self.owner.start_term(now);
        }
    }

    fn refresh_families(&mut self, now: Instant) {
        if let Some(owners) = self.tables.refresh_families(now) {
            self.reassign_keys(now, owners);
        }
    }

    /// Gives keys other `owners` although the members are the same.
    fn reassign_keys(&mut self, now: Instant, owners: Owners) {
        self.hand_over_to(now, owners);
        // Any peer may now have the usage of any key.
        self.catch_up.mark_all_out_of_sync(now);
    }
}
