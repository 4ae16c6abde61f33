//! Finds the backends that a new configuration moves into or out of an upstream. Their pool gets
//! another key, under which their health, connections and overrides must continue.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Instant;

use super::backend_overrides::{find_backend, override_applies};
use crate::base::{Endpoint, RuleName};
use crate::cluster::overrides::{BackendRef, OverrideKey, OverrideStore, OverrideValue};
use crate::config::Plan;
use crate::internal::proxy::{RuleSpec, Snapshot};
use crate::internal::upstream::PoolPlan;

/// A rule or route that used `from` now uses `to`, and both pools have a backend in common.
pub(super) struct Move<'a> {
    pub(super) from: &'a PoolPlan,
    pub(super) to: &'a PoolPlan,
}

/// The distinct moves from the `old` to the `new` rules that involve an upstream.
pub(super) fn find_moves<'a>(
    old: impl Iterator<Item = &'a RuleSpec>,
    new: impl Iterator<Item = &'a RuleSpec>,
) -> Vec<Move<'a>> {
    let old: HashMap<_, _> = old.flat_map(pools_by_user).collect();
    let mut moves = BTreeMap::new();
    for (user, after) in new.flat_map(pools_by_user) {
        let Some(before) = old.get(&user) else { continue };
        let added = difference(&after, before);
        for from in difference(before, &after) {
            for &to in added.iter().filter(|to| from.upstream.is_some() || to.upstream.is_some()) {
                moves.insert((&from.rule, &to.rule), Move { from, to });
            }
        }
    }
    let shares_backend =
        |moved: &Move<'_>| !addresses(moved.from).is_disjoint(&addresses(moved.to));
    moves.into_values().filter(shares_backend).collect()
}

/// Passes the open connections of removed pools to the pools that their backends moved to. A pool
/// that keeps running continues to count its own connections.
pub(super) fn adopt_connections(previous: &Snapshot, next: &Snapshot) {
    let [old, new] = [previous, next].map(|snapshot| {
        snapshot.pools().map(|pool| (&pool.plan().rule, pool)).collect::<HashMap<_, _>>()
    });
    let old_rules = previous.rules.iter().map(|rule| &*rule.plan);
    for Move { from, to } in find_moves(old_rules, next.rules.iter().map(|rule| &*rule.plan)) {
        if !new.contains_key(&from.rule)
            && let (Some(removed), Some(pool)) = (old.get(&from.rule), new.get(&to.rule))
        {
            pool.adopt_connections(removed);
        }
    }
}

/// The overrides that moves have left under pool keys that `plan` does not use, each with the key of
/// a copy. A copy is recognized by its equal backend, version and value.
pub(super) fn superseded_overrides(
    plan: &Plan,
    store: &OverrideStore,
    now: Instant,
) -> Vec<(OverrideKey, OverrideKey)> {
    let running: HashSet<_> = plan.rules.pools().map(|pool| &pool.rule).collect();
    let mut copies: HashMap<_, Vec<_>> = HashMap::new();
    let mut unused = Vec::new();
    for (key, register) in store.backends().filter(|(_, register)| register.value.is_active(now)) {
        let (OverrideKey::Drain(target) | OverrideKey::Backend(target)) = key else { continue };
        let (id, value) = ((&target.backend, register.version), register.value.value);
        let is_upstream = target.rule.0.starts_with("upstream:");
        match running.contains(&target.rule) {
            true => copies.entry((id, is_upstream)).or_default().push((key, value)),
            false => unused.push((key, value, id, is_upstream)),
        }
    }
    let mut pairs = Vec::new();
    for (original, value, id, is_upstream) in unused {
        // Every move has an upstream on at least one side.
        let inline = copies.get(&(id, false)).filter(|_| is_upstream);
        let candidates = copies.get(&(id, true)).into_iter().chain(inline).flatten();
        let equal = candidates.filter(|copy| copy.1 == value);
        pairs.extend(equal.map(|copy| (original.clone(), copy.0.clone())));
    }
    pairs
}

/// Adds the `superseded` originals to the overrides of a command that changes all of their copies.
/// Otherwise, an original would apply again when the move is undone.
pub(super) fn with_originals(
    overrides: &[(OverrideKey, OverrideValue)],
    superseded: &[(OverrideKey, OverrideKey)],
) -> Vec<(OverrideKey, OverrideValue)> {
    let changed: HashMap<_, _> = overrides.iter().cloned().collect();
    let mut originals = HashMap::new();
    for (original, copy) in superseded.iter().filter(|pair| !changed.contains_key(&pair.0)) {
        let value = changed.get(copy).copied();
        let common = originals.entry(original).or_insert(value);
        *common = common.and(value);
    }
    let originals = originals.into_iter().filter_map(|(key, value)| Some((key.clone(), value?)));
    overrides.iter().cloned().chain(originals).collect()
}

/// The overrides to issue when `new` replaces `old`, with their versions.
///
/// The originals stay, because other nodes may still run `old`. Each copy keeps the version of its
/// original, so that a node that reloads late cannot undo a newer command.
pub(super) fn copied_overrides(
    old: &Plan,
    new: &Plan,
    store: &OverrideStore,
    now: Instant,
) -> HashMap<OverrideKey, (OverrideValue, u64)> {
    let mut moves: HashMap<_, Vec<_>> = HashMap::new();
    for moved in find_moves(old.rules.iter(), new.rules.iter()) {
        moves.entry(&moved.from.rule).or_default().push(moved);
    }
    let running: HashSet<_> = old.rules.pools().map(|pool| &pool.rule).collect();
    let stored: HashMap<_, _> = store.backends().collect();
    let mut copies = HashMap::new();
    for (key, register) in store.backends() {
        let (target, make_key): (_, fn(BackendRef) -> OverrideKey) = match key {
            OverrideKey::Drain(target) => (target, OverrideKey::Drain),
            OverrideKey::Backend(target) => (target, OverrideKey::Backend),
            _ => continue,
        };
        let (value, version) = (register.value.value, register.version);
        let applies = |pool| {
            register.value.is_active(now)
                && override_applies(value, find_backend(pool, &target.backend))
        };
        for &Move { from, to } in moves.get(&target.rule).into_iter().flatten() {
            let key =
                make_key(BackendRef { rule: to.rule.clone(), backend: target.backend.clone() });
            let existing = stored.get(&key);
            let is_needed = match value {
                // An override from before an earlier move must not return when that move is undone.
                OverrideValue::Lifted => existing.is_some() && !running.contains(&to.rule),
                OverrideValue::Add { .. } => {
                    applies(from) && addresses(from).is_subset(&addresses(to))
                }
                _ => applies(from) && applies(to),
            };
            if is_needed && existing.is_none_or(|existing| existing.version <= version) {
                // If merged pools disagree, the newest active override wins.
                let copy = copies.entry(key).or_insert((value, version));
                if (value != OverrideValue::Lifted, version)
                    > (copy.0 != OverrideValue::Lifted, copy.1)
                {
                    *copy = (value, version);
                }
            }
        }
    }
    copies.retain(|key, (_, version)| stored.get(key).is_none_or(|old| old.version < *version));
    copies
}

/// Identifies a rule's default backends or one of its routes across reloads.
#[derive(PartialEq, Eq, Hash)]
enum User<'a> {
    Rule(&'a RuleName),
    Route(&'a RuleName, &'a str),
    TlsRoute(&'a RuleName, Option<&'a str>, &'a [Vec<u8>]),
}

fn pools_by_user(rule: &RuleSpec) -> Vec<(User<'_>, Vec<&PoolPlan>)> {
    let mut users = vec![(User::Rule(&rule.name), vec![&rule.pool])];
    for route in rule.http.iter().flat_map(|http| &http.routes) {
        let pools = route.action.groups().iter().map(|group| &*group.pool);
        users.push((User::Route(&rule.name, &route.name), pools.collect()));
    }
    for (index, route) in rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
        let pool = rule.tls_pools.get(index).and_then(Option::as_deref).unwrap_or(&rule.pool);
        users.push((
            User::TlsRoute(&rule.name, route.server_name.as_deref(), &route.alpn),
            vec![pool],
        ));
    }
    users
}

/// The `pools` whose keys are not in `others`.
fn difference<'a>(pools: &[&'a PoolPlan], others: &[&PoolPlan]) -> Vec<&'a PoolPlan> {
    let others: HashSet<_> = others.iter().map(|pool| &pool.rule).collect();
    pools.iter().copied().filter(|pool| !others.contains(&pool.rule)).collect()
}

fn addresses(pool: &PoolPlan) -> HashSet<&Endpoint> {
    pool.backends.iter().map(|backend| &backend.address).collect()
}
