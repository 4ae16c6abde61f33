//! The bounded queue of `action: delay`, where connections over the limit wait for a token. A slot
//! that is dropped without a token counts as a rejection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use super::cluster::owner_client::{OwnerReply, OwnerRequest};
use super::subject::LimitSubject;
use super::{Decision, Limiter};

/// The occupancy of one limiter's queue.
#[derive(Debug)]
pub(crate) struct Queue {
    capacity: u32,
    waiting: AtomicU32,
}

/// A slot in the queue, released on drop.
#[derive(Debug)]
pub struct QueuePlace {
    limiter: Arc<Limiter>,
    admitted: bool,
}

impl Queue {
    pub(crate) fn new(capacity: u32) -> Self {
        Queue { capacity, waiting: AtomicU32::new(0) }
    }

    pub(super) fn try_enter(&self) -> bool {
        let increment = |waiting| (waiting < self.capacity).then_some(waiting + 1);
        self.waiting.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }

    fn leave(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl QueuePlace {
    pub(crate) fn new(limiter: Arc<Limiter>) -> Self {
        QueuePlace { limiter, admitted: false }
    }

    /// Retries after the `retry_after` of the last rejection. The result may be another rejection
    /// if a different connection took the token first.
    pub fn admit<'a>(&mut self, client: impl Into<LimitSubject<'a>>, now: Instant) -> Decision {
        let decision = self.limiter.decide(client.into(), now);
        self.admitted |= decision == Decision::Admit;
        decision
    }

    /// Completes a queued connection's `Decision::Ask` with the reply from the key's owner node.
    pub fn answered(&mut self, request: OwnerRequest, reply: OwnerReply, now: Instant) -> Decision {
        let decision = self.limiter.apply_reply((request, 1), reply, now);
        self.admitted |= decision == Decision::Admit;
        decision
    }

    /// Releases the slot without counting a rejection, because the client was admitted another way
    /// or now waits for another limit.
    pub fn leave(mut self) {
        self.admitted = true;
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let limiter = &self.limiter;
        limiter.queue().leave();
        if !self.admitted {
            limiter.count_rejection();
        }
    }
}
