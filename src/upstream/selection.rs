//! The choice of a backend for one connection, or for one request of HTTP: the policy's first, then
//! lazily the next, none twice.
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

/// For whom a backend is chosen, and among which.
#[derive(Clone, Copy)]
pub(crate) struct Choice<'a> {
    /// Who has the same key gets the same backend by consistent hashing, at every node.
    pub(crate) key: u64,
    /// Those that may be used; `None`: all.
    pub(crate) only: Option<BackendFilter<'a>>,
    /// Not to be chosen: the request was sent to them before.
    pub(crate) tried: &'a [SocketAddr],
    /// Whether it may wait for a place where all are full. Who holds one meanwhile must not, or two
    /// could wait for each other.
    pub(crate) waits: bool,
    /// The client's own, which comes first.
    pub(crate) kept: Option<&'a KeptBackend>,
    /// It may be sent again when it fails, so that little is lost when it is a probe.
    pub(crate) repeatable: bool,
    /// The choice was begun before, and goes on: it has had its turn.
    pub(crate) begun: Option<PickSeed>,
}

impl Choice<'_> {
    /// Any backend, for nobody.
    const ANY: Self = Choice {
        key: 0,
        only: None,
        tried: &[],
        waits: true,
        kept: None,
        repeatable: true,
        begun: None,
    };

    /// Any backend, for `client`.
    pub(crate) fn of(client: ClientAddr) -> Self {
        let key = client_key(client);
        Choice { key, ..Choice::ANY }
    }
}

/// One choice under way: what may be used, and what was tried in vain.
pub(crate) struct Selection<'a> {
    pool: &'a Pool,
    waiting: Waiting<'a>,
    /// The client's own backend, until it was looked for.
    kept: Option<&'a KeptBackend>,
    pick: PickSeed,
    only: Option<BackendFilter<'a>>,
    /// What `only` allows of the backend set that was read last.
    subset: Option<Subset>,
    /// Backends tried in vain, first those that were before this choice; no allocation until there is
    /// one.
    failed: Vec<SocketAddr>,
    /// How many were before.
    tried: u16,
    waits: bool,
    /// Time spent in the queue, in milliseconds: a dial is to be small.
    queued_ms: u32,
    repeatable: bool,
}

impl Pool {
    /// Any of its backends, for `client`: as [`Choice::of`], where the policy looks at clients.
    pub(crate) fn any_for(&self, client: ClientAddr) -> Choice<'static> {
        match self.plan().policy {
            Policy::ConsistentHash => Choice::of(client),
            _ => Choice::ANY,
        }
    }

    /// A place at the backend that the policy chooses for `client`, when one is free at once and no
    /// other client waits for it. `None` says that [`Pool::select`] may have to wait, or knows why
    /// there is none.
    #[cfg(test)]
    pub(crate) fn try_lease(
        &self,
        client: ClientAddr,
        only: Option<BackendFilter<'_>>,
    ) -> Option<Lease> {
        let choice = Choice { only, ..Choice::of(client) };
        self.select(choice, Waiting::default()).ok()?.try_next()
    }

    /// Begins a choice. With a filter it is among the backends that this allows, as if the pool had no
    /// others.
    ///
    /// # Errors
    /// The filter allows no backend.
    pub(crate) fn select<'a>(
        &'a self,
        Choice { key, only, tried, waits, kept, repeatable, begun }: Choice<'a>,
        waiting: Waiting<'a>,
    ) -> Result<Selection<'a>, DialError> {
        // Who keeps a backend probes no other.
        if repeatable && kept.is_none() {
            self.note_repeatable();
        }
        // Who keeps a backend takes nobody's turn.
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
            // A name without addresses is not in the set, and may be allowed all the same.
            let lost = self.members().iter().any(|(name, address)| only(name, *address));
            return Err(if lost { DialError::NoBackend } else { DialError::NotAllowed });
        }
        Ok(subset)
    }
}

impl Selection<'_> {
    /// As [`Selection::next`], when there is a place at once. Not while some backend waits for its probe,
    /// for which the request may have to ask.
    pub(crate) fn try_next(&mut self) -> Option<Lease> {
        if let Some(kept) = self.kept {
            // Without a place there, what comes next is to be found out by a wait.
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

    /// A place at the next backend that was not tried yet; waits in the pool's queue when all are
    /// full. The backend set is read anew each time: a try may have taken seconds.
    ///
    /// # Errors
    /// There is no other backend, or none had room.
    pub(crate) async fn next(&mut self) -> Result<Lease, WaitingDialError> {
        if self.kept.is_some() {
            if let Some(lease) = self.next_kept().await? {
                return Ok(lease);
            }
            self.take_turn();
        }
        // One that has failed already is not put at risk again.
        if self.pool.is_probe_due()
            && self.failed.is_empty()
            && let Some(lease) = Box::pin(self.probe()).await
        {
            return Ok(lease);
        }
        self.next_by_policy().await
    }

    /// Goes on as one who keeps no backend.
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

    /// The backend of `lease` was tried in vain: it is not chosen again.
    pub(crate) fn failed(&mut self, lease: Lease) {
        self.failed.push(lease.address().0);
    }

    /// Whether all backends that may be used are down.
    pub(super) fn is_last_resort(&mut self) -> bool {
        self.with_order(|order, _, _| order.last_resort)
    }

    /// For [`Choice::begun`].
    pub(super) fn pick(&self) -> PickSeed {
        self.pick
    }

    /// Backends tried in vain since the choice began.
    pub(crate) fn failures(&self) -> u32 {
        (self.failed.len() - usize::from(self.tried)) as u32
    }

    /// Those backends.
    pub(super) fn missed(&self) -> &[SocketAddr] {
        &self.failed[self.tried as usize..]
    }

    /// Time spent waiting for a full backend.
    pub(crate) fn queued(&self) -> Duration {
        Duration::from_millis(self.queued_ms.into())
    }

    /// `None` when others wait. A freed place belongs to the connections in the queue, also in the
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

    /// Calls `read` with the present order of the backends that may be used.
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

    /// What may be used of the present backend set; `None`: everything.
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
