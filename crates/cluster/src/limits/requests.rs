//! Pending requests of this node's workers: each gets exactly one reply.
//!
//! Requests for permits time out here. Requests for tokens time out in their claim.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use tidegate_limits::{OwnerReply, OwnerRequest};

use super::round_trip::MAX_ROUND_TRIP;

/// Maximum number of open requests. Further requests are not sent.
const MAX_OPEN_REQUESTS: usize = 16_384;
/// Lower bound on the assumed round-trip time, because a peer's agent also has other work.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(5);
/// Minimum interval at which a waiting worker checks that the agent is still running.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a permit request. By then the owner has replied or been replaced, unless no node can
/// take over. See [`crate::permits`].
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a request within one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Request counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// All requests from workers.
    pub total: u64,
    /// Requests that were granted.
    pub granted: u64,
    /// Requests that were denied.
    pub denied: u64,
    /// Requests that timed out, had no owner, or exceeded the limit on open requests.
    pub failed: u64,
}

/// The requests that await a reply.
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
    pub fn expected_wait(&self) -> Duration {
        MIN_CHECK_INTERVAL.max(self.round_trip.clamp(MIN_ROUND_TRIP, MAX_ROUND_TRIP) * 4)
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
        self.counts.total += 1;
        if self.open.len() >= MAX_OPEN_REQUESTS {
            self.counts.failed += 1;
            return false;
        }
        self.open.insert(id);
        if matches!(request, OwnerRequest::Permits { .. }) {
            self.deadlines.push_back((now + PERMIT_TIMEOUT, id));
        }
        true
    }

    /// Whether a request still awaits its reply.
    pub fn is_open(&self, id: RequestId) -> bool {
        self.open.contains(&id)
    }

    /// Closes a request and counts its reply. Returns whether it was still open.
    pub fn close(&mut self, id: RequestId, reply: &OwnerReply) -> bool {
        if !self.open.remove(&id) {
            return false;
        }
        match reply {
            OwnerReply::Granted { .. } => self.counts.granted += 1,
            OwnerReply::Refused { .. } => self.counts.denied += 1,
            OwnerReply::Nobody => self.counts.failed += 1,
        }
        true
    }

    /// The earliest deadline of a permit request.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.front().map(|(deadline, _)| *deadline)
    }

    /// Closes and returns the requests that have timed out.
    pub fn expire(&mut self, now: Instant) -> Vec<RequestId> {
        let mut expired = Vec::new();
        while let Some(&(deadline, id)) = self.deadlines.front() {
            // Deadlines are in order. Those of closed requests are discarded even if not due.
            if deadline > now && self.open.contains(&id) {
                break;
            }
            self.deadlines.pop_front();
            if self.open.remove(&id) {
                self.counts.failed += 1;
                expired.push(id);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{KeyHash, LimitId, time};
    use tidegate_limits::UsageReport;

    use super::*;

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
    fn request_gets_one_reply_or_times_out() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        let deadline = now + PERMIT_TIMEOUT;
        assert!(requests.open(now, RequestId(1), &PERMITS));
        assert!(requests.open(now, RequestId(2), &PERMITS));
        assert!(requests.close(RequestId(1), &OwnerReply::Granted { level: 0.0 }));
        assert!(
            !requests.close(RequestId(1), &OwnerReply::Granted { level: 0.0 }),
            "replied twice"
        );
        assert_eq!(requests.expire(deadline - Duration::from_millis(1)), []);
        assert_eq!(requests.next_deadline(), Some(deadline));
        assert_eq!(requests.expire(deadline), [RequestId(2)]);
        assert!(
            !requests.close(RequestId(2), &OwnerReply::Nobody)
                && requests.next_deadline().is_none()
        );
        let RequestCounts { total, granted, denied, failed } = requests.counts;
        assert_eq!((total, granted, denied, failed), (2, 1, 0, 1));
    }

    #[test]
    fn token_request_has_no_deadline() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        assert!(requests.open(now, RequestId(1), &TOKEN));
        assert_eq!(requests.expire(now + 10 * PERMIT_TIMEOUT), []);
        assert!(requests.is_open(RequestId(1)));
    }

    #[test]
    fn expected_wait_tracks_slowest_round_trip_within_bounds() {
        let mut requests = PendingRequests::default();
        requests.record_round_trip(Duration::from_millis(30));
        assert_eq!(requests.expected_wait(), Duration::from_millis(120));
        requests.record_round_trip(Duration::from_millis(1));
        assert!(
            requests.expected_wait() > Duration::from_millis(100),
            "the estimate decays slowly"
        );
        requests.record_round_trip(Duration::from_secs(5));
        assert_eq!(requests.expected_wait(), 4 * MAX_ROUND_TRIP);
    }

    #[test]
    fn rejects_requests_beyond_open_limit() {
        let (mut requests, now) = (PendingRequests::default(), time::now());
        let accepted = (0..MAX_OPEN_REQUESTS as u64 + 5)
            .filter(|n| requests.open(now, RequestId(*n), &PERMITS))
            .count();
        assert_eq!((accepted, requests.counts.failed), (MAX_OPEN_REQUESTS, 5));
        assert_eq!(requests.expire(now + Duration::from_secs(1)).len(), MAX_OPEN_REQUESTS);
        assert!(requests.deadlines.is_empty());
    }
}
