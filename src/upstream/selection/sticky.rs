//! The backend that a client keeps comes first, as long as it may be used:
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

/// What became of a client's own backend.
enum OwnPlace {
    Free(Lease),
    /// It may be waited for.
    Full(SocketAddr),
    Lost,
}

impl Pool {
    /// Whether `kept` is one of its backends, in whatever state.
    pub(crate) fn has(&self, kept: &KeptBackend) -> bool {
        self.view().load().find(kept).is_some()
    }

    /// Resolves when the backend at `own` is not used any more.
    async fn loses(&self, own: SocketAddr) {
        loop {
            // Subscribed before the set is read, so that no change is missed.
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
    /// A place at the client's own backend, which is looked for once; `None`: it has none, or cannot
    /// keep it.
    pub(super) async fn next_kept(&mut self) -> Result<Option<Lease>, WaitingDialError> {
        let Some(kept) = self.kept.take() else { return Ok(None) };
        match self.own_place(kept) {
            OwnPlace::Free(lease) => Ok(Some(lease)),
            // Boxed: waiting is rare, and takes no room in other dials.
            OwnPlace::Full(own) => Box::pin(self.wait_for(own)).await,
            OwnPlace::Lost => Ok(None),
        }
    }

    /// A place at the client's own backend `kept`, when there is one at once.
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
        // The others are used when there is nothing better, as the order has it.
        let healthy = !backup && condition != Condition::Out;
        let used = healthy || self.with_order(|order, _, _| order.begins_with(address));
        if !allowed || !used || self.failed.contains(&address) {
            return OwnPlace::Lost;
        }
        let queued = pool.plan().queue.size > 0;
        // Places that come free belong to those who wait.
        let others_wait = self.waiting.entry.is_some() || (queued && pool.queue().waiting() > 0);
        if !others_wait && let Some(lease) = backend.take_place() {
            // Else each of their requests would have a connection of its own.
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

    /// Waits for a place at `own`, as if there were no other backend. `None`: it took too long.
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
