//! The pending requests to one peer, and their timers.

use std::collections::BTreeMap;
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
/// Retransmission interval for an unresponsive peer.
const PROBE_INTERVAL: Duration = Duration::from_millis(40);
/// Maximum requests retransmitted to a silent peer. The others wait until it responds.
const MAX_BLIND_RETRANSMITS: usize = 3;

/// The state of the whole node on which the timers of each link depend.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) pace: Pace,
    /// The time by which the recent responses of all peers have exceeded their fastest round trips.
    pub(super) queueing: Option<RoundTrip>,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) unresponsive: bool,
    pub(super) epoch: u32,
    pub(super) pending: BTreeMap<u32, PendingRequest>,
    /// Start of the current wait for a response.
    pub(super) waiting_since: Option<Instant>,
    pub(super) last_response: Option<Instant>,
    pub(super) rtt: Option<RoundTrip>,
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

    /// When the peer becomes unresponsive if it stays silent, or `None` if no response is awaited.
    pub(super) fn deadline(&self, timing: Timing) -> Option<Instant> {
        let since = self.waiting_since?;
        let timeout = self.timeout(timing);
        Some(since + if self.is_urgent() { timeout } else { timing.pace.stretch(timeout) })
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
        let interval = if self.unresponsive {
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
