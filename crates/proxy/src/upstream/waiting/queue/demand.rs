//! Publishes the number and the best rank of the waiters for each backend with a cluster-wide limit.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use tidegate_limits::{PermitQueue, Rank, Waiters};

use super::{SlotRequest, Waiter};
use crate::upstream::backend::PoolBackend;

/// The permits that a queue waits for.
#[derive(Debug)]
pub(super) struct PermitDemand {
    queue: Weak<dyn PermitQueue>,
    /// The backends for which waiters are published.
    pub(super) backends: Vec<Arc<PoolBackend>>,
}

impl PermitDemand {
    pub(super) fn new(queue: Weak<dyn PermitQueue>) -> Self {
        PermitDemand { queue, backends: Vec::new() }
    }

    /// Replaces the published demand. A waiter counts for every backend that it may use.
    pub(super) fn publish(&mut self, waiters: &VecDeque<Waiter>) {
        let mut by_key = HashMap::with_capacity(self.backends.len());
        let previous = std::mem::take(&mut self.backends);
        for (request, group) in group_by_backends(waiters) {
            let set = request.view.load();
            let Some(order) = set.order_for(request.subset.as_ref()) else { continue };
            for backend in order.candidates(&request.excluded) {
                let Some(shared_cap) = &backend.shared_cap else { continue };
                if backend.is_at_max_requests() {
                    continue;
                }
                // The groups are in queue order, so a backend's first group has the best rank.
                let total = by_key.entry(shared_cap.key()).or_insert_with(|| {
                    self.backends.push(Arc::clone(backend));
                    Waiters { count: 0, ..group }
                });
                total.count += group.count;
            }
        }
        for backend in previous.iter().chain(&self.backends) {
            if let Some(shared_cap) = &backend.shared_cap {
                shared_cap.set_waiters(self.queue.clone(), by_key.get(&shared_cap.key()).copied());
            }
        }
    }
}

/// Groups the waiters that choose among the same backends, in the order of each group's first waiter.
fn group_by_backends(waiters: &VecDeque<Waiter>) -> Vec<(&SlotRequest, Waiters)> {
    let mut groups: Vec<(&SlotRequest, Waiters)> = Vec::new();
    for Waiter { request, enqueued_at, .. } in waiters {
        match groups.iter_mut().find(|(first, _)| first.has_same_backends(request)) {
            Some((_, group)) => group.count += 1,
            None => groups.push((request, Waiters { count: 1, best: Rank::fifo(*enqueued_at) })),
        }
    }
    groups
}
