//! Sticky sessions: a client's sticky backend is preferred for as long as it is usable.
//!
//! | Backend state | Sticky clients |
//! | --- | --- |
//! | Healthy, or not checked yet | Stay |
//! | Drained, or weight 0 | Stay until their cookie expires or the drain times out; no new clients are added |
//! | Full | Wait if there is a queue, then use another backend for this request only |
//! | Backup | Stay while backups are in use |
//! | Ejected | Stay until the failures have lasted |
//! | Down, drained with a cut, already tried, or not allowed | Move to another backend |

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidegate_base::common::{BackendSocket, Endpoint, time};
use tidegate_base::health::failover::Affinity;
use tidegate_base::health::{BackupPolicy, Condition, Eligibility};

use super::order::SelectionOrder;
use super::{Selection, WaitContext, WaitingDialError};
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::error::DialError;
use crate::upstream::pool::Pool;
use crate::upstream::selection::sticky_backend::StickyBackend;
use crate::upstream::selection::subset::SetInputs;

/// The availability of a client's sticky backend.
enum StickySlot {
    Free(Lease),
    /// The backend is full or this node lacks its permit, and the client may wait for it.
    Full(Arc<PoolBackend>),
    Unavailable,
}

impl SetInputs {
    /// Whether the backend at `index` has been draining for too long to keep the client of `sticky`.
    pub(super) fn has_released(&self, index: usize, sticky: &StickyBackend) -> bool {
        if self.eligibility[index].weight > 0 {
            return false;
        }
        let started_at = self.drain_starts.get(&index).copied();
        sticky.drain_timeout.has_passed(started_at, (time::unix_ms() / 1000) as u32)
    }

    /// Whether the backend at `index` is a primary that serves its sticky clients.
    pub(super) fn is_sticky_primary(&self, index: usize) -> bool {
        let Eligibility { backup, condition, .. } = self.eligibility_for(Affinity::Tied)[index];
        !backup && condition != Condition::Out
    }

    /// Whether the backup or unhealthy backend at `index` serves its sticky clients, because `order`
    /// has no better backend outside `excluded`.
    pub(super) fn is_sticky_fallback(
        &self,
        index: usize,
        order: &SelectionOrder,
        excluded: &[BackendSocket],
    ) -> bool {
        let backend = &self.backends[index];
        order.is_in_first_tier(&backend.counters.address)
            || self.backup_policy == BackupPolicy::All
                && self.eligibility[index].weight > 0
                && self.keeps_clients(index)
                && order.next_rank(excluded) == Some(backend.rank)
    }
}

impl Pool {
    /// Whether `sticky` is one of the pool's backends, in any state.
    pub(crate) fn contains(&self, sticky: &StickyBackend) -> bool {
        self.view().load().find(sticky).is_some()
    }

    fn is_usable_for_sessions(&self, address: &BackendSocket) -> bool {
        let set = self.view().load();
        let eligibility = set.inputs().eligibility_for(Affinity::Tied);
        let index =
            set.inputs().backends.iter().position(|backend| backend.counters.address == *address);
        index.is_some_and(|index| eligibility[index].condition != Condition::Out)
            || set.order().is_in_first_tier(address)
    }

    /// Resolves when the backend at `sticky_address` is no longer usable.
    async fn wait_until_unusable(&self, sticky_address: &BackendSocket) {
        loop {
            // Subscribe before reading the set, so that no change is missed.
            let changed = self.queue().changed();
            if !self.is_usable_for_sessions(sticky_address) {
                return;
            }
            changed.await;
        }
    }
}

impl Selection<'_> {
    /// Takes a slot at the sticky backend. Returns `None` if there is none or it is unavailable.
    pub(super) async fn next_sticky(&mut self) -> Result<Option<Lease>, WaitingDialError> {
        let Some(sticky) = self.sticky else { return Ok(None) };
        let waiting = match self.try_acquire_sticky_slot(sticky) {
            StickySlot::Free(lease) => return Ok(Some(lease)),
            // Boxed, so that rare queuing does not enlarge every dial future.
            StickySlot::Full(backend) => Box::pin(async move {
                let lease = self.wait_for_sticky_slot(&backend).await?;
                if lease.is_none() {
                    self.sticky = None;
                }
                Ok(lease.map(keep_idle_connections))
            }),
            StickySlot::Unavailable => return Ok(None),
        };
        waiting.await
    }

    /// Takes a slot at the sticky backend if one is free now.
    pub(super) fn try_sticky(&mut self, sticky: &StickyBackend) -> Option<Lease> {
        match self.try_acquire_sticky_slot(sticky) {
            StickySlot::Free(lease) => Some(lease),
            StickySlot::Full(_) | StickySlot::Unavailable => None,
        }
    }

    /// Reserves a slot at the client's sticky backend if that backend is allowed, usable and has
    /// room. Returns `Full` if the client can wait for a slot there, and `Unavailable` if it must
    /// move.
    fn try_acquire_sticky_slot(&mut self, sticky: &StickyBackend) -> StickySlot {
        self.is_sticky_overflow = false;
        let pool = self.pool;
        let set = pool.view().load();
        let Some(index) = set.find(sticky) else { return StickySlot::Unavailable };
        if set.inputs().has_released(index, sticky) {
            return StickySlot::Unavailable;
        }
        let backend = &set.inputs().backends[index];
        let address = &backend.counters.address;
        let allowed = self.filter.is_none_or(|filter| filter(&backend.name, address));
        let usable = set.inputs().is_sticky_primary(index)
            || self.with_order(|order, _, excluded| {
                set.inputs().is_sticky_fallback(index, order, excluded)
            });
        if !allowed || !usable || self.excluded.contains(address) {
            return StickySlot::Unavailable;
        }
        let has_queue = pool.plan().queue.size > 0;
        // Released slots belong to the queued connections.
        let has_waiters =
            self.wait_context.entry.is_some() || (has_queue && pool.queue().waiter_count() > 0);
        if !has_waiters
            && !self.must_queue()
            && let Some(lease) = backend.try_acquire_slot()
        {
            return StickySlot::Free(keep_idle_connections(lease));
        }
        if has_queue || pool.plan().shared_caps.is_some() {
            return StickySlot::Full(Arc::clone(backend));
        }
        self.is_sticky_overflow = true;
        StickySlot::Unavailable
    }

    /// Queues for a slot at one backend only. Returns `None` if the wait times out or the backend
    /// becomes unusable.
    async fn wait_for_sticky_slot(
        &mut self,
        backend: &Arc<PoolBackend>,
    ) -> Result<Option<Lease>, WaitingDialError> {
        let sticky_address = &backend.counters.address;
        let client_filter = self.filter;
        let sticky_filter = |name: &Endpoint, address: &BackendSocket| {
            address == sticky_address && client_filter.is_none_or(|filter| filter(name, address))
        };
        let wait_context =
            WaitContext { client: self.wait_context.client, entry: self.wait_context.entry.take() };
        // The inner selection has no failures, so it cannot subtract this wait itself.
        let restart_wait_ms = self.restart_wait_ms();
        let mut sticky_selection = Selection {
            pool: self.pool,
            wait_context,
            sticky: None,
            is_sticky_overflow: false,
            affinity: self.affinity,
            seed: self.seed,
            filter: Some(&sticky_filter),
            subset: None,
            excluded: mem::take(&mut self.excluded),
            tried_count: self.tried_count,
            failures: None,
            may_queue: self.may_queue,
            queued_ms: self.queued_ms.saturating_sub(restart_wait_ms),
            retryable: self.retryable,
            ticket: self.ticket,
        };
        let started_at = time::now();
        let result = tokio::select! {
            biased;
            result = sticky_selection.next_at(backend) => result,
            () = self.pool.wait_until_unusable(sticky_address) => {
                let waited_ms = time::now().saturating_duration_since(started_at).as_millis() as u32;
                sticky_selection.queued_ms = sticky_selection.queued_ms.saturating_add(waited_ms);
                Err(DialError::NoBackend.into())
            }
        };
        let Selection { excluded, queued_ms, .. } = sticky_selection;
        (self.excluded, self.queued_ms) = (excluded, queued_ms.saturating_add(restart_wait_ms));
        match result {
            Ok(lease) => Ok(Some(lease)),
            Err(WaitingDialError::Failed(_)) => {
                self.is_sticky_overflow = self.pool.is_usable_for_sessions(sticky_address);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Takes a slot at `backend`, which is the only backend that this selection allows.
    async fn next_at(&mut self, backend: &Arc<PoolBackend>) -> Result<Lease, WaitingDialError> {
        // A drained backend is in no selection order, so its permit is requested directly.
        if backend.shared_cap.is_some()
            && self.wait_context.entry.is_none()
            && self.with_order(|order, _, excluded| order.is_exhausted(excluded))
        {
            return self.acquire_slot_at(backend).await?.ok_or(DialError::Full.into());
        }
        self.next_by_policy().await
    }
}

/// Keeps idle connections to a backend that has only sticky clients. Each of their requests would
/// otherwise open a new connection.
fn keep_idle_connections(lease: Lease) -> Lease {
    if !lease.accepts_new_clients() {
        lease.counters().has_sticky_clients.store(true, Ordering::Relaxed);
    }
    lease
}
