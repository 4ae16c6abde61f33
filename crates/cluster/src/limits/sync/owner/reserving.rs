//! The owner's side of an exact limit: reserves tokens, and ends the reservations of lost nodes.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::limiter::meter::Meter;

use super::Owner;
use super::leases::LeasedKey;
use super::recalls::LeaseVerdict;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::limits::reservations::Reservation;
use crate::limits::supply::Supply;
use crate::limits::sync::context::Context;
use crate::limits::sync::schedule::RESERVATION_POLL_INTERVAL;
use crate::limits::sync::tables::OwnerTables;
use crate::wire::usage::{ClaimRow, GrantRow};

/// The holds of a metered limit end if their node has not renewed them for this long.
const METERED_HOLD_TIMEOUT: Duration = Duration::from_secs(3);
/// The keys with reservations for which one poll interval passes between searches for overdue ones.
const KEYS_PER_POLL: usize = 200;

/// The reservations that a claim competes with.
#[derive(Clone, Copy, Default)]
struct Competing {
    tokens: u32,
    /// The part of `tokens` that will be used.
    certain: u32,
}

impl Owner {
    /// Decides how many of the tokens that `node` wants are granted, and reserves them together
    /// with the tokens that it still holds. A repeated request `seq` gets its earlier result. The
    /// reply says to retry if tokens are missing but may still become available.
    pub(super) fn reserve(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        (seq, same_view): (u32, bool),
        claim: &ClaimRow,
    ) -> GrantRow {
        let duplicate = self.reservations.granted_if_duplicate(key, node, seq);
        let previous = self.reservations.get(key, node);

        let in_flight = previous
            .map_or_else(Vec::new, |previous| previous.grants_in_flight(seq, claim.holdings));
        let must_be_remembered = previous.is_some() || must_not_repeat(claim);
        let needs_decision = claim.wanted > 0 && duplicate.is_none();
        // This is `None` if no decision is needed, or if this node may not grant tokens yet.
        let on_peers = needs_decision
            .then(|| self.prepare_to_grant(cx, now, key, claim.force, same_view))
            .flatten();
        if on_peers.is_some() {
            cx.tables.attribute_inherited_usage(now, key);
        }
        let mut supply = self.supply(cx, now, meter, (key, node), claim, on_peers.is_some());
        let competing = self.competing_reservations(cx, key, node);
        let held = held_tokens(claim, &in_flight);
        let here = f64::from(competing.tokens) + f64::from(held);
        let elsewhere = f64::from(on_peers.unwrap_or(0));
        let is_booking = claim.terms.max_delay_ms > 0;
        // Bookings move with the key, so a former grantor reports the same ones.
        supply.reserved = if is_booking { here.max(elsewhere) } else { here + elsewhere };
        let is_primary = cx.tables.is_primary(key);
        let mut leases = LeaseVerdict::default();
        if is_primary || on_peers.is_some() {
            leases = self.fit_slow_leases(
                cx,
                now,
                (key, meter),
                supply.reserved + f64::from(claim.wanted),
            );
            supply.leased += f64::from(leases.set_aside);
        }
        let granted = match (duplicate, on_peers) {
            (Some(granted), _) => granted,
            (None, Some(_)) => supply.grantable(claim),
            (None, None) => 0,
        };
        supply.certain = competing.certain.into();
        if claim.holdings.is_certain {
            supply.certain += f64::from(held) + f64::from(granted);
        }
        let mut response = supply.response(claim, granted, on_peers.is_some());

        // After an interruption, a stand-in may have granted the free tokens.
        response.renews_lease =
            leases.is_available && is_primary && same_view && !cx.catch_up.was_interrupted();
        if duplicate.is_some() || !must_be_remembered {
            return response;
        }

        let reservation = Reservation {
            seq,
            total: claim.total,
            tokens: held.saturating_add(granted),
            granted,
            in_flight,
            renewed_at: now,
            is_booking,
            is_certain: claim.holdings.is_certain,
        };
        self.reservations.set(key, node, reservation);

        response
    }

    /// Ends reservations that their holders no longer renew. If the holder is gone, its tokens
    /// count as used, because it may have admitted the requests. The holds of a metered limit
    /// never count as used, because only a settlement knows the cost.
    pub(in crate::limits::sync) fn expire_reservations(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) {
        if now < self.next_expiry {
            return;
        }
        // The search visits every reservation, so it runs less often if there are many.
        let steps = (self.reservations.key_count() / KEYS_PER_POLL).clamp(1, 4) as u32;
        self.next_expiry = now + steps * RESERVATION_POLL_INTERVAL;
        self.reservations.forget_finished(now);
        let mut overdue = Vec::new();
        for (key, holder, reservation) in self.reservations.iter() {
            if self.is_overdue(cx, now, key.0, holder, reservation) {
                overdue.push((key, holder, reservation.clone()));
            }
        }
        for (key, holder, Reservation { total, tokens, renewed_at, .. }) in overdue {
            if !cx.tables.is_metered(key.0)
                && holder != cx.tables.local()
                && !cx.transport.links.is_responsive(holder)
            {
                if let Some(meter) = cx.tables.meter(key.0, cx.levels) {
                    let counts = (total.wrapping_add(tokens), tokens);
                    self.count_admissions(cx, now, &meter, (key, holder), counts);
                    cx.tables.forward_to_owners(key, None);
                }
            } else if now < renewed_at + 6 * cx.transport.links.timeout(holder) {
                // The holder may only be slow, so check that it responds and keep waiting.
                cx.catch_up.ping(now, holder);
                continue;
            }
            self.reservations.release(now, key, holder);
        }
    }

    /// Whether `holder` should have renewed or ended its reservation by now.
    fn is_overdue(
        &self,
        cx: &Context<'_>,
        now: Instant,
        limit: LimitId,
        holder: Actor,
        reservation: &Reservation,
    ) -> bool {
        let age = now.saturating_duration_since(reservation.renewed_at);
        age >= if cx.tables.is_metered(limit) {
            METERED_HOLD_TIMEOUT
        } else {
            cx.transport.links.timeout(holder)
        }
    }

    /// The tokens of `key` for a claim of `node`, without reservations. If this node `is_deciding`,
    /// it first adopts the usage of an unknown key and shrinks the leases.
    fn supply<'a>(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &'a Meter,
        (key, node): (LimitedKey, Actor),
        claim: &ClaimRow,
        is_deciding: bool,
    ) -> Supply<'a> {
        let leased = cx.levels.lease_sizes(key.0).map(|sizes| LeasedKey { key, meter, sizes });
        if is_deciding {
            self.adopt_cached_usage(cx, now, meter, key, claim.cached.into());
            if let Some(leased) = leased {
                self.reservations.settle(key, node, claim.total);
                self.fit_leases(cx, now, leased, claim.wanted);
            }
        }
        // The report of a lease can overtake a claim, whose lower total then proves no prepayment.
        let credit = match leased {
            Some(_) => self.lag_credit(now, key),
            None => self.prepaid_tokens(cx, now, key, node, claim.total).into(),
        };
        let holders =
            self.reservations.of(key).iter().map(|(holder, _)| cx.transport.links.rtt(*holder));
        Supply {
            meter,
            level: cx.tables.level(now, key.0, key.1, meter).unwrap_or(meter.burst()) + credit,
            reserved: 0.0,
            certain: 0.0,
            leased: leased.map_or(0, |leased| self.leased_tokens(now, leased)).into(),
            window_left: meter.window_left(cx.tables.table_time(now).ticks),
            round_trip: holders.fold(cx.transport.links.rtt(node), Duration::max),
            is_metered: cx.tables.is_metered(key.0),
        }
    }

    /// The reservations of `key` for other nodes than `node`, in other tiers, and in open transfers.
    fn competing_reservations(&self, cx: &Context<'_>, key: LimitedKey, node: Actor) -> Competing {
        let others = self.reservations.of(key).iter().filter(|(holder, _)| *holder != node);
        let in_tiers = related_keys(cx.tables, key).flat_map(|key| self.reservations.of(key));
        let mut sum = Competing::default();
        for (_, reservation) in others.chain(in_tiers) {
            sum.tokens = sum.tokens.saturating_add(reservation.tokens);
            if reservation.is_certain {
                sum.certain = sum.certain.saturating_add(reservation.tokens);
            }
        }
        sum
    }

    /// The tokens of `key` that are reserved in its limit, in the other tiers, and in open transfers.
    pub(super) fn reserved_in_family(&self, tables: &OwnerTables, key: LimitedKey) -> u32 {
        let keys = related_keys(tables, key).chain([key]);
        keys.map(|key| self.reservations.reserved(key, None)).fold(0, u32::saturating_add)
    }

    /// Checks that this node may grant tokens of `key`, and returns the tokens reserved on other
    /// nodes. Returns `None` while peers' usage is being fetched, and, without `force`, while
    /// ownership of the key is uncertain. `same_view` is whether the requester selects the same key
    /// owners.
    fn prepare_to_grant(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        key: LimitedKey,
        force: bool,
        same_view: bool,
    ) -> Option<u32> {
        let may_miss_members = !same_view && cx.catch_up.has_just_joined(now);
        if !force && (may_miss_members || cx.has_unread_resets() || !cx.tables.is_primary(key)) {
            return None;
        }
        // While nodes disagree about the owners, another node may have granted tokens too.
        if force && !same_view {
            cx.catch_up.record_disagreement(&cx.transport.links, now);
        }
        cx.fetch(now, key)
            .filter(|fetched| force || !fetched.contested)
            .map(|fetched| fetched.reserved)
    }

    /// Initializes an unknown key with the `used` tokens that the requester has cached. If no owner
    /// has a record of the key, both owners were lost, and that cache is the best source.
    pub(super) fn adopt_cached_usage(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        (limit, key): LimitedKey,
        used: f64,
    ) {
        // The cache can include the requests in flight on other nodes, which will be reported.
        let used = used - f64::from(self.reservations.reserved((limit, key), None));
        let table_time = cx.tables.table_time(now);
        let Some(table) = cx.tables.get_mut(limit) else { return };
        if used > 0.0 && used.is_finite() && table.keys.level_of(table_time, meter, key).is_none() {
            table.keys.merge_copy(table_time, meter, &KeyCopy { key, used, totals: Vec::new() });
            cx.tables.forward_to_owners((limit, key), None);
        }
    }

    /// Returns the tokens debited for `node` beyond the `total` that it reports. They were assumed
    /// used while the node was unresponsive, so it may still use them.
    fn prepaid_tokens(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        node: Actor,
        total: u32,
    ) -> u32 {
        if cx.tables.is_metered(limit) {
            return 0;
        }
        let reporter = cx.tables.reporter(now, node);
        let table = cx.tables.get(limit).zip(reporter);
        table.map_or(0, |(table, reporter)| table.keys.prepaid_tokens(key, reporter, total))
    }
}

/// `key` in the other tables whose admissions count for it.
fn related_keys(tables: &OwnerTables, key: LimitedKey) -> impl Iterator<Item = LimitedKey> {
    tables.siblings(key).map(move |tier| (tier, key.1)).chain(tables.transferred_keys(key))
}

/// Whether a delayed duplicate of `claim` would reserve or refund tokens.
fn must_not_repeat(claim: &ClaimRow) -> bool {
    claim.wanted > 0 || claim.held > 0 || claim.terms.refunded > 0
}

/// The tokens that `claim` holds. Of the tokens that its earlier claims wanted, only
/// the grants that are still `in_flight` count.
fn held_tokens(claim: &ClaimRow, in_flight: &[(u32, u32)]) -> u32 {
    let granted = in_flight.iter().map(|(_, granted)| *granted).fold(0, u32::saturating_add);
    let denied = claim.holdings.in_flight.saturating_sub(granted);
    claim.held.saturating_sub(denied)
}
