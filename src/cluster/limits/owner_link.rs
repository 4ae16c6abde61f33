//! Tracks optimistic reports to one owner: the unacknowledged reports, the round-trip time, and
//! failover to the backup.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::base::{KeyHash, LimitId};

/// Unacknowledged reports are resent after this time or three round trips, whichever is longer.
const RESEND: Duration = Duration::from_millis(25);
/// Other nodes' usage is estimated after this time or two round trips, whichever is longer.
const SILENT: Duration = Duration::from_millis(15);
/// Failover starts after this much silence or eight round trips, whichever is longer.
const DEAD: Duration = Duration::from_millis(100);
/// How long the backup replaces the owner after a failover.
const BACKUP_FOR: Duration = Duration::from_secs(3);
/// Maximum number of unacknowledged batches. The oldest is dropped first.
const MOST_SENT: usize = 512;

/// A batch of reports that awaits a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InFlight {
    /// The sequence number, which the response repeats.
    pub seq: u32,
    /// The reported limit.
    pub limit: LimitId,
    /// The reported keys.
    pub keys: Vec<KeyHash>,
    /// When they were first sent.
    first: Instant,
    /// When they were last sent.
    last: Instant,
    /// The time up to which other nodes' estimated usage has been deducted.
    assumed: Instant,
}

/// Link to one owner.
#[derive(Debug)]
pub struct OwnerLink {
    in_flight: VecDeque<InFlight>,
    rtt: Duration,
    last_answer: Instant,
    backup_until: Option<Instant>,
}

/// Actions to take because a peer has not responded.
#[derive(Debug, Default)]
pub struct TimeoutActions {
    /// Keys from which to deduct other nodes' estimated usage over the given duration.
    pub assume: Vec<(LimitId, KeyHash, Duration)>,
    /// Keys whose reports must be resent.
    pub resend: Vec<(LimitId, KeyHash)>,
    /// A failover to the backup has just started.
    pub gave_up: bool,
}

impl OwnerLink {
    /// Creates a link with no reports in flight.
    pub fn new(now: Instant) -> Self {
        OwnerLink {
            in_flight: VecDeque::new(),
            rtt: Duration::ZERO,
            last_answer: now,
            backup_until: None,
        }
    }

    /// Records sent reports that require a response.
    pub fn record_sent(&mut self, now: Instant, seq: u32, limit: LimitId, keys: Vec<KeyHash>) {
        if self.in_flight.is_empty() {
            // Silence is measured from the first outstanding report.
            self.last_answer = now;
        }
        if self.in_flight.len() == MOST_SENT {
            self.in_flight.pop_front();
        }
        let (first, last, assumed) = (now, now, now);
        self.in_flight.push_back(InFlight { seq, limit, keys, first, last, assumed });
    }

    /// Records the response to batch `seq`.
    pub fn record_answer(&mut self, now: Instant, seq: u32) {
        self.last_answer = now;
        let Some(at) = self.in_flight.iter().position(|sent| sent.seq == seq) else { return };
        let Some(sent) = self.in_flight.remove(at) else { return };
        let took = now.saturating_duration_since(sent.first);
        // Smoothed as in RFC 6298, without the variance term.
        self.rtt = match self.rtt {
            Duration::ZERO => took,
            rtt => (rtt * 7 + took) / 8,
        };
    }

    /// Whether its backup has taken over.
    pub fn given_up(&self, now: Instant) -> bool {
        self.backup_until.is_some_and(|until| now < until)
    }

    /// The smoothed round-trip time, or zero before the first response.
    pub fn rtt(&self) -> Duration {
        self.rtt
    }

    /// Whether any reports await a response.
    pub fn waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Shifts all timers by `stall`, so that this node's own stall does not count as peer silence.
    pub fn discount_stall(&mut self, stall: Duration) {
        self.last_answer += stall;
        for sent in &mut self.in_flight {
            (sent.first, sent.last, sent.assumed) =
                (sent.first + stall, sent.last + stall, sent.assumed + stall);
        }
    }

    /// Returns the actions that are due for unacknowledged reports.
    pub fn check_timeouts(&mut self, now: Instant) -> TimeoutActions {
        let mut actions = TimeoutActions::default();
        let rtt = self.rtt;
        let dead = DEAD.max(8 * rtt);
        let oldest = self.in_flight.front().map(|sent| now.saturating_duration_since(sent.first));
        if oldest.is_some_and(|age| age >= dead)
            && now.saturating_duration_since(self.last_answer) >= dead
        {
            self.backup_until = Some(now + BACKUP_FOR);
            actions.gave_up = true;
            for sent in self.in_flight.drain(..) {
                actions.resend.extend(sent.keys.iter().map(|key| (sent.limit, *key)));
            }
            return actions;
        }
        let mut lost = Vec::new();
        for (at, sent) in self.in_flight.iter_mut().enumerate() {
            if now.saturating_duration_since(sent.first) >= SILENT.max(2 * rtt) {
                let during = now.saturating_duration_since(sent.assumed);
                sent.assumed = now;
                actions.assume.extend(sent.keys.iter().map(|key| (sent.limit, *key, during)));
            }
            if now.saturating_duration_since(sent.last) >= RESEND.max(3 * rtt) {
                sent.last = now;
                lost.push(at);
                actions.resend.extend(sent.keys.iter().map(|key| (sent.limit, *key)));
            }
        }
        // A resent report gets a new entry. The old entry is kept for a while to measure the
        // silence, unless a response to the new report supersedes it.
        for at in lost.into_iter().rev() {
            if now.saturating_duration_since(self.in_flight[at].first) >= 4 * RESEND.max(3 * rtt) {
                self.in_flight.remove(at);
            }
        }
        actions
    }

    /// Drops batches up to `seq` that contain only `keys`, because a newer response covers them.
    pub fn drop_superseded(&mut self, limit: LimitId, keys: &[KeyHash], seq: u32) {
        self.in_flight.retain(|sent| {
            sent.limit != limit
                || seq.wrapping_sub(sent.seq) > u32::MAX / 2
                || !sent.keys.iter().all(|key| keys.contains(key))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    const MS: Duration = Duration::from_millis(1);
    const LIMIT: LimitId = LimitId(1);

    fn link(now: Instant) -> OwnerLink {
        let mut link = OwnerLink::new(now);
        link.record_sent(now, 1, LIMIT, vec![KeyHash(5)]);
        link
    }

    #[test]
    fn an_answer_in_time_calls_for_no_action() {
        let start = time::now();
        let mut link = link(start);
        link.record_answer(start + MS, 1);
        let actions = link.check_timeouts(start + 500 * MS);
        assert!(actions.assume.is_empty() && actions.resend.is_empty() && !actions.gave_up);
        assert_eq!(link.rtt(), MS);
    }

    #[test]
    fn silence_is_assumed_to_be_use_then_reported_again_then_given_up() {
        let start = time::now();
        let mut link = link(start);
        assert!(link.check_timeouts(start + 10 * MS).assume.is_empty());
        assert_eq!(link.check_timeouts(start + 15 * MS).assume, [(LIMIT, KeyHash(5), 15 * MS)]);
        assert_eq!(link.check_timeouts(start + 20 * MS).assume, [(LIMIT, KeyHash(5), 5 * MS)]);
        assert_eq!(link.check_timeouts(start + 25 * MS).resend, [(LIMIT, KeyHash(5))]);
        link.record_sent(start + 25 * MS, 2, LIMIT, vec![KeyHash(5)]);
        assert!(!link.check_timeouts(start + 95 * MS).gave_up);
        let actions = link.check_timeouts(start + 100 * MS);
        assert!(actions.gave_up && actions.resend.contains(&(LIMIT, KeyHash(5))));
        assert!(link.given_up(start + 3_000 * MS) && !link.given_up(start + 3_100 * MS));
        assert!(!link.waiting());
    }

    #[test]
    fn one_lost_datagram_is_no_silence_of_a_peer_that_answers_others() {
        let start = time::now();
        let mut link = link(start);
        for seq in 2..100u32 {
            let now = start + seq * 5 * MS;
            link.record_sent(now, seq, LIMIT, vec![KeyHash(6)]);
            link.record_answer(now + MS, seq);
            assert!(!link.check_timeouts(now + 2 * MS).gave_up);
        }
    }

    #[test]
    fn a_slow_peer_is_given_its_time() {
        let start = time::now();
        let mut link = link(start);
        link.record_answer(start + 50 * MS, 1);
        let later = start + 1_000 * MS;
        link.record_sent(later, 2, LIMIT, vec![KeyHash(5)]);
        let actions = link.check_timeouts(later + 99 * MS);
        assert!(actions.assume.is_empty() && actions.resend.is_empty());
        assert!(!link.check_timeouts(later + 399 * MS).gave_up);
        assert!(link.check_timeouts(later + 400 * MS).gave_up);
    }

    #[test]
    fn a_newer_answer_ends_the_wait_for_older_reports_of_its_keys() {
        let start = time::now();
        let mut link = link(start);
        link.record_sent(start, 2, LIMIT, vec![KeyHash(6)]);
        link.record_sent(start, 3, LIMIT, vec![KeyHash(5)]);
        link.drop_superseded(LIMIT, &[KeyHash(5)], 3);
        assert_eq!(link.in_flight.iter().map(|sent| sent.seq).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn our_own_stall_is_not_the_peers_silence() {
        let start = time::now();
        let mut link = link(start);
        link.discount_stall(500 * MS);
        let actions = link.check_timeouts(start + 505 * MS);
        assert!(actions.assume.is_empty() && !actions.gave_up);
    }
}
