//! Bounds the file descriptors and the memory that mirrored requests use on one node.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidegate_limits::client_network;
use tidegate_net::datagram::socket_limit;

use crate::memory::pressure::WorkerMemory;
use crate::stats::mirror::{DropReason, MirrorStats};
use crate::upstream::IdleQuota;

/// Copies may use this fraction of `max_memory`.
const MEMORY_DIVISOR: u64 = 16;
const MAX_BYTES: u64 = 128 << 20;
/// Copies may use this fraction of the [`socket_limit`], which is at most half of the descriptors.
const SOCKET_DIVISOR: usize = 8;
/// Idle connections may use these fractions of the budget's sockets and memory. The rest stays
/// available to copies for other backends.
const IDLE_SOCKET_DIVISOR: usize = 2;
const IDLE_MEMORY_DIVISOR: usize = 4;
/// The estimated memory of an idle connection, which has TLS and HPACK state but no buffers.
const IDLE_CONNECTION_BYTES: usize = 16 * 1024;
/// An IPv6 client controls the remaining bits of its address.
const CLIENT_IPV6_PREFIX: u8 = 64;

/// The copies in flight and the idle connections of all mirrors of a node.
#[derive(Debug)]
pub struct MirrorBudget {
    max_sockets: usize,
    copies: AtomicUsize,
    pub(crate) idle: Arc<IdleQuota>,
    bytes: AtomicUsize,
    /// The part of `bytes` that each client uses for incomplete bodies.
    upload_bytes: Mutex<HashMap<IpAddr, usize>>,
}

/// One copy's part of the budget, released on drop.
pub(crate) struct CopyPermit {
    budget: Arc<MirrorBudget>,
    stats: Arc<MirrorStats>,
    bytes: usize,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The client is still sending the body. The copy needs no connection yet, so it has no slot.
    Uploading(IpAddr),
    InFlight,
}

impl Default for MirrorBudget {
    fn default() -> Self {
        let max_sockets = socket_limit() as usize / SOCKET_DIVISOR;
        MirrorBudget {
            max_sockets,
            copies: AtomicUsize::new(0),
            idle: Arc::default(),
            bytes: AtomicUsize::new(0),
            upload_bytes: Mutex::default(),
        }
    }
}

impl MirrorBudget {
    /// Admits a copy for the route with `stats`, which may have `max_in_flight` copies.
    pub(crate) fn admit(
        self: &Arc<Self>,
        stats: &Arc<MirrorStats>,
        max_in_flight: usize,
    ) -> Result<CopyPermit, DropReason> {
        self.take_slot(stats, max_in_flight)?;
        Ok(self.permit(stats, Stage::InFlight))
    }

    /// Admits a copy whose body is still to come. Call [`CopyPermit::finish_upload`] before sending it.
    pub(crate) fn admit_upload(
        self: &Arc<Self>,
        stats: &Arc<MirrorStats>,
        client: IpAddr,
    ) -> CopyPermit {
        self.permit(stats, Stage::Uploading(client_network(client, CLIENT_IPV6_PREFIX).network()))
    }

    fn permit(self: &Arc<Self>, stats: &Arc<MirrorStats>, stage: Stage) -> CopyPermit {
        CopyPermit { budget: Arc::clone(self), stats: Arc::clone(stats), bytes: 0, stage }
    }

    /// Counts a mirrored request against the route's `max_in_flight` and the node's socket limit.
    /// If either is reached, it counts against neither.
    fn take_slot(&self, stats: &MirrorStats, max_in_flight: usize) -> Result<(), DropReason> {
        if !try_add(&stats.in_flight, 1, max_in_flight) {
            return Err(DropReason::InFlight);
        }
        if !try_add(&self.copies, 1, self.max_sockets.saturating_sub(self.idle.used())) {
            stats.in_flight.fetch_sub(1, Relaxed);
            return Err(DropReason::InFlight);
        }
        Ok(())
    }

    /// Sizes the idle quota for the node's current `limit`. Returns the bytes that remain for copies.
    fn apply_memory_limit(&self, limit: Option<u64>) -> usize {
        let max = limit.map_or(MAX_BYTES, |limit| MAX_BYTES.min(limit / MEMORY_DIVISOR)) as usize;
        let max_idle = max / IDLE_MEMORY_DIVISOR / IDLE_CONNECTION_BYTES;
        self.idle.set_max(max_idle.min(self.max_sockets / IDLE_SOCKET_DIVISOR));
        max.saturating_sub(self.idle.used() * IDLE_CONNECTION_BYTES)
    }

    fn release_upload(&self, client: IpAddr, bytes: usize) {
        let mut uploads = self.upload_bytes.lock();
        let remaining = uploads.remove(&client).unwrap_or(0) - bytes;
        if remaining > 0 {
            uploads.insert(client, remaining);
        }
    }
}

impl CopyPermit {
    /// Reserves `bytes` more for this copy.
    pub(crate) fn reserve(
        &mut self,
        bytes: usize,
        memory: &WorkerMemory,
    ) -> Result<(), DropReason> {
        let max = self.budget.apply_memory_limit(memory.limit());
        if memory.is_under_pressure() || bytes > 0 && !self.try_charge(bytes, max) {
            return Err(DropReason::Memory);
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Takes one of the route's `max_in_flight` slots for a copy whose body is now complete.
    pub(crate) fn finish_upload(&mut self, max_in_flight: usize) -> Result<(), DropReason> {
        if let Stage::Uploading(client) = self.stage {
            self.budget.take_slot(&self.stats, max_in_flight)?;
            self.budget.release_upload(client, self.bytes);
            self.stage = Stage::InFlight;
        }
        Ok(())
    }

    /// Takes `bytes` from the mirror budget of `max` bytes, and returns whether they fit. An upload
    /// must leave as much memory free as its client's other uploads use. This limits a client to
    /// about half of the memory, but still admits a single large body.
    fn try_charge(&self, bytes: usize, max: usize) -> bool {
        let Stage::Uploading(client) = self.stage else {
            return try_add(&self.budget.bytes, bytes, max);
        };
        let mut uploads = self.budget.upload_bytes.lock();
        let used = uploads.get(&client).copied().unwrap_or(0);
        let fits = try_add(&self.budget.bytes, bytes, max.saturating_sub(used - self.bytes));
        if fits {
            uploads.insert(client, used + bytes);
        }
        fits
    }
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Relaxed);
        match self.stage {
            Stage::Uploading(client) => self.budget.release_upload(client, self.bytes),
            Stage::InFlight => {
                self.budget.copies.fetch_sub(1, Relaxed);
                self.stats.in_flight.fetch_sub(1, Relaxed);
            }
        }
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
    fn idle_connections_use_part_of_the_budget() {
        let budget = Arc::new(MirrorBudget { max_sockets: 2, ..MirrorBudget::default() });
        let (stats, memory) = (Arc::<MirrorStats>::default(), WorkerMemory::default());
        let mut copy = budget.admit(&stats, 9).unwrap();
        assert_eq!(copy.reserve(0, &memory), Ok(()));
        let idle = budget.idle.try_acquire().unwrap();
        assert!(budget.idle.try_acquire().is_none() && budget.admit(&stats, 9).is_err());
        assert_eq!(copy.reserve(MAX_BYTES as usize, &memory), Err(DropReason::Memory));

        drop(idle);
        assert!(budget.admit(&stats, 9).is_ok());
        assert_eq!(copy.reserve(MAX_BYTES as usize, &memory), Ok(()));
    }

    #[test]
    fn uploads_of_one_client_leave_memory_and_slots_for_others() {
        let budget = Arc::new(MirrorBudget { max_sockets: 2, ..MirrorBudget::default() });
        let (stats, memory) = (Arc::<MirrorStats>::default(), WorkerMemory::default());
        memory.set_limit(Some(1600));
        let upload = |client: &str, bytes| {
            let mut permit = budget.admit_upload(&stats, client.parse().unwrap());
            permit.reserve(bytes, &memory).ok().map(|()| permit)
        };
        let mut stalled =
            Vec::from_iter((1..20).filter_map(|i| upload(&format!("2001:db8::{i}"), 10)));
        assert_eq!(stalled.len(), 5);
        let mut other = upload("192.0.2.1", 50).unwrap();
        assert_eq!(other.finish_upload(1), Ok(()));
        assert_eq!(stalled[0].finish_upload(1), Err(DropReason::InFlight));

        drop((stalled, other));
        assert!(budget.upload_bytes.lock().is_empty());
        assert_eq!(upload("192.0.2.1", 100).unwrap().finish_upload(1), Ok(()));
    }

    #[test]
    fn routes_share_the_copies_and_bytes_of_the_node() {
        let budget = Arc::new(MirrorBudget { max_sockets: 2, ..MirrorBudget::default() });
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
