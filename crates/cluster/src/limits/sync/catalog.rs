//! Translates between the IDs of a limit, and follows reloads and restarts that change them.
//!
//! Tables use a limit's stable ID. Legacy nodes use its position in the configuration instead, and
//! a peer that has not reloaded yet may use its previous ID.

use std::collections::BTreeMap;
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
        if let Some(owners) = self.tables.refresh_families(now) {
            self.change_owners(now, owners);
        }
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
        self.tables.follow_reload(now, levels);
        self.holder.follow_reload(&catalog);
        if self.tables.lease_basis() != basis {
            self.owner.start_term(now);
        }
        // Make the next `update_placement` recompute the placement from the new IDs.
        self.placed_for_legacy = None;
    }

    /// Chooses the limit IDs that are hashed to select key owners. Older versions identify a limit
    /// by its position in the configuration, so all nodes use those IDs while such a peer is
    /// running.
    pub(super) fn update_placement(&mut self, now: Instant) {
        self.update_tier_placement(now);
        let has_legacy = self.transport.links.has_legacy_peer();
        if self.placed_for_legacy.replace(has_legacy) == Some(has_legacy) {
            return;
        }
        let mut placement = BTreeMap::new();
        if has_legacy && let Some(catalog) = self.tables.catalog() {
            for (&id, &positional_id) in &catalog.positional {
                if id != positional_id {
                    placement.insert(id, positional_id);
                }
            }
        }
        let owners = self.tables.owners().with_placement(placement);
        if owners != *self.tables.owners() {
            self.change_owners(now, owners);
        }
    }

    /// Gives each tier its own owners while an older node is running, because that node does so.
    fn update_tier_placement(&mut self, now: Instant) {
        if let Some(separate) = self.transport.links.has_older_peer()
            && separate != self.tables.owners().separates_tiers()
        {
            self.change_owners(now, self.tables.owners().with_separate_tiers(separate));
        }
    }
}
