//! The state that all exact limits of a node share with the cluster thread.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use parking_lot::Mutex;

use crate::cluster_api::{TokenOutcome, TokenUse};
use crate::wakeup::CoalescedWakeup;

/// Maximum number of queued outcomes. The queue fills only if the cluster thread is stuck.
const MAX_OUTCOMES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(in crate::limiter) struct ExactChannel {
    outcomes: Mutex<Vec<TokenOutcome>>,
    /// Woken when an outcome is queued.
    pub(in crate::limiter) outcome_waker: OnceLock<Waker>,
    /// Notified when the limits change, and in place of a missing `outcome_waker`.
    pub(in crate::limiter) wakeup: CoalescedWakeup,
    has_peers: AtomicBool,
}

impl ExactChannel {
    /// Queues an outcome. Returns `false` if the queue is full.
    pub(in crate::limiter) fn push(&self, outcome: TokenOutcome) -> bool {
        {
            let mut outcomes = self.outcomes.lock();
            // A hold whose end is lost would be renewed forever. The requests in flight bound the
            // number of holds that have started.
            let factor = if outcome.token == TokenUse::HoldEnded { 16 } else { 1 };
            if outcomes.len() >= factor * MAX_OUTCOMES {
                return false;
            }
            outcomes.push(outcome);
        }
        // The cluster thread polls while a key has a batch.
        if outcome.token != TokenUse::TakenFromBatch {
            match self.outcome_waker.get() {
                Some(waker) => waker.wake_by_ref(),
                None => self.wakeup.notify(),
            }
        }
        true
    }

    /// Moves the queued outcomes to `out`, oldest first.
    pub(in crate::limiter) fn take(&self, out: &mut Vec<TokenOutcome>) {
        self.wakeup.rearm();
        out.append(&mut self.outcomes.lock());
    }

    /// Whether any peer is running, including one that is leaving.
    pub(in crate::limiter) fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    pub(in crate::limiter) fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Ordering::Relaxed);
    }
}
