//! Translates between the IDs of a limit, and follows reloads and restarts that change them.
//!
//! Tables use a limit's stable ID. Legacy nodes use its position in the configuration instead, and
//! a peer that has not reloaded yet may use its previous ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::reload::former_usage::ReplacedTable;

use super::LimitSync;
use super::limit_tables::Resize;
use crate::limits::links::ProtocolSupport;
use crate::limits::owners::Owners;

impl LimitSync {
    /// Returns the ID of the table for a limit that a peer calls `id`.
    pub(super) fn resolve_limit_id(&self, id: u64) -> LimitId {
        let current = self.catalog.as_ref().and_then(|catalog| catalog.aliases.get(&LimitId(id)));
        current.copied().unwrap_or(LimitId(id))
    }

    /// Returns the ID by which `peer` knows `limit`. A peer that may run an older version gets the
    /// ID derived from the limit's position in the configuration.
    pub(super) fn limit_id_for_peer(&self, peer: Actor, limit: LimitId) -> LimitId {
        let Some(catalog) = &self.catalog else { return limit };
        if self.peers.support(peer) == ProtocolSupport::Current {
            return limit;
        }
        catalog.positional.get(&limit).copied().unwrap_or(limit)
    }

    /// If the limits have been loaded or reloaded, moves usage to their current IDs and local
    /// tables.
    pub(super) fn refresh_catalog(&mut self, now: Instant, levels: &dyn LevelSink) {
        let Some(catalog) = levels.catalog() else { return };
        if self.catalog.as_ref().is_some_and(|known| Arc::ptr_eq(known, &catalog)) {
            return;
        }
        let previous = self.catalog.replace(Arc::clone(&catalog));
        let is_new = |(old, new)| {
            previous.as_ref().is_none_or(|previous| previous.renames.get(old) != Some(new))
        };
        let has_new_renames = catalog.renames.iter().any(is_new);
        self.refresh_families(now);
        self.refresh_plans(now);
        for (alias, limit) in &catalog.aliases {
            self.merge_tables(now, *alias, *limit, levels);
        }
        if has_new_renames {
            self.copy_renamed_tiers(now, levels);
        }
        self.adopt_node_usage(now, levels);
        self.move_keys(now, levels);
        self.claims.rename_limits(&catalog.aliases);
        self.return_batches(now);
        self.sweep(now, levels);
        self.restore_former_usage(now, levels);
        self.follow_resizes(now, levels);
        // Make the next `update_placement` recompute the placement from the new IDs.
        self.placed_for_legacy = None;
    }

    /// Chooses the limit IDs that are hashed to select key owners. Older versions identify a limit
    /// by its position in the configuration, so all nodes use those IDs while such a peer is
    /// running.
    pub(super) fn update_placement(&mut self, now: Instant) {
        self.update_tier_placement(now);
        let has_legacy =
            self.peers.peers().any(|peer| self.peers.support(peer) == ProtocolSupport::Legacy);
        if self.placed_for_legacy.replace(has_legacy) == Some(has_legacy) {
            return;
        }
        let mut placement = BTreeMap::new();
        if has_legacy && let Some(catalog) = &self.catalog {
            for (&id, &positional_id) in &catalog.positional {
                if id != positional_id {
                    placement.insert(id, positional_id);
                }
            }
        }
        let owners = self.owners.with_placement(placement);
        if owners != self.owners {
            self.change_owners(now, owners);
        }
    }

    /// Moves the usage stored under a limit's old ID `from` to its current ID `into`, and starts
    /// handing the keys over to their new owners.
    fn merge_tables(&mut self, now: Instant, from: LimitId, into: LimitId, levels: &dyn LevelSink) {
        let Some(source) = self.tables.remove(&from) else { return };
        self.former.set_aside(
            ReplacedTable { limit: from, meter: source.meter, origin: self.started_at },
            None,
            || source.keys.buckets(),
        );
        let Some(meter) = self.ensure_table(now, into, None, levels) else { return };
        let table_time = self.table_time(now);
        let keys =
            source.keys.keys_in_use(table_time, &source.meter, 0..usize::MAX, Duration::ZERO);
        for copy in keys.filter_map(|key| source.keys.copy_of(table_time, &source.meter, key)) {
            self.merge_copy(now, (into, &meter), &copy, levels);
        }
        if let Some(table) = self.tables.get_mut(&into) {
            table.exact |= source.exact;
            table.resize = Resize::new(&source, &meter, table_time);
        }
        // The new ID selects other owners.
        self.handover.start_scan(Owners::default(), self.tables.keys().copied());
        self.catch_up.mark_all_out_of_sync(now);
        self.poll_soon(now);
    }
}
