//! Decides which overrides follow their backends into another pool.
//!
//! An override is copied only if all pools that the backend comes from agree on it. It therefore
//! never spreads to the other routes of a merge, and undoing the merge restores the earlier state.

use std::collections::{BTreeSet, HashMap, HashSet};

use tidegate_base::common::RuleName;
use tidegate_cluster::crdt::Register;
use tidegate_cluster::overrides::{
    BackendRef, Override, OverrideKey, OverrideStore, OverrideValue,
};

use crate::change::moves::Move;
use crate::change::pool_map::PoolMap;
use crate::change::route_table::{RouteTable, is_upstream};
use crate::overrides::backend_overrides::{applies_to, value_for};

/// The effect of a change of routes on the overrides.
#[derive(Default)]
pub(super) struct Copies {
    /// The overrides to issue.
    pub(super) overrides: Vec<CopiedOverride>,
    /// Describes each override that cannot follow its backend.
    pub(super) conflicts: BTreeSet<String>,
}

/// An override under the key of its backend's new pool.
pub(super) struct CopiedOverride {
    pub(super) key: OverrideKey,
    pub(super) value: OverrideValue,
    /// The version of the original, so that a node that reloads late cannot undo a newer command.
    pub(super) version: u64,
}

impl Copies {
    /// Determines which overrides in `store` must be copied to another pool because their backends
    /// move in `map`, and which cannot be copied because the pools disagree.
    pub(super) fn following(map: &PoolMap, store: &OverrideStore) -> Self {
        let mut keys: HashMap<_, Vec<_>> = HashMap::new();
        let mut stored = HashMap::new();
        for (key, register) in store.backends() {
            let Some(target) = target(key) else { continue };
            keys.entry(&target.rule).or_default().push(key);
            stored.insert(key, register);
        }
        let mut by_destination: HashMap<_, Vec<_>> = HashMap::new();
        for moved in map.moves() {
            by_destination.entry(&moved.to).or_default().push(moved);
        }
        let change = PoolChange { old: &map.old, new: &map.new, stored };
        let mut copies = Copies::default();
        for (to, moves) in by_destination {
            let pools = moves.iter().map(|moved| &moved.from).chain([to]);
            let originals = pools.filter_map(|pool| keys.get(pool)).flatten();
            for key in originals.map(|key| key_in(to, key)).collect::<HashSet<_>>() {
                match change.resolve(&key, &moves) {
                    Some(Resolution::Copy(State { value, version, .. })) => {
                        copies.overrides.push(CopiedOverride { key, value, version });
                    }
                    Some(Resolution::Conflict(conflict)) => _ = copies.conflicts.insert(conflict),
                    None => {}
                }
            }
        }
        copies
    }
}

/// A new pool whose backends are all out of service because of overrides, although the old pool that
/// they come from still has a backend.
pub(super) fn find_emptied_pool(map: &PoolMap, store: &OverrideStore) -> Option<RuleName> {
    let (before, after) = (emptied_pools(&map.old, store), emptied_pools(&map.new, store));
    let moved =
        map.moves().find(|moved| after.contains(&moved.to) && !before.contains(&moved.from))?;
    Some(moved.to.clone())
}

/// The pools in which every backend is drained, removed or set to weight 0.
fn emptied_pools(table: &RouteTable, store: &OverrideStore) -> HashSet<RuleName> {
    let mut pools: HashMap<&RuleName, HashMap<String, bool>> = HashMap::new();
    for (key, register) in store.backends() {
        let Some(BackendRef { rule, backend }) = target(key) else { continue };
        let (configured, address) = (table.backends(rule), backend.to_string());
        // A backend that is not in the configuration has the fingerprint 0.
        let fingerprint = configured.get(&address).copied().unwrap_or(0);
        let value = value_for(register, fingerprint);
        if applies_to(value, fingerprint) {
            let in_service = pools
                .entry(rule)
                .or_insert_with(|| configured.keys().map(|name| (name.clone(), true)).collect());
            // Only an addition or a weight change with a positive weight leaves a backend in
            // service.
            *in_service.entry(address).or_insert(true) &= matches!(
                value,
                OverrideValue::Add { weight: 1.. } | OverrideValue::Weight { weight: 1.., .. }
            );
        }
    }
    pools.retain(|_, backends| backends.values().all(|in_service| !in_service));
    pools.into_keys().cloned().collect()
}

struct PoolChange<'a> {
    old: &'a RouteTable,
    new: &'a RouteTable,
    stored: HashMap<&'a OverrideKey, &'a Register<Override>>,
}

/// The override of one backend in `pool`. If none applies, it is lifted with version 0.
#[derive(Clone, Copy)]
struct State<'a> {
    pool: &'a RuleName,
    value: OverrideValue,
    version: u64,
}

/// The effect of a move on one override.
enum Resolution<'a> {
    Copy(State<'a>),
    /// The merged pools disagree, as the message describes.
    Conflict(String),
}

impl State<'_> {
    fn is_active(&self) -> bool {
        self.value != OverrideValue::Lifted
    }
}

impl PoolChange<'_> {
    /// The state to copy to `key`, or the conflict that prevents a copy. All `moves` lead to the
    /// pool of `key`. Returns `None` if the stored state is up to date.
    ///
    /// For example, `web/a` and `web/b` both list `x:80`, and are merged into a new upstream. If
    /// `x:80` is drained in both, the newer drain is copied. If it is drained only in `web/a`, that
    /// is a conflict: a copy would also drain it for `web/b`, and no copy would end the drain.
    fn resolve<'a>(&self, key: &OverrideKey, moves: &[&'a Move]) -> Option<Resolution<'a>> {
        let BackendRef { rule: to, backend } = target(key)?;
        let address = backend.to_string();
        let configured = self.new.backends(to).get(&address);
        let is_added = configured.is_none() && matches!(key, OverrideKey::Backend(_));
        // The sources are the old pools that configure the backend exactly as the destination does.
        // A drain also follows a backend whose settings change.
        let follows_edits = configured.is_some() && matches!(key, OverrideKey::Drain(_));
        let mut sources: Vec<_> = moves
            .iter()
            .filter(|moved| {
                follows_edits || self.old.backends(&moved.from).get(&address) == configured
            })
            .filter(|moved| moved.includes_added || !is_added)
            .map(|moved| self.state(&moved.from, key, configured))
            .collect();
        let newest = *sources.iter().max_by_key(|state| (state.is_active(), state.version))?;
        let had_backend = |pool: &RuleName| match configured {
            Some(_) => self.old.backends(pool).contains_key(&address),
            None if is_added => self.old.has_pool(pool),
            // A resolved address can belong to any of the backends that move with it.
            None => {
                let all = self.old.backends(newest.pool).keys();
                let mut moved = all.filter(|name| self.new.backends(to).contains_key(*name));
                moved.all(|name| self.old.backends(pool).contains_key(name))
            }
        };
        sources.retain(|state| state.is_active() || had_backend(state.pool));
        let conflict = |first: &RuleName, second: &RuleName| {
            Resolution::Conflict(format!(
                "{backend} has different overrides in {first} and {second}"
            ))
        };
        let current = self.state(to, key, configured);
        // If the destination already had the backend, nothing is copied, and only a conflict can
        // result.
        if had_backend(to) {
            // The pool keeps its state, and so does an upstream that stays in use.
            sources.retain(|state| !is_upstream(state.pool) || !self.new.has_pool(state.pool));
            // A pool that took on the upstream's override would keep it after a rollback.
            let would_inherit = |pool: &RuleName| {
                let has_name = |name: &String| self.old.backends(pool).contains_key(name);
                let is_resolved = configured.is_none() && !is_added;
                is_upstream(to) && (!is_resolved || self.old.backends(to).keys().all(has_name))
            };
            sources.retain(|state| state.is_active() || would_inherit(state.pool));
            let other = sources.iter().find(|state| state.value != current.value)?;
            return Some(conflict(other.pool, to));
        }
        let stored_version = self.stored.get(key).map(|register| register.version);
        // The destination's own override is newer than all sources, so it stays.
        if sources.iter().all(|state| Some(state.version) < stored_version) {
            return None;
        }
        if let Some(other) = sources.iter().find(|state| state.value != newest.value) {
            return Some(conflict(newest.pool, other.pool));
        }
        let has_effect = newest.is_active() || current.is_active();
        if !has_effect || stored_version >= Some(newest.version) {
            return None;
        }
        // A pool with other settings for the backend is no source, but the copy would affect it.
        let lacks_override = |pool: &&RuleName| {
            let settings = self.old.backends(pool).get(&address);
            configured.and(settings).is_some() && !self.state(pool, key, settings).is_active()
        };
        match moves.iter().map(|moved| &moved.from).find(lacks_override) {
            Some(pool) if newest.is_active() => Some(conflict(newest.pool, pool)),
            _ => Some(Resolution::Copy(newest)),
        }
    }

    /// The state of `key` in `pool`, where the backend has the fingerprint `configured`.
    fn state<'a>(
        &self,
        pool: &'a RuleName,
        key: &OverrideKey,
        configured: Option<&u64>,
    ) -> State<'a> {
        let stored = self.stored.get(&key_in(pool, key)).map(|register| match configured {
            Some(fingerprint) => (value_for(register, *fingerprint), register.version),
            // The drain of a deleted backend keeps its fingerprint, so that it blocks no merge.
            None => (register.value.value, register.version),
        });
        let applicable = stored.filter(|(value, _)| {
            *value == OverrideValue::Lifted || applies_to(*value, configured.copied().unwrap_or(0))
        });
        let (value, version) = applicable.unwrap_or((OverrideValue::Lifted, 0));
        State { pool, value, version }
    }
}

/// The backend that `key` refers to.
pub(super) fn target(key: &OverrideKey) -> Option<&BackendRef> {
    match key {
        OverrideKey::Drain(target) | OverrideKey::Backend(target) => Some(target),
        OverrideKey::Client(_) => None,
    }
}

/// The key of the same override in `pool`.
fn key_in(pool: &RuleName, key: &OverrideKey) -> OverrideKey {
    let mut key = key.clone();
    if let OverrideKey::Drain(target) | OverrideKey::Backend(target) = &mut key {
        target.rule = pool.clone();
    }
    key
}
