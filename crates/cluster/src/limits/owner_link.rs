//! Tracks optimistic reports to one owner: the unacknowledged reports, the round-trip time, and
//! failover to the backup.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};

use super::round_trip::{MAX_ROUND_TRIP, smooth};

/// Unacknowledged reports are resent after this time or three round trips, whichever is longer.
const RESEND_TIMEOUT: Duration = Duration::from_millis(25);
/// Other nodes' usage is estimated after this time or two round trips, whichever is longer.
const ESTIMATE_AFTER: Duration = Duration::from_millis(15);
/// Failover starts after this much silence or eight round trips, whichever is longer.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the backup replaces the owner after a failover.
const FAILOVER_DURATION: Duration = Duration::from_secs(3);
/// Maximum number of unacknowledged batches. The oldest is dropped first.
const MAX_IN_FLIGHT: usize = 512;

/// A batch of reports that awaits a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InFlightBatch {
    /// The sequence number, which the response repeats.
    pub seq: u32,
    /// The reported limit.
    pub limit: LimitId,
    /// The reported keys.
    pub keys: Vec<KeyHash>,
    /// When the batch was first sent.
    first_sent: Instant,
    /// When the batch was last sent.
    last_sent: Instant,
    /// The time up to which other nodes' estimated usage has been deducted.
    estimated_until: Instant,
}

/// Link to one owner.
#[derive(Debug)]
pub struct OwnerLink {
    in_flight: VecDeque<InFlightBatch>,
    rtt: Duration,
    /// A batch whose response is timed even if it arrives after a timeout. Otherwise, a round trip
    /// above the timeouts could never be learned.
    timed: Option<(u32, Instant)>,
    last_response: Instant,
    backup_until: Option<Instant>,
}

/// Actions to take because a peer has not responded.
#[derive(Debug, Default)]
pub struct TimeoutActions {
    /// Keys from which to deduct other nodes' estimated usage over the given duration.
    pub estimate: Vec<(LimitId, KeyHash, Duration)>,
    /// Keys whose reports must be resent.
    pub resend: Vec<(LimitId, KeyHash)>,
    /// A failover to the backup has just started.
    pub failed_over: bool,
}

impl OwnerLink {
    /// Creates a link with no reports in flight.
    pub fn new(now: Instant) -> Self {
        OwnerLink {
            in_flight: VecDeque::new(),
            rtt: Duration::ZERO,
            timed: None,
            last_response: now,
            backup_until: None,
        }
    }

    /// Uses `rtt` until this link has measured a round trip.
    pub fn assume_rtt(&mut self, rtt: Duration) {
        if self.rtt.is_zero() {
            self.rtt = rtt;
        }
    }

    /// Records sent reports that require a response.
    pub fn record_sent(&mut self, now: Instant, seq: u32, limit: LimitId, keys: Vec<KeyHash>) {
        if self.in_flight.is_empty() {
            // Silence is measured from the first outstanding report.
            self.last_response = now;
        }
        if self.timed.is_none_or(|(_, sent_at)| now >= sent_at + 2 * MAX_ROUND_TRIP) {
            self.timed = Some((seq, now));
        }
        if self.in_flight.len() == MAX_IN_FLIGHT {
            self.in_flight.pop_front();
        }
        let (first_sent, last_sent, estimated_until) = (now, now, now);
        self.in_flight.push_back(InFlightBatch {
            seq,
            limit,
            keys,
            first_sent,
            last_sent,
            estimated_until,
        });
    }

    /// Records the response to batch `seq`.
    pub fn record_response(&mut self, now: Instant, seq: u32) {
        self.last_response = now;
        let index = self.in_flight.iter().position(|batch| batch.seq == seq);
        let batch = index.and_then(|index| self.in_flight.remove(index));
        let sent_at = match (batch, self.timed.take_if(|(timed, _)| *timed == seq)) {
            (Some(batch), _) => batch.first_sent,
            (None, Some((_, sent_at))) => sent_at,
            (None, None) => return,
        };
        self.rtt = smooth(self.rtt, now.saturating_duration_since(sent_at));
    }

    /// Whether the backup has taken over from this owner.
    pub fn is_failed_over(&self, now: Instant) -> bool {
        self.backup_until.is_some_and(|until| now < until)
    }

    /// The smoothed round-trip time, or zero before the first response.
    pub fn rtt(&self) -> Duration {
        self.rtt
    }

    /// Whether any reports await a response.
    pub fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Shifts all timers by `stall`, so that this node's own stall does not count as peer silence.
    pub fn discount_stall(&mut self, stall: Duration) {
        self.last_response += stall;
        self.timed = None;
        for batch in &mut self.in_flight {
            (batch.first_sent, batch.last_sent, batch.estimated_until) =
                (batch.first_sent + stall, batch.last_sent + stall, batch.estimated_until + stall);
        }
    }

    /// Returns the actions that are due for unacknowledged reports. As the owner stays silent, this
    /// node first estimates the other nodes' usage, then resends, and finally fails over to the
    /// backup.
    pub fn check_timeouts(&mut self, now: Instant) -> TimeoutActions {
        let mut actions = TimeoutActions::default();
        let rtt = self.rtt;
        let failover_timeout = FAILOVER_TIMEOUT.max(8 * rtt);
        let oldest_age =
            self.in_flight.front().map(|batch| now.saturating_duration_since(batch.first_sent));
        if oldest_age.is_some_and(|age| age >= failover_timeout)
            && now.saturating_duration_since(self.last_response) >= failover_timeout
        {
            self.backup_until = Some(now + FAILOVER_DURATION);
            actions.failed_over = true;
            for batch in self.in_flight.drain(..) {
                actions.resend.extend(batch.keys.iter().map(|key| (batch.limit, *key)));
            }
            return actions;
        }
        let mut resent_indexes = Vec::new();
        for (index, batch) in self.in_flight.iter_mut().enumerate() {
            if now.saturating_duration_since(batch.first_sent) >= ESTIMATE_AFTER.max(2 * rtt) {
                let elapsed = now.saturating_duration_since(batch.estimated_until);
                batch.estimated_until = now;
                actions.estimate.extend(batch.keys.iter().map(|key| (batch.limit, *key, elapsed)));
            }
            if now.saturating_duration_since(batch.last_sent) >= RESEND_TIMEOUT.max(3 * rtt) {
                batch.last_sent = now;
                resent_indexes.push(index);
                actions.resend.extend(batch.keys.iter().map(|key| (batch.limit, *key)));
            }
        }
        // A resent report gets a new entry. The old entry is kept for a while to measure the
        // silence, unless a response to the new report supersedes it.
        for index in resent_indexes.into_iter().rev() {
            if now.saturating_duration_since(self.in_flight[index].first_sent)
                >= 4 * RESEND_TIMEOUT.max(3 * rtt)
            {
                self.in_flight.remove(index);
            }
        }
        actions
    }

    /// Drops batches up to `seq` that contain only `keys`, because a newer response covers them.
    pub fn drop_superseded(&mut self, limit: LimitId, keys: &[KeyHash], seq: u32) {
        self.in_flight.retain(|batch| {
            // Sequence numbers wrap, so a very large difference means that the batch is newer.
            batch.limit != limit
                || seq.wrapping_sub(batch.seq) > u32::MAX / 2
                || !batch.keys.iter().all(|key| keys.contains(key))
        });
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LIMIT: LimitId = LimitId(1);

    fn link_with_pending_report(now: Instant) -> OwnerLink {
        let mut link = OwnerLink::new(now);
        link.record_sent(now, 1, LIMIT, vec![KeyHash(5)]);
        link
    }

    #[test]
    fn timely_response_requires_no_action() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        link.record_response(start + MS, 1);
        let actions = link.check_timeouts(start + 500 * MS);
        assert!(actions.estimate.is_empty() && actions.resend.is_empty() && !actions.failed_over);
        assert_eq!(link.rtt(), MS);
    }

    #[test]
    fn silence_triggers_estimate_then_resend_then_failover() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        assert!(link.check_timeouts(start + 10 * MS).estimate.is_empty());
        assert_eq!(link.check_timeouts(start + 15 * MS).estimate, [(LIMIT, KeyHash(5), 15 * MS)]);
        assert_eq!(link.check_timeouts(start + 20 * MS).estimate, [(LIMIT, KeyHash(5), 5 * MS)]);
        assert_eq!(link.check_timeouts(start + 25 * MS).resend, [(LIMIT, KeyHash(5))]);
        link.record_sent(start + 25 * MS, 2, LIMIT, vec![KeyHash(5)]);
        assert!(!link.check_timeouts(start + 95 * MS).failed_over);
        let actions = link.check_timeouts(start + 100 * MS);
        assert!(actions.failed_over && actions.resend.contains(&(LIMIT, KeyHash(5))));
        assert!(
            link.is_failed_over(start + 3_000 * MS) && !link.is_failed_over(start + 3_100 * MS)
        );
        assert!(!link.is_waiting());
    }

    #[test]
    fn single_lost_datagram_does_not_cause_failover() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        for seq in 2..100u32 {
            let now = start + seq * 5 * MS;
            link.record_sent(now, seq, LIMIT, vec![KeyHash(6)]);
            link.record_response(now + MS, seq);
            assert!(!link.check_timeouts(now + 2 * MS).failed_over);
        }
    }

    #[test]
    fn timeouts_scale_with_round_trip_time() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        link.record_response(start + 50 * MS, 1);
        let later = start + 1_000 * MS;
        link.record_sent(later, 2, LIMIT, vec![KeyHash(5)]);
        let actions = link.check_timeouts(later + 99 * MS);
        assert!(actions.estimate.is_empty() && actions.resend.is_empty());
        assert!(!link.check_timeouts(later + 399 * MS).failed_over);
        assert!(link.check_timeouts(later + 400 * MS).failed_over);
    }

    #[test]
    fn newer_response_supersedes_older_reports_of_same_keys() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        link.record_sent(start, 2, LIMIT, vec![KeyHash(6)]);
        link.record_sent(start, 3, LIMIT, vec![KeyHash(5)]);
        link.drop_superseded(LIMIT, &[KeyHash(5)], 3);
        assert_eq!(link.in_flight.iter().map(|batch| batch.seq).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn local_stall_does_not_count_as_peer_silence() {
        let start = time::now();
        let mut link = link_with_pending_report(start);
        link.discount_stall(500 * MS);
        let actions = link.check_timeouts(start + 505 * MS);
        assert!(actions.estimate.is_empty() && !actions.failed_over);
    }
}
