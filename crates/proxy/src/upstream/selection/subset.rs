//! The part of a backend set that a client may use. Weights, panic mode and backups are evaluated
//! among the allowed backends alone.
//!
//! Clients with the same allowed backends share one order and one dial counter, so round robin is
//! exact among them. These orders are cached in the set and dropped with it.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tidegate_base::balance::{HashBalanceFactor, Policy, ZoneDemand};
use tidegate_base::common::{BackendSocket, Endpoint, Ratio};
use tidegate_base::health::failover::{Affinity, Candidate, Preference, Standing};
use tidegate_base::health::{BackupPolicy, Condition, Eligibility};

use super::order::{OrderKey, SelectionOrder};
use crate::upstream::backend::PoolBackend;

/// Decides by configured name and address whether a backend may be used. An unresolved name is
/// passed with the unspecified address.
pub type BackendFilter<'a> = &'a (dyn Fn(&Endpoint, &BackendSocket) -> bool + Sync);

/// Maximum number of cached subsets per backend set, unless more are in use.
const MAX_CACHED_SUBSETS: usize = 64;

/// The data from which a backend set and its subsets are built.
#[derive(Debug)]
pub(in crate::upstream) struct SetInputs {
    pub(in crate::upstream) policy: Policy,
    pub(in crate::upstream) hash_factor: Option<HashBalanceFactor>,
    pub(in crate::upstream) panic_threshold: Ratio,
    pub(in crate::upstream) backup_policy: BackupPolicy,
    pub(in crate::upstream) backends: Arc<[Arc<PoolBackend>]>,
    /// Indexed like `backends`.
    pub(in crate::upstream) order_keys: Vec<OrderKey>,
    /// Indexed like `backends`.
    pub(in crate::upstream) eligibility: Vec<Eligibility>,
    /// Replaces `eligibility` for tied clients, while an ejection has left them with their backend.
    pub(in crate::upstream) tied_eligibility: Option<Vec<Eligibility>>,
    /// Indexed like `backends`.
    pub(in crate::upstream) standings: Vec<Standing>,
    /// The Unix time in seconds since which a command has drained a backend, by index in `backends`.
    pub(in crate::upstream) drain_starts: HashMap<usize, u32>,
    /// Listed host names that have no backend in this set.
    pub(in crate::upstream) unresolved: Vec<Endpoint>,
    /// Only instances that service discovery no longer lists can serve.
    pub(in crate::upstream) relies_on_unlisted: bool,
    /// Set with `prefer_zone`.
    pub(in crate::upstream) zone_demand: Option<Arc<ZoneDemand>>,
}

impl SetInputs {
    /// Whether any backend with a weight is neither down nor ejected.
    pub(in crate::upstream) fn has_available_backend(&self) -> bool {
        let mut weighted = self.eligibility.iter().filter(|eligibility| eligibility.weight > 0);
        weighted.any(|eligibility| eligibility.condition != Condition::Out)
    }

    /// The eligibility of each backend for the clients with `affinity`.
    pub(super) fn eligibility_for(&self, affinity: Affinity) -> &[Eligibility] {
        match (&self.tied_eligibility, affinity) {
            (Some(tied), Affinity::Tied) => tied,
            _ => &self.eligibility,
        }
    }

    /// Whether the backend at `index` passes its check, and no ejection has taken its tied clients.
    pub(super) fn keeps_clients(&self, index: usize) -> bool {
        matches!(self.eligibility_for(Affinity::Tied)[index].condition, Condition::Usable { .. })
    }

    /// The selection order of all backends. With consistent hashing, it is the order for tied clients.
    pub(in crate::upstream) fn order(&self) -> SelectionOrder {
        self.order_where(self.policy, Affinity::Tied, |_| true).with_hash_factor(self.hash_factor)
    }

    /// The order of the backends whose index `allows` accepts. `affinity` describes the hash key, so
    /// it matters only with consistent hashing.
    pub(super) fn order_where(
        &self,
        policy: Policy,
        affinity: Affinity,
        allows: impl Fn(usize) -> bool,
    ) -> SelectionOrder {
        let mut allowed: Vec<usize> = (0..self.backends.len()).collect();
        allowed.retain(|index| allows(*index));
        let is_hashed = policy == Policy::ConsistentHash;
        let eligibility = self.eligibility_for(if is_hashed { affinity } else { Affinity::Free });
        let candidate = |index: usize| Candidate {
            eligibility: eligibility[index],
            keeps_clients: self.keeps_clients(index),
            standing: self.standings[index],
            rank: self.order_keys[index].rank,
        };
        let candidates: Vec<_> = allowed.iter().copied().map(candidate).collect();
        let mut preference =
            Preference::new(&candidates, self.panic_threshold, self.backup_policy, is_hashed);
        // The preference numbers only the allowed backends.
        for (index, _) in preference.tiers.iter_mut().flat_map(|tier| &mut tier.backends) {
            *index = allowed[*index];
        }
        SelectionOrder::new(
            policy,
            &self.backends,
            &self.order_keys,
            &preference,
            self.zone_demand.as_deref(),
        )
    }
}

/// One bit per backend, set if the backend is allowed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Mask(Box<[u64]>);

impl Mask {
    /// Builds a bitmap with one bit per backend, set if `filter` allows that backend.
    fn new(backends: &[Arc<PoolBackend>], filter: BackendFilter<'_>) -> Self {
        Mask(backends.chunks(64).map(|chunk| Self::word(chunk, filter)).collect())
    }

    /// The bits for up to 64 `backends`.
    fn word(backends: &[Arc<PoolBackend>], filter: BackendFilter<'_>) -> u64 {
        let mut word = 0;
        for (bit, backend) in backends.iter().enumerate() {
            word |= u64::from(filter(&backend.name, &backend.counters.address)) << bit;
        }
        word
    }

    fn allows(&self, index: usize) -> bool {
        self.0[index / 64] & (1 << (index % 64)) != 0
    }

    fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// The subsets that have been requested so far.
#[derive(Debug, Default)]
pub(in crate::upstream) struct SubsetCache(Mutex<HashMap<SubsetKey, Subset>>);

type SubsetKey = (Discriminant<Policy>, Option<HashBalanceFactor>, Affinity, Mask);

impl SubsetCache {
    /// The subset of `inputs` that `filter` allows. A new subset starts round robin at the random
    /// position `start`, so that the first client after a change does not always get the same
    /// backend.
    pub(in crate::upstream) fn get_or_insert(
        &self,
        inputs: &Arc<SetInputs>,
        filter: BackendFilter<'_>,
        policy: Policy,
        hash_factor: Option<HashBalanceFactor>,
        affinity: Affinity,
        start: u64,
    ) -> Subset {
        let key =
            (discriminant(&policy), hash_factor, affinity, Mask::new(&inputs.backends, filter));
        // Build under the lock, so that two threads cannot create separate counters for one subset.
        let mut cache = self.0.lock();
        if let Some(subset) = cache.get(&key) {
            return subset.clone();
        }
        if cache.len() >= MAX_CACHED_SUBSETS {
            // The queue groups its waiters by `Subset::id`, so a subset in use must keep its identity.
            cache.retain(|_, subset| Arc::strong_count(&subset.0) > 1);
        }
        let (.., mask) = &key;
        let count = mask.count();
        let needs_order = count < inputs.backends.len()
            || policy != inputs.policy
            || hash_factor != inputs.hash_factor
            || policy == Policy::ConsistentHash && affinity == Affinity::Free;
        let restricted = needs_order.then(|| SubsetOrder {
            order: inputs
                .order_where(policy, affinity, |index| mask.allows(index))
                .with_hash_factor(hash_factor),
            dial_counter: AtomicU64::new(start),
        });
        let inner = SubsetInner { inputs: Arc::clone(inputs), restricted, is_empty: count == 0 };
        let subset = Subset(Arc::new(inner));
        cache.insert(key, subset.clone());
        subset
    }

    #[cfg(test)]
    pub(in crate::upstream) fn cached_count(&self) -> usize {
        self.0.lock().len()
    }
}

/// The allowed backends of one particular backend set. It does not apply to any other set, in which
/// addresses may have been added or moved to another name.
#[derive(Clone, Debug)]
pub(in crate::upstream) struct Subset(Arc<SubsetInner>);

#[derive(Debug)]
struct SubsetInner {
    inputs: Arc<SetInputs>,
    /// `None`: all backends are allowed, and the set's policy applies.
    restricted: Option<SubsetOrder>,
    is_empty: bool,
}

/// The order of some of a set's backends.
#[derive(Debug)]
struct SubsetOrder {
    order: SelectionOrder,
    /// The round-robin position within the subset.
    dial_counter: AtomicU64,
}

impl Subset {
    /// Whether this subset belongs to the backend set built from `inputs`.
    pub(in crate::upstream) fn belongs_to(&self, inputs: &Arc<SetInputs>) -> bool {
        Arc::ptr_eq(&self.0.inputs, inputs)
    }

    /// Whether no backend is allowed.
    pub(in crate::upstream) fn is_empty(&self) -> bool {
        self.0.is_empty
    }

    /// The order of the allowed backends, or `None` if all are allowed and the set's order applies.
    pub(in crate::upstream) fn order(&self) -> Option<&SelectionOrder> {
        self.0.restricted.as_ref().map(|restricted| &restricted.order)
    }

    /// The next round-robin position, or `None` if all backends are allowed and the pool's applies.
    pub(in crate::upstream) fn next_position(&self) -> Option<u64> {
        self.0
            .restricted
            .as_ref()
            .map(|restricted| restricted.dial_counter.fetch_add(1, Ordering::Relaxed))
    }

    /// Identifies the subset's order while it exists; 0 if all backends are allowed.
    pub(in crate::upstream) fn id(&self) -> usize {
        self.0.restricted.as_ref().map_or(0, |_| Arc::as_ptr(&self.0).addr())
    }
}
