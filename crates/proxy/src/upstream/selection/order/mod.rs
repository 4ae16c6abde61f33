//! The order in which backends are tried: tier by tier, and by the policy within each tier.

mod zones;

use std::sync::Arc;

use tidegate_base::balance::{
    BackendLoad, Loads, PickSeed, Policy, Selector, WeightedBackend, ZoneDemand,
};
use tidegate_base::common::{BackendSocket, time};
use tidegate_base::health::failover::Preference;

use self::zones::ZoneTiers;
use crate::upstream::backend::{Lease, PoolBackend};

/// A copy of the fields of a [`PoolBackend`] that determine its position in an order. Reading them
/// from the backends of a large pool would cost several cache misses per backend and update.
#[derive(Clone, Copy, Debug)]
pub(in crate::upstream) struct OrderKey {
    pub(in crate::upstream) id: u64,
    pub(in crate::upstream) weight: u32,
    pub(in crate::upstream) rank: u32,
}

/// A [`Preference`] with a balancer for each tier.
#[derive(Debug)]
pub(in crate::upstream) struct SelectionOrder {
    tiers: Box<[Tier]>,
    /// The number of leading tiers that are in service. The others are in reserve.
    in_service: usize,
    /// The first tier by zone, if the pool prefers zones.
    zones: Option<Box<ZoneTiers>>,
    /// Panic mode: too few backends are healthy, so all are used.
    pub(in crate::upstream) panic: bool,
    /// All of these backends are down, and are tried in case one has restarted since its last check.
    pub(in crate::upstream) last_resort: bool,
}

#[derive(Debug)]
struct Tier {
    selector: Selector,
    /// Shared with the backend set if the tier has all of its backends.
    backends: Arc<[Arc<PoolBackend>]>,
    /// The backends' loads, stored here to save one indirection. Empty if the policy does not
    /// compare loads.
    loads: Box<[Arc<BackendLoad>]>,
    /// The weights that the backends have once slow start is over.
    full_weights: Box<[u32]>,
    /// The tier takes the clients for which the previous one has no room.
    extends_previous: bool,
}

impl Loads for Tier {
    fn load(&self, index: usize) -> u32 {
        self.backend_load(index).load()
    }

    fn effective_load(&self, index: usize) -> u64 {
        self.backend_load(index).effective_load()
    }

    fn failure_penalty(&self, index: usize) -> u64 {
        let age = || self.backends[index].counters.age(time::now());
        self.backend_load(index).failures.handicap(age)
    }

    fn latency(&self, index: usize) -> Option<f32> {
        self.backend_load(index).latency.get(self.backends[index].counters.age(time::now()))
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
    /// `backends` and `keys`, and that backend's effective weight.
    fn new(
        policy: Policy,
        backends: &Arc<[Arc<PoolBackend>]>,
        keys: &[OrderKey],
        selected: &[(usize, u32)],
    ) -> Self {
        let to_weighted =
            |&(index, weight): &(usize, u32)| WeightedBackend { id: keys[index].id, weight };
        let weighted: Vec<_> = selected.iter().map(to_weighted).collect();
        let has_all = selected.iter().map(|(index, _)| *index).eq(0..backends.len());
        let backends: Arc<[Arc<PoolBackend>]> = if has_all {
            Arc::clone(backends)
        } else {
            selected.iter().map(|(index, _)| Arc::clone(&backends[*index])).collect()
        };
        let loads: Box<[Arc<BackendLoad>]> = match policy {
            Policy::WeightedRoundRobin | Policy::Random => Box::default(),
            _ => backends.iter().map(|backend| Arc::clone(&backend.counters.load)).collect(),
        };
        // Effective weights are in hundredths of the configured weight.
        let full_weights =
            selected.iter().map(|(index, _)| keys[*index].weight.saturating_mul(100));
        let full_weights = full_weights.collect();
        let selector = Selector::new(policy, &weighted);
        Tier { selector, backends, loads, full_weights, extends_previous: false }
    }

    fn backend_load(&self, index: usize) -> &BackendLoad {
        match self.loads.get(index) {
            Some(load) => load,
            None => &self.backends[index].counters.load,
        }
    }
}

impl SelectionOrder {
    /// Builds the tiers of `preference`, whose indexes refer to `backends` and `keys`.
    pub(in crate::upstream) fn new(
        policy: Policy,
        backends: &Arc<[Arc<PoolBackend>]>,
        keys: &[OrderKey],
        preference: &Preference,
        zone_demand: Option<&ZoneDemand>,
    ) -> Self {
        let tiers = preference.tiers.iter().map(|tier| Tier {
            extends_previous: tier.extends_previous,
            ..Tier::new(policy, backends, keys, &tier.backends)
        });
        SelectionOrder {
            tiers: tiers.collect(),
            in_service: preference.in_service,
            zones: zone_demand
                .and_then(|demand| ZoneTiers::new(policy, backends, keys, preference, demand))
                .map(Box::new),
            panic: preference.panic,
            last_resort: preference.is_last_resort,
        }
    }

    /// Takes a slot at the first backend in service that has room and is not in `excluded`.
    pub(in crate::upstream) fn first_slot(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
    ) -> SlotResult {
        if let Some(zones) = &self.zones
            && let Some(lease) = zones.first_accepted(seed, excluded, PoolBackend::try_acquire_slot)
        {
            return SlotResult::Acquired(lease);
        }
        first_slot_in(self.tiers_in_service(), seed, excluded)
    }

    /// Like [`SelectionOrder::first_slot`], among the backends in reserve.
    pub(super) fn reserve_slot(&self, seed: PickSeed, excluded: &[BackendSocket]) -> Option<Lease> {
        match first_slot_in(&self.tiers[self.in_service..], seed, excluded) {
            SlotResult::Acquired(lease) => Some(lease),
            SlotResult::Full | SlotResult::Exhausted => None,
        }
    }

    /// The first result of `accept` in the first tier that has an untried backend, which may be in
    /// reserve. Consistent hashing ignores load here, so that every node selects the same backend for
    /// a flow.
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
        let tier = self.tiers.iter().find(has_untried)?;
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

    /// All backends in service.
    pub(in crate::upstream) fn backends(&self) -> impl Iterator<Item = &Arc<PoolBackend>> {
        self.tiers_in_service().iter().flat_map(|tier| tier.backends.iter())
    }

    /// Whether the backend at `address` is in the first tier, or would be if it were not slow.
    pub(super) fn is_in_first_tier(&self, address: &BackendSocket) -> bool {
        let first = self.tiers.chunk_by(|_, next| next.extends_previous).next();
        let mut backends = first.into_iter().flatten().flat_map(|tier| tier.backends.iter());
        backends.any(|backend| backend.counters.address == *address)
    }

    /// Whether every backend in service is in `excluded`.
    pub(super) fn is_exhausted(&self, excluded: &[BackendSocket]) -> bool {
        self.backends().all(|backend| excluded.contains(&backend.counters.address))
    }

    /// The backends that have a cluster-wide connection limit, in this connection's selection order
    /// and without the `excluded` ones. A later tier is used only if no earlier backend is left.
    pub(super) fn backends_with_shared_caps(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
    ) -> Vec<Arc<PoolBackend>> {
        let mut backends = Vec::new();
        for tier in self.tiers_in_service() {
            if !backends.is_empty() && !tier.extends_previous {
                break;
            }
            let ordered = tier.selector.candidates(seed, tier).map(|index| &tier.backends[index]);
            let untried = ordered.filter(|backend| !excluded.contains(&backend.counters.address));
            backends.extend(untried.cloned());
        }
        backends.retain(|backend| backend.shared_cap.is_some());
        if let Some(zones) = &self.zones {
            zones.sort(seed, &mut backends);
        }
        backends
    }

    fn tiers_in_service(&self) -> &[Tier] {
        &self.tiers[..self.in_service]
    }
}

/// Takes a slot at the first backend of `tiers` that has room and is not in `excluded`. A full tier
/// does not overflow into the next: backups replace failed backends, not busy ones.
#[inline]
fn first_slot_in(tiers: &[Tier], seed: PickSeed, excluded: &[BackendSocket]) -> SlotResult {
    let mut any_full = false;
    for tier in tiers {
        if any_full && !tier.extends_previous {
            break;
        }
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
    }
    if any_full { SlotResult::Full } else { SlotResult::Exhausted }
}

#[derive(Debug)]
pub(in crate::upstream) enum SlotResult {
    /// A slot was taken.
    Acquired(Lease),
    /// All remaining backends are full.
    Full,
    /// No backend is left.
    Exhausted,
}
