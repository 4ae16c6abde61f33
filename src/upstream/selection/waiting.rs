//! The wait for a full backend, and its ends.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use super::Selection;
use crate::base::time;
use crate::net::ClientWatch;
use crate::upstream::backend::Lease;
use crate::upstream::error::DialError;
use crate::upstream::plan::QueuePlan;
use crate::upstream::queue::{PlaceRequest, QueueEntry, QueueFull, QueueReply};
use crate::upstream::selection_order::PlaceResult;
use crate::upstream::subset::Subset;

/// An adaptive limit also rises when nothing is answered for so long: what is under way may all be long
/// polls, which give no place back. Somebody has to ask.
const SILENCE: Duration = Duration::from_secs(1);

/// How a dial waits for a full backend.
#[derive(Debug, Default)]
pub(crate) struct Waiting<'a> {
    /// The client, watched meanwhile; it goes over to the pool that replaces this one.
    pub(crate) client: Option<ClientWatch<'a>>,
    /// Its entry in the queue, when it comes from a pool that was replaced.
    pub(crate) entry: Option<Box<QueueEntry>>,
}

/// Why a dial for a client that is watched gave no connection.
#[derive(Debug)]
pub(crate) enum WaitingDialError {
    /// The dial has failed, as one without a watched client may.
    Failed(DialError),
    /// The client has gone.
    ClientGone,
    /// Another pool has replaced this one: that one is to be dialled, with this entry in the queue.
    PoolReplaced(Box<QueueEntry>),
}

impl WaitingDialError {
    /// The `last` attempt's error instead, which says more than that no backend is left.
    pub(crate) fn or_last(self, last: Option<DialError>) -> Self {
        match (self, last) {
            (WaitingDialError::Failed(_), Some(last)) => WaitingDialError::Failed(last),
            (error, _) => error,
        }
    }
}

impl From<DialError> for WaitingDialError {
    fn from(error: DialError) -> Self {
        WaitingDialError::Failed(error)
    }
}

impl From<WaitingDialError> for DialError {
    /// For a dial without a watched client, which can only fail.
    fn from(error: WaitingDialError) -> Self {
        match error {
            WaitingDialError::Failed(error) => error,
            WaitingDialError::ClientGone | WaitingDialError::PoolReplaced(_) => {
                DialError::NoBackend
            }
        }
    }
}

impl Selection<'_> {
    /// All are full, as far as this node knows, and nobody waits yet.
    pub(super) async fn next_of_full(&mut self) -> Result<Lease, WaitingDialError> {
        if let Some(lease) = self.request_place().await? {
            return Ok(lease);
        }
        if self.pool.plan().queue.size == 0 || !self.waits {
            return Err(DialError::Full.into());
        }
        // Boxed: waiting is rare, and takes no room in other dials.
        Box::pin(self.wait()).await
    }

    /// Others wait, or this one does already.
    pub(super) async fn next_of_queue(&mut self) -> Result<Lease, WaitingDialError> {
        if (self.waiting.entry.is_some() || self.only.is_some() || self.tried > 0)
            && self.with_order(|order, _, failed| order.is_exhausted(failed))
        {
            // The others wait for backends that this one may not use; it has nothing to wait for.
            return Err(DialError::NoBackend.into());
        }
        if !self.waits {
            return Err(DialError::Full.into());
        }
        Box::pin(self.wait()).await
    }

    /// Waits for a place at a backend that may be used; which ones may is found anew whenever the
    /// backend set changes.
    async fn wait(&mut self) -> Result<Lease, WaitingDialError> {
        let pool = self.pool;
        // Subscribed before the set is read, so that no change is missed.
        let mut changed = pin!(pool.queue().changed());
        let subset = self.current_subset();
        let mut entry = match self.enqueue(subset) {
            Ok(entry) => entry,
            Err(full) => return Ok(self.bypass(full)?),
        };
        let mut late = pin!(sleep_until(entry.until.into()));
        let mut aborted = pin!(aborted(self.waiting.client));
        let reply = loop {
            tokio::select! {
                // A client that has gone gets no place, though one came free in the same moment.
                biased;
                () = &mut aborted => return Err(WaitingDialError::ClientGone),
                reply = entry.reply() => break reply,
                () = &mut late => break None,
                () = &mut changed, if self.only.is_some() => {
                    changed.set(pool.queue().changed());
                    if let Some(subset) = self.current_subset() {
                        entry.set_subset(subset);
                    }
                }
                () = pool.request_for_queue(self.pick, &self.failed, self.subset.as_ref()),
                    if pool.plan().shared_caps.is_some() => {}
                () = sleep(SILENCE), if pool.plan().adaptive => pool.queue().serve(),
            }
        };
        let waited = time::now().saturating_duration_since(entry.since).as_millis() as u32;
        self.queued_ms = self.queued_ms.saturating_add(waited);
        match reply {
            Some(QueueReply::Lease(lease)) => Ok(lease),
            Some(QueueReply::PoolReplaced) => Err(WaitingDialError::PoolReplaced(Box::new(entry))),
            None => Err(DialError::QueueTimeout.into()),
        }
    }

    fn enqueue(&mut self, subset: Option<Subset>) -> Result<QueueEntry, QueueFull> {
        let pool = self.pool;
        let request = PlaceRequest {
            generation: pool.generation(),
            view: pool.view().clone(),
            pick: self.pick,
            failed: self.failed.as_slice().into(),
            subset,
            outlives_pool: self.waiting.client.is_some(),
        };
        if let Some(mut entry) = self.waiting.entry.take() {
            entry.renew(request);
            return Ok(*entry);
        }
        let QueuePlan { size, timeout } = pool.plan().queue;
        let now = time::now();
        let until = now.checked_add(timeout.saturating_sub(self.queued())).unwrap_or(now);
        pool.queue().enqueue(size, now..until, request)
    }

    /// A place in spite of a full queue: where the connections in it wait for other backends, there
    /// may be one that none of them can use.
    fn bypass(&mut self, full: QueueFull) -> Result<Lease, DialError> {
        if full.mixed {
            self.pool.queue().serve();
            if let PlaceResult::Place(lease) = self.take_place() {
                return Ok(lease);
            }
        }
        Err(DialError::QueueFull)
    }
}

/// Resolves when the client has gone, if one is watched.
pub(super) async fn aborted(client: Option<ClientWatch<'_>>) {
    match client {
        Some(client) => client.gone().await,
        None => pending().await,
    }
}
