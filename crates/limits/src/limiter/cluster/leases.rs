//! A node's side of a lease: how much of it is spent, and when it is renewed or shrinks.
//!
//! Spent tokens are reported like the admissions of an optimistic limit, and the owner's
//! acknowledgment renews the lease. The owner **announces** a key's level to all nodes when the
//! leases must shrink, and while the key is busy.

use std::time::Instant;

use tidegate_base::common::KeyHash;

use super::lease_sizes::LeaseSizes;
use crate::cluster_api::UsageReport;
use crate::limiter::Limiter;
use crate::limiter::meter::Meter;
use crate::limiter::table::{Entry, TableKey};
use crate::limiter::ticks::{Ticks, wrapping_millis, wrapping_tenths};

/// How long an announcement determines a lease, in tenths of a second.
pub(super) const ANNOUNCEMENT_TTL_TENTHS: u16 = 40;
/// An owner regards a reporter as active for this many milliseconds after its last report.
const ACTIVE_REPORTER_MS: u16 = 1000;
/// A partly refilled token is reported unless more than this part has refilled. Rounding down
/// favors the client.
const MAX_REFILLED_PART: f64 = 0.25;

/// The rules for the leases of one limit at one time.
#[derive(Clone, Copy)]
pub(in crate::limiter) struct Lease<'a> {
    pub(in crate::limiter) sizes: LeaseSizes,
    pub(in crate::limiter) meter: &'a Meter,
    pub(in crate::limiter) now: Ticks,
}

impl Lease<'_> {
    /// Whether this node may spend `cost` tokens without a query. An untracked key has no `entry`.
    #[inline]
    pub(in crate::limiter) fn covers(self, entry: Option<&Entry<'_>>, cost: u32) -> bool {
        let Some(entry) = entry else { return cost <= self.sizes.allowance(0) };
        let level = self.meter.level(entry.slot.used, self.now);
        let spent = self.local_usage(entry).min(entry.reports.unacked(entry.slot).into());
        let cost = f64::from(cost);
        level >= cost && spent + cost <= self.allowance(entry, level + spent)
    }

    /// The number of unreported tokens at which the lease is renewed.
    pub(super) fn renewal_threshold(self, entry: &Entry<'_>) -> f64 {
        let allowance = self.allowance(entry, self.meter.level(entry.slot.used, self.now));
        (allowance / 2.0).min(self.meter.burst() / 20.0).floor().max(1.0)
    }

    /// Whether the key's usage is too small for a report.
    pub(super) fn is_quiet(self, entry: &Entry<'_>) -> bool {
        let max_usage = (f64::from(self.sizes.lease(0)) / 5.0).max(1.0);
        !self.is_announced(entry) && self.local_usage(entry) <= max_usage
    }

    /// Shrinks the lease if an owner's `level` requires it. Only an announcement enlarges a lease.
    pub(super) fn shrink_to(self, entry: &mut Entry<'_>, level: f32) {
        let stage = self.sizes.stage_at(level.into());
        if stage > 0 && stage >= self.announced_stage(entry) {
            self.set_stage(entry, stage);
        }
    }

    /// Removes the tokens that have refilled from `report`, so that the owner does not debit them.
    pub(super) fn trim(self, entry: &Entry<'_>, report: UsageReport) -> UsageReport {
        let unrefilled = (self.local_usage(entry) + MAX_REFILLED_PART) as u32;
        let mut recent = unrefilled.min(entry.reports.unacked(entry.slot));
        let silence = wrapping_millis(self.now).wrapping_sub(entry.slot.reported_at);
        if report.level.is_some() && silence < ACTIVE_REPORTER_MS {
            // The owner debits the other tokens of an active reporter as of its previous report.
            recent = recent.min(self.meter.tokens_used(entry.slot.used, self.now).ceil() as u32);
        }
        // Under an announcement, the node has no share of the rate to itself.
        let owes_every_token = self.meter.refills() && self.is_announced(entry);
        let tenure = if owes_every_token { report.tenure } else { report.tenure.min(unrefilled) };
        // The local level excludes reserved tokens, which the owner would adopt as usage.
        UsageReport { tenure, recent, level: None, ..report }
    }

    fn set_stage(self, entry: &mut Entry<'_>, stage: u8) {
        entry.slot.low_level_at = wrapping_tenths(self.now);
        entry.reports.lease_stage = stage;
    }

    fn allowance(self, entry: &Entry<'_>, level: f64) -> f64 {
        let stage = self.sizes.stage_at(level).max(self.announced_stage(entry));
        self.sizes.allowance(stage).into()
    }

    /// A local bucket refills although other nodes use the tokens, so its level alone would soon
    /// allow too large a lease. The level of a fixed window does not rise until the window ends.
    fn announced_stage(self, entry: &Entry<'_>) -> u8 {
        if self.meter.refills() && self.is_announced(entry) { entry.reports.lease_stage } else { 0 }
    }

    fn is_announced(self, entry: &Entry<'_>) -> bool {
        wrapping_tenths(self.now).wrapping_sub(entry.slot.low_level_at) < ANNOUNCEMENT_TTL_TENTHS
    }

    fn local_usage(self, entry: &Entry<'_>) -> f64 {
        self.meter.local_usage(entry.slot.local_usage, self.now, self.sizes.rate_divisor())
    }
}

impl Limiter {
    /// The rules for leases, if the limit currently uses leases.
    pub(in crate::limiter) fn lease<'a>(&self, meter: &'a Meter, now: Ticks) -> Option<Lease<'a>> {
        Some(Lease { sizes: self.lease_sizes(meter)?, meter, now })
    }

    /// Resizes the lease of `key` for the `level` that its owner has announced. Returns the report
    /// that confirms this, unless the owner needs none.
    pub(in crate::limiter) fn apply_announcement(
        &self,
        now: Instant,
        key: KeyHash,
        level: f32,
    ) -> Option<UsageReport> {
        let key = TableKey::new(key.0);
        let now = self.ticks(now);
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = self.active_meter(shard.meter())?;
        let lease = self.lease(&meter, now)?;
        let mut entry = self.track_key(&mut shard, (location, key), level, now)?;
        let report = self.report_for_owner(key, &entry, &meter, now);
        let stage = lease.sizes.stage_at(level.into());
        let was_quiet = !lease.is_announced(&entry) && entry.slot.unreported() > 0;
        self.lower_level(&mut entry, &meter, level, now);
        lease.set_stage(&mut entry, stage);
        if entry.slot.unreported() > 0 {
            self.schedule_report(&entry, &meter, Some(lease), (location, now));
        }
        (stage > 0 || was_quiet).then_some(report)
    }
}
