//! Waiting in the backend queue.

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

/// How often waiters recheck an adaptive limit. The limit also rises when no responses arrive,
/// because all requests in flight may be long polls, but it does so only when it is queried.
const SILENCE: Duration = Duration::from_secs(1);

/// The queuing state of a dial.
#[derive(Debug, Default)]
pub(crate) struct Waiting<'a> {
    /// The client, which is watched for a disconnect. If set, the dial moves to a replacement pool.
    pub(crate) client: Option<ClientWatch<'a>>,
    /// Its existing queue entry, if it comes from a replaced pool.
    pub(crate) entry: Option<Box<QueueEntry>>,
}

/// Why a dial for a watched client produced no connection.
#[derive(Debug)]
pub(crate) enum WaitingDialError {
    /// An ordinary dial failure.
    Failed(DialError),
    /// The client disconnected.
    ClientGone,
    /// The pool was replaced. Dial the new pool with this queue entry.
    PoolReplaced(Box<QueueEntry>),
}

impl WaitingDialError {
    /// Prefers the `last` attempt's error, which is more informative than "no backend".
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
    /// For dials without a watched client, where only `Failed` occurs.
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
    /// Continues when all backends are full on this node and the queue is empty.
    pub(super) async fn next_of_full(&mut self) -> Result<Lease, WaitingDialError> {
        if let Some(lease) = self.request_place().await? {
            return Ok(lease);
        }
        if self.pool.plan().queue.size == 0 || !self.waits {
            return Err(DialError::Full.into());
        }
        // Boxed, so that rare queuing does not enlarge every dial future.
        Box::pin(self.wait()).await
    }

    /// Continues when this or another connection is already queued.
    pub(super) async fn next_of_queue(&mut self) -> Result<Lease, WaitingDialError> {
        if (self.waiting.entry.is_some() || self.only.is_some() || self.tried > 0)
            && self.with_order(|order, _, failed| order.is_exhausted(failed))
        {
            // The queue is waiting for backends that this connection cannot use.
            return Err(DialError::NoBackend.into());
        }
        if !self.waits {
            return Err(DialError::Full.into());
        }
        Box::pin(self.wait()).await
    }

    /// Waits for a slot at an allowed backend. The allowed subset is recomputed whenever the
    /// backend set changes.
    async fn wait(&mut self) -> Result<Lease, WaitingDialError> {
        let pool = self.pool;
        // Subscribe before reading the set, so that no change is missed.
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
                // A disconnect takes priority over a slot that is granted at the same moment.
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

    /// Takes a slot although the queue is full. This succeeds if the waiters are restricted to
    /// other backends.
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

/// Resolves when the watched client disconnects, or never if there is none.
pub(super) async fn aborted(client: Option<ClientWatch<'_>>) {
    match client {
        Some(client) => client.gone().await,
        None => pending().await,
    }
}
