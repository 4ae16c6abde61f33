//! Keeps a backend drained when its inline pool gets another key, because an edit renames the rule
//! or the route, or reorders the route's groups.

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{BackendRef, OverrideKey, OverrideStore, OverrideValue};

use super::copies::CopiedOverride;
use crate::change::pool_map::PoolMap;
use crate::change::route_table::RouteTable;
use crate::overrides::backend_overrides::{applies_to, value_for};

/// The drains to copy to the renamed pools of `map`. Lifted drains are copied too, so that undoing a
/// rename does not restore a drain.
pub(super) fn renamed_drains(map: &PoolMap, store: &OverrideStore) -> Vec<CopiedOverride> {
    let (old, new) = (&map.old, &map.new);
    let mut copies = Vec::new();
    for (key, register) in store.backends() {
        let OverrideKey::Drain(BackendRef { rule: from, backend }) = key else { continue };
        let address = backend.to_string();
        for to in map.renamed_to(from) {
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
