//! The pending requests to one peer, and their timers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::SentRequest;
use crate::limits::round_trip::RoundTrip;
use crate::pace::Pace;
use crate::routes::MIN_RETRANSMIT;
use crate::wire::usage::Request;

/// Minimum silence before a peer is unresponsive. It allows about 15 attempts on two routes.
const MIN_TIMEOUT: Duration = Duration::from_millis(150);
/// Maximum silence before a peer is unresponsive. It leaves a request time to reach the backup.
const MAX_TIMEOUT: Duration = Duration::from_millis(1200);
/// Timeout for a peer that has never responded, whose round-trip time is therefore unknown.
pub(super) const INITIAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Silence before a peer is lost, less four round trips. It leaves a request time to reach a
/// stand-in before its maximum wait of 2.5 s ends.
pub(in crate::limits) const LOSS_TIMEOUT: Duration = Duration::from_millis(2200);
/// The same in a large cluster, where a stand-in needs longer to notice further silent nodes.
const PACED_LOSS_TIMEOUT: Duration = Duration::from_millis(1500);
/// An owner in a large cluster stops waiting for a slow peer's lease this long before it is lost. Its
/// nodes do not lose a peer at the same time, so a request may also wait for the peer elsewhere.
const PACED_LEASE_MARGIN: Duration = Duration::from_millis(700);
/// Silence before a response is late, plus two round trips. It allows four attempts.
const LATE_AFTER: Duration = Duration::from_millis(35);
/// Retransmission interval for an unresponsive peer.
const PROBE_INTERVAL: Duration = Duration::from_millis(40);
/// Relayed requests show a continuous silence if they are at most this far apart. In a cluster of ten
/// nodes, a requester uses each relay every 640 ms.
const MAX_RELAY_GAP: Duration = Duration::from_secs(1);
/// Maximum requests retransmitted to a silent peer. The others wait until it responds.
const MAX_BLIND_RETRANSMITS: usize = 3;

/// The state of the whole node on which the timers of each link depend.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) pace: Pace,
    /// The time by which the recent responses of all peers have exceeded their fastest round trips.
    pub(super) queueing: Option<RoundTrip>,
}

/// Whether a peer responds. A slow peer and a lost peer are both *unresponsive*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Liveness {
    #[default]
    Responsive,
    /// A request has timed out, but the peer may only be paused.
    Slow { lost_at: Instant },
    /// The peer has been silent for so long that no limit waits for it.
    Lost,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) liveness: Liveness,
    pub(super) epoch: u32,
    pub(super) pending: BTreeMap<u32, PendingRequest>,
    /// Start of the current wait for a response.
    pub(super) waiting_since: Option<Instant>,
    pub(super) last_response: Option<Instant>,
    pub(super) rtt: Option<RoundTrip>,
    /// The times at which this node has relayed requests to the peer since its last message.
    pub(super) relayed: Option<RangeInclusive<Instant>>,
}

#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Request,
    pub(super) last_sent: Instant,
    /// How long both nodes may hold back the request and its response.
    pub(super) allowed_delay: Duration,
    pub(super) is_background: bool,
    pub(super) retries: u32,
}

impl Link {
    pub(super) fn is_responsive(&self) -> bool {
        self.liveness == Liveness::Responsive
    }

    /// Whether a response is overdue. This uses the fastest round trip, because pauses inflate the
    /// smoothed estimate.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        let allowed = LATE_AFTER + self.rtt.map_or(Duration::ZERO, |rtt| 2 * rtt.fastest);
        self.waiting_since.is_some_and(|since| now >= since + allowed)
    }

    pub(super) fn loss_timeout(&self, pace: Pace) -> Duration {
        let timeout = if pace.is_full() { LOSS_TIMEOUT } else { PACED_LOSS_TIMEOUT };
        timeout.saturating_sub(self.rtt.map_or(Duration::ZERO, |rtt| 4 * rtt.smoothed))
    }

    /// Whether the peer is slow, and a request still has time to wait for its recalled lease.
    pub(super) fn is_lease_awaited(&self, now: Instant, pace: Pace) -> bool {
        let Liveness::Slow { lost_at } = self.liveness else { return false };
        pace.is_full() || now + PACED_LEASE_MARGIN < lost_at
    }

    /// Records that the peer has missed its [deadline](Link::deadline).
    pub(super) fn record_timeout(&mut self, now: Instant, pace: Pace) {
        let lost_at = match self.liveness {
            Liveness::Responsive => self.silent_since(now) + self.loss_timeout(pace),
            Liveness::Slow { lost_at } => lost_at,
            Liveness::Lost => return,
        };
        self.liveness = if now < lost_at { Liveness::Slow { lost_at } } else { Liveness::Lost };
    }

    /// Records that this node has relayed another node's request to the peer.
    pub(super) fn record_relayed_request(&mut self, now: Instant) {
        self.relayed = Some(self.relayed_since(now).unwrap_or(now)..=now);
    }

    /// When the peer's silence started. Relayed requests count too, so that all nodes lose a dead peer
    /// at the same time. Otherwise, a request with several limits could wait for it on each owner.
    fn silent_since(&self, now: Instant) -> Instant {
        self.waiting_since.into_iter().chain(self.relayed_since(now)).min().unwrap_or(now)
    }

    fn relayed_since(&self, now: Instant) -> Option<Instant> {
        let relayed = self.relayed.as_ref()?;
        (now <= *relayed.end() + MAX_RELAY_GAP).then_some(*relayed.start())
    }

    /// Keeps this node's own stall from counting as silence of the peer.
    pub(super) fn discount_stall(&mut self, stall: Duration) {
        self.relayed = None;
        if let Liveness::Slow { lost_at } = &mut self.liveness {
            *lost_at += stall;
        }
    }

    pub(super) fn timeout(&self, timing: Timing) -> Duration {
        let Some(rtt) = self.expected_rtt(timing) else { return INITIAL_TIMEOUT };
        let minimum = if self.rtt.is_some() { MIN_TIMEOUT } else { INITIAL_TIMEOUT };
        (8 * rtt.smoothed).clamp(minimum, MAX_TIMEOUT)
    }

    /// In a large cluster, most links are used too rarely to notice an overload. Their timeouts would
    /// then expire, and the failovers would add to the load.
    fn expected_rtt(&self, timing: Timing) -> Option<RoundTrip> {
        if timing.pace.is_full() {
            return self.rtt;
        }
        self.rtt.into_iter().chain(timing.queueing).max_by_key(|rtt| rtt.smoothed)
    }

    /// When the pending requests fail if the peer stays silent, or `None` if there are none.
    pub(super) fn deadline(&self, timing: Timing) -> Option<Instant> {
        let since = self.waiting_since?;
        let timeout = self.timeout(timing);
        let deadline =
            since + if self.is_urgent() { timeout } else { timing.pace.stretch(timeout) };
        match self.liveness {
            Liveness::Slow { lost_at } => Some(deadline.min(lost_at)),
            Liveness::Responsive | Liveness::Lost => Some(deadline),
        }
    }

    /// Whether any pending request is not a background request.
    pub(super) fn is_urgent(&self) -> bool {
        self.pending.values().any(|pending| !pending.is_background)
    }

    /// Restarts the wait before a request becomes urgent, if a longer timeout has applied so far.
    pub(super) fn prepare_urgent_request(&mut self, now: Instant, pace: Pace) {
        if !pace.is_full() && !self.is_urgent() {
            self.waiting_since = self.waiting_since.map(|_| now);
        }
    }

    /// Returns the sequence number and next retransmission time of the pending requests. Beyond the
    /// first few, a request is included only if the peer has responded since it was last sent.
    pub(super) fn retransmissions(&self, timing: Timing) -> impl Iterator<Item = (u32, Instant)> {
        let (pace, timeout) = (timing.pace, self.timeout(timing));
        let interval = if !self.is_responsive() {
            PROBE_INTERVAL
        } else {
            let rtt = self.expected_rtt(timing);
            let interval = rtt.map_or(2 * MIN_RETRANSMIT, RoundTrip::retransmission_timeout);
            interval.clamp(MIN_RETRANSMIT, timeout / 3)
        };
        let eligible = self.pending.iter().enumerate().filter(|(index, (_, pending))| {
            *index < MAX_BLIND_RETRANSMITS || self.last_response > Some(pending.last_sent)
        });
        eligible.map(move |(_, (seq, pending))| {
            // In a large cluster, the retransmissions of many nodes would add up to an overload.
            let interval = if pace.is_full() {
                interval
            } else if pending.is_background {
                pace.stretch(interval.max(timeout / 4))
            } else {
                (interval * (1 << pending.retries.min(4))).min(interval.max(timeout / 3))
            };
            (*seq, pending.last_sent + interval + pending.allowed_delay)
        })
    }

    /// Removes and returns all requests to the peer `to` that await a response.
    pub(super) fn take_pending(&mut self, to: Actor) -> impl Iterator<Item = SentRequest> + use<> {
        self.waiting_since = None;
        let pending = std::mem::take(&mut self.pending).into_iter();
        pending.map(move |(seq, PendingRequest { request, .. })| SentRequest { to, seq, request })
    }
}
