//! Keeps a short restart from moving a session or activating a backup.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::balance::Policy;
use tidegate_base::common::{BackendSocket, time};
use tidegate_base::health::failover::{Affinity, Round};
use tokio::time::sleep_until;

use super::waiting::wait_for_disconnect;
use super::{Selection, SelectionParams, WaitingDialError};
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::pool::Pool;
use crate::upstream::waiting::restart_wait::{FailedRound, RestartWaiter};

/// A client's wait for the backends that have refused it, although another backend is available.
#[derive(Default)]
pub(super) struct GraceWait {
    /// The refusing backends that may be back in a moment.
    backends: Vec<Arc<PoolBackend>>,
    /// The client is tied to one of `backends`.
    is_tied: bool,
    /// The schedule and the deadline, once the client waits.
    waiter: Option<(RestartWaiter, Instant)>,
    pub(super) waited_ms: u32,
}

impl GraceWait {
    pub(super) fn has_started(&self) -> bool {
        self.waiter.is_some()
    }
}

impl Pool {
    /// The backends to exclude so that a request that failed at `lease` moves only to a backend of
    /// the same rank. Returns `None` if there is no such backend, or if the client is tied.
    pub(crate) fn exclusions_for_cheap_move(
        &self,
        params: &SelectionParams<'_>,
        lease: &Lease,
    ) -> Option<Vec<BackendSocket>> {
        let is_hashed = self.plan().policy == Policy::ConsistentHash;
        if params.sticky.is_some() || is_hashed && params.affinity == Affinity::Tied {
            return None;
        }
        let (set, failed) = (self.view().load(), lease.backend());
        let is_peer = |other: &PoolBackend| other.rank == failed.rank && other.id != failed.id;
        if !set.order().backends().any(|backend| is_peer(backend)) {
            return None;
        }
        let others = set.inputs().backends.iter().filter(|backend| !is_peer(backend));
        Some(others.map(|backend| backend.counters.address.clone()).collect())
    }

    /// Whether [`Pool::backend_avoided_by`] can return a backend.
    #[inline]
    pub(crate) fn has_moved_clients(&self) -> bool {
        self.inner().moved_clients.has_moves()
    }

    /// The backend that keeps failing the tied `client`, if a backend of the same rank is available.
    pub(crate) fn backend_avoided_by(&self, client: u32, now: Instant) -> Option<BackendSocket> {
        let avoided = [self.inner().moved_clients.avoided_by(client, now)?];
        let set = self.view().load();
        let has_peer = set.order().next_rank(&avoided) == set.order().next_rank(&[]);
        let [address] = avoided;
        has_peer.then_some(address)
    }

    pub(super) fn record_tied_client(&self) {
        // Reading first lets the workers share the cache line.
        if !self.inner().has_tied_clients.load(Relaxed) {
            self.inner().has_tied_clients.store(true, Relaxed);
        }
    }

    #[inline(never)]
    pub(super) fn treats_tied_clients_differently(&self) -> bool {
        self.view().load().inputs().tied_eligibility.is_some()
    }
}

impl Selection<'_> {
    /// Adds `backend`, which has just refused the client, to `wait` if it is worth waiting for.
    pub(super) fn consider_waiting(&self, backend: &Arc<PoolBackend>, wait: &mut GraceWait) {
        let plan = self.pool.plan();
        if !plan.protects_sessions()
            || plan.is_mirror
            || backend.counters.trouble.has_lasting_refusals()
        {
            return;
        }
        let set = self.pool.view().load();
        let index = set.inputs().backends.iter().position(|other| other.id == backend.id);
        if !index.is_some_and(|index| set.inputs().keeps_clients(index)) {
            return;
        }
        wait.backends.push(Arc::clone(backend));
        wait.is_tied |= match self.sticky {
            Some(sticky) => set.find(sticky) == index,
            None => self.affinity == Affinity::Tied,
        };
    }

    /// Pauses if the next attempt would move a session or activate a backup. Returns the backends to
    /// try again, which are none if the client moves on.
    ///
    /// # Errors
    /// The client has disconnected.
    pub(super) async fn pause_before_costly_move(
        &mut self,
        wait: &mut GraceWait,
    ) -> Result<Vec<Arc<PoolBackend>>, WaitingDialError> {
        let Some(rank) = wait.backends.iter().map(|backend| backend.rank).min() else {
            return Ok(Vec::new());
        };
        if !wait.is_tied
            && self.with_order(|order, _, excluded| order.next_rank(excluded)) <= Some(rank)
        {
            return Ok(Vec::new());
        }
        let (round, now) = (FailedRound { round: Round::default(), elapsed_ms: 0 }, time::now());
        if wait.waiter.is_none() {
            let deadline = now + self.pool.plan().failover.restart_grace();
            wait.waiter = self.pool.start_waiting(round).map(|waiter| (waiter, deadline));
        }
        let Some((waiter, deadline)) = wait.waiter.as_mut().filter(|(_, deadline)| now < *deadline)
        else {
            return Ok(Vec::new());
        };
        let has_next_round = waiter.round_failed(round, || false);
        tokio::select! {
            biased;
            () = wait_for_disconnect(self.wait_context.client) => return Err(WaitingDialError::ClientGone),
            () = waiter.pause(), if has_next_round => {}
            () = sleep_until((*deadline).into()) => {}
        }
        let waited_ms = time::now().saturating_duration_since(now).as_millis() as u32;
        self.queued_ms = self.queued_ms.saturating_add(waited_ms);
        wait.waited_ms = wait.waited_ms.saturating_add(waited_ms);
        wait.is_tied = false;
        Ok(std::mem::take(&mut wait.backends))
    }
}
