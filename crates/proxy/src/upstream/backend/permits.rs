//! Requests the permits of a backend whose connection limit is cluster-wide.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tidegate_limits::{OwnerReply, PermitStore};

use super::{Lease, PoolBackend};
use crate::upstream::waiting::request_cap::RequestCap;

/// Maximum number of requests for one slot while other connections keep taking the permit first.
const MAX_LOST_RACES: usize = 50;

impl PoolBackend {
    /// Reserves a slot, and requests its permit from the cluster if this node holds none. Returns
    /// `None` if the backend is full, or if its next slot belongs to a queued connection.
    pub(in crate::upstream) async fn acquire_slot(
        self: &Arc<Self>,
        permits: &PermitStore,
    ) -> Option<Lease> {
        let _pending = PendingPermit::new(&self.counters.load.awaiting_permit);
        for _ in 0..MAX_LOST_RACES {
            if self.has_permit_waiters() || self.is_at_max_requests() {
                return None;
            }
            if let Some(lease) = self.try_acquire_slot() {
                return Some(lease);
            }
            match self.request_permit(permits).await {
                OwnerReply::Granted { .. } => {}
                OwnerReply::Refused { .. } => return None,
                OwnerReply::Nobody => return self.try_acquire_unconfirmed_slot(permits),
            }
        }
        None
    }

    /// Requests a permit from the owner of this backend's key. Returns `Nobody` if the backend has
    /// no cluster-wide limit.
    pub(in crate::upstream) async fn request_permit(&self, permits: &PermitStore) -> OwnerReply {
        match (&self.shared_cap, self.cap) {
            (Some(shared_cap), Some(cap)) => permits.request(shared_cap.key(), cap).await,
            _ => OwnerReply::Nobody,
        }
    }

    /// Whether queued connections on this node wait for this backend's permits.
    pub(in crate::upstream) fn has_permit_waiters(&self) -> bool {
        self.shared_cap.as_ref().is_some_and(|shared_cap| shared_cap.waiters().is_some())
    }

    /// Whether the backend is full according to the peers' last load reports, which can be outdated.
    pub(in crate::upstream) fn seems_full(&self) -> bool {
        self.cap.is_some_and(|cap| self.counters.load.load() >= cap)
    }

    /// Whether the pool's request limit is reached, so that a permit would be of no use.
    pub(in crate::upstream) fn is_at_max_requests(&self) -> bool {
        self.request_cap.as_ref().is_some_and(RequestCap::is_reached)
    }
}

/// Counts a connection toward its backend's load while it waits for the permit. A burst of
/// connections would otherwise all choose the same least loaded backend.
struct PendingPermit<'a>(&'a AtomicU32);

impl<'a> PendingPermit<'a> {
    fn new(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        PendingPermit(count)
    }
}

impl Drop for PendingPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
