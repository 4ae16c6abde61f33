//! Pending requests of this node's workers: each gets exactly one reply.
//!
//! Requests for permits time out here. Requests for tokens time out in their claim.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::traffic::{OwnerReply, OwnerRequest};

/// Maximum number of open requests. Further requests are not sent.
const MOST_OPEN: usize = 16_384;
/// Lower bound on the assumed round-trip time, because a peer's agent also has other work.
const LEAST: Duration = Duration::from_millis(5);
/// Minimum interval at which a waiting worker checks that the agent is still running.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Upper bound on the assumed round-trip time.
const LONGEST: Duration = Duration::from_millis(100);
/// Timeout for a permit request. By then the owner has replied or been replaced, unless no node can
/// take over. See [`crate::cluster::permits`].
const SUCCEEDED: Duration = Duration::from_secs(1);

/// Identifies a request within one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Request counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// All requests from workers.
    pub asked: u64,
    /// Requests that were granted.
    pub granted: u64,
    /// Requests that were denied.
    pub refused: u64,
    /// Requests that timed out, had no owner, or exceeded the limit on open requests.
    pub unanswered: u64,
}

/// The requests that are open.
#[derive(Debug, Default)]
pub struct PendingRequests {
    open: HashSet<RequestId>,
    /// Deadlines of the requests for permits, earliest first.
    deadlines: VecDeque<(Instant, RequestId)>,
    /// The slowest recent round trip to a peer, smoothed.
    round_trip: Duration,
    /// Counters since start.
    pub counts: RequestCounts,
}

impl PendingRequests {
    /// How long a request waits when all nodes are healthy.
    pub fn usual_patience(&self) -> Duration {
        MIN_CHECK_INTERVAL.max(self.round_trip.clamp(LEAST, LONGEST) * 4)
    }

    /// Records a round trip to any peer. The smoothed value rises immediately and falls slowly.
    pub fn record_round_trip(&mut self, round_trip: Duration) {
        let smoothed = (self.round_trip * 15 + round_trip) / 16;
        self.round_trip = smoothed.max(round_trip);
    }

    /// The slowest recent round trip to a peer.
    pub fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Opens a request. Returns `false` if too many are open.
    pub fn open(&mut self, now: Instant, id: RequestId, request: &OwnerRequest) -> bool {
        self.counts.asked += 1;
        if self.open.len() >= MOST_OPEN {
            self.counts.unanswered += 1;
            return false;
        }
        self.open.insert(id);
        if matches!(request, OwnerRequest::Permits { .. }) {
            self.deadlines.push_back((now + SUCCEEDED, id));
        }
        true
    }

    /// Whether a request still waits.
    pub fn is_open(&self, id: RequestId) -> bool {
        self.open.contains(&id)
    }

    /// Closes a request and counts its reply. Returns whether it was still open.
    pub fn close(&mut self, id: RequestId, answer: &OwnerReply) -> bool {
        if !self.open.remove(&id) {
            return false;
        }
        match answer {
            OwnerReply::Granted { .. } => self.counts.granted += 1,
            OwnerReply::Refused { .. } => self.counts.refused += 1,
            OwnerReply::Nobody => self.counts.unanswered += 1,
        }
        true
    }

    /// The earliest deadline of a permit request.
    pub fn due(&self) -> Option<Instant> {
        self.deadlines.front().map(|(until, _)| *until)
    }

    /// Closes and returns the requests that have timed out.
    pub fn expire(&mut self, now: Instant) -> Vec<RequestId> {
        let mut expired = Vec::new();
        while let Some(&(until, id)) = self.deadlines.front() {
            if until > now && self.open.contains(&id) {
                break;
            }
            self.deadlines.pop_front();
            if self.open.remove(&id) {
                self.counts.unanswered += 1;
                expired.push(id);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{KeyHash, LimitId, time};
    use crate::traffic::UsageReport;

    const PERMITS: OwnerRequest =
        OwnerRequest::Permits { limit: LimitId(1), key: KeyHash(2), cap: 3 };
    const TOKEN: OwnerRequest = OwnerRequest::Token(UsageReport {
        limit: LimitId(1),
        key: KeyHash(2),
        total: 1,
        tenure: 1,
        recent: 1,
        level: None,
    });

    #[test]
    fn a_request_is_answered_once_or_ends_by_itself() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        let until = now + SUCCEEDED;
        assert!(requests.open(now, RequestId(1), &PERMITS));
        assert!(requests.open(now, RequestId(2), &PERMITS));
        assert!(requests.close(RequestId(1), &OwnerReply::Granted { level: 0.0 }));
        assert!(
            !requests.close(RequestId(1), &OwnerReply::Granted { level: 0.0 }),
            "answered twice"
        );
        assert_eq!(requests.expire(until - Duration::from_millis(1)), []);
        assert_eq!(requests.due(), Some(until));
        assert_eq!(requests.expire(until), [RequestId(2)]);
        assert!(!requests.close(RequestId(2), &OwnerReply::Nobody) && requests.due().is_none());
        let RequestCounts { asked, granted, refused, unanswered } = requests.counts;
        assert_eq!((asked, granted, refused, unanswered), (2, 1, 0, 1));
    }

    #[test]
    fn a_request_for_a_token_has_no_deadline_here() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        assert!(requests.open(now, RequestId(1), &TOKEN));
        assert_eq!(requests.expire(now + 10 * SUCCEEDED), []);
        assert!(requests.is_open(RequestId(1)));
    }

    #[test]
    fn the_usual_wait_follows_the_slowest_round_trip_within_bounds() {
        let mut requests = PendingRequests::default();
        requests.record_round_trip(Duration::from_millis(30));
        assert_eq!(requests.usual_patience(), Duration::from_millis(120));
        requests.record_round_trip(Duration::from_millis(1));
        assert!(requests.usual_patience() > Duration::from_millis(100), "it falls slowly");
        requests.record_round_trip(Duration::from_secs(5));
        assert_eq!(requests.usual_patience(), 4 * LONGEST);
    }

    #[test]
    fn too_many_requests_are_not_taken() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        let taken = (0..MOST_OPEN as u64 + 5)
            .filter(|n| requests.open(now, RequestId(*n), &PERMITS))
            .count();
        assert_eq!((taken, requests.counts.unanswered), (MOST_OPEN, 5));
        assert_eq!(requests.expire(now + Duration::from_secs(1)).len(), MOST_OPEN);
        assert!(requests.deadlines.is_empty());
    }
}
