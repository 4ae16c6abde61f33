//! The tokens of a claim that workers have spent from the lease of a slow limit.

use std::time::Instant;

use tidegate_base::common::Actor;

use super::Claim;
use super::replica::{InFlight, RowId};
use crate::limits::message_queue::Urgency;

#[derive(Debug, Default)]
pub(super) struct SpentLease {
    /// The claim's admissions up to its last token from the lease.
    admitted: u64,
    /// When the tokens that are not yet in a row must be reported.
    report_at: Option<Instant>,
    /// The responses up to this row are older than the workers' knowledge of the lease.
    last_applied_row: RowId,
}

impl Claim {
    /// When the next report of the lease is due.
    pub(in crate::limits) fn report_at(&self) -> Option<Instant> {
        self.lease.report_at
    }

    /// Whether `node` may lack tokens from the lease. A node that gets no rows relies on the owners.
    pub(in crate::limits) fn owes_leased_tokens(&self, node: Option<Actor>) -> bool {
        let replica = self.replicas.iter().find(|replica| Some(replica.node) == node);
        replica.map_or(self.replicated, |replica| replica.admitted) < self.lease.admitted
    }

    /// Makes the next rows report the lease without a delay. Returns whether such rows are needed.
    pub(in crate::limits) fn hasten_report(&mut self) -> bool {
        let is_needed = self.lease.report_at.is_some();
        if is_needed {
            self.urgency = Urgency::Immediate;
        }
        is_needed
    }

    /// Keeps the responses in flight from renewing a lease that has been recalled since.
    pub(in crate::limits) fn record_recall(&mut self) {
        self.lease.last_applied_row = self.last_row;
        if self.lease.admitted > 0 {
            // The workers still need an acknowledgment.
            self.mark_outdated();
            self.urgency = Urgency::Immediate;
        }
    }

    /// Whether the workers must learn of the response to `sent`, which may renew the lease.
    pub(in crate::limits) fn must_acknowledge(
        &mut self,
        sent: &InFlight,
        renews_lease: bool,
    ) -> bool {
        if !sent.to_grantor || sent.id <= self.lease.last_applied_row {
            return false;
        }
        self.lease.last_applied_row = sent.id;
        renews_lease || self.lease.admitted > 0
    }

    /// Schedules the report of the tokens that the last outcome has added.
    pub(super) fn record_leased(&mut self, report_at: Instant) {
        self.lease.admitted = self.admitted;
        self.lease.report_at = Some(self.lease.report_at.map_or(report_at, |at| at.min(report_at)));
    }

    /// Makes both owners get a row, if the lease has unreported tokens.
    pub(super) fn include_leased_tokens(&mut self) {
        if self.lease.report_at.take().is_some() {
            self.mark_outdated();
        }
    }
}
