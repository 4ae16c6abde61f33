//! Finds the backends that a new configuration moves into or out of an upstream. Their pool gets
//! another key, under which their health and overrides must continue.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Instant;

use super::backend_overrides::{find_backend, override_applies};
use crate::base::{Endpoint, RuleName};
use crate::cluster::overrides::{BackendRef, OverrideKey, OverrideStore, OverrideValue};
use crate::config::Plan;
use crate::internal::proxy::RuleSpec;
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
