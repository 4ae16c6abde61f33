//! Backend selection for one connection or HTTP request. Backends are yielded lazily in the
//! policy's order, each at most once.
//!
//! ```text
//! Pool::select → Selection::next ── a free place, or a wait for one ─→ Lease ─→ used, or failed
//!                    ↑────────────────────── the next one ────────────────────────────────┘
//! ```

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::backend::{Lease, PoolBackend};
use super::error::DialError;
use super::pool::Pool;
use super::selection_order::{PlaceResult, SelectionOrder};
use super::sticky::KeptBackend;
use super::subset::{BackendFilter, Subset};
use crate::balance::{PickSeed, Policy};
use crate::base::{ClientAddr, id};

mod permits;
mod probing;
mod sticky;
mod waiting;

pub(crate) use waiting::{Waiting, WaitingDialError};

/// The inputs to a backend selection.
#[derive(Clone, Copy)]
pub(crate) struct Choice<'a> {
    /// The key for consistent hashing. Equal keys get the same backend on every node.
    pub(crate) key: u64,
    /// The allowed backends; `None` allows all.
    pub(crate) only: Option<BackendFilter<'a>>,
    /// Backends to exclude because the request was already sent to them.
    pub(crate) tried: &'a [SocketAddr],
    /// Whether to queue if all backends are full. A caller that holds another slot must not, or two
    /// requests could deadlock.
    pub(crate) waits: bool,
    /// The client's sticky backend, which is tried first.
    pub(crate) kept: Option<&'a KeptBackend>,
    /// The request can be retried, which makes it a safe probe.
    pub(crate) repeatable: bool,
    /// Continues an earlier selection without taking another round-robin turn.
    pub(crate) begun: Option<PickSeed>,
}

impl Choice<'_> {
    /// Any backend, with no hash key.
    const ANY: Self = Choice {
        key: 0,
        only: None,
        tried: &[],
        waits: true,
        kept: None,
        repeatable: true,
        begun: None,
    };

    /// Any backend, with the address of `client` as the hash key.
    pub(crate) fn of(client: ClientAddr) -> Self {
        let key = client_key(client);
        Choice { key, ..Choice::ANY }
    }
}

/// A selection in progress.
pub(crate) struct Selection<'a> {
    pool: &'a Pool,
    waiting: Waiting<'a>,
    /// The client's sticky backend, until it has been tried.
    kept: Option<&'a KeptBackend>,
    pick: PickSeed,
    only: Option<BackendFilter<'a>>,
    /// What `only` allows of the most recently read backend set.
    subset: Option<Subset>,
    /// Excluded backends: first those of earlier attempts, then those that failed in this
    /// selection. Allocates only if there are any.
    failed: Vec<SocketAddr>,
    /// How many entries of `failed` come from earlier attempts.
    tried: u16,
    waits: bool,
    /// Time spent in the queue. Stored as milliseconds to keep the dial future small.
    queued_ms: u32,
    repeatable: bool,
}

impl Pool {
    /// Like [`Choice::of`], but hashes the client's address only if the policy needs it.
    pub(crate) fn any_for(&self, client: ClientAddr) -> Choice<'static> {
        match self.plan().policy {
            Policy::ConsistentHash => Choice::of(client),
            _ => Choice::ANY,
        }
    }

    /// Takes a slot at the backend that the policy selects, if one is free and no client is queued.
    #[cfg(test)]
    pub(crate) fn try_lease(
        &self,
        client: ClientAddr,
        only: Option<BackendFilter<'_>>,
    ) -> Option<Lease> {
        let choice = Choice { only, ..Choice::of(client) };
        self.select(choice, Waiting::default()).ok()?.try_next()
    }

    /// Starts a selection. With a filter, it behaves as if the pool had only the allowed backends.
    ///
    /// # Errors
    /// The filter allows no backend.
    pub(crate) fn select<'a>(
        &'a self,
        Choice { key, only, tried, waits, kept, repeatable, begun }: Choice<'a>,
        waiting: Waiting<'a>,
    ) -> Result<Selection<'a>, DialError> {
        // Sticky requests never serve as probes.
        if repeatable && kept.is_none() {
            self.note_repeatable();
        }
        // Sticky requests do not take a round-robin turn.
        let has_turn = begun.is_some() || kept.is_some();
        let seed = || begun.unwrap_or_else(|| self.filtered_pick(key));
        let (pick, subset) = match only {
            None if has_turn => (seed(), None),
            None => (self.next_pick(key), None),
            Some(only) => {
                let seed = seed();
                let subset = self.find_subset(seed, only)?;
                let pick = if has_turn { seed } else { self.pick_among(&subset, seed) };
                (pick, Some(subset))
            }
        };
        let (failed, tried) = (tried.to_vec(), tried.len() as u16);
        Ok(Selection {
            pool: self,
            waiting,
            kept,
            pick,
            only,
            subset,
            failed,
            tried,
            waits,
            queued_ms: 0,
            repeatable,
        })
    }

    /// The backends that `only` allows.
    fn find_subset(&self, pick: PickSeed, only: BackendFilter<'_>) -> Result<Subset, DialError> {
        let set = self.view().load();
        let subset = set.subset(only, pick.noise);
        if subset.is_empty() {
            // An unresolved name is not in the set, but the filter may still allow it.
            let lost = self.members().iter().any(|(name, address)| only(name, *address));
            return Err(if lost { DialError::NoBackend } else { DialError::NotAllowed });
        }
        Ok(subset)
    }
}

impl Selection<'_> {
    /// Like [`Selection::next`], but only if a slot is free now. Returns `None` while a probe is
    /// due, because a probe may have to wait for its permit.
    pub(crate) fn try_next(&mut self) -> Option<Lease> {
        if let Some(kept) = self.kept {
            // If the sticky backend has no free slot, `next` decides what to do.
            return self.try_kept(kept);
        }
        if self.pool.is_probe_due() {
            return None;
        }
        match self.take_free_place()? {
            PlaceResult::Place(lease) => Some(lease),
            PlaceResult::Full | PlaceResult::Exhausted => None,
        }
    }

    /// Takes a slot at the next untried backend, and queues if all are full. The backend set is
    /// read again on each call, because an attempt can take seconds.
    ///
    /// # Errors
    /// No backend is left, or none had a free slot in time.
    pub(crate) async fn next(&mut self) -> Result<Lease, WaitingDialError> {
        if self.kept.is_some() {
            if let Some(lease) = self.next_kept().await? {
                return Ok(lease);
            }
            self.take_turn();
        }
        // A request that has already failed once is not used as a probe.
        if self.pool.is_probe_due()
            && self.failed.is_empty()
            && let Some(lease) = Box::pin(self.probe()).await
        {
            return Ok(lease);
        }
        self.next_by_policy().await
    }

    /// Takes a round-robin turn after the sticky backend turned out to be unavailable.
    fn take_turn(&mut self) {
        self.pick = match &self.subset {
            Some(subset) => self.pool.pick_among(subset, self.pick),
            None => self.pool.next_pick(self.pick.client),
        };
    }

    async fn next_by_policy(&mut self) -> Result<Lease, WaitingDialError> {
        match self.take_free_place() {
            Some(PlaceResult::Place(lease)) => Ok(lease),
            _ if self.pool.has_max_requests() => Err(DialError::MaxRequests.into()),
            Some(PlaceResult::Exhausted) if self.pool.has_open_circuit() => {
                Err(DialError::CircuitOpen.into())
            }
            Some(PlaceResult::Exhausted) => Err(DialError::NoBackend.into()),
            Some(PlaceResult::Full) => self.next_of_full().await,
            None => self.next_of_queue().await,
        }
    }

    /// Excludes the backend of `lease` from the rest of this selection.
    pub(crate) fn failed(&mut self, lease: Lease) {
        self.failed.push(lease.address().0);
    }

    /// Whether all allowed backends are down.
    pub(super) fn is_last_resort(&mut self) -> bool {
        self.with_order(|order, _, _| order.last_resort)
    }

    /// The seed to pass as [`Choice::begun`].
    pub(super) fn pick(&self) -> PickSeed {
        self.pick
    }

    /// The number of backends that failed in this selection.
    pub(crate) fn failures(&self) -> u32 {
        (self.failed.len() - usize::from(self.tried)) as u32
    }

    /// The backends that failed in this selection.
    pub(super) fn missed(&self) -> &[SocketAddr] {
        &self.failed[self.tried as usize..]
    }

    /// Time spent in the backend queue.
    pub(crate) fn queued(&self) -> Duration {
        Duration::from_millis(self.queued_ms.into())
    }

    /// Returns `None` if connections are queued. A released slot belongs to them, even in the
    /// moment before it is handed over.
    fn take_free_place(&mut self) -> Option<PlaceResult> {
        let pool = self.pool;
        let free = self.waiting.entry.is_none()
            && (pool.plan().queue.size == 0 || pool.queue().waiting() == 0);
        free.then(|| self.take_place())
    }

    fn take_place(&mut self) -> PlaceResult {
        self.with_order(|order, pick, failed| order.places(pick).next(failed))
    }

    /// Calls `read` with the current order of the allowed backends.
    fn with_order<T>(
        &mut self,
        read: impl FnOnce(&SelectionOrder, PickSeed, &[SocketAddr]) -> T,
    ) -> T {
        let set = self.pool.view().load();
        let (pick, failed) = (self.pick, &self.failed);
        let Some(only) = self.only else { return read(set.order(), pick, failed) };
        let subset = self.subset.take().filter(|subset| subset.is_of(set.inputs()));
        let subset = subset.unwrap_or_else(|| set.subset(only, pick.noise));
        read(self.subset.insert(subset).order().unwrap_or(set.order()), pick, failed)
    }

    fn with_shared_caps(&mut self) -> Vec<Arc<PoolBackend>> {
        self.with_order(SelectionOrder::with_shared_caps)
    }

    /// The allowed part of the current backend set, or `None` without a filter.
    fn current_subset(&mut self) -> Option<Subset> {
        self.only?;
        self.with_order(|_, _, _| {});
        self.subset.clone()
    }
}

/// The key for consistent hashing: a hash of the client's address, the same on every node.
fn client_key(client: ClientAddr) -> u64 {
    match client.ip() {
        IpAddr::V4(ip) => id::stable_hash(0, &ip.octets()),
        IpAddr::V6(ip) => id::stable_hash(0, &ip.octets()),
    }
}
