//! Publishes the number and the best rank of the waiters for each backend with a cluster-wide limit.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tidegate_limits::{PermitQueue, Waiters};

use super::SlotRequest;
use super::table::WaiterTable;
use crate::upstream::backend::PoolBackend;
use crate::upstream::waiting::ticket::LowPriorityLimit;

/// The permits that a queue waits for.
#[derive(Debug)]
pub(super) struct PermitDemand {
    queue: Weak<dyn PermitQueue>,
    /// The backends for which waiters are published.
    pub(super) backends: Vec<Arc<PoolBackend>>,
    /// Set if waiters are published for the permits of low priority.
    pub(super) low_priority: Option<LowPriorityLimit>,
}

impl PermitDemand {
    pub(super) fn new(queue: Weak<dyn PermitQueue>) -> Self {
        PermitDemand { queue, backends: Vec::new(), low_priority: None }
    }

    /// Replaces the published demand. A waiter counts for every backend that it may use.
    pub(super) fn publish(&mut self, waiters: &WaiterTable) {
        let mut by_key = HashMap::with_capacity(self.backends.len());
        let previous = std::mem::take(&mut self.backends);
        let groups = waiters.ranked_groups();
        self.publish_low_priority(&groups);
        for (request, group) in groups {
            // A backend's permit would stay unused while its waiters are held back.
            if !waiters.allows(request) {
                continue;
            }
            let set = request.view.load();
            let Some(order) = set.order_for(request.subset.as_ref()) else { continue };
            for backend in order.candidates(&request.excluded) {
                let Some(shared_cap) = &backend.shared_cap else { continue };
                if backend.is_at_max_requests() {
                    continue;
                }
                // The groups are sorted by rank, so a backend's first group has the best rank.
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

    fn publish_low_priority(&mut self, groups: &[(&SlotRequest, Waiters)]) {
        let previous = self.low_priority.take();
        let mut total = None;
        for (request, group) in groups {
            if let Some(limit) = &request.low_priority_limit {
                self.low_priority = Some(limit.clone());
                total.get_or_insert(Waiters { count: 0, ..*group }).count += group.count;
            }
        }
        let current = self.low_priority.as_ref().and_then(|limit| limit.permits.as_ref());
        if let Some(previous) = previous.and_then(|limit| limit.permits)
            && current.is_none_or(|current| current.key() != previous.key())
        {
            previous.set_waiters(self.queue.clone(), None);
        }
        if let Some(current) = current {
            current.set_waiters(self.queue.clone(), total);
        }
    }
}
