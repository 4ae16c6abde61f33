//! Decides when a holder reports a key to its owners.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{CapKey, PermitUsage};

use super::Borrower;
use super::claim::IDLE_RETURN_DELAY;
use crate::permits::{HolderReport, QUEUE_REFRESH_INTERVAL, QueueReport, RelativeRank};

/// Delay before requesting spare permits again from an owner that had none.
const SPARE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum and maximum delay between attempts to reach an owner.
pub(super) const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(5);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Waiting requests are reported again after `1 / WAIT_BACKOFF_DIVISOR` of the oldest one's wait
/// time. Without this backoff, many requests waiting for one owner would saturate the links.
const WAIT_BACKOFF_DIVISOR: u32 = 4;

impl Borrower {
    /// Returns the permit reports for `key` that are due to its `owners` (primary, then backup),
    /// and schedules the key's next timer. A report is due if the permits held or needed have
    /// changed, or if the last one is unacknowledged. The key is forgotten once it has nothing left
    /// to report.
    pub fn build_reports(
        &mut self,
        now: Instant,
        key: CapKey,
        usage: &PermitUsage,
        owners: [Option<Actor>; 2],
        round_trip: Duration,
        is_unresponsive: impl Fn(Actor) -> bool,
    ) -> [Option<(Actor, HolderReport)>; 2] {
        let Some(claim) = self.claims.get_mut(&key) else { return [None; 2] };
        let PermitUsage { used, held, cap, .. } = *usage;
        claim.cap = cap;
        let owners_changed = owners != claim.owners;
        // New owners start a new epoch, in which grants are counted from zero.
        if owners_changed {
            self.seq += 1;
            (claim.epoch, claim.owners) = (self.seq, owners);
            (claim.taken, claim.acked, claim.retries) = ([0; 2], [0; 2], 0);
            (claim.reported_taken, claim.unacked_since) = ([0; 2], None);
            claim.reported_rank = None;
            claim.rival = None;
        }
        claim.round_trip = round_trip;
        let (needed, spare_count) = claim.needed_and_spare(now, usage);
        let since_report =
            claim.reported_at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let ack_timeout = MIN_RETRY_INTERVAL.max(round_trip * 3 / 2);
        let retry_interval = (ack_timeout * (1 << claim.retries.min(8))).min(MAX_RETRY_INTERVAL);
        let waited = claim.waiting.front().map(|first| now.saturating_duration_since(first.since));
        let has_waiters = waited.is_some();
        let waiter_resend_interval =
            ack_timeout.max(waited.unwrap_or_default() / WAIT_BACKOFF_DIVISOR);
        let low_on_spares = held > 0 && held.saturating_sub(needed) < spare_count.div_ceil(2);
        let unacked = claim.has_unacked_report() && !owners_changed;
        let holdings_changed =
            held != claim.last_report.held || claim.taken != claim.reported_taken;
        let informs_new_owners = owners_changed && (held > 0 || has_waiters);
        let has_new_request =
            claim.waiting.back().is_some_and(|last| last.enqueued_seq >= claim.last_report.seq);
        let requests_permits =
            has_waiters && (has_new_request || since_report >= waiter_resend_interval);
        let requests_spares = low_on_spares
            && (since_report >= SPARE_RETRY_INTERVAL
                || needed + spare_count > claim.last_report.wanted);
        // Serving a waiter changes the rank for every backend of a pool. Such changes are not
        // reported immediately, because the owner requests the rank when a permit becomes free.
        let rank = claim.queue_rank(usage);
        let updates_queue = match claim.reported_rank {
            None => rank.is_some(),
            Some(reported) => {
                rank.is_some_and(|rank| rank < reported) || since_report >= QUEUE_REFRESH_INTERVAL
            }
        };
        let has_update = holdings_changed
            || updates_queue
            || informs_new_owners
            || claim.must_report
            || requests_permits
            || requests_spares;
        let is_retry_due = unacked && since_report >= retry_interval;
        let mut reports = [None; 2];
        if has_update || is_retry_due {
            self.seq += 1;
            let silent_for = now.saturating_duration_since(*claim.unacked_since.get_or_insert(now));
            // The backup is requested to lend only if requests are waiting and the primary is
            // silent.
            let failover = (has_waiters || rank.is_some())
                && (silent_for >= ack_timeout || owners[0].is_some_and(is_unresponsive));
            claim.retries = if unacked { claim.retries + 1 } else { 0 };
            claim.must_report = false;
            claim.reported_at = Some(now);
            claim.reported_taken = claim.taken;
            claim.reported_rank = rank;
            claim.last_report = HolderReport {
                epoch: claim.epoch,
                seq: self.seq,
                used,
                held,
                needed,
                wanted: needed + spare_count,
                cap,
                eager: claim.eager_until.is_some(),
                queue: rank.map(|rank| QueueReport {
                    best: RelativeRank::new(rank, now),
                    has_requests: has_waiters,
                }),
                ..HolderReport::default()
            };
            for owner_index in 0..2 {
                let report = HolderReport {
                    taken: claim.taken[owner_index],
                    failover: failover && owner_index == 1,
                    recall_number: Some(claim.recall_numbers[owner_index]),
                    ..claim.last_report
                };
                reports[owner_index] = owners[owner_index].map(|to| (to, report));
            }
        }
        let is_withdrawn = claim.last_report.held == 0 && claim.reported_rank.is_none();
        if held == 0 && needed == 0 && is_withdrawn && !claim.has_unacked_report() {
            self.claims.remove(&key);
            return reports;
        }
        let retry_at = claim.has_unacked_report().then(|| match reports[0] {
            Some(_) => now + ack_timeout,
            None => now + retry_interval.saturating_sub(since_report).max(ack_timeout),
        });
        let spares_expire_at =
            if needed == 0 && held > 0 { claim.spares_expire_at(usage) } else { None };
        let timers = [
            retry_at,
            has_waiters.then_some(
                now + waiter_resend_interval.saturating_sub(since_report).max(MIN_RETRY_INTERVAL),
            ),
            claim.idle_since.map(|since| since + IDLE_RETURN_DELAY),
            spares_expire_at,
            claim.reported_rank.and(claim.reported_at).map(|at| at + QUEUE_REFRESH_INTERVAL),
            claim.reserved_until,
            claim.eager_until,
            low_on_spares.then_some(now + SPARE_RETRY_INTERVAL),
        ];
        if let Some(at) = timers.into_iter().flatten().min()
            && claim.timer.is_none_or(|scheduled| at < scheduled)
        {
            claim.timer = Some(at);
            self.timers.push(Reverse((at, key)));
        }
        reports
    }
}
