//! Keeps a backend that is drained everywhere out of the pools that start to reach it, such as the
//! pool of a new site. A pool reaches an address if it lists it, or if one of its names resolves to it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Instant;

use tidegate_base::common::{Endpoint, RuleName};
use tidegate_cluster::crdt::Register;
use tidegate_cluster::overrides::{
    BackendRef, Override, OverrideKey, OverrideStore, OverrideValue,
};

use super::copies::CopiedOverride;
use crate::change::pool_map::PoolMap;
use crate::change::route_table::{Fingerprints, RouteTable};
use crate::overrides::backend_overrides::{applies_to, value_for};
use crate::overrides::resolved_names::ResolvedNames;

/// The drains of one backend in the old pools.
struct Drains<'a> {
    backend: &'a Endpoint,
    newest: &'a Register<Override>,
    drained_in: HashSet<&'a RuleName>,
    /// The other pools that reach the backend.
    serving_in: Vec<&'a RuleName>,
}

/// The backends of the pools in a route table, including the addresses of their names.
struct Reach<'a> {
    table: &'a RouteTable,
    /// The addresses of each name, by pool.
    resolved: HashMap<&'a RuleName, BTreeMap<String, Vec<String>>>,
}

/// The overrides to issue for the pools that gain or lose a drained backend in `map`. `resolved` has
/// the addresses in the old and in the new pools, as far as they are known.
pub(super) fn inherited_drains(
    map: &PoolMap,
    resolved: [&ResolvedNames; 2],
    store: &OverrideStore,
    now: Instant,
) -> Vec<CopiedOverride> {
    let (old, new) = (Reach::new(&map.old, resolved[0]), Reach::new(&map.new, resolved[1]));
    let by_address = drains_by_address(&old, store);
    let drained_everywhere =
        |address: &String| by_address.get(address).filter(|drains| drains.serving_in.is_empty());
    let mut pools = BTreeSet::new();
    for route in &map.new.routes {
        // A route with only drained backends is meant to reach them, for example to test them.
        let mut active = route.active_pools().into_iter();
        if active.any(|pool| {
            new.has_other_backend(pool, |address| drained_everywhere(address).is_some())
        }) {
            pools.extend(&route.pools);
        }
    }
    let mut gained = BTreeMap::new();
    for pool in pools {
        let backends = new.backends(pool).into_iter();
        gained.extend(backends.map(|(address, fingerprint)| ((pool, address), fingerprint)));
    }
    // The pool that replaces a drained one takes over its requests, whatever its names resolve to.
    for (address, drains) in &by_address {
        for pool in drains.drained_in.iter().flat_map(|pool| map.replaced_by(pool)) {
            let fingerprint = new.fingerprint(pool, drains.backend);
            gained.extend(fingerprint.map(|fingerprint| ((pool, address.clone()), fingerprint)));
        }
    }
    let mut copies = Vec::new();
    for ((pool, address), fingerprint) in gained {
        if let Some(drains) = drained_everywhere(&address)
            && !drains.drained_in.contains(pool)
            && !was_added(store, drains.target(pool), now)
        {
            copies.push(drains.copy(pool, value_for(drains.newest, fingerprint)));
        }
    }
    // Without the last pool that it serves, a backend is drained everywhere. A lifted drain lets that
    // pool return unchanged, for example in a rollback.
    for (address, drains) in &by_address {
        for pool in &drains.serving_in {
            if !new.backends(pool).contains_key(address) {
                copies.push(drains.copy(pool, OverrideValue::Lifted));
            }
        }
    }
    copies.retain(|copy| store.version(&copy.key) < Some(copy.version));
    copies
}

impl<'a> Reach<'a> {
    fn new(table: &'a RouteTable, names: &ResolvedNames) -> Self {
        let mut resolved: HashMap<_, BTreeMap<_, Vec<_>>> = HashMap::new();
        for (pool, backends) in &table.pools {
            for (name, address) in names.in_pool(pool) {
                // The addresses can come from another version of the pool.
                let name = name.to_string();
                if backends.contains_key(&name) {
                    resolved
                        .entry(pool)
                        .or_default()
                        .entry(name)
                        .or_default()
                        .push(address.to_string());
                }
            }
        }
        Reach { table, resolved }
    }

    /// The listed and the resolved backends of `pool`. A resolved address has the fingerprint 0.
    fn backends(&self, pool: &RuleName) -> Fingerprints {
        let resolved = self.resolved.get(pool).into_iter().flat_map(BTreeMap::values).flatten();
        let listed = self.table.backends(pool).clone();
        resolved.map(|address| (address.clone(), 0)).chain(listed).collect()
    }

    /// Whether `pool` has a backend that remains if the names and addresses that `is_drained` go.
    fn has_other_backend(&self, pool: &RuleName, is_drained: impl Fn(&String) -> bool) -> bool {
        self.table.backends(pool).keys().any(|name| {
            let addresses = self.resolved.get(pool).and_then(|names| names.get(name));
            !is_drained(name) && !addresses.is_some_and(|all| all.iter().all(&is_drained))
        })
    }

    /// The fingerprint of `backend` in `pool`, or `None` if the pool cannot reach it. A name can
    /// have any address.
    fn fingerprint(&self, pool: &RuleName, backend: &Endpoint) -> Option<u64> {
        let listed = self.table.backends(pool);
        let is_name = |text: &String| {
            text.parse::<Endpoint>().ok().is_none_or(|backend| backend.fixed_address().is_none())
        };
        let may_resolve = || backend.fixed_address().is_some() && listed.keys().any(is_name);
        listed.get(&backend.to_string()).copied().or_else(|| may_resolve().then_some(0))
    }
}

impl Drains<'_> {
    fn target(&self, pool: &RuleName) -> BackendRef {
        BackendRef { rule: pool.clone(), backend: self.backend.clone() }
    }

    fn copy(&self, pool: &RuleName, value: OverrideValue) -> CopiedOverride {
        let key = OverrideKey::Drain(self.target(pool));
        CopiedOverride { key, value, version: self.newest.version }
    }
}

/// The backends that are drained in any pool that reaches them.
fn drains_by_address<'a>(
    reach: &Reach<'a>,
    store: &'a OverrideStore,
) -> HashMap<String, Drains<'a>> {
    let mut by_address = HashMap::new();
    for (key, register) in store.backends() {
        let OverrideKey::Drain(BackendRef { rule, backend }) = key else { continue };
        let Some(fingerprint) = reach.fingerprint(rule, backend) else { continue };
        if applies_to(value_for(register, fingerprint), fingerprint) {
            let drains = by_address.entry(backend.to_string()).or_insert_with(|| Drains {
                backend,
                newest: register,
                drained_in: HashSet::new(),
                serving_in: Vec::new(),
            });
            drains.drained_in.insert(rule);
            if register.version > drains.newest.version {
                drains.newest = register;
            }
        }
    }
    for pool in reach.table.pools.keys() {
        for address in reach.backends(pool).keys() {
            if let Some(drains) = by_address.get_mut(address)
                && !drains.drained_in.contains(pool)
            {
                drains.serving_in.push(pool);
            }
        }
    }
    by_address
}

/// Whether the pool has the backend already, because an operator added it at run time.
fn was_added(store: &OverrideStore, target: BackendRef, now: Instant) -> bool {
    let entry = store.active(&OverrideKey::Backend(target), now);
    entry.is_some_and(|entry| matches!(entry.value, OverrideValue::Add { .. }))
}
