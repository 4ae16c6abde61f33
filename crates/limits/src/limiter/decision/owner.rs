//! Decisions that involve the key's owner. The owner reserves the tokens, and the node then reports
//! whether the request has used them.
//!
//! The local table is only a cache here: it supplies response headers, repeats a recent rejection,
//! and decides if no owner responds.

use std::time::{Duration, Instant};

use tidegate_base::common::KeyHash;

use super::{Decision, HOLD_RETRY, ISOLATED, LockedKey, Source, Verdict};
use crate::cluster_api::{TokenOutcome, TokenUse, UsageReport};
use crate::limiter::meter::{BucketState, Meter};
use crate::limiter::table::{Entry, Insertion, LastReply, REJECTION_TTL, TableKey};
use crate::limiter::ticks::{Ticks, duration, wrapping_millis};
use crate::{Limiter, OwnerReply, OwnerRequest};

/// Tokens that the key's owner has reserved for one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// Tokens left once these are taken.
    level: f64,
    /// The local bucket when the grant arrived, if the key was tracked.
    cached: Option<BucketState>,
    /// When the tokens are available. This is in the future if the request has booked them.
    pub(crate) ready_at: Instant,
}

impl Limiter {
    /// Turns the owner's reply to a token request into a decision. If no node replied, the local
    /// table decides. Unlike `answered`, this does not count rejections.
    pub(in crate::limiter) fn apply_reply(
        &self,
        (request, cost): (OwnerRequest, u32),
        reply: OwnerReply,
        now: Instant,
    ) -> Decision {
        let OwnerRequest::Token(report) = request else { return ISOLATED.into_decision() };
        let mut key = self.lock(TableKey::new(report.key.0), now).with_cost(cost);
        let verdict = match reply {
            OwnerReply::Granted { level } => {
                let grant = key.grant(level, Duration::ZERO, now);
                key.take_granted(&grant)
            }
            OwnerReply::Refused { level } => {
                Verdict::Reject(key.cache_rejection(level, Duration::ZERO))
            }
            OwnerReply::Nobody => {
                key.skip_owner();
                key.take()
            }
        };
        verdict.into_decision()
    }

    /// The order in which a request waits for tokens that other requests have reserved. The limit
    /// that refills fastest goes first, because it rejects most of a burst. All nodes use the same
    /// order, so two requests never wait for each other.
    pub(crate) fn query_order(&self) -> (Ticks, u64) {
        (self.spec.meter.period(), self.plan.id.0)
    }

    /// Queues a message to the key's owner on whether a request used its tokens. Returns `false`
    /// if there is no cluster or the queue is full.
    pub(super) fn report_outcome(&self, token: TokenUse, cost: u32, report: UsageReport) -> bool {
        self.exact.get().is_some_and(|exact| exact.push(TokenOutcome { token, cost, report }))
    }
}

impl LockedKey<'_> {
    /// Admits a request that the lease of a slow limit covers. Otherwise, returns a query for the
    /// key's owner, unless the owner has just rejected a request and the bucket is still empty.
    #[inline(never)]
    pub(super) fn check_with_owner(&mut self, meter: &Meter) -> Verdict {
        let entry = self.shard.find(self.location, self.key);
        if let Some(lease) = self.limiter.slow_lease(*meter, self.now)
            && lease.covers(self.key, entry.as_ref(), self.cost)
        {
            self.source =
                Source::SlowLease { report_at: lease.report_time(entry.as_ref(), self.cost) };
            return Verdict::Admit;
        }
        self.source = Source::Owner;
        if let Some(Entry { slot, reports }) = entry
            && reports.is_rejected(self.now)
            && let Err(wait) = meter.take_tokens(slot.used, self.now, self.cost)
        {
            return Verdict::Reject(duration(wait));
        }
        let report = self.current_report();
        self.forget_unleased_tokens();
        Verdict::QueryOwner(OwnerRequest::Token(report))
    }

    /// Keeps the tokens that this node has admitted without peers from counting as a spent lease.
    /// Only such tokens stay unreported, unless the outcome queue was full. The query reports them,
    /// and the key has no lease until the owner responds.
    fn forget_unleased_tokens(&mut self) {
        if self.limiter.lease_digest().is_some()
            && let Some(Entry { slot, reports }) = self.shard.find(self.location, self.key)
            && slot.unreported() > 0
        {
            reports.ack(slot, 0);
            reports.end_lease(self.now);
        }
    }

    /// Interprets the `level` of a grant, for a request that may wait up to `max_delay`.
    pub(crate) fn grant(&mut self, level: f64, max_delay: Duration, now: Instant) -> Grant {
        let level = finite_or_zero(level);
        let cached = self.shard.find(self.location, self.key).map(|entry| entry.slot.used);
        if level >= 0.0 || max_delay.is_zero() {
            return Grant { level, cached, ready_at: now };
        }
        let delay = Duration::try_from_secs_f64(-level / self.shard.meter().average_rate());
        Grant { level: 0.0, cached, ready_at: now + delay.unwrap_or(max_delay).min(max_delay) }
    }

    /// Admits a request with the tokens that the key's owner has reserved, and reports them as used.
    #[inline(never)]
    pub(crate) fn take_granted(&mut self, grant: &Grant) -> Verdict {
        if self.meter().is_none() {
            self.release();
            return ISOLATED;
        }
        self.cache_grant(grant);
        self.reopen_queue();
        self.report_admission(TokenUse::Taken);
        // A delegate has already counted the admission.
        if self.limiter.active_delegate().is_none() {
            self.count_admission();
        }
        Verdict::Admit
    }

    /// Returns reserved tokens to the owner, because the request was rejected or canceled.
    pub(crate) fn release(&mut self) {
        self.reopen_queue();
        self.limiter.report_outcome(TokenUse::Released, self.cost, self.empty_report());
    }

    /// Records that the owner, at `level`, has rejected a request that could wait for `max_delay`.
    /// Further requests are briefly rejected without a query. Returns the time until a retry.
    pub(crate) fn cache_rejection(&mut self, level: f64, max_delay: Duration) -> Duration {
        let meter = *self.shard.meter();
        let level = finite_or_zero(level);
        let LockedKey { now, cost, .. } = *self;
        let window_left = meter.window_left(now);
        // The owner can reject a request that this node would admit, if their limits differ.
        let min_wait =
            if self.limiter.is_metered() { HOLD_RETRY } else { Duration::from_millis(1) };
        if max_delay.is_zero() {
            let used = meter.at_level(level, now);
            self.cache_level(used).reports.record_reply(LastReply::Rejection, now);
            return meter.take_tokens(used, now, cost).map_or_else(duration, |_| min_wait);
        }
        // The cached bucket has its next token when a request can book one again.
        let bookable = level + meter.refill_within(max_delay, window_left);
        let stays_full = meter.refills() || window_left > max_delay + REJECTION_TTL;
        if bookable < f64::from(cost) && stays_full {
            self.cache_level(meter.at_level(bookable, now))
                .reports
                .record_reply(LastReply::Rejection, now);
        } else {
            // A token can soon be booked, so the next request must query the owner again.
            self.cache_level(meter.at_level(level, now));
        }
        meter.time_to_refill(f64::from(cost) - level, window_left).max(min_wait)
    }

    /// Like [`LockedKey::report_admission`], for tokens from the lease of a slow limit.
    #[inline(never)]
    pub(super) fn report_leased(&mut self, report_at: Instant) {
        let LockedKey { limiter, location, key, now, .. } = *self;
        let is_awaited = limiter.advertises_quota
            && self
                .shard
                .find(location, key)
                .is_some_and(|entry| limiter.await_level(key, entry.reports, now));
        self.report_admission(TokenUse::Leased { report_at, is_awaited });
    }

    /// Counts an admission, and queues its report to the key's owner. If that fails, the key is
    /// marked for a periodic report.
    #[inline(never)]
    pub(super) fn report_admission(&mut self, token: TokenUse) {
        let LockedKey { limiter, location, key, leases, now, cost, .. } = *self;
        let meter = *self.shard.meter();
        let Some(mut entry) = self.shard.find(location, key) else { return };
        // The tokens of a lease have reports and acknowledgments of their own.
        let is_leased = matches!(token, TokenUse::Leased { .. });
        let has_lease = is_leased || leases.is_some() || limiter.lease_digest().is_some();
        let spent_lease = if has_lease { entry.reports.unacked(entry.slot) } else { 0 };
        let owes_report = leases.is_some() && entry.slot.unreported() > 0;
        entry.record_local_usage(&meter, now, limiter.rate_divisor(leases), cost);
        let Entry { slot, reports } = entry;
        reports.ack(slot, spent_lease.saturating_add(if is_leased { cost } else { 0 }));
        let report = limiter.build_report(key, slot, reports, &meter, now);
        if limiter.report_outcome(token, cost, report) && !owes_report {
            let at = if spent_lease > 0 { slot.reported_at } else { wrapping_millis(now) };
            slot.mark_reported(at);
        } else {
            limiter.state.dirty.mark(location.dirty_bit());
        }
    }

    /// The key's usage on this node, for a message to its owner.
    pub(super) fn current_report(&mut self) -> UsageReport {
        let meter = *self.shard.meter();
        match self.shard.find(self.location, self.key) {
            Some(Entry { slot, reports }) => {
                self.limiter.build_report(self.key, slot, reports, &meter, self.now)
            }
            None => self.empty_report(),
        }
    }

    /// The state of the bucket once the tokens of `grant` are taken.
    pub(super) fn granted_state(&self, grant: &Grant) -> BucketState {
        self.shard.meter().at_level(grant.level, self.limiter.ticks(grant.ready_at))
    }

    /// Overwrites the key's local bucket with `used`, the state that its owner has reported.
    pub(super) fn cache_level(&mut self, used: BucketState) -> Entry<'_> {
        let LockedKey { limiter, location, key, now, cost, .. } = *self;
        let meter = *self.shard.meter();
        let table = &limiter.state.table;
        let mut entry =
            match table.find_or_insert(&mut self.shard, (location, key), used, meter.full(now)) {
                Insertion::Found(entry) => entry,
                Insertion::New(entry, evicted) => {
                    limiter.init_slot(entry.slot, evicted, &meter, now);
                    entry
                }
            };
        limiter.replace_level(&mut entry, (&meter, now), used, cost);
        entry
    }

    fn cache_grant(&mut self, grant: &Grant) {
        let (mut used, meter) = (self.granted_state(grant), *self.shard.meter());
        if let Some(Entry { slot, reports }) = self.shard.find(self.location, self.key) {
            if self.limiter.lease_digest().is_some() {
                // Other requests may have used the lease since the query.
                used = meter.debit(used, self.now, reports.unacked(slot).into());
            }
            if Some(slot.used) != grant.cached {
                // A later reply has arrived while this request waited for another limit.
                used = used.max(slot.used);
            }
        }
        self.cache_level(used);
    }

    /// Forgets a cached rejection when a booking ends, because the next request can book again.
    fn reopen_queue(&mut self) {
        if !self.limiter.max_booking().is_zero()
            && let Some(entry) = self.shard.find(self.location, self.key)
        {
            entry.reports.forget_reply();
        }
    }

    /// A usage report with no usage, for a key that may have no table entry. Its `total` is the
    /// cumulative count that a new entry would start with.
    fn empty_report(&self) -> UsageReport {
        UsageReport {
            limit: self.limiter.plan.id,
            key: KeyHash(self.key.hash()),
            total: self.limiter.state.table.initial_total(&self.shard),
            tenure: 0,
            recent: 0,
            level: None,
        }
    }
}

fn finite_or_zero(level: f64) -> f64 {
    if level.is_finite() { level } else { 0.0 }
}
