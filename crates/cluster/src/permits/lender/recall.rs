//! Recalls, with which an owner makes a holder return unused permits and report its current state.
//!
//! The holder repeats the recall's number, which proves that its report is newer than the recall.
//! A report that was already in flight could still count a permit that has just been released.

use std::time::{Duration, Instant};

use crate::permits::{RECALL_NUMBERS, RECALL_TIMEOUT};

/// Interval between retransmissions of a recall.
pub(in crate::permits) const RECALL_RETRY_INTERVAL: Duration = Duration::from_millis(6);
/// The same, once the recall has timed out.
const SILENT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of reports that a lender has received. It orders events that have the same time.
pub(super) type Tick = u64;

/// The recalls to one holder of a key.
#[derive(Debug, Default)]
pub(super) struct Recall {
    /// The number in the holder's last report.
    reported_number: u8,
    pending: Option<PendingRecall>,
    sent_at: Option<Instant>,
    /// The holder wrote its last report after this tick.
    pub(super) confirmed: Tick,
}

#[derive(Debug)]
struct PendingRecall {
    number: u8,
    tick: Tick,
    started_at: Instant,
}

impl Recall {
    /// Starts or repeats a recall, and returns its number if it must be sent now. Only an urgent
    /// recall may follow the previous one without a pause.
    pub(super) fn send(&mut self, now: Instant, tick: Tick, is_urgent: bool) -> Option<u8> {
        let pause = match self.pending {
            None if is_urgent => Duration::ZERO,
            _ if self.has_timed_out(now) => SILENT_RETRY_INTERVAL,
            _ => RECALL_RETRY_INTERVAL,
        };
        if self.sent_at.is_some_and(|at| now < at + pause) {
            return None;
        }
        self.sent_at = Some(now);
        let number = (self.reported_number + 1) % RECALL_NUMBERS;
        Some(self.pending.get_or_insert(PendingRecall { number, tick, started_at: now }).number)
    }

    /// Records a report. A holder without a claim sends no number, and its report ends any recall.
    pub(super) fn receive_report(&mut self, now: Instant, number: Option<u8>) {
        self.reported_number = number.unwrap_or(0);
        let Some(pending) = &self.pending else { return };
        if number.is_none_or(|number| number == pending.number) {
            self.confirmed = pending.tick;
            self.pending = None;
        } else if self.has_timed_out(now) {
            // The holder is running, so the next recall is worth waiting for.
            self.pending = None;
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether the holder has ignored a recall for so long that others no longer wait for it.
    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        self.pending.as_ref().is_some_and(|pending| now >= pending.started_at + RECALL_TIMEOUT)
    }
}
