//! An owner's record of one holder of a key.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::Rank;

use super::recall::{Recall, Tick};
use crate::permits::{Grant, HolderReport, QUEUE_REFRESH_INTERVAL};

/// Time after which a request expires unless it is reported again.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
/// Time after which a queue's need expires unless it is reported again.
const QUEUE_TIMEOUT: Duration = QUEUE_REFRESH_INTERVAL.saturating_mul(4);
/// How long an eager holder is trusted to return permits without a recall.
const EAGER_TRUST_PERIOD: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub(super) struct HolderRow {
    pub(super) holder: Actor,
    /// The holder's newest report.
    pub(super) report: HolderReport,
    pub(super) reported_at: Instant,
    /// Cumulative permits granted in the report's epoch.
    granted: u32,
    pub(super) request: Option<OpenRequest>,
    pub(super) recall: Recall,
    /// At some moment after this tick, the holder had no permit to spare.
    pub(super) busy_after: Tick,
    /// When the holder was last notified that the key is contended.
    pub(super) contention_notified_at: Option<Instant>,
    /// The rival in the last grant.
    pub(super) known_rival: Option<Rank>,
}

/// The holder's oldest report whose requests have received neither permits nor a `full` reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenRequest {
    pub(super) seq: u64,
    pub(super) tick: Tick,
    received_at: Instant,
}

impl HolderRow {
    pub(super) fn new(holder: Actor, now: Instant) -> Self {
        HolderRow {
            holder,
            report: HolderReport::default(),
            reported_at: now,
            granted: 0,
            request: None,
            recall: Recall::default(),
            busy_after: 0,
            contention_notified_at: None,
            known_rival: None,
        }
    }

    /// Applies a report that is newer than the last one.
    pub(super) fn apply(&mut self, now: Instant, tick: Tick, report: &HolderReport) {
        self.expire_needs(now);
        if report.epoch > self.report.epoch {
            self.granted = report.taken;
            self.request = None;
        }
        // A holder cannot take more than was granted, so this node must have lost its record.
        if (report.taken.wrapping_sub(self.granted) as i32) > 0 {
            self.granted = report.taken;
        }
        self.report = *report;
        self.reported_at = now;
        self.recall.receive_report(now, report.recall_number);
        // A holder that needs more permits than it has is about to use its free ones.
        if self.in_flight() == 0 && (report.used >= report.held || report.needed > report.held) {
            self.busy_after = self.recall.confirmed;
        }
        if self.shortfall() > 0 && report.queue.is_none_or(|queue| queue.has_requests) {
            self.request.get_or_insert(OpenRequest { seq: report.seq, tick, received_at: now });
        } else {
            self.request = None;
        }
    }

    /// Forgets the needs that the holder has stopped reporting.
    pub(super) fn expire_needs(&mut self, now: Instant) {
        if now > self.reported_at + REQUEST_TIMEOUT {
            self.request = None;
        }
        if now > self.reported_at + QUEUE_TIMEOUT {
            self.report.queue = None;
        }
    }

    /// Returns the permits that the holder has, plus those in flight to it.
    pub(super) fn lent(&self) -> u32 {
        self.report.held.saturating_add(self.in_flight())
    }

    pub(super) fn in_flight(&self) -> u32 {
        self.granted.wrapping_sub(self.report.taken)
    }

    /// Returns the number of additional permits that the holder needs.
    pub(super) fn shortfall(&self) -> u32 {
        self.report.needed.saturating_sub(self.lent())
    }

    /// Returns the rank of the holder's queue, if it lacks permits and the holder is responsive.
    pub(super) fn queue_rank(&self, now: Instant) -> Option<Rank> {
        if self.shortfall() == 0 || self.recall.has_timed_out(now) {
            return None;
        }
        Some(self.report.queue?.best.to_rank(self.reported_at))
    }

    /// Returns the holder's position among the holders that wait for permits.
    pub(super) fn rank(&self, now: Instant) -> Option<Rank> {
        match self.report.queue {
            Some(_) => self.queue_rank(now),
            None => self.request.map(|request| Rank::fifo(request.received_at)),
        }
    }

    /// Whether the holder returns released permits without a recall.
    pub(super) fn returns_eagerly(&self, now: Instant) -> bool {
        self.report.eager
            && self.contention_notified_at.is_some_and(|at| now < at + EAGER_TRUST_PERIOD)
    }

    pub(super) fn add_granted(&mut self, permits: u32) {
        self.granted = self.granted.wrapping_add(permits);
        if self.shortfall() == 0 {
            self.request = None;
        }
    }

    /// Builds the reply to the holder's last report, with the cumulative permits granted to it.
    pub(super) fn acknowledgement(&self) -> Grant {
        let HolderReport { epoch, seq, .. } = self.report;
        Grant { epoch, seq, granted: self.granted, ..Grant::default() }
    }
}
