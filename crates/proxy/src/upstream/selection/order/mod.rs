//! The order in which backends are tried: tier by tier, and by the policy within each tier.

mod zones;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidegate_base::balance::{
    BackendLoad, HashBalanceFactor, Loads, PARTS, PickSeed, Policy, Selector, WeightedBackend,
    ZoneDemand,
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
        let load = self.backend_load(index);
        load.load().saturating_add(load.awaiting_permit.load(Ordering::Relaxed))
    }

    fn effective_load(&self, index: usize) -> u64 {
        let load = self.backend_load(index);
        load.effective_load() + u64::from(load.awaiting_permit.load(Ordering::Relaxed)) * PARTS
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

    /// Sets the load bound of consistent hashing in every tier.
    pub(super) fn with_hash_factor(mut self, factor: Option<HashBalanceFactor>) -> Self {
        for tier in &mut self.tiers {
            tier.selector.set_hash_factor(factor);
        }
        self
    }

    /// Takes a slot at the first backend in service that has room and is not in `excluded`. The
    /// search stops at a backend for which this node lacks a permit, because it may have room.
    pub(in crate::upstream) fn first_slot(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
    ) -> SlotResult {
        self.find_slot(seed, excluded, SlotResult::at)
    }

    /// The first result of `try_backend` among the backends in service that are not in `excluded`.
    #[inline]
    pub(in crate::upstream) fn find_slot(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
        try_backend: impl Fn(&Arc<PoolBackend>) -> Option<SlotResult>,
    ) -> SlotResult {
        if let Some(zones) = &self.zones
            && let Some(result) = zones.first_accepted(seed, excluded, &try_backend)
        {
            return result;
        }
        find_slot_in(self.tiers_in_service(), seed, excluded, try_backend)
    }

    /// Like [`SelectionOrder::find_slot`], among the backends in reserve.
    pub(super) fn find_reserve_slot(
        &self,
        seed: PickSeed,
        excluded: &[BackendSocket],
        try_backend: impl Fn(&Arc<PoolBackend>) -> Option<SlotResult>,
    ) -> SlotResult {
        find_slot_in(&self.tiers[self.in_service..], seed, excluded, try_backend)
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

    /// The rank of the first backend in service that is not in `excluded`.
    pub(super) fn next_rank(&self, excluded: &[BackendSocket]) -> Option<u32> {
        let next = self.backends().find(|backend| !excluded.contains(&backend.counters.address));
        next.map(|backend| backend.rank)
    }

    /// Whether every backend in service is in `excluded`.
    pub(super) fn is_exhausted(&self, excluded: &[BackendSocket]) -> bool {
        self.backends().all(|backend| excluded.contains(&backend.counters.address))
    }

    /// The backends that [`SelectionOrder::find_slot`] considers, in no particular order.
    pub(in crate::upstream) fn candidates(
        &self,
        excluded: &[BackendSocket],
    ) -> Vec<&Arc<PoolBackend>> {
        let mut candidates = Vec::new();
        for tier in self.tiers_in_service() {
            if !candidates.is_empty() && !tier.extends_previous {
                break;
            }
            let backends = tier.backends.iter();
            candidates
                .extend(backends.filter(|backend| !excluded.contains(&backend.counters.address)));
        }
        candidates
    }

    fn tiers_in_service(&self) -> &[Tier] {
        &self.tiers[..self.in_service]
    }
}

/// The first result of `try_backend` among the backends of `tiers` that are not in `excluded`. A full
/// tier does not overflow into the next: backups replace failed backends, not busy ones.
#[inline]
fn find_slot_in(
    tiers: &[Tier],
    seed: PickSeed,
    excluded: &[BackendSocket],
    try_backend: impl Fn(&Arc<PoolBackend>) -> Option<SlotResult>,
) -> SlotResult {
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
            if let Some(result) = try_backend(backend) {
                return result;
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
    /// The backend is next in the order, and only the cluster knows whether it has room.
    NeedsPermit(Arc<PoolBackend>),
    /// All remaining backends are full.
    Full,
    /// No backend is left.
    Exhausted,
}

impl SlotResult {
    /// Tries to take a slot at `backend`. Returns `None` if the backend is known to be full.
    #[inline]
    pub(super) fn at(backend: &Arc<PoolBackend>) -> Option<SlotResult> {
        match backend.try_acquire_slot() {
            Some(lease) => Some(SlotResult::Acquired(lease)),
            None if backend.shared_cap.is_some() => {
                Some(SlotResult::NeedsPermit(Arc::clone(backend)))
            }
            None => None,
        }
    }

    pub(in crate::upstream) fn into_lease(self) -> Option<Lease> {
        match self {
            SlotResult::Acquired(lease) => Some(lease),
            SlotResult::NeedsPermit(_) | SlotResult::Full | SlotResult::Exhausted => None,
        }
    }
}
