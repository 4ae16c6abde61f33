//! The backends that are used now, and in which order: backends, weights and sequence together, so
//! that no worker ever sees a torn pair.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::selection_order::SelectionOrder;
use super::sticky::KeptBackend;
use super::subset::{BackendFilter, SetInputs, Subset, SubsetCache};

/// A pool's backends in their present order, published whole whenever health or addresses change.
#[derive(Debug)]
pub(super) struct BackendSet {
    order: SelectionOrder,
    inputs: Arc<SetInputs>,
    /// Of the backends, by index: looked through for each request of a client that keeps its own.
    ids: Box<[u64]>,
    subsets: SubsetCache,
    has_hope: bool,
}

impl BackendSet {
    /// The set that `inputs` make.
    pub(super) fn new(inputs: SetInputs) -> Self {
        let subsets = SubsetCache::default();
        let ids = inputs.backends.iter().map(|backend| backend.id).collect();
        let has_hope = inputs.has_hope();
        BackendSet { order: inputs.order(), inputs: Arc::new(inputs), ids, subsets, has_hope }
    }

    /// The index of the backend that a client keeps: the one at the same address, or where that is
    /// gone, the only one of its name, which has moved.
    pub(super) fn find(&self, kept: &KeptBackend) -> Option<usize> {
        let same = self.ids.iter().position(|id| *id == kept.address);
        same.or_else(|| {
            let backends = self.inputs.backends.iter().enumerate();
            let mut named = backends.filter(|(_, backend)| kept.is_named(backend));
            let (index, _) = named.next()?;
            named.next().is_none().then_some(index)
        })
    }

    /// See [`SetInputs::has_hope`].
    pub(super) fn has_hope(&self) -> bool {
        self.has_hope
    }

    /// Too few are healthy, so all are used.
    pub(super) fn panic(&self) -> bool {
        self.order.panic
    }

    /// The order of all backends.
    pub(super) fn order(&self) -> &SelectionOrder {
        &self.order
    }

    /// What the set is made of.
    pub(super) fn inputs(&self) -> &Arc<SetInputs> {
        &self.inputs
    }

    /// What `only` allows of the set; see [`SubsetCache::find`].
    pub(super) fn subset(&self, only: BackendFilter<'_>, start: u64) -> Subset {
        self.subsets.find(&self.inputs, only, start)
    }

    /// The order of what `subset` allows, or of all backends without one; `None` when it is a
    /// subset of another set.
    pub(super) fn order_of<'a>(&'a self, subset: Option<&'a Subset>) -> Option<&'a SelectionOrder> {
        let Some(subset) = subset else { return Some(&self.order) };
        subset.is_of(&self.inputs).then(|| subset.order().unwrap_or(&self.order))
    }

    /// Tells the backends of this set, and those of the one `before` it, whether they can be chosen
    /// from now on: idle connections to others are closed.
    pub(super) fn mark_in_use(&self, before: &BackendSet) {
        let chosen: HashSet<_> = self.order.backends().map(Arc::as_ptr).collect();
        for backend in before.inputs.backends.iter().chain(&self.inputs.backends) {
            backend.in_use.store(chosen.contains(&Arc::as_ptr(backend)), Ordering::Relaxed);
            // The next client that comes says it again.
            backend.counters.is_kept.store(false, Ordering::Relaxed);
        }
    }

    /// Another pool has taken over: no backend of this one is used any more.
    pub(super) fn mark_unused(&self) {
        for backend in &self.inputs.backends {
            backend.in_use.store(false, Ordering::Relaxed);
        }
    }

    #[cfg(test)]
    pub(super) fn subsets(&self) -> &SubsetCache {
        &self.subsets
    }
}
