//! The state that all exact limits of a node share with the cluster thread.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Instant;

use parking_lot::Mutex;

use super::lease_gate::LeaseGate;
use crate::cluster_api::{TokenOutcome, TokenUse};
use crate::wakeup::CoalescedWakeup;

/// Maximum number of queued outcomes. The queue fills only if the cluster thread is stuck.
const MAX_OUTCOMES: usize = 1 << 16;
/// The cluster thread is woken at this queue length, even if no report is due.
const WAKEUP_LENGTH: usize = 1 << 12;

#[derive(Debug, Default)]
pub(in crate::limiter) struct ExactChannel {
    queue: Mutex<OutcomeQueue>,
    pub(in crate::limiter) gate: LeaseGate,
    /// Woken when an outcome is queued.
    pub(in crate::limiter) outcome_waker: OnceLock<Waker>,
    /// Notified when the limits change, and in place of a missing `outcome_waker`.
    pub(in crate::limiter) wakeup: CoalescedWakeup,
    has_peers: AtomicBool,
}

#[derive(Debug, Default)]
struct OutcomeQueue {
    outcomes: Vec<TokenOutcome>,
    /// When the first of the queued tokens from a lease must be reported.
    report_at: Option<Instant>,
    /// When the cluster thread takes the outcomes. `None` while it is running or being woken.
    take_at: Option<Instant>,
}

impl OutcomeQueue {
    /// Queues an outcome, and returns whether the cluster thread must be woken.
    fn push(&mut self, outcome: TokenOutcome) -> bool {
        self.outcomes.push(outcome);
        let TokenUse::Leased { report_at, is_awaited: false } = outcome.token else { return true };
        self.report_at = Some(self.report_at.map_or(report_at, |at| at.min(report_at)));
        self.take_at.take_if(|take_at| report_at < *take_at).is_some()
            || self.outcomes.len() == WAKEUP_LENGTH
    }
}

impl ExactChannel {
    /// Queues an outcome. Returns `false` if the queue is full.
    pub(in crate::limiter) fn push(&self, outcome: TokenOutcome) -> bool {
        let must_wake = {
            let mut queue = self.queue.lock();
            // A hold whose end is lost would be renewed forever. The requests in flight bound the
            // number of holds that have started.
            let factor = if outcome.token == TokenUse::HoldEnded { 16 } else { 1 };
            if queue.outcomes.len() >= factor * MAX_OUTCOMES {
                return false;
            }
            queue.push(outcome)
        };
        if must_wake {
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
        let mut queue = self.queue.lock();
        out.append(&mut queue.outcomes);
        (queue.report_at, queue.take_at) = (None, None);
    }

    /// See [`UsageSource::defer_outcomes`](crate::UsageSource::defer_outcomes).
    pub(in crate::limiter) fn defer(&self, until: Instant) -> Instant {
        let mut queue = self.queue.lock();
        let take_at = queue.report_at.map_or(until, |at| at.min(until));
        *queue.take_at.insert(take_at)
    }

    /// Whether any peer is running, including one that is leaving.
    pub(in crate::limiter) fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    pub(in crate::limiter) fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Ordering::Relaxed);
    }
}
