//! Backend selection under a cluster-wide connection limit. The policy chooses the backend, whether
//! or not this node holds one of its permits, and the permit is requested afterward.

use std::sync::Arc;

use tidegate_base::common::{BackendSocket, time};

use super::Selection;
use super::waiting::{WaitingDialError, wait_for_disconnect};
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::error::DialError;
use crate::upstream::selection::order::SlotResult;

/// Number of backends whose permits a connection requests one after another, in the policy's order.
/// If they are all full, the queue requests permits for all backends concurrently.
const MAX_SEQUENTIAL_REQUESTS: usize = 4;

impl Selection<'_> {
    /// Reserves a slot at the first backend in the policy's order that has room in the cluster, or
    /// else waits for a slot at any backend.
    pub(super) async fn next_with_permit(&mut self) -> Result<Lease, WaitingDialError> {
        let arrived_at = time::now();
        let mut full = Vec::new();
        let needs_reserve = self.with_order(|order, _, excluded| order.is_exhausted(excluded));
        // The queue does not serve backends in reserve, so all of them are tried here.
        while needs_reserve || full.len() < MAX_SEQUENTIAL_REQUESTS {
            let result = if needs_reserve {
                self.try_reserve_slot(&full)
            } else {
                self.with_order(|order, seed, excluded| {
                    order.find_slot(seed, excluded, |backend| try_backend(backend, &full))
                })
            };
            let backend = match result {
                SlotResult::Acquired(lease) => return Ok(lease),
                SlotResult::NeedsPermit(backend) => backend,
                SlotResult::Full if !needs_reserve => break,
                SlotResult::Full | SlotResult::Exhausted => {
                    return Err(self.no_backend_error().into());
                }
            };
            if let Some(lease) = self.acquire_slot_at(&backend).await? {
                return Ok(lease);
            }
            if self.pool.is_at_max_requests() {
                return Err(DialError::MaxRequests.into());
            }
            full.push(backend.counters.address.clone());
        }
        self.wait_in_queue(arrived_at).await
    }

    /// Like [`PoolBackend::acquire_slot`], but fails if the client disconnects.
    pub(super) async fn acquire_slot_at(
        &self,
        backend: &Arc<PoolBackend>,
    ) -> Result<Option<Lease>, WaitingDialError> {
        tokio::select! {
            biased;
            () = wait_for_disconnect(self.wait_context.client) => Err(WaitingDialError::ClientGone),
            lease = backend.acquire_slot(self.pool.permits()) => Ok(lease),
        }
    }
}

/// Tries `backend` for a connection that has already found the backends in `full` to be full.
fn try_backend(backend: &Arc<PoolBackend>, full: &[BackendSocket]) -> Option<SlotResult> {
    if full.contains(&backend.counters.address) || backend.has_permit_waiters() {
        return None;
    }
    match SlotResult::at(backend)? {
        // An outdated load report must not override the first choice. Among the alternatives, it
        // saves the few sequential requests for backends that are likely to have room.
        SlotResult::NeedsPermit(_) if !full.is_empty() && backend.seems_full() => None,
        result => Some(result),
    }
}
