//! Bounds the file descriptors and the memory that mirrored requests use on one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::net::datagram::socket_limit;

use super::memory_pressure::WorkerMemory;
use super::mirror_stats::{DropReason, MirrorStats};

/// Copies may use this fraction of `max_memory`.
const MEMORY_DIVISOR: u64 = 16;
const MAX_BYTES: u64 = 128 << 20;
/// Copies may use this fraction of the [`socket_limit`], which is at most half of the descriptors.
const SOCKET_DIVISOR: usize = 8;

/// The copies in flight on all routes of a node.
#[derive(Debug)]
pub struct MirrorBudget {
    max_copies: usize,
    copies: AtomicUsize,
    bytes: AtomicUsize,
}

/// One copy's part of the budget, released on drop.
pub(super) struct CopyPermit {
    budget: Arc<MirrorBudget>,
    stats: Arc<MirrorStats>,
    bytes: usize,
}

impl Default for MirrorBudget {
    fn default() -> Self {
        let max_copies = socket_limit() as usize / SOCKET_DIVISOR;
        MirrorBudget { max_copies, copies: AtomicUsize::new(0), bytes: AtomicUsize::new(0) }
    }
}

impl MirrorBudget {
    /// Admits a copy for the route with `stats`, which may have `max_in_flight` copies.
    pub(super) fn admit(
        self: &Arc<Self>,
        stats: &Arc<MirrorStats>,
        max_in_flight: usize,
    ) -> Result<CopyPermit, DropReason> {
        if !try_add(&stats.in_flight, 1, max_in_flight) {
            return Err(DropReason::InFlight);
        }
        if !try_add(&self.copies, 1, self.max_copies) {
            stats.in_flight.fetch_sub(1, Relaxed);
            return Err(DropReason::InFlight);
        }
        Ok(CopyPermit { budget: Arc::clone(self), stats: Arc::clone(stats), bytes: 0 })
    }
}

impl CopyPermit {
    /// Reserves `bytes` more for this copy.
    pub(super) fn reserve(
        &mut self,
        bytes: usize,
        memory: &WorkerMemory,
    ) -> Result<(), DropReason> {
        let max = memory.limit().map_or(MAX_BYTES, |limit| MAX_BYTES.min(limit / MEMORY_DIVISOR));
        if memory.is_under_pressure() || !try_add(&self.budget.bytes, bytes, max as usize) {
            return Err(DropReason::Memory);
        }
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.copies.fetch_sub(1, Relaxed);
        self.stats.in_flight.fetch_sub(1, Relaxed);
    }
}

fn try_add(counter: &AtomicUsize, amount: usize, max: usize) -> bool {
    let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= max);
    counter.fetch_update(Relaxed, Relaxed, add).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_share_the_copies_and_bytes_of_the_node() {
        let budget = Arc::new(MirrorBudget { max_copies: 2, ..MirrorBudget::default() });
        let (routes, memory) = (<[Arc<MirrorStats>; 3]>::default(), WorkerMemory::default());
        memory.set_limit(Some(1600));
        let mut first = budget.admit(&routes[0], 1).unwrap();
        assert!(budget.admit(&routes[0], 1).is_err(), "the route's limit");
        let mut second = budget.admit(&routes[1], 1).unwrap();
        assert!(budget.admit(&routes[2], 1).is_err(), "the node's limit");
        assert_eq!(first.reserve(100, &memory), Ok(()));
        assert_eq!(second.reserve(1, &memory), Err(DropReason::Memory));

        drop(first);
        assert_eq!(second.reserve(100, &memory), Ok(()));
        assert!(budget.admit(&routes[2], 1).is_ok());
    }
}
