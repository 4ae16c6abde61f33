//! Waiting in the backend queue.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_net::ClientWatch;
use tokio::time::{sleep, sleep_until};

use super::Selection;
use crate::upstream::backend::Lease;
use crate::upstream::error::DialError;
use crate::upstream::selection::order::SlotResult;
use crate::upstream::selection::subset::Subset;
use crate::upstream::waiting::queue::{QueueEntry, QueueFull, QueueReply, SlotRequest};
use crate::upstream::waiting::restart_wait::FailedRound;

/// How often waiters recheck the limits that rise without a released slot: an adaptive limit that is
/// filled with long polls, and the limit of low priority once other requests have stopped.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a connection that may not queue, but waits for the cluster to confirm that all backends
/// are full. Permit requests time out sooner.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The queuing state of a dial.
#[derive(Debug, Default)]
pub struct WaitContext<'a> {
    /// The client, which is watched for a disconnect. If set, the dial moves to a replacement pool.
    pub client: Option<ClientWatch<'a>>,
    /// The dial's existing queue entry, if it comes from a replaced pool.
    pub entry: Option<Box<QueueEntry>>,
}

/// Why a dial for a watched client produced no connection.
#[derive(Debug)]
pub enum WaitingDialError {
    /// An ordinary dial failure.
    Failed(DialError),
    /// No backend accepted a connection, but one may be restarting. See `Pool::start_waiting`.
    Unreachable(DialError, FailedRound),
    /// The client disconnected.
    ClientGone,
    /// The pool was replaced. Dial the new pool with this queue entry.
    PoolReplaced(Box<QueueEntry>),
}

impl From<DialError> for WaitingDialError {
    fn from(error: DialError) -> Self {
        WaitingDialError::Failed(error)
    }
}

impl From<WaitingDialError> for DialError {
    /// For dials without a watched client, where only the first two variants occur.
    fn from(error: WaitingDialError) -> Self {
        match error {
            WaitingDialError::Failed(error) | WaitingDialError::Unreachable(error, _) => error,
            WaitingDialError::ClientGone | WaitingDialError::PoolReplaced(_) => {
                DialError::NoBackend
            }
        }
    }
}

impl Selection<'_> {
    /// Waits in the queue if that is allowed, when all backends are full or a connection is queued.
    pub(super) async fn next_from_queue(&mut self) -> Result<Lease, WaitingDialError> {
        if (self.wait_context.entry.is_some() || self.filter.is_some() || self.tried_count > 0)
            && self.with_order(|order, _, excluded| order.is_exhausted(excluded))
        {
            // The queue is waiting for backends that this connection cannot use.
            return Err(DialError::NoBackend.into());
        }
        if self.queue_size() == 0 && self.wait_context.entry.is_none() {
            return Err(DialError::Full.into());
        }
        // Boxed, so that rare queuing does not enlarge every dial future.
        Box::pin(self.wait_in_queue(time::now())).await
    }

    /// Waits for a slot at an allowed backend. The allowed subset is recomputed whenever the
    /// backend set changes.
    pub(super) async fn wait_in_queue(
        &mut self,
        arrived_at: Instant,
    ) -> Result<Lease, WaitingDialError> {
        let pool = self.pool;
        // Subscribe before reading the set, so that no change is missed.
        let mut changed = pin!(pool.queue().changed());
        let subset = self.current_subset();
        let mut entry = match self.enqueue(arrived_at, subset) {
            Ok(entry) => entry,
            Err(full) => return Ok(self.bypass_full_queue(full)?),
        };
        let mut timed_out = pin!(sleep_until(entry.deadline.into()));
        let mut disconnected = pin!(wait_for_disconnect(self.wait_context.client));
        let needs_recheck = pool.plan().adaptive || pool.plan().has_fair_queue;
        let reply = loop {
            tokio::select! {
                // A disconnect takes priority over a slot that is granted at the same moment.
                biased;
                () = &mut disconnected => return Err(WaitingDialError::ClientGone),
                reply = entry.wait_for_reply() => break reply,
                () = &mut timed_out => break None,
                () = &mut changed, if self.filter.is_some() => {
                    changed.set(pool.queue().changed());
                    if let Some(subset) = self.current_subset() {
                        entry.set_subset(subset);
                    }
                }
                () = sleep(RECHECK_INTERVAL), if needs_recheck => pool.queue().recheck(),
            }
        };
        let waited_ms = time::now().saturating_duration_since(entry.enqueued_at).as_millis() as u32;
        self.queued_ms = self.queued_ms.saturating_add(waited_ms);
        match reply {
            Some(QueueReply::Lease(lease)) => Ok(lease),
            Some(QueueReply::PoolReplaced) => Err(WaitingDialError::PoolReplaced(Box::new(entry))),
            Some(QueueReply::Overflow) => Err(self.overflow_error().into()),
            None => Err(DialError::QueueTimeout.into()),
        }
    }

    /// Joins the queue for a slot at one of the backends in `subset`, or at any backend if it is
    /// `None`. A client that was queued before a reload keeps its position.
    fn enqueue(
        &mut self,
        arrived_at: Instant,
        subset: Option<Subset>,
    ) -> Result<QueueEntry, QueueFull> {
        let pool = self.pool;
        let is_fair = pool.plan().has_fair_queue;
        let ticket = if is_fair { self.ticket } else { None };
        if let Some(ticket) = ticket {
            // The queue counts the request again when it assigns a slot.
            ticket.release();
        }
        let request = SlotRequest {
            generation: pool.generation(),
            view: pool.view().clone(),
            seed: self.seed,
            excluded: self.excluded.as_slice().into(),
            subset,
            follows_reload: self.wait_context.client.is_some(),
            permits: pool.plan().shared_caps.map(|_| Arc::clone(pool.permits())),
            is_fair,
            ticket: ticket.cloned(),
            low_priority_limit: ticket.and_then(|ticket| pool.low_priority_limit(ticket)),
        };
        if let Some(mut entry) = self.wait_context.entry.take() {
            entry.move_to_new_pool(pool.queue(), request);
            return Ok(*entry);
        }
        let size = self.queue_size();
        let timeout = match size {
            0 => CONFIRMATION_TIMEOUT,
            _ => self.remaining_queue_time(),
        };
        let deadline = time::now().checked_add(timeout).unwrap_or(arrived_at);
        pool.queue().enqueue(size, arrived_at..deadline, request)
    }

    /// The size of the queue, or 0 if this connection may not queue.
    fn queue_size(&self) -> u32 {
        if self.may_queue { self.pool.plan().queue.size } else { 0 }
    }

    /// Takes a slot although the queue is full. This succeeds if the waiters are restricted to
    /// other backends.
    fn bypass_full_queue(&mut self, full: QueueFull) -> Result<Lease, DialError> {
        if full.has_subsets && !self.must_queue() {
            self.pool.queue().dispatch_slots();
            if let SlotResult::Acquired(lease) = self.try_acquire_slot() {
                return Ok(lease);
            }
        }
        Err(self.overflow_error())
    }

    /// The error for a connection that has found neither a slot nor room in the queue.
    fn overflow_error(&self) -> DialError {
        if self.queue_size() == 0 { DialError::Full } else { DialError::QueueFull }
    }
}

/// Resolves when the watched client disconnects, or never if there is none.
pub(super) async fn wait_for_disconnect(client: Option<ClientWatch<'_>>) {
    match client {
        Some(client) => client.wait_for_disconnect().await,
        None => pending().await,
    }
}
