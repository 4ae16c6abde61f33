//! The tokens of a claim that workers have spent from the lease of a slow limit.
//!
//! All owners normally get these tokens together. If a response waits for the key's level, the
//! grantor gets them immediately, and the backup's **copy** is deferred until the usual time.

use std::time::Instant;

use tidegate_base::common::Actor;

use super::Claim;
use super::replica::{InFlight, Replica, RowId};
use crate::limits::message_queue::Urgency;

#[derive(Debug, Default)]
pub(super) struct SpentLease {
    /// The claim's admissions up to its last token from the lease.
    admitted: u64,
    /// When the tokens that are not yet in a row must be reported.
    report_at: Option<Instant>,
    /// The responses up to this row are older than the workers' knowledge of the lease.
    last_applied_row: RowId,
    /// A response waits for the key's level, and no row has requested it yet.
    pub(super) is_awaited: bool,
    /// When the deferred copy is due.
    copy_at: Option<Instant>,
    /// The tokens in the deferred copy.
    pub(super) deferred: u64,
}

impl Claim {
    /// When the next report of the lease is due.
    pub(in crate::limits) fn report_at(&self) -> Option<Instant> {
        self.lease.report_at
    }

    /// The nodes whose copy is deferred.
    pub(in crate::limits) fn deferred_nodes(&self) -> impl Iterator<Item = Actor> {
        let is_deferred = |replica: &&Replica| {
            self.lease.copy_at.is_some() && replica.sent_admissions() < self.admitted
        };
        self.replicas.iter().filter(is_deferred).map(|replica| replica.node)
    }

    /// Makes the deferred copy for `node` due. Returns whether there is one.
    pub(in crate::limits) fn hasten_copy(&mut self, node: Actor) -> bool {
        let is_deferred = self.deferred_nodes().any(|deferred| deferred == node);
        if is_deferred && let Some(replica) = self.replica_mut(node) {
            replica.is_outdated = true;
        }
        is_deferred
    }

    /// Whether `node` may lack tokens from the lease. A node that gets no rows relies on the owners.
    pub(in crate::limits) fn owes_leased_tokens(&self, node: Option<Actor>) -> bool {
        let replica = self.replicas.iter().find(|replica| Some(replica.node) == node);
        replica.map_or(self.replicated, |replica| replica.admitted) < self.lease.admitted
    }

    /// Makes the next rows report the lease without a delay. Returns whether such rows are needed.
    pub(in crate::limits) fn hasten_report(&mut self) -> bool {
        let is_needed = self.lease.report_at.is_some() || self.lease.copy_at.is_some();
        if is_needed {
            self.end_deferral();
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

    /// Like [`Claim::record_leased`], for `cost` tokens whose response waits for the key's level.
    pub(super) fn record_awaited(&mut self, copy_at: Instant, cost: u32) {
        self.lease.admitted = self.admitted;
        self.lease.is_awaited = true;
        self.lease.deferred += u64::from(cost);
        self.lease.copy_at = Some(self.lease.copy_at.map_or(copy_at, |at| at.min(copy_at)));
    }

    /// When the deferred copy is due.
    pub(super) fn copy_at(&self) -> Option<Instant> {
        self.lease.copy_at
    }

    /// Makes each owner that lacks tokens from the lease get a row, unless its copy can still wait.
    pub(super) fn include_leased_tokens(&mut self, now: Instant, is_owner_missing: bool) {
        if self.lease.report_at.take().is_some() {
            self.mark_outdated();
        } else if self.lease.copy_at.is_some_and(|at| at <= now || is_owner_missing) {
            self.end_deferral();
        }
    }

    /// Makes the deferred copy due for every node that lacks it.
    pub(super) fn end_deferral(&mut self) {
        if self.lease.copy_at.take().is_some() {
            self.lease.deferred = 0;
            for replica in &mut self.replicas {
                replica.is_outdated |= replica.sent_admissions() < self.admitted;
            }
        }
    }
}
