//! The owner's side of an exact limit: serves claims, and counts the admissions that they report.

use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::meter::Meter;

use super::LimitSync;
use super::levels::Audience;
use crate::crdt::CounterReport;
use crate::limits::LimitedKey;
use crate::wire::usage::{ClaimRow, GrantRow, LimitInfo, Response};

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
            if claim.forward {
                // A stand-in for both owners can first learn of a key from a report.
                let earlier = f64::from(claim.cached) - f64::from(claim.unacked);
                self.adopt_cached_usage(now, &meter, key, earlier);
            }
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
            // A batch may have been idle since its reservation. Its holder reports in time for the refill.
            Some(reservation) if reservation.batch.is_some() && meter.refills() => {
                now.checked_sub(self.peers.rtt(node) / 2).unwrap_or(now)
            }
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
}
