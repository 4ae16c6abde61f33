//! Chooses between the direct link to each peer and a relay through a third node. Rate limits,
//! permits and bandwidth limits share these routes:
//!
//! 1. If a response is overdue, a request is sent both directly and through a relay.
//! 2. A response returns on the route of its request.
//! 3. A relay that delivers a response is used until the direct link delivers a response again.
//!
//! Rate limits repeat the request itself. A grant of permits does not show which report caused it,
//! so their routes are tested with pings. Pings also test the direct link while a relay is in use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

/// Minimum wait for a response before another route is tried.
pub(crate) const MIN_RETRANSMIT: Duration = Duration::from_millis(10);
/// A relay becomes the preferred route if no direct response has arrived for this long and two
/// round trips. The direct link is then tried again at the same interval.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A link is reported as broken once its peer has responded only through other nodes for this long.
const BROKEN_AFTER: Duration = Duration::from_secs(2);

/// The routes to all peers, and the pings that test them.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    peers: BTreeMap<Actor, Route>,
    /// Stands in for the round-trip time of a peer that has not been measured yet.
    last_rtt: Duration,
    /// No ping is due before this time.
    next_deadline: Option<Instant>,
    /// Extra time between pings, because late responses are normal while the cluster lags.
    lag_allowance: Duration,
    outbox: BTreeSet<Ping>,
}

/// A ping or its reply, which must take a particular route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ping {
    pub(crate) to: Actor,
    pub(crate) via: Option<Actor>,
    pub(crate) is_reply: bool,
}

#[derive(Debug, Default)]
struct Route {
    relay: Option<Actor>,
    /// The number of relays that have been picked.
    relay_attempts: usize,
    last_direct_response: Option<Instant>,
    rtt: Option<Duration>,
    next_ping: Option<Instant>,
    /// Since when the direct link has delivered no response.
    failing_since: Option<Instant>,
    is_broken: bool,
}

impl Routes {
    /// The node through which `peer` is reached, if the direct link does not work.
    pub(crate) fn relay(&self, peer: Actor) -> Option<Actor> {
        self.peers.get(&peer)?.relay
    }

    /// Returns the peers that respond only through other nodes.
    pub(crate) fn broken(&self) -> impl Iterator<Item = Actor> {
        self.peers.iter().filter(|(_, route)| route.is_broken).map(|(peer, _)| *peer)
    }

    pub(crate) fn rtt(&self, peer: Actor) -> Duration {
        self.peers.get(&peer).and_then(|route| route.rtt).unwrap_or(self.last_rtt)
    }

    pub(crate) fn set_rtt(&mut self, peer: Actor, rtt: Duration) {
        self.peers.entry(peer).or_default().rtt = Some(rtt);
        self.last_rtt = rtt;
    }

    pub(crate) fn set_slowdown(&mut self, slowdown: u32) {
        self.lag_allowance = DIRECT_RETRY_INTERVAL * (slowdown - 1);
    }

    /// Tests the routes to `peer` unless it sends a message in time.
    pub(crate) fn expect_response(&mut self, now: Instant, peer: Actor) {
        self.schedule_ping(peer, now + MIN_RETRANSMIT.max(2 * self.rtt(peer)) + self.lag_allowance);
    }

    /// Records a permit or bandwidth datagram that came directly from `peer`. It does not end a
    /// test that has started, because the link may work in only one direction.
    pub(crate) fn record_direct_message(&mut self, peer: Actor) {
        if let Some(route) = self.peers.get_mut(&peer)
            && route.failing_since.is_none()
        {
            route.next_ping = None;
        }
    }

    /// Records that a message from `peer` came through another node, which calls the direct link
    /// into question.
    pub(crate) fn record_indirect_message(&mut self, now: Instant, peer: Actor) {
        let rtt = self.rtt(peer);
        let route = self.peers.entry(peer).or_default();
        if let Some(since) = route.failing_since {
            route.is_broken = now >= since + BROKEN_AFTER;
        } else if !route.is_direct_working(now, rtt) {
            route.failing_since = Some(now);
            self.schedule_ping(peer, now);
        }
    }

    /// Handles a ping or a reply that arrived directly or through the relay `via`.
    pub(crate) fn receive_ping(
        &mut self,
        now: Instant,
        from: Actor,
        via: Option<Actor>,
        is_reply: bool,
    ) {
        if !is_reply {
            self.outbox.insert(Ping { to: from, via, is_reply: true });
        } else {
            self.record_response(now, from, via, self.rtt(from));
        }
    }

    /// Records a response that arrived directly or through the relay `via`.
    pub(crate) fn record_response(
        &mut self,
        now: Instant,
        from: Actor,
        via: Option<Actor>,
        rtt: Duration,
    ) {
        let route = self.peers.entry(from).or_default();
        if via.is_none() {
            let Route { rtt, relay_attempts, .. } = *route;
            *route =
                Route { rtt, relay_attempts, last_direct_response: Some(now), ..Route::default() };
        } else if !route.is_direct_working(now, rtt) {
            route.relay = via;
            route.failing_since.get_or_insert(now);
            self.schedule_ping(from, now + DIRECT_RETRY_INTERVAL + self.lag_allowance);
        }
    }

    /// Picks the relay for a retransmission to `peer`, among other `candidates`.
    pub(crate) fn pick_relay(&mut self, peer: Actor, candidates: &[Actor]) -> Option<Actor> {
        self.peers.entry(peer).or_default().pick_relay(peer, candidates)
    }

    /// Returns when [`Routes::take_pings`] must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Takes the pings and replies that are due. Any of `peers` may serve as a relay.
    pub(crate) fn take_pings(
        &mut self,
        now: Instant,
        peers: impl Iterator<Item = Actor>,
    ) -> BTreeSet<Ping> {
        if self.next_deadline.is_some_and(|at| now >= at) {
            self.queue_due_pings(now, peers);
            self.next_deadline = self.peers.values().filter_map(|route| route.next_ping).min();
        }
        std::mem::take(&mut self.outbox)
    }

    /// Forgets the peers and relays that are no longer running.
    pub(crate) fn retain(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.peers.retain(|peer, route| {
            route.relay = route.relay.filter(|relay| is_running(*relay));
            is_running(*peer)
        });
    }

    fn schedule_ping(&mut self, peer: Actor, at: Instant) {
        let route = self.peers.entry(peer).or_default();
        for deadline in [&mut route.next_ping, &mut self.next_deadline] {
            *deadline = Some(deadline.map_or(at, |scheduled| scheduled.min(at)));
        }
    }

    fn queue_due_pings(&mut self, now: Instant, peers: impl Iterator<Item = Actor>) {
        let is_usable =
            |peer: &Actor| self.peers.get(peer).is_none_or(|route| route.failing_since.is_none());
        let relays: Vec<Actor> = peers.filter(is_usable).collect();
        for (&to, route) in &mut self.peers {
            if route.next_ping.is_none_or(|at| now < at) {
                continue;
            }
            route.next_ping = Some(now + DIRECT_RETRY_INTERVAL + self.lag_allowance);
            route.failing_since.get_or_insert(now);
            self.outbox.insert(Ping { to, via: None, is_reply: false });
            if let Some(relay) = route.pick_relay(to, &relays) {
                self.outbox.insert(Ping { to, via: Some(relay), is_reply: false });
            }
        }
    }
}

impl Route {
    /// Whether a direct response has arrived recently. Between distant nodes, the relayed response
    /// to a retransmission arrives a whole round trip after the direct response.
    fn is_direct_working(&self, now: Instant, rtt: Duration) -> bool {
        self.last_direct_response.is_some_and(|at| now < at + DIRECT_RETRY_INTERVAL + 2 * rtt)
    }

    /// Rotates through the `candidates` other than `peer`. The current relay gets only every second
    /// attempt, because it may be the node that has failed.
    fn pick_relay(&mut self, peer: Actor, candidates: &[Actor]) -> Option<Actor> {
        self.relay_attempts += 1;
        if self.relay.is_some() && !self.relay_attempts.is_multiple_of(2) {
            return self.relay;
        }
        let mut others = candidates.iter().copied().filter(|relay| *relay != peer);
        // Each peer starts at another candidate, so that no node relays all first attempts.
        let position = (peer.node.0 as usize).wrapping_add(self.relay_attempts / 2);
        let count = others.clone().count();
        others.nth(position.checked_rem(count)?)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    #[test]
    fn silent_peer_is_pinged_less_often_while_the_cluster_lags() {
        for (slowdown, expected) in [(1, 40), (8, 5)] {
            let (start, mut routes) = (time::now(), Routes::default());
            routes.set_slowdown(slowdown);
            routes.expect_response(start, Actor { node: NodeId(1), boot: BootId::new(1) });
            let times = (0..4000).map(|ms| start + Duration::from_millis(ms));
            let pings: usize = times.map(|now| routes.take_pings(now, [].into_iter()).len()).sum();
            assert_eq!(pings, expected);
        }
    }
}
