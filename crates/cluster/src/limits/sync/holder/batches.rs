//! The holder's side of batches. A busy key reserves tokens in advance, which the workers spend
//! without a query. This is the escrow method (O'Neil, 1986).
//!
//! Batches exist only while a key's owner and backup are responsive and unchanged. In any other
//! state they are returned, and each request claims its own tokens again.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{OwnerView, UsageReport};

use super::Holder;
use crate::limits::LimitedKey;
use crate::limits::batch_sizes::{BATCH_TTL, max_batch};
use crate::limits::claim::{BatchTerms, InFlight, Refill};
use crate::limits::sync::context::Context;
use crate::limits::sync::schedule::RESERVATION_POLL_INTERVAL;
use crate::wire::usage::{BatchGrant, Notice};

/// A client that sends two requests per second must see an exact countdown, even if it sends them
/// together.
const MIN_REQUESTS_WITH_HEADERS: u32 = 3;
/// No further batch starts while this many claims are open.
const MAX_OPEN_CLAIMS: usize = 32_768;
/// When all batches are returned, they follow each other at this interval to avoid a flood.
const RETURN_SPACING: Duration = Duration::from_micros(20);
/// A batch ends this long before its fixed window, so that its report counts in that window.
const WINDOW_MARGIN: Duration = Duration::from_millis(100);

impl Holder {
    /// Stops all batches of this node, and starts to return them. Returns when the last is due.
    pub(in crate::limits::sync) fn return_batches(&mut self, now: Instant) -> Instant {
        let mut keys = Vec::new();
        for (key, (claim, _)) in self.claims.open.iter_mut().filter(|(_, open)| open.0.has_batch())
        {
            claim.stop_batch(now, now + RETURN_SPACING * keys.len() as u32);
            keys.push(*key);
        }
        keys.iter().for_each(|key| self.claims.reschedule(now, *key));
        now + RETURN_SPACING * keys.len() as u32
    }

    /// Returns this node's batches of a key, in its limit and all plans of that limit.
    pub(in crate::limits::sync) fn return_batch(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (limit, key): LimitedKey,
    ) {
        let plans = cx.tables.plan_tiers(limit).unwrap_or_default();
        for tier in plans.iter().chain([&limit]) {
            if let Some((claim, _)) = self.claims.open.get_mut(&(*tier, key)) {
                claim.return_batch_by(now);
                self.claims.changed.push((*tier, key));
            }
        }
    }

    /// Counts a request that has to query the owner, and requests a batch along with it if the key
    /// is busy and far from its limit.
    pub(super) fn start_batch_if_busy(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        report: UsageReport,
        cost: u32,
    ) {
        let key = (report.limit, report.key);
        let Some((requests, demand)) = self.busy_keys.record(now, key, cost) else { return };
        // The table describes the limit in the batch's last report, even if a reload has removed it.
        let Some(meter) = cx.tables.ensure_table(now, key.0, None, cx.levels) else { return };
        if !meter.refills()
            && meter.window_left(cx.tables.table_time(now).ticks) < 2 * WINDOW_MARGIN
        {
            return;
        }
        let level = report.level.map_or(meter.burst(), f64::from);
        let max_size = max_batch(&meter, level, cx.tables.owners().members().len());
        if u32::from(max_size) / 2 < cost || !self.may_start_batch(cx, now, key) {
            return;
        }
        let Some((claim, _)) = self.claims.open.get_mut(&key) else { return };
        // An earlier handle may belong to a replaced limiter. Dropping it removes the key's entry.
        claim.handle = None;
        claim.handle = cx.levels.batch_handle(key.0, key.1);
        let Some(handle) = &claim.handle else { return self.busy_keys.pause(now, key) };
        if requests >= MIN_REQUESTS_WITH_HEADERS || !handle.advertises_quota() {
            claim.start_batch(now, cx.tables.started_at(), demand, max_size);
            cx.schedule.poll_by(now + RESERVATION_POLL_INTERVAL);
        }
    }

    /// Applies the part of the grantor's response to `sent` that concerns batches. `window_left` is
    /// the rest of the grantor's fixed window.
    pub(super) fn apply_batch_grant(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (key, sent): (LimitedKey, &InFlight),
        grant: Option<BatchGrant>,
        (meter, window_left): (&Meter, Duration),
    ) {
        let Some((claim, _)) = self.claims.open.get_mut(&key) else { return };
        let view = grant.map(|grant| OwnerView {
            level: meter.burst() - f64::from(grant.used),
            acked: sent.row.total,
            reserved_elsewhere: grant.reserved_elsewhere,
        });
        if view.is_some() && claim.handle.is_none() {
            claim.handle = cx.levels.batch_handle(key.0, key.1);
        }
        claim.apply_view(now, sent, view);
        if !sent.row.holdings.has_batch() {
            return;
        }
        let Some(BatchGrant { granted: Some(granted), used, reserved_elsewhere }) = grant else {
            claim.return_batch_by(now);
            return self.busy_keys.pause(now, key);
        };
        let free = meter.burst() - f64::from(used) - f64::from(reserved_elsewhere);
        // The owner has handled the row after `sent_at`, so all times err on the early side.
        let mut terms = BatchTerms {
            max_size: max_batch(meter, free, cx.tables.owners().members().len()),
            expires_at: sent.sent_at + BATCH_TTL,
            refill: None,
        };
        if meter.refills() {
            terms.refill = Some(Refill {
                full_at: sent.sent_at + meter.time_to_refill(used.into(), window_left),
                token_interval: meter.time_to_refill(1.0, window_left),
            });
        } else {
            terms.expires_at =
                sent.sent_at + BATCH_TTL.min(window_left.saturating_sub(WINDOW_MARGIN));
        }
        claim.extend_batch(sent, granted, terms);
        if !claim.batch_can_wait(now, RESERVATION_POLL_INTERVAL) {
            self.watch_batches_until = now + BATCH_TTL;
            cx.schedule.poll_soon(now);
        }
    }

    /// Applies a notice of the owner `from`, which may be this node. Returns whether that node
    /// still receives this node's rows about the key.
    pub(in crate::limits::sync) fn apply_notice(
        &mut self,
        now: Instant,
        from: Actor,
        key: LimitedKey,
        notice: Notice,
    ) -> bool {
        let Some((claim, _)) = self.claims.open.get_mut(&key) else { return false };
        match notice {
            Notice::Recall { .. } => {
                claim.return_batch_by(now);
                self.claims.changed.push(key);
                self.busy_keys.pause(now, key);
            }
            Notice::Granted(tokens) => {
                claim.handle.iter().for_each(|handle| handle.add_reserved_elsewhere(tokens));
            }
        }
        claim.has_replica(from)
    }

    fn may_start_batch(&self, cx: &Context<'_>, now: Instant, key: LimitedKey) -> bool {
        let Some(owners) = cx.tables.owners().for_key(key.0, key.1) else { return false };
        // The plans of a key share their usage, so a failure would cost the sum of their batches.
        let plans = cx.tables.plan_tiers(key.0).unwrap_or_default();
        let has_batch = plans.iter().chain([&key.0]).any(|tier| {
            self.claims.open.get(&(*tier, key.1)).is_some_and(|(claim, _)| claim.has_batch())
        });
        !has_batch
            && self.claims.open.len() < MAX_OPEN_CLAIMS
            && cx.transport.links.all_support_batches()
            && !cx.tables.is_leaving()
            && self.targets(cx, owners, self.token_grantor(cx, now, key)).allow_batch()
    }
}
