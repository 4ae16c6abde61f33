//! The holder's role: obtains tokens for this node's workers, and reports their usage to the owners.

mod claims;
mod leases;
mod open_claims;
pub(super) mod reports;

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::UsageReport;
use tidegate_limits::cluster_api::LimitCatalog;

use self::leases::HeldLeases;
use self::open_claims::Claims;
use crate::limits::release_spare_capacity;
use crate::wire::usage::{ClaimRow, LimitInfo};

#[derive(Debug)]
pub(super) struct Holder {
    claims: Claims,
    leases: HeldLeases,
    /// The last poll could not report all usage.
    has_backlog: bool,
    drained: Vec<UsageReport>,
}

impl Holder {
    pub(super) fn new(hash_seed: u64) -> Self {
        Holder {
            claims: Claims::new(hash_seed),
            leases: HeldLeases::default(),
            has_backlog: false,
            drained: Vec::new(),
        }
    }

    /// Whether all requests are decided, and the owners have all usage.
    pub(super) fn has_reported_all(&self) -> bool {
        !self.has_backlog && self.claims.are_reported()
    }

    /// Whether a claim has changed, or a worker's reply is ready.
    pub(super) fn has_work(&self) -> bool {
        self.claims.has_work()
    }

    /// When the next claim or the next collection of outcomes is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.claims.next_deadline().into_iter().chain(self.collect_at()).min()
    }

    /// Releases the memory that is no longer needed.
    pub(super) fn end_interval(&mut self) {
        release_spare_capacity(&mut self.claims.open);
        self.claims.prune_deferred_copies();
    }

    /// Moves the claims of limits whose ID has changed.
    pub(super) fn follow_reload(&mut self, catalog: &LimitCatalog) {
        self.claims.rename_limits(&catalog.aliases);
    }

    /// Postpones all timeouts, after this node has stalled.
    pub(super) fn resume(&mut self, stall: Duration) {
        self.claims.postpone(stall);
    }

    /// See [`Claims::shift_levels`].
    pub(super) fn shift_levels(&mut self, offset: impl Fn(LimitId) -> f32) {
        self.claims.shift_levels(offset);
    }

    /// See [`Claims::record_failure`].
    pub(super) fn record_failure(
        &mut self,
        request: (Actor, u32),
        limit: &LimitInfo,
        rows: &[ClaimRow],
    ) {
        self.claims.record_failure(request, limit, rows);
    }
}
