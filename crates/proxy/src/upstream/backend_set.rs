//! An immutable snapshot of a pool's backends, weights and selection order. They are published
//! together so that workers always see a consistent state.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use tidegate_base::balance::{HashBalanceFactor, Policy};
use tidegate_base::health::failover::Affinity;

use super::backend::PoolBackend;
use super::selection::order::SelectionOrder;
use super::selection::sticky_backend::{StickyBackend, StickyIndex};
use super::selection::subset::{BackendFilter, SetInputs, Subset, SubsetCache};

/// Published again whenever health or addresses change.
#[derive(Debug)]
pub(super) struct BackendSet {
    order: SelectionOrder,
    inputs: Arc<SetInputs>,
    sticky_index: StickyIndex,
    subsets: SubsetCache,
    has_available_backend: bool,
    total_slots: OnceLock<Option<TotalSlots>>,
}

/// The sum of the connection limits of the backends that receive traffic.
#[derive(Clone, Copy, Debug)]
pub(super) struct TotalSlots {
    pub(super) count: u32,
    pub(super) is_cluster_wide: bool,
}

impl BackendSet {
    pub(super) fn new(inputs: SetInputs) -> Self {
        let subsets = SubsetCache::default();
        let has_available_backend = inputs.has_available_backend();
        BackendSet {
            order: inputs.order(),
            inputs: Arc::new(inputs),
            sticky_index: StickyIndex::default(),
            subsets,
            has_available_backend,
            total_slots: OnceLock::new(),
        }
    }

    /// See [`StickyIndex::find`].
    pub(super) fn find(&self, sticky: &StickyBackend) -> Option<usize> {
        self.sticky_index.find(&self.inputs.backends, sticky)
    }

    /// See [`SetInputs::has_available_backend`].
    pub(super) fn has_available_backend(&self) -> bool {
        self.has_available_backend
    }

    /// Returns `None` if a backend has no configured limit.
    pub(super) fn total_slots(&self) -> Option<TotalSlots> {
        *self.total_slots.get_or_init(|| {
            let mut total = TotalSlots { count: 0, is_cluster_wide: true };
            for backend in self.order.candidates(&[]) {
                total.count = total.count.saturating_add(backend.cap?);
                total.is_cluster_wide &= backend.shared_cap.is_some();
            }
            Some(total)
        })
    }

    /// Whether too few backends are healthy, so that all are used.
    pub(super) fn is_panic_mode(&self) -> bool {
        self.order.panic
    }

    /// The selection order of all backends.
    pub(super) fn order(&self) -> &SelectionOrder {
        &self.order
    }

    pub(super) fn inputs(&self) -> &Arc<SetInputs> {
        &self.inputs
    }

    /// Returns the cached subset of backends that `filter` allows. If the subset is new, `start` is
    /// its initial round-robin position.
    pub(super) fn ordered_subset(
        &self,
        filter: BackendFilter<'_>,
        policy: Policy,
        hash_factor: Option<HashBalanceFactor>,
        affinity: Affinity,
        start: u64,
    ) -> Subset {
        self.subsets.get_or_insert(&self.inputs, filter, policy, hash_factor, affinity, start)
    }

    #[cfg(test)]
    pub(super) fn subset(&self, filter: BackendFilter<'_>, start: u64) -> Subset {
        self.ordered_subset(
            filter,
            self.inputs.policy,
            self.inputs.hash_factor,
            Affinity::Free,
            start,
        )
    }

    /// Returns the selection order of `subset`, or of all backends if there is no subset. Returns
    /// `None` if the subset is stale, because it was computed from a different backend set.
    pub(super) fn order_for<'a>(
        &'a self,
        subset: Option<&'a Subset>,
    ) -> Option<&'a SelectionOrder> {
        let Some(subset) = subset else { return Some(&self.order) };
        subset.belongs_to(&self.inputs).then(|| subset.order().unwrap_or(&self.order))
    }

    /// Marks each backend of this set and of the previous one as selectable or not. Workers close
    /// their idle connections to the backends that are not.
    pub(super) fn mark_in_use(&self, previous: &BackendSet) {
        // Both sets are alive, so their addresses differ.
        let id = Arc::as_ptr(&self.inputs).addr();
        self.order
            .backends()
            .for_each(|backend| backend.selectable_in.store(id, Ordering::Relaxed));
        let is_unused = |backend: &PoolBackend| backend.selectable_in.load(Ordering::Relaxed) != id;
        // The other previous backends are also in this set, and need no second visit.
        let unused = previous.inputs.backends.iter().filter(|backend| is_unused(backend));
        for backend in unused.chain(&*self.inputs.backends) {
            if is_unused(backend) {
                backend.selectable_in.store(0, Ordering::Relaxed);
            }
            // The next sticky request sets it again.
            backend.counters.has_sticky_clients.store(false, Ordering::Relaxed);
        }
    }

    /// Marks all backends as unused, after the pool was replaced.
    pub(super) fn mark_unused(&self) {
        for backend in &*self.inputs.backends {
            backend.selectable_in.store(0, Ordering::Relaxed);
        }
    }

    #[cfg(test)]
    pub(super) fn subsets(&self) -> &SubsetCache {
        &self.subsets
    }
}
