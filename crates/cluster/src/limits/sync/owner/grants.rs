//! The owner's side of an exact limit: serves claims, and counts the admissions that they report.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash};
use tidegate_limits::limiter::meter::Meter;

use super::Owner;
use super::levels::Audience;
use crate::crdt::CounterReport;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::limits::sync::context::Context;
use crate::wire::usage::{
    ClaimRow, FetchedRow, GrantRow, LimitInfo, MAX_FETCH_KEYS, MAX_RECORD_BYTES, RecordsBuilder,
    Response,
};

impl Owner {
    /// Serves token request `seq` as the keys' owner: counts the admissions that `from` reports,
    /// and reserves the tokens that it wants. `from` may be this node. `same_view` is whether both
    /// nodes select the same key owners.
    pub(in crate::limits::sync) fn serve_claims(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (from, seq, same_view): (Actor, u32, bool),
        info: &LimitInfo,
        claims: &[ClaimRow],
    ) -> Response {
        let Some((limit, meter)) = cx.tables.ensure_table_from_info(now, info, cx.levels) else {
            let retry = GrantRow { retry: true, ..GrantRow::default() };
            return Response::Grants { window_left_ms: 0, rows: vec![retry; claims.len()] };
        };
        if let Some(table) = cx.tables.get_mut(limit) {
            table.exact = true;
            table.keys.prefetch(claims.iter().map(|claim| KeyHash::from_be_bytes(claim.key)));
        }
        let ticks = cx.tables.table_time(now).ticks;
        let same_window = meter.same_window(ticks, Duration::from_millis(info.window_left_ms));
        // A requester that uses the limit's previous ID selects other owners.
        let renamed = limit.0 != info.id;
        let same_view = same_view && !renamed;
        // Without the limit, this node cannot tell whether it is a tier with its parent's owners.
        let trusts_requester =
            same_view && cx.levels.limit_spec(limit, cx.tables.started_at()).is_none();
        let serve = |claim: &ClaimRow| {
            let key = (limit, KeyHash::from_be_bytes(claim.key));
            // The requester's cached usage is invalid if it is from another window or predates a
            // reset of the key.
            let is_current = same_window && !cx.is_outdated(from, key.1);
            let cached = if is_current { claim.cached } else { 0.0 };
            let has_lost_owners = claim.force && !cx.lost_owners.has_full_copy(cx.tables, now, key);
            let force = claim.force || renamed || (trusts_requester && !cx.tables.is_primary(key));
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
            // A stand-in for both owners can first learn of a key from a report. So can an owner that has
            // lost the key, if the sender has used its lease.
            let earlier = f64::from(claim.cached) - f64::from(claim.unacked);
            if has_lost_owners {
                self.adopt_seen_usage(cx, now, (key, from), earlier);
            }
            if claim.forward
                || (earlier >= 1.0 && self.may_be_lease_report(cx, (key, from), &claim))
            {
                self.adopt_cached_usage(cx, now, &meter, key, earlier);
            }
            let added = is_new
                && claim.unacked > 0
                && self.count_claim(cx, now, &meter, (key, from), &claim);
            if added {
                let counts = (claim.total, claim.unacked);
                cx.tables.mirror_to_transfers(now, (key, from), counts, cx.levels);
            }
            cx.tables.merge_siblings(now, key, cx.levels);
            if is_new && claim.terms.refunded > 0 {
                cx.tables.refund(now, key, from, &claim, cx.levels);
            }
            // The requester cannot reach an owner, or may have reported to the wrong owners.
            if claim.forward || (added && !same_view) {
                cx.tables.forward_to_owners(key, None);
            }
            self.reserve(cx, now, &meter, (key, from), (seq, same_view), &claim)
        };
        let rows = claims.iter().map(serve).collect();
        Response::Grants { window_left_ms: meter.window_left(ticks).as_millis() as u64, rows }
    }

    /// Debits the last `fresh` requests that `node` admitted, out of its cumulative `total`.
    /// Returns whether any had not been counted yet.
    pub(in crate::limits::sync) fn count_admissions(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        counts: (u32, u32),
    ) -> bool {
        // Reserved tokens are debited as of their reservation, so that later refill counts.
        let granted_at = match self.reservations.get(key, node) {
            // A booking for the next window is renewed in the current one.
            Some(reservation) if reservation.is_booking && !meter.refills() => now,
            _ if cx.tables.is_metered(key.0) => now,
            Some(reservation) => reservation.renewed_at,
            // A node reports its lease in time for the refill, apart from the transit.
            _ if meter.refills() => {
                now.checked_sub(cx.transport.links.rtt(node) / 2).unwrap_or(now)
            }
            _ => now,
        };
        self.debit_admissions(cx, (now, granted_at), meter, (key, node), counts)
    }

    /// Raises the usage of `key` to the highest level that this node or the requester `node` has
    /// seen, before this node stands in for both owners. The requester has seen `used` tokens.
    fn adopt_seen_usage(
        &self,
        cx: &mut Context<'_>,
        now: Instant,
        (key, node): (LimitedKey, Actor),
        used: f64,
    ) {
        // After a recent claim, a local table has this node's own level. That level includes
        // reservations, which may have been released since.
        if self.reservations.has_recent_claim(key, node)
            || !cx.tables.keeps_seen_usage(key.0, cx.levels)
        {
            return;
        }
        if !self.reservations.has_recent_claim(key, cx.tables.local()) {
            cx.tables.merge_seen_usage(now, key, cx.levels);
        }
        let used = used - f64::from(self.reservations.reserved(key, None));
        cx.tables.raise_usage(now, key.0, KeyCopy { key: key.1, used, totals: Vec::new() });
    }

    /// Whether `claim` reports admissions to the key's owner that it has not reserved for `node`.
    fn may_be_lease_report(
        &self,
        cx: &Context<'_>,
        (key, node): (LimitedKey, Actor),
        claim: &ClaimRow,
    ) -> bool {
        claim.unacked > 0
            && cx.tables.slow_lease(key.0).is_some()
            && self.reservations.get(key, node).is_none()
            && cx.tables.is_primary(key)
    }

    fn debit_admissions(
        &mut self,
        cx: &mut Context<'_>,
        (now, debit_at): (Instant, Instant),
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        (total, fresh): (u32, u32),
    ) -> bool {
        cx.tables.prepare_plans(now, key, cx.levels);
        let times = (cx.tables.table_time(now), cx.tables.table_time(debit_at));
        let Some(reporter) = cx.tables.reporter(now, node) else { return false };
        let Some(table) = cx.tables.get_mut(key.0) else { return false };
        let Some(slot) =
            table.keys.count_admissions(times, meter, (key.1, reporter), (total, fresh))
        else {
            return false;
        };
        cx.tables.record_change();
        cx.tables.mirror_to_plans(now, (key, node), (total, fresh), cx.levels);
        cx.tables.follow_move(now, key, cx.levels);
        if cx.tables.is_primary(key) && cx.levels.lease_sizes(key.0).is_none() {
            // Lets a node that is later cut off reject this client from its local table.
            self.warn_if_low(cx, now, (key.0, slot), meter, Audience::Successors);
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
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        (key, node): (LimitedKey, Actor),
        claim: &ClaimRow,
    ) -> bool {
        // A node's count of its recent usage decays more slowly than the bucket refills.
        let max_recent = if meter.refills() { claim.cached.round() as u32 } else { u32::MAX };
        let recent = claim.recent.min(max_recent);
        let Some(reporter) = cx.tables.reporter(now, node) else { return false };
        let report = CounterReport { total: claim.total, tenure: recent, recent: claim.unacked };
        let table = cx.tables.get(key.0);
        let mut unseen = table.map_or(0, |table| table.keys.unseen_tokens(key.1, reporter, report));
        let table_time = cx.tables.table_time(now);
        if unseen > claim.unacked
            && let Some(table) = cx.tables.get_mut(key.0)
        {
            let gap = (claim.total.wrapping_sub(claim.unacked), unseen - claim.unacked);
            unseen -= table.keys.attribute_gap(table_time, meter, (key.1, reporter), gap);
        }
        if unseen > claim.unacked
            && meter.refills()
            && let Some(table) = cx.tables.get(key.0)
        {
            // The gap starts at the node's last report, and the refill since then has repaid a part.
            let age = table.keys.report_age(table_time, key.1, reporter);
            let times = (now, now.checked_sub(age).unwrap_or(now));
            let gap = (claim.total.wrapping_sub(claim.unacked), unseen - claim.unacked);
            self.debit_admissions(cx, times, meter, (key, node), gap);
        }
        let counts = (claim.total, unseen.max(claim.unacked));
        let added = self.count_admissions(cx, now, meter, (key, node), counts);
        // The count ignores the refill that the former owner has credited to this node, so a merge
        // with its copy would add that part again. Only a stand-in cannot expect such a copy soon.
        let can_attribute = !meter.refills() || claim.forward;
        if added
            && can_attribute
            && let Some(table) = cx.tables.get_mut(key.0)
        {
            table.keys.attribute_usage(table_time, meter, (key.1, reporter), recent);
        }
        added
    }

    /// Responds to a peer's request for the usage of `keys`. The response covers as many keys as
    /// fit in a datagram, in order.
    pub(in crate::limits::sync) fn serve_fetch(
        &self,
        cx: &mut Context<'_>,
        now: Instant,
        limit: u64,
        keys: &[[u8; 8]],
    ) -> Response {
        /// Maximum encoded size of a [`FetchedRow`].
        const ROW_BYTES: usize = 4;
        let (limit, table_time) = (cx.tables.resolve_limit_id(limit), cx.tables.table_time(now));
        for key in keys.iter().map(|key| (limit, KeyHash::from_be_bytes(*key))) {
            cx.tables.merge_siblings(now, key, cx.levels);
        }
        let table = cx.tables.get(limit).zip(cx.tables.meter(limit, cx.levels));
        let size = MAX_RECORD_BYTES - MAX_FETCH_KEYS * ROW_BYTES;
        let mut builder =
            cx.tables.limit_info(now, limit, cx.levels).map(|info| RecordsBuilder::new(info, size));
        let mut rows = Vec::new();
        for key in keys.iter().take(MAX_FETCH_KEYS).map(|key| KeyHash::from_be_bytes(*key)) {
            if let Some((table, meter)) = table
                && let Some(copy) = table.keys.copy_of(table_time, &meter, key)
                && let Some(builder) = &mut builder
            {
                let mut totals = cx.tables.totals_by_actor(&copy);
                totals.truncate(RecordsBuilder::MAX_TOTALS);
                if !builder.push(key.0, copy.used, &totals) {
                    break;
                }
            }
            let reserved =
                self.reserved_in_family(cx.tables, (limit, key)).try_into().unwrap_or(u16::MAX);
            rows.push(FetchedRow { reserved, is_owner: cx.tables.is_primary((limit, key)) });
        }
        Response::Fetched(rows, builder.and_then(RecordsBuilder::finish))
    }
}
