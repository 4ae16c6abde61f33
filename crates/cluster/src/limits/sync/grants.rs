//! The owner's side of an exact limit: counts reported admissions and reserves tokens.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::Meter;

use super::LimitSync;
use super::leases::LeasedKey;
use super::levels::Audience;
use crate::crdt::CounterReport;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::limits::reservations::Reservation;
use crate::limits::supply::Supply;
use crate::wire::usage::{ClaimRow, GrantRow, LimitInfo, Response};

/// The holds of a metered limit end if their node has not renewed them for this long.
const METERED_HOLD_TIMEOUT: Duration = Duration::from_secs(3);

impl LimitSync {
    /// Serves token request `seq` as the keys' owner: counts the admissions that `from` reports,
    /// and reserves the tokens that it wants. `from` may be this node. `same_view` is whether both
    /// nodes select the same key owners.
    pub(super) fn serve_claims(
        &mut self,
        now: Instant,
        (from, seq, same_view): (Actor, u32, bool),
        info: &LimitInfo,
        claims: &[ClaimRow],
        levels: &dyn LevelSink,
    ) -> Response {
        let Some((limit, meter)) = self.ensure_table_from_info(now, info, levels) else {
            let retry = GrantRow { retry: true, ..GrantRow::default() };
            return Response::Grants { window_left_ms: 0, rows: vec![retry; claims.len()] };
        };
        if let Some(table) = self.tables.get_mut(&limit) {
            table.exact = true;
        }
        let ticks = self.table_time(now).ticks;
        let same_window = meter.same_window(ticks, Duration::from_millis(info.window_left_ms));
        // A requester that uses the limit's previous ID selects other owners.
        let renamed = limit.0 != info.id;
        let same_view = same_view && !renamed;
        // Without the limit, this node cannot tell whether it is a tier with its parent's owners.
        let trusts_requester = same_view && levels.limit_spec(limit, self.started_at).is_none();
        let serve = |claim: &ClaimRow| {
            let key = (limit, KeyHash::from_be_bytes(claim.key));
            // The requester's cached usage is invalid if it is from another window or predates a
            // reset of the key.
            let is_current = same_window && !self.is_outdated(from, key.1);
            let cached = if is_current { claim.cached } else { 0.0 };
            let force = claim.force || renamed || (trusts_requester && !self.is_primary(key));
            let recent = if is_current { claim.recent } else { 0 };
            // `unacked` includes refunded admissions, and `recent` does not.
            let unacked = if claim.terms.refunded > 0 {
                claim.unacked.min(claim.recent)
            } else {
                claim.unacked
            };
            let claim = ClaimRow { unacked, recent, cached, force, ..*claim };
            // A delayed duplicate would undo a refund that has followed it.
            let is_new = self.reservations.granted_if_duplicate(key, from, seq).is_none();
            let added = is_new
                && claim.unacked > 0
                && self.count_claim(now, &meter, (key, from), &claim, levels);
            self.merge_siblings(now, key, levels);
            if is_new && claim.terms.refunded > 0 {
                self.refund(now, key, from, &claim, levels);
            }
            // The requester cannot reach an owner, or may have reported to the wrong owners.
            if claim.forward || (added && !same_view) {
                self.forward_to_owners(key, None);
            }
            self.reserve(now, &meter, (key, from), (seq, same_view), &claim, levels)
        };
        let rows = claims.iter().map(serve).collect();
        Response::Grants { window_left_ms: meter.window_left(ticks).as_millis() as u64, rows }
    }

    /// Ends reservations that their holders no longer renew. If the holder is gone, its tokens
    /// count as used, because it has probably admitted the requests. The holds of a metered limit
    /// never count as used, because only a settlement knows the cost.
    pub(super) fn expire_reservations(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.reservations.forget_finished(now);
        let overdue = |(key, holder, reservation): &(LimitedKey, Actor, Reservation)| {
            let timeout = if self.is_metered(key.0) {
                METERED_HOLD_TIMEOUT
            } else {
                self.peers.timeout(*holder)
            };
            now >= reservation.renewed_at + timeout
        };
        let overdue: Vec<_> = self.reservations.iter().filter(overdue).collect();
        for (key, holder, reservation) in overdue {
            let Reservation { total, tokens, renewed_at, .. } = reservation;
            if !self.is_metered(key.0) && holder != self.local && !self.peers.is_responsive(holder)
            {
                if let Some(meter) = self.meter(key.0, levels) {
                    self.count_admissions(
                        now,
                        &meter,
                        (key, holder),
                        (total.wrapping_add(tokens), tokens),
                        levels,
                    );
                    self.forward_to_owners(key, None);
                }
            } else if now < renewed_at + 6 * self.peers.timeout(holder) {
                // The holder may only be slow, so check that it responds and keep waiting.
                self.catch_up.ping(now, holder);
                continue;
            }
            self.reservations.set(
                key,
                holder,
                Reservation { tokens: 0, granted: 0, renewed_at: now, ..reservation },
            );
        }
    }

    /// Debits the last `fresh` requests that `node` admitted, out of its cumulative `total`.
    /// Returns whether any had not been counted yet.
    pub(super) fn count_admissions(
        &mut self,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        counts: (u32, u32),
        levels: &dyn LevelSink,
    ) -> bool {
        // Reserved tokens are debited as of their reservation, so that later refill counts.
        let granted_at = match self.reservations.get(key, node) {
            // A booking for the next window is renewed in the current one.
            Some(reservation) if reservation.is_booking && !meter.refills() => now,
            Some(reservation) if !self.is_metered(key.0) => reservation.renewed_at,
            _ => now,
        };
        self.debit_admissions((now, granted_at), meter, (key, node), counts, levels)
    }

    fn debit_admissions(
        &mut self,
        (now, debit_at): (Instant, Instant),
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        (total, fresh): (u32, u32),
        levels: &dyn LevelSink,
    ) -> bool {
        self.prepare_plans(now, key, levels);
        let times = (self.table_time(now), self.table_time(debit_at));
        let Some(reporter) = self.reporters.get_or_assign(now, node) else { return false };
        let Some(table) = self.tables.get_mut(&key.0) else { return false };
        let Some(slot) =
            table.keys.count_admissions(times, meter, (key.1, reporter), (total, fresh))
        else {
            return false;
        };
        self.change_count += 1;
        self.mirror_to_plans(now, (key, node), (total, fresh), levels);
        self.follow_move(now, key, levels);
        if self.is_primary(key) && levels.lease_sizes(key.0).is_none() {
            // Lets a node that is later cut off reject this client from its local table.
            self.warn_if_low(now, (key.0, slot), meter, Audience::Successors, levels);
        }
        true
    }

    /// Debits the admissions in `claim`. Returns whether any had not been counted yet.
    ///
    /// During a partition, `node` may have reported earlier admissions only to other nodes. Merging
    /// copies relies on each share covering the reporter's latest tokens without a gap, so these
    /// admissions are counted too.
    fn count_claim(
        &mut self,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        claim: &ClaimRow,
        levels: &dyn LevelSink,
    ) -> bool {
        // A node's count of its recent usage decays more slowly than the bucket refills.
        let max_recent = if meter.refills() { claim.cached.round() as u32 } else { u32::MAX };
        let recent = claim.recent.min(max_recent);
        let Some(reporter) = self.reporters.get_or_assign(now, node) else { return false };
        let report = CounterReport { total: claim.total, tenure: recent, recent: claim.unacked };
        let table = self.tables.get(&key.0);
        let unseen = table.map_or(0, |table| table.keys.unseen_tokens(key.1, reporter, report));
        let table_time = self.table_time(now);
        if unseen > claim.unacked
            && meter.refills()
            && let Some(table) = table
        {
            // The gap starts at the node's last report, and the refill since then has repaid a part.
            let age = table.keys.report_age(table_time, key.1, reporter);
            let times = (now, now.checked_sub(age).unwrap_or(now));
            let gap = (claim.total.wrapping_sub(claim.unacked), unseen - claim.unacked);
            self.debit_admissions(times, meter, (key, node), gap, levels);
        }
        let counts = (claim.total, unseen.max(claim.unacked));
        let added = self.count_admissions(now, meter, (key, node), counts, levels);
        if added && let Some(table) = self.tables.get_mut(&key.0) {
            table.keys.attribute_usage(table_time, meter, (key.1, reporter), recent);
        }
        added
    }

    /// Decides how many of the tokens that `node` wants are granted, and reserves them together
    /// with the tokens that it still holds. A repeated request `seq` gets its earlier result. The
    /// reply says to retry if tokens are missing but may still become available.
    fn reserve(
        &mut self,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        (seq, same_view): (u32, bool),
        claim: &ClaimRow,
        levels: &dyn LevelSink,
    ) -> GrantRow {
        let duplicate = self.reservations.granted_if_duplicate(key, node, seq);
        let needs_decision = claim.wanted > 0 && duplicate.is_none();
        // This is `None` if no decision is needed, or if this node may not grant tokens yet.
        let reserved_elsewhere = needs_decision
            .then(|| self.prepare_to_grant(now, key, claim.force, same_view))
            .flatten();
        let leased = levels.lease_sizes(key.0).map(|sizes| LeasedKey { key, meter, sizes });
        if reserved_elsewhere.is_some() {
            self.adopt_cached_usage(now, meter, key, claim.cached.into());
            if let Some(leased) = leased {
                self.reservations.settle(key, node, claim.total);
                self.fit_leases(now, leased, claim.wanted, levels);
            }
        }
        // The report of a lease can overtake a claim, whose lower total then proves no prepayment.
        let credit = match leased {
            Some(_) => self.lag_credit(now, key),
            None => self.prepaid_tokens(now, key, node, claim.total).into(),
        };
        let reserved = [
            self.reservations.reserved(key, Some(node)),
            self.siblings(key)
                .map(|tier| self.reservations.reserved((tier, key.1), None))
                .fold(0, u32::saturating_add),
            claim.held,
        ];
        let here: f64 = reserved.into_iter().map(f64::from).sum();
        let elsewhere = f64::from(reserved_elsewhere.unwrap_or(0));
        let is_booking = claim.terms.max_delay_ms > 0;
        let supply = Supply {
            meter,
            level: self.level(now, key.0, key.1, meter).unwrap_or(meter.burst()) + credit,
            // Bookings move with the key, so a former grantor reports the same ones.
            reserved: if is_booking { here.max(elsewhere) } else { here + elsewhere },
            leased: leased.map_or(0, |leased| self.leased_tokens(now, leased)).into(),
            window_left: meter.window_left(self.table_time(now).ticks),
            round_trip: self.peers.rtt(node),
            is_metered: self.is_metered(key.0),
        };
        let granted = match (duplicate, reserved_elsewhere) {
            (Some(granted), _) => granted,
            (None, Some(_)) => supply.grantable(claim),
            (None, None) => 0,
        };
        let must_not_repeat = claim.wanted > 0 || claim.held > 0 || claim.terms.refunded > 0;
        if duplicate.is_none() && (must_not_repeat || self.reservations.get(key, node).is_some()) {
            let reservation = Reservation {
                seq,
                total: claim.total,
                tokens: claim.held.saturating_add(granted),
                granted,
                renewed_at: now,
                is_booking,
            };
            self.reservations.set(key, node, reservation);
        }
        supply.response(claim, granted, reserved_elsewhere.is_some())
    }

    /// Checks that this node may grant tokens of `key`, and returns the tokens reserved on other
    /// nodes. Returns `None` while peers' usage is being fetched, and, without `force`, while
    /// ownership of the key is uncertain. `same_view` is whether the requester selects the same key
    /// owners.
    fn prepare_to_grant(
        &mut self,
        now: Instant,
        key: LimitedKey,
        force: bool,
        same_view: bool,
    ) -> Option<u32> {
        let may_miss_members = !same_view && self.catch_up.has_just_joined(now);
        if !force && (may_miss_members || self.has_unread_resets() || !self.is_primary(key)) {
            return None;
        }
        // While nodes disagree about the owners, another node may have granted tokens too.
        if force && !same_view {
            self.catch_up.mark_peers_out_of_sync(now);
        }
        self.fetch(now, key)
            .filter(|fetched| force || !fetched.contested)
            .map(|fetched| fetched.reserved)
    }

    /// Initializes an unknown key with the `used` tokens that the requester has cached. If no owner
    /// has a record of the key, both owners were lost, and that cache is the best source.
    fn adopt_cached_usage(
        &mut self,
        now: Instant,
        meter: &Meter,
        (limit, key): LimitedKey,
        used: f64,
    ) {
        let table_time = self.table_time(now);
        let Some(table) = self.tables.get_mut(&limit) else { return };
        if used > 0.0 && used.is_finite() && table.keys.level_of(table_time, meter, key).is_none() {
            table.keys.merge_copy(table_time, meter, &KeyCopy { key, used, totals: Vec::new() });
            self.forward_to_owners((limit, key), None);
        }
    }

    /// Returns the tokens debited for `node` beyond the `total` that it reports. They were assumed
    /// used while the node was unresponsive, so it may still use them.
    fn prepaid_tokens(
        &mut self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        node: Actor,
        total: u32,
    ) -> u32 {
        if self.is_metered(limit) {
            return 0;
        }
        let table = self.tables.get(&limit).zip(self.reporters.get_or_assign(now, node));
        table.map_or(0, |(table, reporter)| table.keys.prepaid_tokens(key, reporter, total))
    }

    pub(super) fn is_primary(&self, (limit, key): LimitedKey) -> bool {
        self.owners.for_key(limit, key).is_some_and(|owners| owners.primary == self.local)
    }
}
