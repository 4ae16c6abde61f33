//! Chooses between the direct link to a peer and a relay through a third node. Rate limits and
//! permits follow the same rules:
//!
//! 1. A request without a response is repeated both directly and through a relay.
//! 2. A response returns on the route of its request.
//! 3. A relay that delivers a response is used until the direct link delivers a response again.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

/// Minimum wait for a response before another route is tried.
pub(crate) const MIN_RETRANSMIT: Duration = Duration::from_millis(10);
/// A relay becomes the preferred route if no direct response has arrived for this long and two
/// round trips. The direct route is then tried again at the same interval.
pub(crate) const DIRECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The preferred route to one peer.
#[derive(Debug, Default)]
pub(crate) struct Route {
    relay: Option<Actor>,
    last_direct_response: Option<Instant>,
    last_direct_attempt: Option<Instant>,
}

impl Route {
    /// The node through which the peer is reached, if the direct link does not work.
    pub(crate) fn relay(&self) -> Option<Actor> {
        self.relay
    }

    /// Returns to the direct link unless the relay `is_running`.
    pub(crate) fn retain_relay(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.relay = self.relay.filter(|relay| is_running(*relay));
    }

    /// Whether a relay is in use, and it is time to check whether the direct link works again.
    pub(crate) fn is_direct_retry_due(&self, now: Instant) -> bool {
        self.relay.is_some()
            && self.last_direct_attempt.is_none_or(|at| now >= at + DIRECT_RETRY_INTERVAL)
    }

    pub(crate) fn record_direct_attempt(&mut self, now: Instant) {
        self.last_direct_attempt = Some(now);
    }

    /// Records a response that arrived directly or through the relay `via`.
    pub(crate) fn record_response(&mut self, now: Instant, via: Option<Actor>, rtt: Duration) {
        if via.is_none() {
            self.last_direct_response = Some(now);
        }
        self.relay = if self.is_direct_working(now, rtt) { None } else { via };
    }

    /// Whether a direct response has arrived recently. Between distant nodes, the relayed response
    /// to a retransmission arrives a whole round trip after the direct response.
    pub(crate) fn is_direct_working(&self, now: Instant, rtt: Duration) -> bool {
        self.last_direct_response.is_some_and(|at| now < at + DIRECT_RETRY_INTERVAL + 2 * rtt)
    }
}

/// Rotates through the candidates for relaying.
#[derive(Debug, Default)]
pub(crate) struct RelayRotation {
    attempts: usize,
}

impl RelayRotation {
    /// Picks the relay for a retransmission. The `current` relay gets only every second attempt,
    /// because it may be the node that has failed.
    pub(crate) fn pick(
        &mut self,
        current: Option<Actor>,
        candidates: impl Iterator<Item = Actor>,
    ) -> Option<Actor> {
        self.attempts += 1;
        if current.is_some() && !self.attempts.is_multiple_of(2) {
            return current;
        }
        let candidates: Vec<Actor> = candidates.collect();
        candidates.get(self.attempts / 2 % candidates.len().max(1)).copied()
    }
}
