//! The workers' side of the lease of a slow limit.
//!
//! A node may have a fixed number of unacknowledged tokens of any key, until the key's owner recalls
//! the lease. Every token is reported, and the owner's acknowledgment renews the lease.

use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use tidegate_base::common::KeyHash;

use super::lease_gate::OpenGate;
use crate::limiter::Limiter;
use crate::limiter::meter::Meter;
use crate::limiter::table::{Entry, LastReply, TableKey};
use crate::limiter::ticks::{Ticks, duration};
use crate::plan::{Action, Consistency};

/// The largest lease. It bounds the tokens of a large quota that one failure can affect.
pub const MAX_SLOW_LEASE: u32 = 256;
/// Every token is reported within this time.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(200);
/// The delay that a report may always have, unless it is urgent.
const MIN_REPORT_DELAY: Duration = Duration::from_millis(5);
/// A report is urgent once the unacknowledged tokens exceed this part of the burst.
const URGENT_SHARE: f64 = 0.02;
/// No lease is used this close to the end of a fixed window, so that its report counts there.
const WINDOW_MARGIN: Duration = Duration::from_millis(500);
/// A smaller quota has no leases if it is advertised, because a lag of a few tokens would be obvious.
const MIN_ADVERTISED_BURST: f64 = 100.0;
/// A key has no lease for this time after any other reply than a renewal. By then, its recall has
/// arrived, or the gate has closed.
const QUERY_PERIOD: Duration = Duration::from_secs(2);

/// The lease of each of `nodes` in a slow limit. All leases together take at most half the `burst`.
pub fn slow_lease_size(burst: u32, nodes: u32) -> u32 {
    (burst / 2 / nodes.max(1)).min(MAX_SLOW_LEASE)
}

/// The owner's response to a report of one key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LeaseAck {
    /// The low bits of this node's cumulative admissions that the owner has counted.
    pub total: u32,
    /// The tokens left after those admissions, if the response states them.
    pub level: Option<f64>,
    /// The response also decides requests, whose workers then apply the level.
    pub decides_requests: bool,
    /// Whether the node may spend further tokens without a query.
    pub is_renewed: bool,
}

/// The rules for the leases of one slow limit at one time.
pub(in crate::limiter) struct SlowLease<'a> {
    limiter: &'a Limiter,
    gate: OpenGate<'a>,
    meter: Meter,
    now: Ticks,
    size: u32,
}

impl SlowLease<'_> {
    /// Whether this node may spend `cost` tokens without a query. An untracked key has no `entry`.
    pub(in crate::limiter) fn covers(
        &self,
        key: TableKey,
        entry: Option<&Entry<'_>>,
        cost: u32,
    ) -> bool {
        let mut spent = 0;
        let mut is_renewed = false;
        if let Some(Entry { slot, reports }) = entry {
            if self.meter.tokens_left(slot.used, self.now) < cost.into() {
                return false;
            }
            spent = reports.unacked(slot);
            match reports.last_reply(self.now) {
                (LastReply::Rejection | LastReply::NoRenewal, age) if age < QUERY_PERIOD => {
                    return false;
                }
                // While the gate was closed, the key may have been recalled under another ID.
                (LastReply::Renewal, age) if age <= self.gate.age() => is_renewed = true,
                _ => {}
            }
        }
        if spent.saturating_add(cost) > self.size {
            return false;
        }
        // A recall replaces the key's last reply, so a renewal is newer than any recall.
        is_renewed || !self.gate.may_be_recalled((self.limiter.plan.id, KeyHash(key.hash())))
    }

    /// When to report `cost` tokens that this node spends now.
    pub(in crate::limiter) fn report_time(&self, entry: Option<&Entry<'_>>, cost: u32) -> Instant {
        let SlowLease { meter, .. } = self;
        let spent = entry.map_or(0.0, |entry| f64::from(entry.reports.unacked(entry.slot)));
        // An owner acknowledges awaited tokens before its backup has them, so they need half the share.
        let share = if self.limiter.advertises_quota { URGENT_SHARE / 2.0 } else { URGENT_SHARE };
        if spent + f64::from(cost) > (meter.burst() * share).min(f64::from(self.size) / 2.0) {
            return self.gate.report_time(Duration::ZERO);
        }
        let mut delay = MAX_REPORT_DELAY;
        if meter.refills() {
            // A full bucket stops refilling. A late report is therefore exact until the owner's
            // bucket is full, and otherwise costs the client at most a third of a token.
            let counted =
                entry.map_or(0.0, |entry| meter.tokens_used(entry.slot.used, self.now)) - spent;
            let seconds = (counted.max(1.0 / 3.0) / meter.rate()).min(delay.as_secs_f64());
            delay = Duration::from_secs_f64(seconds).max(MIN_REPORT_DELAY);
        }
        self.gate.report_time(delay)
    }
}

impl Limiter {
    /// Whether this is a slow limit with leases. A metered request has no known cost, and a lease
    /// would let new requests overtake delayed ones.
    pub(in crate::limiter) fn has_slow_leases(&self) -> bool {
        let shows_lag = self.advertises_quota && self.spec.meter.burst() < MIN_ADVERTISED_BURST;
        self.plan.sharing.consistency == Consistency::Auto
            && !self.plan.shadow
            && !self.is_metered()
            && !matches!(self.plan.action, Action::Delay { .. })
            && self.is_always_exact()
            && !shows_lag
    }

    /// The rules for leases, if this is a slow limit whose leases may be used now.
    pub(in crate::limiter) fn slow_lease(&self, meter: Meter, now: Ticks) -> Option<SlowLease<'_>> {
        let digest = self.lease_digest()?;
        let gate = self.exact.get()?.gate.check(self.state.origin.at + duration(now), digest)?;
        let is_usable = self.has_full_rate()
            && self.active_delegate().is_none()
            && (meter.refills() || meter.window_left(now) > WINDOW_MARGIN);
        let size = slow_lease_size(meter.burst() as u32, gate.nodes());
        is_usable.then_some(SlowLease { limiter: self, gate, meter, now, size })
    }

    /// The digest of the limits that this limiter was loaded with, if it has slow leases.
    pub(in crate::limiter) fn lease_digest(&self) -> Option<u64> {
        let digest = self.lease_digest.load(Ordering::Relaxed);
        (digest != 0).then_some(digest)
    }

    /// Applies the owner's response to a report of `key`, and wakes the responses that wait for it.
    pub(in crate::limiter) fn acknowledge_lease(&self, now: Instant, key: KeyHash, ack: LeaseAck) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = *shard.meter();
        let responses =
            if self.advertises_quota { self.state.awaited_levels.finish(key) } else { None };
        if let Some(entry) = shard.find(location, key) {
            // A waiting response can run before the worker that would apply the level.
            let level = if ack.decides_requests && responses.is_none() { None } else { ack.level };
            self.apply_ack(entry, (&meter, now), LeaseAck { level, ..ack });
        }
        drop(shard);
        responses.into_iter().flatten().for_each(Waker::wake);
    }

    fn apply_ack(&self, mut entry: Entry<'_>, (meter, now): (&Meter, Ticks), ack: LeaseAck) {
        // A refund can have lowered the total since the report.
        let later = (entry.slot.total as u32).wrapping_sub(ack.total).cast_signed().max(0);
        let later = later.cast_unsigned().min(entry.reports.tenure(entry.slot));
        entry.reports.ack(entry.slot, later.min(entry.reports.unacked(entry.slot)));
        if ack.is_renewed {
            entry.reports.record_reply(LastReply::Renewal, now);
        } else {
            entry.reports.end_lease(now);
        }
        if let Some(level) = ack.level.filter(|level| level.is_finite()) {
            self.replace_level(
                &mut entry,
                (meter, now),
                meter.at_level(level - f64::from(later), now),
                0,
            );
        }
    }

    /// Ends the lease of `key`, whose recall is already in the gate. When this returns, the outcomes
    /// of all tokens that the lease has covered are queued.
    pub(in crate::limiter) fn end_lease(&self, now: Instant, key: KeyHash) {
        let key = TableKey::new(key.0);
        let location = self.state.table.locate(key);
        if let Some(entry) = self.state.table.lock(location).find(location, key) {
            entry.reports.end_lease(self.ticks(now));
        }
    }

    /// Waits for the decisions that may still have found the gate open.
    pub(in crate::limiter) fn wait_for_decisions(&self) {
        self.state.table.shards().for_each(drop);
    }
}
