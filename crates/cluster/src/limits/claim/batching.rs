//! Connects a claim's batch to the workers and to the owner's responses.

use std::time::{Duration, Instant};

use tidegate_limits::OwnerView;

use super::batch::{Batch, BatchTerms};
use super::replica::InFlight;
use super::{Claim, Targets};
use crate::limits::busy_keys::Demand;
use crate::limits::message_queue::Urgency;

/// How long the response headers of a node without a batch omit the batches of other nodes.
const VIEW_TTL: Duration = Duration::from_secs(1);

impl Claim {
    pub(in crate::limits) fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    pub(in crate::limits) fn batch_report_at(&self) -> Option<Instant> {
        self.batch.as_ref()?.report_at
    }

    /// Whether it is harmless to notice the spending of the batch only after `delay`.
    pub(in crate::limits) fn batch_can_wait(&self, now: Instant, delay: Duration) -> bool {
        self.batch.as_ref().is_none_or(|batch| batch.can_wait(now, delay))
    }

    /// Makes the next row request a batch. The claim must have a `handle`.
    pub(in crate::limits) fn start_batch(
        &mut self,
        now: Instant,
        origin: Instant,
        demand: Demand,
        max_size: u16,
    ) {
        self.batch = Some(Box::new(Batch::new(now, origin, demand, max_size)));
    }

    /// Returns the batch, if there is one, when the claim is processed at or after `at`.
    pub(in crate::limits) fn return_batch_by(&mut self, at: Instant) {
        if let Some(batch) = &mut self.batch {
            batch.return_by(at);
        }
    }

    /// Keeps the workers from spending any more of the batch, and returns it by `return_at`.
    pub(in crate::limits) fn stop_batch(&mut self, now: Instant, return_at: Instant) {
        self.handle.iter().for_each(|handle| handle.extend(0, now));
        self.return_batch_by(return_at);
    }

    /// Extends the batch, after the grantor has accepted it in its response to `sent`.
    pub(in crate::limits) fn extend_batch(
        &mut self,
        sent: &InFlight,
        granted: u16,
        terms: BatchTerms,
    ) {
        let (Some(batch), Some(handle)) = (&mut self.batch, &self.handle) else { return };
        if batch.is_ending() {
            return;
        }
        handle.extend(batch.record_grant(sent.id, granted, terms).into(), terms.expires_at);
        if granted < sent.row.holdings.batch_wanted {
            // The backup has reserved all of the requested tokens.
            self.mark_outdated();
        }
    }

    /// Passes the grantor's `view` in its response to `sent` to the workers. A response has none if
    /// no node has a batch.
    pub(in crate::limits) fn apply_view(
        &mut self,
        now: Instant,
        sent: &InFlight,
        view: Option<OwnerView>,
    ) {
        if sent.id < self.last_viewed_row {
            return;
        }
        self.last_viewed_row = sent.id;
        self.view_expires_at = None;
        match (&self.handle, view) {
            (Some(handle), Some(view)) => {
                handle.apply_view(now, view);
                self.view_expires_at = handle.advertises_quota().then_some(now + VIEW_TTL);
            }
            _ if self.batch.is_none() => self.handle = None,
            _ => {}
        }
    }

    /// Withdraws the batch if it has ended, and marks the owners as outdated if a report is due.
    pub(super) fn advance_batch(&mut self, now: Instant, targets: &Targets) {
        let (Some(batch), Some(handle)) = (&mut self.batch, &self.handle) else { return };
        if !targets.allow_batch() {
            batch.return_by(now);
        }
        let mut is_due = batch.take_report(now, false);
        if batch.must_be_withdrawn(now) {
            batch.record_withdrawal(handle.withdraw());
            is_due = true;
        }
        if batch.is_finished(now) {
            self.batch = None;
            is_due = true;
        }
        if is_due {
            // These deadlines are aligned, so a further delay would save no datagram.
            self.urgency = Urgency::Immediate;
            self.mark_outdated();
        }
    }
}
