//! Counts a key's usage across all override tiers of its limit.
//!
//! A limit and its tiers form a **family**, in which a key has the same owners. Before an owner
//! decides about a key, it merges the key's usage from the family's other tables. The usage is
//! therefore complete even if nodes have different overrides, or a restart has changed them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId, NodeId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::limiter::tiers::tier_name;

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::limits::owners::Owners;
use crate::wire::limits::WireAlgorithm;

/// Maximum number of entries that one sweep checks.
const PRUNE_STEP: usize = 1024;

/// The tiers in which each key may have usage or reservations.
#[derive(Debug, Default)]
pub(super) struct TierKeys {
    pub(super) entries: BTreeSet<(KeyHash, LimitId)>,
    /// The entry at which the next sweep starts.
    cursor: Option<(KeyHash, LimitId)>,
}

impl TierKeys {
    /// The tiers of any limit that may know `key`.
    pub(super) fn of(&self, key: KeyHash) -> impl Iterator<Item = LimitId> {
        self.entries.range((key, LimitId(0))..=(key, LimitId(u64::MAX))).map(|(_, tier)| *tier)
    }
}

impl OwnerTables {
    /// Merges the usage that `key` has in the other tables of its family into the table of `limit`.
    /// A family consists of a limit and its override tiers. Also applies the open transfers to `limit`.
    pub fn merge_siblings(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        self.index_tier_key((limit, key));
        self.finish_moves(now, key, levels);
        // Only the first copy of the same admissions is merged, and a small bucket caps its usage.
        let mut siblings: Vec<_> = self.siblings((limit, key)).collect();
        let used = |tier: &LimitId| self.usage_in_table(now, (*tier, key)).unwrap_or(0.0);
        siblings.sort_by(|a, b| used(b).total_cmp(&used(a)));
        for sibling in siblings {
            if let Some(copy) = self.copy_for_tier(now, (sibling, key), limit)
                && let Some(meter) = self.own_or_known_table(now, limit, levels)
                && let Some(copy) = self.new_usage(now, copy, sibling, (limit, &meter))
            {
                self.merge_copy(now, (limit, &meter), &copy, levels);
            }
        }
        self.raise_to_sources(now, (limit, key), levels);
    }

    /// The other limits in the family of `limit` that may know `key`.
    pub(in crate::limits::sync) fn siblings(
        &self,
        (limit, key): LimitedKey,
    ) -> impl Iterator<Item = LimitId> {
        let family = self.owners.family(limit);
        let tiers = self.tier_keys.of(key).filter(move |tier| self.owners.family(*tier) == family);
        tiers.chain([family]).filter(move |other| *other != limit)
    }

    /// The tokens that `key` has used in the table of `limit`, which may not have followed a reload yet.
    pub(super) fn usage_in_table(&self, now: Instant, (limit, key): LimitedKey) -> Option<f64> {
        let meter = &self.tables.get(&limit)?.meter;
        Some(meter.burst() - self.level(now, limit, key, meter)?)
    }

    /// Records that the override tier `limit` may have usage of `key`. A parent limit needs no
    /// entry, because it is always searched.
    pub(super) fn index_tier_key(&mut self, (limit, key): LimitedKey) {
        if self.owners.family(limit) != limit {
            self.tier_keys.entries.insert((key, limit));
        }
    }

    /// Copies `key` from the table of `from`, for the table of `to`.
    pub(super) fn copy_for_tier(
        &mut self,
        now: Instant,
        (from, key): LimitedKey,
        to: LimitId,
    ) -> Option<KeyCopy> {
        let table = self.tables.get(&from)?;
        let copy = table.keys.copy_of(self.table_time(now), &table.meter, key)?;
        Some(self.rename_copy(now, &copy, from, to))
    }

    /// Converts a `copy` from the table of `from` for the table of `to`.
    ///
    /// A node has a separate cumulative total in each tier. The copy therefore renames each
    /// reporter by XOR with both IDs. Merging then adds the usage of both tiers, and counts
    /// nothing twice if a copy is repeated or the key moves back, which restores the names.
    pub(super) fn rename_copy(
        &mut self,
        now: Instant,
        copy: &KeyCopy,
        from: LimitId,
        to: LimitId,
    ) -> KeyCopy {
        let totals = self.totals_by_actor(copy).into_iter().filter_map(|(actor, total, share)| {
            let renamed = self.rename_for_tier(actor, from, to);
            Some((self.reporters.get_or_assign(now, renamed)?, total, share))
        });
        KeyCopy { totals: totals.collect(), ..*copy }
    }

    /// Applies [`OwnerTables::follow_renamed_tier`] to the keys of all tiers.
    pub(in crate::limits::sync) fn copy_renamed_tiers(
        &mut self,
        now: Instant,
        levels: &dyn LevelSink,
    ) {
        for (key, tier) in self.tier_keys.entries.clone() {
            self.follow_renamed_tier(now, (tier, key), levels);
        }
    }

    /// If an edit has changed the ID of the parent of `from`, copies `key` to the tier with the
    /// same quota in the new family. That tier need not be configured, because it is a sibling of
    /// the tier that counts the key now.
    pub(super) fn follow_renamed_tier(
        &mut self,
        now: Instant,
        (from, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        let Some(catalog) = &self.catalog else { return };
        let family = self.owners.family(from);
        let Some(&parent) = catalog.aliases.get(&family) else { return };
        if family == from {
            return;
        }
        let Some(table) = self.tables.get(&from) else { return };
        if let Some(copy) = table.keys.copy_of(self.table_time(now), &table.meter, key) {
            self.merge_into_tier(now, (from, &copy), (parent, table.algorithm), levels);
        }
    }

    /// Merges a `copy` from the table of `from` into the tier of `parent` that has `quota`, and
    /// forwards it to the key's owners. That tier need not be configured.
    pub(super) fn merge_into_tier(
        &mut self,
        now: Instant,
        (from, copy): (LimitId, &KeyCopy),
        (parent, quota): (LimitId, WireAlgorithm),
        levels: &dyn LevelSink,
    ) {
        let Some(algorithm) = quota.to_algorithm() else { return };
        let to = parent.part(&tier_name(algorithm));
        // The family determines whether a new table is metered.
        self.owners.parents_mut().insert(to, parent);
        let copy = self.rename_copy(now, copy, from, to);
        if let Some(meter) = self.ensure_table(now, to, Some(quota), levels) {
            self.merge_copy(now, (to, &meter), &copy, levels);
            self.forward_to_owners((to, copy.key), None);
        }
    }

    /// Returns the ID under which the usage of `actor` is recorded when it is copied from the table
    /// of `from` to the table of `to`. A node has a separate total in each tier, so the IDs must
    /// differ. XOR with both limit IDs restores the original ID if the usage is copied back.
    pub(super) fn rename_for_tier(&self, actor: Actor, from: LimitId, to: LimitId) -> Actor {
        // A parent keeps its reporters' names if its ID changes, so its tiers must cancel the change
        // out.
        let mask = from.0 ^ to.0 ^ self.owners.family(from).0 ^ self.owners.family(to).0;
        Actor { node: NodeId(actor.node.0 ^ mask), ..actor }
    }

    /// Updates the families after a load or reload. If a table turns out to be a tier, returns the
    /// new owners, to which the caller must hand its keys over.
    pub(in crate::limits::sync) fn refresh_families(&mut self, now: Instant) -> Option<Owners> {
        let catalog = self.catalog.clone()?;
        let mut owners = self.owners.clone();
        let parents = owners.parents_mut();
        parents.retain(|tier, _| self.tables.contains_key(tier));
        parents.extend(self.find_parents(self.tables.keys().copied()));
        parents.extend(&catalog.parents);
        let (table_time, mut has_moved) = (self.table_time(now), false);
        for (limit, table) in &self.tables {
            if owners.family(*limit) != self.owners.family(*limit) {
                let keys =
                    table.keys.keys_in_use(table_time, &table.meter, 0..usize::MAX, Duration::ZERO);
                self.tier_keys.entries.extend(keys.map(|key| (key, *limit)));
                has_moved = true;
            }
        }
        if has_moved {
            return Some(owners);
        }
        self.owners = owners;
        None
    }

    /// Returns the tables among `limits` that this node has not configured, but that are tiers of
    /// one of its limits, each with that parent. A tier's ID follows from its parent and its quota.
    pub(super) fn find_parents(
        &self,
        limits: impl Iterator<Item = LimitId>,
    ) -> Vec<(LimitId, LimitId)> {
        let Some(catalog) = &self.catalog else { return Vec::new() };
        let mut by_name: BTreeMap<String, BTreeSet<LimitId>> = BTreeMap::new();
        for limit in limits.filter(|limit| {
            !catalog.configured.contains(limit) && self.owners.family(*limit) == *limit
        }) {
            if let Some(algorithm) =
                self.tables.get(&limit).and_then(|table| table.algorithm.to_algorithm())
            {
                by_name.entry(tier_name(algorithm)).or_default().insert(limit);
            }
        }
        let mut found = Vec::new();
        for (name, unknown) in by_name {
            let parents = catalog
                .base_limits
                .iter()
                .chain(catalog.aliases.keys())
                .chain(&catalog.node_limits)
                .chain(self.transfers.limits());
            let tiers = parents.map(|parent| (parent.part(&name), *parent));
            found.extend(tiers.filter(|(tier, _)| unknown.contains(tier)));
        }
        found
    }

    /// Removes keys that their tier no longer has from a part of the index.
    pub(in crate::limits::sync) fn prune_tier_keys(
        &mut self,
        now: Instant,
        is_reserved: impl Fn(LimitedKey) -> bool,
    ) {
        let start = self.tier_keys.cursor.unwrap_or((KeyHash(0), LimitId(0)));
        let mut entries = self.tier_keys.entries.range(start..).copied();
        let is_unused = |&(key, tier): &(KeyHash, LimitId)| {
            self.tables
                .get(&tier)
                .is_none_or(|table| self.level(now, tier, key, &table.meter).is_none())
                && !is_reserved((tier, key))
        };
        let unused: Vec<_> = entries.by_ref().take(PRUNE_STEP).filter(is_unused).collect();
        self.tier_keys.cursor = entries.next();
        unused.iter().for_each(|entry| _ = self.tier_keys.entries.remove(entry));
    }

    /// Converts a `copy` of a key's usage from the table of `from` for the table of `to`. Returns
    /// `None` if `to` has already counted or refilled that usage, or if the usage belongs to
    /// another window or a longer period.
    fn new_usage(
        &self,
        now: Instant,
        mut copy: KeyCopy,
        from: LimitId,
        (to, meter): (LimitId, &Meter),
    ) -> Option<KeyCopy> {
        // A bucket has counted this usage already, and may have refilled it and dropped its rows.
        if meter.refills()
            && (self.has_counted_all(from, to) || self.was_mirrored(now, (from, copy.key), to))
        {
            return None;
        }
        let (source, target, now) =
            (self.tables.get(&from)?, self.tables.get(&to)?, self.table_time(now));
        let is_other_window = meter.period() == source.meter.period()
            && !meter.same_window(now.ticks, source.meter.window_left(now.ticks));
        // A faster bucket would have refilled more since the key's last admission.
        let extra_rate = (meter.rate() - source.meter.rate()).max(0.0);
        copy.used -= extra_rate * source.keys.idle_time(now, copy.key).as_secs_f64();
        copy.used = meter.carry_over(&source.meter, copy.used);
        let applies = meter.lasts_as_long_as(&source.meter) && !is_other_window && copy.used > 0.0;
        (applies && target.keys.lacks_admissions_of(&copy)).then_some(copy)
    }
}
