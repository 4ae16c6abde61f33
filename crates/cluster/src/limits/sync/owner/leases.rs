//! The owner's side of the leases of fast limits. The owner never grants tokens that the nodes may
//! be spending from their leases, so it must shrink the leases as a bucket empties.
//!
//! ```text
//!   owner ── announcement: the key's level ──▶ every node shrinks its lease
//!   owner ◀── confirmation: a report that requests no response ── every node
//! ```
//!
//! An announcement goes to all N nodes, but a key must use more than N tokens to cause one. The
//! cost of a request therefore does not grow with the cluster.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::LeaseSizes;
use tidegate_limits::limiter::meter::Meter;

use super::Owner;
use crate::limits::LimitedKey;
use crate::limits::announcement::{ANNOUNCEMENT_TTL, Announcement};
use crate::limits::owner_table::{KeySlot, ReportedRate};
use crate::limits::sync::context::Context;
use crate::wire::limits::LowKeyRow;

/// The owner waits for confirmations for this time or three round trips, whichever is longer.
const MIN_RECALL_TIMEOUT: Duration = Duration::from_millis(50);
/// After a stall, reports are ignored for at most this time.
const MAX_CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// A key is busy if its reports exceed this part of the rate. Unreported usage can add another half.
const BUSY_SHARE: f64 = 0.25;
/// Traffic is steady if it leaves this part of the burst.
const STEADY_LEVEL: f64 = 0.9;
/// The maximum [`Announcement::lag_credit`], as a part of the burst.
const MAX_LAG_CREDIT: f64 = 0.05;

/// One key of a limit that uses leases.
#[derive(Clone, Copy)]
pub(super) struct LeasedKey<'a> {
    pub(super) key: LimitedKey,
    pub(super) meter: &'a Meter,
    pub(super) sizes: LeaseSizes,
}

impl Owner {
    /// Announces a key's level if the leases do not fit beside `wanted` further tokens, or if the
    /// announcement of smaller leases must be repeated.
    pub(super) fn fit_leases(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        leased: LeasedKey<'_>,
        wanted: u32,
    ) {
        let level = self.unreserved_level(cx, now, leased) - f64::from(wanted);
        let stage = leased.sizes.stage_at(level);
        let is_needed = match self.announcement(now, leased.key) {
            Some(last) => stage > last.stage || (last.stage > 0 && last.is_due(now)),
            None => stage > 0,
        };
        if is_needed {
            self.announce(cx, now, leased, level);
        }
    }

    /// Announces the level of a busy key, which makes all nodes report even small usage. Otherwise,
    /// reported and unreported usage together could exceed the rate unnoticed.
    pub(super) fn announce_if_busy(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (limit, slot): (LimitId, KeySlot),
        meter: &Meter,
        sizes: LeaseSizes,
    ) {
        let key = (limit, slot.key());
        let Some(table) = cx.tables.get(limit) else { return };
        let ReportedRate { total, busiest_node } =
            table.keys.reported_rate(cx.tables.table_time(now), slot);
        if !meter.refills()
            || total < BUSY_SHARE * meter.rate()
            || self.announcement(now, key).is_some_and(|last| !last.is_due(now))
            || cx.responder(now, limit, key.1) != Some(cx.tables.local())
        {
            return;
        }
        let leased = LeasedKey { key, meter, sizes };
        let level = self.unreserved_level(cx, now, leased);
        self.announce(cx, now, leased, level);
        if level >= STEADY_LEVEL * meter.burst()
            && let Some(announcement) = self.announcements.get_mut(&key)
        {
            // The owner table backdates the report that starts a burst, but not the later ones.
            let lag = (total - busiest_node) * cx.tables.interval().as_secs_f64();
            announcement.lag_credit = lag.min(MAX_LAG_CREDIT * meter.burst());
        }
    }

    /// Records that `node` has shrunk its lease. The freed tokens can serve local requests that wait.
    fn confirm_lease(&mut self, key: LimitedKey, node: Actor) {
        if self.announcements.get_mut(&key).is_some_and(|last| last.confirm(node)) {
            self.freed_keys.push(key);
        }
    }

    /// Whether this node has stalled, and has not yet received the copies of its stand-ins. Reports
    /// carry no times, so only those copies show how many of the missed tokens have refilled.
    /// Reports are cumulative, so ignoring some loses nothing.
    pub(super) fn must_ignore_reports(
        &self,
        cx: &Context<'_>,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
    ) -> bool {
        self.resumed_at.is_some_and(|at| now < at + MAX_CATCH_UP_TIME)
            && meter.refills()
            && cx.levels.lease_sizes(limit).is_some()
            && !cx.has_caught_up()
    }

    /// Completes the report of a lease, after its tokens are counted.
    pub(super) fn settle_lease(
        &mut self,
        cx: &mut Context<'_>,
        key: LimitedKey,
        reporter: Actor,
        wants_response: bool,
        total: u32,
    ) {
        self.reservations.settle(key, reporter, total);
        if !wants_response {
            self.confirm_lease(key, reporter);
        } else if !cx.tables.is_primary(key) {
            // As for a claim, a stand-in copies the key to the owner that the reporter has bypassed.
            cx.tables.forward_to_owners(key, None);
        }
    }

    /// The level with which the lease of `reporter` is renewed. The owner renews its own lease without
    /// a round trip, so it could otherwise spend the leases that it is still recalling.
    pub(super) fn renewal_level(
        &self,
        cx: &Context<'_>,
        now: Instant,
        leased: LeasedKey<'_>,
        reporter: Actor,
    ) -> f64 {
        let level = self.unreserved_level(cx, now, leased);
        match self.announcement(now, leased.key) {
            Some(last) if reporter == cx.tables.local() => {
                level - f64::from(last.unconfirmed(now, leased.sizes))
            }
            _ => level,
        }
    }

    /// The tokens of a key that are neither used nor reserved.
    fn unreserved_level(&self, cx: &Context<'_>, now: Instant, leased: LeasedKey<'_>) -> f64 {
        let LeasedKey { key, meter, .. } = leased;
        let level = cx.tables.level(now, key.0, key.1, meter).unwrap_or(meter.burst());
        level + self.lag_credit(now, key) - f64::from(self.reservations.reserved(key, None))
    }

    /// The tokens of a key that are set aside for leases.
    pub(super) fn leased_tokens(&self, now: Instant, leased: LeasedKey<'_>) -> u32 {
        let first = Announcement::first(now);
        self.announcement(now, leased.key).unwrap_or(&first).leased(now, leased.sizes)
    }

    pub(super) fn lag_credit(&self, now: Instant, key: LimitedKey) -> f64 {
        self.announcement(now, key).map_or(0.0, |last| last.lag_credit)
    }

    fn announcement(&self, now: Instant, key: LimitedKey) -> Option<&Announcement> {
        self.announcements.get(&key).filter(|last| now < last.expires_at)
    }

    fn announce(&mut self, cx: &mut Context<'_>, now: Instant, leased: LeasedKey<'_>, level: f64) {
        let LeasedKey { key, meter, sizes } = leased;
        let level = level.max(0.0) as f32;
        let stage = sizes.stage_at(level.into());
        let last = self.announcements.remove(&key).filter(|last| now < last.expires_at);
        let mut next = last.unwrap_or_else(|| Announcement::first(now));
        if stage > next.stage {
            let peers =
                cx.transport.links.peers().filter(|peer| cx.transport.links.is_responsive(*peer));
            next.start_recall(now, peers, now + MIN_RECALL_TIMEOUT.max(3 * cx.transport.rtt()));
        }
        // Every node starts a fixed window with its first lease.
        let window_left = meter.window_left(cx.tables.table_time(now).ticks);
        let ttl =
            if meter.refills() { ANNOUNCEMENT_TTL } else { ANNOUNCEMENT_TTL.min(window_left) };
        next.stage = stage;
        next.sent_at = now;
        next.expires_at = now + ttl;
        self.announcements.insert(key, next);

        let row = LowKeyRow { key: key.1.0.to_be_bytes(), level: cx.outgoing_level(key.0, level) };
        for peer in cx.transport.links.peers() {
            cx.transport.outbox.low_keys.entry((peer, key.0)).or_default().push(row);
        }
        if let Some(confirmation) = cx.levels.apply_announcement(now, key.0, key.1, level) {
            self.apply_local_report(cx, now, &confirmation, false);
        }
    }
}
