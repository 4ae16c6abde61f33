//! Sticky sessions: a client's own backend is preferred for as long as it is usable.
//!
//! | it is | its clients |
//! | --- | --- |
//! | healthy, or not checked yet | stay |
//! | drained, or without weight | stay: so their sessions can end, and nobody new comes |
//! | full | wait for it where there is a queue, then go elsewhere |
//! | a backup | stay while backups serve |
//! | down, ejected, drained with a cut, tried before, or not allowed | go elsewhere |

use std::mem;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use super::{Selection, Waiting, WaitingDialError};
use crate::base::{Endpoint, time};
use crate::health::{Condition, Eligibility};
use crate::upstream::backend::Lease;
use crate::upstream::error::DialError;
use crate::upstream::pool::Pool;
use crate::upstream::sticky::KeptBackend;
use crate::upstream::subset::SetInputs;

/// The availability of a client's sticky backend.
enum OwnPlace {
    Free(Lease),
    /// The client may queue for it.
    Full(SocketAddr),
    Lost,
}

impl Pool {
    /// Whether `kept` is one of the pool's backends, in any state.
    pub(crate) fn has(&self, kept: &KeptBackend) -> bool {
        self.view().load().find(kept).is_some()
    }

    /// Resolves when the backend at `own` is no longer usable.
    async fn loses(&self, own: SocketAddr) {
        loop {
            // Subscribe before reading the set, so that no change is missed.
            let changed = self.queue().changed();
            let used = {
                let set = self.view().load();
                let SetInputs { backends, eligibility, .. } = &**set.inputs();
                let index = backends.iter().position(|backend| backend.counters.address == own);
                index.is_some_and(|index| eligibility[index].condition != Condition::Out)
                    || set.order().begins_with(own)
            };
            if !used {
                return;
            }
            changed.await;
        }
    }
}

impl Selection<'_> {
    /// Takes a slot at the sticky backend, which is tried only once. Returns `None` if there is
    /// none or it is unavailable.
    pub(super) async fn next_kept(&mut self) -> Result<Option<Lease>, WaitingDialError> {
        let Some(kept) = self.kept.take() else { return Ok(None) };
        match self.own_place(kept) {
            OwnPlace::Free(lease) => Ok(Some(lease)),
            // Boxed, so that rare queuing does not enlarge every dial future.
            OwnPlace::Full(own) => Box::pin(self.wait_for(own)).await,
            OwnPlace::Lost => Ok(None),
        }
    }

    /// Takes a slot at the sticky backend if one is free now.
    pub(super) fn try_kept(&mut self, kept: &KeptBackend) -> Option<Lease> {
        match self.own_place(kept) {
            OwnPlace::Free(lease) => Some(lease),
            OwnPlace::Full(_) | OwnPlace::Lost => None,
        }
    }

    fn own_place(&mut self, kept: &KeptBackend) -> OwnPlace {
        let pool = self.pool;
        let set = pool.view().load();
        let Some(index) = set.find(kept) else { return OwnPlace::Lost };
        let backend = &set.inputs().backends[index];
        let address = backend.counters.address;
        let allowed = self.only.is_none_or(|only| only(&backend.name, address));
        let Eligibility { backup, condition, .. } = set.inputs().eligibility[index];
        // A backup or unhealthy backend qualifies only while it is in the first tier.
        let healthy = !backup && condition != Condition::Out;
        let used = healthy || self.with_order(|order, _, _| order.begins_with(address));
        if !allowed || !used || self.failed.contains(&address) {
            return OwnPlace::Lost;
        }
        let queued = pool.plan().queue.size > 0;
        // Released slots belong to the queued connections.
        let others_wait = self.waiting.entry.is_some() || (queued && pool.queue().waiting() > 0);
        if !others_wait && let Some(lease) = backend.take_place() {
            // Keep idle connections to it, or every sticky request would open a new one.
            if !lease.takes_new_clients() {
                backend.counters.is_kept.store(true, Ordering::Relaxed);
            }
            return OwnPlace::Free(lease);
        }
        match queued || pool.plan().shared_caps.is_some() {
            true => OwnPlace::Full(address),
            false => OwnPlace::Lost,
        }
    }

    /// Queues for a slot at one backend only. Returns `None` if the wait times out or the backend
    /// becomes unusable.
    async fn wait_for(&mut self, own: SocketAddr) -> Result<Option<Lease>, WaitingDialError> {
        let allowed = self.only;
        let only = |name: &Endpoint, address: SocketAddr| {
            address == own && allowed.is_none_or(|only| only(name, address))
        };
        let waiting = Waiting { client: self.waiting.client, entry: self.waiting.entry.take() };
        let mut alone = Selection {
            pool: self.pool,
            waiting,
            kept: None,
            pick: self.pick,
            only: Some(&only),
            subset: None,
            failed: mem::take(&mut self.failed),
            tried: self.tried,
            waits: self.waits,
            queued_ms: self.queued_ms,
            repeatable: self.repeatable,
        };
        let since = time::now();
        let next = tokio::select! {
            biased;
            next = alone.next_by_policy() => next,
            () = self.pool.loses(own) => {
                let waited = time::now().saturating_duration_since(since).as_millis() as u32;
                alone.queued_ms = alone.queued_ms.saturating_add(waited);
                Err(DialError::NoBackend.into())
            }
        };
        let Selection { failed, queued_ms, .. } = alone;
        (self.failed, self.queued_ms) = (failed, queued_ms);
        match next {
            Ok(lease) => Ok(Some(lease)),
            Err(WaitingDialError::Failed(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
