//! Keeps quotas exact while an edit moves requests from one limit to another.
//!
//! Nodes make an edit at different times, and meanwhile count the same requests under different
//! limits. The transfer between those limits is **open** until all nodes have the edit:
//!
//! - A key has the same owners in both limits, and competes with the reservations of both.
//! - The owner raises the key's usage in the target to its usage in the source.
//! - The owner counts each admission in both limits.
//!
//! When the transfer ends, every key is raised once more, and the limits are independent again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId, NodeId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::limiter::reload::transfers::fit_copies;
use tidegate_limits::limiter::tiers::tier_name;

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::limits::owners::Owners;
use crate::wire::limits::WireAlgorithm;

/// The open transfers, and the usage that the ended ones have yet to copy.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// Each open transfer as its source and its target.
    by_source: BTreeSet<(LimitId, LimitId)>,
    /// The same pairs, reversed.
    by_target: BTreeSet<(LimitId, LimitId)>,
    /// The tokens that each key had used in a source when its transfer ended.
    pending: BTreeMap<KeyHash, Vec<(Arc<Source>, f64)>>,
}

/// A table of the source of ended transfers.
#[derive(Debug)]
struct Source {
    algorithm: WireAlgorithm,
    meter: Meter,
    targets: Vec<LimitId>,
}

impl Transfers {
    pub(super) fn next_pending_key(&self) -> Option<KeyHash> {
        self.pending.keys().next().copied()
    }

    /// The number of copies that `key` still needs.
    pub(super) fn pending_copies(&self, key: KeyHash) -> usize {
        self.pending.get(&key).into_iter().flatten().map(|(source, _)| source.targets.len()).sum()
    }

    /// The limits in open transfers. A limit can occur several times.
    pub(super) fn limits(&self) -> impl Iterator<Item = &LimitId> {
        self.by_source.iter().flat_map(|(from, to)| [from, to])
    }

    /// Maps the limits that open transfers connect to the lowest ID among their sources.
    fn groups(&self) -> BTreeMap<LimitId, LimitId> {
        let mut groups = BTreeMap::new();
        for &(root, _) in &self.by_source {
            let mut unvisited = vec![root];
            while let Some(limit) = unvisited.pop() {
                if groups.contains_key(&limit) {
                    continue;
                }
                groups.insert(limit, root);
                unvisited.extend(self.neighbors(limit));
            }
        }
        groups
    }

    fn neighbors(&self, limit: LimitId) -> impl Iterator<Item = LimitId> {
        paired_with(&self.by_source, limit).chain(paired_with(&self.by_target, limit))
    }
}

impl OwnerTables {
    /// Replaces the `open` transfers, and completes those that have ended. If keys get other owners,
    /// returns the new owners, to which the caller must hand them over.
    pub(in crate::limits::sync) fn set_open_transfers(
        &mut self,
        now: Instant,
        open: BTreeSet<(LimitId, LimitId)>,
        levels: &dyn LevelSink,
    ) -> Option<Owners> {
        // If the edit removes a source, only its table describes it in the last claims.
        for (source, _) in &open {
            self.ensure_table(now, *source, None, levels);
        }
        let mut ended: BTreeMap<LimitId, Vec<LimitId>> = BTreeMap::new();
        for (from, to) in self.transfers.by_source.difference(&open) {
            let [from, to] = [from, to].map(|limit| self.resolve_limit_id(limit.0));
            if from != to {
                ended.entry(from).or_default().push(to);
            }
        }
        self.queue_final_copies(now, &ended);
        self.transfers.by_target = open.iter().map(|(from, to)| (*to, *from)).collect();
        self.transfers.by_source = open;
        let owners = self.owners.clone().with_groups(self.transfers.groups());
        (owners != self.owners).then_some(owners)
    }

    pub(in crate::limits::sync) fn has_open_transfers(&self) -> bool {
        !self.transfers.by_source.is_empty()
    }

    /// Whether ended transfers have usage left to copy.
    pub(in crate::limits::sync) fn has_pending_transfers(&self) -> bool {
        !self.transfers.pending.is_empty()
    }

    /// Whether another limit is taking over the requests of `limit`.
    pub(in crate::limits::sync) fn is_source(&self, limit: LimitId) -> bool {
        !self.open_with(&self.transfers.by_source, limit).is_empty()
    }

    /// The limits whose requests `limit` is taking over.
    pub(in crate::limits::sync) fn sources(&self, limit: LimitId) -> Vec<LimitId> {
        self.open_with(&self.transfers.by_target, limit)
    }

    /// `key` in the tables of the limits that have an open transfer with its limit.
    pub(in crate::limits::sync) fn transferred_keys(
        &self,
        (limit, key): LimitedKey,
    ) -> Vec<LimitedKey> {
        if !self.has_open_transfers() {
            return Vec::new();
        }
        let mut others = BTreeSet::from_iter(self.sources(limit));
        others.extend(self.open_with(&self.transfers.by_source, limit));
        others.into_iter().flat_map(|other| self.family_keys((other, key))).collect()
    }

    /// Raises the usage of `key` in the table of `limit` to its usage in the sources of that limit.
    pub(super) fn raise_to_sources(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        for source in self.sources(limit) {
            for (tier, _) in self.family_keys((source, key)) {
                if let Some(used) = self.usage_in_table(now, (tier, key))
                    && let Some(from) = self.get(tier).map(|table| table.meter)
                    && let Some(meter) = self.own_or_known_table(now, limit, levels)
                    && meter.lasts_as_long_as(&from)
                {
                    let used = meter.carry_over(&from, used);
                    let copy = KeyCopy { key, used, totals: Vec::new() };
                    self.merge_copy(now, (limit, &meter), &copy, levels);
                }
            }
        }
    }

    /// Attributes the usage that `key` has inherited to the nodes that admitted it in the sources. A
    /// merge of two copies would otherwise mistake an admission that only one has for that usage.
    ///
    /// Call this only if this node has all usage of the key. The inherited part is unknown until then.
    pub(in crate::limits::sync) fn attribute_inherited_usage(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
    ) {
        let table_time = self.table_time(now);
        for source in self.sources(limit) {
            for (tier, _) in self.family_keys((source, key)) {
                let copy = self
                    .get(tier)
                    .and_then(|table| table.keys.copy_of(table_time, &table.meter, key));
                for (node, total, share) in
                    copy.map(|copy| self.totals_by_actor(&copy)).unwrap_or_default()
                {
                    if let Some(reporter) =
                        self.reporters.get_or_assign(now, renamed(node, tier, limit))
                        && let Some(table) = self.tables.get_mut(&limit)
                    {
                        let (meter, totals) = (table.meter, vec![(reporter, total, 0.0)]);
                        table.keys.merge_copy(
                            table_time,
                            &meter,
                            &KeyCopy { key, used: 0.0, totals },
                        );
                        table.keys.attribute_usage(
                            table_time,
                            &meter,
                            (key, reporter),
                            share.round() as u32,
                        );
                    }
                }
            }
        }
    }

    /// Counts the last `fresh` of the `total` admissions of `node` also in the limits that have an open
    /// transfer with `limit`.
    pub(in crate::limits::sync) fn mirror_to_transfers(
        &mut self,
        now: Instant,
        ((limit, key), node): (LimitedKey, Actor),
        (total, fresh): (u32, u32),
        levels: &dyn LevelSink,
    ) {
        if !self.has_open_transfers() || fresh == 0 {
            return;
        }
        // A target that lacks the key is raised when it needs it. A source is never raised.
        let mut tiers = BTreeSet::from_iter(self.transferred_keys((limit, key)));
        tiers.retain(|tier| self.usage_in_table(now, *tier).is_some());
        for source in self.sources(limit) {
            tiers.extend(self.counterpart(now, limit, source, levels).map(|tier| (tier, key)));
        }
        let table_time = self.table_time(now);
        for (tier, _) in tiers {
            self.index_tier_key((tier, key));
            if let Some(reporter) = self.reporters.get_or_assign(now, renamed(node, limit, tier))
                && let Some(table) = self.tables.get_mut(&tier)
            {
                let meter = table.meter;
                table.keys.mirror_admissions(table_time, &meter, (key, reporter), (total, fresh));
            }
        }
    }

    /// Makes the copies that ended transfers still owe for `key`, and forwards them to its owners.
    pub(super) fn finish_transfers(&mut self, now: Instant, key: KeyHash, levels: &dyn LevelSink) {
        for (source, used) in self.transfers.pending.remove(&key).unwrap_or_default() {
            for &target in &source.targets {
                let tiers = match levels.override_tier(target, key) {
                    Some(tier) => Arc::from([tier]),
                    None => self.plan_tiers(target).unwrap_or_else(|| Arc::from([target])),
                };
                for &tier in tiers.iter() {
                    self.create_table(now, tier, source.algorithm, levels);
                    let copy = KeyCopy { key, used, totals: Vec::new() };
                    self.raise_owned_usage(now, tier, (&source.meter, copy), levels);
                }
            }
        }
    }

    /// Reads the usage of each source of `ended`, which later admissions must not change.
    fn queue_final_copies(&mut self, now: Instant, ended: &BTreeMap<LimitId, Vec<LimitId>>) {
        let table_time = self.table_time(now);
        for (limit, table) in &self.tables {
            let family = self.resolve_limit_id(self.owners.family(*limit).0);
            let Some(targets) = ended.get(&family).cloned() else { continue };
            let keys =
                table.keys.keys_in_use(table_time, &table.meter, 0..usize::MAX, Duration::ZERO);
            let usage =
                keys.filter_map(|key| Some((key, self.usage_in_table(now, (*limit, key))?)));
            let mut usage = Vec::from_iter(usage);
            fit_copies(&mut usage, targets.len());
            let source =
                Arc::new(Source { algorithm: table.algorithm, meter: table.meter, targets });
            for (key, used) in usage {
                self.transfers.pending.entry(key).or_default().push((Arc::clone(&source), used));
            }
        }
    }

    /// The other limits of the `pairs` that start with the family of `limit`.
    fn open_with(&self, pairs: &BTreeSet<(LimitId, LimitId)>, limit: LimitId) -> Vec<LimitId> {
        if pairs.is_empty() {
            return Vec::new();
        }
        let family = self.owners.family(limit);
        let others = paired_with(pairs, family).map(|other| self.resolve_limit_id(other.0));
        others.filter(|other| *other != family).collect()
    }

    /// The table in the family `other` that corresponds to the table of `limit`. It is created if needed.
    fn counterpart(
        &mut self,
        now: Instant,
        limit: LimitId,
        other: LimitId,
        levels: &dyn LevelSink,
    ) -> Option<LimitId> {
        let (algorithm, mut tier) = (self.get(limit)?.algorithm, other);
        if self.owners.family(limit) != limit {
            tier = other.part(&tier_name(algorithm.to_algorithm()?));
            self.owners.parents_mut().insert(tier, other);
        }
        self.create_table(now, tier, algorithm, levels);
        Some(tier)
    }

    /// Creates the table of `limit` if it is missing. `fallback` applies if this node lacks the limit.
    fn create_table(
        &mut self,
        now: Instant,
        limit: LimitId,
        fallback: WireAlgorithm,
        levels: &dyn LevelSink,
    ) {
        if self.get(limit).is_none() {
            self.ensure_table(now, limit, Some(fallback), levels);
        }
    }

    /// The meter of the table of `limit`, which is created if this node has the limit.
    pub(super) fn own_or_known_table(
        &mut self,
        now: Instant,
        limit: LimitId,
        levels: &dyn LevelSink,
    ) -> Option<Meter> {
        self.ensure_table(now, limit, None, levels).or_else(|| self.meter(limit, levels))
    }
}

/// The name under which the table of `to` records the admissions of `node` in `from`. As between
/// tiers, it keeps the node's totals in both limits apart, and renaming twice restores it.
fn renamed(node: Actor, from: LimitId, to: LimitId) -> Actor {
    Actor { node: NodeId(node.node.0 ^ from.0 ^ to.0), ..node }
}

/// The second limit of each pair that starts with `first`.
fn paired_with(
    pairs: &BTreeSet<(LimitId, LimitId)>,
    first: LimitId,
) -> impl Iterator<Item = LimitId> {
    pairs.range((first, LimitId(0))..=(first, LimitId(u64::MAX))).map(|(_, second)| *second)
}
