//! Keeps a backend drained when its inline pool gets another key, because an edit renames the rule
//! or the route, or reorders the route's groups.

use std::collections::{BTreeSet, HashMap};

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{BackendRef, OverrideKey, OverrideStore, OverrideValue};

use super::copies::CopiedOverride;
use crate::change::matching::match_routes;
use crate::change::route_table::{RouteTable, is_upstream};
use crate::overrides::backend_overrides::{applies_to, value_for};

/// The drains to copy when `new` replaces `old`. Lifted drains are copied too, so that undoing a
/// rename does not restore a drain.
pub(super) fn renamed_drains(
    old: &RouteTable,
    new: &RouteTable,
    store: &OverrideStore,
) -> Vec<CopiedOverride> {
    let successors = inline_successors(old, new);
    let mut copies = Vec::new();
    for (key, register) in store.backends() {
        let OverrideKey::Drain(BackendRef { rule: from, backend }) = key else { continue };
        let address = backend.to_string();
        for &to in successors.get(from).into_iter().flatten() {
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

/// For each old inline pool, the new inline pools of the route that takes over its clients.
fn inline_successors<'a>(
    old: &'a RouteTable,
    new: &'a RouteTable,
) -> HashMap<&'a RuleName, BTreeSet<&'a RuleName>> {
    let matches = match_routes(&old.routes, &new.routes);
    let mut successors: HashMap<_, BTreeSet<_>> = HashMap::new();
    for before in &old.routes {
        let same_clients = matches.new.same_clients(before).first().copied();
        let Some(after) = same_clients.or(matches.new.same_name(before)) else { continue };
        // `Copies::between` handles the routes that use an upstream.
        if before.pools.iter().chain(&after.pools).any(is_upstream) {
            continue;
        }
        for from in &before.pools {
            successors.entry(from).or_default().extend(after.pools.iter().filter(|to| *to != from));
        }
    }
    successors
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
