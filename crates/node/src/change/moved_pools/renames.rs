//! Keeps a backend drained when its inline pool gets another key, because an edit renames the rule
//! or the route, reorders the route's groups, or gives some of its requests to another route.

use std::collections::{BTreeSet, HashMap, HashSet};

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{BackendRef, OverrideKey, OverrideStore, OverrideValue};

use super::copies::CopiedOverride;
use crate::change::pool_map::PoolMap;
use crate::change::route_id::RouteName;
use crate::change::route_table::{RouteTable, is_upstream};
use crate::overrides::backend_overrides::{applies_to, value_for};

/// The drains to copy to the renamed pools of `map`. Lifted drains are copied too, so that undoing a
/// rename does not restore a drain.
pub(super) fn renamed_drains(map: &PoolMap, store: &OverrideStore) -> Vec<CopiedOverride> {
    let (old, new) = (&map.old, &map.new);
    let (mut copies, taking_over) = (Vec::new(), pools_taking_over(map, store));
    for (key, register) in store.backends() {
        let OverrideKey::Drain(BackendRef { rule: from, backend }) = key else { continue };
        let address = backend.to_string();
        let others = taking_over.get(from).into_iter().flatten().copied();
        for to in BTreeSet::from_iter(map.renamed_to(from).chain(others)) {
            let fingerprint = new.backends(to).get(&address).copied().unwrap_or(0);
            let value = value_for(register, fingerprint);
            let key = OverrideKey::Drain(BackendRef { rule: to.clone(), backend: backend.clone() });
            let stored_version = store.version(&key);
            let has_effect = match value {
                OverrideValue::Lifted => stored_version.is_some(),
                _ => applies_to(value, fingerprint),
            };
            if has_effect
                && stored_version < Some(register.version)
                && has_moved((old, from), (new, to), &address)
            {
                copies.push(CopiedOverride { key, value, version: register.version });
            }
        }
    }
    // If several groups become one, the latest command is issued last, and wins.
    copies.sort_by_key(|copy| copy.version);
    copies
}

/// For each inline pool with a drain, the inline pools that take over some of its requests.
fn pools_taking_over<'a>(
    map: &'a PoolMap,
    store: &OverrideStore,
) -> HashMap<&'a RuleName, Vec<&'a RuleName>> {
    let mut drained: HashMap<&RuleName, HashSet<String>> = HashMap::new();
    for (key, register) in store.backends() {
        if let OverrideKey::Drain(BackendRef { rule, backend }) = key
            && register.value.value != OverrideValue::Lifted
        {
            drained.entry(rule).or_default().insert(backend.to_string());
        }
    }
    let [mut old, new] = [&map.old, &map.new].map(inline_pools);
    old.retain(|_, pools| pools.iter().any(|pool| drained.contains_key(*pool)));
    let mut successors: HashMap<_, Vec<_>> = HashMap::new();
    if old.is_empty() {
        return successors;
    }
    for takeover in map.takeovers(|from, to| old.contains_key(from) && new.contains_key(to)) {
        for &from in &old[takeover.from] {
            let Some(addresses) = drained.get(from) else { continue };
            // A route with only the drained backends is meant to reach them, for example to test them.
            let is_meant_to_reach = |to: &RuleName| {
                let backends = map.new.backends(to);
                backends.keys().all(|address| addresses.contains(address))
                    && backends.keys().ne(map.old.backends(from).keys())
            };
            let pools = new[takeover.to].iter().copied().filter(|to| !is_meant_to_reach(to));
            successors.entry(from).or_default().extend(pools);
        }
    }
    successors
}

/// The inline pools of each rule and HTTP route.
fn inline_pools(table: &RouteTable) -> HashMap<&RuleName, Vec<&RuleName>> {
    let mut pools = HashMap::new();
    for route in &table.routes {
        if let Some(RouteName::Plain(name)) = &route.id.name {
            pools.insert(name, route.pools.iter().filter(|pool| !is_upstream(pool)).collect());
        }
    }
    pools
}

/// Whether the backend at `address` is new in the pool `to`, and comes from the pool `from`.
fn has_moved(
    (old, from): (&RouteTable, &RuleName),
    (new, to): (&RouteTable, &RuleName),
    address: &str,
) -> bool {
    let is_gained =
        |name: &str| new.backends(to).contains_key(name) && !old.backends(to).contains_key(name);
    let source = old.backends(from);
    if source.contains_key(address) {
        return is_gained(address);
    }
    // A resolved address can belong to any backend of its pool.
    source.keys().any(|name| is_gained(name))
}
