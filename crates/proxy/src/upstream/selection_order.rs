//! The order in which backends are tried: by the policy, primaries before backups.

mod zones;

use std::sync::Arc;

use self::zones::ZoneTiers;
use super::backend::{Lease, PoolBackend};
use crate::balance::{BackendLoad, Loads, PickSeed, Policy, Selector, WeightedBackend, ZoneDemand};
use crate::base::{BackendSocket, time};
use crate::health::Selection;

/// Two tiers of backends. The second is used when the first is exhausted.
#[derive(Debug)]
pub(super) struct SelectionOrder {
    first: Tier,
    second: Tier,
    /// The first tier by zone, if the pool prefers zones.
    zones: Option<Box<ZoneTiers>>,
    /// Panic mode: too few backends are healthy, so all are used.
    pub(super) panic: bool,
    /// All of these backends are down, and are tried in case one has restarted since its last check.
    pub(super) last_resort: bool,
}

#[derive(Debug)]
struct Tier {
    selector: Selector,
    backends: Box<[Arc<PoolBackend>]>,
    /// The backends' loads, stored here to save one indirection.
    loads: Box<[Arc<BackendLoad>]>,
    /// The weights that the backends have once slow start is over.
    full_weights: Box<[u32]>,
}

impl Loads for Tier {
    fn load(&self, index: usize) -> u32 {
        self.loads[index].load()
    }

    fn effective_load(&self, index: usize) -> u64 {
        self.loads[index].effective_load()
    }

    fn failure_penalty(&self, index: usize) -> u64 {
        let age = || self.backends[index].counters.age(time::now());
        self.loads[index].failures.handicap(age)
    }

    fn latency(&self, index: usize) -> Option<f32> {
        self.loads[index].latency.get(self.backends[index].counters.age(time::now()))
    }

    /// The backend's weight without any slow start reduction.
    fn whole_weight(&self, index: usize, _: u32) -> u32 {
        self.full_weights[index]
    }
}

/// Reports every backend as idle, which disables the load bound of consistent hashing.
struct NoLoads;

impl Loads for NoLoads {
    fn load(&self, _: usize) -> u32 {
        0
    }
}

impl Tier {
    /// Builds a group of backends with its balancer. Each pair in `selected` is an index into
    /// `backends` and that backend's effective weight.
    fn new(policy: Policy, backends: &[&Arc<PoolBackend>], selected: &[(usize, u32)]) -> Self {
        let to_weighted =
            |&(index, weight): &(usize, u32)| WeightedBackend { id: backends[index].id, weight };
        let weighted: Vec<_> = selected.iter().map(to_weighted).collect();
        let backends: Box<[Arc<PoolBackend>]> =
            selected.iter().map(|(index, _)| Arc::clone(backends[*index])).collect();
        let loads = backends.iter().map(|backend| Arc::clone(&backend.counters.load)).collect();
        // Effective weights are in hundredths of the configured weight.
        let full_weights = backends.iter().map(|backend| backend.weight.saturating_mul(100));
        let full_weights = full_weights.collect();
        Tier { selector: Selector::new(policy, &weighted), backends, loads, full_weights }
    }
}

impl SelectionOrder {
    /// Builds the two tiers from `selection`: the backends to try first, and the fallbacks
    /// (`then`). The indexes in `selection` refer to `backends`.
    pub(super) fn new(
        policy: Policy,
        backends: &[&Arc<PoolBackend>],
        selection: &Selection,
        zone_demand: Option<&ZoneDemand>,
    ) -> Self {
        SelectionOrder {
            first: Tier::new(policy, backends, &selection.first),
            second: Tier::new(policy, backends, &selection.then),
            zones: zone_demand
                .and_then(|demand| ZoneTiers::new(policy, backends, selection, demand))
                .map(Box::new),
            panic: selection.panic,
            last_resort: false,
        }
    }

    /// Takes a slot at the first backend that has room and is not in `excluded`. A full first tier
    /// does not overflow into the second: backups replace failed backends, not busy ones.
    pub(super) fn first_slot(&self, seed: PickSeed, excluded: &[BackendSocket]) -> SlotResult {
        if let Some(zones) = &self.zones
            && let Some(lease) = zones.first_accepted(seed, excluded, PoolBackend::try_acquire_slot)
        {
            return SlotResult::Acquired(lease);
        }
        for tier in [&self.first, &self.second] {
            let mut any_full = false;
            for index in tier.selector.candidates(seed, tier) {
                let backend = &tier.backends[index];
                if excluded.contains(&backend.counters.address) {
                    continue;
                }
                if let Some(lease) = backend.try_acquire_slot() {
                    return SlotResult::Acquired(lease);
                }
                any_full = true;
            }
            if any_full {
                return SlotResult::Full;
            }
        }
        SlotResult::Exhausted
    }

    /// Like [`SelectionOrder::first_slot`], but `accept` decides whether a backend has room.
    /// Consistent hashing ignores load here, so that every node selects the same backend for a flow.
    pub(super) fn first_accepted<T>(
        &self,
        policy: Policy,
        seed: PickSeed,
        excluded: &[BackendSocket],
        accept: impl Fn(&Arc<PoolBackend>) -> Option<T>,
    ) -> Option<T> {
        if let Some(zones) = &self.zones
            && let Some(accepted) = zones.first_accepted(seed, excluded, &accept)
        {
            return Some(accepted);
        }
        let is_untried = |backend: &PoolBackend| !excluded.contains(&backend.counters.address);
        let has_untried = |tier: &&Tier| tier.backends.iter().any(|backend| is_untried(backend));
        let tier = [&self.first, &self.second].into_iter().find(has_untried)?;
        let try_backend = |index: usize| {
            let backend = &tier.backends[index];
            if is_untried(backend) { accept(backend) } else { None }
        };
        if policy == Policy::ConsistentHash {
            tier.selector.candidates(seed, &NoLoads).find_map(try_backend)
        } else {
            tier.selector.candidates(seed, tier).find_map(try_backend)
        }
    }

    /// All selectable backends.
    pub(super) fn backends(&self) -> impl Iterator<Item = &Arc<PoolBackend>> {
        self.first.backends.iter().chain(&self.second.backends)
    }

    /// Whether the backend at `address` is in the first tier.
    pub(super) fn is_in_first_tier(&self, address: &BackendSocket) -> bool {
        self.first.backends.iter().any(|backend| backend.counters.address == *address)
    }

    /// Whether every backend is in `excluded`.
    pub(super) fn is_exhausted(&self, excluded: &[BackendSocket]) -> bool {
        self.backends().all(|backend| excluded.contains(&backend.counters.address))
    }

    /// The backends that have a cluster-wide connection limit, in this connection's selection order
    /// and without the `excluded` ones. The fallback tier is used only if the first has no backend
    /// left.
    pub(super) fn backends_with_shared_caps(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
    ) -> Vec<Arc<PoolBackend>> {
        let tier = |tier: &Tier| {
            let backends = tier.selector.candidates(seed, tier).map(|index| &tier.backends[index]);
            let untried = backends.filter(|backend| !excluded.contains(&backend.counters.address));
            untried.cloned().collect::<Vec<_>>()
        };
        let first = tier(&self.first);
        let mut backends = if first.is_empty() { tier(&self.second) } else { first };
        backends.retain(|backend| backend.shared_cap.is_some());
        if let Some(zones) = &self.zones {
            zones.sort(seed, &mut backends);
        }
        backends
    }
}

#[derive(Debug)]
pub(super) enum SlotResult {
    /// A slot was taken.
    Acquired(Lease),
    /// All remaining backends are full.
    Full,
    /// No backend is left.
    Exhausted,
}
